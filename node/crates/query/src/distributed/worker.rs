//! The tasks that run on this node, for its own statements and for those of other nodes.
//!
//! A task exists for as long as its coordinator holds it. When a statement ends for any reason,
//! including its deadline, `KILL QUERY` and the loss of its coordinator, its tasks therefore stop
//! and release their memory.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use bytes::Bytes;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::ExecutionPlanProperties;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion_distributed::{DistributedExt, DistributedTaskContext};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::channel::Channels;
use super::codec::Codec;
use super::request::{Request, TaskId};
use super::scan::LocalNode;
use super::{Plan, batches, memory, metrics};
use crate::host::FragmentOutput;

/// The longest wait for a task. Its consumers start while its coordinator is still creating it.
const CREATION_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) struct Task {
    plan: Plan,
    context: Arc<TaskContext>,
}

/// The tasks of this node.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    /// A task that could not be created holds the error for its consumers.
    by_id: watch::Sender<HashMap<TaskId, Result<Task, SqlError>>>,
    runtimes: Mutex<HashMap<u128, Weak<RuntimeEnv>>>,
}

/// Keeps a task in existence.
#[derive(Debug)]
pub(super) struct Held(Arc<Tasks>, TaskId);

impl Drop for Held {
    fn drop(&mut self) {
        let mut removed = None;
        self.0.by_id.send_if_modified(|tasks| {
            // Freeing the task's hash tables takes too long to do under the lock.
            removed = tasks.remove(&self.1);
            false
        });
    }
}

impl Task {
    /// Creates task `id` of the `count` that execute `stage`, with the limits of `context`.
    pub(super) fn new(
        (id, count): (TaskId, usize),
        stage: Plan,
        node: &dyn LocalNode,
        context: TaskContext,
    ) -> Result<Task, SqlError> {
        let position = DistributedTaskContext { task_index: id.number, task_count: count };
        let config = context.session_config().clone().with_extension(Arc::new(position));
        let runtime = memory::of_task(context.runtime_env());
        let context = context.with_session_config(config).with_runtime(runtime);
        Ok(Task { plan: node.finish(stage)?, context: Arc::new(context) })
    }
}

impl Tasks {
    pub(super) fn hold(self: &Arc<Self>, id: TaskId, task: Result<Task, SqlError>) -> Held {
        self.by_id.send_modify(|tasks| drop(tasks.insert(id, task)));
        Held(Arc::clone(self), id)
    }

    async fn find(&self, id: TaskId) -> Result<Task, SqlError> {
        let mut tasks = self.by_id.subscribe();
        let found = tasks.wait_for(|tasks| tasks.contains_key(&id));
        match tokio::time::timeout(CREATION_WAIT, found).await {
            Ok(Ok(tasks)) => tasks[&id].clone(),
            Ok(Err(_)) | Err(_) => Err(SqlError::unavailable(
                "a node did not receive its part of the query; try again",
            )),
        }
    }

    pub(super) async fn execute(
        &self,
        id: TaskId,
        partition: usize,
    ) -> Result<SendableRecordBatchStream, SqlError> {
        let Task { plan, context } = self.find(id).await?;
        if plan.output_partitioning().partition_count() <= partition {
            return Err(SqlError::internal("a task has no such plan partition"));
        }
        Ok(plan.execute(partition, context)?)
    }

    pub(super) async fn report(&self, id: TaskId) -> Result<Vec<MetricsSet>, SqlError> {
        Ok(metrics::of(&self.find(id).await?.plan))
    }

    /// Serves a request from another node. `node_of` binds this node's engine to a caller.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        request: &[u8],
        node_of: impl FnOnce(Caller) -> Arc<dyn LocalNode>,
    ) -> Result<FragmentOutput, SqlError> {
        let message = |bytes: Bytes| stream::iter([Ok(bytes)]);
        Ok(match Request::decode(request)? {
            Request::Probe => Box::pin(stream::empty()),
            Request::Create { task, count, node, caller, plan } => {
                let held =
                    self.hold(task, self.decode((task, count), &plan, (node, &node_of(caller))));
                let open = stream::once(async move {
                    let _held = held;
                    std::future::pending().await
                });
                Box::pin(message(Bytes::new()).chain(open))
            }
            Request::Execute { task, partition } => {
                let rows = self.execute(task, partition).await?;
                Box::pin(message(wire::encode_schema(&rows.schema())).chain(batches::encoded(rows)))
            }
            Request::Report { task } => {
                Box::pin(message(metrics::encode(&self.report(task).await?)))
            }
        })
    }

    fn decode(
        self: &Arc<Self>,
        (id, count): (TaskId, usize),
        plan: &[u8],
        (me, node): (NodeId, &Arc<dyn LocalNode>),
    ) -> Result<Task, SqlError> {
        let context = node.context();
        let stage = Codec::on(node)?.decode(plan)?;
        let channels = Channels::of_worker(me, Arc::clone(self), node.workers());
        let config = context.session_config().clone().with_distributed_channel_resolver(channels);
        let runtime = self.runtime_of(id.statement, context.runtime_env());
        let context = context.with_session_config(config).with_runtime(runtime);
        Task::new((id, count), stage, node.as_ref(), context)
    }

    /// Returns the runtime environment of a statement, so that its tasks share one memory limit.
    fn runtime_of(&self, statement: u128, new: Arc<RuntimeEnv>) -> Arc<RuntimeEnv> {
        let mut runtimes = self.runtimes.lock();
        runtimes.retain(|_, runtime| runtime.strong_count() != 0);
        runtimes.get(&statement).and_then(Weak::upgrade).unwrap_or_else(|| {
            runtimes.insert(statement, Arc::downgrade(&new));
            new
        })
    }
}
