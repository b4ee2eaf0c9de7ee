//! The encoding of a segment's manifest row.
//!
//! ```text
//! version 1 u8 | first u64 | end u64 | file bytes u64 | level u32 | created i64 |
//! oldest appended i64 | newest appended i64 | optional event times (i64, i64) |
//! CRC32 of the file u32 | CRC32 of the footer u32 | footer bytes u64 |
//! list of column statistics | CRC32
//! ```
//!
//! Version 2 is that of a tiered segment, whose file is a stub. Before the last CRC32, it has:
//!
//! ```text
//! upload u64 | key text | bytes and the three checksum fields of the Parquet file
//! ```
//!
//! Version 3 is that of a segment that has gaps or was compacted. After the statistics, it has:
//!
//! ```text
//! gaps u64 | compaction end u64 | tombstones end u64 | tiered flag | if so, as in version 2
//! ```
//!
//! [`super::statistics`] encodes the column statistics. The group and segment id are in the key,
//! and determine the file's path.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{GroupId, Offset, SegmentId};
use alluvium_core::meta::cleanup::CompactionPoint;
use alluvium_core::time::Time;

use super::health::Health;
use super::tier::RemoteFile;
use super::{Checksums, Segment, file_name, statistics};
use crate::keys::{add_checksum, strip_checksum};

const VERSION: u8 = 1;
const VERSION_TIERED: u8 = 2;
const VERSION_SPARSE: u8 = 3;

/// The largest valid end offset, which no partition reaches. Files store offsets as signed
/// integers.
pub(crate) const END_MAX: Offset = Offset(1 << 62);

/// The largest valid level. A merge has at least four inputs, so no segment can exceed it.
const LEVEL_MAX: u32 = 32;

pub(crate) fn encode(segment: &Segment) -> Vec<u8> {
    let mut row = Writer::with_capacity(128 + 64 * segment.columns.len());
    let is_sparse = segment.gap_count != 0 || segment.compaction != CompactionPoint::default();
    let dense_version = if segment.tiered.is_some() { VERSION_TIERED } else { VERSION };
    row.u8(if is_sparse { VERSION_SPARSE } else { dense_version });
    row.u64(segment.first.0);
    row.u64(segment.end.0);
    row.u64(segment.file_bytes);
    row.u32(segment.level);
    row.i64(segment.created_at.0);
    row.i64(segment.oldest_appended_at.0);
    row.i64(segment.newest_appended_at.0);
    row.flag(segment.event_times.is_some());
    if let Some((oldest, newest)) = segment.event_times {
        row.i64(oldest.0);
        row.i64(newest.0);
    }
    encode_checksums(segment.checksums, &mut row);
    row.count(segment.columns.len());
    for column in segment.columns.iter() {
        statistics::encode(column, &mut row);
    }
    if is_sparse {
        row.u64(segment.gap_count);
        segment.compaction.encode(&mut row);
        row.flag(segment.tiered.is_some());
    }
    if let Some(file) = &segment.tiered {
        row.u64(file.upload);
        row.text(&file.key);
        row.u64(file.file_bytes);
        encode_checksums(file.checksums, &mut row);
    }
    add_checksum(&row.finish())
}

fn encode_checksums(checksums: Checksums, row: &mut Writer) {
    row.u32(checksums.file);
    row.u32(checksums.footer);
    row.u64(checksums.footer_bytes);
}

fn decode_checksums(row: &mut Reader<'_>) -> Result<Checksums, Malformed> {
    Ok(Checksums { file: row.u32()?, footer: row.u32()?, footer_bytes: row.u64()? })
}

fn decode_tiered(row: &mut Reader<'_>) -> Result<RemoteFile, Malformed> {
    let (upload, key, file_bytes) = (row.u64()?, row.text()?.to_owned(), row.u64()?);
    Ok(RemoteFile {
        upload,
        key,
        file_bytes,
        checksums: decode_checksums(row)?,
        tier: OnceLock::new(),
    })
}

