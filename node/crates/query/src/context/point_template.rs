//! Recognizes the statements that name the rows of a table by their whole primary key.
//!
//! A template is built only from a statement that has succeeded, so its names, types and privileges
//! need no check. [`crate::statements::point`] runs it.

use std::sync::Arc;

use alluvium_core::meta::access::{RowCommand, RowsVisible};
use alluvium_core::schema::Column;
use alluvium_core::stream::Stream;
use alluvium_sql::names::{folded, folded_parts, table_named};
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::parser::{self, Statement};
use arrow::array::{ArrayRef, RecordBatch, new_null_array};
use arrow::compute::kernels::numeric;
use arrow::datatypes::SchemaRef;
use chrono::Utc;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    self, Assignment, AssignmentTarget, BinaryOperator, Expr, FromTable, SelectItem, SetExpr,
    TableFactor, TableWithJoins,
};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::Context;
use super::insert_columns::{Defaulted, is_generated};
use super::plan_cache::CacheableQuery;
use super::prepared_insert::{Cell, InsertTemplate, is_integer};
use crate::events::log_schema;

/// Words that stand for a value unless they are quoted, even if a column has their name.
const VALUE_WORDS: [&str; 7] = [
    "current_catalog",
    "current_role",
    "current_schema",
    "current_user",
    "default",
    "session_user",
    "user",
];

/// A statement, for the parameter types that it was built with.
#[derive(Debug)]
pub(crate) struct PointTemplate {
    pub table: Arc<Stream>,
    pub action: Action,
    /// The columns of the select list or of `RETURNING`.
    pub returned: Option<Vec<usize>>,
    /// The schema that the planner has given the result.
    pub schema: SchemaRef,
}

#[derive(Debug)]
pub(crate) enum Action {
    Select(KeyTemplate),
    Insert(InsertTemplate),
    Update(KeyTemplate, RowTemplate),
    /// As for the planner, this is an update without assignments.
    Delete(KeyTemplate, RowTemplate),
}

/// The value of each column of the primary key.
#[derive(Debug)]
pub(crate) struct KeyTemplate {
    schema: SchemaRef,
    cells: Vec<Cell>,
}

/// The new value of each of the table's own columns.
#[derive(Debug)]
pub(crate) struct RowTemplate {
    pub schema: SchemaRef,
    pub defaulted: Defaulted,
    terms: Vec<Term<Cell>>,
}

/// An expression whose operands have the type of its result. The planner computes in that type or a
/// wider one, so both agree unless this one overflows.
#[derive(Debug)]
pub(crate) enum Term<V> {
    Column(usize),
    Value(V),
    Add(usize, V),
    Subtract(usize, V),
    /// The table's rules compute the value.
    Generated,
}

impl KeyTemplate {
    /// Returns the key in the types of the log, unless a value is null or unusual.
    pub fn bind(&self, table: &Stream, parameters: &[Parameter]) -> Option<RecordBatch> {
        let columns = table.definition.schema.columns();
        let now = Utc::now().timestamp_micros();
        let values = self.cells.iter().zip(&table.definition.partition_by).map(|(cell, key)| {
            let value = cell.bind(&columns[*key].column_type, parameters, now);
            value.filter(|value| !value.is_null())?.to_array().ok()
        });
        RecordBatch::try_new(Arc::clone(&self.schema), values.collect::<Option<_>>()?).ok()
    }
}

impl RowTemplate {
    /// Returns the terms with their values, unless one is unusual.
    pub fn bind(&self, table: &Stream, parameters: &[Parameter]) -> Option<Vec<Term<ArrayRef>>> {
        let now = Utc::now().timestamp_micros();
        let terms = self.terms.iter().zip(table.definition.schema.columns());
        let terms = terms.map(|(term, column)| {
            let bind =
                |cell: &Cell| cell.bind(&column.column_type, parameters, now)?.to_array().ok();
            Some(match term {
                Term::Column(source) => Term::Column(*source),
                Term::Value(cell) => Term::Value(bind(cell)?),
                Term::Add(source, cell) => Term::Add(*source, bind(cell)?),
                Term::Subtract(source, cell) => Term::Subtract(*source, bind(cell)?),
                Term::Generated => Term::Generated,
            })
        });
        terms.collect()
    }
}

