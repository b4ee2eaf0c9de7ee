//! The file under a segment that is being written: its checksum, and its way to the disk.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::Path;

use super::encode::Content;
use super::{Checksums, ColumnStatistics, read_footer};
use crate::error::StoreError;

/// Bytes after which what was written is handed to the disk. Handed over at once at the end, a
/// segment would hold up the syncs that producers wait for: a sync waits for whatever of other
/// files is on its way. This much takes a few tenths of a millisecond.
const HAND_OVER_BYTES: u64 = 256 << 10;

/// Of one write: a whole column would be handed over at once, however large it is.
pub(super) const WRITE_BYTES_MAX: usize = 64 << 10;

/// Says whether the disk has room for so many bytes more.
pub(crate) type HasRoom = Box<dyn Fn(u64) -> bool + Send>;

/// A file with the checksum of what was written to it.
pub(crate) struct CheckedFile {
    file: File,
    has_room: Option<HasRoom>,
    hasher: crc32fast::Hasher,
    bytes: u64,
    /// The last bytes that were handed to the disk.
    handed_over: Range<u64>,
}

impl CheckedFile {
    /// A new file. Once `has_room` says no, writes fail as on a full disk.
    pub(crate) fn create(path: &Path, has_room: HasRoom) -> Result<CheckedFile, StoreError> {
        let file = File::create(path).map_err(StoreError::io("create", path))?;
        let (has_room, hasher) = (Some(has_room), crc32fast::Hasher::new());
        Ok(CheckedFile { file, has_room, hasher, bytes: 0, handed_over: 0..0 })
    }

    /// A file that may be there already, to go on at its end. Reads what it holds.
    pub(crate) fn resume(path: &Path) -> io::Result<CheckedFile> {
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        let mut hasher = crc32fast::Hasher::new();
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
        Ok(CheckedFile { file, has_room: None, hasher, bytes, handed_over: bytes..bytes })
    }

    /// Has the disk begin with the new bytes, once it is done with those before: never more than
    /// twice [`HAND_OVER_BYTES`] are on their way. Only for smoothness; the sync at the end is what
    /// counts.
    fn hand_over(&mut self) {
        use nix::libc::{
            SYNC_FILE_RANGE_WAIT_AFTER, SYNC_FILE_RANGE_WAIT_BEFORE, SYNC_FILE_RANGE_WRITE,
        };
        let next = self.handed_over.end..self.bytes;
        let wait = SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER;
        sync_range(&self.file, &self.handed_over, wait);
        sync_range(&self.file, &next, SYNC_FILE_RANGE_WRITE);
        self.handed_over = next;
    }
}

#[allow(unsafe_code, reason = "no wrapper of this call is in the tree")]
fn sync_range(file: &File, range: &Range<u64>, flags: u32) {
    let (Ok(start), Ok(length)) =
        (i64::try_from(range.start), i64::try_from(range.end - range.start))
    else {
        return;
    };
    // A length of 0 would mean everything up to the end.
    if length == 0 {
        return;
    }
    // SAFETY: the call takes plain numbers, the descriptor is open as long as the file is borrowed,
    // and no memory of ours is touched.
    let refused =
        unsafe { nix::libc::sync_file_range(file.as_raw_fd(), start, length, flags) } != 0;
    if refused {
        // Not every file system knows this call; an error of the disk shows again in the sync.
        tracing::trace!("a range of a segment was not handed to the disk");
    }
}

impl Write for CheckedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let begins_a_range = self.bytes == self.handed_over.end;
        let room_bytes = HAND_OVER_BYTES + WRITE_BYTES_MAX as u64;
        if begins_a_range && self.has_room.as_ref().is_some_and(|has_room| !has_room(room_bytes)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let count = self.file.write(&bytes[..bytes.len().min(WRITE_BYTES_MAX)])?;
        self.hasher.update(&bytes[..count]);
        self.bytes += count as u64;
        if HAND_OVER_BYTES <= self.bytes - self.handed_over.end {
            self.hand_over();
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Waits for the disk, and says what the file is recognised by.
pub(crate) fn seal(
    checked: &CheckedFile,
    path: &Path,
    columns: Vec<ColumnStatistics>,
) -> Result<Content, StoreError> {
    checked.file.sync_all().map_err(StoreError::io("sync", path))?;
    let mut file = File::open(path).map_err(StoreError::io("open", path))?;
    let footer = read_footer(&mut file).map_err(StoreError::io("read", path))?;
    let checksums = Checksums {
        file: checked.hasher.clone().finalize(),
        footer: crc32fast::hash(&footer),
        footer_bytes: footer.len() as u64,
    };
    Ok(Content { file_bytes: checked.bytes, checksums, columns })
}
