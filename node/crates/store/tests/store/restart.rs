//! Tests the state that survives a restart, and the directory lock.

use std::assert_matches;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use alluvium_core::ids::{GroupId, Index, NodeId, Term};
use alluvium_core::replica::{
    Checkpoint, Effects, EntryKind, HardState, Input, LogEntry, LogPosition, Machine, Members,
    Replica, ReplicaConfig, Writes,
};
use alluvium_store::{Identity, Store, StoreError, SubmitError, WriteTask};
use bytes::Bytes;

use super::fixture::{CountingMachine, Fixture, GROUP, NODE, options, write};

#[test]
fn everything_acknowledged_is_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    for count in [1, 5_000, 17, 300, 1] {
        fixture.append(count);
    }
    fixture.check();
    let status = fixture.replica.status();
    drop(fixture);
    let fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.check();
    assert_eq!(fixture.replica.machine().end.0, 5_319);
    assert!(status.term < fixture.replica.status().term, "it was elected again");
}

#[test]
fn a_restart_replays_only_unsealed_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.append(1_000);
    let through = fixture.seal().unwrap();
    fixture.append(10);
    fixture.check();
    drop(fixture);
    let store = Store::open(dir.path(), options()).unwrap();
    let stored = store.load(GROUP).unwrap();
    assert_eq!(stored.restored.truncated.index, through);
    assert_eq!(stored.restored.members, Members::of_voters([NODE]));
    assert_eq!(stored.restored.entries.len(), 1);
    assert_eq!(CountingMachine::restore(&stored.checkpoint.unwrap()).unwrap().end.0, 1_000);
    drop((stored.segments, store));
    Fixture::open(dir.path(), options()).unwrap().check();
}

#[test]
fn one_directory_has_one_owner() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let error = Store::open(dir.path(), options()).unwrap_err();
    assert_matches!(error, StoreError::InUse { pid: Some(_), .. }, "{error}");
    drop(store);
    Store::open(dir.path(), options()).unwrap();
}

#[test]
fn the_identity_stays() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    assert_eq!(store.identity().unwrap(), None);
    let (node_id, name, cluster_name) = (NodeId(1), "one".into(), Some("prod".into()));
    let identity = Identity { cluster_id: 5, node_id, name, cluster_name };
    store.set_identity(&identity).unwrap();
    drop(store);
    let store = Store::open(dir.path(), options()).unwrap();
    assert_eq!(store.identity().unwrap(), Some(identity));
}

#[test]
fn a_group_without_events_keeps_its_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    let checkpoint = fixture.replica.checkpoint();
    let (sender, truncated) = mpsc::channel();
    let done = Box::new(move |result| sender.send(result).unwrap());
    fixture.store.segment_writer().checkpoint_only(GROUP, checkpoint.clone(), done).unwrap();
    assert_eq!(truncated.recv().unwrap().unwrap(), checkpoint.position.index);
    fixture.step(Input::Truncate { through: checkpoint.position.index });
    drop(fixture);
    let store = Store::open(dir.path(), options()).unwrap();
    let stored = store.load(GROUP).unwrap();
    assert_eq!(stored.restored.truncated, checkpoint.position);
    assert_eq!(stored.checkpoint, Some(checkpoint.state));
}

#[test]
fn a_removed_group_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.append(100);
    fixture.seal().unwrap();
    fixture.append(3);
    let pinned = fixture.log.view();
    fixture.store.remove_group(GROUP).unwrap();
    assert_eq!(fixture.store.groups().unwrap(), []);
    assert_matches!(fixture.store.load(GROUP), Err(StoreError::UnknownGroup { .. }));
    assert_matches!(fixture.seal(), Err(StoreError::Removed { .. }));
    assert!(pinned.segments[0].path.exists(), "a reader still has it");
    let path = pinned.segments[0].path.clone();
    drop(pinned);
    assert!(!path.exists());
    drop(fixture);
    let store = Store::open(dir.path(), options()).unwrap();
    assert_eq!(store.groups().unwrap(), []);
}

