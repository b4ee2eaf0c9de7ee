//! What a statement asks of the node that maintains a shard, and the updates that a shard sends.
//!
//! Layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! version u8 = 1 | kind u8 | then, for the kinds 1 to 9:
//! reach, hold: view u64 | shard u32 | fingerprint u64 | frontiers
//! advance:     lease u64 | frontiers
//! scan:        lease u64 | list of (start bytes | end bytes)
//! audit:       view u64 | shard u32 | fingerprint u64
//! follow:      lease u64
//! export:      view u64 | shard u32 | fingerprint u64
//! snapshot:    see `snapshot_request`
//! flush:       as reach
//! kind 20:     see `round_request`
//! frontiers:   list of (stream u64 | list of (partition u32 | next offset u64))
//! ```
//!
//! An update, in response to a request of that version:
//!
//! ```text
//! kind u8 | then, for the kinds 1 to 5:
//! rows:        list of (weight i64) | Arrow IPC stream bytes
//! reached:     frontiers
//! overflow:    nothing
//! interrupted: reason text
//! dropped:     as rows; only for a view with a change log, and so from cluster version 11 on
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::StreamId;
use alluvium_core::meta::holds_codec::{decode_positions, encode_positions};
use alluvium_core::stream::Frontier;
use alluvium_formats::rows::decode_any_payload;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Changes, KeyRange, conform};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;

use crate::feed::Update;
use crate::round_request::RoundRequest;
pub use crate::snapshot_request::ShardId;
use crate::snapshot_request::{SnapshotRequest, Wanted};

const VERSION: u8 = 1;

/// The frontier of each stream.
pub type Frontiers = BTreeMap<StreamId, Frontier>;

/// A request to the node that maintains a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardRequest {
    /// Advances the shard to at least these frontiers. The response is empty.
    Reach(ShardId, Frontiers),
    /// Stops the shard at or beyond these frontiers, for as long as the response stays open. That
    /// has the number of a lease, followed by the shard's progress.
    Hold(ShardId, Frontiers),
    /// Advances a held shard to exactly these frontiers. The response is its progress.
    Advance(u64, Frontiers),
    /// Reads a held shard. The rows in the response do not depend on how long the lease lasts.
    Scan(u64, Vec<KeyRange>),
    /// Audits the shard. The response is the row of `AUDIT VIEW`.
    Audit(ShardId),
    /// Subscribes to a held shard. The response has its frontiers and then its further updates, and
    /// outlasts the lease.
    Follow(u64),
    /// Sends the stored state of a copy. The response is its progress, and then its chunks.
    Export(ShardId),
    /// Reads without stopping the shard. Needs cluster version 11.
    Snapshot(SnapshotRequest),
    /// Like `Reach`, and makes the state durable. Needs cluster version 11.
    Flush(ShardId, Frontiers),
    /// Concerns the rounds of a view with stages. Needs cluster version 11.
    Round(Wanted, RoundRequest),
}

impl ShardRequest {
    /// Returns the wire form.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        match self {
            ShardRequest::Reach(id, frontiers) | ShardRequest::Hold(id, frontiers) => {
                writer.u8(if matches!(self, ShardRequest::Reach(..)) { 1 } else { 2 });
                id.encode(&mut writer);
                encode_positions(&mut writer, frontiers);
            }
            ShardRequest::Advance(lease, frontiers) => {
                writer.u8(3);
                writer.u64(*lease);
                encode_positions(&mut writer, frontiers);
            }
            ShardRequest::Scan(lease, ranges) => {
                writer.u8(4);
                writer.u64(*lease);
                writer.count(ranges.len());
                ranges.iter().flat_map(|it| [&it.start, &it.end]).for_each(|key| writer.bytes(key));
            }
            ShardRequest::Audit(id) => {
                writer.u8(5);
                id.encode(&mut writer);
            }
            ShardRequest::Follow(lease) => {
                writer.u8(6);
                writer.u64(*lease);
            }
            ShardRequest::Export(id) => {
                writer.u8(7);
                id.encode(&mut writer);
            }
            ShardRequest::Flush(id, frontiers) => {
                writer.u8(9);
                id.encode(&mut writer);
                encode_positions(&mut writer, frontiers);
            }
            ShardRequest::Round(wanted, request) => {
                writer.u8(20);
                request.encode(*wanted, &mut writer);
            }
            ShardRequest::Snapshot(request) => {
                writer.u8(8);
                request.encode(&mut writer);
            }
        }
        writer.finish()
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<ShardRequest, Malformed> {
        let reader = &mut Reader::new(bytes);
        reader.version(VERSION)?;
        let request = match reader.u8()? {
            1 => ShardRequest::Reach(ShardId::decode(reader)?, decode_positions(reader)?),
            2 => ShardRequest::Hold(ShardId::decode(reader)?, decode_positions(reader)?),
            3 => ShardRequest::Advance(reader.u64()?, decode_positions(reader)?),
            4 => {
                let lease = reader.u64()?;
                let ranges = (0..reader.count(8)?).map(|_| {
                    let start = reader.bytes()?.into();
                    let end = reader.bytes()?.into();
                    Ok(KeyRange { start, end, skipped: 0 })
                });
                ShardRequest::Scan(lease, ranges.collect::<Result<_, Malformed>>()?)
            }
            5 => ShardRequest::Audit(ShardId::decode(reader)?),
            6 => ShardRequest::Follow(reader.u64()?),
            7 => ShardRequest::Export(ShardId::decode(reader)?),
            8 => ShardRequest::Snapshot(SnapshotRequest::decode(reader)?),
            9 => ShardRequest::Flush(ShardId::decode(reader)?, decode_positions(reader)?),
            20 => {
                let (wanted, request) = RoundRequest::decode(reader)?;
                ShardRequest::Round(wanted, request)
            }
            found => {
                return Err(Malformed::Unknown { what: "request", found: found.into(), at: 1 });
            }
        };
        reader.end().map(|()| request)
    }
}

