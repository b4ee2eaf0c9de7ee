//! The pass of a [`Window`] over a partition, from its first row on.
//!
//! The stored rows and the changes are both in order, so one merge yields the old and the new
//! *version* of the partition, with their ranks. It stops reading once both are beyond the
//! [`Bound`], so a top-N reads about N rows besides those that are retracted.

use std::ops::{ControlFlow, Range};

use alluvium_core::arena::{Arena, Span};

use super::footprint::Footprint;
use super::state::{Copies, CopiesUpdate, Cursor, StorageError};
use super::window::{Bound, Change, Functions, Rank, Window};

/// Passes over partitions, one after the other. Each pair holds the version before and after the
/// changes.
pub(super) struct Pass<'a> {
    window: &'a Window,
    /// The positions within the current partition.
    positions: [Position; 2],
    /// If all functions are ranks, this omits the rows that both versions show alike.
    pub shown: [ShownRows; 2],
    /// The memory that the shown rows of the current partition will take.
    pub footprint: Footprint,
    bytes_max: usize,
    /// The keys of `updates` and `unvisited`.
    keys: Arena,
    /// The visited entries that change.
    updates: Vec<CopiesUpdate<Span>>,
    /// The changes that lie beyond the bound, whose entries were not read.
    unvisited: Vec<(Span, Copies)>,
}

/// The shown rows of one version of a partition, encoded.
pub(super) type ShownRows = Vec<(Vec<u8>, RankedCopies)>;

/// The copies of a row that the result shows, and the ranks of the first.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RankedCopies {
    pub copies: u64,
    pub row_number: u64,
    pub rank: u64,
    pub dense_rank: u64,
}

/// The position of a pass within one version of a partition.
#[derive(Default)]
pub(super) struct Position {
    /// The number of rows passed, counting each copy.
    rows: u64,
    rank: u64,
    dense_rank: u64,
    /// The encoded partition and sort keys of the last row, to which the ranks belong.
    peers: Vec<u8>,
    /// True once all copies of a row lay after the bound. Every later row does too.
    pub is_beyond: bool,
}

