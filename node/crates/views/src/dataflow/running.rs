//! Evaluates running totals from the last *subtotal* before a change.
//!
//! A running total aggregates the rows from the start of its partition, so a change alters its own
//! peers and all later rows. A subtotal is the state of the aggregates after some group of peers.
//! Evaluation goes on from it as if it had read all rows up to there, bit for bit. A row at the end
//! of its partition therefore reads about [`SPACING`] rows.
//!
//! Invariants:
//!
//! - A subtotal covers the present rows. A change removes those from its own peers on.
//! - A partition on which a function fails has none, because all its rows are quarantined.
//!   With [`RunningTotals::fails_onwards`], the rows and subtotals before the failure stay.
//! - A horizon [removes](super::trim) the rows that a subtotal covers once no change precedes it.
//! - Subtotals are optional. State without them gets them when a partition is next changed.
//!
//! ```text
//! key: partition | sort keys of the last row      value: version u8 = 1 | state, as a row
//! ```

use std::fmt::Debug;
use std::ops::ControlFlow;
use std::slice;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::FieldRef;
use arrow::error::ArrowError;

use super::changes::{Changes, conform, nullable};
use super::codec::RowCodec;
use super::computed::estimated_bytes;
use super::context::{Context, StepError};
use super::pass::Pass;
use super::spill::ValueStream;
use super::state::{CopiesUpdate, Space, StorageError, after};
use super::window::{Change, Version, Window, by_partition};
use crate::fold::{Evaluate, EvaluateError};

/// The fewest rows from one subtotal to the next.
pub(super) const SPACING: usize = 32;

const VERSION: u8 = 1;

/// An aggregate whose frame reaches from the start of the partition to the current row.
pub trait RunningTotal: Send + Sync + Debug {
    /// Returns the columns of its state.
    fn state_fields(&self) -> &[FieldRef];

    /// Returns its argument, if it has one.
    fn argument(&self) -> Option<&dyn Evaluate>;

    /// Returns its argument, if its value and its state are those of one row, as for `max`.
    fn chosen_argument(&self) -> Option<&dyn Evaluate>;

    /// Goes on from a state over the next rows, whose groups of peers have these lengths. Returns
    /// the value of each row, and the state after the last. A state has one row.
    ///
    /// # Errors
    /// Fails if an argument or a value cannot be computed.
    fn resume(
        &self,
        state: Option<&[ArrayRef]>,
        rows: &RecordBatch,
        peers: &[usize],
    ) -> Result<(ArrayRef, Vec<ArrayRef>), EvaluateError>;

    /// Like [`RunningTotal::resume`], for rows that are not in memory.
    ///
    /// # Errors
    /// Fails if the state is not one of this function.
    fn stream(&self, state: Option<&[ArrayRef]>) -> Result<Box<dyn ValueStream>, EvaluateError>;
}

/// The functions of a window that has only running totals.
#[derive(Debug)]
pub struct RunningTotals {
    pub(super) functions: Vec<Box<dyn RunningTotal>>,
    /// The columns of their states, one function after the other.
    states: RowCodec,
    /// True if a failure quarantines only the rows from its own peers on. A view with a horizon
    /// needs this, because the earlier rows may be final or freed.
    pub fails_onwards: bool,
}

/// The state of all functions after the rows whose keys begin with `key`.
pub(super) struct Subtotal {
    pub key: Vec<u8>,
    pub state: Vec<ArrayRef>,
}

/// The output for one version of a partition from some subtotal on, and the subtotals within it.
#[derive(Default)]
struct Evaluated {
    parts: Vec<Changes>,
    subtotals: Vec<Subtotal>,
}

/// The changes of the state and of the result. The former wait until all partitions are read.
#[derive(Default)]
struct Effects {
    parts: Vec<Changes>,
    rows: Vec<CopiesUpdate>,
    /// The keys of the outdated subtotals, with the lengths of their values.
    outdated: Vec<(Vec<u8>, usize)>,
    subtotals: Vec<Subtotal>,
}

impl RunningTotals {
    /// Combines functions.
    ///
    /// # Errors
    /// Fails if a state has a type that cannot be stored.
    pub fn new(functions: Vec<Box<dyn RunningTotal>>) -> Result<RunningTotals, ArrowError> {
        let schema = nullable(functions.iter().flat_map(|function| function.state_fields()));
        Ok(RunningTotals { states: RowCodec::new(&schema, &[])?, functions, fails_onwards: false })
    }

