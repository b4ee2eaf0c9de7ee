//! Recognizes the statements that name the rows of a table by their whole primary key.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::meta::access::RowCommand;
use alluvium_core::meta::split_table_name;
use alluvium_core::schema::Column;
use alluvium_core::schema::constraint::Constraint;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::value::{Value, is_ordered};
use alluvium_sql::names::{folded, folded_parts};
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::SchemaRef;
use chrono::Utc;
use datafusion::sql::sqlparser::ast::{
    self, Assignment, AssignmentTarget, BinaryOperator, ConflictTarget, Expr, FromTable,
    OnConflictAction, OnInsert, SelectItem,
};

use super::cell::{Cell, is_integer};
use super::policy::Policy;
use super::rules::RowRules;
use super::syntax::{ColumnNames, Limit, PlainQuery, only_relation};
use super::write_queue::WriteQueue;
use crate::context::insert_columns::is_generated;
use crate::context::keyed_values::Key;
use crate::context::prepared_insert::InsertTemplate;
use crate::context::{Context, QueryResult};
use crate::events::log_schema;

/// The name of the proposed row in `DO UPDATE`.
const EXCLUDED: &str = "excluded";

/// A statement by primary key.
#[derive(Debug)]
pub(crate) struct TableTemplate {
    pub table: Arc<Stream>,
    pub action: Action,
    /// The columns of the select list or of `RETURNING`.
    pub returned: Option<Vec<usize>>,
    /// The schema that the planner has given the result.
    pub schema: SchemaRef,
    /// The log schema of the table.
    pub events: SchemaRef,
    /// The columns of its primary key in that schema.
    pub key: SchemaRef,
    /// True if the statement may give a row a new value in a unique key other than the primary one.
    pub claims_unique_values: bool,
    /// What the policies demand of a stored row that the statement reads, replaces or deletes.
    pub existing_rows: Policy,
    /// What they demand of the row that replaces it.
    pub updated_rows: Policy,
    pub queue: WriteQueue,
}

#[derive(Debug)]
pub(crate) enum Action {
    Select(KeyTemplate, Limit),
    Insert(Box<InsertTemplate>, Conflict),
    Update(KeyTemplate, RowTemplate),
    Delete(KeyTemplate),
}

/// What an `INSERT` does if its key has a row. Unless that is to fail, it proposes only one row.
#[derive(Debug)]
pub(crate) enum Conflict {
    Fail,
    Keep,
    Update(RowTemplate),
}

/// The value of each column of the primary key.
#[derive(Debug)]
pub(crate) struct KeyTemplate {
    cells: Vec<Cell>,
}

/// The new value of each of the table's own columns.
#[derive(Debug)]
pub(crate) struct RowTemplate {
    terms: Vec<Term>,
    /// The constants and parameters of the terms, each with the column whose type it takes.
    cells: Vec<(usize, Cell)>,
    pub rules: RowRules,
}

/// An expression whose operands have the type of its result. A left operand is a column, so the
/// planner computes in that type or a wider one, and both agree unless this one overflows.
#[derive(Debug, PartialEq, Eq)]
enum Term {
    Copy(Operand),
    Add(Operand, Operand),
    Subtract(Operand, Operand),
    /// The table's rules compute the value.
    Generated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operand {
    Existing(usize),
    Proposed(usize),
    /// An index in [`RowTemplate::cells`].
    Cell(usize),
}

impl Action {
    /// Returns the template of the row that replaces an existing one.
    pub fn new_row(&self) -> Option<&RowTemplate> {
        match self {
            Action::Insert(_, Conflict::Update(row)) | Action::Update(_, row) => Some(row),
            Action::Select(..) | Action::Insert(..) | Action::Delete(_) => None,
        }
    }

    /// Returns the command whose policies apply to an existing row, if the action uses one.
    fn on_existing_row(&self) -> Option<RowCommand> {
        match self {
            Action::Select(..) => Some(RowCommand::Select),
            Action::Insert(_, Conflict::Update(_)) | Action::Update(..) => Some(RowCommand::Update),
            Action::Delete(_) => Some(RowCommand::Delete),
            Action::Insert(..) => None,
        }
    }
}

impl KeyTemplate {
    /// Returns the key, unless one of its values is null or unusual.
    pub fn bind(&self, table: &Stream, parameters: &[Parameter]) -> Option<Key> {
        let columns = table.definition.schema.columns();
        let cells = self.cells.iter().zip(&table.definition.partition_by);
        let values = cells.map(|(cell, key)| cell.bind_key(&columns[*key].column_type, parameters));
        Key::new(values.collect::<Option<_>>()?)
    }
}

impl RowTemplate {
    /// Returns the values of the cells, unless one is unusual.
    pub fn bind(&self, table: &Stream, parameters: &[Parameter]) -> Option<Vec<Value>> {
        let now = Utc::now().timestamp_micros();
        let columns = table.definition.schema.columns();
        let values = self
            .cells
            .iter()
            .map(|(column, cell)| cell.bind(&columns[*column].column_type, parameters, now));
        values.collect()
    }

