//! The resume position that the node stores with each batch: the number of input rows appended, and
//! a checksum that distinguishes a different input from a longer one.
//!
//! The position is one decimal number, readable in `system.producers`. The last 12 digits are the
//! row count and the leading digits the checksum. Positions written by older versions have no
//! checksum.

use crate::error::CliError;

/// Exclusive limit of the row count. A million rows per second reach it after eleven days.
const ROWS_END: u64 = 1_000_000_000_000;

/// Number of distinct checksums, chosen so that a position fits a signed 64-bit SQL integer.
const CHECKSUMS: u64 = 9_000_000;

/// A position in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Number of input rows up to this position.
    pub rows: u64,
    /// Checksum of those rows, starting at 1. Zero means unknown.
    checksum: u64,
}

impl Position {
    /// Returns the position after `rows` rows. Fails if the count is too large.
    pub fn new(rows: u64, checksum: u64) -> Result<Position, CliError> {
        if ROWS_END <= rows {
            let message = "an input must have fewer than 10^12 rows; split it";
            return Err(CliError::Failed(message.into()));
        }
        Ok(Position { rows, checksum: 1 + checksum % CHECKSUMS })
    }

    /// Decodes a position stored by the node.
    pub fn from_number(number: u64) -> Position {
        Position { rows: number % ROWS_END, checksum: number / ROWS_END }
    }

    /// Encodes the position for the node.
    pub fn to_number(self) -> u64 {
        self.checksum * ROWS_END + self.rows
    }

    /// Returns the position with an unknown checksum, which fits any rows.
    pub fn unchecked(self) -> Position {
        Position { checksum: 0, ..self }
    }

    /// Returns true if both positions may describe the same rows.
    pub fn fits(self, other: Position) -> bool {
        let is_known = self.checksum != 0 && other.checksum != 0;
        self.rows == other.rows && (self.checksum == other.checksum || !is_known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_one_readable_number() {
        let none = Position::new(2_500, 0).unwrap();
        assert_eq!(none.to_number() % 1_000_000_000_000, 2_500);
        assert_eq!(Position::from_number(none.to_number()), none);
        let largest = Position { rows: ROWS_END - 1, checksum: CHECKSUMS };
        assert!(i64::try_from(largest.to_number()).is_ok());
        assert_eq!(Position::from_number(largest.to_number()), largest);
        assert!(Position::new(ROWS_END, 0).is_err());
    }

    #[test]
    fn other_rows_do_not_fit_and_old_positions_fit_any() {
        let position = |rows, checksum| Position { rows, checksum };
        assert!(position(5, 7).fits(position(5, 7)));
        assert!(!position(5, 7).fits(position(5, 8)));
        assert!(!position(5, 7).fits(position(6, 7)));
        assert!(Position::from_number(5).fits(position(5, 7)));
        assert!(!Position::from_number(5).fits(position(6, 7)));
    }
}
