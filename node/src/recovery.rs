//! Replays stored logs offline, to find what a data directory still holds after a loss.

use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::meta::Meta;
use alluvium_core::partition::Partition;
use alluvium_core::replica::{EntryKind, Machine};
use alluvium_runtime::view::StoredPart;
use alluvium_store::{Store, StoredGroup, ViewPartitionId};

/// Loads a group and applies its whole log, whether or not the entries are known to be committed.
pub fn replay<M: Machine + Default>(
    store: &Store,
    group: GroupId,
) -> anyhow::Result<(StoredGroup, M)> {
    let stored = store.load(group)?;
    let mut machine = stored.checkpoint.as_deref().map(M::restore).transpose()?.unwrap_or_default();
    let commands = stored
        .restored
        .entries
        .iter()
        .filter(|entry| entry.kind == EntryKind::Normal && !entry.data.is_empty());
    for entry in commands {
        machine.apply(entry.index, &entry.data)?;
    }
    Ok((stored, machine))
}

/// A view partition that has folded events which the log no longer has.
#[derive(Debug)]
pub struct ViewAhead {
    /// The view's name.
    pub name: String,
    /// The view partition.
    pub id: ViewPartitionId,
}

/// Returns the view partitions that are ahead of their logs. New events would take the offsets of
/// the lost ones, so such state must be discarded.
pub fn views_ahead(store: &Store, catalog: &Meta) -> anyhow::Result<Vec<ViewAhead>> {
    let mut ahead = Vec::new();
    let generations = catalog
        .views()
        .values()
        .flat_map(|entry| std::iter::once(&entry.current).chain(&entry.next));
    for view in generations {
        let folded = catalog.streams().values().filter(|it| Some(it.id) == view.definition.folds);
        for (partition, group) in folded.flat_map(|stream| stream.partitions()) {
            let id = ViewPartitionId { view: view.id, partition };
            let Some(next) = StoredPart::new(store.views(), id).durable_next()? else { continue };
            let end = replay::<Partition>(store, group).map_or(Offset::ZERO, |(_, it)| it.end());
            if end < next {
                ahead.push(ViewAhead { name: view.definition.name.clone(), id });
            }
        }
    }
    Ok(ahead)
}
