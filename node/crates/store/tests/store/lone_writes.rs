//! The writes that a caller makes instead of the log writer's thread.

use std::sync::mpsc;
use std::thread::{self, ThreadId};

use alluvium_core::ids::{GroupId, Term};
use alluvium_core::replica::{Input, Members, Replica, ReplicaConfig};
use alluvium_store::{Store, WriteTask};

use crate::fixture::{CountingMachine, NODE, options};

/// Queues the first write of a new group. Its callback reports the group and its own thread.
fn enqueue(store: &Store, number: u64, written: &mpsc::Sender<(u64, ThreadId)>) {
    let group = GroupId(number);
    store.create_group(group, &Members::of_voters([NODE])).unwrap();
    let restored = store.load(group).unwrap().restored;
    let config = ReplicaConfig::new(group, NODE, 1);
    let effects =
        Replica::new(config, CountingMachine::default(), restored).unwrap().step(Input::Campaign);
    let written = written.clone();
    let done = Box::new(move |_, _| written.send((number, thread::current().id())).unwrap());
    let task = WriteTask { writes: effects.writes.unwrap(), held: effects.held, done };
    store.log_writer().enqueue(task).unwrap();
}

#[test]
fn a_caller_writes_only_in_a_series_of_lone_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let (sender, written) = mpsc::channel();
    let mut count = 0;
    let mut is_written_here = |tasks: u64| {
        let numbers = count..count + tasks;
        count = numbers.end;
        numbers.clone().for_each(|number| enqueue(&store, number, &sender));
        store.log_writer().write_or_wake();
        let (order, threads): (Vec<_>, Vec<_>) = written.iter().take(tasks as usize).unzip();
        assert_eq!(order, Vec::from_iter(numbers));
        threads.contains(&thread::current().id())
    };
    assert!(!is_written_here(1), "nothing is known of the disk yet");

    // The thread can still be awake, and then takes a task before the caller does.
    assert!((0..200).any(|_| is_written_here(1)));
    let plug = store.log_writer().plug();
    assert!(!is_written_here(1), "another write is announced");
    drop(plug);

    // Callbacks keep their order, whichever thread takes a task.
    for turn in 0..60 {
        is_written_here(if turn % 6 == 0 { 3 } else { 1 });
    }

    store.close().unwrap();
    drop(store);
    let store = Store::open(dir.path(), options()).unwrap();
    for number in 0..count {
        assert_eq!(store.load(GroupId(number)).unwrap().restored.hard_state.term, Term(1));
    }
}
