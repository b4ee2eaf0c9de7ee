//! Tells the caller of a statement whether stopping it would leave everything as it was.

use parking_lot::Mutex;

/// How far a statement has got with its writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteState {
    /// Nothing is stored.
    #[default]
    Unchanged,
    /// A commit is under way, and goes on even if the statement is stopped.
    Committing,
    /// The writes have committed.
    Committed,
    /// Some rows may have been appended outside a transaction.
    Appended,
}

/// The [`WriteState`] of one running statement.
#[derive(Debug, Default)]
pub struct WriteProgress(Mutex<WriteState>);

impl WriteProgress {
    /// Returns the present state.
    pub fn state(&self) -> WriteState {
        *self.0.lock()
    }

    /// Sets the state. Rows that were appended stay so, whatever follows.
    pub(crate) fn set(&self, new: WriteState) {
        let mut state = self.0.lock();
        if *state != WriteState::Appended {
            *state = new;
        }
    }
}
