//! Starts and stops view actors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actix::{Actor, Addr, ArbiterHandle, Context, Handler, Message, ResponseFuture};
use alluvium_core::ids::{GroupId, PartitionNumber, ViewId};
use alluvium_core::meta::MetaCommand;
use alluvium_core::stream::Stream;
use alluvium_core::view::{View, ViewCatalog, ViewEntry};
use alluvium_store::ViewPartitionId;
use alluvium_views::plan::{Maintained, ViewPlan, ViewPlanner};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::lineage::{ended_predecessor, ended_predecessors};
use super::{Supervisor, majority};
use crate::ingest::streams::Streams;
use crate::partition::{PartitionHandle, Serving};
use crate::ticker::{Follow, Ticker};
use crate::view::actor::{
    CaughtUp, MAILBOX_MESSAGES_MAX, Resume, StopView, ViewActor, ViewActorArgs,
};
use crate::view::{
    Condition, GroupMemory, REMOTE_PARTITION, ServedEntry, ServedView, StoredPart, ViewPart, Views,
};

/// Checkpoints and stops all views.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct StopViews;

/// A thread that views share.
#[derive(Debug)]
pub struct ViewThread {
    /// The arbiter on which view actors run.
    pub arbiter: ArbiterHandle,
    /// The ticker of that arbiter.
    pub ticker: Addr<Ticker>,
}

/// The actors of one view generation, by partition.
type Actors = BTreeMap<PartitionNumber, Addr<ViewActor>>;

/// The running view actors and the resources needed to start more.
#[derive(Debug)]
pub struct RunningViews {
    /// Compiles view definitions.
    pub planner: Arc<dyn ViewPlanner>,
    /// The registry in which served views are published.
    pub served: Arc<Views>,
    /// The view threads. The partition number selects an actor's thread.
    pub threads: Vec<ViewThread>,
    /// The memory budget for groups.
    pub memory: Arc<GroupMemory>,
    /// The view into which a panic is injected, for tests.
    panics: Option<String>,
    running: BTreeMap<ViewId, Actors>,
    /// The tasks that report a view partition once most of its replicas have its state.
    reports: BTreeMap<(ViewId, GroupId), JoinHandle<()>>,
}

impl RunningViews {
    /// Creates the state with no views running.
    pub fn new(
        planner: Arc<dyn ViewPlanner>,
        served: Arc<Views>,
        threads: Vec<ViewThread>,
        memory: Arc<GroupMemory>,
        panics: Option<String>,
    ) -> RunningViews {
        RunningViews {
            planner,
            served,
            threads,
            memory,
            panics,
            running: BTreeMap::new(),
            reports: BTreeMap::new(),
        }
    }

    /// Removes and returns the actors of generations that are no longer in the catalog.
    pub(super) fn take_gone(&mut self, wanted: &[ViewEntry]) -> Vec<(ViewId, Actors)> {
        let wanted = generations(wanted);
        let gone: Vec<ViewId> =
            self.running.keys().filter(|id| !wanted.contains(id)).copied().collect();
        gone.into_iter().filter_map(|id| Some((id, self.running.remove(&id)?))).collect()
    }
}

fn generations(entries: &[ViewEntry]) -> BTreeSet<ViewId> {
    let generations = entries.iter().flat_map(|entry| [Some(&entry.current), entry.next.as_ref()]);
    generations.flatten().map(|view| view.id).collect()
}

/// Stops view actors and waits for them.
pub(super) async fn stop(gone: impl Iterator<Item = &Addr<ViewActor>>) {
    for actor in gone {
        let (done, stopped) = oneshot::channel();
        if actor.send(StopView(done)).await.is_ok() {
            // A dropped sender also signals completion.
            let _ = stopped.await;
        }
    }
}

impl Supervisor {
    /// Serves exactly these views. Their streams must already be served.
    pub(super) fn serve_views(&mut self, entries: &[ViewEntry], is_repeated: bool) {
        let catalog: ViewCatalog = Arc::new(
            entries.iter().map(|e| (e.current.definition.name.clone(), e.clone())).collect(),
        );
        let running = self.views.served.all();
        let mut served = BTreeMap::new();
        for entry in entries {
            let name = entry.current.definition.name.clone();
            let before = running.get(&name);
            if let Some(before) = before
                && before.entry.resumed != entry.resumed
            {
                self.resume(before);
            }
            let current = self.generation(&entry.current, &catalog);
            let next = entry.next.as_ref().map(|view| self.generation(view, &catalog));
            served.insert(name, ServedEntry { current, next, entry: entry.clone() });
        }
        self.views.served.publish(served, self.streams.catalog(), is_repeated);
    }

