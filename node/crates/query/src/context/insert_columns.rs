//! Decides which columns an `INSERT` supplies, and which take their defaults.
//!
//! Defaults are computed after the query has run, as for any other append. A `DEFAULT` in `VALUES`
//! becomes a null, and an additional Boolean column says in which rows it stood.

use alluvium_core::schema::{Column, Computed, Identity};
use alluvium_formats::rows::Omitted;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::DISTINGUISHER;
use alluvium_sql::names::folded_parts;
use alluvium_sql::parser::key_clauses::overrides_identity;
use arrow::array::{AsArray as _, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Field};
use datafusion::sql::sqlparser::ast::{self, Expr, Ident, ObjectName, SelectItem, SetExpr, Value};
use datafusion::sql::sqlparser::parser::Parser;

/// The columns of the stream, by index, that take their default in some rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Defaulted {
    /// Those that the statement does not name.
    always: Vec<usize>,
    /// Those with a Boolean column, in the order in which these follow the stream's columns.
    flagged: Vec<usize>,
    /// True for rows that the table has already, and to which check constraints do not apply.
    pub(super) is_stored: bool,
}

impl Defaulted {
    /// Rewrites `insert` so that it has no `DEFAULT` and names its columns if necessary.
    pub(crate) fn rewrite(
        insert: &mut ast::Insert,
        columns: &[Column],
    ) -> Result<Defaulted, SqlError> {
        // The planner would refuse the mark of `OVERRIDING SYSTEM VALUE`.
        insert.priority = None;
        spell_default_values(insert, columns)?;
        let width = width_of(insert);
        let mut rows = rows_of(&mut insert.source);
        let has_computed = columns.iter().any(|column| column.options.computed.is_some());
        if insert.columns.is_empty()
            && (has_computed || width.is_some_and(|width| width < columns.len()))
        {
            insert.columns = implied_columns(columns, width);
        }
        let index_of = |name: &ObjectName| {
            columns.iter().position(|column| folded_parts(name) == [column.name.as_str()])
        };
        // The planner reports unknown names and rows of the wrong length.
        let named: Vec<Option<usize>> = insert.columns.iter().map(index_of).collect();
        let is_omitted = |index: &usize| has_computed && !named.contains(&Some(*index));
        let always = (0..columns.len()).filter(is_omitted).collect();
        // A statement that was made from `VALUES` has its Boolean columns already.
        let unknown = insert.columns.iter().zip(&named).filter(|(_, index)| index.is_none());
        let mut flagged = Vec::from_iter(unknown.filter_map(|(name, _)| {
            (0..columns.len()).find(|index| *name == quoted(&flag_name(*index)))
        }));
        for (place, index) in named.iter().enumerate() {
            let Some(index) = *index else { continue };
            let is_default = rows.iter().map(|row| row.get(place).is_some_and(is_default));
            let flags: Vec<bool> = is_default.collect();
            match columns[index].options.computed {
                Some(Computed::Generated(_)) if flags.is_empty() || flags.contains(&false) => {
                    return Err(SqlError::invalid(format!(
                        "cannot insert a value into the generated column \"{}\"; leave it out or \
                         write DEFAULT",
                        columns[index].name
                    )));
                }
                Some(Computed::Default(_)) if flags.contains(&true) => {
                    for (row, flag) in rows.iter_mut().zip(flags) {
                        row.push(Expr::value(Value::Boolean(flag)));
                    }
                    insert.columns.push(quoted(&flag_name(index)));
                    flagged.push(index);
                }
                Some(_) | None => {}
            }
        }
        let defaults = rows.into_iter().flatten().filter(|cell| is_default(cell));
        defaults.for_each(|cell| *cell = Expr::value(Value::Null));
        Ok(Defaulted { always, flagged, is_stored: false })
    }

    /// Returns the columns that an `UPDATE` computes again.
    pub(crate) fn generated(columns: &[Column]) -> Defaulted {
        let always = (0..columns.len()).filter(|index| is_generated(&columns[*index])).collect();
        Defaulted { always, ..Defaulted::default() }
    }

    /// Returns the columns that some row leaves to the stream.
    pub(crate) fn omitted(&self) -> impl Iterator<Item = usize> {
        self.always.iter().chain(&self.flagged).copied()
    }

    /// Returns true if one of the defaults draws from a sequence.
    pub(crate) fn draws(&self, columns: &[Column]) -> bool {
        self.omitted().any(|column| columns[column].draws())
    }

    /// Marks the rows as stored ones, which are only deleted or copied.
    pub(crate) fn of_stored_rows(self) -> Defaulted {
        Defaulted { is_stored: true, ..self }
    }

