//! Changes to the definition of a stream.

use std::assert_matches;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::access::decide::allows;
use alluvium_core::meta::access::{OPERATOR, Object, Privilege};
use alluvium_core::meta::version::VIEW_BINDINGS;
use alluvium_core::meta::{
    AlterStream, Meta, MetaCommand, MetaOutcome, NotAdmitted, RenameView, SCHEMA_CHANGES,
};
use alluvium_core::schema::{
    Column, ColumnType, Computed, EpochUnit, FORMER_NAMES_MAX, InputPolicy, SchemaChange,
    UnknownFields,
};
use bytes::Bytes;

use super::access::create;
use super::schemas::{at_version, grant, run, view};

pub fn with_stream(version: u32) -> Meta {
    let mut meta = at_version(version);
    run(&mut meta, &create("s"));
    meta
}

fn alter(meta: &Meta, change: SchemaChange) -> AlterStream {
    let stream = meta.streams().values().next().unwrap();
    let schema = &stream.definition.schema;
    let definition = stream.definition.with_schema(schema.altered(change).unwrap());
    AlterStream {
        id: stream.id,
        based_on: schema.version(),
        definition,
        readers: [].into(),
        former_queries: [].into(),
    }
}

fn add(name: &str, column_type: ColumnType) -> SchemaChange {
    let missing_value = Some(Bytes::from_static(b"value"));
    SchemaChange::AddColumn { column: Column::new(name, column_type, false), missing_value }
}

fn change(meta: &mut Meta, change: SchemaChange) {
    let command = MetaCommand::AlterStream(alter(meta, change));
    assert_eq!(run(meta, &command), MetaOutcome::StreamAltered);
    assert_eq!(run(meta, &command), MetaOutcome::NothingToDo, "a retry");
}

#[test]
fn changes_and_options_wait_for_the_cluster_version() {
    let meta = with_stream(SCHEMA_CHANGES - 1);
    let alter = alter(&meta, SchemaChange::SetEpochUnit(0, Some(EpochUnit::Seconds)));
    let (definition, created_at) = (alter.definition.clone(), meta.streams()["s"].created_at);
    let create = MetaCommand::CreateStream { definition, if_not_exists: false, created_at };
    for command in [MetaCommand::AlterStream(alter), create] {
        let admitted = meta.admit(&command);
        assert_matches!(admitted, Err(NotAdmitted::ClusterVersionTooLow(_)), "{command:?}");
    }
}

#[test]
fn a_name_stands_for_one_column_and_a_stored_name_is_never_reused() {
    let mut meta = with_stream(SCHEMA_CHANGES);
    let unknown_fields = UnknownFields::Keep { column: "a".into() };
    for step in [
        add("a", ColumnType::Text),
        SchemaChange::RenameColumn(1, "b".into()),
        SchemaChange::DropColumn(1),
        add("a", ColumnType::Json),
        SchemaChange::SetInput(InputPolicy { unknown_fields, dead_letters: Some("dead".into()) }),
        SchemaChange::RenameColumn(1, "c".into()),
        SchemaChange::SetComputed(0, Some(Computed::Default("1".into()))),
        SchemaChange::SetEpochUnit(0, Some(EpochUnit::Nanoseconds)),
    ] {
        change(&mut meta, step);
    }
    let schema = &meta.streams()["s"].definition.schema;
    assert_eq!(schema.dropped_names(), ["b"]);
    assert_eq!(schema.columns()[1].options.former_names, ["a"]);
    assert_eq!(schema.stored_columns()[1].name, "a#4");
    assert_eq!(schema.input().unknown_fields, UnknownFields::Keep { column: "c".into() });
    assert!(schema.altered(SchemaChange::DropColumn(1)).is_err(), "it keeps unknown fields");
}

#[test]
fn the_oldest_former_name_is_forgotten() {
    let mut schema = with_stream(SCHEMA_CHANGES).streams()["s"].definition.schema.clone();
    for number in 0..=FORMER_NAMES_MAX {
        schema = schema.altered(SchemaChange::RenameColumn(0, format!("n{number}"))).unwrap();
    }
    let names = &schema.columns()[0].options.former_names;
    assert_eq!((names.len(), names[0].as_str()), (FORMER_NAMES_MAX, "n0"));
}

#[test]
fn a_change_is_outdated_by_another_change_or_a_new_view() {
    let mut meta = with_stream(SCHEMA_CHANGES);
    let outdated = MetaOutcome::AlterOutdated { name: "s".into() };
    let late = MetaCommand::AlterStream(alter(&meta, add("a", ColumnType::Text)));
    change(&mut meta, add("b", ColumnType::Text));
    assert_eq!(run(&mut meta, &late), outdated);
    let late = MetaCommand::AlterStream(alter(&meta, add("a", ColumnType::Text)));
    run(&mut meta, &view("v", &["s"]));
    assert_eq!(run(&mut meta, &late), outdated);
}

