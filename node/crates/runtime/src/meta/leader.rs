//! The meta leader's background duties: reconfiguring its own group, tracking node liveness and
//! planning replica placement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use alluvium_base::clock::{Moment, Stopwatch};
use alluvium_core::ids::{GroupId, Index, NodeId};
use alluvium_core::meta::runners::due_stand_ins;
use alluvium_core::meta::version::SPREAD_LINKS;
use alluvium_core::meta::{Member, MemberState, MetaCommand, NodeReport, plan};
use alluvium_core::replica::{Fetch, Goal, Input};
use alluvium_core::time::Time;

use super::MetaActor;
use crate::replication::snapshot_fetch::FetchedCheckpoint;

/// A node without a heartbeat for this long is marked as not alive.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A node whose link is broken loses its sources and sinks after this long without a heartbeat.
const ABSENCE_MAX: Duration = Duration::from_secs(2);

/// Ticks between two planning rounds.
const PLAN_TICKS: u32 = 10;

/// A fire-and-forget catalog change from this node.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ProposeAndForget(pub MetaCommand);

/// A heartbeat from a node.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Heartbeat {
    pub node: NodeId,
    pub report: NodeReport,
}

/// State that only the leader has.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    /// The start of this node's leadership, if it was the leader at the last tick.
    began: Option<Moment>,
    ticks: u32,
    heard: BTreeMap<NodeId, Stopwatch>,
    reports: BTreeMap<NodeId, NodeReport>,
}

impl LeaderState {
    /// Plans again at the next tick. Called when a move starts or ends, so the next need not wait.
    pub fn plan_soon(&mut self) {
        self.ticks = PLAN_TICKS;
    }

    /// Returns the time by which a leader plans if it has only its own clock. It advances
    /// monotonically, so that setting the system clock cannot trigger re-replication.
    fn now(&self) -> Time {
        let now = Moment::now();
        self.began.map_or(now.wall, |began| now.wall_from(began))
    }
}

impl MetaActor {
    /// Performs the leader's duties. Called on each tick.
    pub(super) fn lead(&mut self, ctx: &mut Context<Self>) {
        if !self.shell.leads() {
            self.leading = LeaderState::default();
            return;
        }
        if self.leading.began.is_none() {
            self.leading.began = Some(Moment::now());
            // A new leader has seen no heartbeats, so every node's timeout starts now.
            let members = self.shell.machine().members().keys();
            self.leading.heard = members.map(|&node| (node, Stopwatch::start())).collect();
        }
        self.reconcile_placement(ctx);
        self.leading.ticks += 1;
        if self.leading.ticks < PLAN_TICKS {
            return;
        }
        self.leading.ticks = 0;
        for command in self.due_changes() {
            self.tell(command, ctx);
        }
    }

    /// Returns the catalog changes that are due.
    fn due_changes(&mut self) -> Vec<MetaCommand> {
        let at = self.cluster.clock().shared().unwrap_or_else(|| self.leading.now());
        let mut commands = Vec::new();
        for member in self.shell.machine().members().values().filter(|member| member.is_member()) {
            let heard = self.leading.heard.entry(member.node).or_insert_with(Stopwatch::start);
            let own = member.node == self.cluster.me();
            let alive = own || heard.elapsed() < SILENCE_MAX;
            if alive != member.alive && (!alive || self.leading.reports.contains_key(&member.node))
            {
                commands.push(MetaCommand::SetAlive { node: member.node, alive, at });
            }
        }
        let meta = self.shell.machine();
        let moved = meta.placement(GroupId::META).and_then(|placement| {
            let voters = self.shell.members().voters;
            let done = self.shell.is_settled() && placement.lacks(&voters);
            let (as_of, by) = (self.shell.status().applied, placement.placed_at);
            done.then_some(MetaCommand::Moved { group: GroupId::META, voters, as_of, by })
        });
        commands.extend(moved);
        if commands.is_empty() {
            commands = plan(meta, self.dead_after, at, &self.leading.reports);
        }
        if SPREAD_LINKS <= meta.cluster_version() {
            commands.extend(due_stand_ins(meta, &self.absent_nodes()));
        }
        commands
    }

