//! Cuts and holds over random histories of transactions and plain appends.

use std::ops::Range;
use std::time::Duration;

use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, Index, Offset, Term};
use alluvium_core::partition::{Append, Appended, Command, Part, Partition, Release};
use alluvium_core::replica::{EntryKind, LogEntry};
use alluvium_core::time::Time;
use alluvium_core::timeline::{Boundary, HoldStep, RELEASES_MAX, Timeline, cut_time};
use alluvium_core::transaction::{Entry, Step, TransactionId, Write};
use bytes::Bytes;
use proptest::prelude::{ProptestConfig, Strategy};
use proptest::test_runner::RngSeed;
use proptest::{array, collection, proptest};

const LEASE: Duration = Duration::from_secs(1);

/// The time since the last commit, and for each partition its plain events and then its rows.
type Commit = (i64, [(u64, u64); 3]);

#[derive(Default)]
struct History {
    timelines: [Timeline; 3],
    ends: [u64; 3],
    time: i64,
    /// The offsets of each transaction, by partition.
    transactions: Vec<Vec<(usize, Range<u64>)>>,
}

impl History {
    fn commit(&mut self, (delay, shares): Commit) {
        self.time = (self.time + delay).max(1);
        let is_shared = 1 < shares.iter().filter(|(_, rows)| *rows != 0).count();
        let mut written = Vec::new();
        for (partition, (plain, rows)) in shares.into_iter().enumerate() {
            let first = self.ends[partition] + plain;
            let offsets = first..first + rows;
            self.ends[partition] = offsets.end;
            self.timelines[partition].append(Offset(first));
            self.timelines[partition].release(&[release(self.time, is_shared, offsets.clone())]);
            written.extend((rows != 0).then_some((partition, offsets)));
        }
        self.transactions.push(written);
    }

    fn assert_cut(&self, cut: [Offset; 3]) {
        for written in &self.transactions {
            let has_all = written.iter().all(|(at, offsets)| offsets.end <= cut[*at].0);
            let has_none = written.iter().all(|(at, offsets)| cut[*at].0 <= offsets.start);
            assert!(has_all || has_none, "{cut:?} divides {written:?}");
        }
    }
}

/// Returns a release with one piece for each event.
fn release(time: i64, is_shared: bool, offsets: Range<u64>) -> Release {
    let loaded = Offset(offsets.start)..Offset(offsets.start);
    let pieces = offsets.map(|offset| Appended {
        first: Offset(offset),
        end: Offset(offset + 1),
        appended_at: Time(time),
        parts: Vec::new(),
        kept: Vec::new(),
        payload: Bytes::new(),
    });
    Release { committed_at: Time(time), is_shared, loaded, pieces: pieces.collect() }
}

fn commits() -> impl Strategy<Value = Vec<Commit>> {
    collection::vec((0..3_i64, array::uniform3((0..3_u64, 0..3_u64))), 0..20)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_cut_above_any_offsets_divides_no_transaction(
        commits in commits(),
        floors in array::uniform3(0..100_u64),
    ) {
        let mut history = History::default();
        commits.into_iter().for_each(|commit| history.commit(commit));
        let floors = [0, 1, 2].map(|at| Offset(floors[at] % (history.ends[at] + 1)));
        let boundaries = [0, 1, 2].map(|at| history.timelines[at].boundary(floors[at]).unwrap());
        let time = cut_time(boundaries.into_iter());
        history.assert_cut([0, 1, 2].map(|at| {
            if time <= boundaries[at].complete {
                floors[at].max(boundaries[at].offset)
            } else {
                history.timelines[at].end_at(time).unwrap()
            }
        }));
    }

    #[test]
    fn holds_that_are_placed_at_different_moments_meet_at_a_cut(
        rounds in array::uniform4(commits()),
    ) {
        let mut history = History::default();
        let mut time = Time::default();
        let mut folded = Vec::new();
        for (at, commits) in rounds.into_iter().enumerate() {
            commits.into_iter().for_each(|commit| history.commit(commit));
            if let Some(timeline) = history.timelines.get_mut(at) {
                folded.push(timeline.fold_limit());
                time = time.max(timeline.hold(7, HoldStep::Place, LEASE));
            }
        }
        let cut = history.timelines.each_mut().map(|timeline| {
            timeline.hold(7, HoldStep::Move(time), LEASE);
            timeline.fold_limit()
        });
        assert!(folded.iter().zip(&cut).all(|(folded, limit)| folded <= limit));
        history.assert_cut(cut);
    }
}

