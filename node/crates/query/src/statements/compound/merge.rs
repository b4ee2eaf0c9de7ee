//! The steps of `MERGE`.
//!
//! ```text
//! source:   SELECT *, row number FROM source
//! matches:  SELECT row number, first clause that applies, key FROM target, source WHERE on
//! clause n: UPDATE target SET … FROM source WHERE on AND has a match AND first clause = n
//!           INSERT INTO target SELECT … FROM source WHERE has no match AND first clause = n
//! ```
//!
//! Another transaction may change a row between the steps, so that it no longer matches or another
//! clause applies. A clause then changes another number of rows than it has matches, and the
//! statement starts over.

mod returning;

use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::meta::access::{Privilege, RowCommand};
use alluvium_core::stream::Stream;
use alluvium_dialect::original::hidden_columns::last_ident;
use alluvium_formats::sql::ddl;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::{TARGET, folded_parts};
use alluvium_sql::parser::markers::DO_NOTHING;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::{Read, Statement};
use alluvium_sql::walk::Edit;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    self, AssignmentTarget, Expr, Ident, Merge, MergeAction, MergeClause, MergeClauseKind,
    MergeInsertExpr, MergeInsertKind, OutputClause, SelectItem, SetExpr, TableFactor, Value,
};

use super::Step;
use crate::context::Context;
use crate::context::insert_columns::{self, flag_name, implied_columns, is_default};
use crate::events::Keys;
use crate::statements::stream::insert::needs_key;
use crate::statements::table::statements::{parser, quoted};

/// The tables in the schema [`TARGET`].
const SOURCE: &str = "merge source";
const MATCHES: &str = "merge matches";
/// The column with the number of a source row.
const ROW: &str = "\"merge#row\"";
/// The most clauses. The step of each repeats the conditions of all.
const CLAUSES_MAX: usize = 32;

/// The part that a step has in a `MERGE`.
pub(super) enum MergeStep {
    /// It finds the matches in this table.
    Matches(Arc<Stream>),
    /// It changes the matches of the clause with this number.
    Matched { table: Arc<Stream>, clause: i64, command: RowCommand },
    /// It writes rows that have no match.
    Unmatched,
    /// It evaluates the `RETURNING` list.
    Returning,
}

/// The counts of one attempt.
#[derive(Default)]
pub(super) struct Tally {
    matches: BTreeMap<i64, u64>,
    changed: u64,
}

impl Tally {
    /// Accounts for the result of a step. Returns false if the statement must start over.
    pub fn add(
        &mut self,
        context: &Context,
        step: &MergeStep,
        rows: &RecordBatch,
        tag: CommandTag,
    ) -> Result<bool, SqlError> {
        let count = tag.changed_rows().unwrap_or(0);
        self.changed += count;
        match step {
            MergeStep::Matches(table) if table.definition.schema.is_table() => {
                self.count_matches(table, rows).map(|()| true)
            }
            MergeStep::Matched { table, clause, command }
                if count != self.matches.get(clause).copied().unwrap_or(0) =>
            {
                let rights = context.rights();
                let name = &table.definition.name;
                if rights.existing_rows(name, *command) == rights.rows(name) {
                    return Ok(false);
                }
                Err(SqlError::denied(format!(
                    "target row violates row-level security policy for table \"{name}\""
                )))
            }
            MergeStep::Matches(_)
            | MergeStep::Matched { .. }
            | MergeStep::Unmatched
            | MergeStep::Returning => Ok(true),
        }
    }

    fn count_matches(&mut self, table: &Stream, rows: &RecordBatch) -> Result<(), SqlError> {
        let keys = Keys::of(table, rows)?;
        let mut seen = HashSet::new();
        for (key, clause) in keys.iter().zip(rows.column(1).as_primitive::<Int64Type>()) {
            let Some(clause) = clause.filter(|clause| *clause != 0) else { continue };
            if !seen.insert(key) {
                let reason = "MERGE command cannot affect row a second time: more than one source \
                    row matches it; use GROUP BY or DISTINCT ON in the source";
                return Err(SqlError::invalid(reason).with_state(SqlState::CardinalityViolation));
            }
            *self.matches.entry(clause).or_default() += 1;
        }
        Ok(())
    }

    pub fn tag(&self) -> CommandTag {
        CommandTag::Merge(self.changed)
    }
}

pub(super) fn steps(context: &Context, merge: &Merge) -> Result<Vec<Step>, SqlError> {
    check(merge)?;
    let TableFactor::Table { name, args: None, .. } = &merge.table else {
        return Err(SqlError::syntax("the target of MERGE must be the name of a table"));
    };
    let table = context.writable(name, Privilege::Select)?;
    let source = format!("{TARGET}.\"{SOURCE}\" AS {}", alias_of(&merge.source)?);
    let builder = Builder { merge, table, source };
    let mut steps = vec![builder.source()?, builder.matches()?];

    // Rows are inserted last, so that they can take the keys which others give up.
    let mut clauses =
        Vec::from_iter((1..).zip(&merge.clauses).filter(|(_, clause)| has_action(clause)));
    clauses.sort_by_key(|(_, clause)| kind_of(clause) == MergeClauseKind::NotMatched);
    if let Some(OutputClause::Returning { select_items, .. }) = &merge.output {
        steps.extend(builder.with_returning(&clauses, select_items)?);
        return Ok(steps);
    }
    for (number, clause) in clauses {
        steps.push(builder.action(number, clause)?);
    }
    Ok(steps)
}

