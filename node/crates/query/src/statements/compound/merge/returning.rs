//! The `RETURNING` list of `MERGE`.
//!
//! Each clause returns its rows with the numbers of their source rows. The list is a last query,
//! which joins those rows with the source. An `INSERT` cannot return such a number, but returns its
//! rows in the order of the source.

use std::ops::ControlFlow;

use alluvium_dialect::original::hidden_columns::{last_ident, leave_out};
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{TARGET, folded};
use alluvium_sql::parser::pg_calls::arguments;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::{Read, Statement};
use alluvium_sql::walk::Edit;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    self, Expr, Ident, MergeAction, MergeClause, MergeClauseKind, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr,
};

use super::{Builder, MergeStep, ROW, alias_of, has_match, kind_of, read};
use crate::statements::compound::Step;
use crate::statements::table::statements::{parser, quoted};

/// The columns of a changed row with the number of its source row, and with its verb.
const ORIGIN: &str = "\"merge#origin\"";
const ACTION: &str = "\"merge#action\"";
/// The column with the position of a row among those that a clause inserts.
const PLACE: &str = "\"merge#place\"";

impl Builder<'_> {
    /// Returns the steps of the numbered clauses, and the step of the list.
    pub(super) fn with_returning(
        &self,
        clauses: &[(i64, &MergeClause)],
        items: &[SelectItem],
    ) -> Result<Vec<Step>, SqlError> {
        let target = alias_of(&self.merge.table)?;
        let columns = self.table.definition.schema.own_columns().iter();
        let columns = Vec::from_iter(columns.map(|column| quoted(&column.name))).join(", ");
        let select = |verb: &str, origin: &str, from: &str| {
            format!(
                "SELECT {columns}, CAST({origin} AS BIGINT) AS {ORIGIN}, '{verb}' AS {ACTION} FROM {from}"
            )
        };

        let mut steps = Vec::new();
        let mut parts = Vec::new();
        for &(number, clause) in clauses {
            let name = format!("merge result {number}");
            let rows = format!("{TARGET}.\"{name}\"");
            let step = if let MergeAction::Insert(insert) = &clause.action {
                let chosen = format!("merge choice {number}");
                steps.push(read(self.inserted_rows(number)?, &chosen, None));
                let chosen = format!("{TARGET}.\"{chosen}\" AS \"merge#chosen\"");
                let pairs = format!(
                    "(SELECT *, row_number() OVER () AS {ROW} FROM {rows}) AS inserted \
                     JOIN {chosen} ON {ROW} = {PLACE}"
                );
                parts.push(select("INSERT", ORIGIN, &pairs));
                let is_chosen = format!("EXISTS (SELECT 1 FROM {chosen} WHERE {ORIGIN} = {ROW})");
                with_list(self.insertion(insert, &is_chosen)?, "*")?
            } else {
                let is_update = matches!(clause.action, MergeAction::Update(_));
                parts.push(select(if is_update { "UPDATE" } else { "DELETE" }, ORIGIN, &rows));
                let origin = if kind_of(clause) == MergeClauseKind::Matched { ROW } else { "0" };
                with_list(
                    self.action(number, clause)?,
                    &format!("{target}.*, {origin} AS {ORIGIN}"),
                )?
            };
            steps.push(Step { result: Some(name), ..step });
        }
        if parts.is_empty() {
            parts.push(select("", "0", &format!("{} WHERE false", self.merge.table)));
        }
        let list = self.list(&parts.join(" UNION ALL "), items)?;
        let statement = Parsed::Statement(Box::new(list));
        let statement =
            Statement::Read(Read { statement, names_hidden: false, tag: CommandTag::Select });
        steps.push(Step { statement, result: None, merge: Some(MergeStep::Returning) });
        Ok(steps)
    }

    /// Returns the query for the source rows that a clause inserts.
    fn inserted_rows(&self, clause: i64) -> Result<ast::Statement, SqlError> {
        self.parse(&format!(
            "SELECT {ROW} AS {ORIGIN}, row_number() OVER (ORDER BY {ROW}) AS {PLACE} FROM {} \
             WHERE NOT {} AND {} = {clause}",
            self.source,
            has_match(),
            self.first_clause(MergeClauseKind::NotMatched),
        ))
    }

    /// Returns the query of the list over the source and the query `changed`.
    fn list(&self, changed: &str, items: &[SelectItem]) -> Result<ast::Statement, SqlError> {
        let target = alias_of(&self.merge.table)?;
        let internal =
            [ROW, ORIGIN, ACTION].map(|name| Ident::with_quote('"', name.trim_matches('"')));
        let is_action =
            |expr: &Expr| arguments(expr, "merge_action").is_some_and(|all| all.is_empty());
        let mut items = items.to_vec();
        for item in &mut items {
            match item {
                SelectItem::Wildcard(options) => leave_out(options, &internal),
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    options,
                ) => {
                    let is_target = last_ident(name).map(folded) == Some(folded(target));
                    leave_out(options, if is_target { &internal[1..] } else { &internal[..1] });
                }
                SelectItem::UnnamedExpr(expr) if is_action(expr) => {
                    *item = SelectItem::ExprWithAlias {
                        expr: expr.clone(),
                        alias: Ident::new("merge_action"),
                    };
                }
                _ => {}
            }
        }
        let _: ControlFlow<()> = items.edit_exprs(|expr| {
            if is_action(expr) {
                *expr = Expr::Identifier(internal[2].clone());
            }
            ControlFlow::Continue(())
        });

        let text = format!(
            "SELECT 1 FROM {} RIGHT JOIN ({changed}) AS {target} ON {ROW} = {ORIGIN}",
            self.source
        );
        let mut query = parser(&text)?.parse_query()?;
        if let SetExpr::Select(select) = query.body.as_mut() {
            select.projection = items;
        }
        Ok(ast::Statement::Query(query))
    }
}

/// Gives the write of a step a `RETURNING` list.
fn with_list(mut step: Step, list: &str) -> Result<Step, SqlError> {
    let items = Some(parser(list)?.parse_projection()?);
    if let Statement::Insert { insert, .. } = &mut step.statement {
        insert.returning = items;
    } else if let Statement::Change(change) = &mut step.statement {
        match change.as_mut() {
            ast::Statement::Update(update) => update.returning = items,
            ast::Statement::Delete(delete) => delete.returning = items,
            _ => return Err(SqlError::internal("a clause of MERGE is not a write")),
        }
    }
    Ok(step)
}
