//! The rules of transactions within one partition, and their stored bytes.

use alluvium_core::growth::Routing;
use alluvium_core::ids::{Epoch, GroupId, Index, Offset, ProducerId, Sequence};
use alluvium_core::partition::retention::Exempt;
use alluvium_core::partition::{Append, Command, Outcome, Part, Partition, ProducerSequence};
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_core::transaction::{ALL_KEYS, Entry, Piece, Status, Step, TransactionId, Write};

use super::hex;

pub fn id(number: u8) -> TransactionId {
    TransactionId { started: Time(number.into()), nonce: 0 }
}

/// Returns a write whose one event is the transaction's number.
pub fn prepare(number: u8, participants: u64, keys: &[u64]) -> (TransactionId, Step) {
    let participants = (1..=participants).map(GroupId).collect();
    let write = Write {
        participants,
        routing: Routing::default(),
        keys: keys.into(),
        stamp: None,
        event_count: 1,
        payload: vec![number].into(),
    };
    (id(number), Step::Prepare(write))
}

pub fn stage(number: u8, place: u32, event: u8) -> (TransactionId, Step) {
    (id(number), Step::Stage(place, Piece { event_count: 1, payload: vec![event].into() }))
}

pub fn commit(number: u8, time: i64) -> (TransactionId, Step) {
    (id(number), Step::Commit(Time(time)))
}

/// Applies a command and checks the checkpoint. Returns the new events with their times.
fn apply(partition: &mut Partition, command: &Command) -> Vec<(u8, i64)> {
    let outcome = partition.apply(Index(1), &command.encode()).unwrap();
    assert_eq!(Partition::restore(&partition.checkpoint()).unwrap(), *partition);
    let events = match outcome {
        Outcome::Appended(appended) => vec![appended],
        Outcome::Transacted { releases, .. } => {
            releases.into_iter().flat_map(|release| release.pieces).collect()
        }
        _ => Vec::new(),
    };
    events.iter().map(|events| (events.payload[0], events.appended_at.0)).collect()
}

/// Applies steps. Transactions expire 100 microseconds after their start.
pub fn log(partition: &mut Partition, now: i64, steps: &[(TransactionId, Step)]) -> Vec<(u8, i64)> {
    let entry = Entry {
        now: Time(now),
        checked_at: partition.end(),
        horizon: Time(now - 100),
        steps: steps.into(),
    };
    apply(partition, &Command::Transact(entry))
}

pub fn append(partition: &mut Partition, now: i64) -> Vec<(u8, i64)> {
    let parts = vec![Part { producer: None, event_count: 1 }];
    apply(
        partition,
        &Command::Append(Append { appended_at: Time(now), parts, payload: vec![0].into() }),
    )
}

pub fn statuses<const N: usize>(partition: &Partition, numbers: [u8; N]) -> [Status; N] {
    numbers.map(|number| partition.transactions().status(id(number)))
}

#[test]
fn commits_wait_for_lower_bids_and_plain_appends_do_not() {
    let partition = &mut Partition::default();
    assert_eq!(log(partition, 10, &[prepare(1, 2, &[])]), []);
    assert_eq!(log(partition, 20, &[prepare(2, 2, &[]), prepare(3, 2, &[])]), []);
    assert_eq!(log(partition, 21, &[commit(2, 50), commit(3, 30)]), []);
    assert_eq!(append(partition, 22), [(0, 10)]);
    assert_eq!(log(partition, 23, &[commit(1, 30)]), [(1, 30), (3, 30), (2, 50)]);
    assert_eq!(append(partition, 24), [(0, 50)]);
    assert_eq!(partition.end(), Offset(5));
}

#[test]
fn aborted_rows_get_no_offsets_and_free_their_keys() {
    let partition = &mut Partition::default();
    log(partition, 10, &[prepare(1, 2, &[7]), (id(1), Step::Refuse)]);
    assert_eq!(statuses(partition, [1]), [Status::Prepared(Time(10))]);
    assert_eq!(log(partition, 11, &[(id(1), Step::Abort), prepare(1, 2, &[7]), commit(1, 12)]), []);
    assert_eq!(log(partition, 12, &[prepare(2, 1, &[7])]), [(2, 12)]);
    assert_eq!(log(partition, 13, &[prepare(2, 1, &[7])]), [], "a retry");
    assert_eq!(statuses(partition, [1, 2]), [Status::Aborted, Status::Settled(Time(12))]);
    assert_eq!(partition.end(), Offset(1));
}

