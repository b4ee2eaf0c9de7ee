//! Validates and parses the Parquet footer of a segment.
//!
//! The `parquet` crate trusts a footer: it allocates for the declared numbers of row groups and
//! columns, recurses into nested columns, and allocates for the declared byte ranges. A failed
//! allocation or a stack overflow aborts the process. So a footer is first verified against its
//! checksum, and then checked against its own size and that of the file, because another node may
//! have sent a malformed footer with a valid checksum.

use std::io::{Read, Seek};
use std::sync::Arc;

use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};

use super::{Segment, TRAILER_BYTES, read_footer};
use crate::error::StoreError;

/// Maximum nesting depth of Thrift structs and lists. Valid footers have seven levels.
pub(super) const DEPTH_MAX: usize = 16;

/// Maximum nesting depth of columns. It exceeds the depth that readers accept in the Arrow schema,
/// which the file also contains.
const COLUMN_DEPTH_MAX: usize = 128;

impl Segment {
    /// Reads the footer and trailer, and verifies them against their checksum.
    pub(super) fn footer(&self, file: &mut (impl Read + Seek)) -> Result<Vec<u8>, StoreError> {
        let footer = read_footer(file).map_err(|error| self.health.unreadable(error))?;
        let matches = footer.len() as u64 == self.checksums.footer_bytes
            && crc32fast::hash(&footer) == self.checksums.footer;
        if matches {
            Ok(footer)
        } else {
            Err(self.health.corrupt("its footer checksum does not match"))
        }
    }

    /// Reads, verifies and parses the footer.
    pub(crate) fn metadata(
        &self,
        file: &mut (impl Read + Seek),
    ) -> Result<Arc<ParquetMetaData>, StoreError> {
        let footer = match self.tiered {
            Some(_) => read_footer(file).map_err(|error| self.corrupt(&error.to_string()))?,
            None => self.footer(file)?,
        };
        let metadata = self.parse_footer(&footer);
        metadata.map(Arc::new).map_err(|reason| self.corrupt(&reason))
    }

    /// Parses a footer with its trailer. Fails if it is malformed or inconsistent with this
    /// segment.
    pub(crate) fn parse_footer(&self, footer: &[u8]) -> Result<ParquetMetaData, String> {
        let metadata = parse(footer)?;
        let mut left = self.event_count();
        for group in metadata.row_groups() {
            let row_count = u64::try_from(group.num_rows()).ok();
            let after = row_count.and_then(|row_count| left.checked_sub(row_count));
            left = after.ok_or("its footer declares more rows than the manifest")?;
            if !group.columns().iter().all(|column| is_inside(column, self.parquet_bytes())) {
                return Err("its footer points outside the file".into());
            }
        }
        Ok(metadata)
    }
}

/// True if all byte ranges of a column chunk lie within the file.
fn is_inside(column: &ColumnChunkMetaData, file_bytes: u64) -> bool {
    let first_page = column.dictionary_page_offset().unwrap_or(column.data_page_offset());
    let length = |length: Option<i32>| length.map_or(0, i64::from);
    let ranges = [
        (Some(first_page), column.compressed_size()),
        (Some(column.data_page_offset()), 0),
        (column.column_index_offset(), length(column.column_index_length())),
        (column.offset_index_offset(), length(column.offset_index_length())),
        (column.bloom_filter_offset(), length(column.bloom_filter_length())),
    ];
    ranges.into_iter().all(|(start, length)| {
        let (start, length) = (u64::try_from(start.unwrap_or(0)), u64::try_from(length));
        let end = start.ok().zip(length.ok()).and_then(|(start, length)| start.checked_add(length));
        end.is_some_and(|end| end <= file_bytes)
    })
}