    /// Returns the fields that follow the stream's columns in the statement's target.
    pub(crate) fn flag_fields(&self) -> impl Iterator<Item = Field> {
        self.flagged.iter().map(|&index| Field::new(flag_name(index), DataType::Boolean, true))
    }

    /// Removes the Boolean columns from the statement's rows, and returns what the rows omit.
    pub(crate) fn take_omitted(&self, rows: &mut RecordBatch) -> Vec<Omitted> {
        let all = BooleanArray::from(BooleanBuffer::new_set(rows.num_rows()));
        let always = self.always.iter().map(|&column| Omitted { column, rows: all.clone() });
        let flagged = self.flagged.iter().rev().map(|&column| {
            let flags = rows.remove_column(rows.num_columns() - 1);
            Omitted { column, rows: flags.as_boolean().clone() }
        });
        always.chain(flagged).collect()
    }
}

/// Refuses a user's `INSERT` that gives a value to a column which is `GENERATED ALWAYS AS
/// IDENTITY`.
pub(crate) fn check_identities(
    insert: &mut ast::Insert,
    columns: &[Column],
) -> Result<(), SqlError> {
    if overrides_identity(insert) || insert.source.is_none() {
        return Ok(());
    }
    for column in columns.iter().filter(|it| it.options.identity == Some(Identity::Always)) {
        let implied = implied_columns(columns, width_of(insert));
        let rows = rows_of(&mut insert.source);
        let named = if insert.columns.is_empty() { &implied } else { &insert.columns };
        if let Some(place) =
            named.iter().position(|name| folded_parts(name) == [column.name.as_str()])
            && (rows.is_empty() || !rows.iter().all(|row| row.get(place).is_none_or(is_default)))
        {
            return Err(SqlError::invalid(format!(
                "column \"{}\" is GENERATED ALWAYS: leave it out, or add OVERRIDING SYSTEM VALUE",
                column.name
            ))
            .with_state(SqlState::GeneratedAlways));
        }
    }
    Ok(())
}

/// Rewrites `DEFAULT VALUES` to a row with one `DEFAULT`.
fn spell_default_values(insert: &mut ast::Insert, columns: &[Column]) -> Result<(), SqlError> {
    if insert.source.is_none() && insert.assignments.is_empty() {
        let parser = Parser::new(&alluvium_formats::sql::dialect::Sql);
        insert.source = Some(parser.try_with_sql("VALUES (DEFAULT)")?.parse_query()?);
        insert.columns = vec![quoted(&columns[0].name)];
    }
    Ok(())
}

/// Returns the columns of a statement that names none, whose rows of `VALUES` have `width` values.
/// Generated columns are skipped unless there is a value for every column.
pub(crate) fn implied_columns(columns: &[Column], width: Option<usize>) -> Vec<ObjectName> {
    let is_implied = |column: &&Column| width == Some(columns.len()) || !is_generated(column);
    let implied = columns.iter().filter(is_implied).take(width.unwrap_or(usize::MAX));
    implied.map(|column| quoted(&column.name)).collect()
}

/// Returns the number of values in a row of the statement, unless a wildcard hides it.
fn width_of(insert: &ast::Insert) -> Option<usize> {
    let is_single = |item: &SelectItem| {
        matches!(item, SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. })
    };
    let mut body = &insert.source.as_ref()?.body;
    loop {
        body = match body.as_ref() {
            SetExpr::Query(query) => &query.body,
            SetExpr::SetOperation { left, .. } => left,
            SetExpr::Values(values) => return values.rows.first().map(|row| row.len()),
            SetExpr::Select(select) if select.projection.iter().all(is_single) => {
                return Some(select.projection.len());
            }
            _ => return None,
        };
    }
}

fn rows_of(source: &mut Option<Box<ast::Query>>) -> Vec<&mut Vec<Expr>> {
    match source.as_mut().map(|query| query.body.as_mut()) {
        Some(SetExpr::Values(values)) => values.rows.iter_mut().map(|it| &mut it.content).collect(),
        _ => Vec::new(),
    }
}

pub(crate) fn is_generated(column: &Column) -> bool {
    matches!(column.options.computed, Some(Computed::Generated(_)))
}

pub(crate) fn is_default(cell: &Expr) -> bool {
    matches!(cell, Expr::Identifier(word)
        if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("DEFAULT"))
}

/// Returns the name of the Boolean column for the column at this index.
pub(crate) fn flag_name(index: usize) -> String {
    format!("default{DISTINGUISHER}{index}")
}

pub(crate) fn quoted(name: &str) -> ObjectName {
    ObjectName::from(vec![Ident::with_quote('"', name)])
}
