//! A partition's periodic work, and its hibernation.

use std::sync::Arc;

use actix::{AsyncContext, Context, Handler};
use alluvium_core::replica::Input;

use super::PartitionActor;
use crate::ticker::{SlowTick, SubscribeWhileAwake, Tick};

impl PartitionActor {
    /// Returns the actor's subscription for a ticker.
    pub fn follower(&self, ctx: &Context<Self>) -> SubscribeWhileAwake {
        SubscribeWhileAwake {
            ticks: ctx.address().recipient(),
            slow_ticks: ctx.address().recipient(),
            activity: Arc::downgrade(&self.activity),
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let _turn = self.activity.turn();
        self.leave_when_due(ctx);
        if !self.leaving.is_silent() {
            self.update_sites(ctx);
            self.tick_writer();
            self.step(Input::Tick, ctx);
            self.reconcile_placement(ctx);
            self.record_exempt_if_due(ctx);
            self.follow_holds(ctx);
            if self.shell.machine().producers().any(|(id, _)| !id.is_node()) {
                self.keep_named_producers(ctx);
            }
            self.activity.set_lag(self.shell.lag());
        }
        self.activity.hibernates(self.has_nothing_to_do());
    }

    /// True if the actor can hibernate until a message arrives or the cluster changes.
    fn has_nothing_to_do(&self) -> bool {
        self.shell.hibernates()
            && !self.appends.is_followed()
            && self.appends.gathering.is_empty()
            && self.can_sealing_wait()
            && self.leaving.is_idle()
            && self.is_in_place()
            && self.is_writer_idle()
            && self.owner_step.is_none()
    }
}

impl Handler<Tick> for PartitionActor {
    type Result = ();

    fn handle(&mut self, _tick: Tick, ctx: &mut Self::Context) {
        self.tick(ctx);
    }
}

impl Handler<SlowTick> for PartitionActor {
    type Result = ();

    fn handle(&mut self, _tick: SlowTick, ctx: &mut Self::Context) {
        if !self.leaving.is_silent() {
            self.step(Input::SlowTick, ctx);
        }
        self.tick(ctx);
        if self.shell.leads() {
            self.expire_producers(ctx);
            self.retain_if_due(ctx);
        }
    }
}
