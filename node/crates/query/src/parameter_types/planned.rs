//! The parameter types that follow from the types of other expressions in a plan.

use std::collections::BTreeMap;

use alluvium_core::schema::ColumnType;
use alluvium_dialect::uuid;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};

use super::{ParameterTypes, index_of};

/// The functions whose arguments all have one type.
const UNIFORM: [&str; 5] = ["coalesce", "nullif", "greatest", "least", "make_array"];

impl ParameterTypes {
    /// Learns types from the plan of a statement that [`Self::read_syntax`] has prepared.
    pub(crate) fn read_plan(&mut self, plan: &LogicalPlan) -> Result<()> {
        let mut uses = Uses::default();
        plan.visit_all(|node| {
            let schema = merge_schema(&node.inputs());
            node.visit_expressions(|expr| expr.apply(|part| Ok(uses.read(part, &schema))))
        })?;
        for (index, found) in uses.0 {
            let is_list = self.lists.contains(&index);
            match found {
                ColumnType::List(_) | ColumnType::Struct(_) if is_list => {}
                item if is_list => self.learn(index, ColumnType::List(Box::new(item))),
                found => self.learn(index, found),
            }
        }
        Ok(())
    }
}

/// The type that suits all uses of each parameter.
#[derive(Default)]
struct Uses(BTreeMap<usize, ColumnType>);

impl Uses {
    fn read(&mut self, expr: &Expr, schema: &DFSchema) -> TreeNodeRecursion {
        match expr {
            Expr::Placeholder(placeholder) => {
                let field = placeholder.field.as_ref();
                self.add(expr, field.and_then(|field| uuid::type_of(field)));
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                for (operand, other) in [(left, right), (right, left)] {
                    if is_parameter(operand)
                        && !is_parameter(other)
                        && let Some(wanted) = operand_type(*op, type_of(other, schema))
                    {
                        self.add(operand, Some(wanted));
                        // Skip the type that DataFusion has given the parameter.
                        let _ = other.apply(|part| Ok(self.read(part, schema)));
                        return TreeNodeRecursion::Jump;
                    }
                }
            }
            Expr::ScalarFunction(call) if UNIFORM.contains(&call.name()) => {
                self.unify(call.args.iter().collect(), schema);
            }
            Expr::Between(between) => {
                self.unify(vec![&between.expr, &between.low, &between.high], schema);
            }
            Expr::InList(list) if is_parameter(&list.expr) => {
                self.unify(list.list.iter().chain([list.expr.as_ref()]).collect(), schema);
            }
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|(_, then)| then);
                self.unify(results.chain(&case.else_expr).map(AsRef::as_ref).collect(), schema);
                if let Some(operand) = &case.expr {
                    let whens = case.when_then_expr.iter().map(|(when, _)| when);
                    self.unify(whens.chain([operand]).map(AsRef::as_ref).collect(), schema);
                }
            }
            _ => {}
        }
        TreeNodeRecursion::Continue
    }

    /// Gives the parameters among `exprs` the type of the first other expression that has one.
    fn unify(&mut self, exprs: Vec<&Expr>, schema: &DFSchema) {
        let (parameters, others): (Vec<_>, Vec<_>) =
            exprs.into_iter().partition(|expr| is_parameter(expr));
        if !parameters.is_empty() {
            let found = others.into_iter().find_map(|other| type_of(other, schema));
            parameters.into_iter().for_each(|parameter| self.add(parameter, found.clone()));
        }
    }

    fn add(&mut self, parameter: &Expr, found: Option<ColumnType>) {
        use ColumnType::{BigInt, Integer, Numeric, SmallInt, Text};
        let (Expr::Placeholder(placeholder), Some(found)) = (parameter, found) else { return };
        let Some(index) = index_of(&placeholder.id) else { return };
        let common = match (self.0.remove(&index), found) {
            (None, found) => found,
            (Some(earlier), found) if earlier == found => found,
            (Some(SmallInt | Integer | BigInt), SmallInt | Integer | BigInt) => BigInt,
            (Some(Numeric { .. }), found @ Numeric { .. }) => found,
            // Text is converted at each use.
            (Some(_), _) => Text,
        };
        self.0.insert(index, common);
    }
}

/// Returns the type of an operand if it is not that of the other operand.
fn operand_type(operator: Operator, other: Option<ColumnType>) -> Option<ColumnType> {
    use ColumnType::{Date, Double, Integer, Interval, Time, Timestamp, TimestampTz};
    match (operator, other?) {
        (Operator::Plus, Timestamp | TimestampTz | Time) => Some(Interval),
        (Operator::Plus, Date) => Some(Integer),
        (Operator::Multiply | Operator::Divide, Interval) => Some(Double),
        _ => None,
    }
}

fn is_parameter(expr: &Expr) -> bool {
    matches!(expr, Expr::Placeholder(_))
}

fn type_of(expr: &Expr, schema: &DFSchema) -> Option<ColumnType> {
    uuid::type_of(&expr.to_field(schema).ok()?.1)
}
