//! Derives the state of a generation from that of its predecessor (ADR 0022).
//!
//! There are two passes. The first converts the stored groups one by one: it leaves out those that
//! are erased, erases values of their aggregates, or rearranges those. The second, the *replay*,
//! folds events that the predecessor has already folded, but only into what the first pass has left
//! empty. The result stands at the predecessor's offset.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::lineage::{Edit, KeyHash};
use alluvium_core::view::OnError;
use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::and;

use super::definition::{Definition, Evaluate, EvaluateError};
use super::erased_groups::ErasedGroups;
use super::erased_values::ErasedValues;
use super::error::{CorruptState, FoldError};
use super::layout::Layout;
use super::resident::{GroupHeader, merge_each};
use super::row::{Counts, MetadataRow};
use super::state::{Limits, ViewState};
use super::stored::group_hash;
use super::tombstones;
use crate::aggregate::States;

/// The function that turns encoded values into a [`KeyHash`].
pub type HashKey = fn(&[u8]) -> KeyHash;

/// The conversion of one partition's state.
#[derive(Debug)]
pub struct Conversion {
    layout: Layout,
    former_fingerprint: u64,
    /// The predecessor's aggregates, which tell where each of their states ends.
    former_states: Vec<Box<dyn States>>,
    /// The index of each aggregate in the predecessor, unless it is new.
    sources: Vec<Option<usize>>,
    /// The encoding of each aggregate without any event.
    empty_states: Vec<Vec<u8>>,
    erased: Option<Arc<ErasedGroups>>,
    erased_values: Option<Arc<ErasedValues>>,
    /// The number and the digest of the groups that have been converted.
    groups: u64,
    digest: u128,
}

impl Conversion {
    /// Prepares to convert the state of `former` into one of `definition`.
    ///
    /// # Errors
    /// Fails if a definition is invalid, or the edit does not fit them.
    pub fn new(
        former: Arc<Definition>,
        definition: Arc<Definition>,
        edit: &Edit,
        hash: HashKey,
    ) -> Result<Conversion, CorruptState> {
        let mut erased_groups = None;
        let mut erased_values = None;
        let sources: Vec<Option<usize>> = match edit {
            Edit::Delete { erased, .. } => {
                if !erased.arguments.is_empty() {
                    erased_values = Some(Arc::new(ErasedValues::new(&definition, erased, hash)?));
                }
                erased_groups = ErasedGroups::new(&definition, erased, hash)?.map(Arc::new);
                (0..definition.aggregates.len()).map(Some).collect()
            }
            Edit::Measures(sources) => sources.iter().map(|it| it.map(usize::from)).collect(),
        };

        // An aggregate can take over only the state of the same call.
        let fits = sources.iter().zip(&definition.aggregates).all(|(source, column)| {
            let Some(source) = source else { return true };
            former.aggregates.get(*source).is_some_and(|known| known.call == column.call)
        });
        if !fits || sources.len() != definition.aggregates.len() {
            return Err(CorruptState::OTHER_DEFINITION);
        }

        let layout = Layout::new(definition)?;
        let mut empty_states = Vec::new();
        for mut states in layout.states()? {
            let mut encoded = Vec::new();
            states.resize(1);
            states.encode(0, &mut encoded);
            empty_states.push(encoded);
        }
        Ok(Conversion {
            layout,
            former_fingerprint: former.fingerprint,
            former_states: Layout::new(former)?.states()?,
            sources,
            empty_states,
            erased: erased_groups,
            erased_values,
            groups: 0,
            digest: 0,
        })
    }

