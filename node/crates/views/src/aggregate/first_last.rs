//! `first_value`, `last_value`, `arg_min` and `arg_max`, which select one row of a group.
//!
//! The kernel selects the row with the smallest sort key; `last_value` and `arg_max` reverse the
//! sort order. Ties go to the smallest value, nulls first, so the result does not depend on row
//! order. Only without sort keys does it take the first or last row in arrival order.
//!
//! Keys and values are stored in the key encoding of [`crate::group`].

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::compute::is_null;
use arrow::datatypes::DataType;
use std::sync::Arc;

use super::codec::{Reader, put_varint};
use super::grouped::{Kernel, SelectedCells};
use super::rows::Rows;
use super::{AreErased, Order, StateError, tag};
use crate::group::{KeyCodec, KeyColumn};

/// The selected row of one group.
#[derive(Debug, Default)]
pub(super) struct SelectedRow {
    is_some: bool,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl SelectedRow {
    fn heap_bytes(&self) -> usize {
        self.key.capacity() + self.value.capacity()
    }
}

/// The kernel that selects a row.
#[derive(Debug)]
pub(super) struct FirstLast {
    keys: KeyCodec,
    values: KeyCodec,
    /// True for each key whose null ordering differs from the encoding's. Such a key is preceded by
    /// an is-null column.
    moved_nulls: Vec<bool>,
    /// True if the last row wins when there are no sort keys.
    takes_last: bool,
    /// The indices of the arguments whose nulls exclude a row.
    not_null: Vec<usize>,
}

impl FirstLast {
    /// Creates a kernel that selects the first row under `orders`. Returns `None` if a type is not
    /// sortable.
    pub fn new(
        arguments: &[DataType],
        orders: &[Order],
        takes_last: bool,
        not_null: Vec<usize>,
    ) -> Option<FirstLast> {
        let (value, keys) = arguments.split_first()?;
        if keys.len() != orders.len() {
            return None;
        }
        let mut columns = Vec::new();
        let mut moved_nulls = Vec::new();
        for (data_type, order) in keys.iter().zip(orders) {
            // The encoding sorts nulls last in descending keys and first in ascending ones.
            let is_moved = order.nulls_first == order.descending;
            if is_moved {
                let descending = order.nulls_first;
                columns.push(KeyColumn { data_type: DataType::Boolean, descending });
            }
            moved_nulls.push(is_moved);
            let descending = order.descending;
            columns.push(KeyColumn { data_type: data_type.clone(), descending });
        }
        let value = KeyColumn { data_type: value.clone(), descending: false };
        let (keys, values) = (KeyCodec::new(columns).ok()?, KeyCodec::new(vec![value]).ok()?);
        Some(FirstLast { keys, values, moved_nulls, takes_last, not_null })
    }

    fn keys(&self, arguments: &[ArrayRef]) -> Result<EncodedRows, StateError> {
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(arguments.len());
        for (argument, is_moved) in arguments[1..].iter().zip(&self.moved_nulls) {
            if *is_moved {
                let nulls: BooleanArray = is_null(argument).map_err(|error| malformed(&error))?;
                columns.push(Arc::new(nulls));
            }
            columns.push(Arc::clone(argument));
        }
        encode_rows(&self.keys, &columns, arguments[0].len())
    }

    #[inline]
    fn offer(&self, cell: &mut SelectedRow, key: &[u8], value: &[u8], heap: &mut usize) {
        let is_before = match cell.is_some {
            false => true,
            true if key.is_empty() => self.takes_last,
            true => match key.cmp(&cell.key) {
                std::cmp::Ordering::Less => true,
                std::cmp::Ordering::Equal => value < cell.value.as_slice(),
                std::cmp::Ordering::Greater => false,
            },
        };
        if is_before {
            *heap -= cell.heap_bytes();
            cell.is_some = true;
            cell.key.clear();
            cell.key.extend_from_slice(key);
            cell.value.clear();
            cell.value.extend_from_slice(value);
            *heap += cell.heap_bytes();
        }
    }
}

/// The encoded keys of consecutive rows.
struct EncodedRows {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl EncodedRows {
    #[inline]
    fn get(&self, row: usize) -> &[u8] {
        let start = if row == 0 { 0 } else { self.ends[row - 1] };
        &self.bytes[start..self.ends[row]]
    }
}

fn encode_rows(
    codec: &KeyCodec,
    columns: &[ArrayRef],
    rows: usize,
) -> Result<EncodedRows, StateError> {
    let (bytes, ends) = codec.encode_rows(columns, rows).map_err(|error| malformed(&error))?;
    Ok(EncodedRows { bytes, ends })
}

#[cold]
fn malformed(reason: &dyn std::fmt::Display) -> StateError {
    Reader::new(&[], FirstLast::WHAT).malformed(reason.to_string())
}

impl Kernel for FirstLast {
    type Cell = SelectedRow;

    const TAG: u8 = tag::CHOICE;
    const WHAT: &'static str = "first_value, last_value, arg_min or arg_max";

    fn update(
        &self,
        cells: &mut [SelectedRow],
        rows: Rows<'_>,
        arguments: &[ArrayRef],
        heap: &mut usize,
    ) -> Result<(), StateError> {
        let keys = self.keys(arguments)?;
        let values = encode_rows(&self.values, &arguments[..1], arguments[0].len())?;
        let not_null: Vec<_> =
            self.not_null.iter().map(|place| Arc::clone(&arguments[*place])).collect();
        rows.each(&not_null, |row, slot| {
            self.offer(&mut cells[slot], keys.get(row), values.get(row), heap);
        });
        Ok(())
    }

    fn erase(
        &self,
        cell: &mut SelectedRow,
        argument: usize,
        are_erased: &AreErased<'_>,
    ) -> Result<(), StateError> {
        if !cell.is_some {
            return Ok(());
        }
        let moved = self.moved_nulls[..argument].iter().filter(|is_moved| **is_moved).count();
        let (codec, bytes, column) = match argument {
            0 => (&self.values, &cell.value, 0),
            _ => (&self.keys, &cell.key, argument - 1 + moved),
        };
        let columns = codec.decode(std::iter::once(bytes.as_slice()));
        if are_erased(&columns.map_err(|error| malformed(&error))?[column])?[0] {
            *cell = SelectedRow::default();
        }
        Ok(())
    }

    fn encode(&self, cell: &SelectedRow, out: &mut Vec<u8>) {
        out.push(u8::from(cell.is_some));
        if cell.is_some {
            for part in [&cell.key, &cell.value] {
                put_varint(part.len() as u64, out);
                out.extend_from_slice(part);
            }
        }
    }

    fn merge(
        &self,
        cell: &mut SelectedRow,
        bytes: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        if bytes.flag()? {
            let count = bytes.count(1)?;
            let key = bytes.bytes(count)?;
            let count = bytes.count(1)?;
            self.offer(cell, key, bytes.bytes(count)?, heap);
        }
        Ok(())
    }

    fn finish(&self, cells: &SelectedCells<'_, SelectedRow>) -> Result<ArrayRef, StateError> {
        /// The encoding of null in an ascending column.
        const NULL: &[u8] = &[0];
        let values = cells.iter().map(|cell| if cell.is_some { &cell.value } else { NULL });
        let arrays = self.values.decode(values).map_err(|error| malformed(&error))?;
        Ok(arrays.into_iter().next().expect("there is one column"))
    }

    fn heap_bytes(&self, cell: &SelectedRow) -> usize {
        cell.heap_bytes()
    }
}
