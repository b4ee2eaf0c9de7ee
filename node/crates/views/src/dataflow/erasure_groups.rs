//! Erases a key from groups that only [mention](super::erasure_mentions) it.
//!
//! A group by the optional side of an outer join, or by `lag(customer)`, counts the events of
//! others. It must therefore stay, with nulls in its key. Its rows may be freed, so its state moves
//! instead, in one task for each map:
//!
//! 1. The entry of the group is merged into that of the group with nulls.
//! 2. The stored values of each call follow. Those that came with the erased key go.
//!
//! A group is only deleted if its key proves that it has just her unmatched rows of a full join.
//!
//! A horizon may have freed the group with nulls. Where one acts, the state is only deleted, and
//! the row of the group becomes final: later state puts the nulls into it.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::datatypes::SchemaRef;

use super::calls::{Call, Edit};
use super::changes::Changes;
use super::codec::{KeyCodec, ascending};
use super::context::{Context, StepError};
use super::erasure::Entry;
use super::erasure_columns::{Trace, Value};
use super::erasure_keys::Keys;
use super::erasure_mentions::{Blanked, Mention, Origin, Share};
use super::erasure_plan::{Action, Task};
use super::erasure_sites::Traced;
use super::erasure_trace::Tracer;
use super::erasure_values::{malformed, null_columns};
use super::graph::NodeId;
use super::group::{Group, row_count};
use super::state::Space;

/// One pass over a map of the operator.
#[derive(Clone, Debug)]
pub(super) struct Regrouping {
    pub node: NodeId,
    /// The call whose values it reads. Without one, it reads the entries of the groups.
    call: Option<usize>,
    /// Their columns are those of the operator's input, and only its keys are searched.
    pub mentions: Vec<Mention>,
    /// True if the state is deleted instead of moved.
    makes_final: bool,
}

impl Tracer<'_> {
    /// Plans a grouping whose keys have these [origins](Trace::whole_origins).
    pub(super) fn regroup(
        &mut self,
        id: NodeId,
        group: &Group,
        input: &Trace,
        origins: &BTreeMap<Origin, bool>,
    ) -> Traced {
        // Search the keys. An aggregate shows its kept arguments, so those follow their origin.
        let keys = input.of(0..group.key_count());
        let beside = |value: Value| value.origin().filter(|origin| origins.contains_key(origin));
        let mut searched = keys.clone();
        searched.columns.resize(input.columns.len(), Value::Other);
        for column in group.kept_arguments() {
            if let Some(origin) = beside(input.columns[column]) {
                searched.columns[column] = Value::Shared(origin, Share::Beside);
            }
        }
        let Some(found) = self.site(id, 0, &searched, true)? else { return Ok(None) };
        self.divide_blanking(id, group);

        // The groups that stay can have the key only in values that those keys do not cover.
        let covers_own = keys.finder().is_some_and(|finder| finder.is_total);
        let is_covered = |value: Value| match value.origin() {
            Some(origin) => origins.get(&origin) == Some(&true),
            None => covers_own,
        };
        let mut rest = input.clone();
        for value in rest.columns[group.key_count()..].iter_mut().filter(|it| is_covered(**it)) {
            *value = Value::Other;
        }
        let rest = rest.owned_apart_from(&group.merged_sketches(input));
        if group.kept_arguments().any(|column| rest.columns[column].reveals()) {
            self.values(id, group, &rest)?;
        }

        // Follow the key into the results.
        let mut output = found.of(0..group.key_count());
        let scope = rest.of(0..group.key_count());
        for (index, call) in group.calls.iter().enumerate() {
            let arguments = &input.columns[call.kept_arguments()];
            let shown = arguments.iter().find(|it| it.reveals() && call.result_of(input).reveals());
            let shared =
                arguments.iter().find_map(|it| beside(*it)).filter(|_| call.shows_values());
            output.columns.push(match (shown, shared) {
                (Some(value), _) if is_covered(*value) => value.obscured(),
                (Some(_), _) => {
                    call.mention_of((id, index), &rest, &scope, &mut self.plan.listings)
                }
                (None, Some(origin)) => Value::Shared(origin, Share::Beside),
                (None, None) => Value::Other,
            });
        }
        Ok(Some(output))
    }

    /// Replaces the task that would blank the rows of a site by one for each map of a grouping.
    fn divide_blanking(&mut self, node: NodeId, group: &Group) {
        let Some(Task::Site { action: Action::Blank(mentions), .. }) = self.plan.tasks.pop() else {
            unreachable!("a site blanks its mentions last")
        };
        let makes_final = self.is_bounded[node];
        let calls = (0..group.calls.len()).filter(|call| group.calls[*call].stores_values());
        self.plan.tasks.extend([None].into_iter().chain(calls.map(Some)).map(|call| {
            Task::Regroup(Regrouping { node, call, mentions: mentions.clone(), makes_final })
        }));
    }
}

