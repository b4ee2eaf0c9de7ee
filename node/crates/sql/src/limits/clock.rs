//! The time that the optimizer has taken for one statement.
//!
//! The clock is kept in the session's options, which are all that an optimizer rule can see. It
//! adds up the time inside rules, so waiting for views and other nodes does not count.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use datafusion::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::error::Result;
use datafusion::execution::SessionState;

use crate::error::SqlError;

/// Maximum time that the optimizer may take for one statement.
const PLANNING_TIME_MAX: Duration = Duration::from_secs(10);

/// Starts the planning clock in the session state of one statement.
pub fn start(state: &mut SessionState) {
    start_with(state, PLANNING_TIME_MAX);
}

/// Starts the clock with the given time limit.
pub fn start_with(state: &mut SessionState, limit: Duration) {
    let clock = Clock { limit, spent_nanos: Arc::default() };
    state.config_mut().options_mut().extensions.insert(clock);
}

/// Runs one step of the optimizer, unless the statement has used up its time.
pub fn timed<T>(options: &ConfigOptions, step: impl FnOnce() -> Result<T>) -> Result<T> {
    let Some(clock) = options.extensions.get::<Clock>() else { return step() };
    if clock.limit <= Duration::from_nanos(clock.spent_nanos.load(Ordering::Relaxed)) {
        return Err(SqlError::invalid(format!(
            "the statement is too complex to plan within {} seconds; split it, or store an \
             intermediate result in a stream",
            clock.limit.as_secs()
        ))
        .into());
    }
    let started = Instant::now();
    let result = step();
    let nanos = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
    clock.spent_nanos.fetch_add(nanos, Ordering::Relaxed);
    result
}

#[derive(Clone, Debug)]
struct Clock {
    limit: Duration,
    spent_nanos: Arc<AtomicU64>,
}

impl ConfigExtension for Clock {
    const PREFIX: &'static str = "planning_clock";
}

impl ExtensionOptions for Clock {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(self.clone())
    }

    fn set(&mut self, key: &str, _: &str) -> Result<()> {
        Err(SqlError::internal(format!("the planning clock has no option {key}")).into())
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }
}
