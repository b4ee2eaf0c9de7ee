//! Replays stored logs offline, to find what a data directory still holds after a loss.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use alluvium_core::ids::{GroupId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::meta::Meta;
use alluvium_core::partition::Partition;
use alluvium_core::replica::{EntryKind, LogEntry, Machine, Restored};
use alluvium_core::view::{Companion, View};
use alluvium_dataflow::recovery::set_back;
use alluvium_dataflow::request::Frontiers;
use alluvium_runtime::view::StoredPart;
use alluvium_service::view::dataflow_store::{place_of, state_at, stored_progress};
use alluvium_store::{Store, StoredGroup, ViewPartitionId};

/// Stored state that includes events which the log no longer has. New events would take the
/// offsets of the lost ones, so it cannot go on as it is.
#[derive(Debug)]
pub enum StateAhead {
    /// One partition of a fold.
    Fold {
        /// The view's name.
        name: String,
        /// The view partition.
        place: ViewPartitionId,
    },
    /// All copies of a table or a dataflow, with their indexes and shards.
    Dataflow {
        /// What the report calls it, such as `table "prices"`.
        label: String,
        /// The id under which its state is stored.
        id: ViewId,
    },
    /// A dataflow that cannot be built again, because retention has deleted its events.
    History {
        /// What the report calls it.
        label: String,
        /// Its copies that are ahead.
        copies: Vec<CopyAhead>,
    },
}

/// A copy of a dataflow that is ahead of its logs.
#[derive(Debug)]
pub struct CopyAhead {
    place: ViewPartitionId,
    /// Its frontiers, which are cut to the ends of the logs if it keeps its state.
    frontiers: Frontiers,
    /// The tables of which it is ahead.
    tables: BTreeSet<StreamId>,
}

/// Loads a group and applies its whole log, whether or not the entries are known to be committed.
pub fn replay<M: Machine + Default>(
    store: &Store,
    group: GroupId,
) -> anyhow::Result<(StoredGroup, M)> {
    let stored = store.load(group)?;
    let machine = apply(&stored, &stored.restored.entries)?;
    Ok((stored, machine))
}

/// Returns the state that is ahead of its logs, in the order in which to repair it.
pub fn state_ahead(store: &Store, catalog: &Meta) -> anyhow::Result<Vec<StateAhead>> {
    let mut ahead = folds_ahead(store, catalog)?;
    ahead.extend(dataflows_ahead(store, catalog)?);
    // A history takes rows from the copies of its tables, before those are discarded.
    ahead.sort_by_key(|state| !matches!(state, StateAhead::History { .. }));
    Ok(ahead)
}

impl StateAhead {
    /// Durably discards the state, so that it is built again from the logs. The state of a history
    /// stays, and goes on at their ends.
    pub fn repair(&self, store: &Store) -> anyhow::Result<()> {
        match self {
            StateAhead::Fold { place, .. } => store.views().mark_lost(*place)?,
            StateAhead::Dataflow { id, .. } => store.views().remove(*id)?,
            StateAhead::History { copies, .. } => {
                let copy_of = |table| state_at(store, place_of(ViewId::of_table(table), 0, false));
                for CopyAhead { place, frontiers, tables } in copies {
                    let tables = Vec::from_iter(tables.iter().map(|id| (*id, copy_of(*id))));
                    set_back(&*state_at(store, *place), frontiers, &tables)?;
                }
                store.views().flush()?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for StateAhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StateAhead::Fold { name, place } => {
                write!(f, "view \"{name}\", partition {}: folded again", place.partition)?;
            }
            StateAhead::Dataflow { label, .. } => write!(f, "{label}: built again")?,
            StateAhead::History { label, .. } => {
                return write!(
                    f,
                    "{label}: keeps its state, because retention has deleted its events; it may \
                     include missing events, and those of a recovered transaction twice"
                );
            }
        }
        f.write_str(", without the missing events")
    }
}

fn folds_ahead(store: &Store, catalog: &Meta) -> anyhow::Result<Vec<StateAhead>> {
    let mut ahead = Vec::new();
    for view in generations(catalog) {
        let streams = catalog.streams().values();
        let folded = streams.filter(|stream| Some(stream.id) == view.definition.folds);
        for (partition, group) in folded.flat_map(|stream| stream.partitions()) {
            let place = ViewPartitionId { view: view.id, partition };
            let Some(next) = StoredPart::new(store.views(), place).durable_next()? else {
                continue;
            };
            let replayed = replay::<Partition>(store, group);
            if replayed.map_or(Offset::ZERO, |(_, partition)| partition.end()) < next {
                ahead.push(StateAhead::Fold { name: view.definition.name.clone(), place });
            }
        }
    }
    Ok(ahead)
}

/// Returns the tables and dataflows of which some copy is ahead. Unlike a fold, a copy also reads
/// from other nodes: partitions without a replica here, and those whose replica lags.
fn dataflows_ahead(store: &Store, catalog: &Meta) -> anyhow::Result<Vec<StateAhead>> {
    let mut labels = BTreeMap::new();
    for table in catalog.stored_streams().filter(|stream| stream.definition.schema.is_table()) {
        labels.insert(ViewId::of_table(table.id), format!("table \"{}\"", table.definition.name));
    }
    for view in generations(catalog) {
        let companions = [Companion::Rows, Companion::Ranked].map(|it| view.id.with_companion(it));
        for id in companions.into_iter().chain(view.definition.options.dataflow.then_some(view.id))
        {
            labels.insert(id, format!("view \"{}\"", view.definition.name));
        }
    }
    let mut ends = AgreedEnds { store, catalog, held: store.groups()?, known: BTreeMap::new() };
    let mut ahead: BTreeMap<ViewId, Vec<CopyAhead>> = BTreeMap::new();
    for place in store.views().partitions()? {
        if !labels.contains_key(&place.view) {
            continue;
        }
        let Some(progress) = stored_progress(store, place) else { continue };

        // A copy that loads a table's snapshot has read beyond its frontier.
        let mut positions = Vec::from_iter(progress.loading);
        for (stream, frontier) in progress.frontiers.clone() {
            positions.extend(frontier.0.into_iter().map(|(number, next)| ((stream, number), next)));
        }
        positions.retain(|&((stream, number), next)| ends.of(stream, number) < next);
        if !positions.is_empty() {
            let streams = positions.into_iter().map(|((stream, _), _)| stream);
            let tables = streams.filter(|id| labels.contains_key(&ViewId::of_table(*id))).collect();
            let copy = CopyAhead { place, frontiers: progress.frontiers, tables };
            ahead.entry(place.view).or_default().push(copy);
        }
    }

    let mut states = Vec::new();
    for (id, label) in labels {
        let Some(mut copies) = ahead.remove(&id) else { continue };
        if catalog.holds().lost(id).is_none() {
            states.push(StateAhead::Dataflow { label, id });
            continue;
        }
        for copy in &mut copies {
            cut(store, catalog, &mut copy.frontiers);
        }
        states.push(StateAhead::History { label, copies });
    }
    Ok(states)
}

/// Leaves no offset beyond the end of its log.
fn cut(store: &Store, catalog: &Meta, frontiers: &mut Frontiers) {
    for stream in catalog.stored_streams() {
        let Some(frontier) = frontiers.get_mut(&stream.id) else { continue };
        for (partition, group) in stream.partitions() {
            let replayed = replay::<Partition>(store, group);
            let end = replayed.map_or(Offset::ZERO, |(_, partition)| partition.end());
            frontier.0.entry(partition).and_modify(|next| *next = end.min(*next));
        }
    }
}

/// For each partition, the offset before which this log has the same events as any other had.
struct AgreedEnds<'a> {
    store: &'a Store,
    catalog: &'a Meta,
    held: Vec<GroupId>,
    known: BTreeMap<GroupId, Offset>,
}

