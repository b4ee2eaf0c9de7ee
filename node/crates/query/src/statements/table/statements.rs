//! Reduces a statement that changes a table to `INSERT` statements, which are planned as usual.
//!
//! ```text
//! UPDATE t SET b = e FROM u WHERE p
//!     INSERT INTO t (a, b, _replaces) SELECT t.a, e, t._offset FROM t, u WHERE p
//! ```
//!
//! `DELETE` is an `UPDATE` without assignments. `ON CONFLICT DO UPDATE` is one whose tables are in
//! memory: the rows that exist, and those that were proposed for their keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::meta::access::{Privilege, RowCommand};
use alluvium_core::meta::split_table_name;
use alluvium_core::schema::table::REPLACES;
use alluvium_core::schema::{Column, Computed, Identity};
use alluvium_core::stream::Stream;
use alluvium_formats::columns::OFFSET;
use alluvium_formats::sql::ddl;
use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::{TARGET, folded, folded_parts};
use alluvium_sql::parser::pg_calls::arguments;
use alluvium_sql::parser::stored_text;
use alluvium_sql::parser::stream::index;
use alluvium_sql::parser::tag::CommandTag;
use datafusion::sql::sqlparser::ast::{
    self, Assignment, AssignmentTarget, Expr, FromTable, Ident, OnConflictAction, OnInsert,
    SelectItem, SetExpr, TableFactor, TableWithJoins, UpdateTableFromKind,
};
use datafusion::sql::sqlparser::parser::Parser;

use crate::context::Context;
use crate::context::insert_columns::{check_identities, is_default};
use crate::statements::constraints::conflicts::Arbiter;
use crate::statements::stream::insert::needs_key;

/// The names of the tables in memory, in the schema [`TARGET`]. No stream can have such a name.
pub(crate) const EXISTING: &str = "existing rows";
pub(crate) const EXCLUDED: &str = "excluded rows";

/// A statement that changes a table.
pub(crate) struct Change {
    pub table: Arc<Stream>,
    pub verb: Verb,
    /// The rows that an `INSERT` proposes, and whether it mentions a hidden column.
    pub proposed: Option<(ast::Insert, bool)>,
    /// The treatment of rows that exist.
    pub existing: Existing,
    pub arbiter: Arbiter,
    pub returning: Option<ReturningList>,
    /// The name by which an `UPDATE` knows the table, if it [sets a key](super::moves).
    pub moves: Option<String>,
}

/// A `RETURNING` list as it was written.
pub(crate) struct ReturningList {
    /// The name by which the list knows the table.
    pub alias: String,
    pub items: Vec<SelectItem>,
    /// The tables of an `UPDATE` or `DELETE`, the changed one first.
    pub from: Vec<TableWithJoins>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Insert,
    Update,
    Delete,
}

/// What a statement does with a row that exists.
pub(crate) enum Existing {
    Fail,
    Keep,
    /// The statement computes the new row, followed by the version that it replaces.
    Replace(Box<ast::Insert>),
}

impl Verb {
    /// Returns the command tag of a statement that has changed `rows` rows.
    pub fn tag(self, rows: u64) -> CommandTag {
        match self {
            Verb::Insert => CommandTag::Insert(rows),
            Verb::Update => CommandTag::Update(rows),
            Verb::Delete => CommandTag::Delete(rows),
        }
    }

    fn keyword(self) -> &'static str {
        match self {
            Verb::Insert => "INSERT",
            Verb::Update => "UPDATE",
            Verb::Delete => "DELETE",
        }
    }

    /// Returns the command whose row policies apply.
    pub fn command(self) -> RowCommand {
        match self {
            Verb::Insert => RowCommand::Insert,
            Verb::Update => RowCommand::Update,
            Verb::Delete => RowCommand::Delete,
        }
    }

    fn privilege(self) -> Privilege {
        match self {
            Verb::Insert => Privilege::Insert,
            Verb::Update => Privilege::Update,
            Verb::Delete => Privilege::Delete,
        }
    }
}

