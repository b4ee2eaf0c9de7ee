//! Totals from which rows can be subtracted again: the state of `count`, `sum`, `avg`, variance,
//! standard deviation and models in a dataflow.

use arrow::array::{ArrayRef, AsArray, Decimal256Array, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Float64Type, i256};
use arrow::error::ArrowError;

use super::codec::{Reader, put_f64, put_i128, put_i256, put_varint};
use super::exact::Exact;
use super::model::{Examples, Trainer, Training};
use super::{Aggregate, AggregateCall, AggregateMode, StateError, States, tag};

const WHAT: &str = "a total";

/// The totals of one aggregate for the groups in slots `0..len`.
pub(crate) struct Totals<'a> {
    call: &'a AggregateCall,
    kind: Kind,
    cells: Vec<Cell>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Count,
    /// A sum of integers or decimals of this scale.
    Whole(i8),
    Doubles,
    Spread {
        is_sample: bool,
        is_deviation: bool,
    },
    Model,
}

#[derive(Default)]
struct Cell {
    count: i64,
    whole: i256,
    /// The sum of the finite doubles, and that of their squares.
    sum: Exact,
    squares: Exact,
    /// The numbers of NaNs, of positive infinities and of negative ones.
    specials: [i64; 3],
    training: Training,
}

fn kind_of(call: &AggregateCall) -> Option<Kind> {
    if (call.input, call.output) != (AggregateMode::Values, AggregateMode::Values) {
        return None;
    }
    let spread =
        |is_sample: &bool, is_deviation| Kind::Spread { is_sample: *is_sample, is_deviation };
    match (&call.aggregate, call.arguments.first()) {
        (Aggregate::Count, _) => Some(Kind::Count),
        (Aggregate::Sum | Aggregate::Avg | Aggregate::RoundedAvg, Some(argument)) => match argument
        {
            DataType::Decimal128(_, scale) => Some(Kind::Whole(*scale)),
            DataType::Decimal256(_, scale) if call.sums_intervals() => Some(Kind::Whole(*scale)),
            _ if argument.is_integer() => Some(Kind::Whole(0)),
            _ => argument.is_floating().then_some(Kind::Doubles),
        },
        (Aggregate::Variance { sample }, _) => Some(spread(sample, false)),
        (Aggregate::Deviation { sample }, _) => Some(spread(sample, true)),
        (Aggregate::Model(_), _) => Some(Kind::Model),
        _ => None,
    }
}

impl AggregateCall {
    /// Returns true for the sum of intervals, whose parts the dialect packs into a wide decimal.
    pub(super) fn sums_intervals(&self) -> bool {
        self.aggregate == Aggregate::Sum && matches!(self.arguments[..], [DataType::Decimal256(..)])
    }

    /// Returns true if a dataflow maintains the call even without its [`States`].
    #[must_use]
    pub fn needs_no_states(&self) -> bool {
        self.aggregate == Aggregate::Count || self.sums_intervals()
    }
}

fn trainer_of(call: &AggregateCall) -> Option<Trainer> {
    let Aggregate::Model(learner) = call.aggregate else { return None };
    Trainer::new(learner, &call.arguments)
}

impl<'a> Totals<'a> {
    pub fn supports(call: &AggregateCall) -> bool {
        kind_of(call).is_some()
    }

