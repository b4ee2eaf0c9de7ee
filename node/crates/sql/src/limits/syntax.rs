//! Measures a syntax tree as if every reference to a CTE were replaced by its query.
//!
//! Each CTE is measured once, so the time is linear in the text, however large the result.

use std::collections::HashMap;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArguments, Ident, ObjectName, Query, Select, SelectItem,
    TableFactor, Value, ValueWithSpan, Visitor,
};

use super::{
    BYTES_MAX, EXPRESSION_DEPTH_MAX, Exceeded, OPERATOR_WORK, QUERY_DEPTH_MAX, RELATIONS_MAX,
    WORK_MAX, count,
};
use crate::error::SqlError;
use crate::walk::Walk;

/// Maximum length of a select list. Planning time is quadratic in it.
const COLUMNS_MAX: usize = 10_000;

/// Maximum of [`Cost::fields`], which assumes that every field of a struct is the widest column of
/// its input. The exact number is checked in the plan.
const FIELDS_ESTIMATE_MAX: u64 = 250_000;

/// Rejects a statement or expression that is too deep, large or complex to plan.
pub(crate) fn check(tree: &impl Walk) -> Result<(), SqlError> {
    match tree.walk(&mut Measure::default()) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

/// The measurements of a query or an expression, including everything that it reads.
#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    query_depth: u64,
    expression_depth: u64,
    /// The number of terms of a conjunction, which the optimizer rebuilds as one chain.
    conjuncts: u64,
    /// An upper bound on the number of fields in the type of a value.
    fields: u64,
    relations: u64,
    work: u64,
    bytes: u64,
}

/// The operands that DataFusion copies or visits repeatedly, by their position in the syntax tree.
#[derive(Clone, Copy, Debug, Default)]
enum Repeats {
    #[default]
    None,
    /// The first operand of `BETWEEN` is compared twice, and a subquery is checked twice.
    First,
    /// The query of `x IN (…)`, which follows `x`.
    Second,
    /// `coalesce` becomes a `CASE` that tests and returns each argument before this position.
    Before(usize),
    /// The conditions of a `CASE` without an operand, which alternate with its results.
    Conditions(usize),
}

impl Repeats {
    fn of(expr: &Expr) -> Repeats {
        if let Expr::Function(function) = expr
            && let FunctionArguments::List(list) = &function.args
            && last_name(&function.name)
                .is_some_and(|name| ["coalesce", "nvl", "ifnull"].contains(&name.as_str()))
        {
            Repeats::Before(list.args.len().saturating_sub(1))
        } else if let Expr::Case { operand: None, conditions, .. } = expr {
            Repeats::Conditions(conditions.len())
        } else if matches!(expr, Expr::Between { .. } | Expr::Subquery(_) | Expr::Exists { .. }) {
            Repeats::First
        } else if matches!(expr, Expr::InSubquery { .. }) {
            Repeats::Second
        } else {
            Repeats::None
        }
    }

    /// Returns the factor by which the work of an operand grows, as measured on nested forms.
    fn factor(self, position: usize) -> u64 {
        match self {
            Repeats::First if position == 0 => 2,
            Repeats::Second if position == 1 => 2,
            Repeats::Before(last) if position < last => 3,
            Repeats::Conditions(count) if position.is_multiple_of(2) && position / 2 < count => 2,
            Repeats::None
            | Repeats::First
            | Repeats::Second
            | Repeats::Before(_)
            | Repeats::Conditions(_) => 1,
        }
    }
}

/// A query or an expression whose children are being visited.
#[derive(Debug, Default)]
struct Frame {
    /// The total of the children so far.
    cost: Cost,
    children: usize,
    repeats: Repeats,
    /// The expression depth of the deepest query that this query reads.
    input_depth: u64,
    /// The most fields in a column of the queries that this query reads.
    input_fields: u64,
    /// The fields of all children together.
    all_fields: u64,
    selects: u64,
    tables: u64,
}

impl Frame {
    fn add(&mut self, child: Cost) {
        let factor = self.repeats.factor(self.children);
        self.children += 1;
        self.all_fields = self.all_fields.saturating_add(child.fields.max(1));
        let cost = &mut self.cost;
        cost.query_depth = cost.query_depth.max(child.query_depth);
        cost.expression_depth = cost.expression_depth.max(child.expression_depth);
        cost.conjuncts = cost.conjuncts.saturating_add(child.conjuncts);
        cost.fields = cost.fields.max(child.fields);
        cost.relations = cost.relations.saturating_add(child.relations);
        cost.work = cost.work.saturating_add(child.work.saturating_mul(factor));
        cost.bytes = cost.bytes.saturating_add(child.bytes.saturating_mul(factor));
    }

    fn add_query(&mut self, query: Cost) {
        self.input_depth = self.input_depth.max(query.expression_depth);
        self.input_fields = self.input_fields.max(query.fields);
        self.add(Cost { expression_depth: 0, fields: 0, ..query });
    }
}

/// The CTEs of one query.
#[derive(Debug)]
struct Scope {
    /// The names of the CTEs that are not measured yet, the next one last.
    pending: Vec<String>,
    measured: HashMap<String, Cost>,
}

#[derive(Debug, Default)]
struct Measure {
    frames: Vec<Frame>,
    scopes: Vec<Scope>,
    /// The work of the text so far, without copies. The length of a statement already bounds it.
    written: u64,
}

