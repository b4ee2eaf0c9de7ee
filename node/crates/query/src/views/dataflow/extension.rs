//! Tells whether a query has the rows of another, with further columns.

use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Distinct, Expr, JoinType, LogicalPlan, SortExpr, ident};

/// For each column of a former plan, the column of the new plan that has its values.
type Places = Vec<usize>;

/// Returns true if the first columns of `query` are known to give the rows of `former`.
pub(crate) fn extends(query: &LogicalPlan, former: &LogicalPlan) -> bool {
    let width = former.schema().fields().len();
    width < query.schema().fields().len() && places(query, former) == Some((0..width).collect())
}

/// Returns `None` unless both plans have the same rows in the columns of `former`.
fn places(plan: &LogicalPlan, former: &LogicalPlan) -> Option<Places> {
    use LogicalPlan as Plan;
    if plan == former {
        return Some((0..width(plan)).collect());
    }
    // Window functions only add columns.
    if let Plan::Window(window) = plan
        && let Some(found) = places(&window.input, former)
    {
        return Some(found);
    }

    let inputs = Inputs::of(plan, former)?;
    let passed = inputs.places.first()?.clone();
    let has_same_expressions = || inputs.are_equal(&plan.expressions(), &former.expressions());
    match (plan, former) {
        (Plan::Projection(new), Plan::Projection(old)) => inputs.find(&new.expr, &old.expr, 0),
        (Plan::Filter(_), Plan::Filter(_)) | (Plan::SubqueryAlias(_), Plan::SubqueryAlias(_)) => {
            has_same_expressions().then_some(passed)
        }
        (Plan::Sort(new), Plan::Sort(old)) => {
            (new.fetch == old.fetch && inputs.sort_alike(&new.expr, &old.expr)).then_some(passed)
        }
        (Plan::Limit(new), Plan::Limit(old)) => {
            (new.skip == old.skip && new.fetch == old.fetch).then_some(passed)
        }
        (Plan::Union(_), Plan::Union(_)) => {
            inputs.places.iter().all(|own| *own == passed).then_some(passed)
        }
        (Plan::Window(new), Plan::Window(old)) => {
            let functions = inputs.find(&new.window_expr, &old.window_expr, width(&new.input))?;
            Some([passed, functions].concat())
        }
        (Plan::Aggregate(new), Plan::Aggregate(old)) => {
            let keys = width(plan) - new.aggr_expr.len();
            let calls = inputs.find(&new.aggr_expr, &old.aggr_expr, keys)?;
            let has_same_groups = inputs.are_equal(&new.group_expr, &old.group_expr);
            has_same_groups.then(|| (0..keys).chain(calls).collect())
        }
        (Plan::Distinct(Distinct::On(new)), Plan::Distinct(Distinct::On(old))) => {
            let [order, former_order] =
                [new, old].map(|it| it.sort_expr.clone().unwrap_or_default());
            let has_same_winners = inputs.are_equal(&new.on_expr, &old.on_expr)
                && inputs.sort_alike(&order, &former_order);
            inputs.find(&new.select_expr, &old.select_expr, 0).filter(|_| has_same_winners)
        }
        (Plan::Join(new), Plan::Join(old)) => {
            use JoinType::{Full, Inner, Left, Right};
            let has_same_pairs = matches!(new.join_type, Inner | Left | Right | Full)
                && (new.join_type, new.null_equality) == (old.join_type, old.null_equality)
                && new.on.len() == old.on.len()
                && has_same_expressions();
            let right = inputs.places[1].iter().map(|column| width(&new.left) + column);
            has_same_pairs.then(|| passed.into_iter().chain(right).collect())
        }
        _ => None,
    }
}

fn width(plan: &LogicalPlan) -> usize {
    plan.schema().fields().len()
}

/// The inputs of two nodes, which have the same rows.
struct Inputs<'a> {
    new: Vec<&'a LogicalPlan>,
    old: Vec<&'a LogicalPlan>,
    places: Vec<Places>,
}

impl<'a> Inputs<'a> {
    fn of(plan: &'a LogicalPlan, former: &'a LogicalPlan) -> Option<Inputs<'a>> {
        let (new, old) = (plan.inputs(), former.inputs());
        let each = new.iter().zip(&old).map(|(new, old)| places(new, old));
        let places = each.collect::<Option<_>>()?;
        (new.len() == old.len()).then_some(Inputs { new, old, places })
    }

    /// Returns both lists with their columns named by their places in the new inputs.
    fn comparable(&self, new: &[Expr], old: &[Expr]) -> Option<(Vec<Expr>, Vec<Expr>)> {
        let new = numbered(new, &self.new, &|_, column| column)?;
        Some((new, numbered(old, &self.old, &|input, column| self.places[input][column])?))
    }

    fn are_equal(&self, new: &[Expr], old: &[Expr]) -> bool {
        self.comparable(new, old).is_some_and(|(new, old)| new == old)
    }

    fn sort_alike(&self, new: &[SortExpr], old: &[SortExpr]) -> bool {
        let [new, old]: [(Vec<Expr>, Vec<_>); 2] = [new, old].map(|keys| {
            keys.iter().map(|key| (key.expr.clone(), (key.asc, key.nulls_first))).unzip()
        });
        new.1 == old.1 && self.are_equal(&new.0, &old.0)
    }

    /// Finds each old expression among the new ones, whose columns begin at `first`.
    fn find(&self, new: &[Expr], old: &[Expr], first: usize) -> Option<Places> {
        let (new, old) = self.comparable(new, old)?;
        let each = old.iter().enumerate().map(|(index, expr)| {
            // An expression that occurs twice keeps its own place.
            let found =
                [index].into_iter().chain(0..new.len()).find(|at| new.get(*at) == Some(expr));
            found.map(|at| first + at)
        });
        each.collect()
    }
}

/// Drops the aliases of some expressions, and numbers their columns. Returns `None` for a
/// correlated subquery, whose outer columns would keep their names.
fn numbered(
    exprs: &[Expr],
    inputs: &[&LogicalPlan],
    place: &dyn Fn(usize, usize) -> usize,
) -> Option<Vec<Expr>> {
    let mut is_correlated = false;
    let mut rename = |part: Expr| {
        let subquery = match &part {
            Expr::ScalarSubquery(subquery) => Some(subquery),
            Expr::Exists(exists) => Some(&exists.subquery),
            Expr::InSubquery(membership) => Some(&membership.subquery),
            Expr::SetComparison(comparison) => Some(&comparison.subquery),
            _ => None,
        };
        is_correlated |= subquery.is_some_and(|it| !it.outer_ref_columns.is_empty());
        let name = inputs.iter().enumerate().find_map(|(input, plan)| {
            let column = plan.schema().maybe_index_of_column(part.try_as_col()?)?;
            Some(ident(format!("column {} of input {input}", place(input, column))))
        });
        Ok(name.map_or(Transformed::no(part), Transformed::yes))
    };
    let each = exprs.iter().map(|expr| {
        expr.clone().unalias_nested().data.transform_up(&mut rename).ok().map(|done| done.data)
    });
    let numbered: Option<Vec<Expr>> = each.collect();
    numbered.filter(|_| !is_correlated)
}
