//! Predicate and projection pushdown for view reads.
//!
//! Encoded keys sort like their rows, so a condition on a grouping key is a set of ranges of
//! encoded values. A [`Selection`] holds one such set per constrained column. The leading key
//! columns determine which keys are read. The other conditions are tested on the bytes of each key,
//! before any state is decoded.
//!
//! Invariant: a group that satisfies all conditions is never skipped. Windows that are assembled at
//! read time are tested after assembly.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::ArrayRef;

use super::definition::{Definition, WindowKind};
use super::error::DefinitionError;
use super::layout::Layout;
use super::read::Keys;
use super::stored::KeyRange;
use crate::group::{KeyCodec, KeyError};

/// The maximum number of point lookups. A selection with more keys reads a range.
const KEYS_MAX: usize = 1_000;

/// A condition on a grouping key. Comparisons are false for null. Each array has one non-null row
/// of the column's type.
#[derive(Clone, Debug)]
pub enum Condition {
    /// `IS NULL` if true, `IS NOT NULL` if false.
    Null(bool),
    /// A comparison with a value.
    Is(Comparison, ArrayRef),
    /// A disjunction.
    Any(Vec<Condition>),
    /// A conjunction.
    All(Vec<Condition>),
}

/// A comparison operator, with the group's value on the left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `=`
    Equal,
    /// `<>`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

/// The groups and columns that a read returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    keys: Keys,
    pub(super) filter: KeyFilter,
    /// Indices into [`Definition::group_schema`], or `None` for all columns.
    pub(super) columns: Option<Vec<usize>>,
}

/// Conditions on the columns of an encoded key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyFilter {
    /// The permitted ranges by key position, sorted by position.
    values: Vec<(usize, ValueRanges)>,
}

/// Sorted, disjoint ranges of one column's encoded values.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ValueRanges(Vec<KeyRange>);

impl Selection {
    /// Selects all groups and columns.
    #[must_use]
    pub fn all() -> Selection {
        Selection { keys: Keys::All, filter: KeyFilter::default(), columns: None }
    }

    /// Selects no group.
    #[must_use]
    pub fn none() -> Selection {
        Selection { keys: Keys::These(Vec::new()), ..Selection::all() }
    }

    /// Selects the groups that satisfy all conditions. Each condition is paired with an index into
    /// [`Definition::groups`].
    ///
    /// # Errors
    /// Fails if a value does not have its column's type.
    pub fn new(
        definition: &Arc<Definition>,
        conditions: &[(usize, Condition)],
    ) -> Result<Selection, DefinitionError> {
        let layout = Layout::new(Arc::clone(definition))?;
        let mut by_place: BTreeMap<usize, ValueRanges> = BTreeMap::new();
        for (group, condition) in conditions {
            let Some(place) = layout.order.iter().position(|other| other == group) else {
                continue;
            };
            let values = ValueRanges::of(condition, &layout.codec, place)?;
            let both = match by_place.get(&place) {
                Some(known) => known.and(&values),
                None => values,
            };
            by_place.insert(place, both);
        }
        let filter = KeyFilter { values: by_place.into_iter().collect() };
        Ok(Selection { keys: keys(&layout, &filter), filter, columns: None })
    }

    /// Projects to `columns`, given as indices into [`Definition::group_schema`].
    #[must_use]
    pub fn with_columns(self, columns: Vec<usize>) -> Selection {
        Selection { columns: Some(columns), ..self }
    }

    /// Applies the projection of another selection.
    #[must_use]
    pub fn with_columns_of(self, other: &Selection) -> Selection {
        Selection { columns: other.columns.clone(), ..self }
    }

    /// Returns true if all groups and columns are selected.
    #[must_use]
    pub fn is_all(&self) -> bool {
        *self == Selection::all()
    }

    /// Returns keys that cover all selected groups.
    #[must_use]
    pub fn keys(&self) -> &Keys {
        &self.keys
    }
}

impl KeyFilter {
    /// Returns true if every key passes.
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns this filter without the condition at `place`, and a second filter: the complete one
    /// if it has such a condition, otherwise an empty one.
    pub(super) fn without(&self, place: usize) -> (KeyFilter, KeyFilter) {
        let rest: Vec<_> = self.values.iter().filter(|(at, _)| *at != place).cloned().collect();
        let whole =
            if rest.len() == self.values.len() { KeyFilter::default() } else { self.clone() };
        (KeyFilter { values: rest }, whole)
    }

