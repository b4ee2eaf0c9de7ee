//! Validates the page headers and page indexes of a segment.
//!
//! As with the [footer](super::footer), readers allocate for the declared sizes: a few bytes of
//! index can declare 2^31 pages, and each page can declare an uncompressed size of 2 GiB. So a file
//! from another node is accepted as a segment only after these sizes are checked against its
//! contents.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use parquet::bloom_filter::Sbbf;
use parquet::file::metadata::{
    ColumnChunkMetaData, PageIndexPolicy, ParquetMetaData, ParquetMetaDataReader,
};
use parquet::file::reader::ChunkReader;

use super::footer::Field::{
    self, Any, BoolList, CompressedSize, Int, List, Struct, UncompressedSize,
};
use super::footer::{DEPTH_MAX, STATISTICS, ThriftWalker};

/// Maximum length of a page header. Segments keep page statistics in the index, so their headers
/// take less than a hundred bytes.
const HEADER_BYTES_MAX: u64 = 4 << 10;

/// Maximum compression ratio. Segments use LZ4, where one byte extends a match by at most 255
/// bytes.
const COMPRESSION_RATIO_MAX: i64 = 255;

// The structs of `parquet.thrift`, with their fields in id order, starting at 1.

const COLUMN_INDEX: &[Field] =
    &[BoolList, List(&[]), List(&[]), Int, List(&[]), List(&[]), List(&[])];
const OFFSET_INDEX: &[Field] = &[List(&[Int, Int, Int]), List(&[])];
const PAGE: &[Field] = &[
    Int,
    UncompressedSize,
    CompressedSize,
    Int,
    Struct(&[Int, Int, Int, Int, Struct(STATISTICS)]),
    Struct(&[]),
    Struct(&[Int, Int, Any]),
    Struct(&[Int, Int, Int, Int, Int, Int, Any, Struct(STATISTICS)]),
];

/// Validates the page headers and indexes of a file whose validated footer is `metadata`.
pub(crate) fn check(file: &File, metadata: ParquetMetaData) -> Result<(), String> {
    let metadata = with_index(file, metadata)?;
    for (group_index, group) in metadata.row_groups().iter().enumerate() {
        for (column, chunk) in group.columns().iter().enumerate() {
            let pages = pages(file, chunk).ok_or("its page headers are invalid")?;
            if chunk.bloom_filter_offset().is_some() && !has_valid_filter(file, chunk) {
                return Err("its Bloom filter is malformed".into());
            }
            let Some(index) = metadata.offset_index().map(|all| &all[group_index][column]) else {
                continue;
            };
            let mut named = index.page_locations().iter();
            if !named.all(|page| pages.contains(&(page.offset, page.compressed_page_size))) {
                return Err("its page index points to nonexistent pages".into());
            }
        }
    }
    Ok(())
}

fn has_valid_filter(file: &File, chunk: &ColumnChunkMetaData) -> bool {
    let range = chunk.bloom_filter_offset().zip(chunk.bloom_filter_length());
    let bytes = range.and_then(|(start, length)| read(file, start, length));
    bytes.is_some_and(|bytes| Sbbf::from_bytes(&bytes).is_ok_and(|it| it.num_blocks() != 0))
}

/// Validates the page indexes and loads them into `metadata`.
pub(crate) fn with_index(
    file: &impl ChunkReader,
    metadata: ParquetMetaData,
) -> Result<ParquetMetaData, String> {
    for chunk in metadata.row_groups().iter().flat_map(|group| group.columns()) {
        let indexes = [
            (chunk.column_index_offset(), chunk.column_index_length(), COLUMN_INDEX),
            (chunk.offset_index_offset(), chunk.offset_index_length(), OFFSET_INDEX),
        ];
        for (start, length, fields) in indexes {
            let Some((start, length)) = start.zip(length) else { continue };
            let bytes = read(file, start, length).ok_or("its page index cannot be read")?;
            if ThriftWalker::new(&bytes).fields(fields, DEPTH_MAX).is_none() {
                return Err("its page index is malformed".into());
            }
        }
    }
    let mut reader = ParquetMetaDataReader::new_with_metadata(metadata)
        .with_page_index_policy(PageIndexPolicy::Optional);
    let read = reader.read_page_indexes(file).and_then(|()| reader.finish());
    read.map_err(|error| error.to_string())
}

