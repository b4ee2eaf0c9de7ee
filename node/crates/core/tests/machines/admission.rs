//! Whatever [`Meta::admit`] accepts can be applied, checkpointed and restored.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use alluvium_core::ids::{Index, NodeId, StreamId};
use alluvium_core::meta::access::{AccessCommand, CONDITION_BYTES_MAX, Granted};
use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::sessions::SessionChange;
use alluvium_core::meta::version::VIEW_BINDINGS;
use alluvium_core::meta::{
    FEDERATION, GrowthPhase, GrowthReport, Meta, MetaCommand, MetaOutcome, NotAdmitted,
    ObjectCommand, SequenceChange,
};
use alluvium_core::replica::Machine as _;
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::{PARTITIONS_MAX, StreamDefinition};
use alluvium_core::time::Time;
use alluvium_core::view::{Dialect, QUERY_BYTES_MAX, ViewDefinition, ViewOptions};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Strategy as _, any, prop_oneof};
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;

use super::access::{access_commands, create};
use super::alter::{changes_of_one_view, with_stream};
use super::catalog::{check_names_of, meta_commands};
use super::foreign::foreign_commands;
use super::members::check_cluster_of;

/// The kind of a move report that is still decoded but no longer written.
const KIND_LEGACY: u8 = 15;

/// Selects the field of a command to change, and the value at or beyond a limit that it gets.
#[derive(Clone, Copy, Debug)]
struct Edge {
    field: u8,
    value: u8,
}

impl Edge {
    fn pick<T: Clone>(self, values: &[T]) -> T {
        values[usize::from(self.value) % values.len()].clone()
    }

    fn name(self) -> String {
        let odd =
            ["", " ", "A", "é", "a\0", "a.b", "public.a", "dropped:1", "admin", "audit", "_offset"]
                .map(String::from);
        self.pick(&[&odd[..], &[63, 64, 300, 70_000].map(|length| "a".repeat(length))].concat())
    }

    fn duration(self) -> Duration {
        let micros = [0, i64::MAX.unsigned_abs(), u64::MAX].map(Duration::from_micros);
        self.pick(&[micros[0], micros[1], micros[2], Duration::from_nanos(1), Duration::MAX])
    }

    fn time(self) -> Time {
        Time(self.pick(&[i64::MIN, -1, i64::MAX]))
    }
}

fn nested(depth: usize) -> StreamSchema {
    let column_type = (0..depth).fold(ColumnType::Integer, |item, _| ColumnType::List(item.into()));
    StreamSchema::new(vec![Column::new("x", column_type, true)]).unwrap()
}

fn reads(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("t{number:03}")).collect()
}

fn strain_stream(stream: &mut StreamDefinition, edge: Edge) {
    match edge.field % 8 {
        0 => stream.name = edge.name(),
        1 => {
            stream.schema = nested(edge.pick(&[31, 32, 33, 200]));
            stream.partition_by.clear();
        }
        2 => stream.partitions = edge.pick(&[0, PARTITIONS_MAX + 1, u32::MAX]),
        3 => stream.replicas = edge.pick(&[0, 255, u32::MAX]),
        4 => stream.retention = Some(edge.duration()),
        5 => stream.partition_by = vec![edge.pick(&[0, 6, 1 << 20]); 2],
        6 => stream.event_time = Some(edge.pick(&[6, 1 << 20])),
        _ => stream.locality = vec![("zone".into(), edge.name()); edge.pick(&[1, 2, 100])],
    }
}

fn strain_view(view: &mut ViewDefinition, edge: Edge) {
    match edge.field % 8 {
        0 => view.name = edge.name(),
        1 => view.reads = reads(edge.pick(&[0, 64, 65])),
        2 => view.reads.push(edge.name()),
        3 => view.query = "x".repeat(edge.pick(&[0, QUERY_BYTES_MAX, QUERY_BYTES_MAX + 1])),
        4 => view.options.retention = Some(edge.duration()),
        5 => view.options.lateness = edge.duration(),
        6 => view.options.emit_final_after = Some(edge.duration()),
        _ => view.materialized = false,
    }
}