    /// Returns the new value of a stored group, unless it is erased.
    ///
    /// # Errors
    /// Fails if the group is damaged.
    pub fn group(&mut self, key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, FoldError> {
        if self.is_erased(key)? {
            return Ok(None);
        }

        // Split the value into its header and the state of each aggregate.
        let mut rest = value;
        GroupHeader::take(self.layout.session_gap().is_some(), &mut rest)?;
        let mut bounds = vec![value.len() - rest.len()];
        merge_each(&mut rest, self.former_states.iter(), |states, bytes| {
            states.skip(bytes)?;
            bounds.push(value.len() - bytes.len());
            Ok(())
        })?;

        let mut converted = value[..bounds[0]].to_vec();
        for (source, empty) in self.sources.iter().zip(&self.empty_states) {
            match *source {
                Some(index) => {
                    let state = &value[bounds[index]..bounds[index + 1]];
                    match &self.erased_values {
                        Some(erased) => {
                            let scratch = self.former_states[index].as_mut();
                            erased.convert(key, index, state, scratch, &mut converted)?;
                        }
                        None => converted.extend_from_slice(state),
                    }
                }
                None => converted.extend_from_slice(empty),
            }
        }
        self.groups += 1;
        self.digest = self.digest.wrapping_add(group_hash(key, &converted));
        Ok(Some(converted))
    }

    /// Returns the rows that take the place of a spilled distinct value.
    ///
    /// # Errors
    /// Fails if the row is damaged.
    pub fn distinct_value(&mut self, row: &[u8]) -> Result<Vec<Vec<u8>>, FoldError> {
        // No subscriber resumes in another generation, and a tombstone may have an erased key.
        let is_tombstone =
            self.layout.session_gap().is_some() && row.first() == Some(&tombstones::TAG);
        if is_tombstone || self.is_erased(row)? {
            return Ok(Vec::new());
        }
        let (key, rest) = row.split_at(self.layout.codec.prefix_len(row, self.layout.order.len())?);
        let Some((aggregate, value)) = rest.split_first_chunk::<2>() else {
            return Err(FoldError::Damaged { reason: "a distinct value is too short".into() });
        };
        let aggregate = usize::from(u16::from_be_bytes(*aggregate));
        if let Some(erased) = &self.erased_values
            && let Some(scratch) = self.former_states.get_mut(aggregate)
            && erased.has_spilled(key, aggregate, value, scratch.as_mut())?
        {
            return Ok(Vec::new());
        }
        let mut rows = Vec::new();
        for (source, index) in self.sources.iter().zip(0..=u16::MAX) {
            if *source == Some(aggregate) {
                rows.push([key, index.to_be_bytes().as_slice(), value].concat());
            }
        }
        Ok(rows)
    }

    fn is_erased(&self, key: &[u8]) -> Result<bool, FoldError> {
        self.erased.as_ref().map_or(Ok(false), |erased| erased.has_key(key))
    }

    /// Begins the replay at `from`, once all groups are converted and stored. `former_row` is the
    /// predecessor's metadata row.
    ///
    /// # Errors
    /// Fails if that row is not of the predecessor's definition.
    pub fn replay(
        self,
        former_row: &[u8],
        from: Offset,
        limits: Limits,
    ) -> Result<Replay, CorruptState> {
        let former = MetadataRow::decode(former_row, self.former_fingerprint)?;

        // Keep the events away from everything that was inherited.
        let mut definition = Definition::clone(&self.layout.definition);
        if let Some(erased) = &self.erased_values {
            erased.restrict(&mut definition, self.erased.as_ref());
        } else if let Some(erased) = self.erased.clone() {
            definition.filter = Some(erased);
        } else {
            for (column, source) in definition.aggregates.iter_mut().zip(&self.sources) {
                if source.is_some() {
                    column.filter = Some(Arc::new(Never));
                }
            }
        }
        // The view has passed these events, so it cannot park before one of them.
        definition.options.on_error = OnError::Quarantine;

        let row = MetadataRow {
            fingerprint: definition.fingerprint,
            next: from.min(former.next),
            counts: Counts::default(),
            groups: self.groups,
            digest: self.digest,
            ..former.clone()
        };
        let layout = Arc::new(Layout::new(Arc::new(definition))?);
        let mut state = ViewState::at(layout, row, limits)?;

        // A session can outlast the view's retention, so its early events would be too late for the
        // present watermark. That begins again, and the sessions that are left select the events.
        let repeats_events = self.sources.contains(&None) || self.erased_values.is_some();
        if repeats_events && self.layout.session_gap().is_some() {
            state.row.newest = None;
            state.sessions.are_fixed = true;
            state.sessions.erased = self.erased;
        }
        Ok(Replay { state, former })
    }
}

/// The second pass of a [`Conversion`].
#[derive(Debug)]
pub struct Replay {
    /// The state into which the caller folds the events up to [`Replay::end`]. The rows of its
    /// checkpoints must not be stored.
    pub state: ViewState,
    former: MetadataRow,
}

impl Replay {
    /// Returns the predecessor's offset.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.former.next
    }

    /// Returns the metadata row of the result, after the last checkpoint.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        // The predecessor has counted every event, but a new aggregate may have failed on some.
        let mut counts = self.former.counts;
        let failed = self.state.row.counts.quarantined.min(counts.folded);
        counts.folded -= failed;
        counts.quarantined += failed;
        MetadataRow { counts, newest: self.former.newest, ..self.state.row.clone() }.encode()
    }
}

/// Returns the `chosen` events that a filter of the view passes too.
pub(super) fn passing(
    chosen: Vec<bool>,
    filter: Option<&Arc<dyn Evaluate>>,
    rows: &RecordBatch,
) -> Result<ArrayRef, EvaluateError> {
    let chosen = BooleanArray::from(chosen);
    let Some(filter) = filter else { return Ok(Arc::new(chosen)) };
    let passes = filter.evaluate(rows)?;
    let passes = passes.as_boolean_opt().ok_or_else(|| failed("a filter is not Boolean"))?;
    Ok(Arc::new(and(&chosen, passes).map_err(failed)?))
}

/// The filter that passes no event.
#[derive(Debug)]
struct Never;

impl Evaluate for Never {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        Ok(Arc::new(BooleanArray::from(vec![false; rows.num_rows()])))
    }
}

pub(super) fn failed(error: impl std::fmt::Display) -> EvaluateError {
    EvaluateError::new(error.to_string())
}
