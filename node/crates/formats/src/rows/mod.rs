//! Decodes and validates the rows of an append, and encodes them for the log.
//!
//! - [`decode_ipc`] and [`decode_json`] parse request bodies.
//! - [`conform`] matches Arrow columns to a stream's schema.
//! - [`Intake`] does both for a stream with defaults, generated columns or [`dead_letters`].
//! - [`split`] routes rows to partitions.
//! - [`encode_payload`] and [`decode_payload`] implement the encoding of rows in log entries.
//! - [`concat()`] and [`keep`] concatenate and slice batches.
//! - [`Checksum`] fingerprints a sequence of rows.
//!
//! Unless its bad rows are set aside, a batch is accepted or rejected as a whole, and the error
//! names the 0-based row and the column.
//! No client input causes a panic.

mod array;
mod bad_row;
mod batches;
mod cast;
mod cells;
mod checksum;
pub mod conform;
mod datetime;
mod datum;
pub mod dead_letters;
mod epoch;
mod error;
mod intake;
pub mod interval;
mod ipc;
mod items;
mod json;
mod key;
mod names;
mod nested;
mod number;
mod payload;
mod probe;
mod split;
mod style;
#[cfg(test)]
mod tests;
mod text;
mod to_json;
mod value_error;
mod values;

pub use self::array::{BadArray, array_items};
pub use self::bad_row::{BadRow, with_positions};
pub use self::batches::{concat, keep};
pub use self::cast::convert;
pub(crate) use self::cast::is_padded_key;
pub use self::cells::{BadValue, parse_texts, parse_texts_or_null};
pub use self::checksum::Checksum;
pub use self::conform::conform;
pub use self::datum::{Datum, Members};
pub use self::epoch::unit_of as epoch_unit_of;
pub use self::error::InvalidRows;
pub use self::intake::{
    Compute, Intake, Omitted, Sifted, is_direct, new_columns_of_batch, new_columns_of_datums,
    new_columns_of_json,
};
pub use self::interval::interval;
pub use self::ipc::{MessageValidator, decode_ipc, decode_ipc_joined, read_ipc, read_parted_ipc};
pub use self::items::{ROW_ITEMS_MAX, item_count};
pub use self::json::{decode_json, decode_json_joined, is_json};
pub(crate) use self::json::{is_json_value, parts as json_parts};
pub use self::names::{Match, Names};
pub(crate) use self::payload::own_column_bytes;
pub use self::payload::{
    CorruptPayload, PayloadReader, decode_any_payload, decode_payload, decode_sent_payload,
    encode_payload, own_bytes,
};
pub use self::probe::{TextKind, date_order_of, decimal_mark_of, probe};
pub use self::split::{key_hashes, partitions_of, split, split_by_partition};
pub use self::style::{DateOrder, DecimalMark, ValueStyle};
pub use self::to_json::to_json;

/// The maximum number of events in a batch. Even one-byte events add up to a megabyte at this
/// limit, and processing a batch takes well under a second.
pub const BATCH_EVENTS_MAX: usize = 1_000_000;

/// The maximum encoded size of a batch. It is half the wire message limit, so that the decoded
/// columns still fit in one log entry.
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum size of a batch after decompressing it and expanding dictionaries and views. A small
/// input can expand enormously, so this bounds the memory that one batch can use.
pub const UNPACKED_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX;
