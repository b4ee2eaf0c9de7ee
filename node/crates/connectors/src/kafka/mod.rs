//! Kafka: the client of another cluster, and the conversion between records and rows.
//!
//! [`Reader`] and [`Writer`] wrap librdkafka. [`raw`] keeps records as they are, and [`decode()`]
//! turns JSON, Avro, Protobuf and Debezium into rows. The node's own Kafka listener uses the
//! same conversions as a source.

mod admin;
mod client;
mod decode;
mod native;
mod options;
pub mod raw;
mod reader;
mod record_writer;
mod transactional_writer;
mod writer;

use alluvium_formats::rows::BadRow;
use bytes::Bytes;

pub(crate) use self::client::{OPTIONS, check_settings};
pub use self::decode::{Decoded, Reading, Registry, decode, is_unchanged, resolve_unchanged};
pub use self::options::{ConsumeOptions, Format, Start, check_topic, offsets_text, parse_offsets};
pub use self::reader::{Isolation, Polled, Reader};
pub use self::record_writer::RecordWriter;
pub use self::transactional_writer::{Delivery, TransactionalWriter};
pub use self::writer::Writer;

/// The most bytes of a record that its dead letter shows. In hex they fill half a batch.
const SHOWN_BYTES_MAX: usize = 2 << 20;

/// A record of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The offset in its partition, or the index in a batch that is being produced.
    pub offset: i64,
    /// Milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// The key.
    pub key: Option<Bytes>,
    /// The value. A record without one is a tombstone.
    pub value: Option<Bytes>,
    /// The headers in order. A name may occur more than once.
    pub headers: Vec<(String, Option<Bytes>)>,
}

impl Record {
    /// Returns the dead letter for this record. It has the value, or the key of a tombstone, as
    /// text if that is text, and otherwise as `BYTEA` is written.
    #[must_use]
    pub fn as_bad(&self, reason: String) -> BadRow {
        let bytes = self.value.as_deref().or(self.key.as_deref()).unwrap_or_default();
        let row = match std::str::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => {
                text[..text.floor_char_boundary(SHOWN_BYTES_MAX)].to_owned()
            }
            _ => {
                let shown = bytes.iter().take(SHOWN_BYTES_MAX);
                shown.fold("\\x".to_owned(), |hex, byte| hex + &format!("{byte:02x}"))
            }
        };
        BadRow { position: self.offset.cast_unsigned(), column: None, reason, row }
    }

    /// Returns the size of the key, the value and the headers.
    #[must_use]
    pub fn byte_count(&self) -> usize {
        let size = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(name, value)| name.len() + size(value));
        size(&self.key) + size(&self.value) + headers.sum::<usize>()
    }
}
