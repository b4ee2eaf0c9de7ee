//! Computes a correlated subquery for all outer values at once.
//!
//! The outer values become key columns at the bottom of the subquery, and every operator above
//! treats the rows of each key separately. This is the method of Neumann and Kemper, "Unnesting
//! Arbitrary Queries" (2015).

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, ExprSchema, NullEquality, Result, ScalarValue, Spans};
use datafusion::functions::expr_fn::coalesce;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Aggregate, Distinct, DistinctOn, Expr, ExprFunctionExt, Filter, Join, JoinType, Limit,
    LogicalPlan, LogicalPlanBuilder, Projection, Sort, Subquery, Union, Values, cast, lit,
};

use super::domain::{Bound, Domain};
use super::plans::{self, refusal};
use super::references::{self, is_correlated};

/// Maximum number of operators between a subquery's result and a reference to an outer query.
const DEPTH_MAX: usize = 64;

/// The aggregates whose value for no rows is zero. That of all others is null.
const COUNTS: [&str; 3] = ["count", "approx_distinct", "regr_count"];

/// Returns the rows of `plan` for each value of the domain.
pub(super) fn bind(plan: &LogicalPlan, domain: &Domain<'_>) -> Result<Bound> {
    Binder { domain, depth: 0 }.bind(plan)
}

/// Groups the input of an aggregate by the keys too. A key without input rows gets no row.
pub(super) fn grouped(aggregate: &Aggregate, domain: &Domain<'_>) -> Result<Bound> {
    Binder { domain, depth: 0 }.grouped(aggregate)
}

/// Returns the zero that an aggregate has for no rows, if it is a count.
pub(super) fn zero_of(aggregate: &Aggregate, column: &Column) -> Result<Option<Expr>> {
    let call = aggregate.aggr_expr.get(aggregate.schema.index_of_column(column)?);
    let is_count = |part: &Expr| {
        Ok(matches!(part, Expr::AggregateFunction(call) if COUNTS.contains(&call.func.name())))
    };
    if !call.map_or(Ok(false), |call| call.exists(is_count))? {
        return Ok(None);
    }
    Ok(Some(lit(ScalarValue::new_zero(aggregate.schema.data_type(column)?)?)))
}

#[derive(Clone, Copy)]
struct Binder<'a> {
    domain: &'a Domain<'a>,
    depth: usize,
}

