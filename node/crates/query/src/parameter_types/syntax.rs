//! The parameter types that follow from the syntax alone.

use std::ops::ControlFlow;

use alluvium_core::schema::ColumnType;
use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::parser::column_type::column_type;
use alluvium_sql::walk::Edit;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, DataType, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArguments, LimitClause, ObjectName, Query, Select, Subscript, TableFactor,
    UnaryOperator, Value, VisitorMut,
};
use datafusion::sql::sqlparser::parser::Parser;

use super::{ParameterTypes, index_of};

impl ParameterTypes {
    /// Learns the types that the syntax dictates, and prepares the statement for planning.
    pub(crate) fn read_syntax(&mut self, statement: &mut impl Edit) {
        let ControlFlow::Continue(()) = statement.edit(&mut Casts(self));
        let ControlFlow::Continue(()) = statement.edit(&mut Places(self));
    }

    /// Records the type of `expr` if it is a parameter.
    pub(crate) fn expect(&mut self, expr: &Expr, column_type: &ColumnType) {
        if let Some(index) = parameter(expr) {
            self.learn(index, column_type.clone());
        }
    }

    fn read_call(&mut self, name: &ObjectName, args: &[FunctionArg]) {
        let name = name.0.last().and_then(|part| part.as_ident());
        let types = name.map_or(&[][..], |name| signature(&name.value.to_lowercase()));
        for (place, arg) in args.iter().enumerate() {
            let FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) = arg else { continue };
            match types.get(place) {
                Some(Some(column_type)) => self.expect(arg, column_type),
                Some(None) | None => self.arguments.extend(parameter(arg)),
            }
        }
    }
}

/// Finds the parameters that are cast. A cast takes precedence over other uses of its parameter.
struct Casts<'a>(&'a mut ParameterTypes);

impl VisitorMut for Casts<'_> {
    type Break = !;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<!> {
        if let Expr::Cast { expr, data_type, .. } = expr
            && let Some(index) = parameter(expr)
        {
            self.0.learn(index, type_named(data_type).unwrap_or(ColumnType::Text));
        }
        ControlFlow::Continue(())
    }
}

/// Finds the parameters in places that take one type only.
struct Places<'a>(&'a mut ParameterTypes);