impl Regrouping {
    /// Returns the map that the task reads.
    pub fn part(&self) -> u16 {
        self.call.map_or(0, |call| 1 + call as u16)
    }

    /// Moves or deletes those of some entries that mention an erased key. Returns any changes of
    /// the operator's output, and the number of quarantined groups that are gone.
    pub fn run(
        &self,
        (group, input): (&Group, &SchemaRef),
        keys: &Keys,
        entries: &[Entry],
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<(Option<Changes>, i64), StepError> {
        // Delete the entries.
        let rows = match self.call {
            Some(call) => group.stored_values(call, input, entries)?,
            None => counted_keys(group, input, entries)?,
        };
        let blanked = self.blank(keys, group.key_count(), &rows)?;
        let take =
            |rows: &[u32]| Vec::from_iter(rows.iter().map(|it| entries[*it as usize].clone()));
        let found = take(&blanked.changed);
        for (key, value) in &found {
            spaces[usize::from(self.part())].set(key, Some(value.len()), None);
        }
        let groups = if self.call.is_none() { &found[..] } else { &[] };
        let (retractions, quarantined) = group.retractions(groups)?;
        if self.makes_final || found.is_empty() {
            return Ok((None, quarantined));
        }
        if blanked.kept.is_empty() {
            return Ok((Some(retractions), quarantined));
        }

        // Add them to the groups with nulls.
        let mut columns = rows.rows.columns().to_vec();
        columns[..group.key_count()].clone_from_slice(&blanked.columns[..group.key_count()]);
        let moved = Changes::of(input, columns, rows.weights)?.take(&blanked.kept)?;
        let edits = match self.call {
            Some(call) => {
                let mut edits = vec![Edit::Keep; group.calls.len()];
                edits[call] = Edit::Add(blanked.keeps(&group.calls[call]));
                edits
            }
            None => blanked.merges(group, &take(&blanked.kept))?,
        };
        let added = group.edit(&moved, Some(&edits), spaces, context)?;
        let schema = added.rows.schema();
        Ok((Some(Changes::concat(&schema, vec![retractions, added])?), quarantined))
    }

    /// Returns the new keys. Each other column is null where its value came with an erased key.
    fn blank(&self, keys: &Keys, key_count: usize, rows: &Changes) -> Result<Blanked, StepError> {
        // An entry lacks most arguments, so a column without nulls stands in for each.
        let mut original = rows.rows.columns().to_vec();
        let marker: ArrayRef = Arc::new(BooleanArray::from(vec![true; rows.len()]));
        original[key_count..].fill(marker);
        Ok(keys.remove_mentions(&self.mentions, &original)?)
    }
}

impl Blanked {
    /// Returns for each row that stays whether a call keeps what it has of it.
    fn keeps(&self, call: &Call) -> Vec<bool> {
        let arguments = &self.columns[call.kept_arguments()];
        let is_kept = |row: &u32| arguments.iter().all(|column| column.is_valid(*row as usize));
        self.kept.iter().map(is_kept).collect()
    }

    /// Returns the edits that add the entries of the moved groups to other groups.
    fn merges(&self, group: &Group, entries: &[Entry]) -> Result<Vec<Edit>, StepError> {
        let mut unread = group.inline_from(0, entries)?;
        let mut edits = Vec::new();
        for call in &group.calls {
            let starts = unread.clone();
            call.take_inline(&mut unread)?;
            let states = starts.into_iter().zip(&unread).zip(self.keeps(call));
            let states = states.map(|((start, rest), is_kept)| {
                let length = if is_kept { start.len() - rest.len() } else { 0 };
                start[..length].to_vec()
            });
            edits.push(Edit::Merge(states.collect()));
        }
        Ok(edits)
    }
}

/// Returns a row of `input` for each entry of a group, with its key and its number of rows.
fn counted_keys(group: &Group, input: &SchemaRef, entries: &[Entry]) -> Result<Changes, StepError> {
    let codec = KeyCodec::new(input, ascending(0..group.key_count()))?;
    let mut columns = codec.decode(entries.iter().map(|(key, _)| key.as_slice()))?;
    columns.extend(null_columns(input, entries.len()).drain(group.key_count()..));
    let counts = entries.iter().map(|(_, entry)| row_count(entry));
    Ok(Changes::of(input, columns, counts.collect::<Option<_>>().ok_or_else(malformed)?)?)
}
