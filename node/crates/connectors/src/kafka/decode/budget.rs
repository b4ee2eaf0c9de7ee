//! Bounds the work of decoding one value. A few bytes can claim billions of items that take none.

use alluvium_formats::rows::BATCH_BYTES_MAX;

/// The size that is counted for a value besides its name.
const VALUE_BYTES: usize = 8;

/// The size that any value may reach, and the further size for each byte of its encoding.
const BYTES_MIN: usize = 64 << 10;
const GROWTH_MAX: usize = 1_024;

/// The decoded bytes that a value may still take.
pub(super) struct Budget(usize);

impl Budget {
    pub fn of(encoded: &[u8]) -> Budget {
        // A change event has its row twice.
        Budget((BYTES_MIN + GROWTH_MAX * encoded.len()).min(2 * BATCH_BYTES_MAX))
    }

    /// Counts one value, and a name that is copied from the schema.
    pub fn spend(&mut self, name: &str) -> Result<(), String> {
        self.0 = self.0.checked_sub(VALUE_BYTES + name.len()).ok_or("it has too many items")?;
        Ok(())
    }
}
