//! Lets a join find the rows that lie near a change, instead of all rows with its key.
//!
//! A condition such as `b.at BETWEEN a.start AND a.end` gives each row of both inputs a *span*, and
//! is true only if the spans overlap. A single value is a span of width zero.
//!
//! ```text
//! overlap(a, b) = low(a) ≤ high(b) and low(b) ≤ high(a)
//! ```
//!
//! Rows are stored by their low end, which the second comparison limits from above. To limit it
//! from below too, they are first grouped by their *class*, the number of bits of their width. A
//! row `b` of class `c` has `high(b) < low(b) + 2ᶜ`, so it can overlap `a` only if
//!
//! ```text
//! low(a) − (2ᶜ − 1) ≤ low(b) ≤ high(a)
//! ```
//!
//! That is one range of keys for each class, and an interval join has only one class.
//!
//! The ends are *ordinals*: numbers that never sort against their values, but can be equal for
//! different ones. The join therefore still evaluates its condition on the pairs that overlap.
//!
//! ```text
//! span: class u8 | low u64 BE | high u64 BE
//! ```

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int32Type, Int64Type};
use arrow::error::ArrowError;

use super::context::bisect;
use crate::floats::canonical;
use crate::fold::Evaluate;

/// The length of an encoded span.
pub(super) const SPAN_BYTES: usize = 17;

/// Takes the place of the span in the entry of a row that has none. It sorts after all classes.
pub(super) const NO_SPAN: [u8; SPAN_BYTES] = [u8::MAX; SPAN_BYTES];

const SIGN: u64 = 1 << 63;

/// The expressions that give the rows of one input their spans.
#[derive(Debug)]
pub struct Band {
    /// The low end.
    pub low: BandLimit,
    /// The high end.
    pub high: BandLimit,
}

/// One end of a span.
#[derive(Debug)]
pub struct BandLimit {
    /// An expression of a type that [`Band::supports`].
    pub value: Arc<dyn Evaluate>,
    /// True if a null leaves the span open at this end. Otherwise the row matches nothing.
    pub null_is_open: bool,
}

/// The ordinals between which a row lies. `high` may be less than `low`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub low: u64,
    pub high: u64,
}

/// The spans of a batch of rows.
#[derive(Default)]
pub(super) struct Spans {
    /// The span of each row, unless it matches nothing.
    pub of_rows: Vec<Option<Span>>,
    /// The rows for which an end could not be computed, each with the reason.
    pub failures: Vec<(usize, String)>,
}

/// The spans of the changed rows of one key, which decide what a scan needs.
pub(super) struct Wanted {
    /// The high ends in ascending order, each with the least low end from there on.
    spans: Vec<Span>,
}

/// What a scan does with a stored row.
pub(super) enum Verdict {
    /// The row overlaps a wanted span.
    Take,
    /// The row does not, but the next one may.
    Pass,
    /// No row does whose span sorts before these bytes.
    SkipTo(Vec<u8>),
}

impl Band {
    /// Returns true if values of this type have ordinals.
    #[must_use]
    pub fn supports(data_type: &DataType) -> bool {
        let is_time =
            matches!(data_type, DataType::Date32 | DataType::Timestamp(..) | DataType::Time64(_));
        is_time || data_type.is_numeric()
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        format!(" band {} {}", self.low.null_is_open, self.high.null_is_open)
    }

    /// Returns the spans of some rows.
    pub(super) fn spans(&self, rows: &RecordBatch) -> Spans {
        let attempt = |part: Range<usize>| {
            let batch = rows.slice(part.start, part.len());
            let lows = self.low.ordinals(&batch, u64::MIN)?;
            let highs = self.high.ordinals(&batch, u64::MAX)?;
            let ends = lows.into_iter().zip(highs);
            Ok(Vec::from_iter(ends.map(|(low, high)| Some(Span { low: low?, high: high? }))))
        };

        // Try all rows at once. If that fails, only those that fail by themselves have no span.
        let mut spans = Spans::default();
        for (part, outcome) in bisect(0..rows.num_rows(), attempt) {
            match outcome {
                Ok(found) => spans.of_rows.extend(found),
                Err(reason) => {
                    spans.of_rows.push(None);
                    spans.failures.push((part.start, reason));
                }
            }
        }
        spans
    }
}

impl BandLimit {
    /// Returns this end of each row. `open` is the ordinal of an open end.
    fn ordinals(&self, rows: &RecordBatch, open: u64) -> Result<Vec<Option<u64>>, String> {
        let values = self.value.evaluate(rows).map_err(|error| error.reason)?;
        let mut ends = ordinals(&values).map_err(|error| error.to_string())?;
        if self.null_is_open {
            for end in &mut ends {
                end.get_or_insert(open);
            }
        }
        Ok(ends)
    }
}

