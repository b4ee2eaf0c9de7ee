//! Decides which events retention and compaction may delete while dataflows depend on them.
//!
//! A dataflow that reads a stream with a retention has a [`History`], and *holds* all its streams
//! and tables. The owner of a partition deletes the events of any other stream on its own. A hold
//! takes these steps:
//!
//! 1. The catalog gives the hold a serial number.
//! 2. The owner of each partition logs that number. From then on, an owner whose catalog lacks it
//!    deletes nothing.
//! 3. The owner *confirms* the start of its partition, which is where the view begins.
//! 4. Each node reports how far it has flushed its copy.
//! 5. The owner asks the catalog to *release* expired events, and deletes those that it has.
//!
//! A dataflow that reads both tables and streams holds its tables even without a history, because
//! it may have a temporal join. Only the SQL engine knows which rows that needs. The owner
//! therefore names the newest view that the engine has checked, and the catalog refuses the
//! compaction if a later one holds the table.
//!
//! Invariants:
//!
//! - No event of a confirmed partition is deleted before it is released.
//! - An event is released only when each holder of each view over it has flushed it.
//! - Every report is about the present inputs of its view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::cleanup::{CleanupChange, Cleanups};
use super::erasures::Erasures;
use super::rounds::RoundChange;
use crate::ids::{NodeId, Offset, PartitionNumber, StreamId, ViewId};
use crate::stream::{Frontier, Stream};
use crate::view::{View, ViewDefinition, ViewEntry};

/// An offset in each partition of some streams.
pub type Positions = BTreeMap<StreamId, Frontier>;

/// The dataflows that have a history, and the streams that they hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    /// The number of the newest hold.
    pub(super) serial: u64,
    pub(super) streams: BTreeMap<StreamId, HeldStream>,
    pub(super) views: BTreeMap<ViewId, Arc<History>>,
    pub(super) cleanups: Cleanups,
}

/// A stream or table that some dataflow holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HeldStream {
    /// The number of the hold.
    pub serial: u64,
    /// For each confirmed partition, the offset before which events may be gone.
    pub released: Frontier,
}

/// What the catalog knows about the state of one generation of a dataflow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// For each stream that is no table, the view's first event in each confirmed partition.
    pub origins: Positions,
    /// The tables that the view reads.
    pub tables: BTreeSet<StreamId>,
    /// The version of its inputs.
    pub version: InputVersion,
    /// True while a replacement or a deletion below it is under way, which will build it again, and
    /// while it is an heir whose copies are being derived.
    pub awaits_rebuild: bool,
    /// The copies that live members maintain.
    pub holders: BTreeSet<CopyId>,
    /// The position of each flushed copy. It omits the streams that the plan does not read.
    pub flushed: BTreeMap<CopyId, Positions>,
    /// The [variant](History::variant) of the flushed copies of each shard. It is 0 if omitted.
    pub variants: BTreeMap<u32, u64>,
    /// The `DELETE`s that its state must follow.
    pub erasures: Erasures,
}

/// One node's copy of one shard. A view without shards has only shard 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyId {
    /// The node.
    pub node: NodeId,
    /// The number of the shard.
    pub shard: u32,
}

/// Changes whenever a stream below a view is altered or a view below it is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InputVersion {
    /// The highest [id in plans](View::id_in_plans) of the views below it, or 0.
    pub newest_view: u64,
    /// The sum of the schema versions of its streams.
    pub schemas: u64,
}

/// All that a view reads, directly or through the current generations of other views.
#[derive(Debug, Default)]
pub struct Inputs<'a> {
    /// The streams and tables.
    pub streams: Vec<&'a Stream>,
    /// The views.
    pub views: Vec<&'a ViewEntry>,
}

/// The position of a flushed copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushedCopy {
    /// The generation.
    pub view: ViewId,
    /// The copy.
    pub id: CopyId,
    /// The version of the inputs for which the node has planned the view.
    pub version: InputVersion,
    /// The [variant](History::variant) of its state.
    pub variant: u64,
    /// The offsets before which the copy has all events. Empty if the node has no usable copy.
    pub positions: Positions,
}

/// A change of the [`Holds`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HoldChange {
    /// Reports the start of a partition that has logged a hold. Only the first report counts.
    Confirm {
        /// The stream or table.
        stream: StreamId,
        /// The partition.
        partition: PartitionNumber,
        /// The number of the hold.
        serial: u64,
        /// The start of the partition.
        start: Offset,
    },
    /// Releases the events before an offset, unless a view holds one of them.
    Release {
        /// The stream or table.
        stream: StreamId,
        /// The partition.
        partition: PartitionNumber,
        /// The new start of the partition.
        start: Offset,
    },
    /// Like `Release` for a table, unless a view that holds it is newer than `checked`.
    Compact {
        /// The table.
        table: StreamId,
        /// The partition.
        partition: PartitionNumber,
        /// The offset of a snapshot.
        start: Offset,
        /// The newest generation that was found not to need the earlier rows.
        checked: ViewId,
    },
    /// Gives up records of a Kafka topic.
    Clean {
        /// The stream.
        stream: StreamId,
        /// The partition.
        partition: PartitionNumber,
        /// The records.
        change: CleanupChange,
    },
    /// Reports copies that have been flushed.
    Flushed(Vec<FlushedCopy>),
    /// Changes the rounds of shards, which hold what they have sent until it is flushed.
    Rounds(RoundChange),
}

