//! Moves entries of the state to the shards that own them.
//!
//! This is how a view gets other shards, and how they get state that was computed for the whole
//! view. Indexes are not sent: a shard derives them from its rows.

use std::collections::BTreeMap;

use super::changes::Changes;
use super::codec::{KeyCodec, RowCodec, ascending};
use super::context::{Context, Limits, StepError};
use super::encoded_length::Encoding;
use super::exchange::{in_blocks, unexpected};
use super::graph::{Graph, Operator};
use super::lifetime::free;
use super::mailbox::{Block, RoundPosition};
use super::output::{KeyRange, OUTPUT_NODE, QUARANTINE_PART, ROWS_PART};
use super::progress::{Progress, Usage};
use super::schedule::{SchedulePart, TIME_BYTES};
use super::stages::{Stages, StateKey, columns_of, hashed_keys};
use super::state::{Copies, Space, Stored, Writes, prefix_of};
use super::step::store_result;

/// The length of the node and the part with which a key begins.
const SPACE_BYTES: usize = 4;

/// A key, and its value unless the entry is removed.
pub type EntryChange<'a> = (&'a [u8], Option<&'a [u8]>);

impl Graph {
    /// Returns the ranges of the entries that are divided among shards.
    #[must_use]
    pub fn divided_ranges(&self) -> [KeyRange; 2] {
        let end = prefix_of(self.nodes.len() as u16, 0);
        [KeyRange { start: prefix_of(0, 0), end, skipped: 0 }, self.output.all()]
    }
}

