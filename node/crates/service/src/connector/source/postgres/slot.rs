//! The life of a source's slot: finding or creating it, limiting its log, and removing it.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_base::metrics::SourceLabels;
use alluvium_connectors::postgres::Connection;
use alluvium_connectors::postgres::replication::{LEFTOVER_HARM, SlotState, removal};
use alluvium_core::foreign::progress::{Overlap, Progress, TableRecord};
use alluvium_core::foreign::{ForeignObject, Remote};
use alluvium_core::ids::GroupId;
use futures::future::join_all;

use super::PostgresSource;
use super::destination::Destination;
use crate::connector::task::{Result, TaskError};
use crate::node::Node;
use crate::tiering::copy_notice;

/// The interval at which the retained log is measured.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which a copy looks at the growth of the log.
const GROWTH_INTERVAL: Duration = Duration::from_secs(1);

/// Fails if another copy of this cluster's data is reading the slot.
pub(super) async fn check_own(source: &PostgresSource, connection: &Connection) -> Result<()> {
    let slot = connection.slot(&source.remote_name).await?;
    let Some(slot) = slot.filter(|slot| slot.is_active) else { return Ok(()) };
    // In this order, the ledger includes all that a former attempt has confirmed.
    if is_read_by_other(&slot, &source.read_progress().await?) {
        return Err(TaskError::Other(format!(
            "held, because another copy of this cluster's data is reading the replication slot {}; \
             stop that one, or drop the source here",
            slot.name
        )));
    }
    Ok(())
}

/// Returns true if the reader of a slot has progress that this cluster lacks. A source confirms
/// only what it has committed, and gives up a slot in its ledger before it creates another.
///
/// An idle slot shows nothing: this may be the original, restored from a snapshot.
fn is_read_by_other(slot: &SlotState, progress: &Progress) -> bool {
    let is_ahead = slot.name != progress.slot || progress.position < slot.confirmed;
    slot.is_active && !progress.slot.is_empty() && is_ahead
}

/// Decides whether the slot can be read on. The inner error says why not.
pub(super) async fn resume(
    destination: &Destination,
    connection: &Connection,
    progress: &mut Progress,
) -> Result<std::result::Result<Overlap, &'static str>> {
    let source = &destination.source;
    connection.release_slots(&source.remote_name).await?;
    let Some(slot) = connection.slot(&source.remote_name).await? else {
        return Ok(Err("the replication slot is gone, or has exceeded max_retained_wal"));
    };
    let server = connection.server_state(source.publication()).await?;

    // Adopt the position that a source of one table has kept in its producer.
    let is_single = matches!(source.link.remote, Remote::Table { .. });
    if is_single && *progress == Progress::default() {
        let name = &source.link.local;
        let position = destination.producer_position(name).await?;
        let binding = source.bind_one(connection, &source.object.source_tables()[0]).await?;
        if position != 0 && slot.name == binding.single_slot(&source.remote_name) {
            // Earlier releases missed migrations, and copied the rows of children too. The table is
            // compared once there is a ledger, since without one that would follow each start.
            let is_valid = destination.attempt.is_none() && !binding.has_children();
            let shape = source.shape(&binding, &source.local(name)?)?;
            let record = TableRecord { is_valid, shape, copies: 1, ..TableRecord::default() };
            progress.tables.insert(name.clone(), record);
            progress.start_at(slot.name.clone(), position.max(slot.confirmed));
            progress.publication = server.publication.unwrap_or_default();
            Box::pin(destination.commit(Vec::new(), progress, true)).await?;
            if destination.attempt.is_some() {
                destination.append_at(&[], 0).await?;
            }
        }
    }
    if slot.name != progress.slot || server.publication != Some(progress.publication) {
        return Ok(Err("the publication or the server's history has changed"));
    }
    Ok(progress.resume(slot.confirmed, server.log_end))
}

/// Replaces the slot and the source's own publication. The progress must be stored as invalid.
pub(super) async fn create(
    destination: &Destination,
    connection: &Connection,
    progress: &mut Progress,
) -> Result<()> {
    let source = &destination.source;
    let prefix = &source.remote_name;
    connection.drop_slots(prefix).await?;
    if let Some(warning) = connection.leftovers(prefix, source.object.id).await? {
        tracing::warn!(source = source.object.name, "{warning}");
    }
    // A restored server may have an earlier slot of this source, which must not pass for this one.
    let mut name = format!("{prefix}_all_{:08x}", clock::random_id() >> 32);
    if destination.attempt.is_none() {
        name = source
            .bind_one(connection, &source.object.source_tables()[0])
            .await?
            .single_slot(prefix);
    }
    if source.options.publication.is_none() {
        connection.create_publication(prefix).await?;
    }
    let publication = source.publication();
    let missing = || TaskError::Other(format!("publication \"{publication}\" is gone; create it"));
    progress.publication =
        connection.server_state(publication).await?.publication.ok_or_else(missing)?;
    let position = connection.create_slot(&name).await?;
    progress.start_at(name, position);
    Ok(())
}

