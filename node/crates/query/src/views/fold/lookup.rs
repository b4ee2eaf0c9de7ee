//! Generic plans for key lookups such as `SELECT … FROM view WHERE key = $1`.
//!
//! Parameters are planned as literals ([`alluvium_sql::parser`]). If a query only compares
//! columns with its parameters, the plans for different values differ only in the literals of the
//! filter ([`super::lookup_filter`]), so one plan can serve them all. Any doubtful case is planned
//! with its values. That includes other query shapes and values that are not compared verbatim,
//! such as NULL, floats, and numbers or times that the column cannot represent.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_dialect::time;
use alluvium_formats::columns::{TYPE_KEY, log_type};
use alluvium_formats::uuid::Uuid;
use alluvium_sql::parser;
use alluvium_sql::parser::parameters::{Parameter, numeric_of};
use alluvium_sql::tree::Tree;
use alluvium_views::fold::{Definition, Selection};
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, Operator, binary_expr, ident, utils};
use datafusion::physical_expr::expressions::{BinaryExpr, Column, Literal, NotExpr};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, conjunction, split_conjunction};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::key_conditions;
use super::lookup_filter::{LookupFilterExec, LookupPredicate};
use super::lookup_group::GroupPlan;

/// The comparisons in which a generic plan uses its parameters.
#[derive(Debug)]
pub(crate) struct Lookup {
    definition: Arc<Definition>,
    compared: Vec<Compared>,
    /// The conditions of the view's `HAVING`. They read no key, so no value can simplify them.
    having: Vec<Arc<dyn PhysicalExpr>>,
    /// The way to read the result without a batch, if it is one group.
    pub group: Option<GroupPlan>,
}

/// A comparison `column = $n`.
#[derive(Debug)]
struct Compared {
    column: Column,
    data_type: DataType,
    /// The index of the parameter.
    parameter: usize,
}

/// The plans of a query for specific parameter values.
pub(crate) struct Planned<'a> {
    /// The unoptimized logical plan.
    pub(crate) logical: &'a LogicalPlan,
    pub(crate) physical: &'a Arc<dyn ExecutionPlan>,
    pub(crate) definition: &'a Arc<Definition>,
    pub(crate) selection: &'a Selection,
}

impl Lookup {
    /// Returns `None` unless the plan is certain to be the same for other values.
    pub(crate) fn of(sql: &str, parameters: &[Parameter], planned: &Planned<'_>) -> Option<Lookup> {
        if !compares_parameters(sql) || converts_text(planned.logical, parameters) {
            return None;
        }
        let filters = filters(planned.logical)?;
        let (own, of_view) = filters.split_first()?;
        let is_key = |name: &str| planned.definition.groups.iter().any(|key| key.name == name);
        if of_view.iter().any(|filter| reads_column(&filter.input, &filter.predicate, &is_key)) {
            return None;
        }

        // Under a `HAVING`, the statement must compare keys only.
        let filter = only_filter(planned.physical).filter(|filter| filter.fetch().is_none())?;
        let parts = split_conjunction(filter.predicate()).into_iter().cloned();
        let (parts, having): (Vec<_>, Vec<_>) = parts.partition(|part| {
            of_view.is_empty() || collect_columns(part).iter().any(|column| is_key(column.name()))
        });
        if !of_view.is_empty() && parts.len() != utils::split_conjunction(&own.predicate).len() {
            return None;
        }
        let compared: Vec<Compared> =
            parts.iter().map(|part| Compared::of(part, parameters)).collect::<Option<_>>()?;
        let used: BTreeSet<usize> = compared.iter().map(|part| part.parameter).collect();
        if used.len() != compared.len() || used.len() != parameters.len() {
            return None;
        }
        let names = Vec::from_iter(compared.iter().map(|part| part.column.name()));
        let group = GroupPlan::of(planned.definition, planned.physical.as_ref(), &names);
        let group = group.filter(|_| having.is_empty());
        let lookup = Lookup { definition: Arc::clone(planned.definition), compared, having, group };

        // Verify that binding the original values reproduces the original predicate and selection.
        let values = lookup.values(parameters)?;
        let is_same = lookup.comparisons(&values).eq(parts)
            && lookup.selection(&values, planned.selection)? == *planned.selection;
        is_same.then_some(lookup)
    }

    /// Binds parameter values and returns the predicate and the groups to read. `selection`
    /// supplies the columns. Returns `None` if a value might not be compared verbatim.
    pub(crate) fn look_for(
        &self,
        selection: &Selection,
        parameters: &[Parameter],
    ) -> Option<(LookupPredicate, Selection)> {
        let values = self.values(parameters)?;
        let selection = self.selection(&values, selection)?;
        let predicate = conjunction(self.comparisons(&values).chain(self.having.iter().cloned()));
        Some((LookupPredicate(predicate), selection))
    }

    /// Returns the value that each column is compared with.
    pub(crate) fn values(&self, parameters: &[Parameter]) -> Option<Vec<ScalarValue>> {
        let value = |part: &Compared| value_of(parameters.get(part.parameter)?, &part.data_type);
        self.compared.iter().map(value).collect()
    }

