//! Rebuilds the views of older releases whose meaning PostgreSQL's dialect changes.
//!
//! The meta group's leader does this once every node knows that dialect. It tries each generation
//! once, so a build that an operator cancels is not started again until the leader changes.
//!
//! A parked generation holds back its stream's retention. A parked view is therefore not rebuilt,
//! and a rebuild that parks is cancelled by a node that sees it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::{MetaCommand, POSTGRES_DIALECT};
use alluvium_core::view::View;
use alluvium_query::{ErrorKind, SqlError};
use alluvium_runtime::view::{Condition, ServedView};

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the rebuilds, one each second, until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut tried = BTreeSet::new();
    while node.pause(CHECK_INTERVAL).await {
        cancel_parked(&node).await;
        let Some(view) = outdated(&node).into_iter().find(|view| !tried.contains(&view.id)) else {
            continue;
        };
        let name = &view.definition.name;
        match upgrade(&node, &view).await {
            Ok(()) => tracing::info!(view = name, "rebuilding the view in PostgreSQL's dialect"),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::Unavailable | ErrorKind::ResourceExhausted
                ) =>
            {
                continue;
            }
            Err(error) => tracing::warn!(view = name, %error, "the view keeps its old meaning"),
        }
        tried.insert(view.id);
    }
}

/// Returns the views that this node should rebuild now.
fn outdated(node: &Node) -> Vec<Arc<View>> {
    let cluster = &node.cluster;
    if cluster.known().version < POSTGRES_DIALECT
        || cluster.owner(GroupId::META) != Some(cluster.me())
    {
        return Vec::new();
    }
    let views = node.views.all();
    let settled = views.values().filter(|served| {
        served.entry.built && served.next.is_none() && !is_parked(&served.current)
    });
    let outdated = settled.map(|served| &served.current).filter(|served| {
        let compiled = served.compiled.as_ref();
        compiled.is_ok_and(|compiled| compiled.is_outdated() && compiled.maintained().is_some())
    });
    outdated.map(|served| Arc::clone(&served.view)).collect()
}

async fn upgrade(node: &Node, view: &View) -> Result<(), SqlError> {
    node.statements.engine(&Caller::Unrestricted).check_upgrade(view).await?;
    let (name, id) = (view.definition.name.clone(), view.id);
    let changed =
        node.meta.change(MetaCommand::UpgradeView { name, id, created_at: clock::now() }).await;
    changed.map(drop).map_err(SqlError::unavailable)
}

/// Cancels the rebuilds that have parked on this node. A failure is retried at the next check.
async fn cancel_parked(node: &Node) {
    for (name, served) in node.views.all().iter() {
        let Some(next) = served.next.as_ref().filter(|next| is_parked(next)) else { continue };
        if served.current.view.definition.upgraded().as_ref() == Some(&next.view.definition)
            && node.meta.change(MetaCommand::CancelView { name: name.clone() }).await.is_ok()
        {
            tracing::warn!(view = name, "the view keeps its old meaning: its rebuild has parked");
        }
    }
}

fn is_parked(view: &ServedView) -> bool {
    view.running().any(|part| matches!(part.status().condition, Condition::Parked { .. }))
}
