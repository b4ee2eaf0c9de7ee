//! Keeps DataFusion from taking a `CASE` in an `IN` list for a constant.
//!
//! It evaluates the list on a batch without rows, and uses the result for all rows if each item
//! yields a single value. A `CASE` does, since none of its conditions holds for any row.

use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};

/// Returns the function `each_row(x)`, which yields its argument once for each row.
pub(super) fn each_row() -> Arc<ScalarUDF> {
    Arc::new(EachRow(Signature::any(1, Volatility::Immutable)).into())
}

/// Wraps the conditional items of all lists. Names do not change.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.rewrite_all_up(|node| {
        let names = NamePreserver::new(&node);
        node.rewrite_expressions(|expr| {
            let is_set = matches!(expr, Expr::GroupingSet(_));
            if !expr.exists(|part| {
                Ok(matches!(part, Expr::InList(it) if it.list.iter().any(is_conditional)))
            })? {
                return Ok(Transformed::no(expr));
            }
            let name = (!is_set).then(|| names.save(&expr));
            let expr = expr.transform_up(wrap_items)?;
            Ok(match name {
                Some(name) => expr.update_data(|expr| name.restore(expr)),
                None => expr,
            })
        })
    })?;
    Ok(rewritten.data)
}

fn wrap_items(mut expr: Expr) -> Result<Transformed<Expr>> {
    let Expr::InList(within) = &mut expr else { return Ok(Transformed::no(expr)) };
    for item in within.list.iter_mut().filter(|item| is_conditional(item)) {
        *item = std::mem::take(item).transform_up(|part| Ok(wrap_rounded(part)))?.data;
        wrap(item);
    }
    Ok(Transformed::yes(expr))
}

/// `floor` and `ceil` panic if they get a single decimal for a batch without rows.
fn wrap_rounded(mut expr: Expr) -> Transformed<Expr> {
    if let Expr::ScalarFunction(call) = &mut expr
        && matches!(call.name(), "floor" | "ceil")
    {
        call.args.iter_mut().filter(|argument| is_conditional(argument)).for_each(wrap);
        return Transformed::yes(expr);
    }
    Transformed::no(expr)
}

/// Wraps the items that a later rule has made conditional. Returns true if there are any.
pub(crate) fn wrap_new_items(list: &mut [Expr]) -> bool {
    let mut is_changed = false;
    for item in list.iter_mut().filter(|item| is_conditional(item)) {
        if !matches!(item, Expr::ScalarFunction(call) if call.func == each_row()) {
            wrap(item);
            is_changed = true;
        }
    }
    is_changed
}

fn wrap(item: &mut Expr) {
    *item = each_row().call(vec![std::mem::take(item)]);
}

/// Functions such as `coalesce` are simplified to a `CASE`.
fn is_conditional(item: &Expr) -> bool {
    item.any_column_refs() && item.exists(|part| Ok(part.short_circuits())).unwrap_or(true)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct EachRow(Signature);

impl ScalarUDFImpl for EachRow {
    fn name(&self) -> &str {
        "each_row"
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|item| item.schema_name().to_string()).collect())
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&args.arg_fields[0]))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        args.args[0].to_array(args.number_rows).map(ColumnarValue::Array)
    }
}
