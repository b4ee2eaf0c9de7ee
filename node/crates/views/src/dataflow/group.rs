//! Aggregation with retractions.
//!
//! Each group has one entry, and [`super::calls`] decides what else its aggregates store. The entry
//! holds the row that was last reported for the group, so that exactly this row is retracted.
//!
//! ```text
//! row count i64 | report: kind u8, length u32, bytes | the inline state of each call
//! ```

use std::ops::Range;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::calls::{Call, GroupedRows};
use super::changes::{Changes, conform, take_all};
use super::codec::{KeyCodec, RowCodec, ascending};
use super::context::{Context, StepError, bisect};
use super::state::{Space, StorageError};
use crate::aggregate::States;
use crate::fingerprint::list;

/// Groups rows by their leading columns.
#[derive(Debug)]
pub struct Group {
    keys: KeyCodec,
    calls: Vec<Call>,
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

    pub(super) fn keeps_append_only(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the number of maps: one for the groups, and one for each call.
    pub(super) fn spaces(&self) -> u16 {
        1 + self.calls.len() as u16
    }

    pub(super) fn apply(
        &self,
        input: &Changes,
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let encoded = self.keys.encode(&input.rows)?;
        let grouped = GroupedRows::new(input, &encoded, self.keys.keys.is_empty());
        let (groups, others) = spaces.split_first_mut().expect("the first map holds the groups");
        let known = groups.get(&grouped.keys)?;
        let (mut counts, mut before, mut inline) = (Vec::new(), Vec::new(), Vec::new());
        for entry in &known {
            let decoded = entry.as_deref().map_or(Some((0, Report::Absent, &[][..])), decode);
            let malformed = || StorageError("the entry of a group is malformed".into());
            let (count, report, states) = decoded.ok_or_else(malformed)?;
            counts.push(count);
            before.push(report);
            inline.push(states);
        }
        for (slot, weight) in grouped.slots.iter().zip(&input.weights) {
            counts[*slot as usize] += weight;
        }
        let mut written = vec![Vec::new(); known.len()];
        let mut results = Vec::with_capacity(self.calls.len());
        for (call, space) in self.calls.iter().zip(others) {
            results.push(call.apply(&grouped, (&mut inline, &mut written), space, context)?);
        }
        let after = self.reports(&grouped, &results);
        let (mut rows, mut weights) = (Vec::new(), Vec::new());
        for (slot, after) in after.into_iter().enumerate() {
            let key = grouped.keys[slot];
            // An aggregate without keys has a row even if its input has none.
            let exists = counts[slot] != 0 || self.keys.keys.is_empty();
            let after = if exists { after } else { Report::Absent };
            let changed = [(&before[slot], -1), (&after, 1)];
            for (report, weight) in changed.into_iter().filter(|_| before[slot] != after) {
                match report {
                    Report::Absent => {}
                    Report::Row(rest) => {
                        rows.push([key, rest].concat());
                        weights.push(weight);
                    }
                    Report::Quarantined(reason) => context.quarantine(reason, weight),
                }
            }
            let entry = exists.then(|| encode(counts[slot], &after, &written[slot]));
            groups.set(key.to_vec(), known[slot].as_ref().map(Vec::len), entry);
        }
        Ok(Changes { rows: self.output.decode(rows.iter().map(Vec::as_slice))?, weights })
    }

    /// Computes the row of each group from the states of its calls.
    fn reports(&self, grouped: &GroupedRows<'_>, results: &[Box<dyn States>]) -> Vec<Report> {
        let attempt = |slots: Range<usize>| {
            let rows = self.finish(grouped, results, slots.clone())?;
            let encoded = self.output.all.encode(&rows)?;
            let rest = |(row, slot): (usize, usize)| &encoded.get(row)[grouped.keys[slot].len()..];
            Ok::<Vec<_>, StepError>(
                slots.enumerate().map(|it| Report::Row(rest(it).into())).collect(),
            )
        };
        let outcomes = bisect(0..grouped.keys.len(), attempt).into_iter();
        let failed = |error: StepError| vec![Report::Quarantined(error.to_string())];
        outcomes.flat_map(|(_, outcome)| outcome.unwrap_or_else(failed)).collect()
    }

    fn finish(
        &self,
        grouped: &GroupedRows<'_>,
        results: &[Box<dyn States>],
        slots: Range<usize>,
    ) -> Result<RecordBatch, StepError> {
        let keys = &grouped.input.rows.columns()[..self.keys.keys.len()];
        let mut columns: Vec<ArrayRef> = take_all(keys, &grouped.examples[slots.clone()])?;
        let slots: Vec<u32> = slots.map(|slot| slot as u32).collect();
        for states in results {
            columns.push(states.finish(&slots)?);
        }
        Ok(conform(&self.output.schema, columns, slots.len())?)
    }
}

fn encode(count: i64, report: &Report, states: &[u8]) -> Vec<u8> {
    let (kind, bytes) = match report {
        Report::Absent => (0, &[][..]),
        Report::Row(rest) => (1, &rest[..]),
        Report::Quarantined(reason) => (2, reason.as_bytes()),
    };
    [&count.to_le_bytes()[..], &[kind], &(bytes.len() as u32).to_le_bytes(), bytes, states].concat()
}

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
