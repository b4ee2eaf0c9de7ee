//! Removes the values of the events that `DELETE` has taken from streams from this node's disk,
//! and what its databases have left of purged streams.
//!
//! Nothing records what is done, so a node that has started checks the affected segments once more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{GroupId, ViewId};
use alluvium_core::meta::TieredFile;
use alluvium_core::schema::OffsetSet;
use alluvium_store::{PartitionLog, Segment, StoreError};

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The state of the rounds.
#[derive(Default)]
struct Erasure {
    partitions: BTreeMap<GroupId, Erased>,
    /// The groups in the catalog at the last round.
    groups: BTreeSet<GroupId>,
    /// The groups of purged streams that the databases may still have traces of.
    purged: BTreeSet<GroupId>,
    /// The generations that a `DELETE` has replaced with heirs, as of the last round.
    predecessors: BTreeSet<ViewId>,
    /// The generations with state over streams with a retention, as of the last round. Rebuilding
    /// or dropping one is the way to erase the values that a `DELETE` cannot find in it.
    with_history: BTreeSet<ViewId>,
    /// True if the databases may still have traces of such a generation.
    has_erased_groups: bool,
}

/// What has been erased of one partition.
#[derive(Default)]
struct Erased {
    deleted: OffsetSet,
    is_replica: bool,
    /// The ids of the segments that need no rewriting here.
    segments: BTreeSet<u64>,
    /// The ids of the stubs whose statistics may have deleted values, until the owner of the
    /// partition has uploaded their files again.
    outdated_stubs: BTreeSet<u64>,
    /// True if the databases have been rewritten since the last of those values left a segment.
    has_left_databases: bool,
}

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut erasure = Erasure::default();
    while node.pause(CHECK_INTERVAL).await {
        let shared = Arc::clone(&node);
        let work = tokio::task::spawn_blocking(move || (erasure.round(&shared), erasure));
        let Ok((outcome, kept)) = work.await else { return };
        erasure = kept;
        if let Err(error) = outcome {
            tracing::warn!(%error, "cannot erase deleted events; will retry");
            node.pause(RETRY_DELAY).await;
        }
    }
}

impl Erasure {
    fn round(&mut self, node: &Node) -> Result<(), StoreError> {
        let groups = BTreeSet::from_iter(node.cluster.known().placements.keys().copied());
        self.purged.extend(self.groups.difference(&groups));
        self.partitions.retain(|group, _| groups.contains(group));
        self.groups = groups;

        // Rewrite the segments, and find the partitions that are left only in the databases.
        let mut due = BTreeSet::new();
        // A full disk purges streams too, and must not be burdened further.
        let has_purged = !self.purged.is_empty() && node.store.has_space_to_rewrite_log();
        let mut removed = if has_purged { self.purged.clone() } else { BTreeSet::new() };
        for served in node.streams.stored().values() {
            for partition in &served.partitions {
                // A node without a replica has the events in its dataflows.
                let log = partition.log();
                let stream = log.map_or_else(|| served.stream.clone(), |log| log.stream());
                let deleted = stream.definition.schema.deleted().of(partition.number);
                if deleted == OffsetSet::default() {
                    continue;
                }
                let erased = self.partitions.entry(partition.group).or_default();
                let is_replica = log.is_some();
                if erased.deleted != deleted || erased.is_replica != is_replica {
                    *erased = Erased { deleted, is_replica, ..Erased::default() };
                }
                let is_clean = log.map_or(Ok(true), |log| erased.erase_segments(node, log))?;
                if is_clean && !erased.has_left_databases {
                    let groups = if is_replica { &mut due } else { &mut removed };
                    groups.insert(partition.group);
                }
            }
        }
        if !removed.is_empty() {
            // A replica that has stopped is still on disk for a moment.
            let held = node.store.groups()?;
            due.extend(removed.into_iter().filter(|group| !held.contains(group)));
        }

        // A `DELETE` can erase groups of views although the stream had none of their events left.
        let views = node.views.generations();
        let lineages = views.iter().filter_map(|served| served.view.lineage.as_ref());
        let predecessors = BTreeSet::from_iter(lineages.filter_map(|it| it.ended_predecessor()));
        self.has_erased_groups |= !predecessors.is_subset(&self.predecessors);
        self.predecessors = predecessors;
        let known = node.cluster.known();
        let streams = node.streams.catalog();
        let expiring = streams.values().filter(|stream| stream.definition.expires());
        let expiring = BTreeSet::from_iter(expiring.map(|stream| Some(stream.id)));
        let with_history = views.iter().map(|served| &served.view).filter(|view| {
            known.holds.history(view.id).is_some() || expiring.contains(&view.definition.folds)
        });
        let with_history = BTreeSet::from_iter(with_history.map(|view| view.id));
        self.has_erased_groups |=
            !self.with_history.is_subset(&with_history) && node.store.has_space_to_rewrite_log();
        self.with_history = with_history;

        if (!due.is_empty() || self.has_erased_groups) && !has_ended_generations(node)? {
            node.store.erase_deleted(&[])?;
            self.has_erased_groups = false;
            for group in due {
                self.purged.remove(&group);
                self.partitions.entry(group).or_default().has_left_databases = true;
            }
        }
        node.store.erase_postponed()
    }
}

