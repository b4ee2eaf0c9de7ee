//! Joins on `IS NOT DISTINCT FROM` through keys that are never null.
//!
//! DataFusion marks such a join as a whole. Its later rules then add plain equalities to that join
//! or rebuild it with its neighbours, and nulls match where they should not or the reverse.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::utils::{
    conjunction, find_valid_equijoin_key_pair, split_conjunction_owned,
};
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, Join, LogicalPlan, Operator,
    ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// The rule. It must run just before the keys of joins are extracted.
#[derive(Debug)]
pub(crate) struct NullSafeKeys;

impl OptimizerRule for NullSafeKeys {
    fn name(&self) -> &str {
        "null_safe_keys"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Join(mut join) = plan else { return Ok(Transformed::no(plan)) };
        let mut terms = join.filter.clone().map(split_conjunction_owned).unwrap_or_default();
        let mut is_changed = false;
        for term in &mut terms {
            if let Some(equality) = as_equality(term, &join)? {
                *term = equality;
                is_changed = true;
            }
        }
        if is_changed {
            join.filter = conjunction(terms);
        }
        Ok(Transformed::new_transformed(LogicalPlan::Join(join), is_changed))
    }
}

fn as_equality(term: &Expr, join: &Join) -> Result<Option<Expr>> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::IsNotDistinctFrom, right }) = term else {
        return Ok(None);
    };
    let (left_schema, right_schema) = (join.left.schema(), join.right.schema());
    let Some((left, right)) = find_valid_equijoin_key_pair(left, right, left_schema, right_schema)?
    else {
        return Ok(None);
    };
    if left.get_type(left_schema)? != right.get_type(right_schema)? {
        return Ok(None);
    }
    Ok(Some(key().call(vec![left]).eq(key().call(vec![right]))))
}

/// Returns the function `null_safe_key(value)`, which encodes a value or a null as bytes.
pub(super) fn key() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(Key(Signature::any(1, Volatility::Immutable))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Key(Signature);

impl ScalarUDFImpl for Key {
    fn name(&self) -> &str {
        "null_safe_key"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Binary)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [values] = take_function_args(self.name(), args.args)?;
        let values = without_negative_zero(values.into_array(args.number_rows)?);
        let converter = RowConverter::new(vec![SortField::new(values.data_type().clone())])?;
        let keys = converter.convert_columns(&[values])?.try_into_binary()?;
        Ok(ColumnarValue::Array(Arc::new(keys)))
    }
}

fn without_negative_zero(values: ArrayRef) -> ArrayRef {
    if let Some(floats) = values.as_primitive_opt::<Float64Type>() {
        Arc::new(floats.unary::<_, Float64Type>(|value| value + 0.0))
    } else if let Some(floats) = values.as_primitive_opt::<Float32Type>() {
        Arc::new(floats.unary::<_, Float32Type>(|value| value + 0.0))
    } else {
        values
    }
}
