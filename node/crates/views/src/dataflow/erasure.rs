//! Removes the rows with some keys from the state of a dataflow, in slices.
//!
//! Any [purges](super::purge) come first. Then the [sites](super::erasure_trace) take turns. Each
//! slice reads some entries of one site, and a step without events retracts those that have an
//! erased key. A site finds such rows by itself, so it ignores those among its input.
//!
//! The removal is idempotent. Its cursor is therefore not stored, and a restart begins it again.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::lineage::KeyHash;
use alluvium_core::meta::erasures::{Erasure, KeyColumns};
use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};

use super::band::SPAN_BYTES;
use super::changes::{Changes, canonical};
use super::codec::RowCodec;
use super::context::{Limits, StepError};
use super::erasure_trace::{Obstacle, Places, Site};
use super::graph::{Graph, NodeId, Operator};
use super::group::Group;
use super::join::Join;
use super::lifetime::free;
use super::output::{OUTPUT_NODE, QUARANTINE_PART, ROWS_PART};
use super::progress::Progress;
use super::purge::Purge;
use super::state::{Copies, ENTRY_OVERHEAD, Space, StorageError, Stored, Writes};
use super::step::{Purpose, step_with};

/// The part of a step's memory that the entries of a slice may take.
const SLICE_SHARE: usize = 16;

/// Replaces the reasons for which rows are quarantined, because those can quote values.
const ERASED_REASON: &str = "the reason was erased by a DELETE";

/// Computes the hash of an encoded key.
pub type HashKey = fn(&[u8]) -> KeyHash;

/// A key and its value.
pub(super) type Entry = (Vec<u8>, Vec<u8>);

/// One erasure, traced through one graph.
#[derive(Debug)]
pub struct Eraser {
    sources: KeyColumns,
    keys: BTreeSet<KeyHash>,
    hash: HashKey,
    purges: Vec<Purge>,
    sites: Vec<Site>,
}

/// The place at which a removal goes on.
#[derive(Clone, Debug, Default)]
pub struct ErasureCursor {
    /// The number of purges and sites that are finished.
    finished: usize,
    /// The key of the next entry.
    first: Vec<u8>,
}

impl ErasureCursor {
    /// Moves to an entry of the same purge or site, or else to the next one.
    fn move_to(&mut self, next: Option<Vec<u8>>) {
        self.finished += usize::from(next.is_none());
        self.first = next.unwrap_or_default();
    }
}

/// What an erasure changes in one step.
pub(super) struct Removal<'a> {
    eraser: &'a Eraser,
    found: Found<'a>,
}

/// The retractions of a slice.
enum Found<'a> {
    Nothing,
    /// Stored rows, which the site gets as its input.
    Rows(&'a Site, Changes),
    /// The rows of groups that have been removed, which are the output of their operator.
    Groups(NodeId, Changes),
}

/// Returns the hash of each row of some columns.
///
/// # Errors
/// Fails if a column has a type that cannot be stored.
pub fn key_hashes(columns: &[ArrayRef], hash: HashKey) -> Result<Vec<KeyHash>, ArrowError> {
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
    let columns = Vec::from_iter(columns.iter().map(canonical));
    let rows = RowConverter::new(fields.collect())?.convert_columns(&columns)?;
    Ok(rows.iter().map(|row| hash(row.data())).collect())
}

impl Eraser {
    /// Traces an erasure whose keys were hashed with `hash`.
    ///
    /// # Errors
    /// Fails if [`Graph::check_erasing`] does.
    pub fn new(graph: &Graph, erasure: &Erasure, hash: HashKey) -> Result<Eraser, Obstacle> {
        let Places { purges, sites } = graph.places(&erasure.sources)?;
        let sources = erasure.sources.clone();
        Ok(Eraser { sources, keys: erasure.keys.clone(), hash, purges, sites })
    }

    /// Returns true if the removal has passed all purges and sites.
    #[must_use]
    pub fn is_finished(&self, cursor: &ErasureCursor) -> bool {
        cursor.finished == self.purges.len() + self.sites.len()
    }

