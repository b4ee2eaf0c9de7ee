//! Support for `LIKE … ESCAPE 'c'` with any character. DataFusion supports only the backslash.
//!
//! The pattern can be any expression, so it is wrapped in `replace` calls that convert it at run
//! time. A doubled escape character becomes a literal one, a single one becomes a backslash, and
//! backslashes, which are literal in the original pattern, are doubled.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
    ObjectName, Value, ValueWithSpan, VisitorMut,
};

use crate::walk::Edit;

/// A temporary stand-in for a doubled escape character. Unicode reserves this noncharacter for
/// internal use, so it does not occur in text.
const DOUBLED: &str = "\u{fdd0}";

/// Rewrites all patterns in a statement to use the backslash as their escape character.
pub(crate) fn spell_escapes(statement: &mut Parsed) {
    match statement {
        Parsed::Statement(statement) => {
            let _: ControlFlow<()> = statement.edit(&mut Escapes);
        }
        Parsed::Explain(explain) => spell_escapes(&mut explain.statement),
        Parsed::CreateExternalTable(_) | Parsed::CopyTo(_) | Parsed::Reset(_) => {}
    }
}

struct Escapes;

impl VisitorMut for Escapes {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } =
            expr
            && let Some(ValueWithSpan { value: Value::SingleQuotedString(escape), .. }) =
                escape_char
            && escape != "\\"
            && escape.chars().count() <= 1
        {
            **pattern = with_backslashes(pattern, escape);
            *escape_char = None;
        }
        ControlFlow::Continue(())
    }
}

fn with_backslashes(pattern: &Expr, escape: &str) -> Expr {
    let backslashes = |pattern| replace(pattern, "\\", "\\\\");
    if escape.is_empty() {
        return backslashes(pattern.clone());
    }
    let hidden = replace(pattern.clone(), &escape.repeat(2), DOUBLED);
    let escaped = replace(backslashes(hidden), escape, "\\");
    // If the escape character is a wildcard, its literal form must be escaped.
    let itself = if matches!(escape, "%" | "_") { format!("\\{escape}") } else { escape.into() };
    replace(escaped, DOUBLED, &itself)
}

fn replace(text: Expr, from: &str, to: &str) -> Expr {
    let literal = |text: &str| Expr::Value(Value::SingleQuotedString(text.into()).into());
    let args = [text, literal(from), literal(to)];
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)));
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::new("replace")]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: args.collect(),
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}
