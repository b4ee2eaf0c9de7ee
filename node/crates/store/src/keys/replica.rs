//! The replica row, one per group on this node. It records the start of the log, the checkpoint at
//! that position, and the end of the sealed events.
//!
//! ```text
//! Key:   'r' | group u64 BE
//! Value: version 2 | voters: list of u64 | learners: list of u64 | truncated index u64 |
//!        truncated term u64 | checkpoint: optional (bytes u64, CRC32 u32) | sealed end u64 | CRC32
//! ```
//!
//! Version 1 has no learners.
//!
//! The checkpoint itself is in the state database (see [`super::checkpoint`]). This row is written
//! only after the checkpoint is durable, so the reference never dangles.

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{GroupId, Index, NodeId, Offset, Term};
use alluvium_core::replica::{LogPosition, Members};

use super::{add_checksum, group_key, group_of, strip_checksum};

const TAG: u8 = b'r';
const VERSION: u8 = 2;
const VERSION_WITHOUT_LEARNERS: u8 = 1;

/// A decoded replica row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaRow {
    /// The group's membership as of `truncated`.
    pub(crate) members: Members,
    /// The log starts after this position.
    pub(crate) truncated: LogPosition,
    /// The checkpoint at `truncated`, or `None` if the log was never truncated.
    pub(crate) checkpoint: Option<CheckpointDigest>,
    /// Events before this offset are in segments or were deleted by retention. Segments after it
    /// belong to the checkpoint's load.
    pub(crate) sealed_end: Offset,
}

/// The length and checksum of a checkpoint, used to verify it on read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointDigest {
    pub(crate) state_bytes: u64,
    pub(crate) checksum: u32,
}

/// First key of the family.
pub(crate) const FIRST: [u8; 1] = [TAG];
/// Exclusive upper bound of the family.
pub(crate) const AFTER: [u8; 1] = [TAG + 1];

pub(crate) fn key(group: GroupId) -> [u8; 9] {
    group_key(TAG, group)
}

pub(crate) fn decode_key(key: &[u8]) -> Option<GroupId> {
    group_of(TAG, key)
}

pub(crate) fn encode(replica: &ReplicaRow) -> Vec<u8> {
    let Members { voters, learners } = &replica.members;
    let mut row = Writer::with_capacity(64 + 8 * (voters.len() + learners.len()));
    row.u8(VERSION);
    for nodes in [voters, learners] {
        row.count(nodes.len());
        nodes.iter().for_each(|node| row.u64(node.0));
    }
    row.u64(replica.truncated.index.0);
    row.u64(replica.truncated.term.0);
    row.flag(replica.checkpoint.is_some());
    if let Some(CheckpointDigest { state_bytes, checksum }) = replica.checkpoint {
        row.u64(state_bytes);
        row.u32(checksum);
    }
    row.u64(replica.sealed_end.0);
    add_checksum(&row.finish())
}

pub(crate) fn decode(encoded: &[u8]) -> Result<ReplicaRow, Malformed> {
    let mut row = Reader::new(strip_checksum(encoded)?);
    let version = row.version_up_to(VERSION)?;
    let voters = nodes(&mut row)?;
    let learners = if version == VERSION_WITHOUT_LEARNERS { Vec::new() } else { nodes(&mut row)? };
    let truncated = LogPosition { index: Index(row.u64()?), term: Term(row.u64()?) };
    let checkpoint = if row.flag()? {
        Some(CheckpointDigest { state_bytes: row.u64()?, checksum: row.u32()? })
    } else {
        None
    };
    let sealed_end = Offset(row.u64()?);
    row.end()?;
    let members = Members { voters, learners };
    Ok(ReplicaRow { members, truncated, checkpoint, sealed_end })
}

fn nodes(row: &mut Reader<'_>) -> Result<Vec<NodeId>, Malformed> {
    let count = row.count(8)?;
    let mut nodes = Vec::with_capacity(count);
    for _ in 0..count {
        nodes.push(NodeId(row.u64()?));
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_round_trip(
            voters: Vec<u64>,
            learners: Vec<u64>,
            index: u64,
            term: u64,
            checkpoint: Option<(u64, u32)>,
            sealed_end: u64,
        ) {
            let row = ReplicaRow {
                members: Members {
                    voters: voters.into_iter().map(NodeId).collect(),
                    learners: learners.into_iter().map(NodeId).collect(),
                },
                truncated: LogPosition { index: Index(index), term: Term(term) },
                checkpoint: checkpoint.map(|(state_bytes, checksum)| {
                    CheckpointDigest { state_bytes, checksum }
                }),
                sealed_end: Offset(sealed_end),
            };
            prop_assert_eq!(decode(&encode(&row)).unwrap(), row);
        }

        #[test]
        fn keys_lie_inside_the_family(group: u64) {
            let key = key(GroupId(group));
            prop_assert!(FIRST[..] <= key[..] && key[..] < AFTER[..]);
            prop_assert_eq!(decode_key(&key), Some(GroupId(group)));
        }
    }
}