    /// Does a slice of the deferred work, or else removes the erased rows among the next
    /// `entries_max` entries. Returns the writes, which must be stored together with `progress`.
    ///
    /// # Errors
    /// See [`StepError`]. `progress` and `cursor` must then be discarded.
    pub fn remove(
        &self,
        graph: &Graph,
        cursor: &mut ErasureCursor,
        entries_max: usize,
        stored: &dyn Stored,
        progress: &mut Progress,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        let bytes_max = (limits.bytes_max / SLICE_SHARE).max(1);
        let is_due = progress.deferred.is_empty();
        if is_due && cursor.finished < self.purges.len() {
            return self.purge(graph, cursor, entries_max, stored, progress, bytes_max);
        }

        let mut removed = Writes::default();
        let mut found = Found::Nothing;
        if is_due && let Some(site) = self.sites.get(cursor.finished - self.purges.len()) {
            // Read the next entries, and keep those with an erased key.
            let space = space_of(graph, site, stored);
            let (entries, mut next) = read(&space, &cursor.first, entries_max, bytes_max)?;
            let rows = decode(graph, site.node, site.input, &entries)?;
            let is_erased = self.are_erased(&rows, &site.keys)?;
            let erased = entries.into_iter().zip(&is_erased).filter(|(_, is_erased)| **is_erased);
            let mut erased = Vec::from_iter(erased.map(|(entry, _)| entry));

            // Retract them.
            let operator = graph.nodes.get(site.node).map(|node| &node.operator);
            found = if let Some(Operator::Group(group)) = operator {
                let (spaces, count) = remove_groups(group, site.node, &erased, stored, bytes_max)?;
                for space in spaces {
                    space.finish(&mut removed, &mut progress.usage[site.node]);
                }
                next = erased.drain(count..).next().map(|(key, _)| key).or(next);
                let (changes, quarantined) = group.retractions(&erased)?;
                progress.quarantined -= quarantined;
                Found::Groups(site.node, changes)
            } else {
                let rows = filter_record_batch(&rows, &BooleanArray::from(is_erased))?;
                let weights = erased.iter().map(|(_, value)| -Copies::decode(value).count);
                Found::Rows(site, Changes { rows, weights: weights.collect() })
            };
            cursor.move_to(next);
        }

        let sources = graph.nodes.iter().filter(|it| matches!(it.operator, Operator::Source(_)));
        let events = sources.map(|source| RecordBatch::new_empty(Arc::clone(&source.schema)));
        let events = Vec::from_iter(events);
        let removal = Removal { eraser: self, found };
        let mut writes =
            step_with(graph, &events, Purpose::Remove(&removal), stored, progress, limits)?.writes;
        writes.deletes.append(&mut removed.deletes);
        Ok(writes)
    }

    /// Does a slice of the purge at which the cursor stands.
    fn purge(
        &self,
        graph: &Graph,
        cursor: &mut ErasureCursor,
        entries_max: usize,
        stored: &dyn Stored,
        progress: &mut Progress,
        bytes_max: usize,
    ) -> Result<Writes, StepError> {
        let purge = &self.purges[cursor.finished];
        let space = purge.space(graph, stored);
        let (mut entries, next) = read(&space, &cursor.first, entries_max, bytes_max)?;
        if !entries.is_empty() {
            let mut hashes = key_hashes(&purge.keys_of(graph, &entries)?, self.hash)?.into_iter();
            entries.retain(|_| hashes.next().is_some_and(|hash| self.keys.contains(&hash)));
        }

        let (writes, count) = purge.remove(graph, &entries, stored, progress, bytes_max)?;
        cursor.move_to(entries.get(count).map(|(key, _)| key.clone()).or(next));
        Ok(writes)
    }

    /// Runs a step over events that the state has had before the removal, one batch for each
    /// source. It applies those whose rows are missing, and moves no watermark.
    ///
    /// # Errors
    /// See [`StepError`]. `progress` must then be discarded.
    pub fn restore(
        &self,
        graph: &Graph,
        events: &[RecordBatch],
        stored: &dyn Stored,
        progress: &mut Progress,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        let events = self.erased_events(events)?;
        Ok(step_with(graph, &events, Purpose::Restore, stored, progress, limits)?.writes)
    }

    /// Keeps the events whose rows the removal has taken, and those that an operator rereads.
    fn erased_events(&self, events: &[RecordBatch]) -> Result<Vec<RecordBatch>, ArrowError> {
        let mut erased = Vec::with_capacity(events.len());
        for (batch, source) in events.iter().zip(0..=u16::MAX) {
            if self.sites.iter().any(|site| site.rereads == Some(usize::from(source))) {
                erased.push(batch.clone());
                continue;
            }
            let Some(keys) = self.sources.get(&source) else {
                erased.push(batch.slice(0, 0));
                continue;
            };
            let keys = Vec::from_iter(keys.iter().copied().map(usize::from));
            let is_erased = BooleanArray::from(self.are_erased(batch, &keys)?);
            erased.push(filter_record_batch(batch, &is_erased)?);
        }
        Ok(erased)
    }

    fn are_erased(&self, rows: &RecordBatch, keys: &[usize]) -> Result<Vec<bool>, ArrowError> {
        let hashes = key_hashes(rows.project(keys)?.columns(), self.hash)?;
        Ok(hashes.iter().map(|hash| self.keys.contains(hash)).collect())
    }
}

/// Records that the state has had an erasure, and removes the reasons of its quarantine. Returns
/// the writes, which must be stored together with `progress`.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn finish_erasure(
    id: u64,
    stored: &dyn Stored,
    progress: &mut Progress,
) -> Result<Writes, StorageError> {
    let mut reasons = Space::new(stored, OUTPUT_NODE, QUARANTINE_PART);
    let mut bytes_left = usize::MAX;
    free(&mut reasons, &[], &mut bytes_left)?;
    reasons.insert(ERASED_REASON.into(), Copies::of(progress.quarantined));

    let mut writes = Writes::default();
    let usage = progress.usage.last_mut().expect("a state without steps needs no erasure");
    reasons.finish(&mut writes, usage);
    progress.erased = id;
    Ok(writes)
}