/// Evaluates the term of each column over one row. Returns `None` after an overflow.
pub(crate) fn evaluate(terms: &[Term<ArrayRef>], row: &RecordBatch) -> Option<Vec<ArrayRef>> {
    let values = terms.iter().zip(row.schema_ref().fields()).map(|(term, field)| match term {
        Term::Column(source) => Some(Arc::clone(row.column(*source))),
        Term::Value(value) => Some(Arc::clone(value)),
        Term::Add(source, value) => numeric::add(row.column(*source), value).ok(),
        Term::Subtract(source, value) => numeric::sub(row.column(*source), value).ok(),
        Term::Generated => Some(new_null_array(field.data_type(), 1)),
    });
    values.collect()
}

impl PointTemplate {
    /// Returns the template of a statement whose result had `schema`, if it has one.
    pub fn of(context: &Context, query: &CacheableQuery, schema: &SchemaRef) -> Option<Self> {
        let parameters = query.parameters();
        match context.parse(query.sql(), Placeholders::Typed(&[])).ok()? {
            Statement::Read(read) if !has_locking_clause(query.sql()) => {
                let select = plain_select(&read.statement)?;
                let scope = Scope::new(context, only_table(context, &select.from)?, parameters)?;
                let action = Action::Select(scope.key(select.selection.as_ref()?)?);
                scope.finish(action, Some(select.projection.as_slice()), schema)
            }
            Statement::Insert { mut insert, .. } if insert.on.is_none() => {
                let table = context.target(&insert).ok()?;
                let scope = Scope::new(context, Arc::clone(&table), parameters)?;
                let rows = context.insert_template(table, &mut insert, parameters)?;
                scope.finish(Action::Insert(rows), insert.returning.as_deref(), schema)
            }
            Statement::Change(change) => Self::of_change(context, &change, parameters, schema),
            _ => None,
        }
    }

    fn of_change(
        context: &Context,
        change: &ast::Statement,
        parameters: &[Parameter],
        schema: &SchemaRef,
    ) -> Option<Self> {
        match change {
            ast::Statement::Update(update) if update.from.is_none() => {
                let table = only_table(context, std::slice::from_ref(&update.table))?;
                let scope = Scope::new(context, table, parameters)?;
                let key = scope.key(update.selection.as_ref()?)?;
                let action = Action::Update(key, scope.row(&update.assignments)?);
                scope.finish(action, update.returning.as_deref(), schema)
            }
            ast::Statement::Delete(delete) if delete.using.is_none() => {
                let FromTable::WithFromKeyword(from) = &delete.from else { return None };
                let scope = Scope::new(context, only_table(context, from)?, parameters)?;
                let key = scope.key(delete.selection.as_ref()?)?;
                let action = Action::Delete(key, scope.row(&[])?);
                scope.finish(action, delete.returning.as_deref(), schema)
            }
            _ => None,
        }
    }
}

fn has_locking_clause(sql: &str) -> bool {
    let tokens = parser::tokens(sql).unwrap_or_default();
    tokens.iter().any(|token| matches!(token, Token::Word(word) if word.keyword == Keyword::FOR))
}

/// Returns a query that has a select list, `FROM`, `WHERE` and no other clause.
fn plain_select(statement: &Parsed) -> Option<&ast::Select> {
    let Parsed::Statement(statement) = statement else { return None };
    let ast::Statement::Query(query) = statement.as_ref() else { return None };
    let SetExpr::Select(select) = query.body.as_ref() else { return None };
    let from = select.from.first()?;
    let condition = select.selection.as_ref()?;
    let items = Vec::from_iter(select.projection.iter().map(ToString::to_string)).join(", ");
    let plain = format!("SELECT {items} FROM {from} WHERE {condition}");
    (query.to_string() == plain).then_some(select.as_ref())
}

/// Returns the table of a clause that has only a name and perhaps an alias.
fn only_table(context: &Context, from: &[TableWithJoins]) -> Option<Arc<Stream>> {
    let [from] = from else { return None };
    let TableFactor::Table { name, alias, .. } = &from.relation else { return None };
    let plain = match alias {
        Some(alias) if alias.columns.is_empty() => format!("{name} {alias}"),
        Some(_) | None => name.to_string(),
    };
    let name = table_named(name).filter(|_| from.to_string() == plain)?;
    context.host.catalog().get(&name).cloned()
}

/// The table and the parameters to which expressions refer.
struct Scope<'a> {
    context: &'a Context,
    table: Arc<Stream>,
    parameters: &'a [Parameter],
}