impl Erased {
    /// Returns true if all deleted events are blank in the local segments, and so no longer in the
    /// Raft log.
    fn erase_segments(&mut self, node: &Node, log: &Arc<PartitionLog>) -> Result<bool, StoreError> {
        let mut is_clean = self.check_segments(node, log)?;
        if !is_clean {
            // The segments that have just been written count only once they have been read.
            is_clean = self.check_segments(node, log)?;
        }
        Ok(is_clean)
    }

    fn check_segments(&mut self, node: &Node, log: &Arc<PartitionLog>) -> Result<bool, StoreError> {
        let view = log.view();
        let tier = Arc::clone(&node.cluster.known().tier);
        let known = std::mem::take(&mut self.segments);
        let mut is_clean = self.deleted.end() <= view.sealed_end;
        let mut outdated_stubs = BTreeSet::new();
        for segment in view.segments.iter() {
            if node.is_stopping() {
                return Ok(false);
            }
            if known.contains(&segment.id.0) {
                self.segments.insert(segment.id.0);
            } else if self.is_outdated_stub(segment, tier.files(log.group())) {
                outdated_stubs.insert(segment.id.0);
            } else if log.erase_deleted(segment)? {
                self.segments.insert(segment.id.0);
            } else {
                is_clean = false;
                self.has_left_databases = false;
            }
        }
        // The manifest row of a stub has its statistics.
        self.has_left_databases &= self.outdated_stubs.is_subset(&outdated_stubs);
        self.outdated_stubs = outdated_stubs;
        Ok(is_clean)
    }

    fn is_outdated_stub(&self, segment: &Segment, files: &[TieredFile]) -> bool {
        let Some(remote) = segment.tiered() else { return false };
        let deleted = self.deleted.count(segment.first..segment.end);
        let is_blank = |file: &TieredFile| file.id == remote.upload && deleted <= file.deleted;
        deleted != 0 && !files.iter().any(is_blank)
    }
}

/// Returns true if the state of a view that has left the catalog has yet to be removed.
fn has_ended_generations(node: &Node) -> Result<bool, StoreError> {
    let streams = node.streams.stored();
    let tables = streams.values().map(|served| ViewId::of_table(served.stream.id));
    let tables = BTreeSet::from_iter(tables);
    let stored = node.store.views().partitions()?.into_iter().map(|place| place.view.generation());
    Ok(stored.filter(|id| !tables.contains(id)).any(|id| node.views.generation(id).is_none()))
}
