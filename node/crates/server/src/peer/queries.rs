//! The peer calls behind `system.queries` and `KILL QUERY`, which work from any node.
//!
//! The node that runs a query checks no privileges. The node that received the statement decides
//! whose queries the caller may see and cancel.

use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_proto::peer::v1 as proto;
use alluvium_query::host::QueryRow;
use alluvium_runtime::cluster::Cluster;
use alluvium_service::query_host::queries::rows;
use alluvium_service::statement::registry::StatementRegistry;
use tonic::{Response, Status};

use super::sender::check_other;

/// Lists this node's running queries for a peer.
pub(super) fn list(
    cluster: &Cluster,
    statements: &StatementRegistry,
    request: &proto::ListQueriesRequest,
) -> Result<Response<proto::ListQueriesResponse>, Status> {
    check_other(cluster, NodeId(request.to.as_ref().map_or(0, |to| to.from)))?;
    let queries = rows(cluster.me(), statements).into_iter().map(query_to_proto).collect();
    Ok(Response::new(proto::ListQueriesResponse { queries }))
}

/// Cancels a local query for a peer. Returns true if the query was found.
pub(super) fn stop(statements: &StatementRegistry, request: &proto::StopQueryRequest) -> bool {
    let of = request.role.as_deref().map(|role| Caller::Role(role.into()));
    statements.stop(request.number, of.as_ref())
}

fn query_to_proto(row: QueryRow) -> proto::RunningQuery {
    let QueryRow { id, protocol, caller, client, state, started_at, elapsed, rows, statement } =
        row;
    let (role, started_at) = (caller.owner(), started_at.0);
    let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    proto::RunningQuery {
        id,
        door: protocol,
        role,
        client,
        state,
        started_at,
        elapsed_ms,
        rows,
        statement,
    }
}

#[cfg(test)]
mod tests {
    use alluvium_service::query_host::queries::query_from_proto;
    use std::sync::Arc;

    use alluvium_service::client::{ClientContext, Protocol};
    use alluvium_service::statement::registry::StatementState;

    use super::*;

    /// The query's caller determines which users may see it.
    #[test]
    fn a_listed_query_keeps_its_caller() {
        for caller in [Caller::Role("ann".into()), Caller::Unrestricted] {
            let statements: Arc<StatementRegistry> = Arc::default();
            let requester = ClientContext::new(caller.clone(), None);
            let _place = statements.admit("SELECT 1", Protocol::Grpc, &requester, None).unwrap();
            let row = query_from_proto(query_to_proto(rows(NodeId(3), &statements).remove(0)));
            assert_eq!((row.caller, row.id.as_str()), (caller, "3-1"));
        }
    }

    #[test]
    fn another_node_stops_what_its_caller_may_stop() {
        let statements: Arc<StatementRegistry> = Arc::default();
        let requester = ClientContext::new(Caller::Role("ann".into()), None);
        let _place = statements.admit("SELECT 1", Protocol::Grpc, &requester, None).unwrap();
        let number = statements.running()[0].0;
        let request = |number, role: Option<&str>| {
            let role = role.map(str::to_owned);
            proto::StopQueryRequest { to: None, number, role }
        };
        assert!(!stop(&statements, &request(number + 1, None)));
        assert!(!stop(&statements, &request(number, Some("ben"))));
        assert_eq!(statements.running()[0].1.doing(), StatementState::Planning);
        assert!(stop(&statements, &request(number, Some("ann"))));
        assert_eq!(statements.running()[0].1.doing(), StatementState::Stopping);
        assert!(stop(&statements, &request(number, None)));
    }
}
