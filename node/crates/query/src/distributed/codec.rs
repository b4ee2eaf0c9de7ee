//! The wire form of plans: that of `datafusion-proto`, with our scan and our functions.
//!
//! Functions travel by name, so only those that every node has registered can be encoded.

use std::collections::HashMap;
use std::sync::Arc;

use alluvium_core::codec::{Reader, Writer};
use alluvium_functions::count_distinct;
use alluvium_sql::tree::Tree;
use arrow::datatypes::{Schema, SchemaRef};
use bytes::Bytes;
use datafusion::common::{Result, internal_datafusion_err, not_impl_err};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{AggregateUDF, HigherOrderUDF, ScalarUDF, Volatility, WindowUDF};
use datafusion::physical_expr::expressions::{CastExpr, Literal, TryCastExpr};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::prelude::SessionConfig;
use datafusion_distributed::DistributedCodec;
use datafusion_proto::bytes::{
    physical_plan_from_bytes_with_extension_codec, physical_plan_to_bytes_with_extension_codec,
};
use datafusion_proto::physical_plan::to_proto::serialize_physical_expr;
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};

use super::Plan;
use super::scan::{LocalNode, RangeScanExec};
use super::snapshot_scan::SnapshotScanExec;

pub(crate) type Expression = Arc<dyn PhysicalExpr>;

/// The first byte of an encoded operator, which says whose it is.
const OURS: u8 = 0;
const LIBRARY: u8 = 1;
const SNAPSHOT_SCAN: u8 = 2;

/// The definition of the grouped `count(DISTINCT …)`, whose name is that of `count`.
const COUNT_DISTINCT: &[u8] = b"distinct";

/// The functions that every node of the same version has, in a context for decoding.
#[derive(Debug)]
pub(crate) struct Functions(pub(crate) TaskContext);

/// Encodes and decodes plans and filters.
#[derive(Clone, Debug)]
pub struct Codec {
    functions: Arc<Functions>,
    /// The node on which decoded scans read.
    node: Option<Arc<dyn LocalNode>>,
}

impl Codec {
    /// Returns the codec of a session. It cannot decode scans.
    pub fn of(config: &SessionConfig) -> Result<Codec> {
        let functions = config.get_extension();
        let functions =
            functions.ok_or_else(|| internal_datafusion_err!("this session cannot send plans"))?;
        Ok(Codec { functions, node: None })
    }

    /// Returns a codec whose decoded scans read on `node`.
    pub(super) fn on(node: &Arc<dyn LocalNode>) -> Result<Codec> {
        Ok(Codec { node: Some(Arc::clone(node)), ..Codec::of(node.config())? })
    }

    pub(super) fn encode(&self, plan: Plan) -> Result<Bytes> {
        physical_plan_to_bytes_with_extension_codec(plan, self)
    }

    pub(super) fn decode(&self, bytes: &[u8]) -> Result<Plan> {
        physical_plan_from_bytes_with_extension_codec(bytes, &self.functions.0, self)
    }

    pub(super) fn encode_filter(&self, filter: &Expression, schema: SchemaRef) -> Result<Bytes> {
        let rows = Arc::new(EmptyExec::new(schema));
        self.encode(Arc::new(FilterExec::try_new(Arc::clone(filter), rows)?))
    }

    pub(super) fn decode_filter(&self, bytes: &[u8]) -> Result<Expression> {
        let plan = self.decode(bytes)?;
        let filter = plan.downcast_ref::<FilterExec>().map(|it| Arc::clone(it.predicate()));
        filter.ok_or_else(|| internal_datafusion_err!("{} is not a filter", plan.name()))
    }

    /// Returns true if the expression has the same value after a trip to another node.
    pub(super) fn is_portable(&self, expr: &Expression) -> bool {
        expr.exists(|part| Ok(loses_meaning(part))).is_ok_and(|does| !does)
            && serialize_physical_expr(expr, self).is_ok()
    }
}

/// Returns true if the wire form lacks something that the expression depends on: the result of a
/// subquery, or the metadata that marks a type such as UUID.
fn loses_meaning(expr: &Expression) -> bool {
    if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        return !cast.target_field().metadata().is_empty();
    }
    if let Some(cast) = expr.downcast_ref::<TryCastExpr>() {
        return cast.target_metadata().is_some();
    }
    if expr.is::<Literal>() || expr.is::<ScalarFunctionExpr>() {
        return !expr.return_field(&Schema::empty()).is_ok_and(|it| it.metadata().is_empty());
    }
    expr.is::<ScalarSubqueryExpr>()
}

/// Fails unless `function` is the one that is registered as `name`.
fn check<F: PartialEq>(known: &HashMap<String, Arc<F>>, name: &str, function: &F) -> Result<()> {
    match known.get(name) {
        Some(registered) if **registered == *function => Ok(()),
        Some(_) | None => not_impl_err!("other nodes do not have the function {name}"),
    }
}

impl PhysicalExtensionCodec for Codec {
    fn try_encode(
        &self,
        plan: Plan,
        to: &mut Vec<u8>,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        if let Some(scan) = plan.downcast_ref::<SnapshotScanExec>() {
            to.push(SNAPSHOT_SCAN);
            to.extend_from_slice(&scan.encode());
            return Ok(());
        }
        let Some(scan) = plan.downcast_ref::<RangeScanExec>() else {
            to.push(LIBRARY);
            return DistributedCodec.try_encode(plan, to, converter);
        };
        let mut written = Writer::new();
        written.u8(OURS);
        scan.write(&mut written, self)?;
        to.extend_from_slice(&written.finish());
        Ok(())
    }

    fn try_decode(
        &self,
        bytes: &[u8],
        inputs: &[Plan],
        context: &TaskContext,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Plan> {
        match (bytes.split_first(), &self.node) {
            (Some((&OURS, scan)), Some(node)) => {
                Ok(Arc::new(RangeScanExec::read(Reader::new(scan), node)?))
            }
            (Some((&SNAPSHOT_SCAN, scan)), Some(node)) => {
                Ok(Arc::new(SnapshotScanExec::decode(scan, node)?))
            }
            (Some((&LIBRARY, operator)), _) => {
                DistributedCodec.try_decode(operator, inputs, context, converter)
            }
            _ => not_impl_err!("an operator from another node is unknown"),
        }
    }

    fn try_encode_udf(&self, function: &ScalarUDF, _: &mut Vec<u8>) -> Result<()> {
        if function.signature().volatility != Volatility::Immutable {
            return not_impl_err!("{} may differ between nodes", function.name());
        }
        check(self.functions.0.scalar_functions(), function.name(), function)
    }

    fn try_encode_udaf(&self, function: &AggregateUDF, to: &mut Vec<u8>) -> Result<()> {
        if *function == *count_distinct::in_groups() {
            to.extend_from_slice(COUNT_DISTINCT);
            return Ok(());
        }
        check(self.functions.0.aggregate_functions(), function.name(), function)
    }

    fn try_decode_udaf(&self, name: &str, definition: &[u8]) -> Result<Arc<AggregateUDF>> {
        let function = (definition == COUNT_DISTINCT).then(count_distinct::in_groups);
        function.ok_or_else(|| internal_datafusion_err!("unknown function {name}"))
    }

    fn try_encode_udwf(&self, function: &WindowUDF, _: &mut Vec<u8>) -> Result<()> {
        check(self.functions.0.window_functions(), function.name(), function)
    }

    fn try_encode_higher_order_function(&self, _: &HigherOrderUDF, _: &mut Vec<u8>) -> Result<()> {
        not_impl_err!("higher-order functions run on the coordinator")
    }
}
