//! The generic implementation of [`States`]: a flat vector with one cell per slot.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryBuilder, BooleanArray};
use arrow::datatypes::DataType;

use super::codec::Reader;
use super::rows::Rows;
use super::{AggregateCall, AggregateMode, AreErased, StateError, States};

/// The operations of one aggregate on a cell, which holds the state of one group.
pub(super) trait Kernel: Send + Sync + Debug {
    /// The state of one group. The default is the empty state.
    type Cell: Default + Send + Sync + Debug;

    /// The first byte of an encoded state. It identifies the aggregate and the encoding version.
    const TAG: u8;
    /// The name of the aggregate, for errors.
    const WHAT: &'static str;

    /// Adds rows to their cells. `heap` tracks the heap memory that the cells own.
    fn update(
        &self,
        cells: &mut [Self::Cell],
        rows: Rows<'_>,
        arguments: &[ArrayRef],
        heap: &mut usize,
    ) -> Result<(), StateError>;

    /// Appends the state, without the tag.
    fn encode(&self, cell: &Self::Cell, out: &mut Vec<u8>);

    /// Reads a state, without the tag, and merges it into the cell.
    fn merge(
        &self,
        cell: &mut Self::Cell,
        bytes: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError>;

    /// Merges another cell into `cell`. Equivalent to encoding it and calling [`Kernel::merge`].
    fn absorb(
        &self,
        cell: &mut Self::Cell,
        other: &Self::Cell,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        let mut bytes = Vec::new();
        self.encode(other, &mut bytes);
        self.merge(cell, &mut Reader::new(&bytes, Self::WHAT), heap)
    }

    /// Computes the results of these cells.
    fn finish(&self, cells: &SelectedCells<'_, Self::Cell>) -> Result<ArrayRef, StateError>;

    /// See [`States::is_large`].
    fn is_large(&self, cell: &Self::Cell) -> bool {
        let _ = cell;
        false
    }

    /// See [`States::is_full`].
    fn is_full(&self, cell: &Self::Cell) -> bool {
        let _ = cell;
        false
    }

    /// See [`States::drain`].
    fn drain(&self, cell: &mut Self::Cell, visit: &mut dyn FnMut(&[u8]), heap: &mut usize) {
        let _ = (cell, visit, heap);
    }

    /// See [`States::insert`].
    fn insert(
        &self,
        cell: &mut Self::Cell,
        value: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        let _ = (cell, heap);
        Err(value.malformed("it has no distinct values"))
    }

    /// See [`States::erase`]. The default suits a cell whose result is its only value.
    fn erase(
        &self,
        cell: &mut Self::Cell,
        argument: usize,
        are_erased: &AreErased<'_>,
    ) -> Result<(), StateError> {
        let _ = argument;
        let value =
            self.finish(&SelectedCells { cells: std::slice::from_ref(cell), slots: &[0] })?;
        if are_erased(&value)?[0] {
            *cell = Self::Cell::default();
        }
        Ok(())
    }

    /// Returns the heap memory that the cell owns.
    fn heap_bytes(&self, cell: &Self::Cell) -> usize {
        let _ = cell;
        0
    }
}

/// The cells of selected slots, in the order of selection.
pub(super) struct SelectedCells<'a, C> {
    cells: &'a [C],
    slots: &'a [u32],
}

impl<'a, C> SelectedCells<'a, C> {
    /// Iterates over the cells.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a C> + use<'a, C> {
        let cells = self.cells;
        self.slots.iter().map(move |slot| &cells[*slot as usize])
    }
}

/// The states of one aggregate.
#[derive(Debug)]
pub(super) struct Grouped<K: Kernel> {
    kernel: K,
    cells: Vec<K::Cell>,
    heap: usize,
    input: AggregateMode,
    output: AggregateMode,
}

impl<K: Kernel + 'static> Grouped<K> {
    /// Creates the states, with no slots.
    pub fn states(kernel: K, call: &AggregateCall) -> Box<dyn States> {
        let (input, output) = (call.input, call.output);
        Box::new(Grouped { kernel, cells: Vec::new(), heap: 0, input, output })
    }

    fn merge_rows(&mut self, rows: Rows<'_>, states: &ArrayRef) -> Result<(), StateError> {
        let (kernel, cells, heap) = (&self.kernel, &mut self.cells, &mut self.heap);
        let mut merge = |slot: usize, bytes: &[u8]| {
            let mut bytes = bytes;
            merge_tagged(kernel, &mut cells[slot], &mut bytes, heap)?;
            if !bytes.is_empty() {
                return Err(Reader::new(bytes, K::WHAT).malformed("it has trailing bytes"));
            }
            Ok(())
        };
        let not_null = std::slice::from_ref(states);
        match states.data_type() {
            DataType::Binary => {
                let states = states.as_binary::<i32>();
                rows.try_each(not_null, |row, slot| merge(slot, states.value(row)))
            }
            DataType::LargeBinary => {
                let states = states.as_binary::<i64>();
                rows.try_each(not_null, |row, slot| merge(slot, states.value(row)))
            }
            DataType::BinaryView => {
                let states = states.as_binary_view();
                rows.try_each(not_null, |row, slot| merge(slot, states.value(row)))
            }
            other => Err(Reader::new(&[], K::WHAT).malformed(format!("it is of type {other}"))),
        }
    }
}

