//! Keeps the replica's timeline, and tells readers when it is complete up to a closed time.

use actix::Message;
use alluvium_base::clock::Moment;
use alluvium_core::growth::Routing;
use alluvium_core::partition::Outcome;
use alluvium_core::time::Time;
use alluvium_core::transaction::Closing;
use tokio::sync::oneshot;

use super::PartitionActor;
use super::mailbox::Receive;
use crate::error::ReadError;

/// Waits for all releases up to a time that a quorum has closed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Close(pub Time, pub Closer);

/// The reply channel of [`Close`].
pub(super) type Closer = oneshot::Sender<Result<(), ReadError>>;

impl PartitionActor {
    /// Tells readers which deletions their catalog needs, before they can see the rows of a step.
    pub(super) fn hear_deletion(&self) {
        let serial = self.shell.machine().transactions().heard_deletion();
        if serial != 0 {
            self.log.timeline().hear_deletion(serial);
            self.peers.cluster().hear_deletion(serial);
        }
    }

    /// Tells readers how many partitions their catalog must have.
    pub(super) fn hear_routing(&self) {
        let routing = self.shell.machine().routing();
        if routing != Routing::default() {
            self.log.timeline().hear_routing(routing);
            self.peers.cluster().hear_routing(self.group, routing);
        }
    }

    /// Records an outcome in the timeline. This precedes its publication, so that a reader who
    /// finds some pieces of a release also finds where it ends.
    pub(super) fn record_in_timeline(&self, outcome: &Outcome) {
        let mut timeline = self.log.timeline();
        match outcome {
            Outcome::Appended(appended) => timeline.append(appended.end),
            Outcome::Transacted { releases, .. } => {
                timeline.expire_holds(Moment::now().steady);
                timeline.release(releases);
            }
            // Compaction has appended the discarded rows again, so an earlier cut would lack them.
            Outcome::Retained { .. } if self.stream.definition.schema.is_table() => {
                timeline.forget();
            }
            Outcome::Locked
            | Outcome::Retained { .. }
            | Outcome::Clock
            | Outcome::Fenced { .. } => {}
        }
    }

    /// Updates the timeline after the outcomes of a step, and answers the readers that it serves.
    pub(super) fn follow_timeline(&mut self) {
        let mut timeline = self.log.timeline();
        let partition = self.shell.machine();
        timeline.follow(partition);
        for (closing, reader) in std::mem::take(&mut self.closings) {
            if closing.is_complete(self.shell.status().applied, partition.transactions()) {
                timeline.close(closing.time);
            }
            if timeline.is_complete(closing.time) {
                // The reader may have gone away.
                let _ = reader.send(Ok(()));
            } else if !reader.is_closed() {
                self.closings.push((closing, reader));
            }
        }
    }
}

impl Receive<Close> for PartitionActor {
    fn receive(&mut self, Close(time, reader): Close) {
        let status = self.shell.status();
        // Only a leader's log is sure to have every earlier proposal that can still commit.
        if !self.shell.leads() {
            let error = ReadError::NoOwner { partition: self.number, owner: status.leader };
            let _ = reader.send(Err(error));
            return;
        }
        self.closings.push((Closing { time, last_index: status.last_index }, reader));
        self.follow_timeline();
    }
}