    /// Returns true if `key` satisfies the conditions.
    pub(super) fn passes(&self, codec: &KeyCodec, key: &[u8]) -> Result<bool, KeyError> {
        let (mut rest, mut place) = (key, 0);
        for (at, values) in &self.values {
            while place < *at {
                codec.part(place, &mut rest)?;
                place += 1;
            }
            if !values.contain(codec.part(place, &mut rest)?) {
                return Ok(false);
            }
            place += 1;
        }
        Ok(true)
    }

    fn at(&self, place: usize) -> Option<&ValueRanges> {
        self.values.iter().find(|(at, _)| *at == place).map(|(_, values)| values)
    }
}

/// Returns the range that holds only this encoded value. No encoded value is a prefix of another.
fn only(encoded: Vec<u8>) -> KeyRange {
    KeyRange::prefix(&encoded)
}

/// Returns a lower bound of all encoded values greater than this non-null one.
fn after(encoded: &[u8]) -> Vec<u8> {
    KeyRange::prefix(encoded).end.expect("a non-null value does not start with 0xFF")
}

impl ValueRanges {
    fn of(condition: &Condition, codec: &KeyCodec, place: usize) -> Result<ValueRanges, KeyError> {
        Ok(match condition {
            Condition::Null(is_null) => ValueRanges::null(codec, place, *is_null),
            Condition::Is(comparison, value) => {
                let encoded = codec.encode_value(place, value)?;
                ValueRanges::compared(*comparison, encoded, codec.columns()[place].descending)
            }
            Condition::Any(conditions) => {
                let mut any = Vec::new();
                for condition in conditions {
                    any.extend(ValueRanges::of(condition, codec, place)?.0);
                }
                ValueRanges::union_of(any)
            }
            Condition::All(conditions) => {
                let mut all = ValueRanges(vec![KeyRange::all()]);
                for condition in conditions {
                    all = all.and(&ValueRanges::of(condition, codec, place)?);
                }
                all
            }
        })
    }

    fn null(codec: &KeyCodec, place: usize, is_null: bool) -> ValueRanges {
        let null = if codec.columns()[place].descending { 0xFF } else { 0 };
        ValueRanges(vec![match (is_null, null) {
            (true, _) => only(vec![null]),
            (false, 0) => KeyRange { start: vec![1], end: None },
            (false, _) => KeyRange { start: Vec::new(), end: Some(vec![null]) },
        }])
    }

    fn compared(comparison: Comparison, encoded: Vec<u8>, descending: bool) -> ValueRanges {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        // The bounds of the non-null values. A descending column sorts larger values first.
        let (first, last) =
            if descending { (Vec::new(), Some(vec![0xFF])) } else { (vec![1], None) };
        let before = |end: Vec<u8>| KeyRange { start: first.clone(), end: Some(end) };
        let behind = |start: Vec<u8>| KeyRange { start, end: last.clone() };
        ValueRanges(match (comparison, descending) {
            (Equal, _) => vec![only(encoded)],
            (NotEqual, _) => {
                let rest = behind(after(&encoded));
                vec![before(encoded), rest]
            }
            (Less, false) | (Greater, true) => vec![before(encoded)],
            (LessOrEqual, false) | (GreaterOrEqual, true) => vec![before(after(&encoded))],
            (Greater, false) | (Less, true) => vec![behind(after(&encoded))],
            (GreaterOrEqual, false) | (LessOrEqual, true) => vec![behind(encoded)],
        })
    }

    /// Returns the union of these ranges.
    fn union_of(mut ranges: Vec<KeyRange>) -> ValueRanges {
        ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut apart: Vec<KeyRange> = Vec::new();
        for range in ranges {
            match apart.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| range.start < *end) => {
                    last.end = match (last.end.take(), range.end) {
                        (Some(one), Some(other)) => Some(one.max(other)),
                        _ => None,
                    };
                }
                Some(_) | None => apart.push(range),
            }
        }
        ValueRanges(apart)
    }

    /// Returns the intersection.
    fn and(&self, other: &ValueRanges) -> ValueRanges {
        let (mut both, mut left, mut right) = (Vec::new(), 0, 0);
        while let (Some(one), Some(two)) = (self.0.get(left), other.0.get(right)) {
            let start = one.start.clone().max(two.start.clone());
            let is_left_first = match (&one.end, &two.end) {
                (Some(one), Some(two)) => one <= two,
                (one, None) => one.is_some(),
                (None, Some(_)) => false,
            };
            let end = if is_left_first { one.end.clone() } else { two.end.clone() };
            if end.as_ref().is_none_or(|end| start < *end) {
                both.push(KeyRange { start, end });
            }
            if is_left_first {
                left += 1;
            } else {
                right += 1;
            }
        }
        ValueRanges(both)
    }

    fn contain(&self, encoded: &[u8]) -> bool {
        let behind = self.0.partition_point(|range| range.start.as_slice() <= encoded);
        behind.checked_sub(1).is_some_and(|last| self.0[last].contains(encoded))
    }

    /// Returns the individual encoded values, if every range holds exactly one.
    fn points(&self, codec: &KeyCodec, place: usize) -> Option<Vec<Vec<u8>>> {
        let point = |range: &KeyRange| {
            let mut rest = range.start.as_slice();
            let is_value = codec.part(place, &mut rest).is_ok() && rest.is_empty();
            (is_value && *range == only(range.start.clone())).then(|| range.start.clone())
        };
        self.0.iter().map(point).collect()
    }
}

