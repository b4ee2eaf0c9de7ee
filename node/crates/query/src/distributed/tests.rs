//! Tests of the fragment encoding, the concurrency limit and memory quotas.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use alluvium_core::codec::{Reader, Writer};
use alluvium_core::ids::{Index, Offset, PartitionNumber, StreamId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Quota};
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::Machine;
use alluvium_core::stream::StreamDefinition;
use arrow::array::{Array, ArrayRef, ListArray, RecordBatch, StringViewArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use async_trait::async_trait;
use bytes::Bytes;
use datafusion::common::DFSchema;
use datafusion::execution::SessionState;
use datafusion::physical_expr::PhysicalSortExpr;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::metrics::Count;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, collect};
use futures::TryStreamExt;

use super::exec::{self, RemoteRange};
use super::expression::{self, DecodeContext, Expression};
use super::join::{Distribution, Join, OffsetRange, Side};
use super::step::{self, Pushdown};
use super::{
    Bucket, DEPTH_MAX, Fragment, FragmentInput, Functions, Order, RemoteExec, Request, Source,
};
use crate::engine::{Engine, fragment};
use crate::error::SqlError;
use crate::host::{CatalogHost, FragmentOutput, Freshness, RemotePartition};
use crate::session::{self, EngineOptions};
use crate::testing::MemHost;

const WRITTEN: [&str; 21] = [
    "n",
    "n + 1 > 5 AND NOT t = 'x'",
    "n IS NULL OR t IS NOT NULL",
    "-n * 2 - n % 7",
    "n IN (1, 2, 3)",
    "t NOT IN ('a', 'b')",
    "t LIKE 'a%' AND t NOT ILIKE '%B'",
    "t ~ '^a'",
    "x / 3.5",
    "CAST(n AS TEXT)",
    "CAST(t AS DOUBLE PRECISION) < x",
    "TRY_CAST(t AS BIGINT)",
    "CAST(x AS BIGINT) + 1",
    "CASE WHEN n > 1 THEN 'many' WHEN n = 1 THEN 'one' END",
    "CASE n WHEN 1 THEN x ELSE 0.5 END",
    "date_trunc('hour', at)",
    "date_bin(INTERVAL '5 minutes', at)",
    "at > TIMESTAMP '2026-01-01 00:00:00'",
    "upper(t) || 'x'",
    "n IS DISTINCT FROM 3",
    "n & 3 | 8",
];

fn state() -> SessionState {
    let dir = tempfile::tempdir().unwrap();
    let mut state = session::base(&EngineOptions::new(dir.path())).unwrap();
    state.mark_start_execution();
    state
}

fn stream() -> StreamDefinition {
    let sql = "CREATE STREAM s (n BIGINT)";
    match crate::parser::parse(sql, crate::parser::parameters::Placeholders::NONE).unwrap() {
        crate::parser::Statement::CreateStream { definition, .. } => definition,
        other => panic!("{other:?}"),
    }
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("n", DataType::Int64, true),
        Field::new("t", DataType::Utf8View, true),
        Field::new("at", DataType::Timestamp(TimeUnit::Microsecond, None), false),
        Field::new("x", DataType::Float64, true),
    ]))
}

fn plan(state: &SessionState, text: &str) -> Expression {
    let schema = DFSchema::try_from(schema()).unwrap();
    let expr = state.create_logical_expr(text, &schema).unwrap();
    state.create_physical_expr(expr, &schema).unwrap()
}

#[test]
fn expressions_round_trip() {
    let state = state();
    let (functions, schema) = (Functions::of(&state), schema());
    let context =
        DecodeContext { functions: &functions, config: state.config_options(), schema: &schema };
    for text in WRITTEN {
        let expr = plan(&state, text);
        let mut to = Writer::new();
        expression::write(&expr, &functions, &mut to)
            .unwrap_or_else(|| panic!("{text} was not encoded"));
        let bytes = to.finish();
        let mut from = Reader::new(&bytes);
        assert!(expression::read(&mut from, context).unwrap().eq(&expr), "{text}");
        assert_eq!(from.end(), Ok(()), "{text}");
        for end in 0..bytes.len() {
            let truncated = expression::read(&mut Reader::new(&bytes[..end]), context);
            assert!(truncated.is_err(), "{text} truncated at {end}");
        }
    }
}

