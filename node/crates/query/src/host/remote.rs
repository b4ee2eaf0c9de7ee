//! The interface through which the engine reaches other nodes.

use alluvium_core::ids::NodeId;
use alluvium_dataflow::pins::FragmentOutput;
use alluvium_sql::error::SqlError;
use async_trait::async_trait;
use bytes::Bytes;

/// The connections of one statement to the other nodes.
#[async_trait]
pub trait Workers: std::fmt::Debug + Send + Sync {
    /// Returns this node.
    fn me(&self) -> NodeId;

    /// Sends a request to [`crate::Engine::serve_task`] on `node`. Returns once the response has
    /// begun.
    async fn call(&self, node: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError>;
}
