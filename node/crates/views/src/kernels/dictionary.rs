//! Recovers dictionary codes from Arrow's *views* of long strings.
//!
//! The reader of a segment makes each row a view into the dictionary page: a length and a position.
//! Long entries are at least [`ENTRY_BYTES_MIN`] apart, so the position gives each a code that can
//! index an array. Strings from elsewhere may share a code, and a tag tells those apart.

use arrow::array::{ByteView, MAX_INLINE_VIEW_LEN};
use arrow::buffer::Buffer;

/// The least distance between two strings that are not inline, each of which has a length prefix.
const ENTRY_BYTES_MIN: u32 = 16;

/// The most bytes of buffers that are taken for dictionaries.
pub(super) const BYTES_MAX: usize = 4 << 20;

/// The buffers to which the views of some batches point.
#[derive(Debug, Default)]
pub(super) struct Dictionary {
    /// They are retained so that their addresses cannot be reused.
    buffers: Vec<Buffer>,
    /// The first code of each buffer.
    first_codes: Vec<usize>,
    code_count: usize,
}

impl Dictionary {
    pub fn new(buffers: &[Buffer]) -> Dictionary {
        let mut first_codes = Vec::with_capacity(buffers.len());
        let mut code_count = 0;
        for buffer in buffers {
            first_codes.push(code_count);
            code_count += buffer.len() / ENTRY_BYTES_MIN as usize + 1;
        }
        Dictionary { buffers: buffers.to_vec(), first_codes, code_count }
    }

    /// Returns true if the buffers are the same memory, so that equal views are equal strings.
    pub fn is_of(&self, buffers: &[Buffer]) -> bool {
        self.buffers.len() == buffers.len()
            && self.buffers.iter().zip(buffers).all(|(own, other)| own.ptr_eq(other))
    }

    pub fn code_count(&self) -> usize {
        self.code_count
    }

    /// Returns the code and the tag of a string, unless it is inline or too long. A tag is positive
    /// and has at most 27 bits.
    #[inline]
    pub fn code(&self, view: u128) -> Option<(usize, u32)> {
        let ByteView { length, buffer_index, offset, .. } = ByteView::from(view);
        if length <= MAX_INLINE_VIEW_LEN || BYTES_MAX < length as usize {
            return None;
        }
        let first = self.first_codes.get(buffer_index as usize)?;
        let tag = length * ENTRY_BYTES_MIN + offset % ENTRY_BYTES_MIN;
        Some((first + (offset / ENTRY_BYTES_MIN) as usize, tag))
    }
}
