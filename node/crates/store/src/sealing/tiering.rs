//! Moves events to tiered storage: makes the file to upload, and replaces segments with stubs.
//!
//! Replicas seal and merge independently, so the boundaries of a tiered file need not be those of
//! any local segment.

use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use alluvium_core::codec::Malformed;
use alluvium_core::ids::Offset;
use bytes::Bytes;

use super::blanks::Blanks;
use super::{merge, seal};
use crate::error::StoreError;
use crate::partition_log::PartitionLog;
use crate::segment::encode::Encoder;
use crate::segment::file_writer::{SegmentFileWriter, finish_file};
use crate::segment::tier::RemoteFile;
use crate::segment::{Segment, stub};

/// The rows of a batch of blank events.
const BLANK_ROWS: u64 = 8_192;

/// The two objects of an upload.
#[derive(Debug)]
pub struct Upload {
    /// The Parquet file.
    pub file: Bytes,
    /// Its stub.
    pub stub: Bytes,
}

/// A stub that was read from tiered storage.
pub struct TierStub {
    bytes: Bytes,
    decoded: stub::Stub,
}

impl TierStub {
    /// Returns the file that the stub describes.
    #[must_use]
    pub fn file(&self) -> &RemoteFile {
        &self.decoded.file
    }

    /// Returns the offsets of the file's events.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.decoded.content.first..self.decoded.content.end
    }

    /// Reads the whole file from the store and compares it with the stub. Blocks.
    ///
    /// # Errors
    /// [`StoreError::TierLost`] if the file is missing or differs.
    pub fn verify(&self) -> Result<(), StoreError> {
        self.decoded.file.verify(&self.decoded.blocks)
    }
}

impl Upload {
    fn of(segment: &Segment, upload: u64, key: &str) -> Result<Upload, StoreError> {
        let file = segment.open()?;
        let stub = stub::encode(upload, key, segment, file.block_checksums());
        Ok(Upload { file: file.read_range(0..segment.file_bytes)?, stub })
    }
}

impl PartitionLog {
    /// Returns the objects for a range of sealed events, without the values of deleted ones.
    /// Blocks.
    ///
    /// # Errors
    /// Fails if the events cannot be read, or the disk has no room to encode them again.
    pub fn prepare_upload(
        self: &Arc<Self>,
        range: Range<Offset>,
        upload: u64,
        key: &str,
    ) -> Result<Upload, StoreError> {
        let has_deleted =
            self.stream().definition.schema.deleted().of(self.number()).count(range.clone()) != 0;
        let segment = match &self.overlapping(&range)[..] {
            [only] if (only.first..only.end) == range && only.tiered.is_none() && !has_deleted => {
                Arc::clone(only)
            }
            sources => self.encoded(range, sources)?,
        };
        Upload::of(&segment, upload, key)
    }

    /// Returns the objects for a range of sealed events that are all deleted, without reading them.
    /// They all get the latest times of their segment. Blocks.
    ///
    /// # Errors
    /// Fails if an event of the range is not deleted, or the disk has no room to encode them.
    pub fn prepare_blank_upload(
        &self,
        range: Range<Offset>,
        upload: u64,
        key: &str,
    ) -> Result<Upload, StoreError> {
        let layout = self.layout();
        let blanks = Blanks::of(self, &layout)?;
        let is_deleted = blanks.deleted.count(range.clone()) == range.end.since(range.start);
        let Some(source) = self.overlapping(&range).pop().filter(|_| is_deleted) else {
            return Err(self.rows_error(format!("{range:?} are not deleted events of a segment")));
        };
        let id = self.shared().take_segment_id();
        let written = seal::write_file(self.shared(), self.group(), id, |path: &PathBuf| {
            let has_space = merge::has_space(self);
            let mut encoder = Encoder::create(self.group(), path, &layout, has_space)?;
            let mut next = range.start;
            while next < range.end {
                let end = next.advance(BLANK_ROWS).min(range.end);
                encoder.write(&blanks.events(&layout, next..end, &source.columns)?)?;
                next = end;
            }
            encoder.finish()
        })?;
        let segment = seal::segment(self, id, range.start, range.end, source.level, written);
        segment.condemn();
        Upload::of(&segment, upload, key)
    }