impl Measure {
    fn check(&self, cost: Cost) -> ControlFlow<SqlError> {
        let exceeded = if QUERY_DEPTH_MAX < cost.query_depth {
            Exceeded::QueryDepth
        } else if EXPRESSION_DEPTH_MAX < cost.expression_depth {
            Exceeded::ExpressionDepth
        } else if RELATIONS_MAX < cost.relations {
            Exceeded::Size
        } else if WORK_MAX < cost.work.saturating_sub(self.written) {
            Exceeded::Work
        } else if FIELDS_ESTIMATE_MAX < cost.fields {
            Exceeded::Fields
        } else if BYTES_MAX < cost.bytes {
            Exceeded::Bytes
        } else {
            return ControlFlow::Continue(());
        };
        ControlFlow::Break(exceeded.into())
    }

    fn update(&mut self, change: impl FnOnce(&mut Frame)) -> ControlFlow<SqlError> {
        if let Some(frame) = self.frames.last_mut() {
            change(frame);
        }
        ControlFlow::Continue(())
    }

    fn add_bytes(&mut self, bytes: usize) -> ControlFlow<SqlError> {
        self.update(|frame| frame.cost.bytes = frame.cost.bytes.saturating_add(count(bytes)))
    }
}

impl Visitor for Measure {
    type Break = SqlError;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<SqlError> {
        let ctes = query.with.iter().flat_map(|with| &with.cte_tables);
        let pending = ctes.rev().map(|cte| normalized(&cte.alias.name)).collect();
        self.scopes.push(Scope { pending, measured: HashMap::new() });
        self.frames.push(Frame::default());
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<SqlError> {
        self.scopes.pop();
        let Frame { mut cost, input_depth, input_fields, selects, tables, .. } =
            self.frames.pop().unwrap_or_default();
        cost.query_depth += 1;
        cost.conjuncts = 0;
        cost.fields = cost.fields.max(1).saturating_mul(input_fields.max(1));
        // Joins and set operations are planned as chains.
        cost.expression_depth += input_depth + selects.max(tables).saturating_sub(1);
        self.check(cost)?;
        // The CTEs of a query are visited before anything else in it.
        if let Some(scope) = self.scopes.last_mut()
            && let Some(name) = scope.pending.pop()
        {
            scope.measured.insert(name, cost);
            return ControlFlow::Continue(());
        }
        self.update(|frame| frame.add_query(cost))
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<SqlError> {
        if COLUMNS_MAX < select.projection.len() {
            return ControlFlow::Break(SqlError::invalid(format!(
                "a select list has more than {COLUMNS_MAX} columns; select fewer"
            )));
        }
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.add_bytes(alias.value.len())?;
            }
        }
        self.update(|frame| frame.selects += 1)
    }

    fn pre_visit_table_factor(&mut self, _: &TableFactor) -> ControlFlow<SqlError> {
        self.update(|frame| {
            frame.tables += 1;
            frame.add(Cost { relations: 1, ..Cost::default() });
        })
    }

    fn pre_visit_relation(&mut self, relation: &ObjectName) -> ControlFlow<SqlError> {
        let name = last_name(relation).filter(|_| relation.0.len() == 1);
        let cte = name.and_then(|name| {
            self.scopes.iter().rev().find_map(|scope| scope.measured.get(&name).copied())
        });
        self.update(|frame| frame.add_query(cte.unwrap_or_default()))
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<SqlError> {
        self.frames.push(Frame { repeats: Repeats::of(expr), ..Frame::default() });
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &Expr) -> ControlFlow<SqlError> {
        let Frame { mut cost, children, input_depth, input_fields, all_fields, .. } =
            self.frames.pop().unwrap_or_default();
        cost.fields = if builds_struct(expr) {
            all_fields
        } else if matches!(expr, Expr::InList { .. } | Expr::InSubquery { .. }) {
            1
        } else {
            cost.fields.max(input_fields)
        };
        // Parentheses leave no trace in a plan.
        if !matches!(expr, Expr::Nested(_)) {
            let work = if children == 0 { 1 } else { OPERATOR_WORK };
            self.written += work;
            cost.work = cost.work.saturating_add(work);
            if !matches!(expr, Expr::BinaryOp { op: BinaryOperator::And, .. }) {
                cost.conjuncts = 1;
            }
            let depth = cost.expression_depth.max(input_depth) + u64::from(0 < children);
            cost.expression_depth = depth.max(cost.conjuncts.saturating_sub(1));
        }
        self.check(cost)?;
        self.update(|frame| frame.add(cost))
    }

    fn pre_visit_value(&mut self, value: &ValueWithSpan) -> ControlFlow<SqlError> {
        let bytes = if let Value::SingleQuotedString(text) = &value.value {
            text.len()
        } else {
            value.to_string().len()
        };
        self.add_bytes(bytes)
    }
}

fn last_name(name: &ObjectName) -> Option<String> {
    name.0.last()?.as_ident().map(normalized)
}

fn normalized(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_ascii_lowercase() }
}

/// Returns true if the type of the expression contains the types of all its operands.
fn builds_struct(expr: &Expr) -> bool {
    const FUNCTIONS: [&str; 7] =
        ["arrays_zip", "list_zip", "make_map", "map", "named_struct", "row", "struct"];
    if let Expr::Function(function) = expr {
        return last_name(&function.name).is_some_and(|name| FUNCTIONS.contains(&name.as_str()));
    }
    matches!(expr, Expr::Tuple(_) | Expr::Struct { .. })
}