/// Creates the stream `s`, the view `a` of it, and the view `joined` of both. Returns a change of
/// `s` and a rename of `a`, which were prepared at the same time.
pub fn changes_of_one_view(meta: &mut Meta) -> [MetaCommand; 2] {
    run(meta, &view("a", &["s"]));
    run(meta, &view("joined", &["a", "s"]));
    let former = (ViewId(2), meta.views()["joined"].current.definition.query.clone());
    let alter = AlterStream {
        readers: [(ViewId(1), "a".into()), (ViewId(2), "altered".into())].into(),
        former_queries: [former.clone()].into(),
        ..alter(meta, add("n", ColumnType::Text))
    };
    let rename = RenameView {
        name: "a".into(),
        id: ViewId(1),
        new_name: "b".into(),
        readers: [(ViewId(2), "renamed".into())].into(),
        former_queries: [former].into(),
    };
    [MetaCommand::AlterStream(alter), MetaCommand::RenameView(rename)]
}

#[test]
fn a_change_does_not_overwrite_the_query_that_another_has_edited() {
    let query = |meta: &Meta| meta.views()["joined"].current.definition.query.clone();
    let mut meta = with_stream(VIEW_BINDINGS);
    let [alter, rename] = changes_of_one_view(&mut meta);
    assert_eq!(run(&mut meta, &alter), MetaOutcome::StreamAltered);
    assert_eq!(run(&mut meta, &rename), MetaOutcome::RenameOutdated { name: "a".into() });
    assert_eq!(query(&meta), "altered");

    let mut meta = with_stream(VIEW_BINDINGS);
    let [alter, rename] = changes_of_one_view(&mut meta);
    assert_eq!(run(&mut meta, &rename), MetaOutcome::ViewRenamed);
    assert_eq!(run(&mut meta, &alter), MetaOutcome::AlterOutdated { name: "s".into() });
    assert_eq!(query(&meta), "renamed");
}

#[test]
fn former_queries_follow_the_released_encoding_and_wait_for_the_cluster_version() {
    let mut meta = with_stream(VIEW_BINDINGS - 1);
    let [alter, rename] = changes_of_one_view(&mut meta);
    let (MetaCommand::AlterStream(mut plain_alter), MetaCommand::RenameView(mut plain_rename)) =
        (alter.clone(), rename.clone())
    else {
        unreachable!("the commands have these kinds")
    };
    let query = plain_alter.former_queries.remove(&ViewId(2)).unwrap();
    plain_rename.former_queries.clear();
    let length = u32::try_from(query.len()).unwrap().to_le_bytes();
    let added = [&[1, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0], &length[..], query.as_bytes()].concat();
    for (command, kind, plain) in [
        (alter, 37, MetaCommand::AlterStream(plain_alter)),
        (rename, 38, MetaCommand::RenameView(plain_rename)),
    ] {
        assert_eq!(command.encode(), [&[1, kind], &plain.encode()[2..], &added].concat());
        assert_eq!(meta.check_cluster_version(&command).unwrap_err().needed, VIEW_BINDINGS);
        assert_eq!(meta.check_cluster_version(&plain), Ok(()));
    }
}

#[test]
fn grants_and_views_follow_a_renamed_stream() {
    let mut meta = with_stream(SCHEMA_CHANGES);
    run(&mut meta, &view("v", &["s"]));
    run(&mut meta, &grant(Privilege::Insert, &Object::Table("s".into())));
    let mut rename = alter(&meta, SchemaChange::RenameStream("s".into()));
    rename.readers.insert(ViewId(1), "after".into());
    let mut to = |name: &str| {
        rename.definition.name = name.into();
        run(&mut meta, &MetaCommand::AlterStream(rename.clone()))
    };
    assert_matches!(to("v"), MetaOutcome::NameTaken { .. });
    assert_matches!(to("nowhere.t"), MetaOutcome::SchemaRefused(_));
    assert_eq!(to("t"), MetaOutcome::StreamAltered);
    let view = &meta.views()["v"].current.definition;
    assert_eq!((view.reads.as_slice(), view.query.as_str()), (&["t".to_owned()][..], "after"));
    let may_insert = |table: &str| {
        allows(meta.access(), OPERATOR, Privilege::Insert, &Object::Table(table.into())).is_ok()
    };
    assert!(may_insert("t") && !may_insert("s"));
}