    fn comparisons(&self, values: &[ScalarValue]) -> impl Iterator<Item = Arc<dyn PhysicalExpr>> {
        self.compared.iter().zip(values).map(|(part, value)| part.equals(value))
    }

    /// Returns the groups to read, with the columns of another selection.
    fn selection(&self, values: &[ScalarValue], columns_of: &Selection) -> Option<Selection> {
        let filters = self.compared.iter().zip(values).map(|(part, value)| {
            let value = Expr::Literal(value.clone(), None);
            binary_expr(ident(part.column.name()), Operator::Eq, value)
        });
        let conditions = key_conditions::conditions(&self.definition, &filters.collect::<Vec<_>>());
        let selection = Selection::new(&self.definition, &conditions).ok()?;
        Some(selection.with_columns_of(columns_of))
    }
}

/// Makes the plan of a lookup generic by replacing its filter.
pub(crate) fn without_values(plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let plan = Arc::clone(plan).transform_up(|node| {
        let Some(filter) = node.downcast_ref::<FilterExec>() else {
            return Ok(Transformed::no(node));
        };
        let matching: Arc<dyn ExecutionPlan> = Arc::new(LookupFilterExec::instead_of(filter));
        Ok(Transformed::yes(matching))
    });
    plan.data()
}

impl Compared {
    fn of(part: &Arc<dyn PhysicalExpr>, parameters: &[Parameter]) -> Option<Compared> {
        let (column, literal) = equality(part)?;
        let data_type = literal.data_type();
        let mut indexes = Vec::new();
        for (index, parameter) in parameters.iter().enumerate() {
            if value_of(parameter, &data_type).as_ref() == Some(&literal) {
                indexes.push(index);
            }
        }
        // If two parameters have the same value, the literal is ambiguous.
        let [parameter] = indexes[..] else {
            return None;
        };
        Some(Compared { column: column.clone(), data_type, parameter })
    }

    /// The inverse of [`equality`].
    fn equals(&self, value: &ScalarValue) -> Arc<dyn PhysicalExpr> {
        let column: Arc<dyn PhysicalExpr> = Arc::new(self.column.clone());
        match value {
            ScalarValue::Boolean(Some(true)) => column,
            ScalarValue::Boolean(Some(false)) => Arc::new(NotExpr::new(column)),
            value => {
                let value: Arc<dyn PhysicalExpr> = Arc::new(Literal::new(value.clone()));
                Arc::new(BinaryExpr::new(column, Operator::Eq, value))
            }
        }
    }
}

/// Returns the column and value of an equality predicate. The planner simplifies `flag = true` to
/// `flag`, and `flag = false` to `NOT flag`.
fn equality(part: &Arc<dyn PhysicalExpr>) -> Option<(&Column, ScalarValue)> {
    if let Some(column) = part.downcast_ref::<Column>() {
        return Some((column, ScalarValue::Boolean(Some(true))));
    }
    if let Some(not) = part.downcast_ref::<NotExpr>() {
        return Some((not.arg().downcast_ref::<Column>()?, ScalarValue::Boolean(Some(false))));
    }
    let equal = part.downcast_ref::<BinaryExpr>().filter(|part| *part.op() == Operator::Eq)?;
    let literal = equal.right().downcast_ref::<Literal>()?;
    Some((equal.left().downcast_ref::<Column>()?, literal.value().clone()))
}

/// Converts a parameter to the value that a column of this type is compared with. Returns `None` if
/// the planner might convert it differently.
pub fn value_of(parameter: &Parameter, data_type: &DataType) -> Option<ScalarValue> {
    let text = parameter.text.as_deref()?;
    let own = match parameter.column_type {
        ColumnType::Text if data_type.is_temporal() => {
            let value = time::value_in_any_zone(text, data_type);
            return value.filter(|value| value.data_type() == *data_type);
        }
        ColumnType::Text => {
            // Leave characters that may be escaped in a string literal to the planner.
            let is_plain = data_type.is_string() && !text.contains(['\'', '\\', '\0']);
            return if is_plain { ScalarValue::from(text).cast_to(data_type).ok() } else { None };
        }
        ColumnType::Uuid => {
            let canonical = Uuid::parse(text).filter(|_| data_type.is_string())?.to_string();
            return ScalarValue::from(canonical).cast_to(data_type).ok();
        }
        ColumnType::SmallInt => DataType::Int16,
        ColumnType::Integer => DataType::Int32,
        ColumnType::BigInt => DataType::Int64,
        ColumnType::Boolean
        | ColumnType::Numeric { .. }
        | ColumnType::Date
        | ColumnType::Timestamp
        | ColumnType::TimestampTz => return cast_value(&parameter.column_type, text, data_type),
        ColumnType::Real
        | ColumnType::Double
        | ColumnType::Bytes
        | ColumnType::Time
        | ColumnType::Interval
        | ColumnType::Json
        | ColumnType::Jsonb
        | ColumnType::List(_)
        | ColumnType::Struct(_) => return None,
    };
    let number: i64 = text.parse().ok()?;
    if !data_type.is_signed_integer() || number.to_string() != text {
        return None;
    }
    // The value must be in the range of both types.
    integer(number, &own).and(integer(number, data_type))
}

