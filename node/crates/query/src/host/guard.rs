//! Carries the catalog's [`Revision`] from the start of a statement to the commands that the host
//! proposes for it, so that no check of policies or histories is outdated when its change takes
//! effect.

use std::cell::Cell;

use alluvium_core::meta::{MetaCommand, MetaOutcome, Revision};
use alluvium_sql::error::SqlError;
use futures::future::BoxFuture;

use super::Host;

/// The number of times that a statement is run. Each conflict means that another one has gone on.
const ATTEMPTS_MAX: usize = 64;

/// One run of a statement.
struct Attempt {
    seen: Option<Revision>,
    /// Whether its first command had a conflict. After any other outcome it may have had an effect.
    can_repeat: Cell<Option<bool>>,
}

tokio::task_local! {
    static ATTEMPT: Attempt;
}

/// Runs a statement, and repeats it after a conflict. The statement must begin by catching up, so
/// that it sees every change that the revision counts.
pub(crate) async fn run<'a, T>(
    host: &dyn Host,
    statement: impl Fn() -> BoxFuture<'a, Result<T, SqlError>>,
) -> Result<T, SqlError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let attempt = Attempt { seen: host.revision(), can_repeat: Cell::new(None) };
        let running = statement();
        let observed = async move { (running.await, ATTEMPT.with(|it| it.can_repeat.get())) };
        let (result, can_repeat) = ATTEMPT.scope(attempt, observed).await;
        if result.is_ok() || can_repeat != Some(true) || attempts == ATTEMPTS_MAX {
            return result;
        }
    }
}

/// Adds the running statement's guard to a command that needs one.
#[must_use]
pub fn wrap(command: MetaCommand) -> MetaCommand {
    let seen = ATTEMPT.try_with(|attempt| attempt.seen).ok().flatten();
    match seen.filter(|_| command.needs_guard()) {
        Some(seen) => MetaCommand::Guarded { seen, change: Box::new(command) },
        None => command,
    }
}

/// Records the outcome of a command of the running statement.
pub fn record(outcome: &MetaOutcome) {
    // This has no effect, and `ALTER` prepares its command again by itself.
    if matches!(outcome, MetaOutcome::AlterOutdated { .. }) {
        return;
    }
    let is_conflict = *outcome == MetaOutcome::GuardOutdated;
    // Other statements have no attempt.
    let _ = ATTEMPT.try_with(|it| it.can_repeat.set(it.can_repeat.get().or(Some(is_conflict))));
}
