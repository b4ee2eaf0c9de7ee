//! Writes a segment from the column chunks of other Parquet files, without decoding them.

use std::io::BufWriter;
use std::path::Path;

use alluvium_core::ids::GroupId;
use alluvium_formats::layout::Layout;
use parquet::arrow::arrow_writer::{ArrowWriter, ArrowWriterOptions};
use parquet::bloom_filter::Sbbf;
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use parquet::file::reader::ChunkReader;
use parquet::file::writer::SerializedFileWriter;

use super::pacing::Pacer;
use crate::error::StoreError;
use crate::segment::encode::{Content, failed, file_schema, properties};
use crate::segment::file_writer::{HasSpace, SegmentFileWriter, WRITE_BYTES_MAX, finish_file};
use crate::segment::{ColumnStatistics, statistics};

/// One row group of a file whose footer includes the page indexes.
pub(super) struct RowGroup<'a, R> {
    pub(super) file: &'a R,
    pub(super) footer: &'a ParquetMetaData,
    pub(super) index: usize,
}

/// Writes one segment file.
pub(super) struct Splicer<'a> {
    group: GroupId,
    path: &'a Path,
    writer: SerializedFileWriter<BufWriter<SegmentFileWriter>>,
}

impl<'a> Splicer<'a> {
    /// Creates a file in the segment schema of a layout.
    pub(super) fn create(
        group: GroupId,
        path: &'a Path,
        layout: &Layout,
        has_space: HasSpace,
    ) -> Result<Splicer<'a>, StoreError> {
        let file = SegmentFileWriter::create(path, has_space)?;
        // Columns are copied a few kilobytes at a time, so buffer them to save system calls.
        let file = BufWriter::with_capacity(WRITE_BYTES_MAX, file);
        let schema = file_schema(layout.segment());
        let properties = properties(&schema, layout.filtered()).map_err(failed(group, path))?;
        let options = ArrowWriterOptions::new().with_properties(properties);
        let (writer, _) = ArrowWriter::try_new_with_options(file, schema, options)
            .and_then(ArrowWriter::into_serialized_writer)
            .map_err(failed(group, path))?;
        Ok(Splicer { group, path, writer })
    }

    /// Adds a row group that has the columns of all `sources`, in order.
    pub(super) fn copy<R: ChunkReader>(
        &mut self,
        sources: &[RowGroup<'_, R>],
        pacer: &mut Pacer<'_>,
    ) -> Result<(), StoreError> {
        self.try_copy(sources, pacer).map_err(failed(self.group, self.path))
    }

    fn try_copy<R: ChunkReader>(
        &mut self,
        sources: &[RowGroup<'_, R>],
        pacer: &mut Pacer<'_>,
    ) -> Result<(), ParquetError> {
        let mut output = self.writer.next_row_group()?;
        for &RowGroup { file, footer, index } in sources {
            let row_group = footer.row_group(index);
            for (column, metadata) in row_group.columns().iter().enumerate() {
                let written = ColumnCloseResult {
                    bytes_written: u64::try_from(metadata.compressed_size()).unwrap_or(0),
                    rows_written: u64::try_from(row_group.num_rows()).unwrap_or(0),
                    metadata: metadata.clone(),
                    bloom_filter: Sbbf::read_from_column_chunk(metadata, file)?,
                    column_index: footer.column_index().map(|all| all[index][column].clone()),
                    offset_index: footer.offset_index().map(|all| all[index][column].clone()),
                };
                output.append_column(file, written)?;
                pacer.pause();
            }
        }
        output.close().map(drop)
    }

    /// Writes the footer and syncs the file. `parts` are the row counts and statistics of what was
    /// copied.
    pub(super) fn finish(
        mut self,
        parts: &[(u64, &[ColumnStatistics])],
    ) -> Result<Content, StoreError> {
        let columns = statistics::merge(parts).ok_or_else(|| StoreError::Rows {
            group: self.group,
            action: "write a segment",
            reason: "its parts have different columns".into(),
        })?;
        self.writer.finish().map_err(failed(self.group, self.path))?;
        let row_count = parts.iter().map(|(row_count, _)| row_count).sum();
        finish_file(self.writer.inner().get_ref(), self.path, row_count, columns)
    }
}