impl Binder<'_> {
    fn bind(mut self, plan: &LogicalPlan) -> Result<Bound> {
        self.depth += 1;
        if DEPTH_MAX < self.depth {
            return Err(refusal(&format!("a correlated subquery of over {DEPTH_MAX} steps")));
        }
        if !is_correlated(plan)? {
            return self.domain.times(plan);
        }
        match plan {
            LogicalPlan::Subquery(query) => self.bind(&query.subquery),
            LogicalPlan::Sort(Sort { input, fetch: None, .. }) => self.bind(input),
            LogicalPlan::Filter(filter) => self.filter(filter),
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate),
            LogicalPlan::Limit(limit) => self.limit(limit),
            LogicalPlan::Join(join) => self.join(join),
            LogicalPlan::Union(union) => self.union(union),
            LogicalPlan::Values(values) => self.values(values),
            LogicalPlan::SubqueryAlias(alias) => {
                let input = self.bind(&alias.input)?;
                let key = |key: &Column| Column::new(Some(alias.alias.clone()), &key.name);
                let keys = input.keys.iter().map(key).collect();
                Ok(Bound { plan: plans::with_input(plan.clone(), input.plan)?, keys, ..input })
            }
            LogicalPlan::Projection(Projection { input, .. })
            | LogicalPlan::Distinct(
                Distinct::All(input) | Distinct::On(DistinctOn { input, .. }),
            ) => self.over(plan.clone(), self.bind(input)?),
            LogicalPlan::Window(window) => self.over(plan.clone(), self.bind(&window.input)?),
            LogicalPlan::Unnest(unnest) => self.over(plan.clone(), self.bind(&unnest.input)?),
            _ => Err(refusal("a reference to an outer query in a recursive query")),
        }
    }

    /// Puts a node over its bound input, and makes it keep the keys apart.
    fn over(self, node: LogicalPlan, input: Bound) -> Result<Bound> {
        let keys = plans::exprs(&input.keys);
        let mut node = self.with_keys_for_references(node, &input)?;
        match &mut node {
            LogicalPlan::Projection(projection) => projection.expr.extend(keys),
            LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.extend(keys),
            LogicalPlan::Distinct(Distinct::On(distinct)) => {
                if let Some(order) = &mut distinct.sort_expr {
                    order.splice(..0, keys.iter().map(|key| key.clone().sort(true, false)));
                }
                distinct.on_expr.splice(..0, keys.clone());
                distinct.select_expr.extend(keys);
            }
            LogicalPlan::Window(window) => {
                for call in &mut window.window_expr {
                    *call = partitioned(std::mem::take(call), &keys)?;
                }
            }
            _ => {}
        }
        Ok(Bound { plan: plans::with_input(node, input.plan)?, ..input })
    }

    fn with_keys_for_references(self, node: LogicalPlan, input: &Bound) -> Result<LogicalPlan> {
        let columns = self.domain.columns.iter().cloned();
        let direct: Vec<_> = columns.zip(plans::exprs(&input.keys)).collect();
        references::replace_in_node(node, &direct, &self.references_to(input)?)
    }

    /// Returns, for each outer column, a reference to its key from a nested subquery.
    fn references_to(self, input: &Bound) -> Result<Vec<(Column, Expr)>> {
        let pairs = self.domain.columns.iter().zip(&input.keys).map(|(column, key)| {
            let field = Arc::clone(input.plan.schema().field_from_column(key)?);
            Ok((column.clone(), Expr::OuterReferenceColumn(field, key.clone())))
        });
        pairs.collect()
    }

    fn filter(self, filter: &Filter) -> Result<Bound> {
        let Some((input, terms)) = self.domain.by_equalities(filter)? else {
            return self.over(LogicalPlan::Filter(filter.clone()), self.bind(&filter.input)?);
        };
        let Some(rest) = conjunction(terms) else { return Ok(input) };
        self.over(LogicalPlan::Filter(Filter::try_new(rest, Arc::clone(&filter.input))?), input)
    }

    fn grouped(self, aggregate: &Aggregate) -> Result<Bound> {
        if aggregate.group_expr.iter().any(|expr| matches!(expr, Expr::GroupingSet(_))) {
            return Err(refusal("ROLLUP, CUBE or GROUPING SETS in a correlated subquery"));
        }
        // SQL computes such an aggregate in the outer query.
        if aggregate.aggr_expr.iter().any(|call| call.contains_outer() && !call.any_column_refs()) {
            return Err(refusal("an aggregate of an outer query's columns inside a subquery"));
        }
        self.over(LogicalPlan::Aggregate(aggregate.clone()), self.bind(&aggregate.input)?)
    }

    fn aggregate(self, aggregate: &Aggregate) -> Result<Bound> {
        let groups = self.grouped(aggregate)?;
        if !aggregate.group_expr.is_empty() {
            return Ok(groups);
        }
        // Without `GROUP BY`, there is a row even for a value that has no input.
        let values = self.domain.values()?;
        let mut exprs = Vec::new();
        for column in aggregate.schema.columns() {
            let value = Expr::Column(column.clone());
            exprs.push(match zero_of(aggregate, &column)? {
                Some(zero) => plans::named(coalesce(vec![value, zero]), column),
                None => value,
            });
        }
        exprs.extend(plans::exprs(&values.keys));
        let on = groups.conditions(&values.keys);
        let joined = plans::join(values.plan, groups.plan, JoinType::Left, on)?;
        Ok(Bound { plan: plans::project(joined, exprs)?, ..values })
    }

    /// Numbers the rows of each key, and keeps those within the limit.
    fn limit(self, limit: &Limit) -> Result<Bound> {
        let (input, order) = match limit.input.as_ref() {
            LogicalPlan::Projection(projection) => {
                let below = Limit { input: Arc::clone(&projection.input), ..limit.clone() };
                let above = LogicalPlan::clone(&limit.input);
                return self.bind(&plans::with_input(above, LogicalPlan::Limit(below))?);
            }
            LogicalPlan::Distinct(Distinct::On(DistinctOn { sort_expr: Some(_), .. })) => {
                return Err(refusal("DISTINCT ON with LIMIT in a correlated subquery"));
            }
            LogicalPlan::Sort(sort) => (&sort.input, sort.expr.clone()),
            _ => (&limit.input, Vec::new()),
        };
        let name = self.domain.names.fresh("row");
        let mut number = row_number();
        if !order.is_empty() {
            number = number.order_by(order).build()?;
        }
        let whole = |expr: &Expr| cast(expr.clone(), DataType::Int64);
        let mut position = whole(&Expr::Column(Column::new_unqualified(&name)));
        let mut conditions = Vec::new();
        if let Some(skip) = &limit.skip {
            position = position - coalesce(vec![whole(skip), lit(0_i64)]);
            conditions.push(position.clone().gt(lit(0_i64)));
        }
        if let Some(fetch) = &limit.fetch {
            conditions.push(position.lt_eq(coalesce(vec![whole(fetch), lit(i64::MAX)])));
        }
        let numbered = LogicalPlanBuilder::from(Arc::clone(input)).window([number.alias(name)])?;
        let kept = plans::filter(numbered.build()?, conditions)?;
        self.bind(&plans::select(kept, input.schema().columns())?)
    }

    /// Binds one side of a join. If the other is correlated too, it becomes a lateral table that
    /// refers to the keys of the first.
    fn join(self, join: &Join) -> Result<Bound> {
        let is_set_operation = join.null_equality == NullEquality::NullEqualsNull;
        if is_set_operation && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_))) {
            return Err(refusal("INTERSECT ALL or EXCEPT ALL in a correlated subquery"));
        }
        let is_right_correlated = is_correlated(&join.right)?;
        let keeps_right = matches!(join.join_type, JoinType::Inner | JoinType::Right);
        let keeps_left = matches!(
            join.join_type,
            JoinType::Inner | JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti
        );
        let binds_right = keeps_right
            && (is_right_correlated || !keeps_left)
            && !references::sees_left(&join.right)
            && !is_correlated(&join.left)?;
        if !binds_right && !keeps_left {
            return Err(refusal("a reference to an outer query in a RIGHT or FULL JOIN"));
        }
        let side = self.bind(if binds_right { &join.right } else { &join.left })?;
        let node = self.with_keys_for_references(LogicalPlan::Join(join.clone()), &side)?;
        let LogicalPlan::Join(mut bound) = node else { return Err(refusal("this join")) };
        if is_right_correlated && !binds_right {
            let mut keys = self.references_to(&side)?;
            if references::sees_left(&join.right) {
                keys = references::unshadowed(&keys, &join.left);
            }
            let right = references::replace(LogicalPlan::clone(&join.right), &keys)?;
            bound.right = Arc::new(LogicalPlan::Subquery(Subquery {
                outer_ref_columns: right.all_out_ref_exprs(),
                subquery: Arc::new(right),
                spans: Spans::new(),
            }));
        }
        *(if binds_right { &mut bound.right } else { &mut bound.left }) = Arc::new(side.plan);
        Ok(Bound { plan: LogicalPlan::Join(bound).recompute_schema()?, ..side })
    }

    fn union(self, union: &Union) -> Result<Bound> {
        let keys = self.domain.fresh_keys();
        let mut columns = union.schema.columns();
        columns.extend(keys.clone());
        let renamed = |plan: LogicalPlan, exprs: Vec<Expr>| {
            let pairs = exprs.into_iter().zip(columns.clone());
            plans::project(plan, pairs.map(|(expr, column)| plans::named(expr, column)))
        };
        let mut is_strict = true;
        let mut inputs = Vec::new();
        for input in &union.inputs {
            let bound = self.bind(input)?;
            is_strict &= bound.is_strict;
            let exprs = [plans::outputs(input), plans::exprs(&bound.keys)].concat();
            inputs.push(Arc::new(renamed(bound.plan, exprs)?));
        }
        let all = LogicalPlan::Union(Union::try_new_with_loose_types(inputs)?);
        let exprs = plans::outputs(&all);
        Ok(Bound { plan: renamed(all, exprs)?, keys, is_strict })
    }

    /// Binds `VALUES` as a union of queries without `FROM`.
    fn values(self, values: &Values) -> Result<Bound> {
        let mut inputs = Vec::new();
        for row in &values.values {
            let pairs = row.iter().cloned().zip(values.schema.columns());
            let exprs = pairs.map(|(value, column)| plans::named(value, column));
            inputs.push(Arc::new(plans::project(LogicalPlanBuilder::empty(true).build()?, exprs)?));
        }
        match inputs.as_slice() {
            [only] => self.bind(only),
            _ => self.union(&Union { inputs, schema: Arc::clone(&values.schema) }),
        }
    }
}

/// Adds keys to the partition of a window function, and keeps its name.
fn partitioned(call: Expr, keys: &[Expr]) -> Result<Expr> {
    let name = NamePreserver::new_for_projection().save(&call);
    let call = call.transform_up(|mut part| {
        if let Expr::WindowFunction(window) = &mut part {
            window.params.partition_by.splice(..0, keys.iter().cloned());
        }
        Ok(Transformed::yes(part))
    })?;
    Ok(name.restore(call.data))
}
