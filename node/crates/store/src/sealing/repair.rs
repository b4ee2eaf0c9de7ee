//! Rewrites a damaged segment from the files of another replica.
//! If that replica has the same file, a copy takes the damaged file's place. But replicas seal and
//! merge independently, so its files may hold the same events between different boundaries. The
//! events are then encoded again, and the result replaces the segment like the output of a merge.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_formats::columns::offsets;

use super::blanks::Blanks;
use super::{merge, seal};
use crate::error::StoreError;
use crate::partition_log::PartitionLog;
use crate::segment::encode::{Content, Encoder};
use crate::segment::{Segment, manifest};
use crate::snapshot::SegmentOffer;

impl PartitionLog {
    /// Replaces `damaged` with the same events from `sources`, which are consecutive files of
    /// another replica and their local copies. `start` is the first offset that the other replica
    /// retains. Blocks.
    ///
    /// # Errors
    /// Fails if a source is corrupt or the sources lack events that this replica retains.
    pub fn repair(
        self: &Arc<Self>,
        damaged: &Arc<Segment>,
        start: Offset,
        sources: &[(SegmentOffer, PathBuf)],
    ) -> Result<(), StoreError> {
        if let [(offer, copy)] = sources
            && offer.matches(damaged)
        {
            return self.replace_file(damaged, copy);
        }
        let first =
            sources.first().map_or(damaged.end, |(offer, _)| offer.first).max(damaged.first);
        if damaged.first < first {
            // The other replica has deleted events that only a view holds here. That view imports
            // its state instead.
            self.abandon_before(start)?;
            if self.view().start < first {
                return Err(self.rows_error(format!("the other replica starts at {first}")));
            }
        }
        if damaged.end <= first {
            return Ok(());
        }
        let copies = sources.iter().map(|(offer, copy)| {
            let mut source = manifest::decode(self.group(), offer.id, Path::new(""), &offer.row)
                .map_err(|malformed| self.rows_error(malformed.to_string()))?;
            source.move_to(copy.clone());
            source.join(self.shared().options.tier.as_ref());
            Ok(Arc::new(source))
        });
        let copies = copies.collect::<Result<Vec<_>, StoreError>>()?;
        // A value must not come back after its tombstone has gone.
        if !copies.iter().all(|copy| copy.compacted_to().includes(damaged.compaction)) {
            return Err(self.rows_error("the other replica has yet to compact the events".into()));
        }
        self.rewrite(damaged, first, &copies).map(drop)
    }

    /// Replaces `old` with its events from `first` on, as `sources` hold them, without the values
    /// of deleted ones. Returns false if `old` has been removed in the meantime.
    pub(super) fn rewrite(
        self: &Arc<Self>,
        old: &Arc<Segment>,
        first: Offset,
        sources: &[Arc<Segment>],
    ) -> Result<bool, StoreError> {
        merge::swap(self, vec![Arc::clone(old)], vec![self.encoded(first..old.end, sources)?])
    }

    /// Writes a range of the events in `sources` as a segment, which is deleted again unless the
    /// manifest takes it.
    pub(crate) fn encoded(
        &self,
        range: Range<Offset>,
        sources: &[Arc<Segment>],
    ) -> Result<Arc<Segment>, StoreError> {
        let (id, level) =
            (self.shared().take_segment_id(), sources.iter().map(|it| it.level).max());
        let write = |path: &PathBuf| self.encode_range(range.start, range.end, sources, path);
        let content = seal::write_file(self.shared(), self.group(), id, write)?;
        let segment = seal::segment(self, id, range.start, range.end, level.unwrap_or(0), content);
        segment.condemn();
        Ok(Arc::new(segment.compacted_like(sources)))
    }

    fn replace_file(&self, damaged: &Segment, copy: &Path) -> Result<(), StoreError> {
        let file = std::fs::File::open(copy).map_err(StoreError::io("open", copy))?;
        file.sync_all().map_err(StoreError::io("sync", copy))?;
        // Only a copy that matches the checksum may overwrite what is left of the original.
        let mut copied =
            manifest::decode(self.group(), damaged.id, Path::new(""), &manifest::encode(damaged))
                .map_err(|malformed| self.rows_error(malformed.to_string()))?;
        copied.move_to(copy.to_path_buf());
        copied.verify()?;
        std::fs::rename(copy, &damaged.path).map_err(StoreError::io("rename", copy))?;
        crate::files::sync_dir(&self.shared().segment_dir(self.group()))?;
        damaged.verify()
    }

    fn encode_range(
        &self,
        first: Offset,
        end: Offset,
        sources: &[Arc<Segment>],
        path: &Path,
    ) -> Result<Content, StoreError> {
        let (group, layout) = (self.group(), self.layout());
        let blanks = Blanks::of(self, &layout)?;
        let mut encoder = Encoder::create(group, path, &layout, merge::has_space(self))?;
        let mut next = first;
        for source in sources {
            if next == end || !(source.first..source.end).contains(&next) {
                continue;
            }
            for batch in source.read(&layout)? {
                let batch = batch?;
                encoder.write(&blanks.applied(&offsets::within(&batch, next..end))?)?;
                if offsets::count_before(&batch, end) < batch.num_rows() {
                    break;
                }
            }
            next = source.end.min(end);
        }
        if next != end {
            return Err(self.rows_error(format!("the other replica lacks {next}..{end}")));
        }
        encoder.finish()
    }
}
