//! Evaluates the `RETURNING` list of a statement that changes a table.
//!
//! The list is a query of the new rows, which are in memory. It runs before they are written, so
//! its subqueries see the table as it was, and an error in it changes nothing. Each row has a
//! number, by which the results of rows that then lose to another writer are discarded.
//!
//! A *partner* is a table in `FROM` or `USING`. The statement's query carries the partners' columns
//! that the list may name. Each partner becomes a further table in memory, joined by row number.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_core::stream::Stream;
use alluvium_dialect::original::hidden_columns::{self, last_ident, leave_out};
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{TARGET, folded};
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::walk::Walk;
use alluvium_views::dataflow::conform;
use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, UInt64Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef, UInt64Type};
use datafusion::common::DFSchemaRef;
use datafusion::datasource::TableProvider;
use datafusion::execution::SessionState;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    self, Expr, Ident, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableWithJoins,
};
use futures::TryStreamExt;

use super::attempt::{Prepared, too_large};
use super::statements::{Change, ReturningList, parser, quoted};
use crate::catalog::Tables;
use crate::context::{Context, in_memory, is_target};
use crate::events;
use crate::host::Freshness;
use crate::output;
use crate::scan::table::HiddenColumns;
use crate::statements::describe;

/// The `RETURNING` list of a statement, with the tables that it reads.
pub(super) struct Returning {
    table: Arc<Stream>,
    /// The name by which the list knows the table.
    alias: String,
    items: Vec<SelectItem>,
    partners: Vec<Partner>,
    /// False if the list has an aggregate or a window function. It then needs all changed rows.
    pub is_row_wise: bool,
}

/// A table in `FROM` or `USING`, with those of its columns that the list may name.
struct Partner {
    /// `None` for a subquery without an alias.
    alias: Option<String>,
    fields: Vec<FieldRef>,
}

/// The columns of the partners, which a statement's query returns after its own.
#[derive(Default)]
pub(super) struct Carried {
    items: Vec<SelectItem>,
    pub fields: Vec<Field>,
}

/// The names that a list uses.
#[derive(Default)]
struct Mentions {
    /// All identifiers, whether of columns or of tables.
    words: BTreeSet<String>,
    /// The qualifier of each wildcard.
    wildcards: BTreeSet<Option<String>>,
}

/// Returns the `RETURNING` list of a statement, if it has one.
pub(super) async fn returning(
    context: &Context,
    change: &Change,
) -> Result<Option<Returning>, SqlError> {
    let Some(ReturningList { alias, items, from }) = &change.returning else { return Ok(None) };
    let mut returning = Returning {
        table: Arc::clone(&change.table),
        alias: alias.clone(),
        items: items.clone(),
        partners: Vec::new(),
        is_row_wise: is_row_wise(items, &context.base),
    };
    if returning.is_row_wise && 1 < from.len() {
        returning.find_partners(&columns_in(context, from).await?);
    }
    Ok(Some(returning))
}

/// Returns the columns of the tables in a `FROM` clause.
async fn columns_in(context: &Context, from: &[TableWithJoins]) -> Result<DFSchemaRef, SqlError> {
    let mut query = parser("SELECT 1")?.parse_query()?;
    if let SetExpr::Select(select) = query.body.as_mut() {
        select.from = from.to_vec();
    }
    let listed = context.listed();
    hidden_columns::rewrite_query(&mut query, &|name| listed.has(name))?;
    let statement = ast::Statement::Query(query);
    let (state, plan) =
        describe::plan_listed(context, statement, HiddenColumns::Included, Tables::new()).await?;
    // Coercion fails while parameters have no types. Any other error recurs in the statement.
    match context.resolve(&state, plan.clone()).unwrap_or(plan) {
        LogicalPlan::Projection(select) => Ok(Arc::clone(select.input.schema())),
        _ => Err(SqlError::internal("a SELECT was planned as something else")),
    }
}

/// Plans the list over empty tables.
pub(super) async fn plan_list(
    context: &Context,
    returning: &Returning,
) -> Result<(SessionState, LogicalPlan), SqlError> {
    let rows = RecordBatch::new_empty(events::log_schema(&returning.table));
    let carried = RecordBatch::new_empty(returning.carried().schema());
    let tables = returning.tables(&rows, &carried)?;
    let statement = ast::Statement::Query(returning.query(returning.listed())?);
    describe::plan_listed(context, statement, HiddenColumns::Excluded, tables).await
}

