//! The frontiers of the log that a view without the option `history` gets for its subscribers.
//!
//! Such a subscriber must see no difference but that it can resume. Its frontiers therefore have
//! the offsets of the view's first stream, and the position in the log is the number after the `@`:
//!
//! ```text
//! 1 | the low 12 bits of the writer's epoch | the low 40 bits of the offset
//! ```
//!
//! That is more than any generation, and exact as a number in JSON.

use alluvium_core::ids::{Offset, ViewId};

use super::tail::Position;

const OFFSET_BITS: u32 = 40;
const OFFSET_MASK: u64 = (1 << OFFSET_BITS) - 1;
const MARKER: u64 = 1 << 52;

/// Returns the number that stands for a position.
pub(super) fn number_of(position: Position) -> ViewId {
    let epoch = (position.epoch.0 << OFFSET_BITS) & (MARKER - 1);
    ViewId(MARKER | epoch | position.offset.0 & OFFSET_MASK)
}

/// Returns true unless the number is a generation, as from a subscription without a log.
pub(super) fn is_position(number: ViewId) -> bool {
    number.0 & MARKER != 0
}

/// Returns the last offset up to `end` that a number can stand for.
pub(super) fn offset_of(number: ViewId, end: Offset) -> Option<Offset> {
    end.0.checked_sub(end.0.wrapping_sub(number.0) & OFFSET_MASK).map(Offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_gives_its_offset_back_in_a_log_of_any_length() {
        let number =
            |offset| number_of(Position { offset: Offset(offset), epoch: ViewId(0xf_abc) });
        assert_eq!(number(5), ViewId(0x1a_bc00_0000_0005));
        for offset in [5, OFFSET_MASK, 3 << OFFSET_BITS] {
            assert_eq!(offset_of(number(offset), Offset(offset + 9)), Some(Offset(offset)));
        }
        assert_eq!(offset_of(number(5), Offset(4)), None);
    }
}
