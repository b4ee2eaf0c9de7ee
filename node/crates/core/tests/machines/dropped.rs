//! Dropping, bringing back and purging streams, and dropping producers.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::ids::{GroupId, Index, StreamId};
use alluvium_core::meta::access::decide::{allows, owns};
use alluvium_core::meta::access::policy::existing_rows;
use alluvium_core::meta::access::{
    AccessCommand, Granted, Object, Policy, Privilege, RowCommand, RowsVisible,
};
use alluvium_core::meta::{
    ANONYMOUS_PRODUCERS_MAX, KEEPS_HISTORY, Meta, MetaCommand, MetaOutcome, NotAdmitted,
    anonymous_producer_name, plan,
};
use alluvium_core::replica::Machine as _;
use alluvium_core::time::Time;

use super::access::create;
use super::hex;

const ID: StreamId = StreamId(1);

/// Admits and applies a command, and checks that the state survives a restart.
fn run(meta: &mut Meta, command: &MetaCommand) -> MetaOutcome {
    let outcome = meta.apply(Index(1), &meta.admit(command).unwrap()).unwrap();
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&*meta));
    outcome
}

fn upgraded() -> Meta {
    let mut meta = Meta::default();
    run(&mut meta, &MetaCommand::RaiseVersion { version: KEEPS_HISTORY });
    meta
}

fn keep(name: &str) -> MetaCommand {
    MetaCommand::DropStreamKeeping {
        name: name.into(),
        if_exists: false,
        dropped_at: Time(5),
        purge_at: Time(9),
    }
}

fn undrop(name: &str) -> MetaCommand {
    MetaCommand::UndropStream { id: ID, name: name.into() }
}

fn drop_producer(name: &str) -> MetaCommand {
    MetaCommand::DropProducer { name: name.into(), if_exists: false }
}

/// Returns a catalog with the dropped stream `s`, which `ann` owned and `bob` could partly read.
fn with_dropped_stream() -> Meta {
    let mut meta = upgraded();
    run(&mut meta, &create("s"));
    let role = |name: &str| AccessCommand::CreateRole {
        name: name.into(),
        login: false,
        verifiers: None,
        if_not_exists: false,
        quotas: BTreeMap::new(),
    };
    let granted =
        Granted::Privileges([Privilege::Select].into(), [Object::Table("s".into())].into());
    let policy = Policy { roles: ["bob".into()].into(), condition: "id = 1".into(), clauses: None };
    for command in [
        role("ann"),
        role("bob"),
        AccessCommand::SetOwner { table: "s".into(), owner: "ann".into() },
        AccessCommand::Grant { granted, to: ["bob".into()].into() },
        AccessCommand::CreatePolicy { name: "p".into(), table: "s".into(), policy },
    ] {
        assert_eq!(run(&mut meta, &MetaCommand::Access(command)), MetaOutcome::AccessChanged);
    }
    assert_matches!(run(&mut meta, &keep("s")), MetaOutcome::StreamDropped(_));
    meta
}

/// Returns whether the table has the owner, the grant and the policy of the dropped stream.
fn rights(meta: &Meta, table: &str) -> [bool; 3] {
    let access = meta.access();
    [
        owns(access, "ann", table).is_ok(),
        allows(access, "bob", Privilege::Select, &Object::Table(table.into())).is_ok(),
        matches!(existing_rows(access, "bob", table, RowCommand::Select), RowsVisible::Where(_)),
    ]
}

#[test]
fn a_stream_comes_back_with_its_rights_which_a_namesake_does_not_get() {
    let mut meta = with_dropped_stream();
    assert!(meta.stream("s").is_none() && meta.placement(GroupId(1)).is_some());
    run(&mut meta, &create("s"));
    assert_eq!(rights(&meta, "s"), [false; 3]);
    assert_eq!(run(&mut meta, &undrop("s")), MetaOutcome::StreamExists { name: "s".into() });

    assert_matches!(run(&mut meta, &undrop("old")), MetaOutcome::StreamUndropped(_));
    assert_eq!(meta.stream("old").unwrap().groups, [GroupId(1)]);
    assert_eq!((rights(&meta, "old"), rights(&meta, "s")), ([true; 3], [false; 3]));
    assert_eq!(run(&mut meta, &undrop("old")), MetaOutcome::NothingToDo);
    // The planner's purge can arrive after the stream is back.
    assert_eq!(run(&mut meta, &MetaCommand::PurgeStream { id: ID }), MetaOutcome::NothingToDo);
}

