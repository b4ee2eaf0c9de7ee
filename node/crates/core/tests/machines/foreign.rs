//! Foreign objects, and the files in tiered storage.

use std::assert_matches;
use std::collections::BTreeMap;

use alluvium_core::foreign::replication::{Gate, SourceTable, TableState, TableStatus, notices};
use alluvium_core::foreign::{
    Definition, ForeignKind, ForeignTable, Link, Options, Remote, Server, StandIn, Status, Wrapper,
};
use alluvium_core::ids::{GroupId, Index, NodeId, Offset, PartitionNumber};
use alluvium_core::meta::access::{Object, Privilege};
use alluvium_core::meta::runners::first_choice;
use alluvium_core::meta::version::{SCHEMA_SOURCES, TIER_SUSPECTS};
use alluvium_core::meta::{
    Addresses, FEDERATION, ForeignChange, ForeignCommand, KAFKA, Member, MemberState, Meta,
    MetaCommand, MetaOutcome, NotAdmitted, TABLES, TierChange, TieredFile,
};
use alluvium_core::replica::Machine as _;
use alluvium_core::schema::{Column, ColumnType};
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use proptest::prelude::*;

use super::access::create;
use super::schemas::{at_version, grant, run};

const GROUP: GroupId = GroupId(1);

fn change(name: &str, change: ForeignChange) -> MetaCommand {
    MetaCommand::Foreign(ForeignCommand { name: name.into(), change })
}

/// Returns an object of each kind. They use objects named `a`, and the stream `b`.
fn definition(kind: ForeignKind) -> Definition {
    let options = Options::from([("o".into(), "a".into())]);
    let table = Remote::Table { server: "a".into(), schema: "s".into(), table: "t".into() };
    let link = |remote| Link {
        local: "b".into(),
        remote,
        files_table: None,
        options: options.clone(),
        created_at: Time(5),
    };
    match kind {
        ForeignKind::Secret => Definition::Secret(vec![1, 2]),
        ForeignKind::Function => Definition::Function(vec!["f".into()]),
        ForeignKind::Server => Definition::Server(Server {
            wrapper: Wrapper::S3,
            options: Options::new(),
            secrets: options,
        }),
        ForeignKind::Table => {
            let columns = vec![Column::new("n", ColumnType::BigInt, true)];
            Definition::Table(ForeignTable { remote: table, columns, options })
        }
        ForeignKind::Source => Definition::Source(link(table)),
        ForeignKind::Sink => {
            Definition::Sink(link(Remote::Files { server: None, url: "u".into() }))
        }
    }
}

fn status() -> Status {
    let last_error = Some((Time(7), "e".into()));
    Status {
        is_following: true,
        position: "p".into(),
        behind_since: None,
        is_failing: true,
        last_error,
    }
}

fn file(id: u64, first: u64, end: u64) -> TierChange {
    TierChange::Commit(TieredFile { id, first: Offset(first), end: Offset(end), deleted: 0 })
}

pub fn foreign_commands() -> impl Strategy<Value = MetaCommand> {
    let changes = proptest::sample::select(ForeignKind::ALL.to_vec()).prop_flat_map(|kind| {
        prop_oneof![
            5 => Just(ForeignChange::Create(definition(kind))),
            1 => Just(ForeignChange::Replace(definition(kind))),
            1 => Just(ForeignChange::Drop(kind)),
            1 => Just(ForeignChange::Pause(kind, Some(Time(1)))),
            1 => (1..6_u64).prop_map(move |id| ForeignChange::Report(kind, id, status())),
        ]
    });
    let tier = prop_oneof![
        (0..3_u64).prop_map(TierChange::Begin),
        (0..40_u64, 0..3_u64).prop_map(|(id, first)| file(id, first, first + 1)),
        (0..3_u64).prop_map(|start| TierChange::Expire(Offset(start))),
    ];
    prop_oneof![
        ("[ab]", changes).prop_map(|(name, it)| change(&name, it)),
        (0..3_u64, tier)
            .prop_map(|(group, change)| MetaCommand::Tier { group: GroupId(group), change }),
    ]
}

fn with_objects() -> Meta {
    let mut meta = at_version(FEDERATION);
    run(&mut meta, &create("b"));
    for kind in ForeignKind::ALL.into_iter().filter(|kind| *kind != ForeignKind::Function) {
        let outcome = run(&mut meta, &change("a", ForeignChange::Create(definition(kind))));
        assert_eq!(outcome, MetaOutcome::ForeignChanged { key: kind.key("a") });
    }
    meta
}