fn merge_tagged<K: Kernel>(
    kernel: &K,
    cell: &mut K::Cell,
    bytes: &mut &[u8],
    heap: &mut usize,
) -> Result<(), StateError> {
    let mut reader = Reader::new(bytes, K::WHAT);
    if reader.byte()? != K::TAG {
        return Err(reader.malformed("it belongs to a different aggregate or version"));
    }
    kernel.merge(cell, &mut reader, heap)?;
    *bytes = reader.rest();
    Ok(())
}

impl<K: Kernel> Grouped<K> {
    fn put(&self, slot: u32, out: &mut Vec<u8>) {
        out.push(K::TAG);
        self.kernel.encode(&self.cells[slot as usize], out);
    }
}

impl<K: Kernel + 'static> States for Grouped<K> {
    fn resize(&mut self, slots: usize) {
        for cell in self.cells.get(slots..).unwrap_or_default() {
            self.heap -= self.kernel.heap_bytes(cell);
        }
        self.cells.resize_with(slots, K::Cell::default);
    }

    fn update(
        &mut self,
        slots: &[u32],
        arguments: &[ArrayRef],
        keep: Option<&BooleanArray>,
    ) -> Result<(), StateError> {
        let rows = Rows::new(slots, keep);
        match self.input {
            AggregateMode::Values => {
                self.kernel.update(&mut self.cells, rows, arguments, &mut self.heap)
            }
            AggregateMode::State => self.merge_rows(rows, &arguments[0]),
        }
    }

    fn has_capacity(&self, _: &[u32], _: &[ArrayRef], _: Option<&BooleanArray>) -> bool {
        !self.is_bounded()
    }

    fn is_bounded(&self) -> bool {
        // No kernel has a size limit, but any input state may be malformed.
        self.input == AggregateMode::State
    }

    fn is_large(&self, slot: u32) -> bool {
        self.kernel.is_large(&self.cells[slot as usize])
    }

    fn is_full(&self, slot: u32) -> bool {
        self.kernel.is_full(&self.cells[slot as usize])
    }

    fn drain(&mut self, slot: u32, visit: &mut dyn FnMut(&[u8])) {
        self.kernel.drain(&mut self.cells[slot as usize], visit, &mut self.heap);
    }

    fn insert(&mut self, slot: u32, value: &[u8]) -> Result<(), StateError> {
        let mut value = Reader::new(value, K::WHAT);
        self.kernel.insert(&mut self.cells[slot as usize], &mut value, &mut self.heap)
    }

    fn erase(
        &mut self,
        slot: u32,
        argument: usize,
        are_erased: &AreErased<'_>,
    ) -> Result<(), StateError> {
        let cell = &mut self.cells[slot as usize];
        let before = self.kernel.heap_bytes(cell);
        self.kernel.erase(cell, argument, are_erased)?;
        self.heap = self.heap + self.kernel.heap_bytes(cell) - before;
        Ok(())
    }

    fn encode(&self, slot: u32, out: &mut Vec<u8>) {
        self.put(slot, out);
    }

    fn merge(&mut self, slot: u32, bytes: &mut &[u8]) -> Result<(), StateError> {
        merge_tagged(&self.kernel, &mut self.cells[slot as usize], bytes, &mut self.heap)
    }

    fn skip(&self, bytes: &mut &[u8]) -> Result<(), StateError> {
        merge_tagged(&self.kernel, &mut K::Cell::default(), bytes, &mut 0)
    }

    fn absorb(
        &mut self,
        slots: &[u32],
        from: &dyn States,
        numbers: &[u32],
    ) -> Result<(), StateError> {
        let from: &dyn Any = from;
        let other: &Grouped<K> =
            from.downcast_ref().expect("states of one aggregate have the same type");
        for (&slot, &number) in slots.iter().zip(numbers) {
            let (cell, other) = (&mut self.cells[slot as usize], &other.cells[number as usize]);
            self.kernel.absorb(cell, other, &mut self.heap)?;
        }
        Ok(())
    }

    fn finish(&self, slots: &[u32]) -> Result<ArrayRef, StateError> {
        match self.output {
            AggregateMode::Values => {
                self.kernel.finish(&SelectedCells { cells: &self.cells, slots })
            }
            AggregateMode::State => {
                let mut states = BinaryBuilder::with_capacity(slots.len(), 16 * slots.len());
                let mut state = Vec::new();
                for slot in slots {
                    state.clear();
                    self.put(*slot, &mut state);
                    states.append_value(&state);
                }
                Ok(Arc::new(states.finish()))
            }
        }
    }

    fn keep(&mut self, slots: &[u32]) {
        let kept = slots.iter().map(|slot| std::mem::take(&mut self.cells[*slot as usize]));
        self.cells = kept.collect();
        self.heap = self.cells.iter().map(|cell| self.kernel.heap_bytes(cell)).sum();
    }

    fn bytes(&self) -> usize {
        self.cells.capacity() * size_of::<K::Cell>() + self.heap
    }
}
