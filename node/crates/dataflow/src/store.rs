//! The interface to the stored state of a copy.

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_views::dataflow::{StorageError, Stored, Writes};
use bytes::Bytes;

/// The stored state of one copy. Calls may block.
pub trait StateStore: Stored {
    /// Returns the progress of the last write, unless there was none or the state is lost.
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError>;

    /// Returns the state as it is now, only for reading. Does not block.
    fn snapshot(&self) -> Arc<dyn StateStore>;

    /// Applies writes atomically. A crash may undo the latest ones, each as a whole.
    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError>;

    /// Makes all earlier writes durable, unless the state is only in memory. Blocks.
    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Begins to flush the earlier writes, unless they are too few to be worth a file.
    fn flush_early(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Removes everything.
    fn clear(&self) -> Result<(), StorageError>;

    /// Returns true if a read has found corruption since the last [`StateStore::clear`].
    fn is_damaged(&self) -> bool;

    /// Passes all state as of one write to `send`, in chunks of bounded size, until that breaks.
    fn export(
        &self,
        _send: &mut dyn FnMut(Vec<u8>) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        Err(StorageError("this state cannot be exported".into()))
    }

    /// Fills an empty store with the chunks of an export, durably. After a crash, or if the chunks
    /// are damaged or incomplete, the store is empty.
    fn import(&self, _chunks: &mut dyn Iterator<Item = Bytes>) -> Result<(), StorageError> {
        Err(StorageError("this state cannot be imported".into()))
    }
}
