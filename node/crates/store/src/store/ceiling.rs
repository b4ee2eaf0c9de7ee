//! The methods of [`Store`] that keep the ceiling of [`alluvium_core::cluster_clock`].

use alluvium_core::ids::GroupId;
use alluvium_core::time::Time;
use rocksdb::WriteBatch;

use super::Store;
use crate::databases::Sync;
use crate::error::StoreError;
use crate::keys;

impl Store {
    /// Returns the ceiling last saved by [`Store::save_clock_ceiling`].
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn clock_ceiling(&self) -> Result<Option<Time>, StoreError> {
        let row = self.shared.databases.get_meta(keys::ceiling::KEY)?;
        let ceiling = row.map(|row| keys::ceiling::decode(&row)).transpose();
        ceiling.map_err(StoreError::malformed(GroupId::META, "the clock's ceiling"))
    }

    /// Saves and syncs the ceiling. Reads wait for it, so it may use the disk's reserve. Blocks.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn save_clock_ceiling(&self, ceiling: Time) -> Result<(), StoreError> {
        let databases = &self.shared.databases;
        let mut batch = WriteBatch::default();
        batch.put_cf(databases.meta(), keys::ceiling::KEY, keys::ceiling::encode(ceiling));
        databases.write(batch, Sync::Yes)
    }
}