    /// Decodes a stub of this partition.
    ///
    /// # Errors
    /// Fails if it is malformed.
    pub fn decode_stub(&self, bytes: Bytes) -> Result<TierStub, Malformed> {
        let decoded = stub::decode(self.group(), &bytes)?;
        if let Some(tier) = &self.shared().options.tier {
            decoded.file.tier.get_or_init(|| Arc::clone(tier));
        }
        Ok(TierStub { bytes, decoded })
    }

    /// Replaces the local events of consecutive tiered files with their stubs, after reading those
    /// files back from the store. Returns false if the segments do not allow that yet. Blocks.
    ///
    /// # Errors
    /// [`StoreError::TierLost`] if the store does not have one of the files intact. Also fails if a
    /// file cannot be read or written.
    pub fn evict(self: &Arc<Self>, stubs: &[TierStub]) -> Result<bool, StoreError> {
        let (Some(first_stub), Some(last_stub)) = (stubs.first(), stubs.last()) else {
            return Ok(false);
        };
        let first = first_stub.offsets().start;
        let end = last_stub.offsets().end;
        let (view, inputs) = (self.view(), self.overlapping(&(first..end)));
        let (Some(oldest), Some(newest)) = (inputs.first(), inputs.last()) else {
            return Ok(false);
        };
        let is_front = view.segments.first().is_some_and(|it| it.id == oldest.id);
        let starts_well =
            oldest.first == first || is_front && first <= view.start.max(oldest.first);
        let is_contiguous =
            stubs.windows(2).all(|pair| pair[0].offsets().end == pair[1].offsets().start);
        if !starts_well || !is_contiguous || newest.end < end {
            return Ok(false);
        }
        let mut outputs = Vec::with_capacity(stubs.len() + 1);
        for stub in stubs {
            // A stub that replaces another stub deletes no events.
            if self.overlapping(&stub.offsets()).iter().any(|input| input.tiered.is_none()) {
                stub.verify()?;
            }
            outputs.push(self.store_stub(stub)?);
        }
        if end < newest.end {
            outputs.push(self.encoded(end..newest.end, std::slice::from_ref(newest))?);
        }
        merge::swap(self, inputs, outputs)
    }

    /// Gives up the events before `start` although a view still holds them, if retention has ended
    /// them. The view then imports its state. Blocks.
    ///
    /// # Errors
    /// Fails if the manifest cannot be written.
    pub fn abandon_before(self: &Arc<Self>, start: Offset) -> Result<(), StoreError> {
        self.override_holds(start);
        merge::expire(self).map(drop)
    }

    fn overlapping(&self, range: &Range<Offset>) -> Vec<Arc<Segment>> {
        let view = self.view();
        view.segments
            .iter()
            .filter(|it| it.first < range.end && range.start < it.end)
            .cloned()
            .collect()
    }

    /// Writes a stub as a segment, which is deleted again unless the manifest takes it.
    fn store_stub(&self, stub: &TierStub) -> Result<Arc<Segment>, StoreError> {
        let content = &stub.decoded.content;
        let id = self.shared().take_segment_id();
        let written = seal::write_file(self.shared(), self.group(), id, |path: &PathBuf| {
            let mut writer = SegmentFileWriter::create(path, Box::new(|_| true))?;
            writer.write_all(&stub.bytes).map_err(StoreError::io("write", path))?;
            finish_file(&writer, path, content.event_count(), content.columns.to_vec())
        })?;
        let mut segment =
            seal::segment(self, id, content.first, content.end, content.level, written);
        segment.compaction = content.compaction;
        segment.tiered = Some(stub.file().clone());
        segment.condemn();
        Ok(Arc::new(segment))
    }
}
