//! Schemas, and the renaming of views.

use std::assert_matches;

use alluvium_core::ids::{Index, ViewId};
use alluvium_core::meta::access::decide::allows;
use alluvium_core::meta::access::{AccessCommand, Granted, OPERATOR, Object, Privilege};
use alluvium_core::meta::{
    KEEPS_HISTORY, Meta, MetaCommand, MetaOutcome, NotAdmitted, POSTGRES_DIALECT, RenameView,
    SchemaRefusal,
};
use alluvium_core::replica::Machine as _;
use alluvium_core::time::Time;
use alluvium_core::view::{Dialect, ViewDefinition, ViewOptions};

use super::access::create;

/// Admits and applies a command, and checks that the state survives a restart.
pub fn run(meta: &mut Meta, command: &MetaCommand) -> MetaOutcome {
    let outcome = meta.apply(Index(1), &meta.admit(command).unwrap()).unwrap();
    assert_eq!(Meta::restore(&meta.checkpoint()).as_ref(), Ok(&*meta));
    outcome
}

pub fn at_version(version: u32) -> Meta {
    let mut meta = Meta::default();
    run(&mut meta, &MetaCommand::RaiseVersion { version });
    meta
}

fn create_schema() -> MetaCommand {
    MetaCommand::CreateSchema { name: "shop".into(), if_not_exists: false }
}

fn drop_schema() -> MetaCommand {
    MetaCommand::DropSchema { name: "shop".into(), if_exists: false }
}

pub fn grant(privilege: Privilege, object: &Object) -> MetaCommand {
    let granted = Granted::Privileges([privilege].into(), [object.clone()].into());
    MetaCommand::Access(AccessCommand::Grant { granted, to: [OPERATOR.into()].into() })
}

pub fn view(name: &str, reads: &[&str]) -> MetaCommand {
    let definition = ViewDefinition {
        name: name.into(),
        query: "before".into(),
        materialized: false,
        reads: reads.iter().map(|read| (*read).to_owned()).collect(),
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

fn rename(new_name: &str, readers: &[u64]) -> MetaCommand {
    let readers = readers.iter().map(|id| (ViewId(*id), "after".into())).collect();
    let (name, new_name) = ("a".into(), new_name.into());
    let former_queries = [].into();
    MetaCommand::RenameView(RenameView { name, id: ViewId(1), new_name, readers, former_queries })
}

#[test]
fn schemas_and_renames_wait_for_the_cluster_version() {
    let meta = at_version(KEEPS_HISTORY);
    let on_schema = grant(Privilege::Create, &Object::Schema("shop".into()));
    for command in [create_schema(), drop_schema(), create("shop.s"), rename("b", &[]), on_schema] {
        let admitted = meta.admit(&command);
        assert_matches!(admitted, Err(NotAdmitted::ClusterVersionTooLow(_)), "{command:?}");
    }
}

#[test]
fn a_table_needs_its_schema_and_keeps_it_from_being_dropped() {
    let mut meta = at_version(POSTGRES_DIALECT);
    let (name, format) = (|| "shop".to_owned(), meta.checkpoint()[0]);
    let unknown = MetaOutcome::SchemaRefused(SchemaRefusal::Unknown { name: name() });
    assert_eq!(run(&mut meta, &create("shop.s")), unknown);

    run(&mut meta, &create_schema());
    run(&mut meta, &create("shop.s"));
    let not_empty = MetaOutcome::SchemaRefused(SchemaRefusal::NotEmpty { name: name() });
    assert_eq!(run(&mut meta, &drop_schema()), not_empty);
    assert!(meta.for_restored_cluster().schemas().contains_key("shop"));

    run(&mut meta, &MetaCommand::DropStream { name: "shop.s".into(), if_exists: false });
    assert_eq!(run(&mut meta, &drop_schema()), MetaOutcome::SchemaDropped);
    assert_eq!(meta.checkpoint()[0], format);
}

#[test]
fn the_owner_and_grants_of_a_schema_end_with_it() {
    let mut meta = at_version(POSTGRES_DIALECT);
    let shop = Object::Schema("shop".into());
    let may_create =
        |meta: &Meta| allows(meta.access(), OPERATOR, Privilege::Create, &shop).is_ok();
    run(&mut meta, &MetaCommand::Owned { owner: OPERATOR.into(), create: create_schema().into() });
    assert!(may_create(&meta));
    for _ in 0..2 {
        run(&mut meta, &drop_schema());
        run(&mut meta, &create_schema());
        assert!(!may_create(&meta));
        run(&mut meta, &grant(Privilege::Create, &shop));
        assert!(may_create(&meta));
    }
}

#[test]
fn a_renamed_view_keeps_its_id_grants_and_readers() {
    let mut meta = at_version(POSTGRES_DIALECT);
    for command in [view("a", &[]), create("s"), view("reader", &["a", "s"])] {
        run(&mut meta, &command);
    }
    run(&mut meta, &grant(Privilege::Select, &Object::Table("a".into())));

    let before = meta.clone();
    let outdated = MetaOutcome::RenameOutdated { name: "a".into() };
    assert_eq!(run(&mut meta, &rename("z", &[])), outdated);
    assert_matches!(run(&mut meta, &rename("s", &[2])), MetaOutcome::NameTaken { .. });
    assert_matches!(run(&mut meta, &rename("reader", &[2])), MetaOutcome::ViewExists { .. });
    assert_eq!(meta, before);

    assert_eq!(run(&mut meta, &rename("z", &[2])), MetaOutcome::ViewRenamed);
    assert_eq!(run(&mut meta, &rename("z", &[2])), MetaOutcome::NothingToDo);
    assert_eq!((meta.view("a"), meta.view("z").unwrap().current.id), (None, ViewId(1)));
    let reader = &meta.view("reader").unwrap().current.definition;
    assert_eq!((reader.query.as_str(), reader.reads.join(" ").as_str()), ("after", "s z"));
    assert!(allows(meta.access(), OPERATOR, Privilege::Select, &Object::Table("z".into())).is_ok());
}