fn strain_access(command: &mut AccessCommand, edge: Edge) {
    match command {
        AccessCommand::CreateRole { name, verifiers, .. }
        | AccessCommand::AlterRole { name, verifiers, .. } => match (verifiers, edge.field % 4) {
            (Some(it), 0) => it.iterations = edge.pick(&[0, u32::MAX]),
            (Some(it), 1) => it.salt = vec![0; edge.pick(&[0, 64, 65])],
            (Some(it), 2) => it.argon2 = edge.name(),
            _ => *name = edge.name(),
        },
        AccessCommand::Grant { granted, to: roles }
        | AccessCommand::Revoke { granted, from: roles } => match edge.field % 4 {
            0 => roles.clear(),
            1 => *roles = [edge.name()].into(),
            2 => *granted = Granted::Roles([edge.name()].into()),
            _ => *granted = Granted::Privileges(BTreeSet::new(), BTreeSet::new()),
        },
        AccessCommand::CreatePolicy { name, table, policy } => match edge.field % 4 {
            0 => *name = edge.name(),
            1 => *table = edge.name(),
            2 => policy.roles.clear(),
            _ => policy.condition = "x".repeat(edge.pick(&[0, CONDITION_BYTES_MAX + 1])),
        },
        AccessCommand::DropRole { name, .. }
        | AccessCommand::DropPolicy { name, .. }
        | AccessCommand::SetOwner { table: name, .. } => *name = edge.name(),
    }
}

/// Moves one field to an edge. The match is exhaustive, so that a new command must be added.
fn strain(command: &mut MetaCommand, edge: Edge) {
    match command {
        MetaCommand::CreateStream { definition, .. } => strain_stream(definition, edge),
        MetaCommand::CreateView { definition, .. } => strain_view(definition, edge),
        MetaCommand::Access(command) => strain_access(command, edge),
        MetaCommand::DropStream { name, .. }
        | MetaCommand::DropStreamKeeping { name, .. }
        | MetaCommand::UndropStream { name, .. }
        | MetaCommand::DropProducer { name, .. }
        | MetaCommand::OpenProducer { name }
        | MetaCommand::SwitchView { name, .. }
        | MetaCommand::DropView { name, .. }
        | MetaCommand::RebuildView { name, .. }
        | MetaCommand::UpgradeView { name, .. }
        | MetaCommand::SetChangeLog(SetChangeLog { name, .. })
        | MetaCommand::IndexView { name, .. }
        | MetaCommand::ResumeView { name }
        | MetaCommand::CreateSchema { name, .. }
        | MetaCommand::DropSchema { name, .. }
        | MetaCommand::CancelView { name } => *name = edge.name(),
        MetaCommand::RenameView(rename) => rename.new_name = edge.name(),
        MetaCommand::Tier { group, .. } => group.0 = edge.pick(&[0, u64::MAX]),
        MetaCommand::Deletion { id, .. } => id.started = edge.time(),
        MetaCommand::Foreign(command) => command.name = edge.name(),
        MetaCommand::Holds(_)
        | MetaCommand::Inherit(_)
        | MetaCommand::Object(_)
        | MetaCommand::Session(_)
        | MetaCommand::StorePlan(_) => {}
        MetaCommand::Growth(report) => report.stream.0 = edge.pick(&[0, u64::MAX]),
        MetaCommand::AlterStream(alter) => strain_stream(&mut alter.definition, edge),
        MetaCommand::PurgeStream { id } => id.0 = edge.pick(&[0, u64::MAX]),
        MetaCommand::Join { name, addresses, locality, versions, .. }
        | MetaCommand::Announce { name, addresses, locality, versions, .. } => match edge.field % 4
        {
            0 => *name = edge.name(),
            1 => addresses.peer = edge.name(),
            2 => *locality = vec![(edge.name(), edge.name()); edge.pick(&[1, 2, 100])],
            _ => *versions = edge.pick(&[(0, 0), (2, 1), (1, u32::MAX), (u32::MAX, u32::MAX)]),
        },
        MetaCommand::SetMemberState { at, .. } | MetaCommand::SetAlive { at, .. } => {
            *at = edge.time()
        }
        MetaCommand::Place { wanted: nodes, .. } | MetaCommand::Moved { voters: nodes, .. } => {
            *nodes = (1..=edge.pick(&[0, 7, 256, 257, 5_000])).map(NodeId).collect();
        }
        MetaCommand::PartCaughtUp { partition, .. } => partition.0 = u32::MAX,
        MetaCommand::RaiseVersion { version } => *version = edge.pick(&[0, u32::MAX]),
        MetaCommand::Guarded { change, .. } => strain(change, edge),
        MetaCommand::Owned { owner, create } => match edge.field % 3 {
            0 => *owner = edge.name(),
            1 => **create = MetaCommand::Owned { owner: owner.clone(), create: create.clone() },
            _ => strain(create, edge),
        },
    }
}

/// Returns the kinds of command that the decoder knows.
fn known_kinds() -> BTreeSet<u8> {
    let is_known = |kind: &u8| {
        !MetaCommand::decode(&[1, *kind]).unwrap_err().to_string().contains("unknown kind")
    };
    (0..=u8::MAX).filter(is_known).collect()
}

