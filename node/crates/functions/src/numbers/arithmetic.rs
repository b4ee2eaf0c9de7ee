//! The functions that replace the arithmetic operators on numbers.
//!
//! `a * b` becomes `arithmetic(a, '*', b)`. The function takes further pairs of an operator and an
//! operand, which it applies from left to right. That keeps long chains flat: the time that
//! DataFusion needs for nested calls grows with the cube of their depth.

use std::fmt::Write;
use std::sync::{Arc, LazyLock};

use alluvium_sql::tree::Tree;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue, plan_datafusion_err, plan_err};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::interval_arithmetic::Interval;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, Operator, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, binary_expr, lit,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::kernels::{self, Operand};
use super::types::{self, DIGITS_MAX, Digits};
use crate::declaration::Declaration;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] =
    &[Declaration::internal("arithmetic"), Declaration::internal("negate")];

/// The depth from which a chain grows by arguments. Nested calls can share subexpressions.
const NESTING_MAX: usize = 6;

static ARITHMETIC: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Arc::new(Arithmetic { signature: Signature::variadic_any(Volatility::Immutable) }.into())
});

static NEGATE: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Arc::new(Negate { signature: Signature::any(1, Volatility::Immutable) }.into())
});

/// Registers the functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    state.register_udf(Arc::clone(&ARITHMETIC))?;
    state.register_udf(Arc::clone(&NEGATE))?;
    state.register_expr_planner(Arc::new(LongProducts))
}

/// Replaces an operator on numbers with a call.
pub fn rewrite(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_arithmetic = |binary: &BinaryExpr| {
        let types = binary.left.get_type(schema).ok().zip(binary.right.get_type(schema).ok());
        types.is_some_and(|(left, right)| types::arithmetic(&left, binary.op, &right).is_some())
    };
    let is_checked = |data_type: DataType| data_type.is_signed_integer() || data_type.is_floating();
    Ok(match expr {
        Expr::BinaryExpr(binary)
            if binary.op.is_numerical_operators() && is_arithmetic(&binary) =>
        {
            Transformed::yes(call(*binary.left, binary.op, *binary.right))
        }
        Expr::Negative(number) if number.get_type(schema).is_ok_and(is_checked) => {
            Transformed::yes(NEGATE.call(vec![*number]))
        }
        other => Transformed::no(other),
    })
}

/// Returns `left op right` for two numbers.
pub fn call(left: Expr, op: Operator, right: Expr) -> Expr {
    let chain = std::iter::successors(arguments(&left), |args| arguments(args.first()?));
    let is_deep = NESTING_MAX <= chain.count();
    let mut args = match left {
        Expr::ScalarFunction(chain) if is_deep => chain.args,
        left => vec![left],
    };
    args.extend([lit(op.to_string()), right]);
    ARITHMETIC.call(args)
}

fn arguments(expr: &Expr) -> Option<&[Expr]> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.func.inner().is::<Arithmetic>().then_some(&call.args)
}

/// Turns the calls back into operators, for display.
pub fn as_written(expr: Expr) -> Expr {
    let operators = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) if call.func.inner().is::<Negate>() => {
            Some(Expr::Negative(Box::new(call.args.first()?.clone())))
        }
        _ => {
            let (first, steps) = arguments(expr)?.split_first()?;
            steps.as_chunks().0.iter().try_fold(first.clone(), |left, [symbol, right]| {
                Some(binary_expr(left, operator(symbol.as_literal()?)?, right.clone()))
            })
        }
    };
    let written = expr
        .transform_up(|expr| Ok(operators(&expr).map_or(Transformed::no(expr), Transformed::yes)));
    written.expect("the rewrite cannot fail").data
}

fn operator(symbol: &ScalarValue) -> Option<Operator> {
    Some(match symbol.try_as_str()?? {
        "+" => Operator::Plus,
        "-" => Operator::Minus,
        "*" => Operator::Multiply,
        "/" => Operator::Divide,
        "%" => Operator::Modulo,
        _ => return None,
    })
}

/// Returns the operator and the result type of one step of a chain.
fn step(
    left: &DataType,
    symbol: Option<&ScalarValue>,
    right: &DataType,
) -> Result<(Operator, DataType)> {
    let step =
        symbol.and_then(operator).and_then(|op| Some((op, types::arithmetic(left, op, right)?)));
    step.ok_or_else(|| plan_datafusion_err!("arithmetic takes numbers with operators between them"))
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Arithmetic {
    signature: Signature,
}

impl ScalarUDFImpl for Arithmetic {
    fn name(&self) -> &str {
        "arithmetic"
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let mut name = String::new();
        for (index, arg) in args.iter().enumerate() {
            match arg {
                Expr::Literal(symbol, _) if index % 2 == 1 => write!(name, " {symbol} ")?,
                operand => write!(name, "{}", operand.schema_name())?,
            }
        }
        Ok(name)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        plan_err!("the type of arithmetic depends on its operators")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let fields = args.arg_fields;
        if fields.len().is_multiple_of(2) {
            return plan_err!("arithmetic takes an odd number of arguments");
        }
        let mut result = fields[0].data_type().clone();
        for at in (1..fields.len()).step_by(2) {
            result = step(&result, args.scalar_arguments[at], fields[at + 1].data_type())?.1;
        }
        let is_nullable = fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(self.name(), result, is_nullable)))
    }

    fn is_strict(&self) -> bool {
        true
    }

    /// The default bounds have no type, which keeps `abs` of the result from being a sort key.
    fn evaluate_bounds(&self, inputs: &[&Interval]) -> Result<Interval> {
        let (steps, _) = inputs[1..].as_chunks();
        let result = steps.iter().try_fold(inputs[0].data_type(), |left, [symbol, right]| {
            Some(step(&left, Some(symbol.lower()), &right.data_type()).ok()?.1)
        });
        Interval::make_unbounded(&result.unwrap_or(DataType::Float64))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut left = Operand::new(&args.args[0])?;
        for [symbol, right] in args.args[1..].as_chunks().0 {
            let symbol = if let ColumnarValue::Scalar(it) = symbol { Some(it) } else { None };
            let right = Operand::new(right)?;
            let (op, result) = step(left.data_type(), symbol, right.data_type())?;
            left = kernels::compute(left, op, right, &result)?;
        }
        left.into_value()
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Negate {
    signature: Signature,
}

impl ScalarUDFImpl for Negate {
    fn name(&self) -> &str {
        "negate"
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|arg| format!("(- {})", arg.schema_name())).collect())
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&args.arg_fields[0]))
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn evaluate_bounds(&self, inputs: &[&Interval]) -> Result<Interval> {
        Interval::make_unbounded(&inputs[0].data_type())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Operand::new(&args.args[0])?.map(kernels::negate)?.into_value()
    }
}

/// Plans the products that DataFusion would reject for having more than 38 decimal places.
#[derive(Debug)]
struct LongProducts;

impl ExprPlanner for LongProducts {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let places = |side: &Expr| Some(Digits::of(&side.get_type(schema).ok()?)?.places);
        let is_long = expr.op == BinaryOperator::Multiply
            && places(&expr.right).is_some_and(|right| {
                0 < right && places(&expr.left).is_some_and(|left| DIGITS_MAX < left + right)
            });
        Ok(match is_long {
            true => PlannerResult::Planned(call(expr.left, Operator::Multiply, expr.right)),
            false => PlannerResult::Original(expr),
        })
    }
}
