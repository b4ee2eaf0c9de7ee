//! The catalog's share of transactions that delete events.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::{GroupId, Offset, PartitionNumber, StreamId};
use alluvium_core::meta::version::TRANSACTIONS;
use alluvium_core::meta::{Deletion, DeletionStep, Meta, MetaCommand};
use alluvium_core::replica::Machine as _;
use alluvium_core::schema::DeletedEvents;
use alluvium_core::time::Time;
use alluvium_core::transaction::TransactionId;

use super::alter::with_stream;
use super::hex;
use super::schemas::run;

fn id(number: u32) -> TransactionId {
    TransactionId { started: Time(number.into()), nonce: 7 }
}

/// Returns the command that prepares to delete the event at the offset `number`.
pub fn prepare(number: u32, has_rows: bool) -> MetaCommand {
    let mut events = DeletedEvents::default();
    let offset = Offset(number.into());
    events.add(PartitionNumber(0), Vec::from_iter(std::iter::once(offset..offset.advance(1))));
    let events = [(StreamId(1), events)].into();
    let deletion = Deletion { participants: vec![GroupId(1)], has_rows, events };
    MetaCommand::Deletion { id: id(number), step: DeletionStep::Prepare(Arc::new(deletion)) }
}

/// Returns the command that commits a deletion whose rows end at `end`.
fn commit(number: u32, end: u64) -> MetaCommand {
    let ends = [(GroupId(1), Offset(end))].into();
    MetaCommand::Deletion { id: id(number), step: DeletionStep::Commit(ends) }
}

fn deleted(meta: &Meta) -> u64 {
    meta.streams()["s"].definition.schema.deleted().events()
}

#[test]
fn only_a_commit_applies_a_pending_deletion() {
    assert!(with_stream(TRANSACTIONS - 1).admit(&prepare(1, true)).is_err());
    let mut meta = with_stream(TRANSACTIONS);
    for number in [1, 3, 5] {
        run(&mut meta, &prepare(number, true));
    }
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&meta));
    assert_eq!(deleted(&meta), 0);

    run(&mut meta, &MetaCommand::Deletion { id: id(1), step: DeletionStep::Abort });
    for number in [1, 3, 3] {
        run(&mut meta, &commit(number, 9));
    }
    assert_eq!(deleted(&meta), 1);
    meta.end_deletions(&[id(5)].into());
    assert_eq!((deleted(&meta), meta.deletions().pending.len()), (2, 0));
}

#[test]
fn only_a_commit_with_rows_raises_the_floors() {
    let mut meta = with_stream(TRANSACTIONS);
    let floor = |meta: &Meta| meta.deletions().floor(GroupId(1)).0;
    for (number, has_rows) in [(1, true), (2, true), (3, false)] {
        run(&mut meta, &prepare(number, has_rows));
    }
    assert_eq!(floor(&meta), 0);
    for (number, end) in [(2, 8), (1, 5), (3, 20), (4, 30)] {
        run(&mut meta, &commit(number, end));
        assert_eq!(floor(&meta), 8);
    }
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&meta));

    meta.end_deletions(&BTreeSet::new());
    assert_eq!(floor(&meta), 0, "a restored log may end earlier");
}

#[test]
fn partitions_keep_the_outcomes_that_the_catalog_may_need() {
    let mut meta = with_stream(TRANSACTIONS);
    assert_eq!(meta.deletions().limit_horizon(Time(9), 0), Time(9));
    assert_eq!(meta.deletions().limit_horizon(Time(9), 1), Time::default());
    run(&mut meta, &prepare(4, false));
    assert_eq!(meta.deletions().limit_horizon(Time(9), 1), Time(4));
}

#[test]
fn a_backup_is_repeated_only_for_deletions_with_rows() {
    let mut meta = with_stream(TRANSACTIONS);
    let before = meta.deletions().clone();
    run(&mut meta, &prepare(1, false));
    assert!(!before.may_divide(meta.deletions()));
    run(&mut meta, &prepare(2, true));
    let during = meta.deletions().clone();
    meta.end_deletions(&[id(2)].into());
    assert!(before.may_divide(meta.deletions()));
    assert!(during.may_divide(meta.deletions()));
    assert!(!meta.deletions().may_divide(meta.deletions()));
}

#[test]
fn the_command_and_the_state_have_fixed_bytes() {
    // A pair of digits is one byte. The suffixes `w` and `l` widen it to four and to eight bytes.
    let bytes = |text: &str| text.replace('l', "00000000w").replace('w', "000000").replace(' ', "");
    let pending = "01w 01l 01 01w 01l 01w 00w 01w 02 01";
    assert_eq!(hex(&prepare(2, true).encode()), bytes(&format!("01 28 02l 07l 01 {pending}")));
    assert_eq!(hex(&commit(2, 9).encode()), bytes("01 28 02l 07l 02 01w 01l 09l"));

    let mut meta = with_stream(TRANSACTIONS);
    run(&mut meta, &prepare(4, true));
    run(&mut meta, &commit(4, 9));
    run(&mut meta, &prepare(2, true));
    let state = bytes(&format!("02l 01w 02l 07l {pending} 02l 01w 01l 09l"));
    assert!(hex(&meta.checkpoint()).contains(&state));
}