/// A partition whose owner has applied all entries of earlier owners.
#[derive(Clone, Copy, Debug)]
pub struct OwnedPartition {
    /// The stream or table.
    pub stream: StreamId,
    /// The partition.
    pub number: PartitionNumber,
    /// Its first offset.
    pub start: Offset,
    /// The number of the newest hold in its log.
    pub logged_hold: u64,
}

/// What the owner of a partition must do. It repeats a step until it has taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnerStep {
    /// Logs the hold with this number.
    LogHold(u64),
    /// Proposes a change to the catalog.
    Tell(HoldChange),
    /// Deletes the events before this offset.
    Delete(Offset),
}

/// Returns the offset of one partition, or 0 if it is omitted.
#[must_use]
pub fn offset_in(positions: &Positions, stream: StreamId, partition: PartitionNumber) -> Offset {
    let frontier = positions.get(&stream);
    frontier.and_then(|frontier| frontier.0.get(&partition).copied()).unwrap_or_default()
}

impl Holds {
    /// Returns the history of a generation, if its state can outlive its events.
    #[must_use]
    pub fn history(&self, view: ViewId) -> Option<&Arc<History>> {
        self.views.get(&view)
    }

    /// Returns the step that the owner of a partition owes to a hold, if there is any.
    #[must_use]
    pub fn due_step(&self, owned: OwnedPartition) -> Option<OwnerStep> {
        let OwnedPartition { stream, number: partition, start, logged_hold } = owned;
        let held = self.streams.get(&stream)?;
        if self.serial < logged_hold {
            return None;
        }
        if logged_hold < held.serial {
            return Some(OwnerStep::LogHold(held.serial));
        }
        let Some(&released) = held.released.0.get(&partition) else {
            let confirm = HoldChange::Confirm { stream, partition, serial: held.serial, start };
            return Some(OwnerStep::Tell(confirm));
        };
        (start < released).then_some(OwnerStep::Delete(released))
    }

    /// Returns the step with which an owner gets the events before `start` deleted, if it may.
    #[must_use]
    pub fn step_to_delete(&self, owned: OwnedPartition, start: Offset) -> Option<OwnerStep> {
        let OwnedPartition { stream, number: partition, .. } = owned;
        if self.serial < owned.logged_hold || start <= owned.start {
            return None;
        }
        if !self.is_held(stream) {
            return Some(OwnerStep::Delete(start));
        }
        let release = HoldChange::Release { stream, partition, start };
        self.can_release(stream, partition, start).then_some(OwnerStep::Tell(release))
    }

    /// Like [`Holds::step_to_delete`], for a table. No view up to `checked` needs the rows.
    #[must_use]
    pub fn step_to_compact(
        &self,
        owned: OwnedPartition,
        start: Offset,
        checked: ViewId,
    ) -> Option<OwnerStep> {
        let OwnedPartition { stream: table, number: partition, .. } = owned;
        let compact = HoldChange::Compact { table, partition, start, checked };
        let step = self.step_to_delete(owned, start)?;
        Some(if matches!(step, OwnerStep::Tell(_)) { OwnerStep::Tell(compact) } else { step })
    }

    /// Returns the first offset of a partition that some copy has yet to flush.
    #[must_use]
    pub fn first_held(&self, stream: StreamId, partition: PartitionNumber) -> Option<Offset> {
        let readers = self.views.values().filter(|history| history.reads(stream));
        readers.filter_map(|history| history.first_held(stream, partition)).min()
    }

