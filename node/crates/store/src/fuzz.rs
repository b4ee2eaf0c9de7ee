//! Fuzz targets for data that is read from disk or received in snapshot offers.
//!
//! Half of the inputs get valid checksums, as if another node had written them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use alluvium_core::ids::{GroupId, Index, Offset, SegmentId, Term};
use alluvium_core::replica::{EntryKind, LogEntry, LogPosition};
use alluvium_core::time::Time;
use arrow::array::{ArrayRef, Decimal128Array, Float64Array, Int64Array, RecordBatch, StringArray};
use bytes::Bytes;
use cluster_fuzz::Target;

use crate::entry;
use crate::keys::add_checksum;
use crate::segment::encode::{Content, Encoder, OFFSET};
use crate::segment::health::Health;
use crate::segment::stub;
use crate::segment::{Segment, file_name, manifest, read_footer};
use crate::snapshot::{SegmentOffer, SnapshotOffer};

const GROUP: GroupId = GroupId(7);

/// Writes a segment with one column for each kind of encoding.
pub(crate) fn written(dir: &Path) -> Segment {
    let money = Decimal128Array::from(vec![150, -1, 0]).with_precision_and_scale(9, 2).unwrap();
    let columns: [(&str, ArrayRef); 4] = [
        ("name", Arc::new(StringArray::from(vec![Some("ann"), None, Some("ben")]))),
        ("price", Arc::new(money)),
        ("speed", Arc::new(Float64Array::from(vec![0.5, -0.0, 3.0]))),
        (OFFSET, Arc::new(Int64Array::from(vec![4, 5, 6]))),
    ];
    let rows = RecordBatch::try_from_iter(columns).unwrap();
    let path = dir.join(file_name(SegmentId(1)));
    let mut encoder =
        Encoder::with_schema(GROUP, &path, rows.schema_ref(), &[], Box::new(|_| true)).unwrap();
    encoder.write(&rows).unwrap();
    segment(path, encoder.finish().unwrap())
}

/// Describes a file of three events as a segment.
pub(crate) fn segment(path: PathBuf, content: Content) -> Segment {
    let Content { file_bytes, checksums, blocks, columns, .. } = content;
    let health = Health::new(GroupId(1), path.clone());
    Segment {
        gap_count: 0,
        compaction: Default::default(),
        group: GROUP,
        id: SegmentId(1),
        first: Offset(4),
        end: Offset(7),
        file_bytes,
        level: 1,
        created_at: Time(1),
        oldest_appended_at: Time(2),
        newest_appended_at: Time(3),
        event_times: Some((Time(-3), Time(4))),
        columns: Arc::new(columns),
        path,
        checksums,
        condemned: AtomicBool::new(false),
        blocks: blocks.into(),
        tiered: None,
        health,
    }
}

#[test]
fn log_entry() {
    const INDEX: Index = Index(9);
    let reference = Some(entry::Reference { number: 1, checksum: 2 });
    let kinds = [
        (EntryKind::Normal, None),
        (EntryKind::ConfChange, None),
        (EntryKind::ConfChangeV2, None),
        (EntryKind::Normal, reference),
    ];
    let seeds = kinds.map(|(kind, reference)| {
        let (context, data) = (Bytes::from_static(b"read"), Bytes::from_static(b"a command"));
        let mut value = Vec::new();
        entry::encode(
            GROUP,
            &LogEntry { index: INDEX, term: Term(2), kind, context, data },
            reference,
            &mut value,
        );
        value
    });
    let target = Target::new("log_entry", env!("CARGO_MANIFEST_DIR"));
    let target = target.repair(|value| entry::repair(GROUP, INDEX, value));
    target.run(seeds.to_vec(), |input| {
        let Ok((read, reference)) = entry::decode(GROUP, INDEX, input) else { return };
        let mut again = Vec::new();
        entry::encode(GROUP, &read, reference, &mut again);
        assert_eq!(again, input, "the encoding is canonical");
    });
}

#[test]
fn encoded_rows() {
    let names = Arc::new(StringArray::from(vec![Some("ann"), None])) as ArrayRef;
    let rows = RecordBatch::try_from_iter([("name", names)]).unwrap();
    let seed = crate::EncodedRows::encode(GROUP, &[rows], &[]).unwrap().payload().to_vec();
    Target::new("encoded_rows", env!("CARGO_MANIFEST_DIR")).run(vec![seed], |input| {
        let Ok(read) = crate::EncodedRows::parse(&Bytes::copy_from_slice(input)) else { return };
        assert!(input.ends_with(&read.file.bytes));
    });
}

#[test]
fn view_message() {
    let chunk = crate::ViewChunk { preceding: 2, rows: vec![(b"key".to_vec(), b"value".to_vec())] };
    Target::new("view_message", env!("CARGO_MANIFEST_DIR")).run(
        vec![chunk.to_message()],
        |input| {
            let Some(read) = crate::ViewChunk::from_message(input) else { return };
            assert_eq!(read.to_message(), input, "the encoding is canonical");
        },
    );
}

#[test]
fn snapshot_offer() {
    fn repair(row: &mut Vec<u8>) {
        row.truncate(row.len().saturating_sub(4));
        *row = add_checksum(row);
    }
    let dir = tempfile::tempdir().unwrap();
    let seeds = vec![manifest::encode(&written(dir.path()))];
    // Each bound of a few bytes decodes to an array of a few hundred bytes, and the target holds
    // four copies.
    let target = Target::new("snapshot_offer", env!("CARGO_MANIFEST_DIR")).repair(repair);
    target.heap(256, 64 << 10).run(seeds, |input| {
        let described = manifest::decode(GROUP, SegmentId(2), Path::new("/nowhere"), input);
        let Ok(segment) = described else { return };
        let offer = SnapshotOffer {
            position: LogPosition { index: Index(3), term: Term(1) },
            start: segment.first,
            sealed_end: segment.end,
            segments: vec![SegmentOffer::new(&segment)],
        };
        let Ok(taken) = offer.describe(GROUP, Path::new("/nowhere")) else { return };
        assert_eq!(manifest::encode(&taken[0]), manifest::encode(&segment));
    });
}

#[test]
fn segment_footer() {
    let dir = tempfile::tempdir().unwrap();
    let segment = written(dir.path());
    let seeds = vec![read_footer(&mut segment.open().unwrap()).unwrap()];
    // A row group takes a few bytes in the footer and a few hundred bytes once decoded.
    let target = Target::new("segment_footer", env!("CARGO_MANIFEST_DIR")).heap(512, 256 << 10);
    target.run(seeds, |input| {
        if let Ok(read) = segment.parse_footer(input) {
            assert!(read.num_row_groups() <= input.len());
        }
    });
}

#[test]
fn tier_stub() {
    fn repair(bytes: &mut Vec<u8>) {
        let body = add_checksum(&bytes[..bytes.len().saturating_sub(12)]);
        *bytes = [&body[..], &(body.len() as u32).to_le_bytes(), b"PAR1"].concat();
    }
    let dir = tempfile::tempdir().unwrap();
    let segment = written(dir.path());
    let seed = stub::encode(7, "a/b.parquet", &segment, segment.open().unwrap().block_checksums());
    let target = Target::new("tier_stub", env!("CARGO_MANIFEST_DIR")).repair(repair);
    target.heap(256, 64 << 10).run(vec![seed.to_vec()], |input| {
        let Ok(stub::Stub { content, file, blocks }) = stub::decode(GROUP, input) else { return };
        let again = stub::decode(GROUP, &stub::encode(file.upload, &file.key, &content, &blocks));
        assert_eq!(again.unwrap().blocks, blocks);
    });
}
