//! The state of an [`Aggregate::Collected`](super::Aggregate::Collected) in a fold: all its values.
//!
//! A value is stored after its sort keys, in Arrow's row format. A read sorts the values of a
//! group, and passes them to the function that a query uses. It stops at the limit, and the result
//! is then null.
//!
//! The values of a large group are drained into rows of their own, as those of a set are, so an
//! event costs the same in a group of any size. A serial number keeps equal values apart there.
//! It depends on the checkpoints, so replicas have the same values under other numbers.
//!
//! ```text
//! a state:         added varint | is too large u8 | count varint | values, in order
//! a value:         length varint | bytes
//! a drained value: value | serial number varint, unless the call is DISTINCT
//! ```

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{ArrayRef, new_empty_array, new_null_array};
use arrow::compute::{SortOptions, cast, concat};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};

use super::codec::{Reader, put_varint};
use super::count::add_counts;
use super::grouped::{Kernel, SelectedCells};
use super::rows::Rows;
use super::{AggregateCall, AreErased, Order, StateError, tag};
use crate::floats::canonical;

/// The most that the encoded values of one group may take, in a fold and in a dataflow.
pub const COLLECTED_MIB_MAX: usize = 8;

/// The least that one value counts towards that limit.
pub(crate) const VALUE_BYTES_MIN: usize = 8;

/// A group with more bytes of values is large.
const SMALL_BYTES_MAX: usize = 4 << 10;

/// The function of an aggregate that collects values.
pub trait Collector: Send + Sync + Debug {
    /// Returns one value, given those of a group in order.
    ///
    /// # Errors
    /// Returns the reason for which the function has failed.
    fn result(&self, values: &ArrayRef) -> Result<ArrayRef, String>;
}

/// The values of one group, in any order. Those of a `DISTINCT` call may still have duplicates.
#[derive(Debug, Default)]
pub(super) struct Values {
    /// Each value, after its length.
    bytes: Vec<u8>,
    /// The length of `bytes` after the last compaction.
    compacted: usize,
    /// The number of values that the group has ever got, including the drained ones.
    added: u64,
    /// True if a merge has exceeded the limit, and dropped the values.
    is_too_large: bool,
}

impl Values {
    /// Returns the same group with other values.
    fn with(&self, values: &[&[u8]]) -> Values {
        let mut bytes = Vec::new();
        values.iter().for_each(|value| put_value(value, &mut bytes));
        Values { compacted: bytes.len(), bytes, ..*self }
    }

    fn push(&mut self, value: &[u8], heap: &mut usize) {
        if !self.is_too_large {
            *heap -= self.bytes.capacity();
            put_value(value, &mut self.bytes);
            *heap += self.bytes.capacity();
        }
    }

    fn replace(&mut self, other: Values, heap: &mut usize) {
        *heap = *heap - self.bytes.capacity() + other.bytes.capacity();
        *self = other;
    }

    fn overflow(&mut self, heap: &mut usize) {
        self.replace(Values { is_too_large: true, ..self.with(&[]) }, heap);
    }
}

/// The kernel that collects values.
#[derive(Debug)]
pub(super) struct Collection {
    call: AggregateCall,
    /// Encodes the sort keys, and then the value.
    converter: RowConverter,
    collector: Arc<dyn Collector>,
}

impl Collection {
    /// Returns `None` if an argument has a type that cannot be stored.
    pub fn new(
        call: &AggregateCall,
        orders: &[Order],
        collector: Arc<dyn Collector>,
    ) -> Option<Collection> {
        let (value, keys) = call.arguments.split_first()?;
        let columns = keys.iter().zip(orders).chain([(value, &Order::ASCENDING)]);
        let fields = columns.map(|(data_type, &Order { descending, nulls_first })| {
            SortField::new_with_options(data_type.clone(), SortOptions { descending, nulls_first })
        });
        let converter = RowConverter::new(fields.collect()).ok()?;
        Some(Collection { call: call.clone(), converter, collector })
    }

    /// Returns the values of a group in order.
    fn sorted<'a>(&self, cell: &'a Values) -> Vec<&'a [u8]> {
        let mut bytes = Reader::new(&cell.bytes, Self::WHAT);
        let mut values = Vec::new();
        while !bytes.rest().is_empty() {
            values.push(read_value(&mut bytes).expect("a cell has whole values"));
        }
        // This sort is fast for the runs that are in order already.
        values.sort();
        if self.call.distinct {
            values.dedup();
        }
        values
    }

    /// Adds a value of another state. Each time that the group has doubled, it loses what no result
    /// needs.
    fn gather(&self, cell: &mut Values, value: &[u8], heap: &mut usize) {
        cell.push(value, heap);
        if (2 * cell.compacted).max(COLLECTED_MIB_MAX << 20) < cell.bytes.len() {
            let values = self.sorted(cell);
            if fits(&values) {
                let compacted = cell.with(&values);
                cell.replace(compacted, heap);
            } else {
                cell.overflow(heap);
            }
        }
    }

    /// Decodes one argument of the call.
    fn argument(&self, values: &[&[u8]], argument: usize) -> Result<ArrayRef, ArrowError> {
        let parser = self.converter.parser();
        let mut columns = self.converter.convert_rows(values.iter().map(|it| parser.parse(it)))?;
        columns.rotate_right(1);
        Ok(columns.swap_remove(argument))
    }

    fn result(&self, cell: &Values) -> Result<ArrayRef, StateError> {
        let values = self.sorted(cell);
        if values.is_empty() || !fits(&values) {
            return Ok(new_null_array(&self.call.output_type, 1));
        }
        let values = self.argument(&values, 0).map_err(malformed)?;
        let result = self.collector.result(&values).map_err(|error| StateError::Overflow {
            what: self.call.aggregate.name(),
            output_type: format!("its type: {error}"),
        })?;
        cast(&result, &self.call.output_type).map_err(malformed)
    }
}