/// The table of a statement, and the name by which its expressions know it.
struct Aliased<'a> {
    table: &'a Stream,
    alias: String,
}

pub(crate) fn insertion(
    context: &Context,
    table: Arc<Stream>,
    mut insert: ast::Insert,
    names_hidden: bool,
) -> Result<Change, SqlError> {
    let aliased = Aliased::new(&table, insert.table_alias.take().map(|named| named.alias).as_ref());
    check_identities(&mut insert, aliased.columns())?;
    let mut arbiter = Arbiter::PrimaryKey;
    let existing = match insert.on.take() {
        None => Existing::Fail,
        Some(OnInsert::OnConflict(conflict)) => {
            arbiter = Arbiter::of(&table, conflict.conflict_target.as_ref())?;
            match conflict.action {
                OnConflictAction::DoNothing => Existing::Keep,
                OnConflictAction::DoUpdate(update) => {
                    for privilege in [Privilege::Select, Privilege::Update] {
                        context.rights().on_table(privilege, &table.definition.name)?;
                    }
                    if arbiter == Arbiter::All {
                        arbiter = Arbiter::PrimaryKey;
                    }
                    let from = aliased.with_excluded(&arbiter)?;
                    let mut assigned = aliased.assigned(update.assignments)?;
                    // Tools that set every column to the proposed value include those that are
                    // equal anyway.
                    let equal = aliased.compared(&arbiter);
                    assigned
                        .retain(|name, value| !equal.contains(&name) || !is_proposed(name, value));
                    if let Some(name) = aliased.key().find(|key| assigned.contains_key(*key)) {
                        return Err(SqlError::unsupported(format!(
                            "column \"{name}\" is part of the primary key, which ON CONFLICT \
                             cannot set: use UPDATE"
                        )));
                    }
                    Existing::Replace(aliased.replacing(assigned, from, update.selection)?)
                }
            }
        }
        Some(_) => {
            return Err(SqlError::unsupported("ON DUPLICATE KEY is written ON CONFLICT"));
        }
    };
    let returning = insert.returning.take().map(|items| aliased.returning(items, &[]));
    let proposed = Some((insert, names_hidden));
    Ok(Change { table, verb: Verb::Insert, proposed, existing, arbiter, returning, moves: None })
}

/// Prepares `UPDATE` or `DELETE`.
pub(crate) fn alteration(context: &Context, statement: ast::Statement) -> Result<Change, SqlError> {
    let (verb, target, others, assignments, selection, returning) = match statement {
        ast::Statement::Update(it)
            if it.order_by.is_empty() && it.limit.is_none() && it.or.is_none() =>
        {
            let others = it.from.map(|from| match from {
                UpdateTableFromKind::BeforeSet(all) | UpdateTableFromKind::AfterSet(all) => all,
            });
            (Verb::Update, vec![it.table], others, it.assignments, it.selection, it.returning)
        }
        ast::Statement::Delete(it)
            if it.order_by.is_empty() && it.limit.is_none() && it.tables.is_empty() =>
        {
            let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = it.from;
            (Verb::Delete, from, it.using, Vec::new(), it.selection, it.returning)
        }
        _ => return Err(one_table()),
    };
    let [TableWithJoins { relation: TableFactor::Table { name, alias, args: None, .. }, joins }] =
        target.as_slice()
    else {
        return Err(one_table());
    };
    if !joins.is_empty() || alias.as_ref().is_some_and(|alias| !alias.columns.is_empty()) {
        return Err(one_table());
    }
    let table = context.writable(name, verb.privilege())?;
    if !table.definition.schema.is_table() {
        return Err(needs_key(&format!("{} needs", verb.keyword()), &table));
    }
    let aliased = Aliased::new(&table, alias.as_ref().map(|alias| &alias.name));
    let from: Vec<_> = target.into_iter().chain(others.into_iter().flatten()).collect();
    let returning = returning.map(|items| aliased.returning(items, &from));
    let assigned = aliased.assigned(assignments)?;
    let moves = aliased.key().any(|key| assigned.contains_key(key)).then(|| aliased.alias.clone());
    let existing = Existing::Replace(aliased.replacing(assigned, from, selection)?);
    Ok(Change {
        table,
        verb,
        proposed: None,
        existing,
        arbiter: Arbiter::PrimaryKey,
        returning,
        moves,
    })
}

