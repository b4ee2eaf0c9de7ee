//! The layout of tiered storage, which docs/TIERING.md documents.

use alluvium_core::meta::TieredFile;
use alluvium_store::PartitionLog;

/// Returns the directory of a cluster.
pub(super) fn root(token: u64) -> String {
    format!("{token:016x}")
}

/// Returns the key of a Parquet file.
pub(super) fn file(token: u64, log: &PartitionLog, file: &TieredFile) -> String {
    let stream = log.stream().id.0;
    let partition = log.number().0;
    format!("{}/{stream}/{partition}-{:020}-{}.parquet", root(token), file.first.0, file.id)
}

pub(super) fn stub(token: u64, upload: u64) -> String {
    format!("{}/stubs/stub-{upload}", root(token))
}

/// Returns the upload of a file, of a stub, or of the draft of one in a directory.
pub(super) fn upload_of(key: &str) -> Option<u64> {
    let stem = key.rsplit('/').next()?.trim_start_matches('.').split('.').next()?;
    stem.rsplit_once('-')?.1.parse().ok()
}
