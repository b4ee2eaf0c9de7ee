//! Reads several views of one stream at a single frontier.
//!
//! All views of a partition are read from the same replica, which aligns them: see
//! [`read_together`]. Partitions are independent of each other.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_query::host::HostError;
use alluvium_runtime::partition::PartitionHandle;
use alluvium_runtime::peer::view_read::{RemoteView, ViewReadRequest, ViewSelection};
use alluvium_runtime::view::{PartRead, ViewPart, reach_together, read_together};
use alluvium_store::PartitionLog;
use alluvium_views::fold::{Keys, Merge};
use futures::future::try_join_all;

use super::partitions::{
    Gathered, Location, ViewPartitionError, ask_holders, reach_anywhere, read_remote,
};

/// One view of a joint read.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub view: ViewId,
    /// The view's partitions, in order.
    pub locations: Vec<Location>,
    pub keys: Keys,
    /// Receives the groups.
    pub groups: Merge,
}

/// All views of one partition, ready to be read without waiting.
enum Fetched {
    Local { parts: Vec<Arc<ViewPart>>, log: Arc<PartitionLog> },
    Remote { partition: PartitionNumber, views: Vec<RemoteView> },
}

/// Reads and merges the groups of each view. All results have the same frontier. `handles` and
/// `ends` are in partition order.
pub(crate) async fn gather(
    handles: &[Arc<PartitionHandle>],
    ends: &[Offset],
    wanted: Vec<Wanted>,
) -> Result<Vec<Gathered>, ViewPartitionError> {
    let (mut views, mut locations, mut all) = (Vec::new(), Vec::new(), Vec::new());
    for one in wanted {
        views.push((one.view, one.keys));
        locations.push(one.locations);
        all.push(Gathered::new(one.groups));
    }
    let fetches = handles.iter().zip(ends).enumerate().map(|(index, (handle, end))| {
        let local = locations.iter().map(|locations| match &locations[index] {
            Location::Local { part, .. } => Some(Arc::clone(part)),
            Location::Remote { .. } => None,
        });
        fetch(handle, local.collect(), &views, *end)
    });
    let fetched = try_join_all(fetches).await?;
    let merged = tokio::task::spawn_blocking(move || {
        // Merge in partition order, so that the result is bit-for-bit deterministic.
        fetched.iter().try_for_each(|fetched| merge(fetched, &views, &mut all)).map(|()| all)
    });
    merged.await.map_err(|error| HostError::Unavailable { reason: error.to_string() })?
}

/// Waits for the `local` parts if this node has them all, and otherwise reads another replica.
async fn fetch(
    handle: &PartitionHandle,
    local: Option<Vec<Arc<ViewPart>>>,
    views: &[(ViewId, Keys)],
    end: Offset,
) -> Result<Fetched, ViewPartitionError> {
    let remote = || fetch_remote(handle, views, end);
    let (Some(parts), Some(log)) = (local, handle.log()) else { return remote().await };
    let there = reach_anywhere(reach_together(&parts, end), remote).await?;
    Ok(there.unwrap_or_else(|| Fetched::Local { parts, log: Arc::clone(log) }))
}

async fn fetch_remote(
    handle: &PartitionHandle,
    views: &[(ViewId, Keys)],
    end: Offset,
) -> Result<Fetched, ViewPartitionError> {
    let (partition, group) = (handle.number, handle.group);
    let [(view, keys), further @ ..] = views else {
        return Ok(Fetched::Remote { partition, views: Vec::new() });
    };
    let ask = ViewSelection::Groups(keys.clone());
    let request = ViewReadRequest { group, view: *view, at_least: end, ask };
    let mut found =
        ask_holders(handle, |node| handle.peers.read_views(node, &request, further)).await?;
    if found.len() != views.len() {
        // An earlier release answers for one view only, so the offsets agree only by chance.
        let each = views.iter().map(|(view, keys)| {
            read_remote(handle, *view, end, ViewSelection::Groups(keys.clone()))
        });
        found = try_join_all(each).await?;
    }
    if found.windows(2).any(|pair| pair[0].next != pair[1].next) {
        let reason = format!(
            "partition {partition} of \"{}\" is on a node whose release cannot read several views \
             at one frontier while events arrive; try again, or finish the upgrade",
            handle.stream_name()
        );
        return Err(ViewPartitionError::Moved { reason });
    }
    Ok(Fetched::Remote { partition, views: found })
}

/// Adds one partition to the result of each view.
fn merge(
    fetched: &Fetched,
    views: &[(ViewId, Keys)],
    all: &mut [Gathered],
) -> Result<(), ViewPartitionError> {
    let each = views.iter().map(|(_, keys)| keys).zip(all.iter_mut());
    match fetched {
        Fetched::Local { parts, log } => {
            let reads = parts.iter().zip(each).map(|(part, (keys, gathered))| PartRead {
                part,
                keys,
                into: &mut gathered.groups,
            });
            let found = read_together(&mut reads.collect::<Vec<_>>(), log)?;
            for ((part, read), gathered) in parts.iter().zip(found).zip(all) {
                gathered.include(
                    part.partition(),
                    read.next,
                    read.watermark,
                    read.counts.quarantined,
                );
            }
        }
        Fetched::Remote { partition, views } => {
            for (view, (keys, gathered)) in views.iter().zip(each) {
                gathered.add_remote(*partition, keys, view)?;
            }
        }
    }
    Ok(())
}
