//! Reads a text literal as PostgreSQL does where bytes are expected.
//!
//! DataFusion would use the bytes of the text. PostgreSQL reads `\x` and hex digits, or else the
//! escape format: `\\` is a backslash, and a backslash with three octal digits is one byte.
//!
//! The rule is applied to statements and not to views, whose stored state depends on their plans.
//! [`crate::original::literals`] reads plain hex digits for both.

pub(crate) mod operands;

use std::sync::Arc;

use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, ListArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Cast, Expr, LogicalPlan, lit};

/// A function that reads the bytes for which a text stands.
pub(crate) type Reader = fn(&str) -> Result<Vec<u8>, SqlError>;

/// Replaces the text literals that a plan casts to bytes. Its types must have been coerced.
pub fn read_literals(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.rewrite_all_up(|node| {
        let has_names = !matches!(node, LogicalPlan::Values(_));
        let names = has_names.then(|| NamePreserver::new(&node));
        node.rewrite_expressions(|expr| {
            // Finding a name is costly, and few expressions have such a cast.
            if matches!(expr, Expr::GroupingSet(_))
                || !expr.exists(|part| Ok(needs_reading(part)))?
            {
                return Ok(Transformed::no(expr));
            }
            let name = names.as_ref().map(|names| names.save(&expr));
            let read = Transformed::yes(read_casts(expr)?);
            Ok(match name {
                Some(name) => read.update_data(|expr| name.restore(expr)),
                None => read,
            })
        })
    });
    Ok(rewritten?.data)
}

/// Refuses the plan of a new view if a statement would read one of its literals differently.
pub fn check_view(plan: &LogicalPlan) -> Result<(), SqlError> {
    let has_backslash =
        |part: &Expr| Ok(part.as_literal().is_some_and(|value| value.to_string().contains('\\')));
    let mut is_misread = false;
    plan.visit_all(|node| {
        node.visit_expressions(|expr| {
            is_misread |=
                expr.exists(|part| Ok(needs_reading(part) && part.exists(has_backslash)?))?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    if is_misread {
        return Err(SqlError::unsupported(
            "a view takes this BYTEA literal only as hex digits with a cast, as in \
             '\\x6101'::BYTEA; in an array, write each item so",
        ));
    }
    Ok(())
}

/// Replaces the text literals that an expression casts to bytes.
pub fn read_casts(expr: Expr) -> Result<Expr> {
    let read = expr.transform_up(|mut part| {
        if needs_reading(&part)
            && let Expr::Cast(cast) = &mut part
        {
            read_operand(&mut cast.expr)?;
        }
        Ok(Transformed::yes(part))
    });
    Ok(read?.data)
}

/// Returns true for a cast to bytes, or to an array of them, whose operand may have a backslash.
fn needs_reading(expr: &Expr) -> bool {
    let Expr::Cast(Cast { expr: operand, field }) = expr else { return false };
    if !holds(field.data_type(), DataType::is_binary) {
        return false;
    }
    match operand.as_ref() {
        Expr::Literal(list @ ScalarValue::List(_), _) => {
            holds(&list.data_type(), DataType::is_string)
        }
        Expr::Literal(value, _) => {
            value.try_as_str().flatten().is_some_and(|text| text.contains('\\'))
        }
        Expr::ScalarFunction(call) => {
            call.name() == "make_array" && call.args.iter().all(|item| literal(item).is_some())
        }
        _ => false,
    }
}

/// Returns the text or null that an item of `ARRAY[…]` is, apart from the cast of a coercion.
fn literal(item: &Expr) -> Option<Option<&str>> {
    match item {
        Expr::Literal(ScalarValue::Null, _) => Some(None),
        Expr::Literal(value, _) => value.try_as_str(),
        Expr::Cast(cast) if cast.field.data_type().is_string() => literal(&cast.expr),
        _ => None,
    }
}

fn read_operand(operand: &mut Expr) -> Result<()> {
    match operand {
        Expr::Literal(value, _) => {
            *value = ScalarValue::try_from_array(&read_all(&value.to_array()?, parse)?, 0)?;
        }
        Expr::ScalarFunction(array) => {
            for item in &mut array.args {
                let bytes = literal(item).flatten().map(parse).transpose()?;
                *item = lit(ScalarValue::Binary(bytes));
            }
        }
        _ => {}
    }
    Ok(())
}

/// Applies a test to a type, or to the innermost items of a list.
pub fn holds(data_type: &DataType, test: fn(&DataType) -> bool) -> bool {
    match data_type {
        DataType::List(item) => holds(item.data_type(), test),
        other => test(other),
    }
}

/// Converts texts, or lists of them, to bytes.
pub fn read_all(values: &ArrayRef, read: Reader) -> Result<ArrayRef, SqlError> {
    if let Some(lists) = values.as_list_opt::<i32>() {
        let items = read_all(lists.values(), read)?;
        let field = Arc::new(Field::new_list_field(items.data_type().clone(), true));
        let offsets = lists.offsets().clone();
        return Ok(Arc::new(ListArray::try_new(field, offsets, items, lists.nulls().cloned())?));
    }
    let texts = cast(values, &DataType::Utf8)?;
    let bytes = texts.as_string::<i32>().iter().map(|text| text.map(read).transpose());
    Ok(Arc::new(bytes.collect::<Result<BinaryArray, SqlError>>()?))
}

/// Reads `\x` and pairs of hex digits. White space may stand between the pairs.
pub fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for word in text.strip_prefix("\\x")?.split_ascii_whitespace() {
        for pair in word.as_bytes().chunks(2) {
            let &[high, low] = pair else { return None };
            bytes.push(digit(high, 16)? << 4 | digit(low, 16)?);
        }
    }
    Some(bytes)
}

/// Reads text in the hex format or in the escape format.
pub fn parse(text: &str) -> Result<Vec<u8>, SqlError> {
    let bytes = if text.starts_with("\\x") { parse_hex(text) } else { parse_escapes(text) };
    bytes.ok_or_else(|| {
        let reason = "invalid input syntax for type bytea: write \\x and pairs of hex digits, or \
                      double each backslash";
        SqlError::invalid(reason).with_state(SqlState::InvalidText)
    })
}

fn parse_escapes(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    loop {
        rest = match rest {
            [] => return Some(bytes),
            [b'\\', b'\\', after @ ..] => {
                bytes.push(b'\\');
                after
            }
            [b'\\', high, middle, low, after @ ..] => {
                // A byte has only two bits for the first octal digit.
                bytes.push(digit(*high, 4)? << 6 | digit(*middle, 8)? << 3 | digit(*low, 8)?);
                after
            }
            [b'\\', ..] => return None,
            [byte, after @ ..] => {
                bytes.push(*byte);
                after
            }
        };
    }
}

fn digit(byte: u8, radix: u32) -> Option<u8> {
    u8::try_from(char::from(byte).to_digit(radix)?).ok()
}
