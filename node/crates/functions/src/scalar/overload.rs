//! The overloads of a function, and the choice among them.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::settings::UTC;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, TimestampMicrosecondType};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ReturnFieldArgs};

use super::call::{Call, Computed};
use super::types::Type;

/// One list of parameters, and the code for it.
#[derive(Debug)]
pub(crate) struct Overload {
    parameters: &'static [Type],
    result: Returns,
    zone: ZoneParameter,
    pub(super) compute: fn(&Call) -> Computed,
}

/// The type of a result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Returns {
    A(Type),
    /// The type, or null where the function cannot compute a value.
    Maybe(Type),
    /// A type that depends on the first argument, if that is a constant.
    Chosen(fn(Option<&ScalarValue>) -> Computed<DataType>),
}

/// Whether a zone can follow the parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZoneParameter {
    None,
    DefaultsToUtc,
    DefaultsToSession,
}

/// Returns the overload that is closest to the types of the arguments, if any fits.
pub(super) fn choose<'a>(overloads: &'a [Overload], types: &[DataType]) -> Option<&'a Overload> {
    let fitting = overloads.iter().filter_map(|it| Some((it.distance_from(types)?, it)));
    fitting.min_by_key(|(distance, _)| *distance).map(|(_, overload)| overload)
}

/// Returns the error for a call that fits no overload.
pub(super) fn mismatch(name: &str, overloads: &[Overload], types: &[DataType]) -> SqlError {
    let list = |names: Vec<&str>| format!("({})", names.join(", "));
    let given = types.iter().map(|it| Type::of(it).map_or("another type", Type::name));
    let forms = overloads.iter().map(|it| list(it.parameters.iter().map(|it| it.name()).collect()));
    SqlError::invalid(format!(
        "function {} does not take {}: its arguments are {}",
        name,
        list(given.collect()),
        forms.collect::<Vec<_>>().join(" or ")
    ))
}

impl Overload {
    /// Describes an overload that does not depend on a zone.
    pub(crate) const fn new(
        parameters: &'static [Type],
        result: Type,
        compute: fn(&Call) -> Computed,
    ) -> Overload {
        Overload::returning(parameters, Returns::A(result), compute)
    }

    /// Like [`Overload::new`], for any kind of result.
    pub(crate) const fn returning(
        parameters: &'static [Type],
        result: Returns,
        compute: fn(&Call) -> Computed,
    ) -> Overload {
        Overload { parameters, result, zone: ZoneParameter::None, compute }
    }

    /// Lets a zone follow the parameters, and makes it the session's if it is missing.
    pub(crate) const fn in_session_zone(self) -> Overload {
        Overload { zone: ZoneParameter::DefaultsToSession, ..self }
    }

    /// Lets a zone follow the parameters, and makes it UTC if it is missing.
    pub(crate) const fn in_named_zone(self) -> Overload {
        Overload { zone: ZoneParameter::DefaultsToUtc, ..self }
    }

    /// Returns true if a call needs the session's zone as one more argument.
    pub(super) fn lacks_zone(&self, argument_count: usize) -> bool {
        self.zone == ZoneParameter::DefaultsToSession && self.parameters.len() == argument_count
    }

    /// Returns the types to which the arguments are converted.
    pub(super) fn coerce(&self, types: &[DataType]) -> Vec<DataType> {
        types
            .iter()
            .enumerate()
            .map(|(index, given)| self.parameter(index).coerced(given))
            .collect()
    }

    /// Casts the arguments of a call that was built after type coercion.
    pub(super) fn cast(&self, mut values: Vec<ColumnarValue>) -> Result<Vec<ColumnarValue>> {
        for (index, value) in values.iter_mut().enumerate() {
            let wanted = self.parameter(index).coerced(&value.data_type());
            if value.data_type() != wanted {
                *value = value.cast_to(&wanted, None)?;
            }
        }
        Ok(values)
    }

    /// Returns the field of the result.
    pub(super) fn field(&self, name: &str, args: &ReturnFieldArgs<'_>) -> Result<Field> {
        let has_nulls = args.arg_fields.iter().any(|field| field.is_nullable());
        let (data_type, nullable) = match self.result {
            Returns::A(result) => (result.arrow(), has_nulls),
            Returns::Maybe(result) => (result.arrow(), true),
            Returns::Chosen(choose) => {
                (choose(args.scalar_arguments.first().copied().flatten())?, has_nulls)
            }
        };
        Ok(Field::new(name, data_type, nullable))
    }

    /// Computes the result of a call, as the type that the plan expects.
    pub(super) fn evaluate(&self, call: &Call, data_type: &DataType) -> Result<ArrayRef> {
        let mut result = (self.compute)(call)?;
        if let Returns::A(Type::Instant) | Returns::Maybe(Type::Instant) = self.result {
            let times = result.as_primitive::<TimestampMicrosecondType>();
            result = Arc::new(times.clone().with_timezone(UTC));
        }
        if result.data_type() != data_type {
            result = arrow::compute::cast(&result, data_type)?;
        }
        Ok(result)
    }

    fn parameter(&self, index: usize) -> Type {
        self.parameters.get(index).copied().unwrap_or(Type::Text)
    }

    fn distance_from(&self, types: &[DataType]) -> Option<u32> {
        let zones = types.len().checked_sub(self.parameters.len())?;
        if usize::from(self.zone != ZoneParameter::None) < zones {
            return None;
        }
        types.iter().enumerate().map(|(index, it)| self.parameter(index).distance_from(it)).sum()
    }
}
