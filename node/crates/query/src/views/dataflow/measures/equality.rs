//! Compares plans by the origins of their columns, whatever those are called.
//!
//! After a rename, a view reads its stream through an alias, or through a subquery that gives the
//! columns their former names. The joins that replace correlated subqueries have numbered names,
//! which a further subquery shifts. None of that changes the rows.
//!
//! Both plans must be compiled or decoded against the same catalog.

use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchemaRef, NullEquality, UnnestOptions};
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, JoinType, LogicalPlan, Projection, SortExpr, TableScan, Unnest,
    ident,
};

use super::bare;
use crate::views::placeholder::stream_of;

/// A plan without its aliases, and without the projections that only pass columns on.
#[derive(PartialEq)]
pub(super) struct Shape {
    pub rows: Rows,
    /// The origin of each column: the path to the operator that makes it, and its place there.
    /// Origins are comparable only between equal rows.
    pub columns: Vec<String>,
}

/// The operators of a plan. If they are equal, two plans have the same rows.
#[derive(PartialEq)]
pub(super) struct Rows {
    operator: Operator,
    values: Vec<Value>,
    inputs: Vec<Rows>,
}

/// An expression over the origins of its columns.
#[derive(PartialEq)]
pub(super) struct Value {
    expr: Expr,
    subqueries: Vec<Shape>,
}

/// The input, the keys and the calls of an aggregate.
pub(super) struct AggregateShape {
    rows: Rows,
    keys: Vec<Value>,
    pub calls: Vec<Value>,
}

/// What defines an operator besides its expressions and inputs.
#[derive(PartialEq)]
enum Operator {
    Scan(StreamId),
    Projection,
    Filter,
    Window,
    Aggregate { keys: usize },
    Distinct { columns: Vec<String> },
    DistinctOn { keys: usize, directions: Vec<(bool, bool)> },
    Union { columns: Vec<String> },
    Join { kind: JoinType, keys: usize, nulls: NullEquality, is_null_aware: bool },
    Sort { directions: Vec<(bool, bool)>, fetch: Option<usize> },
    Limit { skips: bool },
    Unnest { depths: Vec<(String, usize)>, options: UnnestOptions },
    Verbatim(Box<LogicalPlan>),
}

/// The names by which expressions refer to the columns of an input, and their origins.
#[derive(Clone)]
struct Scope {
    schema: DFSchemaRef,
    columns: Vec<String>,
}

impl Shape {
    pub fn of(plan: &LogicalPlan) -> Result<Shape, SqlError> {
        Shape::within(plan, &[])
    }

    /// Describes a plan that can refer to the columns of the `outer` queries.
    fn within(plan: &LogicalPlan, outer: &[Scope]) -> Result<Shape, SqlError> {
        match plan {
            LogicalPlan::SubqueryAlias(it) => return Shape::within(&it.input, outer),
            LogicalPlan::Subquery(it) => return Shape::within(&it.subquery, outer),
            LogicalPlan::Projection(it) => return Shape::projected(it, outer),
            LogicalPlan::TableScan(it) => {
                if let Some(shape) = Shape::scanned(it) {
                    return Ok(shape);
                }
            }
            _ => {}
        }

        // The right side of a lateral join can refer to the left.
        let mut inputs = Vec::new();
        let mut scopes: Vec<Scope> = Vec::new();
        for (side, input) in plan.inputs().into_iter().enumerate() {
            let mut visible = outer.to_vec();
            if matches!(plan, LogicalPlan::Join(_)) {
                visible.extend_from_slice(&scopes);
            }
            let shape = Shape::within(input, &visible)?;
            scopes.push(Scope::of(input, side, &shape));
            inputs.push(shape.rows);
        }

        let operator = Operator::of(plan, &scopes);
        let values = Value::of_all(&plan.expressions(), &scopes, outer)?;
        let mut columns = passed_columns(plan, &scopes);
        let added = plan.schema().fields().len().saturating_sub(columns.len());
        columns.extend((0..added).map(own_column));
        Ok(Shape { rows: Rows { operator, values, inputs }, columns })
    }

