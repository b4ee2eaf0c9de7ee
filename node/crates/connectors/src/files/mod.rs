//! Files in the import directory, in object stores and on web servers.
//!
//! A [`Location`] is opened as a [`Store`], which lists its [`FileEntry`]s. Their rows are read by
//! the readers of ingest, so a file gives the same values either way. A Parquet file can also be
//! read in ranges, guided by its [`Footer`]. A [`FileWriter`] writes a file, which appears whole or
//! not at all.

mod attachment;
mod footers;
mod http;
mod local;
mod location;
mod parquet_types;
mod paths;
mod read;
mod store;
mod survey;
mod web;
mod write;

pub(crate) use self::footers::Footers;
pub(crate) use self::http::GuardedClient;
pub(crate) use self::local::ImportDir;

pub use self::footers::Footer;
pub use self::location::Location;
pub use self::paths::{EXACT_PATHS, path_columns, path_values};
pub use self::read::{FileOptions, Inferred, read_chunks};
pub use self::store::{Existing, FileEntry, Store};
pub use self::survey::{Fetched, mark_evidence};
pub use self::write::{FileWriter, WriteOptions};
