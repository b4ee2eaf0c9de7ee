//! Functions that return a set of rows, in the select list and in `FROM`.
//!
//! Each is the `unnest` of a function that returns a list. In `FROM`, it becomes the lateral
//! subquery `(SELECT unnest(list) AS column)`. A constant `generate_series` stays DataFusion's
//! table function, which needs no list.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded;
use alluvium_sql::settings::{ColumnNames, SessionSettings};
use alluvium_sql::walk::Walk;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    CastKind, DataType, Expr, FunctionArg, FunctionArgExpr, Ident, JoinConstraint, ObjectName,
    Select, SelectItem, Statement, TableAlias, TableFactor, Value, VisitorMut,
};

use super::syntax::{self, Copies, Flow, call, flow, last_name, quoted, refuse, take, walk};

const UNNEST: &str = "unnest";
const SERIES: &str = "generate_series";
const RANGE: &str = "range";
const VALUE: &str = "value";

/// The most equal lists in one `unnest`. Their rewrite grows with the square of their number.
const EQUAL_LISTS_MAX: usize = 256;

/// The functions whose list is returned by the function of the same name with `_list` at its end.
const LISTED: [&str; 9] = [
    "regexp_matches",
    "regexp_split_to_table",
    "string_to_table",
    "json_array_elements",
    "jsonb_array_elements",
    "json_array_elements_text",
    "jsonb_array_elements_text",
    "json_object_keys",
    "jsonb_object_keys",
];

/// Returns true for the name of a function that returns a set.
pub fn is_set_returning(name: &str) -> bool {
    name == UNNEST || name == SERIES || LISTED.contains(&name)
}

/// Rewrites the calls of set-returning functions in a statement.
pub(super) fn rewrite(statement: &mut Statement, state: &SessionState) -> Result<()> {
    let mut mentions = Mentions::default();
    walk(statement, &mut mentions)?;
    let names = SessionSettings::of(state).column_names;
    walk(statement, &mut Sets { mentions, names, takes_list: Vec::new(), copies: Copies::new() })
}

/// The column names that a statement uses anywhere.
#[derive(Default)]
struct Mentions {
    /// Each name with its table, or with an empty text if it has none.
    columns: HashSet<(String, String)>,
    aliases: HashSet<String>,
}

impl Mentions {
    fn has(&self, table: &str, column: &str) -> bool {
        self.columns.contains(&(table.to_owned(), column.to_owned()))
    }

    /// Returns true if the only column of a function's table is used by the table's name.
    fn by_table_name(&self, table: &str) -> bool {
        let is_renamed = self.aliases.contains(table) && self.has("", VALUE);
        self.has(table, table) || (self.has("", table) && !self.has(table, VALUE) && !is_renamed)
    }
}

impl VisitorMut for Mentions {
    type Break = DataFusionError;

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.aliases.insert(folded(alias));
            }
        }
        for join in select.from.iter_mut().flat_map(|table| &mut table.joins) {
            if let Some(JoinConstraint::Using(names)) = syntax::constraint(&mut join.join_operator)
            {
                self.columns.extend(names.iter().map(|name| (String::new(), last_name(name))));
            }
        }
        Flow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.columns.extend(match expr {
            Expr::Identifier(name) => Some((String::new(), folded(name))),
            Expr::CompoundIdentifier(names) => {
                names.last_chunk().map(|[table, name]| (folded(table), folded(name)))
            }
            _ => None,
        });
        Flow::Continue(())
    }
}

struct Sets {
    mentions: Mentions,
    names: ColumnNames,
    /// For each enclosing node, true if a `generate_series` directly in it is meant as a list.
    takes_list: Vec<bool>,
    copies: Copies,
}

impl VisitorMut for Sets {
    type Break = DataFusionError;

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        self.takes_list.push(false);
        let mut taken = Vec::new();
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = item
                && let Expr::Function(function) = &*expr
                && let name = last_name(&function.name)
                && (name != UNNEST && is_set_returning(&name))
            {
                *item =
                    SelectItem::ExprWithAlias { expr: take(expr), alias: unique(name, &mut taken) };
            }
        }
        Flow::Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> Flow {
        self.takes_list.pop();
        Flow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, _: &mut TableFactor) -> Flow {
        self.takes_list.push(true);
        Flow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        self.takes_list.pop();
        flow(self.table(factor))
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.takes_list.push(takes_list(expr));
        Flow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.takes_list.pop();
        let Expr::Function(function) = expr else { return Flow::Continue(()) };
        let name = last_name(&function.name);
        if LISTED.contains(&name.as_str()) {
            function.name = ObjectName::from(vec![Ident::new(list_function(&name))]);
        } else if name != SERIES || self.takes_list.last() == Some(&true) {
            return Flow::Continue(());
        }
        *expr = call(UNNEST, vec![take(expr)]);
        Flow::Continue(())
    }
}