    /// Describes the scan of a whole stream. In a stored plan, only the source has the present
    /// names of the columns.
    fn scanned(scan: &TableScan) -> Option<Shape> {
        let stream = stream_of(scan).filter(|_| scan.filters.is_empty() && scan.fetch.is_none())?;
        let schema = scan.source.schema();
        let all = || (0..schema.fields().len()).collect();
        let indexes: Vec<usize> = scan.projection.clone().unwrap_or_else(all);
        let columns = indexes.into_iter().map(|index| format!("{:?}", schema.field(index).name()));
        let rows =
            Rows { operator: Operator::Scan(stream.id), values: Vec::new(), inputs: Vec::new() };
        Some(Shape { rows, columns: columns.collect() })
    }

    /// The values that a projection computes are part of its rows, because a row can fail in them.
    fn projected(projection: &Projection, outer: &[Scope]) -> Result<Shape, SqlError> {
        let input = Shape::within(&projection.input, outer)?;
        let schema = projection.input.schema();
        let source = |expr: &Expr| {
            let expr = bare(expr);
            schema.maybe_index_of_column(expr.try_as_col()?)
        };
        if let Some(sources) = projection.expr.iter().map(source).collect::<Option<Vec<_>>>() {
            let columns = sources.into_iter().map(|index| input.columns[index].clone()).collect();
            return Ok(Shape { rows: input.rows, columns });
        }

        let scopes = [Scope::of(&projection.input, 0, &input)];
        let mut columns = Vec::new();
        let mut values = Vec::new();
        for expr in &projection.expr {
            if let Some(index) = source(expr) {
                columns.push(scopes[0].columns[index].clone());
            } else {
                columns.push(own_column(values.len()));
                values.push(Value::of(expr, &scopes, outer)?);
            }
        }
        let rows = Rows { operator: Operator::Projection, values, inputs: vec![input.rows] };
        Ok(Shape { rows, columns })
    }
}

impl AggregateShape {
    pub fn of(aggregate: &Aggregate) -> Result<AggregateShape, SqlError> {
        let input = Shape::of(&aggregate.input)?;
        let scopes = [Scope::of(&aggregate.input, 0, &input)];
        let keys = Value::of_all(&aggregate.group_expr, &scopes, &[])?;
        let calls = Value::of_all(&aggregate.aggr_expr, &scopes, &[])?;
        Ok(AggregateShape { rows: input.rows, keys, calls })
    }

    /// Returns true if it has the groups and all calls of `former`.
    pub fn extends(&self, former: &AggregateShape) -> bool {
        self.rows == former.rows
            && self.keys == former.keys
            && former.calls.iter().all(|call| self.calls.contains(call))
    }
}

impl Operator {
    fn of(plan: &LogicalPlan, inputs: &[Scope]) -> Operator {
        match plan {
            LogicalPlan::Filter(_) => Operator::Filter,
            LogicalPlan::Window(_) => Operator::Window,
            LogicalPlan::Aggregate(it) => Operator::Aggregate { keys: it.group_expr.len() },
            LogicalPlan::Distinct(Distinct::All(_)) => {
                Operator::Distinct { columns: all_columns(inputs) }
            }
            LogicalPlan::Distinct(Distinct::On(it)) => Operator::DistinctOn {
                keys: it.on_expr.len(),
                directions: directions(it.sort_expr.as_deref().unwrap_or_default()),
            },
            LogicalPlan::Union(_) => Operator::Union { columns: all_columns(inputs) },
            LogicalPlan::Join(it) => Operator::Join {
                kind: it.join_type,
                keys: it.on.len(),
                nulls: it.null_equality,
                is_null_aware: it.null_aware,
            },
            LogicalPlan::Sort(it) => {
                Operator::Sort { directions: directions(&it.expr), fetch: it.fetch }
            }
            LogicalPlan::Limit(it) => Operator::Limit { skips: it.skip.is_some() },
            LogicalPlan::Unnest(it) => {
                // The recursions have the same depths, under the names of the columns.
                let options = UnnestOptions { recursions: Vec::new(), ..it.options.clone() };
                let lists = it.list_type_columns.iter();
                let depths =
                    lists.map(|(index, list)| (inputs[0].columns[*index].clone(), list.depth));
                Operator::Unnest { depths: depths.collect(), options }
            }
            // Any other operator must be written alike.
            _ => Operator::Verbatim(Box::new(plan.clone())),
        }
    }
}

