//! A partition's periodic work, and its hibernation.

use std::sync::Arc;

use alluvium_core::replica::Input;

use super::PartitionActor;
use super::mailbox::Receive;
use crate::ticker::{SlowTick, SubscribeWhileAwake, Tick};

impl PartitionActor {
    /// Returns the actor's subscription for a ticker.
    pub fn follower(&self) -> SubscribeWhileAwake {
        SubscribeWhileAwake {
            ticks: self.mailbox.addr().clone().recipient(),
            slow_ticks: self.mailbox.addr().clone().recipient(),
            activity: Arc::downgrade(&self.activity),
        }
    }

    fn tick(&mut self) {
        let _turn = self.activity.turn();
        self.leave_when_due();
        if !self.leaving.is_silent() {
            self.update_sites();
            self.tick_writer();
            self.step(Input::Tick);
            self.reconcile_placement();
            self.record_exempt_if_due();
            self.follow_holds();
            if self.shell.machine().producers().any(|(id, _)| !id.is_node()) {
                self.keep_named_producers();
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

impl Receive<Tick> for PartitionActor {
    fn receive(&mut self, _tick: Tick) {
        self.tick();
    }
}

impl Receive<SlowTick> for PartitionActor {
    fn receive(&mut self, _tick: SlowTick) {
        if !self.leaving.is_silent() {
            self.step(Input::SlowTick);
        }
        self.tick();
        if self.shell.leads() {
            self.expire_producers();
            self.retain_if_due();
        }
    }
}
