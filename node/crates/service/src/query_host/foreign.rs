//! The foreign objects and connectors of a node, as the SQL engine sees them.

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_connectors::Connectors;
use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::foreign::{ForeignCatalog, ForeignKind, ForeignObject};
use alluvium_core::ids::NodeId;
use alluvium_core::meta::{ForeignChange, ForeignCommand, MetaCommand};
use alluvium_core::time::Time;
use alluvium_query::SqlError;
use alluvium_query::host::{CatalogHost, ForeignHost, HostError, SourceAudit};
use async_trait::async_trait;
use futures::future::join_all;

use super::{NodeHost, owned};
use crate::connector::{PostgresSource, is_producer_of, ledger_of_sink, stream_of_producer};
use crate::tiering::copy_notice;

#[async_trait]
impl ForeignHost for NodeHost {
    fn foreign(&self) -> ForeignCatalog {
        self.cluster.known().foreign.clone()
    }

    fn link_runner(&self, link: &ForeignObject) -> Option<NodeId> {
        self.cluster.link_runner(link)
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
        let stops_source = matches!(
            command.change,
            ForeignChange::Drop(ForeignKind::Source)
                | ForeignChange::Pause(ForeignKind::Source, Some(_))
        );
        let source = self.foreign().get(&ForeignKind::Source.key(&command.name)).cloned();
        self.change(owned(owner, MetaCommand::Foreign(command))).await?;
        if let Some(source) = source.filter(|_| stops_source) {
            self.fence_source(&source).await;
        }
        Ok(())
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
            None if source.definition.is_webhook() => self.drop_ledger(source).await,
            None => Ok(()),
        };
        for name in self.producers_of(source).await {
            if let Err(error) = self.drop_producer(&name, true).await {
                return removed.and(Err(format!("{error}; drop the producer \"{name}\" later")));
            }
        }
        removed
    }
}

impl NodeHost {
    /// Drops the table in which a webhook sink has kept its state.
    async fn drop_ledger(&self, sink: &ForeignObject) -> Result<(), String> {
        let table = ledger_of_sink(sink.id);
        if self.cluster.known().access.owner(&table).is_some() {
            return Ok(());
        }
        let dropped = self.drop_stream(&table, true, true).await;
        dropped.map_err(|error| format!("{error}; drop the table \"{table}\" later"))
    }

    /// Returns the names of the producers that a source or sink has opened.
    async fn producers_of(&self, source: &ForeignObject) -> Vec<String> {
        let producers = Vec::from_iter(self.cluster.known().named_producers.iter().copied());
        let names = self.meta.producer_names(producers).await.into_values();
        names.filter(|name| is_producer_of(source.id, name)).collect()
    }

    /// Keeps a paused or dropped source from writing until its node has cancelled the task.
    ///
    /// A source that replicates is left alone, because it must finish the transaction that it has
    /// begun to apply.
    async fn fence_source(&self, source: &ForeignObject) {
        let Some(link) = source.definition.link() else { return };
        if source.replication_link().is_some() {
            return;
        }
        let producers = self.producers_of(source).await;
        let fences = producers.iter().map(|producer| {
            self.appends.open_producer(producer, stream_of_producer(source.id, link, producer))
        });
        // A fence fails when its partition takes no writes, from the source either.
        for error in join_all(fences).await.into_iter().filter_map(Result::err) {
            tracing::warn!(source = source.name, %error, "cannot fence a source that has stopped");
        }
    }

    fn postgres(&self, source: &ForeignObject) -> Result<PostgresSource, SqlError> {
        PostgresSource::new(source, &self.appends, &self.meta, &self.cluster)
    }
}
