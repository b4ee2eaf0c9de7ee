//! The origin of a generation that inherits the state of the one before it (ADRs 0022 and 0024).
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! lineage: predecessor u64 | counts deleted flag | list of (aggregate u16 | since i64) | edit
//! edit:    1 u8, delete | cut: list of (partition u32 | offset u64) | columns: list of u16
//!                       | keys: list of 32 bytes
//!          2 u8, measures | list of optional u16
//!          3 u8, delete values | as a delete | list of (aggregate u16 | argument u16)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Offset, PartitionNumber, ViewId};
use crate::stream::Frontier;
use crate::time::Time;

const KIND_DELETE: u8 = 1;
const KIND_MEASURES: u8 = 2;
const KIND_DELETE_VALUES: u8 = 3;

/// The most keys that one statement erases from all views. They must fit into a message.
pub const ERASED_KEYS_MAX: usize = 10_000;

/// The SHA-256 hash of an erased key. The catalog must not keep the key itself.
pub type KeyHash = [u8; 32];

/// How the state of a generation came about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// The generation whose state it inherits.
    pub predecessor: ViewId,
    /// How it differs from that state.
    pub edit: Edit,
    /// True if its groups may include events that `DELETE` has removed from the stream.
    pub counts_deleted: bool,
    /// The aggregates that lack some of the history, each with the time from which it is complete.
    pub late_measures: BTreeMap<u16, Time>,
}

/// A change of a view's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Follows a `DELETE` on the stream.
    Delete {
        /// The end of the stream when the statement began. Later events count unless it found them.
        /// It is empty if all retained events are folded again.
        cut: Frontier,
        /// The groups or values that go.
        erased: ErasedKeys,
    },
    /// Changes the aggregates. For each, this has its index in the predecessor, unless it is new.
    Measures(Vec<Option<u16>>),
}

/// The groups that have certain values in some of their grouping keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErasedKeys {
    /// The indexes of those grouping keys.
    pub columns: BTreeSet<u16>,
    /// The hashes of their encoded values.
    pub hashes: BTreeSet<KeyHash>,
    /// Aggregates, each with one of its arguments. If there are any, the groups stay, and only lose
    /// values of those arguments. A hash then also covers the value.
    pub arguments: BTreeSet<(u16, u16)>,
}

impl Lineage {
    /// Returns the predecessor if it has left the catalog before its state could be inherited. A
    /// node must then keep that state until this generation has its own.
    #[must_use]
    pub fn ended_predecessor(&self) -> Option<ViewId> {
        matches!(self.edit, Edit::Delete { .. }).then_some(self.predecessor)
    }

    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.predecessor.0);
        writer.flag(self.counts_deleted);
        writer.count(self.late_measures.len());
        for (aggregate, since) in &self.late_measures {
            writer.u16(*aggregate);
            writer.i64(since.0);
        }
        self.edit.encode(writer);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Lineage, Malformed> {
        let predecessor = ViewId(reader.u64()?);
        let counts_deleted = reader.flag()?;
        let mut late_measures = Vec::new();
        for _ in 0..reader.count(10)? {
            late_measures.push((reader.u16()?, Time(reader.i64()?)));
        }
        check_ascending(late_measures.iter().map(|(aggregate, _)| aggregate))?;
        let late_measures = late_measures.into_iter().collect();
        Ok(Lineage { predecessor, edit: Edit::decode(reader)?, counts_deleted, late_measures })
    }
}

impl Edit {
    /// Returns true if the inherited groups lack something that only events can supply.
    #[must_use]
    pub fn needs_events(&self) -> bool {
        match self {
            Edit::Delete { erased, .. } => !erased.hashes.is_empty(),
            Edit::Measures(sources) => sources.contains(&None),
        }
    }

    fn encode(&self, writer: &mut Writer) {
        match self {
            Edit::Delete { cut, erased } => {
                let has_values = !erased.arguments.is_empty();
                writer.u8(if has_values { KIND_DELETE_VALUES } else { KIND_DELETE });
                writer.count(cut.0.len());
                for (partition, offset) in &cut.0 {
                    writer.u32(partition.0);
                    writer.u64(offset.0);
                }
                writer.count(erased.columns.len());
                erased.columns.iter().for_each(|column| writer.u16(*column));
                writer.count(erased.hashes.len());
                erased.hashes.iter().for_each(|hash| writer.raw(hash));
                if has_values {
                    writer.count(erased.arguments.len());
                    for (aggregate, argument) in &erased.arguments {
                        writer.u16(*aggregate);
                        writer.u16(*argument);
                    }
                }
            }
            Edit::Measures(sources) => {
                writer.u8(KIND_MEASURES);
                writer.count(sources.len());
                for source in sources {
                    writer.flag(source.is_some());
                    source.iter().for_each(|index| writer.u16(*index));
                }
            }
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Edit, Malformed> {
        let at = reader.position();
        match reader.u8()? {
            kind @ (KIND_DELETE | KIND_DELETE_VALUES) => {
                let mut cut = Vec::new();
                for _ in 0..reader.count(12)? {
                    cut.push((PartitionNumber(reader.u32()?), Offset(reader.u64()?)));
                }
                check_ascending(cut.iter().map(|(partition, _)| partition))?;
                let cut = Frontier(cut.into_iter().collect());
                let mut erased = ErasedKeys::decode(reader)?;
                if kind == KIND_DELETE_VALUES {
                    erased.arguments = decode_arguments(reader)?;
                }
                Ok(Edit::Delete { cut, erased })
            }
            KIND_MEASURES => {
                let mut sources = Vec::new();
                for _ in 0..reader.count(1)? {
                    sources.push(reader.flag()?.then(|| reader.u16()).transpose()?);
                }
                Ok(Edit::Measures(sources))
            }
            found => Err(Malformed::Unknown { what: "edit of a view", found: found.into(), at }),
        }
    }
}

impl ErasedKeys {
    fn decode(reader: &mut Reader<'_>) -> Result<ErasedKeys, Malformed> {
        let mut columns = Vec::new();
        for _ in 0..reader.count(2)? {
            columns.push(reader.u16()?);
        }
        check_ascending(columns.iter())?;
        let mut hashes = Vec::new();
        for _ in 0..reader.count(size_of::<KeyHash>())? {
            let mut hash = KeyHash::default();
            hash.copy_from_slice(reader.raw(size_of::<KeyHash>())?);
            hashes.push(hash);
        }
        check_ascending(hashes.iter())?;
        Ok(ErasedKeys {
            columns: BTreeSet::from_iter(columns),
            hashes: BTreeSet::from_iter(hashes),
            arguments: BTreeSet::new(),
        })
    }
}

fn decode_arguments(reader: &mut Reader<'_>) -> Result<BTreeSet<(u16, u16)>, Malformed> {
    let mut arguments = Vec::new();
    for _ in 0..reader.count(4)? {
        arguments.push((reader.u16()?, reader.u16()?));
    }
    if arguments.is_empty() {
        return Err(Malformed::inconsistent("an erasure of values names no aggregate"));
    }
    check_ascending(arguments.iter())?;
    Ok(BTreeSet::from_iter(arguments))
}

/// Refuses any form of a set but the one in which it is written.
pub(crate) fn check_ascending<T: Ord>(items: impl Iterator<Item = T>) -> Result<(), Malformed> {
    if items.is_sorted_by(|before, after| before < after) {
        Ok(())
    } else {
        Err(Malformed::inconsistent("a list in the lineage of a view is out of order"))
    }
}
