//! A checksum of rows that is independent of batch boundaries.

use std::fmt;

use alluvium_core::routing::KeyBytes;
use arrow::array::RecordBatch;
use xxhash_rust::xxh3::Xxh3;

use super::key::KeyColumn;

/// The amount that is hashed at a time. The hash function copies shorter pieces into its buffer.
const PIECE_BYTES: usize = 16 << 10;

/// XXH3 over the canonical bytes of rows (see [`alluvium_core::routing`]). It depends only on the
/// values and their order, and is stable across versions.
#[derive(Clone, Default)]
pub struct Checksum(Xxh3);

impl Checksum {
    /// Adds rows, which must have log types.
    pub fn add(&mut self, rows: &RecordBatch) {
        let columns: Vec<_> = rows.columns().iter().map(|column| KeyColumn::new(column)).collect();
        let mut bytes = KeyBytes::new();
        for row in 0..rows.num_rows() {
            for column in &columns {
                column.push(row, &mut bytes);
            }
            if PIECE_BYTES <= bytes.as_slice().len() {
                self.0.update(bytes.as_slice());
                bytes.clear();
            }
        }
        self.0.update(bytes.as_slice());
    }

    /// Returns the checksum of all rows added so far.
    #[must_use]
    pub fn value(&self) -> u64 {
        self.0.digest()
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Checksum({:016x})", self.value())
    }
}
