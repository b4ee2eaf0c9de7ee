//! Passes the changed groups of a fold through a shared feed.
//!
//! In the feed, a changed group has the weight 1. A removed one has -1, and only its key columns.

use std::sync::Arc;

use alluvium_core::stream::Frontier;
use alluvium_dataflow::routing::Key;
use alluvium_views::dataflow::Changes;
use alluvium_views::fold::EvaluateError;
use arrow::array::RecordBatch;

use super::groups::ViewGroups;
use super::reader::{GroupsChanged, ViewReader};
use super::shared_feeds::Publisher;
use super::subscribe::{GROUPS_MAX, POLL_INTERVAL};

/// Publishes the changes after `since`, until a read fails. Each subscriber then gets the error
/// from a read of its own.
pub(super) async fn publish(
    reader: Arc<dyn ViewReader>,
    view: Arc<ViewGroups>,
    publisher: Publisher,
    mut since: Frontier,
) {
    let weighted =
        |rows: RecordBatch, weight: i64| Changes { weights: vec![weight; rows.num_rows()], rows };
    loop {
        let Ok(changed) = reader.changed(&view, &since, GROUPS_MAX).await else { return };
        let mut changes = Vec::new();
        if !changed.removed.is_empty() {
            let Ok(removed) = view.groups_of(&changed.removed) else { return };
            changes.push(weighted(removed, -1));
        }
        changes.extend(changed.groups.into_iter().map(|groups| weighted(groups, 1)));
        publisher.publish(changes, &changed.frontier);
        since = changed.frontier;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Converts what a subscriber has received from the feed.
pub(super) fn received(
    view: &ViewGroups,
    changes: &[Arc<Changes>],
    frontier: Frontier,
) -> Result<GroupsChanged, EvaluateError> {
    let mut changed = GroupsChanged::none(frontier);
    for part in changes {
        if part.weights.first() == Some(&-1) {
            changed.removed.extend(view.keys_of(&part.rows)?);
        } else {
            changed.groups.push(part.rows.clone());
        }
    }
    Ok(changed)
}

/// Leaves the changes that the feed would have passed to a subscriber with this key.
pub(super) fn restrict(
    view: &ViewGroups,
    key: &Key,
    changed: &mut GroupsChanged,
) -> Result<(), EvaluateError> {
    let select = |groups: &RecordBatch| {
        key.select(groups).map_err(|error| EvaluateError::new(error.to_string()))
    };
    for groups in &mut changed.groups {
        *groups = select(groups)?;
    }
    if !changed.removed.is_empty() {
        changed.removed = view.keys_of(&select(&view.groups_of(&changed.removed)?)?)?;
    }
    Ok(())
}
