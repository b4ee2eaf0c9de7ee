//! The history of all accounts and append times, and the checks on it.
//!
//! It also stands in for the rows and events that a node stores: those of a replica are the history
//! up to the replica's end offset.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::invariant::Invariant;
use alluvium_core::partition::Appended;
use alluvium_core::schema::OffsetSet;
use alluvium_core::time::Time;
use alluvium_core::transaction::{ALL_KEYS, Verdict};
use bytes::Bytes;

use crate::harness::producer::Value;
use crate::harness::{Result, ensure, to_index};

/// To a group's oracle, each transfer is a producer with a batch per piece. This is the first id.
const FIRST_PRODUCER: u64 = 1_000;

/// A row of the simulated table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    /// Its partition.
    pub group: GroupId,
    /// Its key.
    pub key: u64,
}

/// The way in which a transfer commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// It only writes its rows.
    #[default]
    Plain,
    /// It is a load in each of its partitions.
    Load,
    /// It also deletes an event of a stream.
    Deletion,
}

/// A version of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Version {
    /// The offset after the event that wrote it.
    end: u64,
    balance: i64,
}

/// The change of one account by a transfer.
#[derive(Debug)]
struct Change {
    account: Account,
    read: Version,
    amount: i64,
    /// The number of the transfer's events that have got offsets in the partition.
    released_pieces: u32,
    /// The offset after its last event in the partition, once that is released.
    end: Option<u64>,
}

#[derive(Debug)]
struct Transfer {
    kind: Kind,
    changes: Vec<Change>,
    /// The number of pieces that precede the write in each partition.
    piece_count: u32,
    /// The append time of the first release.
    time: Option<Time>,
    is_reported_aborted: bool,
}

impl Transfer {
    fn is_released(&self) -> bool {
        self.changes.iter().all(|change| change.end.is_some())
    }
}

/// The history of a run.
#[derive(Default)]
pub struct Ledger {
    transfers: Vec<Transfer>,
    versions: BTreeMap<Account, Vec<Version>>,
    /// The append time of each event of each partition.
    times: BTreeMap<GroupId, Vec<Time>>,
    closed: BTreeMap<GroupId, Time>,
    /// The offsets between two events of one write.
    inner_offsets: BTreeSet<(GroupId, u64)>,
}

/// Returns the event that stands for a piece of a transfer's rows in a partition.
pub fn payload_of(transfer: u64, piece: u32) -> Bytes {
    Bytes::copy_from_slice(&Value::new(FIRST_PRODUCER + transfer, piece.into(), 0).0.to_le_bytes())
}

/// Returns the offset of the event that a transfer deletes. No two of them touch.
pub fn deleted_by(transfer: u64) -> Range<Offset> {
    Offset(2 * transfer)..Offset(2 * transfer + 1)
}

impl Ledger {
    /// Records a transfer in which the first account pays each other one. Returns its number.
    pub fn begin(
        &mut self,
        accounts: &BTreeSet<Account>,
        amount: i64,
        piece_count: u32,
        kind: Kind,
    ) -> u64 {
        let mut changes = Vec::new();
        for &account in accounts {
            let read = self.version(account, u64::MAX);
            changes.push(Change { account, read, amount, released_pieces: 0, end: None });
            changes[0].amount -= amount;
        }
        self.transfers.push(Transfer {
            kind,
            changes,
            piece_count,
            time: None,
            is_reported_aborted: false,
        });
        self.transfers.len() as u64 - 1
    }

    /// Returns the number of pieces that a transfer stages in each partition.
    pub fn piece_count(&self, transfer: u64) -> u32 {
        self.transfers[to_index(transfer)].piece_count
    }

    /// Returns the kind of a transfer.
    pub fn kind(&self, transfer: u64) -> Kind {
        self.transfers[to_index(transfer)].kind
    }

