//! Carries the calls of `datafusion-distributed` over the peer protocol, or within this node.
//!
//! Each plan partition has a call of its own, so a partition that is not being read never holds up
//! another. ADR 0006 says why the library's own transport is not used.

use std::sync::Arc;

use alluvium_core::ids::NodeId;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion_distributed::{
    ChannelResolver, CoordinatorToWorkerMsg, ExecuteTaskRequest, GetWorkerInfoRequest,
    GetWorkerInfoResponse, MaybeEncoded, SetPlanRequest, TaskKey, TaskMetrics, WorkerChannel,
    WorkerToCoordinatorMsg,
};
use futures::future::try_join_all;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use http::HeaderMap;
use url::Url;

use super::codec::Codec;
use super::request::{Request, TaskId};
use super::routing::Routing;
use super::worker::{Task, Tasks};
use super::{batches, compatibility_key, metrics};
use crate::host::{FragmentOutput, Workers};

type Rows = BoxStream<'static, Result<RecordBatch>>;

/// Returns the name of a node in the library's terms.
pub(super) fn url_of(node: NodeId) -> Url {
    Url::parse(&format!("node:{}", node.0)).expect("a scheme and a number form a URL")
}

/// The channels from this node to all nodes of a statement.
#[derive(Clone, Debug)]
pub(super) struct Channels {
    me: NodeId,
    tasks: Arc<Tasks>,
    workers: Arc<dyn Workers>,
    /// Only the coordinator creates tasks.
    routing: Option<Arc<Routing>>,
}

impl Channels {
    pub(super) fn of_worker(me: NodeId, tasks: Arc<Tasks>, workers: Arc<dyn Workers>) -> Channels {
        Channels { me, tasks, workers, routing: None }
    }

    pub(super) fn of_coordinator(routing: &Arc<Routing>) -> Channels {
        let (tasks, workers) = (Arc::clone(&routing.tasks), Arc::clone(&routing.workers));
        Channels { me: routing.nodes[0], tasks, workers, routing: Some(Arc::clone(routing)) }
    }
}

#[async_trait]
impl ChannelResolver for Channels {
    async fn get_worker_client_for_url(&self, url: &Url) -> Result<Box<dyn WorkerChannel>> {
        let node = url.path().parse().map_err(|_| internal_datafusion_err!("{url} is no node"))?;
        let to = Some(NodeId(node)).filter(|node| *node != self.me);
        Ok(Box::new(Channel { from: self.clone(), to }))
    }
}

#[derive(Clone)]
struct Channel {
    from: Channels,
    /// `None` for this node.
    to: Option<NodeId>,
}

impl Channel {
    /// Calls another node. Returns the first message of the response, and the rest.
    async fn call(&self, to: NodeId, request: Request) -> Result<(Bytes, FragmentOutput)> {
        let mut response = self.from.workers.call(to, request.encode()).await?;
        let first = response.try_next().await?;
        Ok((first.ok_or_else(|| SqlError::internal("a node sent an empty response"))?, response))
    }

    async fn execute(
        &self,
        (task, partition): (TaskId, usize),
        metrics: &ExecutionPlanMetricsSet,
    ) -> Result<Rows> {
        let Some(to) = self.to else { return Ok(self.from.tasks.execute(task, partition).await?) };
        let (schema, messages) = self.call(to, Request::Execute { task, partition }).await?;
        let (schema, _) = wire::decode_batches(schema).map_err(batches::undecodable)?;
        Ok(batches::decoded(messages, schema, metrics))
    }

    async fn report(&self, task: TaskId) -> Result<WorkerToCoordinatorMsg> {
        let pre_order_plan_metrics = match self.to {
            None => self.from.tasks.report(task).await?,
            Some(to) => metrics::decode(&self.call(to, Request::Report { task }).await?.0)?,
        };
        let report = TaskMetrics { pre_order_plan_metrics, task_metrics: MetricsSet::new() };
        Ok(WorkerToCoordinatorMsg::TaskMetrics(report))
    }
}

fn id_of(key: TaskKey) -> TaskId {
    TaskId { statement: key.query_id.as_u128(), stage: key.stage_id, number: key.task_number }
}

#[async_trait]
impl WorkerChannel for Channel {
    /// Creates a task, and holds it until `statement` ends.
    async fn coordinator_channel(
        &mut self,
        _: HeaderMap,
        request: SetPlanRequest,
        statement: BoxStream<'static, CoordinatorToWorkerMsg>,
        _: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> Result<BoxStream<'static, Result<WorkerToCoordinatorMsg>>> {
        let (Some(routing), MaybeEncoded::Decoded(stage)) = (&self.from.routing, request.plan)
        else {
            return Err(SqlError::internal("only a coordinator creates tasks").into());
        };
        let (task, count) = (id_of(request.task_key), request.task_count);
        let held: Box<dyn Send> = match self.to {
            None => {
                // The statement's configuration carries the groups of the views that it reads.
                let own = routing.node.context().with_runtime(context.runtime_env());
                let own = own.with_session_config(context.session_config().clone());
                let created = Task::new((task, count), stage, routing.node.as_ref(), own);
                Box::new(self.from.tasks.hold(task, created))
            }
            Some(to) => {
                let plan = Codec::on(&routing.node)?.encode(stage)?;
                let request =
                    Request::Create { task, count, node: to, caller: routing.caller.clone(), plan };
                Box::new(self.call(to, request).await?.1)
            }
        };
        let reporter = routing.is_analyzed.then(|| self.clone());
        let report = stream::once(async move {
            let _held = held;
            statement.count().await;
            Some(reporter?.report(task).await)
        });
        Ok(report.filter_map(std::future::ready).boxed())
    }

    /// Ignores the requested head of the task, because the planner has put it into the stage.
    async fn execute_task(
        &mut self,
        _: HeaderMap,
        request: ExecuteTaskRequest,
        metrics: ExecutionPlanMetricsSet,
        _: &Arc<TaskContext>,
    ) -> Result<Vec<Rows>> {
        let task = id_of(request.task_key);
        let partitions = request.target_partition_start..request.target_partition_end;
        try_join_all(partitions.map(|partition| self.execute((task, partition), &metrics))).await
    }

    async fn get_worker_info(&mut self, _: GetWorkerInfoRequest) -> Result<GetWorkerInfoResponse> {
        if let Some(to) = self.to {
            drop(self.from.workers.call(to, Request::Probe.encode()).await?);
        }
        Ok(GetWorkerInfoResponse { version: compatibility_key() })
    }
}
