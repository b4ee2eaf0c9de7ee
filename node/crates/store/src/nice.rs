//! How much threads give way to each other: the scheduler's nice values.

use nix::libc::{SCHED_BATCH, SCHED_OTHER, SYS_sched_setattr, sched_attr, syscall};

/// The log writer goes first: everyone waits for it, and it does little but wait for the disk.
/// Needs a privilege; without it all are equal.
pub(crate) const LOG_WRITER: i32 = -10;

/// Statements take all the processors there are, for as long as they last; whoever appends or asks
/// for a page meanwhile takes little, and goes before them.
pub const QUERY: i32 = 5;

/// What views do beside their arbiters: checkpoints, and the folds of costly views.
pub const VIEW_ASIDE: i32 = 10;

/// A flush of the log takes a whole processor for as long as it lasts. Where it falls behind, the
/// databases make writers wait for it, and it has the processors.
pub(crate) const FLUSH: i32 = 10;

/// Cuts free memory and log.
pub(crate) const CUT: i32 = 10;

/// Merging, expiry and verification have all the time there is.
pub(crate) const CARE: i32 = 19;

/// From this value on a thread works in the background.
const BACKGROUND: i32 = 10;

/// The time slice that such a thread asks for: longer than the kernel gives by itself.
const BACKGROUND_SLICE_NANOS: u64 = 4_000_000;

/// That of a thread in between, which interrupts those and is interrupted by all others.
const MIDDLE_SLICE_NANOS: u64 = 3_000_000;

/// Gives the calling thread this value; 0 leaves it as it is.
///
/// A nice value says how much of a processor a thread gets, not when. So one in the background also
/// interrupts nobody when it wakes (`SCHED_BATCH`), and has a long slice, which since Linux 6.12
/// lets a thread with a shorter one interrupt it at once.
#[allow(unsafe_code, reason = "no wrapper of this call is in the tree")]
pub fn set(nice: i32) {
    let (policy, sched_runtime) = match nice {
        0 => return,
        ..0 => (SCHED_OTHER, 0),
        1..BACKGROUND => (SCHED_OTHER, MIDDLE_SLICE_NANOS),
        BACKGROUND.. => (SCHED_BATCH, BACKGROUND_SLICE_NANOS),
    };
    let mut wanted = sched_attr {
        size: size_of::<sched_attr>() as u32,
        sched_policy: policy.cast_unsigned(),
        sched_flags: 0,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel touches `size` bytes of `wanted` at most, which outlives the call. The
    // thread 0 is the calling one.
    if unsafe { syscall(SYS_sched_setattr, 0, &raw mut wanted, 0) } != 0 {
        tracing::debug!(nice, "cannot set the priority of a thread");
    }
}
