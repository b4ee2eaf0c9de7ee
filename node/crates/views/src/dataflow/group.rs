//! Aggregation with retractions.
//!
//! The result has one row for each group, which depends only on the input rows with its key. Let
//! `A[k]` be those rows, and `row(A[k])` the group's row, or nothing if the group does not exist:
//!
//! ```text
//!  result = Σ row(A[k])                           over all keys k
//! Δresult = Σ (row(A[k] + ΔA[k]) − row(A[k]))     over the keys in ΔA; the other terms cancel
//! ```
//!
//! A step therefore retracts the old row of each group that it changes, and inserts the new one.
//! [`super::calls`] computes the aggregates of the new row, and decides what they store. The old
//! row is kept in the group's entry, so that exactly the row that was reported is retracted:
//!
//! ```text
//! row count i64 | report: kind u8, length u32, bytes | the inline state of each call
//! ```

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::arena::ByteStrings;
use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::error::ArrowError;

use super::calls::{Call, Edit, GroupedRows};
use super::changes::{Changes, conform, nullable, take_all};
use super::codec::{KeyCodec, RowCodec, ascending};
use super::collected::Results;
use super::context::{Context, StepError, bisect};
use super::state::{Space, StorageError};
use crate::fingerprint::list;

/// Groups rows by their leading columns.
#[derive(Debug)]
pub struct Group {
    keys: KeyCodec,
    pub(super) calls: Vec<Call>,
    /// The keys, followed by the results of the calls.
    output: RowCodec,
}

/// What the operator reports for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Report {
    #[default]
    Absent,
    /// The encoded row, without the key with which it begins.
    Row(Vec<u8>),
    /// The reason a result could not be computed.
    Quarantined(String),
}

