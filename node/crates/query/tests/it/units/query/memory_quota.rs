//! The memory limits of users and statements.

use std::sync::Arc;

use alluvium_query::testing::internals::QuotaPool;
use datafusion::execution::memory_pool::{GreedyMemoryPool, MemoryConsumer, MemoryPool};

#[test]
fn operators_that_can_spill_leave_memory_to_those_that_cannot() {
    let shared = Arc::new(GreedyMemoryPool::new(10_000));
    let pool: Arc<dyn MemoryPool> = Arc::new(QuotaPool::of_statement(800, shared));
    let sort = MemoryConsumer::new("sort").with_can_spill(true).register(&pool);
    while sort.try_grow(10).is_ok() {}
    assert_eq!(sort.size(), 700);
    MemoryConsumer::new("merge").register(&pool).try_grow(100).unwrap();
}

#[test]
fn reservations_count_against_the_user_and_the_shared_pool() {
    let shared: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(100));
    let user = |bytes_max| -> Arc<dyn MemoryPool> {
        Arc::new(QuotaPool::of_user(bytes_max, Arc::clone(&shared)))
    };
    let (ann, ben) = (user(60), user(60));
    let of_ann = MemoryConsumer::new("a").register(&ann);
    let of_ben = MemoryConsumer::new("b").register(&ben);
    of_ann.try_grow(60).unwrap();
    assert!(of_ann.try_grow(1).unwrap_err().to_string().contains("may hold 60 bytes"));
    // Only 40 bytes are left in the shared pool, and a rejected request is not counted.
    assert!(of_ben.try_grow(60).is_err());
    of_ben.try_grow(40).unwrap();
    assert_eq!((ann.reserved(), ben.reserved(), shared.reserved()), (60, 40, 100));
    drop((of_ann, of_ben));
    assert_eq!((ann.reserved(), ben.reserved(), shared.reserved()), (0, 0, 0));
}
