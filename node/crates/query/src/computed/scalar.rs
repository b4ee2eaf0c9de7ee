//! Evaluates the common expressions of checks and generated columns on one row of plain values.
//!
//! A [`Scalar`] is built from an expression that the planner has resolved, so it repeats no rule
//! about names, types or literals.
//!
//! Invariant: it gives the result that Arrow's kernels would, or none. It reports no errors, and
//! leaves each overflow, rounding and unusual float to those kernels.

use std::cmp::Ordering;

use alluvium_formats::value::{Value, is_plain};
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::logical_expr::expr::{InList, ScalarFunction};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator};

/// The deepest expression, which bounds the recursion.
const DEPTH_MAX: usize = 32;

/// An expression over the columns of one row.
#[derive(Clone, Debug)]
pub(super) enum Scalar {
    Column(usize),
    Constant(Value),
    Unary(Unary, Box<Scalar>),
    Binary(Binary, Box<[Scalar; 2]>),
    /// `IN` with a list of constants, none of which is null.
    In(Box<Scalar>, Vec<Value>),
}

#[derive(Clone, Debug)]
pub(super) enum Unary {
    Not,
    IsNull,
    /// A cast of an integer or a decimal to such a type.
    Cast(DataType),
    Length,
    Lower,
}

#[derive(Clone, Debug)]
pub(super) enum Binary {
    And,
    Or,
    Compare(fn(Ordering) -> bool),
    /// An operation on integers and decimals, with the type of its result.
    Arithmetic(Operation, DataType),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

/// The number `units / 10^scale`.
#[derive(Clone, Copy)]
struct Exact {
    units: i128,
    scale: u32,
}

impl Scalar {
    /// Translates a resolved and simplified expression, unless a part has no translation.
    pub fn of(expr: &Expr, input: &DFSchema) -> Option<Scalar> {
        Translator { input, depth: 0 }.scalar(expr)
    }

    /// Returns the result, or `None` if Arrow must compute it. `row` gives the value of a column.
    pub fn evaluate(&self, row: &dyn Fn(usize) -> Option<Value>) -> Option<Value> {
        match self {
            Scalar::Column(column) => row(*column),
            Scalar::Constant(value) => Some(value.clone()),
            Scalar::Unary(operator, operand) => operator.apply(operand.evaluate(row)?),
            Scalar::Binary(operator, operands) => {
                operator.apply(&operands[0].evaluate(row)?, &operands[1].evaluate(row)?)
            }
            Scalar::In(operand, list) => {
                let value = operand.evaluate(row)?;
                if value == Value::Null {
                    return Some(Value::Null);
                }
                let mut is_listed = false;
                for item in list {
                    is_listed |= compare(&value, item)?.is_eq();
                }
                Some(Value::Boolean(is_listed))
            }
        }
    }

    fn negated(self) -> Scalar {
        Scalar::Unary(Unary::Not, Box::new(self))
    }
}

#[derive(Clone, Copy)]
struct Translator<'a> {
    input: &'a DFSchema,
    depth: usize,
}

