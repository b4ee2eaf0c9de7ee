//! The messages with which a node reads the snapshots of another. They follow the version and the
//! kind of a [shard's request](crate::request).
//!
//! ```text
//! kind u8 | then, for the kinds 1 to 8:
//! read, follow: copy | frontiers | need u8
//! bookmark:     copy | precedence flag
//! cut:          lease u64 | frontiers | time: optional i64
//! scan:         lease u64 | index: optional u64 | last flag
//!               | list of (start bytes | end bytes | skipped i64)
//! entries:      lease u64 | start bytes
//! probe:        copy | need u8
//! sort:         copy
//! copy:         view u64 | shard u32 | fingerprint u64 | catalog u64
//! ```
//!
//! Responses:
//!
//! ```text
//! grant: lease u64 | progress bytes | list of (omitted events u64 | omitted rows i64)
//! page:  list of (key bytes | value bytes) | next: optional bytes
//! ```

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::ViewId;
use alluvium_core::meta::holds::Positions;
use alluvium_core::meta::holds_codec::{decode_positions, encode_positions};
use alluvium_core::meta::view_codec::{decode_optional, encode_optional};
use alluvium_core::time::Time;
use alluvium_views::dataflow::{KeyRange, Progress};
use bytes::Bytes;

/// One shard of one generation, as the asking node has planned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardId {
    /// The generation.
    pub view: ViewId,
    /// The number of the shard.
    pub shard: u32,
    /// The fingerprint of its plan.
    pub fingerprint: u64,
}

/// The copy that a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Its shard.
    pub id: ShardId,
    /// A sum over its inputs, erasures and indexes. A node that has another updates its catalog.
    pub catalog: u64,
}

/// The condition in which a copy must be. Otherwise the request fails at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Any. The request waits while the copy is built.
    Any = 0,
    /// It has caught up before.
    Built = 1,
    /// It is a companion that can serve a query without delay. The node builds one if it has none.
    Current = 2,
}

/// A request that stops no copy. A lease lasts for as long as the response with its [`Grant`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotRequest {
    /// Leases a snapshot at or beyond these frontiers.
    Read(Wanted, Positions, Need),
    /// Like `Read`, and the copy's further updates follow the grant.
    Follow(Wanted, Positions, Need),
    /// Leases a bookmark, perhaps with precedence. The progress has only its floor and its time.
    Bookmark(Wanted, bool),
    /// Turns a bookmark into the snapshot at a cut. The response is a grant, or empty if the copy
    /// has overtaken the cut.
    Cut(u64, Positions, Option<Time>),
    /// Reads rows. The first message is 1 if they come from the index, and otherwise 0.
    Scan {
        /// The lease of the snapshot.
        lease: u64,
        /// The id of the index whose ranges these are.
        index: Option<u64>,
        /// True if the lease ends with this request.
        is_last: bool,
        /// The rows to read, at least.
        ranges: Vec<KeyRange>,
    },
    /// Reads the [`Page`] of a snapshot that begins at a key.
    Entries(u64, Vec<u8>),
    /// Succeeds if the copy is in this condition. The response is empty.
    Probe(Wanted, Need),
    /// Says that an append-only result is read by key. The response is empty.
    Sort(Wanted),
}

/// What a view leaves out because its expressions have failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Omitted {
    /// The events of its fold.
    pub events: u64,
    /// The rows of its operators.
    pub rows: i64,
}

/// A lease and what it is of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The number of the lease.
    pub lease: u64,
    /// The position of the snapshot.
    pub progress: Progress,
    /// What each view below it leaves out.
    pub omitted: Vec<Omitted>,
}

/// Consecutive entries of some state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Their keys and values.
    pub entries: Vec<(Vec<u8>, Vec<u8>)>,
    /// The key of the next entry, if there is one.
    pub next: Option<Vec<u8>>,
}

