//! Parses and prints the expressions that are kept as text: defaults, checks and function bodies.

use std::ops::ControlFlow;

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::ast::{Expr, UnaryOperator, Value};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::{NESTING_MAX, between, spanned_tokens};
use crate::error::SqlError;
use crate::limits::tokens::check_chains;
use crate::limits::{parsing, syntax};
use crate::walk::Edit;

/// Parses an expression with the syntax and the limits that it has in a statement.
pub fn parse(text: &str) -> Result<Expr, SqlError> {
    let tokens = between::mark_symmetric(spanned_tokens(text)?);
    check_chains(&tokens)?;
    let expr = parsing::metered(Sql, tokens.len(), |dialect| {
        let mut parser = Parser::new(dialect)
            .with_recursion_limit(NESTING_MAX)
            .with_tokens_with_locations(tokens);
        let expr = parser.parse_expr()?;
        parser.expect_token(&Token::EOF)?;
        Ok(expr)
    })?;
    syntax::check(&expr)?;
    Ok(expr)
}

/// Returns a text that is parsed as the same expression.
#[must_use]
pub fn print(mut expr: Expr) -> String {
    prepare_for_print(&mut expr);
    expr.to_string()
}

/// Replaces what sqlparser would print with another meaning. The tree can then only be printed.
pub fn prepare_for_print(tree: &mut impl Edit) {
    let _: ControlFlow<()> = tree.edit_exprs(|expr| {
        match expr {
            Expr::Value(literal) => escape(&mut literal.value),
            Expr::TypedString(typed) => escape(&mut typed.value.value),
            // Two minus signs would begin a comment.
            Expr::UnaryOp { op, expr: operand }
                if *op != UnaryOperator::Not && matches!(**operand, Expr::UnaryOp { .. }) =>
            {
                **operand = Expr::Nested(operand.clone());
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
}

/// sqlparser takes a quote after a quote or a backslash for one that is escaped already. It prints
/// a placeholder as it is.
fn escape(value: &mut Value) {
    if let Value::SingleQuotedString(text) | Value::NationalStringLiteral(text) = value {
        *value = Value::Placeholder(format!("'{}'", text.replace('\'', "''")));
    }
}
