//! The file in which a backup holds the state of a view partition.
//!
//! ```text
//! File: the rows of an export, in order
//! Row:  key length u32 LE | key | value length u32 LE | value
//! ```
//!
//! The backup's manifest holds the file's length and checksum. The file of a dataflow has its
//! shards one after the other. Between nodes, the state of a dataflow travels in messages, whose
//! rows have their own checksums:
//!
//! ```text
//! Message: version u8 = 1 | number of rows in earlier messages u64 LE | rows
//! ```

use crate::keys::view_row;
use crate::views::ViewChunk;

const MESSAGE_VERSION: u8 = 1;

impl ViewChunk {
    /// Encodes the chunk as a message.
    pub fn to_message(&self) -> Vec<u8> {
        [&[MESSAGE_VERSION][..], &self.preceding.to_le_bytes(), &self.to_file_bytes()].concat()
    }

    /// Decodes a message. Returns `None` if it has another version or ends within a row.
    pub fn from_message(message: &[u8]) -> Option<ViewChunk> {
        let (preceding, rows) = message.strip_prefix(&[MESSAGE_VERSION])?.split_first_chunk()?;
        let mut rows = rows.to_vec();
        let chunk = ViewChunk::take_from_file(&mut rows, u64::from_le_bytes(*preceding));
        rows.is_empty().then_some(chunk)
    }

    /// Encodes the rows. The encodings of all chunks of an export, concatenated, are its file.
    pub fn to_file_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for field in self.rows.iter().flat_map(|(key, value)| [key, value]) {
            let length = u32::try_from(field.len()).expect("the database stores nothing of 4 GiB");
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(field);
        }
        bytes
    }

    /// Removes the complete rows from the front of `bytes`, a part of a file that begins after
    /// `preceding` rows. Stops after a progress row, because another shard may follow it.
    pub fn take_from_file(bytes: &mut Vec<u8>, preceding: u64) -> ViewChunk {
        let (mut rows, mut rest) = (Vec::new(), &bytes[..]);
        while let Some((key, after_key)) = field(rest)
            && let Some((value, after)) = field(after_key)
        {
            rows.push((key.to_vec(), value.to_vec()));
            rest = after;
            if view_row::decode_key(key).is_some() {
                break;
            }
        }
        let taken = bytes.len() - rest.len();
        bytes.drain(..taken);
        ViewChunk { preceding, rows }
    }

    /// Returns the progress row as the fold wrote it. Only the last chunk of an export has one.
    pub fn progress_row(&self) -> Option<&[u8]> {
        let (key, value) = self.rows.last()?;
        view_row::decode_key(key)?;
        view_row::decode(value).ok().flatten()
    }
}

/// Splits off a field, unless it is incomplete.
fn field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_its_bytes() {
        let chunk = ViewChunk { preceding: 2, rows: vec![(b"a".to_vec(), b"bc".to_vec())] };
        let message = b"\x01\x02\0\0\0\0\0\0\0\x01\0\0\0a\x02\0\0\0bc";
        assert_eq!(chunk.to_message(), message);
        assert_eq!(ViewChunk::from_message(message), Some(chunk));
        assert_eq!(ViewChunk::from_message(&message[..message.len() - 1]), None);
        assert_eq!(ViewChunk::from_message(&[&[2], &message[1..]].concat()), None);
    }

    #[test]
    fn rows_round_trip_wherever_the_file_is_cut() {
        let rows = vec![(b"a".to_vec(), Vec::new()), (b"bc".to_vec(), b"def".to_vec())];
        let file = ViewChunk { preceding: 0, rows: rows.clone() }.to_file_bytes();
        assert_eq!(file, b"\x01\0\0\0a\0\0\0\0\x02\0\0\0bc\x03\0\0\0def");
        for cut in 0..=file.len() {
            let mut bytes = file[..cut].to_vec();
            let mut found = ViewChunk::take_from_file(&mut bytes, 0).rows;
            bytes.extend_from_slice(&file[cut..]);
            found.extend(ViewChunk::take_from_file(&mut bytes, 0).rows);
            assert_eq!((&found, bytes.len()), (&rows, 0), "cut at {cut}");
        }
    }
}
