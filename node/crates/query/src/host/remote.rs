//! The interface through which the engine reaches other nodes.

use std::pin::Pin;

use alluvium_core::ids::{NodeId, Offset};
use alluvium_sql::error::SqlError;
use async_trait::async_trait;
use bytes::Bytes;
use futures::Stream;

/// The messages of a response from another node. The stream ends without an error only if the
/// response is complete. Dropping it cancels the request.
pub type FragmentOutput = Pin<Box<dyn Stream<Item = Result<Bytes, SqlError>> + Send>>;

/// A handle to the nodes that hold one partition.
#[async_trait]
pub trait RemotePartition: std::fmt::Debug + Send + Sync {
    /// Describes the location for `EXPLAIN` output.
    fn location(&self) -> String;

    /// Executes an encoded fragment ([`crate::distributed`]) over the events in `[start, end)` on a
    /// node that holds them.
    async fn execute_fragment(
        &self,
        fragment: Bytes,
        start: Offset,
        end: Offset,
    ) -> Result<FragmentOutput, SqlError>;
}

/// The connections of one statement to the other nodes.
#[async_trait]
pub trait Workers: std::fmt::Debug + Send + Sync {
    /// Returns this node.
    fn me(&self) -> NodeId;

    /// Sends a request to [`crate::Engine::serve_task`] on `node`. Returns once the response has
    /// begun.
    async fn call(&self, node: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError>;
}
