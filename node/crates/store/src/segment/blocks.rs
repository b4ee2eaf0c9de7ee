//! Verified reads of a segment file, block by block.
//!
//! The manifest holds one checksum for the whole file. A process derives a checksum for each block
//! when it writes the file, or when it first reads the file and the whole checksum matches. Every
//! later read is compared with those, so the file format needs no room for them.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parquet::errors::ParquetError;
use parquet::file::reader::{ChunkReader, Length};
use rustix::buffer::spare_capacity;
use rustix::io::{Errno, pread};

use super::health::Health;
use super::tier::RemoteFile;
use crate::error::StoreError;

/// The unit of verification. A read is widened to whole blocks, and their checksums take 128 MiB of
/// memory for each TiB that has been read.
pub(crate) const BLOCK_BYTES: usize = 32 << 10;

/// The blocks that a sequential reader of a tiered file fetches beyond those that it asks for.
const BLOCKS_AHEAD: usize = 8;

/// The CRC32 of each block of a file.
pub(crate) type BlockChecksums = Arc<[u32]>;

/// Computes the checksums of a file and of its blocks from consecutive pieces of any size.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlockHasher {
    file: crc32fast::Hasher,
    block: crc32fast::Hasher,
    block_bytes: usize,
    blocks: Vec<u32>,
}

impl BlockHasher {
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        self.file.update(bytes);
        while !bytes.is_empty() {
            let (piece, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.block_bytes));
            self.block.update(piece);
            self.block_bytes = (self.block_bytes + piece.len()) % BLOCK_BYTES;
            if self.block_bytes == 0 {
                self.blocks.push(std::mem::take(&mut self.block).finalize());
            }
            bytes = rest;
        }
    }

    /// Returns the checksum of the file and those of its blocks.
    pub(crate) fn finish(mut self) -> (u32, BlockChecksums) {
        if self.block_bytes != 0 {
            self.blocks.push(self.block.finalize());
        }
        (self.file.finalize(), self.blocks.into())
    }
}

/// An open segment file that returns only bytes which match their checksums. A mismatch marks the
/// segment as damaged.
#[derive(Clone, Debug)]
pub struct SegmentFile {
    file: Arc<File>,
    /// The file that is read in place of the local one.
    tiered: Option<Arc<RemoteFile>>,
    file_bytes: u64,
    blocks: BlockChecksums,
    health: Arc<Health>,
    /// The position of [`Read`].
    position: u64,
    /// Verified bytes from `position` on.
    ahead: Bytes,
}

impl SegmentFile {
    pub(super) fn new(
        file: File,
        file_bytes: u64,
        blocks: BlockChecksums,
        health: Arc<Health>,
    ) -> SegmentFile {
        SegmentFile {
            file: Arc::new(file),
            tiered: None,
            file_bytes,
            blocks,
            health,
            position: 0,
            ahead: Bytes::new(),
        }
    }

    /// Returns the tiered file of which this is the stub.
    pub(super) fn of_tiered(self, file: RemoteFile, blocks: BlockChecksums) -> SegmentFile {
        SegmentFile { file_bytes: file.file_bytes, tiered: Some(Arc::new(file)), blocks, ..self }
    }

    pub(crate) fn block_checksums(&self) -> &BlockChecksums {
        &self.blocks
    }

    /// Reads and verifies a range of the file. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the range is damaged or lies outside the file.
    pub fn read_range(&self, range: Range<u64>) -> Result<Bytes, StoreError> {
        self.read_before(range, 0)
    }

    /// Reads a range, and expects `ahead` further blocks to be read next.
    fn read_before(&self, range: Range<u64>, ahead: usize) -> Result<Bytes, StoreError> {
        const BLOCK: u64 = BLOCK_BYTES as u64;
        let Range { start, end } = range;
        if end < start || self.file_bytes < end {
            return Err(self.health.corrupt(&format!("it has no bytes {start}..{end}")));
        }
        let first = start / BLOCK * BLOCK;
        let length = end.next_multiple_of(BLOCK).min(self.file_bytes) - first;
        let size = |bytes: u64| usize::try_from(bytes).expect("a segment fits the address space");
        let part = size(start - first)..size(end - first);
        if let Some(file) = &self.tiered {
            let wanted = size(first / BLOCK)..size(end.div_ceil(BLOCK));
            return Ok(Bytes::from(file.read_blocks(wanted, ahead, &self.blocks)?).slice(part));
        }
        let bytes = read_exact_at(&self.file, first, size(length))
            .map_err(|error| self.health.unreadable(error))?;
        for (block, number) in bytes.chunks(BLOCK_BYTES).zip(size(first / BLOCK)..) {
            if crc32fast::hash(block) != self.blocks[number] {
                let at = number * BLOCK_BYTES;
                return Err(self
                    .health
                    .corrupt(&format!("the checksum of the block at byte {at} does not match")));
            }
        }
        Ok(Bytes::from(bytes).slice(part))
    }
}

/// Reads into an uninitialized buffer. Zeroing it first costs up to a tenth of a short scan.
fn read_exact_at(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length);
    while bytes.len() < length {
        let at = offset + bytes.len() as u64;
        match pread(file, spare_capacity(&mut bytes), at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The capacity may exceed `length`, in which case more was read.
    bytes.truncate(length);
    Ok(bytes)
}

impl Read for SegmentFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.ahead.is_empty() && self.position < self.file_bytes {
            let end = (self.position + buffer.len() as u64).next_multiple_of(BLOCK_BYTES as u64);
            let range = self.position..end.min(self.file_bytes);
            self.ahead = self.read_before(range, BLOCKS_AHEAD).map_err(io::Error::other)?;
        }
        let count = buffer.len().min(self.ahead.len());
        self.ahead.copy_to_slice(&mut buffer[..count]);
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for SegmentFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(distance) => self.file_bytes.checked_add_signed(distance),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        self.ahead.clear();
        Ok(self.position)
    }
}

impl Length for SegmentFile {
    fn len(&self) -> u64 {
        self.file_bytes
    }
}

impl ChunkReader for SegmentFile {
    type T = SegmentFile;

    fn get_read(&self, start: u64) -> Result<SegmentFile, ParquetError> {
        Ok(SegmentFile { position: start, ahead: Bytes::new(), ..self.clone() })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        let read = self.read_before(start..start.saturating_add(length as u64), BLOCKS_AHEAD);
        read.map_err(|error| ParquetError::External(Box::new(error)))
    }
}
