//! The named consumers, as the SQL engine sees them.

use alluvium_core::meta::access::caller::Caller;
use alluvium_query::SqlError;
use alluvium_query::host::{ConsumerHost, ConsumerRow};
use async_trait::async_trait;

use super::NodeHost;
use crate::subscription::consumers::{Consumer, Consumers};

impl NodeHost {
    fn stored_consumers(&self) -> Consumers<'_> {
        Consumers { appends: &self.appends, streams: &self.streams, cluster: &self.cluster }
    }

    /// Finds the consumer of a statement. An operator must name the owner of another role's.
    async fn named_consumer(&self, caller: &Caller, name: &str) -> Result<Consumer, SqlError> {
        let consumers = self.stored_consumers();
        if name.contains('/') {
            let consumer = consumers.changed(caller, name).await?;
            if consumer.key()[1] != name {
                return Ok(consumer);
            }
        }
        consumers.used(caller, name)
    }
}

#[async_trait]
impl ConsumerHost for NodeHost {
    async fn consumers(&self) -> Result<Vec<ConsumerRow>, SqlError> {
        self.stored_consumers().rows().await
    }

    async fn advance_consumer(
        &self,
        owner: &Caller,
        name: &str,
        frontier: &str,
    ) -> Result<(), SqlError> {
        self.stored_consumers().advance(&self.named_consumer(owner, name).await?, frontier).await
    }

    async fn drop_consumer(&self, owner: &Caller, name: &str) -> Result<bool, SqlError> {
        self.stored_consumers().forget(&self.named_consumer(owner, name).await?).await
    }
}
