//! The owner's side of a load: it slows down one that outruns the seals, reports one that may have
//! lost its node, and limits the wait of upserts.

use std::time::Duration;

use alluvium_core::transaction::{Status, Step};

use super::Stall;
use crate::error::AppendError;
use crate::partition::PartitionActor;

/// The time without a piece from which a load is reported. It is longer than for other stalls,
/// because a node that is only slow would lose much work.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// The time for which upserts wait for a load. They hold the append budget meanwhile.
const UPSERT_WAIT_MAX: Duration = Duration::from_secs(30);

impl PartitionActor {
    /// True if a step must wait until the load's earlier pieces have left memory.
    pub(super) fn awaits_seal(&self, step: &Step) -> bool {
        matches!(step, Step::Stage(..)) && self.log.view().load_bytes != 0 && self.is_pressed()
    }

    /// Returns the report of a load that has not prepared, and has got no piece for a while.
    pub(super) fn stalled_load(&mut self, now: Duration) -> Option<Stall> {
        let participant = self.shell.machine().transactions();
        let load =
            participant.load().filter(|load| participant.status(load.id) == Status::Unknown)?;
        let unchanged = self.writer.seen_load.filter(|(seen, _)| *seen == load);
        let since = unchanged.map_or(now, |(_, since)| since);
        self.writer.seen_load = Some((load, since));
        (since + IDLE_MAX <= now).then_some(Stall::Load(self.group, load.id))
    }

    /// Refuses the pending appends if the first has waited too long for a load.
    pub(super) fn refuse_late_upserts(&mut self) {
        let first = self.appends.first_pending();
        let is_late = first.is_some_and(|part| UPSERT_WAIT_MAX < part.since.elapsed());
        if is_late && self.shell.machine().transactions().load().is_some() {
            for part in self.appends.take_pending() {
                let reason = "a large COPY is writing to the table";
                // The caller may have gone away.
                let _ = part.reply.send(Err(AppendError::Busy { reason }));
            }
        }
    }
}
