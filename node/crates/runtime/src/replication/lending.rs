//! Lets a statement lend its thread to a replica, so that a small write wakes no other thread.
//!
//! While a thread is lent, the steps that it runs note their writes here instead of in a cork. The
//! thread then writes them itself if the log writer allows that, and otherwise wakes the writer.

use std::cell::Cell;

use alluvium_store::LogWriter;

/// The most writes of one loan: an entry, and the commit index that follows from it. Further ones
/// are of other callers.
const WRITES_MAX: usize = 2;

/// The writes that some steps have queued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Queued {
    /// There are none.
    #[default]
    Nothing,
    /// All are of sole voters, which have nothing else to do until they are synced.
    OfSoleVoters,
    /// Some are of a replica that must go on answering its peers meanwhile.
    Replicated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The thread must not wait for the disk.
    Reserved,
    Available,
    /// The thread runs steps of replicas, which have queued these writes.
    Lent(Queued),
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Reserved) };
}

/// Allows loans of the calling thread. Each may block it for a sync of the log.
pub fn allow() {
    STATE.set(State::Available);
}

/// Returns true if the calling thread is lent.
pub(crate) fn is_lent() -> bool {
    matches!(STATE.get(), State::Lent(_))
}

/// Notes the writes of a step. Returns false if the calling thread is not lent.
pub(super) fn note(queued: Queued) -> bool {
    let State::Lent(before) = STATE.get() else { return false };
    STATE.set(State::Lent(before.max(queued)));
    true
}

/// Runs `steps`, on a lent thread if loans are allowed, and then sees to their writes.
pub(crate) fn lend<T>(writer: &LogWriter, steps: impl FnOnce() -> T) -> T {
    if STATE.get() != State::Available {
        return steps();
    }
    let guard = AbortOnDrop;
    STATE.set(State::Lent(Queued::Nothing));
    let result = steps();

    // A write on this thread runs the next step of its replica, which may queue another.
    let mut write_count = 0;
    while let State::Lent(queued) = STATE.replace(State::Lent(Queued::Nothing)) {
        match queued {
            Queued::Nothing => break,
            Queued::OfSoleVoters if write_count < WRITES_MAX => writer.write_or_wake(),
            Queued::OfSoleVoters | Queued::Replicated => writer.wake(),
        }
        write_count += 1;
    }
    STATE.set(State::Available);
    std::mem::forget(guard);
    result
}

/// Ends the process after a panic in a replica, which the thread's statement would otherwise catch.
struct AbortOnDrop;

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        std::process::abort();
    }
}
