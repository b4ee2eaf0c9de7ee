//! The format of the messages between a statement and a shard.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::meta::rounds::RoundId;
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use alluvium_dataflow::request::{
    ShardId, ShardRequest, decode_rows, decode_update, encode_update,
};
use alluvium_dataflow::round_request::{Delivery, Pull, Report, RoundRequest};
use alluvium_dataflow::snapshot_request::{Grant, Need, Omitted, Page, SnapshotRequest, Wanted};
use alluvium_formats::wire;
use alluvium_views::dataflow::{KeyRange, Progress};
use arrow::array::{ArrayRef, Int64Array, RecordBatch};

fn word(value: u64) -> Vec<u8> {
    value.to_le_bytes().to_vec()
}

fn half(value: u32) -> Vec<u8> {
    value.to_le_bytes().to_vec()
}

/// Returns a request for a snapshot of each kind, with its wire form.
pub(super) fn snapshot_requests() -> Vec<(ShardRequest, Vec<u8>)> {
    let wanted = Wanted { id: ShardId { view: ViewId(3), shard: 1, fingerprint: 77 }, catalog: 5 };
    let copy = || [word(3), half(1), word(77), word(5)].concat();
    let key = |byte| [half(1), vec![byte]].concat();
    let ranges = vec![KeyRange { start: vec![8], end: vec![9], skipped: 2 }];
    let requests = [
        (SnapshotRequest::Read(wanted, [].into(), Need::Any), vec![copy(), half(0), vec![0]]),
        (SnapshotRequest::Follow(wanted, [].into(), Need::Built), vec![copy(), half(0), vec![1]]),
        (SnapshotRequest::Bookmark(wanted, true), vec![copy(), vec![1]]),
        (
            SnapshotRequest::Cut(7, [].into(), Some(Time(9))),
            vec![word(7), half(0), vec![1], word(9)],
        ),
        (
            SnapshotRequest::Scan { lease: 7, index: Some(4), is_last: false, ranges },
            vec![word(7), vec![1], word(4), vec![0], half(1), key(8), key(9), word(2)],
        ),
        (SnapshotRequest::Entries(7, vec![8]), vec![word(7), key(8)]),
        (SnapshotRequest::Probe(wanted, Need::Current), vec![copy(), vec![2]]),
        (SnapshotRequest::Sort(wanted), vec![copy()]),
    ];
    let each = (1..).zip(requests).map(|(kind, (request, parts))| {
        (ShardRequest::Snapshot(request), [vec![1, 8, kind], parts.concat()].concat())
    });
    each.collect()
}

#[test]
fn the_messages_for_snapshots_keep_their_form() {
    for (request, bytes) in snapshot_requests() {
        assert_eq!(request.encode(), bytes);
        assert_eq!(ShardRequest::decode(&bytes), Ok(request));
    }
    let progress = Progress::default().encode();
    let bytes =
        [word(7), half(progress.len() as u32), progress, half(1), word(2), word(3)].concat();
    let grant =
        Grant { lease: 7, omitted: vec![Omitted { events: 2, rows: 3 }], ..Grant::default() };
    assert_eq!(grant.encode(), bytes);
    assert_eq!(Grant::decode(&bytes), Ok(grant));
    let bytes = [half(1), half(1), vec![4], half(1), vec![5, 1], half(1), vec![6]].concat();
    let page = Page { entries: vec![(vec![4], vec![5])], next: Some(vec![6]) };
    assert_eq!(page.encode(), bytes);
    assert_eq!(Page::decode(&bytes), Ok(page));
}

#[test]
fn the_first_version_is_read() {
    let bytes = [vec![1, 3], word(7), half(1), word(9), half(1), half(2), word(500)].concat();
    let frontier = Frontier([(PartitionNumber(2), Offset(500))].into());
    let request = ShardRequest::Advance(7, [(StreamId(9), frontier)].into());
    assert_eq!(request.encode(), bytes);
    assert_eq!(ShardRequest::decode(&bytes), Ok(request));
    let follow = [vec![1, 6], word(7)].concat();
    assert_eq!(ShardRequest::decode(&follow), Ok(ShardRequest::Follow(7)));
    let export = [vec![1, 7], word(3), half(0), word(77)].concat();
    let id = ShardId { view: ViewId(3), shard: 0, fingerprint: 77 };
    assert_eq!(ShardRequest::Export(id).encode(), export);
    assert_eq!(ShardRequest::decode(&export), Ok(ShardRequest::Export(id)));
    let flush = [vec![1, 9], word(3), half(0), word(77), half(0)].concat();
    assert_eq!(ShardRequest::Flush(id, [].into()).encode(), flush);
    assert_eq!(ShardRequest::decode(&flush), Ok(ShardRequest::Flush(id, [].into())));

    let values: ArrayRef = Arc::new(Int64Array::from(vec![5]));
    let rows = RecordBatch::try_from_iter([("n", values)]).unwrap();
    let ipc = wire::encode_batch(&rows).to_vec();
    let removal = [vec![1], half(1), word(u64::MAX), half(ipc.len() as u32), ipc].concat();
    let reached = [&[2], &bytes[10..]].concat();
    for update in [removal, reached, vec![3], [vec![4], half(2), b"no".into()].concat()] {
        let decoded = decode_update(&update.clone().into(), &rows.schema()).unwrap();
        assert_eq!(encode_update(&decoded), update);
    }
    let empty = decode_rows(wire::encode_batch(&rows.slice(0, 0)), &rows.schema());
    assert_eq!(empty.unwrap().num_rows(), 0);
}

/// Returns a request about rounds of each kind, with its wire form.
pub(super) fn round_requests() -> Vec<(ShardRequest, Vec<u8>)> {
    let wanted = Wanted { id: ShardId { view: ViewId(3), shard: 1, fingerprint: 77 }, catalog: 5 };
    let after = RoundId { view: ViewId(3), run: 7, number: 9 };
    let id = || [word(3), word(7), word(9)].concat();
    let pull = Pull { after, actions: 4, stage: 2, senders: vec![6] };
    let requests = [
        (RoundRequest::Pull(pull), [id(), half(4), vec![2, 0], half(1), half(6)].concat()),
        (RoundRequest::Read(after), id()),
        (RoundRequest::Follow(7), word(7)),
        (RoundRequest::Keep(7), word(7)),
        (RoundRequest::Export(8), word(8)),
        (RoundRequest::Turn, Vec::new()),
        (RoundRequest::Describe, Vec::new()),
        (RoundRequest::Changes(after, 12), [id(), word(12)].concat()),
    ];
    let each = (1..).zip(requests).map(|(kind, (request, rest))| {
        let parts = [vec![1, 20, kind], word(3), half(1), word(77), word(5), rest];
        (ShardRequest::Round(wanted, request), parts.concat())
    });
    each.collect()
}

/// Returns the wire forms of a delivery and of a report.
pub(super) fn round_responses() -> [Vec<u8>; 2] {
    let traffic = [vec![2, 0], word(3), word(4), word(5), half(1), half(1), vec![8], word(6)];
    [
        [half(6), vec![3], half(1), half(1), vec![8]].concat(),
        [vec![0], word(9), half(1), traffic.concat()].concat(),
    ]
}

#[test]
fn the_messages_for_rounds_keep_their_form() {
    for (request, bytes) in round_requests() {
        assert_eq!(request.encode(), bytes);
        assert_eq!(ShardRequest::decode(&bytes), Ok(request));
    }
    let [delivery, report] = round_responses();
    assert_eq!(Delivery::decode(&delivery).unwrap().encode(), delivery);
    assert_eq!(Report::decode(&report).unwrap().encode(), report);
}
