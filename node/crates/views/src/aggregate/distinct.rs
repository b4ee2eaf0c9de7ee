//! DISTINCT aggregates. Each group stores its set of values, which is aggregated at read time.
//!
//! The set has no limit. A view moves the values of a large one into rows of their own.

use std::collections::HashSet;
use std::marker::PhantomData;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, LargeBinaryArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};

use super::codec::{Reader, put_varint};
use super::grouped::{Kernel, SelectedCells};
use super::item::{Item, ItemBytes, TableState, erased_items};
use super::rows::Rows;
use super::{Aggregate, AggregateCall, AreErased, StateError, tag};

/// A set with more values is large.
const SMALL_VALUES_MAX: usize = 4_096;
/// A set with more bytes of strings or binary values is large.
const SMALL_BYTES_MAX: usize = 256 << 10;

const WHAT: &str = "an aggregate over DISTINCT values";

/// The distinct values of one group.
#[derive(Debug)]
pub(super) struct Set<I> {
    values: HashSet<I, TableState>,
    /// The heap memory that the values own.
    bytes: usize,
}

impl<I> Default for Set<I> {
    fn default() -> Set<I> {
        Set { values: HashSet::default(), bytes: 0 }
    }
}

impl<I: Item> Set<I> {
    /// Inserts a value and returns the number of bytes by which the set grew.
    #[inline]
    fn insert(&mut self, value: &I::Ref) -> usize {
        if self.values.contains(value) {
            return 0;
        }
        let value = I::own(value);
        let before = self.heap_bytes();
        self.bytes += value.heap_bytes();
        self.values.insert(value);
        self.heap_bytes() - before
    }

    fn sorted(&self) -> Vec<&I> {
        let mut values: Vec<_> = self.values.iter().collect();
        values.sort_unstable();
        values
    }

    fn heap_bytes(&self) -> usize {
        self.values.capacity() * (size_of::<I>() + 1) + self.bytes
    }
}

/// The kernel that maintains sets of `I`.
#[derive(Debug)]
pub(super) struct Distinct<I> {
    data_type: DataType,
    /// The aggregate to compute over the distinct values.
    over: AggregateCall,
    /// Encodes the values of a type that has no [`Item`], such as a struct, as bytes.
    converter: Option<RowConverter>,
    items: PhantomData<fn() -> I>,
}

impl<I> Distinct<I> {
    /// Creates the kernel for `call` over values of `data_type`.
    pub fn new(call: &AggregateCall, data_type: &DataType) -> Distinct<I> {
        let over = AggregateCall {
            distinct: false,
            input: super::AggregateMode::Values,
            output: super::AggregateMode::Values,
            ..call.clone()
        };
        Distinct { data_type: data_type.clone(), over, converter: None, items: PhantomData }
    }

    /// Converts arguments to what the set stores.
    fn encoded(&self, values: &ArrayRef) -> Result<ArrayRef, StateError> {
        let Some(converter) = &self.converter else { return Ok(Arc::clone(values)) };
        let values = cast(values, &self.over.arguments[0]).map_err(malformed)?;
        let nulls = values.logical_nulls();
        let rows = converter.convert_columns(&[values]).map_err(malformed)?;
        let is_valid = |index| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(index));
        let items = rows.iter().enumerate().map(|(index, row)| is_valid(index).then(|| row.data()));
        Ok(Arc::new(items.collect::<LargeBinaryArray>()))
    }

    /// The inverse of [`Distinct::encoded`].
    fn decoded(&self, items: &ArrayRef) -> Result<ArrayRef, StateError> {
        let Some(converter) = &self.converter else { return Ok(Arc::clone(items)) };
        let parser = converter.parser();
        let rows = items.as_binary::<i64>().iter().flatten().map(|item| parser.parse(item));
        Ok(converter.convert_rows(rows).map_err(malformed)?.swap_remove(0))
    }
}

impl Distinct<ItemBytes> {
    /// Like [`Distinct::new`], for any type that Arrow's row format has.
    pub fn of_rows(call: &AggregateCall, data_type: &DataType) -> Option<Distinct<ItemBytes>> {
        let converter = RowConverter::new(vec![SortField::new(data_type.clone())]).ok()?;
        Some(Distinct { converter: Some(converter), ..Distinct::new(call, &DataType::LargeBinary) })
    }
}

