//! `KILL QUERY` from node to node: a query is stopped where it runs, whichever node was told.
//!
//! The node that runs it knows nobody's rights: whose queries may be stopped was decided where the
//! statement came in.

use alluvium_core::ids::NodeId;
use alluvium_proto::peer::v1 as proto;
use alluvium_query::access::Caller;

use super::calls::{PeerError, Peers, Route, in_time};
use crate::sql::run::Statements;

/// Stops a query of this node for another one; whether it was there.
pub(super) fn stop(statements: &Statements, request: &proto::StopQueryRequest) -> bool {
    let of = request.role.as_deref().map(|role| Caller::Role(role.into()));
    statements.stop(request.number, of.as_ref())
}

impl Peers {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::sql::run::{Asker, Doing, Door};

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
