//! Closing a time in a partition, after which its events up to that time are final.
//!
//! A read that closes one time in all its partitions sees each transaction whole or not at all. It
//! takes the newest append time that any of their owners reports. Each owner then:
//!
//! 1. Closes the time on its [clock](crate::cluster_clock), so that its own entries are later.
//! 2. Confirms its leadership by ReadIndex. A quorum has then closed the time too, so the entries
//!    of all its successors are later.
//! 3. Waits as [`Closing`] says.

use super::Participant;
use crate::ids::Index;
use crate::time::Time;

/// A time that a quorum has closed, and for which events may still be on their way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closing {
    /// The time.
    pub time: Time,
    /// The end of the owner's Raft log when its leadership was confirmed.
    pub last_index: Index,
}

impl Closing {
    /// Returns true if a replica in this state has all events up to the time.
    #[must_use]
    pub fn is_complete(&self, applied: Index, transactions: &Participant) -> bool {
        // Entries that were proposed before the time was closed may have earlier times.
        let has_proposals = applied < self.last_index;
        // Plain appends get the lowest bid as their time, and a commit may follow just after it.
        let has_bids = transactions.lowest_bid().is_some_and(|bid| bid <= self.time);
        !has_proposals && !has_bids
    }
}