    /// Returns the keys that a transfer locks in a partition.
    pub fn keys(&self, transfer: u64, group: GroupId) -> Vec<u64> {
        if self.kind(transfer) == Kind::Load {
            return vec![ALL_KEYS];
        }
        let accounts = self.transfers[to_index(transfer)].changes.iter().map(|it| it.account);
        accounts.filter(|account| account.group == group).map(|account| account.key).collect()
    }

    /// Bases a transfer on the accounts of a replica with this end offset.
    pub fn read_again(&mut self, transfer: u64, group: GroupId, end: u64) {
        let mut changes = std::mem::take(&mut self.transfers[to_index(transfer)].changes);
        for change in changes.iter_mut().filter(|change| change.account.group == group) {
            change.read = self.version(change.account, end);
        }
        self.transfers[to_index(transfer)].changes = changes;
    }

    /// Returns an account as it is in a replica with this end offset.
    fn version(&self, account: Account, end: u64) -> Version {
        let mut versions = self.versions.get(&account).into_iter().flatten();
        versions.rfind(|version| version.end <= end).copied().unwrap_or_default()
    }

    /// Returns true if a replica with this end offset has another version than a transfer has read.
    pub fn conflicts(&self, transfer: u64, group: GroupId, end: u64) -> bool {
        let changes = &self.transfers[to_index(transfer)].changes;
        let mut own = changes.iter().filter(|change| change.account.group == group);
        own.any(|change| self.version(change.account, end) != change.read)
    }

    /// Returns the last append time in a replica with this end offset.
    fn newest(&self, group: GroupId, end: u64) -> Time {
        let last = self.times.get(&group).and_then(|times| times[..to_index(end)].last());
        last.copied().unwrap_or_default()
    }

    /// Checks the time of new events, which must not be after `latest`, and records them.
    pub fn on_events(&mut self, group: GroupId, appended: &Appended, latest: Time) -> Result {
        let time = appended.appended_at;
        let previous = self.newest(group, appended.first.0);
        ensure(Invariant::TimeNeverGoesBack, previous <= time, || {
            format!("{group} has an event at {time} after one at {previous}")
        })?;
        let closed = self.closed.get(&group).copied();
        ensure(Invariant::ClosedTimeIsFinal, closed < Some(time), || {
            format!("{group} has a new event at {time}, but has closed {closed:?}")
        })?;
        ensure(Invariant::TimeFollowsMajority, time <= latest, || {
            format!("{group} has an event at {time}, long after {latest}")
        })?;
        self.times.entry(group).or_default().resize(to_index(appended.end.0), time);

        let event = appended.payload.first_chunk().map(|word| Value(u64::from_le_bytes(*word)));
        let Some((producer, piece)) = event.map(Value::batch) else { return Ok(()) };
        let Some(number) = producer.checked_sub(FIRST_PRODUCER) else { return Ok(()) };

        // The pieces of a write come in order, and none is missing.
        let transfer = &mut self.transfers[to_index(number)];
        for change in transfer.changes.iter_mut().filter(|change| change.account.group == group) {
            ensure(
                Invariant::TransactionsAtomic,
                piece == u64::from(change.released_pieces),
                || format!("{group} releases piece {piece} of transfer {number}: {change:?}"),
            )?;
            change.released_pieces += 1;
        }
        if piece < u64::from(transfer.piece_count) {
            self.inner_offsets.insert((group, appended.end.0));
            return Ok(());
        }
        self.on_release(number, group, appended)
    }

    fn on_release(&mut self, number: u64, group: GroupId, appended: &Appended) -> Result {
        ensure(Invariant::NoLostUpdate, !self.conflicts(number, group, u64::MAX), || {
            format!("transfer {number} overwrites a version in {group} that it has not read")
        })?;
        let transfer = &mut self.transfers[to_index(number)];
        let time = appended.appended_at;
        let has_one_time = *transfer.time.get_or_insert(time) == time;
        ensure(
            Invariant::TransactionsAtomic,
            has_one_time && !transfer.is_reported_aborted,
            || format!("{group} releases transfer {number} at {time}: {transfer:?}"),
        )?;
        for change in transfer.changes.iter_mut().filter(|change| change.account.group == group) {
            change.end = Some(appended.end.0);
            let version =
                Version { end: appended.end.0, balance: change.read.balance + change.amount };
            self.versions.entry(change.account).or_default().push(version);
        }
        Ok(())
    }

