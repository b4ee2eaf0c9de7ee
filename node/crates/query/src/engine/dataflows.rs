//! Brings this node's copies of dataflows to the frontier at which they are needed.

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::View;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::Progress;
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use tokio::sync::OwnedRwLockReadGuard;

use super::{Engine, EngineInner};
use crate::dataflow::advance::{Locked, Stepper};
use crate::dataflow::log::Log;
use crate::dataflow::ranges::Pins;
use crate::dataflow::request::Frontiers;
use crate::dataflow::table::RowsTable;
use crate::host::copies::{Dataflows, State};
use crate::host::{Freshness, PartitionPin};
use crate::views::dataflow::DataflowPlan;
use crate::views::dataflow::tables;

/// A copy that is readable and does not advance.
pub(super) type Held = OwnedRwLockReadGuard<State>;

/// The part of the engine's interface that maintains dataflows.
pub(crate) trait Maintain {
    fn maintain<'a>(&'a self, view: &'a View, shard: u32) -> BoxFuture<'a, Result<(), SqlError>>;
}

impl Engine {
    /// Advances the copy of a shard over the events that this node can read now.
    ///
    /// # Errors
    /// Fails if the view cannot be planned, its events cannot be read or a step fails.
    pub fn maintain<'a>(
        &'a self,
        view: &'a View,
        shard: u32,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.maintain(view, shard)
    }
}

impl Maintain for EngineInner {
    fn maintain<'a>(&'a self, view: &'a View, shard: u32) -> BoxFuture<'a, Result<(), SqlError>> {
        async move {
            let plan = self.dataflow_of(view)?.of_shard(shard)?;
            let attempt = async {
                let (state, progress) = self.lock(view, &plan).await?;
                // The lag is measured in the streams that the status names, even before a step.
                for stream in &plan.streams {
                    state.status().progress.frontiers.entry(stream.id).or_default();
                }
                let pins = self.pin_beyond(&plan, &progress, &Pins::new()).await?;
                self.stepper(&plan)?.advance(state, &pins).await.map(drop)
            };
            let dataflows = self.dataflows()?;
            dataflows.keep_up(&dataflows.copy(view.id, shard), Box::pin(attempt)).await
        }
        .boxed()
    }
}

impl EngineInner {
    pub(super) fn dataflows(&self) -> Result<Arc<Dataflows>, SqlError> {
        self.host
            .dataflows()
            .ok_or_else(|| SqlError::unavailable("this node does not support dataflows"))
    }

