//! The binary encoding of commands and checkpoints, version 1.
//!
//! Values are little-endian and fixed-width, with no implicit padding, alignment or packing, so
//! each layout can be read directly from the code that writes it:
//!
//! | notation | bytes |
//! |---|---|
//! | `u8`, `u16`, `u32`, `u64`, `i64` | 1, 2, 4, 8, 8, little-endian |
//! | flag | one byte, 0 or 1; anything else is malformed |
//! | bytes, text | length `u32`, then the bytes; text is UTF-8 |
//! | optional | a flag, then the value if the flag is 1 |
//! | list | count `u32`, then the items |
//!
//! The encoding uses no serialization library, so the on-disk format changes only deliberately and
//! with a new version number. It is not self-describing: reader and writer must agree on the field
//! order, so each format starts with a version byte ([`Reader::version`]).
//!
//! Decoding never panics, and its allocations are bounded by the size of the input.

use bytes::Bytes;

/// Encodes values into a byte buffer.
#[derive(Debug, Default)]
pub struct Writer {
    bytes: Vec<u8>,
}

/// A decoding error. It is permanent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input ends in the middle of a value.
    #[error("unexpected end of input at byte {at}: {missing} more bytes expected")]
    Short {
        /// The byte offset of the value.
        at: usize,
        /// The number of missing bytes.
        missing: usize,
    },
    /// The input continues after the last value.
    #[error("{count} trailing bytes at byte {at}")]
    Trailing {
        /// The offset of the first extra byte.
        at: usize,
        /// The number of extra bytes.
        count: usize,
    },
    /// A tag, flag or version has a value that this version does not know.
    #[error("unknown {what} {found} at byte {at}")]
    Unknown {
        /// The name of the field.
        what: &'static str,
        /// The unknown value.
        found: u64,
        /// The byte offset of the value.
        at: usize,
    },
    /// A text value is not valid UTF-8.
    #[error("the text at byte {at} is not UTF-8")]
    NotUtf8 {
        /// The byte offset of the text.
        at: usize,
    },
    /// The values decode but violate a constraint of the format.
    #[error("{reason}")]
    Inconsistent {
        /// A description of the violation.
        reason: String,
    },
}

impl Malformed {
    /// Creates a [`Malformed::Inconsistent`] error.
    pub fn inconsistent(reason: impl Into<String>) -> Malformed {
        Malformed::Inconsistent { reason: reason.into() }
    }
}

impl Writer {
    /// Creates an empty writer.
    #[must_use]
    pub fn new() -> Writer {
        Writer::default()
    }

