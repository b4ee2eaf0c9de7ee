//! Applies the commands of [holds](super::holds), and derives the histories from the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::holds::{CopyId, FlushedCopy, HeldStream, History, HoldChange, Holds, Inputs};
use super::layers::Layering;
use super::members::Member;
use super::version::{DATAFLOW_HISTORY, FORWARDED_READS};
use super::view_placement::ViewPlacement;
use super::{Meta, MetaOutcome};
use crate::ids::{GroupId, NodeId, Offset, PartitionNumber, StreamId, ViewId};
use crate::stream::{Frontier, Stream};
use crate::view::View;

impl Meta {
    /// Returns the histories of dataflows, and the streams that they hold.
    #[must_use]
    pub fn holds(&self) -> &Arc<Holds> {
        &self.holds
    }

    /// Returns the nodes that maintain the views without shards.
    #[must_use]
    pub fn view_placement(&self) -> ViewPlacement {
        if self.cluster_version() < FORWARDED_READS {
            return ViewPlacement::default();
        }
        ViewPlacement::new(self.streams(), self.views(), self.members())
    }

    /// Returns true if a live node must stay, because it may have state that others still lack.
    #[must_use]
    pub fn needs_state_of(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.alive)
            && self.holds.views.keys().any(|view| !self.holds.can_spare(*view, node))
    }

    /// Makes the holds fit a partition of a restored or recovered cluster, which has these `events`
    /// and has logged the hold `logged_hold`.
    pub fn restore_holds(&mut self, group: GroupId, events: Range<Offset>, logged_hold: u64) {
        let Some((stream, partition)) = self.partition_of(group) else { return };
        self.cut_rounds(stream, partition, events.end);
        let holds = Arc::make_mut(&mut self.holds);
        holds.serial = holds.serial.max(logged_hold);
        holds.cleanups.entry((stream, partition)).and_modify(|cleanup| cleanup.cut(events.end));
        let held = holds.streams.get_mut(&stream);
        if let Some(released) = held.and_then(|held| held.released.0.get_mut(&partition)) {
            *released = events.start;
        }
        for history in holds.views.values_mut() {
            let origins = Arc::make_mut(history).origins.get_mut(&stream);
            if let Some(origin) = origins.and_then(|origins| origins.0.get_mut(&partition)) {
                *origin = events.end.min(*origin);
            }
        }
    }

    /// Lets the generations of which a backup has no state begin at the events that it has.
    pub fn forget_histories_except(&mut self, with_state: &BTreeSet<ViewId>) {
        self.views.forget_lineages_except(with_state);
        self.runs = Arc::default();
        let Holds { streams, views, .. } = Arc::make_mut(&mut self.holds);
        for (_, history) in views.iter_mut().filter(|(view, _)| !with_state.contains(*view)) {
            for (stream, origins) in &mut Arc::make_mut(history).origins {
                if let Some(held) = streams.get(stream) {
                    origins.merge(&held.released);
                }
            }
        }
    }

    /// Returns the holds without the reports of flushed copies.
    pub(super) fn holds_without_reports(&self) -> Arc<Holds> {
        let mut holds = Holds::clone(&self.holds);
        for history in holds.views.values_mut() {
            Arc::make_mut(history).flushed.clear();
        }
        Arc::new(holds)
    }

    /// Returns the refusal of a deletion from a stream, if a view over it can neither be built
    /// again nor has an erasure for it.
    pub(super) fn refuse_deletion(&self, stream: StreamId) -> Option<MetaOutcome> {
        let erasing = self.erasing_views(stream);
        let views = self.holds.irreplaceable_over(stream, self.views());
        let view = views.into_iter().rfind(|view| !erasing.contains(&view.id))?;
        Some(MetaOutcome::WouldLoseHistory { view: view.definition.name.clone() })
    }

    pub(super) fn change_holds(&mut self, change: HoldChange) -> MetaOutcome {
        match change {
            HoldChange::Confirm { stream, partition, serial, start } => {
                self.confirm_hold(stream, partition, serial, start)
            }
            HoldChange::Release { stream, partition, start } => {
                self.release_events(stream, partition, start)
            }
            HoldChange::Compact { table, partition, start, checked } => {
                if self.is_joined_by_newer(table, checked) {
                    return MetaOutcome::NothingToDo;
                }
                self.release_events(table, partition, start)
            }
            HoldChange::Clean { stream, partition, change } => {
                self.clean_up(stream, partition, change)
            }
            HoldChange::Rounds(change) => self.change_rounds(change),
            HoldChange::Flushed(copies) => {
                copies.into_iter().for_each(|copy| self.record_flushed(copy));
                MetaOutcome::HoldsChanged
            }
        }
    }

    /// Makes the holds match the streams, views and members. Must follow every change of those.
    pub(super) fn update_holds(&mut self) {
        if self.cluster_version() < DATAFLOW_HISTORY {
            return;
        }

        // The state of a dataflow ends with the views that it contains. The proposer has
        // accepted the loss, and the dataflow starts over at the events that remain.
        let ended = self.views.generations().filter(|view| self.has_outlived_its_inputs(view));
        let ended = BTreeSet::from_iter(ended.map(|view| view.id));
        self.views.renew(&ended);
        self.place_shards();

        // Derive the histories.
        let cleanups = self.remaining_cleanups();
        let mut holds = Holds { serial: self.holds.serial, cleanups, ..Holds::default() };
        let mut read = BTreeSet::new();
        let placement = self.view_placement();
        for view in self.views.generations() {
            read.extend(self.joined_tables(view));
            let Some(history) = self.history_of(view, &placement) else { continue };
            read.extend(history.origins.keys().chain(&history.tables).copied());
            holds.views.insert(view.id, Arc::new(history));
        }

        // A stream keeps its hold for as long as some view holds it.
        for stream in read {
            let held = self.holds.streams.get(&stream).cloned().unwrap_or_else(|| {
                holds.serial = holds.serial.saturating_add(1);
                HeldStream { serial: holds.serial, released: Frontier::default() }
            });
            holds.streams.insert(stream, held);
        }
        self.holds = Arc::new(holds);
        self.settle_rounds();
    }

    fn confirm_hold(
        &mut self,
        stream: StreamId,
        partition: PartitionNumber,
        serial: u64,
        start: Offset,
    ) -> MetaOutcome {
        let Holds { streams, views, .. } = Arc::make_mut(&mut self.holds);
        let Some(held) = streams.get_mut(&stream) else { return MetaOutcome::NothingToDo };
        if held.serial != serial || held.released.0.contains_key(&partition) {
            return MetaOutcome::NothingToDo;
        }
        held.released.0.insert(partition, start);
        for history in views.values_mut().filter(|history| history.origins.contains_key(&stream)) {
            Arc::make_mut(history).origins.entry(stream).or_default().0.insert(partition, start);
        }
        MetaOutcome::HoldsChanged
    }

    fn release_events(
        &mut self,
        stream: StreamId,
        partition: PartitionNumber,
        start: Offset,
    ) -> MetaOutcome {
        if !self.holds.can_release(stream, partition, start) {
            return MetaOutcome::NothingToDo;
        }
        let lost_count =
            |holds: &Holds| holds.views.keys().filter(|view| holds.lost(**view).is_some()).count();
        let before = lost_count(&self.holds);
        if let Some(held) = Arc::make_mut(&mut self.holds).streams.get_mut(&stream) {
            held.released.0.insert(partition, start);
        }

        // A statement that has just found that a view can be built again must check once more.
        if before != lost_count(&self.holds) {
            self.revision.count_loss();
        }
        MetaOutcome::HoldsChanged
    }

    fn record_flushed(&mut self, copy: FlushedCopy) {
        let history = Arc::make_mut(&mut self.holds).views.get_mut(&copy.view);
        let Some(history) = history.filter(|history| history.version == copy.version) else {
            return;
        };
        let history = Arc::make_mut(history);
        history.record(copy);
        history.forget_erasures();
    }

    /// Returns true if a generation includes released events, and a view below it was replaced.
    fn has_outlived_its_inputs(&self, view: &View) -> bool {
        let Some(history) = self.holds.history(view.id) else { return false };
        history.version.newest_view != self.inputs_of(view).version().newest_view
            && self.holds.lost(view.id).is_some()
    }

    /// Returns the history that a generation has with its present inputs. Once it has one, it
    /// keeps it, because an owner may still act on a retention that was just removed.
    fn history_of(&self, view: &View, placement: &ViewPlacement) -> Option<History> {
        if !self.reads_events(view) {
            return None;
        }
        let inputs = self.inputs_of(view);
        let (tables, streams): (Vec<&Stream>, Vec<&Stream>) =
            inputs.streams.iter().copied().partition(|it| it.definition.schema.is_table());
        let expires =
            |stream: &&Stream| stream.definition.expires() || self.holds.has_released(stream.id);
        let known = self.holds.history(view.id);
        if known.is_none() && !streams.iter().any(expires) {
            return None;
        }

        // A stream that is new to the view begins at its first event that is not released. An heir
        // includes the same events as its predecessor.
        let inherited = self.history_to_inherit(view.id);
        let mut origins = BTreeMap::new();
        for stream in &streams {
            let own = known.or(inherited).and_then(|known| known.origins.get(&stream.id));
            let released = self.holds.streams.get(&stream.id).map(|held| &held.released);
            origins.insert(stream.id, own.or(released).cloned().unwrap_or_default());
        }

        // Other inputs may mean another plan, so the nodes must report again.
        let version = inputs.version();
        let current = known.filter(|known| known.version == version);
        let mut flushed = current.map(|known| known.flushed.clone()).unwrap_or_default();
        flushed.retain(|copy, _| self.member(copy.node).is_some_and(Member::is_member));

        // Neither the switch to a replacement nor the commit of a deletion can be refused.
        let ids = Vec::from_iter(streams.iter().map(|stream| stream.id));
        let below = Inputs::of(&view.definition.reads, self.streams(), self.views());
        let awaits_rebuild = below.views.iter().any(|entry| entry.next.is_some())
            || !self.deletions.pending_in(&ids).is_empty()
            || inherited.is_some();

        let tables = tables.iter().map(|table| table.id).collect();
        let holders = self.holders_of(view, placement);
        let variants = current.map(|known| known.variants.clone()).unwrap_or_default();
        let erasures = known.map(|known| known.erasures.clone()).unwrap_or_default();
        let mut history = History {
            origins,
            tables,
            version,
            awaits_rebuild,
            holders,
            flushed,
            variants,
            erasures,
        };
        history.forget_erasures();
        Some(history)
    }

    /// Returns the tables that a generation may read in a temporal join: all those of a dataflow
    /// that also reads a stream.
    fn joined_tables(&self, view: &View) -> Vec<StreamId> {
        if !self.reads_events(view) {
            return Vec::new();
        }
        let inputs = self.inputs_of(view);
        let (tables, streams): (Vec<&Stream>, Vec<&Stream>) =
            inputs.streams.iter().copied().partition(|it| it.definition.schema.is_table());
        if streams.is_empty() {
            return Vec::new();
        }
        tables.iter().map(|table| table.id).collect()
    }

    /// Returns true if a generation after `checked` may read a table in a temporal join.
    fn is_joined_by_newer(&self, table: StreamId, checked: ViewId) -> bool {
        let mut newer = self.views.generations().filter(|view| checked < view.id);
        newer.any(|view| self.joined_tables(view).contains(&table))
    }

    pub(super) fn holders_of(&self, view: &View, placement: &ViewPlacement) -> BTreeSet<CopyId> {
        let members = self.members().values();
        let Some(sharding) = view.definition.options.sharding else {
            let live = members.filter(|member| member.is_member() && member.alive);
            let placed = placement.holders(view.id);
            let live =
                live.filter(|member| placed.is_none_or(|nodes| nodes.contains(&member.node)));
            return live.map(|member| CopyId { node: member.node, shard: 0 }).collect();
        };
        let mut holders = BTreeSet::new();
        for shard in 0..sharding.shards {
            let nodes =
                self.shard_placement
                    .holders((view.id, shard), sharding, self.members(), &|it| it.alive);
            holders.extend(nodes.into_iter().map(|node| CopyId { node, shard }));
        }
        holders
    }

    /// Returns true for a dataflow that cannot be built from the rows of other views.
    fn reads_events(&self, view: &View) -> bool {
        let definition = &view.definition;
        definition.options.dataflow
            && Layering::of(definition, self.streams(), self.views()) != Layering::Derived
    }

    fn inputs_of(&self, view: &View) -> Inputs<'_> {
        Inputs::of_state(&view.definition, self.streams(), self.views())
    }

    fn partition_of(&self, group: GroupId) -> Option<(StreamId, PartitionNumber)> {
        self.stored_streams().find_map(|stream| {
            let (partition, _) = stream.partitions().find(|(_, own)| *own == group)?;
            Some((stream.id, partition))
        })
    }
}
