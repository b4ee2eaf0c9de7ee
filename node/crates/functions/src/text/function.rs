//! Scalar functions that are defined by the kinds of their parameters and one kernel.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use alluvium_sql::error::REPLACEMENT_PREFIX;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, internal_err, plan_datafusion_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::type_coercion::binary::comparison_coercion;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::batch::{Batch, Kernel, Nulls};
use crate::declaration::{Declaration, Usage};

/// The values that a parameter accepts. Each kind also accepts an untyped `NULL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    /// Text, or a simple value that is converted to text.
    Printable,
    Integer,
    TextOrInteger,
    Bytes,
    /// An array of text.
    Texts,
    /// An array. All arrays and elements of a call are converted to one element type.
    Array,
    Element,
    Any,
}

/// How a call appears in the name of a result column.
#[derive(Clone, Copy, Debug)]
enum Shown {
    Call,
    CallOf(&'static str),
    FirstArgument,
}

/// The definition of an immutable function.
/// A name that starts with [`REPLACEMENT_PREFIX`] replaces the function that has the rest of the
/// name. A [`resolve`]d call has the whole name, so the two are never mistaken for each other.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    declaration: Declaration,
    required: &'static [Kind],
    optional: &'static [Kind],
    repeated: Option<Kind>,
    nulls: Nulls,
    shown: Shown,
    kernel: Kernel,
}

impl Definition {
    /// Defines a function that returns null if any argument is null.
    pub(super) const fn new(
        declaration: Declaration,
        required: &'static [Kind],
        kernel: Kernel,
    ) -> Self {
        Definition {
            declaration,
            required,
            optional: &[],
            repeated: None,
            nulls: Nulls::Propagated,
            shown: Shown::Call,
            kernel,
        }
    }

    /// Adds parameters that a call may omit from the end.
    pub(super) const fn optional(self, optional: &'static [Kind]) -> Self {
        Definition { optional, ..self }
    }

    /// Accepts any number of further arguments.
    pub(super) const fn repeated(self, kind: Kind) -> Self {
        Definition { repeated: Some(kind), ..self }
    }

    /// Passes null arguments to the kernel.
    pub(super) const fn with_nulls(self) -> Self {
        Definition { nulls: Nulls::Passed, ..self }
    }

    /// Names result columns after another function.
    pub(super) const fn shown_as(self, name: &'static str) -> Self {
        Definition { shown: Shown::CallOf(name), ..self }
    }

    /// Names result columns after the first argument, as a cast does.
    pub(super) const fn hidden(self) -> Self {
        Definition { shown: Shown::FirstArgument, ..self }
    }

    /// Returns the name under which the function is registered.
    pub fn name(&self) -> &'static str {
        self.declaration.name
    }

    /// Returns a declaration for each name under which the function is registered.
    pub(super) fn declarations(&self) -> Vec<Declaration> {
        let name = self.name().trim_start_matches(REPLACEMENT_PREFIX);
        let sql_name = match self.shown {
            Shown::CallOf(shown) => shown,
            Shown::Call | Shown::FirstArgument => name,
        };
        let usage = self.declaration.usage.map(|usage| Usage { sql_name, ..usage });
        let mut declarations = vec![Declaration { name, usage }];
        if name != self.name() {
            declarations.push(Declaration::internal(self.name()));
        }
        declarations
    }

    /// Returns the function for statements to call, and the one for resolved plans.
    pub fn functions(self) -> [Arc<ScalarUDF>; 2] {
        [self.function(Stage::Resolved), self.function(Stage::Planned)]
    }

    /// Returns the function as it appears in a plan at this stage.
    pub fn function(self, stage: Stage) -> Arc<ScalarUDF> {
        let signature = Signature::user_defined(Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(Function { definition: self, stage, signature }))
    }

    /// Returns a call of the function.
    pub fn call(self, args: Vec<Expr>) -> Expr {
        Expr::ScalarFunction(ScalarFunction::new_udf(self.function(Stage::Planned), args))
    }

    /// Makes `expr` the only argument of a call.
    pub fn wrap(self, expr: &mut Expr) {
        *expr = self.call(vec![std::mem::take(expr)]);
    }

    /// Returns the types to which the arguments are converted, or `None` if they do not fit.
    fn coerce(&self, types: &[DataType]) -> Option<Vec<DataType>> {
        let fixed = self.required.iter().chain(self.optional).copied();
        let kinds: Vec<Kind> =
            fixed.chain(self.repeated.into_iter().cycle()).take(types.len()).collect();
        if types.len() < self.required.len() || kinds.len() < types.len() {
            return None;
        }
        let given = || kinds.iter().zip(types.iter().map(decoded));
        let mut element = DataType::Null;
        for (kind, given) in given().filter(|(_, given)| !given.is_null()) {
            if *kind == Kind::Array {
                element = comparison_coercion(&element, element_of(given)?)?;
            } else if *kind == Kind::Element {
                element = comparison_coercion(&element, given)?;
            }
        }
        given().map(|(kind, given)| kind.coerce(given, &element)).collect()
    }
}