    pub(super) fn stepper<'a>(
        &'a self,
        plan: &'a Arc<DataflowPlan>,
    ) -> Result<Stepper<'a>, SqlError> {
        Ok(Stepper { dataflows: self.dataflows()?, plan, log: self.log() })
    }

    pub(super) fn log(&self) -> Log<'_> {
        Log { session: &self.base, footers: &self.footers }
    }

    /// Returns the current rows of a table, with their hidden columns.
    pub(super) fn rows_table(&self, table: &Arc<Stream>) -> Result<RowsTable, SqlError> {
        let plan = tables::plan(&self.base, table)?;
        Ok(RowsTable::new(Arc::new(View::of_table(table)), Arc::new(plan)))
    }

    /// Returns the plan of a generation according to the present catalog.
    pub(super) fn dataflow_of(&self, view: &View) -> Result<Arc<DataflowPlan>, SqlError> {
        let (streams, views) = self.host.catalogs();
        if let Some(table) = streams.values().find(|it| ViewId::of_table(it.id) == view.id) {
            return Ok(self.rows_table(table)?.plan);
        }
        let mut generations = views.values().flat_map(|it| it.next.iter().chain([&it.current]));
        let present = generations.find(|it| it.id == view.id).ok_or_else(|| changed(view))?;
        let plan = self.compiler.compiled(present, &streams, &views)?.dataflow.clone();
        plan.ok_or_else(|| SqlError::internal("the view is not a dataflow"))
    }

    /// Locks a copy and makes its state that of `plan`.
    pub(super) async fn lock(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
    ) -> Result<(Locked, Progress), SqlError> {
        let state =
            Arc::clone(&self.dataflows()?.copy(view.id, plan.shard).state).write_owned().await;
        // An outdated plan must neither discard the state nor bring back that of a dropped view.
        let is_open = state.progress_of(plan).is_some();
        if !is_open && !self.dataflow_of(view)?.of_shard(plan.shard)?.is_like(plan) {
            return Err(changed(view));
        }
        let (state, progress) = self.stepper(plan)?.open(state).await?;
        if !is_open {
            let view = view.definition.name.as_str();
            let stored = !progress.usage.is_empty();
            tracing::debug!(target: "alluvium::view_state", view, stored, "opened a dataflow");
        }
        Ok((state, progress))
    }

    /// Returns a copy that includes at least the events of `pins`.
    pub(super) async fn reach(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        pins: &Pins,
    ) -> Result<Held, SqlError> {
        let is_enough = |state: &State| {
            let progress = state.progress_of(plan).filter(|_| state.is_readable);
            progress.is_some_and(|progress| {
                plan.streams.iter().all(|stream| {
                    let mut pins = pins[&stream.id].1.iter();
                    pins.all(|pin| pin.end <= progress.next(stream.id, pin.partition))
                })
            })
        };
        let state =
            Arc::clone(&self.dataflows()?.copy(view.id, plan.shard).state).read_owned().await;
        if is_enough(&state) {
            return Ok(state);
        }
        drop(state);
        let (state, progress) = self.lock(view, plan).await?;
        if is_enough(&state) {
            return Ok(state.downgrade());
        }
        // Taking all events that have arrived meanwhile spares the waiting readers their own steps.
        let pins = self.pin_beyond(plan, &progress, pins).await?;
        Ok(self.advance(view, plan, state, &pins).await?.downgrade())
    }

    /// Advances a copy to exactly `pins`.
    pub(super) async fn advance(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        state: Locked,
        pins: &Pins,
    ) -> Result<Locked, SqlError> {
        self.stepper(plan)?.advance(state, pins).await.map_err(|error| match error.kind() {
            ErrorKind::Unavailable => {
                SqlError::unavailable(format!("view \"{}\": {error}", view.definition.name))
            }
            _ => error,
        })
    }

    /// Pins the streams of a plan no earlier than `progress` and `known`.
    pub(super) async fn pin_beyond(
        &self,
        plan: &DataflowPlan,
        progress: &Progress,
        known: &Pins,
    ) -> Result<Pins, SqlError> {
        let pins = plan.streams.iter().map(|stream| async {
            let mut floor = progress.frontiers.get(&stream.id).cloned().unwrap_or_default();
            known.get(&stream.id).iter().for_each(|(_, pins)| floor.merge(&ends(pins)));
            let pins = self.pin_at_least(stream, floor).await?;
            Ok::<_, SqlError>((stream.id, (Arc::clone(stream), pins)))
        });
        Ok(try_join_all(pins).await?.into_iter().collect())
    }

    pub(super) async fn pin_at_least(
        &self,
        stream: &Stream,
        floor: Frontier,
    ) -> Result<Vec<PartitionPin>, SqlError> {
        Ok(self.host.pin(stream, &Freshness::AtLeast(vec![(stream.id, floor)])).await?)
    }
}

/// Returns the frontiers of the pinned streams of a plan.
pub(super) fn frontiers(plan: &DataflowPlan, pins: &Pins) -> Frontiers {
    plan.streams.iter().map(|stream| (stream.id, ends(&pins[&stream.id].1))).collect()
}

/// Returns the frontier of a pinned stream.
pub(super) fn ends(pins: &[PartitionPin]) -> Frontier {
    Frontier(pins.iter().map(|pin| (pin.partition, pin.end)).collect())
}

/// The statement is retried once after this error.
fn changed(view: &View) -> SqlError {
    let name = &view.definition.name;
    SqlError::not_found(format!("\"{name}\" has just changed; try again"))
}