    /// Creates an empty writer with `capacity` bytes preallocated.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Writer {
        Writer { bytes: Vec::with_capacity(capacity) }
    }

    /// Returns the number of bytes written.
    #[must_use]
    pub fn position(&self) -> usize {
        self.bytes.len()
    }

    /// Writes a byte.
    pub fn u8(&mut self, value: u8) {
        self.bytes.push(value);
    }

    /// Writes 2 bytes.
    pub fn u16(&mut self, value: u16) {
        self.bytes.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes 4 bytes.
    pub fn u32(&mut self, value: u32) {
        self.bytes.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes 8 bytes.
    pub fn u64(&mut self, value: u64) {
        self.bytes.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes 8 bytes.
    pub fn i64(&mut self, value: i64) {
        self.bytes.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes a byte, 0 or 1.
    pub fn flag(&mut self, value: bool) {
        self.bytes.push(u8::from(value));
    }

    /// Writes the item count of a list.
    pub fn count(&mut self, count: usize) {
        self.u32(u32::try_from(count).expect("a list has fewer than 2^32 items"));
    }

    /// Writes length-prefixed bytes.
    pub fn bytes(&mut self, value: &[u8]) {
        self.count(value.len());
        self.bytes.extend_from_slice(value);
    }

    /// Writes length-prefixed text.
    pub fn text(&mut self, value: &str) {
        self.bytes(value.as_bytes());
    }

    /// Writes bytes without a length prefix. The reader must know the length.
    pub fn raw(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
    }

    /// Writes zeroes until the position is a multiple of `alignment`.
    pub fn pad(&mut self, alignment: usize) {
        self.bytes.resize(self.bytes.len().next_multiple_of(alignment), 0);
    }

    /// Returns the encoded bytes.
    #[must_use]
    pub fn finish(self) -> Bytes {
        Bytes::from(self.bytes)
    }
}

/// Decodes values sequentially from a byte slice.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, at: 0 }
    }

    /// Returns the number of bytes read.
    #[must_use]
    pub fn position(&self) -> usize {
        self.at
    }

    /// Returns the number of unread bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Reads a version byte, which must equal `known`.
    pub fn version(&mut self, known: u8) -> Result<(), Malformed> {
        let at = self.at;
        let found = self.u8()?;
        if found != known {
            return Err(Malformed::Unknown { what: "version", found: u64::from(found), at });
        }
        Ok(())
    }

    /// Reads a version byte, which must be between 1 and `newest`.
    pub fn version_up_to(&mut self, newest: u8) -> Result<u8, Malformed> {
        let at = self.at;
        let found = self.u8()?;
        if found == 0 || newest < found {
            return Err(Malformed::Unknown { what: "version", found: u64::from(found), at });
        }
        Ok(found)
    }

    /// Reads a byte.
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads 2 bytes.
    pub fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Reads 4 bytes.
    pub fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Reads 8 bytes.
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads 8 bytes.
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// Reads a byte that is 0 or 1.
    pub fn flag(&mut self) -> Result<bool, Malformed> {
        let at = self.at;
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(Malformed::Unknown { what: "flag", found: u64::from(found), at }),
        }
    }

    /// Reads the item count of a list. Each item takes at least `item_bytes_min` bytes, so a count
    /// that cannot fit in the remaining input is rejected before the caller allocates for it.
    pub fn count(&mut self, item_bytes_min: usize) -> Result<usize, Malformed> {
        let count = self.u32()? as usize;
        let needed = count.saturating_mul(item_bytes_min);
        if self.remaining() < needed {
            return Err(Malformed::Short { at: self.at, missing: needed - self.remaining() });
        }
        Ok(count)
    }

    /// Reads length-prefixed bytes.
    pub fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u32()? as usize;
        self.raw(length)
    }

    /// Reads length-prefixed text.
    pub fn text(&mut self) -> Result<&'a str, Malformed> {
        let at = self.at;
        std::str::from_utf8(self.bytes()?).map_err(|_| Malformed::NotUtf8 { at })
    }

    /// Reads exactly `length` bytes.
    pub fn raw(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        if self.remaining() < length {
            return Err(Malformed::Short { at: self.at, missing: length - self.remaining() });
        }
        let value = &self.bytes[self.at..self.at + length];
        self.at += length;
        Ok(value)
    }

    /// Checks that the input is fully consumed.
    pub fn end(&self) -> Result<(), Malformed> {
        match self.remaining() {
            0 => Ok(()),
            count => Err(Malformed::Trailing { at: self.at, count }),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let value = self.raw(N)?;
        Ok(value.try_into().expect("raw returns the requested length"))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn values_round_trip() {
        let mut writer = Writer::new();
        writer.u8(1);
        writer.u16(2);
        writer.u32(3);
        writer.u64(4);
        writer.i64(-5);
        writer.flag(true);
        writer.text("grüße");
        writer.bytes(b"");
        writer.pad(16);
        let bytes = writer.finish();
        assert_eq!(bytes.len() % 16, 0);

        let mut reader = Reader::new(&bytes);
        reader.version(1).unwrap();
        assert_eq!(reader.u16(), Ok(2));
        assert_eq!(reader.u32(), Ok(3));
        assert_eq!(reader.u64(), Ok(4));
        assert_eq!(reader.i64(), Ok(-5));
        assert_eq!(reader.flag(), Ok(true));
        assert_eq!(reader.text(), Ok("grüße"));
        assert_eq!(reader.bytes(), Ok(&b""[..]));
        assert!(reader.raw(reader.remaining()).unwrap().iter().all(|&byte| byte == 0));
        assert_eq!(reader.end(), Ok(()));
    }

    #[test]
    fn malformed_input_reports_its_cause() {
        assert_eq!(Reader::new(&[1, 2]).u32(), Err(Malformed::Short { at: 0, missing: 2 }));
        assert_eq!(Reader::new(&[0, 0]).end(), Err(Malformed::Trailing { at: 0, count: 2 }));
        let unknown = |what, found| Malformed::Unknown { what, found, at: 0 };
        assert_eq!(Reader::new(&[7]).flag(), Err(unknown("flag", 7)));
        assert_eq!(Reader::new(&[9]).version(1), Err(unknown("version", 9)));
        assert_eq!(Reader::new(&[1, 0, 0, 0, 255]).text(), Err(Malformed::NotUtf8 { at: 0 }));
    }

    #[test]
    fn an_impossible_count_is_rejected_before_allocating() {
        let huge = [255, 255, 255, 255, 0];
        assert_matches!(Reader::new(&huge).count(8), Err(Malformed::Short { .. }));
        assert_matches!(Reader::new(&huge).bytes(), Err(Malformed::Short { .. }));
    }
}
