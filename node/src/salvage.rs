//! Ends the unfinished transactions in the stored logs of a node that is being recovered.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_cli::output::moment;
use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::meta::Meta;
use alluvium_core::partition::{Command, Partition};
use alluvium_core::replica::{EntryKind, LogEntry, Members};
use alluvium_core::time::Time;
use alluvium_core::transaction::{Entry, Participant, Salvage};
use alluvium_store::Store;

use crate::recovery::replay;

/// Returns the transactions of all readable partitions, including those of dropped streams.
pub fn participants(store: &Store, catalog: &Meta) -> BTreeMap<GroupId, Participant> {
    let mut partitions = BTreeMap::new();
    for group in catalog.stored_streams().flat_map(|stream| stream.groups.iter().copied()) {
        if let Ok((_, partition)) = replay::<Partition>(store, group) {
            partitions.insert(group, partition.transactions().clone());
        }
    }
    partitions
}

/// Ends the catalog's pending deletions as [`plan`] ends their transactions.
pub fn end_deletions(partitions: &BTreeMap<GroupId, Participant>, catalog: &mut Meta) {
    let mut committed = BTreeSet::new();
    for (id, deletion) in &catalog.deletions().pending {
        if Salvage::commits(partitions, *id, &deletion.participants) {
            committed.insert(*id);
        }
    }
    catalog.end_deletions(&committed);
    catalog.skip_deletions(partitions.values().map(Participant::heard_deletion).max().unwrap_or(0));
}

/// Decides the transactions.
pub fn plan(partitions: &BTreeMap<GroupId, Participant>) -> Salvage {
    let mut salvage = Salvage::plan(partitions);
    salvage.decisions.retain(|group, _| partitions.contains_key(group));
    salvage
}

/// Returns a line for each partition that is known to lack its share of committed transactions.
pub fn describe(salvage: &Salvage, catalog: &Meta) -> String {
    let mut lines = Vec::new();
    for stream in catalog.streams().values() {
        for (number, group) in stream.partitions() {
            let torn = salvage.torn.iter().filter(|(lacking, _)| *lacking == group);
            let Some(time) = torn.map(|(_, time)| *time).min() else { continue };
            lines.push(format!(
                "stream \"{}\", partition {number}: lacks its rows of transactions that other \
                 partitions have, such as the one committed at {}\n",
                stream.definition.name,
                moment(time)
            ));
        }
    }
    lines.concat()
}

/// Appends the planned steps to the logs as committed entries.
pub fn apply(store: &Store, mut salvage: Salvage, members: &Members) -> anyhow::Result<()> {
    for (group, decisions) in salvage.decisions {
        let (stored, partition) = replay::<Partition>(store, group)?;
        let mut log = stored.restored;
        for steps in std::iter::once(decisions).chain(salvage.settlements.remove(&group)) {
            // No outcome expires, so an interrupted recovery reaches the same decisions again.
            let horizon = Time::default();
            let entry = Entry { now: partition.time(), checked_at: Offset::ZERO, horizon, steps };
            let last = log.entries.last().map_or(log.truncated.index, |last| last.index);
            log.entries.push(LogEntry {
                index: last.next(),
                term: log.hard_state.term,
                kind: EntryKind::Normal,
                context: Default::default(),
                data: Command::Transact(entry).encode(),
            });
        }
        store.force_members(group, &log, members)?;
    }
    Ok(())
}
