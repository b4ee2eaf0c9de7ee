//! Restricts a query to the rows of one shard, as cluster version 10 does. Such views exist only
//! during an upgrade, after which they get [stages](alluvium_views::dataflow::Stages).
//!
//! The topmost operator with state decides the key: that of a join, an aggregate or a window. A
//! filter on a hash of the key is then moved as far down as the key can be traced, so that the
//! operators above it store only their shard's rows. An input without the key stays whole in every
//! shard. Each shard reads all events, so shards exchange no rows.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use alluvium_views::dataflow::canonical;
use alluvium_views::fold::group_hash;
use arrow::array::BooleanArray;
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, Filter, Join, JoinType, LogicalPlan, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, Window,
};

use super::builder::column_of;

/// One of the shards of a view.
pub(super) struct Shard {
    function: ScalarUDF,
}

/// A function that is true for the keys of one shard.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct InShard {
    name: String,
    shard: u32,
    shards: u32,
    signature: Signature,
}

/// A plan that yields only rows of the shard, and the number of its operators that store others.
type Restricted = (LogicalPlan, usize);

/// The key of each input of an operator, or `None` for an input that stays whole.
type InputKeys = Vec<Option<Expr>>;

impl Shard {
    pub fn new(shard: u32, shards: u32) -> Shard {
        let name = format!("in_shard_{shard}_of_{shards}");
        let signature = Signature::any(1, Volatility::Immutable);
        let function = ScalarUDF::from(InShard { name, shard, shards, signature });
        Shard { function }
    }

    /// Restricts an optimized query to the shard.
    pub fn of_query(&self, query: &LogicalPlan) -> Result<LogicalPlan, SqlError> {
        by_any_key(self, query)?.map(|(plan, _)| plan).ok_or_else(|| {
            SqlError::unsupported(
                "shards need a key: the query must end in a join with an equality, a GROUP BY or \
                 a PARTITION BY; compute a total or an overall top N in a plain view over this one",
            )
        })
    }
}

/// Restricts a plan by the key that leaves the least state whole, if it has any.
fn by_any_key(shard: &Shard, plan: &LogicalPlan) -> Result<Option<Restricted>> {
    let choices: Vec<InputKeys> = match plan {
        LogicalPlan::Join(join) => {
            (0..join.on.len()).map(|key| both(join, key)).collect::<Result<_>>()?
        }
        LogicalPlan::Aggregate(it) => {
            it.group_expr.iter().cloned().map(|key| vec![Some(key)]).collect()
        }
        LogicalPlan::Window(it) => {
            partition_keys(it).into_iter().map(|key| vec![Some(key)]).collect()
        }
        _ if has_own_state(plan) || plan.inputs().is_empty() => Vec::new(),
        _ => {
            let inputs = plan.inputs().into_iter().map(|input| by_any_key(shard, input));
            let inputs = inputs.collect::<Result<Option<Vec<_>>>>()?;
            return inputs.map(|inputs| with_inputs(plan, inputs)).transpose();
        }
    };
    let all = choices.into_iter().map(|keys| below(shard, plan, keys));
    Ok(all.collect::<Result<Vec<_>>>()?.into_iter().min_by_key(|(_, whole)| *whole))
}

/// Restricts a plan to the rows whose `key` belongs to the shard.
fn by_key(shard: &Shard, plan: &LogicalPlan, key: Expr) -> Result<Restricted> {
    let whole = operators_with_state(plan);
    let column = column_of(&key, plan.schema()).filter(|_| whole != 0);
    if let Some(keys) = column.map(|column| input_keys(plan, column)).transpose()?.flatten() {
        return below(shard, plan, keys);
    }
    let filter = Filter::try_new(shard.function.call(vec![key.unalias()]), Arc::new(plan.clone()))?;
    Ok((LogicalPlan::Filter(filter), whole))
}

fn below(shard: &Shard, plan: &LogicalPlan, keys: InputKeys) -> Result<Restricted> {
    let inputs = plan.inputs().into_iter().zip(keys).map(|(input, key)| match key {
        Some(key) => by_key(shard, input, key),
        None => Ok((input.clone(), 1 + operators_with_state(input))),
    });
    with_inputs(plan, inputs.collect::<Result<_>>()?)
}

