//! The sinks, which copy streams, tables and views to other systems.

pub(super) mod change_files;
mod coverage;
pub(super) mod files;
pub(super) mod kafka;
pub(super) mod postgres;
mod postgres_watch;
pub(super) mod records;
mod subscription;
pub(super) mod webhook;
