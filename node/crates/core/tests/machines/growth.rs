//! The growth of a stream, in the catalog and in its partitions.

use std::assert_matches;

use alluvium_core::growth::Routing;
use alluvium_core::ids::{Epoch, GroupId, Index, Offset, PartitionNumber, ProducerId, Sequence};
use alluvium_core::meta::{AlterStream, GrowthPhase, GrowthReport, Meta, MetaCommand, MetaOutcome};
use alluvium_core::partition::{
    Append, Command, Outcome, Part, PartOutcome, Partition, ProducerSequence,
};
use alluvium_core::replica::Machine;
use alluvium_core::schema::{InputPolicy, SchemaChange};
use alluvium_core::stream::StreamDefinition;
use alluvium_core::time::Time;
use alluvium_core::transaction::{Entry, Status, Step, TransactionId, Write};

use super::access::create;
use super::hex;
use super::schemas::{at_version, run};

fn begin(meta: &Meta, partitions: u32) -> MetaCommand {
    let stream = &meta.streams()["s"];
    let old = &stream.definition;
    let mut schema = old.schema.altered(SchemaChange::SetInput(InputPolicy::default())).unwrap();
    schema.partitioning_mut().growing_from = Some(old.partitions);
    MetaCommand::AlterStream(AlterStream {
        id: stream.id,
        based_on: old.schema.version(),
        definition: StreamDefinition { schema, partitions, ..old.clone() },
        readers: [].into(),
        former_queries: [].into(),
    })
}

fn apply(partition: &mut Partition, command: &Command) -> Outcome {
    let outcome = partition.apply(Index(1), &command.encode()).unwrap();
    assert_eq!(Partition::restore(&partition.checkpoint()).unwrap(), *partition);
    outcome
}

fn append(partition: &mut Partition, routing: u32, sequence: u64) -> Option<PartOutcome> {
    let stamp = ProducerSequence {
        producer: ProducerId(1),
        epoch: Epoch(1),
        sequence: Sequence(sequence),
        position: 0,
    };
    let parts = vec![Part { producer: Some(stamp), event_count: 1 }];
    let append = Append { appended_at: Time(5), parts, payload: vec![0].into() };
    let Outcome::Appended(appended) = apply(partition, &append.routed(Routing(routing))) else {
        return None;
    };
    Some(appended.parts[0])
}

fn step(partition: &mut Partition, nonce: u64, step: Step) -> Status {
    let id = TransactionId { started: Time(1), nonce };
    let entry = Entry {
        now: Time(6),
        checked_at: partition.end(),
        horizon: Time(0),
        steps: vec![(id, step)],
    };
    apply(partition, &Command::Transact(entry));
    partition.transactions().status(id)
}

#[test]
fn each_growth_moves_a_turn_at_most_to_a_child() {
    let mut meta = at_version(11);
    let mut keyless = create("s");
    if let MetaCommand::CreateStream { definition, .. } = &mut keyless {
        definition.partition_by.clear();
    }
    run(&mut meta, &keyless);
    assert!(at_version(10).admit(&begin(&meta, 3)).is_err());
    for partitions in [3, 4, 11] {
        let before = meta.streams()["s"].clone();
        let command = begin(&meta, partitions);
        assert_eq!(run(&mut meta, &command), MetaOutcome::StreamAltered);
        assert_eq!(meta.streams()["s"].definition.routing(), before.definition.routing());

        let offsets = vec![Offset(7); before.groups.len()];
        let split = MetaCommand::Growth(GrowthReport {
            stream: before.id,
            phase: GrowthPhase::Split,
            offsets,
        });
        assert_eq!(run(&mut meta, &split), MetaOutcome::StreamAltered);
        assert_eq!(run(&mut meta, &split), MetaOutcome::NothingToDo);
        assert_eq!(Meta::restore(&meta.checkpoint()).unwrap().streams(), meta.streams());

        let after = &meta.streams()["s"].definition;
        for turn in 0..500 {
            let former = before.definition.partition_of_turn(turn);
            let present = after.partition_of_turn(turn);
            assert!(
                present == former || after.ancestors(present).next() == Some((former, Offset(7)))
            );
        }
        for partition in (0..partitions).map(PartitionNumber) {
            assert!((0..500).any(|turn| after.partition_of_turn(turn) == partition), "{partition}");
        }
    }
}

#[test]
fn a_split_waits_for_staged_rows_and_a_child_knows_the_batches_of_its_parent() {
    let write = Step::Prepare(Write {
        participants: vec![GroupId(1), GroupId(2)],
        routing: Routing(0),
        keys: Vec::new(),
        stamp: None,
        event_count: 1,
        payload: vec![0].into(),
    });
    let split = Command::Split { routing: Routing(2), now: Time(6) };
    let mut parent = Partition::default();
    append(&mut parent, 0, 0);
    step(&mut parent, 1, write.clone());

    apply(&mut parent, &split);
    assert_eq!(parent.as_parent(Routing(2)), None);
    assert_eq!(append(&mut parent, 0, 1), None);
    assert_eq!(step(&mut parent, 2, write), Status::Aborted);
    step(&mut parent, 1, Step::Commit(Time(7)));
    apply(&mut parent, &split);
    let state = parent.as_parent(Routing(2)).unwrap();
    assert_eq!(state.end, Offset(2));

    let mut child = Partition::default();
    let inherit = Command::Inherit(state);
    apply(&mut child, &inherit);
    assert!(parent.time() < child.time());
    assert_matches!(append(&mut child, 2, 0), Some(PartOutcome::Duplicate { .. }));
    assert_matches!(append(&mut child, 2, 1), Some(PartOutcome::Appended { .. }));
    apply(&mut child, &inherit);
    assert_matches!(append(&mut child, 2, 1), Some(PartOutcome::Duplicate { .. }));
}

#[test]
fn the_encodings_are_pinned() {
    let digits = |bytes: &[u8]| hex(bytes).replace(' ', "");
    let split = Command::Split { routing: Routing(2), now: Time(6) };
    assert_eq!(digits(&split.encode()), "0115020000000600000000000000");
    let mut parent = Partition::default();
    apply(&mut parent, &split);
    let checkpoint = digits(&parent.checkpoint());
    assert!(checkpoint.starts_with("05") && checkpoint.ends_with("02000000010000000000000000"));
    let inherit = Command::Inherit(parent.as_parent(Routing(2)).unwrap());
    assert_eq!(digits(&inherit.encode()), "011602000000000000000000000006000000000000000000000000");

    let mut meta = at_version(11);
    run(&mut meta, &create("s"));
    assert!(digits(&begin(&meta, 3).encode()).contains("14010000010000000000000000000000"));
}