    /// Computes the new row, given the values of the cells. Returns `None` after an overflow.
    pub fn evaluate(
        &self,
        cells: &[Value],
        existing: &[Value],
        proposed: &[Value],
    ) -> Option<Vec<Value>> {
        let value = |operand: &Operand| match *operand {
            Operand::Existing(column) => &existing[column],
            Operand::Proposed(column) => &proposed[column],
            Operand::Cell(index) => &cells[index],
        };
        let values = self.terms.iter().map(|term| match term {
            Term::Copy(source) => Some(value(source).clone()),
            Term::Add(left, right) => compute(value(left), value(right), i64::checked_add),
            Term::Subtract(left, right) => compute(value(left), value(right), i64::checked_sub),
            Term::Generated => Some(Value::Null),
        });
        values.collect()
    }
}

impl Term {
    /// Returns true if the term of this column leaves its value as it is.
    fn keeps(&self, column: usize) -> bool {
        *self == Term::Copy(Operand::Existing(column))
    }
}

/// Applies an operation to integers of one type. Returns `None` if the result exceeds that type.
fn compute(left: &Value, right: &Value, operation: fn(i64, i64) -> Option<i64>) -> Option<Value> {
    match (left, right) {
        (Value::Null, _) | (_, Value::Null) => Some(Value::Null),
        (&Value::SmallInt(left), &Value::SmallInt(right)) => {
            operation(left.into(), right.into())?.try_into().ok().map(Value::SmallInt)
        }
        (&Value::Integer(left), &Value::Integer(right)) => {
            operation(left.into(), right.into())?.try_into().ok().map(Value::Integer)
        }
        (&Value::BigInt(left), &Value::BigInt(right)) => operation(left, right).map(Value::BigInt),
        _ => None,
    }
}

impl TableTemplate {
    pub(super) fn of_query(
        context: &Context,
        query: &PlainQuery<'_>,
        parameters: &[Parameter],
        schema: &SchemaRef,
    ) -> Option<Self> {
        let scope = Scope::new(context, &query.relation, parameters)?;

        // One row needs no sorting, but a key that is not a column could fail.
        query.sort_keys(&scope.names)?;
        let action = Action::Select(scope.key(query.condition)?, Limit::of(query, parameters)?);
        scope.finish(action, Some(query.items), schema)
    }

    pub(super) fn of_insert(
        context: &Context,
        insert: &ast::Insert,
        rows: InsertTemplate,
        parameters: &[Parameter],
        schema: &SchemaRef,
    ) -> Option<Self> {
        let name = &rows.stream.definition.name;
        let mut scope =
            Scope::new(context, name, parameters).filter(|scope| scope.table == rows.stream)?;
        let alias = insert.table_alias.as_ref().map(|named| folded(&named.alias));
        scope.conflict_alias = Some(alias.unwrap_or_else(|| split_table_name(name).1.to_owned()));
        let conflict = scope.conflict(insert.on.as_ref(), &rows)?;
        scope.finish(Action::Insert(Box::new(rows), conflict), insert.returning.as_deref(), schema)
    }

    pub(super) fn of_change(
        context: &Context,
        change: &ast::Statement,
        parameters: &[Parameter],
        schema: &SchemaRef,
    ) -> Option<Self> {
        match change {
            ast::Statement::Update(update) if update.from.is_none() => {
                let table = only_relation(std::slice::from_ref(&update.table))?;
                let scope = Scope::new(context, &table, parameters)?;
                let key = scope.key(update.selection.as_ref())?;
                let action = Action::Update(key, scope.row(&update.assignments)?);
                scope.finish(action, update.returning.as_deref(), schema)
            }
            ast::Statement::Delete(delete) if delete.using.is_none() => {
                let FromTable::WithFromKeyword(from) = &delete.from else { return None };
                let scope = Scope::new(context, &only_relation(from)?, parameters)?;
                let key = scope.key(delete.selection.as_ref())?;
                let action = Action::Delete(key);
                scope.finish(action, delete.returning.as_deref(), schema)
            }
            _ => None,
        }
    }