impl SnapshotRequest {
    pub(crate) fn encode(&self, writer: &mut Writer) {
        match self {
            SnapshotRequest::Read(wanted, floor, need)
            | SnapshotRequest::Follow(wanted, floor, need) => {
                writer.u8(if matches!(self, SnapshotRequest::Read(..)) { 1 } else { 2 });
                wanted.encode(writer);
                encode_positions(writer, floor);
                writer.u8(*need as u8);
            }
            SnapshotRequest::Bookmark(wanted, has_precedence) => {
                writer.u8(3);
                wanted.encode(writer);
                writer.flag(*has_precedence);
            }
            SnapshotRequest::Cut(lease, frontiers, time) => {
                writer.u8(4);
                writer.u64(*lease);
                encode_positions(writer, frontiers);
                encode_optional(writer, time.map(|time| time.0.cast_unsigned()));
            }
            SnapshotRequest::Scan { lease, index, is_last, ranges } => {
                writer.u8(5);
                writer.u64(*lease);
                encode_optional(writer, *index);
                writer.flag(*is_last);
                writer.count(ranges.len());
                for range in ranges {
                    writer.bytes(&range.start);
                    writer.bytes(&range.end);
                    writer.i64(range.skipped);
                }
            }
            SnapshotRequest::Entries(lease, start) => {
                writer.u8(6);
                writer.u64(*lease);
                writer.bytes(start);
            }
            SnapshotRequest::Sort(wanted) => {
                writer.u8(8);
                wanted.encode(writer);
            }
            SnapshotRequest::Probe(wanted, need) => {
                writer.u8(7);
                wanted.encode(writer);
                writer.u8(*need as u8);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<SnapshotRequest, Malformed> {
        Ok(match reader.u8()? {
            kind @ (1 | 2) => {
                let request =
                    if kind == 1 { SnapshotRequest::Read } else { SnapshotRequest::Follow };
                request(Wanted::decode(reader)?, decode_positions(reader)?, Need::decode(reader)?)
            }
            3 => SnapshotRequest::Bookmark(Wanted::decode(reader)?, reader.flag()?),
            4 => SnapshotRequest::Cut(
                reader.u64()?,
                decode_positions(reader)?,
                decode_optional(reader)?.map(|micros| Time(micros.cast_signed())),
            ),
            5 => {
                let lease = reader.u64()?;
                let index = decode_optional(reader)?;
                let is_last = reader.flag()?;
                let mut ranges = Vec::new();
                for _ in 0..reader.count(16)? {
                    let start = reader.bytes()?.into();
                    let end = reader.bytes()?.into();
                    ranges.push(KeyRange { start, end, skipped: reader.i64()? });
                }
                SnapshotRequest::Scan { lease, index, is_last, ranges }
            }
            6 => SnapshotRequest::Entries(reader.u64()?, reader.bytes()?.into()),
            7 => SnapshotRequest::Probe(Wanted::decode(reader)?, Need::decode(reader)?),
            8 => SnapshotRequest::Sort(Wanted::decode(reader)?),
            found => {
                return Err(Malformed::Unknown { what: "request", found: found.into(), at: 2 });
            }
        })
    }
}

impl ShardId {
    pub(crate) fn encode(self, writer: &mut Writer) {
        writer.u64(self.view.0);
        writer.u32(self.shard);
        writer.u64(self.fingerprint);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<ShardId, Malformed> {
        Ok(ShardId {
            view: ViewId(reader.u64()?),
            shard: reader.u32()?,
            fingerprint: reader.u64()?,
        })
    }
}

impl Wanted {
    pub(crate) fn encode(self, writer: &mut Writer) {
        self.id.encode(writer);
        writer.u64(self.catalog);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Wanted, Malformed> {
        Ok(Wanted { id: ShardId::decode(reader)?, catalog: reader.u64()? })
    }
}

impl Need {
    fn decode(reader: &mut Reader<'_>) -> Result<Need, Malformed> {
        let need = [Need::Any, Need::Built, Need::Current].get(usize::from(reader.u8()?));
        need.copied().ok_or_else(|| Malformed::inconsistent("no such condition of a copy"))
    }
}

impl Grant {
    /// Returns the wire form.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u64(self.lease);
        writer.bytes(&self.progress.encode());
        writer.count(self.omitted.len());
        for omitted in &self.omitted {
            writer.u64(omitted.events);
            writer.i64(omitted.rows);
        }
        writer.finish()
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<Grant, Malformed> {
        let mut reader = Reader::new(bytes);
        let lease = reader.u64()?;
        let progress = Progress::decode(reader.bytes()?)?;
        let mut omitted = Vec::new();
        for _ in 0..reader.count(16)? {
            omitted.push(Omitted { events: reader.u64()?, rows: reader.i64()? });
        }
        reader.end().map(|()| Grant { lease, progress, omitted })
    }
}

impl Page {
    /// Returns the wire form.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.count(self.entries.len());
        for (key, value) in &self.entries {
            writer.bytes(key);
            writer.bytes(value);
        }
        writer.flag(self.next.is_some());
        if let Some(next) = &self.next {
            writer.bytes(next);
        }
        writer.finish()
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<Page, Malformed> {
        let mut reader = Reader::new(bytes);
        let mut page = Page::default();
        for _ in 0..reader.count(8)? {
            page.entries.push((reader.bytes()?.into(), reader.bytes()?.into()));
        }
        if reader.flag()? {
            page.next = Some(reader.bytes()?.into());
        }
        reader.end().map(|()| page)
    }
}
