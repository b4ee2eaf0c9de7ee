//! The format of the messages between a statement and a shard.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::stream::Frontier;
use alluvium_dataflow::request::{
    ShardId, ShardRequest, decode_rows, decode_update, encode_update,
};
use alluvium_formats::wire;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};

#[test]
fn the_first_version_is_read() {
    let word = |value: u64| value.to_le_bytes().to_vec();
    let half = |value: u32| value.to_le_bytes().to_vec();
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
    let reach_built = [vec![1, 8], word(3), half(0), word(77), half(0)].concat();
    let request = ShardRequest::ReachBuilt(id, Default::default());
    assert_eq!(request.encode(), reach_built);
    assert_eq!(ShardRequest::decode(&reach_built), Ok(request));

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
