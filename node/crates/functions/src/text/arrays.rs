//! Functions and operators on arrays that DataFusion lacks or computes differently.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use alluvium_views::dataflow::canonical;
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, DynComparator, Int64Array, ListArray, make_comparator,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{SortOptions, interleave};
use arrow::datatypes::{DataType, Field};
use datafusion::common::Result;

use super::output::list_at;
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Row};
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome};
use crate::scalar::parameters::Kind;

const ARRAYS: &[Kind] = &[Kind::Array, Kind::Array];

/// The operator `@>`. A null element is in no array.
pub const CONTAINS: Definition = Definition::new(
    Declaration::internal("array_includes"),
    ARRAYS,
    Kernel::Columns(boolean, |it| search(it, Find::All)),
)
.shown_as("array_has_all");
/// The operator `&&`.
pub const OVERLAPS: Definition = Definition::new(
    Declaration::internal("array_overlaps"),
    ARRAYS,
    Kernel::Columns(boolean, |it| search(it, Find::Any)),
);
/// `array_remove` and `array_replace`, which change every equal element, be it null.
pub const SUBSTITUTE: Definition = Definition::new(
    Declaration::internal("array_substitute"),
    &[Kind::Array, Kind::Element],
    Kernel::Columns(DataType::clone, substitute),
)
.optional(&[Kind::Element]);
/// Returns its argument without the elements that Arrow lets a null array keep. `CASE` leaves such
/// elements, and `array_append` would show them.
pub const COMPACTED: Definition = Definition::new(
    Declaration::internal("array_compacted"),
    &[Kind::Array],
    Kernel::Columns(DataType::clone, compact),
);
/// `array_dims`.
pub const BOUNDS: Definition =
    Definition::new(Declaration::internal("array_bounds"), &[Kind::Array], Kernel::Text(bounds));
/// Returns the number of dimensions, or null for an empty array.
pub const DIMENSIONS: Definition = Definition::new(
    Declaration::internal("array_dimension_count"),
    &[Kind::Array],
    Kernel::Integer(|row| Ok(i32::try_from(lengths(row).len()).ok().filter(|count| 0 < *count))),
);
/// Returns the position of the first longest run of equal elements.
pub const LONGEST_RUN: Definition = Definition::new(
    Declaration::internal("longest_run_position"),
    &[Kind::Array],
    Kernel::Columns(|_| DataType::Int64, longest_run),
);

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[
    CONTAINS,
    OVERLAPS,
    SUBSTITUTE,
    COMPACTED,
    BOUNDS,
    DIMENSIONS,
    LONGEST_RUN,
    Definition::new(
        Declaration::public(
            Subject::ARRAYS,
            "array_lower",
            "(array, dimension) → integer",
            "The first index: 1, or null if the array is empty.",
        ),
        &[Kind::Array, Kind::Integer],
        Kernel::Integer(lower),
    ),
];

fn boolean(_: &DataType) -> DataType {
    DataType::Boolean
}

/// Which elements of the second array must be in the first.
#[derive(Clone, Copy)]
enum Find {
    All,
    Any,
}

fn all_elements(lists: &ArrayRef) -> &ArrayRef {
    lists.as_list::<i32>().values()
}

fn comparator(left: &dyn Array, right: &dyn Array) -> Result<DynComparator> {
    Ok(make_comparator(left, right, SortOptions::default())?)
}

fn search(call: &Call, find: Find) -> Result<ArrayRef> {
    let wanted = all_elements(call.column(1));
    let compare = comparator(all_elements(call.column(0)), wanted)?;
    let nulls = wanted.logical_nulls();
    let is_in = |held: &Range<usize>, wanted: usize| {
        nulls.as_ref().is_none_or(|nulls| nulls.is_valid(wanted))
            && held.clone().any(|held| compare(held, wanted).is_eq())
    };
    let found = call.rows().map(|row| {
        let ((_, held), (_, mut wanted)) = (row.elements(0)?, row.elements(1)?);
        Some(match find {
            Find::All => wanted.all(|wanted| is_in(&held, wanted)),
            Find::Any => wanted.any(|wanted| is_in(&held, wanted)),
        })
    });
    Ok(Arc::new(found.collect::<BooleanArray>()))
}

fn longest_run(call: &Call) -> Result<ArrayRef> {
    let elements = canonical(all_elements(call.column(0)));
    let compare = comparator(&elements, &elements)?;
    let positions = call.rows().map(|row| {
        let indexes = Vec::from_iter(row.elements(0)?.1);
        let runs = indexes.chunk_by(|left, right| compare(*left, *right).is_eq());
        let longest = runs.rev().max_by_key(|run| run.len())?;
        i64::try_from(longest[0] - indexes[0] + 1).ok()
    });
    Ok(Arc::new(positions.collect::<Int64Array>()))
}

fn substitute(call: &Call) -> Result<ArrayRef> {
    let elements = all_elements(call.column(0));
    let compare = comparator(elements, call.column(1))?;
    let mut sources = vec![elements.as_ref()];
    sources.extend(call.optional_column(2).map(AsRef::as_ref));
    // Each element of the result, as a source and a position in it.
    let mut picks = Vec::new();
    let mut lengths = Vec::new();
    for row in call.rows() {
        let before = picks.len();
        for at in row.elements(0).into_iter().flat_map(|(_, range)| range) {
            if compare(at, row.position(1)).is_ne() {
                picks.push((0, at));
            } else if 1 < sources.len() {
                picks.push((1, row.position(2)));
            }
        }
        lengths.push(picks.len() - before);
    }
    let field = Arc::new(Field::new_list_field(elements.data_type().clone(), true));
    let offsets = OffsetBuffer::from_lengths(lengths);
    let nulls = NullBuffer::from_iter(call.rows().map(|row| !row.is_null(0)));
    Ok(Arc::new(ListArray::try_new(field, offsets, interleave(&sources, &picks)?, Some(nulls))?))
}

fn compact(call: &Call) -> Result<ArrayRef> {
    let lists = call.column(0);
    let DataType::List(field) = lists.data_type() else { return Ok(Arc::clone(lists)) };
    if lists.null_count() == 0 {
        return Ok(Arc::clone(lists));
    }
    let ranges = || call.rows().map(|row| row.elements(0).map_or(0..0, |(_, range)| range));
    let picks: Vec<_> = ranges().flatten().map(|at| (0, at)).collect();
    let elements = interleave(&[all_elements(lists).as_ref()], &picks)?;
    let offsets = OffsetBuffer::from_lengths(ranges().map(|range| range.len()));
    let nulls = NullBuffer::from_iter(call.rows().map(|row| !row.is_null(0)));
    Ok(Arc::new(ListArray::try_new(Arc::clone(field), offsets, elements, Some(nulls))?))
}

/// Returns the length of each dimension. An empty array has none.
fn lengths(row: Row<'_>) -> Vec<usize> {
    let outer = row.value(0).and_then(|(lists, at)| list_at(lists, at));
    let is_filled = |list: &ArrayRef| !list.is_empty();
    std::iter::successors(outer.filter(is_filled), |list| list_at(list, 0).filter(is_filled))
        .map(|list| list.len())
        .collect()
}

fn bounds(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let bounds: Vec<String> = lengths(row).iter().map(|length| format!("[1:{length}]")).collect();
    Ok((!bounds.is_empty()).then(|| bounds.concat().into()))
}

fn lower(row: Row<'_>) -> Outcome<i32> {
    let dimension = row.integer(1).and_then(|dimension| usize::try_from(dimension).ok());
    Ok(dimension.filter(|dimension| (1..=lengths(row).len()).contains(dimension)).map(|_| 1))
}
