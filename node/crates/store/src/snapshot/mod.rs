//! Raft snapshots, for replicas that are behind the start of their leader's log.
//!
//! A snapshot is the leader's durable checkpoint and the segments up to it. The node handles
//! transport and scheduling; this module provides the steps:
//!
//! 1. The leader pins the snapshot as a [`GroupSnapshot`].
//! 2. The follower writes the files that it lacks to a [`Staging`], and gets a
//!    [`Staged`](crate::Staged).
//! 3. The log writer replaces the group's checkpoint, manifest and log in one batch ([`install`]).
//! 4. [`crate::PartitionLog::install`] publishes the new segments to readers.
//!
//! Incoming files are stored in `segments/<group>/incoming` and named after their contents, so a
//! transfer can resume after a restart or a leader change. They get a local id and name only once
//! they are complete.
//!
//! Invariants: the checkpoint and segments of a snapshot are consistent; a file gets an id only
//! after it is synced and its length, checksum and footer match the offer; a crash at any point
//! leaves either the old or the new state of the group, intact.

pub(crate) mod install;
pub(crate) mod source;
pub(crate) mod staging;

use std::path::Path;

use alluvium_core::ids::{GroupId, Offset, SegmentId};
use alluvium_core::replica::LogPosition;
use bytes::Bytes;

pub use source::GroupSnapshot;
pub use staging::Staging;

use crate::error::StoreError;
use crate::segment::{Segment, manifest};

/// Maximum segments in a snapshot. Merging keeps even a partition of several terabytes far below
/// this.
const SEGMENTS_MAX: usize = 100_000;

/// Maximum size of a received file. Merged files are at most 128 MiB, but a newly sealed one is as
/// large as its tail was.
const FILE_BYTES_MAX: u64 = 8 << 30;

/// Describes the segments of a snapshot. It is sent ahead of the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The log position of the checkpoint.
    pub position: LogPosition,
    /// The first retained offset.
    pub start: Offset,
    /// The end offset of the checkpoint's state machine.
    pub sealed_end: Offset,
    /// The segments, contiguous and in offset order. Any after `sealed_end` belong to a load.
    pub segments: Vec<SegmentOffer>,
}

/// Describes one file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentOffer {
    /// The segment's id on the sending node.
    pub id: SegmentId,
    /// Offset of the first event.
    pub first: Offset,
    /// The offset after the last event.
    pub end: Offset,
    /// Length of the file.
    pub file_bytes: u64,
    /// CRC32 of the file.
    pub file_crc: u32,
    /// The segment's encoded manifest row.
    pub row: Bytes,
}

impl SegmentOffer {
    pub(crate) fn new(segment: &Segment) -> SegmentOffer {
        SegmentOffer {
            id: segment.id,
            first: segment.first,
            end: segment.end,
            file_bytes: segment.file_bytes,
            file_crc: segment.checksums.file,
            row: manifest::encode(segment).into(),
        }
    }

    /// True if `segment` has the same offset range, length and checksum as this offer.
    pub(crate) fn matches(&self, segment: &Segment) -> bool {
        let same_range = self.first == segment.first && self.end == segment.end;
        same_range
            && self.file_crc == segment.checksums.file
            && self.file_bytes == segment.file_bytes
    }

    /// Returns the content-derived file name under which a transfer can resume after a restart.
    fn staging_name(&self) -> String {
        let SegmentOffer { first, end, file_crc, .. } = self;
        format!("{:020}-{:020}-{file_crc:08x}.part", first.0, end.0)
    }
}

impl SnapshotOffer {
    /// Returns the total size of the files. The sum saturates, because the offer is untrusted.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        let bytes = self.segments.iter().map(|segment| segment.file_bytes);
        bytes.fold(0, u64::saturating_add)
    }

    /// Validates the offer and decodes its manifest rows.
    pub(crate) fn describe(&self, group: GroupId, dir: &Path) -> Result<Vec<Segment>, StoreError> {
        let invalid = |reason: String| StoreError::Staging { group, reason };
        if SEGMENTS_MAX < self.segments.len() {
            return Err(invalid(format!("{} segments are offered", self.segments.len())));
        }
        if manifest::END_MAX < self.sealed_end {
            return Err(invalid(format!("end offset {} is out of range", self.sealed_end)));
        }
        let mut described = Vec::with_capacity(self.segments.len());
        let mut next = self.segments.first().map_or(self.sealed_end, |segment| segment.first);
        if self.start < next || self.sealed_end < self.start {
            let reason = format!("start {} is not in {next}..{}", self.start, self.sealed_end);
            return Err(invalid(reason));
        }
        for offer in &self.segments {
            let segment = manifest::decode(group, offer.id, dir, &offer.row)
                .map_err(|malformed| invalid(format!("the row of {}: {malformed}", offer.id)))?;
            if !offer.matches(&segment) {
                return Err(invalid(format!("{} does not match its manifest row", offer.id)));
            }
            let spans_end = segment.first < self.sealed_end && self.sealed_end < segment.end;
            if segment.first != next || spans_end {
                let (first, end) = (segment.first, segment.end);
                return Err(invalid(format!("{first}..{end} does not follow {next}")));
            }
            if FILE_BYTES_MAX < segment.file_bytes {
                return Err(invalid(format!("{} has {} bytes", offer.id, segment.file_bytes)));
            }
            next = segment.end;
            described.push(segment);
        }
        if next < self.sealed_end {
            return Err(invalid(format!("the segments end at {next}, not at {}", self.sealed_end)));
        }
        Ok(described)
    }
}