fn read(file: &impl ChunkReader, start: i64, length: i32) -> Option<Bytes> {
    file.get_bytes(u64::try_from(start).ok()?, usize::try_from(length).ok()?).ok()
}

/// Returns the offset and length, including the header, of each page in a column chunk. Returns
/// `None` if the pages do not fill the chunk exactly, or one declares an impossible size.
fn pages(file: &File, chunk: &ColumnChunkMetaData) -> Option<BTreeSet<(i64, i32)>> {
    let (mut start, length) = chunk.byte_range();
    let end = start.checked_add(length)?;
    let mut pages = BTreeSet::new();
    while start < end {
        let mut head = vec![0; usize::try_from(HEADER_BYTES_MAX.min(end - start)).ok()?];
        file.read_exact_at(&mut head, start).ok()?;
        let page_bytes = page_bytes(&head)?;
        pages.insert((i64::try_from(start).ok()?, page_bytes));
        start += u64::try_from(page_bytes).ok()?;
    }
    (start == end).then_some(pages)
}

/// Returns the length, including the header, of the page that starts with `head`.
fn page_bytes(head: &[u8]) -> Option<i32> {
    let mut walker = ThriftWalker::new(head);
    walker.fields(PAGE, DEPTH_MAX)?;
    let header_bytes = i32::try_from(head.len() - walker.rest.len()).ok()?;
    let compressed_bytes =
        i32::try_from(walker.compressed_bytes).ok().filter(|&bytes| 0 <= bytes)?;
    let uncompressed_bytes_max = i64::from(compressed_bytes) * COMPRESSION_RATIO_MAX;
    let is_possible = (0..=uncompressed_bytes_max).contains(&walker.uncompressed_bytes);
    header_bytes.checked_add(compressed_bytes).filter(|_| is_possible)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::written;

    #[test]
    fn validates_page_headers() {
        let dir = tempfile::tempdir().unwrap();
        let segment = written(dir.path());
        let mut file = segment.open_unverified().unwrap();
        let metadata = ParquetMetaData::clone(&segment.metadata(&mut file).unwrap());
        assert_eq!(check(&file, metadata.clone()), Ok(()));
        let metadata = with_index(&file, metadata).unwrap();
        assert!(metadata.offset_index().is_some() && metadata.column_index().is_some());

        // Overwrite the header of the first page.
        let (start, _) = metadata.row_group(0).column(0).byte_range();
        let damaged = File::options().write(true).open(&segment.path).unwrap();
        damaged.write_all_at(&[0; 8], start).unwrap();
        assert_eq!(check(&file, metadata).unwrap_err(), "its page headers are invalid");
    }

    #[test]
    fn rejects_an_impossible_uncompressed_size() {
        // Pages of 10 bytes that declare uncompressed sizes of 20 and of 2^31 - 1.
        assert_eq!(page_bytes(b"\x15\0\x15\x28\x15\x14\0and more"), Some(7 + 10));
        assert_eq!(page_bytes(b"\x15\0\x15\xfe\xff\xff\xff\x0f\x15\x14\0"), None);
        // If a field is repeated, the last value applies.
        assert_eq!(page_bytes(b"\x15\0\x15\x28\x15\x14\x05\x04\xfe\xff\xff\xff\x0f\0"), None);
        assert_eq!(page_bytes(b"\x15\0\x15\x28\x15\x13\0"), None, "a negative size");
    }

    #[test]
    fn rejects_counts_that_exceed_the_index() {
        let is_valid =
            |bytes: &[u8], fields| ThriftWalker::new(bytes).fields(fields, DEPTH_MAX).is_some();
        assert!(is_valid(b"\x19\x1c\x16\x08\x15\x28\x16\0\0\0", OFFSET_INDEX));
        // 2^31 - 1 pages, for which the parser would allocate 50 GB at once.
        assert!(!is_valid(b"\x19\xfc\xff\xff\xff\xff\x07\x16\x08\x15\x28\x16\0\0\0", OFFSET_INDEX));
        assert!(is_valid(b"\x19\x22\x01\x02\0", COLUMN_INDEX));
        assert!(!is_valid(b"\x19\xf2\xff\xff\xff\xff\x07\x01\x02\0", COLUMN_INDEX));
    }
}
