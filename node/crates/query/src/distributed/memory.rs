//! The memory pool of a task, in which the buffers of exchanges get no share of their own.
//!
//! Operators that can spill divide a statement's memory equally. A shuffle has a buffer for each
//! core of each node, and these are mostly empty. With a share for each, the shares of aggregates
//! would shrink as fast as a cluster grows.

use std::fmt;
use std::sync::Arc;

use alluvium_sql::upstream;
use datafusion::common::{Result, resources_err};
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use datafusion::execution::runtime_env::RuntimeEnv;

/// Returns a copy of a statement's runtime environment for one of its tasks.
pub(super) fn of_task(statement: Arc<RuntimeEnv>) -> Arc<RuntimeEnv> {
    let runtime = RuntimeEnv::clone(&statement);
    Arc::new(RuntimeEnv { memory_pool: Arc::new(TaskPool(statement)), ..runtime })
}

/// Holds the statement's environment, so that later tasks of the statement find it.
#[derive(Debug)]
struct TaskPool(Arc<RuntimeEnv>);

fn is_exchange(consumer: &MemoryConsumer) -> bool {
    consumer.can_spill() && consumer.name().starts_with(upstream::EXCHANGE_CONSUMER)
}

/// Returns the number of shares that a consumer takes, of which it can fill one. A sort needs the
/// other for the merge that precedes each spill.
fn shares(consumer: &MemoryConsumer) -> usize {
    let is_sort = consumer.name().starts_with(upstream::SORT_CONSUMER);
    if is_exchange(consumer) { 0 } else { 1 + usize::from(is_sort) }
}

impl MemoryPool for TaskPool {
    fn name(&self) -> &str {
        "task"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        (0..shares(consumer)).for_each(|_| self.0.memory_pool.register(consumer));
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        (0..shares(consumer)).for_each(|_| self.0.memory_pool.unregister(consumer));
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.0.memory_pool.grow(reservation, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.0.memory_pool.shrink(reservation, shrink);
    }

    /// An exchange spills before it reaches into the last eighth of the statement's memory.
    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if let MemoryLimit::Finite(limit) = self.memory_limit()
            && is_exchange(reservation.consumer())
            && limit - limit / 8 < self.reserved().saturating_add(additional)
        {
            return resources_err!("the remaining memory is kept for operators that cannot spill");
        }
        self.0.memory_pool.try_grow(reservation, additional)
    }

    fn reserved(&self) -> usize {
        self.0.memory_pool.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.0.memory_pool.memory_limit()
    }
}

impl fmt::Display for TaskPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.name(), self.0.memory_pool)
    }
}
