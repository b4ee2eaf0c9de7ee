//! Plans the operators, comparisons and casts of JSON values.

use std::sync::Arc;

use alluvium_formats::columns::{JSONB_COLUMN, JSONB_KEY, TYPE_JSON, TYPE_KEY};
use alluvium_functions::scalar::definition::Definition;
use alluvium_functions::scalar::parameters::element_of;
use alluvium_functions::text::json::value::Json;
use alluvium_functions::text::json::{build, document, extract, order};
use alluvium_functions::text::output;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::tree::Tree;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DFSchema, ExprSchema, Result, ScalarValue};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, LogicalPlan, Union, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator;
use datafusion_functions_json::udfs::json_as_text_udf;

/// Returns true if the expression is JSON rather than plain text.
pub(crate) fn is_json(expr: &Expr, schema: &DFSchema) -> bool {
    let any = |exprs: &[Expr]| exprs.iter().any(|expr| is_json(expr, schema));
    match expr {
        Expr::Alias(alias) => is_json(&alias.expr, schema),
        Expr::Column(column) => {
            schema.field_from_column(column).is_ok_and(|it| build::is_marked(it))
        }
        Expr::OuterReferenceColumn(field, _) => build::is_marked(field),
        Expr::ScalarSubquery(query) => {
            query.subquery.schema().fields().first().is_some_and(|it| build::is_marked(it))
        }
        Expr::Case(case) => {
            let results = case.when_then_expr.iter().map(|(_, then)| then);
            results.chain(&case.else_expr).any(|result| is_json(result, schema))
        }
        Expr::ScalarFunction(call) if ["coalesce", "nullif"].contains(&call.name()) => {
            any(&call.args)
        }
        // The test of the name spares other functions the inference of their arguments' types.
        Expr::ScalarFunction(call) if call.name().contains("json") => {
            expr.to_field(schema).is_ok_and(|(_, field)| build::is_marked(&field))
        }
        _ => false,
    }
}

/// Returns true for a `JSONB` column, and for a `jsonb` value that is computed from one.
pub(super) fn is_from_jsonb_column(expr: &Expr, schema: &DFSchema) -> bool {
    let is_stored =
        |field: &Field| field.metadata().get(JSONB_KEY).is_some_and(|mark| mark == JSONB_COLUMN);
    let is_column = |part: &Expr| {
        let field = part.try_as_col().and_then(|column| schema.field_from_column(column).ok());
        field.is_some_and(|field| field.data_type().is_string() && is_stored(field))
    };
    let is_derived = |part: &Expr| is_from_jsonb_column(part, schema);
    match expr {
        Expr::Alias(alias) => is_derived(&alias.expr),
        Expr::Case(case) => {
            let results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
            are_documents(results.map(AsRef::as_ref), schema)
        }
        Expr::ScalarFunction(call) if ["coalesce", "nullif"].contains(&call.name()) => {
            are_documents(call.args.iter(), schema)
        }
        Expr::ScalarFunction(call)
            if [extract::FIELD.name(), extract::PATH.name(), extract::LISTED_PATH.name()]
                .contains(&call.name()) =>
        {
            call.args.first().is_some_and(is_derived)
        }
        Expr::ScalarFunction(call) if call.name().contains("jsonb") => {
            expr.exists(|part| Ok(is_column(part))).unwrap_or(false) && is_json(expr, schema)
        }
        _ => is_column(expr),
    }
}

/// Returns true if one alternative is from a `JSONB` column, and none is plain text.
fn are_documents<'a>(
    mut alternatives: impl Iterator<Item = &'a Expr> + Clone,
    schema: &DFSchema,
) -> bool {
    alternatives.clone().any(|value| is_from_jsonb_column(value, schema))
        && alternatives.all(|value| {
            is_json(value, schema)
                || value.as_literal().is_some_and(ScalarValue::is_null)
                || literal_text(value).is_some_and(|text| Json::parse(text).is_ok())
        })
}

