//! Guarded commands, and the record of the views that an older release may have falsified.

use std::assert_matches;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::access::{AccessCommand, OPERATOR, Policy};
use alluvium_core::meta::version::{ROW_SECURITY, VIEW_BINDINGS};
use alluvium_core::meta::{MetaCommand, MetaOutcome, Revision};
use alluvium_core::replica::Machine as _;

use super::alter::with_stream;
use super::hex;
use super::schemas::{run, view};

fn create_policy(name: &str, seen: Revision) -> MetaCommand {
    let policy =
        Policy { roles: [OPERATOR.into()].into(), condition: "true".into(), clauses: None };
    let create = AccessCommand::CreatePolicy { name: name.into(), table: "s".into(), policy };
    MetaCommand::Guarded { seen, change: Box::new(MetaCommand::Access(create)) }
}

fn drop_view(seen: Revision) -> MetaCommand {
    let change = Box::new(MetaCommand::DropView { name: "a".into(), if_exists: false });
    MetaCommand::Guarded { seen, change }
}

#[test]
fn a_policy_and_a_change_of_a_table_conflict_in_either_order() {
    let mut meta = with_stream(ROW_SECURITY);
    run(&mut meta, &view("a", &["s"]));
    let seen = meta.revision();
    assert!(with_stream(ROW_SECURITY - 1).admit(&drop_view(seen)).is_err());
    assert_eq!(run(&mut meta, &create_policy("p", seen)), MetaOutcome::AccessChanged);
    assert_eq!(run(&mut meta, &create_policy("q", seen)), MetaOutcome::AccessChanged);
    assert_eq!(run(&mut meta, &drop_view(seen)), MetaOutcome::GuardOutdated);

    let seen = meta.revision();
    assert_matches!(run(&mut meta, &drop_view(seen)), MetaOutcome::ViewDropped(_));
    assert_eq!(run(&mut meta, &create_policy("r", seen)), MetaOutcome::GuardOutdated);

    // The stored forms.
    let entry = "0127020000000000000000000000000000000000000000000000080000000106000100000061";
    assert_eq!(hex(&drop_view(seen).encode()), entry);
    let revision = "020000000000000001000000000000000000000000000000";
    let no_holds = "00".repeat(16);
    assert!(hex(&meta.checkpoint()).ends_with(&format!("00{revision}{no_holds}")));
}

#[test]
fn only_views_from_before_the_cluster_version_are_unbound() {
    let mut meta = with_stream(VIEW_BINDINGS - 1);
    run(&mut meta, &view("a", &["s"]));
    run(&mut meta, &MetaCommand::RaiseVersion { version: VIEW_BINDINGS });
    run(&mut meta, &view("b", &["s"]));
    assert_eq!(meta.for_restored_cluster().last_unbound_view(), Some(ViewId(1)));
}
