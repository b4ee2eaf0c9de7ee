//! The catalog's record of the files in tiered storage.
//!
//! An upload has three steps: [`TierChange::Begin`] gives it an id, the files are written under
//! that id, and [`TierChange::Commit`] lists them. A partition has one pending upload at most, and
//! only that one can commit. An id that is neither listed nor pending therefore never will be, and
//! its files can be deleted without asking who wrote them.
//!
//! Invariant: the files of a partition are contiguous and in offset order.
//!
//! ```text
//! command:    group u64 | 0, begin: token u64; 1, commit: file; 2, expire: start u64;
//!             3, suspect: node u64; 4, clear: node u64
//! checkpoint: token u64 | removals u64 | kept: list of u64
//!             | list of (group u64 | pending u64 | list of file)
//! file:       id u64 | first u64 | end u64 | deleted u64
//! ```
//!
//! The kept uploads of an inherited directory include [`INHERITED`], and those of a cluster that
//! may be a copy include a [`SUSPECT`] mark for each node that has seen a sign of that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::catalog::Meta;
use super::outcome::MetaOutcome;
use super::schema_codec::tag;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{GroupId, Index, NodeId, Offset};

/// The id that marks a directory as inherited. No upload has it, so a release that does not know
/// the mark preserves it like any other kept upload.
const INHERITED: u64 = 0;

/// The id that marks a node as suspect, once the node's id is added. No upload reaches it.
const SUSPECT: u64 = 1 << 63;

/// The files of all partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierCatalog {
    /// The name of this cluster's directory in the store. It is 0 until the first upload.
    pub token: u64,
    /// A count that rises whenever the objects of some upload are no longer needed.
    pub removals: u64,
    partitions: BTreeMap<GroupId, Arc<TieredPartition>>,
    /// The uploads that a recovery has taken from their partitions. They may be the only copy of
    /// their events, so they are left to the operator.
    kept: BTreeSet<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TieredPartition {
    files: Vec<TieredFile>,
    /// The id of the upload that may commit, or 0.
    pending: u64,
}

/// A Parquet file in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieredFile {
    /// The id of its upload. A later upload has a higher one.
    pub id: u64,
    /// The offset of the first event.
    pub first: Offset,
    /// The offset after the last event.
    pub end: Offset,
    /// The number of its events that were deleted when it was written, and so have no values.
    pub deleted: u64,
}

/// A change to the files of a partition, or with the meta group to the suspects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierChange {
    /// Starts an upload, and gives up the pending one. The token applies if there is none yet.
    Begin(u64),
    /// Lists the pending upload after the last file, or in place of the file with the same end.
    Commit(TieredFile),
    /// Forgets the files that end at or before an offset, and gives up the pending upload.
    Expire(Offset),
    /// Records that a node's data directory may be a copy of one that holds a lease.
    Suspect(NodeId),
    /// Forgets that, because the lease has ended.
    Clear(NodeId),
}

impl TierCatalog {
    /// Returns the files of a partition in offset order.
    #[must_use]
    pub fn files(&self, group: GroupId) -> &[TieredFile] {
        self.partitions.get(&group).map_or(&[], |partition| &partition.files)
    }

    /// Returns the upload of a partition that has begun and not ended.
    #[must_use]
    pub fn pending_upload(&self, group: GroupId) -> Option<u64> {
        self.partitions.get(&group).map(|partition| partition.pending).filter(|id| *id != 0)
    }

    /// Returns true if any partition has a file.
    #[must_use]
    pub fn has_files(&self) -> bool {
        self.partitions.values().any(|partition| !partition.files.is_empty())
    }

