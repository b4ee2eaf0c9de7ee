//! Executes `INSERT … VALUES` with parameters without planning it again.
//!
//! Once such a statement has succeeded, it is cached as a template: the source of each value.
//!
//! Invariant: a template appends the rows that planning would.

use std::sync::Arc;

use alluvium_core::meta::access::RowCommand;
use alluvium_core::schema::ColumnType;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_formats::columns;
use alluvium_formats::value::{Value, array_of, row_bytes, row_of};
use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded_parts;
use alluvium_sql::parser::parameters::Parameter;
use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema, SchemaRef};
use chrono::Utc;
use datafusion::sql::sqlparser::ast::{self, Expr, SetExpr};

use super::appends::Appends;
use super::insert_columns::Defaulted;
use super::point::cell::Cell;
use super::point::policy::Policy;
use super::point::rules::{RowRules, default_value};
use super::{Context, QueryResult, staging};
use crate::computed::plain::PlainDefault;
use crate::output;

/// An `INSERT` into a stream or table, for the parameter types that it was built with.
#[derive(Debug)]
pub(crate) struct InsertTemplate {
    pub(crate) stream: Arc<Stream>,
    pub(crate) defaulted: Defaulted,
    schema: SchemaRef,
    /// The type of each column of `schema`, and its cell in each row.
    columns: Vec<(ColumnType, Vec<Cell>)>,
    /// The defaults that the statement takes, if it has one row and they are all plain.
    defaults: Option<Vec<(usize, PlainDefault)>>,
    pub(crate) rules: RowRules,
    /// What the policies demand of the caller's new rows.
    policy: Policy,
}

impl Context {
    /// Returns the template for the rows that an `INSERT` proposes.
    pub(crate) fn insert_template(
        &self,
        stream: Arc<Stream>,
        insert: &mut ast::Insert,
        parameters: &[Parameter],
    ) -> Option<InsertTemplate> {
        let zone = &self.settings.time_zone;
        let own = stream.definition.schema.own_columns();
        let defaulted = Defaulted::rewrite(insert, own).ok()?;
        let flags = defaulted.flag_fields().map(|it| (it.name().clone(), ColumnType::Boolean));
        let all = own.iter().map(|it| (it.name.clone(), it.column_type.clone())).chain(flags);
        let rows = plain_values(insert.source.as_deref()?)?;
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        for (index, (name, column_type)) in all.enumerate() {
            let place = match insert.columns.as_slice() {
                [] => Some(index),
                named => named.iter().position(|it| folded_parts(it) == [name.as_str()]),
            };
            let cells = rows.iter().map(|row| match place {
                Some(place) => Cell::of(row.get(place)?, &column_type, parameters, zone),
                None => Some(Cell::Constant(Value::Null)),
            });
            let cells = cells.collect::<Option<_>>()?;
            fields.push(Field::new(name, columns::log_type(&column_type), true));
            columns.push((column_type, cells));
        }
        let allowed = self.rights().new_rows(&stream.definition.name, RowCommand::Insert);
        Some(InsertTemplate {
            defaults: self.plain_defaults(&stream, &defaulted).filter(|_| rows.len() == 1),
            rules: RowRules::new(self, &stream, &|_| true)?,
            policy: Policy::of_stream(self, &stream, &allowed),
            schema: Arc::new(Schema::new(fields)),
            stream,
            defaulted,
            columns,
        })
    }

    /// Returns the defaults that a statement of one row takes, unless one is not plain.
    fn plain_defaults(
        &self,
        stream: &Arc<Stream>,
        defaulted: &Defaulted,
    ) -> Option<Vec<(usize, PlainDefault)>> {
        let schema = &stream.definition.schema;
        let computed = self.computed.get(&self.base, stream).ok()?;

        // With dead letters, the rules apply before the draw, so none may read its value.
        let is_drawn_and_read =
            |index: usize| schema.columns()[index].draws() && computed.reads(index);
        if schema.input().dead_letters.is_some() && defaulted.omitted().any(is_drawn_and_read) {
            return None;
        }
        let omitted = defaulted.omitted().map(|index| (index, &schema.columns()[index]));
        let mut defaults = omitted
            .filter(|(_, column)| column.default_text().is_some())
            .map(|(index, column)| Some((index, computed.plain_default(index, column)?)))
            .collect::<Option<Vec<_>>>()?;

        // Another default may fail, and leave the row to an intake that draws for it.
        defaults.sort_by_key(|(_, default)| matches!(default, PlainDefault::Next(..)));
        Some(defaults)
    }
}

/// Returns the rows of a query that is a `VALUES` list and nothing else.
pub(crate) fn plain_values(query: &ast::Query) -> Option<Vec<&[Expr]>> {
    let SetExpr::Values(values) = query.body.as_ref() else { return None };
    let is_plain = query.to_string() == values.to_string();
    is_plain.then(|| values.rows.iter().map(|row| row.content.as_slice()).collect())
}

impl InsertTemplate {
    /// Appends the rows to a stream. Returns `None` if the statement must be planned.
    pub(crate) async fn append(
        &self,
        context: &Context,
        parameters: &[Parameter],
    ) -> Result<Option<QueryResult>, SqlError> {
        let mut row = self.row_with_defaults(context, parameters).await?;
        if let Some(values) = &mut row
            && self.rules.try_apply(context, values)
            && self.policy.test(context, Some(values)).await == Some(true)
            && self.needs_no_warning(context, values)?
        {
            return self.append_row(context, std::mem::take(values)).await.map(Some);
        }

        // A dead letter has the row as it was sent, without its defaults. A row that has drawn from
        // a sequence is known to become none.
        let may_be_set_aside = self.has_dead_letters() && !self.draws();
        let (rows, defaulted) = if let Some(row) = row.filter(|_| !may_be_set_aside) {
            (self.rules.batch(&row)?, &self.rules.generated)
        } else {
            let Some(rows) = self.rows(parameters) else { return Ok(None) };
            (rows, &self.defaulted)
        };
        let mut appends = Appends::new(context, &self.stream, defaulted.clone());
        Box::pin(appends.append_all(output::ready(vec![rows]))).await?;
        let (count, as_of, notices) = appends.finish();
        Ok(Some(QueryResult { notices, ..QueryResult::inserted(count, as_of) }))
    }