impl Translator<'_> {
    fn scalar(mut self, expr: &Expr) -> Option<Scalar> {
        self.depth += 1;
        if DEPTH_MAX < self.depth || !is_plain(&self.type_of(expr)?) {
            return None;
        }
        match expr {
            Expr::Column(column) => self.input.index_of_column(column).ok().map(Scalar::Column),
            Expr::Literal(..) => constant(expr).map(Scalar::Constant),
            Expr::Alias(alias) => self.scalar(&alias.expr),
            Expr::Not(operand) => self.unary(Unary::Not, operand),
            Expr::IsNull(operand) => self.unary(Unary::IsNull, operand),
            Expr::IsNotNull(operand) => self.unary(Unary::IsNull, operand).map(Scalar::negated),
            Expr::Cast(cast) => self.cast(cast),
            Expr::BinaryExpr(binary) => self.operator(binary),
            Expr::InList(list) => self.in_list(list),
            Expr::ScalarFunction(call) => self.call(call, self.type_of(expr)?),
            _ => None,
        }
    }

    fn type_of(self, expr: &Expr) -> Option<DataType> {
        expr.get_type(self.input).ok()
    }

    fn unary(self, operator: Unary, operand: &Expr) -> Option<Scalar> {
        Some(Scalar::Unary(operator, Box::new(self.scalar(operand)?)))
    }

    fn binary(self, operator: Binary, left: &Expr, right: &Expr) -> Option<Scalar> {
        Some(Scalar::Binary(operator, Box::new([self.scalar(left)?, self.scalar(right)?])))
    }

    fn cast(self, Cast { expr, field }: &Cast) -> Option<Scalar> {
        let from = self.type_of(expr)?;
        let to = field.data_type();
        if from.is_string() && to.is_string() {
            return self.scalar(expr);
        }
        (is_exact(&from) && is_exact(to)).then(|| self.unary(Unary::Cast(to.clone()), expr))?
    }

    fn operator(self, BinaryExpr { left, op, right }: &BinaryExpr) -> Option<Scalar> {
        let operator = match op {
            Operator::And => Binary::And,
            Operator::Or => Binary::Or,
            Operator::Eq => Binary::Compare(Ordering::is_eq),
            Operator::NotEq => Binary::Compare(Ordering::is_ne),
            Operator::Lt => Binary::Compare(Ordering::is_lt),
            Operator::LtEq => Binary::Compare(Ordering::is_le),
            Operator::Gt => Binary::Compare(Ordering::is_gt),
            Operator::GtEq => Binary::Compare(Ordering::is_ge),
            _ => return None,
        };
        self.binary(operator, left, right)
    }

    fn in_list(self, InList { expr, list, negated }: &InList) -> Option<Scalar> {
        let items = list.iter().map(|item| constant(item).filter(|value| *value != Value::Null));
        let is_listed = Scalar::In(Box::new(self.scalar(expr)?), items.collect::<Option<_>>()?);
        Some(if *negated { is_listed.negated() } else { is_listed })
    }

    fn call(self, call: &ScalarFunction, result: DataType) -> Option<Scalar> {
        match (call.name(), call.args.as_slice()) {
            ("character_length", [text]) if result == DataType::Int32 => {
                self.unary(Unary::Length, text)
            }
            ("lower", [text]) => self.unary(Unary::Lower, text),
            // The dialect turns each operator on numbers into this call.
            ("arithmetic", [left, symbol, right]) if is_exact(&result) => {
                let operation = match symbol.as_literal()?.try_as_str()?? {
                    "+" => Operation::Add,
                    "-" => Operation::Subtract,
                    "*" => Operation::Multiply,
                    "/" if result.is_integer() => Operation::Divide,
                    "%" if result.is_integer() => Operation::Remainder,
                    _ => return None,
                };
                self.binary(Binary::Arithmetic(operation, result), left, right)
            }
            _ => None,
        }
    }
}

fn constant(expr: &Expr) -> Option<Value> {
    let array = expr.as_literal()?.to_array().ok()?;
    is_plain(array.data_type()).then(|| Value::at(&array, 0))
}

fn is_exact(data_type: &DataType) -> bool {
    use DataType::{Decimal128, Int16, Int32, Int64};
    matches!(data_type, Int16 | Int32 | Int64 | Decimal128(..))
}

impl Unary {
    fn apply(&self, value: Value) -> Option<Value> {
        match (self, value) {
            (Unary::IsNull, value) => Some(Value::Boolean(value == Value::Null)),
            (_, Value::Null) => Some(Value::Null),
            (Unary::Not, Value::Boolean(flag)) => Some(Value::Boolean(!flag)),
            (Unary::Cast(to), number) => Exact::of(&number)?.to_value(to),
            (Unary::Length, Value::Text(text)) => {
                text.chars().count().try_into().ok().map(Value::Integer)
            }
            (Unary::Lower, Value::Text(text)) => {
                text.is_ascii().then(|| Value::Text(text.to_ascii_lowercase()))
            }
            (Unary::Not | Unary::Length | Unary::Lower, _) => None,
        }
    }
}

