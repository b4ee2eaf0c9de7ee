//! Tests of the parts of distributed execution. `tests/it/distributed.rs` tests whole queries.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use alluvium_core::ids::{NodeId, Offset, PartitionNumber, StreamId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_query::EngineOptions;
use alluvium_query::distributed::batches;
use alluvium_query::host::CatalogHost;
use alluvium_query::host::{FragmentOutput, RemotePartition};
use alluvium_query::testing::MemHost;
use alluvium_query::testing::internals::{
    Choice, Codec, OffsetRange, Order, Readers, RemoteExec, RemoteRange, Request,
    STARTING_FRAGMENTS_MAX, Scan, TaskId, assign, base_session,
};
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{Statement, parse};
use arrow::array::{Array, ArrayRef, ListArray, RecordBatch, StringViewArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field};
use async_trait::async_trait;
use bytes::Bytes;
use datafusion::physical_plan::collect;

#[test]
fn requests_round_trip_between_nodes_of_one_version() {
    let task = TaskId { statement: u128::MAX - 1, stage: 2, number: 3 };
    let create =
        |caller| Request::Create { task, count: 4, node: NodeId(6), caller, plan: "plan".into() };
    for request in [
        Request::Probe,
        create(Caller::Unrestricted),
        create(Caller::Role("ann".into())),
        Request::Execute { task, partition: 5 },
        Request::Report { task },
    ] {
        let mut bytes = request.encode().to_vec();
        assert_eq!(Request::decode(&bytes).unwrap(), request);
        assert!((0..bytes.len()).all(|length| Request::decode(&bytes[..length]).is_err()));
        // The version is the first character of the key, which follows its length.
        bytes[4] += 1;
        assert_eq!(Request::decode(&bytes).unwrap_err().kind(), ErrorKind::Unavailable);
    }
}

#[test]
fn partitions_go_to_the_nearest_or_the_least_loaded_replica() {
    let partitions: [(u64, &[u64]); 5] =
        [(90, &[1, 2, 3]), (10, &[1, 2, 3]), (50, &[1, 3, 2]), (5, &[3, 2]), (5, &[])];
    let all = (0..).zip(partitions).map(|(number, (events, nodes))| Readers {
        stream: StreamId(1),
        partition: PartitionNumber(number),
        events,
        nodes: nodes.iter().copied().map(NodeId).collect(),
    });
    let all = Vec::from_iter(all);
    let nodes = |choice| Vec::from_iter(assign(&all, choice).into_values().map(|node| node.0));
    assert_eq!(nodes(Choice::Nearest), [1, 1, 1, 3]);
    assert_eq!(nodes(Choice::LeastLoaded), [1, 2, 3, 2]);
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
    let pieces = batches::pieces(batch.clone()).unwrap();
    let sizes =
        pieces.iter().map(|it| lz4_flex::block::decompress_size_prepended(it).unwrap().len());
    let sent: usize = sizes.sum();
    assert!(1 < pieces.len() && sent < 2 * text_bytes + (1 << 20), "{sent} bytes");
    let schema = batch.schema();
    let received = Vec::from_iter(pieces.iter().map(|it| batches::batch(&schema, it).unwrap()));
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
    let dir = tempfile::tempdir().unwrap();
    let (host, options) = (Arc::new(MemHost::new(dir.path())), EngineOptions::new(dir.path()));
    let state = base_session(&options).unwrap();
    let parsed = parse("CREATE STREAM s (n BIGINT)", Placeholders::Values(&[])).unwrap();
    let Statement::CreateStream { definition, .. } = parsed else { panic!("not CREATE STREAM") };
    host.create_stream(*definition, false, None).await.unwrap();
    let nodes = Arc::new(CountingNode::default());
    let ranges = (0..1_000).map(PartitionNumber).map(|partition| RemoteRange {
        offsets: OffsetRange { partition, first: Offset::ZERO, end: Offset(1) },
        events: Arc::<CountingNode>::clone(&nodes),
        order: Order::Any,
    });
    let scan = Scan::new(&host.catalog()["s"], &[0], None).unwrap();
    let plan = RemoteExec::new(scan, ranges.collect(), Codec::of(state.config()).unwrap());
    assert!(collect(Arc::new(plan), state.task_ctx()).await.unwrap().is_empty());
    assert_eq!(nodes.all.load(Ordering::Relaxed), 1_000);
    assert_eq!(nodes.most.load(Ordering::Relaxed), STARTING_FRAGMENTS_MAX);
}