fn malformed(reason: impl std::fmt::Display) -> StateError {
    Reader::new(&[], WHAT).malformed(reason.to_string())
}

impl<I: Item> Kernel for Distinct<I> {
    type Cell = Set<I>;

    const TAG: u8 =
        [tag::DISTINCT_WORDS, tag::DISTINCT_WIDES, tag::DISTINCT_BYTES][I::KIND as usize];
    const WHAT: &'static str = WHAT;

    fn update(
        &self,
        cells: &mut [Set<I>],
        rows: Rows<'_>,
        arguments: &[ArrayRef],
        heap: &mut usize,
    ) -> Result<(), StateError> {
        I::each(rows, &self.encoded(&arguments[0])?, |slot, value| {
            *heap += cells[slot].insert(value);
            Ok(())
        })
    }

    /// The result depends only on the values, so that all replicas agree on it.
    fn is_large(&self, cell: &Set<I>) -> bool {
        SMALL_VALUES_MAX < cell.values.len() || SMALL_BYTES_MAX < cell.bytes
    }

    fn drain(&self, cell: &mut Set<I>, visit: &mut dyn FnMut(&[u8]), heap: &mut usize) {
        *heap -= cell.heap_bytes();
        let mut bytes = Vec::new();
        for value in std::mem::take(cell).values {
            bytes.clear();
            I::put(value.borrow(), &mut bytes);
            visit(&bytes);
        }
    }

    fn insert(
        &self,
        cell: &mut Set<I>,
        value: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        *heap += cell.insert(I::read(value)?.borrow());
        Ok(())
    }

    fn absorb(
        &self,
        cell: &mut Set<I>,
        other: &Set<I>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        // The values come in hash order, which would crowd one end of a smaller table.
        let before = cell.heap_bytes();
        cell.values.reserve(other.values.len().saturating_sub(cell.values.len()));
        for value in &other.values {
            cell.insert(value.borrow());
        }
        *heap += cell.heap_bytes() - before;
        Ok(())
    }

    fn erase(
        &self,
        cell: &mut Set<I>,
        _: usize,
        are_erased: &AreErased<'_>,
    ) -> Result<(), StateError> {
        let are_erased = |items: &ArrayRef| are_erased(&self.decoded(items)?);
        for value in erased_items(cell.values.iter(), &self.data_type, &are_erased)? {
            cell.bytes -= value.heap_bytes();
            cell.values.remove::<I>(&value);
        }
        Ok(())
    }

    fn encode(&self, cell: &Set<I>, out: &mut Vec<u8>) {
        put_varint(cell.values.len() as u64, out);
        for value in cell.sorted() {
            I::put(value.borrow(), out);
        }
    }

    fn merge(
        &self,
        cell: &mut Set<I>,
        bytes: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        for _ in 0..bytes.count(1)? {
            *heap += cell.insert(I::read(bytes)?.borrow());
        }
        Ok(())
    }

    fn finish(&self, cells: &SelectedCells<'_, Set<I>>) -> Result<ArrayRef, StateError> {
        if self.over.aggregate == Aggregate::Count {
            let counts =
                cells.iter().map(|set| i64::try_from(set.values.len()).unwrap_or(i64::MAX));
            return Ok(Arc::new(Int64Array::from_iter_values(counts)));
        }
        let (mut values, mut slots): (Vec<&I::Ref>, Vec<u32>) = Default::default();
        for (slot, set) in cells.iter().enumerate() {
            let slot = u32::try_from(slot).expect("slots are numbered with 32 bits");
            values.extend(set.sorted().into_iter().map(|value| value.borrow()));
            slots.resize(values.len(), slot);
        }
        let values = I::array(&self.data_type, &values)
            .ok_or_else(|| malformed("a value is invalid for its type"))?;
        let mut states = self.over.fold_states(None).map_err(malformed)?;
        let count = cells.iter().len();
        states.resize(count);
        states.update(&slots, &[self.decoded(&values)?], None)?;
        let all: Vec<u32> = (0..count as u32).collect();
        states.finish(&all)
    }

    fn heap_bytes(&self, cell: &Set<I>) -> usize {
        cell.heap_bytes()
    }
}
