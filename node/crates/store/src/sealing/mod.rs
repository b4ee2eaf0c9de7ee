//! Background work on the segments of a partition: sealing, merging, expiry and verification.
//!
//! Suggested reading order:
//!
//! - [`seal`] and [`merge`]: the operations that create segments.
//! - [`threads`] and [`pacing`]: their scheduling.

mod blanks;
mod erase;
mod merge;
mod pacing;
mod repair;
mod seal;
mod threads;

pub use seal::{SealDone, SealTask};
pub(crate) use threads::SegmentThreads;
pub use threads::{SegmentBusy, SegmentWriter};
