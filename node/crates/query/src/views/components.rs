//! Lists the [components](Component) from which an expression composes a text, an array, a struct
//! or JSON. A pending erasure refers to them by their order, so all nodes must list them alike.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use alluvium_sql::uuid_mark;
use alluvium_views::fold::{Component, Evaluate, Location, PathStep, Token};
use arrow::datatypes::{DataType, Schema};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, Literal, lit,
};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use regex::Regex;

type Expr = Arc<dyn PhysicalExpr>;

const UUID_BYTES: usize = 36;
const MD5_BYTES: usize = 32;

/// One piece of a template of `format`: a text, `%%`, a specifier, or a `%` that begins neither.
static TEMPLATE_PIECE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?<text>[^%]+)|%(?<sign>%)|%(?:(?<position>[0-9]+)\$)?(?<style>-*[0-9]*[sIL])|%")
        .expect("the pattern is valid")
});

/// The operands of an expression that joins texts.
struct Concatenation {
    operands: Vec<Expr>,
    separator: Option<Token>,
    /// False if a null operand makes the result null.
    skips_nulls: bool,
}

/// The components that have been found so far.
struct Walk<'a> {
    input: &'a Schema,
    compile: fn(Expr) -> Arc<dyn Evaluate>,
    found: Vec<Component>,
}

/// See [`Evaluate::components`].
pub(crate) fn components(
    expr: &Expr,
    input: &Schema,
    compile: fn(Expr) -> Arc<dyn Evaluate>,
) -> Vec<Component> {
    let mut walk = Walk { input, compile, found: Vec::new() };
    walk.value(expr, Location::default());
    walk.found
}

