//! Tunes the allocators. A busy node retains freed memory, and returns it to the kernel when the
//! node is idle or over its budget.
//!
//! Tails, memtables and hash tables are allocated and freed by the hundred megabytes. Memory that
//! was returned to the kernel must be faulted in and zeroed again, which takes up to 2 ms per
//! megabyte in a virtual machine. Transparent huge pages are disabled for the same reason: the
//! first touch of one stalls a thread, and with it appends, for up to 4 ms, and each size class in
//! each thread starts its own. Queries were measured to be as fast without them.
//!
//! Rust code allocates with mimalloc, and RocksDB with the C library's allocator.

use std::ffi::{c_int, c_long};
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_base::process::resident_bytes;
use libmimalloc_sys::{mi_collect, mi_option_purge_delay, mi_option_set};
use nix::libc::{M_MMAP_THRESHOLD, M_TOP_PAD, M_TRIM_THRESHOLD, malloc_trim, mallopt};

/// The time for which a node that is never idle retains unused memory, in milliseconds.
const PURGE_DELAY_MILLIS: c_long = 300_000;

/// The size from which the C allocator may give a block its own mapping.
const MAPPING_BYTES: c_int = 32 << 20;

/// The C allocator has up to this many arenas for each core, which consist of heaps of this size.
const ARENAS_PER_CORE: u64 = 8;
const HEAP_BYTES: c_int = 64 << 20;

/// The part of the budget that all arenas together may keep free at their tops.
const ARENA_TOPS_SHARE: u64 = 8;

/// The shortest and the longest interval between samples of the resident memory.
const SAMPLE_MILLIS: (u64, u64) = (50, 1_000);

/// The growth that a busy node can reach. The next sample is due when that would use up the budget.
const GROWTH_BYTES_PER_MILLI: u64 = 2 << 20;

/// A node is idle if it uses less than [`IDLE_CPU_TIME`] during this time.
const IDLE_PERIOD: Duration = Duration::from_secs(20);
const IDLE_CPU_TIME: Duration = Duration::from_secs(1);

/// Makes mimalloc retain freed memory. Must be called before any thread is spawned.
#[allow(unsafe_code, reason = "the allocator's options have no safe wrapper")]
pub(crate) fn retain_freed_memory() {
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
    // SAFETY: the arguments are plain integers, and no other thread is reading the option.
    unsafe { mi_option_set(mi_option_purge_delay, PURGE_DELAY_MILLIS) };
}

/// Configures the allocators. Must be called before any thread is spawned.
#[allow(unsafe_code, reason = "the allocator's options have no safe wrapper")]
pub(super) fn set_up(budget_bytes: u64, cores: usize) {
    retain_freed_memory();
    for (option, value) in c_options(budget_bytes, cores) {
        // SAFETY: the arguments are plain integers. A rejected value has no effect.
        unsafe { mallopt(option, value) };
    }
}

/// Returns the options of the C allocator.
///
/// `malloc_trim` does not release the free memory at the top of a thread's arena. Only `free` does,
/// so these options must keep that memory within the budget.
fn c_options(budget_bytes: u64, cores: usize) -> [(c_int, c_int); 3] {
    let top_bytes = budget_bytes / ARENA_TOPS_SHARE / (ARENAS_PER_CORE * cores as u64);
    let (threshold, pad) = match c_int::try_from(top_bytes) {
        Ok(bytes) if bytes < HEAP_BYTES => (bytes, bytes / 2),
        // With a pad of a whole heap, none is ever unmapped.
        Ok(_) | Err(_) => (c_int::MAX, HEAP_BYTES),
    };
    [(M_MMAP_THRESHOLD, MAPPING_BYTES), (M_TRIM_THRESHOLD, threshold), (M_TOP_PAD, pad)]
}

/// Returns unused memory to the kernel whenever the node is idle or its resident memory exceeds the
/// budget. Never completes.
pub(super) async fn release_when_due(budget_bytes: u64) {
    loop {
        let (period, before) = (Stopwatch::start(), clock::process_time());
        while period.elapsed() < IDLE_PERIOD {
            let left_bytes = budget_bytes.saturating_sub(resident_bytes());
            if left_bytes == 0 {
                release().await;
            }
            let (least, most) = SAMPLE_MILLIS;
            let millis = (left_bytes / GROWTH_BYTES_PER_MILLI).clamp(least, most);
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        if clock::process_time() - before < IDLE_CPU_TIME {
            release().await;
        }
    }
}

#[allow(unsafe_code, reason = "the allocators' calls have no safe wrapper")]
async fn release() {
    // SAFETY: both functions are thread-safe at any time and touch no live allocation.
    let collect = || unsafe {
        mi_collect(true);
        malloc_trim(0);
    };
    // This fails only during runtime shutdown.
    let _ = tokio::task::spawn_blocking(collect).await;
}