/// Replaces the inputs with others of the same schemas.
fn with_inputs(plan: &LogicalPlan, inputs: Vec<Restricted>) -> Result<Restricted> {
    let whole = inputs.iter().map(|(_, whole)| whole).sum();
    let mut inputs = inputs.into_iter().map(|(input, _)| input);
    let replaced =
        plan.clone().map_children(|old| Ok(Transformed::yes(inputs.next().unwrap_or(old))));
    Ok((replaced?.data, whole))
}

/// Traces a column of a plan to its inputs, unless restricting those would change other rows.
fn input_keys(plan: &LogicalPlan, column: usize) -> Result<Option<InputKeys>> {
    let same = |input: &LogicalPlan| {
        let columns = input.schema();
        (column < columns.fields().len()).then(|| Expr::from(columns.qualified_field(column)))
    };
    Ok(match plan {
        LogicalPlan::Projection(it) => Some(vec![Some(it.expr[column].clone())]),
        LogicalPlan::Aggregate(it) => it.group_expr.get(column).map(|key| vec![Some(key.clone())]),
        LogicalPlan::Window(it) => {
            let key = same(&it.input).filter(|key| partition_keys(it).contains(key));
            key.map(|key| vec![Some(key)])
        }
        LogicalPlan::Join(join) => join_keys(join, &join.schema.qualified_field(column).into())?,
        LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
            let own = plan.schema().field(column).data_type();
            let inputs = plan.inputs();
            let is_alike = inputs.iter().all(|it| it.schema().field(column).data_type() == own);
            is_alike.then(|| inputs.into_iter().map(same).collect())
        }
        _ => None,
    })
}

fn join_keys(join: &Join, column: &Column) -> Result<Option<InputKeys>> {
    use JoinType::{
        Inner, Left, LeftAnti, LeftMark, LeftSemi, Right, RightAnti, RightMark, RightSemi,
    };
    let key = Expr::Column(column.clone());
    // An outer join would pad the partners of the rows that the other shards have.
    let side = match join.join_type {
        Inner | Left | LeftSemi | LeftAnti | LeftMark if join.left.schema().has_column(column) => 0,
        Inner | Right | RightSemi | RightAnti | RightMark
            if join.right.schema().has_column(column) =>
        {
            1
        }
        _ => return Ok(None),
    };
    let mut keys = vec![None, None];
    keys[side] = Some(key);
    for index in 0..join.on.len() {
        let pair = both(join, index)?;
        if pair[side] == keys[side] {
            return Ok(Some(pair));
        }
    }
    Ok(Some(keys))
}

/// Returns the two sides of an equality, in one type.
fn both(join: &Join, index: usize) -> Result<InputKeys> {
    let (left, right) = join.on[index].clone();
    let right = right.cast_to(&left.get_type(join.left.schema())?, join.right.schema())?;
    Ok(vec![Some(left), Some(right)])
}

/// Returns the expressions by which all functions of a window are partitioned.
fn partition_keys(window: &Window) -> Vec<Expr> {
    let each = window.window_expr.iter().map(|expr| match expr.clone().unalias() {
        Expr::WindowFunction(call) => call.params.partition_by,
        _ => Vec::new(),
    });
    let shared =
        |all: Vec<Expr>, next: Vec<Expr>| all.into_iter().filter(|it| next.contains(it)).collect();
    each.reduce(shared).unwrap_or_default()
}

fn has_own_state(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Sort(sort) => sort.fetch.is_some(),
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Union(_)
        | LogicalPlan::Unnest(_) => false,
        _ => !plan.inputs().is_empty(),
    }
}

fn operators_with_state(plan: &LogicalPlan) -> usize {
    let inputs = plan.inputs().into_iter().map(operators_with_state);
    usize::from(has_own_state(plan)) + inputs.sum::<usize>()
}

impl ScalarUDFImpl for InShard {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let keys = canonical(&args.args[0].to_array(args.number_rows)?);
        let converter = RowConverter::new(vec![SortField::new(keys.data_type().clone())])?;
        let hashes = converter.convert_columns(&[keys])?;
        let shards = hashes.iter().map(|key| group_hash(key.data(), &[]) as u32 % self.shards);
        let own: BooleanArray = shards.map(|shard| Some(shard == self.shard)).collect();
        Ok(ColumnarValue::Array(Arc::new(own)))
    }
}
