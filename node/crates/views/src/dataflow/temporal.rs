//! Joins each event with the row that a table had at the event's append time.
//!
//! Let `T(t)` be the table after all changes up to the time `t`, that time included:
//!
//! ```text
//! result = Σ e ⋈ T(time of e)     over the events e
//! ```
//!
//! No later change of the table alters a term. The operator therefore stores no event and retracts
//! nothing. It keeps only the table's [`Versions`].
//!
//! The caller of a step must keep two rules, without which the result would depend on the steps:
//!
//! 1. An event comes no sooner than all changes of the table up to its time.
//! 2. No event comes whose time is before a former [`Progress::settled`](super::Progress::settled).

use std::sync::Arc;

use alluvium_core::time::Time;
use arrow::array::{AsArray, new_null_array};
use arrow::datatypes::{SchemaRef, TimestampMicrosecondType};
use arrow::error::ArrowError;

use super::changes::{Changes, take_all};
use super::codec::{KeyCodec, ascending};
use super::context::{Context, StepError};
use super::deferred::Deferred;
use super::fingerprint::keys_text;
use super::map;
use super::state::{ENTRY_OVERHEAD, Space};
use super::upsert::Upsert;
use super::versions::{Version, Versions, number_of};
use crate::fold::Evaluate;

/// The operator. Its inputs are the events, and those of the table.
#[derive(Debug)]
pub struct TemporalJoin {
    /// The columns of the events that equal the table's primary key.
    key: KeyCodec,
    /// The column with their append time.
    time: usize,
    /// Says how to read the events of the table.
    table: Upsert,
    /// The condition on an event and its row, in the columns of the output.
    condition: Arc<dyn Evaluate>,
    /// True for a left join.
    keeps_unmatched: bool,
}

impl TemporalJoin {
    /// Creates the operator. Its output has leading columns of `events`, and then those of `table`.
    /// The columns `key` must have the types of the primary key. In the events of the table, the
    /// partition must precede the offset, and the append time follow it.
    ///
    /// # Errors
    /// Fails if a key has a type that cannot be stored.
    pub fn new(
        events: &SchemaRef,
        key: Vec<usize>,
        time: usize,
        table: Upsert,
        condition: Arc<dyn Evaluate>,
        keeps_unmatched: bool,
    ) -> Result<TemporalJoin, ArrowError> {
        let key = KeyCodec::new(events, ascending(key))?;
        Ok(TemporalJoin { key, time, table, condition, keeps_unmatched })
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let kind = if self.keeps_unmatched { "left" } else { "inner" };
        let key = keys_text(&self.key.keys);
        format!("temporal {kind} join by {key} at {} with {}", self.time, self.table.description())
    }

    /// Returns the columns of the events that find a row of the table.
    pub(super) fn key_columns(&self) -> impl Iterator<Item = usize> {
        self.key.keys.iter().map(|(column, _)| *column)
    }

    /// Returns the column of the events that a column of the output equals. The output has `width`
    /// columns.
    pub(super) fn event_column(&self, column: usize, width: usize) -> Option<usize> {
        let shown = width - self.table.output.schema.fields().len();
        let Some(of_table) = column.checked_sub(shown) else { return Some(column) };
        self.key_columns().nth(self.table.place_in_key(of_table)?)
    }

    /// Applies the changes of the table, joins the events, and frees what `settled` allows.
    pub(super) fn apply(
        &self,
        schema: &SchemaRef,
        inputs: &[&Changes],
        settled: Option<Time>,
        spaces: &mut [Space<'_>],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let mut versions = Versions::new(spaces);
        if !inputs[1].is_empty() {
            versions.add(&self.table, &inputs[1].rows, context)?;
        }
        let output = self.join(schema, inputs[0], &versions, context)?;

        // Freeing that exceeds a slice is deferred with its time, which a restart would forget.
        let resumed = deferred.position()?.as_deref().map(number_of).transpose()?;
        if let Some(settled) = resumed.or(settled.map(|time| time.0)) {
            let remains = versions.free(settled, context.slice_bytes())?;
            deferred.set_position(remains.then(|| settled.to_le_bytes().to_vec()))?;
        }
        Ok(output)
    }

    fn join(
        &self,
        schema: &SchemaRef,
        events: &Changes,
        versions: &Versions<'_, '_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        if events.is_empty() {
            return Ok(Changes::none(schema));
        }

        // Find the row of each event. A null finds none, because no primary key has one.
        let keys = self.key.encode(&events.rows)?;
        let times = events.rows.column(self.time).as_primitive::<TimestampMicrosecondType>();
        let probes = Vec::from_iter((0..events.len()).map(|at| (keys.get(at), times.value(at))));
        let found = versions.find(&probes, context)?;
        let mut paired: Vec<u32> = Vec::new();
        let mut rows: Vec<&[u8]> = Vec::new();
        for event in 0..events.len() {
            if let Some(row) = found.get(event).and_then(Version::row) {
                context.spend(ENTRY_OVERHEAD + 2 * row.len())?;
                paired.push(event as u32);
                rows.push(row);
            }
        }

        // Keep the pairs that satisfy the condition.
        let rows = self.table.output.decode(rows)?;
        let width = schema.fields().len() - rows.num_columns();
        let shown = &events.rows.columns()[..width];
        let weights_of =
            |indexes: &[u32]| Vec::from_iter(indexes.iter().map(|at| events.weights[*at as usize]));
        let mut columns = take_all(shown, &paired)?;
        columns.extend_from_slice(rows.columns());
        let pairs = Changes::of(schema, columns, weights_of(&paired))?;
        let passed = map::passing(self.condition.as_ref(), &pairs, context);
        let matched = pairs.take(&passed)?;
        if !self.keeps_unmatched {
            return Ok(matched);
        }

        // Add the other events, with nulls.
        let mut is_matched = vec![false; events.len()];
        for pair in passed {
            is_matched[paired[pair as usize] as usize] = true;
        }
        let unmatched = (0..events.len() as u32).filter(|event| !is_matched[*event as usize]);
        let unmatched = Vec::from_iter(unmatched);
        let mut columns = take_all(shown, &unmatched)?;
        for field in &schema.fields()[width..] {
            columns.push(new_null_array(field.data_type(), unmatched.len()));
        }
        let unmatched = Changes::of(schema, columns, weights_of(&unmatched))?;
        Ok(Changes::concat(schema, vec![matched, unmatched])?)
    }
}
