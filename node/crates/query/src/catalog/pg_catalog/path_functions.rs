//! The functions that depend on the search path: `current_schema` and `current_schemas`.
//! They replace the shared ones, which assume that only `public` exists.

use std::sync::Arc;

use alluvium_sql::names::PG_CATALOG;
use arrow::array::{ArrayRef, AsArray, ListBuilder, StringArray, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// Registers the functions for one statement.
pub(crate) fn register(state: &mut SessionState, path: &[String]) -> Result<()> {
    let one_argument = Signature::any(1, Volatility::Stable);
    let functions = [
        (Answer::Schema(path.first().cloned()), Signature::nullary(Volatility::Stable)),
        (Answer::Schemas(path.to_vec()), one_argument),
    ];
    for (answer, signature) in functions {
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(Function { answer, signature })))?;
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    answer: Answer,
    signature: Signature,
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum Answer {
    Schema(Option<String>),
    Schemas(Vec<String>),
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        match self.answer {
            Answer::Schema(_) => "current_schema",
            Answer::Schemas(_) => "current_schemas",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(match self.answer {
            Answer::Schema(_) => DataType::Utf8,
            Answer::Schemas(_) => DataType::new_list(DataType::Utf8, true),
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let argument = |data_type: DataType| match call.args.first() {
            Some(argument) => Ok(cast(&argument.to_array(call.number_rows)?, &data_type)?),
            None => exec_err!("{} takes one argument", self.name()),
        };
        let values: ArrayRef = match &self.answer {
            Answer::Schema(name) => {
                Arc::new(StringArray::from(vec![name.as_deref(); call.number_rows]))
            }
            Answer::Schemas(path) => {
                let is_implicit = !path.iter().any(|schema| schema == PG_CATALOG);
                let mut lists = ListBuilder::new(StringBuilder::new());
                for with_implicit in argument(DataType::Boolean)?.as_boolean() {
                    let implicit =
                        (is_implicit && with_implicit == Some(true)).then_some(PG_CATALOG);
                    let names = implicit.into_iter().chain(path.iter().map(String::as_str));
                    lists.append_value(names.map(Some));
                }
                Arc::new(lists.finish())
            }
        };
        Ok(ColumnarValue::Array(values))
    }
}
