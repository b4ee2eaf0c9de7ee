//! Writes what an expression computes, without DataFusion's wording and without the names of
//! columns.
//!
//! The text is part of a dataflow's fingerprint, so it must not change. See
//! [`alluvium_views::fingerprint`].

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use alluvium_views::fingerprint::{list, quoted, type_text, values_text};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::{Like, NullTreatment, WindowFunction};
use datafusion::logical_expr::{
    Expr, LogicalPlan, Operator, SortExpr, WindowFrameBound, WindowFrameUnits,
};

/// Something outside an expression that the expression refers to.
pub(super) enum Reference<'a> {
    /// A column of the operator's input.
    Column(&'a Column),
    /// A column of an enclosing query.
    OuterColumn(&'a Column),
    Subquery(&'a LogicalPlan),
}

/// Returns the text that stands for a reference.
pub(super) type Resolve<'a> = dyn FnMut(Reference<'_>) -> Result<String, SqlError> + 'a;

/// Returns the nodes of an expression in prefix order, each with the number of its operands.
pub(super) fn expression_text(expr: &Expr, resolve: &mut Resolve<'_>) -> Result<String, SqlError> {
    let mut text = String::new();
    expr.apply(|node| {
        if !matches!(node, Expr::Alias(_)) {
            let mut operands = 0;
            node.apply_children(|_| {
                operands += 1;
                Ok(TreeNodeRecursion::Continue)
            })?;
            text += &format!("{}/{operands};", node_text(node, resolve)?);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(text)
}

fn node_text(node: &Expr, resolve: &mut Resolve<'_>) -> Result<String, SqlError> {
    Ok(match node {
        Expr::Column(column) => resolve(Reference::Column(column))?,
        Expr::OuterReferenceColumn(_, column) => resolve(Reference::OuterColumn(column))?,
        Expr::ScalarSubquery(query) => resolve(Reference::Subquery(&query.subquery))?,
        Expr::Exists(exists) => {
            let query = resolve(Reference::Subquery(&exists.subquery.subquery))?;
            format!("exists {} {query}", exists.negated)
        }
        Expr::InSubquery(within) => {
            let query = resolve(Reference::Subquery(&within.subquery.subquery))?;
            format!("in {} {query}", within.negated)
        }
        Expr::SetComparison(comparison) => {
            let query = resolve(Reference::Subquery(&comparison.subquery.subquery))?;
            format!("{} {query}", symbol(comparison.op))
        }
        Expr::Literal(value, _) => literal_text(value)?,
        Expr::BinaryExpr(binary) => symbol(binary.op).into(),
        Expr::Like(like) => like_text("like", like),
        Expr::SimilarTo(like) => like_text("similar to", like),
        Expr::Not(_) => "not".into(),
        Expr::IsNull(_) => "is null".into(),
        Expr::IsNotNull(_) => "is not null".into(),
        Expr::IsTrue(_) => "is true".into(),
        Expr::IsNotTrue(_) => "is not true".into(),
        Expr::IsFalse(_) => "is false".into(),
        Expr::IsNotFalse(_) => "is not false".into(),
        Expr::IsUnknown(_) => "is unknown".into(),
        Expr::IsNotUnknown(_) => "is not unknown".into(),
        Expr::Negative(_) => "negative".into(),
        Expr::Between(between) => format!("between {}", between.negated),
        Expr::InList(within) => format!("in {}", within.negated),
        Expr::Case(case) => format!("case {} {}", case.expr.is_some(), case.else_expr.is_some()),
        Expr::Cast(cast) => format!("cast {}", type_text(cast.field.data_type())),
        Expr::TryCast(cast) => format!("try cast {}", type_text(cast.field.data_type())),
        Expr::ScalarFunction(call) => format!("function {}", call.func.name()),
        Expr::HigherOrderFunction(call) => format!("function {}", call.func.name()),
        Expr::Lambda(lambda) => format!("lambda {}", list(&lambda.params)),
        Expr::LambdaVariable(variable) => format!("variable {}", variable.name),
        Expr::WindowFunction(call) => window_text(call)?,
        // No operator of a dataflow evaluates the remaining kinds, so these texts are not stored.
        Expr::AggregateFunction(call) => format!("aggregate {}", call.func.name()),
        other => other.variant_name().into(),
    })
}

fn literal_text(value: &ScalarValue) -> Result<String, SqlError> {
    Ok(format!("{} {}", type_text(&value.data_type()), values_text(&value.to_array()?)?))
}

fn like_text(name: &str, like: &Like) -> String {
    let escape = quoted(&String::from_iter(like.escape_char));
    format!("{name} {} {} {escape}", like.negated, like.case_insensitive)
}

fn window_text(call: &WindowFunction) -> Result<String, SqlError> {
    let params = &call.params;
    let frame = &params.window_frame;
    let units = match frame.units {
        WindowFrameUnits::Rows => "rows",
        WindowFrameUnits::Range => "range",
        WindowFrameUnits::Groups => "groups",
    };
    let direction = |key: &SortExpr| format!("{} {}", key.asc, key.nulls_first);
    Ok(format!(
        "window {} {} {} partition {} order {} {units} {} to {}",
        call.fun.name(),
        params.distinct,
        params.null_treatment == Some(NullTreatment::IgnoreNulls),
        params.partition_by.len(),
        list(params.order_by.iter().map(direction)),
        bound_text(&frame.start_bound)?,
        bound_text(&frame.end_bound)?,
    ) + if params.filter.is_some() { " filtered" } else { "" })
}

fn bound_text(bound: &WindowFrameBound) -> Result<String, SqlError> {
    Ok(match bound {
        WindowFrameBound::Preceding(distance) => literal_text(distance)? + " preceding",
        WindowFrameBound::CurrentRow => "current row".into(),
        WindowFrameBound::Following(distance) => literal_text(distance)? + " following",
    })
}

fn symbol(operator: Operator) -> &'static str {
    match operator {
        Operator::Eq => "=",
        Operator::NotEq => "<>",
        Operator::Lt => "<",
        Operator::LtEq => "<=",
        Operator::Gt => ">",
        Operator::GtEq => ">=",
        Operator::Plus => "+",
        Operator::Minus => "-",
        Operator::Multiply => "*",
        Operator::Divide => "/",
        Operator::IntegerDivide => "div",
        Operator::Modulo => "%",
        Operator::And => "and",
        Operator::Or => "or",
        Operator::IsDistinctFrom => "is distinct from",
        Operator::IsNotDistinctFrom => "is not distinct from",
        Operator::RegexMatch => "~",
        Operator::RegexIMatch => "~*",
        Operator::RegexNotMatch => "!~",
        Operator::RegexNotIMatch => "!~*",
        Operator::LikeMatch => "~~",
        Operator::ILikeMatch => "~~*",
        Operator::NotLikeMatch => "!~~",
        Operator::NotILikeMatch => "!~~*",
        Operator::BitwiseAnd => "&",
        Operator::BitwiseOr => "|",
        Operator::BitwiseXor => "#",
        Operator::BitwiseShiftRight => ">>",
        Operator::BitwiseShiftLeft => "<<",
        Operator::StringConcat => "||",
        Operator::AtArrow => "@>",
        Operator::ArrowAt => "<@",
        Operator::Arrow => "->",
        Operator::LongArrow => "->>",
        Operator::HashArrow => "#>",
        Operator::HashLongArrow => "#>>",
        Operator::HashMinus => "#-",
        Operator::AtAt => "@@",
        Operator::AtQuestion => "@?",
        Operator::Question => "?",
        Operator::QuestionAnd => "?&",
        Operator::QuestionPipe => "?|",
        Operator::Colon => ":",
    }
}
