//! The metadata row of a view in one partition: its progress and counters.
//!
//! The encoding is little-endian: the row version, the key version, then the fields of
//! [`MetadataRow`] in order. An absent time is written as `i64::MIN`.

use alluvium_core::ids::Offset;

use super::error::CorruptState;
use crate::group::KEY_VERSION;

/// The encoding version of the row and of group values.
const ROW_VERSION: u8 = 1;
const ROW_BYTES: usize = 2 + 8 + 8 + 8 + 8 + 8 + 4 * 8 + 8 + 16;

/// Event counts by outcome. They add up to all events since the view's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events that were added to a group.
    pub folded: u64,
    /// Events that the view's filter excluded.
    pub filtered: u64,
    /// Events whose window was past retention.
    pub expired: u64,
    /// Events for which an expression failed or a group exceeded a size limit.
    pub quarantined: u64,
}

impl Counts {
    /// Returns the total number of events.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.folded + self.filtered + self.expired + self.quarantined
    }

    /// Returns the increase since `before`.
    #[must_use]
    pub(super) fn since(&self, before: Counts) -> Counts {
        Counts {
            folded: self.folded - before.folded,
            filtered: self.filtered - before.filtered,
            expired: self.expired - before.expired,
            quarantined: self.quarantined - before.quarantined,
        }
    }
}

/// The progress recorded in a stored row, readable without opening the view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredProgress {
    /// The offset of the view's first event.
    pub start: Offset,
    /// The offset of the next event to fold.
    pub next: Offset,
    /// The wrapping sum of [`super::group_hash`] over the stored groups.
    pub digest: u128,
}

impl StoredProgress {
    /// Decodes the row of a checkpoint.
    ///
    /// # Errors
    /// Fails if the row is malformed or has another version.
    pub fn of(row: &[u8]) -> Result<StoredProgress, CorruptState> {
        let fingerprint = row.get(2..10).ok_or(CorruptState::Malformed)?;
        let fingerprint = u64::from_le_bytes(fingerprint.try_into().expect("eight bytes"));
        let row = MetadataRow::decode(row, fingerprint)?;
        Ok(StoredProgress { start: row.start, next: row.next, digest: row.digest })
    }
}

/// The metadata that is stored with the groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MetadataRow {
    pub fingerprint: u64,
    pub start: Offset,
    pub next: Offset,
    /// The latest event time that moved the watermark, in microseconds.
    pub newest: Option<i64>,
    /// The cutoff up to which windows have been dropped.
    pub dropped: Option<i64>,
    pub counts: Counts,
    pub groups: u64,
    pub digest: u128,
}

impl MetadataRow {
    /// Creates the row of a view that has seen no events.
    pub(super) fn new(fingerprint: u64, start: Offset) -> MetadataRow {
        MetadataRow {
            fingerprint,
            start,
            next: start,
            newest: None,
            dropped: None,
            counts: Counts::default(),
            groups: 0,
            digest: 0,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ROW_BYTES);
        bytes.extend_from_slice(&[ROW_VERSION, KEY_VERSION]);
        bytes.extend_from_slice(&self.fingerprint.to_le_bytes());
        bytes.extend_from_slice(&self.start.0.to_le_bytes());
        bytes.extend_from_slice(&self.next.0.to_le_bytes());
        for time in [self.newest, self.dropped] {
            bytes.extend_from_slice(&time.unwrap_or(i64::MIN).to_le_bytes());
        }
        let Counts { folded, filtered, expired, quarantined } = self.counts;
        for count in [folded, filtered, expired, quarantined, self.groups] {
            bytes.extend_from_slice(&count.to_le_bytes());
        }
        bytes.extend_from_slice(&self.digest.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8], fingerprint: u64) -> Result<MetadataRow, CorruptState> {
        let (&[row_version, key_version], _) =
            bytes.split_first_chunk().ok_or(CorruptState::Malformed)?;
        if row_version != ROW_VERSION {
            return Err(CorruptState::Incompatible { what: "version of the row" });
        }
        if key_version != KEY_VERSION {
            return Err(CorruptState::Incompatible { what: "version of keys" });
        }
        if bytes.len() != ROW_BYTES {
            return Err(CorruptState::Malformed);
        }
        let number = |place: usize| {
            let at = 2 + place * 8;
            u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
        };
        let time = |place| Some(number(place).cast_signed()).filter(|&time| time != i64::MIN);
        if number(0) != fingerprint {
            return Err(CorruptState::OTHER_DEFINITION);
        }
        Ok(MetadataRow {
            fingerprint,
            start: Offset(number(1)),
            next: Offset(number(2)),
            newest: time(3),
            dropped: time(4),
            counts: Counts {
                folded: number(5),
                filtered: number(6),
                expired: number(7),
                quarantined: number(8),
            },
            groups: number(9),
            digest: u128::from(number(10)) | u128::from(number(11)) << 64,
        })
    }
}