/// Returns the ordinal of each value. This is a stored format.
fn ordinals(values: &ArrayRef) -> Result<Vec<Option<u64>>, ArrowError> {
    let of_integer = |value: i64| value.cast_unsigned() ^ SIGN;
    let data_type = values.data_type();
    if *data_type == DataType::Date32 {
        let days = cast(values, &DataType::Int32)?;
        let days = days.as_primitive::<Int32Type>().iter();
        return Ok(days.map(|day| Some(of_integer(day?.into()))).collect());
    }
    if data_type.is_signed_integer() || data_type.is_temporal() {
        let integers = cast(values, &DataType::Int64)?;
        let integers = integers.as_primitive::<Int64Type>().iter();
        return Ok(integers.map(|value| value.map(of_integer)).collect());
    }

    // Other numbers are rounded to doubles, whose bits sort like their magnitudes.
    let of_double = |value: f64| {
        if value.is_sign_negative() { !value.to_bits() } else { value.to_bits() | SIGN }
    };
    let doubles = canonical(&cast(values, &DataType::Float64)?);
    Ok(doubles.as_primitive::<Float64Type>().iter().map(|value| value.map(of_double)).collect())
}

impl Span {
    /// Returns the number of bits of the width.
    pub fn class(self) -> u8 {
        self.high.saturating_sub(self.low).bit_width() as u8
    }

    pub fn overlaps(self, other: Span) -> bool {
        self.low <= other.high && other.low <= self.high
    }

    /// Returns the least low end with which a span of a class can overlap this one.
    pub fn least_low(self, class: u8) -> u64 {
        let widest = u64::MAX.checked_shr(u64::BITS.saturating_sub(class.into())).unwrap_or(0);
        self.low.saturating_sub(widest)
    }

    pub fn encode(self) -> Vec<u8> {
        [&[self.class()][..], &self.low.to_be_bytes(), &self.high.to_be_bytes()].concat()
    }

    /// Reads the span with which `bytes` begin.
    pub fn decode(bytes: &[u8]) -> Option<Span> {
        let (low, rest) = bytes.get(1..)?.split_first_chunk()?;
        Some(Span { low: u64::from_be_bytes(*low), high: u64::from_be_bytes(*rest.first_chunk()?) })
    }
}

impl Wanted {
    pub fn new(spans: impl Iterator<Item = Span>) -> Wanted {
        let mut spans = Vec::from_iter(spans);
        spans.sort_unstable_by_key(|span| span.high);
        let mut least = u64::MAX;
        for span in spans.iter_mut().rev() {
            least = least.min(span.low);
            span.low = least;
        }
        Wanted { spans }
    }

    /// Decides on a stored row with this span.
    pub fn judge(&self, stored: Span) -> Verdict {
        // Only the spans that end at or after the row's low end can overlap it, or a later row of
        // its class. Without one, the scan goes on in the next class.
        let class = stored.class();
        let first = self.spans.partition_point(|span| span.high < stored.low);
        let Some(nearest) = self.spans.get(first) else { return Verdict::SkipTo(vec![class + 1]) };

        // `nearest` has the least low end of those spans.
        let least_low = nearest.least_low(class);
        if nearest.overlaps(stored) {
            Verdict::Take
        } else if least_low <= stored.low {
            Verdict::Pass
        } else {
            Verdict::SkipTo([&[class][..], &least_low.to_be_bytes()].concat())
        }
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{Date32Array, Decimal128Array, Float64Array, Int16Array};
    use proptest::prelude::*;

    use super::*;

    fn span() -> impl Strategy<Value = Span> {
        let end = || prop_oneof![0..70_u64, Just(u64::MAX), any::<u64>()];
        (end(), end()).prop_map(|(low, high)| Span { low, high })
    }

    proptest! {
        #[test]
        fn a_scan_takes_exactly_the_spans_that_overlap(
            changed in prop::collection::vec(span(), 1..5),
            mut stored in prop::collection::vec(span(), 0..40),
        ) {
            stored.sort_by_key(|span| span.encode());
            let wanted = Wanted::new(changed.iter().copied());
            let mut from = Vec::new();
            let mut taken = Vec::new();
            for span in &stored {
                if span.encode() < from {
                    continue;
                }
                match wanted.judge(Span::decode(&span.encode()).unwrap()) {
                    Verdict::Take => taken.push(*span),
                    Verdict::Pass => {}
                    Verdict::SkipTo(next) => from = next,
                }
            }
            stored.retain(|span| changed.iter().any(|change| change.overlaps(*span)));
            prop_assert_eq!(taken, stored);
        }
    }

    #[test]
    fn ordinals_keep_their_stored_form() {
        let of = |values: ArrayRef| ordinals(&values).unwrap();
        let integers = Int16Array::from(vec![Some(-1), None, Some(2)]);
        assert_eq!(of(Arc::new(integers)), [Some(SIGN - 1), None, Some(SIGN + 2)]);
        assert_eq!(of(Arc::new(Date32Array::from(vec![3]))), [Some(SIGN + 3)]);
        let one = 0xbff0 << 48;
        let doubles = Float64Array::from(vec![-1.0, -0.0, 1.0, -f64::NAN]);
        assert_eq!(of(Arc::new(doubles)), [!one, SIGN, one, 0xfff8 << 48].map(Some));
        let decimals = Decimal128Array::from(vec![100]).with_precision_and_scale(5, 2).unwrap();
        assert_eq!(of(Arc::new(decimals)), [Some(one)]);
    }
}
