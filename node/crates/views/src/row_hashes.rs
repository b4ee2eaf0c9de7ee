//! Finds the rows of which the snapshot of a [change log](alluvium_core::change_log) has hashes.
//!
//! Each hash and each known row becomes a key. Sorting the keys brings a hash next to its row.
//!
//! ```text
//! hash: XXH3-64 of the encoded row, with the log's seed, little-endian
//! key:  hash | origin u8 | row, or only the hash
//! ```

use arrow::array::{BinaryArray, BinaryBuilder, Int64Array};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const HASH_BYTES: usize = 8;

/// The most hashes in one record.
const RECORD_HASHES_MAX: usize = 8_192;

/// The place from which some data comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A record of a hashed snapshot, which has several hashes.
    Hashes,
    /// A row that counts in the sum of the log.
    Log,
    /// A row of the view.
    View,
    /// A row that counts nowhere, but may belong to a hash.
    Earlier,
}

/// The rows that a [`Matcher`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The sum of the log.
    Logged,
    /// The rows of the view, less the sum of the log.
    Difference,
}

/// Collects byte strings with weights.
#[derive(Debug, Default)]
pub struct Terms {
    data: BinaryBuilder,
    weights: Vec<i64>,
}

/// Reads sorted keys. It returns a null with the weight −1 for each hash whose row is unknown.
#[derive(Debug)]
pub struct Matcher {
    wanted: Wanted,
    /// The hash of the last key, with its copies in the snapshot and its known rows.
    hash: [u8; HASH_BYTES],
    copies: i64,
    rows: Vec<Candidate>,
}

#[derive(Debug, Default)]
struct Candidate {
    row: Vec<u8>,
    logged: i64,
    present: i64,
}

impl Terms {
    /// Adds the hashes in a record, or the hash of a row.
    pub fn push_hashes(&mut self, seed: u64, origin: Origin, data: &[u8], weight: i64) {
        if origin != Origin::Hashes {
            return self.push(&xxh3_64_with_seed(data, seed).to_le_bytes(), weight);
        }
        for hash in data.as_chunks::<HASH_BYTES>().0 {
            self.push(hash, weight);
        }
    }

    /// Adds the keys of the hashes in a record, or the key of a row.
    pub fn push_keys(&mut self, seed: u64, origin: Origin, data: &[u8], weight: i64) {
        if origin == Origin::Hashes {
            return self.push_hashes(seed, origin, data, weight);
        }
        let hash = xxh3_64_with_seed(data, seed).to_le_bytes();
        self.push(&[&hash[..], &[origin as u8], data].concat(), weight);
    }

    /// Joins neighbouring hashes with the same weight into the records of a snapshot.
    #[must_use]
    pub fn records_of(hashes: &BinaryArray, weights: &[i64]) -> Terms {
        let mut records = Terms::default();
        let mut hashes = hashes.iter().flatten();
        for run in weights.chunk_by(i64::eq).flat_map(|run| run.chunks(RECORD_HASHES_MAX)) {
            records.push(&Vec::from_iter(hashes.by_ref().take(run.len())).concat(), run[0]);
        }
        records
    }

    /// Returns the byte strings and their weights.
    #[must_use]
    pub fn finish(mut self) -> (BinaryArray, Int64Array) {
        (self.data.finish(), self.weights.into())
    }

    fn push(&mut self, data: &[u8], weight: i64) {
        if weight != 0 {
            self.data.append_value(data);
            self.weights.push(weight);
        }
    }
}

impl Matcher {
    /// Creates a matcher that has read no key.
    #[must_use]
    pub fn new(wanted: Wanted) -> Matcher {
        Matcher { wanted, hash: [0; HASH_BYTES], copies: 0, rows: Vec::new() }
    }