/// Measures and limits the log that the servers keep, and frees tables that have lost their keys.
/// It does so also for sources that are paused, failing or in the middle of a large transaction.
///
/// The leader of the meta group does this for all sources, because its catalog is the newest.
pub(in crate::connector) async fn watch(node: Arc<Node>) {
    let sources = || {
        let mut sources = Vec::from_iter(node.cluster.known().foreign.values().cloned());
        let is_leader = node.cluster.owner(GroupId::META) == Some(node.cluster.me());
        sources.retain(|source| is_leader && source.replication_link().is_some());
        sources
    };
    while node.pause(WATCH_INTERVAL).await {
        let mut checks = Vec::new();
        for source in sources() {
            let check = Box::pin(protect(&node, source));
            checks.push(tokio::time::timeout(4 * WATCH_INTERVAL, check));
        }
        // A source reports by itself that its server is unavailable.
        let sizes = join_all(checks).await;
        let gauge = &node.metrics.gauges().source_retained_wal_bytes;
        gauge.clear();
        for (name, bytes) in sizes.into_iter().flatten().flatten() {
            gauge.get_or_create(&SourceLabels { name }).set(bytes.cast_signed());
        }
        node.wait_for_cluster(|| !sources().is_empty()).await;
    }
}

/// Undoes the harm that a source does to its server. Returns its name, and the log that it retains.
async fn protect(node: &Node, object: Arc<ForeignObject>) -> Result<(String, u64)> {
    let source = PostgresSource::new(&object, &node.appends, &node.meta, &node.cluster)?;
    let name = &source.remote_name;
    let pooled = node.connectors.pooled(&source.settings()?).await?;
    let bytes = pooled.connection.retained_bytes(name).await?;
    let is_excessive = source.options.max_retained_wal.is_some_and(|limit| limit < bytes);
    let blocked = pooled.connection.blocked_tables(name).await?;

    // A copy of a node leaves the server to the original.
    if (is_excessive || !blocked.is_empty())
        && copy_notice(&node.cluster, &node.meta, &node.store, node.tier.as_deref()).await.is_none()
    {
        if is_excessive {
            tracing::warn!(source = object.name, bytes, "dropping a slot above max_retained_wal");
            pooled.connection.drop_slots(name).await?;
        } else {
            pooled.connection.unpublish(name, blocked).await;
        }
    }
    pooled.release();
    Ok((object.name.clone(), bytes))
}

impl PostgresSource {
    /// Runs the read of a copy, and ends it once the log has grown by half of `max_retained_wal`.
    ///
    /// The server keeps that log, and more while it is read again. The loss of the slot would make
    /// all tables start over, only to meet the same copy again.
    pub(super) async fn within_limit<T>(
        &self,
        connection: &Connection,
        read: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(limit) = self.options.max_retained_wal else { return read.await };
        let start = connection.server_state(self.publication()).await?.log_end;
        tokio::select! {
            outcome = read => outcome,
            () = Box::pin(self.log_passes(start.saturating_add(limit / 2))) => {
                Err(TaskError::CopyOutlastsLog)
            }
        }
    }

    async fn log_passes(&self, position: u64) {
        loop {
            tokio::time::sleep(GROWTH_INTERVAL).await;
            // A look that fails is no reason to give up the read.
            if self.log_end().await.is_ok_and(|end| position < end) {
                return;
            }
        }
    }

    async fn log_end(&self) -> Result<u64> {
        let pooled = self.connectors.pooled(&self.settings()?).await?;
        let end = pooled.connection.server_state(self.publication()).await?.log_end;
        pooled.release();
        Ok(end)
    }

    /// Removes the ledger, the slot and the publication of a dropped source. The error says what
    /// to remove by hand. A copy of a node leaves the server to the original.
    pub(crate) async fn remove(&self, is_copy: bool) -> std::result::Result<(), String> {
        let progress = self.read_progress().await.unwrap_or_default();
        let dropped = self.drop_ledger().await.map_err(|error| error.to_string());
        let name = &self.remote_name;
        let left = format!(
            "this node is a copy, so the source's replication slot and publication stay on server \
             \"{}\"; {LEFTOVER_HARM}; if the original will never run again, run there: {}",
            self.link.remote.server().unwrap_or_default(),
            removal(name)
        );
        if is_copy {
            return Err(left);
        }
        let remove = async {
            let connection = self.connect().await?;
            if connection.slot(name).await?.is_some_and(|slot| is_read_by_other(&slot, &progress)) {
                return Ok(Some(left));
            }
            connection.take_over(name).await?;
            connection.drop_slots(name).await?;
            Ok::<_, TaskError>(connection.leftovers(name, self.object.id).await?)
        };
        let notice = remove.await.map_err(|error| {
            format!(
                "{error}; the source's replication slot and publication stay; {LEFTOVER_HARM}; run \
                 there: {}",
                removal(name)
            )
        })?;
        notice.map_or(dropped, Err)
    }
}
