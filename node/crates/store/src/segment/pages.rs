//! What the pages of a segment say of themselves, and what the index of the pages says.
//!
//! Readers make room for what they say, as they do for a [footer](super::footer)'s: an index may
//! count 2^31 pages in a few bytes, and each page may be said to become 2 GiB. So what another node
//! wrote is compared with what the file holds before it is believed to be a segment.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

use parquet::file::metadata::{
    ColumnChunkMetaData, PageIndexPolicy, ParquetMetaData, ParquetMetaDataReader,
};

use super::footer::Field::{self, AsSaid, Flags, List, Number, Packed, Struct, Unpacked};
use super::footer::{DEPTH_MAX, STATISTICS, Walk};

/// Longest header of a page. Without statistics, which segments have in their index, it takes less
/// than a hundred bytes.
const HEADER_BYTES_MAX: u64 = 4 << 10;

/// What becomes of one byte at most: segments are compressed by LZ4, where a byte makes a run
/// longer by 255.
const UNPACKED_BYTES_MAX: i64 = 255;

// The structures of `parquet.thrift`, with their fields from number 1 on.

const COLUMN_INDEX: &[Field] =
    &[Flags, List(&[]), List(&[]), Number, List(&[]), List(&[]), List(&[])];
const OFFSET_INDEX: &[Field] = &[List(&[Number, Number, Number]), List(&[])];
const PAGE: &[Field] = &[
    Number,
    Unpacked,
    Packed,
    Number,
    Struct(&[Number, Number, Number, Number, Struct(STATISTICS)]),
    Struct(&[]),
    Struct(&[Number, Number, AsSaid]),
    Struct(&[Number, Number, Number, Number, Number, Number, AsSaid, Struct(STATISTICS)]),
];

/// Checks what readers of a file believe beside its footer, which said `metadata` and was
/// understood.
pub(crate) fn check(file: &File, metadata: ParquetMetaData) -> Result<(), String> {
    let metadata = with_index(file, metadata)?;
    for (place, group) in metadata.row_groups().iter().enumerate() {
        for (column, chunk) in group.columns().iter().enumerate() {
            let pages = pages(file, chunk).ok_or("its pages are not what they say")?;
            let Some(index) = metadata.offset_index().map(|all| &all[place][column]) else {
                continue;
            };
            let mut named = index.page_locations().iter();
            if !named.all(|page| pages.contains(&(page.offset, page.compressed_page_size))) {
                return Err("its page index names pages that it does not have".into());
            }
        }
    }
    Ok(())
}

/// What the footer of a file said, with the index of its pages.
pub(crate) fn with_index(
    file: &File,
    metadata: ParquetMetaData,
) -> Result<ParquetMetaData, String> {
    for chunk in metadata.row_groups().iter().flat_map(|group| group.columns()) {
        let indexes = [
            (chunk.column_index_offset(), chunk.column_index_length(), COLUMN_INDEX),
            (chunk.offset_index_offset(), chunk.offset_index_length(), OFFSET_INDEX),
        ];
        for (start, length, fields) in indexes {
            let Some((start, length)) = start.zip(length) else { continue };
            let said = read(file, start, length).ok_or("its page index cannot be read")?;
            if Walk::new(&said).fields(fields, DEPTH_MAX).is_none() {
                return Err("its page index contradicts itself".into());
            }
        }
    }
    let mut reader = ParquetMetaDataReader::new_with_metadata(metadata)
        .with_page_index_policy(PageIndexPolicy::Optional);
    let read = reader.read_page_indexes(file).and_then(|()| reader.finish());
    read.map_err(|error| error.to_string())
}

fn read(file: &File, start: i64, length: i32) -> Option<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(length).ok()?];
    file.read_exact_at(&mut bytes, u64::try_from(start).ok()?).ok()?;
    Some(bytes)
}

/// The pages of a column, by where they begin and how long they are with their headers. `None`
/// where they do not fill their place, or one says that it becomes more than it can.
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

/// How long a page is with its header, of which `head` is the beginning.
fn page_bytes(head: &[u8]) -> Option<i32> {
    let mut walk = Walk::new(head);
    walk.fields(PAGE, DEPTH_MAX)?;
    let header_bytes = i32::try_from(head.len() - walk.rest.len()).ok()?;
    let packed_bytes = i32::try_from(walk.packed_bytes).ok().filter(|&bytes| 0 <= bytes)?;
    let unpacked_bytes_max = i64::from(packed_bytes) * UNPACKED_BYTES_MAX;
    let is_possible = (0..=unpacked_bytes_max).contains(&walk.unpacked_bytes);
    header_bytes.checked_add(packed_bytes).filter(|_| is_possible)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::written;

    #[test]
    fn the_pages_of_a_segment_are_what_they_say() {
        let dir = tempfile::tempdir().unwrap();
        let segment = written(dir.path());
        let mut file = segment.open().unwrap();
        let metadata = ParquetMetaData::clone(&segment.metadata(&mut file).unwrap());
        assert_eq!(check(&file, metadata.clone()), Ok(()));
        let metadata = with_index(&file, metadata).unwrap();
        assert!(metadata.offset_index().is_some() && metadata.column_index().is_some());

        // The first page is gone.
        let (start, _) = metadata.row_group(0).column(0).byte_range();
        let damaged = File::options().write(true).open(&segment.path).unwrap();
        damaged.write_all_at(&[0; 8], start).unwrap();
        assert_eq!(check(&file, metadata).unwrap_err(), "its pages are not what they say");
    }

    #[test]
    fn a_page_that_becomes_more_than_it_can_is_refused() {
        // A page of 10 bytes that becomes 20, and one that becomes 2^31 - 1.
        assert_eq!(page_bytes(b"\x15\0\x15\x28\x15\x14\0and more"), Some(7 + 10));
        assert_eq!(page_bytes(b"\x15\0\x15\xfe\xff\xff\xff\x0f\x15\x14\0"), None);
        // What is said last counts.
        assert_eq!(page_bytes(b"\x15\0\x15\x28\x15\x14\x05\x04\xfe\xff\xff\xff\x0f\0"), None);
        assert_eq!(page_bytes(b"\x15\0\x15\x28\x15\x13\0"), None, "less than nothing");
    }

    #[test]
    fn an_index_that_counts_more_than_it_holds_is_refused() {
        let is_good = |said: &[u8], fields| Walk::new(said).fields(fields, DEPTH_MAX).is_some();
        assert!(is_good(b"\x19\x1c\x16\x08\x15\x28\x16\0\0\0", OFFSET_INDEX));
        // 2^31 - 1 pages: the parser would make room for all of them, 50 GB, at once.
        assert!(!is_good(b"\x19\xfc\xff\xff\xff\xff\x07\x16\x08\x15\x28\x16\0\0\0", OFFSET_INDEX));
        assert!(is_good(b"\x19\x22\x01\x02\0", COLUMN_INDEX));
        assert!(!is_good(b"\x19\xf2\xff\xff\xff\xff\x07\x01\x02\0", COLUMN_INDEX));
    }
}