fn tier(meta: &mut Meta, index: u64, change: TierChange) -> bool {
    let entry = meta.admit(&MetaCommand::Tier { group: GROUP, change }).unwrap();
    meta.apply(Index(index), &entry).unwrap() != MetaOutcome::NothingToDo
}

#[test]
fn nothing_that_is_used_can_go_and_names_are_shared_with_streams() {
    let mut meta = with_objects();
    let before = meta.clone();
    for (command, expected) in [
        (
            change("a", ForeignChange::Drop(ForeignKind::Secret)),
            "secret \"a\" is used by server \"a\"",
        ),
        (change("a", ForeignChange::Drop(ForeignKind::Server)), "server \"a\" is used by table"),
        (
            MetaCommand::DropStream { name: "b".into(), if_exists: true },
            "\"b\" is used by sink \"a\"",
        ),
        (create("a"), "table \"a\" exists already"),
        (change("b", ForeignChange::Create(definition(ForeignKind::Table))), "exists already"),
        (change("a", ForeignChange::Report(ForeignKind::Sink, 99, status())), "does not exist"),
    ] {
        let MetaOutcome::ForeignRefused(refusal) = run(&mut meta, &command) else {
            panic!("{command:?}")
        };
        assert!(refusal.to_string().contains(expected), "{refusal}");
    }
    assert_eq!(meta, before);
}

#[test]
fn grants_go_with_their_object_and_a_restore_pauses_all_copying() {
    let mut meta = with_objects();
    let granted = run(&mut meta, &grant(Privilege::Select, &Object::Table("a".into())));
    assert_eq!(granted, MetaOutcome::AccessChanged);
    run(&mut meta, &change("a", ForeignChange::Drop(ForeignKind::Table)));
    assert!(meta.access().grants().is_empty());
    let restored = meta.for_restored_cluster();
    assert_eq!(["source a", "sink a"].map(|key| restored.foreign()[key].state()), ["paused"; 2]);
}

#[test]
fn an_older_cluster_takes_none_of_it() {
    let (mut meta, mut stream) = (at_version(TABLES), create("s"));
    if let MetaCommand::CreateStream { definition, .. } = &mut stream {
        definition.local_retention = Some(std::time::Duration::ZERO);
    }
    let begin = MetaCommand::Tier { group: GROUP, change: TierChange::Begin(1) };
    for command in [change("a", ForeignChange::Drop(ForeignKind::Sink)), begin, stream] {
        assert_matches!(meta.admit(&command), Err(NotAdmitted::ClusterVersionTooLow(_)));
    }
    let wrapper = grant(Privilege::Select, &Object::Table(Wrapper::S3.key()));
    assert_matches!(run(&mut meta, &wrapper), MetaOutcome::AccessRefused(_));
    assert_eq!(run(&mut at_version(FEDERATION), &wrapper), MetaOutcome::AccessChanged);
}

/// Returns the runners of 400 links among four members, of which the last is as given.
fn runners(state: MemberState, alive: bool) -> Vec<NodeId> {
    let mut members = BTreeMap::new();
    for id in 1..=4 {
        let member = Member {
            node: NodeId(id),
            name: String::new(),
            addresses: Addresses::default(),
            locality: Vec::new(),
            state: if id == 4 { state } else { MemberState::Active },
            alive: id != 4 || alive,
            changed_at: Time(0),
            versions: (1, 1),
            token: 0,
        };
        members.insert(member.node, member);
    }
    (0..400).map(|link| first_choice(link, members.values()).unwrap()).collect()
}

#[test]
fn links_are_spread_and_a_node_takes_only_its_share_with_it() {
    let before = runners(MemberState::Active, true);
    for id in 1..=4 {
        let share = before.iter().filter(|node| node.0 == id).count();
        assert!((60..140).contains(&share), "node {id} has {share}");
    }
    let absences = [
        (MemberState::Active, false),
        (MemberState::Draining, true),
        (MemberState::Leaving, true),
        (MemberState::Removed, true),
    ];
    for (state, alive) in absences {
        for (old, new) in before.iter().zip(runners(state, alive)) {
            assert_eq!(*old != new, *old == NodeId(4));
        }
    }
}

