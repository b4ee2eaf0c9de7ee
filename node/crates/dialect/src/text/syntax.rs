//! Rewrites the syntax of text, arrays and JSON that DataFusion's planner would drop or reject.

use std::ops::ControlFlow;

use alluvium_functions::scalar::definition::Definition;
use alluvium_functions::text::json::build::EMBED;
use alluvium_functions::text::json::document::{AS_JSON, AS_JSONB, AS_JSONBS, AS_JSONS};
use alluvium_functions::text::{patterns, strings};
use alluvium_sql::error::SqlError;
use alluvium_sql::walk::Edit;
use datafusion::common::Result;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, CastKind, CharacterLength, DataType, Expr, Function, FunctionArg,
    FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, ObjectName, Statement,
    Subscript, Value,
};

use super::json::no_path_language;

/// Rewrites all expressions of a statement.
pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    let flow = statement.edit_exprs(|expr| {
        rewrite_one(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    });
    flow.break_value().map_or(Ok(()), |error| Err(error.into()))
}

fn rewrite_one(expr: &mut Expr) -> Result<(), SqlError> {
    match expr {
        Expr::Value(literal) => {
            if let Value::UnicodeStringLiteral(text) | Value::NationalStringLiteral(text) =
                &mut literal.value
            {
                literal.value = Value::SingleQuotedString(std::mem::take(text));
            }
        }
        Expr::TypedString(typed) if text_type(&typed.data_type).is_some() => {
            *expr = cast(Expr::Value(typed.value.clone()), typed.data_type.clone());
            return rewrite_one(expr);
        }
        Expr::Cast {
            data_type: DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)),
            ..
        } => {
            if matches!(**element, DataType::JSON | DataType::JSONB) {
                let function = if **element == DataType::JSON { AS_JSONS } else { AS_JSONBS };
                **element = DataType::Text;
                *expr = call(function.name(), vec![take(expr)]);
            } else if let Some((function, Some(length))) = text_type(element) {
                if function.name() != strings::VARCHAR.name() {
                    let reason = format!("a cast to {element}[] is not supported; cast to TEXT[]");
                    return Err(SqlError::unsupported(reason));
                }
                **element = DataType::Text;
                *expr = call(strings::VARCHARS.name(), vec![take(expr), number(length)]);
            }
        }
        Expr::Cast { data_type, .. } => {
            if let Some((function, length)) = text_type(data_type) {
                *data_type = DataType::Text;
                let args = [take(expr)].into_iter().chain(length.map(number));
                *expr = call(function.name(), args.collect());
            } else if matches!(data_type, DataType::CharacterVarying(_) | DataType::CharVarying(_))
            {
                *data_type = DataType::Text;
            }
        }
        Expr::SimilarTo { pattern, escape_char, .. } => {
            let args = [take(pattern)].into_iter().chain(escape_char.take().map(Expr::Value));
            **pattern = call(patterns::SIMILAR.name(), args.collect());
        }
        // Unlike `substring`, `substr` takes no pattern.
        Expr::Substring { shorthand: true, expr: text, substring_from, substring_for, .. } => {
            let bounds = [substring_from.take(), substring_for.take()].into_iter().flatten();
            let bounds = bounds.map(|bound| match &*bound {
                Expr::Value(it) if !matches!(it.value, Value::Number(..)) => {
                    cast(*bound, DataType::BigInt(None))
                }
                _ => *bound,
            });
            *expr = call("substr", [take(text)].into_iter().chain(bounds).collect());
        }
        Expr::CompoundFieldAccess { access_chain, .. } => close_slices(access_chain),
        Expr::Function(function) => {
            let name = function.name.to_string().to_lowercase();
            if name.starts_with("jsonb_path_") {
                return Err(no_path_language(&name));
            }
            if name == "row_to_json" {
                function.name = ObjectName::from(vec![Ident::new("to_json")]);
            }
            if let Some(kind @ ("json" | "jsonb")) = name.strip_suffix("_agg") {
                aggregate_json(expr, &format!("to_{kind}"));
            }
        }
        _ => {}
    }
    Ok(())
}

/// Gives the slices `a[2:]` and `a[:2]` their missing bound.
fn close_slices(accesses: &mut [AccessExpr]) {
    for access in accesses {
        if let AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, .. }) = access {
            lower_bound.get_or_insert_with(|| number(1));
            upper_bound.get_or_insert_with(|| number(i32::MAX.unsigned_abs().into()));
        }
    }
}

/// Returns the function that converts text to a type, and the length that the type declares.
fn text_type(data_type: &DataType) -> Option<(Definition, Option<u64>)> {
    let declared = |length: &Option<CharacterLength>| match length {
        Some(CharacterLength::IntegerLength { length, .. }) => Some(*length),
        Some(CharacterLength::Max) | None => None,
    };
    match data_type {
        DataType::JSON => Some((AS_JSON, None)),
        DataType::JSONB => Some((AS_JSONB, None)),
        DataType::Varchar(length)
        | DataType::CharacterVarying(length)
        | DataType::CharVarying(length) => Some((strings::VARCHAR, Some(declared(length)?))),
        DataType::Char(length) | DataType::Character(length) => {
            Some((strings::CHAR, Some(declared(length).unwrap_or(1))))
        }
        DataType::Custom(name, _) if name.to_string().eq_ignore_ascii_case("bpchar") => {
            Some((strings::CHAR, Some(u32::MAX.into())))
        }
        _ => None,
    }
}

/// Rewrites `json_agg(x)` to an `array_agg` of JSON values, which is then converted as a whole.
fn aggregate_json(expr: &mut Expr, convert: &str) {
    if let Expr::Function(function) = expr
        && let FunctionArguments::List(list) = &mut function.args
        && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(value))] = list.args.as_mut_slice()
    {
        // With `DISTINCT`, the value must stay the sort key.
        if list.duplicate_treatment.is_none() || list.clauses.is_empty() {
            *value = call(EMBED.name(), vec![call(convert, vec![take(value)])]);
        }
        function.name = ObjectName::from(vec![Ident::new("array_agg")]);
        *expr = call(convert, vec![take(expr)]);
    }
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

fn number(value: u64) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}

fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, array: false, format: None }
}

fn call(name: &str, args: Vec<Expr>) -> Expr {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)));
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::new(name)]),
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
