//! What all sources and sinks have in common: privileges, retries and the status.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::files::Store;
use alluvium_connectors::postgres::replication::remote_name;
use alluvium_connectors::postgres::{Connection, RemoteTable};
use alluvium_connectors::{ConnectorError, Endpoint, Method, Settings};
use alluvium_core::foreign::{ForeignCatalog, ForeignKind, ForeignObject, Link, Remote, Status};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::decide::Refused;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_query::host::{Freshness, HostError};
use alluvium_query::{QueryResult, SqlError};
use alluvium_runtime::error::{AppendError, ChangeError};
use arrow::error::ArrowError;
use parking_lot::Mutex;

use super::{runs_here, sink, source};
use crate::append::producers::ProducerError;
use crate::node::Node;
use crate::tiering::copy_notice;
use crate::view::ViewAccessError;

/// The bounds of the wait after a failure, which doubles with each one.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(250);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// The most characters of an error that the catalog keeps.
const ERROR_CHARS_MAX: usize = 1_000;

pub(super) type Result<T> = std::result::Result<T, TaskError>;

/// The reason why an attempt has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum TaskError {
    #[error(transparent)]
    Connector(#[from] ConnectorError),
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Producer(#[from] ProducerError),
    #[error(transparent)]
    Catalog(#[from] ChangeError),
    #[error(transparent)]
    View(#[from] ViewAccessError),
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    #[error(
        "the server wrote over half of max_retained_wal during the copy of a table; raise that \
         with ALTER SOURCE … SET, or pause and resume the source at a quieter time"
    )]
    CopyOutlastsLog,
    #[error("{0}")]
    Other(String),
}

/// A source or sink under one version of the catalog.
pub(super) struct Task {
    pub(super) node: Arc<Node>,
    pub(super) object: Arc<ForeignObject>,
    pub(super) link: Link,
    /// The owner, with whose privileges the task runs.
    pub(super) caller: Caller,

    catalog: ForeignCatalog,
    status: Mutex<Status>,
}

impl From<HostError> for TaskError {
    fn from(error: HostError) -> TaskError {
        TaskError::Sql(error.into())
    }
}

impl From<TaskError> for SqlError {
    fn from(error: TaskError) -> SqlError {
        match error {
            TaskError::Sql(error) => error,
            TaskError::Connector(error) => error.into(),
            other => SqlError::unavailable(other),
        }
    }
}

impl TaskError {
    /// Returns true if the data is at fault, so that the same data would fail again.
    pub(super) fn is_due_to_data(&self) -> bool {
        matches!(
            self,
            TaskError::Connector(ConnectorError::Invalid(_))
                | TaskError::Append(AppendError::Invalid(_))
        )
    }
}

impl Task {
    /// Returns `None` for an object that is neither a source nor a sink.
    pub(super) fn new(
        node: &Arc<Node>,
        catalog: &ForeignCatalog,
        object: &Arc<ForeignObject>,
    ) -> Option<Task> {
        let link = object.definition.link()?.clone();
        let owner = node.cluster.known().access.owner(&object.key()).map(Into::into);
        Some(Task {
            node: Arc::clone(node),
            object: Arc::clone(object),
            link,
            caller: owner.map_or(Caller::Unrestricted, Caller::Role),

            catalog: Arc::clone(catalog),
            status: Mutex::new(object.status.clone()),
        })
    }

    pub(super) async fn run(self: Arc<Task>) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let attempt = Stopwatch::start();
            match Box::pin(self.attempt()).await {
                Ok(()) => {}
                // The next attempt follows the view's new generation, or reports that it has none.
                Err(TaskError::View(ViewAccessError::Ended { .. })) => self.behind(clock::now()),
                Err(error) => self.fail(&error.to_string()),
            }
            backoff = if BACKOFF_MAX < attempt.elapsed() { BACKOFF_MIN } else { backoff };
            tokio::time::sleep(backoff).await;
            backoff = (2 * backoff).min(BACKOFF_MAX);
        }
    }

    /// Copies until something fails, or until the task has to start over.
    async fn attempt(&self) -> Result<()> {
        // A copy of a node has the same remote ends as the original.
        let Node { cluster, meta, store, tier, .. } = &*self.node;
        if let Some(notice) = copy_notice(cluster, meta, store, tier.as_deref()).await {
            return Err(TaskError::Other(format!("held, because tiered storage's {notice}")));
        }
        self.check_in_charge().await?;
        self.check_privileges()?;
        match Method::parse(self.object.definition.kind(), &self.link.remote, &self.link.options)? {
            Method::Replicate(_) => Box::pin(source::postgres::run(self)).await,
            Method::Poll(interval) => source::postgres_comparison::poll(self, interval).await,
            Method::Load(interval, options) => source::files::run(self, interval, &options).await,
            Method::Mirror => sink::postgres::run(self).await,
            Method::Forward(start) => Box::pin(sink::records::run(self, &start)).await,
            Method::Consume(options) if options.is_mirror => {
                Box::pin(source::mirror::run(self, &options.start)).await
            }
            Method::Consume(options) => source::kafka::run(self, &options).await,
            Method::Publish(key, delivery) => {
                Box::pin(sink::kafka::run(self, key.as_deref(), delivery)).await
            }
            Method::Post(options) => sink::webhook::run(self, &options).await,
            Method::Export(interval) => sink::files::run(self, interval).await,
            Method::ExportChanges(interval) => {
                Box::pin(sink::change_files::run(self, interval)).await
            }
        }
    }

    /// Checks against the newest catalog that this node is to run the task.
    pub(super) async fn check_in_charge(&self) -> Result<()> {
        self.node.meta.catch_up().await?;
        let known = self.node.cluster.known();
        let present = known.foreign.get(&self.object.key());
        match present.is_some_and(|it| it.id == self.object.id && runs_here(&self.node, it)) {
            true => Ok(()),
            false => Err(TaskError::Other("this node no longer runs it".into())),
        }
    }

    /// Checks that the owner still has the privileges that creating the task needed.
    pub(super) fn check_privileges(&self) -> Result<()> {
        let (rights, local) = (self.node.guard.rights(&self.caller), &self.link.local);
        let is_sink = self.object.definition.kind() == ForeignKind::Sink;
        let (there, here) = if is_sink {
            (Privilege::Insert, Privilege::Select)
        } else {
            (Privilege::Select, Privilege::Insert)
        };
        match self.link.remote.server() {
            Some(server) => rights.on_table(there, &ForeignKind::Server.key(server))?,
            None => rights.on_cluster(Privilege::Admin)?,
        }
        self.link.locals().try_for_each(|table| rights.on_table(here, table))?;
        if is_sink && !rights.sees_all(local) {
            return Err(TaskError::Other(format!(
                "a policy hides rows of \"{local}\" from the owner"
            )));
        }
        Ok(())
    }

    /// Returns the local end, if it is a stream or table.
    pub(super) fn stream(&self) -> Result<Arc<Stream>> {
        let name = &self.link.local;
        let served = self
            .node
            .streams
            .get(name)
            .ok_or_else(|| AppendError::UnknownStream { name: name.clone() })?;
        Ok(Arc::clone(&served.stream))
    }

    pub(super) async fn query(&self, sql: &str) -> Result<QueryResult> {
        Ok(self.node.statements.engine(&self.caller).run(sql, Freshness::Linearizable).await?)
    }

    pub(super) fn store(&self) -> Result<Store> {
        let remote = &self.link.remote;
        Ok(self.node.connectors.store(&self.catalog, remote.server(), &remote.to_string())?)
    }

    pub(super) async fn endpoint(&self) -> Result<Endpoint> {
        Ok(self.node.connectors.endpoint(&self.catalog, &self.link.remote).await?)
    }

    pub(super) fn settings(&self) -> Result<Settings> {
        let server = self.link.remote.server().unwrap_or_default();
        Ok(self.node.connectors.settings(&self.catalog, server)?)
    }

    pub(super) async fn connect(&self) -> Result<Connection> {
        Ok(self.node.connectors.connect(&self.settings()?).await?)
    }

    pub(super) async fn describe(&self, connection: &Connection) -> Result<RemoteTable> {
        let Remote::Table { schema, table, .. } = &self.link.remote else {
            return Err(TaskError::Other("files are not a table".into()));
        };
        Ok(connection.describe(schema, table).await?)
    }

    pub(super) fn remote_name(&self) -> String {
        remote_name(&self.node.cluster.id(), self.object.id)
    }

    pub(super) fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// Records that the task is copying everything.
    pub(super) fn copying(&self) {
        let mut status = self.status.lock();
        status.is_following = false;
        status.behind_since.get_or_insert_with(clock::now);
    }

    /// Records that the task is behind, unless that is known.
    pub(super) fn behind(&self, since: Time) {
        self.status.lock().behind_since.get_or_insert(since);
    }

    /// Records a success that has no position of its own, which ends a failure.
    pub(super) fn recovered(&self) {
        self.status.lock().is_failing = false;
    }

    /// Records progress, which ends a failure.
    pub(super) fn reached(&self, position: String, behind_since: Option<Time>) {
        self.advanced(position, behind_since, true);
    }

    /// Like [`Task::reached`], for a task that may still be copying.
    pub(super) fn advanced(
        &self,
        position: String,
        behind_since: Option<Time>,
        is_following: bool,
    ) {
        let mut status = self.status.lock();
        let last_error = status.last_error.take();
        *status = Status { is_following, position, behind_since, is_failing: false, last_error };
    }

    /// Records the progress of a task of which a part is failing.
    pub(super) fn advanced_despite(
        &self,
        error: &str,
        position: String,
        behind_since: Option<Time>,
    ) {
        let mut status = self.status.lock();
        self.record_error(&mut status, error);
        status.position = position;
        status.behind_since = behind_since;
    }

    pub(super) fn fail(&self, error: &str) {
        let mut status = self.status.lock();
        self.record_error(&mut status, error);
        status.behind_since.get_or_insert_with(clock::now);
    }

    fn record_error(&self, status: &mut Status, error: &str) {
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        if !status.is_failing || status.last_error.as_ref().is_none_or(|(_, last)| *last != error) {
            let (kind, name) = (self.object.definition.kind().name(), &self.object.name);
            // The error may quote a row, which `DELETE` could not erase from the log.
            tracing::warn!(kind, name, "cannot copy; will retry; see last_error in system.{kind}s");
            status.last_error = Some((clock::now(), error));
        }
        status.is_failing = true;
    }
}