impl Binary {
    fn apply(&self, left: &Value, right: &Value) -> Option<Value> {
        let has = |wanted: Value| *left == wanted || *right == wanted;
        Some(match self {
            // One operand can decide a connective, even if the other is null.
            Binary::And if has(Value::Boolean(false)) => Value::Boolean(false),
            Binary::Or if has(Value::Boolean(true)) => Value::Boolean(true),
            _ if has(Value::Null) => Value::Null,
            Binary::And => Value::Boolean(true),
            Binary::Or => Value::Boolean(false),
            Binary::Compare(accepts) => Value::Boolean(accepts(compare(left, right)?)),
            Binary::Arithmetic(operation, result) => {
                operation.apply(Exact::of(left)?, Exact::of(right)?)?.to_value(result)?
            }
        })
    }
}

/// Compares two values of one type. Arrow orders NaNs and zeros by their sign, so it keeps those.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    let floats = |left: f64, right: f64| {
        left.partial_cmp(&right).filter(|order| order.is_ne() || left.to_bits() == right.to_bits())
    };
    match (left, right) {
        (Value::Real(left), Value::Real(right)) => floats((*left).into(), (*right).into()),
        (Value::Double(left), Value::Double(right)) => floats(*left, *right),
        (Value::Numeric(.., one), Value::Numeric(.., other)) if one != other => None,
        (Value::Interval(_) | Value::List(_) | Value::Struct(_) | Value::Other(_), _) => None,
        _ => (std::mem::discriminant(left) == std::mem::discriminant(right))
            .then(|| left.compare(right, SortOptions::default())),
    }
}

impl Operation {
    fn apply(self, left: Exact, right: Exact) -> Option<Exact> {
        let scale = left.scale.max(right.scale);
        let aligned = |operation: fn(i128, i128) -> Option<i128>| {
            Some(Exact { units: operation(left.units_at(scale)?, right.units_at(scale)?)?, scale })
        };
        match self {
            Operation::Add => aligned(i128::checked_add),
            Operation::Subtract => aligned(i128::checked_sub),
            Operation::Multiply => Some(Exact {
                units: left.units.checked_mul(right.units)?,
                scale: left.scale + right.scale,
            }),
            // Only integers are divided.
            Operation::Divide => aligned(i128::checked_div),
            Operation::Remainder => aligned(i128::checked_rem),
        }
    }
}

impl Exact {
    fn of(value: &Value) -> Option<Exact> {
        let integer = |number: i64| Some(Exact { units: number.into(), scale: 0 });
        match *value {
            Value::SmallInt(number) => integer(number.into()),
            Value::Integer(number) => integer(number.into()),
            Value::BigInt(number) => integer(number),
            Value::Numeric(units, _, scale) => Some(Exact { units, scale: scale.try_into().ok()? }),
            _ => None,
        }
    }

    /// Returns the units at a scale that is no smaller.
    fn units_at(self, scale: u32) -> Option<i128> {
        self.units.checked_mul(10_i128.checked_pow(scale.checked_sub(self.scale)?)?)
    }

    /// Returns the number in a type, unless it does not fit or may need rounding.
    fn to_value(self, data_type: &DataType) -> Option<Value> {
        match *data_type {
            DataType::Int16 => self.units_at(0)?.try_into().ok().map(Value::SmallInt),
            DataType::Int32 => self.units_at(0)?.try_into().ok().map(Value::Integer),
            DataType::Int64 => self.units_at(0)?.try_into().ok().map(Value::BigInt),
            DataType::Decimal128(precision, scale) => {
                let units = self.units_at(scale.try_into().ok()?)?;
                (units.unsigned_abs() < 10_u128.pow(precision.into()))
                    .then_some(Value::Numeric(units, precision, scale))
            }
            _ => None,
        }
    }
}
