//! Writes a range of a tail as a segment file.
//!
//! Events that were logged as row groups are copied, and only their hidden columns are encoded.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_formats::columns::with_hidden;
use alluvium_formats::layout::Layout;
use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::Schema;
use parquet::file::metadata::{PageIndexPolicy, ParquetMetaData, ParquetMetaDataReader};

use super::pacing::Pacer;
use super::splice::{RowGroup, Splicer};
use crate::error::StoreError;
use crate::partition_log::PartitionLog;
use crate::segment::encode::{Content, Encoder, MemoryFile, ROW_GROUP_ROWS};
use crate::segment::file_writer::HasSpace;
use crate::segment::{ColumnStatistics, EncodedRows};
use crate::tail::{Tail, TailBatch};

/// Consecutive events of a tail.
enum Run<'a> {
    /// Rows in the segment schema.
    Rows(Vec<RecordBatch>),
    /// A whole batch whose row groups have the present layout.
    Encoded(&'a TailBatch, &'a EncodedRows),
}

/// The events of a new segment.
pub(super) struct Contents<'a> {
    log: &'a PartitionLog,
    layout: Arc<Layout>,
    runs: Vec<Run<'a>>,
}

/// The number of rows in a part of a file, and their statistics.
type Part = (u64, Vec<ColumnStatistics>);

impl<'a> Contents<'a> {
    /// Selects the events of a tail in a range of offsets.
    pub(super) fn of(
        log: &'a PartitionLog,
        tail: &'a Tail,
        offsets: &Range<Offset>,
    ) -> Result<Contents<'a>, StoreError> {
        let layout = log.layout();
        let mut runs = Vec::new();
        for batch in tail.iter() {
            let is_whole = offsets.start <= batch.first && batch.end() <= offsets.end;
            let encoded = batch.encoded().filter(|it| is_whole && it.version() == layout.version());
            if let Some(encoded) = encoded {
                runs.push(Run::Encoded(batch, encoded));
            } else if let Some(rows) = batch.slice(offsets.start, offsets.end) {
                let rows = layout.to_segment(&rows).map_err(|it| log.rows_error(it.to_string()))?;
                match runs.last_mut() {
                    Some(Run::Rows(batches)) => batches.push(rows),
                    Some(Run::Encoded(..)) | None => runs.push(Run::Rows(vec![rows])),
                }
            }
        }
        Ok(Contents { log, layout, runs })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Writes and syncs the file.
    pub(super) fn write(
        &self,
        path: &Path,
        has_space: HasSpace,
        pacer: &mut Pacer<'_>,
    ) -> Result<Content, StoreError> {
        let group = self.log.group();
        if let [Run::Rows(batches)] = self.runs.as_slice() {
            let mut encoder = Encoder::create(group, path, &self.layout, has_space)?;
            batches.iter().try_for_each(|batch| pacer.encode(&mut encoder, batch))?;
            return encoder.finish();
        }
        let mut splicer = Splicer::create(group, path, &self.layout, has_space)?;
        let (mut parts, mut copied) = (Vec::new(), 0);
        for run in &self.runs {
            match run {
                Run::Rows(batches) => parts.extend(self.add_rows(&mut splicer, batches, pacer)?),
                Run::Encoded(batch, encoded) => {
                    parts.push(self.add_encoded(&mut splicer, batch, &encoded.file, pacer)?);
                    copied += encoded.row_count();
                }
            }
        }
        let parts = Vec::from_iter(parts.iter().map(|(count, columns)| (*count, &columns[..])));
        let content = splicer.finish(&parts)?;
        self.log.shared().metrics.events_copied.add(copied);
        Ok(content)
    }

    /// Adds rows that were logged as Arrow, with about one row group in memory at a time.
    fn add_rows(
        &self,
        splicer: &mut Splicer<'_>,
        mut batches: &[RecordBatch],
        pacer: &mut Pacer<'_>,
    ) -> Result<Vec<Part>, StoreError> {
        let (schema, filtered) = (self.layout.segment(), self.layout.filtered());
        let mut parts = Vec::new();
        while !batches.is_empty() {
            let mut row_count = 0;
            let fitting = batches.iter().take_while(|batch| {
                row_count += batch.num_rows();
                row_count <= ROW_GROUP_ROWS
            });
            let (next, rest) = batches.split_at(fitting.count().max(1));
            batches = rest;
            let file = MemoryFile::encode(self.log.group(), schema, next, filtered)?;
            let footer = &self.footer(&file)?;
            for index in 0..footer.num_row_groups() {
                splicer.copy(&[RowGroup { file: &file.bytes, footer, index }], pacer)?;
            }
            parts.push((file.row_count, file.columns.to_vec()));
        }
        Ok(parts)
    }

    /// Copies the row groups of a batch, and completes each with its hidden columns.
    fn add_encoded(
        &self,
        splicer: &mut Splicer<'_>,
        batch: &TailBatch,
        own: &MemoryFile,
        pacer: &mut Pacer<'_>,
    ) -> Result<Part, StoreError> {
        let footer = &self.footer(own)?;
        let (mut first, mut hidden_parts) = (batch.first, Vec::new());
        for (index, row_group) in footer.row_groups().iter().enumerate() {
            let count = usize::try_from(row_group.num_rows()).ok();
            let options = RecordBatchOptions::new().with_row_count(count);
            let none = RecordBatch::try_new_with_options(Schema::empty().into(), vec![], &options);
            let none = none.map_err(|error| self.log.rows_error(error.to_string()))?;
            let rows = with_hidden(&none, first, batch.appended_at);
            let hidden = MemoryFile::encode(self.log.group(), &rows.schema(), &[rows], &[])?;
            let sources = [
                RowGroup { file: &own.bytes, footer, index },
                RowGroup { file: &hidden.bytes, footer: &self.footer(&hidden)?, index: 0 },
            ];
            splicer.copy(&sources, pacer)?;
            first = first.advance(hidden.row_count);
            hidden_parts.push(hidden);
        }
        let hidden = hidden_parts.iter().map(|part| (part.row_count, &part.columns[..]));
        let hidden = crate::segment::statistics::merge(&Vec::from_iter(hidden));
        let columns = own.columns.iter().cloned().chain(hidden.into_iter().flatten());
        Ok((own.row_count, columns.collect()))
    }

    fn footer(&self, file: &MemoryFile) -> Result<ParquetMetaData, StoreError> {
        let reader = ParquetMetaDataReader::new().with_page_index_policy(PageIndexPolicy::Optional);
        reader.parse_and_finish(&file.bytes).map_err(|error| self.log.rows_error(error.to_string()))
    }
}
