//! The stored form of a pack.
//!
//! Layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! key:   0xff 0x00 | the key of the last entry
//! value: version u8 = 1 | one or more entries, whose keys ascend
//! entry: length of the key u16 | length of the value u16 | key | value
//! ```

use std::ops::Range;

use alluvium_core::arena::Entries;
use alluvium_core::codec::{Malformed, Reader, Writer};

const VERSION: u8 = 1;

/// The keys of all packs lie between these. No node of a graph has such a number.
pub(super) const PACKS_START: &[u8] = &[0xff, 0x00];
pub(super) const PACKS_END: &[u8] = &[0xff, 0x01];

/// A pack ends with the entry that reaches this size. A read of one entry copies it whole.
const PACK_BYTES: usize = 4 << 10;

/// The size of the largest key and value that a pack takes together.
pub(super) const ENTRY_BYTES_MAX: usize = 1 << 10;

/// A key and its value.
pub(super) type Entry<'a> = (&'a [u8], &'a [u8]);

/// A pack that has been read.
#[derive(Debug)]
pub struct Pack {
    bytes: Vec<u8>,
    /// The place of each key and of its value. There is at least one.
    places: Vec<(Range<usize>, Range<usize>)>,
}

/// Returns the key of the pack that ends with this entry.
pub(super) fn pack_key(last: &[u8]) -> Vec<u8> {
    [PACKS_START, last].concat()
}

/// Appends the keys and values of the packs for some ascending entries.
pub(super) fn encode<'a>(entries: impl Iterator<Item = Entry<'a>>, puts: &mut Entries) {
    let mut entries = entries.peekable();
    while entries.peek().is_some() {
        let mut writer = Writer::with_capacity(PACK_BYTES + ENTRY_BYTES_MAX + 4);
        writer.u8(VERSION);
        let mut last: &[u8] = &[];
        while let Some((key, value)) = entries.next_if(|_| writer.position() < PACK_BYTES) {
            for part in [key, value] {
                writer.u16(u16::try_from(part.len()).expect("only small entries are packed"));
            }
            writer.raw(key);
            writer.raw(value);
            last = key;
        }
        puts.push(&pack_key(last), &writer.finish());
    }
}

impl Pack {
    /// Reads the stored value of a pack.
    ///
    /// # Errors
    /// Fails if that is cut short, has no entry, or is of a later version.
    pub fn decode(bytes: &[u8]) -> Result<Pack, Malformed> {
        let mut reader = Reader::new(bytes);
        reader.version(VERSION)?;
        let mut places = Vec::new();
        while places.is_empty() || reader.remaining() != 0 {
            let (key_bytes, value_bytes) = (usize::from(reader.u16()?), usize::from(reader.u16()?));
            let middle = reader.position() + key_bytes;
            reader.raw(key_bytes + value_bytes)?;
            places.push((middle - key_bytes..middle, middle..middle + value_bytes));
        }
        Ok(Pack { bytes: bytes.to_vec(), places })
    }

    /// Returns the entries in key order.
    pub fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..self.places.len()).filter_map(|index| self.entry(index))
    }

    pub(super) fn entry(&self, index: usize) -> Option<Entry<'_>> {
        let (key, value) = self.places.get(index)?.clone();
        Some((&self.bytes[key], &self.bytes[value]))
    }

    pub(super) fn first_key(&self) -> &[u8] {
        &self.bytes[self.places[0].0.clone()]
    }

    pub(super) fn last_key(&self) -> &[u8] {
        &self.bytes[self.places[self.places.len() - 1].0.clone()]
    }

    /// Returns the index of the first entry whose key is not before `key`.
    pub(super) fn position(&self, key: &[u8]) -> usize {
        self.places.partition_point(|(found, _)| &self.bytes[found.clone()] < key)
    }
}
