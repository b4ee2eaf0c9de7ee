//! Makes casts to integers round, as in PostgreSQL. DataFusion truncates.
//!
//! Ties round away from zero for decimals and to even for floats. As in PostgreSQL, a numeric
//! literal counts as a decimal. Only values that can have a fraction are rounded: DataFusion's date
//! parts are already integers, except for the epoch.

use std::sync::Arc;

use alluvium_functions::numbers::nearest_integer::{NEAREST, NearestInteger};
use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::{Cast, TryCast};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{Expr, ExprSchemable, ScalarUDF};

use super::literals::make_exact;

/// Registers the rewrite and its rounding function.
pub fn register(state: &mut SessionState) -> Result<()> {
    let nearest = Arc::new(ScalarUDF::new_from_impl(NearestInteger { round: state.udf("round")? }));
    state.register_udf(Arc::clone(&nearest))?;
    state.register_function_rewrite(Arc::new(RoundIntegerCasts { nearest }))
}

/// Rounds the argument of each integer cast. It runs before type coercion and must be idempotent,
/// because it also runs on its own output.
#[derive(Debug)]
struct RoundIntegerCasts {
    nearest: Arc<ScalarUDF>,
}

impl FunctionRewrite for RoundIntegerCasts {
    fn name(&self) -> &str {
        "round_integer_casts"
    }

    fn rewrite(
        &self,
        mut expr: Expr,
        schema: &DFSchema,
        _config: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let changed = match &mut expr {
            Expr::Cast(Cast { expr: number, field })
            | Expr::TryCast(TryCast { expr: number, field })
                if field.data_type().is_integer() =>
            {
                self.round(number, schema)
            }
            _ => false,
        };
        Ok(if changed { Transformed::yes(expr) } else { Transformed::no(expr) })
    }
}

impl RoundIntegerCasts {
    /// Rounds `number` if it can have a fraction. Returns true if it changed.
    fn round(&self, number: &mut Expr, schema: &DFSchema) -> bool {
        let was_written = make_exact(number);
        let has_fraction = match number.get_type(schema) {
            Ok(DataType::Float32 | DataType::Float64) => !is_rounded(number),
            Ok(DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale)) => 0 < scale,
            // A column of an outer query is not in this schema. Its type is unknown, so leave it.
            Ok(_) | Err(_) => false,
        };
        if has_fraction {
            let fraction = std::mem::take(number);
            *number = self.nearest.call(vec![fraction]);
        }
        was_written || has_fraction
    }
}

/// Returns true if the float comes from a function that returns whole numbers.
fn is_rounded(number: &Expr) -> bool {
    let Expr::ScalarFunction(call) = number else {
        return false;
    };
    call.args.len() == 1 && [NEAREST, "round", "floor", "ceil", "trunc"].contains(&call.name())
}
