//! Tells a torn write at the end of the log from damage to writes that were acknowledged.
//!
//! RocksDB cannot: both end its WAL in a record that does not check. So after each sync, and before
//! anything is acknowledged, the sync count is also written to the file `synced`. That write is not
//! synced itself. It survives the end of the process, and after a power loss the file holds an
//! earlier count. Either way, a log that recovers fewer syncs has lost acknowledged writes.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use alluvium_core::syncs::SyncCount;
use rocksdb::{DB, DBRecoveryMode};

use crate::databases::META;
use crate::error::StoreError;
use crate::keys;

/// The name of the file. It holds the encoding of [`keys::syncs::encode_own`].
pub(crate) const WITNESS: &str = "synced";

/// The purpose for which a database is opened.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    /// Normal use. Opening discards the part of the WAL that was not recovered.
    Write,
    /// A look that changes no file.
    Inspect,
}

/// The open `synced` file.
pub(crate) struct Witness(File);

impl Witness {
    pub(crate) fn open(dir: &Path) -> Result<Witness, StoreError> {
        let path = dir.join(WITNESS);
        let file = File::options().write(true).create(true).truncate(false).open(&path);
        file.map(Witness).map_err(StoreError::io("open", &path))
    }

    pub(crate) fn record(&self, count: SyncCount) {
        // An earlier count is still a valid lower bound.
        if let Err(error) = self.0.write_all_at(&keys::syncs::encode_own(count), 0) {
            tracing::debug!(%error, "cannot record the sync count");
        }
    }
}

/// Opens the log database, and returns it with the number of synced writes that it has lost.
///
/// # Errors
/// [`StoreError::Unusable`] if that number exceeds `lost_max`, or a file is corrupt.
pub(crate) fn recover(
    dir: &Path,
    lost_max: u64,
    open: impl Fn(DBRecoveryMode, Access) -> Result<DB, StoreError>,
) -> Result<(DB, u64), StoreError> {
    let witnessed = std::fs::read(dir.join(WITNESS)).ok();
    let witnessed = witnessed.and_then(|row| keys::syncs::decode_own(&row).ok());
    let lost = |database: &DB| {
        let lost = witnessed.unwrap_or_default().0.saturating_sub(sync_count(database)?.0);
        if lost_max < lost {
            let reason =
                format!("the log is damaged: its last {lost} synced writes are unreadable");
            return Err(StoreError::Unusable { reason });
        }
        Ok(lost)
    };
    let database = match open(DBRecoveryMode::AbsoluteConsistency, Access::Write) {
        Err(StoreError::Unusable { reason }) if witnessed.is_some() || lost_max == u64::MAX => {
            lost(&open(DBRecoveryMode::PointInTime, Access::Inspect)?)?;
            tracing::warn!(reason, "discarding an incomplete write at the end of the log");
            open(DBRecoveryMode::PointInTime, Access::Write)?
        }
        // Without a count to compare with, accept only a log that is cut short.
        Err(StoreError::Unusable { reason }) => {
            let database = open(DBRecoveryMode::TolerateCorruptedTailRecords, Access::Write)?;
            tracing::warn!(reason, "discarded an incomplete write at the end of the log");
            database
        }
        opened => opened?,
    };
    let lost = lost(&database)?;
    Ok((database, lost))
}

fn sync_count(database: &DB) -> Result<SyncCount, StoreError> {
    let meta = database.cf_handle(META).expect("the column family was opened");
    let row = database
        .get_cf(meta, keys::syncs::OWN)
        .map_err(StoreError::opening("read the sync count"))?;
    let count = row.map(|row| keys::syncs::decode_own(&row)).transpose();
    let unusable = |malformed| StoreError::Unusable { reason: format!("sync count: {malformed}") };
    Ok(count.map_err(unusable)?.unwrap_or_default())
}
