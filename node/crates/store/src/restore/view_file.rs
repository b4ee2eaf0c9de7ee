//! The file in which a backup holds the state of a view partition.
//!
//! ```text
//! File: the rows of an export, in order
//! Row:  key length u32 LE | key | value length u32 LE | value
//! ```
//!
//! The backup's manifest holds the file's length and checksum.

use crate::keys::view_row;
use crate::views::ViewChunk;

impl ViewChunk {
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
    /// `preceding` rows.
    pub fn take_from_file(bytes: &mut Vec<u8>, preceding: u64) -> ViewChunk {
        let (mut rows, mut rest) = (Vec::new(), &bytes[..]);
        while let Some((key, after_key)) = field(rest)
            && let Some((value, after)) = field(after_key)
        {
            rows.push((key.to_vec(), value.to_vec()));
            rest = after;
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
