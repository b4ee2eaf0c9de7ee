//! The events that keep the retention rule of an older release, in the catalog and in a partition.

use alluvium_core::ids::{Index, Offset, StreamId};
use alluvium_core::meta::version::RETENTION_EXEMPTIONS;
use alluvium_core::meta::{Addresses, FIRST_NODE, KAFKA, Meta, MetaCommand};
use alluvium_core::partition::retention::Exempt;
use alluvium_core::partition::{Command, Partition};
use alluvium_core::replica::Machine as _;
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::time::Time;
use alluvium_core::view::Dialect;

use super::access::create;
use super::dialects::{create_view, in_utc};
use super::hex;

/// The cluster version of the last release without a bound on event times.
const UNBOUNDED: u32 = 3;

/// Applies a command and restarts.
fn run(meta: &mut Meta, command: &MetaCommand) {
    meta.apply(Index(1), &meta.admit(command).unwrap()).unwrap();
    *meta = Meta::restore(&meta.checkpoint()).unwrap();
}

/// Starts the only node with a newest version, and raises the version as the planner would.
fn start(meta: &mut Meta, newest: u32) {
    let address = || "n:1".to_owned();
    let announce = MetaCommand::Announce {
        node: FIRST_NODE,
        token: 1,
        name: "n".into(),
        addresses: Addresses { client: address(), peer: address(), http: address(), pg: address() },
        locality: Vec::new(),
        versions: (1, newest),
        at: Time(0),
    };
    run(meta, &announce);
    if let Some(version) = meta.version_to_raise_to() {
        run(meta, &MetaCommand::RaiseVersion { version });
    }
}

/// Returns a command that creates a stream with an event time.
fn create_timed(name: &str, at: i64) -> MetaCommand {
    let mut command = create(name);
    if let MetaCommand::CreateStream { definition, created_at, .. } = &mut command {
        let column = Column::new("at", ColumnType::TimestampTz, false);
        definition.schema = StreamSchema::new(vec![column]).unwrap();
        definition.event_time = Some(0);
        *created_at = Time(at);
    }
    command
}

fn with_timed_stream(version: u32) -> Meta {
    let mut meta = Meta::default();
    start(&mut meta, version);
    run(&mut meta, &create_timed("s", 0));
    meta
}

#[test]
fn streams_from_before_the_upgrade_are_exempt_and_later_ones_are_not() {
    let mut meta = with_timed_stream(UNBOUNDED);
    assert_eq!(meta.last_exempt_stream(), Some(StreamId(1)));
    // A version in between could not store the evidence.
    start(&mut meta, KAFKA);
    assert_eq!(meta.cluster_version(), UNBOUNDED);

    start(&mut meta, RETENTION_EXEMPTIONS);
    assert_eq!(meta.cluster_version(), RETENTION_EXEMPTIONS);
    run(&mut meta, &create_timed("later", 0));
    assert_eq!(meta.last_exempt_stream(), Some(StreamId(1)));
    assert_eq!(meta.for_restored_cluster().last_exempt_stream(), Some(StreamId(1)));
    let checkpoint = hex(&meta.checkpoint());
    assert!(checkpoint.starts_with("0c") && checkpoint.contains("010100000000000000"));
}

#[test]
fn a_cluster_that_began_with_the_bound_has_no_exempt_streams() {
    let mut meta = with_timed_stream(KAFKA);
    run(&mut meta, &create_view(in_utc()));
    assert_eq!((meta.cluster_version(), meta.last_exempt_stream()), (KAFKA, None));
    start(&mut meta, RETENTION_EXEMPTIONS);
    assert_eq!((meta.cluster_version(), meta.last_exempt_stream()), (RETENTION_EXEMPTIONS, None));
}

#[test]
fn a_view_in_the_original_dialect_shows_an_earlier_upgrade() {
    let mut meta = with_timed_stream(KAFKA);
    run(&mut meta, &create_view(Dialect::Original));
    let mut newer = create_view(in_utc());
    if let MetaCommand::CreateView { definition, created_at, .. } = &mut newer {
        definition.name = "newer".into();
        *created_at = Time(10);
    }
    run(&mut meta, &newer);
    run(&mut meta, &create_timed("later", 11));
    assert_eq!(meta.last_exempt_stream(), Some(StreamId(1)));
    assert!(meta.checkpoint()[0] <= 11, "the previous release reads the checkpoint");
    start(&mut meta, RETENTION_EXEMPTIONS);
    assert_eq!(meta.last_exempt_stream(), Some(StreamId(1)));
}

#[test]
fn a_partition_keeps_the_first_exemption_in_fixed_bytes() {
    let exempt = Exempt { end: Offset(2), newest_event: Time(7) };
    let fields = "02000000000000000700000000000000";
    assert_eq!(hex(&Command::Exempt(exempt).encode()), format!("0106{fields}"));
    let mut partition = Partition::default();
    let steps = [
        (Command::Exempt(exempt), "00"),
        (Command::Exempt(Exempt::ALL), "00"),
        (Command::Expire { producers: Vec::new() }, "01"),
    ];
    for (command, has_expired) in steps {
        partition.apply(Index(1), &command.encode()).unwrap();
        let checkpoint = partition.checkpoint();
        assert_eq!(hex(&checkpoint), format!("03{}{has_expired}{fields}", "00".repeat(28)));
        assert_eq!(Partition::restore(&checkpoint).unwrap(), partition);
        assert_eq!(partition.exempt(), Some(exempt));
    }
}