impl Kind {
    fn coerce(self, given: &DataType, element: &DataType) -> Option<DataType> {
        use Kind::{Any, Array, Bytes, Element, Integer, Printable, Text, TextOrInteger, Texts};
        let is_null = given.is_null();
        let is_texts = || element_of(given).is_some_and(|it| it.is_string() || it.is_null());
        Some(match self {
            Any => given.clone(),
            Text | Printable | TextOrInteger if given.is_string() => given.clone(),
            Text | TextOrInteger if is_null => DataType::Utf8,
            Printable if !given.is_nested() => DataType::Utf8,
            Integer | TextOrInteger if is_null || given.is_integer() => DataType::Int64,
            Bytes if is_null || given.is_binary() || given.is_string() => DataType::BinaryView,
            Texts if is_null || is_texts() => DataType::new_list(DataType::Utf8, true),
            Array => DataType::new_list(element.clone(), true),
            Element => element.clone(),
            Text | Printable | Integer | TextOrInteger | Bytes | Texts => return None,
        })
    }
}

fn decoded(data_type: &DataType) -> &DataType {
    if let DataType::Dictionary(_, values) = data_type { values } else { data_type }
}

/// Returns the type of the elements if the type is an array.
pub fn element_of(data_type: &DataType) -> Option<&DataType> {
    match data_type {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            Some(item.data_type())
        }
        _ => None,
    }
}

/// Gives a call its own name, once the columns of its plan are named. Returns true if it changed.
///
/// DataFusion names the keys of a join as it does columns, so a hidden call would collide with its
/// argument there.
pub fn resolve(call: &mut ScalarFunction) -> bool {
    let Some(&Function { definition, stage: Stage::Planned, .. }) =
        call.func.inner().downcast_ref()
    else {
        return false;
    };
    call.func = definition.function(Stage::Resolved);
    true
}

/// Whether a call has been through [`resolve`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The call is as the planner made it.
    Planned,
    /// The call has been resolved.
    Resolved,
}

#[derive(Debug)]
struct Function {
    definition: Definition,
    stage: Stage,
    signature: Signature,
}

impl PartialEq for Function {
    fn eq(&self, other: &Function) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

impl Function {
    fn sql_name(&self) -> &str {
        self.definition.name().trim_start_matches(REPLACEMENT_PREFIX)
    }
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        match self.stage {
            Stage::Planned => self.sql_name(),
            Stage::Resolved => self.definition.name(),
        }
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let mut names = args.iter().map(|arg| arg.schema_name().to_string());
        let name = match self.definition.shown {
            Shown::FirstArgument if self.stage == Stage::Planned => {
                return Ok(names.next().unwrap_or_default());
            }
            Shown::Call | Shown::FirstArgument => self.sql_name(),
            Shown::CallOf(name) => name,
        };
        Ok(format!("{name}({})", names.collect::<Vec<_>>().join(",")))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.definition.coerce(types).ok_or_else(|| plan_datafusion_err!("wrong arguments"))
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("{} is typed by return_field_from_args", self.name())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(self.definition.kernel.field(self.name(), args.arg_fields)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let batch = Batch::new(self.sql_name(), &args.args, args.number_rows)?;
        batch.evaluate(self.definition.kernel, self.definition.nulls)
    }
}
