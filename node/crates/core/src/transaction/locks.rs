//! The row locks of one partition, which its owner keeps in memory for one term.
//!
//! A lock can be lost at any time. Its holder therefore gets a [`Token`], and can prepare only
//! while that is valid. Times are readings of one monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::keys::{ALL_KEYS, holders, overlap};
use crate::ids::{NodeId, Term};

/// Identifies an open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The node of its session.
    pub node: NodeId,
    /// A random number, which is also the nonce of its attempts to commit.
    pub number: u64,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.node.0, self.number)
    }
}

/// Is valid for as long as a holder keeps its locks in a partition and none of the rows changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The owner's term.
    pub term: Term,
    /// A number that is unique within the term.
    pub serial: u64,
}

/// A request for locks, which are granted all at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The transaction.
    pub holder: Holder,
    /// The number of the request within its transaction. A repetition has the same.
    pub sequence: u64,
    /// The keys in ascending order.
    pub keys: Vec<u64>,
    /// The time from the grant for which upserts of the holder's rows wait.
    pub delays_upserts: Duration,
}

/// The holders and the waiters of a partition.
#[derive(Debug, Default)]
pub struct Locks {
    term: Term,
    serial: u64,
    keys: BTreeMap<u64, Holder>,
    held: BTreeMap<Holder, Held>,
    queue: Vec<LockRequest>,
}

#[derive(Debug)]
struct Held {
    serial: u64,
    /// Each key with the sequence number of its request. Several requests can have the same key.
    keys: Vec<(u64, u64)>,
    since: Duration,
    /// An upsert that arrives in this period waits for its end.
    delay: Range<Duration>,
}

impl Locks {
    /// Creates the empty table of a term.
    #[must_use]
    pub fn new(term: Term) -> Locks {
        Locks { term, ..Locks::default() }
    }

    /// Returns true if no lock is held.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Queues a request. It takes the place of the transaction's previous one, if that still waits.
    pub fn request(&mut self, request: LockRequest) {
        match self.queue.iter_mut().find(|queued| queued.holder == request.holder) {
            Some(queued) => *queued = request,
            None => self.queue.push(request),
        }
    }

    /// Grants the requests that nothing blocks, and returns their transactions. `is_staged` tells
    /// whether an unreleased write has one of the keys.
    pub fn grant(&mut self, now: Duration, is_staged: &dyn Fn(&[u64]) -> bool) -> Vec<Holder> {
        let mut granted = Vec::new();
        let mut place = 0;
        while let Some(request) = self.queue.get(place) {
            let is_blocked = self.holding(place).next().is_some()
                || self.ahead(place).next().is_some()
                || is_staged(&request.keys);
            if is_blocked {
                place += 1;
            } else {
                let request = self.queue.remove(place);
                granted.push(request.holder);
                self.take(request, now);
            }
        }
        granted
    }

    fn take(&mut self, request: LockRequest, now: Duration) {
        self.serial += 1;
        let new = Held { serial: self.serial, keys: Vec::new(), since: now, delay: now..now };
        let held = self.held.entry(request.holder).or_insert(new);
        if held.delay.end <= now {
            held.delay.start = now;
        }
        held.delay.end = held.delay.end.max(now.saturating_add(request.delays_upserts));
        for key in request.keys {
            self.keys.insert(key, request.holder);
            held.keys.push((key, request.sequence));
        }
    }

    /// Returns the other transactions that hold a key of the request at `place`.
    fn holding(&self, place: usize) -> impl Iterator<Item = Holder> {
        let request = &self.queue[place];
        holders(&self.keys, &request.keys).filter(move |holder| *holder != request.holder)
    }

    /// Returns the earlier waiters for a key of the request at `place`. A transaction that has
    /// locks here passes them, because they may be waiting for it.
    fn ahead(&self, place: usize) -> impl Iterator<Item = Holder> {
        let request = &self.queue[place];
        let count = if self.held.contains_key(&request.holder) { 0 } else { place };
        let earlier = self.queue[..count].iter();
        earlier.filter(move |it| overlap(&it.keys, &request.keys)).map(|it| it.holder)
    }

    /// Returns the transactions for which `waiter` waits. Earlier waiters count only if no holder
    /// does, or a deadlock would seem to include all who queue behind it.
    #[must_use]
    pub fn blockers(&self, waiter: Holder) -> Vec<Holder> {
        let Some(place) = self.queue.iter().position(|it| it.holder == waiter) else {
            return Vec::new();
        };
        let holding = BTreeSet::from_iter(self.holding(place));
        if holding.is_empty() { self.ahead(place).collect() } else { Vec::from_iter(holding) }
    }

    /// Removes a transaction's request from the queue.
    pub fn withdraw(&mut self, waiter: Holder) {
        self.queue.retain(|request| request.holder != waiter);
    }

    /// Frees a transaction's locks and withdraws its request.
    pub fn unlock(&mut self, holder: Holder) {
        self.withdraw(holder);
        for (key, _) in self.held.remove(&holder).into_iter().flat_map(|held| held.keys) {
            self.keys.remove(&key);
        }
    }

    /// Undoes the requests of a transaction that have these sequence numbers. A key stays locked if
    /// another of its requests has it, so the call may come late or twice.
    pub fn unlock_requests(&mut self, holder: Holder, sequences: &Range<u64>) {
        self.queue.retain(|it| it.holder != holder || !sequences.contains(&it.sequence));
        let Some(held) = self.held.get_mut(&holder) else { return };
        let undone = held.keys.extract_if(.., |(_, sequence)| sequences.contains(&*sequence));
        let mut freed: BTreeSet<u64> = undone.map(|(key, _)| key).collect();
        for (key, _) in &held.keys {
            freed.remove(key);
        }
        for key in freed {
            self.keys.remove(&key);
        }
        if held.keys.is_empty() {
            self.held.remove(&holder);
        }
    }

    /// Returns true if a transaction has a request in the queue.
    #[must_use]
    pub fn is_waiting(&self, holder: Holder) -> bool {
        self.queue.iter().any(|request| request.holder == holder)
    }

    /// Returns the valid token of a transaction that has locks.
    #[must_use]
    pub fn token(&self, holder: Holder) -> Option<Token> {
        self.held.get(&holder).map(|held| Token { term: self.term, serial: held.serial })
    }

    /// Returns true if a transaction has locked [`ALL_KEYS`], so that no other has a lock.
    #[must_use]
    pub fn holds_all(&self, holder: Holder) -> bool {
        self.keys.get(&ALL_KEYS) == Some(&holder)
    }

    /// Replaces the tokens of those who hold one of `keys`. They keep their locks.
    pub fn invalidate(&mut self, keys: &[u64]) {
        for holder in holders(&self.keys, keys) {
            self.serial += 1;
            self.held.get_mut(&holder).expect("a key's holder is listed").serial = self.serial;
        }
    }

    /// Returns true if an upsert must wait for a holder. It ignores those that came after it, so a
    /// succession of them cannot starve it.
    #[must_use]
    pub fn delays(&self, keys: &[u64], arrived: Duration, now: Duration) -> bool {
        let mut delays = holders(&self.keys, keys).map(|holder| &self.held[&holder].delay);
        delays.any(|delay| delay.start <= arrived && now < delay.end)
    }

    /// Returns the transactions that got their first lock before `time`.
    pub fn held_before(&self, time: Duration) -> impl Iterator<Item = Holder> {
        self.held.iter().filter(move |(_, held)| held.since < time).map(|(holder, _)| *holder)
    }
}
