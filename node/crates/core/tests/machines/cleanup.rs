//! The compaction of topics in the catalog, and the appends of mirrors.

use std::ops::Range;

use alluvium_core::ids::{
    Epoch, GroupId, Index, Offset, PartitionNumber, ProducerId, StreamId, ViewId,
};
use alluvium_core::meta::cleanup::{Cleanup, CleanupChange, CompactionPoint, SegmentSummary};
use alluvium_core::meta::holds::HoldChange;
use alluvium_core::meta::{AlterStream, Meta, MetaCommand, MetaOutcome};
use alluvium_core::partition::{Append, Command, Outcome, Part, Partition, ProducerSequence};
use alluvium_core::replica::Machine;
use alluvium_core::schema::SchemaChange;
use alluvium_core::schema::topic::TopicOptions;
use alluvium_core::time::Time;

use super::hex;
use super::holds::{apply, cluster, create_confirmed, dataflow, flush};

const STREAM: StreamId = StreamId(1);
const PARTITION: PartitionNumber = PartitionNumber(0);

fn topic(name: &str, value: &str) -> TopicOptions {
    TopicOptions { settings: [(name.into(), value.into())].into(), ..TopicOptions::default() }
}

fn compacted() -> Meta {
    let mut meta = cluster();
    let definition = &meta.stream("s").unwrap().definition;
    let schema = definition.schema.altered(SchemaChange::RenameColumn(0, "m".into())).unwrap();
    let definition =
        definition.with_schema(schema.with_topic(topic("cleanup.policy", "compact")).unwrap());
    let alter = AlterStream {
        id: STREAM,
        based_on: 0,
        definition,
        readers: [].into(),
        former_queries: [].into(),
    };
    apply(&mut meta, &MetaCommand::AlterStream(alter));
    meta
}

fn compact(end: u64, checked: ViewId) -> MetaCommand {
    let point = CompactionPoint { end: Offset(end), tombstones_end: Offset(1) };
    let change = CleanupChange::Compact { point, checked, at: Time(5_000) };
    MetaCommand::Holds(HoldChange::Clean { stream: STREAM, partition: PARTITION, change })
}

fn cleanup(meta: &Meta) -> Cleanup {
    meta.holds().cleanup(STREAM, PARTITION)
}

#[test]
fn a_point_waits_for_the_views_that_are_older() {
    let mut meta = compacted();
    let view = create_confirmed(&mut meta, "s", dataflow());
    flush(&mut meta, 30, |_| true);
    for (end, checked, is_set) in
        [(31, view, false), (30, ViewId(0), false), (30, view, true), (29, view, false)]
    {
        assert_eq!(apply(&mut meta, &compact(end, checked)) == MetaOutcome::HoldsChanged, is_set);
    }
    assert!(cleanup(&meta).follows(view) && !cleanup(&meta).follows(ViewId(view.0 + 1)));
    meta.restore_holds(GroupId(1), Offset(10)..Offset(20), 0);
    assert_eq!(cleanup(&meta).point.end, Offset(20));
}

#[test]
fn the_settings_decide_when_a_compaction_is_due() {
    let mut meta = compacted();
    apply(&mut meta, &compact(10, ViewId(0)));
    let segment = |first, bytes, at| SegmentSummary {
        offsets: Offset(first)..Offset(first + 10),
        bytes,
        oldest: Time(at),
        newest: Time(at),
        has_tombstones: true,
    };
    let segments = [segment(0, 100, 0), segment(10, 60, 6_000), segment(20, 60, 8_000)];
    for (name, value, held, expected) in [
        ("min.cleanable.dirty.ratio", "0.5", 30, Some((30, 1))),
        ("min.cleanable.dirty.ratio", "0.6", 30, None),
        ("min.compaction.lag.ms", "3", 30, None),
        ("max.compaction.lag.ms", "5", 25, None),
        ("max.compaction.lag.ms", "4", 25, Some((20, 1))),
        ("delete.retention.ms", "6", 10, None),
        ("delete.retention.ms", "5", 10, Some((10, 10))),
    ] {
        let next =
            cleanup(&meta).next_point(&topic(name, value), &segments, Offset(held), Time(10_000));
        assert_eq!(next.map(|it| (it.end.0, it.tombstones_end.0)), expected, "{name}={value}");
    }
}

/// The bytes are those of cluster version 11. Later releases must decode them alike.
#[test]
fn the_stored_forms_are_kept() {
    let place = "010000000000000000000000";
    let point = "0a00000000000000010000000000000007000000000000008813000000000000";
    let command = compact(10, ViewId(7));
    assert!(hex(&command.encode()).ends_with(&format!("05{place}02{point}")));
    let mut meta = compacted();
    apply(&mut meta, &command);
    let stored = format!("01000000{place}0000000000000000{point}0a000000000000008813000000000000");
    assert!(hex(&meta.checkpoint()).contains(&stored));
    assert_eq!(ProducerId(7).as_mirror(), ProducerId(0xa000_0000_0000_0007));
}

#[test]
fn a_mirror_extends_the_log_only_from_its_end() {
    let producer = ProducerId(7);
    let mut partition = Partition::default();
    partition
        .apply(Index(1), &Command::Fence { producer, epoch: Epoch(2), now: Time(0) }.encode())
        .unwrap();
    let part = |epoch, offsets: Range<u64>, event_count| {
        let offsets = Offset(offsets.start)..Offset(offsets.end);
        Part {
            producer: Some(ProducerSequence::of_mirror(producer, Epoch(epoch), offsets)),
            event_count,
        }
    };
    // After the first two come a retry, a fenced part, one that has overtaken, and one that is too
    // long.
    let parts = vec![
        part(2, 0..50, 0),
        part(2, 50..55, 2),
        part(2, 50..55, 2),
        part(1, 55..56, 1),
        part(2, 56..57, 1),
        part(2, 55..56, 2),
        part(2, 55..60, 1),
    ];
    let append = Command::Append(Append { appended_at: Time(0), parts, payload: "rows".into() });
    let Outcome::Appended(appended) = partition.apply(Index(2), &append.encode()).unwrap() else {
        unreachable!()
    };
    assert_eq!(Vec::from_iter(appended.offsets()), [53, 54, 59].map(Offset));
    assert_eq!(appended.kept, [0..2, 8..9]);
    assert_eq!(partition.start()..partition.end(), Offset(50)..Offset(60));
}