    /// Returns false if a transaction may have to warn that it cannot hold a row, or that the row
    /// has expired. Outside a transaction, the ack has the warnings.
    fn needs_no_warning(&self, context: &Context, row: &[Value]) -> Result<bool, SqlError> {
        let definition = &self.stream.definition;
        let has_expired = || match (definition.event_time.map(|at| &row[at]), definition.retention)
        {
            (Some(&(Value::Timestamp(time) | Value::TimestampTz(time))), Some(retention)) => {
                Time(time) < context.host.now().before(retention)
            }
            _ => false,
        };
        Ok(context.transaction.is_none()
            || !has_expired()
                && row_bytes(row) <= staging::bytes_max(context)
                && staging::open(context)?.is_some())
    }

    /// Appends a row to which the stream's rules have been applied, or adds it to the transaction.
    async fn append_row(
        &self,
        context: &Context,
        row: Vec<Value>,
    ) -> Result<QueryResult, SqlError> {
        context.host.pace(&context.user(), row_bytes(&row)).await;
        let (frontier, notices) = if context.transaction.is_some() {
            staging::stage(context, &self.stream, &|buffer| buffer.add_event(row.clone()))?;
            (Frontier::default(), Vec::new())
        } else {
            staging::record_direct_write(context);
            context.host.append_row(&self.stream, row).await?
        };
        let as_of = vec![(self.stream.definition.name.clone(), frontier)];
        Ok(QueryResult { notices, ..QueryResult::inserted(1, as_of) })
    }

    /// Returns the only row of the statement with its defaults, unless one of them is not plain, a
    /// value is unusual, or the row may become a dead letter after a draw.
    pub(crate) async fn row_with_defaults(
        &self,
        context: &Context,
        parameters: &[Parameter],
    ) -> Result<Option<Vec<Value>>, SqlError> {
        let Some(defaults) = &self.defaults else { return Ok(None) };
        let own = self.stream.definition.schema.own_columns();
        let now = Utc::now().timestamp_micros();
        let cells = self.columns[..own.len()].iter();
        let row = cells.map(|(column_type, cells)| cells[0].bind(column_type, parameters, now));
        let Some(mut row) = row.collect::<Option<Vec<_>>>() else { return Ok(None) };
        let mut needs_trial = self.has_dead_letters();
        for (place, (index, default)) in defaults.iter().enumerate() {
            // An intake builds a dead letter from the row as it was sent, and would draw again. So
            // the rules are tried before the first draw, with any value in the remaining columns.
            if matches!(default, PlainDefault::Next(..)) && std::mem::take(&mut needs_trial) {
                for (drawn, _) in &defaults[place..] {
                    row[*drawn] = Value::BigInt(0);
                }
                if !self.rules.try_apply(context, &mut row) {
                    return Ok(None);
                }
            }
            let Some(value) = default_value(context, &own[*index], default, now).await? else {
                return Ok(None);
            };
            row[*index] = value;
        }
        Ok(Some(row))
    }

    /// Checks the only row of the statement against the policies of its table.
    pub(crate) async fn check_row(&self, context: &Context, row: &[Value]) -> Result<(), SqlError> {
        if self.policy.test(context, Some(row)).await == Some(true) {
            return Ok(());
        }
        let rows = self.rules.batch(row)?;
        Box::pin(context.check_new_rows(&self.stream, RowCommand::Insert, &rows)).await
    }

    /// Like [`InsertTemplate::check_row`], for the events of several rows.
    pub(crate) async fn check_rows(
        &self,
        context: &Context,
        events: &RecordBatch,
    ) -> Result<(), SqlError> {
        let width = self.stream.definition.schema.own_columns().len();
        let passes = |row: usize| {
            self.policy.try_test(context.into(), Some(&row_of(events, row, width))) == Some(true)
        };
        if self.policy.is_unrestricted() || (0..events.num_rows()).all(passes) {
            return Ok(());
        }
        Box::pin(context.check_new_rows(&self.stream, RowCommand::Insert, events)).await
    }

    fn has_dead_letters(&self) -> bool {
        self.stream.definition.schema.input().dead_letters.is_some()
    }

    pub(crate) fn has_one_row(&self) -> bool {
        self.columns.iter().all(|(_, cells)| cells.len() == 1)
    }

    /// Returns true if the statement draws from a sequence.
    pub(crate) fn draws(&self) -> bool {
        self.defaulted.draws(self.stream.definition.schema.columns())
    }

    pub(crate) fn rows(&self, parameters: &[Parameter]) -> Option<RecordBatch> {
        let now = Utc::now().timestamp_micros();
        let columns = self.columns.iter().map(|(column_type, cells)| {
            let values = cells.iter().map(|cell| cell.bind(column_type, parameters, now));
            let values = values.collect::<Option<Vec<_>>>()?;
            array_of(&columns::log_type(column_type), &Vec::from_iter(&values)).ok()
        });
        RecordBatch::try_new(Arc::clone(&self.schema), columns.collect::<Option<_>>()?).ok()
    }
}