    fn resume(&self, entry: &ServedEntry) {
        let generations = std::iter::once(&entry.current).chain(&entry.next);
        let running =
            generations.filter_map(|generation| self.views.running.get(&generation.view.id));
        for actor in running.flat_map(BTreeMap::values) {
            // At most one message per catalog change.
            actor.do_send(Resume);
        }
    }

    /// Returns the running generation, starting it or its missing partitions if necessary.
    fn generation(&mut self, view: &Arc<View>, catalog: &ViewCatalog) -> Arc<ServedView> {
        let Some(running) = self.views.served.generation(view.id) else {
            return Arc::new(self.start_view(view, catalog));
        };
        let is_outdated = self.has_altered_stream(&running);
        if running.view == *view && !is_outdated && self.has_its_parts(&running) {
            return running;
        }
        // Renaming a view or altering a stream changes the text of a generation and the names in
        // its plan, but not what it computes. Its partitions go on running.
        let plan =
            || self.views.planner.plan(&view.definition, &self.streams.catalog(), catalog).ok();
        let compiled =
            is_outdated.then(plan).flatten().map_or_else(|| running.compiled.clone(), Ok);
        let view = view.clone();
        let parts = match &compiled {
            Ok(compiled) => self.start_parts(&view, compiled, &running.parts),
            Err(_) => Vec::new(),
        };
        Arc::new(ServedView { view, compiled, parts })
    }

    /// True if the stream that the view folds was altered after the view was planned.
    fn has_altered_stream(&self, served: &ServedView) -> bool {
        let maintained = served.compiled.as_ref().ok().and_then(|compiled| compiled.maintained());
        maintained.is_some_and(|it| {
            self.streams.of(&it.stream).is_some_and(|now| now.stream != it.stream)
        })
    }

    /// True if the view has local partitions exactly where its stream does.
    fn has_its_parts(&self, served: &ServedView) -> bool {
        let Ok(compiled) = &served.compiled else { return true };
        let Some(maintained) = compiled.maintained() else { return true };
        let actors = self.views.running.get(&served.view.id);
        maintained.stream.partitions().zip(&served.parts).all(|((number, group), part)| {
            let has_stopped = part.is_ok() && actors.is_none_or(|it| !it.contains_key(&number));
            let remote = part.as_ref().is_err_and(|reason| reason == REMOTE_PARTITION);
            remote != self.hosts(group) && !has_stopped
        })
    }

    /// Removes and returns the view actors of partitions that are leaving this node.
    pub(super) fn take_parts_of(
        &mut self,
        gone: &[Arc<PartitionHandle>],
    ) -> Vec<(ViewPartitionId, Addr<ViewActor>)> {
        let mut taken = Vec::new();
        for served in self.views.served.generations() {
            let Ok(compiled) = &served.compiled else { continue };
            let Some(maintained) = compiled.maintained() else { continue };
            let Some(running) = self.views.running.get_mut(&served.view.id) else { continue };
            for partition in gone {
                if maintained.stream.groups.contains(&partition.group)
                    && let Some(actor) = running.remove(&partition.number)
                {
                    let (view, partition) = (served.view.id, partition.number);
                    taken.push((ViewPartitionId { view, partition }, actor));
                }
            }
        }
        taken
    }

    fn start_view(&mut self, view: &Arc<View>, views: &ViewCatalog) -> ServedView {
        let name = &view.definition.name;
        let compiled = self.views.planner.plan(&view.definition, &self.streams.catalog(), views);
        let compiled = match compiled {
            Ok(compiled) => compiled,
            Err(error) => {
                tracing::error!(view = name, %error, "the view is not served");
                let compiled = Err(error);
                return ServedView { view: view.clone(), compiled, parts: Vec::new() };
            }
        };
        let parts = self.start_parts(view, &compiled, &[]);
        ServedView { view: view.clone(), compiled: Ok(compiled), parts }
    }