/// Gives the items of a select list that are computed from a `JSONB` column the type of that
/// column. Returns true if there are any.
pub(super) fn keep_jsonb(items: &mut [Expr], schema: &DFSchema) -> bool {
    let mut is_changed = false;
    for item in items.iter_mut().filter(|item| is_from_jsonb_column(item, schema)) {
        let value = item.clone().unalias();
        if value.try_as_col().is_none() {
            let (table, name) = item.qualified_name();
            *item = document::AS_JSONB_COLUMN.call(vec![value]).alias_qualified(table, name);
            is_changed = true;
        }
    }
    is_changed
}

/// Passes the types of [`keep_jsonb`] on to a union, whose schema DataFusion would keep.
pub(super) fn keep_jsonb_in_union(union: &mut Union) -> Result<()> {
    let mut fields: Vec<(_, FieldRef)> = Vec::new();
    for (index, (table, field)) in union.schema.iter().enumerate() {
        let mut field = Field::clone(field);
        let is_plain = |input: &Arc<LogicalPlan>| !build::is_marked(input.schema().field(index));
        let mut inputs = union.inputs.iter().map(|input| input.schema());
        if inputs
            .all(|input| is_from_jsonb_column(&Expr::from(input.qualified_field(index)), input))
        {
            field.set_metadata(union.inputs[0].schema().field(index).metadata().clone());
        } else if build::is_marked(&field) && union.inputs.iter().all(is_plain) {
            // The mark has come through a cast to text.
            field.metadata_mut().retain(|key, _| key != TYPE_KEY && key != JSONB_KEY);
        }
        fields.push((table.cloned(), field.into()));
    }
    if !fields.iter().map(|(_, field)| field).eq(union.schema.fields()) {
        union.schema =
            DFSchema::new_with_metadata(fields, DFSchema::metadata(&union.schema).clone())?.into();
    }
    Ok(())
}

/// Returns true for an array that has the mark of JSON on its own field.
fn is_array(expr: &Expr, schema: &DFSchema) -> bool {
    let may_be_marked = matches!(expr, Expr::Column(_) | Expr::ScalarSubquery(_))
        || matches!(expr, Expr::ScalarFunction(call) if call.name().contains("json"));
    may_be_marked
        && expr.to_field(schema).is_ok_and(|(_, field)| {
            field.data_type().is_nested()
                && field.metadata().get(TYPE_KEY).is_some_and(|mark| mark == TYPE_JSON)
        })
}

