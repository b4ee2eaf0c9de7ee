//! Turns the changes of a step into [blocks](super::mailbox), and blocks into the input of a step.
//!
//! An operator must never get more retractions of a row than insertions. The changes that one step
//! sends have each row once, so that holds for any part of them, in any order with those of other
//! shards. Only the blocks of one sender must stay in order.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;

use super::changes::Changes;
use super::context::{Context, StepError};
use super::graph::{Graph, NodeId, Operator};
use super::lifetime::Lifetime;
use super::mailbox::{BLOCK_BYTES, Block, RoundPosition};
use super::progress::Progress;
use super::stages::{Exchange, Payload, Route, Stages, hashed_keys};
use super::state::{Space, StorageError, Stored, Writes};
use super::step::Supplied;
use super::traffic::Traffic;

/// The exchanges of a graph, during a step. It does nothing for a graph without stages.
pub(super) struct Crossings<'a> {
    graph: &'a Graph,
    exchanges: &'a [Exchange],
    /// What each exchange brings.
    received: Vec<Changes>,
    /// The changes of the operators whose outlets lie behind an exchange.
    diverted: BTreeMap<NodeId, Changes>,
}

impl<'a> Crossings<'a> {
    pub fn new(graph: &'a Graph, supplied: Option<&Supplied>) -> Crossings<'a> {
        let exchanges = graph.stages.as_ref().map_or(&[][..], |stages| &stages.exchanges);
        let received = (0..).zip(exchanges).map(|(index, exchange)| {
            let changes = supplied.and_then(|supplied| supplied.changes.get(&index));
            changes.cloned().unwrap_or_else(|| Changes::none(&exchange.rows.schema))
        });
        Crossings { graph, exchanges, received: received.collect(), diverted: BTreeMap::new() }
    }

    fn find(&self, from: NodeId, to: NodeId, input: usize) -> Option<usize> {
        self.exchanges.iter().position(|edge| (edge.from, edge.to, edge.input) == (from, to, input))
    }

    /// Returns the changes of one input of a node, or those of the result.
    pub fn input<'b>(&'b self, node: NodeId, input: usize, outputs: &'b [Changes]) -> &'b Changes {
        let from = self.graph.nodes.get(node).map_or_else(|| node - 1, |node| node.inputs[input]);
        self.find(from, node, input).map_or(&outputs[from], |index| &self.received[index])
    }

    /// Returns true if a node gets partial aggregates.
    pub fn has_partials(&self, node: NodeId) -> bool {
        self.exchanges.iter().any(|edge| edge.to == node && edge.payload == Payload::Partials)
    }

    /// Returns the rows that have arrived for the outlet of a node.
    pub fn for_outlet(&self, node: NodeId) -> Option<Changes> {
        Some(&self.received[self.find(node, node, 0)?]).filter(|rows| !rows.is_empty()).cloned()
    }

    /// Returns the changes of an operator, unless they must cross an exchange before its outlet.
    pub fn divert(&mut self, node: NodeId, changes: Changes) -> Changes {
        if self.find(node, node, 0).is_none() {
            return changes;
        }
        self.diverted.insert(node, changes);
        Changes::none(&self.graph.nodes[node].schema)
    }

    /// Returns the changes whose keys a lifetime schedules in this shard.
    pub fn scheduled<'b>(
        &'b self,
        lifetime: &Lifetime,
        outputs: &'b [Changes],
    ) -> Option<&'b Changes> {
        let Lifetime { node, rows_of, .. } = *lifetime;
        match self.find(rows_of, node, lifetime.side().unwrap_or(0)) {
            None => Some(&outputs[rows_of]),
            Some(_) if rows_of == node => self.diverted.get(&node),
            Some(index) => Some(&self.received[index]),
        }
    }

    /// Adds the changes that leave their stage to the outbox.
    pub fn send(
        &self,
        outputs: &[Changes],
        stored: &dyn Stored,
        position: &mut RoundPosition,
        writes: &mut Writes,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let Some(stages) = &self.graph.stages else { return Ok(()) };
        for (index, exchange) in (0..).zip(self.exchanges) {
            let Exchange { from, to, .. } = *exchange;
            let changes = if from == to { self.diverted.get(&from) } else { outputs.get(from) };
            let Some(changes) = changes.filter(|changes| !changes.is_empty()) else { continue };
            let operator = self.graph.nodes.get(to).map(|node| &node.operator);
            let changes = match (exchange.payload, operator) {
                (Payload::Partials, Some(Operator::Group(group))) => {
                    let unused = &mut Space::new(stored, to as u16, 0);
                    group.combine(changes, &exchange.rows.schema, unused, context)?
                }
                (Payload::Events, Some(Operator::Upsert(upsert))) => {
                    let offsets =
                        changes.rows.column(upsert.events.offset).as_primitive::<Int64Type>();
                    let mut order = Vec::from_iter(0..changes.len() as u32);
                    order.sort_by_key(|row| offsets.value(*row as usize));
                    changes.take(&order)?
                }
                _ => exchange.rows.consolidate(changes)?.changes,
            };
            context.spend(stages.send(index, &changes, position, writes)?)?;
        }
        Ok(())
    }
}

