//! `system.queries` and `KILL QUERY` from node to node: a query is shown and stopped whichever node
//! was asked.
//!
//! The node that runs it knows nobody's rights: whose queries may be seen and stopped is decided
//! where the statement came in.

use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::time::Time;
use alluvium_proto::peer::v1 as proto;
use alluvium_query::access::Caller;
use alluvium_query::host::QueryRow;
use tonic::{Response, Status};

use super::calls::{PeerError, Peers, Route, in_time, in_time_of};
use super::sender::check_other;
use crate::cluster::Cluster;
use crate::host::queries::rows;
use crate::sql::run::Statements;

/// How long a node may take to say what it runs: a way around the world, and half of what
/// `alluvium top` waits. People look at queries when a node is in trouble.
const LIST_MAX: Duration = Duration::from_millis(500);

/// The queries of this node, for another one.
pub(super) fn list(
    cluster: &Cluster,
    statements: &Statements,
    request: &proto::ListQueriesRequest,
) -> Result<Response<proto::ListQueriesResponse>, Status> {
    check_other(cluster, NodeId(request.to.as_ref().map_or(0, |to| to.from)))?;
    let queries = rows(cluster.me(), statements).into_iter().map(told).collect();
    Ok(Response::new(proto::ListQueriesResponse { queries }))
}

/// Stops a query of this node for another one; whether it was there.
pub(super) fn stop(statements: &Statements, request: &proto::StopQueryRequest) -> bool {
    let of = request.role.as_deref().map(|role| Caller::Role(role.into()));
    statements.stop(request.number, of.as_ref())
}

impl Peers {
    /// The queries that run on another node, whoever asks them.
    pub async fn list_queries(&self, node: NodeId) -> Result<Vec<QueryRow>, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let request = proto::ListQueriesRequest { to: Some(self.addressed(node)) };
        let listed = in_time_of(LIST_MAX, node, client.list_queries(request)).await?;
        Ok(listed.queries.into_iter().map(heard).collect())
    }

    /// Stops a query that runs on another node, by its number there; whether it was there. Where
    /// `of` is said, those of others are not.
    pub async fn stop_query(
        &self,
        node: NodeId,
        number: u64,
        of: Option<&Caller>,
    ) -> Result<bool, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let (to, role) = (Some(self.addressed(node)), of.and_then(Caller::owner));
        let request = proto::StopQueryRequest { to, number, role };
        Ok(in_time(node, client.stop_query(request)).await?.was_there)
    }
}

fn told(row: QueryRow) -> proto::RunningQuery {
    let QueryRow { id, door, caller, client, state, started_at, elapsed, rows, statement } = row;
    let (role, started_at) = (caller.owner(), started_at.0);
    let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    proto::RunningQuery { id, door, role, client, state, started_at, elapsed_ms, rows, statement }
}

fn heard(query: proto::RunningQuery) -> QueryRow {
    QueryRow {
        id: query.id,
        door: query.door,
        caller: query.role.map_or(Caller::Everybody, |role| Caller::Role(role.into())),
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
    use std::sync::Arc;

    use super::*;
    use crate::sql::run::{Asker, Doing, Door};

    /// Who may see it is decided by that.
    #[test]
    fn another_node_hears_whose_a_query_is() {
        for caller in [Caller::Role("ann".into()), Caller::Everybody] {
            let statements: Arc<Statements> = Arc::default();
            let asker = Asker { caller: caller.clone(), client: None };
            let _place = statements.admit("SELECT 1", Door::Grpc, &asker, None).unwrap();
            let row = heard(told(rows(NodeId(3), &statements).remove(0)));
            assert_eq!((row.caller, row.id.as_str()), (caller, "3-1"));
        }
    }

    #[test]
    fn another_node_stops_what_its_caller_may_stop() {
        let statements: Arc<Statements> = Arc::default();
        let asker = Asker { caller: Caller::Role("ann".into()), client: None };
        let _place = statements.admit("SELECT 1", Door::Grpc, &asker, None).unwrap();
        let number = statements.running()[0].0;
        let request = |number, role: Option<&str>| {
            let role = role.map(str::to_owned);
            proto::StopQueryRequest { to: None, number, role }
        };
        assert!(!stop(&statements, &request(number + 1, None)));
        assert!(!stop(&statements, &request(number, Some("ben"))));
        assert_eq!(statements.running()[0].1.doing(), Doing::Planning);
        assert!(stop(&statements, &request(number, Some("ann"))));
        assert_eq!(statements.running()[0].1.doing(), Doing::Stopping);
        assert!(stop(&statements, &request(number, None)));
    }
}
