//! Estimates the memory that a [`Window`] takes to evaluate some rows, which decides if they spill.

use super::context::Context;
use super::state::ENTRY_OVERHEAD;
use super::window::{Change, Functions, Window};

/// The number of times that functions may repeat the value of a row before that counts.
const FREE_REPEATS: usize = 4;

/// The memory of some rows of one partition, with the values of the functions.
#[derive(Default)]
pub(super) struct Footprint {
    /// True if every row may get a value of the largest one, as with the `max` of texts.
    repeats: bool,
    total: usize,
    largest: usize,
    copies: usize,
}

impl Footprint {
    pub fn new(window: &Window) -> Footprint {
        let is_near = matches!(&window.functions, Functions::Frames(frames)
            if frames.sparse_columns.is_empty()
                && frames.reach.rows().is_some_and(|rows| rows <= FREE_REPEATS as u64));
        let mut results = window.output.schema.fields().iter().rev().take(window.functions.count());
        let repeats = !is_near && results.any(|field| !field.data_type().is_primitive());
        Footprint { repeats, ..Footprint::default() }
    }

    pub fn add(&mut self, row: &[u8], copies: u64) {
        self.total = self.total.saturating_add(copy_bytes(row).saturating_mul(copies as usize));
        self.largest = self.largest.max(copy_bytes(row));
        self.copies = self.copies.saturating_add(copies as usize);
    }

    pub fn bytes(&self) -> usize {
        let repeated = if self.repeats { self.largest.saturating_mul(self.copies) } else { 0 };
        self.total.max(repeated / FREE_REPEATS)
    }
}

impl Window {
    /// Returns the memory beyond which the versions for some changes of a partition spill. The
    /// changed rows do not count, because a smaller step is the better remedy for those.
    pub(super) fn spill_bytes(&self, changes: &[Change<'_>], context: &Context<'_>) -> usize {
        let bytes = context.partition_bytes();
        let (functions, frame_rows) = match &self.functions {
            Functions::Others(functions) => (&functions[..], None),
            Functions::Frames(frames) => (&frames.functions[..], frames.reach.rows()),
            Functions::Ranks(_) | Functions::Running(_) => (&[][..], None),
        };
        if !functions.iter().any(|it| it.has_large_values()) {
            return bytes + changes.iter().map(|change| copy_bytes(change.row)).sum::<usize>();
        }

        // The output grows with the square of the rows, or with the rows times those of a frame.
        let root = bytes.saturating_mul(2 * ENTRY_OVERHEAD).isqrt();
        frame_rows.map_or(root, |rows| root.max(bytes / rows as usize))
    }
}

/// Returns the memory that one copy of a row takes while it is evaluated.
pub(super) fn copy_bytes(row: &[u8]) -> usize {
    ENTRY_OVERHEAD + 2 * row.len()
}