    /// Consumes the total of each slot from its bytes. A slot without bytes has no rows.
    pub fn read(call: &'a AggregateCall, stored: &mut [&[u8]]) -> Result<Totals<'a>, StateError> {
        let kind = kind_of(call).expect("the call is supported");
        let mut cells = Vec::with_capacity(stored.len());
        for bytes in stored {
            let mut reader = Reader::new(bytes, WHAT);
            let mut cell = if bytes.is_empty() { Cell::default() } else { kind.read(&mut reader)? };
            if let Some(trainer) = trainer_of(call).filter(|_| !bytes.is_empty()) {
                cell.training.merge(trainer, &mut reader)?;
            }
            cells.push(cell);
            *bytes = reader.rest();
        }
        Ok(Totals { call, kind, cells })
    }

    /// Adds rows, each given by its index, slot and weight. Their arguments must not be null.
    pub fn add(
        &mut self,
        arguments: &[ArrayRef],
        rows: impl Iterator<Item = (usize, u32, i64)>,
    ) -> Result<(), ArrowError> {
        if let Some(trainer) = trainer_of(self.call) {
            let examples = Examples::new(trainer, arguments)
                .map_err(|error| ArrowError::CastError(error.to_string()))?;
            examples.by_slot(rows.collect(), |examples, slot, rows| {
                let cell = &mut self.cells[slot];
                cell.count += rows.iter().map(|row| row.2).sum::<i64>();
                cell.training.add(examples, rows);
            });
            return Ok(());
        }
        let values = match self.kind {
            Kind::Count | Kind::Model => None,
            Kind::Whole(_) if arguments[0].data_type().is_decimal() => Some(arguments[0].clone()),
            Kind::Whole(scale) => Some(cast(&arguments[0], &DataType::Decimal128(38, scale))?),
            Kind::Doubles | Kind::Spread { .. } => Some(cast(&arguments[0], &DataType::Float64)?),
        };
        let wholes = values.as_ref().and_then(|it| it.as_primitive_opt::<Decimal128Type>());
        let wides = values.as_ref().and_then(|it| it.as_primitive_opt::<Decimal256Type>());
        let doubles = values.as_ref().and_then(|it| it.as_primitive_opt::<Float64Type>());
        for (row, slot, weight) in rows {
            let cell = &mut self.cells[slot as usize];
            cell.count += weight;
            if let Some(wholes) = wholes {
                let product = i256::from_i128(wholes.value(row)).wrapping_mul(weight.into());
                cell.whole = cell.whole.wrapping_add(product);
            } else if let Some(wides) = wides {
                cell.whole = cell.whole.wrapping_add(wides.value(row).wrapping_mul(weight.into()));
            } else if let Some(doubles) = doubles {
                cell.add_double(doubles.value(row), weight, self.kind != Kind::Doubles);
            }
        }
        Ok(())
    }

    /// Adds each total of `other` to that in its slot.
    pub fn merge(&mut self, other: &Totals<'_>, slots: &[u32]) -> Result<(), StateError> {
        let trainer = trainer_of(self.call);
        for (added, slot) in other.cells.iter().zip(slots) {
            let cell = &mut self.cells[*slot as usize];
            cell.count += added.count;
            cell.whole = cell.whole.wrapping_add(added.whole);
            cell.sum.add(&added.sum, 1);
            cell.squares.add(&added.squares, 1);
            for (count, added) in cell.specials.iter_mut().zip(added.specials) {
                *count += added;
            }
            if let Some(trainer) = trainer {
                let mut sums = Vec::new();
                added.training.put(&mut sums);
                cell.training.merge(trainer, &mut Reader::new(&sums, WHAT))?;
            }
        }
        Ok(())
    }

    /// Returns the slot and the label of each class of a model.
    pub fn labels(&self) -> impl Iterator<Item = (usize, &str)> {
        let cells = self.cells.iter().enumerate();
        cells.flat_map(|(slot, cell)| cell.training.labels().map(move |label| (slot, label)))
    }

    /// Removes the class with each label from the model in its slot.
    pub fn remove_classes(&mut self, labels: &ArrayRef, slots: &[u32]) -> Result<(), ArrowError> {
        let labels = cast(labels, &DataType::Utf8View)?;
        for (row, slot) in slots.iter().enumerate() {
            let cell = &mut self.cells[*slot as usize];
            cell.count -= cell.training.remove(labels.as_string_view().value(row));
        }
        Ok(())
    }

    /// Appends the total of each slot to its bytes.
    pub fn write(&self, written: &mut [Vec<u8>]) {
        for (cell, out) in self.cells.iter().zip(written) {
            put_i128(cell.count.into(), out);
            match self.kind {
                Kind::Count => {}
                Kind::Model => cell.training.put(out),
                Kind::Whole(_) => put_i256(cell.whole, out),
                Kind::Doubles | Kind::Spread { .. } => {
                    cell.sum.put(out);
                    cell.squares.put(out);
                    cell.specials.iter().for_each(|count| put_varint(*count as u64, out));
                }
            }
        }
    }

    /// Returns the results, if these are sums of intervals.
    pub fn interval_sums(&self) -> Option<ArrayRef> {
        if !self.call.sums_intervals() {
            return None;
        }
        let sums = self.cells.iter().map(|cell| (cell.count != 0).then_some(cell.whole));
        let sums = Decimal256Array::from_iter(sums).with_data_type(self.call.arguments[0].clone());
        Some(std::sync::Arc::new(sums))
    }

    /// Returns states that finish to the results of these totals.
    pub fn into_states(self) -> Result<Box<dyn States>, StateError> {
        let mut call = AggregateCall { distinct: false, ..self.call.clone() };
        if let Kind::Spread { is_sample, is_deviation } = self.kind {
            // The minimum of one value is that value.
            (call.aggregate, call.arguments) = (Aggregate::Min, vec![DataType::Float64]);
            let values = self.cells.iter().map(|cell| cell.variance(is_sample));
            let values = values.map(|it| it.map(|it| if is_deviation { it.sqrt() } else { it }));
            let values: ArrayRef = std::sync::Arc::new(values.collect::<Float64Array>());
            let mut states = empty_states(&call, self.cells.len());
            states.update(&Vec::from_iter(0..self.cells.len() as u32), &[values], None)?;
            return Ok(states);
        }
        let (mut states, mut bytes) = (empty_states(&call, self.cells.len()), Vec::new());
        for (slot, cell) in (0..).zip(&self.cells).filter(|(_, cell)| cell.count != 0) {
            bytes.clear();
            self.put_state(cell, &mut bytes);
            states.merge(slot, &mut bytes.as_slice())?;
        }
        Ok(states)
    }

    /// Writes a total as the kernel of a fold would.
    fn put_state(&self, cell: &Cell, out: &mut Vec<u8>) {
        let mut begin = |tag: u8| {
            out.push(tag);
            put_varint(cell.count.unsigned_abs(), out);
        };
        match self.kind {
            Kind::Count => begin(tag::COUNT),
            Kind::Model => {
                out.push(tag::MODEL);
                cell.training.put(out);
            }
            Kind::Whole(_) if self.call.arguments[0].is_decimal() => {
                begin(tag::SUM_DECIMALS);
                put_i256(cell.whole, out);
            }
            Kind::Whole(_) => {
                begin(tag::SUM_INTEGERS);
                put_i128(cell.whole.as_i128(), out);
            }
            Kind::Doubles | Kind::Spread { .. } => {
                begin(tag::SUM_DOUBLES);
                put_f64(cell.double(), out);
            }
        }
    }
}

fn empty_states(call: &AggregateCall, slots: usize) -> Box<dyn States> {
    let mut states = call.states().expect("totals have a kernel");
    states.resize(slots);
    states
}

impl Kind {
    fn read(self, bytes: &mut Reader<'_>) -> Result<Cell, StateError> {
        let mut cell = Cell { count: bytes.i128()? as i64, ..Cell::default() };
        match self {
            Kind::Count | Kind::Model => {}
            Kind::Whole(_) => cell.whole = bytes.i256()?,
            Kind::Doubles | Kind::Spread { .. } => {
                (cell.sum, cell.squares) = (Exact::read(bytes)?, Exact::read(bytes)?);
                for count in &mut cell.specials {
                    *count = bytes.varint()? as i64;
                }
            }
        }
        Ok(cell)
    }
}

impl Cell {
    fn add_double(&mut self, value: f64, weight: i64, with_square: bool) {
        if !value.is_finite() {
            let special = if value.is_nan() { 0 } else { 1 + usize::from(value < 0.0) };
            self.specials[special] += weight;
            return;
        }
        let value = Exact::of(value);
        self.sum.add(&value, weight);
        if with_square {
            self.squares.add(&value.squared(), weight);
        }
    }

    fn double(&self) -> f64 {
        match self.specials {
            [0, 0, 0] => self.sum.divided_by(1),
            [0, _, 0] => f64::INFINITY,
            [0, 0, _] => f64::NEG_INFINITY,
            _ => f64::NAN,
        }
    }

    fn variance(&self, is_sample: bool) -> Option<f64> {
        let degrees =
            u128::try_from(self.count - i64::from(is_sample)).ok().filter(|it| *it != 0)?;
        if self.specials != [0; 3] {
            return Some(f64::NAN);
        }
        let mut spread = Exact::default();
        spread.add(&self.squares, self.count);
        spread.add(&self.sum.squared(), -1);
        Some(spread.divided_by(degrees * u128::from(self.count.unsigned_abs())))
    }
}
