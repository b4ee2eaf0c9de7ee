//! Row and value formats: conversions between the bytes that clients send or read and Arrow
//! batches.
//!
//! The crate has no networking and no dependency on the SQL engine. Malformed input produces an
//! error, not a panic, and a batch is accepted or rejected as a whole.
//!
//! Suggested reading order:
//!
//! 1. [`columns`]: the Arrow schema of a stream in the log, in segments and in scans. [`layout`]
//!    reads events that were stored before the stream was altered.
//! 2. [`rows`]: decoding, validating and partitioning the rows of an append.
//! 3. [`files`] and [`print`](mod@print): reading files for ingestion and printing query results.
//! 4. [`wire`] and [`postgres`]: Arrow IPC and PostgreSQL encodings of results and parameters.
//! 5. [`sql`]: utilities for SQL text.
#![forbid(unsafe_code)]

pub mod batch_size;
pub mod calendar;
pub mod columns;
pub mod files;
pub mod jsonb;
pub mod layout;
pub mod names;
pub mod postgres;
pub mod print;
pub mod rows;
pub mod sql;
pub mod suggest;
pub mod time_fields;
pub mod topic_settings;
pub mod uuid;
pub mod value;
pub mod wire;
pub mod zone;
