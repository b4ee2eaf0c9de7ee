//! The foreign objects and connectors of a node, as the SQL engine sees them.

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_connectors::Connectors;
use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::foreign::{ForeignCatalog, ForeignObject};
use alluvium_core::meta::{ForeignCommand, MetaCommand};
use alluvium_core::time::Time;
use alluvium_query::SqlError;
use alluvium_query::host::{CatalogHost, ForeignHost, HostError, SourceAudit};
use async_trait::async_trait;

use super::{NodeHost, owned};
use crate::connector::{PostgresSource, is_producer_of};
use crate::tiering::copy_notice;

#[async_trait]
impl ForeignHost for NodeHost {
    fn foreign(&self) -> ForeignCatalog {
        self.cluster.known().foreign.clone()
    }

    fn connectors(&self) -> Result<Arc<Connectors>, HostError> {
        let none = || HostError::Unavailable { reason: "this node has no connectors".into() };
        self.connectors.clone().ok_or_else(none)
    }

    fn now(&self) -> Time {
        clock::now()
    }

    async fn change_foreign(
        &self,
        command: ForeignCommand,
        owner: Option<String>,
    ) -> Result<(), HostError> {
        self.change(owned(owner, MetaCommand::Foreign(command))).await.map(drop)
    }

    async fn settle_source(&self, source: &ForeignObject) -> Result<(), SqlError> {
        self.postgres(source)?.settle().await
    }

    async fn wait_for_source(
        &self,
        source: &ForeignObject,
        lsn: Option<u64>,
    ) -> Result<Vec<String>, SqlError> {
        self.postgres(source)?.wait(lsn).await
    }

    async fn audit_source(
        &self,
        source: &ForeignObject,
        table: &SourceTable,
        repairs: bool,
    ) -> Result<SourceAudit, SqlError> {
        self.postgres(source)?.audit(table, repairs).await
    }

    async fn clean_up(&self, source: &ForeignObject) -> Result<(), String> {
        let notice = copy_notice(&self.cluster, &self.meta, &self.store, self.tier.as_deref());
        let is_copy = notice.await.is_some();
        let removed = match source.replication_link() {
            Some(_) => {
                self.postgres(source).map_err(|error| error.to_string())?.remove(is_copy).await
            }
            None => Ok(()),
        };
        let producers = Vec::from_iter(self.cluster.known().named_producers.iter().copied());
        let names = self.meta.producer_names(producers).await.into_values();
        for name in Vec::from_iter(names.filter(|name| is_producer_of(source.id, name))) {
            if let Err(error) = self.drop_producer(&name, true).await {
                return removed.and(Err(format!("{error}; drop the producer \"{name}\" later")));
            }
        }
        removed
    }
}

impl NodeHost {
    fn postgres(&self, source: &ForeignObject) -> Result<PostgresSource, SqlError> {
        PostgresSource::new(source, &self.appends, &self.meta, &self.cluster)
    }
}
