//! Binding of the parameters `$1`, `$2`, … of a condition that stands outside a statement.
//!
//! A value replaces its placeholder in the syntax tree, so it is never parsed as SQL.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, UnaryOperator, Value, ValueWithSpan, VisitorMut};

use crate::error::SqlError;
use crate::walk::Edit;

/// The maximum size of the values in a condition. Each use of a parameter counts.
const BOUND_BYTES_MAX: usize = 1 << 20;

/// The value of a parameter, which gets its type as a constant in its place would.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Literal {
    /// `NULL`.
    Null,
    /// `TRUE` or `FALSE`.
    Boolean(bool),
    /// A decimal number, which may have a minus sign.
    Number(String),
    /// A string.
    Text(String),
}

struct Binder<'a> {
    values: &'a [Literal],
    /// The highest number of a parameter so far.
    highest: usize,
    byte_count: usize,
}

/// Replaces the placeholders of an expression with their values.
///
/// # Errors
/// Fails if a value is missing or left over, or the values are too large.
pub fn bind(expression: &mut Expr, values: &[Literal]) -> Result<(), SqlError> {
    let mut binder = Binder { values, highest: 0, byte_count: 0 };
    if let ControlFlow::Break(error) = expression.edit(&mut binder) {
        return Err(error);
    }
    if binder.highest < values.len() {
        return Err(SqlError::invalid(format!(
            "a value was given for ${}, which the condition does not use",
            values.len()
        )));
    }
    Ok(())
}

impl Binder<'_> {
    fn value_of(&mut self, placeholder: &str) -> Result<Expr, SqlError> {
        let number = placeholder.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok());
        let Some(number @ 1..) = number else {
            let reason = format!("\"{placeholder}\" is not a valid parameter: use $1, $2, …");
            return Err(SqlError::syntax(reason));
        };
        let Some(value) = self.values.get(number - 1) else {
            return Err(SqlError::invalid(format!("no value was given for ${number}")));
        };
        self.highest = self.highest.max(number);
        if let Literal::Number(text) | Literal::Text(text) = value {
            self.byte_count += text.len();
        }
        if BOUND_BYTES_MAX < self.byte_count {
            return Err(SqlError::invalid(format!(
                "the parameters of the condition exceed the limit of {BOUND_BYTES_MAX} bytes"
            )));
        }
        Ok(value.expression())
    }
}

impl VisitorMut for Binder<'_> {
    type Break = SqlError;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        if let Expr::Value(ValueWithSpan { value: Value::Placeholder(placeholder), .. }) = expr {
            match self.value_of(placeholder) {
                Ok(value) => *expr = value,
                Err(error) => return ControlFlow::Break(error),
            }
        }
        ControlFlow::Continue(())
    }
}

impl Literal {
    /// Returns the tree that the parser gives for this constant.
    fn expression(&self) -> Expr {
        let unsigned = |digits: &str| Expr::value(Value::Number(digits.to_owned(), false));
        match self {
            Literal::Null => Expr::value(Value::Null),
            Literal::Boolean(value) => Expr::value(Value::Boolean(*value)),
            Literal::Number(text) => match text.strip_prefix('-') {
                Some(digits) => {
                    Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(unsigned(digits)) }
                }
                None => unsigned(text),
            },
            Literal::Text(text) => Expr::value(Value::SingleQuotedString(text.clone())),
        }
    }
}