impl Stages {
    /// Returns the writes that send sorted entries of [`Graph::divided_ranges`] to their shards.
    ///
    /// # Errors
    /// Fails if an entry is not of the graph.
    pub fn send_entries(
        &self,
        graph: &Graph,
        entries: &[EntryChange<'_>],
        position: &mut RoundPosition,
    ) -> Result<Writes, StepError> {
        let mut writes = Writes::default();
        for space in entries.chunk_by(|one, other| one.0[..SPACE_BYTES] == other.0[..SPACE_BYTES]) {
            let mut by_shard: BTreeMap<u32, Vec<EntryChange<'_>>> = BTreeMap::new();
            match self.owners(graph, space)? {
                Some(owners) => {
                    for (owner, entry) in owners.into_iter().zip(space) {
                        by_shard.entry(owner).or_default().push(*entry);
                    }
                }
                None => by_shard.extend((0..self.shards).map(|shard| (shard, space.to_vec()))),
            }
            for (owner, entries) in by_shard {
                for block in
                    in_blocks(&entries, |(key, value)| key.len() + value.map_or(0, <[u8]>::len))
                {
                    position.send(0, owner, &Block::Entries(block), &mut writes);
                }
            }
        }
        Ok(writes)
    }

    /// Returns the shard of each entry of one space, or `None` if every shard has them.
    fn owners(
        &self,
        graph: &Graph,
        entries: &[EntryChange<'_>],
    ) -> Result<Option<Vec<u32>>, StepError> {
        let (node, part) = space_of(entries[0].0)?;
        let is_among = |parts: [SchedulePart; 2]| parts.map(|part| part as u16).contains(&part);
        let is_outlet = is_among([SchedulePart::Held, SchedulePart::Retained]);
        let has_time = is_outlet || is_among([SchedulePart::Keys, SchedulePart::RightKeys]);
        let skipped = SPACE_BYTES + if has_time { TIME_BYTES } else { 0 };
        let items = entries.iter().map(|(key, _)| &key[skipped..]);

        let by_rows = |codec: &RowCodec, columns: Vec<usize>| {
            let key = KeyCodec::new(&codec.schema, ascending(columns))?;
            let keys = hashed_keys(&key, &codec.decode(items.clone())?)?;
            Ok(Some((0..entries.len()).map(|row| self.shard_of(keys.get(row))).collect()))
        };
        let id = usize::from(node).min(graph.nodes.len());
        let place = &self.places[id];
        if node == OUTPUT_NODE || is_outlet {
            let outlet = graph.expiry.outlets.iter().find(|outlet| outlet.node == id);
            let columns = columns_of(place.output.as_ref().ok_or_else(unexpected)?);
            return by_rows(outlet.map_or(&graph.output.codec, |outlet| &outlet.rows), columns);
        }
        match (&place.state, &graph.nodes[id].operator) {
            (StateKey::Prefix { encodings, positions }, _) => {
                let owner = |item| Some(self.shard_of(&values_at(item, encodings, positions)?));
                items.clone().map(owner).collect::<Option<_>>().map(Some).ok_or_else(unexpected)
            }
            (StateKey::Side { side, columns }, Operator::Join(join))
                if *side == usize::from(part) =>
            {
                by_rows(&join.inputs[*side].rows, columns.clone())
            }
            (StateKey::Side { .. }, _) => Ok(None),
            (StateKey::Stateless, _) => Err(unexpected()),
        }
    }
}

impl Graph {
    /// Returns the writes that take the first block of entries or totals from the inbox.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn take_entries(
        &self,
        stored: &dyn Stored,
        progress: &mut Progress,
    ) -> Result<Writes, StepError> {
        let block = progress.round_mut().first(stored)?.ok_or_else(unexpected)?;
        let mut writes = Writes::default();
        progress.round_mut().consume(&mut writes);
        progress.usage.resize(self.nodes.len() + 1, Usage::default());
        match Block::decode(&block)? {
            Block::Entries(entries) => {
                self.store_entries(&entries, stored, progress, &mut writes)?
            }
            Block::Totals { marks, quarantined, reasons } => {
                let mut space = Space::new(stored, OUTPUT_NODE, QUARANTINE_PART);
                let mut bytes_left = usize::MAX;
                free(&mut space, &[], &mut bytes_left)?;
                for (reason, rows) in reasons {
                    space.insert(reason.as_bytes(), Copies::of(rows));
                }
                space.finish(&mut writes, &mut progress.usage[self.nodes.len()]);
                progress.quarantined = quarantined;
                progress.round_mut().after = marks;
            }
            Block::Rows { .. } => return Err(unexpected()),
        }
        Ok(writes)
    }

    /// Stores entries of one space.
    fn store_entries(
        &self,
        entries: &[EntryChange<'_>],
        stored: &dyn Stored,
        progress: &mut Progress,
        writes: &mut Writes,
    ) -> Result<(), StepError> {
        let (node, part) = space_of(entries.first().ok_or_else(unexpected)?.0)?;
        let mut space = Space::new(stored, node, part);
        let keys = Vec::from_iter(entries.iter().map(|(key, _)| &key[SPACE_BYTES..]));
        let known = space.get(&keys)?;
        if (node, part) != (OUTPUT_NODE, ROWS_PART) {
            for ((key, known), (_, value)) in keys.iter().zip(known).zip(entries) {
                space.set(key, known.map(|known| known.len()), *value);
            }
            space.finish(writes, progress.usage.get_mut(usize::from(node)).ok_or_else(unexpected)?);
            return Ok(());
        }

        // The rows of the result go the way of a step's changes, which reach the indexes too.
        let count = |value: Option<&[u8]>| value.map_or(0, |value| Copies::decode(value).count);
        let weights =
            entries.iter().zip(&known).map(|((_, new), old)| count(*new) - count(old.as_deref()));
        let changes = Changes { rows: self.output.codec.decode(keys)?, weights: weights.collect() };
        let limits = Limits::none();
        let unused = &mut Writes::default();
        store_result(self, &changes, stored, progress, writes, unused, Context::new(&limits))
            .map(drop)
    }
}

/// Returns the node and the part of a key.
fn space_of(key: &[u8]) -> Result<(u16, u16), StepError> {
    let space = u32::from_be_bytes(*key.first_chunk().ok_or_else(unexpected)?);
    Ok(((space >> 16) as u16, space as u16))
}

/// Returns some of the encoded values with which an item begins.
fn values_at(mut item: &[u8], encodings: &[Encoding], positions: &[usize]) -> Option<Vec<u8>> {
    let mut values = Vec::new();
    for encoding in encodings {
        let (value, rest) = item.split_at_checked(encoding.length(item)?)?;
        values.push(value);
        item = rest;
    }
    Some(positions.iter().flat_map(|position| values[*position]).copied().collect())
}
