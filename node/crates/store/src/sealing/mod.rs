//! Background work on the segments of a partition: sealing, merging, expiry and verification.
//!
//! Suggested reading order:
//!
//! - [`seal`] and [`merge`]: the operations that create segments.
//! - [`contents`] and [`splice`]: the writing of their files.
//! - [`threads`] and [`pacing`]: their scheduling.
//! - [`compact`]: the removal of records whose keys have later ones.
//! - [`tiering`]: uploads, and the replacement of segments with stubs.

mod blanks;
mod compact;
mod contents;
mod erase;
mod filters;
pub(crate) mod merge;
mod pacing;
mod prefix;
mod repair;
pub(crate) mod seal;
mod splice;
mod threads;
pub(crate) mod tiering;

pub use seal::{SealDone, SealTask};
pub(crate) use threads::SegmentThreads;
pub use threads::{SegmentBusy, SegmentWriter};
