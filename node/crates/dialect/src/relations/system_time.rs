//! `JOIN … FOR SYSTEM_TIME AS OF`: each event meets the row that a table had when it was appended.
//!
//! The [parser](alluvium_sql::parser::system_time) puts a marker into the join's condition. The
//! planner of dataflows replaces such joins. Any other plan fails once it is optimized.

use std::sync::Arc;

use alluvium_formats::columns::APPENDED_AT;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::system_time::MARKER;
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use datafusion::sql::sqlparser::ast::{self, Ident, JoinConstraint, Value};

use super::syntax::call;

/// The function [`MARKER`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct Marker(Signature);

impl ScalarUDFImpl for Marker {
    fn name(&self) -> &str {
        MARKER
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn simplify(&self, _args: Vec<Expr>, _info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        Err(outside_materialized_view().into())
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(outside_materialized_view().into())
    }
}

pub(super) fn marker() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(Marker(Signature::any(1, Volatility::Immutable))))
}

/// Returns the error for a temporal join in a query or a plain view.
pub fn outside_materialized_view() -> SqlError {
    SqlError::unsupported(
        "FOR SYSTEM_TIME AS OF works only in a materialized view, because a query cannot read the \
         earlier rows of a table: create one with this join, or keep the changes in a stream and \
         use ASOF JOIN",
    )
}

/// Returns the time of a temporal join, if the expression is its marker.
pub fn marked_time(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(marker) if marker.name() == MARKER => marker.args.first(),
        _ => None,
    }
}

/// Removes the marker from the columns of `USING`, and returns it as a condition.
pub(super) fn take_marker(constraint: &mut JoinConstraint) -> Option<ast::Expr> {
    let JoinConstraint::Using(names) = constraint else { return None };
    let parts = names.first()?.0.iter().filter_map(|part| part.as_ident());
    let parts: Vec<Ident> = parts.cloned().collect();
    let (_, column) = parts.split_first().filter(|(first, _)| first.value == MARKER)?;
    names.remove(0);
    let time = match column {
        [] => ast::Expr::value(Value::Null),
        [name] => ast::Expr::Identifier(name.clone()),
        qualified => ast::Expr::CompoundIdentifier(qualified.to_vec()),
    };
    Some(call(MARKER, vec![time]))
}

/// Gives each marker that names no column the append time of its join's first input.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.rewrite_all_up(|node| {
        let LogicalPlan::Join(join) = &node else { return Ok(Transformed::no(node)) };
        let left = Arc::clone(join.left.schema());
        let name_time = |expr: Expr| -> Result<Transformed<Expr>> {
            if marked_time(&expr).and_then(Expr::as_literal).is_none() {
                return Ok(Transformed::no(expr));
            }
            let time = left.iter().find(|(_, field)| field.name() == APPENDED_AT);
            let time = time.ok_or_else(|| {
                SqlError::invalid(
                    "FOR SYSTEM_TIME AS OF needs the append time of each event: select \
                     _appended_at in the subquery or view on the left of the join",
                )
            })?;
            Ok(Transformed::yes(marker().call(vec![Expr::from(time)])))
        };
        node.rewrite_expressions(|expr| expr.transform_up(name_time))
    });
    Ok(rewritten?.data)
}