#[test]
fn every_admitted_command_applies_and_its_state_is_restored() {
    let edges = any::<(u8, u8)>().prop_map(|(field, value)| Edge { field, value });
    let commands =
        prop_oneof![6 => meta_commands(), 2 => access_commands(), 1 => foreign_commands()];
    let logs = vec((commands, option::weighted(0.3, edges)), 80);
    let mut runner = TestRunner::deterministic();
    let (mut kinds, mut refused) = (BTreeSet::from([KIND_LEGACY]), 0);
    for case in 0..300 {
        let mut meta = Meta::default();
        let raise = MetaCommand::RaiseVersion { version: 1 + case % FEDERATION };
        let log = [(raise, None)].into_iter().chain(logs.new_tree(&mut runner).unwrap().current());
        for (index, (mut command, edge)) in (1..).map(Index).zip(log) {
            if let Some(edge) = edge {
                strain(&mut command, edge);
            }
            let Ok(entry) = meta.admit(&command) else {
                refused += 1;
                continue;
            };
            kinds.insert(entry[1]);
            let outcome = meta.apply(index, &entry);
            let is_applied = !matches!(outcome, Err(_) | Ok(MetaOutcome::Invalid { .. }));
            assert!(is_applied, "case {case}: {command:?} gives {outcome:?}");
            assert_eq!(
                Meta::restore(&meta.checkpoint()).as_ref(),
                Ok(&meta),
                "case {case}: {command:?}"
            );
        }
        check_names_of(&meta);
        check_cluster_of(&meta);
    }
    // These kinds need a later version, and two of them a view that reads two tables.
    let mut meta = with_stream(VIEW_BINDINGS);
    let change = Box::new(MetaCommand::DropView { name: "absent".into(), if_exists: true });
    let guarded = MetaCommand::Guarded { seen: meta.revision(), change };
    let later = [guarded, super::deletions::prepare(1, true), super::holds::release(1)];
    let later = later.into_iter().chain([super::inheritance::first_erasure()]);
    let later = later.chain([super::stored_plans::store(0, 1, b"plan")]);
    let growth =
        GrowthReport { stream: StreamId(1), phase: GrowthPhase::Split, offsets: Vec::new() };
    let draw = ObjectCommand::Sequence(1, SequenceChange::Draw(1));
    let later = later.chain([MetaCommand::Growth(growth), MetaCommand::Object(draw)]);
    let later = later.chain([MetaCommand::Session(SessionChange::Renew(NodeId(1)))]);
    for command in changes_of_one_view(&mut meta).into_iter().chain(later) {
        let entry = meta.admit(&command).unwrap();
        kinds.insert(entry[1]);
        meta.apply(Index(1), &entry).unwrap();
        assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&meta));
    }
    assert_eq!(kinds, known_kinds(), "a kind of command is never generated");
    assert!(1_000 < refused, "only {refused} commands were refused");
}

fn deep_stream(depth: usize) -> MetaCommand {
    let mut command = create("deep");
    if let MetaCommand::CreateStream { definition, .. } = &mut command {
        definition.schema = nested(depth);
    }
    command
}

fn wide_view(count: usize) -> MetaCommand {
    let definition = ViewDefinition {
        name: "wide".into(),
        query: "SELECT 1".into(),
        materialized: false,
        reads: reads(count),
        folds: None,
        options: ViewOptions::default(),
        dialect: Dialect::Original,
    };
    MetaCommand::CreateView {
        definition,
        if_not_exists: false,
        or_replace: false,
        created_at: Time(0),
    }
}

/// Earlier releases could commit such an entry, and a cluster that holds one must start.
#[test]
fn a_command_beyond_a_limit_is_refused_and_its_entry_is_skipped() {
    let mut meta = Meta::default();
    for name in reads(65) {
        meta.apply(Index(1), &create(&name).encode()).unwrap();
    }
    for (within, beyond) in [(wide_view(64), wide_view(65)), (deep_stream(32), deep_stream(33))] {
        assert_matches!(meta.admit(&beyond), Err(NotAdmitted::Invalid { .. }));
        let before = meta.clone();
        let owned = MetaCommand::Owned { owner: "admin".into(), create: beyond.clone().into() };
        for command in [beyond, owned] {
            let outcome = meta.apply(Index(2), &command.encode());
            assert_matches!(outcome, Ok(MetaOutcome::Invalid { .. }));
            assert_eq!(meta, before);
        }
        meta.apply(Index(3), &meta.admit(&within).unwrap()).unwrap();
        assert_ne!(meta, before, "a command at the limit takes effect");
    }
}

#[test]
fn an_unknown_kind_of_command_stops_the_replica() {
    let next = known_kinds().last().unwrap() + 1;
    assert!(Meta::default().apply(Index(1), &Bytes::from(vec![1, next])).is_err());
}
