//! Moves events to tiered storage: makes the file to upload, and replaces segments with stubs.
//!
//! Replicas seal and merge independently, so the boundaries of a tiered file need not be those of
//! any local segment.

use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use bytes::Bytes;

use super::{merge, seal};
use crate::error::StoreError;
use crate::partition_log::PartitionLog;

use crate::segment::file_writer::{SegmentFileWriter, finish_file};
use crate::segment::{Segment, stub};

/// The two objects of an upload.
#[derive(Debug)]
pub struct Upload {
    /// The Parquet file.
    pub file: Bytes,
    /// Its stub.
    pub stub: Bytes,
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
        let file = segment.open()?;
        let stub = stub::encode(upload, key, &segment, file.block_checksums());
        Ok(Upload { file: file.read_range(0..segment.file_bytes)?, stub })
    }

    /// Replaces the local events of consecutive tiered files with their stubs. Returns false if the
    /// segments do not allow that yet. Blocks.
    ///
    /// # Errors
    /// Fails if a stub is malformed, or a file cannot be read or written.
    pub fn evict(self: &Arc<Self>, stubs: &[Bytes]) -> Result<bool, StoreError> {
        let mut outputs =
            stubs.iter().map(|it| self.store_stub(it)).collect::<Result<Vec<_>, _>>()?;
        let (Some(first), Some(end)) =
            (outputs.first().map(|it| it.first), outputs.last().map(|it| it.end))
        else {
            return Ok(false);
        };
        let (view, inputs) = (self.view(), self.overlapping(&(first..end)));
        let (Some(oldest), Some(newest)) = (inputs.first(), inputs.last()) else {
            return Ok(false);
        };
        let is_front = view.segments.first().is_some_and(|it| it.id == oldest.id);
        let starts_well =
            oldest.first == first || is_front && first <= view.start.max(oldest.first);
        let is_contiguous = outputs.windows(2).all(|pair| pair[0].end == pair[1].first);
        if !starts_well || !is_contiguous || newest.end < end {
            return Ok(false);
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
    fn store_stub(&self, bytes: &Bytes) -> Result<Arc<Segment>, StoreError> {
        let decoded = stub::decode(self.group(), bytes);
        let stub::Stub { content, file, .. } =
            decoded.map_err(|it| self.rows_error(format!("a stub in tiered storage: {it}")))?;
        let id = self.shared().take_segment_id();
        let written = seal::write_file(self.shared(), self.group(), id, |path: &PathBuf| {
            let mut writer = SegmentFileWriter::create(path, Box::new(|_| true))?;
            writer.write_all(bytes).map_err(StoreError::io("write", path))?;
            finish_file(&writer, path, content.columns.to_vec())
        })?;
        let mut segment =
            seal::segment(self, id, content.first, content.end, content.level, written);
        segment.tiered = Some(file);
        segment.join(self.shared().options.tier.as_ref());
        segment.condemn();
        Ok(Arc::new(segment))
    }
}
