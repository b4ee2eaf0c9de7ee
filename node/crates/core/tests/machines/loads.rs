//! Loads: transactions whose pieces the shell keeps, and which have a partition to themselves.

use std::collections::BTreeMap;
use std::ops::Range;

use alluvium_core::ids::{GroupId, Index, Offset};
use alluvium_core::partition::{Command, Journal, LoadChange, Outcome, Partition};
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_core::transaction::{Entry, Salvage, Status, Step, TransactionId};

use super::hex;
use super::transactions::{append, commit, id, log, prepare, stage, statuses};

fn begin(number: u8) -> (TransactionId, Step) {
    (id(number), Step::BeginLoad)
}

/// Returns an entry at which the transactions from before `now - 100` expire.
fn entry(partition: &Partition, now: i64, steps: &[(TransactionId, Step)]) -> Command {
    let checked_at = partition.end();
    let horizon = Time(now - 100);
    Command::Transact(Entry { now: Time(now), checked_at, horizon, steps: steps.into() })
}

/// Applies steps. Returns the offsets of each piece of a load, and `None` where one has aborted.
fn changes(
    partition: &mut Partition,
    now: i64,
    steps: &[(TransactionId, Step)],
) -> Vec<Option<Range<u64>>> {
    let command = entry(partition, now, steps);
    let outcome = partition.apply(Index(1), &command.encode()).unwrap();
    assert_eq!(Partition::restore(&partition.checkpoint()).unwrap(), *partition);
    let Outcome::Transacted { load, .. } = outcome else { panic!("{outcome:?}") };
    let offsets = |change: &LoadChange| match change {
        LoadChange::Staged(piece) => Some(piece.first.0..piece.end.0),
        LoadChange::Discarded => None,
    };
    load.iter().map(offsets).collect()
}

#[test]
fn a_load_gets_its_offsets_at_once_and_keeps_no_rows_in_the_state() {
    let partition = &mut Partition::default();
    append(partition, 5);
    let steps = [begin(1), stage(1, 0, 8), begin(1), stage(1, 0, 8), stage(1, 1, 9)];
    assert_eq!(changes(partition, 10, &steps), [Some(1..2), Some(2..3)]);
    assert_eq!(partition.transactions().staged_bytes(), 0);
    assert_eq!(log(partition, 11, &[prepare(1, 2, &[])]), []);
    assert_eq!(partition.end(), Offset(1));

    let mut journal = Journal::begin(partition);
    let command = entry(partition, 12, &[commit(1, 12)]);
    let outcome = partition.apply(Index(1), &command.encode()).unwrap();
    let Outcome::Transacted { releases, .. } = &outcome else { panic!("{outcome:?}") };
    assert_eq!(releases[0].loaded, Offset(1)..Offset(3));
    assert_eq!(partition.end(), Offset(4));
    assert_eq!(append(partition, 13), [(0, 13)]);

    journal.record(&command, &outcome);
    assert_eq!(journal.rewind(partition, Time(11)).unwrap().end(), Offset(1));
}

#[test]
fn nothing_gets_offsets_beside_a_load() {
    let partition = &mut Partition::default();
    log(partition, 10, &[begin(2), stage(2, 0, 8)]);
    assert!(partition.transactions().has_staged(&[7]));
    assert_eq!(append(partition, 11), []);
    let steps = [prepare(1, 2, &[]), prepare(3, 2, &[]), prepare(4, 1, &[7]), begin(5)];
    assert!(changes(partition, 12, &steps).is_empty());
    let expected = [Status::Unknown, Status::Aborted, Status::Unknown, Status::Aborted];
    assert_eq!(statuses(partition, [1, 3, 4, 5]), expected);
    assert_eq!(partition.end(), Offset::ZERO);

    let partition = &mut Partition::default();
    log(partition, 10, &[prepare(2, 2, &[]), begin(1)]);
    assert_eq!(statuses(partition, [1]), [Status::Aborted]);
}

#[test]
fn a_load_that_aborts_or_expires_uses_no_offsets() {
    let partition = &mut Partition::default();
    let steps = [begin(1), stage(1, 0, 8), (id(1), Step::Refuse), stage(1, 1, 9)];
    assert_eq!(changes(partition, 10, &steps), [Some(0..1), None]);
    let steps = [begin(1), begin(2), stage(2, 0, 8), prepare(2, 2, &[]), (id(2), Step::Abort)];
    assert_eq!(changes(partition, 11, &steps), [Some(0..1), None]);

    log(partition, 12, &[begin(3), stage(3, 0, 8)]);
    assert_eq!(partition.transactions().next_horizon(Time(1 << 40)), Time(3));
    assert_eq!(changes(partition, 500, &[prepare(3, 1, &[])]), [None]);
    assert!(partition.transactions().is_empty());
    assert_eq!(append(partition, 501), [(0, 501)]);
    assert_eq!(partition.end(), Offset(1));
}

#[test]
fn a_backup_and_a_recovery_leave_out_an_open_load() {
    let partition = &mut Partition::default();
    log(partition, 10, &[begin(1), stage(1, 0, 8)]);
    assert_eq!(partition.for_backup().transactions().load(), None);
    let states = BTreeMap::from([(GroupId(1), partition.transactions().clone())]);
    assert_eq!(Salvage::plan(&states).decisions[&GroupId(1)], [(id(1), Step::Refuse)]);
}

#[test]
fn the_step_and_the_state_have_fixed_bytes() {
    // A pair of digits is one byte. The suffixes `w` and `l` widen it to four and to eight bytes.
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let partition = &mut Partition::default();
    let command = entry(partition, 101, &[begin(2)]);
    assert_eq!(hex(&command.encode()), bytes("01 07 65l 00l 01l 01w 02l 00l 0a"));
    log(partition, 101, &[begin(2), stage(2, 0, 8), stage(2, 1, 9), stage(2, 2, 7)]);
    assert!(hex(&partition.checkpoint()).ends_with(&bytes("01 02l 00l 03w 03l 00l")));
}