impl<'a> Pass<'a> {
    pub fn new(window: &'a Window) -> Pass<'a> {
        Pass {
            window,
            positions: Default::default(),
            shown: Default::default(),
            footprint: Footprint::default(),
            bytes_max: 0,
            keys: Arena::default(),
            updates: Vec::new(),
            unvisited: Vec::new(),
        }
    }

    /// Merges the stored rows of a partition with its changes, from the key `first` on, until both
    /// versions are beyond the bound. Returns false if the shown rows exceed `bytes_max`.
    pub fn run(
        &mut self,
        stored: &mut Cursor<'_>,
        first: &[u8],
        changes: &[Change<'_>],
        bytes_max: usize,
    ) -> Result<bool, StorageError> {
        self.footprint = Footprint::new(self.window);
        self.bytes_max = bytes_max;
        let partition = changes[0].partition;
        let mut changes = changes.iter().skip_while(|change| change.row < first).peekable();
        let mut is_beyond = false;
        stored.scan_from(partition, first, &mut |row, value| {
            // The changes that sort before this row are of rows that are not stored.
            while let Some(new) = changes.next_if(|change| change.row < row) {
                self.visit(new.row, 0, new.copies)?;
            }

            // Visit the stored row, with its own change if it has one.
            let old = Copies::decode(value);
            let change = changes.next_if(|change| change.row == row);
            let weight = change.map_or(0, |change| change.copies.count);
            self.visit(row, old.count, Copies { count: old.count + weight, ..old })?;

            // Stop if no later row can be shown.
            is_beyond = self.positions.iter().all(|position| position.is_beyond);
            if is_beyond { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;

        // After a complete scan, the remaining changes sort after every stored row.
        if !is_beyond && self.footprint.bytes() <= bytes_max {
            let _is_full = changes.try_for_each(|new| self.visit(new.row, 0, new.copies));
        }
        if bytes_max < self.footprint.bytes() {
            return Ok(false);
        }

        // Get ready for the next partition.
        self.unvisited.extend(changes.map(|change| (self.keys.add(&[change.row]), change.copies)));
        for position in &mut self.positions {
            *position =
                Position { peers: std::mem::take(&mut position.peers), ..Position::default() };
        }
        Ok(true)
    }

    /// Returns the visited entries that change.
    pub fn updates(&self) -> impl Iterator<Item = CopiesUpdate<&[u8]>> {
        self.updates.iter().map(|&CopiesUpdate { key, old_count, copies }| CopiesUpdate {
            key: self.keys.get(key),
            old_count,
            copies,
        })
    }

    /// Returns the changes whose entries were not read.
    pub fn unvisited(&self) -> Vec<(&[u8], Copies)> {
        self.unvisited.iter().map(|(key, copies)| (self.keys.get(*key), *copies)).collect()
    }

    /// Passes a row that has `old_count` copies in the old version, and `copies` in the new one.
    /// Breaks if that fills the pass.
    fn visit(&mut self, row: &[u8], old_count: i64, mut copies: Copies) -> ControlFlow<()> {
        let Window { bound, functions, forgets, .. } = self.window;

        // Rank the row in both versions.
        let [old_position, new_position] = &mut self.positions;
        let peers = &row[..copies.note as usize];
        let old = old_position.advance(peers, old_count, *bound);
        let new = new_position.advance(peers, copies.count, *bound);

        // Update its entry. Only a retraction could bring a row back within the bound, so the
        // state of an append-only input drops the rows beyond it.
        if *forgets && new_position.is_beyond {
            copies.count = 0;
        }
        if copies.count != old_count {
            self.updates.push(CopiesUpdate { key: self.keys.add(&[row]), old_count, copies });
        }

        // A row with the same copies and ranks in both versions would cancel, so leave it out.
        // Other functions need every row, because they may read it for the value of another.
        if let Functions::Ranks(ranks) = functions
            && old.copies == new.copies
            && ranks.iter().all(|rank| old.get(*rank, 0) == new.get(*rank, 0))
        {
            return ControlFlow::Continue(());
        }

        // Add the row to each version that shows it.
        for (shown, ranked) in self.shown.iter_mut().zip([old, new]) {
            if ranked.copies == 0 {
                continue;
            }
            self.footprint.add(row, ranked.copies);
            shown.push((row.to_vec(), ranked));
        }
        if self.bytes_max < self.footprint.bytes() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

impl RankedCopies {
    /// Returns a rank of the copy with this number, counted from zero.
    pub fn get(&self, rank: Rank, copy: u64) -> u64 {
        match rank {
            Rank::RowNumber => self.row_number + copy,
            Rank::Sparse => self.rank,
            Rank::Dense => self.dense_rank,
        }
    }
}

impl Position {
    /// Passes `count` copies of a row that begins with `peers`, and returns those that are shown.
    pub fn advance(&mut self, peers: &[u8], count: i64, bound: Bound) -> RankedCopies {
        if count == 0 || self.is_beyond {
            return RankedCopies::default();
        }

        // The copies take the positions `first..self.rows`.
        let first = self.rows;
        self.rows += count.unsigned_abs();

        // Peers share their ranks. The rank is 1 plus the number of rows before the first peer,
        // and the dense rank counts the groups of peers.
        if first == 0 || self.peers != peers {
            self.rank = first + 1;
            self.dense_rank += 1;
            peers.clone_into(&mut self.peers);
        }

        // A bound on rows can divide the copies, while one on a rank shows all or none. Copies
        // before the start of the bound give an empty range, and those after its end `None`.
        let shown = match bound {
            Bound::Rows { start, end } => {
                (first < end).then(|| first.max(start)..self.rows.min(end))
            }
            Bound::Rank(last) => (self.rank <= last).then_some(first..self.rows),
            Bound::DenseRank(last) => (self.dense_rank <= last).then_some(first..self.rows),
        };
        self.is_beyond = shown.is_none();
        let Range { start, end } = shown.unwrap_or_default();
        RankedCopies {
            copies: end.saturating_sub(start),
            row_number: start + 1,
            rank: self.rank,
            dense_rank: self.dense_rank,
        }
    }
}
