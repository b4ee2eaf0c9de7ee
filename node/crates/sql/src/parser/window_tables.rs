//! Rewrites the table functions `TUMBLE` and `HOP` into subqueries.
//!
//! ```text
//! TUMBLE(table, time, size)         or  TABLE(TUMBLE(TABLE table, DESCRIPTOR(time), size))
//! HOP(table, time, slide, size)     or  TABLE(HOP(TABLE table, DESCRIPTOR(time), slide, size))
//! ```
//!
//! Both return each row once for every window that contains it, with `window_start` and
//! `window_end`. The table's name keeps its place in the text, so that stored views can be edited.

use std::ops::ControlFlow;

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, Query,
    TableAlias, TableFactor, Value, VisitorMut,
};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::words::is_word;
use crate::error::SqlError;
use crate::walk::{Edit, Walk};

/// The most parts in an argument. Arguments are repeated, so large ones could multiply.
const PARTS_MAX: usize = 8;

/// A table function. In `start`, `$1` is the time, `$2` the slide and `$3` the size.
struct Kind {
    name: &'static str,
    arguments: &'static [&'static str],
    start: &'static str,
}

const KINDS: [Kind; 2] = [
    Kind { name: "tumble", arguments: &["table", "time", "size"], start: "tumble($1, $3)" },
    Kind {
        name: "hop",
        arguments: &["table", "time", "slide", "size"],
        start: "generate_series(tumble($1 - $3, $2) + $2, $1, $2)",
    },
];

/// Removes the word `TABLE` before the first argument, which the parser does not accept.
pub(super) fn without_keyword(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut kept: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        let follows_call = matches!(kept.as_slice(), [.., name, open] if open.token == Token::LParen
            && KINDS.iter().any(|kind| is_word(&name.token, kind.name)));
        if !(follows_call && is_word(&token.token, "TABLE")) {
            kept.push(token);
        }
    }
    kept
}

pub(super) fn rewrite(tree: &mut impl Edit) -> Result<(), SqlError> {
    tree.edit(&mut Calls).break_value().map_or(Ok(()), Err)
}

struct Calls;

impl VisitorMut for Calls {
    type Break = SqlError;

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<SqlError> {
        let (name, args, alias) = match factor {
            TableFactor::Table { name, args: Some(args), alias, .. } => (name, &args.args, alias),
            TableFactor::TableFunction {
                expr: Expr::Function(Function { name, args: FunctionArguments::List(list), .. }),
                alias,
            } => (name, &list.args, alias),
            _ => return ControlFlow::Continue(()),
        };
        let is_called = |kind: &&Kind| name.to_string().eq_ignore_ascii_case(kind.name);
        match KINDS.iter().find(is_called).map(|kind| kind.expand(args, alias.take())) {
            Some(Ok(subquery)) => *factor = subquery,
            Some(Err(error)) => return ControlFlow::Break(error),
            None => {}
        }
        ControlFlow::Continue(())
    }
}

impl Kind {
    fn expand(
        &self,
        args: &[FunctionArg],
        alias: Option<TableAlias>,
    ) -> Result<TableFactor, SqlError> {
        let usage = || {
            let (name, arguments) = (self.name.to_uppercase(), self.arguments.join(", "));
            SqlError::syntax(format!(
                "write {name}({arguments}), with a column as the time and constant intervals"
            ))
        };
        let args: Vec<&Expr> =
            args.iter().map(argument).collect::<Option<_>>().ok_or_else(usage)?;
        if args.len() != self.arguments.len() || !args[1..].iter().all(|arg| is_small(arg)) {
            return Err(usage());
        }
        let events = format!("SELECT *, {} AS window_start FROM _events AS _events", self.start);
        let text = format!("SELECT *, window_start + $3 AS window_end FROM ({events}) AS _windows");
        let mut subquery = Parser::new(&Sql).try_with_sql(&text)?.parse_query()?;
        let _: ControlFlow<()> = subquery.edit_exprs(|expr| {
            if let Expr::Value(value) = expr
                && let Value::Placeholder(number) = &value.value
            {
                let place = ["$1", "$2"].iter().position(|it| it == number);
                *expr = args[place.map_or(args.len() - 1, |place| place + 1)].clone();
            }
            ControlFlow::Continue(())
        });
        let (source, name) = match args[0] {
            Expr::Identifier(name) => (Source::Table(vec![name.clone()]), name.clone()),
            Expr::CompoundIdentifier(path) => {
                (Source::Table(path.clone()), path[path.len() - 1].clone())
            }
            Expr::Subquery(query) => (Source::Query(query.clone()), Ident::new(self.name)),
            _ => return Err(usage()),
        };
        let _ = subquery.edit(&mut Reading(&source));
        let named = || TableAlias { explicit: true, name, columns: Vec::new(), at: None };
        let alias = Some(alias.unwrap_or_else(named));
        Ok(TableFactor::Derived { lateral: false, subquery, alias, sample: None })
    }
}

/// The rows that a table function reads.
pub(super) enum Source {
    Table(Vec<Ident>),
    Query(Box<Query>),
}

/// Puts a source in the place of the first table.
pub(super) struct Reading<'a>(pub &'a Source);

impl VisitorMut for Reading<'_> {
    type Break = ();

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        let TableFactor::Table { name, alias, .. } = factor else {
            return ControlFlow::Continue(());
        };
        match self.0 {
            Source::Table(path) => *name = ObjectName::from(path.clone()),
            Source::Query(query) => {
                let (subquery, alias) = (query.clone(), alias.take());
                *factor = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
            }
        }
        ControlFlow::Break(())
    }
}

/// Returns the expression of an argument, without any `DESCRIPTOR` around it.
pub(super) fn argument(arg: &FunctionArg) -> Option<&Expr> {
    match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Function(Function {
            name,
            args: FunctionArguments::List(list),
            ..
        }))) if name.to_string().eq_ignore_ascii_case("descriptor") && list.args.len() == 1 => {
            argument(&list.args[0])
        }
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    }
}

fn is_small(arg: &Expr) -> bool {
    let mut parts = 0..PARTS_MAX;
    arg.walk_exprs(|_| parts.next().map_or(ControlFlow::Break(()), |_| ControlFlow::Continue(())))
        .is_continue()
}
