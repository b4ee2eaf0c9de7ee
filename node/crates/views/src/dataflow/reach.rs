//! How far the functions of a window read from a row, and which rows a change therefore concerns.
//!
//! Let the value of a row `r` depend only on the rows in `[r − before, r + after]`. Then
//!
//! ```text
//! a change at c alters the rows in     [c − after,          c + before]
//! and their values depend on those in  [c − after − before, c + before + after]
//! ```
//!
//! An extent counts rows, groups of peers or the distance of sort keys, or several of these.
//! Extents therefore cannot be added, and a [`Margin`] passes one after the other.

/// The first byte of an encoded value that is not null, and that of a null that sorts first.
const VALID: u8 = 1;
const NULL_FIRST: u8 = 0;

/// The rows on each side of a row that functions may read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// Towards the start of the partition.
    pub before: Extent,
    /// Towards its end.
    pub after: Extent,
}

/// The rows on one side of a row: all that one of the fields includes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The number of rows, as in a `ROWS` frame.
    pub rows: u64,
    /// The number of further groups of peers, as in a `GROUPS` frame. That also has a distance.
    pub groups: u64,
    /// The largest difference of the sort keys, as in a `RANGE` frame. Zero includes the peers. Any
    /// other distance needs a single key that is an integer of up to 128 bits, in whose unit it is.
    pub distance: Option<u128>,
}

/// Decides how many rows on one side of a change are read.
pub(super) struct Margin {
    /// The extent of the rows that the change alters, and that of the rows which those read.
    extents: [Extent; 2],
    /// The index of the current extent.
    stage: usize,
    /// The rows taken within the current extent, counting each copy.
    rows: u64,
    /// The groups of peers taken within it, besides that of its origin.
    groups: u64,
    /// The encoded sort keys of the row from which the current extent is measured.
    origin: Vec<u8>,
    /// Those of the last row taken.
    last: Vec<u8>,
}

impl Reach {
    /// Returns the reach that includes both.
    #[must_use]
    pub fn widest(self, other: Reach) -> Reach {
        Reach { before: self.before.widest(other.before), after: self.after.widest(other.after) }
    }

    /// Returns the most rows that the functions read for one row, unless that depends on the keys.
    pub(super) fn rows(&self) -> Option<u64> {
        let has_distance = self.before.distance.is_some() || self.after.distance.is_some();
        (!has_distance).then(|| self.before.rows.saturating_add(self.after.rows).saturating_add(1))
    }

    /// Returns the margin before a change with these encoded sort keys.
    pub(super) fn margin_before(&self, keys: &[u8]) -> Margin {
        Margin::new([self.after, self.before], keys)
    }

    /// Returns the margin after a change with these encoded sort keys.
    pub(super) fn margin_after(&self, keys: &[u8]) -> Margin {
        Margin::new([self.before, self.after], keys)
    }
}

impl Extent {
    fn widest(self, other: Extent) -> Extent {
        Extent {
            rows: self.rows.max(other.rows),
            groups: self.groups.max(other.groups),
            distance: self.distance.max(other.distance),
        }
    }

    /// Returns true if two encoded sort keys are within the distance.
    fn spans(&self, one: &[u8], other: &[u8]) -> bool {
        match self.distance {
            None => false,
            Some(0) => one == other,
            Some(distance) => number_of(one).abs_diff(number_of(other)) <= distance,
        }
    }
}

impl Margin {
    fn new(extents: [Extent; 2], keys: &[u8]) -> Margin {
        Margin { extents, stage: 0, rows: 0, groups: 0, origin: keys.to_vec(), last: keys.to_vec() }
    }

    /// Returns true if the margin includes the next row, which has these sort keys and copies.
    pub fn takes(&mut self, keys: &[u8], copies: u64) -> bool {
        while let Some(extent) = self.extents.get(self.stage) {
            let groups = self.groups + u64::from(self.last != keys);
            let is_counted = self.rows < extent.rows || (1..=extent.groups).contains(&groups);
            if is_counted || extent.spans(&self.origin, keys) {
                self.groups = groups;
                self.rows = self.rows.saturating_add(copies);
                keys.clone_into(&mut self.last);
                return true;
            }

            // The next extent begins at the last row of this one.
            self.stage += 1;
            self.rows = 0;
            self.groups = 0;
            self.origin.clone_from(&self.last);
        }
        false
    }
}

/// Returns a number for an encoded integer, such that two differ by as much as their integers.
///
/// The encoding is big-endian, with the sign flipped, and with all bits flipped if it descends.
/// Neither changes a difference. A null counts as the extreme value on its side, because a frame
/// whose bound overflows extends to the end of the partition, nulls included.
fn number_of(key: &[u8]) -> u128 {
    let byte_of = |byte: &u8| match key[0] {
        VALID => *byte,
        NULL_FIRST => u8::MIN,
        _ => u8::MAX,
    };
    key[1..].iter().map(byte_of).fold(0, |number, byte| (number << 8) | u128::from(byte))
}
