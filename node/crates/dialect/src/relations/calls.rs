//! Implements or refuses the clauses of function calls that DataFusion ignores.
//!
//! It also writes out named windows, which the planner finds only in the select list and only if
//! a call adds nothing to them.

use std::collections::HashMap;

use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArgumentClause, FunctionArguments, Ident,
    NamedWindowDefinition, NamedWindowExpr, NullTreatment, Query, Select, SetExpr, Statement,
    Value, VisitorMut, WindowSpec, WindowType,
};

use super::set_returning::is_set_returning;
use super::syntax::{Copies, Flow, flow, last_name, refuse, walk};

/// The window functions that implement `IGNORE NULLS`.
const SKIP_NULLS: [&str; 6] =
    ["lead", "lag", "first_value", "last_value", "nth_value", "array_agg"];

/// The beginnings of the names of aggregates whose result `DISTINCT` should change, but does not.
const IGNORE_DISTINCT: [&str; 6] =
    ["corr", "covar", "regr_", "approx_median", "approx_percentile", "nth_value"];

/// Checks and completes the function calls of a statement.
pub(super) fn rewrite(statement: &mut Statement, state: &SessionState) -> Result<()> {
    walk(statement, &mut Calls { state, windows: Vec::new(), copies: Copies::new() })
}

struct Calls<'a> {
    state: &'a SessionState,
    /// The named windows of each enclosing query, the innermost last.
    windows: Vec<HashMap<String, WindowSpec>>,
    copies: Copies,
}

impl VisitorMut for Calls<'_> {
    type Break = DataFusionError;

    // `ORDER BY` belongs to the query, but uses the windows of its `SELECT`.
    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        let select = if let SetExpr::Select(select) = &*query.body { Some(select) } else { None };
        flow(self.enter(select.map_or(&[], |select| &select.named_window)))
    }

    fn post_visit_query(&mut self, _: &mut Query) -> Flow {
        self.windows.pop();
        Flow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        flow(self.enter(&std::mem::take(&mut select.named_window)))
    }

    fn post_visit_select(&mut self, _: &mut Select) -> Flow {
        self.windows.pop();
        Flow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        let Expr::Function(call) = expr else { return Flow::Continue(()) };
        flow(self.check(call))?;
        // A number in the `ORDER BY` of an aggregate is a constant, not a column's position.
        if let FunctionArguments::List(list) = &mut call.args {
            for clause in &mut list.clauses {
                if let FunctionArgumentClause::OrderBy(keys) = clause {
                    keys.retain(|key| !is_number(&key.expr));
                }
            }
        }
        let window = match call.over.take() {
            None => return Flow::Continue(()),
            Some(WindowType::NamedWindow(name)) => self.named(&name),
            Some(WindowType::WindowSpec(window)) => self.complete(window),
        };
        flow(window.map(|window| call.over = Some(WindowType::WindowSpec(window))))
    }
}

impl Calls<'_> {
    fn enter(&mut self, definitions: &[NamedWindowDefinition]) -> Result<()> {
        self.windows.push(HashMap::new());
        for NamedWindowDefinition(name, definition) in definitions {
            let window = match definition {
                NamedWindowExpr::NamedWindow(other) => self.named(other)?,
                NamedWindowExpr::WindowSpec(window) => self.complete(window.clone())?,
            };
            if self.windows.last_mut().and_then(|all| all.insert(folded(name), window)).is_some() {
                return Err(SqlError::invalid(format!("window {name} is already defined")).into());
            }
        }
        Ok(())
    }

    fn named(&mut self, name: &Ident) -> Result<WindowSpec> {
        match self.windows.last().and_then(|all| all.get(&folded(name))) {
            Some(window) => self.copies.of(window),
            None => Err(SqlError::invalid(format!("window {name} does not exist")).into()),
        }
    }

    /// Adds what a window inherits from the one that it names.
    fn complete(&mut self, window: WindowSpec) -> Result<WindowSpec> {
        let Some(name) = &window.window_name else { return Ok(window) };
        let mut base = self.named(name)?;
        let overrides = !window.partition_by.is_empty()
            || (!window.order_by.is_empty() && !base.order_by.is_empty())
            || (window.window_frame.is_some() && base.window_frame.is_some());
        if overrides {
            let reason = format!("cannot override PARTITION BY, ORDER BY or the frame of {name}");
            return Err(SqlError::invalid(reason).into());
        }
        base.order_by.extend(window.order_by);
        Ok(WindowSpec { window_frame: window.window_frame.or(base.window_frame), ..base })
    }

    fn check(&self, call: &Function) -> Result<()> {
        let name = last_name(&call.name);
        let list = if let FunctionArguments::List(list) = &call.args { Some(list) } else { None };
        let clauses = list.map_or(&[][..], |list| &list.clauses);
        let is_distinct =
            list.is_some_and(|list| list.duplicate_treatment == Some(DuplicateTreatment::Distinct));
        let is_ordered = clauses.iter().any(|it| matches!(it, FunctionArgumentClause::OrderBy(_)));
        let nulls = clauses.iter().fold(call.null_treatment, |found, clause| match clause {
            FunctionArgumentClause::IgnoreOrRespectNulls(nulls) => Some(*nulls),
            _ => found,
        });
        let is_scalar =
            self.state.scalar_functions().contains_key(&name) || is_set_returning(&name);
        let is_window = call.over.is_some();
        let is_row_wise =
            is_scalar || (is_window && self.state.window_functions().contains_key(&name));
        let ignores_distinct = IGNORE_DISTINCT.iter().any(|start| name.starts_with(start));
        let ignored = [
            (call.parameters != FunctionArguments::None, "a second list of arguments"),
            (is_scalar && is_window, "OVER"),
            (is_scalar && is_ordered, "ORDER BY"),
            (is_scalar && !call.within_group.is_empty(), "WITHIN GROUP"),
            (is_row_wise && call.filter.is_some(), "FILTER"),
            ((is_row_wise || ignores_distinct) && is_distinct, "DISTINCT"),
            (
                (is_scalar || is_window)
                    && nulls == Some(NullTreatment::IgnoreNulls)
                    && !SKIP_NULLS.contains(&name.as_str()),
                "IGNORE NULLS",
            ),
        ];
        let Some((_, clause)) = ignored.into_iter().find(|(is_present, _)| *is_present) else {
            return Ok(());
        };
        refuse(&[(true, &format!("{clause} in a call of {name}"), "remove it, or use a subquery")])
    }
}

fn is_number(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(value) if matches!(value.value, Value::Number(..)))
}
