//! Rewinds a partition's state to a cut through which no transaction runs, for a backup.
//!
//! A *shared* transaction has several participants, which all release such transactions in the
//! order of their commit times. If each partition ends just before its first shared release after
//! one time, then each transaction is whole or absent. That time is chosen afterwards, so nothing
//! has to wait for it:
//!
//! 1. Each owner begins a [`Journal`], and reports the time of its last shared release.
//! 2. The latest of these is the time of the cut, which therefore precedes no journal.
//! 3. Each owner [closes](crate::transaction::Closing) that time, and calls [`Journal::rewind`].

use super::{Command, Outcome, PartOutcome, Partition, ProducerSequence};
use crate::ids::{Epoch, Offset, ProducerId};
use crate::time::Time;

/// A past state of a partition, and the later changes to its offsets and producers.
#[derive(Debug)]
pub struct Journal {
    base: Partition,
    changes: Vec<Change>,
}

#[derive(Debug)]
enum Change {
    /// A producer's batch was appended.
    Batch { stamp: ProducerSequence, first: Offset, end: Offset, time: Time },
    /// A producer began an epoch.
    Fence { producer: ProducerId, epoch: Epoch, time: Time },
    /// A shared transaction was released.
    Shared { committed_at: Time, first: Offset },
}

impl Partition {
    /// Returns the state without staged rows, locks and outcomes, which a backup does not hold.
    #[must_use]
    pub fn for_backup(&self) -> Partition {
        let producers = self.producers.clone();
        let transactions = self.transactions.for_backup(self.transactions.last_shared());
        Partition { producers, transactions, ..*self }
    }
}

impl Journal {
    /// Begins at the present state.
    #[must_use]
    pub fn begin(partition: &Partition) -> Journal {
        Journal { base: partition.for_backup(), changes: Vec::new() }
    }

    /// Records the next command that the partition has applied.
    pub fn record(&mut self, command: &Command, outcome: &Outcome) {
        match (command, outcome) {
            (Command::Append(append) | Command::Routed(_, append), Outcome::Appended(appended)) => {
                let time = append.appended_at;
                for (part, outcome) in append.parts.iter().zip(&appended.parts) {
                    if let Some(stamp) = part.producer
                        && stamp.producer.of_mirror().is_none()
                        && let PartOutcome::Appended { first, end } = *outcome
                    {
                        self.changes.push(Change::Batch { stamp, first, end, time });
                    }
                }
            }
            (&Command::Fence { producer, epoch, now }, _) => {
                self.changes.push(Change::Fence { producer, epoch, time: now });
            }
            (_, Outcome::Transacted { releases, .. }) => {
                for release in releases.iter().filter(|release| release.is_shared) {
                    let first = release.loaded.start;
                    self.changes.push(Change::Shared { committed_at: release.committed_at, first });
                }
            }
            // A restored partition expires its producers and records its exempt events again.
            _ => {}
        }
    }

    /// Returns the state before the first shared release after `cut`, or the present state if there
    /// is none. Returns `None` if the partition has since discarded events of that state.
    #[must_use]
    pub fn rewind(self, present: &Partition, cut: Time) -> Option<Partition> {
        let mut state = self.base;
        let mut last_shared = state.transactions.last_shared();
        for change in self.changes {
            match change {
                Change::Batch { stamp, first, end, time } => {
                    state.time = state.time.max(time);
                    // The check adopts the batch's epoch.
                    state.producers.check(&stamp, state.time);
                    state.producers.applied(&stamp, first, end, state.time);
                }
                Change::Fence { producer, epoch, time } => {
                    state.time = state.time.max(time);
                    state.producers.fence(producer, epoch, state.time);
                }
                Change::Shared { committed_at, first } if cut < committed_at => {
                    state.end = first;
                    state.time = present.time;
                    state.transactions = present.transactions.for_backup(last_shared);
                    // A table may have discarded rows that it has written again after the cut.
                    return (state.start == present.start).then_some(state);
                }
                Change::Shared { committed_at, .. } => last_shared = Some(committed_at),
            }
        }
        Some(present.for_backup())
    }
}