#[test]
fn only_older_transactions_and_those_of_one_partition_wait_for_a_key() {
    let partition = &mut Partition::default();
    log(partition, 10, &[prepare(2, 2, &[7])]);
    let steps = [commit(2, 11), prepare(1, 2, &[7]), prepare(3, 2, &[7]), prepare(4, 1, &[7])];
    assert_eq!(log(partition, 11, &steps), [(2, 11)]);
    assert_eq!(statuses(partition, [1, 3, 4]), [Status::Unknown, Status::Aborted, Status::Unknown]);
}

#[test]
fn a_late_prepare_is_ignored_and_a_commit_is_kept_until_it_has_settled() {
    let partition = &mut Partition::default();
    log(partition, 10, &[(id(1), Step::Refuse), prepare(2, 2, &[]), commit(2, 11)]);
    log(partition, 500, &[prepare(1, 2, &[])]);
    assert_eq!(statuses(partition, [1, 2]), [Status::Expired, Status::Released(Time(11))]);
    log(partition, 500, &[(id(2), Step::Settle)]);
    log(partition, 500, &[prepare(2, 2, &[])]);
    assert!(partition.transactions().is_empty());
}

#[test]
fn pieces_are_released_once_with_their_write_or_not_at_all() {
    let partition = &mut Partition::default();
    let steps = [stage(1, 0, 8), stage(1, 0, 8), stage(1, 1, 9), stage(2, 0, 7), stage(3, 0, 7)];
    assert_eq!(log(partition, 10, &steps), []);
    let steps = [prepare(1, 1, &[]), (id(2), Step::Refuse), stage(2, 0, 7)];
    assert_eq!(log(partition, 11, &steps), [(8, 11), (9, 11), (1, 11)]);
    assert_eq!(Vec::from_iter(partition.transactions().unprepared()), [id(3)]);
    assert_eq!(log(partition, 500, &[prepare(3, 1, &[])]), []);
    assert!(partition.transactions().is_empty());
}

#[test]
fn all_keys_conflict_with_any_key() {
    for [first, second] in [[ALL_KEYS, 7], [7, ALL_KEYS]] {
        let partition = &mut Partition::default();
        log(partition, 10, &[prepare(1, 2, &[first]), prepare(2, 2, &[second])]);
        assert_eq!(statuses(partition, [1, 2]), [Status::Prepared(Time(10)), Status::Aborted]);
    }
}

#[test]
fn a_frozen_transaction_ignores_earlier_coordinators() {
    let partition = &mut Partition::default();
    log(partition, 10, &[prepare(1, 4, &[]), (id(1), Step::Freeze(2)), (id(2), Step::Freeze(2))]);
    let late = [Step::Commit(Time(11)), Step::Abort, Step::Freeze(1), Step::Resolve(1, None)];
    log(partition, 11, &late.map(|step| (id(1), step)));
    assert_eq!(statuses(partition, [1, 2]), [Status::Prepared(Time(10)), Status::Aborted]);
    assert_eq!(log(partition, 12, &[(id(1), Step::Resolve(2, Some(Time(11))))]), [(1, 11)]);
}

#[test]
fn append_times_in_the_future_do_not_reach_bids() {
    let future = 60_000_000;
    let partition = &mut Partition::default();
    append(partition, future);
    log(partition, 10, &[prepare(1, 2, &[])]);
    assert_eq!(statuses(partition, [1]), [Status::Prepared(Time(10))]);
    assert_eq!(append(partition, 11), [(0, future)]);
    assert_eq!(log(partition, 12, &[commit(1, 11)]), [(1, future)]);
    assert_eq!(append(partition, future + 1), [(0, future + 1)]);
}

