//! Prepares the numbers of a syntax tree for a planner that reads them as decimals.
//!
//! Exponents are written out. A number of more than 38 digits becomes a float, unless a cast or an
//! `INSERT` names its type.

use std::ops::ControlFlow;

use alluvium_functions::numbers::decimal;
use alluvium_functions::numbers::types::{DIGITS_MAX, PLACES_MIN};
use alluvium_sql::walk::Edit;
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, FunctionArg, FunctionArgExpr,
    FunctionArguments, Query, SelectItem, SetExpr, Statement, UnaryOperator, Value, VisitorMut,
};

use super::elements;

pub(super) fn rewrite(statement: &mut Statement, _state: &SessionState) -> Result<()> {
    let ControlFlow::Continue(()) = statement.edit(&mut Numbers { is_inserted: false });
    Ok(())
}

struct Numbers {
    /// True if the next query holds the rows of an `INSERT`.
    is_inserted: bool,
}

impl VisitorMut for Numbers {
    type Break = !;

    fn pre_visit_statement(&mut self, statement: &mut Statement) -> ControlFlow<!> {
        self.is_inserted = matches!(statement, Statement::Insert(_));
        ControlFlow::Continue(())
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<!> {
        let is_inserted = std::mem::take(&mut self.is_inserted);
        each_cell(&mut query.body, &mut |cell| {
            if is_inserted {
                quote_if_long(cell);
            }
            double_cast(cell);
        });
        let recursive = query.with.iter_mut().filter(|with| with.recursive);
        for cte in recursive.flat_map(|with| &mut with.cte_tables) {
            if let SetExpr::SetOperation { left, .. } = cte.query.body.as_mut() {
                widen_start(left);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<!> {
        if let Expr::Cast { expr: number, .. } = expr {
            quote_if_long(number);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<!> {
        if let Some(text) = fraction(expr) {
            *expr = match written_out(text) {
                Some(plain) => Expr::value(Value::Number(plain, false)),
                None => cast(quoted(text.replace('_', "")), DataType::DoublePrecision),
            };
        } else if let Some(remainder) = remainder(expr) {
            *expr = remainder;
        } else {
            wrap_elements(expr);
        }
        ControlFlow::Continue(())
    }
}

/// Returns the text of a number that is not a BIGINT.
fn fraction(expr: &Expr) -> Option<&str> {
    let Expr::Value(value) = expr else { return None };
    let Value::Number(text, _) = &value.value else { return None };
    text.replace('_', "").parse::<u64>().is_err().then_some(text)
}

/// Writes a number with a decimal point and no exponent. Returns `None` if it is too long.
fn written_out(text: &str) -> Option<String> {
    let exact = decimal::exact(&decimal::parse(text)?)?;
    let plain = exact.to_string();
    Some(if plain.contains('.') { plain } else { plain + "." })
}

fn quoted(text: String) -> Expr {
    Expr::value(Value::SingleQuotedString(text))
}

fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, array: false, format: None }
}

/// Returns the sign of a number and the expression after it.
fn signed(expr: &Expr) -> (&str, &Expr) {
    match expr {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => ("-", expr),
        other => ("", other),
    }
}

/// Turns a number that is too long for a decimal into text, which a cast reads exactly.
fn quote_if_long(expr: &mut Expr) {
    let (sign, number) = signed(expr);
    if let Some(text) = fraction(number).filter(|text| written_out(text).is_none()) {
        *expr = quoted(format!("{sign}{}", text.replace('_', "")));
    }
}

/// Visits the cells of the `VALUES` lists that a query consists of.
fn each_cell(body: &mut SetExpr, visit: &mut dyn FnMut(&mut Expr)) {
    let mut left = vec![body];
    while let Some(body) = left.pop() {
        match body {
            SetExpr::Values(values) => {
                values.rows.iter_mut().flat_map(|row| &mut row.content).for_each(&mut *visit);
            }
            SetExpr::SetOperation { left: one, right: two, .. } => left.extend([&mut **one, two]),
            _ => {}
        }
    }
}

/// Repeats a cast to NUMERIC, which tells it from the one that the planner adds to a cell.
fn double_cast(cell: &mut Expr) {
    let mut inner = &*cell;
    while let Expr::Nested(expr) | Expr::UnaryOp { op: UnaryOperator::Plus, expr } = inner {
        inner = expr;
    }
    let data_type = match inner {
        Expr::Cast { data_type, .. } => data_type,
        Expr::TypedString(typed) => &typed.data_type,
        _ => return,
    };
    if matches!(data_type, DataType::Numeric(_) | DataType::Decimal(_) | DataType::Dec(_)) {
        *cell = cast(cell.clone(), data_type.clone());
    }
}

/// Widens the decimal literals that start a recursive query, which fix the types of all its rows.
fn widen_start(start: &mut SetExpr) {
    let mut widen = |expr: &mut Expr| {
        if fraction(signed(expr).1).and_then(written_out).is_some() {
            let digits = ExactNumberInfo::PrecisionAndScale(DIGITS_MAX.into(), PLACES_MIN.into());
            *expr = cast(expr.clone(), DataType::Numeric(digits));
        }
    };
    each_cell(start, &mut widen);
    if let SetExpr::Select(select) = start {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
                widen(expr);
            }
        }
    }
}

/// Returns `a % b` for `mod(a, b)`.
fn remainder(expr: &mut Expr) -> Option<Expr> {
    let operands: Vec<&mut Expr> = arguments(expr, &["mod"]).collect();
    let operands: [&mut Expr; 2] = operands.try_into().ok()?;
    let [left, right] =
        operands.map(|it| Box::new(std::mem::replace(it, Expr::value(Value::Null))));
    Some(Expr::BinaryOp { left, op: BinaryOperator::Modulo, right })
}

/// Wraps the values that meet an array, where a decimal literal is involved.
fn wrap_elements(expr: &mut Expr) {
    let is_decimal = |expr: &Expr| fraction(signed(expr).1).is_some();
    match expr {
        Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. } => {
            let mut in_array =
                matches!(&**right, Expr::Array(array) if array.elem.iter().any(is_decimal));
            in_array |= arguments(right, &["make_array"]).any(|element| is_decimal(element));
            if in_array || is_decimal(left) && !matches!(**right, Expr::Subquery(_)) {
                elements::wrap(left);
            }
        }
        call => arguments(call, &elements::FUNCTIONS)
            .filter(|it| is_decimal(it))
            .for_each(elements::wrap),
    }
}

/// Returns the arguments of a plain call of one of these functions.
fn arguments<'a>(
    expr: &'a mut Expr,
    names: &[&str],
) -> impl Iterator<Item = &'a mut Expr> + use<'a> {
    let mut args: &mut [FunctionArg] = &mut [];
    if let Expr::Function(call) = expr
        && let Some(name) = call.name.0.last().and_then(|name| name.as_ident())
        && names.iter().any(|known| name.value.eq_ignore_ascii_case(known))
        && (call.over.is_none() && call.filter.is_none())
        && let FunctionArguments::List(list) = &mut call.args
        && (list.clauses.is_empty() && list.duplicate_treatment.is_none())
    {
        args = &mut list.args;
    }
    args.iter_mut().filter_map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    })
}