/// Evaluates the list for some rows. If it is row-wise, the last column of the result has the
/// index of the row from which each result derives.
pub(super) async fn evaluate_list(
    context: &Context,
    returning: &Returning,
    prepared: &Prepared,
    memory: &MemoryReservation,
) -> Result<RecordBatch, SqlError> {
    let mut items = returning.listed();
    if returning.is_row_wise {
        let expr = column(Some(&returning.alias), &number_name(0));
        items.push(SelectItem::ExprWithAlias { expr, alias: ident("row#") });
    }
    let statement = Parsed::Statement(Box::new(ast::Statement::Query(returning.query(items)?)));
    let mut references = context.base.resolve_table_references(&statement)?;
    references.retain(|reference| !is_target(reference));
    let pinned = context.pin(&references, &Freshness::Linearizable).await?;
    let tables = returning.tables(&prepared.rows, &prepared.carried)?;
    let planning = context.state(&pinned, HiddenColumns::Excluded, &references, tables).await?;
    let plan = output::unions_to_text(context.plan(&planning.state, statement).await?)?;
    let mut result = context.execute(None, &pinned, &planning, &plan, CommandTag::Select).await?;
    let mut batches = Vec::new();
    while let Some(batch) = result.batches.try_next().await? {
        memory.try_grow(own_bytes(&batch)).map_err(|_| too_large())?;
        batches.push(batch);
    }
    Ok(concat_batches(&result.schema, &batches)?)
}

/// Returns the results of a row-wise list for the rows that took effect, in the order of the rows.
pub(super) fn of_applied(
    mut results: RecordBatch,
    applied: &BooleanArray,
) -> Result<RecordBatch, SqlError> {
    let numbers = results.remove_column(results.num_columns() - 1);
    let numbers = numbers.as_primitive::<UInt64Type>().values();
    let row_of = |result: &u64| numbers[*result as usize] as usize;
    let all = 0..numbers.len() as u64;
    let mut kept: Vec<u64> = all.filter(|result| applied.value(row_of(result))).collect();
    kept.sort_by_key(row_of);
    Ok(take_record_batch(&results, &UInt64Array::from(kept))?)
}

impl Returning {
    /// Returns the columns that the statement's query must carry.
    pub fn carried(&self) -> Carried {
        let mut carried = Carried::default();
        for Partner { alias, fields } in &self.partners {
            for field in fields {
                carried.add(alias.as_deref(), field);
            }
        }
        carried
    }

    /// Chooses, among the columns of all tables of the statement, those that the list may name.
    fn find_partners(&mut self, columns: &DFSchemaRef) {
        let mentions = Mentions::of(&self.items);
        for (qualifier, field) in columns.iter() {
            let alias = qualifier.map(|table| table.table().to_owned());
            let name = field.name();
            // An unqualified name that the table itself has means the table's column.
            let is_reachable = self.table.definition.schema.position(name).is_none()
                || alias.as_ref().is_some_and(|alias| mentions.words.contains(alias));
            let is_named = is_reachable && mentions.words.contains(name);
            let is_expanded = !HIDDEN_COLUMNS.contains(&name.as_str())
                && (mentions.wildcards.contains(&None) || mentions.wildcards.contains(&alias));
            if alias.as_ref() == Some(&self.alias) || !(is_named || is_expanded) {
                continue;
            }
            let field = Arc::new(Field::clone(field).with_nullable(true));
            match self.partners.iter_mut().find(|partner| partner.alias == alias) {
                Some(partner) => partner.fields.push(field),
                None => self.partners.push(Partner { alias, fields: vec![field] }),
            }
        }
    }

    /// Returns the names by which the query knows the table and then each partner.
    fn aliases(&self) -> impl Iterator<Item = &str> {
        let partners = self.partners.iter().map(|partner| partner.alias.as_deref());
        std::iter::once(self.alias.as_str()).chain(partners.map(|name| name.unwrap_or("table#")))
    }

    /// Returns the items of the list, with wildcards that leave out the row numbers.
    fn listed(&self) -> Vec<SelectItem> {
        let mut items = self.items.clone();
        for item in &mut items {
            let Some(qualifier) = wildcard_qualifier(item) else { continue };
            let mut numbers = Vec::new();
            for (index, alias) in self.aliases().enumerate() {
                if qualifier.as_ref().is_none_or(|qualifier| qualifier == alias) {
                    numbers.push(ident(&number_name(index)));
                }
            }
            if let SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) = item
            {
                leave_out(options, &numbers);
            }
        }
        items
    }

    /// Returns the query that selects `items` from [`Self::tables`].
    fn query(&self, items: Vec<SelectItem>) -> Result<Box<ast::Query>, SqlError> {
        let first = column(Some(&self.alias), &number_name(0));
        let tables = self.aliases().enumerate().map(|(index, alias)| {
            let table = format!("{TARGET}.{} AS {}", quoted(&table_name(index)), quoted(alias));
            let number = quoted(&number_name(index));
            if index == 0 { table } else { format!("JOIN {table} ON {first} = {number}") }
        });
        let text = format!("SELECT 1 FROM {}", Vec::from_iter(tables).join(" "));
        let mut query = parser(&text)?.parse_query()?;
        if let SetExpr::Select(select) = query.body.as_mut() {
            select.projection = items;
        }
        Ok(query)
    }

    /// Returns the tables in memory for rows in the log schema, and the columns carried with them.
    fn tables(&self, rows: &RecordBatch, carried: &RecordBatch) -> Result<Tables, SqlError> {
        let own = events::own(&self.table, rows)?;
        let mut tables = Tables::new();
        let changed = numbered(0, own.schema_ref().fields(), own.columns())?;
        tables.insert(table_name(0), changed);
        let mut rest = carried.columns();
        for (index, partner) in (1..).zip(&self.partners) {
            let (columns, after) = rest.split_at(partner.fields.len());
            tables.insert(table_name(index), numbered(index, &partner.fields, columns)?);
            rest = after;
        }
        Ok(tables)
    }
}

