//! Lets `coalesce` take a time and a text, as in `coalesce(ended_at, '9999-12-31')`.
//!
//! DataFusion rejects such a call while it plans the statement, before any rewrite of the plan.
//! The same holds for bytes or an array, and a text.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

use super::common_type::common_type;
use crate::bytea::operands;

/// Replaces `coalesce`, and `greatest` and `least`, which choose their type in the same way.
pub(super) fn register(state: &mut SessionState) -> Result<()> {
    for name in ["coalesce", "greatest", "least"] {
        let plain = state.udf(name)?;
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(OfCommonType { plain })))?;
    }
    Ok(())
}

/// Returns the type of an array whose alternatives are texts or of the same type.
fn array_type(types: &[DataType]) -> Option<DataType> {
    let array = types.iter().find(|found| matches!(found, DataType::List(_)))?;
    let fits =
        |found: &DataType| found.equals_datatype(array) || found.is_string() || found.is_null();
    types.iter().all(fits).then(|| array.clone())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OfCommonType {
    plain: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for OfCommonType {
    fn name(&self) -> &str {
        self.plain.name()
    }

    fn signature(&self) -> &Signature {
        self.plain.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        match common_type(types.iter().cloned()) {
            Some(common) => Ok(vec![common; types.len()]),
            None => self.plain.coerce_types(types).or_else(|error| {
                operands::common_type(types)
                    .or_else(|| array_type(types))
                    .map(|common| vec![common; types.len()])
                    .ok_or(error)
            }),
        }
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.plain.return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        self.plain.return_field_from_args(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.plain.invoke_with_args(args)
    }

    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        self.plain.simplify(args, info)
    }

    fn short_circuits(&self) -> bool {
        self.plain.short_circuits()
    }

    fn conditional_arguments<'a>(
        &self,
        args: &'a [Expr],
    ) -> Option<(Vec<&'a Expr>, Vec<&'a Expr>)> {
        self.plain.conditional_arguments(args)
    }
}
