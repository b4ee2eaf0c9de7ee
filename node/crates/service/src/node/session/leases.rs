//! Renews the leases of this node's sessions, and cleans up after sessions that have ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::sessions::{SessionChange, SessionId};
use alluvium_query::SqlError;

use super::{LEASE, Registry, drop_schema, propose};
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(1);

/// The age at which a lease is renewed. The rest of it outlasts an election.
const RENEWAL_AGE: Duration = Duration::from_secs(3);

/// The time without a renewal after which the leader closes a session. Its margin lets the
/// session's node close the connection first.
const EXPIRY: Duration = LEASE.saturating_add(Duration::from_secs(5));

/// For each session and its number of renewals, the time since this node first saw that number.
type Silences = BTreeMap<(SessionId, u64), Stopwatch>;

/// Runs until shutdown begins. The loops are apart, because a proposal can wait for long.
pub async fn run(node: Arc<Node>) {
    let registry = Arc::clone(&node.sessions);
    let expiries = async {
        while node.pause(INTERVAL).await {
            registry.0.lock().retain(|_, session| session.check().is_ok());
        }
    };
    let renewals = async {
        while node.pause(INTERVAL).await {
            if let Err(error) = renew(&node, &registry).await {
                tracing::debug!(%error, "cannot renew the leases of sessions");
            }
        }
    };
    let sweeps = async {
        let mut silences = Silences::new();
        while node.pause(INTERVAL).await {
            if let Err(error) = sweep(&node, &registry, &mut silences).await {
                tracing::debug!(%error, "cannot clean up after a session");
            }
        }
    };
    tokio::join!(expiries, renewals, sweeps);
}

async fn renew(node: &Node, registry: &Registry) -> Result<(), SqlError> {
    let sessions = Vec::from_iter(registry.0.lock().values().cloned());
    let leased = Vec::from_iter(sessions.iter().filter_map(|session| {
        session.state.lock().lease.map(|lease| (Arc::clone(session), lease))
    }));
    if leased.iter().any(|(_, lease)| RENEWAL_AGE < lease.elapsed()) {
        let renewed = Stopwatch::start();
        propose(node, SessionChange::Renew(node.cluster.me())).await?;
        let known = node.cluster.known();
        for (session, _) in leased {
            if known.sessions.entries().contains_key(&session.id) {
                session.state.lock().lease = Some(renewed);
            }
        }
    }
    for session in sessions {
        session.send_locks().await?;
    }
    Ok(())
}

async fn sweep(node: &Node, registry: &Registry, silences: &mut Silences) -> Result<(), SqlError> {
    let known = node.cluster.known();
    let entries = known.sessions.entries();
    let me = node.cluster.me();
    let leads = node.cluster.owner(GroupId::META) == Some(me);
    silences.retain(|(id, seen), _| entries.get(id).is_some_and(|entry| entry.renewals == *seen));
    for (id, entry) in entries {
        let silence = silences.entry((*id, entry.renewals)).or_insert_with(Stopwatch::start);
        let has_ended = entry.node == me && !registry.0.lock().contains_key(id);
        if has_ended || (leads && EXPIRY < silence.elapsed()) {
            propose(node, SessionChange::Close(*id, entry.renewals)).await?;
        }
    }

    // A session is registered before it creates its schema.
    let mut outcome = Ok(());
    for schema in known.schemas.keys() {
        if leads
            && let Some(id) = SessionId::of_schema(schema)
            && !entries.contains_key(&id)
        {
            outcome = outcome.and(super::run(node, &drop_schema(id)).await);
        }
    }
    outcome
}