#[test]
fn old_releases_are_forgotten_once_no_hold_needs_them() {
    let mut timeline = Timeline::default();
    let count = RELEASES_MAX as u64 + 5;
    timeline.hold(7, HoldStep::Place, LEASE);
    for end in 1..=count {
        timeline.release(&[release(end as i64, true, end - 1..end)]);
    }
    assert_eq!(timeline.fold_limit(), Offset(0));
    assert_eq!(timeline.end_at(Time(4)), Some(Offset(4)));

    timeline.expire_holds(LEASE);
    timeline.release(&[]);
    assert_eq!(timeline.fold_limit(), Offset(count));
    assert_eq!(timeline.end_at(Time(4)), None);
    assert_eq!(timeline.boundary(Offset(2)).unwrap().offset, Offset(5));
}

#[test]
fn a_later_time_has_no_end_until_it_is_closed() {
    let mut timeline = Timeline::default();
    timeline.release(&[release(5, true, 0..2)]);
    assert_eq!(timeline.boundary(Offset(3)), None);
    assert_eq!(timeline.end_at(Time(6)), None);
    timeline.close(Time(6));
    assert_eq!(timeline.end_at(Time(6)), Some(Offset(2)));
}

#[test]
fn a_fold_that_is_ahead_of_a_restarted_replica_has_a_boundary() {
    let parts = vec![Part { producer: None, event_count: 2 }];
    let payload = Bytes::from_static(b"rows");
    let append = Append { appended_at: Time(1), parts, payload: payload.clone() };
    let participants = vec![GroupId(1), GroupId(2)];
    let write = Write {
        participants,
        routing: Routing::default(),
        keys: Vec::new(),
        stamp: None,
        event_count: 2,
        payload,
    };
    let transact = |now, step| {
        let steps = vec![(TransactionId { started: Time(2), nonce: 1 }, step)];
        Command::Transact(Entry { now: Time(now), checked_at: Offset(2), horizon: Time(0), steps })
    };
    let commands = [
        Command::Append(append),
        transact(10, Step::Prepare(write)),
        transact(20, Step::Commit(Time(15))),
        Command::Clock { now: Time(99) },
    ];
    let entries = Vec::from_iter((1..).zip(commands).map(|(index, command)| LogEntry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Normal,
        context: Bytes::new(),
        data: command.encode(),
    }));
    let mut timeline = Timeline::default();
    timeline.set_preview(Some(Timeline::preview(Partition::default(), &entries)));
    timeline.follow(&Partition::default());

    assert_eq!(timeline.fold_boundary(Offset(2)), Some(Boundary::default()));
    let time = Time(15);
    let released = Boundary {
        offset: Offset(4),
        latest: time,
        shared: time,
        complete: time,
        heard_deletion: 0,
        routing: Routing::default(),
    };
    assert_eq!(timeline.fold_boundary(Offset(3)), Some(released));
    assert_eq!(timeline.fold_boundary(Offset(4)), Some(released));
    assert_eq!(timeline.fold_boundary(Offset(5)), None);
    // Nothing but a fold shows that the entries have committed.
    assert_eq!(timeline.boundary(Offset(2)), None);
    assert_eq!(timeline.fold_limit(), Offset::ZERO);
}
