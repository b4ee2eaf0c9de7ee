//! Reads and caches the footers of Parquet files.

use std::sync::Arc;

use alluvium_formats::files::Source;
use bytes::Bytes;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parquet::file::metadata::{
    FileMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData,
};

use super::{FileEntry, Store};
use crate::{ConnectorError, Result};

const MAGIC: &[u8] = b"PAR1";

/// The length of the metadata, and the magic number.
const TRAILER_BYTES: usize = 8;

/// The size of the first request for a footer. It is enough for most.
const GUESSED_BYTES: u64 = 16 << 10;

/// The memory of the cache, which is also the limit for one footer.
const CACHE_BYTES_MAX: usize = 64 << 20;

/// The footer of a Parquet file.
#[derive(Clone, Debug)]
pub struct Footer {
    /// The parsed footer, without a page index.
    pub metadata: Arc<ParquetMetaData>,
    /// A file of nothing but the footer, from which the readers of ingest can tell the columns.
    pub(super) alone: Source,
    /// The memory that both forms take.
    memory_bytes: u32,
}

/// An LRU cache of footers, by URL and version.
#[derive(Debug)]
pub(crate) struct Footers(Cache<String, Footer>);

impl Default for Footers {
    fn default() -> Footers {
        let cache = Cache::builder()
            .eviction_policy(EvictionPolicy::lru())
            .max_capacity(CACHE_BYTES_MAX as u64)
            .weigher(|_: &String, footer: &Footer| footer.memory_bytes)
            .build();
        Footers(cache)
    }
}

impl Footer {
    /// Returns a value of the file's metadata.
    #[must_use]
    pub fn annotation(&self, key: &str) -> Option<&str> {
        let pairs = self.metadata.file_metadata().key_value_metadata()?;
        pairs.iter().find(|pair| pair.key == key)?.value.as_deref()
    }
}

impl Store {
    /// Returns the footer of a file, or `None` unless it is Parquet that can be read in ranges.
    pub async fn footer(&self, entry: &FileEntry) -> Result<Option<Footer>> {
        // The size of a file on a web server is 0 if it is not known.
        if entry.size < TRAILER_BYTES as u64 {
            return Ok(None);
        }
        let url = self.url(&entry.path);
        let cache = &self.connectors.footers.0;
        let key = format!("{url} {} {}", entry.size, entry.version);
        if let Some(footer) = cache.get(&key) {
            return Ok(Some(footer));
        }
        let mut tail = match self.tail(entry, GUESSED_BYTES).await {
            // The server does not serve ranges.
            Err(ConnectorError::Invalid(_)) => return Ok(None),
            tail => tail?,
        };
        let length = tail.strip_suffix(MAGIC).and_then(|rest| rest.last_chunk());
        let Some(length) = length.map(|it| u32::from_le_bytes(*it) as usize + TRAILER_BYTES) else {
            return Ok(None);
        };
        if CACHE_BYTES_MAX < length || entry.size < length as u64 {
            return Ok(None);
        }
        if tail.len() < length {
            tail = self.tail(entry, length as u64).await?;
        }
        let bytes = Bytes::from([MAGIC, &tail[tail.len().saturating_sub(length)..]].concat());
        let metadata = ParquetMetaDataReader::new().parse_and_finish(&bytes);
        let metadata =
            metadata.map_err(|error| ConnectorError::Invalid(format!("{url}: {error}")))?;
        let memory_bytes = u32::try_from(metadata.memory_size() + length).unwrap_or(u32::MAX);
        let alone = Source::Bytes { name: url, bytes, unpacked_bytes_max: u64::MAX };
        let footer =
            Footer { metadata: Arc::new(with_counted_rows(metadata)), alone, memory_bytes };
        cache.insert(key, footer.clone());
        // The cache would otherwise exceed its capacity until a later access.
        cache.run_pending_tasks();
        Ok(Some(footer))
    }

    async fn tail(&self, entry: &FileEntry, count: u64) -> Result<Bytes> {
        let range = entry.size.saturating_sub(count)..entry.size;
        Ok(self.ranges(entry, &[range]).await?.pop().unwrap_or_default())
    }
}

/// Replaces the file's count of rows by that of its row groups. Some writers leave it at 0, and the
/// decoder makes no batch larger than it.
fn with_counted_rows(metadata: ParquetMetaData) -> ParquetMetaData {
    let counts = metadata.row_groups().iter().map(RowGroupMetaData::num_rows);
    let file = metadata.file_metadata();
    let file = FileMetaData::new(
        file.version(),
        counts.fold(0, i64::saturating_add),
        file.created_by().map(str::to_owned),
        file.key_value_metadata().cloned(),
        file.schema_descr_ptr(),
        file.column_orders().cloned(),
    );
    ParquetMetaData::new(file, metadata.into_builder().take_row_groups())
}