    fn start_parts(
        &mut self,
        view: &Arc<View>,
        compiled: &Arc<dyn ViewPlan>,
        kept: &[Result<Arc<ViewPart>, String>],
    ) -> Vec<Result<Arc<ViewPart>, String>> {
        let Some(maintained) = compiled.maintained() else {
            return Vec::new();
        };
        let stream = maintained.stream.clone();
        let mut parts = Vec::with_capacity(stream.groups.len());
        let mut actors = self.views.running.remove(&view.id).unwrap_or_default();
        for (number, group) in stream.partitions() {
            if !self.hosts(group) {
                parts.push(Err(REMOTE_PARTITION.to_owned()));
                continue;
            }
            if let Some(Ok(part)) = kept.get(number.0 as usize)
                && actors.contains_key(&number)
            {
                parts.push(Ok(part.clone()));
                continue;
            }
            let started = self.start_part(view, compiled, &stream, number);
            if let Err(reason) = &started {
                let name = &view.definition.name;
                tracing::error!(view = name, partition = %number, reason, "not maintained");
            }
            parts.push(started.map(|(part, actor)| {
                actors.insert(number, actor);
                part
            }));
        }
        self.views.running.insert(view.id, actors);
        parts
    }

    fn start_part(
        &self,
        view: &Arc<View>,
        compiled: &Arc<dyn ViewPlan>,
        stream: &Stream,
        number: PartitionNumber,
    ) -> Result<(Arc<ViewPart>, Addr<ViewActor>), String> {
        let maintained = compiled.maintained().expect("checked by the caller");
        let (log, advanced) = source(&self.streams, stream, number)?;
        let place = ViewPartitionId { view: view.id, partition: number };
        let stored = StoredPart::new(self.store.views(), place);
        let (name, definition) = (&view.definition.name, &maintained.definition);
        let memory = self.views.memory.join();
        let part = ViewPart::open(name, definition, stored, log.view().start, memory)?;
        let part = Arc::new(part.omitting(stream.definition.schema.deleted().of(number)));
        // A partition that takes no events yet has nothing to inherit.
        let lineage =
            view.lineage.clone().filter(|_| number.0 < stream.definition.routed_partitions());
        if lineage.is_some() && part.stored().is_empty().unwrap_or(false) {
            // No reader may take the empty state for the view's before the actor has started.
            part.begin_import();
        }
        let is_built = |entry: &ViewEntry| entry.built && entry.current.id == view.id;
        let parts = ViewActorArgs {
            view: view.id,
            predecessor: self.predecessor(view, maintained).filter(|_| view.lineage.is_none()),
            lineage,
            views: Arc::clone(&self.views.served),
            is_built: self.held.views.iter().any(is_built),
            panics: self.views.panics.as_ref() == Some(name),
            part: part.clone(),
            log,
            peers: self.peers.clone(),
            columns: maintained.columns.clone(),
            advanced,
            caught_up: self.own.clone().ok_or("the supervisor has not started")?.recipient(),
            metrics: self.metrics.clone(),
        };
        let thread = &self.views.threads[number.0 as usize % self.views.threads.len()];
        let addr = ViewActor::start_in_arbiter(&thread.arbiter, move |ctx| {
            ctx.set_mailbox_capacity(MAILBOX_MESSAGES_MAX);
            ViewActor::new(parts)
        });
        // Bounded by the number of view partitions.
        thread.ticker.do_send(Follow(addr.clone().recipient()));
        Ok((part, addr))
    }

    /// Returns the generation that `view` replaces, if that has the same state. A rebuild, which
    /// has the same definition, starts afresh.
    fn predecessor(&self, view: &View, maintained: &Maintained) -> Option<ViewId> {
        let current = &self
            .held
            .views
            .iter()
            .find(|it| it.next.as_ref().is_some_and(|next| next.id == view.id))?
            .current;
        let (streams, views) = (self.streams.catalog(), self.held.views.iter());
        let views =
            Arc::new(views.map(|it| (it.current.definition.name.clone(), it.clone())).collect());
        let plan = self.views.planner.plan(&current.definition, &streams, &views).ok()?;
        let before = plan.maintained()?;
        let is_same = before.stream.id == maintained.stream.id
            && before.definition.identity == maintained.definition.identity;
        (is_same && current.definition != view.definition).then_some(current.id)
    }

