//! A segment file writer that computes a running checksum and writes back incrementally.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::Path;

use super::blocks::BlockHasher;
use super::encode::Content;
use super::{Checksums, ColumnStatistics, read_footer};
use crate::error::StoreError;

/// Writeback starts after this many new bytes, which take a few tenths of a millisecond. A sync
/// also waits for the in-flight I/O of other files, so writing back a whole segment at once would
/// delay the syncs that producers wait for.
const WRITEBACK_BYTES: u64 = 256 << 10;

/// The maximum size of one write. Otherwise a column of any size would be written back at once.
pub(crate) const WRITE_BYTES_MAX: usize = 64 << 10;

/// Returns true if the disk has space for the given number of additional bytes.
pub(crate) type HasSpace = Box<dyn Fn(u64) -> bool + Send>;

/// A file with a running checksum of its contents.
pub(crate) struct SegmentFileWriter {
    file: File,
    has_space: Option<HasSpace>,
    hasher: BlockHasher,
    bytes: u64,
    /// The byte range most recently submitted for writeback.
    writeback: Range<u64>,
}

impl SegmentFileWriter {
    /// Creates a file. Once `has_space` returns false, writes fail as if the disk were full.
    pub(crate) fn create(
        path: &Path,
        has_space: HasSpace,
    ) -> Result<SegmentFileWriter, StoreError> {
        let file = File::create(path).map_err(StoreError::io("create", path))?;
        let (has_space, hasher) = (Some(has_space), BlockHasher::default());
        Ok(SegmentFileWriter { file, has_space, hasher, bytes: 0, writeback: 0..0 })
    }

    /// Opens or creates a file for appending, and reads its contents to restore the checksum.
    pub(crate) fn resume(path: &Path) -> io::Result<SegmentFileWriter> {
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        let mut hasher = BlockHasher::default();
        let mut buffer = vec![0; 1 << 20];
        let mut bytes = 0;
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                count => {
                    hasher.update(&buffer[..count]);
                    bytes += count as u64;
                }
            }
        }
        Ok(SegmentFileWriter { file, has_space: None, hasher, bytes, writeback: bytes..bytes })
    }

    /// Waits for the previous writeback and starts one for the new bytes, so that at most twice
    /// [`WRITEBACK_BYTES`] are in flight. This only smooths I/O; durability comes from the final
    /// sync.
    fn start_writeback(&mut self) {
        use nix::libc::{
            SYNC_FILE_RANGE_WAIT_AFTER, SYNC_FILE_RANGE_WAIT_BEFORE, SYNC_FILE_RANGE_WRITE,
        };
        let next = self.writeback.end..self.bytes;
        let wait = SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER;
        sync_range(&self.file, &self.writeback, wait);
        sync_range(&self.file, &next, SYNC_FILE_RANGE_WRITE);
        self.writeback = next;
    }
}

#[allow(unsafe_code, reason = "no dependency wraps this system call")]
fn sync_range(file: &File, range: &Range<u64>, flags: u32) {
    let (Ok(start), Ok(length)) =
        (i64::try_from(range.start), i64::try_from(range.end - range.start))
    else {
        return;
    };
    // A length of 0 would mean "to the end of the file".
    if length == 0 {
        return;
    }
    // SAFETY: the call takes only integers and accesses no memory of this process. The descriptor
    // stays open while the file is borrowed.
    let refused =
        unsafe { nix::libc::sync_file_range(file.as_raw_fd(), start, length, flags) } != 0;
    if refused {
        // Not every file system supports this call. A real I/O error resurfaces in the final sync.
        tracing::trace!("cannot start writeback of a segment range");
    }
}

impl Write for SegmentFileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let begins_a_range = self.bytes == self.writeback.end;
        let needed_bytes = WRITEBACK_BYTES + WRITE_BYTES_MAX as u64;
        if begins_a_range
            && self.has_space.as_ref().is_some_and(|has_space| !has_space(needed_bytes))
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let count = self.file.write(&bytes[..bytes.len().min(WRITE_BYTES_MAX)])?;
        self.hasher.update(&bytes[..count]);
        self.bytes += count as u64;
        if WRITEBACK_BYTES <= self.bytes - self.writeback.end {
            self.start_writeback();
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Syncs the file and returns its length, checksums and statistics.
pub(crate) fn finish_file(
    writer: &SegmentFileWriter,
    path: &Path,
    row_count: u64,
    columns: Vec<ColumnStatistics>,
) -> Result<Content, StoreError> {
    writer.file.sync_all().map_err(StoreError::io("sync", path))?;
    let mut file = File::open(path).map_err(StoreError::io("open", path))?;
    let footer = read_footer(&mut file).map_err(StoreError::io("read", path))?;
    let (file, blocks) = writer.hasher.clone().finish();
    let checksums =
        Checksums { file, footer: crc32fast::hash(&footer), footer_bytes: footer.len() as u64 };
    Ok(Content { row_count, file_bytes: writer.bytes, checksums, blocks, columns })
}