impl Stages {
    /// Divides changes among the shards, and returns the size of their blocks.
    fn send(
        &self,
        index: u16,
        changes: &Changes,
        position: &mut RoundPosition,
        writes: &mut Writes,
    ) -> Result<usize, StepError> {
        let exchange = &self.exchanges[usize::from(index)];
        let encoded = exchange.rows.all.encode(&changes.rows)?;
        let keys = hashed_keys(&exchange.key, &changes.rows)?;
        let mut by_shard = vec![Vec::new(); self.shards as usize];
        for (row, weight) in changes.weights.iter().enumerate() {
            let change = (*weight, encoded.get(row));
            match exchange.route {
                Route::Hash(_) => by_shard[self.shard_of(keys.get(row)) as usize].push(change),
                Route::Broadcast => by_shard.iter_mut().for_each(|rows| rows.push(change)),
                Route::Local => by_shard[self.shard as usize].push(change),
            }
        }

        let first = writes.puts.len();
        let is_dropping = position.is_dropping;
        for (receiver, rows) in (0..).zip(&by_shard) {
            for rows in in_blocks(rows, |(_, row)| row.len()) {
                let block = Block::Rows { exchange: index, sender: self.shard, is_dropping, rows };
                position.send(exchange.stage, receiver, &block, writes);
            }
        }
        Ok((first..writes.puts.len()).map(|index| writes.puts.at(index).1.len()).sum())
    }

    /// Takes the input of a step from the inbox: up to `rows_max` rows, and about `bytes_max`. Also
    /// returns what each exchange has carried.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn take_rows(
        &self,
        stored: &dyn Stored,
        position: &mut RoundPosition,
        mut rows_max: usize,
        mut bytes_max: usize,
    ) -> Result<(Supplied, BTreeMap<u16, Traffic>), StepError> {
        let mut parts: BTreeMap<u16, (Vec<Changes>, usize)> = BTreeMap::new();
        let mut ordered = BTreeSet::new();
        let mut consumed = Writes::default();
        while rows_max != 0
            && bytes_max != 0
            && let Some(block) = position.first(stored)?
        {
            let Block::Rows { exchange: index, sender, is_dropping, rows } = Block::decode(&block)?
            else {
                return Err(unexpected());
            };
            let exchange = self.exchanges.get(usize::from(index)).ok_or_else(unexpected)?;

            // A step orders the events of a table by their offsets, which is wrong across the end
            // of a snapshot. It therefore takes one block of them from each sender.
            let is_second = exchange.payload == Payload::Events && !ordered.insert((index, sender));
            if is_second || !parts.is_empty() && is_dropping != position.is_dropping {
                break;
            }
            position.is_dropping = is_dropping;

            let unread = rows.get(position.skipped as usize..).ok_or_else(unexpected)?;
            let taken = &unread[..unread.len().min(rows_max)];
            let bytes: usize = taken.iter().map(|(_, row)| ITEM_BYTES + row.len()).sum();
            let rows = exchange.rows.decode(taken.iter().map(|(_, row)| *row))?;
            let part = parts.entry(index).or_default();
            part.0
                .push(Changes { rows, weights: taken.iter().map(|(weight, _)| *weight).collect() });
            part.1 += bytes;
            rows_max -= taken.len();
            bytes_max = bytes_max.saturating_sub(bytes);
            position.skipped += taken.len() as u64;
            if taken.len() == unread.len() {
                position.consume(&mut consumed);
            }
        }

        let mut supplied = Supplied { consumed: consumed.deletes, ..Supplied::default() };
        let mut traffic = BTreeMap::new();
        for (index, (parts, bytes)) in parts {
            let exchange = &self.exchanges[usize::from(index)];
            let changes = Changes::concat(&exchange.rows.schema, parts)?;
            let keys = hashed_keys(&exchange.key, &changes.rows)?;
            traffic.insert(index, Traffic::of(&keys, &changes.weights, bytes));
            supplied.changes.insert(index, changes);
        }
        Ok((supplied, traffic))
    }
}

/// The size of an item of a block besides its bytes.
const ITEM_BYTES: usize = 12;

/// Divides items, whose sizes `bytes_of` returns, into those of consecutive blocks.
pub(super) fn in_blocks<T: Clone>(items: &[T], bytes_of: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut bytes = 0;
    let ends_block = |item: &T| {
        bytes = if bytes < BLOCK_BYTES { bytes } else { 0 } + ITEM_BYTES + bytes_of(item);
        BLOCK_BYTES <= bytes
    };
    items.split_inclusive(ends_block).map(<[T]>::to_vec).collect()
}

pub(super) fn unexpected() -> StepError {
    StorageError("a received block does not fit the plan of the view".into()).into()
}

impl Graph {
    /// Returns true if the horizon acts on some state in a stage.
    #[must_use]
    pub fn expires_in(&self, stage: u16) -> bool {
        let stage = Some(stage);
        self.expiry.lifetimes.iter().any(|lifetime| self.runs_in(lifetime.node, stage))
            || self.expiry.outlets.iter().any(|outlet| self.emits_in(outlet.node, stage))
    }

    /// Returns true if the operator of a node is in a stage, or the graph has none.
    pub(super) fn runs_in(&self, node: NodeId, stage: Option<u16>) -> bool {
        self.stages.as_ref().is_none_or(|stages| Some(stages.places[node].stage) == stage)
    }

    /// Like [`Graph::runs_in`], for the outlet of a node.
    pub(super) fn emits_in(&self, node: NodeId, stage: Option<u16>) -> bool {
        self.stages.as_ref().is_none_or(|stages| Some(stages.places[node].output_stage) == stage)
    }

    /// Takes the watermarks of all shards from the inbox, and adds them to those after the round.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn take_marks(
        &self,
        stored: &dyn Stored,
        progress: &mut Progress,
    ) -> Result<Writes, StepError> {
        let position = progress.round_mut();
        let mut writes = Writes::default();
        while let Some(block) = position.first(stored)? {
            let Block::Totals { marks, .. } = Block::decode(&block)? else {
                return Err(unexpected());
            };
            position.after.add_shard(&position.before, &marks);
            position.consume(&mut writes);
        }
        position.after.advance(self);
        Ok(writes)
    }
}