#[test]
fn volatile_expressions_are_not_encoded() {
    let state = state();
    let functions = Functions::of(&state);
    for text in ["random() < 0.5", "n + random() > 1"] {
        let written = expression::write(&plan(&state, text), &functions, &mut Writer::new());
        assert!(written.is_none(), "{text}");
    }
}

#[test]
fn fragments_round_trip() {
    let mut fragment = Fragment::events(&stream(), &schema(), Order::Sequential);
    fragment.steps.push(super::Step::limit(7));
    let bucket = Some(Bucket { keys: "keys".into(), number: 1, count: 2 });
    let bytes =
        Request { fragment: joined(fragment), caller: Caller::Role("größe".into()), bucket }
            .encode();
    let read = Request::decode(&bytes).unwrap();
    assert_eq!((read.encode(), read.depth()), (bytes.clone(), 1));
    assert_eq!(read.caller, Caller::Role("größe".into()));
    let Source::Join(join) = &read.fragment.source else { panic!("no join: {read:?}") };
    let Source::Events { columns, order, .. } = &join.left.fragment.source else {
        panic!("{join:?}")
    };
    assert!(columns.iter().eq(schema().fields().iter().map(|field| field.name())));
    assert_eq!((*order, join.left.fragment.steps.len()), (Order::Sequential, 1));
    assert_eq!(join.left.fragment.steps[0].bytes, super::Step::limit(7).bytes);
    for end in 0..bytes.len() {
        assert!(Request::decode(&bytes[..end]).is_err(), "truncated at {end}");
    }
}

#[test]
fn decoding_rejects_joins_beyond_the_maximum_depth() {
    let mut fragment = Fragment::events(&stream(), &schema(), Order::Any);
    for depth in 1..=DEPTH_MAX + 1 {
        fragment = joined(fragment);
        let bytes =
            Request { fragment: fragment.clone(), caller: Caller::Unrestricted, bucket: None }
                .encode();
        assert_eq!(Request::decode(&bytes).is_ok(), depth <= DEPTH_MAX);
    }
}

/// Returns a fragment that joins `left` with a scan.
fn joined(left: Fragment) -> Fragment {
    let side = |fragment, distribution| Side {
        stream: StreamId(4),
        name: "s".into(),
        parts: vec![OffsetRange {
            partition: PartitionNumber(3),
            first: Offset(2),
            end: Offset(9),
        }],
        fragment,
        schema: schema(),
        keys: "keys".into(),
        distribution,
    };
    let left = side(left, Distribution::Bucket(vec![PartitionNumber(3)]));
    let right = side(Fragment::events(&stream(), &schema(), Order::Any), Distribution::Broadcast);
    let join = Join { left, right, condition: "condition".into() };
    Fragment { source: Source::Join(Arc::new(join)), steps: Vec::new() }
}

#[test]
fn each_text_is_sent_once() {
    let texts = (100..612).map(|n| Some(n.to_string().repeat(8 << 10)));
    let texts = StringViewArray::from_iter(texts);
    let text_bytes = texts.len() * 3 * (8 << 10);
    let item = Arc::new(Field::new_list_field(DataType::Utf8View, true));
    let ends = OffsetBuffer::from_lengths(vec![1; texts.len()]);
    let lists: ArrayRef = Arc::new(ListArray::new(item, ends, Arc::new(texts.clone()), None));
    let texts: ArrayRef = Arc::new(texts);
    let batch = RecordBatch::try_from_iter([("text", texts), ("list", lists)]).unwrap();
    let pieces = fragment::pieces(batch.clone()).unwrap();
    let sent: usize = pieces.iter().map(|piece| piece.len()).sum();
    assert!(1 < pieces.len() && sent < 2 * text_bytes + (1 << 20), "{sent} bytes");
    let schema = batch.schema();
    let received =
        pieces.into_iter().filter_map(|piece| exec::batch(&schema, piece, &Count::new()).unwrap());
    let received: Vec<RecordBatch> = received.collect();
    assert_eq!(concat_batches(&schema, &received).unwrap(), batch);
}

