//! The digits that an exact number has before and after its point.

use alluvium_core::schema::ColumnType;

/// The most digits of a local `NUMERIC`.
const PRECISION_MAX: u16 = 38;

/// The fewest digits before the point for which a larger type is still read as a number.
const WHOLE_MIN: u16 = 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digits {
    pub whole: u16,
    pub scale: u16,
}

impl Digits {
    /// Decodes the modifier of a `numeric`, whose scale may be negative or above its precision.
    pub fn of_modifier(modifier: i32) -> Option<Digits> {
        let bits = Some(modifier - 4).filter(|bits| 0 <= *bits)?;
        let scale = ((bits & 0x7ff) ^ 0x400) - 0x400;
        Some(Digits {
            whole: u16::try_from((bits >> 16) - scale).unwrap_or_default(),
            scale: u16::try_from(scale).unwrap_or_default(),
        })
    }

    /// Returns the digits of an integer type or a `NUMERIC`.
    pub fn of_type(column_type: &ColumnType) -> Option<Digits> {
        if let ColumnType::Numeric { precision, scale } = *column_type {
            return Some(Digits { whole: u16::from(precision - scale), scale: u16::from(scale) });
        }
        let integers =
            [(ColumnType::SmallInt, 5), (ColumnType::Integer, 10), (ColumnType::BigInt, 19)];
        let (_, whole) = integers.into_iter().find(|(own, _)| own == column_type)?;
        Some(Digits { whole, scale: 0 })
    }

    pub fn union(self, other: Digits) -> Digits {
        Digits { whole: self.whole.max(other.whole), scale: self.scale.max(other.scale) }
    }

    /// Returns the `NUMERIC` with this scale, unless it would be too small for ordinary values.
    pub fn numeric(self) -> Option<ColumnType> {
        let room = PRECISION_MAX.checked_sub(self.scale)?;
        if room < self.whole.min(WHOLE_MIN) {
            return None;
        }
        let precision = u8::try_from(self.whole.min(room) + self.scale).ok()?;
        Some(ColumnType::Numeric { precision, scale: u8::try_from(self.scale).ok()? })
    }
}
