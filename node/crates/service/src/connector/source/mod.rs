//! The sources, which copy from other systems into streams and tables.

pub(super) mod files;
pub(super) mod kafka;
pub(super) mod postgres;
pub(super) mod postgres_comparison;
pub(super) mod writer;
