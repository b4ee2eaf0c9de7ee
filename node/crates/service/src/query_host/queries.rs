//! Implements `system.queries` and `KILL QUERY` across the cluster.
//!
//! A query id such as `1-42` consists of a node id and a number local to that node. Any node can
//! therefore accept `KILL QUERY` and forward it to the node that runs the query.

use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_proto::peer::v1 as proto;
use alluvium_query::host::{HostError, QueryRow};
use alluvium_runtime::peer::{PeerError, Peers, Route, with_deadline, with_deadline_of};

use crate::statement::registry::StatementRegistry;

/// Returns the rows of `system.queries` from this node and all live nodes that respond in time.
pub async fn of_cluster(peers: &Peers, statements: &StatementRegistry) -> Vec<QueryRow> {
    let (me, alive) = (peers.cluster().me(), peers.cluster().alive());
    let others = peers.cluster().others().into_iter().filter(|node| alive.contains(node));
    let mut all = rows(me, statements);
    for listed in futures::future::join_all(others.map(|node| list_queries(peers, node))).await {
        match listed {
            Ok(rows) => all.extend(rows),
            Err(error) => tracing::debug!(%error, "cannot list the queries of a node"),
        }
    }
    all
}

/// Returns the queries that are running on this node.
pub fn rows(me: NodeId, statements: &StatementRegistry) -> Vec<QueryRow> {
    let running = statements.running().into_iter();
    let rows = running.map(|(number, listed)| QueryRow {
        id: format!("{}-{number}", me.0),
        protocol: listed.protocol.name().into(),
        caller: listed.requester.caller.clone(),
        client: listed.requester.client.map(|client| client.to_string()),
        state: listed.doing().name().into(),
        started_at: listed.since,
        elapsed: listed.watch.elapsed(),
        rows: listed.rows(),
        statement: listed.sql.clone(),
    });
    rows.collect()
}

/// The local outcome of `KILL QUERY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillOutcome {
    /// The query was running on this node and has been signalled to stop.
    Local,
    /// The request must be forwarded to another node.
    Remote {
        /// The node that the query id names.
        node: NodeId,
        /// The query's number on that node.
        number: u64,
    },
}

/// Executes the local part of `KILL QUERY`. If `of` is set, the queries of other users are reported
/// as unknown.
pub fn kill(
    me: NodeId,
    statements: &StatementRegistry,
    id: &str,
    of: Option<&Caller>,
) -> Result<KillOutcome, HostError> {
    let Some((node, number)) = parse(id) else {
        let reason = format!(
            "there is no query \"{id}\": ids look like '{}-42' and are listed in system.queries",
            me.0
        );
        return Err(HostError::Invalid { reason });
    };
    if node != me {
        return Ok(KillOutcome::Remote { node, number });
    }
    match statements.stop(number, of) {
        true => Ok(KillOutcome::Local),
        false => Err(HostError::UnknownQuery { id: id.into() }),
    }
}

/// Converts another node's response to a stop request into the result of `KILL QUERY`.
pub fn remote_kill_result(
    id: &str,
    node: NodeId,
    stopped: Result<bool, PeerError>,
) -> Result<(), HostError> {
    match stopped {
        Ok(true) => Ok(()),
        Ok(false) => Err(HostError::UnknownQuery { id: id.into() }),
        Err(PeerError::Unknown { .. }) => {
            let reason =
                format!("invalid query id \"{id}\": there is no member with node id {}", node.0);
            Err(HostError::Invalid { reason })
        }
        // Stopping a query is idempotent, so the client can retry.
        Err(error @ (PeerError::Unreachable { .. } | PeerError::Refused { .. })) => {
            let reason = format!("query \"{id}\" may still run: {error}; try again");
            Err(HostError::Unavailable { reason })
        }
    }
}

fn parse(id: &str) -> Option<(NodeId, u64)> {
    let (node, number) = id.trim().split_once('-')?;
    Some((NodeId(node.parse().ok()?), number.parse().ok()?))
}

/// The timeout for listing another node's queries. It allows an intercontinental round trip and is
/// half the timeout of `alluvium top`, which must stay usable while a node is unresponsive.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the queries of all users that are running on another node.
pub async fn list_queries(peers: &Peers, node: NodeId) -> Result<Vec<QueryRow>, PeerError> {
    let mut client = peers.client(node, Route::Calls)?;
    let request = proto::ListQueriesRequest { to: Some(peers.addressed(node)) };
    let listed = with_deadline_of(LIST_TIMEOUT, node, client.list_queries(request)).await?;
    Ok(listed.queries.into_iter().map(query_from_proto).collect())
}

/// Stops query `number` on another node and returns true if it was found. If `of` is set, only that
/// user's queries are considered.
pub async fn stop_query(
    peers: &Peers,
    node: NodeId,
    number: u64,
    of: Option<&Caller>,
) -> Result<bool, PeerError> {
    let mut client = peers.client(node, Route::Calls)?;
    let (to, role) = (Some(peers.addressed(node)), of.and_then(Caller::owner));
    let request = proto::StopQueryRequest { to, number, role };
    Ok(with_deadline(node, client.stop_query(request)).await?.was_there)
}