/// A fake remote node that counts concurrent fragments.
#[derive(Debug, Default)]
struct CountingNode {
    now: AtomicUsize,
    most: AtomicUsize,
    all: AtomicUsize,
}

#[async_trait]
impl RemotePartition for CountingNode {
    fn location(&self) -> String {
        "another node".into()
    }

    async fn execute_fragment(
        &self,
        _: Bytes,
        _: Offset,
        _: Offset,
    ) -> Result<FragmentOutput, SqlError> {
        let now = self.now.fetch_add(1, Ordering::Relaxed) + 1;
        self.most.fetch_max(now, Ordering::Relaxed);
        self.all.fetch_add(1, Ordering::Relaxed);
        // Let all other fragments that have a permit start before this one ends.
        tokio::task::yield_now().await;
        self.now.fetch_sub(1, Ordering::Relaxed);
        Ok(Box::pin(futures::stream::empty()))
    }
}

#[tokio::test]
async fn a_scan_limits_its_concurrent_fragments() {
    let nodes = Arc::new(CountingNode::default());
    let part = |number| RemoteRange {
        partition: PartitionNumber(number),
        first: Offset::ZERO,
        end: Offset(1),
        events: Arc::<CountingNode>::clone(&nodes),
        order: Order::Any,
    };
    let plan = RemoteExec::new(
        &stream(),
        (0..1_000).map(part).collect(),
        schema(),
        None,
        Caller::Unrestricted,
    );
    let rows = collect(Arc::new(plan), state().task_ctx()).await.unwrap();
    assert!(rows.is_empty());
    assert_eq!(nodes.all.load(Ordering::Relaxed), 1_000);
    assert_eq!(nodes.most.load(Ordering::Relaxed), exec::STARTING_FRAGMENTS_MAX);
}

#[tokio::test]
async fn a_fragment_respects_its_callers_memory_quota() {
    let dir = tempfile::tempdir().unwrap();
    let host = Arc::new(MemHost::new(dir.path()));
    let options = EngineOptions::new(dir.path().join("temp"));
    let engine = Engine::new(Arc::<MemHost>::clone(&host), options).unwrap();
    let create = "CREATE STREAM s (n BIGINT) WITH (partitions = 1)";
    for sql in [create, "INSERT INTO s SELECT value FROM range(1000)"] {
        engine.run(sql, Freshness::Linearizable).await.unwrap().collect().await.unwrap();
    }
    let (name, quotas) = ("ann".into(), [(Quota::QueryMemory, Some(1_024))].into());
    let ann = AccessCommand::CreateRole {
        name,
        login: false,
        verifiers: None,
        if_not_exists: false,
        quotas,
    };
    let mut meta = Meta::default();
    meta.apply(Index(1), &MetaCommand::Access(ann).encode()).unwrap();
    host.set_roles(Arc::clone(meta.access()));

    // A top-k keeps its rows in memory and cannot spill.
    let (state, numbers) = (state(), Arc::new(schema().project(&[0]).unwrap()));
    let mut fragment = Fragment::events(&stream(), &numbers, Order::Any);
    let order = [PhysicalSortExpr::new_default(plan(&state, "n"))].into();
    let top = SortExec::new(order, Arc::new(EmptyExec::new(numbers))).with_fetch(Some(500));
    let top: Arc<dyn ExecutionPlan> = Arc::new(top);
    let Some(Pushdown::Partial(top)) = step::of(&top, &Functions::of(&state)) else {
        panic!("the sort was not pushed down")
    };
    fragment.steps.push(top);
    let execute_fragment = async |caller| {
        let sent = Request { fragment: fragment.clone(), caller, bucket: None }.encode();
        let (stream, partition) = (Arc::clone(&host.catalog()["s"]), PartitionNumber(0));
        let over = FragmentInput { stream, partition, start: Offset::ZERO, end: Offset(1_000) };
        engine.execute_fragment(Request::decode(&sent)?, over).await?.try_collect::<Vec<_>>().await
    };
    assert!(!execute_fragment(Caller::Unrestricted).await.unwrap().is_empty());
    let refused = execute_fragment(Caller::Role("ann".into())).await.unwrap_err();
    assert!(refused.to_string().contains("1024 bytes of memory"), "{refused}");
}