pub(crate) fn decode(
    group: GroupId,
    id: SegmentId,
    dir: &Path,
    encoded: &[u8],
) -> Result<Segment, Malformed> {
    let mut row = Reader::new(strip_checksum(encoded)?);
    let version = row.version_up_to(VERSION_SPARSE)?;
    let first = Offset(row.u64()?);
    let end = Offset(row.u64()?);
    if end <= first {
        return Err(Malformed::inconsistent(format!("{id} holds no events")));
    }
    if END_MAX < end {
        return Err(Malformed::inconsistent(format!("{id} ends at {end}")));
    }
    let file_bytes = row.u64()?;
    let level = row.u32()?;
    if LEVEL_MAX < level {
        return Err(Malformed::inconsistent(format!("{id} was merged {level} times")));
    }
    let created_at = Time(row.i64()?);
    let oldest_appended_at = Time(row.i64()?);
    let newest_appended_at = Time(row.i64()?);
    let event_times = if row.flag()? { Some((Time(row.i64()?), Time(row.i64()?))) } else { None };
    let checksums = decode_checksums(&mut row)?;
    let count = row.count(statistics::ENCODED_BYTES_MIN)?;
    let mut columns = Vec::with_capacity(count);
    for _ in 0..count {
        let column = statistics::decode(&mut row)?;
        if end.since(first) < column.null_count {
            return Err(Malformed::inconsistent(format!("{id} has more nulls than events")));
        }
        columns.push(column);
    }
    let (gap_count, compaction, is_tiered) = if version == VERSION_SPARSE {
        (row.u64()?, CompactionPoint::decode(&mut row)?, row.flag()?)
    } else {
        (0, CompactionPoint::default(), version == VERSION_TIERED)
    };
    if end.since(first) < gap_count {
        return Err(Malformed::inconsistent(format!("{id} has more gaps than offsets")));
    }
    let tiered = is_tiered.then(|| decode_tiered(&mut row)).transpose()?;
    row.end()?;
    Ok(Segment {
        group,
        id,
        first,
        end,
        gap_count,
        compaction,
        file_bytes,
        level,
        created_at,
        oldest_appended_at,
        newest_appended_at,
        event_times,
        columns: Arc::new(columns),
        path: dir.join(file_name(id)),
        checksums,
        tiered,
        condemned: AtomicBool::new(false),
        blocks: OnceLock::new(),
        health: Health::new(group, dir.join(file_name(id))),
    })
}

#[cfg(test)]
mod tests {
    use arrow::array::{
        ArrayRef, BinaryArray, BooleanArray, Date32Array, Decimal128Array, Float32Array,
        Float64Array, Int16Array, Int32Array, Int64Array, StringArray, Time64MicrosecondArray,
        TimestampMicrosecondArray,
    };

    use super::super::{ColumnStatistics, stub};
    use super::*;

    fn columns() -> Vec<ColumnStatistics> {
        let utc = TimestampMicrosecondArray::from(vec![i64::MIN, 5]).with_timezone("UTC");
        let money = Decimal128Array::from(vec![-1, i128::MAX / 2]);
        let arrays: Vec<ArrayRef> = vec![
            Arc::new(BooleanArray::from(vec![false, true])),
            Arc::new(Int16Array::from(vec![i16::MIN, 1])),
            Arc::new(Int32Array::from(vec![-7, i32::MAX])),
            Arc::new(Int64Array::from(vec![i64::MIN, i64::MAX])),
            Arc::new(Float32Array::from(vec![-0.0, f32::INFINITY])),
            Arc::new(Float64Array::from(vec![f64::NEG_INFINITY, 0.1])),
            Arc::new(money.with_precision_and_scale(38, 4).unwrap()),
            Arc::new(StringArray::from(vec!["", "grüße"])),
            Arc::new(BinaryArray::from(vec![&b"\0"[..], &b"\xff"[..]])),
            Arc::new(Date32Array::from(vec![-1, 20_000])),
            Arc::new(Time64MicrosecondArray::from(vec![0, 86_399_999_999])),
            Arc::new(TimestampMicrosecondArray::from(vec![-1, 1])),
            Arc::new(utc),
        ];
        let mut columns = Vec::new();
        for (index, array) in arrays.into_iter().enumerate() {
            columns.push(ColumnStatistics {
                name: format!("c{index}"),
                min: Some(array.slice(0, 1)),
                max: (index != 3).then(|| array.slice(1, 1)),
                null_count: index as u64,
            });
        }
        columns.push(ColumnStatistics { name: "n".into(), min: None, max: None, null_count: 9 });
        columns
    }