impl Carried {
    /// Adds the present key of the table with this alias.
    pub fn add_key(&mut self, table: &Stream, alias: &str) {
        let schema = alluvium_formats::columns::query_schema(&table.definition.schema);
        for key in &table.definition.partition_by {
            self.add(Some(alias), schema.field(*key));
        }
    }

    fn add(&mut self, table: Option<&str>, field: &Field) {
        let name = format!("carried#{}", self.fields.len());
        let expr = column(table, field.name());
        self.items.push(SelectItem::ExprWithAlias { expr, alias: ident(&name) });
        self.fields.push(Field::new(name, field.data_type().clone(), true));
    }

    pub fn schema(&self) -> SchemaRef {
        Arc::new(Schema::new(self.fields.clone()))
    }

    /// Appends the columns to a statement that computes new rows.
    pub fn add_to(&self, insert: &mut ast::Insert) {
        if let Some(source) = &mut insert.source
            && let SetExpr::Select(select) = source.body.as_mut()
        {
            select.projection.extend(self.items.iter().cloned());
            let names = self.fields.iter().map(|field| vec![ident(field.name())].into());
            insert.columns.extend(names.collect::<Vec<ast::ObjectName>>());
        }
    }

    /// Removes the columns from the end of that statement's rows.
    pub fn take_from(&self, rows: &mut RecordBatch) -> Result<RecordBatch, SqlError> {
        let first = rows.num_columns() - self.fields.len();
        let columns = self.fields.iter().map(|_| rows.remove_column(first)).collect();
        Ok(conform(&self.schema(), columns, rows.num_rows())?)
    }
}

impl Mentions {
    fn of(items: &[SelectItem]) -> Mentions {
        let mut mentions = Mentions::default();
        for item in items {
            mentions.wildcards.extend(wildcard_qualifier(item));
            let _: ControlFlow<()> = item.walk_exprs(|expr| {
                match expr {
                    Expr::Identifier(word) => mentions.words.extend([folded(word)]),
                    Expr::CompoundIdentifier(path) => {
                        mentions.words.extend(path.iter().map(folded));
                    }
                    _ => {}
                }
                ControlFlow::Continue(())
            });
        }
        mentions
    }
}

/// Returns false if a list calls an aggregate or a window function, and has no subquery.
pub(crate) fn is_row_wise(items: &[SelectItem], session: &SessionState) -> bool {
    let mut is_row_wise = true;
    for item in items {
        let subquery = item.walk_exprs(|expr| {
            match expr {
                Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => {
                    return ControlFlow::Break(());
                }
                Expr::Function(call)
                    if matches!(call.args, ast::FunctionArguments::Subquery(_)) =>
                {
                    return ControlFlow::Break(());
                }
                Expr::Function(call) => {
                    let name = last_ident(&call.name).map(folded).unwrap_or_default();
                    is_row_wise &=
                        call.over.is_none() && !session.aggregate_functions().contains_key(&name);
                }
                _ => {}
            }
            ControlFlow::Continue(())
        });
        if subquery.is_break() {
            return true;
        }
    }
    is_row_wise
}

/// Returns `None` unless the item is a wildcard, and then the table that qualifies it, if any.
fn wildcard_qualifier(item: &SelectItem) -> Option<Option<String>> {
    match item {
        SelectItem::Wildcard(_) => Some(None),
        SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
            Some(Some(last_ident(name).map(folded)?))
        }
        _ => None,
    }
}

/// Returns a table with these columns, followed by the row number. There is at least one column.
fn numbered(
    index: usize,
    fields: &[FieldRef],
    columns: &[ArrayRef],
) -> Result<Arc<dyn TableProvider>, SqlError> {
    let count = columns[0].len();
    let mut fields = fields.to_vec();
    let mut columns = columns.to_vec();
    fields.push(Arc::new(Field::new(number_name(index), DataType::UInt64, false)));
    columns.push(Arc::new(UInt64Array::from_iter_values(0..count as u64)));
    in_memory(conform(&Arc::new(Schema::new(fields)), columns, count)?)
}

/// Returns the name of a table in memory, in the schema [`TARGET`]. No stream can have such a name.
fn table_name(index: usize) -> String {
    format!("returned rows {index}")
}

fn number_name(index: usize) -> String {
    format!("row#{index}")
}

fn column(table: Option<&str>, name: &str) -> Expr {
    match table {
        Some(table) => Expr::CompoundIdentifier(vec![ident(table), ident(name)]),
        None => Expr::Identifier(ident(name)),
    }
}

fn ident(name: &str) -> Ident {
    Ident::with_quote('"', name)
}