/// The bytes are those of cluster version 10. Later releases must decode them alike.
#[test]
fn kafka_needs_its_cluster_version_and_keeps_its_stored_form() {
    let (options, secrets) = Default::default();
    let server = Definition::Server(Server { wrapper: Wrapper::Kafka, options, secrets });
    let source = Definition::Source(Link {
        local: "b".into(),
        remote: Remote::Topic { server: "a".into(), topic: "t".into() },
        files_table: None,
        options: Options::new(),
        created_at: Time(0),
    });
    let stored: [&[u8]; 2] = [
        b"\x01\x05\0\0\0\0\0\0\0\0",
        b"\x03\x01\0\0\0b\x02\x01\0\0\0a\x01\0\0\0t\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    ];
    let (mut older, mut meta) = (at_version(FEDERATION), at_version(KAFKA));
    run(&mut meta, &create("b"));
    for (definition, stored) in [server, source].into_iter().zip(stored) {
        let command = change("a", ForeignChange::Create(definition));
        assert!(command.encode().ends_with(stored), "{:?}", command.encode());
        assert_matches!(older.admit(&command), Err(NotAdmitted::ClusterVersionTooLow(_)));
        assert_matches!(run(&mut meta, &command), MetaOutcome::ForeignChanged { .. });
    }
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&meta));
    let wrapper = grant(Privilege::Select, &Object::Table(Wrapper::Kafka.key()));
    assert_matches!(run(&mut older, &wrapper), MetaOutcome::AccessRefused(_));
    assert_eq!(run(&mut meta, &wrapper), MetaOutcome::AccessChanged);
}

#[test]
fn only_the_pending_upload_commits_and_only_without_a_gap() {
    let mut meta = with_objects();
    let live = |meta: &Meta| Vec::from_iter(meta.tier().live_uploads());
    assert!(tier(&mut meta, 10, TierChange::Begin(7)) && tier(&mut meta, 11, TierChange::Begin(8)));
    assert_eq!((meta.tier().token, live(&meta)), (7, vec![11]));
    assert!(!tier(&mut meta, 12, file(10, 0, 5)) && tier(&mut meta, 13, file(11, 0, 5)));
    tier(&mut meta, 14, TierChange::Begin(7));
    assert!(!tier(&mut meta, 15, file(14, 6, 9)) && !tier(&mut meta, 16, file(14, 4, 9)));
    assert!(tier(&mut meta, 17, file(14, 5, 9)) && !tier(&mut meta, 18, file(14, 9, 10)));
    tier(&mut meta, 19, TierChange::Begin(7));
    assert!(!tier(&mut meta, 20, file(19, 6, 9)) && tier(&mut meta, 21, file(19, 5, 9)));
    assert_eq!((live(&meta), meta.tier().removals), (vec![11, 19], 2));

    let mut recovered = meta.clone();
    recovered.cut_tier(GROUP, Offset(8));
    assert_eq!((recovered.tier().files(GROUP).len(), live(&recovered)), (1, vec![11, 19]));

    tier(&mut meta, 22, TierChange::Expire(Offset(8)));
    assert_eq!(live(&meta), [19]);
    for kind in [ForeignKind::Source, ForeignKind::Sink] {
        run(&mut meta, &change("a", ForeignChange::Drop(kind)));
    }
    run(&mut meta, &MetaCommand::DropStream { name: "b".into(), if_exists: false });
    assert_eq!((live(&meta), meta.tier().removals), (vec![], 4));
}

#[test]
fn only_the_oldest_upload_of_an_empty_directory_starts_it() {
    let mut meta = with_objects();
    assert!(meta.tier().is_unused());
    assert!(tier(&mut meta, 10, TierChange::Begin(7)));
    assert!(meta.tier().may_start_directory(10) && !meta.tier().may_start_directory(11));
    assert!(!meta.tier().is_unused());
    assert!(tier(&mut meta, 11, file(10, 0, 5)));
    assert!(!meta.tier().may_start_directory(10));
    tier(&mut meta, 12, TierChange::Expire(Offset(5)));
    assert!(meta.tier().is_unused());
}

#[test]
fn a_recovered_cluster_never_starts_the_directory_that_it_inherits() {
    let mut meta = with_objects();
    meta.inherit_tier();
    assert!(!meta.tier().is_inherited(), "there is no directory yet");
    tier(&mut meta, 10, TierChange::Begin(7));
    let format = meta.checkpoint()[0];
    meta.inherit_tier();
    assert_eq!(meta.checkpoint()[0], format, "the mark needs no newer checkpoint");
    let meta = Meta::restore(&meta.checkpoint()).unwrap();
    assert!(meta.tier().is_inherited() && !meta.tier().may_start_directory(10));
}