    /// Returns true if some dataflow holds a stream or table.
    #[must_use]
    pub fn is_held(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    /// Returns true if a stream is held, and some of its events may be gone.
    #[must_use]
    pub fn has_released(&self, stream: StreamId) -> bool {
        let held = self.streams.get(&stream);
        held.is_some_and(|held| held.released.0.values().any(|start| *start != Offset::ZERO))
    }

    /// Returns a stream of which a view includes released events, and their number.
    #[must_use]
    pub fn lost(&self, view: ViewId) -> Option<(StreamId, u64)> {
        for (&stream, origins) in &self.views.get(&view)?.origins {
            let mut events: u64 = 0;
            for (&partition, origin) in &origins.0 {
                let released = self.released(stream, partition).unwrap_or_default();
                events = events.saturating_add(released.0.saturating_sub(origin.0));
            }
            if events != 0 {
                return Some((stream, events));
            }
        }
        None
    }

    /// Returns the generations that include released events, except those that are being rebuilt:
    /// their history has been given up.
    #[must_use]
    pub fn irreplaceable<'a>(&self, views: &'a BTreeMap<String, ViewEntry>) -> Vec<&'a View> {
        let mut found: Vec<&View> = Vec::new();
        for entry in views.values() {
            let next = entry.next.as_deref();
            if next.is_none_or(|next| next.definition != entry.current.definition) {
                found.push(&entry.current);
            }
            found.extend(next);
        }
        found.retain(|view| self.lost(view.id).is_some());
        found
    }

    /// Returns the [irreplaceable](Holds::irreplaceable) generations that read a stream or table.
    #[must_use]
    pub fn irreplaceable_over<'a>(
        &self,
        stream: StreamId,
        views: &'a BTreeMap<String, ViewEntry>,
    ) -> Vec<&'a View> {
        let mut found = self.irreplaceable(views);
        found.retain(|view| self.history(view.id).is_some_and(|history| history.reads(stream)));
        found
    }

    /// Returns true if a copy at these positions needs a released event.
    #[must_use]
    pub fn has_overtaken(&self, positions: &Positions) -> bool {
        positions.iter().any(|(&stream, frontier)| {
            let mut offsets = frontier.0.iter();
            offsets.any(|(&partition, &next)| Some(next) < self.released(stream, partition))
        })
    }

    /// Returns true if a view does not depend on a node's state: it can be built again, or all its
    /// other holders have copies that can go on.
    #[must_use]
    pub fn can_spare(&self, view: ViewId, node: NodeId) -> bool {
        let Some(history) = self.history(view) else { return true };
        let others = Vec::from_iter(history.holders.iter().filter(|copy| copy.node != node));
        let can_go_on = |copy: &&CopyId| {
            history.flushed.get(*copy).is_some_and(|positions| !self.has_overtaken(positions))
        };
        self.lost(view).is_none() || (!others.is_empty() && others.iter().all(can_go_on))
    }

    pub(super) fn can_release(
        &self,
        stream: StreamId,
        partition: PartitionNumber,
        start: Offset,
    ) -> bool {
        self.released(stream, partition).is_some_and(|released| released < start)
            && self.first_held(stream, partition).is_none_or(|held| start <= held)
    }

    /// Returns the offset before which events may be gone, if the partition is confirmed.
    #[must_use]
    pub fn released(&self, stream: StreamId, partition: PartitionNumber) -> Option<Offset> {
        self.streams.get(&stream)?.released.0.get(&partition).copied()
    }
}

impl History {
    /// Returns true if the view reads a stream or table.
    #[must_use]
    pub fn reads(&self, stream: StreamId) -> bool {
        self.origins.contains_key(&stream) || self.tables.contains(&stream)
    }

    fn first_held(&self, stream: StreamId, partition: PartitionNumber) -> Option<Offset> {
        if self.awaits_rebuild || self.holders.is_empty() {
            return Some(Offset::ZERO);
        }
        let each = self.holders.iter().filter_map(|copy| {
            let Some(positions) = self.flushed.get(copy) else { return Some(Offset::ZERO) };
            positions.contains_key(&stream).then(|| offset_in(positions, stream, partition))
        });
        each.min()
    }
}

impl<'a> Inputs<'a> {
    /// Finds the inputs of a view that reads these names.
    #[must_use]
    pub fn of(
        reads: &[String],
        streams: &'a BTreeMap<String, Arc<Stream>>,
        views: &'a BTreeMap<String, ViewEntry>,
    ) -> Inputs<'a> {
        Inputs::through(reads, streams, views, |_| true)
    }

    /// Like [`Inputs::of`], but looks only below the views that `passes` accepts.
    pub(super) fn through(
        reads: &[String],
        streams: &'a BTreeMap<String, Arc<Stream>>,
        views: &'a BTreeMap<String, ViewEntry>,
        passes: fn(&ViewDefinition) -> bool,
    ) -> Inputs<'a> {
        let mut inputs = Inputs::default();
        let mut seen = BTreeSet::new();
        let mut left = Vec::from_iter(reads);
        while let Some(name) = left.pop() {
            if !seen.insert(name) {
                continue;
            }
            if let Some(stream) = streams.get(name) {
                inputs.streams.push(stream);
            }
            if let Some(entry) = views.get(name) {
                inputs.views.push(entry);
                if passes(&entry.current.definition) {
                    left.extend(&entry.current.definition.reads);
                }
            }
        }
        inputs
    }

    /// Returns their version.
    #[must_use]
    pub fn version(&self) -> InputVersion {
        let ids = self.views.iter().map(|entry| entry.current.id_in_plans().0);
        let schemas = self.streams.iter().map(|stream| stream.definition.schema.version());
        InputVersion { newest_view: ids.max().unwrap_or(0), schemas: schemas.map(u64::from).sum() }
    }
}