#[test]
fn outcomes_are_kept_for_a_minute_and_the_newest_for_a_day() {
    let partition = &mut Partition::default();
    let ids = (0..16_384 + 5).map(|started| TransactionId { started: Time(started), nonce: 0 });
    log(partition, 10, &Vec::from_iter(ids.map(|id| (id, Step::Refuse))));
    let horizon = |seconds: i64| partition.transactions().next_horizon(Time(seconds * 1_000_000));
    assert!(horizon(59) < Time(0));
    assert_eq!([horizon(61), horizon(86_401)], [Time(5), Time(1_000_000)]);
}

#[test]
fn entries_and_checkpoint_version_4_have_fixed_bytes() {
    // A pair of digits is one byte. The suffixes `w` and `l` widen it to four and to eight bytes.
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let steps = vec![
        prepare(1, 2, &[]),
        commit(1, 9),
        prepare(2, 2, &[7]),
        (id(3), Step::Refuse),
        (id(3), Step::Abort),
        (id(3), Step::Settle),
        stage(4, 0, 6),
        (id(2), Step::Freeze(2)),
        (id(2), Step::Resolve(1, None)),
        (id(5), Step::Announce(3)),
    ];
    let command =
        Command::Transact(Entry { now: Time(8), checked_at: Offset(0), horizon: Time(1), steps });
    let write = "02w 01l 02l 01w 07l 01w 01w 02";
    let first = "01l 00l 01 02w 01l 02l 00w 01w 01w 01  01l 00l 03 09l";
    let third = "03l 00l 02  03l 00l 04  03l 00l 05";
    let rest = "04l 00l 06 00w 01w 01w 06  02l 00l 07 02w  02l 00l 08 01w 00  05l 00l 09 03l";
    let entry = format!("01 07 08l 00l 01l 0aw {first} 02l 00l 01 {write} {third} {rest}");
    assert_eq!(hex(&command.encode()), bytes(&entry));

    let partition = &mut Partition::default();
    assert_eq!(apply(partition, &command), [(1, 9)]);
    let finished = "01w 01l 00l 09l 02w 01l 02l  01w 03l 00l 00";
    let pieces = "01w 04l 00l 01w 01w 01w 06";
    let state =
        format!("01l 01 09l 01w 02l 00l 09l 00 02w {write} {finished} {pieces} 00 03l 00 00l");
    assert_eq!(hex(&partition.checkpoint()), bytes(&format!("04 00l 01l 09l 00w 00 00 {state}")));
    apply(partition, &Command::Exempt(Exempt { end: Offset(2), newest_event: Time(7) }));
    assert_eq!(
        hex(&partition.checkpoint()),
        bytes(&format!("04 00l 01l 09l 00w 00 01 02l 07l {state}"))
    );
}

/// Returns a write that is the batch `sequence` of one producer.
fn batch(number: u8, sequence: u64) -> (TransactionId, Step) {
    let (id, Step::Prepare(write)) = prepare(number, 2, &[]) else { unreachable!() };
    let sequence = Sequence(sequence);
    let stamp =
        ProducerSequence { producer: ProducerId(7), epoch: Epoch(1), sequence, position: 9 };
    (id, Step::Prepare(Write { stamp: Some(stamp), ..write }))
}

#[test]
fn one_transaction_writes_the_batch_of_a_producer() {
    let mut partition = Partition::default();
    log(&mut partition, 10, &[batch(1, 0), (id(1), Step::Abort)]);
    log(&mut partition, 10, &[batch(2, 0), batch(3, 0), batch(2, 0)]);
    let stored = concat!("00000000", "0700000000000000", "01000000", "0000000000000000", "09");
    assert!(hex(&partition.checkpoint()).contains(stored));

    assert_eq!(log(&mut partition, 11, &[commit(2, 11)]), [(2, 11)]);
    assert_eq!(partition.producer(ProducerId(7)).unwrap().position(), 9);
    log(&mut partition, 12, &[batch(4, 0), batch(5, 1)]);
    let expected = [Status::Aborted, Status::Aborted, Status::Prepared(Time(12))];
    assert_eq!(statuses(&partition, [3, 4, 5]), expected);
}
