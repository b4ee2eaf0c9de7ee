//! The sources, which copy from other systems into streams and tables.

pub(super) mod files;
pub(super) mod kafka;
pub(super) mod mirror;
pub(super) mod mirrored_groups;
pub(super) mod postgres;
pub(super) mod postgres_comparison;
mod unchanged;
pub(super) mod writer;
