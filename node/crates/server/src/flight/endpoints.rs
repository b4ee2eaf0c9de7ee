//! Flight endpoints for a statement's result. Most results have one endpoint, which any node can
//! serve. A plain scan of one stream is split by the nodes that own its partitions.
//!
//! Each endpoint's ticket is a self-contained statement that any node can execute. A client may
//! fetch all endpoints concurrently over its existing connection, or fetch each from its owner to
//! save a network hop. Such statements share no cut, so a stream that has had a transaction with
//! several partitions is not split.

use std::collections::BTreeMap;

use alluvium_core::ids::{NodeId, PartitionNumber};
use alluvium_core::time::Time;
use alluvium_net::connection::ListenerKind;
use alluvium_query::{PartitionedQuery, StatementDescription};
use alluvium_runtime::error::ReadError;
use alluvium_runtime::partition::PartitionHandle;
use arrow_flight::sql::{ProstMessageExt, TicketStatementQuery};
use arrow_flight::{FlightEndpoint, Ticket};
use futures::future::try_join_all;
use prost::Message;

use super::{FlightSql, Statement};

/// The Flight location that means "the connection on which the ticket was received".
const SAME_CONNECTION: &str = "arrow-flight-reuse-connection://?";

impl FlightSql {
    /// Returns the endpoints of a statement's result.
    pub(super) async fn endpoints(
        &self,
        statement: &Statement,
        described: &StatementDescription,
    ) -> Vec<FlightEndpoint> {
        let by_owner = match &described.rows_of {
            Some(stream) => self.by_owner(statement, stream).await,
            None => None,
        };
        by_owner.unwrap_or_else(|| vec![endpoint(statement)])
    }

    /// Splits a scan by partition owner. Returns `None` if there is only one owner, an owner is
    /// unknown, or the query cannot be split.
    async fn by_owner(&self, statement: &Statement, stream: &str) -> Option<Vec<FlightEndpoint>> {
        let served = self.node.streams.get(stream)?;
        let mut owned: BTreeMap<NodeId, Vec<PartitionNumber>> = BTreeMap::new();
        for partition in &served.partitions {
            owned.entry(partition.owner()?).or_default().push(partition.number);
        }
        if owned.len() < 2 {
            return None;
        }
        let apart = PartitionedQuery::of(&statement.sql, &statement.parameters)?;
        let requests = Vec::from_iter(served.partitions.iter().map(|it| has_shared_commit(it)));
        if try_join_all(requests).await.ok()?.contains(&true) {
            return None;
        }
        let (mut owners, mut groups) = (Vec::new(), Vec::new());
        for (owner, partitions) in &owned {
            for group in partitions.chunks(PartitionedQuery::PARTITIONS_MAX) {
                owners.push(*owner);
                groups.push(group.to_vec());
            }
        }
        let parts = owners.into_iter().zip(apart.queries(&groups));
        Some(parts.map(|(owner, sql)| self.part(owner, sql, statement)).collect())
    }

    fn part(&self, owner: NodeId, sql: String, whole: &Statement) -> FlightEndpoint {
        let part = Statement { sql, parameters: whole.parameters.clone() };
        // The first location works for every client, even one that cannot reach the owner.
        let endpoint = endpoint(&part).with_location(SAME_CONNECTION);
        let scheme =
            if self.node.tls.encrypts(ListenerKind::Clients) { "grpc+tls" } else { "grpc+tcp" };
        match self.node.cluster.client_addr(owner) {
            Some(addr) => endpoint.with_location(format!("{scheme}://{addr}")),
            None => endpoint,
        }
    }
}

async fn has_shared_commit(partition: &PartitionHandle) -> Result<bool, ReadError> {
    let end = partition.end().await?;
    Ok(partition.boundary(end).await?.shared != Time::default())
}

fn endpoint(statement: &Statement) -> FlightEndpoint {
    let ticket = TicketStatementQuery { statement_handle: statement.to_handle() };
    FlightEndpoint::new().with_ticket(Ticket::new(ticket.as_any().encode_to_vec()))
}
