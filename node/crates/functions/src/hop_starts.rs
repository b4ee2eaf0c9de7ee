//! The starts of the hopping windows that contain a time, into which a query expands each event.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::fold::WindowKind;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, TimestampMicrosecondBuilder};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, TimestampMicrosecondType};
use datafusion::error::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// Returns an expression for the list of the starts of all windows that contain `time`.
#[must_use]
pub fn hop_starts(time: Expr, kind: WindowKind) -> Expr {
    let WindowSize { slide, size } = WindowSize::of(kind);
    hop_function(slide, size).call(vec![time])
}

/// Returns the function that [`hop_starts`] calls, for a slide and a size in microseconds.
#[must_use]
pub fn hop_function(slide: i64, size: i64) -> ScalarUDF {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::new_from_impl(HopStarts { kind: WindowSize { slide, size }, signature })
}

/// Returns the arguments of [`hop_function`], if that has made the function.
#[must_use]
pub fn slide_and_size(function: &ScalarUDF) -> Option<(i64, i64)> {
    let function: &HopStarts = function.inner().downcast_ref()?;
    Some((function.kind.slide, function.kind.size))
}

/// If a call is one of [`hop_starts`], returns its time and the size of its windows.
#[must_use]
pub fn hop_of(call: &ScalarFunction) -> Option<(&Expr, i64)> {
    let function: &HopStarts = call.func.inner().downcast_ref()?;
    Some((call.args.first()?, function.kind.size))
}

/// The slide and size of a window, in microseconds.
#[derive(Debug, PartialEq, Eq, Hash)]
struct WindowSize {
    slide: i64,
    size: i64,
}

impl WindowSize {
    fn of(kind: WindowKind) -> WindowSize {
        match kind {
            WindowKind::Tumble { size } | WindowKind::Zoned { size } => {
                WindowSize { slide: size, size }
            }
            WindowKind::Hop { slide, size } => WindowSize { slide, size },
            WindowKind::Session { gap } => WindowSize { slide: gap, size: gap },
        }
    }
}

/// A function that returns the start times of all windows that contain a timestamp.
#[derive(Debug, PartialEq, Eq, Hash)]
struct HopStarts {
    kind: WindowSize,
    signature: Signature,
}

impl ScalarUDFImpl for HopStarts {
    fn name(&self) -> &str {
        "hop_starts"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(DataType::List(Arc::new(Field::new_list_field(types[0].clone(), true))))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let times = args.args[0].to_array(args.number_rows)?;
        let Some(micros) = times.as_primitive_opt::<TimestampMicrosecondType>() else {
            return Err(SqlError::invalid("hop takes a TIMESTAMP or TIMESTAMPTZ").into());
        };
        let WindowSize { slide, size } = self.kind;
        let mut starts = TimestampMicrosecondBuilder::new();
        let mut lengths = Vec::with_capacity(times.len());
        for time in micros {
            let before = starts.values_slice().len();
            if let Some(time) = time {
                let mut start = time.div_euclid(slide) * slide;
                while time - size < start {
                    starts.append_value(start);
                    start -= slide;
                }
            }
            lengths.push(starts.values_slice().len() - before);
        }
        let values: ArrayRef = arrow::compute::cast(&starts.finish(), times.data_type())?;
        let item = Arc::new(Field::new_list_field(times.data_type().clone(), true));
        let offsets = OffsetBuffer::from_lengths(lengths);
        let nulls = micros.nulls().cloned();
        let list = ListArray::try_new(item, offsets, values, nulls)?;
        Ok(ColumnarValue::Array(Arc::new(list)))
    }
}
