//! Changes more ranks than fit into a slice, over several steps.
//!
//! ```text
//! Δresult = − (rows that only the old version shows) + (rows that only the new version shows)
//! ```
//!
//! Each term takes a [`Pass`] of its own, which stops after a slice and goes on from a bookmark.
//! The first pass only retracts rows of the result, and the second only inserts. So no count is
//! negative, and every row leaves before any takes its place.
//!
//! Only the second pass stores the changes, and only for the rows that it has passed. So both see
//! the same two versions.
//!
//! The changes came in one step, so each step can read them all. They stay deferred until the end.
//!
//! Layout of the bookmark, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! version u8 = 1 | inserts flag | partitions u64 | has row flag | row bytes | rest | 2 × position
//! rest:     copies u64 | row number u64 | rank u64 | dense rank u64
//! position: rows u64 | rank u64 | dense rank u64 | peers bytes | is beyond flag
//! ```

use std::mem::take;

use alluvium_core::codec::{Malformed, Reader, Writer};

use super::codec::SortedChanges;
use super::context::{Context, StepError};
use super::deferred::{Deferred, malformed_position};
use super::pass::{Pass, PassEnd, Position, RankedCopies, ShownRows};
use super::state::{ENTRY_OVERHEAD, Space};
use super::window::{Change, Version, Window, by_partition, copy_bytes};

const BOOKMARK_VERSION: u8 = 1;

/// The place at which a pass goes on.
#[derive(Default)]
struct Bookmark {
    term: Term,
    /// The number of changed partitions that the pass has completed.
    partitions: u64,
    /// The last row that it has visited in the next one.
    row: Option<Vec<u8>>,
    /// The copies of that row that have not been emitted yet.
    rest: RankedCopies,
    positions: [Position; 2],
}

/// The term of the formula that a pass emits.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Term {
    #[default]
    Retractions,
    Insertions,
}

/// Puts off changes, none of which has been stored.
pub(super) fn defer(mut sorted: SortedChanges, deferred: &mut Deferred<'_>) {
    // Deferred changes are ordered by their sign first, but a pass needs both signs in the order of
    // the rows. So the sign moves into the lowest bit.
    for weight in &mut sorted.changes.weights {
        *weight = 2 * weight.abs() + i64::from(*weight < 0);
    }
    deferred.add(0, &sorted);
}

/// Returns the next slice of rows to retract or to insert.
pub(super) fn resume(
    window: &Window,
    space: &mut Space<'_>,
    deferred: &mut Deferred<'_>,
    context: &mut Context<'_>,
) -> Result<Version, StepError> {
    let mut bookmark = match deferred.position()? {
        Some(bytes) => Bookmark::decode(&bytes).map_err(malformed_position)?,
        None => Bookmark::default(),
    };
    let weight = match bookmark.term {
        Term::Retractions => -1,
        Term::Insertions => 1,
    };

    // Finish a row with many copies before the pass goes on.
    if bookmark.rest.copies != 0 {
        let mut rows = vec![(bookmark.row.clone().unwrap_or_default(), bookmark.rest)];
        bookmark.rest = split_last(&mut rows, context.slice_bytes());
        deferred.set_position(Some(bookmark.encode()))?;
        return Ok(Version { rows, weight });
    }

    // Read the changes, and give them their signs back.
    let batch = deferred.first(usize::MAX, usize::MAX)?;
    context.spend(batch.encoded().map(|row| ENTRY_OVERHEAD + row.len()).sum())?;
    let keys = window.keys_of(&window.rows.decode(batch.encoded())?)?;
    let mut changes = Vec::with_capacity(batch.rows.len());
    for (index, (row, copies)) in batch.rows.iter().enumerate() {
        let sign = if copies.count % 2 == 0 { 1 } else { -1 };
        changes.push(keys.change(index, row, sign * (copies.count / 2)));
    }

    // Pass a slice of rows, and keep those of the current term.
    let mut pass = Pass::new(window, context.slice_bytes());
    let is_complete = bookmark.advance(&mut pass, space, &changes)?;
    let [old, new] = pass.shown;
    let mut rows = match bookmark.term {
        Term::Retractions => old,
        Term::Insertions => {
            space.update(pass.updates.into_iter());
            space.add(pass.unvisited)?;
            new
        }
    };
    bookmark.rest = split_last(&mut rows, context.slice_bytes());

    // Record where the next step goes on.
    let next = match bookmark.term {
        Term::Retractions | Term::Insertions if !is_complete => Some(bookmark),
        Term::Retractions => Some(Bookmark { term: Term::Insertions, ..Bookmark::default() }),
        Term::Insertions => {
            deferred.remove(&batch, batch.rows.len());
            None
        }
    };
    deferred.set_position(next.as_ref().map(Bookmark::encode))?;
    Ok(Version { rows, weight })
}

