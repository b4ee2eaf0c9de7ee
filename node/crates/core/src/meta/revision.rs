//! Optimistic concurrency control for the checks that only the SQL engine can make.
//!
//! The engine checks that a new policy and the tables that it reads fit, before it proposes a
//! change of either. Each is therefore refused if a command of the other kind was applied after
//! that check began. Commands of the same kind do not conflict.
//!
//! A command that can build a dataflow again is likewise refused if, since its check, some dataflow
//! has had its first events released.
//!
//! Layout, in the notation of [`crate::codec`]: `policies u64 | tables u64 | losses u64`.

use crate::codec::{Malformed, Reader, Writer};

/// The two kinds of command that conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardedKind {
    /// Creates a policy.
    Policy,
    /// Changes what the name of a table or of its columns refers to.
    Table,
}

/// The number of guarded commands of each kind that have passed their guard, and of the changes
/// after which a view could no longer be built again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    policies: u64,
    tables: u64,
    losses: u64,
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

    pub(super) fn count_loss(&mut self) {
        self.losses = self.losses.wrapping_add(1);
    }

    pub(super) fn has_loss_since(self, seen: Revision) -> bool {
        self.losses != seen.losses
    }

    pub(super) fn encode(self, writer: &mut Writer) {
        writer.u64(self.policies);
        writer.u64(self.tables);
        writer.u64(self.losses);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Revision, Malformed> {
        Ok(Revision { policies: reader.u64()?, tables: reader.u64()?, losses: reader.u64()? })
    }
}
