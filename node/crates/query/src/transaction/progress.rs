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
pub struct WriteProgress(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    state: WriteState,
    is_interrupted: bool,
}

impl WriteProgress {
    /// Returns the present state.
    pub fn state(&self) -> WriteState {
        self.0.lock().state
    }

    /// Returns the present state, and keeps other tasks from beginning a commit for the statement.
    pub fn interrupt(&self) -> WriteState {
        let mut progress = self.0.lock();
        progress.is_interrupted = true;
        progress.state
    }

    /// Lets another task begin a commit for the statement, unless that has been interrupted.
    pub(crate) fn try_begin_commit(&self) -> bool {
        let mut progress = self.0.lock();
        if !progress.is_interrupted {
            progress.set(WriteState::Committing);
        }
        !progress.is_interrupted
    }

    /// Sets the state. Rows that were appended stay so, whatever follows.
    pub(crate) fn set(&self, new: WriteState) {
        self.0.lock().set(new);
    }
}

impl Progress {
    fn set(&mut self, new: WriteState) {
        if self.state != WriteState::Appended {
            self.state = new;
        }
    }
}
