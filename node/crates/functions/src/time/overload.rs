//! Functions that are described by a table of overloads, and the choice among those.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::settings::UTC;
use arrow::array::{Array, AsArray, new_empty_array};
use arrow::datatypes::{DataType, Field, FieldRef, TimestampMicrosecondType};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::preimage::PreimageResult;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::call::{Call, Computed};
use super::types::Type;
use crate::declaration::{Declaration, Usage};

/// The description of a function.
#[derive(Debug)]
pub struct Function {
    /// The name in SQL.
    pub name: &'static str,
    pub(super) usage: Option<Usage>,
    pub(super) aliases: &'static [&'static str],
    pub(super) shown: Shown,
    /// Among overloads that fit equally well, the first is chosen.
    pub(super) overloads: &'static [Overload],
    /// The argument whose order the result keeps if the others are constant and there is no zone.
    pub(super) ordered_by: Option<usize>,
    pub(super) revision: Option<Revision>,
}

/// A second name for the calls whose result differs from that in the original dialect. Stored
/// views are told apart by the names of their functions.
#[derive(Debug)]
pub(super) struct Revision {
    pub(super) name: &'static str,
    pub applies: fn(&[Expr], &[DataType]) -> bool,
}

/// How a call appears in the name of a column.
#[derive(Debug)]
pub(super) enum Shown {
    Call,
    /// As its first argument, like a cast.
    Operand,
    Infix(&'static str),
}

/// One list of parameters, and the code for it.
#[derive(Debug)]
pub(super) struct Overload {
    parameters: &'static [Type],
    result: Returns,
    zone: ZoneParameter,
    compute: fn(&Call) -> Computed,
}

/// The type of a result.
#[derive(Clone, Copy, Debug)]
pub(super) enum Returns {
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

impl Function {
    /// Describes a function without further properties.
    pub(super) const fn new(declaration: Declaration, overloads: &'static [Overload]) -> Function {
        Function {
            name: declaration.name,
            usage: declaration.usage,
            aliases: &[],
            shown: Shown::Call,
            overloads,
            ordered_by: None,
            revision: None,
        }
    }

    /// Returns a declaration for each name under which the function is registered.
    pub(super) fn declarations(&self) -> Vec<Declaration> {
        let mut declarations = vec![Declaration { name: self.name, usage: self.usage }];
        if let Some(revision) = &self.revision {
            declarations.push(Declaration::internal(revision.name));
        }
        declarations
    }

    /// Registers the function. Calls that fit no overload go to the function that it replaces.
    pub(super) fn register(&'static self, state: &mut SessionState) -> Result<()> {
        let replaced = state.udf(self.name).ok();
        let revised = self.revision.as_ref().map(|revision| (revision.name, &[][..]));
        for (name, aliases) in [(self.name, self.aliases)].into_iter().chain(revised) {
            state.register_udf(Arc::new(ScalarUDF::new_from_impl(Overloaded {
                name,
                aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
                function: self,
                replaced: replaced.clone(),
                signature: Signature::user_defined(Volatility::Immutable),
            })))?;
        }
        Ok(())
    }

    fn choose(&self, types: &[DataType]) -> Option<&Overload> {
        let fitting = self.overloads.iter().filter_map(|it| Some((it.distance_from(types)?, it)));
        fitting.min_by_key(|(distance, _)| *distance).map(|(_, overload)| overload)
    }

    fn mismatch(&self, types: &[DataType]) -> SqlError {
        let list = |names: Vec<&str>| format!("({})", names.join(", "));
        let given = types.iter().map(|it| Type::of(it).map_or("another type", Type::name));
        let forms = self
            .overloads
            .iter()
            .map(|it| list(it.parameters.iter().map(|it| it.name()).collect()));
        SqlError::invalid(format!(
            "function {} does not take {}: its arguments are {}",
            self.name,
            list(given.collect()),
            forms.collect::<Vec<_>>().join(" or ")
        ))
    }
}

impl Overload {
    /// Describes an overload that does not depend on a zone.
    pub(super) const fn new(
        parameters: &'static [Type],
        result: Type,
        compute: fn(&Call) -> Computed,
    ) -> Overload {
        Overload::returning(parameters, Returns::A(result), compute)
    }

    /// Like [`Overload::new`], for any kind of result.
    pub(super) const fn returning(
        parameters: &'static [Type],
        result: Returns,
        compute: fn(&Call) -> Computed,
    ) -> Overload {
        Overload { parameters, result, zone: ZoneParameter::None, compute }
    }

    /// Lets a zone follow the parameters, and makes it the session's if it is missing.
    pub(super) const fn in_session_zone(self) -> Overload {
        Overload { zone: ZoneParameter::DefaultsToSession, ..self }
    }