    /// Returns true if the cluster needs nothing in its directory.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.kept.is_empty()
            && self.partitions.values().all(|partition| partition.upload_count() == 0)
    }

    /// Returns true if the directory was that of the cluster from which this one was recovered.
    /// That cluster may still run, so only an operator can give the directory to this one.
    #[must_use]
    pub fn is_inherited(&self) -> bool {
        self.kept.contains(&INHERITED)
    }

    /// Returns the nodes whose data directories may be copies. Some may no longer be members.
    pub fn suspects(&self) -> impl Iterator<Item = NodeId> {
        self.kept.range(SUSPECT..).map(|mark| NodeId(mark - SUSPECT))
    }

    /// Returns true if an upload may start the directory in a store that does not have it. At most
    /// one upload may at a time, so nodes that disagree on the store do not both use theirs.
    #[must_use]
    pub fn may_start_directory(&self, upload: u64) -> bool {
        !self.has_files() && self.live_uploads().first() == Some(&upload)
    }

    /// Returns the ids whose files must not be deleted.
    #[must_use]
    pub fn live_uploads(&self) -> BTreeSet<u64> {
        let listed = self.partitions.values().flat_map(|it| &it.files).map(|file| file.id);
        let pending = self.partitions.values().map(|it| it.pending).filter(|id| *id != 0);
        listed.chain(pending).chain(self.kept.iter().copied()).collect()
    }

    fn upload_count(&self, group: GroupId) -> usize {
        self.partitions.get(&group).map_or(0, |partition| partition.upload_count())
    }

    fn partition_mut(&mut self, group: GroupId) -> &mut TieredPartition {
        Arc::make_mut(self.partitions.entry(group).or_default())
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.token);
        writer.u64(self.removals);
        writer.count(self.kept.len());
        self.kept.iter().for_each(|id| writer.u64(*id));
        writer.count(self.partitions.len());
        for (group, partition) in &self.partitions {
            writer.u64(group.0);
            writer.u64(partition.pending);
            writer.count(partition.files.len());
            partition.files.iter().for_each(|file| file.encode(writer));
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<TierCatalog, Malformed> {
        let (token, removals) = (reader.u64()?, reader.u64()?);
        let kept = (0..reader.count(8)?).map(|_| reader.u64()).collect::<Result<_, _>>()?;
        let mut partitions = BTreeMap::new();
        for _ in 0..reader.count(20)? {
            let (group, pending) = (GroupId(reader.u64()?), reader.u64()?);
            let files = (0..reader.count(32)?).map(|_| TieredFile::decode(reader));
            let files: Vec<TieredFile> = files.collect::<Result<_, _>>()?;
            if files.windows(2).any(|pair| pair[0].end != pair[1].first) {
                return Err(Malformed::inconsistent(format!(
                    "the tiered files of {group} have a gap"
                )));
            }
            partitions.insert(group, Arc::new(TieredPartition { files, pending }));
        }
        Ok(TierCatalog { token, removals, partitions, kept })
    }
}

impl TieredPartition {
    fn upload_count(&self) -> usize {
        self.files.len() + usize::from(self.pending != 0)
    }

    /// Lists a file if it is the pending upload and keeps the files contiguous.
    fn commit(&mut self, file: TieredFile) -> bool {
        if self.pending == 0 || self.pending != file.id {
            return false;
        }
        match self.files.iter().position(|it| it.end == file.end) {
            // Retention may have taken the start of the first file.
            Some(at) if at == 0 || self.files[at].first == file.first => self.files[at] = file,
            None if self.files.last().is_none_or(|last| last.end == file.first) => {
                self.files.push(file)
            }
            Some(_) | None => return false,
        }
        self.pending = 0;
        true
    }
}

impl TieredFile {
    fn encode(&self, writer: &mut Writer) {
        [self.id, self.first.0, self.end.0, self.deleted].into_iter().for_each(|it| writer.u64(it));
    }

    fn decode(reader: &mut Reader<'_>) -> Result<TieredFile, Malformed> {
        let (id, first, end) = (reader.u64()?, Offset(reader.u64()?), Offset(reader.u64()?));
        if end <= first {
            return Err(Malformed::inconsistent("a tiered file holds no events"));
        }
        Ok(TieredFile { id, first, end, deleted: reader.u64()? })
    }
}

