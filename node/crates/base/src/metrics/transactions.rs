//! Metrics of the transactions that this node coordinates.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Counters that the transactions update. Clones share the same values.
#[derive(Clone, Debug, Default)]
pub struct TransactionMetrics {
    /// Transactions that have locked or written and are not over.
    pub open: Gauge,
    /// Attempts to commit that succeeded.
    pub committed: Counter,
    /// Attempts to commit that had no effect.
    pub aborted: Counter,
    /// Attempts to commit whose client did not learn the outcome.
    pub in_doubt: Counter,
    /// Commits that this node took over from their coordinator.
    pub recovered: Counter,
    /// Statements that were a deadlock's victim.
    pub deadlocks: Counter,
}

impl TransactionMetrics {
    pub(super) fn register(self, registry: &mut Registry) {
        registry.register("transactions_open", "Open transactions", self.open);
        registry.register("transactions_committed", "Successful commits", self.committed);
        registry.register("transactions_aborted", "Commits that had no effect", self.aborted);
        registry.register("transactions_in_doubt", "Commits reported as in doubt", self.in_doubt);
        registry.register("transactions_recovered", "Commits taken over", self.recovered);
        registry.register("deadlocks", "Statements that were a deadlock's victim", self.deadlocks);
    }
}
