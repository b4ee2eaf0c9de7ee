//! Keeps tables equal to those of PostgreSQL, by logical replication through one slot (ADR 0017).
//!
//! | module | subject |
//! |---|---|
//! | `slot` | finding, creating, limiting and removing the slot |
//! | `follower` | applying transactions, and deciding which tables need a copy |
//! | `copy`, `digest` | making a table equal to a snapshot |
//! | `widening` | following a change of a column's type |
//! | `migrations` | ending a read that holds up the server |
//! | `destination`, `ledger` | writing rows, gates and progress |
//! | `lag` | noticing that the source is behind |
//! | `local` | reading the local tables |
//! | `wait`, `audit` | `WAIT FOR SOURCE` and `AUDIT SOURCE`, on any node |

mod audit;
mod copy;
mod destination;
mod digest;
mod follower;
mod lag;
mod ledger;
mod local;
mod migrations;
pub(in crate::connector) mod slot;
mod wait;
mod widening;

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_connectors::postgres::Connection;
use alluvium_connectors::postgres::replication::{Binding, ReplicateOptions, remote_name};
use alluvium_connectors::{ConnectorError, Connectors, Settings};
use alluvium_core::foreign::progress::Shape;
use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::foreign::{ForeignObject, Link};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::{ForeignChange, ForeignCommand, MetaCommand, MetaOutcome};
use alluvium_query::{Engine, SqlError};
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::meta::MetaHandle;
use parking_lot::Mutex;

use self::destination::Destination;
use self::lag::Lag;
use self::local::LocalTable;
use crate::append::{AppendService, sql_error};
use crate::connector::task::{Result, Task, TaskError};

/// A source that replicates, with the node's components that it needs.
#[derive(Clone)]
pub(crate) struct PostgresSource {
    object: ForeignObject,
    link: Link,
    options: ReplicateOptions,
    /// The name by which the server knows the source.
    remote_name: String,
    appends: Arc<AppendService>,
    meta: Arc<MetaHandle>,
    cluster: Arc<Cluster>,
    connectors: Arc<Connectors>,
    /// An engine that is not subject to privileges.
    engine: Engine,
}

/// Runs a source until it fails, or has to start over with a new slot.
pub(in crate::connector) async fn run(task: &Task) -> Result<()> {
    let lag = Mutex::new(Lag::new(task.status().behind_since.unwrap_or_else(clock::now)));
    tokio::select! {
        outcome = Box::pin(attempt(task, &lag)) => outcome,
        never = lag::watch(task, &lag) => match never {},
    }
}

async fn attempt(task: &Task, lag: &Mutex<Lag>) -> Result<()> {
    let node = &task.node;
    let source = PostgresSource::new(&task.object, &node.appends, &node.meta, &node.cluster)?;
    let connection = task.connect().await?;
    connection.lift_timeouts().await?;
    Box::pin(slot::check_own(&source, &connection)).await?;
    connection.take_over(&source.remote_name).await?;
    // `DROP SOURCE` may just have removed the slot under this lock.
    task.check_in_charge().await?;
    connection.query("SET lock_timeout = '2s'").await?;
    let (destination, progress) = Box::pin(Destination::claim(source, task.caller.clone())).await?;
    Box::pin(follower::run(task, lag, &connection, Arc::new(destination), progress)).await
}

impl PostgresSource {
    pub(crate) fn new(
        object: &ForeignObject,
        appends: &Arc<AppendService>,
        meta: &Arc<MetaHandle>,
        cluster: &Arc<Cluster>,
    ) -> std::result::Result<PostgresSource, SqlError> {
        let link = object.replication_link();
        let link = link.ok_or_else(|| SqlError::internal("the source does not replicate"))?;
        let engine = appends.engine().map_err(sql_error)?;
        Ok(PostgresSource {
            object: object.clone(),
            link: link.clone(),
            options: ReplicateOptions::of(link)?,
            remote_name: remote_name(&cluster.id(), object.id),
            appends: Arc::clone(appends),
            meta: Arc::clone(meta),
            cluster: Arc::clone(cluster),
            connectors: engine.host().connectors()?,
            engine,
        })
    }

    /// Fences the last attempt of a paused source, and undoes what that has left unfinished.
    pub(crate) async fn settle(self) -> std::result::Result<(), SqlError> {
        self.engine.host().catch_up().await?;
        if self.present()?.replication.attempt != 0 {
            Box::pin(Destination::claim(self, Caller::Unrestricted)).await?;
        }
        Ok(())
    }

    /// Returns the source as this node's catalog has it now.
    fn present(&self) -> Result<Arc<ForeignObject>> {
        let found = self.cluster.known().foreign.get(&self.object.key()).cloned();
        let gone = || TaskError::Other(format!("source \"{}\" was dropped", self.object.name));
        found.filter(|found| found.id == self.object.id).ok_or_else(gone)
    }

    /// Changes the source in the catalog, and waits until this node knows that.
    async fn change(&self, change: ForeignChange) -> Result<()> {
        let command =
            MetaCommand::Foreign(ForeignCommand { name: self.object.name.clone(), change });
        if !matches!(Box::pin(self.meta.change(command)).await?, MetaOutcome::ForeignChanged { .. })
        {
            return Err(replaced());
        }
        Ok(self.meta.catch_up().await?)
    }

    fn publication(&self) -> &str {
        self.options.publication.as_deref().unwrap_or(&self.remote_name)
    }

    fn settings(&self) -> Result<Settings> {
        let server = self.link.remote.server().unwrap_or_default();
        Ok(self.connectors.settings(&self.cluster.known().foreign, server)?)
    }

    async fn connect(&self) -> Result<Connection> {
        let connection = Box::pin(self.connectors.connect(&self.settings()?)).await?;
        connection.lift_timeouts().await?;
        Ok(connection)
    }

    /// Matches tables with the remote ones, as the connection sees those. It may widen columns.
    async fn bind(
        &self,
        connection: &Connection,
        tables: &[SourceTable],
    ) -> Result<Vec<std::result::Result<Binding, ConnectorError>>> {
        let inspected = connection.inspect(tables, self.publication()).await?;
        let mut bindings = Vec::new();
        for (table, upstream) in tables.iter().zip(inspected) {
            bindings.push(match upstream {
                Ok(upstream) => self.widen_and_bind(table, upstream).await?,
                Err(error) => Err(error),
            });
        }
        Ok(bindings)
    }

    async fn bind_one(&self, connection: &Connection, table: &SourceTable) -> Result<Arc<Binding>> {
        Ok(Arc::new(self.bind(connection, std::slice::from_ref(table)).await?.swap_remove(0)?))
    }

    fn shape(&self, binding: &Binding, local: &LocalTable) -> Result<Shape> {
        let repairs = self.present()?.replication.repairs.get(local.name()).copied();
        Ok(binding.shape(&local.stream, repairs.unwrap_or_default()))
    }
}

fn replaced() -> TaskError {
    TaskError::Other("the source was paused or dropped, or another node runs it".into())
}