impl TierChange {
    pub(super) fn encode(&self, writer: &mut Writer) {
        match self {
            TierChange::Begin(token) => {
                writer.u8(0);
                writer.u64(*token);
            }
            TierChange::Commit(file) => {
                writer.u8(1);
                file.encode(writer);
            }
            TierChange::Expire(start) => {
                writer.u8(2);
                writer.u64(start.0);
            }
            TierChange::Suspect(node) => {
                writer.u8(3);
                writer.u64(node.0);
            }
            TierChange::Clear(node) => {
                writer.u8(4);
                writer.u64(node.0);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<TierChange, Malformed> {
        Ok(match tag(reader, 4, "change to tiered files")? {
            0 => TierChange::Begin(reader.u64()?),
            1 => TierChange::Commit(TieredFile::decode(reader)?),
            2 => TierChange::Expire(Offset(reader.u64()?)),
            3 => TierChange::Suspect(NodeId(reader.u64()?)),
            _ => TierChange::Clear(NodeId(reader.u64()?)),
        })
    }
}

impl Meta {
    /// Returns the files in tiered storage.
    #[must_use]
    pub fn tier(&self) -> &Arc<TierCatalog> {
        &self.tier
    }

    /// Returns the catalog without tiered files, for a cluster that has all events of a backup on
    /// its disks. That cluster uploads into a directory of its own.
    #[must_use]
    pub fn without_tier(self) -> Meta {
        Meta { tier: Arc::default(), ..self }
    }

    /// Marks the directory, if there is one, as that of the cluster from which this one is
    /// recovered.
    pub fn inherit_tier(&mut self) {
        if self.tier.token != 0 {
            Arc::make_mut(&mut self.tier).kept.insert(INHERITED);
        }
    }

    /// Takes from a partition the files that reach beyond `end`, where a recovery has cut it off.
    /// New events will have those offsets.
    pub fn cut_tier(&mut self, group: GroupId, end: Offset) {
        let tier = Arc::make_mut(&mut self.tier);
        if let Some(partition) = tier.partitions.get_mut(&group).map(Arc::make_mut) {
            tier.kept.extend(partition.files.extract_if(.., |it| end < it.end).map(|it| it.id));
        }
    }

    pub(super) fn change_tier(
        &mut self,
        index: Index,
        group: GroupId,
        change: TierChange,
    ) -> MetaOutcome {
        if self.placement(group).is_none()
            || self.tier.token == 0 && !matches!(change, TierChange::Begin(1..))
        {
            return MetaOutcome::NothingToDo;
        }
        let tier = Arc::make_mut(&mut self.tier);
        let expected =
            tier.upload_count(group) + usize::from(matches!(change, TierChange::Begin(_)));
        match change {
            TierChange::Begin(token) => {
                tier.partition_mut(group).pending = index.0;
                tier.token = if tier.token == 0 { token } else { tier.token };
            }
            TierChange::Commit(file) => {
                if !tier.partition_mut(group).commit(file) {
                    return MetaOutcome::NothingToDo;
                }
            }
            TierChange::Expire(start) => {
                let partition = tier.partition_mut(group);
                partition.pending = 0;
                partition.files.retain(|file| start < file.end);
            }
            TierChange::Suspect(node) => {
                tier.kept.insert(SUSPECT | node.0);
            }
            TierChange::Clear(node) => {
                tier.kept.remove(&(SUSPECT | node.0));
            }
        }
        tier.removals = tier.removals.wrapping_add(u64::from(tier.upload_count(group) < expected));
        MetaOutcome::TierChanged { token: tier.token, upload: index.0 }
    }

    /// Forgets the files of partitions that no longer exist.
    pub(super) fn forget_tier_of_removed(&mut self) {
        let placed = self.placements.rows();
        if self.tier.partitions.keys().any(|group| !placed.contains_key(group)) {
            let tier = Arc::make_mut(&mut self.tier);
            tier.partitions.retain(|group, _| placed.contains_key(group));
            tier.removals = tier.removals.wrapping_add(1);
        }
    }
}