impl<'a> Scope<'a> {
    /// Returns `None` for a stream, and for a table whose row policies restrict the caller.
    fn new(context: &'a Context, table: Arc<Stream>, parameters: &'a [Parameter]) -> Option<Self> {
        let rights = context.rights();
        let name = &table.definition.name;
        let is_unrestricted = RowCommand::ALL.into_iter().all(|command| {
            rights.existing_rows(name, command) == RowsVisible::All
                && rights.new_rows(name, command) == RowsVisible::All
        });
        let is_table = table.definition.schema.is_table();
        (is_table && is_unrestricted).then_some(Scope { context, table, parameters })
    }

    fn columns(&self) -> &[Column] {
        self.table.definition.schema.own_columns()
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.columns().iter().position(|column| column.name == name)
    }

    fn column(&self, expr: &Expr) -> Option<usize> {
        match expr {
            Expr::Identifier(word) => {
                let name = folded(word);
                let is_value = word.quote_style.is_none() && VALUE_WORDS.contains(&name.as_str());
                self.position(&name).filter(|_| !is_value)
            }
            Expr::CompoundIdentifier(path) => {
                // After the name of a column, the second part could be a field of a struct.
                let [table, name] = path.as_slice() else { return None };
                self.position(&folded(name)).filter(|_| self.position(&folded(table)).is_none())
            }
            _ => None,
        }
    }

    fn cell(&self, expr: &Expr, column: usize) -> Option<Cell> {
        let column_type = &self.columns()[column].column_type;
        Cell::of(expr, column_type, self.parameters, &self.context.settings.time_zone)
    }

    /// Reads a conjunction with exactly one `column = value` for each column of the key.
    fn key(&self, condition: &Expr) -> Option<KeyTemplate> {
        let mut equalities = Vec::new();
        let mut pending = vec![condition];
        while let Some(expr) = pending.pop() {
            match expr {
                Expr::Nested(inner) => pending.push(inner.as_ref()),
                Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                    pending.extend([left.as_ref(), right.as_ref()]);
                }
                Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
                    equalities.push((self.column(left)?, right.as_ref()));
                }
                _ => return None,
            }
        }
        let key = &self.table.definition.partition_by;
        let cells = key.iter().map(|column| {
            let (_, value) = equalities.iter().find(|(compared, _)| compared == column)?;
            self.cell(value, *column)
        });
        let cells = cells.collect::<Option<_>>()?;
        let schema = Arc::new(log_schema(&self.table).project(key).ok()?);
        (equalities.len() == key.len()).then_some(KeyTemplate { schema, cells })
    }

    fn row(&self, assignments: &[Assignment]) -> Option<RowTemplate> {
        let unassigned = self.columns().iter().enumerate().map(|(index, column)| {
            if is_generated(column) { Term::Generated } else { Term::Column(index) }
        });
        let mut terms = Vec::from_iter(unassigned);
        for Assignment { target, value } in assignments {
            let AssignmentTarget::ColumnName(name) = target else { return None };
            let column = self.position(&folded_parts(name).join("."))?;
            terms[column] = self.term(value, column)?;
        }
        let own = Vec::from_iter(0..terms.len());
        let schema = Arc::new(log_schema(&self.table).project(&own).ok()?);
        Some(RowTemplate { schema, defaulted: Defaulted::generated(self.columns()), terms })
    }

    fn term(&self, expr: &Expr, target: usize) -> Option<Term<Cell>> {
        let column_type = &self.columns()[target].column_type;
        let source = |expr: &Expr| {
            self.column(expr).filter(|source| self.columns()[*source].column_type == *column_type)
        };
        match expr {
            Expr::Nested(inner) => self.term(inner, target),
            Expr::BinaryOp { left, op: BinaryOperator::Plus, right } if is_integer(column_type) => {
                Some(Term::Add(source(left)?, self.cell(right, target)?))
            }
            Expr::BinaryOp { left, op: BinaryOperator::Minus, right }
                if is_integer(column_type) =>
            {
                Some(Term::Subtract(source(left)?, self.cell(right, target)?))
            }
            _ => {
                source(expr).map(Term::Column).or_else(|| self.cell(expr, target).map(Term::Value))
            }
        }
    }

    /// Completes a template that returns `items`, which must be plain columns.
    fn finish(
        self,
        action: Action,
        items: Option<&[SelectItem]>,
        schema: &SchemaRef,
    ) -> Option<PointTemplate> {
        let mut columns = Vec::new();
        for item in items.unwrap_or_default() {
            match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                    columns.push(self.column(expr)?);
                }
                _ if item.to_string() == "*" => columns.extend(0..self.columns().len()),
                _ => return None,
            }
        }
        let returned = items.is_some().then_some(columns);
        Some(PointTemplate { table: self.table, action, returned, schema: Arc::clone(schema) })
    }
}