/// A call in `FROM`.
struct Table<'a> {
    name: String,
    args: Vec<&'a Expr>,
    has_ordinality: bool,
    alias: &'a mut Option<TableAlias>,
}

impl Table<'_> {
    fn of(factor: &mut TableFactor) -> Result<Option<Table<'_>>> {
        let (name, args, has_ordinality, alias): (_, &[FunctionArg], _, _) = match factor {
            TableFactor::UNNEST {
                alias, array_exprs, with_offset: false, with_ordinality, ..
            } => {
                let (name, args) = (UNNEST.to_owned(), array_exprs.iter().collect());
                return Ok(Some(Table { name, args, has_ordinality: *with_ordinality, alias }));
            }
            TableFactor::Table { name, alias, args: Some(args), with_ordinality, .. } => {
                (name, &args.args, *with_ordinality, alias)
            }
            TableFactor::Function { name, args, with_ordinality, alias, .. } => {
                (name, args, *with_ordinality, alias)
            }
            _ => return Ok(None),
        };
        let last = last_name(name);
        if last != RANGE && !is_set_returning(&last) {
            return refuse(&[(has_ordinality, "WITH ORDINALITY here", "remove it")]).map(|()| None);
        }
        *name = ObjectName::from(vec![Ident::new(&last)]);
        let args = syntax::positional(args)
            .ok_or_else(|| SqlError::unsupported(format!("{last} takes no named arguments")))?;
        Ok(Some(Table { name: last, args, has_ordinality, alias }))
    }

    fn has(&self, test: fn(&Expr) -> bool) -> bool {
        let find =
            |it: &Expr| if test(it) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
        self.args.iter().any(|arg| arg.walk_exprs(find).is_break())
    }
}

impl Sets {
    fn table(&mut self, factor: &mut TableFactor) -> Result<()> {
        retype_bounds(factor);
        distinguish_lists(factor);
        let is_built_in = matches!(factor, TableFactor::UNNEST { .. });
        let Some(table) = Table::of(factor)? else { return Ok(()) };
        let has_names =
            table.has(|it| matches!(it, Expr::Identifier(_) | Expr::CompoundIdentifier(_)));
        let is_plain = !has_names && !table.has_ordinality;
        let alias =
            table.alias.clone().unwrap_or_else(|| syntax::alias(quoted(&table.name), vec![]));
        let name = folded(&alias.name);
        let is_json = table.name.contains("array_elements");
        let is_named =
            self.mentions.by_table_name(&name) || (self.names == ColumnNames::Postgres && !is_json);
        // These keep the names that DataFusion gives their column, unless another one is used.
        let is_series = [SERIES, RANGE].contains(&table.name.as_str());
        let is_constant_series =
            is_series && is_plain && !table.has(|it| matches!(it, Expr::Subquery(_)));
        if is_constant_series || (is_built_in && is_plain && !is_named) {
            if is_named && alias.columns.is_empty() {
                *table.alias = Some(syntax::alias(alias.name.clone(), vec![alias.name]));
            }
            return Ok(());
        }
        let is_value = !is_named && (is_json || (is_series && self.mentions.has("", VALUE)));
        let args: Vec<Expr> = table.args.into_iter().cloned().collect();
        let mut lists =
            if table.name == UNNEST { args } else { vec![call(&list_function(&table.name), args)] };
        let default = if is_value {
            VALUE
        } else if lists.len() == 1 {
            &name
        } else {
            UNNEST
        };
        let mut columns = vec![default.to_owned(); lists.len()];
        if table.has_ordinality {
            lists.push(positions(self.copies.of(&lists)?));
            columns.push("ordinality".into());
        }
        if columns.len() < alias.columns.len() {
            let (found, wanted) = (columns.len(), alias.columns.len());
            let reason = format!("table \"{name}\" has {found} columns, but {wanted} names");
            return Err(SqlError::invalid(reason).into());
        }
        for (column, given) in columns.iter_mut().zip(&alias.columns) {
            *column = folded(&given.name);
        }
        let mut taken = Vec::new();
        let items =
            lists.into_iter().zip(columns).map(|(list, column)| SelectItem::ExprWithAlias {
                expr: call(UNNEST, vec![list]),
                alias: unique(column, &mut taken),
            });
        let query = syntax::select(items.collect(), None);
        *factor = syntax::derived(query, syntax::alias(alias.name, Vec::new()), has_names);
        Ok(())
    }
}