    /// Stores sorted changes, and returns both versions of the rows that they may alter. Returns
    /// `None`, and stores nothing, if they must spill.
    pub(super) fn apply(
        &self,
        window: &Window,
        changes: &[Change<'_>],
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Option<Changes>, StepError> {
        let mut effects = Effects::default();
        for run in by_partition(changes) {
            let peers = &run[0].row[..run[0].copies.note as usize];
            let start = self.subtotal_before(&spaces[1], run[0].partition, peers)?;
            if !self.change(window, run, start.as_ref(), spaces, &mut effects, context)? {
                return Ok(None);
            }
        }

        spaces[0].update(effects.rows.into_iter());
        for (key, bytes) in effects.outdated {
            spaces[1].set(&key, Some(bytes), None);
        }
        if context.writes_new_forms() {
            for subtotal in effects.subtotals {
                self.store(subtotal, &mut spaces[1])?;
            }
        }
        Ok(Some(Changes::concat(&window.output.schema, effects.parts)?))
    }

    /// Returns the last subtotal of a partition before the key `end`.
    pub(super) fn subtotal_before(
        &self,
        subtotals: &Space<'_>,
        partition: &[u8],
        end: &[u8],
    ) -> Result<Option<Subtotal>, StepError> {
        let mut found: Option<(Vec<u8>, Vec<u8>)> = None;
        subtotals.scan_back(partition, end, &mut |key, value| {
            found = Some((key.to_vec(), value.to_vec()));
            ControlFlow::Break(())
        })?;
        found.map(|(key, value)| self.subtotal(key, &value)).transpose()
    }

    /// Stores a subtotal whose key has no entry.
    pub(super) fn store(
        &self,
        subtotal: Subtotal,
        space: &mut Space<'_>,
    ) -> Result<(), ArrowError> {
        space.set(&subtotal.key, None, Some(&self.encode(subtotal.state)?));
        Ok(())
    }

    /// Returns the value of the entry of a subtotal.
    pub(super) fn encode(&self, state: Vec<ArrayRef>) -> Result<Vec<u8>, ArrowError> {
        let state = self.states.all.encode(&conform(&self.states.schema, state, 1)?)?;
        Ok([&[VERSION][..], state.get(0)].concat())
    }

    /// Decodes the entry of a subtotal.
    pub(super) fn subtotal(&self, key: Vec<u8>, value: &[u8]) -> Result<Subtotal, StepError> {
        let Some(state) = value.strip_prefix(&[VERSION]) else {
            return Err(StorageError("a subtotal has an unknown version".into()).into());
        };
        let state = self.states.decode([state])?.columns().to_vec();
        Ok(Subtotal { key, state })
    }

    /// Evaluates both versions of one partition after `start`, or from its first row on. Returns
    /// false if they must spill.
    fn change(
        &self,
        window: &Window,
        changes: &[Change<'_>],
        start: Option<&Subtotal>,
        spaces: &[Space<'_>],
        effects: &mut Effects,
        context: &mut Context<'_>,
    ) -> Result<bool, StepError> {
        // Read the rows. The key after the subtotal is in the partition, because a change follows.
        let partition = changes[0].partition;
        let first = start.and_then(|start| after(&start.key));
        let first = first.as_deref().unwrap_or(partition);
        let mut pass = Pass::new(window);
        let bytes_max = window.spill_bytes(changes, context);
        if !pass.run(&mut spaces[0].cursor(partition), first, changes, bytes_max)? {
            return Ok(false);
        }
        context.spend(pass.footprint.bytes())?;

        // Evaluate the versions. The subtotals of the new one replace all after the start.
        for (rows, weight) in std::mem::take(&mut pass.shown).into_iter().zip([-1, 1]) {
            let rows = window.decode(slice::from_ref(&Version { rows, weight }))?;
            let Some(version) = self.evaluate(window, &rows, weight, start, context) else {
                return Ok(false);
            };
            effects.parts.extend(version.parts);
            effects.subtotals.extend(version.subtotals.into_iter().filter(|_| 0 < weight));
        }
        spaces[1].scan_from(partition, first, &mut |key, value| {
            effects.outdated.push((key.to_vec(), value.len()));
            ControlFlow::Continue(())
        })?;
        effects.rows.extend(pass.updates().map(|CopiesUpdate { key, old_count, copies }| {
            CopiesUpdate { key: key.to_vec(), old_count, copies }
        }));
        Ok(true)
    }

    /// Evaluates the rows that follow `start`, unless they must spill.
    fn evaluate(
        &self,
        window: &Window,
        rows: &RecordBatch,
        weight: i64,
        start: Option<&Subtotal>,
        context: &Context<'_>,
    ) -> Option<Evaluated> {
        let keys = window.peers.encode(rows).ok()?;
        let mut evaluated = Evaluated::default();
        let mut state = start.map(|start| start.state.clone());
        let mut first = 0;
        let mut peers: Vec<usize> = Vec::new();
        for group in keys.runs(rows.num_rows()) {
            // Collect groups of peers up to the next subtotal, or to the end.
            peers.push(group.len());
            let count = group.end - first;
            if count < SPACING && group.end < rows.num_rows() {
                continue;
            }

            let chunk = rows.slice(first, count);
            let arguments = self.functions.iter().filter_map(|function| function.argument());
            if context.partition_bytes() < estimated_bytes(arguments, &chunk) {
                return None;
            }
            let (values, reached) = self.resume(state.as_deref(), &chunk, &peers).ok()?;
            evaluated.parts.push(window.extended(&chunk, values, vec![weight; count]).ok()?);
            if SPACING <= count {
                let key = keys.get(group.start).to_vec();
                evaluated.subtotals.push(Subtotal { key, state: reached.clone() });
            }
            state = Some(reached);
            first = group.end;
            peers.clear();
        }
        Some(evaluated)
    }

    /// Like [`RunningTotal::resume`], for all functions. Returns their values and their states.
    pub(super) fn resume(
        &self,
        state: Option<&[ArrayRef]>,
        rows: &RecordBatch,
        peers: &[usize],
    ) -> Result<(Vec<ArrayRef>, Vec<ArrayRef>), EvaluateError> {
        let mut values = Vec::with_capacity(self.functions.len());
        let mut reached: Vec<ArrayRef> = Vec::new();
        for function in &self.functions {
            let own = reached.len()..reached.len() + function.state_fields().len();
            let (column, own) = function.resume(state.map(|state| &state[own]), rows, peers)?;
            values.push(column);
            reached.extend(own);
        }
        Ok((values, reached))
    }
}