impl Walk<'_> {
    /// Adds the components of a value in its own type.
    fn value(&mut self, expr: &Expr, location: Location) {
        let expr = self.without_text_casts(expr);
        if let Some(value) = only_variable_choice(expr) {
            return self.value(value, Location { may_vanish: true, ..location });
        }
        match call(expr) {
            ("json_embedded" | "make_array" | "struct", items) => {
                self.items(items.iter(), &location)
            }
            ("named_struct", pairs) => self.items(pairs.iter().skip(1).step_by(2), &location),
            ("to_json" | "to_jsonb", _) => self.json(expr, &location),
            _ if json_children(expr).is_some() => self.json(expr, &location),
            _ => self.text(expr, location),
        }
    }

    fn items<'e>(&mut self, items: impl Iterator<Item = &'e Expr>, location: &Location) {
        for (index, item) in items.enumerate() {
            self.value(item, entered(location, PathStep::Index(index)));
        }
    }

    /// Adds the components of a value that is converted to JSON.
    fn json(&mut self, expr: &Expr, location: &Location) {
        if let ("to_json" | "to_jsonb", [value]) = call(expr) {
            return self.json(value, location);
        }
        // The dialect wraps an argument that is JSON already.
        if let ("json_embedded", [value]) = call(expr)
            && (json_children(value).is_some() || matches!(call(value).0, "to_json" | "to_jsonb"))
        {
            return self.json(value, location);
        }
        let Some(children) = json_children(expr) else {
            return self.text(expr, entered(location, PathStep::JsonScalar));
        };
        for (step, child) in children {
            self.json(child, &entered(location, step));
        }
    }

    /// Adds the components of a value that is converted to a text.
    fn text(&mut self, expr: &Expr, mut location: Location) {
        if expr.is::<Literal>() {
            return;
        }

        // A function of one column is a spelling. One of several is applied to a composed text.
        let is_composed = 1 < collect_columns(expr).len();
        match call(self.without_text_casts(expr)) {
            ("initcap" | "lower" | "upper", [inner]) if is_composed => {
                location.pattern.ignores.case = true;
                return self.text(inner, location);
            }
            ("btrim" | "ltrim" | "rtrim", [inner])
                if is_composed && location.pattern.is_empty() =>
            {
                location.pattern.ignores.padding = true;
                return self.text(inner, location);
            }
            ("value_as_text", [array]) if call(array).0 == "make_array" => {
                return self.array_text(call(array).1, &location);
            }
            _ => {}
        }
        let Some(whole) = Concatenation::of(self.without_text_casts(expr)) else {
            location.pattern.has_fixed_length = matches!(self.tokens(expr)[..], [Token::Bytes(_)]);
            self.found.push(Component { value: (self.compile)(Arc::clone(expr)), location });
            return;
        };

        let tokens = Vec::from_iter(whole.operands.iter().map(|operand| self.tokens(operand)));
        let variables = whole.operands.iter().filter(|operand| !operand.is::<Literal>());
        location.may_vanish |= !whole.skips_nulls && 1 < variables.count();
        for (index, operand) in whole.operands.iter().enumerate() {
            // A separator is left out together with the operand on its far side.
            let separator = whole.separator.as_slice();
            let before = (0..index)
                .flat_map(|other| whole.unless_null(other, [&tokens[other], separator].concat()));
            let after = (index + 1..tokens.len())
                .flat_map(|other| whole.unless_null(other, [separator, &tokens[other]].concat()));
            let mut own = location.clone();
            own.pattern.before.extend(before);
            own.pattern.after.splice(0..0, after);
            self.text(operand, own);
        }
    }

    /// Adds the components of a text such as `{a,"b c",NULL}`.
    fn array_text(&mut self, items: &[Expr], location: &Location) {
        let mark = |text: &str| Token::Text(text.to_owned());
        for (index, item) in items.iter().enumerate() {
            let earlier = (0..index).flat_map(|_| [Token::Any, mark(",")]);
            let later = (index + 1..items.len()).flat_map(|_| [mark(","), Token::Any]);
            let mut own = location.clone();
            own.pattern.ignores.quotes = true;
            own.pattern.before.extend([mark("{")].into_iter().chain(earlier));
            own.pattern.after.splice(0..0, later.chain([mark("}")]));
            self.text(item, own);
        }
    }

    /// Returns what is known of the text of a value that is not null.
    fn tokens(&self, expr: &Expr) -> Vec<Token> {
        let expr = self.without_text_casts(expr);
        if let Some(text) = constant(expr) {
            return Vec::from_iter(token_of(text));
        }
        if let Some(whole) = Concatenation::of(expr).filter(|whole| whole.separator.is_none()) {
            let each = whole.operands.iter().enumerate();
            return each
                .flat_map(|(index, operand)| whole.unless_null(index, self.tokens(operand)))
                .collect();
        }
        vec![match expr.return_field(self.input) {
            Ok(field) if field.data_type().is_integer() => Token::Integer,
            Ok(field)
                if expr.is::<Column>()
                    && field.data_type().is_string()
                    && uuid_mark::is_marked(&field) =>
            {
                Token::Bytes(UUID_BYTES)
            }
            _ if call(expr).0 == "md5" => Token::Bytes(MD5_BYTES),
            _ => Token::Any,
        }]
    }

    /// Removes the conversions of texts and integers to text.
    fn without_text_casts<'e>(&self, expr: &'e Expr) -> &'e Expr {
        let inner = match (expr.downcast_ref::<CastExpr>(), call(expr)) {
            (Some(cast), _) if cast.cast_type().is_string() => cast.expr(),
            (_, ("uuid_to_text" | "value_as_text", [inner])) => inner,
            _ => return expr,
        };
        let is_plain =
            inner.data_type(self.input).is_ok_and(|own| own.is_string() || own.is_integer());
        if is_plain { self.without_text_casts(inner) } else { expr }
    }
}

impl Concatenation {
    fn of(expr: &Expr) -> Option<Concatenation> {
        if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
            let operands = vec![Arc::clone(binary.left()), Arc::clone(binary.right())];
            let whole = Concatenation { operands, separator: None, skips_nulls: false };
            return (*binary.op() == Operator::StringConcat).then_some(whole);
        }
        let (separator, operands) = match call(expr) {
            ("concat", operands) => ("", operands.to_vec()),
            ("concat_ws", [separator, operands @ ..]) => (constant(separator)?, operands.to_vec()),
            // One specifier with quotes or a width is a spelling.
            ("format", _) if is_one_specifier(expr) => return None,
            ("format", _) => ("", formatted(expr)?),
            ("array_to_string", [array, separator]) if call(array).0 == "make_array" => {
                (constant(separator)?, call(array).1.to_vec())
            }
            _ => return None,
        };
        Some(Concatenation { operands, separator: token_of(separator), skips_nulls: true })
    }

    /// Makes the tokens of the operand with this index optional, if it can be left out.
    fn unless_null(&self, index: usize, tokens: Vec<Token>) -> Vec<Token> {
        let is_optional = self.skips_nulls && constant(&self.operands[index]).is_none();
        if is_optional { vec![Token::Optional(tokens)] } else { tokens }
    }
}