#[test]
fn a_suspect_stays_until_it_is_cleared_and_keeps_the_directory_in_use() {
    let of_meta = |change| MetaCommand::Tier { group: GroupId::META, change };
    let suspect = of_meta(TierChange::Suspect(NodeId(2)));
    let clear = of_meta(TierChange::Clear(NodeId(2)));
    assert!(suspect.encode().ends_with(b"\x03\x02\0\0\0\0\0\0\0"));
    assert!(clear.encode().ends_with(b"\x04\x02\0\0\0\0\0\0\0"));
    assert_matches!(with_objects().admit(&suspect), Err(NotAdmitted::ClusterVersionTooLow(_)));

    let mut meta = at_version(TIER_SUSPECTS);
    run(&mut meta, &create("b"));
    assert_eq!(run(&mut meta, &suspect), MetaOutcome::NothingToDo, "there is no directory yet");
    tier(&mut meta, 10, TierChange::Begin(7));
    tier(&mut meta, 11, TierChange::Expire(Offset(0)));
    run(&mut meta, &suspect);
    let mut meta = Meta::restore(&meta.checkpoint()).unwrap();
    assert_eq!(Vec::from_iter(meta.tier().suspects()), [NodeId(2)]);
    assert!(!meta.tier().is_unused() && !meta.tier().is_inherited());
    run(&mut meta, &clear);
    assert!(meta.tier().suspects().next().is_none() && meta.tier().is_unused());
}

/// The fixture is a checkpoint of version 11. Later releases must restore it to the same state.
#[test]
fn the_stored_form_is_kept() {
    let (mut meta, mut stream) = (with_objects(), create("c"));
    if let MetaCommand::CreateStream { definition, .. } = &mut stream {
        definition.local_retention = Some(std::time::Duration::from_secs(60));
    }
    run(&mut meta, &stream);
    run(&mut meta, &change("a", ForeignChange::Report(ForeignKind::Sink, 6, status())));
    assert!(tier(&mut meta, 10, TierChange::Begin(7)) && tier(&mut meta, 11, file(10, 0, 5)));
    let fixture = include_str!("foreign_checkpoint.hex").replace('\n', "");
    let restored = Meta::restore(&super::unhex(&fixture).unwrap());
    assert_eq!(restored.as_ref(), Ok(&meta), "{}", super::hex(&meta.checkpoint()));
}

/// Creates the source `a`, which copies a schema with the table `b`.
fn schema_source() -> MetaCommand {
    let tables = vec![SourceTable { schema: "s".into(), table: "t".into(), local: "b".into() }];
    let link = Link {
        local: "l".into(),
        remote: Remote::Schema { server: "a".into(), schema: "s".into(), tables },
        files_table: None,
        options: Options::new(),
        created_at: Time(0),
    };
    change("a", ForeignChange::Create(Definition::Source(link)))
}

/// Returns a catalog with that source, and the source's id.
fn with_schema_source() -> (Meta, u64) {
    let mut meta = at_version(SCHEMA_SOURCES);
    run(&mut meta, &create("b"));
    for kind in [ForeignKind::Secret, ForeignKind::Server] {
        run(&mut meta, &change("a", ForeignChange::Create(definition(kind))));
    }
    run(&mut meta, &schema_source());
    let id = meta.foreign()["source a"].id;
    (meta, id)
}

fn report_table(id: u64, attempt: u64, closed_for: Option<u64>) -> MetaCommand {
    let gate = Gate { frontier: Frontier([(PartitionNumber(0), Offset(6))].into()), closed_for };
    let status = TableStatus { state: TableState::Running, reason: "r".into(), copies: 3, gate };
    change("a", ForeignChange::ReportTables { id, attempt, tables: [("b".into(), status)].into() })
}