fn one_table() -> SqlError {
    SqlError::unsupported(
        "UPDATE and DELETE change one table and have no ORDER BY or LIMIT: name other tables after \
         FROM or USING, and choose rows with a subquery in WHERE",
    )
}

impl<'a> Aliased<'a> {
    fn new(table: &'a Stream, alias: Option<&Ident>) -> Aliased<'a> {
        let own = || split_table_name(&table.definition.name).1.to_owned();
        Aliased { table, alias: alias.map_or_else(own, folded) }
    }

    fn columns(&self) -> &'a [Column] {
        self.table.definition.schema.own_columns()
    }

    fn key(&self) -> impl Iterator<Item = &'a String> {
        self.table.definition.partition_by.iter().map(|key| &self.columns()[*key].name)
    }

    /// Returns the columns in which a proposed row equals the row that it meets.
    fn compared(&self, arbiter: &'a Arbiter) -> Vec<&'a String> {
        match arbiter {
            Arbiter::Unique(unique) => unique.columns.iter().collect(),
            Arbiter::PrimaryKey | Arbiter::All => self.key().collect(),
        }
    }

    /// Returns the join of the existing rows with the proposed ones.
    fn with_excluded(&self, arbiter: &'a Arbiter) -> Result<Vec<TableWithJoins>, SqlError> {
        let alias = quoted(&self.alias);
        let operator = if *arbiter == Arbiter::PrimaryKey { "=" } else { "IS NOT DISTINCT FROM" };
        let columns = self.compared(arbiter).into_iter();
        let equal =
            columns.map(|key| format!("({alias}.{0} {operator} excluded.{0})", quoted(key)));
        let text = format!(
            "{TARGET}.\"{EXISTING}\" AS {alias} JOIN {TARGET}.\"{EXCLUDED}\" AS excluded ON {}",
            Vec::from_iter(equal).join(" AND ")
        );
        Ok(vec![parser(&text)?.parse_table_and_joins()?])
    }

    fn returning(&self, items: Vec<SelectItem>, from: &[TableWithJoins]) -> ReturningList {
        ReturningList { alias: self.alias.clone(), items, from: from.to_vec() }
    }

    /// Returns the statement that computes the new rows.
    fn replacing(
        &self,
        mut assigned: BTreeMap<String, Expr>,
        from: Vec<TableWithJoins>,
        selection: Option<Expr>,
    ) -> Result<Box<ast::Insert>, SqlError> {
        // Select the assigned or the present value of each column, and then the version.
        let mut names = Vec::new();
        let mut items = Vec::new();
        let is_generated =
            |column: &Column| matches!(column.options.computed, Some(Computed::Generated(_)));
        let stored = self.columns().iter().filter(|column| !is_generated(column));
        let stored = stored.map(|column| (column.name.as_str(), column.name.as_str()));
        let alias = quoted(&self.alias);
        for (name, source) in stored.chain([(REPLACES, OFFSET)]) {
            let kept = || Ok(parser(&format!("{alias}.{}", quoted(source)))?.parse_expr()?);
            let expr = assigned.remove(name).map_or_else(kept, Ok::<Expr, SqlError>)?;
            items.push(SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('"', name) });
            names.push(quoted(name));
        }

        // Parse a template of the statement, and put the clauses into it.
        let table = ddl::table_name(&self.table.definition.name);
        let text = format!("INSERT INTO {table} ({}) SELECT 1", names.join(", "));
        if let ast::Statement::Insert(mut insert) = parser(&text)?.parse_statement()?
            && let Some(SetExpr::Select(select)) =
                insert.source.as_mut().map(|query| query.body.as_mut())
        {
            select.projection = items;
            select.from = from;
            select.selection = selection;
            return Ok(Box::new(insert));
        }
        Err(SqlError::internal("an INSERT was parsed as something else"))
    }

    /// Returns the value that each column is set to, by its name.
    fn assigned(&self, assignments: Vec<Assignment>) -> Result<BTreeMap<String, Expr>, SqlError> {
        let mut assigned = BTreeMap::new();
        for Assignment { target, value } in assignments {
            let pairs = match (target, value) {
                (AssignmentTarget::ColumnName(name), value) => vec![(name, value)],
                (AssignmentTarget::Tuple(names), row) => {
                    let values = fields_of(&row, names.len())?;
                    names.into_iter().zip(values).collect()
                }
            };
            for (name, value) in pairs {
                let name = folded_parts(&name).join(".");
                let column = &self.columns()[index(&self.table.definition.schema, &name)?];
                let Some(value) = value_of(column, value)? else { continue };
                if assigned.insert(name, value).is_some() {
                    return Err(SqlError::syntax(format!(
                        "column \"{}\" is set twice",
                        column.name
                    )));
                }
            }
        }
        Ok(assigned)
    }
}