/// Returns true for a call such as `format('%L', customer)`.
pub(super) fn is_one_specifier(expr: &Expr) -> bool {
    let ("format", [template, _]) = call(expr) else { return false };
    constant(template).is_some_and(|template| {
        let first = TEMPLATE_PIECE.captures(template);
        first.is_some_and(|piece| piece.name("style").is_some() && piece[0] == *template)
    })
}

/// Returns the operands that a call of `format` joins, if its template and widths are constant.
fn formatted(expr: &Expr) -> Option<Vec<Expr>> {
    let (_, arguments) = call(expr);
    let mut operands = Vec::new();
    let mut position = 0;
    for piece in TEMPLATE_PIECE.captures_iter(constant(arguments.first()?)?) {
        if let Some(text) = piece.name("text").or_else(|| piece.name("sign")) {
            operands.push(lit(text.as_str()));
            continue;
        }
        position = match piece.name("position") {
            Some(digits) => digits.as_str().parse::<usize>().ok()?,
            None => position + 1,
        };
        let argument = Arc::clone(arguments.get(position)?);
        operands.push(match piece.name("style")?.as_str() {
            "s" => argument,
            style => {
                Arc::clone(expr).with_new_children(vec![lit(format!("%{style}")), argument]).ok()?
            }
        });
    }
    Some(operands)
}

/// Returns the items or members of an expression that becomes a JSON array or object, if their
/// names are distinct constants.
fn json_children(expr: &Expr) -> Option<Vec<(PathStep, &Expr)>> {
    let members: Vec<(&str, &Expr)> = match call(expr) {
        ("json_build_array" | "jsonb_build_array" | "make_array", items) => {
            return Some((0..).map(PathStep::JsonItem).zip(items).collect());
        }
        ("json_build_object" | "jsonb_build_object" | "named_struct", pairs) => {
            let each = pairs.chunks(2).map(|pair| constant(&pair[0]).zip(pair.get(1)));
            each.collect::<Option<_>>()?
        }
        ("struct", values) => {
            let result = expr.downcast_ref::<ScalarFunctionExpr>()?.return_type();
            let DataType::Struct(fields) = result else { return None };
            fields.iter().map(|field| field.name().as_str()).zip(values).collect()
        }
        _ => return None,
    };
    let names = BTreeSet::from_iter(members.iter().map(|(name, _)| *name));
    let steps = members.iter().map(|&(name, value)| (PathStep::JsonMember(name.into()), value));
    (names.len() == members.len()).then(|| steps.collect())
}

/// Returns the one result of a `CASE` or `coalesce` that is no constant. The argument of an
/// aggregate with a `FILTER` has that form too.
fn only_variable_choice(expr: &Expr) -> Option<&Expr> {
    let mut results = match (expr.downcast_ref::<CaseExpr>(), call(expr)) {
        (Some(case), _) => results_of(case),
        (None, ("coalesce", arguments)) => Vec::from_iter(arguments),
        (None, _) => return None,
    };
    results.retain(|result| !collect_columns(result).is_empty());
    results.pop().filter(|_| results.is_empty())
}

pub(super) fn results_of(case: &CaseExpr) -> Vec<&Expr> {
    case.when_then_expr().iter().map(|it| &it.1).chain(case.else_expr()).collect()
}

fn entered(location: &Location, step: PathStep) -> Location {
    let mut inner = location.clone();
    inner.path.push(step);
    inner
}

/// Returns the name and the arguments of a function. Both are empty for any other expression.
fn call(expr: &Expr) -> (&str, &[Expr]) {
    let function = expr.downcast_ref::<ScalarFunctionExpr>();
    function.map(|function| (function.name(), function.args())).unwrap_or_default()
}

fn constant(expr: &Expr) -> Option<&str> {
    if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        return constant(cast.expr()).filter(|_| cast.cast_type().is_string());
    }
    expr.downcast_ref::<Literal>()?.value().try_as_str()?
}

fn token_of(text: &str) -> Option<Token> {
    (!text.is_empty()).then(|| Token::Text(text.to_owned()))
}
