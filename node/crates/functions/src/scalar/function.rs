//! Presents a definition to DataFusion.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{Array, new_empty_array};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, internal_err, plan_datafusion_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::preimage::PreimageResult;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::call::Call;
use super::definition::{Body, Definition, Shown};
use super::overload::{Overload, choose, mismatch};

/// Gives a call its own name, once the columns of its plan are named. Returns true if it changed.
///
/// DataFusion names the keys of a join as it does columns, so a hidden call would collide with its
/// argument there.
pub fn resolve(call: &mut ScalarFunction) -> bool {
    let Some(function) = call.func.inner().downcast_ref::<Function>() else { return false };
    // The name of an overloaded call depends on its arguments: see `Function::resolved_name`.
    if function.stage == Stage::Resolved || function.is_overloaded() {
        return false;
    }
    call.func = function.definition.function(Stage::Resolved);
    true
}

/// Whether a call has its name from SQL, or the one for resolved plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The call is as the planner made it.
    Planned,
    /// The call has been resolved.
    Resolved,
}

/// A [`Definition`] as DataFusion calls it.
#[derive(Debug)]
pub struct Function {
    definition: Definition,
    stage: Stage,
    name: &'static str,
    aliases: Vec<String>,
    /// The function for the calls that fit no overload.
    replaced: Option<Arc<ScalarUDF>>,
    signature: Signature,
}

impl Function {
    /// Returns the function as it appears in a plan at this stage.
    pub(super) fn udf(
        definition: Definition,
        stage: Stage,
        replaced: Option<Arc<ScalarUDF>>,
    ) -> Arc<ScalarUDF> {
        let name = definition.name_at(stage);
        let aliases = match stage {
            Stage::Planned => definition.aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            Stage::Resolved => Vec::new(),
        };
        let signature = Signature::user_defined(Volatility::Immutable);
        let function = Function { definition, stage, name, aliases, replaced, signature };
        Arc::new(ScalarUDF::new_from_impl(function))
    }

    /// Returns true if the code depends on the types of the arguments.
    pub fn is_overloaded(&self) -> bool {
        matches!(self.definition.body, Body::Overloads(_))
    }

    /// Returns true if a call with these types needs the session's zone as one more argument.
    pub fn lacks_zone(&self, types: &[DataType]) -> bool {
        self.overload(types).is_some_and(|overload| overload.lacks_zone(types.len()))
    }

    /// Returns the name under which an overloaded call must appear in a resolved plan.
    pub fn resolved_name(&self, args: &[Expr], types: &[DataType]) -> &'static str {
        match &self.definition.revision {
            Some(revision) if (revision.applies)(args, types) => revision.name,
            _ => self.name,
        }
    }

    /// Fails if a constant unit, pattern or zone is invalid, by calling the function on no rows.
    pub fn check_constants(&self, args: &[Expr], types: &[DataType]) -> Result<()> {
        let Some(overload) = self.overload(types) else { return Ok(()) };
        let values = args.iter().zip(types).map(|(arg, data_type)| match arg {
            Expr::Literal(value, _) => ColumnarValue::Scalar(value.clone()),
            _ => ColumnarValue::Array(new_empty_array(data_type)),
        });
        (overload.compute)(&Call::new(self.name, &overload.cast(values.collect())?, 0)?)?;
        Ok(())
    }

    fn overload(&self, types: &[DataType]) -> Option<&'static Overload> {
        let Body::Overloads(overloads) = self.definition.body else { return None };
        choose(overloads, types)
    }

    /// Returns the replaced function and its coerced arguments, if it takes these.
    fn replaced_for(&self, types: &[DataType]) -> Option<(&ScalarUDF, Vec<FieldRef>)> {
        let replaced = self.replaced.as_deref()?;
        let fields = types.iter().map(|it| Arc::new(Field::new("", it.clone(), true)));
        Some((replaced, fields_with_udf(&fields.collect::<Vec<_>>(), replaced).ok()?))
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Function) -> bool {
        self.name == other.name
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let mut names = args.iter().map(|arg| arg.schema_name().to_string());
        let name = match self.definition.shown {
            Shown::FirstArgument if self.stage == Stage::Planned => {
                return Ok(names.next().unwrap_or_default());
            }
            Shown::Infix(operator) => {
                return Ok(names.collect::<Vec<_>>().join(&format!(" {operator} ")));
            }
            Shown::Call | Shown::FirstArgument => self.definition.sql_name(),
            Shown::CallOf(name) => name,
        };
        Ok(format!("{name}({})", names.collect::<Vec<_>>().join(",")))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        if let Body::Kernel { parameters, .. } = self.definition.body {
            return parameters.coerce(types).ok_or_else(|| plan_datafusion_err!("wrong arguments"));
        }
        if let Some(overload) = self.overload(types) {
            return Ok(overload.coerce(types));
        }
        // Unfit types stay as they are. DataFusion would bury the list of overloads in its words.
        Ok(match self.replaced_for(types) {
            Some((_, fields)) => fields.iter().map(|field| field.data_type().clone()).collect(),
            None => types.to_vec(),
        })
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("{} is typed by return_field_from_args", self.name())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let overloads = match self.definition.body {
            Body::Kernel { kernel, .. } => {
                return Ok(Arc::new(kernel.field(self.name, args.arg_fields)));
            }
            Body::Overloads(overloads) => overloads,
        };
        let types: Vec<_> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        if let Some(overload) = choose(overloads, &types) {
            return Ok(Arc::new(overload.field(self.name, &args)?));
        }
        match self.replaced_for(&types) {
            Some((replaced, _)) => replaced.return_field_from_args(args),
            None => Err(mismatch(self.definition.sql_name(), overloads, &types).into()),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let name = self.definition.sql_name();
        let rows = args.args.iter().find_map(|arg| match arg {
            ColumnarValue::Array(array) => Some(array.len()),
            ColumnarValue::Scalar(_) => None,
        });
        // A call with only constants is computed once.
        let row_count = rows.unwrap_or(1);
        let result = match self.definition.body {
            Body::Kernel { kernel, nulls, .. } => {
                Call::new(name, &args.args, row_count)?.evaluate(kernel, nulls)?
            }
            Body::Overloads(overloads) => {
                let types: Vec<_> = args.args.iter().map(ColumnarValue::data_type).collect();
                let Some(overload) = choose(overloads, &types) else {
                    return match &self.replaced {
                        Some(replaced) => replaced.invoke_with_args(args),
                        None => Err(mismatch(name, overloads, &types).into()),
                    };
                };
                let call = Call::new(name, &overload.cast(args.args)?, row_count)?;
                overload.evaluate(&call, args.return_field.data_type())?
            }
        };
        Ok(match rows {
            Some(_) => ColumnarValue::Array(result),
            None => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
        })
    }

    fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties> {
        let Some(ordered) = self.definition.ordered_by else {
            return Ok(SortProperties::Unordered);
        };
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
