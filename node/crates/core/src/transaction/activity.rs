//! What nodes report of their open transactions, and the deadlocks that the reports show.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Holder;
use crate::meta::access::caller::Caller;
use crate::time::Time;

/// The state of an open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Activity {
    /// The transaction.
    pub holder: Holder,
    /// Its user.
    pub user: Caller,
    /// The time of its first lock or write.
    pub started_at: Time,
    /// True while its node works on its commit.
    pub is_committing: bool,
    /// The number of its uncommitted rows.
    pub rows: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of rows that it has locked or is locking.
    pub locks: u64,
    /// The transactions for which it waits.
    pub waits_for: Vec<Holder>,
}

/// Returns true if `waiter` must give up to end a deadlock. The victim of a cycle is the
/// transaction with the fewest locks, and among those the youngest.
#[must_use]
pub fn is_deadlock_victim(waiter: Holder, open: &[Activity]) -> bool {
    let weight = |it: &Activity| (it.locks, Reverse(it.started_at), it.holder);
    let Some(own) = open.iter().find(|it| it.holder == waiter) else { return false };

    // Search for a way back to the waiter that passes only heavier transactions.
    let heavier = open.iter().filter(|it| weight(own) < weight(it));
    let mut unvisited = BTreeMap::from_iter(heavier.map(|it| (it.holder, &it.waits_for)));
    let mut reached = own.waits_for.clone();
    while let Some(holder) = reached.pop() {
        if holder == waiter {
            return true;
        }
        reached.extend(unvisited.remove(&holder).into_iter().flatten());
    }
    false
}