    /// Lets a zone follow the parameters, and makes it UTC if it is missing.
    pub(super) const fn in_named_zone(self) -> Overload {
        Overload { zone: ZoneParameter::DefaultsToUtc, ..self }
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

/// A [`Function`] as DataFusion calls it.
#[derive(Debug)]
pub struct Overloaded {
    name: &'static str,
    aliases: Vec<String>,
    function: &'static Function,
    replaced: Option<Arc<ScalarUDF>>,
    signature: Signature,
}

impl Overloaded {
    /// Returns true if a call with these types needs the session's zone as one more argument.
    pub fn lacks_zone(&self, types: &[DataType]) -> bool {
        self.function.choose(types).is_some_and(|overload| {
            overload.zone == ZoneParameter::DefaultsToSession
                && overload.parameters.len() == types.len()
        })
    }

    /// Returns the name under which a call must appear in a resolved plan.
    pub fn resolved_name(&self, args: &[Expr], types: &[DataType]) -> &'static str {
        match &self.function.revision {
            Some(revision) if (revision.applies)(args, types) => revision.name,
            _ => self.name,
        }
    }

    /// Fails if a constant unit, pattern or zone is invalid, by calling the function on no rows.
    pub fn check_constants(&self, args: &[Expr], types: &[DataType]) -> Result<()> {
        let Some(overload) = self.function.choose(types) else { return Ok(()) };
        let values = args.iter().zip(types).map(|(arg, data_type)| match arg {
            Expr::Literal(value, _) => ColumnarValue::Scalar(value.clone()),
            _ => ColumnarValue::Array(new_empty_array(data_type)),
        });
        (overload.compute)(&Call::new(&coerced(overload, values.collect())?, 0)?)?;
        Ok(())
    }

    /// Returns the replaced function and its coerced arguments, if it takes these.
    fn replaced_for(&self, types: &[DataType]) -> Option<(&ScalarUDF, Vec<FieldRef>)> {
        let replaced = self.replaced.as_deref()?;
        let fields = types.iter().map(|it| Arc::new(Field::new("", it.clone(), true)));
        Some((replaced, fields_with_udf(&fields.collect::<Vec<_>>(), replaced).ok()?))
    }
}

/// Casts the arguments of a call that was built after type coercion.
fn coerced(overload: &Overload, mut values: Vec<ColumnarValue>) -> Result<Vec<ColumnarValue>> {
    for (index, value) in values.iter_mut().enumerate() {
        let wanted = overload.parameter(index).coerced(&value.data_type());
        if value.data_type() != wanted {
            *value = value.cast_to(&wanted, None)?;
        }
    }
    Ok(values)
}

impl PartialEq for Overloaded {
    fn eq(&self, other: &Overloaded) -> bool {
        self.name == other.name
    }
}

impl Eq for Overloaded {}

impl Hash for Overloaded {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for Overloaded {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let names: Vec<String> = args.iter().map(|arg| arg.schema_name().to_string()).collect();
        Ok(match self.function.shown {
            Shown::Call => format!("{}({})", self.function.name, names.join(",")),
            Shown::Operand => names.into_iter().next().unwrap_or_default(),
            Shown::Infix(operator) => names.join(&format!(" {operator} ")),
        })
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    /// Leaves unfit types as they are. DataFusion would bury an error from here in its own words.
    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        if let Some(overload) = self.function.choose(types) {
            return Ok((0..)
                .zip(types)
                .map(|(at, it)| overload.parameter(at).coerced(it))
                .collect());
        }
        Ok(match self.replaced_for(types) {
            Some((_, fields)) => fields.iter().map(|field| field.data_type().clone()).collect(),
            None => types.to_vec(),
        })
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Err(SqlError::internal(format!("the type of {} depends on its arguments", self.name))
            .into())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let types: Vec<_> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        let Some(overload) = self.function.choose(&types) else {
            let replaced =
                self.replaced_for(&types).ok_or_else(|| self.function.mismatch(&types))?;
            return replaced.0.return_field_from_args(args);
        };
        let has_nulls = args.arg_fields.iter().any(|field| field.is_nullable());
        let (data_type, nullable) = match overload.result {
            Returns::A(result) => (result.arrow(), has_nulls),
            Returns::Maybe(result) => (result.arrow(), true),
            Returns::Chosen(choose) => {
                (choose(args.scalar_arguments.first().copied().flatten())?, has_nulls)
            }
        };
        Ok(Arc::new(Field::new(self.name, data_type, nullable)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let types: Vec<_> = args.args.iter().map(ColumnarValue::data_type).collect();
        let Some(overload) = self.function.choose(&types) else {
            let replaced = self.replaced.as_ref().ok_or_else(|| self.function.mismatch(&types))?;
            return replaced.invoke_with_args(args);
        };
        let rows = args.args.iter().find_map(|arg| match arg {
            ColumnarValue::Array(array) => Some(array.len()),
            ColumnarValue::Scalar(_) => None,
        });
        let call = Call::new(&coerced(overload, args.args)?, rows.unwrap_or(1))?;
        let mut result = (overload.compute)(&call)?;
        if let Returns::A(Type::Instant) | Returns::Maybe(Type::Instant) = overload.result {
            let times = result.as_primitive::<TimestampMicrosecondType>();
            result = Arc::new(times.clone().with_timezone(UTC));
        }
        if result.data_type() != args.return_field.data_type() {
            result = arrow::compute::cast(&result, args.return_field.data_type())?;
        }
        Ok(match rows {
            Some(_) => ColumnarValue::Array(result),
            None => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
        })
    }

    fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties> {
        let Some(ordered) = self.function.ordered_by else { return Ok(SortProperties::Unordered) };
        let is_constant = |(index, input): (usize, &ExprProperties)| {
            index == ordered || input.sort_properties == SortProperties::Singleton
        };
        // Only a call with two arguments is sure to have no zone.
        let keeps_order = inputs.len() == 2 && inputs.iter().enumerate().all(is_constant);
        Ok(if keeps_order { inputs[ordered].sort_properties } else { SortProperties::Unordered })
    }

    /// Keeps `extract(year FROM ts) = 2024` a range of `ts`, by which scans prune.
    fn preimage(
        &self,
        args: &[Expr],
        value: &Expr,
        info: &SimplifyContext,
    ) -> Result<PreimageResult> {
        let is_common_era = matches!(value, Expr::Literal(ScalarValue::Int32(Some(1..=9999)), _));
        match &self.replaced {
            Some(replaced) if args.len() == 2 && is_common_era => {
                replaced.preimage(args, value, info)
            }
            _ => Ok(PreimageResult::None),
        }
    }
}
