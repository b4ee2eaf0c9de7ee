//! The interface to the stored state of a copy.

use alluvium_views::dataflow::{StorageError, Stored, Writes};

/// The stored state of one copy. Calls may block.
pub trait StateStore: Stored {
    /// Returns the progress of the last write, unless there was none or the state is lost.
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError>;

    /// Applies writes atomically. A crash may undo the latest ones, each as a whole.
    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError>;

    /// Removes everything.
    fn clear(&self) -> Result<(), StorageError>;

    /// Returns true if a read has found corruption since the last [`StateStore::clear`].
    fn is_damaged(&self) -> bool;
}