impl AgreedEnds<'_> {
    /// Returns the end of a partition. It is zero if there is no replica that can be read.
    fn of(&mut self, stream: StreamId, number: PartitionNumber) -> Offset {
        let stream = self.catalog.stored_streams().find(|stored| stored.id == stream);
        let group = stream.and_then(|stream| stream.groups.get(number.0 as usize));
        let Some(&group) = group.filter(|group| self.held.contains(group)) else {
            return Offset::ZERO;
        };
        *self.known.entry(group).or_insert_with(|| {
            let stored = self.store.load(group).map_err(anyhow::Error::from);
            let partition = stored.and_then(|log| apply::<Partition>(&log, agreed(&log.restored)));
            partition.map_or(Offset::ZERO, |partition| partition.end())
        })
    }
}

/// Returns the entries that no other replica can have replaced. A new leader may have committed
/// other events in the place of the rest, and a copy may have read those.
fn agreed(log: &Restored) -> &[LogEntry] {
    let was_alone = log.members.voters.len() + log.members.learners.len() == 1
        && log.entries.iter().all(|entry| entry.kind == EntryKind::Normal);
    if was_alone {
        return &log.entries;
    }
    &log.entries[..log.entries.partition_point(|entry| entry.index <= log.hard_state.commit)]
}

/// Applies entries to the checkpoint of a group.
fn apply<M: Machine + Default>(stored: &StoredGroup, entries: &[LogEntry]) -> anyhow::Result<M> {
    let mut machine = stored.checkpoint.as_deref().map(M::restore).transpose()?.unwrap_or_default();
    for entry in entries {
        if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            machine.apply(entry.index, &entry.data)?;
        }
    }
    Ok(machine)
}

fn generations(catalog: &Meta) -> impl Iterator<Item = &View> {
    let entries = catalog.views().values();
    entries.flat_map(|entry| std::iter::once(&entry.current).chain(&entry.next)).map(AsRef::as_ref)
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::{Index, NodeId, Term};
    use alluvium_core::replica::{HardState, Members};

    use super::*;

    #[test]
    fn only_a_sole_member_can_trust_its_uncommitted_entries() {
        let entry = |index| LogEntry {
            index: Index(index),
            term: Term(1),
            kind: EntryKind::Normal,
            context: Default::default(),
            data: Default::default(),
        };
        let mut log = Restored {
            hard_state: HardState { commit: Index(2), ..HardState::default() },
            members: Members::of_voters([NodeId(1)]),
            entries: (1..=4).map(entry).collect(),
            ..Restored::default()
        };
        assert_eq!(agreed(&log).len(), 4);
        log.entries[0].kind = EntryKind::ConfChangeV2;
        assert_eq!(agreed(&log).len(), 2);
        log.entries[0].kind = EntryKind::Normal;
        log.members = Members::of_voters([1, 2, 3].map(NodeId));
        assert_eq!(agreed(&log).len(), 2);
    }
}
