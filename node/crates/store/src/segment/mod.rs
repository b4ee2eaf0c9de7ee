//! Segments: immutable Parquet files of sealed events, owned by the manifest in the log database.
//!
//! Suggested reading order:
//!
//! - [`Segment`], [`manifest`] and [`statistics`]: a file and its metadata.
//! - [`encode`], [`footer`], [`pages`] and [`read`]: writing, validating and reading the contents.
//! - [`encoded`]: the events of a large load, which are logged in that encoding.
//! - [`blocks`] and [`health`]: verifying each read, and recording damage.
//!
//! [`crate::sealing`] creates and merges segments.
//!
//! Invariants: a file gets its final name only once it is complete and synced; a file that is not
//! in the manifest is a leftover; ids are never reused; a file is deleted once it has left the
//! manifest and its last reader is done.

pub(crate) mod blocks;
pub(crate) mod encode;
pub(crate) mod encoded;
pub(crate) mod file_writer;
pub(crate) mod footer;
pub(crate) mod health;
pub(crate) mod manifest;
pub(crate) mod pages;
pub(crate) mod read;
pub(crate) mod schema;
pub(crate) mod statistics;
pub(crate) mod stub;
pub(crate) mod tier;

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use alluvium_core::ids::{GroupId, Offset, SegmentId};
use alluvium_core::meta::cleanup::CompactionPoint;
use alluvium_core::partition::retention;
use alluvium_core::time::Time;
use alluvium_formats::layout::Layout;

use self::blocks::{BlockChecksums, BlockHasher};
use self::health::Health;
use self::tier::{RemoteFile, Tier};
use crate::error::StoreError;
use crate::removal;

pub use blocks::SegmentFile;
pub use encoded::EncodedRows;
pub use read::SegmentRows;
pub use statistics::ColumnStatistics;

/// The length of a Parquet trailer: the footer length and the magic number.
const TRAILER_BYTES: u64 = 8;

const MAGIC: &[u8; 4] = b"PAR1";

/// One sealed file. The file is not deleted while a reference to its `Segment` exists.
#[derive(Debug)]
pub struct Segment {
    /// The group whose events it holds.
    pub group: GroupId,
    /// The segment's id, which is never reused on this node.
    pub id: SegmentId,
    /// The first offset that the segment covers.
    pub first: Offset,
    /// The offset after the last one that the segment covers.
    pub end: Offset,
    /// The number of offsets in `[first, end)` without a row, due to compaction or a mirror.
    pub gap_count: u64,
    /// The point to which the events were compacted, or the default if they never were.
    pub(crate) compaction: CompactionPoint,
    /// Size of the local file, which is a stub if the segment is tiered.
    pub file_bytes: u64,
    /// The number of merges that the events have been through: 0 for a newly sealed segment.
    pub level: u32,
    /// The time at which the file was written.
    pub created_at: Time,
    /// The append time of the oldest event.
    pub oldest_appended_at: Time,
    /// The append time of the newest event.
    pub newest_appended_at: Time,
    /// The minimum and maximum event time, if the stream has an event time column and it is not all
    /// null.
    pub event_times: Option<(Time, Time)>,
    /// Exact statistics, in column order.
    pub columns: Arc<Vec<ColumnStatistics>>,
    /// The path of the file.
    pub path: PathBuf,
    pub(crate) checksums: Checksums,
    pub(crate) tiered: Option<RemoteFile>,
    pub(crate) condemned: AtomicBool,
    /// Set once this process has written the file or verified its checksum.
    pub(crate) blocks: OnceLock<BlockChecksums>,
    pub(crate) health: Arc<Health>,
}

/// The checksums of a segment file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksums {
    /// CRC32 of the whole file.
    pub(crate) file: u32,
    /// CRC32 of the footer and trailer.
    pub(crate) footer: u32,
    /// Length of the footer and trailer.
    pub(crate) footer_bytes: u64,
}

impl Segment {
    /// Returns the number of events.
    #[must_use]
    pub fn event_count(&self) -> u64 {
        self.end.since(self.first) - self.gap_count
    }

    /// Returns the greatest point that is known to remove none of the events.
    pub(crate) fn compacted_to(&self) -> CompactionPoint {
        self.compaction.greatest(CompactionPoint::at(self.first))
    }