/// Returns the value of each column for `SET (…) = row`.
fn fields_of(row: &Expr, width: usize) -> Result<Vec<Expr>, SqlError> {
    let fields = match row {
        Expr::Tuple(values) => values.clone(),
        Expr::Subquery(query) => {
            let names = Vec::from_iter((0..width).map(|index| format!("\"field#{index}\"")));
            let mut fields = Vec::new();
            for name in &names {
                let text =
                    format!("SELECT {name} FROM (SELECT 1) AS \"row#\" ({})", names.join(", "));
                let mut field = parser(&text)?.parse_query()?;
                if let SetExpr::Select(select) = field.body.as_mut()
                    && let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation
                {
                    subquery.clone_from(query);
                }
                fields.push(Expr::Subquery(field));
            }
            fields
        }
        other => arguments(other, "row").into_iter().flatten().cloned().collect(),
    };
    if fields.len() != width {
        return Err(SqlError::syntax("SET (…) takes one value for each column: (a, b) = (1, 2)"));
    }
    Ok(fields)
}

/// Returns true if a value is `excluded.column`.
fn is_proposed(column: &str, value: &Expr) -> bool {
    matches!(value, Expr::CompoundIdentifier(path) if path.iter().map(folded).eq(["excluded", column]))
}

/// Checks an assignment and spells out `DEFAULT`. Returns `None` if it changes nothing.
fn value_of(column: &Column, value: Expr) -> Result<Option<Expr>, SqlError> {
    let name = &column.name;
    match &column.options.computed {
        _ if column.options.identity == Some(Identity::Always) && !is_default(&value) => {
            let reason =
                format!("column \"{name}\" is GENERATED ALWAYS, and can only be set to DEFAULT");
            Err(SqlError::invalid(reason).with_state(SqlState::GeneratedAlways))
        }
        Some(Computed::Generated(_)) if is_default(&value) => Ok(None),
        Some(Computed::Generated(_)) => {
            Err(SqlError::invalid(format!("column \"{name}\" is generated and cannot be set")))
        }
        _ if !is_default(&value) => Ok(Some(value)),
        Some(Computed::Default(text)) => Ok(Some(stored_text::parse(text)?)),
        None => Ok(Some(Expr::value(ast::Value::Null))),
    }
}

pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(crate) fn parser(text: &str) -> Result<Parser<'static>, SqlError> {
    Ok(Parser::new(&Sql).try_with_sql(text)?)
}