/// Returns keys that cover every key that passes the filter.
fn keys(layout: &Layout, filter: &KeyFilter) -> Keys {
    // The distinct combinations of the leading key columns, in order.
    let mut prefixes: Vec<Vec<u8>> = vec![Vec::new()];
    let mut hull = None;
    for place in 0..layout.order.len() {
        // A session's start can change when partitions are merged.
        let is_session = layout.session_gap().is_some() && place == layout.window_position();
        let Some(values) = filter.at(place).filter(|_| !is_session) else {
            hull = Some(None);
            break;
        };
        let capacity = KEYS_MAX / prefixes.len().max(1);
        let points =
            values.points(&layout.codec, place).or_else(|| starts(layout, values, place, capacity));
        let Some(points) = points.filter(|points| points.len() <= capacity) else {
            hull = Some(Some(values));
            break;
        };
        let longer = prefixes.iter().flat_map(|prefix| {
            points.iter().map(|point| [prefix.as_slice(), point.as_slice()].concat())
        });
        prefixes = longer.collect();
    }
    let Some(next) = hull else {
        return if layout.order.is_empty() { Keys::All } else { Keys::These(prefixes) };
    };
    let ranges = next.map(|values| values.0.as_slice());
    let (Some(first), Some(last)) = (prefixes.first(), prefixes.last()) else {
        return Keys::These(Vec::new());
    };
    let (start, end) = match ranges {
        None if first.is_empty() => return Keys::All,
        None => (first.clone(), KeyRange::prefix(last).end),
        Some([]) => return Keys::These(Vec::new()),
        Some([least, .., most]) => (join(first, least), end(last, most)),
        Some([only]) => (join(first, only), end(last, only)),
    };
    Keys::Range(KeyRange { start, end })
}

fn join(prefix: &[u8], range: &KeyRange) -> Vec<u8> {
    [prefix, range.start.as_slice()].concat()
}

fn end(prefix: &[u8], range: &KeyRange) -> Option<Vec<u8>> {
    match &range.end {
        Some(end) => Some([prefix, end.as_slice()].concat()),
        None if prefix.is_empty() => None,
        None => KeyRange::prefix(prefix).end,
    }
}

/// Enumerates the starts of the tumbling windows in the ranges, if there are at most `max`.
fn starts(layout: &Layout, values: &ValueRanges, place: usize, max: usize) -> Option<Vec<Vec<u8>>> {
    let window = layout.window.as_ref()?;
    let WindowKind::Tumble { size } = window.kind else { return None };
    if place != layout.window_position() {
        return None;
    }
    let phase = layout.phase(size)?;
    let mut starts = Vec::new();
    for range in &values.0 {
        let end = range.end.as_ref()?;
        if *range == only(vec![0]) {
            starts.push(range.start.clone());
            continue;
        }
        let (first, end) = (window.start_from(&range.start)?, window.start_from(end)?);
        // Reduce both modulo the size first, so that the difference cannot overflow.
        let ahead = phase.rem_euclid(size) - first.rem_euclid(size);
        let next = first.checked_add(ahead.rem_euclid(size))?;
        let count = end.saturating_sub(next).div_euclid(size).saturating_add(1);
        let capacity = i64::try_from(max.saturating_sub(starts.len())).ok()?;
        if capacity < count {
            return None;
        }
        let all = std::iter::successors(Some(next), |start| start.checked_add(size));
        starts.extend(all.take_while(|start| *start < end).map(|start| window.key_of_start(start)));
    }
    Some(starts)
}