/// Decodes a running query that another node reported.
pub fn query_from_proto(query: proto::RunningQuery) -> QueryRow {
    QueryRow {
        id: query.id,
        protocol: query.door,
        caller: query.role.map_or(Caller::Unrestricted, |role| Caller::Role(role.into())),
        client: query.client,
        state: query.state,
        started_at: Time(query.started_at),
        elapsed: Duration::from_millis(query.elapsed_ms),
        rows: query.rows,
        statement: query.statement,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use super::*;
    use crate::client::{ClientContext, Protocol};
    use crate::statement::registry::StatementState;

    fn requester(caller: Caller) -> ClientContext {
        ClientContext::new(caller, "127.0.0.1:4711".parse().ok())
    }

    #[test]
    fn query_is_listed_until_it_ends() {
        let statements: Arc<StatementRegistry> = Arc::default();
        let me = NodeId(3);
        let by = requester(Caller::Unrestricted);
        let place = statements.admit("SELECT 1", Protocol::Postgres, &by, None).unwrap();
        place.answers();
        let two = Arc::new(arrow::array::Int64Array::from(vec![1, 2]));
        place.give(&arrow::array::RecordBatch::try_from_iter([("n", two as _)]).unwrap()).unwrap();
        let listed = rows(me, &statements);
        let [row] = listed.as_slice() else { panic!("one row: {listed:?}") };
        assert_eq!((row.id.as_str(), row.protocol.as_str(), row.rows), ("3-1", "postgres", 2));
        assert_eq!(row.client.as_deref(), Some("127.0.0.1:4711"));
        assert_eq!(row.state, StatementState::Streaming.name());
        drop(place);
        assert!(rows(me, &statements).is_empty());
        assert_matches!(kill(me, &statements, "3-1", None), Err(HostError::UnknownQuery { .. }));
    }

    #[tokio::test]
    async fn only_the_query_that_is_named_is_stopped() {
        let statements: Arc<StatementRegistry> = Arc::default();
        let me = NodeId(3);
        let by = requester(Caller::Unrestricted);
        let first = statements.admit("SELECT 1", Protocol::Grpc, &by, None).unwrap();
        let _second = statements.admit("SELECT 2", Protocol::Http, &by, None).unwrap();
        for id in ["1", "x-1", "3-", ""] {
            assert_matches!(
                kill(me, &statements, id, None),
                Err(HostError::Invalid { .. }),
                "{id}"
            );
        }
        let remote = KillOutcome::Remote { node: NodeId(4), number: 1 };
        assert_eq!(kill(me, &statements, "4-1", None).unwrap(), remote);
        assert_eq!(kill(me, &statements, " 3-1 ", None).unwrap(), KillOutcome::Local);
        // A stop request that precedes the wait is not lost.
        first.stopped().await;
        let states: Vec<String> = rows(me, &statements).into_iter().map(|row| row.state).collect();
        assert_eq!(states, [StatementState::Stopping.name(), StatementState::Planning.name()]);
    }

    /// Passwords are redacted, and a user cannot stop the queries of other users.
    #[tokio::test]
    async fn users_can_stop_only_their_own_queries() {
        let statements: Arc<StatementRegistry> = Arc::default();
        let me = NodeId(3);
        let (ann, ben) = (Caller::Role("ann".into()), Caller::Role("ben".into()));
        let sql = "ALTER USER ann PASSWORD 'hunter2'";
        let _place = statements.admit(sql, Protocol::Http, &requester(ann.clone()), None).unwrap();
        let listed = rows(me, &statements);
        assert!(listed[0].caller == ann && !listed[0].statement.contains("hunter2"), "{listed:?}");
        let unknown = kill(me, &statements, "3-1", Some(&ben));
        assert_matches!(unknown, Err(HostError::UnknownQuery { .. }));
        assert_eq!(rows(me, &statements)[0].state, StatementState::Planning.name());
        kill(me, &statements, "3-1", Some(&ann)).unwrap();
        assert_eq!(rows(me, &statements)[0].state, StatementState::Stopping.name());
    }

    #[test]
    fn remote_kill_outcome_is_reported() {
        let (node, peer) = (NodeId(4), "n4".to_owned());
        let killed = |stopped| remote_kill_result("4-1", node, stopped);
        assert!(killed(Ok(true)).is_ok());
        assert_matches!(killed(Ok(false)), Err(HostError::UnknownQuery { .. }));
        let unknown = killed(Err(PeerError::Unknown { node }));
        assert_matches!(unknown, Err(HostError::Invalid { .. }));
        let silent = killed(Err(PeerError::Unreachable { peer, reason: "gone".into() }));
        assert_matches!(silent, Err(HostError::Unavailable { .. }));
    }
}
