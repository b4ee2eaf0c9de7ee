//! Corrects the accumulators of DataFusion's aggregates that sort their values.
//!
//! - The planner may reverse the order of a call to share a sort with another. With `DISTINCT`,
//!   `array_agg` and `string_agg` do not turn their result back.
//! - `percentile_cont` rounds the weight of its interpolation to six digits.
//! - Without `DISTINCT`, each nested value that they have merged counts as large as all together.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Documentation, GroupsAccumulator, ReversedUDAF,
    Signature,
};
use datafusion::physical_expr::PhysicalSortExpr;
use datafusion::physical_expr::expressions::Literal;

use super::percentile::Percentile;
use super::sorted_list::SortedList;

const PERCENTILE: &str = "percentile_cont";

/// Replaces the functions.
pub fn register(state: &mut SessionState) -> Result<()> {
    for name in ["array_agg", "string_agg", PERCENTILE] {
        state.register_udaf(corrected(state.udaf(name)?))?;
    }
    Ok(())
}

fn corrected(function: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::new_from_impl(OrderedAggregate(function)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OrderedAggregate(Arc<AggregateUDF>);

impl AggregateUDFImpl for OrderedAggregate {
    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        if self.name() == PERCENTILE && args.expr_fields[0].data_type().is_floating() {
            // DataFusion checks the fraction.
            self.0.accumulator(args.clone())?;
            return Ok(Box::new(Percentile::new(&args)?));
        }
        if args.is_distinct && args.is_reversed {
            let written = Vec::from_iter(args.order_bys.iter().map(PhysicalSortExpr::reverse));
            return self.0.accumulator(AccumulatorArgs {
                order_bys: &written,
                is_reversed: false,
                ..args
            });
        }
        let is_sorted_list =
            self.name() != PERCENTILE && !args.is_distinct && !args.order_bys.is_empty();
        // DataFusion refuses any other delimiter.
        let has_constants = args.exprs[1..].iter().all(|it| it.is::<Literal>());
        if is_sorted_list
            && has_constants
            && let Some(list) = SortedList::new(&args)?
        {
            return Ok(Box::new(list));
        }
        self.0.accumulator(args)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        self.name() != PERCENTILE && self.0.groups_accumulator_supported(args)
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        match self.0.reverse_udf() {
            ReversedUDAF::Reversed(function) => ReversedUDAF::Reversed(corrected(function)),
            other => other,
        }
    }

    fn with_beneficial_ordering(
        self: Arc<Self>,
        is_sorted: bool,
    ) -> Result<Option<Arc<dyn AggregateUDFImpl>>> {
        let function = AggregateUDF::clone(&self.0).with_beneficial_ordering(is_sorted)?;
        Ok(function.map(|function| Arc::clone(corrected(function.into()).inner())))
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        self.0.create_groups_accumulator(args)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.0.order_sensitivity()
    }

    fn supports_null_handling_clause(&self) -> bool {
        self.0.supports_null_handling_clause()
    }

    fn supports_within_group_clause(&self) -> bool {
        self.0.supports_within_group_clause()
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.0.documentation()
    }
}