impl VisitorMut for Places<'_> {
    type Break = !;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<!> {
        let mut counts = Vec::from_iter(query.fetch.iter().flat_map(|fetch| &fetch.quantity));
        if let Some(LimitClause::LimitOffset { limit, offset, .. }) = &query.limit_clause {
            counts.extend(limit.iter().chain(offset.iter().map(|offset| &offset.value)));
        }
        counts.into_iter().for_each(|count| self.0.expect(count, &ColumnType::BigInt));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<!> {
        for condition in select.selection.iter().chain(&select.having) {
            self.0.expect(condition, &ColumnType::Boolean);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<!> {
        if let TableFactor::Table { name, args: Some(args), .. } = table
            && name.to_string().eq_ignore_ascii_case("generate_series")
        {
            let args = args.args.iter().map(|arg| match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) => Some(arg),
                _ => None,
            });
            let args: Vec<&Expr> = args.flatten().collect();
            let is_number = |arg: &&Expr| match arg {
                Expr::Value(it) => matches!(it.value, Value::Number(..)),
                _ => false,
            };
            if args.iter().any(is_number) {
                args.into_iter().for_each(|arg| self.0.expect(arg, &ColumnType::BigInt));
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<!> {
        use ColumnType::{Boolean, Integer, Text};
        let types = &mut *self.0;
        match expr {
            Expr::BinaryOp { left, op: BinaryOperator::And | BinaryOperator::Or, right } => {
                types.expect(left, &Boolean);
                types.expect(right, &Boolean);
            }
            Expr::BinaryOp { left, op: BinaryOperator::Plus, right } => {
                types.addends.extend(parameter(left).into_iter().chain(parameter(right)));
            }
            Expr::BinaryOp { left, op: BinaryOperator::Multiply, right } => {
                for (factor, other) in [(&left, &right), (&right, &left)] {
                    if matches!(***other, Expr::Interval(_)) {
                        types.expect(factor, &ColumnType::Double);
                    }
                }
            }
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => types.expect(expr, &Boolean),
            Expr::Case { operand: None, conditions, .. } => {
                conditions.iter().for_each(|when| types.expect(&when.condition, &Boolean));
            }
            Expr::AtTimeZone { time_zone, .. } => types.expect(time_zone, &Text),
            Expr::Substring { expr, substring_from, substring_for, .. } => {
                types.expect(expr, &Text);
                // Without a length, the second argument may be a pattern.
                if let (Some(from), Some(length)) = (substring_from, substring_for) {
                    types.expect(from, &Integer);
                    types.expect(length, &Integer);
                }
            }
            Expr::CompoundFieldAccess { access_chain, .. } => {
                for access in access_chain {
                    if let AccessExpr::Subscript(Subscript::Index { index }) = access {
                        types.expect(index, &Integer);
                    }
                }
            }
            Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) => {
                types.read_call(name, &list.args);
            }
            Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. } => {
                if let Some(index) = parameter(right) {
                    types.lists.insert(index);
                    let (left, right) = (left.clone(), right.clone());
                    *expr = Expr::BinaryOp { left, op: BinaryOperator::Eq, right };
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Returns the index of the parameter that an expression consists of.
fn parameter(expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Nested(expr) => parameter(expr),
        Expr::Value(value) => match &value.value {
            Value::Placeholder(name) => index_of(name),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the type of a cast, if a parameter can have it.
fn type_named(data_type: &DataType) -> Option<ColumnType> {
    let mut parser = Parser::new(&Sql).try_with_sql(&data_type.to_string()).ok()?;
    let named = column_type(&mut parser).ok()?;
    let is_plain = |it: &ColumnType| !matches!(it, ColumnType::Struct(_) | ColumnType::List(_));
    let is_supported = match &named {
        ColumnType::List(item) => is_plain(item),
        other => is_plain(other),
    };
    is_supported.then_some(named)
}

/// Returns the types of a function's arguments, where they are not text and do not vary.
fn signature(function: &str) -> &'static [Option<ColumnType>] {
    use ColumnType::{Boolean, Double, Integer, Interval, Text};
    match function {
        "abs" | "cbrt" | "exp" | "ln" | "log10" | "sqrt" | "sin" | "cos" | "tan" | "radians"
        | "degrees" | "percentile_cont" | "percentile_disc" => &[Some(Double)],
        "pow" | "power" | "atan2" => &[Some(Double), Some(Double)],
        _ if function.contains("_advisory_") => {
            &[Some(ColumnType::BigInt), Some(ColumnType::BigInt)]
        }
        "chr" | "ntile" => &[Some(Integer)],
        "make_date" => &[Some(Integer), Some(Integer), Some(Integer)],
        "left" | "right" | "repeat" | "lpad" | "rpad" => &[Some(Text), Some(Integer)],
        "split_part" => &[Some(Text), Some(Text), Some(Integer)],
        "round" | "trunc" | "lag" | "lead" | "nth_value" | "array_length" => &[None, Some(Integer)],
        "approx_percentile_cont" => &[None, Some(Double)],
        "make_time" => &[Some(Integer), Some(Integer), Some(Double)],
        "make_timestamp" | "make_timestamptz" => &[
            Some(Integer),
            Some(Integer),
            Some(Integer),
            Some(Integer),
            Some(Integer),
            Some(Double),
        ],
        "date_trunc" | "date_part" | "timezone" => &[Some(Text)],
        "date_bin" => &[Some(Interval)],
        "tumble" => &[None, Some(Interval)],
        "current_setting" => &[Some(Text), Some(Boolean)],
        "set_config" => &[Some(Text), Some(Text), Some(Boolean)],
        _ => &[],
    }
}
