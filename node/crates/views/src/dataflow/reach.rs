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
//! Extents therefore cannot be added, and a [`Margin`] passes one after the other. Where functions
//! ignore nulls, an extent of n rows goes on until each of their arguments has had n values.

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
    /// True if the key is a float instead. The distance then has the bits of a finite double, which
    /// are ordered as their values.
    pub is_float: bool,
}

/// Decides how many rows on one side of a change are read.
pub(super) struct Margin {
    /// The extent of the rows that the change alters, and that of the rows which those read.
    extents: [Extent; 2],
    /// The index of the current extent.
    stage: usize,
    /// The rows taken within the current extent, counting each copy.
    rows: u64,
    /// For each argument whose nulls are ignored, the values taken within it.
    values: Vec<u64>,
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
            is_float: self.is_float || other.is_float,
        }
    }

    /// Returns true if two encoded sort keys are within the distance.
    fn spans(&self, one: &[u8], other: &[u8]) -> bool {
        match self.distance {
            None => false,
            Some(0) => one == other,
            Some(bits) if self.is_float => {
                one == other || floats_within(one, other, f64::from_bits(bits as u64))
            }
            Some(distance) => number_of(one).abs_diff(number_of(other)) <= distance,
        }
    }
}

impl Margin {
    fn new(extents: [Extent; 2], keys: &[u8]) -> Margin {
        Margin {
            extents,
            stage: 0,
            rows: 0,
            values: Vec::new(),
            groups: 0,
            origin: keys.to_vec(),
            last: keys.to_vec(),
        }
    }

    /// Returns true if the margin includes the next row, which has these sort keys and copies.
    pub fn takes(&mut self, keys: &[u8], copies: u64) -> bool {
        self.takes_sparse(keys, copies, &[])
    }

    /// Like [`Margin::takes`]. `has_values` has a flag for each argument whose nulls are ignored.
    pub fn takes_sparse(&mut self, keys: &[u8], copies: u64, has_values: &[bool]) -> bool {
        self.values.resize(has_values.len(), 0);
        while let Some(extent) = self.extents.get(self.stage) {
            let groups = self.groups + u64::from(self.last != keys);
            let rows = self.values.iter().copied().fold(self.rows, u64::min);
            let is_counted = rows < extent.rows || (1..=extent.groups).contains(&groups);
            if is_counted || extent.spans(&self.origin, keys) {
                self.groups = groups;
                self.rows = self.rows.saturating_add(copies);
                for (count, _) in self.values.iter_mut().zip(has_values).filter(|it| *it.1) {
                    *count = count.saturating_add(copies);
                }
                keys.clone_into(&mut self.last);
                return true;
            }

            // The next extent begins at the last row of this one.
            self.stage += 1;
            self.rows = 0;
            self.values.fill(0);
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

/// Returns true if either of two encoded floats reaches the other when it moves by `distance`. The
/// moved value is rounded to their type, as the bound of a frame is.
fn floats_within(one: &[u8], other: &[u8], distance: f64) -> bool {
    let is_single = one.len() == 1 + size_of::<f32>();
    let rounded = |value: f64| if is_single { f64::from(value as f32) } else { value };

    // The encoding flips the sign of a positive float, and all bits of a negative one. One that
    // descends thus decodes to its negation, and a null to a NaN.
    let [low, high] = [one.min(other), one.max(other)].map(|key| {
        let sign = 1 << if is_single { 31 } else { 63 };
        let number = number_of(key);
        let bits = if number & sign == 0 { !number } else { number ^ sign };
        if is_single { f32::from_bits(bits as u32).into() } else { f64::from_bits(bits as u64) }
    });
    rounded(high - distance) <= low || high <= rounded(low + distance)
}