#[test]
fn a_stream_is_purged_when_its_time_is_up_and_leaves_nothing() {
    let mut meta = with_dropped_stream();
    let purge = MetaCommand::PurgeStream { id: ID };
    let is_due =
        |now| plan(&meta, Duration::from_secs(60), Time(now), &BTreeMap::new()).contains(&purge);
    assert_eq!([is_due(8), is_due(9)], [false, true]);
    assert_matches!(run(&mut meta, &purge), MetaOutcome::StreamPurged(_));
    assert!(meta.placement(GroupId(1)).is_none());
    assert!(meta.access().grants().is_empty() && meta.access().policies().is_empty());
    assert_eq!(run(&mut meta, &undrop("s")), MetaOutcome::StreamUnknown { name: "s".into() });
}

#[test]
fn the_owner_of_a_dropped_stream_can_be_dropped() {
    let mut meta = with_dropped_stream();
    let drop = AccessCommand::DropRole { name: "ann".into(), if_exists: false };
    assert_eq!(run(&mut meta, &MetaCommand::Access(drop)), MetaOutcome::AccessChanged);
    run(&mut meta, &undrop("s"));
    assert_eq!(meta.access().owner("s"), None);
}

#[test]
fn only_anonymous_and_dropped_producers_are_forgotten() {
    let mut meta = upgraded();
    let anonymous = (0..=ANONYMOUS_PRODUCERS_MAX as u64).map(anonymous_producer_name);
    for name in ["weekly".to_owned()].into_iter().chain(anonymous) {
        meta.apply(Index(1), &MetaCommand::OpenProducer { name }.encode()).unwrap();
    }
    let is_known = |number| meta.producer(&anonymous_producer_name(number)).is_some();
    assert_eq!([is_known(0), is_known(1)], [false, true]);
    let (id, _) = meta.producer("weekly").unwrap();
    assert_eq!(meta.named_producers().collect::<Vec<_>>(), [id]);

    assert_eq!(run(&mut meta, &drop_producer("weekly")), MetaOutcome::ProducerDropped);
    assert_eq!(meta.named_producers().count(), 0);
    run(&mut meta, &MetaCommand::OpenProducer { name: "weekly".into() });
    assert_ne!(meta.producer("weekly").unwrap().0, id);
}

#[test]
fn the_commands_have_fixed_bytes_and_need_the_cluster_version() {
    let cases = [
        (keep("s"), "0117 00 0100000073 0500000000000000 0900000000000000"),
        (undrop("s"), "0118 0100000000000000 0100000073"),
        (MetaCommand::PurgeStream { id: ID }, "0119 0100000000000000"),
        (drop_producer("s"), "011a 00 0100000073"),
    ];
    let mut older = Meta::default();
    run(&mut older, &MetaCommand::RaiseVersion { version: KEEPS_HISTORY - 1 });
    for (command, bytes) in cases {
        assert_eq!(hex(&upgraded().admit(&command).unwrap()), bytes.replace(' ', ""));
        assert_matches!(older.admit(&command), Err(NotAdmitted::ClusterVersionTooLow(_)));
    }
}

/// Version 9 is version 6 followed by the quotas, the localities and the dropped streams.
#[test]
fn a_checkpoint_has_version_9_only_while_a_stream_is_kept() {
    let mut meta = upgraded();
    run(&mut meta, &create("s"));
    let before = hex(&meta.checkpoint());
    run(&mut meta, &keep("s"));
    let added = "00000000 00000000 01000000 0100000000000000 0500000000000000 0900000000000000";
    let expected = format!("09{}{}", before.strip_prefix("06").unwrap(), added.replace(' ', ""));
    assert_eq!(hex(&meta.checkpoint()), expected);
    run(&mut meta, &undrop("s"));
    assert_eq!(hex(&meta.checkpoint()), before);
}