/// Returns the text of a string literal.
pub(crate) fn literal_text(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

/// Returns true if the operator, with these operands, is one of JSON.
pub(crate) fn is_operator(
    op: &BinaryOperator,
    left: &Expr,
    right: &Expr,
    schema: &DFSchema,
) -> bool {
    use BinaryOperator as Op;
    let is_document = |expr| literal_text(expr).is_some_and(|text| Json::parse(text).is_ok());
    match op {
        Op::Arrow | Op::LongArrow | Op::HashArrow | Op::HashLongArrow | Op::HashMinus => true,
        Op::Question | Op::QuestionAnd | Op::QuestionPipe | Op::AtQuestion => true,
        Op::AtArrow | Op::ArrowAt => [left, right].into_iter().all(|side| {
            side.get_type(schema).is_ok_and(|found| found.is_string() || found.is_null())
        }),
        Op::Minus | Op::AtAt => is_json(left, schema),
        Op::StringConcat if is_json(left, schema) => is_json(right, schema) || is_document(right),
        Op::StringConcat => is_document(left) && is_json(right, schema),
        _ => false,
    }
}

/// Plans an operator for which [`is_operator`] holds.
pub(crate) fn plan_operator(
    op: &BinaryOperator,
    left: Expr,
    right: Expr,
    schema: &DFSchema,
) -> Result<Expr> {
    use BinaryOperator as Op;
    let name = format!("{} {op} {}", operand_name(&left), operand_name(&right));
    let is_list = element_of(&right.get_type(schema)?).is_some();
    let with_texts = |function: Definition, left, mut right| {
        if !is_list {
            output::AS_ARRAY.wrap(&mut right);
        }
        function.call(vec![left, right])
    };
    let call = match op {
        Op::Arrow => extract::FIELD.call(chain(left, right)),
        Op::LongArrow => field_text(chain(left, right)),
        Op::HashArrow => with_texts(extract::PATH, left, right),
        Op::HashLongArrow => with_texts(extract::PATH_TEXT, left, right),
        Op::HashMinus => with_texts(document::DELETE_PATH, left, right),
        Op::QuestionAnd => with_texts(document::EXISTS_ALL, left, right),
        Op::QuestionPipe => with_texts(document::EXISTS_ANY, left, right),
        Op::Question => document::EXISTS.call(vec![left, right]),
        Op::AtArrow => document::CONTAINS.call(vec![left, right]),
        Op::ArrowAt => document::CONTAINS.call(vec![right, left]),
        Op::StringConcat => document::CONCAT.call(vec![left, right]),
        Op::Minus if is_list => document::DELETE_KEYS.call(vec![left, right]),
        Op::Minus => document::DELETE.call(vec![left, right]),
        _ => return Err(no_path_language(&format!("the operator {op}")).into()),
    };
    Ok(call.alias(name))
}

/// Plans `document[step]`.
pub(crate) fn plan_subscript(document: Expr, step: Expr) -> Expr {
    let name = format!("{}[{}]", operand_name(&document), operand_name(&step));
    let step = Expr::Cast(Cast::new(Box::new(step), DataType::Utf8));
    extract::LISTED_PATH.call(vec![document, step]).alias(name)
}

/// Returns the error for a function or operator that takes an SQL/JSON path.
pub(crate) fn no_path_language(what: &str) -> SqlError {
    SqlError::unsupported(format!(
        "{what} is not supported, because SQL/JSON paths are not; use ->, #>, @>, ? or \
         jsonb_array_elements"
    ))
}

/// Returns an operand as the name of a result column shows it.
fn operand_name(expr: &Expr) -> String {
    match expr {
        Expr::Column(column) => column.name.clone(),
        Expr::Alias(alias) => alias.name.clone(),
        Expr::Cast(cast) => operand_name(&cast.expr),
        Expr::Literal(value, _) => {
            literal_text(expr).map_or_else(|| value.to_string(), |text| format!("'{text}'"))
        }
        _ => expr.to_string(),
    }
}

/// Returns the document and the steps of a chain of `->`, which is followed in one pass.
fn chain(left: Expr, step: Expr) -> Vec<Expr> {
    let field = extract::FIELD.name();
    let is_field = |expr: &Expr| matches!(expr, Expr::ScalarFunction(it) if it.name() == field);
    let left =
        if matches!(&left, Expr::Alias(it) if is_field(&it.expr)) { left.unalias() } else { left };
    let mut args = match left {
        Expr::ScalarFunction(call) if call.name() == field => call.args,
        document => vec![document],
    };
    args.push(step);
    args
}

/// Plans `->>`. The library's function gives the same result for constant keys that do not look
/// like indexes and for constant indexes from the start, and stored views have it in their plans.
fn field_text(args: Vec<Expr>) -> Expr {
    let is_plain = |step: &Expr| match step.as_literal() {
        Some(ScalarValue::Int64(Some(index))) => 0 <= *index,
        _ => literal_text(step).is_some_and(|key| key.trim().parse::<i64>().is_err()),
    };
    if args[1..].iter().all(is_plain) {
        return json_as_text_udf().call(args);
    }
    extract::FIELD_TEXT.call(args)
}

/// Replaces the operands of a comparison by their sort keys if one is JSON, and returns true then.
///
/// A string literal is read as JSON. A number, a boolean or a text is comparable with the JSON
/// values of its own type only.
pub(crate) fn compare(operands: &mut [&mut Expr], schema: &DFSchema) -> bool {
    if !operands.iter().any(|operand| is_json(operand, schema)) {
        return false;
    }
    let is_value = |expr: &Expr| {
        !is_json(expr, schema)
            && expr.as_literal().is_none_or(|it| !it.is_null() && it.try_as_str().is_none())
    };
    let value = operands.iter().find(|operand| is_value(operand));
    let only = match value.map(|value| value.get_type(schema)) {
        None => None,
        Some(Ok(DataType::Boolean)) => Some("boolean"),
        Some(Ok(found)) if found.is_numeric() => Some("number"),
        // A stored document and a text are compared as texts.
        Some(Ok(found)) if found.is_string() && !is_stored(operands, schema) => Some("string"),
        Some(_) => return false,
    };
    for operand in operands {
        if is_value(operand) {
            order::VALUE_KEY.wrap(operand);
        } else {
            let args = [std::mem::take(*operand)].into_iter().chain(only.map(lit));
            **operand = order::KEY.call(args.collect());
        }
    }
    true
}

fn is_stored(operands: &[&mut Expr], schema: &DFSchema) -> bool {
    operands.iter().any(|operand| matches!(operand, Expr::Column(_)) && is_json(operand, schema))
}

/// Prepares the operand of a cast to `target` if it is JSON, and returns true then.
pub(crate) fn cast(operand: &mut Expr, target: &DataType, schema: &DFSchema) -> bool {
    if is_array(operand, schema) {
        let unmarked = if target.is_string() { output::AS_TEXT } else { output::AS_TEXTS };
        unmarked.wrap(operand);
        return true;
    }
    if !is_json(operand, schema) {
        return false;
    }
    match target {
        // A cast alone would keep the mark of JSON.
        _ if target.is_string() => output::AS_TEXT.wrap(operand),
        _ if target.is_integer() => extract::INTEGER.wrap(operand),
        _ => extract::SCALAR.wrap(operand),
    }
    true
}

/// Marks the JSON arguments of a function that makes JSON. Returns true if there are any.
pub(crate) fn embed(function: &str, args: &mut [Expr], schema: &DFSchema) -> bool {
    build::takes_values(function) && embed_all(args.iter_mut(), schema)
}

/// Marks the values that are JSON, also as the fields of a row.
fn embed_all<'a>(values: impl Iterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
    let mut is_changed = false;
    for value in values {
        is_changed |= match value {
            _ if is_json(value, schema) => {
                build::EMBED.wrap(value);
                true
            }
            _ if is_array(value, schema) => {
                document::OF_ELEMENTS.wrap(value);
                build::EMBED.wrap(value);
                true
            }
            Expr::ScalarFunction(row) if row.name() == "named_struct" => {
                embed_all(row.args.iter_mut(), schema)
            }
            Expr::Case(case) => match (case.when_then_expr.as_mut_slice(), &case.else_expr) {
                ([(_, only)], None) => embed_all(std::iter::once(only.as_mut()), schema),
                _ => false,
            },
            _ => false,
        };
    }
    is_changed
}

/// Refuses the least or greatest of extracted values, whose texts would be compared.
pub(crate) fn check_aggregate(
    function: &str,
    args: &[Expr],
    schema: &DFSchema,
) -> Result<(), SqlError> {
    let is_extracted = |arg: &Expr| !matches!(arg, Expr::Column(_)) && is_json(arg, schema);
    if ["min", "max"].contains(&function) && args.iter().any(is_extracted) {
        return Err(SqlError::invalid(format!(
            "function {function}(JSON) does not exist; cast the value, as in (j->>'n')::numeric"
        ))
        .with_state(SqlState::UndefinedFunction));
    }
    Ok(())
}
