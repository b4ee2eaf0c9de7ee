//! The names and formats of Kafka topics.

use alluvium_core::meta::topics::{new_stream_name, resolve};
use alluvium_core::meta::version::TOPIC_OPTIONS;
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome, check_name};
use alluvium_core::schema::topic::{TopicFormat, TopicOptions};
use alluvium_core::schema::{Column, ColumnType, SchemaChange, StreamSchema};

use super::access::create;
use super::schemas::{at_version, run};

fn create_topic(stream: &str, topic: &str) -> MetaCommand {
    let mut command = create(stream);
    let MetaCommand::CreateStream { definition, .. } = &mut command else { unreachable!() };
    let options = TopicOptions {
        name: Some(topic.into()),
        format: Some(TopicFormat::Typed),
        settings: [("a".into(), "b".into())].into(),
    };
    definition.schema = definition.schema.clone().with_topic(options).unwrap();
    command
}

fn stream_of(meta: &Meta, topic: &str) -> Option<String> {
    resolve(meta.streams(), |_| false, topic)
}

#[test]
fn a_topic_has_one_stream_and_a_stream_without_one_has_all_spellings() {
    assert!(at_version(TOPIC_OPTIONS - 1).admit(&create_topic("a_b", "a.b")).is_err());
    let mut meta = at_version(TOPIC_OPTIONS);
    run(&mut meta, &create_topic("a_b", "a.b"));
    run(&mut meta, &create("c_d"));
    let found = ["a.b", "A-b", "a_b", "c_d", "C.d"].map(|topic| stream_of(&meta, topic));
    let expected = [Some("a_b"), None, None, Some("c_d"), Some("c_d")];
    assert_eq!(found.each_ref().map(Option::as_deref), expected);
    let taken = MetaOutcome::StreamExists { name: "a_b".into() };
    assert_eq!(run(&mut meta, &create_topic("other", "a.b")), taken);
}

#[test]
fn every_topic_gets_a_free_and_valid_stream_name() {
    assert_eq!(new_stream_name("1.B-c", |_| false), "topic_1_b_c");
    let second = new_stream_name("A.b", |name| name == "a_b");
    assert_ne!(second, new_stream_name("A.b", |name| name == "a_b" || name == second));
    check_name(&new_stream_name(&"-".repeat(249), |_| false)).unwrap();
}

#[test]
fn a_change_of_columns_keeps_the_format() {
    let [key, value, note] =
        ["key", "value", "note"].map(|name| Column::new(name, ColumnType::Bytes, true));
    let typed = StreamSchema::new(vec![value.clone(), note.clone()]).unwrap();
    assert!(!typed.altered(SchemaChange::DropColumn(1)).unwrap().is_raw());
    let raw = StreamSchema::new(vec![key, value]).unwrap();
    let raw = raw.altered(SchemaChange::AddColumn { column: note, missing_value: None }).unwrap();
    assert!(raw.is_raw());
    assert!(raw.altered(SchemaChange::RenameColumn(0, "k".into())).is_err());
    assert!(raw.altered(SchemaChange::DropColumn(1)).is_err());
}

/// The bytes are those of cluster version 11. Later releases must decode them alike.
#[test]
fn the_stored_form_is_kept() {
    let stored = b"\0\0\0\0\x04\x01\x01\0\0\0T\x02\x01\0\0\0\x01\0\0\0a\x01\0\0\0b\x01";
    let entry = create_topic("s", "T").encode_valid().unwrap();
    assert!(entry.windows(stored.len()).any(|part| part == stored));
}
