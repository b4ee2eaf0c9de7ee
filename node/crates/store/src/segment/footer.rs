//! What the Parquet file of a segment says of itself.
//!
//! The parser underneath makes room for as many row groups and columns as a footer says there are,
//! and calls itself for columns within columns; readers make room for as many bytes as it says are
//! somewhere. An allocation that fails ends the process, and so does a full stack. So a footer is
//! compared with its checksum first, and then with what it and the file hold: another node may have
//! written a wrong one with its right checksum.

use std::fs::File;
use std::sync::Arc;

use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};

use super::{Segment, TRAILER_BYTES, read_footer};
use crate::error::StoreError;

/// Structures and lists within each other. Footers have seven levels.
pub(super) const DEPTH_MAX: usize = 16;

/// Columns within each other: more than readers take of the Arrow schema, which a file has too.
const COLUMN_DEPTH_MAX: usize = 128;

impl Segment {
    /// The footer as it was written, with everything after it.
    pub(super) fn footer(&self, file: &mut File) -> Result<Vec<u8>, StoreError> {
        let footer = read_footer(file).map_err(|error| self.unreadable(&error))?;
        let matches = footer.len() as u64 == self.checksums.footer_bytes
            && crc32fast::hash(&footer) == self.checksums.footer;
        if matches { Ok(footer) } else { Err(self.corrupt("its footer is not the one written")) }
    }

    /// What the footer says.
    pub(crate) fn metadata(&self, file: &mut File) -> Result<Arc<ParquetMetaData>, StoreError> {
        let metadata = self.understand(&self.footer(file)?);
        metadata.map(Arc::new).map_err(|reason| self.corrupt(&reason))
    }

    /// Reads a footer that comes with everything after it; an error where readers cannot go by it.
    pub(crate) fn understand(&self, footer: &[u8]) -> Result<ParquetMetaData, String> {
        let metadata = parse(footer)?;
        let mut left = self.event_count();
        for group in metadata.row_groups() {
            let row_count = u64::try_from(group.num_rows()).ok();
            let after = row_count.and_then(|row_count| left.checked_sub(row_count));
            left = after.ok_or("its footer counts more rows than there are events")?;
            if !group.columns().iter().all(|column| is_inside(column, self.file_bytes)) {
                return Err("its footer names bytes that it does not have".into());
            }
        }
        Ok(metadata)
    }
}

/// Whether a file has all the bytes that its footer names for a column.
fn is_inside(column: &ColumnChunkMetaData, file_bytes: u64) -> bool {
    let first_page = column.dictionary_page_offset().unwrap_or(column.data_page_offset());
    let length = |length: Option<i32>| length.map_or(0, i64::from);
    let places = [
        (Some(first_page), column.compressed_size()),
        (Some(column.data_page_offset()), 0),
        (column.column_index_offset(), length(column.column_index_length())),
        (column.offset_index_offset(), length(column.offset_index_length())),
        (column.bloom_filter_offset(), length(column.bloom_filter_length())),
    ];
    places.into_iter().all(|(start, length)| {
        let (start, length) = (u64::try_from(start.unwrap_or(0)), u64::try_from(length));
        let end = start.ok().zip(length.ok()).and_then(|(start, length)| start.checked_add(length));
        end.is_some_and(|end| end <= file_bytes)
    })
}

fn parse(footer: &[u8]) -> Result<ParquetMetaData, String> {
    let length = footer.len().checked_sub(TRAILER_BYTES as usize).ok_or("its footer is cut off")?;
    let said = &footer[..length];
    if Walk::new(said).fields(FILE, DEPTH_MAX).is_none() {
        return Err("its footer contradicts itself".into());
    }
    ParquetMetaDataReader::decode_metadata(said).map_err(|error| error.to_string())
}