fn parse(footer: &[u8]) -> Result<ParquetMetaData, String> {
    let length =
        footer.len().checked_sub(TRAILER_BYTES as usize).ok_or("its footer is truncated")?;
    let thrift = &footer[..length];
    if ThriftWalker::new(thrift).fields(FILE, DEPTH_MAX).is_none() {
        return Err("its footer is malformed".into());
    }
    ParquetMetaDataReader::decode_metadata(thrift).map_err(|error| error.to_string())
}

/// The type that the `parquet` parser expects for a Thrift field. The parser goes by the field id
/// and ignores the declared wire type, so a mismatch could desynchronize it.
#[derive(Clone, Copy)]
pub(super) enum Field {
    /// Any wire type. The parser skips the field, or checks its type itself.
    Any,
    Byte,
    Int,
    Double,
    Bytes,
    Struct(&'static [Field]),
    /// A list, with the fields of its elements if they are structs.
    List(&'static [Field]),
    /// A list of booleans.
    BoolList,
    /// The list of schema elements.
    Columns,
    /// The name of a column.
    Name,
    /// The number of children of a column.
    Children,
    /// The compressed size of a page, excluding its header.
    CompressedSize,
    /// The uncompressed size of a page.
    UncompressedSize,
}

use Field::{
    Any, BoolList, Byte, Bytes, Children, Columns, CompressedSize, Double, Int, List, Name, Struct,
    UncompressedSize,
};

// The structs of `parquet.thrift`, with their fields in id order, starting at 1.

const EMPTY: Field = Struct(&[]);
const FILE: &[Field] =
    &[Int, Columns, Int, List(ROW_GROUP), List(&[Bytes, Bytes]), Bytes, List(&[EMPTY])];
const COLUMN: &[Field] = &[Int, Int, Int, Name, Children, Int, Int, Int, Int, Struct(LOGICAL_TYPE)];
const LOGICAL_TYPE: &[Field] = &[
    EMPTY,
    EMPTY,
    EMPTY,
    EMPTY,
    Struct(&[Int, Int]),
    EMPTY,
    TIME,
    TIME,
    Any,
    Struct(&[Byte, Any]),
    EMPTY,
    EMPTY,
    EMPTY,
    EMPTY,
    EMPTY,
    Struct(&[Byte]),
    Struct(&[Bytes]),
    Struct(&[Bytes, Int]),
];
const TIME: Field = Struct(&[Any, Struct(&[EMPTY, EMPTY, EMPTY])]);
const ROW_GROUP: &[Field] = &[List(CHUNK), Int, Int, List(&[Int, Any, Any]), Int, Any, Int];
const CHUNK: &[Field] = &[Bytes, Int, Struct(CHUNK_CONTENT), Int, Int, Int, Int];
const CHUNK_CONTENT: &[Field] = &[
    Int,
    List(&[]),
    Any,
    Int,
    Int,
    Int,
    Int,
    Any,
    Int,
    Int,
    Int,
    Struct(STATISTICS),
    List(&[Int, Int, Int]),
    Int,
    Int,
    Struct(&[Int, List(&[]), List(&[])]),
    Struct(&[Struct(&[Double; 8]), List(&[])]),
];
pub(super) const STATISTICS: &[Field] = &[Bytes, Bytes, Int, Int, Bytes, Bytes, Any, Any];

/// Walks Thrift compact protocol data without decoding it, consuming the same bytes as the parser
/// will. Methods return `None` if a field's wire type differs from the expected one, or if a count
/// exceeds the remaining input.
pub(super) struct ThriftWalker<'a> {
    pub(super) rest: &'a [u8],
    /// The name length of the last column.
    name_bytes: usize,
    /// The child count of the last column.
    children: usize,
    /// The compressed size of a page, or a negative value if it was absent.
    pub(super) compressed_bytes: i64,
    /// The uncompressed size of a page, or a negative value if it was absent.
    pub(super) uncompressed_bytes: i64,
}

impl ThriftWalker<'_> {
    pub(super) fn new(rest: &[u8]) -> ThriftWalker<'_> {
        ThriftWalker {
            rest,
            name_bytes: 0,
            children: 0,
            compressed_bytes: -1,
            uncompressed_bytes: -1,
        }
    }

    /// Walks the fields of a struct.
    pub(super) fn fields(&mut self, known: &[Field], depth: usize) -> Option<()> {
        let mut id = 0_i16;
        loop {
            let head = self.byte()?;
            let kind = head & 0x0f;
            if kind == 0 {
                return Some(());
            }
            id = match head >> 4 {
                0 => i16::try_from(self.signed()?).ok()?,
                step => id.checked_add(step.into())?,
            };
            let index = usize::try_from(id).ok().and_then(|id| id.checked_sub(1));
            let field = index.and_then(|index| known.get(index));
            self.value(kind, *field.unwrap_or(&Any), depth)?;
        }
    }

    fn value(&mut self, kind: u8, field: Field, depth: usize) -> Option<()> {
        match (kind, field) {
            // A boolean, whose value is in the wire type.
            (1 | 2, Any) => Some(()),
            (3, Any | Byte) => self.skip(1),
            (4..=6, Any | Int) => self.number().map(drop),
            (4..=6, Children) => {
                self.children = usize::try_from(self.signed()?).ok()?;
                Some(())
            }
            (4..=6, CompressedSize) => {
                self.compressed_bytes = self.signed()?;
                Some(())
            }
            (4..=6, UncompressedSize) => {
                self.uncompressed_bytes = self.signed()?;
                Some(())
            }
            (7, Any | Double) => self.skip(8),
            (8, Any | Bytes | Name) => {
                let length = usize::try_from(self.number()?).ok()?;
                if matches!(field, Name) {
                    self.name_bytes = length;
                }
                self.skip(length)
            }
            (9 | 10, Any) => self.list(&[], depth),
            (9 | 10, List(fields)) => self.list(fields, depth),
            (9 | 10, BoolList) => {
                // One byte per element.
                let head = self.byte()?;
                let count = self.count(head)?;
                self.skip(count)
            }
            (9 | 10, Columns) => self.columns(depth),
            (12, Any) => self.fields(&[], depth.checked_sub(1)?),
            (12, Struct(fields)) => self.fields(fields, depth.checked_sub(1)?),
            _ => None,
        }
    }

    fn list(&mut self, fields: &'static [Field], depth: usize) -> Option<()> {
        let (kind, count) = self.list_head()?;
        let item = if kind == 12 { Struct(fields) } else { Any };
        (0..count).try_for_each(|_| self.value(kind, item, depth.checked_sub(1)?))
    }

    /// Walks the schema elements, which are a tree of columns in preorder.
    fn columns(&mut self, depth: usize) -> Option<()> {
        // The parser materializes the full path of every leaf column.
        let path_bytes_max = self.rest.len().saturating_mul(DEPTH_MAX);
        let mut path_bytes = 0_usize;
        // For each ancestor of the next column: its remaining children and its path length.
        let mut ancestors: Vec<(usize, usize)> = Vec::new();
        let (kind, count) = self.list_head()?;
        let mut awaited = 1_usize;
        for after in (0..count).rev() {
            (self.name_bytes, self.children) = (0, 0);
            self.value(kind, Struct(COLUMN), depth.checked_sub(1)?)?;
            awaited = awaited.checked_sub(1)?.checked_add(self.children)?;
            let path = ancestors.last().map_or(0, |(_, path)| path + 1 + self.name_bytes);
            if let Some((to_come, _)) = ancestors.last_mut() {
                *to_come -= 1;
            }
            if self.children == 0 {
                path_bytes += path;
            } else {
                ancestors.push((self.children, path));
            }
            if after < awaited || path_bytes_max < path_bytes || COLUMN_DEPTH_MAX < ancestors.len()
            {
                return None;
            }
            while ancestors.pop_if(|(to_come, _)| *to_come == 0).is_some() {}
        }
        Some(())
    }

    /// Reads the element type and length of a list.
    fn list_head(&mut self) -> Option<(u8, usize)> {
        let head = self.byte()?;
        let count = self.count(head)?;
        // Every element takes at least one byte. The exception is booleans, which the parser skips
        // without consuming input, but no writer produces such lists here.
        let kind = head & 0x0f;
        let is_valid = count <= self.rest.len() && (2 < kind || count == 0);
        is_valid.then_some((kind, count))
    }

    /// Reads the length of a list that starts with the byte `head`.
    fn count(&mut self, head: u8) -> Option<usize> {
        match head >> 4 {
            15 => usize::try_from(self.number()?).ok(),
            few => Some(usize::from(few)),
        }
    }

    fn byte(&mut self) -> Option<u8> {
        let (&byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(byte)
    }

    /// Reads an unsigned LEB128 varint.
    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// Reads a zigzag-encoded varint.
    fn signed(&mut self) -> Option<i64> {
        let number = self.number()?;
        Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }

    fn skip(&mut self, count: usize) -> Option<()> {
        self.rest = self.rest.get(count..)?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use alluvium_core::ids::GroupId;
    use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, new_null_array};
    use arrow::datatypes::{DataType, Field as ArrowField, IntervalUnit, Schema, TimeUnit};

    use super::super::encode::Encoder;
    use super::*;

    /// A footer prefix with version 1 and one integer column, "a".
    const BEGIN: &[u8] = b"\x15\x02\x19\x2c\x48\x01r\x15\x02\0\x15\x04\x25\0\x18\x01a\0";

    /// Encodes version 1 and the header of a list of `count` columns.
    fn columns(count: u8) -> Vec<u8> {
        vec![0x15, 0x02, 0x19, 0xfc, 0x80 | (count & 0x7f), count >> 7]
    }

    /// Encodes a nested column. `children` is the zigzag-encoded (doubled) child count.
    fn nested(name: &[u8], children: &[u8]) -> Vec<u8> {
        let length = u8::try_from(name.len()).unwrap();
        let length = [0x80 | (length & 0x7f), length >> 7];
        [&b"\x35\x02\x18"[..], &length, name, b"\x15", children, b"\0"].concat()
    }

    fn assert_rejected(thrift: &[&[u8]]) {
        let mut footer = thrift.concat();
        footer.extend([0; TRAILER_BYTES as usize]);
        assert_eq!(parse(&footer).unwrap_err(), "its footer is malformed", "{thrift:x?}");
    }

    #[test]
    fn rejects_counts_that_exceed_the_footer() {
        // 2^31 - 1 row groups, for which the parser would allocate 200 GB at once.
        const ROW_GROUPS: &[u8] = b"\x09\x08\xfc\xff\xff\xff\xff\x07";
        assert_rejected(&[BEGIN, b"\x16\x02", ROW_GROUPS, b"\0"]);
        // The row groups are hidden in a row count declared as a string. The parser would read an
        // integer there, and then the row groups.
        assert_rejected(&[BEGIN, b"\x18\x08", ROW_GROUPS, b"\0"]);
        // The same trick in the size field of a valid row group.
        let chunk = b"\x26\0\x1c\x15\x04\x19\x05\x25\0\x16\x02\x16\x02\x16\x02\x26\0\0\0";
        let row_group = [&b"\x16\x02\x19\x1c\x19\x1c"[..], chunk, b"\x18\x0b\x16\x02\0"].concat();
        assert_rejected(&[BEGIN, &row_group, ROW_GROUPS, b"\0\0"]);
        // The row groups are hidden in a list of eight booleans, which the parser skips without
        // consuming input.
        assert_rejected(&[BEGIN, b"\x16\x02\x09\x28\x81", ROW_GROUPS, b"\0"]);
        // Skipping 2^31 - 1 booleans would take seconds.
        assert_rejected(&[BEGIN, b"\x09\x28\xf1\xff\xff\xff\xff\x07\0"]);
        // A first column with 2^30 children would allocate 8 GB.
        assert_rejected(&[
            &columns(2),
            &nested(b"r", b"\x80\x80\x80\x80\x08"),
            &nested(b"a", b"\0"),
            b"\0",
        ]);
    }

    #[test]
    fn limits_column_nesting() {
        let chain = |count: u8| {
            let mut thrift = columns(count);
            for _ in 1..count {
                thrift.extend(nested(b"a", b"\x02"));
            }
            thrift.extend(nested(b"a", b"\0"));
            thrift
        };
        assert_rejected(&[&chain(200), b"\0"]);
        // This depth passes validation. The parser then rejects the footer for its missing fields.
        let shallow = [&chain(100)[..], &[0; 1 + TRAILER_BYTES as usize]].concat();
        assert!(parse(&shallow).unwrap_err().contains("num_rows is missing"));
        // The parser materializes each column's path, here thousands of bytes for a few input
        // bytes.
        let mut wide = columns(255);
        wide.extend(nested(b"r", b"\x02"));
        (0..50).for_each(|_| wide.extend(nested(&[b'a'; 200], b"\x02")));
        wide.extend(nested(b"a", b"\x96\x03"));
        (0..203).for_each(|_| wide.extend(nested(b"a", b"\0")));
        assert_rejected(&[&wide, b"\0"]);
    }

    /// Writes a segment of three events with one column of each type.
    fn written(path: &Path) -> Segment {
        let text = DataType::Utf8;
        let fields =
            vec![ArrowField::new("a", text.clone(), true), ArrowField::new("b", text, true)];
        let types = [
            DataType::Boolean,
            DataType::Int16,
            DataType::Int32,
            DataType::Float32,
            DataType::Float64,
            DataType::Decimal128(9, 2),
            DataType::Binary,
            DataType::Date32,
            DataType::Time64(TimeUnit::Microsecond),
            DataType::Timestamp(TimeUnit::Microsecond, None),
            DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            DataType::Interval(IntervalUnit::MonthDayNano),
            DataType::new_list(DataType::Struct(fields.into()), true),
        ];
        let mut columns: Vec<(String, ArrayRef)> = vec![
            ("id".into(), Arc::new(Int64Array::from(vec![-4, 5, 6]))),
            ("name".into(), Arc::new(StringArray::from(vec![Some("ann"), None, Some("ben")]))),
        ];
        for data_type in types {
            columns.push((data_type.to_string(), new_null_array(&data_type, 3)));
        }
        let fields = columns
            .iter()
            .map(|(name, column)| ArrowField::new(name, column.data_type().clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let arrays = columns.into_iter().map(|(_, column)| column).collect();
        let rows = RecordBatch::try_new(Arc::clone(&schema), arrays).unwrap();
        let mut encoder =
            Encoder::with_schema(GroupId(7), path, &schema, &[], Box::new(|_| true)).unwrap();
        encoder.write(&rows).unwrap();
        crate::fuzz::segment(path.to_path_buf(), encoder.finish().unwrap())
    }

    #[test]
    fn checks_the_footer_against_the_manifest() {
        let dir = tempfile::tempdir().unwrap();
        let mut segment = written(&dir.path().join("file"));
        let footer = read_footer(&mut segment.open_unverified().unwrap()).unwrap();
        let metadata = segment.parse_footer(&footer).unwrap();
        assert_eq!(metadata.file_metadata().num_rows(), 3);
        segment.file_bytes = 100;
        let error = segment.parse_footer(&footer).unwrap_err();
        assert_eq!(error, "its footer points outside the file");
        segment.end = segment.first.advance(2);
        let error = segment.parse_footer(&footer).unwrap_err();
        assert_eq!(error, "its footer declares more rows than the manifest");
    }
}
