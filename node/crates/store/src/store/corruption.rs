//! The methods of [`Store`] that report corruption of its databases.

use super::Store;
use crate::corruption::{Corruption, Database};

impl Store {
    /// Returns the gravest corruption that was found in a database since it was opened.
    #[must_use]
    pub fn corruption(&self) -> Option<Corruption> {
        self.shared.databases.findings.get()
    }

    /// Records that the stored log or checkpoint of a group is unusable.
    pub fn report_corrupt_group(&self, reason: String) {
        self.shared.databases.findings.record(Database::Log, reason);
    }

    /// Makes the next process repair the corruption before it opens the databases. Blocks.
    pub fn repair_at_next_start(&self) {
        self.shared.databases.findings.persist();
    }

    /// Returns the number of synced writes that were missing from the log when it was opened.
    #[must_use]
    pub fn lost_writes(&self) -> u64 {
        self.shared.databases.lost_writes
    }
}