    /// Records the compaction of the segments whose events this one has.
    pub(crate) fn compacted_like(mut self, sources: &[Arc<Segment>]) -> Segment {
        if sources.iter().any(|source| source.compaction != CompactionPoint::default()) {
            let points = sources.iter().map(|source| source.compacted_to());
            self.compaction = points.reduce(CompactionPoint::least).unwrap_or_default();
        }
        self
    }

    /// Returns the times by which retention judges the segment. `event_time` is the stored name of
    /// the stream's event time column.
    #[must_use]
    pub fn for_retention(&self, event_time: Option<&str>) -> retention::Sealed {
        let column = self.columns.iter().find(|column| Some(column.name.as_str()) == event_time);
        retention::Sealed {
            end: self.end,
            newest_event: self.event_times.map(|(_, newest)| newest),
            has_undated: column.is_none_or(|column| 0 < column.null_count),
            newest_append: self.newest_appended_at,
        }
    }

    /// Reads the whole file and verifies its checksum. Success clears any recorded damage.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] with the file's path if it is corrupt or unreadable.
    pub fn verify(&self) -> Result<(), StoreError> {
        self.verify_unless(&AtomicBool::new(false), || ())
    }

    /// True if this process has written the file or verified its checksum.
    #[must_use]
    pub fn is_verified(&self) -> bool {
        self.blocks.get().is_some()
    }

    /// Describes the damage that a reader has found, if any.
    #[must_use]
    pub fn damage(&self) -> Option<Arc<String>> {
        self.health.damage()
    }

    /// Like [`Segment::verify`], but returns `Ok` and leaves the segment unverified once
    /// `cancelled` is set. Calls `pause` after each read.
    pub(crate) fn verify_unless(
        &self,
        cancelled: &AtomicBool,
        mut pause: impl FnMut(),
    ) -> Result<(), StoreError> {
        self.verify_file(self.open_unverified()?, |_| {
            pause();
            !cancelled.load(Ordering::Relaxed)
        })
    }

    /// Verifies the checksum of `file`, which may be open for direct I/O. Calls `go_on` with the
    /// size of each read, and gives up without a verdict if that returns false.
    pub(crate) fn verify_file(
        &self,
        mut file: File,
        mut go_on: impl FnMut(usize) -> bool,
    ) -> Result<(), StoreError> {
        const ALIGNMENT: usize = 4_096;
        const READ_BYTES: usize = 1 << 20;
        let mut buffer = vec![0; READ_BYTES + ALIGNMENT];
        let aligned = buffer.as_ptr().align_offset(ALIGNMENT);
        let buffer = &mut buffer[aligned..][..READ_BYTES];
        let (mut hasher, mut left) = (BlockHasher::default(), self.file_bytes);
        while left != 0 {
            let count = file.read(buffer).map_err(|error| self.health.unreadable(error))?;
            let Some(rest) = left.checked_sub(count as u64).filter(|_| count != 0) else {
                return Err(self
                    .health
                    .corrupt(&format!("it does not have {} bytes", self.file_bytes)));
            };
            left = rest;
            hasher.update(&buffer[..count]);
            if !go_on(count) {
                return Ok(());
            }
        }
        let (checksum, blocks) = hasher.finish();
        if checksum != self.checksums.file {
            return Err(self.health.corrupt("its checksum does not match"));
        }
        self.blocks.get_or_init(|| blocks);
        self.health.clear();
        Ok(())
    }

    /// Checks that the file exists and has the expected length and footer. This is cheap, as it
    /// reads only the footer.
    pub(crate) fn check_ends(&self) -> Result<(), StoreError> {
        let mut file = self.open_unverified()?;
        let length = file.metadata().map_err(|error| self.health.unreadable(error))?.len();
        if length != self.file_bytes {
            let reason = format!("it has {length} bytes, expected {}", self.file_bytes);
            return Err(self.health.corrupt(&reason));
        }
        self.footer(&mut file).map(drop)
    }

    /// Reads the events in offset order, in the segment schema of `layout`.
    ///
    /// # Errors
    /// If the file cannot be opened or its footer is invalid.
    pub fn read<'a>(&'a self, layout: &'a Layout) -> Result<SegmentRows<'a>, StoreError> {
        read::rows(self, layout)
    }

    /// Returns the file in tiered storage, if only that has the events.
    #[must_use]
    pub fn tiered(&self) -> Option<&RemoteFile> {
        self.tiered.as_ref()
    }

    /// Returns the size of the Parquet file, wherever it is.
    #[must_use]
    pub fn parquet_bytes(&self) -> u64 {
        self.tiered().map_or(self.file_bytes, |file| file.file_bytes)
    }

