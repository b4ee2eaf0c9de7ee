//! Keeps the released names of result columns that contain a decimal literal.
//!
//! A name spells such a literal as a float: `SELECT x * 1.50` has the column `t.x * Float64(1.5)`.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use datafusion::common::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use regex::{Captures, Regex};

static LITERAL: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"Decimal128\((-?[0-9.]+), ?[0-9]+, ?[0-9]+\)").expect("the pattern is valid")
});

/// Renames the result columns of a query.
pub(super) fn restore(plan: LogicalPlan) -> Result<LogicalPlan> {
    let schema = Arc::clone(plan.schema());
    if !schema.fields().iter().any(|field| LITERAL.is_match(field.name())) {
        return Ok(plan);
    }
    let (exprs, input) = match plan {
        LogicalPlan::Projection(projection) => (projection.expr, projection.input),
        other => (schema.iter().map(Expr::from).collect(), Arc::new(other)),
    };
    let mut taken: HashSet<String> = schema.fields().iter().map(|it| it.name().clone()).collect();
    let exprs =
        exprs.into_iter().zip(schema.iter()).map(|(expr, (qualifier, field))| {
            match released(field.name()) {
                Cow::Owned(name) if taken.insert(name.clone()) => {
                    expr.unalias().alias_qualified(qualifier.cloned(), name)
                }
                Cow::Owned(_) | Cow::Borrowed(_) => expr,
            }
        });
    Projection::try_new(exprs.collect(), input).map(LogicalPlan::Projection)
}

fn released(name: &str) -> Cow<'_, str> {
    LITERAL.replace_all(name, |found: &Captures<'_>| match found[1].parse::<f64>() {
        Ok(number) => format!("Float64({number})"),
        Err(_) => found[0].to_owned(),
    })
}
