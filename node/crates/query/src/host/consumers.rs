//! The part of the host interface that keeps the positions of named consumers.

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_sql::error::SqlError;
use async_trait::async_trait;

/// The named consumers of streams. Each role has its own names. The default methods provide none.
#[async_trait]
pub trait ConsumerHost: Send + Sync {
    /// Returns the rows of `system.consumers`.
    async fn consumers(&self) -> Result<Vec<ConsumerRow>, SqlError> {
        Ok(Vec::new())
    }

    /// Stores a frontier, as a subscription has reported it, as a consumer's position.
    async fn advance_consumer(
        &self,
        owner: &Caller,
        name: &str,
        frontier: &str,
    ) -> Result<(), SqlError> {
        let _ = (owner, name, frontier);
        Err(SqlError::unsupported("this node has no consumers"))
    }

    /// Forgets a consumer's positions in all streams. Returns false if it had none.
    async fn drop_consumer(&self, owner: &Caller, name: &str) -> Result<bool, SqlError> {
        let _ = (owner, name);
        Ok(false)
    }
}

/// A row of `system.consumers`: one consumer in one partition.
#[derive(Clone, Debug)]
pub struct ConsumerRow {
    /// The consumer's name.
    pub name: String,
    /// The role that owns it, if clients log in.
    pub owner: Option<String>,
    /// The stream's name.
    pub stream: String,
    /// The partition.
    pub partition: PartitionNumber,
    /// The offset at which the consumer goes on.
    pub next: Offset,
    /// The offsets that the partition holds, unless it cannot be reached.
    pub held: Option<std::ops::Range<Offset>>,
    /// The time at which the position was stored.
    pub committed_at: Time,
}
