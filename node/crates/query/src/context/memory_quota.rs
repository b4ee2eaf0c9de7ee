//! Memory limits per statement and per user.
//!
//! Each allocation counts against the statement's limit, its user's quota and the pool that all
//! statements on the node share. If any of them is exhausted, the statement spills or fails.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use alluvium_core::meta::access::Quota;
use alluvium_core::meta::access::caller::Caller;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    FairSpillPool, GreedyMemoryPool, MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use datafusion::execution::runtime_env::RuntimeEnv;
use parking_lot::Mutex;

use crate::rights::Rights;

/// Creates the runtime environments that statements run in.
#[derive(Debug)]
pub(crate) struct Runtimes {
    pub(super) statement_bytes_max: usize,
    by_user: Mutex<ByUser>,
}

/// Each user's runtime environment and the quota that it was created for.
type ByUser = BTreeMap<Arc<str>, (u64, Arc<RuntimeEnv>)>;

impl Runtimes {
    pub(crate) fn new(statement_bytes_max: usize) -> Runtimes {
        Runtimes { statement_bytes_max, by_user: Mutex::default() }
    }

    /// Returns a copy of `shared` whose memory pool is limited for one statement of this caller.
    pub(crate) fn of(&self, shared: &Arc<RuntimeEnv>, rights: &Rights) -> Arc<RuntimeEnv> {
        let of_user = Arc::clone(&self.of_user(shared, rights).memory_pool);
        let memory_pool = Arc::new(QuotaPool::of_statement(self.statement_bytes_max, of_user));
        Arc::new(RuntimeEnv { memory_pool, ..RuntimeEnv::clone(shared) })
    }

    fn of_user(&self, shared: &Arc<RuntimeEnv>, rights: &Rights) -> Arc<RuntimeEnv> {
        let quota = rights.quota(Quota::QueryMemory);
        let (Caller::Role(role), Some(bytes_max)) = (rights.caller(), quota) else {
            return Arc::clone(shared);
        };
        let mut runtimes = self.by_user.lock();
        if let Some((made_for, runtime)) = runtimes.get(role)
            && *made_for == bytes_max
        {
            return Arc::clone(runtime);
        }
        // Evict users who no longer have a quota.
        runtimes.retain(|role, _| rights.access().quota(role, Quota::QueryMemory).is_some());
        let own = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let pool = QuotaPool::of_user(own, Arc::clone(&shared.memory_pool));
        let runtime = RuntimeEnv { memory_pool: Arc::new(pool), ..RuntimeEnv::clone(shared) };
        let runtime = Arc::new(runtime);
        runtimes.insert(Arc::clone(role), (bytes_max, Arc::clone(&runtime)));
        runtime
    }
}

/// A memory pool with a limit of its own, which also counts against a shared pool.
#[derive(Debug)]
pub struct QuotaPool {
    bytes_max: usize,
    /// The subject of the error message when the limit is exceeded.
    holder: &'static str,
    own: Box<dyn MemoryPool>,
    shared: Arc<dyn MemoryPool>,
}

impl QuotaPool {
    /// Creates the pool that a user's statements share.
    pub fn of_user(bytes_max: usize, shared: Arc<dyn MemoryPool>) -> QuotaPool {
        let own = Box::new(GreedyMemoryPool::new(bytes_max));
        QuotaPool { bytes_max, holder: "your statements on this node", own, shared }
    }

    /// Creates a pool in which spillable operators get equal shares, so that none starves another.
    pub fn of_statement(bytes_max: usize, shared: Arc<dyn MemoryPool>) -> QuotaPool {
        let own = Box::new(FairSpillPool::new(bytes_max));
        QuotaPool {
            bytes_max,
            holder: "under the node's query_memory_bytes limit, a statement",
            own,
            shared,
        }
    }
}

/// Returns true if a large reservation that can spill would reach into the last eighth of a pool.
fn should_spill(pool: &dyn MemoryPool, reservation: &MemoryReservation, additional: usize) -> bool {
    let MemoryLimit::Finite(limit) = pool.memory_limit() else { return false };
    reservation.consumer().can_spill()
        && limit / 16 < reservation.size()
        && limit - limit / 8 < pool.reserved().saturating_add(additional)
}

impl MemoryPool for QuotaPool {
    fn name(&self) -> &str {
        "quota"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.own.register(consumer);
        self.shared.register(consumer);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.own.unregister(consumer);
        self.shared.unregister(consumer);
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.own.grow(reservation, additional);
        self.shared.grow(reservation, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.own.shrink(reservation, shrink);
        self.shared.shrink(reservation, shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        let pools = [self.own.as_ref(), self.shared.as_ref()];
        if pools.into_iter().any(|pool| should_spill(pool, reservation, additional)) {
            let message = "the remaining memory is kept for operators that cannot spill";
            return Err(DataFusionError::ResourcesExhausted(message.into()));
        }
        self.own.try_grow(reservation, additional).map_err(|_| {
            let QuotaPool { holder, bytes_max, .. } = self;
            let message =
                format!("{holder} may hold {bytes_max} bytes of memory, but more is needed");
            DataFusionError::ResourcesExhausted(message)
        })?;
        let grown = self.shared.try_grow(reservation, additional);
        if grown.is_err() {
            self.own.shrink(reservation, additional);
        }
        grown
    }

    fn reserved(&self) -> usize {
        self.own.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.own.memory_limit()
    }
}

impl fmt::Display for QuotaPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.name(), self.own)
    }
}