    /// Reads the next keys, and returns the rows of all hashes before the last.
    pub fn read(&mut self, keys: &BinaryArray, weights: &[i64]) -> Terms {
        let mut found = Terms::default();
        for (key, weight) in keys.iter().flatten().zip(weights) {
            let (hash, rest) = key.split_at(HASH_BYTES);
            if hash != self.hash {
                self.end_hash(&mut found);
                self.hash.copy_from_slice(hash);
            }
            let Some((&origin, row)) = rest.split_first() else {
                self.copies += weight;
                continue;
            };
            let index = self.rows.iter().position(|known| known.row == row).unwrap_or_else(|| {
                self.rows.push(Candidate { row: row.to_vec(), ..Candidate::default() });
                self.rows.len() - 1
            });
            if origin == Origin::Log as u8 {
                self.rows[index].logged += weight;
            } else if origin == Origin::View as u8 {
                self.rows[index].present += weight;
            }
        }
        found
    }

    /// Returns the rows of the last hash.
    pub fn finish(&mut self) -> Terms {
        let mut found = Terms::default();
        self.end_hash(&mut found);
        found
    }

    fn end_hash(&mut self, found: &mut Terms) {
        // Rows that collide can share the copies only if those are just what the log lacks of each.
        let copies = std::mem::take(&mut self.copies);
        let lacking: i64 = self.rows.iter().map(|row| row.present - row.logged).sum();
        match &mut self.rows[..] {
            _ if copies == 0 => {}
            [only] => only.logged += copies,
            rows if lacking == copies => {
                for row in rows {
                    row.logged = row.present;
                }
            }
            _ => {
                found.data.append_null();
                found.weights.push(-1);
            }
        }
        for Candidate { row, logged, present } in self.rows.drain(..) {
            match self.wanted {
                Wanted::Logged => found.push(&row, logged),
                Wanted::Difference => found.push(&row, present - logged),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Origin::{Earlier, Log, View};
    use super::*;

    /// Returns the logged rows and the difference, for rows that all have one hash.
    fn matched(copies: i64, rows: &[(Origin, u8, i64)]) -> [String; 2] {
        [Wanted::Logged, Wanted::Difference].map(|wanted| {
            let mut matcher = Matcher::new(wanted);
            let hash = [7; HASH_BYTES];
            matcher.read(&BinaryArray::from_iter_values([hash]), &[copies]);
            for &(origin, row, weight) in rows {
                let key = [&hash[..], &[origin as u8, row]].concat();
                matcher.read(&BinaryArray::from_iter_values([key]), &[weight]);
            }
            let (rows, weights) = matcher.finish().finish();
            let names = rows.iter().map(|row| row.map_or('?', |row| char::from(row[0])));
            let terms = names.zip(weights.values()).map(|(row, weight)| format!("{weight}{row}"));
            Vec::from_iter(terms).join(" ")
        })
    }

    #[test]
    fn a_hash_gets_its_row_or_is_reported() {
        assert_eq!(matched(2, &[(Log, b'a', 1), (View, b'a', 4)]), ["3a", "1a"]);
        assert_eq!(matched(1, &[(Log, b'a', -1)]), ["", ""]);
        assert_eq!(matched(1, &[(Earlier, b'a', 1)]), ["1a", "-1a"]);
        assert_eq!(matched(1, &[]), ["-1?", "-1?"]);
    }

    #[test]
    fn rows_that_collide_are_not_confused() {
        let both = [(View, b'a', 1), (View, b'b', 2)];
        assert_eq!(matched(0, &both), ["", "1a 2b"]);
        assert_eq!(matched(3, &both), ["1a 2b", ""]);
        assert_eq!(matched(1, &both)[0], "-1?");
    }

    #[test]
    fn hashes_keep_their_stored_form() {
        let mut hashes = Terms::default();
        for weight in [1, 1, 2] {
            hashes.push_hashes(0, Log, b"", weight);
        }
        let (hashes, weights) = hashes.finish();
        let (records, weights) = Terms::records_of(&hashes, weights.values()).finish();
        let hash = 0x2d06_8005_38d3_94c2_u64.to_le_bytes();
        assert_eq!(records, BinaryArray::from_iter_values([hash.repeat(2), hash.to_vec()]));
        assert_eq!(weights, Int64Array::from(vec![1, 2]));
    }
}