    /// Opens the Parquet file for verified reads. Blocks to read all of the local file if this
    /// process has not done so yet.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the local file is missing or corrupt.
    pub fn open(&self) -> Result<SegmentFile, StoreError> {
        let local = self.open_local()?;
        if self.tiered.is_none() {
            return Ok(local);
        }
        let stub = stub::decode(self.group, &local.read_range(0..self.file_bytes)?);
        let stub = stub.map_err(|malformed| self.health.corrupt(&malformed.to_string()))?;
        let tier = self.tiered().map(|file| file.tier.clone()).unwrap_or_default();
        Ok(local.of_tiered(RemoteFile { tier, ..stub.file }, stub.blocks))
    }

    /// Lets a tiered segment read through the store's tier.
    pub(crate) fn join(&self, tier: Option<&Arc<Tier>>) {
        if let (Some(file), Some(tier)) = (&self.tiered, tier) {
            file.tier.get_or_init(|| Arc::clone(tier));
        }
    }

    /// Describes the Parquet file as if it were the local one.
    pub(crate) fn as_local(&self) -> Segment {
        Segment {
            file_bytes: self.parquet_bytes(),
            checksums: self.tiered().map_or(self.checksums, |file| file.checksums),
            tiered: None,
            columns: Arc::clone(&self.columns),
            path: self.path.clone(),
            condemned: AtomicBool::new(false),
            blocks: OnceLock::new(),
            health: Arc::clone(&self.health),
            ..*self
        }
    }

    /// Opens the local file for verified reads.
    pub(crate) fn open_local(&self) -> Result<SegmentFile, StoreError> {
        if !self.is_verified() {
            self.verify()?;
        }
        let blocks = Arc::clone(self.blocks.get().expect("verification sets the checksums"));
        Ok(SegmentFile::new(
            self.open_unverified()?,
            self.file_bytes,
            blocks,
            Arc::clone(&self.health),
        ))
    }

    pub(crate) fn open_unverified(&self) -> Result<File, StoreError> {
        File::open(&self.path).map_err(|error| self.health.unreadable(error))
    }

    /// Gives a file that was received from another node its local path.
    pub(crate) fn move_to(&mut self, path: PathBuf) {
        self.health = Health::new(self.group, path.clone());
        self.path = path;
    }

    /// Marks the file for deletion when the last reference is dropped.
    pub(crate) fn condemn(&self) {
        self.condemned.store(true, Ordering::Release);
    }

    /// Reverses [`Segment::condemn`], once the manifest lists the segment.
    pub(crate) fn keep(&self) {
        self.condemned.store(false, Ordering::Release);
    }

    /// Returns the error for a reader of the Parquet file, and marks a local one as damaged.
    pub(crate) fn corrupt(&self, reason: &str) -> StoreError {
        self.tiered().map_or_else(|| self.health.corrupt(reason), |file| file.failed(reason))
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if !self.condemned.load(Ordering::Acquire) {
            return;
        }
        // If this fails, the next startup deletes the file.
        match removal::remove_segment(&self.path) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "cannot remove a segment");
            }
        }
    }
}

/// Reads the footer and trailer of a Parquet file.
pub(crate) fn read_footer(file: &mut (impl Read + Seek)) -> std::io::Result<Vec<u8>> {
    let invalid = |reason: &str| std::io::Error::new(std::io::ErrorKind::InvalidData, reason);
    let length = file.seek(SeekFrom::End(0))?;
    if length < TRAILER_BYTES {
        return Err(invalid("it is too short"));
    }
    file.seek(SeekFrom::Start(length - TRAILER_BYTES))?;
    let mut trailer = [0; 8];
    file.read_exact(&mut trailer)?;
    let [a, b, c, d, magic @ ..] = trailer;
    if &magic != MAGIC {
        return Err(invalid("it lacks the Parquet magic number"));
    }
    let footer_bytes = u64::from(u32::from_le_bytes([a, b, c, d])) + TRAILER_BYTES;
    let Some(start) = length.checked_sub(footer_bytes) else {
        return Err(invalid("its footer is longer than the file"));
    };
    file.seek(SeekFrom::Start(start))?;
    let mut footer = Vec::new();
    file.read_to_end(&mut footer)?;
    Ok(footer)
}

/// Returns the file name of a segment.
pub(crate) fn file_name(id: SegmentId) -> String {
    format!("{:020}.parquet", id.0)
}
