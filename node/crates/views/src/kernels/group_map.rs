//! Assigns group numbers to keys of one or two columns, for partial aggregation.
//!
//! Each column of a pair has a map of its own, and a third map numbers the pairs of their numbers.
//!
//! Invariant: rows with the same number have the same key.

use arrow::array::{ArrayRef, AsArray, Int64Array, UInt32Array};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Int64Type};
use arrow::error::ArrowError;

use super::direct_map::DirectMap;
use super::text_map::TextMap;

/// A map from keys to group numbers.
#[derive(Debug)]
pub enum GroupMap {
    /// A column of this type, which is stored as an integer.
    Integers(DirectMap, DataType),
    /// A column of text. Only this map never gives a key several numbers.
    Texts(TextMap),
    /// Two columns.
    Pairs(DirectMap, Box<[GroupMap; 2]>),
}

/// Returns the integer type that has the same representation.
fn integer_type(of: &DataType) -> Option<DataType> {
    match of {
        DataType::Int32 | DataType::Date32 => Some(DataType::Int32),
        DataType::Int64 | DataType::Timestamp(..) => Some(DataType::Int64),
        _ => None,
    }
}

impl GroupMap {
    /// Returns true if keys with columns of these types are supported.
    #[must_use]
    pub fn takes(key: &[DataType]) -> bool {
        let takes =
            |column: &DataType| *column == DataType::Utf8View || integer_type(column).is_some();
        (1..=2).contains(&key.len()) && key.iter().all(takes)
    }

    /// Creates a map for keys of [supported](GroupMap::takes) types.
    #[must_use]
    pub fn new(key: &[DataType]) -> GroupMap {
        if 1 < key.len() {
            let columns = [&key[..1], &key[1..]].map(GroupMap::new);
            return GroupMap::Pairs(DirectMap::new(&DataType::Int64), Box::new(columns));
        }
        match integer_type(&key[0]) {
            Some(integers) => GroupMap::Integers(DirectMap::new(&integers), key[0].clone()),
            None => GroupMap::Texts(TextMap::default()),
        }
    }

    /// Replaces the contents of `numbers` with the group number of each row.
    ///
    /// # Errors
    /// Fails if the columns do not have the map's types.
    pub fn number(&mut self, key: &[ArrayRef], numbers: &mut Vec<usize>) -> Result<(), ArrowError> {
        match self {
            GroupMap::Integers(map, of) => {
                map.number(&cast(&key[0], integer_type(of).as_ref().unwrap_or(of))?, numbers);
            }
            GroupMap::Texts(map) => map.number(key[0].as_string_view(), numbers),
            GroupMap::Pairs(map, columns) => {
                columns[0].number(&key[..1], numbers)?;
                let mut pairs = Vec::from_iter(numbers.iter().map(|it| (*it as i64) << u32::BITS));
                columns[1].number(&key[1..], numbers)?;
                pairs.iter_mut().zip(numbers.iter()).for_each(|(pair, it)| *pair |= *it as i64);
                map.number(&Int64Array::from(pairs), numbers);
            }
        }
        Ok(())
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            GroupMap::Integers(map, _) | GroupMap::Pairs(map, _) => map.count(),
            GroupMap::Texts(map) => map.count(),
        }
    }

    /// Returns the memory usage in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            GroupMap::Integers(map, _) => map.bytes(),
            GroupMap::Texts(map) => map.bytes(),
            GroupMap::Pairs(map, columns) => map.bytes() + columns[0].bytes() + columns[1].bytes(),
        }
    }

    /// Returns the key columns of the groups and restarts numbering at 0.
    ///
    /// # Errors
    /// Fails if a column is too large for an array.
    pub fn take(&mut self) -> Result<Vec<ArrayRef>, ArrowError> {
        match self {
            GroupMap::Integers(map, of) => Ok(vec![cast(&map.take(), of)?]),
            GroupMap::Texts(map) => Ok(vec![map.take()]),
            GroupMap::Pairs(map, columns) => {
                let pairs = map.take();
                let values = columns.iter_mut().zip([u32::BITS, 0]).map(|(column, shift)| {
                    let numbers: UInt32Array =
                        pairs.as_primitive::<Int64Type>().unary(|pair| (pair >> shift) as u32);
                    take(&column.take()?[0], &numbers, None)
                });
                values.collect()
            }
        }
    }
}