    /// Returns true if executions can commit in groups. Those that change the unique values of
    /// existing rows cannot, because two of them could then exchange their values. Nor can those
    /// whose policies have subqueries, because each would wait for a cut with the group's locks.
    pub fn forms_groups(&self) -> bool {
        (!self.claims_unique_values || self.action.new_row().is_none())
            && self.existing_rows.is_immediate()
            && self.updated_rows.is_immediate()
    }

    /// Returns the rows of the result, given the own columns of at most one row.
    pub fn returned_rows(&self, row: Option<&[Value]>) -> Vec<Vec<Value>> {
        let returned = self.returned.as_ref().zip(row);
        let returned =
            returned.map(|(columns, row)| columns.iter().map(|at| row[*at].clone()).collect());
        Vec::from_iter(returned)
    }

    /// Returns the result for such a row, which was read or written at `frontier`.
    pub fn result(
        &self,
        row: Option<&[Value]>,
        tag: CommandTag,
        frontier: Option<Frontier>,
    ) -> QueryResult {
        let as_of = Vec::from_iter(frontier.map(|at| (self.table.definition.name.clone(), at)));
        if let (None, CommandTag::Insert(count)) = (&self.returned, tag) {
            return QueryResult::inserted(count, as_of);
        }
        QueryResult::of_values(&self.schema, self.returned_rows(row), tag, as_of)
    }
}

/// The table and the parameters to which expressions refer.
struct Scope<'a> {
    context: &'a Context,
    table: Arc<Stream>,
    names: ColumnNames,
    parameters: &'a [Parameter],
    /// The name of the existing row, if assignments are those of `DO UPDATE`.
    conflict_alias: Option<String>,
}

impl<'a> Scope<'a> {
    /// Returns `None` unless the name is that of a table.
    fn new(context: &'a Context, name: &str, parameters: &'a [Parameter]) -> Option<Self> {
        let table = context.host.catalog().get(name).cloned()?;
        let schema = &table.definition.schema;
        let names =
            ColumnNames(schema.own_columns().iter().map(|column| column.name.clone()).collect());
        schema.is_table().then_some(Scope {
            context,
            table,
            names,
            parameters,
            conflict_alias: None,
        })
    }

    fn columns(&self) -> &[Column] {
        self.table.definition.schema.own_columns()
    }

    fn cell(&self, expr: &Expr, column: usize) -> Option<Cell> {
        let column_type = &self.columns()[column].column_type;
        Cell::of(expr, column_type, self.parameters, &self.context.settings.time_zone)
    }

    /// Reads a conjunction with exactly one `column = value` for each column of the key.
    fn key(&self, condition: Option<&Expr>) -> Option<KeyTemplate> {
        let equalities = self.names.equalities(condition)?;
        let key = &self.table.definition.partition_by;
        let cells = key.iter().map(|column| {
            let (_, value) = equalities.iter().find(|(compared, _)| compared == column)?;
            self.cell(value, *column)
        });
        let cells = cells.collect::<Option<_>>()?;
        (equalities.len() == key.len()).then_some(KeyTemplate { cells })
    }

    /// Reads an `ON CONFLICT` that concerns only the primary key.
    fn conflict(&self, clause: Option<&OnInsert>, rows: &InsertTemplate) -> Option<Conflict> {
        let Some(clause) = clause else { return Some(Conflict::Fail) };
        let OnInsert::OnConflict(clause) = clause else { return None };
        let definition = &self.table.definition;
        let is_primary = if let Some(ConflictTarget::Columns(names)) = &clause.conflict_target {
            let named =
                BTreeSet::from_iter(names.iter().map(|name| self.names.position(&folded(name))));
            named == BTreeSet::from_iter(definition.partition_by.iter().copied().map(Some))
        } else {
            definition.schema.uniques().next().is_none()
        };
        if !is_primary || !rows.has_one_row() {
            return None;
        }
        match &clause.action {
            OnConflictAction::DoNothing => Some(Conflict::Keep),
            // After an overflow, the planner would draw from a sequence a second time.
            OnConflictAction::DoUpdate(update) if update.selection.is_none() && !rows.draws() => {
                self.row(&update.assignments).map(Conflict::Update)
            }
            OnConflictAction::DoUpdate(_) => None,
        }
    }

    fn row(&self, assignments: &[Assignment]) -> Option<RowTemplate> {
        let unassigned = self.columns().iter().enumerate().map(|(index, column)| {
            if is_generated(column) {
                Term::Generated
            } else {
                Term::Copy(Operand::Existing(index))
            }
        });
        let mut terms = Vec::from_iter(unassigned);
        let mut cells = Vec::new();
        for Assignment { target, value } in assignments {
            let AssignmentTarget::ColumnName(name) = target else { return None };
            let column = self.names.position(&folded_parts(name).join("."))?;
            if !self.columns()[column].options.is_key {
                terms[column] = self.term(value, column, &mut cells)?;
            } else if self.source(value, column) != Some(Operand::Proposed(column)) {
                return None;
            }
        }
        let rules = RowRules::new(self.context, &self.table, &|at| !terms[at].keeps(at))?;
        Some(RowTemplate { terms, cells, rules })
    }

