//! The Parquet reader for pinned segments.
//!
//! DataFusion normally opens files by path through an object store. That store is empty here. Every
//! read goes through [`SegmentReaders`], which opens only files that carry a pin, so a path that
//! reaches a plan in any other way cannot be opened.
//!
//! Footers, including the page index, are parsed once and cached. This is safe because a segment is
//! immutable and its path is never reused.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use alluvium_dataflow::copies::blocking;
use alluvium_dataflow::pins::ReadRange;
use alluvium_formats::batch_size::batch_rows;
use alluvium_sql::error::SqlError;
use bytes::Bytes;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{ParquetFileMetrics, ParquetFileReaderFactory};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use futures::FutureExt;
use futures::future::BoxFuture;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use object_store::coalesce_ranges;
use parquet::arrow::arrow_reader::ArrowReaderOptions;
use parquet::arrow::async_reader::AsyncFileReader;
use parquet::basic::Type;
use parquet::errors::{ParquetError, Result as ParquetResult};
use parquet::file::metadata::{PageIndexPolicy, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::page_index::column_index::ColumnIndexMetaData;

use super::narrow_footer::{self, Decimals};
use crate::host::SegmentPin;

/// Ranges of a tiered segment that are closer than this are fetched by one request.
const REMOTE_GAP_BYTES: u64 = 32 << 10;

/// Returns the URL of the only object store, which is empty.
pub(crate) fn store_url() -> ObjectStoreUrl {
    ObjectStoreUrl::parse("alluvium-segments://pinned").expect("the text is a URL without a path")
}

/// A pin attached to a planned file. It authorizes opening the file and keeps it from being
/// unlinked.
#[derive(Clone, Debug)]
pub(crate) struct PinnedSegment(pub(crate) SegmentPin);

/// An LRU cache of parsed footers, by path and by the width of their decimals.
#[derive(Debug)]
pub(crate) struct Footers {
    cache: Cache<(PathBuf, Decimals), Arc<ParquetMetaData>>,
}

impl Footers {
    pub(crate) fn new(bytes_max: usize) -> Footers {
        let cache = Cache::builder()
            .eviction_policy(EvictionPolicy::lru())
            .max_capacity(bytes_max as u64)
            .weigher(|_: &(PathBuf, Decimals), footer: &Arc<ParquetMetaData>| {
                u32::try_from(footer.memory_size()).unwrap_or(u32::MAX)
            })
            .build();
        Footers { cache }
    }

    /// Returns the number of rows to decode at once from a segment, unless it cannot be read.
    pub(crate) async fn batch_rows(self: &Arc<Self>, segment: &SegmentPin) -> Option<usize> {
        let path: &Path = &segment.path;
        if let Some(footer) = self.cache.get(&(path.to_path_buf(), Decimals::Wide)) {
            return Some(batch_rows(&footer));
        }
        let mut reader = SegmentReader {
            metrics: ParquetFileMetrics::new(0, "", &ExecutionPlanMetricsSet::new()),
            footers: Arc::clone(self),
            segment: segment.clone(),
            decimals: Decimals::Wide,
            file: Arc::new(segment.guard.open(path).ok()?),
        };
        self.get(&mut reader).await.ok().as_deref().map(batch_rows)
    }

    /// Returns the footer of a segment, parsing it on a cache miss.
    async fn get(&self, reader: &mut SegmentReader) -> ParquetResult<Arc<ParquetMetaData>> {
        let segment = reader.segment.clone();
        let key = (segment.path.to_path_buf(), reader.decimals);
        if let Some(metadata) = self.cache.get(&key) {
            return Ok(metadata);
        }
        // Two readers may parse the same footer, but neither blocks the other.
        let metadata = ParquetMetaDataReader::new()
            .with_page_index_policy(PageIndexPolicy::Optional)
            .load_and_finish(reader, segment.file_bytes)
            .await?;
        // The segment's own statistics have no bounds for a column that holds NaN.
        let has_bounds =
            |name: &str| segment.columns.iter().any(|it| it.name == name && it.max.is_some());
        let metadata = without_bounds(metadata, has_bounds)?;
        let metadata = Arc::new(match key.1 {
            Decimals::Wide => metadata,
            Decimals::Narrow => narrow_footer::narrowed(&metadata)?,
        });
        self.cache.insert(key, Arc::clone(&metadata));
        // The cache would otherwise exceed its capacity until a later access.
        self.cache.run_pending_tasks();
        Ok(metadata)
    }
}

/// Removes the bounds of the float columns that may hold NaN. Parquet's bounds ignore it, so
/// pruning by them would skip it.
pub(crate) fn without_bounds(
    metadata: ParquetMetaData,
    has_no_nan: impl Fn(&str) -> bool,
) -> ParquetResult<ParquetMetaData> {
    let columns = metadata.file_metadata().schema_descr().columns().iter().enumerate();
    let doubtful: Vec<usize> = columns
        .filter(|(_, column)| matches!(column.physical_type(), Type::FLOAT | Type::DOUBLE))
        .filter(|(_, column)| !has_no_nan(&column.path().string()))
        .map(|(index, _)| index)
        .collect();
    let mut builder = metadata.into_builder();
    let (mut groups, mut pages) = (builder.take_row_groups(), builder.take_column_index());
    for index in doubtful {
        for chunk in groups.iter_mut().filter_map(|group| group.columns_mut().get_mut(index)) {
            *chunk = chunk.clone().into_builder().clear_statistics().build()?;
        }
        for bounds in pages.iter_mut().flatten().filter_map(|group| group.get_mut(index)) {
            *bounds = ColumnIndexMetaData::NONE;
        }
    }
    Ok(builder.set_row_groups(groups).set_column_index(pages).build())
}

/// Opens pinned segments for the Parquet scan.
#[derive(Debug)]
pub(crate) struct SegmentReaders {
    pub(crate) footers: Arc<Footers>,
}

impl ParquetFileReaderFactory for SegmentReaders {
    fn create_reader(
        &self,
        partition_index: usize,
        file: PartitionedFile,
        _metadata_size_hint: Option<usize>,
        metrics: &ExecutionPlanMetricsSet,
    ) -> Result<Box<dyn AsyncFileReader + Send>> {
        let Some(pinned) = file.extension::<PinnedSegment>() else {
            return Err(DataFusionError::Plan(format!(
                "{} is not a segment of a stream",
                file.object_meta.location
            )));
        };
        let segment = pinned.0.clone();
        let opened = segment.guard.open(&segment.path).map_err(SqlError::unavailable)?;
        let location = file.object_meta.location.as_ref();
        Ok(Box::new(SegmentReader {
            metrics: ParquetFileMetrics::new(partition_index, location, metrics),
            footers: Arc::clone(&self.footers),
            segment,
            decimals: file.extension::<Decimals>().copied().unwrap_or_default(),
            file: Arc::new(opened),
        }))
    }
}

/// An open segment. Local reads block the calling thread, which is acceptable because queries have
/// their own runtime and most reads hit the page cache.
struct SegmentReader {
    metrics: ParquetFileMetrics,
    footers: Arc<Footers>,
    segment: SegmentPin,
    decimals: Decimals,
    file: Arc<ReadRange>,
}

impl SegmentReader {
    async fn read(&self, range: Range<u64>) -> ParquetResult<Bytes> {
        let bytes = if self.segment.guard.is_remote() {
            let file = Arc::clone(&self.file);
            let read = blocking(move || file(range)).await.flatten();
            read.map_err(|error| ParquetError::External(Box::new(error)))?
        } else {
            (self.file)(range).map_err(|error| ParquetError::General(error.to_string()))?
        };
        self.metrics.bytes_scanned.add(bytes.len());
        Ok(bytes)
    }
}

impl AsyncFileReader for SegmentReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        self.read(range).boxed()
    }

    fn get_byte_ranges(
        &mut self,
        ranges: Vec<Range<u64>>,
    ) -> BoxFuture<'_, ParquetResult<Vec<Bytes>>> {
        let reader = &*self;
        async move {
            if reader.segment.guard.is_remote() {
                return coalesce_ranges(&ranges, |range| reader.read(range), REMOTE_GAP_BYTES)
                    .await;
            }
            let mut all = Vec::with_capacity(ranges.len());
            for range in ranges {
                all.push(reader.read(range).await?);
            }
            Ok(all)
        }
        .boxed()
    }

    fn get_metadata<'a>(
        &'a mut self,
        _options: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, ParquetResult<Arc<ParquetMetaData>>> {
        async move { Arc::clone(&self.footers).get(self).await }.boxed()
    }
}