fn integer(number: i64, data_type: &DataType) -> Option<ScalarValue> {
    match data_type {
        DataType::Int8 => i8::try_from(number).ok().map(ScalarValue::from),
        DataType::Int16 => i16::try_from(number).ok().map(ScalarValue::from),
        DataType::Int32 => i32::try_from(number).ok().map(ScalarValue::from),
        _ => Some(number.into()),
    }
}

/// Casts a parameter from text as the planner would. Returns `None` unless the column has the same
/// kind of type and represents the value exactly.
fn cast_value(column_type: &ColumnType, text: &str, data_type: &DataType) -> Option<ScalarValue> {
    let text = text.trim();
    let own = match column_type {
        ColumnType::Date | ColumnType::Timestamp | ColumnType::TimestampTz => {
            let value = time::value_in_any_zone(text, &log_type(column_type));
            return value.filter(|value| value.data_type() == *data_type);
        }
        ColumnType::Numeric { .. } if text.contains(['e', 'E']) => return None,
        ColumnType::Numeric { .. } => log_type(&numeric_of(text)),
        other => log_type(other),
    };
    let is_same_kind = match (&own, data_type) {
        (DataType::Decimal128(..), DataType::Decimal128(..)) => true,
        (own, other) => own == other,
    };
    if !is_same_kind {
        return None;
    }
    let value = ScalarValue::from(text).cast_to(&own).ok()?;
    let compared = value.cast_to(data_type).ok()?;
    (compared.cast_to(&own).ok()? == value).then_some(compared)
}

/// Returns true if the statement has the form `SELECT names FROM name WHERE name = $1 AND …`.
pub fn compares_parameters(sql: &str) -> bool {
    let Ok(tokens) = parser::tokens(sql) else {
        return false;
    };
    let is_word = |token: &Token, text: &str| match token {
        Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text),
        _ => false,
    };
    let is_name = |token: &Token| matches!(token, Token::Word(_) | Token::Period);
    let Some(index) = tokens.iter().position(|token| is_word(token, "WHERE")) else {
        return false;
    };
    let (before, conditions) = (&tokens[..index], &tokens[index + 1..]);
    let selects = |token: &Token| is_name(token) || matches!(token, Token::Comma | Token::Mul);
    let compares = |condition: &[Token]| match condition {
        [name @ .., Token::Eq, Token::Placeholder(_)] => name.iter().all(is_name),
        _ => false,
    };
    before.iter().all(selects) && conditions.split(|token| is_word(token, "AND")).all(compares)
}

/// Returns the filters of a scan that has only filters and projections above it. The statement's
/// own comes first.
fn filters(mut plan: &LogicalPlan) -> Option<Vec<&Filter>> {
    let mut filters = Vec::new();
    loop {
        plan = match plan {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Filter(filter) => {
                filters.push(filter);
                &filter.input
            }
            LogicalPlan::TableScan(scan) => return scan.filters.is_empty().then_some(filters),
            _ => return None,
        };
    }
}

/// Returns true if an expression over the rows of `plan` depends on a wanted column of its scan.
fn reads_column(plan: &LogicalPlan, expr: &Expr, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    expr.column_refs().into_iter().any(|column| {
        let Ok(index) = plan.schema().index_of_column(column) else { return true };
        let mut source = plan;
        loop {
            source = match source {
                LogicalPlan::SubqueryAlias(alias) => &alias.input,
                LogicalPlan::Filter(filter) => &filter.input,
                LogicalPlan::Projection(projection) => {
                    return reads_column(&projection.input, &projection.expr[index], is_wanted);
                }
                scan => return is_wanted(scan.schema().field(index).name()),
            };
        }
    })
}

/// Returns true if a text may be compared with a UUID or JSON, which have several spellings.
fn converts_text(plan: &LogicalPlan, parameters: &[Parameter]) -> bool {
    let LogicalPlan::Filter(filter) = plan else {
        return plan.inputs().into_iter().any(|input| converts_text(input, parameters));
    };
    let marked = filter.predicate.column_refs().into_iter().filter(|column| {
        let field = filter.input.schema().qualified_field_from_column(column);
        field.is_ok_and(|(_, field)| field.metadata().contains_key(TYPE_KEY))
    });
    parameters.iter().filter(|parameter| parameter.column_type == ColumnType::Uuid).count()
        < marked.count()
}

fn only_filter(mut plan: &Arc<dyn ExecutionPlan>) -> Option<&FilterExec> {
    let mut only = None;
    loop {
        if let Some(filter) = plan.downcast_ref::<FilterExec>()
            && only.replace(filter).is_some()
        {
            return None;
        }
        let inputs = plan.children();
        plan = match inputs[..] {
            [] => return only,
            [input] => input,
            _ => return None,
        };
    }
}