    fn term(&self, expr: &Expr, target: usize, cells: &mut Vec<(usize, Cell)>) -> Option<Term> {
        let has_arithmetic = is_integer(&self.columns()[target].column_type);
        match expr {
            Expr::Nested(inner) => self.term(inner, target, cells),
            Expr::BinaryOp { left, op: BinaryOperator::Plus, right } if has_arithmetic => {
                Some(Term::Add(self.source(left, target)?, self.operand(right, target, cells)?))
            }
            Expr::BinaryOp { left, op: BinaryOperator::Minus, right } if has_arithmetic => Some(
                Term::Subtract(self.source(left, target)?, self.operand(right, target, cells)?),
            ),
            _ => self.operand(expr, target, cells).map(Term::Copy),
        }
    }

    fn operand(
        &self,
        expr: &Expr,
        target: usize,
        cells: &mut Vec<(usize, Cell)>,
    ) -> Option<Operand> {
        self.source(expr, target).or_else(|| {
            cells.push((target, self.cell(expr, target)?));
            Some(Operand::Cell(cells.len() - 1))
        })
    }

    /// Reads a column that has the type of the column `target`.
    fn source(&self, expr: &Expr, target: usize) -> Option<Operand> {
        let column = self.names.column(expr)?;
        if self.columns()[column].column_type != self.columns()[target].column_type {
            return None;
        }
        let Some(alias) = &self.conflict_alias else { return Some(Operand::Existing(column)) };

        // The planner checks `DO UPDATE` only at a conflict, so the name may yet be wrong.
        let Expr::CompoundIdentifier(path) = expr else { return None };
        let [qualifier, _] = path.as_slice() else { return None };
        let qualifier = folded(qualifier);
        if qualifier == EXCLUDED {
            (alias != EXCLUDED).then_some(Operand::Proposed(column))
        } else {
            (qualifier == *alias).then_some(Operand::Existing(column))
        }
    }

    /// Returns true unless each row keeps its value of a unique key, or gives it up. The lock of
    /// the row then guards that value too.
    fn may_claim(&self, action: &Action, unique: &Constraint) -> bool {
        match action {
            Action::Select(..) | Action::Delete(_) => false,
            Action::Insert(..) => true,
            Action::Update(_, row) => {
                let is_kept = |name: &String| {
                    self.names.position(name).is_some_and(|column| row.terms[column].keeps(column))
                };
                unique.condition().is_some() || !unique.columns.iter().all(is_kept)
            }
        }
    }

    /// Returns the policies for an existing row and for its replacement, unless one needs a query.
    fn policies(&self, action: &Action) -> Option<(Policy, Policy)> {
        let (rights, name) = (self.context.rights(), &self.table.definition.name);
        let existing = action.on_existing_row().map(|command| rights.existing_rows(name, command));
        let updated = action.new_row().map(|_| rights.new_rows(name, RowCommand::Update));
        let [existing, updated] = [existing, updated].map(|allowed| {
            allowed.map_or_else(Policy::default, |it| {
                Policy::of_stream(self.context, &self.table, &it)
            })
        });
        (!existing.is_planned() && !updated.is_planned()).then_some((existing, updated))
    }

    /// Completes a template that returns `items`, which must be plain columns.
    fn finish(
        self,
        action: Action,
        items: Option<&[SelectItem]>,
        schema: &SchemaRef,
    ) -> Option<TableTemplate> {
        let columns = self.names.selected(items.unwrap_or_default())?;
        let returned = items.is_some().then_some(columns);
        let events = log_schema(&self.table);
        let key = Arc::new(events.project(&self.table.definition.partition_by).ok()?);
        if !key.fields().iter().all(|field| is_ordered(field.data_type())) {
            return None;
        }
        let claims_unique_values =
            self.table.definition.schema.uniques().any(|unique| self.may_claim(&action, unique));
        let (existing_rows, updated_rows) = self.policies(&action)?;
        Some(TableTemplate {
            claims_unique_values,
            existing_rows,
            updated_rows,
            events,
            key,
            table: self.table,
            action,
            returned,
            schema: Arc::clone(schema),
            queue: WriteQueue::default(),
        })
    }
}