impl Kernel for Collection {
    type Cell = Values;

    const TAG: u8 = tag::COLLECTION;
    const WHAT: &'static str = "an aggregate that collects values";

    fn update(
        &self,
        cells: &mut [Values],
        rows: Rows<'_>,
        arguments: &[ArrayRef],
        heap: &mut usize,
    ) -> Result<(), StateError> {
        let mut columns = Vec::with_capacity(arguments.len());
        for (index, (values, data_type)) in arguments.iter().zip(&self.call.arguments).enumerate() {
            let values = cast(values, data_type).map_err(malformed)?;
            let is_compared = index != 0 || self.call.distinct;
            columns.push(if is_compared { canonical(&values) } else { values });
        }
        columns.rotate_left(1);
        let encoded = self.converter.convert_columns(&columns).map_err(malformed)?;
        let keeps_nulls = self.call.aggregate.name() == "array_agg";
        let not_null = if keeps_nulls { &[] } else { &arguments[..1] };
        rows.each(not_null, |row, slot| {
            cells[slot].added += 1;
            cells[slot].push(encoded.row(row).data(), heap);
        });
        Ok(())
    }

    /// Duplicates count too: a checkpoint must free those of a `DISTINCT` call, and all replicas
    /// must agree, whether or not they have stored the group in between.
    fn is_large(&self, cell: &Values) -> bool {
        (SMALL_BYTES_MAX / VALUE_BYTES_MIN) < cell.added as usize
            || SMALL_BYTES_MAX < cell.bytes.len() && SMALL_BYTES_MAX < size(&self.sorted(cell), 0)
    }

    fn is_full(&self, cell: &Values) -> bool {
        cell.is_too_large
    }

    fn drain(&self, cell: &mut Values, visit: &mut dyn FnMut(&[u8]), heap: &mut usize) {
        // These values were added last, so no drained value has one of the highest numbers.
        let values = self.sorted(cell);
        let first = cell.added.saturating_sub(values.len() as u64);
        let mut bytes = Vec::new();
        for (value, number) in values.into_iter().zip(first..) {
            bytes.clear();
            put_value(value, &mut bytes);
            if !self.call.distinct {
                put_varint(number, &mut bytes);
            }
            visit(&bytes);
        }
        cell.replace(cell.with(&[]), heap);
    }

    fn insert(
        &self,
        cell: &mut Values,
        value: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        self.gather(cell, read_value(value)?, heap);
        Ok(())
    }

    fn erase(
        &self,
        cell: &mut Values,
        argument: usize,
        are_erased: &AreErased<'_>,
    ) -> Result<(), StateError> {
        let mut values = self.sorted(cell);
        let searched = self.argument(&values, argument).map_err(malformed)?;
        let mut verdicts = are_erased(&searched)?.into_iter();
        values.retain(|_| verdicts.next() == Some(false));
        *cell = cell.with(&values);
        Ok(())
    }

    fn encode(&self, cell: &Values, out: &mut Vec<u8>) {
        let values = self.sorted(cell);
        put_varint(cell.added, out);
        out.push(u8::from(cell.is_too_large));
        put_varint(values.len() as u64, out);
        values.iter().for_each(|value| put_value(value, out));
    }

    fn merge(
        &self,
        cell: &mut Values,
        bytes: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        cell.added = add_counts(cell.added, bytes)?;
        if bytes.flag()? {
            cell.overflow(heap);
        }
        for _ in 0..bytes.count(1)? {
            self.gather(cell, read_value(bytes)?, heap);
        }
        Ok(())
    }

    fn finish(&self, cells: &SelectedCells<'_, Values>) -> Result<ArrayRef, StateError> {
        let mut results = vec![new_empty_array(&self.call.output_type)];
        for cell in cells.iter() {
            results.push(self.result(cell)?);
        }
        concat(&Vec::from_iter(results.iter().map(AsRef::as_ref))).map_err(malformed)
    }

    fn heap_bytes(&self, cell: &Values) -> usize {
        cell.bytes.capacity()
    }
}

/// Returns the bytes of some values, each of which counts as at least `bytes_min`.
fn size(values: &[&[u8]], bytes_min: usize) -> usize {
    values.iter().map(|value| value.len().max(bytes_min)).sum()
}

fn fits(values: &[&[u8]]) -> bool {
    size(values, VALUE_BYTES_MIN) <= COLLECTED_MIB_MAX << 20
}

fn put_value(value: &[u8], out: &mut Vec<u8>) {
    put_varint(value.len() as u64, out);
    out.extend_from_slice(value);
}

fn read_value<'a>(bytes: &mut Reader<'a>) -> Result<&'a [u8], StateError> {
    let length = bytes.count(1)?;
    bytes.bytes(length)
}

fn malformed(reason: impl std::fmt::Display) -> StateError {
    Reader::new(&[], Collection::WHAT).malformed(reason.to_string())
}
