//! The aggregate behind the table function `shortest_path`, which the parser rewrites into it.
//!
//! `shortest_path(source, target, cost, start, end)` collects the edges, and returns the steps of
//! the cheapest path as a list. Its partial state is one list for each argument.

use std::sync::Arc;

use alluvium_sql::names::SHORTEST_PATH;
use alluvium_views::kernels::shortest_path::find;
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, ListArray, Scalar,
    StructArray, new_empty_array, new_null_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::kernels::cmp::distinct;
use arrow::compute::{concat, filter};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Float64Type};
use datafusion::common::{ScalarValue, exec_err, plan_err};
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility,
};

use crate::declaration::{Declaration, Subject};

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[Declaration::public(
    Subject::AGGREGATES,
    SHORTEST_PATH,
    "(edges, start, end)",
    "In `FROM`, the steps of the [cheapest path](ROUTING.md) through a graph.",
)];

/// The memory that the search takes for an edge. It is reserved as the edges arrive.
const SEARCH_BYTES: usize = 64;

/// Registers the aggregate.
pub fn register(state: &mut SessionState) -> Result<()> {
    let signature = Signature::user_defined(Volatility::Immutable);
    state.register_udaf(Arc::new(AggregateUDF::new_from_impl(ShortestPath { signature })))?;
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ShortestPath {
    signature: Signature,
}

fn step_fields(node: &DataType) -> Fields {
    let field = |name, data_type: &DataType| Field::new(name, data_type.clone(), true);
    Fields::from(vec![
        field("step", &DataType::Int64),
        field("node", node),
        field("previous", node),
        field("cost", &DataType::Float64),
        field("total_cost", &DataType::Float64),
    ])
}

/// Returns a list with these items.
fn list(items: ArrayRef) -> ScalarValue {
    let field = Arc::new(Field::new_list_field(items.data_type().clone(), true));
    let offsets = OffsetBuffer::from_lengths([items.len()]);
    ScalarValue::List(Arc::new(ListArray::new(field, offsets, items, None)))
}

impl AggregateUDFImpl for ShortestPath {
    fn name(&self) -> &str {
        SHORTEST_PATH
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let is_text = |it: &DataType| it.is_string() || matches!(it, DataType::Dictionary(..));
        let [source, target, cost, start, end] = types else {
            return plan_err!(
                "{SHORTEST_PATH} takes edges, a start and an end, and belongs in FROM; move it there"
            );
        };
        let node = match (source, target) {
            _ if source.is_integer() && target.is_integer() => DataType::Int64,
            _ if is_text(source) && is_text(target) => DataType::Utf8,
            _ => {
                return plan_err!(
                    "{SHORTEST_PATH} takes source and target as integers or text; cast them"
                );
            }
        };
        if !cost.is_numeric() {
            return plan_err!("{SHORTEST_PATH} takes cost as a number; cast it");
        }
        if ![start, end].iter().all(|it| it.is_integer() || it.is_null() || is_text(it)) {
            return plan_err!(
                "{SHORTEST_PATH} takes its start and end as integers or text; cast them"
            );
        }
        Ok(vec![node.clone(), node.clone(), DataType::Float64, node.clone(), node])
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(DataType::new_list(DataType::Struct(step_fields(&types[0])), true))
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let names = ["sources", "targets", "costs", "starts", "ends"];
        let fields = names.iter().zip(args.input_fields).map(|(name, input)| {
            let data_type = DataType::new_list(input.data_type().clone(), true);
            Arc::new(Field::new(format_state_name(args.name, name), data_type, true))
        });
        Ok(fields.collect())
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let node = args.expr_fields[0].data_type().clone();
        Ok(Box::new(Edges { node, columns: Default::default(), bytes: 0 }))
    }
}

/// The edges so far.
#[derive(Debug)]
struct Edges {
    node: DataType,
    /// The chunks of each argument. The start and the end have one value in all.
    columns: [Vec<ArrayRef>; 5],
    bytes: usize,
}

impl Edges {
    fn push(&mut self, values: &[ArrayRef]) -> Result<()> {
        if values[3].is_empty() {
            return Ok(());
        }
        for (chunks, values) in self.columns.iter_mut().zip(values).skip(3) {
            if chunks.is_empty() {
                chunks.push(ScalarValue::try_from_array(values, 0)?.to_array()?);
            }
            if distinct(values, &Scalar::new(&chunks[0]))?.true_count() != 0 {
                return exec_err!(
                    "{SHORTEST_PATH} takes one start and one end, not columns of the edges"
                );
            }
        }
        for (chunks, values) in self.columns.iter_mut().zip(values).take(3) {
            self.bytes += values.to_data().get_slice_memory_size()?;
            chunks.push(Arc::clone(values));
        }
        self.bytes += SEARCH_BYTES * values[0].len();
        Ok(())
    }

    fn chunks(&self, column: usize) -> Vec<&dyn Array> {
        self.columns[column].iter().map(AsRef::as_ref).collect()
    }
}

impl Accumulator for Edges {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let costs = values[2].as_primitive::<Float64Type>();
        if let Some(cost) = costs.iter().flatten().find(|cost| cost.is_nan() || *cost < 0.0) {
            return exec_err!("{SHORTEST_PATH} needs costs of 0 or more, but an edge costs {cost}");
        }
        let mut values = values.to_vec();
        let has_nulls = values[..3].iter().any(|column| column.null_count() != 0);
        if has_nulls || costs.values().contains(&f64::INFINITY) {
            let is_open =
                |row| values[..3].iter().all(|it| it.is_valid(row)) && costs.value(row).is_finite();
            let open = BooleanArray::from((0..costs.len()).map(is_open).collect::<Vec<_>>());
            for column in &mut values[..3] {
                *column = filter(column, &open)?;
            }
        }
        self.push(&values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        (0..states[0].len()).try_for_each(|row| {
            let lists = states.iter().map(|lists| lists.as_list::<i32>().value(row));
            self.push(&lists.collect::<Vec<_>>())
        })
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let lists = (0..self.columns.len()).map(|column| match self.chunks(column).as_slice() {
            [] if column == 2 => Ok(list(new_empty_array(&DataType::Float64))),
            [] => Ok(list(new_empty_array(&self.node))),
            chunks => Ok(list(concat(chunks)?)),
        });
        lists.collect()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let (fields, ends) = (step_fields(&self.node), [self.chunks(3), self.chunks(4)].concat());
        let none = || list(new_empty_array(&DataType::Struct(fields.clone())));
        if ends.is_empty() || ends.iter().any(|end| end.is_null(0)) {
            return Ok(none());
        }
        let costs = concat(&self.chunks(2))?;
        let costs = costs.as_primitive::<Float64Type>().values();
        let path = find(&concat(&ends)?, &self.chunks(0), &self.chunks(1), costs)?;
        let Some(edges) = path.costs.len().checked_sub(1) else { return Ok(none()) };
        let totals = path.costs.iter().scan(0.0, |total, cost| {
            *total += cost;
            Some(*total)
        });
        let totals = Float64Array::from_iter_values(totals.collect::<Vec<_>>());
        let previous = concat(&[&new_null_array(&self.node, 1), &path.nodes.slice(0, edges)])?;
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from_iter_values(0..=edges as i64)),
            path.nodes,
            previous,
            Arc::new(Float64Array::from(path.costs)),
            Arc::new(totals),
        ];
        Ok(list(Arc::new(StructArray::try_new(fields, columns, None)?)))
    }

    fn size(&self) -> usize {
        size_of::<Edges>() + self.bytes
    }
}