fn check(merge: &Merge) -> Result<(), SqlError> {
    if matches!(merge.output, Some(OutputClause::Output { .. })) {
        return Err(SqlError::syntax("MERGE has no OUTPUT: write RETURNING"));
    }
    if !(1..=CLAUSES_MAX).contains(&merge.clauses.len()) {
        return Err(SqlError::syntax(format!("MERGE takes 1 to {CLAUSES_MAX} WHEN clauses")));
    }
    for (index, clause) in merge.clauses.iter().enumerate() {
        let is_final =
            |other: &MergeClause| kind_of(other) == kind_of(clause) && other.predicate.is_none();
        if merge.clauses[..index].iter().any(is_final) {
            return Err(SqlError::syntax(
                "unreachable WHEN clause: put the one without a condition last",
            ));
        }
        let has_where = match &clause.action {
            MergeAction::Insert(insert) => insert.insert_predicate.is_some(),
            MergeAction::Update(update) => {
                update.update_predicate.is_some() || update.delete_predicate.is_some()
            }
            MergeAction::Delete { .. } => false,
        };
        if has_where {
            return Err(SqlError::syntax("an action of MERGE has no WHERE: write WHEN … AND …"));
        }
    }
    Ok(())
}

fn kind_of(clause: &MergeClause) -> MergeClauseKind {
    match clause.clause_kind {
        MergeClauseKind::NotMatchedByTarget => MergeClauseKind::NotMatched,
        other => other,
    }
}

fn has_action(clause: &MergeClause) -> bool {
    let first = match &clause.action {
        MergeAction::Insert(insert) => insert.columns.first(),
        MergeAction::Update(update) => {
            match update.assignments.first().map(|first| &first.target) {
                Some(AssignmentTarget::ColumnName(name)) => Some(name),
                _ => None,
            }
        }
        MergeAction::Delete { .. } => None,
    };
    first.is_none_or(|name| folded_parts(name) != [DO_NOTHING])
}

/// Returns the name by which the statement knows a table.
fn alias_of(table: &TableFactor) -> Result<&Ident, SqlError> {
    let name = match table {
        TableFactor::Table { name, alias: None, .. } => last_ident(name),
        TableFactor::Table { alias, .. }
        | TableFactor::Derived { alias, .. }
        | TableFactor::UNNEST { alias, .. }
        | TableFactor::NestedJoin { alias, .. } => alias.as_ref().map(|alias| &alias.name),
        _ => None,
    };
    name.ok_or_else(|| SqlError::syntax("the source of MERGE needs a name: write USING (…) AS s"))
}

struct Builder<'a> {
    merge: &'a Merge,
    table: Arc<Stream>,
    /// The numbered source, as `FROM` names it.
    source: String,
}