impl Group {
    /// Creates the operator. The first `keys` columns of `input` and `output` are the keys.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        input: &SchemaRef,
        keys: usize,
        calls: Vec<Call>,
        output: &SchemaRef,
    ) -> Result<Group, ArrowError> {
        let keys = KeyCodec::new(input, ascending(0..keys))?;
        Ok(Group { keys, calls, output: RowCodec::new(output, &[])? })
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let calls = list(self.calls.iter().map(Call::description));
        format!("group by {} computes {calls}", self.keys.keys.len())
    }

    /// Returns true if insertions cause no retraction. Without aggregates, a group's row is its key
    /// and never changes.
    pub(super) fn keeps_append_only(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the number of maps: one for the groups, and one for each call.
    pub(super) fn spaces(&self) -> u16 {
        1 + self.calls.len() as u16
    }

    pub(super) fn key_count(&self) -> usize {
        self.keys.keys.len()
    }

    /// Returns true if some aggregate cannot follow a retraction.
    pub(super) fn forgets(&self) -> bool {
        self.calls.iter().any(Call::forgets)
    }

    /// Returns the columns of the input of which some aggregate may have values as they are.
    pub(super) fn kept_arguments(&self) -> impl Iterator<Item = usize> {
        self.calls.iter().flat_map(Call::kept_arguments)
    }

    /// Returns the changes that retract the groups with these keys and entries, and the number of
    /// those that are quarantined instead.
    pub(super) fn retractions(
        &self,
        entries: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<(Changes, i64), StepError> {
        let mut rows = Vec::new();
        let mut quarantined = 0;
        for (key, entry) in entries {
            let malformed = || StorageError("the entry of a group is malformed".into());
            match decode(entry).ok_or_else(malformed)?.1 {
                Report::Absent => {}
                Report::Row(rest) => rows.push([&key[..], &rest[..]].concat()),
                Report::Quarantined(_) => quarantined += 1,
            }
        }
        let weights = vec![-1; rows.len()];
        let rows = self.output.decode(rows.iter().map(Vec::as_slice))?;
        Ok((Changes { rows, weights }, quarantined))
    }

    /// Applies the changes of the input, and returns those of the result.
    pub(super) fn apply(
        &self,
        input: &Changes,
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        self.edit(input, None, spaces, context)
    }

    /// Like [`Group::apply`]. With an edit for each call, the groups keep their numbers of rows,
    /// unless the edits [merge](Edit::Merge) other groups into them.
    pub(super) fn edit(
        &self,
        input: &Changes,
        edits: Option<&[Edit]>,
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        self.update(input, edits, None, spaces, context)
    }

    /// Returns true if shards can aggregate their rows before they send them.
    pub(super) fn can_combine(&self) -> bool {
        !self.calls.is_empty() && self.calls.iter().all(Call::can_combine)
    }

    /// Returns the columns of [`Group::combine`]: the keys, and the inline states of all calls.
    pub(super) fn partial_schema(&self, input: &SchemaRef) -> SchemaRef {
        let states = Arc::new(Field::new("states", DataType::Binary, true));
        nullable(input.fields()[..self.key_count()].iter().chain([&states]))
    }

    /// Returns one row for each group that some changes touch, with the sum of their weights.
    pub(super) fn combine(
        &self,
        input: &Changes,
        schema: &SchemaRef,
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let encoded = self.keys.encode(&input.rows)?;
        let grouped = GroupedRows::new(input, &encoded, self.keys.keys.is_empty());
        let mut weights = vec![0; grouped.keys.len()];
        for (slot, weight) in grouped.slots.iter().zip(&input.weights) {
            weights[*slot as usize] += weight;
        }
        let mut states = vec![Vec::new(); grouped.keys.len()];
        for call in &self.calls {
            call.combine(&grouped, &mut states, space, context)?;
        }
        let mut columns = take_all(&input.rows.columns()[..self.key_count()], &grouped.first_rows)?;
        columns.push(Arc::new(BinaryArray::from_iter_values(states)));
        Ok(Changes::of(schema, columns, weights)?)
    }

    /// Like [`Group::apply`], for the rows of [`Group::combine`].
    pub(super) fn merge(
        &self,
        input: &Changes,
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let states = input.rows.column(self.key_count()).as_binary::<i32>();
        self.update(input, None, Some(states.iter().flatten().collect()), spaces, context)
    }

    fn update(
        &self,
        input: &Changes,
        edits: Option<&[Edit]>,
        mut partials: Option<Vec<&[u8]>>,
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        // Give each group that the changes touch a slot. The vectors below are indexed by slot.
        let encoded = self.keys.encode(&input.rows)?;
        let grouped = GroupedRows::new(input, &encoded, self.keys.keys.is_empty());

        // Read the entries of those groups. A new group has no rows, no report and empty states.
        let (groups, call_spaces) =
            spaces.split_first_mut().expect("the first map holds the groups");
        let entries = groups.get(&grouped.keys)?;
        let mut counts = Vec::new();
        let mut before = Vec::new();
        let mut stored_states = Vec::new();
        for entry in &entries {
            let decoded = entry.as_deref().map_or(Some((0, Report::Absent, &[][..])), decode);
            let malformed = || StorageError("the entry of a group is malformed".into());
            let (count, report, states) = decoded.ok_or_else(malformed)?;
            counts.push(count);
            before.push(report);
            stored_states.push(states);
        }

        // Count the rows of each group, to know when its last one is retracted.
        let adds_rows = edits.unwrap_or_default().iter().all(|it| matches!(it, Edit::Merge(_)));
        for (slot, weight) in grouped.slots.iter().zip(&input.weights).filter(|_| adds_rows) {
            let count = &mut counts[*slot as usize];
            *count = i64::checked_add(*count, *weight).ok_or(StepError::TooManyCopies)?;
        }

        // Update the aggregates. Each call that has an inline state consumes it from the front of
        // `stored_states`, and appends the updated one to `new_states`.
        let mut new_states = vec![Vec::new(); entries.len()];
        let mut results = Vec::with_capacity(self.calls.len());
        for (index, (call, space)) in self.calls.iter().zip(call_spaces).enumerate() {
            let edit = edits.map(|edits| &edits[index]);
            let states = match &mut partials {
                Some(partials) => {
                    call.merge(&grouped.slots, partials, &mut stored_states, &mut new_states)?
                }
                None => {
                    call.apply(&grouped, edit, &mut stored_states, &mut new_states, space, context)?
                }
            };
            results.push(states);
        }

        // Compute the new row of each group, and compare it with the old one.
        let after = self.reports(&grouped, &results);
        let mut rows = ByteStrings::default();
        let mut weights = Vec::new();
        let mut written = Vec::with_capacity(entries.len());
        for (slot, after) in after.into_iter().enumerate() {
            let key = grouped.keys[slot];
            // An aggregate without keys has a row even if its input has none.
            let exists = counts[slot] != 0 || self.keys.keys.is_empty();
            let after = if exists { after } else { Report::Absent };

            // Retract the old report and insert the new one, unless they would cancel.
            if before[slot] != after {
                for (report, weight) in [(&before[slot], -1), (&after, 1)] {
                    match report {
                        Report::Absent => {}
                        Report::Row(rest) => {
                            rows.push_joined(&[key, rest]);
                            weights.push(weight);
                        }
                        Report::Quarantined(reason) => context.quarantine(reason, weight),
                    }
                }
            }

            // The count and the states may have changed even if the report has not.
            written.push((key, slot, exists.then_some(after)));
        }
        written.sort_unstable_by_key(|(key, ..)| *key);
        let mut entry = Vec::new();
        for (key, slot, report) in written {
            let value = report.map(|it| encode(counts[slot], &it, &new_states[slot], &mut entry));
            groups.set(key, entries[slot].as_ref().map(Vec::len), value);
        }
        Ok(Changes { rows: self.output.decode(rows.iter())?, weights })
    }

    /// Computes the row of each group from the states of its calls.
    fn reports(&self, grouped: &GroupedRows<'_>, results: &[Results]) -> Vec<Report> {
        let attempt = |slots: Range<usize>| {
            let rows = self.finish(grouped, results, slots.clone())?;
            let encoded = self.output.all.encode(&rows)?;
            // The key of the entry already has the group's key, so the report leaves it out.
            let reports = slots.enumerate().map(|(row, slot)| {
                let key_bytes = grouped.keys[slot].len();
                Report::Row(encoded.get(row)[key_bytes..].to_vec())
            });
            Ok::<Vec<_>, StepError>(reports.collect())
        };

        // Try all groups at once. If that fails, quarantine only those that fail by themselves.
        let outcomes = bisect(0..grouped.keys.len(), attempt).into_iter();
        let failed = |error: StepError| vec![Report::Quarantined(error.to_string())];
        outcomes.flat_map(|(_, outcome)| outcome.unwrap_or_else(failed)).collect()
    }

    /// Returns the rows of some groups: the keys, followed by the result of each call.
    fn finish(
        &self,
        grouped: &GroupedRows<'_>,
        results: &[Results],
        slots: Range<usize>,
    ) -> Result<RecordBatch, StepError> {
        let keys = &grouped.input.rows.columns()[..self.keys.keys.len()];
        let mut columns: Vec<ArrayRef> = take_all(keys, &grouped.first_rows[slots.clone()])?;
        let slots: Vec<u32> = slots.map(|slot| slot as u32).collect();
        for states in results {
            columns.push(states.finish(&slots)?);
        }
        Ok(conform(&self.output.schema, columns, slots.len())?)
    }
}

/// Encodes a group's entry into a buffer, in place of its contents.
fn encode<'a>(count: i64, report: &Report, states: &[u8], entry: &'a mut Vec<u8>) -> &'a [u8] {
    let (kind, bytes) = match report {
        Report::Absent => (0, &[][..]),
        Report::Row(rest) => (1, &rest[..]),
        Report::Quarantined(reason) => (2, reason.as_bytes()),
    };
    let length = (bytes.len() as u32).to_le_bytes();
    entry.clear();
    for part in [&count.to_le_bytes()[..], &[kind], &length, bytes, states] {
        entry.extend_from_slice(part);
    }
    entry
}

/// Returns the inline states of a group's entry.
pub(super) fn inline_states(entry: &[u8]) -> Option<&[u8]> {
    decode(entry).map(|(_, _, states)| states)
}

/// Returns the number of rows in a group's entry.
pub(super) fn row_count(entry: &[u8]) -> Option<i64> {
    entry.first_chunk().map(|count| i64::from_le_bytes(*count))
}

/// Splits a group's entry into its row count, its report and the inline states.
fn decode(entry: &[u8]) -> Option<(i64, Report, &[u8])> {
    let (count, rest) = entry.split_first_chunk()?;
    let (kind, rest) = rest.split_first()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (bytes, states) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let report = match kind {
        0 => Report::Absent,
        1 => Report::Row(bytes.to_vec()),
        2 => Report::Quarantined(String::from_utf8(bytes.to_vec()).ok()?),
        _ => return None,
    };
    Some((i64::from_le_bytes(*count), report, states))
}
