//! Implements or refuses the clauses that DataFusion's planner drops without a word.

use alluvium_sql::error::SqlError;
use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, GroupByWithModifier, Insert, LimitClause, Query, Select, SelectItem,
    SetExpr, Statement, TableAlias, TableFactor, Value, VisitorMut,
};

use super::syntax::{Flow, flow, refuse, walk};

const REMOVE: &str = "remove it";
const SAMPLE: &str = "write WHERE random() < 0.1 for a tenth of the rows";

/// Rewrites the clauses of a statement.
pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    if let Statement::Insert(insert) = statement {
        check_insert(insert)?;
    }
    walk(statement, &mut Clauses)
}

struct Clauses;

impl VisitorMut for Clauses {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        flow(check_query(query).and_then(|()| fetch_as_limit(query)))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        flow(check_select(select).and_then(|()| spell_groups(&mut select.group_by)))
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        flow(check_table(factor))
    }
}

fn check_insert(insert: &Insert) -> Result<()> {
    refuse(&[
        (insert.output.is_some(), "INSERT … OUTPUT", REMOVE),
        (!insert.optimizer_hints.is_empty(), "an optimizer hint", REMOVE),
        (
            insert.multi_table_insert_type.is_some(),
            "INSERT into several tables",
            "insert into each",
        ),
    ])
}

fn check_query(query: &Query) -> Result<()> {
    refuse(&[
        (
            !query.locks.is_empty(),
            "FOR UPDATE or FOR SHARE in this place",
            "lock the rows with a SELECT of their own",
        ),
        (query.for_clause.is_some(), "FOR XML, FOR JSON or FOR BROWSE", REMOVE),
        (query.settings.is_some(), "SETTINGS", REMOVE),
        (query.format_clause.is_some(), "FORMAT", REMOVE),
    ])?;
    let Some(with) = &query.with else { return Ok(()) };
    for cte in &with.cte_tables {
        let inner = &cte.query;
        let is_union = matches!(*inner.body, SetExpr::SetOperation { .. });
        let has_clauses = inner.with.is_some()
            || inner.order_by.is_some()
            || inner.limit_clause.is_some()
            || inner.fetch.is_some();
        refuse(&[
            (cte.from.is_some(), "FROM after a WITH query", REMOVE),
            (
                with.recursive && is_union && has_clauses,
                "WITH, ORDER BY or LIMIT on a UNION in WITH RECURSIVE",
                "move it to the query that reads the result",
            ),
        ])?;
        check_alias(&cte.alias)?;
    }
    Ok(())
}

fn fetch_as_limit(query: &mut Query) -> Result<()> {
    let Some(fetch) = query.fetch.take() else { return Ok(()) };
    refuse(&[(
        fetch.percent,
        "FETCH … PERCENT",
        "filter on cume_dist() OVER (ORDER BY …) instead",
    )])?;
    let offset = match query.limit_clause.take() {
        None => None,
        Some(LimitClause::LimitOffset { limit: None, offset, limit_by }) if limit_by.is_empty() => {
            offset
        }
        Some(_) => return Err(SqlError::syntax("a query has LIMIT or FETCH, not both").into()),
    };
    let limit = fetch.quantity.or_else(|| Some(Expr::value(Value::Number("1".into(), false))));
    query.limit_clause = Some(LimitClause::LimitOffset { limit, offset, limit_by: Vec::new() });
    Ok(())
}

fn check_select(select: &Select) -> Result<()> {
    let filters_names = select.projection.iter().any(|item| match item {
        SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => {
            options.opt_ilike.is_some()
        }
        _ => false,
    });
    let mut joins = select.from.iter().flat_map(|table| &table.joins);
    refuse(&[
        (select.into.is_some(), "SELECT INTO", "create a stream and write INSERT … SELECT"),
        (select.prewhere.is_some(), "PREWHERE", "write WHERE"),
        (!select.connect_by.is_empty(), "CONNECT BY", "write WITH RECURSIVE"),
        (select.exclude.is_some(), "EXCLUDE after a select list", "write * EXCLUDE (…)"),
        (select.value_table_mode.is_some(), "SELECT AS STRUCT or AS VALUE", REMOVE),
        (select.select_modifiers.is_some(), "a modifier of SELECT", REMOVE),
        (!select.optimizer_hints.is_empty(), "an optimizer hint", REMOVE),
        (filters_names, "* ILIKE", "list the columns"),
        (joins.any(|join| join.global), "GLOBAL JOIN", "write JOIN"),
    ])
}

/// Spells `WITH ROLLUP`, `WITH CUBE` and lists in parentheses in the way that the planner knows.
fn spell_groups(group_by: &mut GroupByExpr) -> Result<()> {
    let instead = "write GROUP BY ROLLUP (…), CUBE (…) or GROUPING SETS (…)";
    let (keys, modifiers) = match group_by {
        GroupByExpr::Expressions(keys, modifiers) => (keys, modifiers),
        GroupByExpr::All(modifiers) => {
            return refuse(&[(!modifiers.is_empty(), "a modifier of GROUP BY ALL", instead)]);
        }
    };
    let is_written = !keys.is_empty();
    let flat = std::mem::take(keys).into_iter().flat_map(|key| match key {
        Expr::Tuple(keys) => keys,
        key => vec![key],
    });
    let sets = |keys: Vec<Expr>| keys.into_iter().map(|key| vec![key]).collect();
    *keys = match (std::mem::take(modifiers).as_slice(), flat.collect::<Vec<_>>()) {
        ([], keys) if keys.is_empty() && is_written => vec![Expr::GroupingSets(vec![keys])],
        ([], keys) => keys,
        ([GroupByWithModifier::Rollup], keys) => vec![Expr::Rollup(sets(keys))],
        ([GroupByWithModifier::Cube], keys) => vec![Expr::Cube(sets(keys))],
        _ => return refuse(&[(true, "this modifier of GROUP BY", instead)]),
    };
    Ok(())
}

fn check_table(factor: &TableFactor) -> Result<()> {
    let alias = match factor {
        TableFactor::Table {
            name: _,
            alias,
            args,
            with_hints,
            version,
            with_ordinality,
            partitions,
            json_path,
            sample,
            index_hints,
        } => {
            refuse(&[
                (sample.is_some(), "TABLESAMPLE", SAMPLE),
                (!with_hints.is_empty() || !index_hints.is_empty(), "a table hint", REMOVE),
                (version.is_some(), "reading a table as of a time", "filter on _appended_at"),
                (!partitions.is_empty(), "PARTITION after a table", "filter on _partition"),
                (json_path.is_some(), "a path after a table", REMOVE),
                (args.as_ref().is_some_and(|args| args.settings.is_some()), "SETTINGS", REMOVE),
                (
                    *with_ordinality && args.is_none(),
                    "WITH ORDINALITY after a table",
                    "write row_number() OVER (ORDER BY …)",
                ),
            ])?;
            alias
        }
        TableFactor::Derived { alias, sample, .. } => {
            refuse(&[(sample.is_some(), "TABLESAMPLE", SAMPLE)])?;
            alias
        }
        TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. }
        | TableFactor::NestedJoin { alias, .. } => alias,
        _ => return refuse(&[(true, "this kind of table", "write a subquery in FROM")]),
    };
    alias.as_ref().map_or(Ok(()), check_alias)
}

fn check_alias(alias: &TableAlias) -> Result<()> {
    let has_types = alias.columns.iter().any(|column| column.data_type.is_some());
    refuse(&[
        (has_types, "a type in a list of column names", "cast the column"),
        (alias.at.is_some(), "AT after an alias", "write WITH ORDINALITY"),
    ])
}