    const DIR: &str = "/nowhere/7";

    fn segment() -> Segment {
        Segment {
            gap_count: 0,
            compaction: CompactionPoint::default(),
            group: GroupId(7),
            id: SegmentId(12),
            first: Offset(100),
            end: Offset(200),
            file_bytes: 4_711,
            level: 2,
            created_at: Time(1),
            oldest_appended_at: Time(2),
            newest_appended_at: Time(3),
            event_times: None,
            columns: Arc::new(columns()),
            path: Path::new(DIR).join(file_name(SegmentId(12))),
            checksums: Checksums { file: 1, footer: 2, footer_bytes: 3 },
            tiered: None,
            condemned: AtomicBool::new(false),
            blocks: OnceLock::new(),
            health: Health::new(GroupId(7), Path::new(DIR).join(file_name(SegmentId(12)))),
        }
    }

    fn read(row: &[u8]) -> Result<Segment, Malformed> {
        decode(GroupId(7), SegmentId(12), Path::new(DIR), row)
    }

    #[test]
    fn rows_round_trip() {
        for event_times in [None, Some((Time(-3), Time(4)))] {
            let mut segment = segment();
            segment.event_times = event_times;
            let row = encode(&segment);
            assert_eq!(format!("{:?}", read(&row).unwrap()), format!("{segment:?}"));
            assert!(read(&row[1..]).is_err());
        }
    }

    /// The fields that version 3 adds. Later releases must read them.
    #[test]
    fn gaps_and_compaction_keep_their_stored_form() {
        let dense = encode(&segment());
        let added = b"\x01\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\0";
        let row = add_checksum(&[&[3], &strip_checksum(&dense).unwrap()[1..], added].concat());
        let sparse = decode(GroupId(1), SegmentId(1), Path::new(""), &row).unwrap();
        let point = CompactionPoint { end: Offset(9), tombstones_end: Offset(7) };
        assert_eq!((sparse.gap_count, sparse.compaction), (1, point));
        assert_eq!(encode(&sparse), row);
    }

    /// A stub of version 1 and a row of version 2. Later releases must read them.
    const STUB: &str = "\
        01090000000000000003000000612f624e000000016400000000000000c80000000000000067120000000000\
        0002000000010000000000000002000000000000000300000000000000000100000002000000030000000000\
        000000000000196fb72a010000004d000000a40b3ee36e00000050415231";
    const TIERED_ROW: &str = "\
        026400000000000000c800000000000000671200000000000002000000010000000000000002000000000000\
        000300000000000000000100000002000000030000000000000000000000090000000000000003000000612f\
        62671200000000000001000000020000000300000000000000d61f9386";

    #[test]
    fn the_stored_forms_of_a_tiered_segment_are_kept() {
        let unhex = |text: &str| -> Vec<u8> {
            let pairs = (0..text.len()).step_by(2).map(|at| &text[at..at + 2]);
            pairs.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
        };
        let mut expected = segment();
        expected.columns = Arc::default();
        let stub::Stub { content, file, blocks } = stub::decode(GroupId(7), &unhex(STUB)).unwrap();
        assert_eq!(encode(&content), encode(&expected));
        assert_eq!((file.upload, file.key.as_str(), &blocks[..]), (9, "a/b", &[77][..]));
        expected.tiered = Some(file);
        assert_eq!(format!("{:?}", read(&unhex(TIERED_ROW)).unwrap()), format!("{expected:?}"));
    }

    #[test]
    fn rejects_out_of_range_values() {
        let refused = |change: &dyn Fn(&mut Segment), expected: &str| {
            let mut segment = segment();
            change(&mut segment);
            let reason = read(&encode(&segment)).unwrap_err().to_string();
            assert!(reason.contains(expected), "{reason}");
        };
        refused(&|segment| segment.end = segment.first, "holds no events");
        refused(&|segment| segment.end = Offset(u64::MAX), "ends at 18446744073709551615");
        refused(&|segment| segment.level = u32::MAX, "was merged 4294967295 times");
        refused(&|segment| segment.end = Offset(105), "more nulls than events");
    }
}