/// The bytes are those of cluster version 11. Later releases must decode them alike.
#[test]
fn a_source_of_a_schema_needs_its_cluster_version_and_keeps_its_stored_form() {
    let report: &[u8] = b"\x02\0\0\0\0\0\0\0\x01\0\0\0\x01\0\0\0b\x01\x01\0\0\0r\x03\0\0\0\0\0\0\0\
        \x01\x05\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0";
    let source: &[u8] = b"\x03\x01\0\0\0l\x03\x01\0\0\0a\x01\0\0\0s\x01\0\0\0\
        \x01\0\0\0s\x01\0\0\0t\x01\0\0\0b\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let repair: &[u8] = b"\x06\x03\x01\0\0\0b";
    let (mut meta, id) = with_schema_source();
    for (command, stored) in [
        (schema_source(), source),
        (report_table(id, 2, Some(5)), report),
        (change("a", ForeignChange::Repair("b".into())), repair),
    ] {
        assert!(command.encode().ends_with(stored), "{:?}", command.encode());
        let refused = at_version(KAFKA).admit(&command);
        assert_matches!(refused, Err(NotAdmitted::ClusterVersionTooLow(_)));
        run(&mut meta, &command);
    }
    let stored = [report, b"\x01\0\0\0\x01\0\0\0b\x01\0\0\0\0\0\0\0"].concat();
    assert!(meta.checkpoint().windows(stored.len()).any(|bytes| bytes == stored));
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&meta));
}

/// The bytes are those of cluster version 11. Later releases must decode them alike.
#[test]
fn a_stand_in_is_counted_once_and_keeps_its_stored_form() {
    let stand_in = |node| change("a", ForeignChange::StandIn(ForeignKind::Source, node));
    let named = stand_in(Some(NodeId(9)));
    assert!(named.encode().ends_with(b"\x07\x03\x01\x09\0\0\0\0\0\0\0"));
    assert_matches!(at_version(KAFKA).admit(&named), Err(NotAdmitted::ClusterVersionTooLow(_)));

    let (mut meta, _) = with_schema_source();
    run(&mut meta, &named);
    run(&mut meta, &named);
    let stored: &[u8] = b"\x01\x09\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0";
    assert!(meta.checkpoint().windows(stored.len()).any(|bytes| bytes == stored));
    run(&mut meta, &stand_in(None));
    assert_eq!(meta.foreign()["source a"].stand_in, StandIn { node: None, count: 1 });
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&meta));
}

#[test]
fn only_the_newest_attempt_of_a_running_source_closes_a_gate() {
    let (mut meta, id) = with_schema_source();
    let closed = |meta: &Meta| meta.foreign()["source a"].replication.closed_gates().count();
    for (command, expected) in [
        (report_table(id, 2, Some(5)), 1),
        (report_table(id, 1, None), 1),
        (change("a", ForeignChange::Pause(ForeignKind::Source, Some(Time(1)))), 1),
        (report_table(id, 3, None), 0),
        (report_table(id, 3, Some(6)), 0),
    ] {
        run(&mut meta, &command);
        assert_eq!(closed(&meta), expected, "{command:?}");
        let restored = meta.for_restored_cluster();
        assert_eq!(closed(&restored), 0);
        assert_eq!(restored.foreign()["source a"].replication.repairs["b"], 1);
    }
}

#[test]
fn reads_of_a_copy_that_may_differ_get_a_notice() {
    let (mut meta, id) = with_schema_source();
    let notice = |meta: &Meta, now| notices(meta.foreign(), &["b"], Time(now)).concat();
    assert!(notice(&meta, 0).starts_with("source \"a\" is copying \"b\""));
    assert!(notices(meta.foreign(), &["other"], Time(0)).is_empty());
    run(&mut meta, &report_table(id, 1, None));
    assert_eq!(notice(&meta, 0), "");
    assert!(notice(&meta, 90_000_000).contains("90 s behind"));
    run(&mut meta, &change("a", ForeignChange::Report(ForeignKind::Source, id, status())));
    assert!(notice(&meta, 0).contains("is failing"));
}

#[test]
fn a_function_has_a_fixed_encoding_and_needs_its_version_and_its_schema() {
    let create = |name| change(name, ForeignChange::Create(definition(ForeignKind::Function)));
    assert_eq!(create("a").encode()[2..], *b"\x01\0\0\0a\0\x05\x01\0\0\0\x01\0\0\0f");
    assert!(at_version(10).check_cluster_version(&create("a")).is_err());

    let mut meta = at_version(11);
    assert_matches!(run(&mut meta, &create("s.a")), MetaOutcome::SchemaRefused(_));
    assert_eq!(
        run(&mut meta, &create("a")),
        MetaOutcome::ForeignChanged { key: "function a".into() }
    );
}
