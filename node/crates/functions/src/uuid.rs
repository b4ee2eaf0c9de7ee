//! The functions that make UUIDs and turn them back into text.

use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_formats::columns;
use alluvium_formats::uuid::{TEXT_BYTES, Uuid};
use arrow::array::{Array as _, ArrayRef, AsArray as _, ListArray, StringViewBuilder};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, plan_err};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use crate::declaration::{Declaration, Subject};

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[
    Declaration::public(Subject::BYTES, RANDOM, "() → uuid", "A random UUID."),
    Declaration::internal("to_uuid"),
    Declaration::internal("try_to_uuid"),
    Declaration::internal("uuid_to_text"),
];

/// The name of the function that returns a random UUID.
pub const RANDOM: &str = "gen_random_uuid";

/// Registers the functions.
pub fn register(state: &mut SessionState) -> Result<()> {
    for conversion in [Conversion::Parse, Conversion::TryParse, Conversion::Print] {
        state.register_udf(Arc::new(conversion.function()))?;
    }
    let random = Random { text: state.udf("uuid")? };
    state.register_udf(Arc::new(ScalarUDF::new_from_impl(random)))?;
    Ok(())
}

/// A conversion between text and UUIDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Conversion {
    /// From text, or a list of texts. Fails on an invalid value.
    Parse,
    /// Like `Parse`, but returns null for an invalid value.
    TryParse,
    /// To text. Only the mark is removed, which DataFusion's casts would keep.
    Print,
}

impl Conversion {
    /// Returns the name of the function.
    pub fn name(self) -> &'static str {
        match self {
            Conversion::Parse => "to_uuid",
            Conversion::TryParse => "try_to_uuid",
            Conversion::Print => "uuid_to_text",
        }
    }

    /// Applies the conversion to an expression.
    pub fn call(self, value: Expr) -> Expr {
        self.function().call(vec![value])
    }

    fn function(self) -> ScalarUDF {
        let signature = Signature::any(1, Volatility::Immutable);
        ScalarUDF::new_from_impl(Convert { conversion: self, signature })
    }

    fn apply(self, values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
        if self == Conversion::Print {
            return Ok(Arc::clone(values));
        }
        if let (DataType::List(item), Some(lists)) = (to, values.as_list_opt::<i32>()) {
            // A sliced list shares its items with rows that a filter or CASE has excluded.
            let ends = lists.offsets();
            let (first, last) = (ends[0] as usize, ends[lists.len()] as usize);
            let items = self.apply(&lists.values().slice(first, last - first), item.data_type())?;
            let offsets = OffsetBuffer::from_lengths(ends.lengths());
            let nulls = lists.nulls().cloned();
            return Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, items, nulls)?));
        }
        let mut uuids = StringViewBuilder::with_capacity(values.len());
        for text in cast(values, &DataType::Utf8View)?.as_string_view() {
            let uuid = match (text, self) {
                (Some(text), Conversion::Parse) => Some(parse(text)?),
                (text, _) => text.and_then(Uuid::parse),
            };
            let mut buffer = [0; TEXT_BYTES];
            uuids.append_option(uuid.map(|uuid| uuid.encode(&mut buffer)));
        }
        Ok(cast(&uuids.finish(), to)?)
    }
}

/// Parses a UUID, with PostgreSQL's error.
pub fn parse(text: &str) -> Result<Uuid> {
    Uuid::parse(text).ok_or_else(|| {
        let shown: String = text.chars().take(2 * TEXT_BYTES).collect();
        exec_datafusion_err!("invalid input syntax for type uuid: \"{shown}\"")
    })
}

fn is_text(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => values.is_string(),
        other => other.is_string() || other.is_null(),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Convert {
    conversion: Conversion,
    signature: Signature,
}

impl ScalarUDFImpl for Convert {
    fn name(&self) -> &str {
        self.conversion.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match take_function_args(self.name(), types)? {
            [same] if self.conversion == Conversion::Print || same.is_string() => Ok(same.clone()),
            [other] if is_text(other) => Ok(DataType::Utf8View),
            [DataType::List(item)] if is_text(item.data_type()) => {
                Ok(DataType::new_list(DataType::Utf8, true))
            }
            [other] => match columns::column_type_of(other) {
                Some(known) => plan_err!("cannot convert {known} to UUID; only text can be"),
                None => plan_err!("cannot convert this value to UUID; cast it to text first"),
            },
        }
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let [value] = take_function_args(self.name(), args.arg_fields)?;
        let data_type = self.return_type(std::slice::from_ref(value.data_type()))?;
        let nullable = value.is_nullable() || self.conversion == Conversion::TryParse;
        Ok(Arc::new(if self.conversion != Conversion::Print {
            columns::field(self.name(), &ColumnType::Uuid, nullable).with_data_type(data_type)
        } else {
            Field::new(self.name(), data_type, nullable)
        }))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(self.name(), &args.args)?;
        let to = args.return_field.data_type();
        Ok(match value {
            ColumnarValue::Array(values) => {
                ColumnarValue::Array(self.conversion.apply(values, to)?)
            }
            ColumnarValue::Scalar(value) => {
                let converted = self.conversion.apply(&value.to_array()?, to)?;
                ColumnarValue::Scalar(ScalarValue::try_from_array(&converted, 0)?)
            }
        })
    }
}

/// DataFusion's `uuid()`, with the type `UUID` instead of text.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Random {
    text: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for Random {
    fn name(&self) -> &str {
        RANDOM
    }

    fn signature(&self) -> &Signature {
        self.text.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(columns::log_type(&ColumnType::Uuid))
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(columns::field(RANDOM, &ColumnType::Uuid, false)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.text.invoke_with_args(args)
    }
}