/// Returns the wire form of an update.
pub fn encode_update(update: &Update) -> Bytes {
    let mut writer = Writer::new();
    match update {
        Update::Rows(changes) | Update::Dropped(changes) => {
            writer.u8(if matches!(update, Update::Rows(_)) { 1 } else { 5 });
            writer.count(changes.weights.len());
            changes.weights.iter().for_each(|weight| writer.i64(*weight));
            writer.bytes(&wire::encode_batch(&changes.rows));
        }
        Update::Reached(frontiers) => {
            writer.u8(2);
            encode_positions(&mut writer, frontiers);
        }
        Update::Overflow => writer.u8(3),
        Update::Interrupted(reason) => {
            writer.u8(4);
            writer.text(reason);
        }
    }
    writer.finish()
}

/// Reads an update of a result with the columns of `schema`.
pub fn decode_update(bytes: &Bytes, schema: &SchemaRef) -> Result<Update, Malformed> {
    let reader = &mut Reader::new(bytes);
    let update = match reader.u8()? {
        kind @ (1 | 5) => {
            let weights = (0..reader.count(8)?).map(|_| reader.i64());
            let weights = weights.collect::<Result<Vec<_>, _>>()?;
            let rows = decode_rows(bytes.slice_ref(reader.bytes()?), schema)
                .map_err(|error| Malformed::inconsistent(error.to_string()))?;
            if rows.num_rows() != weights.len() {
                return Err(Malformed::inconsistent("the rows and their weights differ in number"));
            }
            let update = if kind == 1 { Update::Rows } else { Update::Dropped };
            update(Arc::new(Changes { rows, weights }))
        }
        2 => Update::Reached(Arc::new(decode_positions(reader)?)),
        3 => Update::Overflow,
        4 => Update::Interrupted(reader.text()?.into()),
        found => return Err(Malformed::Unknown { what: "update", found: found.into(), at: 0 }),
    };
    reader.end().map(|()| update)
}

/// Reads an IPC stream of one batch in place, so that a wrong length in it allocates nothing.
pub fn decode_rows(bytes: Bytes, schema: &SchemaRef) -> Result<RecordBatch, SqlError> {
    let rows = decode_any_payload(bytes).map_err(SqlError::unavailable)?;
    Ok(conform(schema, rows.columns().into(), rows.num_rows())?)
}

/// Returns true if no partition of `frontiers` lies before `floor`.
pub fn includes(frontiers: &Frontiers, floor: &Frontiers) -> bool {
    floor.iter().all(|(stream, ends)| {
        let next = |partition| frontiers.get(stream).and_then(|it| it.0.get(partition).copied());
        ends.0.iter().all(|(partition, end)| *end <= next(partition).unwrap_or_default())
    })
}

/// Advances each partition of `frontiers` that lies before `other`.
pub fn merge(frontiers: &mut Frontiers, other: &Frontiers) {
    for (stream, reached) in other {
        frontiers.entry(*stream).or_default().merge(reached);
    }
}
