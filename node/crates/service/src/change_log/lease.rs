//! Gives a view without the option `history` a log, for as long as it has subscribers.
//!
//! Some subscriber renews such a log in the catalog once per history. The meta group's leader
//! removes a log whose renewal is long overdue, with a command that yields to a later renewal.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::version::CHANGE_LOGS;
use alluvium_core::time::Time;
use alluvium_core::view::{ChangeLog, OPTION_DURATION_MAX};
use alluvium_query::SqlError;
use tokio::sync::Mutex;

use super::{engine, view_of};
use crate::node::Node;
use crate::view::{ViewAccessError, ViewReader};

/// The histories for which a log outlasts its renewal. Its last subscriber has left in the first.
const HISTORIES_KEPT: u32 = 3;

/// The time that a renewal may take. It outlasts an election.
const RENEWAL_WAIT_MAX: Duration = Duration::from_secs(15);

/// The least pause between two looks of a subscriber at its log.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Held during a renewal, so that thousands of subscribers propose only one.
static RENEWING: Mutex<()> = Mutex::const_new(());

/// Returns true if the subscribers of a view or table follow a change log.
pub(crate) fn is_logged(node: &Node, name: &str) -> Result<bool, ViewAccessError> {
    Ok(CHANGE_LOGS <= node.cluster.known().version
        && node.view_reader.stored(name)?.is_some_and(|(_, rows)| rows.table().is_none()))
}

/// Returns the log of a view, which gets one if it [needs one](is_logged).
pub(super) async fn acquire(node: &Node, name: &str) -> Result<Option<ChangeLog>, ViewAccessError> {
    let present = || node.views.catalog().get(name)?.current.definition.options.change_log;
    if present().is_some_and(|log| is_due(node, log)) {
        // If this fails, the log still serves, and the subscription tries again.
        drop(renew(node, name).await);
    }

    // A proposal has no effect if the view gets another generation meanwhile.
    loop {
        let log = present();
        if log.is_some() || !is_logged(node, name)? {
            return Ok(log);
        }
        renew(node, name).await?;
    }
}

/// Renews an implicit log whenever that is due, until it is gone.
pub(super) async fn hold(node: Arc<Node>, mut log: ChangeLog) {
    loop {
        let left = log.renewed_at.after(log.history).since(node.cluster.clock().physical());
        tokio::time::sleep(left.min(log.history).max(PAUSE_MIN)).await;
        let Some(view) = view_of(&node, &log.stream_name()) else { return };
        log = view.definition.options.change_log.unwrap_or(log);
        if is_due(&node, log)
            && let Err(error) = Box::pin(renew(&node, &view.definition.name)).await
        {
            tracing::debug!(%error, "cannot renew a change log; will retry");
        }
    }
}

/// Returns true if a log has had no subscriber for well over its history. Only the time for which
/// this node has been `leading` counts, because nobody can renew a log while the cluster is down.
pub(super) fn has_expired(log: ChangeLog, now: Time, leading: Duration) -> bool {
    let unused = now.since(log.renewed_at).min(leading);
    log.is_implicit() && HISTORIES_KEPT * log.history + RENEWAL_WAIT_MAX < unused
}

fn is_due(node: &Node, log: ChangeLog) -> bool {
    log.is_implicit() && log.renewed_at.after(log.history) <= node.cluster.clock().physical()
}

/// Creates or renews the implicit log of a view, unless another subscriber has been first.
async fn renew(node: &Node, name: &str) -> Result<(), SqlError> {
    let failed = |cause: &str| {
        SqlError::unavailable(format!("view \"{name}\" cannot get its change log: {cause}"))
    };
    let _renewing =
        tokio::time::timeout(RENEWAL_WAIT_MAX, RENEWING.lock()).await.map_err(|_| {
            failed("the catalog takes no changes; see `alluvium status`, and try again")
        })?;
    let view = node.views.catalog().get(name).map(|entry| Arc::clone(&entry.current));
    let view = view.ok_or_else(|| failed("it has just been dropped or renamed; try again"))?;

    let history = node.limits.subscription_history.min(OPTION_DURATION_MAX);
    let renewed_at = node.cluster.clock().physical();
    let log = match view.definition.options.change_log {
        None => ChangeLog::implicit(view.id, history, renewed_at),
        Some(log) if is_due(node, log) => ChangeLog { history, renewed_at, ..log },
        Some(_) => return Ok(()),
    };
    let command = SetChangeLog { name: name.to_owned(), log: Some(log) };
    Ok(engine(node).host().set_change_log(command).await?)
}
