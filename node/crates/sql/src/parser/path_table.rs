//! Rewrites the table function `shortest_path(edges, start, end)` into a subquery that unnests the
//! aggregate of the same name.

use std::ops::ControlFlow;

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, SetExpr, TableAlias, TableFactor, Value, VisitorMut,
};
use datafusion::sql::sqlparser::parser::Parser;

use super::window_tables::{Reading, Source, argument};
use crate::error::SqlError;
use crate::names::SHORTEST_PATH;
use crate::walk::Edit;

/// The subquery. `$1` is the start and `$2` the end.
const STEPS: &str = "
    SELECT get_field(_step, 'step') AS step, get_field(_step, 'node') AS node,
           get_field(_step, 'previous') AS previous, get_field(_step, 'cost') AS cost,
           get_field(_step, 'total_cost') AS total_cost
    FROM (SELECT unnest(_steps) AS _step FROM (
        SELECT shortest_path(edges.source, edges.target, edges.cost, $1, $2) AS _steps
        FROM edges AS edges) AS _path) AS _steps";

pub(super) fn rewrite(tree: &mut impl Edit) -> Result<(), SqlError> {
    tree.edit(&mut Calls).break_value().map_or(Ok(()), Err)
}

struct Calls;

impl VisitorMut for Calls {
    type Break = SqlError;

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<SqlError> {
        if let TableFactor::Function { name, .. } = factor
            && name.to_string().eq_ignore_ascii_case(SHORTEST_PATH)
        {
            return ControlFlow::Break(SqlError::unsupported(
                "LATERAL shortest_path is not supported: call it once for each start and end",
            ));
        }
        if let TableFactor::Table { name, args: Some(args), alias, .. } = factor
            && name.to_string().eq_ignore_ascii_case(SHORTEST_PATH)
        {
            let args: Option<Vec<&Expr>> = args.args.iter().map(argument).collect();
            match expand(&args.unwrap_or_default(), alias.take()) {
                Ok(subquery) => *factor = subquery,
                Err(error) => return ControlFlow::Break(error),
            }
        }
        ControlFlow::Continue(())
    }
}

fn expand(args: &[&Expr], alias: Option<TableAlias>) -> Result<TableFactor, SqlError> {
    let usage = || {
        SqlError::syntax(
            "write shortest_path(edges, start, end), where edges is a table, a view or a query in \
             parentheses with the columns source, target and cost",
        )
    };
    let [edges, start, end] = args else { return Err(usage()) };
    let source = match edges {
        Expr::Identifier(name) => Source::Table(vec![name.clone()]),
        Expr::CompoundIdentifier(path) => Source::Table(path.clone()),
        Expr::Subquery(query) => Source::Query(query.clone()),
        _ => return Err(usage()),
    };
    let mut subquery = Parser::new(&Sql).try_with_sql(STEPS)?.parse_query()?;
    let _: ControlFlow<()> = subquery.edit_exprs(|expr| {
        if let Expr::Value(value) = expr
            && let Value::Placeholder(number) = &value.value
        {
            *expr = Expr::clone(if number == "$1" { start } else { end });
        }
        ControlFlow::Continue(())
    });
    let _ = subquery.edit(&mut Edges(Reading(&source)));
    let name = Ident::new(SHORTEST_PATH);
    let alias = alias.or(Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None }));
    Ok(TableFactor::Derived { lateral: false, subquery, alias, sample: None })
}

/// Puts the edges in their place, and leaves alone the tables that the start and end read.
struct Edges<'a>(Reading<'a>);

impl VisitorMut for Edges<'_> {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        let TableFactor::Derived { subquery, alias: Some(alias), .. } = factor else {
            return ControlFlow::Continue(());
        };
        match &mut *subquery.body {
            SetExpr::Select(select) if alias.name.value == "_path" => {
                self.0.post_visit_table_factor(&mut select.from[0].relation)
            }
            _ => ControlFlow::Continue(()),
        }
    }
}