#[test]
fn a_replica_that_comes_back_remembers_its_vote() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(dir.path(), options()).unwrap();
    store.create_group(GroupId(0), &Members::of_voters([NODE])).unwrap();
    let members = Members::of_voters([NODE, NodeId(2), NodeId(3)]);
    let state = HardState { term: Term(9), vote: Some(NodeId(3)), commit: Index(4) };
    write(&store, writes(Some(state), entries(1..=6, 9)));
    let left = HardState { commit: Index(0), ..state };
    assert_eq!(store.load(GroupId(0)).unwrap().restored.forgotten, LogPosition::default());
    for is_reopened in [false, true, false] {
        store.remove_group(GroupId(0)).unwrap();
        assert_eq!(store.groups().unwrap(), []);
        assert_matches!(store.load(GroupId(0)), Err(StoreError::UnknownGroup { .. }));
        if is_reopened {
            drop(store);
            store = Store::open(dir.path(), options()).unwrap();
            assert_eq!(store.groups().unwrap(), []);
        }
        store.create_group(GroupId(0), &members).unwrap();
        let stored = store.load(GroupId(0)).unwrap();
        assert_eq!(stored.restored.hard_state, left);
        assert_eq!(stored.restored.truncated, LogPosition::default());
        assert_eq!(stored.restored.entries, []);
        assert_eq!(stored.checkpoint, None);
        // The replica has lost the entries that it acknowledged, but knows the last position.
        let end = LogPosition { index: Index(6), term: Term(9) };
        assert_eq!(stored.restored.forgotten, end);
    }
    // A new replica starts from that state.
    let restored = store.load(GroupId(0)).unwrap().restored;
    let config = ReplicaConfig::new(GroupId(0), NODE, 1);
    let replica = Replica::new(config, CountingMachine::default(), restored).unwrap();
    assert_eq!(replica.status().term, Term(9));
    // The most up-to-date position wins, by Raft's election rule.
    let ends = [(5, 9, (6, 9)), (3, 10, (3, 10)), (9, 9, (3, 10)), (4, 10, (4, 10))];
    for (last, term, (index, of_term)) in ends {
        write_as_leader(&store, entries(1..=last, term));
        store.remove_group(GroupId(0)).unwrap();
        store.create_group(GroupId(0), &members).unwrap();
        let forgotten = store.load(GroupId(0)).unwrap().restored.forgotten;
        assert_eq!(forgotten, LogPosition { index: Index(index), term: Term(of_term) });
    }
}

/// Writes entries to a group with several voters and waits until they are durable.
fn write_as_leader(store: &Store, entries: Vec<LogEntry>) {
    let (sender, durable) = mpsc::channel();
    submit_as_leader(store, entries, move || sender.send(()).unwrap());
    durable.recv().unwrap();
}

/// Submits entries of a group with several voters to the log writer, with `done` as the callback.
fn submit_as_leader(store: &Store, entries: Vec<LogEntry>, done: impl FnOnce() + Send + 'static) {
    // Only a replica can create a `Held`, and it needs a single-voter group to become leader.
    store.create_group(GroupId(99), &Members::of_voters([NODE])).unwrap();
    let restored = store.load(GroupId(99)).unwrap().restored;
    let config = ReplicaConfig::new(GroupId(0), NODE, 1);
    let mut replica = Replica::new(config, CountingMachine::default(), restored).unwrap();
    let Effects { writes, held, .. } = replica.step(Input::Campaign);
    let writes = Writes { hard_state: None, entries, ..writes.unwrap() };
    let done = Box::new(move |_, _| done());
    store.log_writer().submit(WriteTask { writes, held, done }).unwrap();
}

#[test]
fn removing_a_group_waits_for_its_queued_writes() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let members = Members::of_voters([NODE, NodeId(2), NodeId(3)]);
    store.create_group(GroupId(0), &members).unwrap();
    let (blocks, is_blocked) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    submit_as_leader(&store, entries(1..=4, 2), move || {
        blocks.send(()).unwrap();
        released.recv().unwrap();
    });
    is_blocked.recv().unwrap();
    // The replica stops while this write is still queued.
    submit_as_leader(&store, entries(5..=6, 2), || {});
    let (sender, removed) = mpsc::channel();
    let remover = store.clone();
    let removing = std::thread::spawn(move || {
        remover.remove_group(GroupId(0)).unwrap();
        sender.send(()).unwrap();
    });
    let early = removed.recv_timeout(Duration::from_millis(200));
    assert!(early.is_err(), "something of the group is written after it was removed");
    release.send(()).unwrap();
    removing.join().unwrap();
    store.create_group(GroupId(0), &members).unwrap();
    let restored = store.load(GroupId(0)).unwrap().restored;
    assert_eq!(restored.entries, []);
    assert_eq!(restored.forgotten, LogPosition { index: Index(6), term: Term(2) });
}

fn entries(indices: std::ops::RangeInclusive<u64>, term: u64) -> Vec<LogEntry> {
    let entry = |index| LogEntry {
        index: Index(index),
        term: Term(term),
        kind: EntryKind::Normal,
        context: Bytes::from_static(b"why"),
        data: Bytes::from(vec![u8::try_from(index).unwrap(); 10 * usize::try_from(index).unwrap()]),
    };
    indices.map(entry).collect()
}

fn writes(hard_state: Option<HardState>, entries: Vec<LogEntry>) -> Writes {
    Writes { group: GroupId(0), step: 0, install: None, hard_state, entries, must_sync: true }
}

