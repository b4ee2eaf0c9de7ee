//! The expire command, after which a partition keeps the producers that it does not list.

use alluvium_core::ids::{Epoch, Index, NodeId, ProducerId};
use alluvium_core::partition::{Command, PRODUCER_IDLE_MAX, Partition};
use alluvium_core::replica::Machine as _;
use alluvium_core::time::Time;

use super::hex;

const NAMED: ProducerId = ProducerId(1);
const ANONYMOUS: ProducerId = ProducerId(2);

/// Applies a command, restarts, and returns the producers that are still known.
fn run(partition: &mut Partition, command: &Command) -> Vec<ProducerId> {
    partition.apply(Index(1), &command.encode()).unwrap();
    *partition = Partition::restore(&partition.checkpoint()).unwrap();
    partition.producers().map(|(id, _)| id.to_owned()).collect()
}

fn fence(producer: ProducerId) -> Command {
    Command::Fence { producer, epoch: Epoch(1), now: Time(0) }
}

#[test]
fn only_listed_idle_producers_and_those_of_nodes_expire() {
    let (mut partition, of_node) = (Partition::default(), ProducerId::of_node(NodeId(1), 0));
    for producer in [NAMED, ANONYMOUS, of_node] {
        run(&mut partition, &fence(producer));
    }
    let week = Command::Clock { now: Time(0).after(PRODUCER_IDLE_MAX) };
    assert_eq!(run(&mut partition.clone(), &week), [], "all expire before the first command");

    let expire = Command::Expire { producers: vec![ANONYMOUS] };
    assert_eq!(run(&mut partition, &expire), [NAMED, ANONYMOUS, of_node], "none is idle yet");
    assert_eq!(run(&mut partition, &week), [NAMED, ANONYMOUS]);
    assert_eq!(run(&mut partition, &expire), [NAMED]);
    // An access does not forget the producer either, so its older epoch stays fenced.
    run(&mut partition, &Command::Fence { producer: NAMED, epoch: Epoch(0), now: Time(0) });
    assert_eq!(partition.producer(NAMED).unwrap().epoch, Epoch(1));
}

#[test]
fn the_command_and_checkpoint_version_2_have_fixed_bytes() {
    let expire = Command::Expire { producers: vec![ANONYMOUS] };
    assert_eq!(hex(&expire.encode()), "0105010000000200000000000000");
    let mut partition = Partition::default();
    run(&mut partition, &fence(NAMED));
    let state = format!("{}01000000010000000000000001000000{}", "00".repeat(24), "00".repeat(20));
    assert_eq!(hex(&partition.checkpoint()), format!("01{state}"));
    run(&mut partition, &expire);
    assert_eq!(hex(&partition.checkpoint()), format!("02{state}"));
}