impl Value {
    fn of_all(exprs: &[Expr], inputs: &[Scope], outer: &[Scope]) -> Result<Vec<Value>, SqlError> {
        exprs.iter().map(|expr| Value::of(expr, inputs, outer)).collect()
    }

    fn of(expr: &Expr, inputs: &[Scope], outer: &[Scope]) -> Result<Value, SqlError> {
        let mut plans: Vec<Arc<LogicalPlan>> = Vec::new();
        let resolved = bare(expr).transform_up(|mut part| {
            let origin = match &part {
                Expr::Column(column) => {
                    resolve("input", inputs, column).or_else(|| resolve("outer", outer, column))
                }
                Expr::OuterReferenceColumn(_, column) => resolve("outer", outer, column),
                _ => None,
            };
            let query = match &mut part {
                Expr::ScalarSubquery(it) => Some(it),
                Expr::Exists(it) => Some(&mut it.subquery),
                Expr::InSubquery(it) => Some(&mut it.subquery),
                Expr::SetComparison(it) => Some(&mut it.subquery),
                _ => None,
            };
            if let Some(query) = query {
                plans.push(std::mem::take(&mut query.subquery));
                query.outer_ref_columns.clear();
            }
            Ok(Transformed::yes(origin.unwrap_or(part)))
        })?;
        let mut subqueries = Vec::new();
        for plan in plans {
            subqueries.push(Shape::within(&plan, &[outer, inputs].concat())?);
        }
        Ok(Value { expr: resolved.data, subqueries })
    }
}

impl Scope {
    fn of(input: &LogicalPlan, side: usize, shape: &Shape) -> Scope {
        let columns = shape.columns.iter().map(|origin| format!("{side}/{origin}")).collect();
        Scope { schema: Arc::clone(input.schema()), columns }
    }
}

/// Returns a column that is named by all origins which `column` may denote, if there are any.
fn resolve(kind: &str, scopes: &[Scope], column: &Column) -> Option<Expr> {
    let origins = Vec::from_iter(scopes.iter().enumerate().filter_map(|(number, scope)| {
        let origin = &scope.columns[scope.schema.maybe_index_of_column(column)?];
        Some(format!("{kind} {number}: {origin}"))
    }));
    (!origins.is_empty()).then(|| ident(origins.join(", ")))
}

/// Returns the origins of the leading columns that an operator takes from its inputs.
fn passed_columns(plan: &LogicalPlan, inputs: &[Scope]) -> Vec<String> {
    use LogicalPlan as Plan;
    match plan {
        Plan::Filter(_) | Plan::Window(_) | Plan::Sort(_) | Plan::Limit(_) => all_columns(inputs),
        Plan::Join(join) => all_columns(match join.join_type {
            JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full => inputs,
            JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => &inputs[..1],
            JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => &inputs[1..],
        }),
        Plan::Unnest(unnest) => unnested_columns(unnest, &inputs[0]),
        _ => Vec::new(),
    }
}

/// One unnested column can give several, which their order tells apart.
fn unnested_columns(unnest: &Unnest, input: &Scope) -> Vec<String> {
    let sources = &unnest.dependency_indices;
    let origins = sources.iter().enumerate().map(|(place, &index)| {
        let origin = &input.columns[index];
        let is_source = |column: &Column| input.schema.maybe_index_of_column(column) == Some(index);
        if unnest.exec_columns.iter().any(is_source) {
            let number = sources[..place].iter().filter(|source| **source == index).count();
            format!("item {number} of {origin}")
        } else {
            origin.clone()
        }
    });
    origins.collect()
}

fn all_columns(scopes: &[Scope]) -> Vec<String> {
    scopes.iter().flat_map(|scope| &scope.columns).cloned().collect()
}

fn own_column(number: usize) -> String {
    format!("column {number}")
}

fn directions(keys: &[SortExpr]) -> Vec<(bool, bool)> {
    keys.iter().map(|key| (key.asc, key.nulls_first)).collect()
}
