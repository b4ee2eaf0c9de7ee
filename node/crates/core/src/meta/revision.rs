//! Optimistic concurrency control between new policies and changes of the tables that they read.
//!
//! Only the SQL engine can tell whether the two fit, and it does so before it proposes either. Each
//! is therefore refused if a command of the other kind was applied after that check began. Commands
//! of the same kind do not conflict.
//!
//! Layout, in the notation of [`crate::codec`]: `policies u64 | tables u64`.

use crate::codec::{Malformed, Reader, Writer};

/// The two kinds of command that conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardedKind {
    /// Creates a policy.
    Policy,
    /// Changes what the name of a table or of its columns refers to.
    Table,
}

/// The number of guarded commands of each kind that have passed their guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    policies: u64,
    tables: u64,
}

impl Revision {
    /// Counts a command that was checked at `seen`. Returns false instead if it has a conflict.
    pub(super) fn advance(&mut self, kind: GuardedKind, seen: Revision) -> bool {
        let count = match kind {
            GuardedKind::Policy if seen.tables == self.tables => &mut self.policies,
            GuardedKind::Table if seen.policies == self.policies => &mut self.tables,
            GuardedKind::Policy | GuardedKind::Table => return false,
        };
        *count = count.wrapping_add(1);
        true
    }

    pub(super) fn encode(self, writer: &mut Writer) {
        writer.u64(self.policies);
        writer.u64(self.tables);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Revision, Malformed> {
        Ok(Revision { policies: reader.u64()?, tables: reader.u64()? })
    }
}