impl Builder<'_> {
    /// Parses a statement in which `$0` stands for `ON`, and `$n` for the condition of clause `n`.
    fn parse(&self, template: &str) -> Result<ast::Statement, SqlError> {
        let mut statement = parser(template)?.parse_statement()?;
        let _: ControlFlow<()> = statement.edit_exprs(|expr| {
            if let Expr::Value(value) = expr
                && let Value::Placeholder(name) = &value.value
                && let Ok(number) = name[1..].parse::<usize>()
            {
                let clause = number.checked_sub(1).and_then(|index| self.merge.clauses.get(index));
                let condition =
                    clause.map_or(Some(&*self.merge.on), |clause| clause.predicate.as_ref());
                *expr = condition.cloned().unwrap_or(Expr::value(Value::Boolean(true)));
            }
            ControlFlow::Continue(())
        });
        Ok(statement)
    }

    /// Returns the expression for the number of the first clause of a kind that applies. It is 0 if
    /// there is nothing to do.
    fn first_clause(&self, kind: MergeClauseKind) -> String {
        let clauses = (1..).zip(&self.merge.clauses).filter(|(_, clause)| kind_of(clause) == kind);
        let branches = clauses.map(|(number, clause)| {
            format!("WHEN (${number}) THEN {}", if has_action(clause) { number } else { 0 })
        });
        let branches = Vec::from_iter(branches).join(" ");
        if branches.is_empty() { "0".into() } else { format!("CASE {branches} ELSE 0 END") }
    }

    fn source(&self) -> Result<Step, SqlError> {
        let mut query = parser(&format!("SELECT *, row_number() OVER () AS {ROW} FROM source"))?
            .parse_query()?;
        if let SetExpr::Select(select) = query.body.as_mut() {
            select.from[0].relation = self.merge.source.clone();
        }
        Ok(read(ast::Statement::Query(query), SOURCE, None))
    }

    fn matches(&self) -> Result<Step, SqlError> {
        let Builder { merge: Merge { table: target, .. }, table, source } = self;
        let alias = alias_of(target)?;
        let columns = table.definition.schema.columns();
        let key = table
            .definition
            .partition_by
            .iter()
            .map(|key| format!(", {alias}.{}", quoted(&columns[*key].name)));
        let query = format!(
            "SELECT {ROW} AS matched_source_row, CAST({} AS BIGINT) AS \"merge#clause\"{} \
             FROM {target}, {source} WHERE ($0)",
            self.first_clause(MergeClauseKind::Matched),
            Vec::from_iter(key).concat(),
        );
        Ok(read(self.parse(&query)?, MATCHES, Some(MergeStep::Matches(Arc::clone(table)))))
    }

    fn action(&self, number: i64, clause: &MergeClause) -> Result<Step, SqlError> {
        let Builder { merge: Merge { table: target, .. }, table, source } = self;
        let kind = kind_of(clause);
        let applies = format!("{} = {number}", self.first_clause(kind));
        let has_match = has_match();
        let (command, start, from) = match &clause.action {
            MergeAction::Insert(insert) => {
                return self.insertion(insert, &format!("NOT {has_match} AND {applies}"));
            }
            MergeAction::Update(_) => {
                (RowCommand::Update, format!("UPDATE {target} SET a = 1"), "FROM")
            }
            MergeAction::Delete { .. } => {
                (RowCommand::Delete, format!("DELETE FROM {target}"), "USING")
            }
        };
        if !table.definition.schema.is_table() {
            return Err(needs_key("UPDATE and DELETE in MERGE need", table));
        }
        let (rows, merge) = if kind == MergeClauseKind::Matched {
            (
                format!("{from} {source} WHERE ($0) AND {has_match}"),
                MergeStep::Matched { table: Arc::clone(table), clause: number, command },
            )
        } else {
            (format!("WHERE NOT EXISTS (SELECT 1 FROM {source} WHERE ($0))"), MergeStep::Unmatched)
        };
        let mut statement = self.parse(&format!("{start} {rows} AND {applies}"))?;
        if let (ast::Statement::Update(update), MergeAction::Update(written)) =
            (&mut statement, &clause.action)
        {
            update.assignments.clone_from(&written.assignments);
        }
        Ok(Step {
            statement: Statement::Change(Box::new(statement)),
            result: None,
            merge: Some(merge),
        })
    }

    fn insertion(&self, written: &MergeInsertExpr, condition: &str) -> Result<Step, SqlError> {
        let usage =
            || SqlError::syntax("INSERT in MERGE takes one row, with a value for each column");
        let MergeInsertKind::Values(values) = &written.kind else { return Err(usage()) };
        let [row] = values.rows.as_slice() else { return Err(usage()) };
        let own = self.table.definition.schema.own_columns();
        let names = if written.columns.is_empty() {
            implied_columns(own, Some(row.len()))
        } else {
            written.columns.clone()
        };
        if names.len() != row.len() {
            return Err(usage());
        }
        let mut cells = Vec::from_iter(
            names.into_iter().zip(row.iter().cloned()).filter(|(_, cell)| !is_default(cell)),
        );
        if cells.is_empty() {
            cells.push((insert_columns::quoted(&flag_name(0)), Expr::value(Value::Boolean(true))));
        }

        let table = ddl::table_name(&self.table.definition.name);
        let text = format!(
            "INSERT INTO {table} SELECT 1 FROM {} WHERE {condition} ORDER BY {ROW}",
            self.source
        );
        let ast::Statement::Insert(mut insert) = self.parse(&text)? else { return Err(usage()) };
        if let Some(SetExpr::Select(select)) =
            insert.source.as_mut().map(|query| query.body.as_mut())
        {
            select.projection.clear();
            for (index, (name, expr)) in cells.into_iter().enumerate() {
                insert.columns.push(name);
                select.projection.push(SelectItem::ExprWithAlias {
                    expr,
                    alias: Ident::with_quote('"', format!("item#{index}")),
                });
            }
        }
        let statement = Statement::Insert { insert: Box::new(insert), names_hidden: true };
        Ok(Step { statement, result: None, merge: Some(MergeStep::Unmatched) })
    }
}

/// Returns the condition that a source row has a match.
fn has_match() -> String {
    format!("EXISTS (SELECT 1 FROM {TARGET}.\"{MATCHES}\" WHERE matched_source_row = {ROW})")
}

fn read(query: ast::Statement, result: &str, merge: Option<MergeStep>) -> Step {
    let read = Read {
        statement: Parsed::Statement(Box::new(query)),
        names_hidden: true,
        tag: CommandTag::Select,
    };
    Step { statement: Statement::Read(read), result: Some(result.into()), merge }
}