/// Wraps each list of `unnest` that differs from an earlier one at most by casts in a `coalesce`
/// with some nulls. The planner would give the two the same name.
fn distinguish_lists(factor: &mut TableFactor) {
    let TableFactor::UNNEST { array_exprs, .. } = factor else { return };
    let mut counts: HashMap<String, usize> = HashMap::new();
    for list in array_exprs {
        let mut operand = &*list;
        while let Expr::Cast { expr: inner, .. } | Expr::Nested(inner) = operand {
            operand = inner;
        }
        let Expr::Value(literal) = operand else { continue };
        let count = counts.entry(literal.to_string()).or_default();
        if (1..EQUAL_LISTS_MAX).contains(count) {
            let nulls = std::iter::repeat_n(Expr::value(Value::Null), *count - 1);
            *list = call("coalesce", [take(list)].into_iter().chain(nulls).collect());
        }
        *count += 1;
    }
}

/// Removes integer casts from the NULL bounds of a series, which accepts only an untyped NULL. Such
/// casts stand for the parameters of a statement that is described. Other constants get 64 bits.
fn retype_bounds(factor: &mut TableFactor) {
    let TableFactor::Table { name, args: Some(args), .. } = factor else { return };
    if ![SERIES, RANGE].contains(&last_name(name).as_str()) {
        return;
    }
    let find_input = |part: &Expr| match part {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Subquery(_) => {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    };
    let is_constant = args.args.walk_exprs(find_input).is_continue();
    for arg in &mut args.args {
        if let FunctionArg::Unnamed(FunctionArgExpr::Expr(bound)) = arg {
            if is_null_integer(bound) {
                *bound = Expr::value(Value::Null);
            } else if is_constant && is_narrow_integer(bound) {
                *bound = Expr::Cast {
                    kind: CastKind::Cast,
                    expr: Box::new(take(bound)),
                    data_type: DataType::BigInt(None),
                    array: false,
                    format: None,
                };
            }
        }
    }
}

fn is_narrow_integer(expr: &Expr) -> bool {
    use DataType::{Int, Int2, Int4, Integer, SmallInt};
    matches!(
        syntax::bare(expr),
        Expr::Cast { data_type: SmallInt(_) | Int(_) | Integer(_) | Int2(_) | Int4(_), .. }
    )
}

fn is_null_integer(expr: &Expr) -> bool {
    use DataType::{BigInt, Int, Int2, Int4, Int8, Integer, SmallInt};
    match syntax::bare(expr) {
        Expr::Value(value) => value.value == Value::Null,
        Expr::Cast {
            expr,
            data_type: SmallInt(_) | Int(_) | Integer(_) | BigInt(_) | Int2(_) | Int4(_) | Int8(_),
            ..
        } => is_null_integer(expr),
        _ => false,
    }
}

fn list_function(name: &str) -> String {
    if LISTED.contains(&name) { format!("{name}_list") } else { name.to_owned() }
}

/// Returns the list of the numbers from 1 to the length of the longest list.
fn positions(lists: Vec<Expr>) -> Expr {
    let lengths = lists.into_iter().map(syntax::length_of);
    let one = Expr::value(Value::Number("1".into(), false));
    call(SERIES, vec![one, call("greatest", lengths.collect())])
}

/// Returns true for an expression that needs a list as its operand.
fn takes_list(expr: &Expr) -> bool {
    match expr {
        Expr::Function(function) => {
            let name = last_name(&function.name);
            name == UNNEST
                || name == "cardinality"
                || name.starts_with("array_")
                || name.starts_with("list_")
        }
        Expr::AnyOp { .. } | Expr::AllOp { .. } | Expr::CompoundFieldAccess { .. } => true,
        _ => false,
    }
}

/// Numbers a column whose name is taken, as other duplicate columns are numbered.
fn unique(name: String, taken: &mut Vec<String>) -> Ident {
    let count = taken.iter().filter(|other| **other == name).count();
    let unique = if count == 0 { quoted(&name) } else { quoted(&format!("{name}:{count}")) };
    taken.push(name);
    unique
}