#[test]
fn an_append_deletes_the_conflicting_suffix() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    store.create_group(GroupId(0), &Members::of_voters([NODE])).unwrap();
    let state = HardState { term: Term(9), vote: Some(NodeId(3)), commit: Index(2) };
    write(&store, writes(Some(state), entries(1..=9, 1)));
    write(&store, writes(None, entries(4..=5, 2)));
    drop(store);
    // The first write after a restart must look up the end of the stored log.
    let store = Store::open(dir.path(), options()).unwrap();
    let stored = store.load(GroupId(0)).unwrap();
    let expected = [entries(1..=3, 1), entries(4..=5, 2)].concat();
    assert_eq!(stored.restored.entries, expected);
    write(&store, writes(None, entries(3..=3, 4)));
    drop(store);
    let store = Store::open(dir.path(), options()).unwrap();
    let stored = store.load(GroupId(0)).unwrap();
    assert_eq!(stored.restored.entries, [entries(1..=2, 1), entries(3..=3, 4)].concat());
    assert_eq!(stored.restored.hard_state, state);
}

#[test]
fn an_installed_checkpoint_replaces_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    store.create_group(GroupId(0), &Members::of_voters([NODE])).unwrap();
    let state = HardState { term: Term(9), vote: None, commit: Index(3) };
    write(&store, writes(Some(state), entries(1..=9, 1)));
    let checkpoint = Checkpoint {
        position: LogPosition { index: Index(20), term: Term(8) },
        members: Members::of_voters([NODE, NodeId(2), NodeId(3)]),
        state: Bytes::copy_from_slice(&7_u64.to_le_bytes()),
    };
    let install = Some(checkpoint.clone());
    write(&store, Writes { install, ..writes(None, entries(21..=22, 8)) });
    drop(store);
    let store = Store::open(dir.path(), options()).unwrap();
    let stored = store.load(GroupId(0)).unwrap();
    assert_eq!(stored.restored.truncated, checkpoint.position);
    assert_eq!(stored.restored.members, checkpoint.members);
    assert_eq!(stored.restored.hard_state, HardState { commit: Index(20), ..state });
    assert_eq!(stored.restored.entries, entries(21..=22, 8));
    assert_eq!(stored.checkpoint, Some(checkpoint.state));
}

#[test]
fn a_log_with_a_hole_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let members = Members::of_voters([NODE]);
    store.create_groups(&[0, 1].map(|group| (GroupId(group), members.clone()))).unwrap();
    write(&store, writes(None, [entries(1..=2, 1), entries(4..=4, 1)].concat()));
    let error = store.load(GroupId(0)).unwrap_err();
    assert!(error.is_corruption());
    assert_eq!(error.to_string(), "the log of g0 is damaged: entry i3 is missing, i4 follows");
    store.load(GroupId(1)).expect("the other group is intact");
}

#[test]
fn a_log_that_ends_before_its_commit_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    store.create_group(GroupId(0), &Members::of_voters([NODE])).unwrap();
    let state = HardState { term: Term(1), vote: None, commit: Index(3) };
    write(&store, writes(Some(state), entries(1..=2, 1)));
    let error = store.load(GroupId(0)).unwrap_err();
    assert_eq!(error.to_string(), "the log of g0 is damaged: it ends at i2, but i3 is committed");
}

#[test]
fn done_runs_in_the_order_of_submission() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let order = Arc::new(Mutex::new(Vec::new()));
    let writer = store.log_writer();
    for number in 0..64 {
        let group = GroupId(number);
        store.create_group(group, &Members::of_voters([NODE])).unwrap();
        let restored = store.load(group).unwrap().restored;
        let config = ReplicaConfig::new(group, NODE, 1);
        let mut replica = Replica::new(config, CountingMachine::default(), restored).unwrap();
        let effects = replica.step(Input::Campaign);
        let order = Arc::clone(&order);
        let done = Box::new(move |_, _| order.lock().unwrap().push(number));
        let task = WriteTask { writes: effects.writes.unwrap(), held: effects.held, done };
        writer.submit(task).unwrap();
    }
    store.close().unwrap();
    assert!(order.lock().unwrap().iter().copied().eq(0..64), "closing drains the queue");
    let metrics = store.metrics();
    assert_eq!(metrics.queued_tasks.get(), 0);
    assert_eq!(metrics.queued_bytes.get(), 0);
    assert_eq!(metrics.batch_tasks.sum(), 64);
    // A closed store rejects further writes.
    let restored = store.load(GroupId(1)).unwrap().restored;
    let config = ReplicaConfig::new(GroupId(1), NODE, 1);
    let mut replica = Replica::new(config, CountingMachine::default(), restored).unwrap();
    let effects = replica.step(Input::Campaign);
    let task = WriteTask {
        writes: effects.writes.unwrap(),
        held: effects.held,
        done: Box::new(|_, _| panic!("nothing was written")),
    };
    assert_matches!(writer.submit(task), Err(SubmitError::Stopped));
}