    /// Deletes stored state that belongs to no view or table, because that was dropped just before
    /// a crash. The streams must already be served.
    pub(super) fn remove_orphaned_views(&self, entries: &[ViewEntry]) {
        let places = match self.store.views().partitions() {
            Ok(places) => places,
            Err(error) => {
                tracing::error!(%error, "failed to list the stored views");
                return;
            }
        };
        let mut wanted = generations(entries);
        wanted.extend(ended_predecessors(entries));
        wanted.extend(self.streams.catalog().values().map(|it| ViewId::of_table(it.id)));
        let stored: BTreeSet<ViewId> = places.into_iter().map(|place| place.view).collect();
        for view in stored.iter().filter(|id| !wanted.contains(&id.generation())) {
            tracing::info!(%view, "removing orphaned view state");
            if let Err(error) = self.store.views().remove(*view) {
                tracing::error!(%error, %view, "failed to remove orphaned view state");
            }
        }
    }

    /// Reports to the catalog the caught-up view partitions whose stream partitions this node owns.
    /// Readers see a generation once all its partitions are reported. Never call this in response
    /// to a catalog change, because each report is itself a change.
    pub(super) fn report_caught_up(&mut self, is_selected: impl Fn(ViewId) -> bool) {
        self.views.reports.retain(|_, task| !task.is_finished());
        let entries = self.views.served.all();
        for entry in entries.values() {
            for view in unbuilt(&entry.entry).filter(|view| is_selected(view.id)) {
                if let Some(served) = self.views.served.generation(view.id) {
                    self.report_parts(&served);
                }
            }
        }
    }

    fn report_parts(&mut self, served: &ServedView) {
        let compiled = served.compiled.as_ref().ok();
        let Some(maintained) = compiled.and_then(|compiled| compiled.maintained()) else { return };
        let view = &served.view;
        let inherits = view.lineage.is_some() || self.predecessor(view, maintained).is_some();
        for part in served.running() {
            let partition = part.partition();
            let group = maintained.stream.groups[partition.0 as usize];
            let is_owner = self.cluster.owner(group) == Some(self.cluster.me());
            if !is_owner || !is_ready(view, part) {
                continue;
            }
            let id = view.id;
            let report =
                MetaCommand::PartCaughtUp { name: view.definition.name.clone(), id, partition };
            if !inherits {
                self.meta.tell(report);
                continue;
            }
            let peers = Arc::clone(&self.peers);
            let meta = self.meta.clone();
            let report = async move {
                if majority::has_state(&peers, group, id).await {
                    meta.tell(report);
                }
            };
            let io = self.peers.io();
            self.views.reports.entry((id, group)).or_insert_with(|| io.spawn(report));
        }
    }
}

/// Returns true if a view partition may be reported as built. The heir of a `DELETE` parks where
/// its predecessor did, and must not hold up the next `DELETE`, which may remove the cause.
fn is_ready(view: &View, part: &ViewPart) -> bool {
    let condition = part.status().condition;
    let is_parked_heir =
        matches!(condition, Condition::Parked { .. }) && ended_predecessor(view).is_some();
    condition == Condition::Serving || is_parked_heir && !part.stored().is_empty().unwrap_or(true)
}

/// Returns the generations of a view that the catalog has not recorded as caught up.
fn unbuilt(entry: &ViewEntry) -> impl Iterator<Item = &Arc<View>> {
    (!entry.built).then_some(&entry.current).into_iter().chain(&entry.next)
}

fn source(
    streams: &Streams,
    stream: &Stream,
    number: PartitionNumber,
) -> Result<
    (Arc<alluvium_store::PartitionLog>, tokio::sync::watch::Receiver<alluvium_core::ids::Offset>),
    String,
> {
    let name = &stream.definition.name;
    let served = streams.of(stream).ok_or_else(|| format!("stream \"{name}\" is not served"))?;
    match &served.partitions[number.0 as usize].serving {
        Serving::Running { log, advanced, .. } => Ok((log.clone(), advanced.subscribe())),
        Serving::Damaged { reason } => Err(reason.clone()),
        Serving::Remote => Err(REMOTE_PARTITION.to_owned()),
    }
}

impl Handler<CaughtUp> for Supervisor {
    type Result = ();

    fn handle(&mut self, CaughtUp(view): CaughtUp, _ctx: &mut Context<Self>) {
        self.report_caught_up(|id| id == view);
    }
}

impl Handler<StopViews> for Supervisor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _stop: StopViews, _ctx: &mut Context<Self>) -> Self::Result {
        let all = self.views.take_gone(&[]);
        Box::pin(async move { stop(all.iter().flat_map(|(_, actors)| actors.values())).await })
    }
}