/// What the parser takes a field for. It goes by the number of a field and not by the kind that the
/// field says it is of, and could be led astray by that.
#[derive(Clone, Copy)]
pub(super) enum Field {
    /// What it says: the parser passes over it, or refuses other kinds itself.
    AsSaid,
    Byte,
    Number,
    Double,
    Bytes,
    Struct(&'static [Field]),
    /// A list; where it has structures, these are their fields.
    List(&'static [Field]),
    /// A list of what is true or false.
    Flags,
    /// The list of columns.
    Columns,
    /// The name of a column.
    Name,
    /// How many columns are within a column.
    Children,
    /// How many bytes a page has in the file, without its header.
    Packed,
    /// How many bytes readers make of them.
    Unpacked,
}

use Field::{
    AsSaid, Byte, Bytes, Children, Columns, Double, Flags, List, Name, Number, Packed, Struct,
    Unpacked,
};

// The structures of `parquet.thrift`, with their fields from number 1 on.

const EMPTY: Field = Struct(&[]);
const FILE: &[Field] =
    &[Number, Columns, Number, List(ROW_GROUP), List(&[Bytes, Bytes]), Bytes, List(&[EMPTY])];
const COLUMN: &[Field] =
    &[Number, Number, Number, Name, Children, Number, Number, Number, Number, Struct(LOGICAL_TYPE)];
const LOGICAL_TYPE: &[Field] = &[
    EMPTY,
    EMPTY,
    EMPTY,
    EMPTY,
    Struct(&[Number, Number]),
    EMPTY,
    TIME,
    TIME,
    AsSaid,
    Struct(&[Byte, AsSaid]),
    EMPTY,
    EMPTY,
    EMPTY,
    EMPTY,
    EMPTY,
    Struct(&[Byte]),
    Struct(&[Bytes]),
    Struct(&[Bytes, Number]),
];
const TIME: Field = Struct(&[AsSaid, Struct(&[EMPTY, EMPTY, EMPTY])]);
const ROW_GROUP: &[Field] =
    &[List(CHUNK), Number, Number, List(&[Number, AsSaid, AsSaid]), Number, AsSaid, Number];
const CHUNK: &[Field] = &[Bytes, Number, Struct(CHUNK_CONTENT), Number, Number, Number, Number];
const CHUNK_CONTENT: &[Field] = &[
    Number,
    List(&[]),
    AsSaid,
    Number,
    Number,
    Number,
    Number,
    AsSaid,
    Number,
    Number,
    Number,
    Struct(STATISTICS),
    List(&[Number, Number, Number]),
    Number,
    Number,
    Struct(&[Number, List(&[]), List(&[])]),
    Struct(&[Struct(&[Double; 8]), List(&[])]),
];
pub(super) const STATISTICS: &[Field] =
    &[Bytes, Bytes, Number, Number, Bytes, Bytes, AsSaid, AsSaid];

/// Passes over what is written in the compact form of Thrift, and stands where the parser will
/// stand. `None` where a field is of another kind than the parser takes it for, or something is
/// counted that the bytes cannot hold.
pub(super) struct Walk<'a> {
    pub(super) rest: &'a [u8],
    /// Of the last column.
    name_bytes: usize,
    /// Of the last column.
    children: usize,
    /// Of a page; less than nothing where it is not said.
    pub(super) packed_bytes: i64,
    /// The same.
    pub(super) unpacked_bytes: i64,
}

impl Walk<'_> {
    pub(super) fn new(rest: &[u8]) -> Walk<'_> {
        Walk { rest, name_bytes: 0, children: 0, packed_bytes: -1, unpacked_bytes: -1 }
    }

    /// Passes over a structure.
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
            let place = usize::try_from(id).ok().and_then(|id| id.checked_sub(1));
            let field = place.and_then(|place| known.get(place));
            self.value(kind, *field.unwrap_or(&AsSaid), depth)?;
        }
    }

    fn value(&mut self, kind: u8, field: Field, depth: usize) -> Option<()> {
        match (kind, field) {
            // True or false: the kind says which.
            (1 | 2, AsSaid) => Some(()),
            (3, AsSaid | Byte) => self.skip(1),
            (4..=6, AsSaid | Number) => self.number().map(drop),
            (4..=6, Children) => {
                self.children = usize::try_from(self.signed()?).ok()?;
                Some(())
            }
            (4..=6, Packed) => {
                self.packed_bytes = self.signed()?;
                Some(())
            }
            (4..=6, Unpacked) => {
                self.unpacked_bytes = self.signed()?;
                Some(())
            }
            (7, AsSaid | Double) => self.skip(8),
            (8, AsSaid | Bytes | Name) => {
                let length = usize::try_from(self.number()?).ok()?;
                if matches!(field, Name) {
                    self.name_bytes = length;
                }
                self.skip(length)
            }
            (9 | 10, AsSaid) => self.list(&[], depth),
            (9 | 10, List(fields)) => self.list(fields, depth),
            (9 | 10, Flags) => {
                // A byte each.
                let head = self.byte()?;
                let count = self.count(head)?;
                self.skip(count)
            }
            (9 | 10, Columns) => self.columns(depth),
            (12, AsSaid) => self.fields(&[], depth.checked_sub(1)?),
            (12, Struct(fields)) => self.fields(fields, depth.checked_sub(1)?),
            _ => None,
        }
    }

    fn list(&mut self, fields: &'static [Field], depth: usize) -> Option<()> {
        let (kind, count) = self.list_head()?;
        let item = if kind == 12 { Struct(fields) } else { AsSaid };
        (0..count).try_for_each(|_| self.value(kind, item, depth.checked_sub(1)?))
    }

    /// Passes over the columns: a tree, of which each one comes before those within it.
    fn columns(&mut self, depth: usize) -> Option<()> {
        // The parser writes out the whole path of each column that has none within it.
        let path_bytes_max = self.rest.len().saturating_mul(DEPTH_MAX);
        let mut path_bytes = 0_usize;
        // Of the columns around the next one: how many are still to come within, and the path.
        let mut around: Vec<(usize, usize)> = Vec::new();
        let (kind, count) = self.list_head()?;
        let mut awaited = 1_usize;
        for after in (0..count).rev() {
            (self.name_bytes, self.children) = (0, 0);
            self.value(kind, Struct(COLUMN), depth.checked_sub(1)?)?;
            awaited = awaited.checked_sub(1)?.checked_add(self.children)?;
            let path = around.last().map_or(0, |(_, path)| path + 1 + self.name_bytes);
            if let Some((to_come, _)) = around.last_mut() {
                *to_come -= 1;
            }
            if self.children == 0 {
                path_bytes += path;
            } else {
                around.push((self.children, path));
            }
            if after < awaited || path_bytes_max < path_bytes || COLUMN_DEPTH_MAX < around.len() {
                return None;
            }
            while around.pop_if(|(to_come, _)| *to_come == 0).is_some() {}
        }
        Some(())
    }

    /// The kind of what is in a list, and how many there are.
    fn list_head(&mut self) -> Option<(u8, usize)> {
        let head = self.byte()?;
        let count = self.count(head)?;
        // Each takes a byte at least. Only true and false may take none where the parser passes
        // over them, and nobody writes lists of them.
        let kind = head & 0x0f;
        let is_good = count <= self.rest.len() && (2 < kind || count == 0);
        is_good.then_some((kind, count))
    }

    /// How many are in a list that begins with this byte.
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

    /// Seven bits in each byte, the lowest first.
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

    /// A number whose lowest bit is its sign.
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

    /// Version 1, and one column of numbers, "a".
    const BEGIN: &[u8] = b"\x15\x02\x19\x2c\x48\x01r\x15\x02\0\x15\x04\x25\0\x18\x01a\0";

    /// Version 1, and the beginning of a list of so many columns.
    fn columns(count: u8) -> Vec<u8> {
        vec![0x15, 0x02, 0x19, 0xfc, 0x80 | (count & 0x7f), count >> 7]
    }

    /// A column with others within it; `children` as it is written, doubled.
    fn around(name: &[u8], children: &[u8]) -> Vec<u8> {
        let length = u8::try_from(name.len()).unwrap();
        let length = [0x80 | (length & 0x7f), length >> 7];
        [&b"\x35\x02\x18"[..], &length, name, b"\x15", children, b"\0"].concat()
    }

    fn refused(said: &[&[u8]]) {
        let mut footer = said.concat();
        footer.extend([0; TRAILER_BYTES as usize]);
        assert_eq!(parse(&footer).unwrap_err(), "its footer contradicts itself", "{said:x?}");
    }

    #[test]
    fn a_footer_that_counts_more_than_it_holds_is_refused() {
        // 2^31 - 1 row groups: the parser would make room for all of them, 200 GB, at once.
        const ROW_GROUPS: &[u8] = b"\x09\x08\xfc\xff\xff\xff\xff\x07";
        refused(&[BEGIN, b"\x16\x02", ROW_GROUPS, b"\0"]);
        // They are in the text that the number of rows says it is. The parser reads a number there,
        // and then them.
        refused(&[BEGIN, b"\x18\x08", ROW_GROUPS, b"\0"]);
        // The same with the length of a good row group.
        let chunk = b"\x26\0\x1c\x15\x04\x19\x05\x25\0\x16\x02\x16\x02\x16\x02\x26\0\0\0";
        let row_group = [&b"\x16\x02\x19\x1c\x19\x1c"[..], chunk, b"\x18\x0b\x16\x02\0"].concat();
        refused(&[BEGIN, &row_group, ROW_GROUPS, b"\0\0"]);
        // They are in a list of what is true or false: the parser passes over eight without bytes.
        refused(&[BEGIN, b"\x16\x02\x09\x28\x81", ROW_GROUPS, b"\0"]);
        // 2^31 - 1 of these would take it seconds.
        refused(&[BEGIN, b"\x09\x28\xf1\xff\xff\xff\xff\x07\0"]);
        // 2^30 columns within the first one: 8 GB.
        refused(&[
            &columns(2),
            &around(b"r", b"\x80\x80\x80\x80\x08"),
            &around(b"a", b"\0"),
            b"\0",
        ]);
    }

    #[test]
    fn columns_within_columns_have_an_end() {
        let chain = |count: u8| {
            let mut said = columns(count);
            for _ in 1..count {
                said.extend(around(b"a", b"\x02"));
            }
            said.extend(around(b"a", b"\0"));
            said
        };
        refused(&[&chain(200), b"\0"]);
        // The parser has other reasons to refuse this one: it has no row groups.
        let shallow = [&chain(100)[..], &[0; 1 + TRAILER_BYTES as usize]].concat();
        assert!(parse(&shallow).unwrap_err().contains("num_rows is missing"));
        // The parser writes out the path of each column: here, thousands of bytes for a few.
        let mut wide = columns(255);
        wide.extend(around(b"r", b"\x02"));
        (0..50).for_each(|_| wide.extend(around(&[b'a'; 200], b"\x02")));
        wide.extend(around(b"a", b"\x96\x03"));
        (0..203).for_each(|_| wide.extend(around(b"a", b"\0")));
        refused(&[&wide, b"\0"]);
    }

    /// A segment of three events with a column of each type.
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
        let mut encoder = Encoder::create(GroupId(7), path, &schema, Box::new(|_| true)).unwrap();
        encoder.write(&rows).unwrap();
        crate::fuzz::segment(path.to_path_buf(), encoder.finish().unwrap())
    }

    #[test]
    fn what_a_footer_says_is_compared_with_the_segment() {
        let dir = tempfile::tempdir().unwrap();
        let mut segment = written(&dir.path().join("file"));
        let footer = read_footer(&mut segment.open().unwrap()).unwrap();
        let metadata = segment.understand(&footer).unwrap();
        assert_eq!(metadata.file_metadata().num_rows(), 3);
        segment.file_bytes = 100;
        let error = segment.understand(&footer).unwrap_err();
        assert_eq!(error, "its footer names bytes that it does not have");
        segment.end = segment.first.advance(2);
        let error = segment.understand(&footer).unwrap_err();
        assert_eq!(error, "its footer counts more rows than there are events");
    }
}