/// Removes and returns the copies of the last row that exceed a slice. One copy always stays. Only
/// the row that has filled a pass can be that large.
fn split_last(rows: &mut ShownRows, slice_bytes: usize) -> RankedCopies {
    let Some((row, ranked)) = rows.last_mut() else { return RankedCopies::default() };
    let kept = ranked.copies.min((slice_bytes / copy_bytes(row)).max(1) as u64);
    let row_number = ranked.row_number + kept;
    let rest = RankedCopies { copies: ranked.copies - kept, row_number, ..*ranked };
    ranked.copies = kept;
    rest
}

impl Bookmark {
    /// Runs a pass from here until it is full. Returns true if it has completed all partitions.
    fn advance(
        &mut self,
        pass: &mut Pass<'_>,
        space: &Space<'_>,
        changes: &[Change<'_>],
    ) -> Result<bool, StepError> {
        let mut cursor = space.cursor(changes[changes.len() - 1].partition);
        pass.positions = take(&mut self.positions);
        for run in by_partition(changes).skip(self.partitions as usize) {
            // The least key after a row is that row followed by a zero.
            let first = match self.row.take() {
                Some(row) => [row.as_slice(), &[0]].concat(),
                None => run[0].partition.to_vec(),
            };
            if let PassEnd::Full(row) = pass.run(&mut cursor, &first, run)? {
                self.row = Some(row);
                self.positions = take(&mut pass.positions);
                return Ok(false);
            }
            self.partitions += 1;
        }
        Ok(true)
    }

    fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.u8(BOOKMARK_VERSION);
        writer.flag(self.term == Term::Insertions);
        writer.u64(self.partitions);
        writer.flag(self.row.is_some());
        writer.bytes(self.row.as_deref().unwrap_or_default());
        writer.u64(self.rest.copies);
        writer.u64(self.rest.row_number);
        writer.u64(self.rest.rank);
        writer.u64(self.rest.dense_rank);
        for position in &self.positions {
            writer.u64(position.rows);
            writer.u64(position.rank);
            writer.u64(position.dense_rank);
            writer.bytes(&position.peers);
            writer.flag(position.is_beyond);
        }
        writer.finish().to_vec()
    }

    fn decode(bytes: &[u8]) -> Result<Bookmark, Malformed> {
        let mut reader = Reader::new(bytes);
        reader.version(BOOKMARK_VERSION)?;
        let term = if reader.flag()? { Term::Insertions } else { Term::Retractions };
        let partitions = reader.u64()?;
        let has_row = reader.flag()?;
        let row = has_row.then_some(reader.bytes()?.to_vec());
        let rest = RankedCopies {
            copies: reader.u64()?,
            row_number: reader.u64()?,
            rank: reader.u64()?,
            dense_rank: reader.u64()?,
        };
        let positions = [decode_position(&mut reader)?, decode_position(&mut reader)?];
        reader.end()?;
        Ok(Bookmark { term, partitions, row, rest, positions })
    }
}

fn decode_position(reader: &mut Reader<'_>) -> Result<Position, Malformed> {
    Ok(Position {
        rows: reader.u64()?,
        rank: reader.u64()?,
        dense_rank: reader.u64()?,
        peers: reader.bytes()?.to_vec(),
        is_beyond: reader.flag()?,
    })
}
