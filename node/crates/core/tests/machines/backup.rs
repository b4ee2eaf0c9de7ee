//! What a backup and a recovery keep of transactions.

use std::collections::BTreeMap;

use alluvium_core::ids::{Epoch, GroupId, Index, Offset, ProducerId, Sequence};
use alluvium_core::partition::{Append, Command, Journal, Part, Partition, ProducerSequence};
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_core::transaction::{Entry, Piece, Salvage, Status, Step, TransactionId};

use super::transactions::{commit, id, log, prepare};

fn entry(now: i64, steps: &[(TransactionId, Step)]) -> Command {
    let steps = steps.into();
    Command::Transact(Entry { now: Time(now), checked_at: Offset(0), horizon: Time(0), steps })
}

fn batch(now: i64, sequence: u64) -> Command {
    let sequence = Sequence(sequence);
    let stamp =
        ProducerSequence { producer: ProducerId(1), epoch: Epoch(2), sequence, position: 0 };
    let parts = vec![Part { producer: Some(stamp), event_count: 1 }];
    Command::Append(Append { appended_at: Time(now), parts, payload: vec![0].into() })
}

fn rewound(commands: &[Command], cut: i64) -> Option<Partition> {
    let mut partition = Partition::default();
    let mut journal = Journal::begin(&partition);
    for command in commands {
        let outcome = partition.apply(Index(1), &command.encode()).unwrap();
        journal.record(command, &outcome);
    }
    journal.rewind(&partition, Time(cut))
}

#[test]
fn a_cut_divides_the_releases_of_one_entry_and_rewinds_the_producers() {
    let mut commands = vec![
        Command::Fence { producer: ProducerId(1), epoch: Epoch(1), now: Time(5) },
        Command::Fence { producer: ProducerId(2), epoch: Epoch(1), now: Time(5) },
        entry(10, &[prepare(1, 2, &[]), prepare(2, 2, &[])]),
        batch(11, 0),
        batch(11, 0),
    ];
    let before = rewound(&commands, 0).unwrap();
    commands.push(entry(12, &[commit(2, 30), commit(1, 20)]));
    commands.extend((1..=20).map(|sequence| batch(40, sequence)));
    commands.push(entry(50, &[prepare(3, 2, &[])]));

    for (cut, end, last_shared) in [(19, 1, None), (20, 2, Some(20)), (30, 23, Some(30))] {
        let state = rewound(&commands, cut).unwrap();
        assert_eq!(state.end(), Offset(end));
        assert_eq!(state.producers().eq(before.producers()), cut < 30);
        assert_eq!(state.transactions().last_shared(), last_shared.map(Time));
        assert!(state.transactions().is_empty());
        assert_eq!(state.transactions().status(id(1)), Status::Expired);
    }
}

#[test]
fn a_cut_fails_if_its_events_were_discarded() {
    let released = entry(10, &[prepare(1, 2, &[]), commit(1, 20)]);
    let commands = [batch(5, 0), released, Command::Retain { start: Offset(1) }];
    assert_eq!(rewound(&commands, 19), None);
    assert_eq!(rewound(&commands, 20).unwrap().start(), Offset(1));
}

#[test]
fn a_recovery_ends_every_transaction_and_names_the_torn_ones() {
    // Transaction 1 has committed and 4 has prepared in the first partition only. 2 has prepared in
    // both, and so has 3, whose third partition is lost.
    let in_both = [prepare(2, 2, &[]), prepare(3, 3, &[])];
    let mut first = Partition::default();
    log(&mut first, 10, &[prepare(1, 2, &[]), commit(1, 11), prepare(4, 2, &[])]);
    log(&mut first, 20, &in_both);
    let mut second = Partition::default();
    log(&mut second, 30, &in_both);
    log(&mut second, 30, &[(id(2), Step::Freeze(1)), (id(5), Step::Stage(0, Piece::default()))]);

    let partitions = [(GroupId(1), first), (GroupId(2), second)];
    let states = partitions.iter().map(|(group, state)| (*group, state.transactions().clone()));
    let salvage = Salvage::plan(&BTreeMap::from_iter(states));
    assert_eq!(salvage.torn, [(GroupId(2), Time(11))]);
    for (group, mut partition) in partitions {
        assert_eq!(log(&mut partition, 0, &salvage.decisions[&group]), [(2, 31)]);
        log(&mut partition, 0, &salvage.settlements[&group]);
        assert_eq!(partition.transactions().unfinished().count(), 0);
        assert_eq!(partition.transactions().unprepared().count(), 0);
    }
}
