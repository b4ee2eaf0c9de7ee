//! The three-valued result of a comparison with any element of a list.

use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray};
use arrow::datatypes::{ArrowNativeType, DataType};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::declaration::Declaration;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[Declaration::internal(ANY_OR_NULL)];

/// The name of the function.
pub const ANY_OR_NULL: &str = "any_or_null";

/// Returns the function.
pub fn any_or_null() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(AnyOrNull(Signature::any(3, Volatility::Immutable))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AnyOrNull(Signature);

impl ScalarUDFImpl for AnyOrNull {
    fn name(&self) -> &str {
        ANY_OR_NULL
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.first().map(|found| found.schema_name().to_string()).unwrap_or_default())
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [found, is_null, lists] = take_function_args(self.name(), args.args)?;
        let flags = |flags: ColumnarValue| {
            flags.cast_to(&DataType::Boolean, None)?.into_array(args.number_rows)
        };
        let (found, is_null) = (flags(found)?, flags(is_null)?);
        let is_constant = matches!(lists, ColumnarValue::Scalar(_));
        let contents = contents(&lists.into_array(1)?)?;
        let rows = found.as_boolean().iter().zip(is_null.as_boolean()).enumerate();
        let values = rows.map(|(row, (found, is_null))| {
            match (found, contents[if is_constant { 0 } else { row }]) {
                (Some(true), _) => Some(true),
                (_, Content::Empty) => Some(false),
                (_, Content::Values) if is_null == Some(false) => Some(false),
                (_, Content::Values | Content::Unknown) => None,
            }
        });
        Ok(ColumnarValue::Array(Arc::new(values.collect::<BooleanArray>())))
    }
}

#[derive(Clone, Copy)]
enum Content {
    Empty,
    /// Elements, of which none is null.
    Values,
    /// The array or one of its elements is null.
    Unknown,
}

fn contents(lists: &dyn Array) -> Result<Vec<Content>> {
    let item = match lists.data_type() {
        DataType::Null => return Ok(vec![Content::Unknown; lists.len()]),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => item,
        _ => return exec_err!("ANY requires an array or a subquery on its right side"),
    };
    let lists = arrow::compute::cast(lists, &DataType::LargeList(Arc::clone(item)))?;
    let lists = lists.as_list::<i64>();
    let nulls = lists.values().logical_nulls();
    let contents = lists.value_offsets().windows(2).enumerate().map(|(row, bounds)| {
        let mut elements = bounds[0].as_usize()..bounds[1].as_usize();
        if lists.is_valid(row) && elements.is_empty() {
            Content::Empty
        } else if lists.is_null(row)
            || nulls.as_ref().is_some_and(|it| elements.any(|at| it.is_null(at)))
        {
            Content::Unknown
        } else {
            Content::Values
        }
    });
    Ok(contents.collect())
}
