//! The dialect of a view: its encoding, its cluster version, and the upgrade of a stored view.

use std::assert_matches;

use alluvium_core::ids::{Index, StreamId, ViewId};
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome, NotAdmitted, POSTGRES_DIALECT};
use alluvium_core::replica::Machine as _;
use alluvium_core::time::Time;
use alluvium_core::view::{Dialect, ViewDefinition, ViewOptions};

use super::access::create;
use super::hex;

/// Admits and applies a command, and checks that the state survives a restart.
fn run(meta: &mut Meta, command: &MetaCommand) -> MetaOutcome {
    let outcome = meta.apply(Index(1), &meta.admit(command).unwrap()).unwrap();
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&*meta));
    outcome
}

fn with_stream(version: u32) -> Meta {
    let mut meta = Meta::default();
    run(&mut meta, &MetaCommand::RaiseVersion { version });
    run(&mut meta, &create("s"));
    meta
}

pub fn in_utc() -> Dialect {
    Dialect::Postgres { time_zone: "UTC".into() }
}

pub fn create_view(dialect: Dialect) -> MetaCommand {
    let definition = ViewDefinition {
        name: "v".into(),
        query: "q".into(),
        materialized: true,
        reads: vec!["s".into()],
        folds: Some(StreamId(1)),
        options: ViewOptions::default(),
        dialect,
    };
    MetaCommand::CreateView {
        definition,
        if_not_exists: false,
        or_replace: true,
        created_at: Time(0),
    }
}

fn upgrade(id: u64) -> MetaCommand {
    MetaCommand::UpgradeView { name: "v".into(), id: ViewId(id), created_at: Time(5) }
}

#[test]
fn the_new_encodings_are_fixed_and_need_the_cluster_version() {
    let older = with_stream(POSTGRES_DIALECT - 1);
    let original = hex(&older.admit(&create_view(Dialect::Original)).unwrap());
    let before_on_error = original.strip_suffix("01").unwrap();
    let cases = [
        (create_view(in_utc()), format!("{before_on_error} 03 03000000555443 01")),
        (upgrade(1), "011e 0500000000000000 0100000076 0100000000000000".into()),
    ];
    for (command, bytes) in cases {
        let admitted = with_stream(POSTGRES_DIALECT).admit(&command).unwrap();
        assert_eq!(hex(&admitted), bytes.replace(' ', ""));
        assert_matches!(older.admit(&command), Err(NotAdmitted::ClusterVersionTooLow(_)));
    }
}

#[test]
fn an_upgrade_applies_only_to_the_generation_that_was_checked() {
    let mut meta = with_stream(POSTGRES_DIALECT);
    assert_eq!(run(&mut meta, &upgrade(1)), MetaOutcome::NothingToDo, "there is no view");
    run(&mut meta, &create_view(Dialect::Original));
    assert_eq!(run(&mut meta, &upgrade(7)), MetaOutcome::NothingToDo, "another generation");

    run(&mut meta, &create_view(Dialect::Original));
    assert_eq!(run(&mut meta, &upgrade(1)), MetaOutcome::NothingToDo, "a user replaces the view");
    run(&mut meta, &MetaCommand::CancelView { name: "v".into() });

    run(&mut meta, &upgrade(1));
    let next = meta.views()["v"].next.clone().unwrap();
    assert_eq!(next.definition.dialect, in_utc());
    run(&mut meta, &MetaCommand::SwitchView { name: "v".into(), id: next.id });
    assert_eq!(run(&mut meta, &upgrade(next.id.0)), MetaOutcome::NothingToDo, "it is up to date");
}