    /// Checks what a coordinator would tell its client.
    pub fn on_verdict(&mut self, number: u64, verdict: Verdict) -> Result {
        let transfer = &mut self.transfers[to_index(number)];
        transfer.is_reported_aborted |= verdict == Verdict::Aborted;
        let is_true = match verdict {
            Verdict::Committed(time) => transfer.time == Some(time) && transfer.is_released(),
            Verdict::Aborted => transfer.time.is_none(),
            Verdict::Forgotten => transfer.time.is_none() || transfer.is_released(),
        };
        ensure(Invariant::TransactionsAtomic, is_true, || {
            format!("transfer {number} is reported as {verdict:?}: {transfer:?}")
        })
    }

    /// Records that a replica with this end offset has closed a time.
    pub fn on_closed(&mut self, group: GroupId, time: Time, end: u64) -> Result {
        let closed = self.closed.entry(group).or_default();
        *closed = time.max(*closed);
        let count = self.times.entry(group).or_default().partition_point(|at| *at <= time) as u64;
        ensure(Invariant::ClosedTimeIsFinal, count <= end, || {
            format!("{group} has {count} events up to {time}, but was closed with {end}")
        })
    }

    /// Checks that a frontier divides no write, and that its balances add up to zero.
    pub fn check_sum(&self, ends: &BTreeMap<GroupId, u64>) -> Result {
        let is_whole =
            ends.iter().all(|(group, end)| !self.inner_offsets.contains(&(*group, *end)));
        ensure(Invariant::TransactionsAtomic, is_whole, || format!("{ends:?} divides a write"))?;
        let balance = |account: &Account| self.version(*account, ends[&account.group]).balance;
        let sum: i64 = self.versions.keys().map(balance).sum();
        ensure(Invariant::TransactionsAtomic, sum == 0, || format!("the sum at {ends:?} is {sum}"))
    }

    /// Checks that a read has the rows of exactly those transfers whose events it leaves out.
    pub fn check_read(&self, deleted: &OffsetSet, ends: &BTreeMap<GroupId, u64>) -> Result {
        for (number, transfer) in self.deletions() {
            let is_deleted = deleted.count(deleted_by(number)) != 0;
            let is_read =
                |change: &Change| change.end.is_some_and(|end| end <= ends[&change.account.group]);
            let is_whole = transfer.changes.iter().all(|change| is_read(change) == is_deleted);
            ensure(Invariant::TransactionsAtomic, is_whole, || {
                format!("{ends:?} with {deleted:?} divides transfer {number}: {transfer:?}")
            })?;
        }
        Ok(())
    }

    /// Checks that the newest catalog has the deletion of each transfer that has released rows, at
    /// least among the `pending` ones, and has applied no other.
    pub fn check_catalog(&self, deleted: &OffsetSet, pending: &BTreeSet<u64>) -> Result {
        for (number, transfer) in self.deletions() {
            let is_consistent = if deleted.count(deleted_by(number)) == 0 {
                transfer.time.is_none() || pending.contains(&number)
            } else {
                transfer.is_released()
            };
            ensure(Invariant::TransactionsAtomic, is_consistent, || {
                format!("the catalog has {deleted:?}, but transfer {number} is {transfer:?}")
            })?;
        }
        Ok(())
    }

    fn deletions(&self) -> impl Iterator<Item = (u64, &Transfer)> {
        (0..).zip(&self.transfers).filter(|(_, transfer)| transfer.kind == Kind::Deletion)
    }

    /// Describes a transfer that only some of its partitions have released.
    pub fn partial_transfer(&self) -> Option<String> {
        let mut committed = self.transfers.iter().filter(|transfer| transfer.time.is_some());
        committed
            .find(|transfer| !transfer.is_released())
            .map(|partial| format!("{partial:?} is partial"))
    }
}