impl Removal<'_> {
    /// Returns the changes that a node, or after the last the result, gets in place of `inputs`.
    pub fn inputs(&self, node: NodeId, inputs: &[&Changes]) -> Result<Vec<Changes>, ArrowError> {
        let mut inputs = Vec::from_iter(inputs.iter().copied().cloned());
        for site in self.eraser.sites.iter().filter(|site| site.node == node) {
            let input = &mut inputs[site.input];
            let is_erased = self.eraser.are_erased(&input.rows, &site.keys)?;
            let others = (0..input.len() as u32).filter(|row| !is_erased[*row as usize]);
            *input = input.take(&Vec::from_iter(others))?;
        }
        // Only the found rows change anything in their step, so their site has no other input.
        if let Found::Rows(site, rows) = &self.found
            && site.node == node
        {
            inputs[site.input] = rows.clone();
        }
        Ok(inputs)
    }

    /// Returns the output of a node whose groups the slice has removed. It has no input then.
    pub fn output(&self, node: NodeId) -> Option<Changes> {
        match &self.found {
            Found::Groups(own, rows) if *own == node => Some(rows.clone()),
            Found::Nothing | Found::Rows(..) | Found::Groups(..) => None,
        }
    }
}

/// Returns the map with the rows or groups of a site.
fn space_of<'a>(graph: &Graph, site: &Site, stored: &'a dyn Stored) -> Space<'a> {
    if site.node == graph.nodes.len() {
        return Space::new(stored, OUTPUT_NODE, ROWS_PART);
    }
    Space::new(stored, site.node as u16, site.input as u16)
}

/// Returns the entries from `first` on, at least one, and the key of the entry after them.
fn read(
    space: &Space<'_>,
    first: &[u8],
    entries_max: usize,
    bytes_max: usize,
) -> Result<(Vec<Entry>, Option<Vec<u8>>), StorageError> {
    let mut entries = Vec::new();
    let mut next = None;
    let mut bytes = 0;
    space.scan_from(&[], first, &mut |key, value| {
        if entries.len() == entries_max || bytes_max < bytes {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        bytes += ENTRY_OVERHEAD + key.len() + value.len();
        entries.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    Ok((entries, next))
}

/// Returns the rows of some entries that a node, or after the last the result, has of one input. Of
/// a group, that is its key.
pub(super) fn decode(
    graph: &Graph,
    node: NodeId,
    input: usize,
    entries: &[Entry],
) -> Result<RecordBatch, ArrowError> {
    let keys = entries.iter().map(|(key, _)| key.as_slice());
    let Some(node) = graph.nodes.get(node) else { return graph.output.codec.decode(keys) };
    match &node.operator {
        Operator::Join(join) if join.bands.is_some() => decode_banded(join, input, entries),
        Operator::Join(join) => join.inputs[input].rows.decode(keys),
        Operator::Window(window) => window.rows.decode(keys),
        Operator::Timer(timer) => timer.rows.decode(keys),
        Operator::Group(group) => {
            let fields = &graph.nodes[node.inputs[0]].schema.fields()[..group.key_count()];
            RowCodec::new(&Arc::new(Schema::new(fields.to_vec())), &[])?.decode(keys)
        }
        _ => unreachable!("no other operator is a site"),
    }
}

/// Decodes the entries of a band join, which have a span between the join key and the rest.
fn decode_banded(join: &Join, side: usize, entries: &[Entry]) -> Result<RecordBatch, ArrowError> {
    let input = &join.inputs[side];
    let malformed = || ArrowError::ParseError("the entry of a join is malformed".into());
    let mut rows = Vec::with_capacity(entries.len());
    for (entry, _) in entries {
        let key_bytes = input.key_bytes(entry).ok_or_else(malformed)?;
        let rest = entry.get(key_bytes + SPAN_BYTES..).ok_or_else(malformed)?;
        rows.push([&entry[..key_bytes], rest].concat());
    }
    input.rows.decode(rows.iter().map(Vec::as_slice))
}

/// Removes groups with the values of their aggregates, until those exceed `bytes_left`. Returns the
/// maps of the operator, and the number of groups that are gone.
pub(super) fn remove_groups<'a>(
    group: &Group,
    node: NodeId,
    entries: &[Entry],
    stored: &'a dyn Stored,
    mut bytes_left: usize,
) -> Result<(Vec<Space<'a>>, usize), StorageError> {
    let spaces = (0..group.spaces()).map(|part| Space::new(stored, node as u16, part));
    let mut spaces = Vec::from_iter(spaces);
    for (count, (key, value)) in entries.iter().enumerate() {
        // The entry of a group goes last, so that the next slice finds what is left of it.
        let mut is_complete = true;
        for values in &mut spaces[1..] {
            is_complete &= free(values, key, &mut bytes_left)?;
        }
        if !is_complete {
            return Ok((spaces, count));
        }
        spaces[0].set(key.clone(), Some(value.len()), None);
    }
    Ok((spaces, entries.len()))
}
