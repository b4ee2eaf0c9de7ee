//! The owner's part in the [holds](alluvium_core::meta::holds) of dataflows on its events.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::holds::{OwnedPartition, OwnerStep};
use alluvium_core::partition::Command;

use super::PartitionActor;

/// The time after which the owner repeats a step that has had no effect.
const STEP_RETRY: Duration = Duration::from_secs(1);

impl PartitionActor {
    /// Deletes the events before `start`, or asks the catalog to release them if they are held.
    /// Callers try again later, because neither is sure to happen.
    pub(super) fn delete_before(&mut self, start: Offset) {
        let Some(owned) = self.owned_partition() else { return };
        let step = self.peers.cluster().known().holds.step_to_delete(owned, start);
        if let Some(step) = step {
            self.take_owner_step(step);
        }
    }

    /// Like [`PartitionActor::delete_before`], for a table whose earlier rows no view up to
    /// `checked` needs.
    pub(super) fn compact_before(&mut self, start: Offset, checked: ViewId) {
        let Some(owned) = self.owned_partition() else { return };
        let step = self.peers.cluster().known().holds.step_to_compact(owned, start, checked);
        if let Some(step) = step {
            self.take_owner_step(step);
        }
    }

    /// Logs and confirms a new hold, and deletes the events that the catalog has released.
    pub(super) fn follow_holds(&mut self) {
        let Some(step) = self.due_owner_step() else {
            self.owner_step = None;
            return;
        };
        if let Some((last, since)) = &self.owner_step
            && *last == step
            && since.elapsed() < STEP_RETRY
        {
            return;
        }
        self.owner_step = Some((step.clone(), Stopwatch::start()));
        self.take_owner_step(step);
    }

    fn due_owner_step(&self) -> Option<OwnerStep> {
        let owned = self.owned_partition()?;
        self.peers.cluster().known().holds.due_step(owned)
    }

    fn take_owner_step(&mut self, step: OwnerStep) {
        match step {
            OwnerStep::LogHold(serial) => self.propose_own(&Command::Hold { serial }),
            OwnerStep::Tell(change) => self.place.meta.tell(MetaCommand::Holds(change)),
            OwnerStep::Delete(start) => self.propose_own(&Command::Retain { start }),
        }
    }

    /// Returns `None` unless this replica leads. A new leader counts as changing its members until
    /// it has applied the log that it found, which may have a hold that its catalog lacks.
    fn owned_partition(&self) -> Option<OwnedPartition> {
        (self.shell.leads() && !self.shell.status().changing).then(|| OwnedPartition {
            stream: self.stream.id,
            number: self.number,
            start: self.start(),
            logged_hold: self.shell.machine().logged_hold(),
        })
    }
}