    /// Returns the nodes whose link is broken and that send no heartbeats. A new leader does not
    /// wait for a first one, since it would have to withdraw the stand-ins until then.
    fn absent_nodes(&self) -> BTreeSet<NodeId> {
        let mut absent = BTreeSet::new();
        for (node, heard) in &self.leading.heard {
            let has_reported = self.leading.reports.contains_key(node);
            let is_silent = !has_reported || ABSENCE_MAX <= heard.elapsed();
            if is_silent && !self.cluster.is_linked(*node) {
                absent.insert(*node);
            }
        }
        absent
    }

    /// Moves the meta group towards its planned voters. All other members become learners, so that
    /// every node has the catalog.
    fn reconcile_placement(&mut self, ctx: &mut Context<Self>) {
        let meta = self.shell.machine();
        let Some(placement) = meta.placement(GroupId::META) else { return };
        let voters = placement.wanted.clone();
        let standing = meta.members().values().filter(|member| member.is_member());
        let others = standing.map(|member| member.node).filter(|node| !voters.contains(node));
        let learners: Vec<NodeId> = others.collect();
        let me = self.cluster.me();
        // The leader keeps its role while it is a planned voter and is not being drained.
        let is_active = |member: &Member| member.state == MemberState::Active;
        let stays = voters.contains(&me) && meta.members().get(&me).is_some_and(is_active);
        let leader = if stays { me } else { placement.leader };
        let goal = Goal { voters: &voters, learners: &learners, leader };
        if let Some(input) = self.shell.next_input(&goal, &mut self.requests) {
            self.step(input, ctx);
        }
    }

    /// Proposes a change for this node, locally or at the leader, without waiting.
    fn tell(&mut self, command: MetaCommand, ctx: &mut Context<Self>) {
        if self.shell.leads() {
            let command = match self.shell.machine().admit(&command) {
                Ok(entry) => entry,
                Err(refused) => return tracing::warn!(%refused, "catalog change rejected"),
            };
            let request = self.next_request();
            return self.step(Input::Propose { request, command }, ctx);
        }
        let Some(leader) = self.shell.status().leader else { return };
        let peers = self.peers.clone();
        let tell = async move {
            // The sender repeats a change that gets lost.
            let _ = peers.change(leader, &command).await;
        };
        ctx.spawn(tell.into_actor(self));
    }

    pub(super) fn checkpoint_written(&mut self, through: Index, ctx: &mut Context<Self>) {
        self.step(Input::Truncate { through }, ctx);
        if let Some(checkpoint) = self.written.take().filter(|_| self.checkpoint_wanted) {
            self.checkpoint_wanted = false;
            self.step(Input::OfferCheckpoint { checkpoint }, ctx);
        }
    }

    /// Fetches the leader's checkpoint, because this replica is behind the start of the leader's
    /// log.
    pub(super) fn fetch(&mut self, fetch: Fetch, ctx: &mut Context<Self>) {
        let (store, peers) = (self.store.clone(), self.peers.clone());
        let fetched =
            crate::replication::snapshot_fetch::fetch(store, peers.clone(), GroupId::META, fetch);
        let fetched = peers.io().spawn(fetched).into_actor(self);
        // Only one fetch runs at a time.
        ctx.spawn(fetched.map(|fetched, actor, ctx| match fetched {
            Ok(Ok(FetchedCheckpoint { checkpoint, .. })) => {
                actor.step(Input::Fetched { checkpoint }, ctx);
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "failed to fetch the catalog");
                actor.step(Input::FetchFailed, ctx);
            }
            Err(_) => actor.step(Input::FetchFailed, ctx),
        }));
    }
}

impl Handler<ProposeAndForget> for MetaActor {
    type Result = ();

    fn handle(&mut self, ProposeAndForget(command): ProposeAndForget, ctx: &mut Self::Context) {
        self.tell(command, ctx);
    }
}

impl Handler<Heartbeat> for MetaActor {
    type Result = ();

    fn handle(&mut self, Heartbeat { node, report }: Heartbeat, _ctx: &mut Self::Context) {
        self.leading.heard.insert(node, Stopwatch::start());
        self.leading.reports.insert(node, report);
    }
}
