//! Cuts a graph into *stages* where its key changes (ADR 0030).
//!
//! Every shard runs the whole graph, on a part of the rows. An operator with state is right if all
//! rows with one key are in one shard. Where its input is not divided like that, an [`Exchange`]
//! sends each row to the shard of its hash, and the operator is in a later stage than that input.
//!
//! An exchange belongs to an edge, and is no operator. The entries of all shards together are thus
//! exactly the state of the view without shards.
//!
//! Invariant: the key of each stored entry tells its shard (see [`super::ownership`]).

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{EncodedRows, KeyCodec, RowCodec, ascending};
use super::encoded_length::Encoding;
use super::graph::{Graph, NodeId, Operator};
use super::join::{Join, UnpairedRows};
use crate::fingerprint::list;
use crate::floats::canonical;

/// The division of a graph, as one shard sees it.
#[derive(Debug)]
pub struct Stages {
    /// The number of the shard.
    pub shard: u32,
    /// The number of shards.
    pub shards: u32,
    /// The edges between stages.
    pub exchanges: Vec<Exchange>,
    /// The place of each node, followed by that of the result.
    pub(super) places: Vec<Placement>,
}

/// An edge between two stages.
#[derive(Debug)]
pub struct Exchange {
    /// The node whose changes it carries.
    pub from: NodeId,
    /// The node that gets them. That is `from` itself for the rows that its outlet holds.
    pub to: NodeId,
    /// The number of the input of that node.
    pub(super) input: usize,
    /// The stage that gets them.
    pub stage: u16,
    /// The shards that get a row.
    pub route: Route,
    /// The form of its rows.
    pub payload: Payload,
    pub(super) rows: RowCodec,
    pub(super) key: KeyCodec,
}

/// The shards to which an exchange sends a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// The one that the hash of these columns names. Without columns, that is shard 0.
    Hash(Vec<usize>),
    /// All.
    Broadcast,
    /// The sender itself, whose next operator waits for another input.
    Local,
}

/// The form of the rows in an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Changes, with equal rows added up.
    Changes,
    /// The events of a table, in the order of their offsets.
    Events,
    /// The key of a group and its partial aggregates, weighted by the change in its rows.
    Partials,
}

/// The stages of a node, and the division of its state and its changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Placement {
    /// The stage in which the operator runs.
    pub stage: u16,
    /// The stage of its changes, which is the next one if its outlet has an exchange.
    pub output_stage: u16,
    pub state: StateKey,
    pub output: Option<Division>,
    /// True if it has few rows, however many events there are.
    is_small: bool,
}

/// For each value in the hash of a row, the columns that have it.
pub(super) type Division = Vec<Vec<usize>>;

/// What decides the shard of an operator's entries.
#[derive(Clone, Debug, Default)]
pub(super) enum StateKey {
    /// It has none.
    #[default]
    Stateless,
    /// The values at some positions of the key with which the entries begin.
    Prefix { encodings: Vec<Encoding>, positions: Vec<usize> },
    /// Some columns of one input of a join. Every shard has all rows of the other.
    Side { side: usize, columns: Vec<usize> },
}

/// Plans the stages of a graph, from its first node on.
struct Planner<'a> {
    graph: &'a Graph,
    stages: Stages,
}

/// An input of a node as that gets it.
struct Arrival {
    /// The exchange that it needs.
    route: Option<Route>,
    division: Option<Division>,
}

impl Stages {
    /// Divides a graph. `small_sources` has the sources of the tables that joins may broadcast.
    ///
    /// # Errors
    /// Fails if an operator cannot be divided, or a column has a type that cannot be stored.
    pub fn new(
        graph: &Graph,
        shard: u32,
        shards: u32,
        small_sources: &[usize],
    ) -> Result<Stages, ArrowError> {
        let stages = Stages { shard, shards, exchanges: Vec::new(), places: Vec::new() };
        let mut planner = Planner { graph, stages };
        for id in 0..graph.nodes.len() {
            planner.add_node(id, small_sources)?;
        }
        let last = graph.nodes.len() - 1;
        let arrival = planner.by_any_key(last);
        let stage = planner.connect(last + 1, &[last], std::slice::from_ref(&arrival))?;
        let output = arrival.division;
        planner.stages.places.push(Placement {
            stage,
            output_stage: stage,
            output,
            ..Placement::default()
        });
        Ok(planner.stages)
    }

    /// Returns the number of the last stage. Stage 0 reads the events.
    #[must_use]
    pub fn last(&self) -> u16 {
        self.places.iter().map(|place| place.output_stage).max().unwrap_or(0)
    }

    /// Returns the stage of a node. The number after that of the last node stands for the result.
    #[must_use]
    pub fn stage_of(&self, node: NodeId) -> u16 {
        self.places[node].stage
    }

    /// Describes what determines the state of each shard besides the graph.
    #[must_use]
    pub fn description(&self) -> String {
        let exchanges = self.exchanges.iter().map(|exchange| {
            let route = match &exchange.route {
                Route::Hash(columns) => list(columns),
                Route::Broadcast => "all".into(),
                Route::Local => "local".into(),
            };
            let is_combined = exchange.payload == Payload::Partials;
            format!("{} {} {route} {is_combined}", exchange.to, exchange.input)
        });
        format!("{} shards exchange {}", self.shards, list(exchanges))
    }

    /// Returns the shard of an encoded key. The hash is a stored format.
    pub(super) fn shard_of(&self, key: &[u8]) -> u32 {
        if key.is_empty() { 0 } else { (xxh3_64(key) % u64::from(self.shards)) as u32 }
    }
}

/// Encodes the keys of some rows for their hashes.
pub(super) fn hashed_keys(key: &KeyCodec, rows: &RecordBatch) -> Result<EncodedRows, ArrowError> {
    let columns = key.keys.iter().map(|(column, _)| canonical(rows.column(*column)));
    key.encode_columns(&Vec::from_iter(columns))
}

/// Returns one column for each value of a division.
pub(super) fn columns_of(division: &Division) -> Vec<usize> {
    division.iter().map(|columns| columns[0]).collect()
}

impl Exchange {
    /// Returns the values of an encoded key as text.
    ///
    /// # Errors
    /// Fails if a value cannot be shown.
    pub fn key_text(&self, key: &[u8]) -> Result<String, ArrowError> {
        let options = FormatOptions::new().with_null("NULL");
        let mut values = Vec::new();
        for column in self.key.decode([key].into_iter())? {
            values.push(ArrayFormatter::try_new(&column, &options)?.value(0).try_to_string()?);
        }
        Ok(values.join(", "))
    }
}

impl Arrival {
    fn hashed(columns: Vec<usize>) -> Arrival {
        let division = columns.iter().map(|column| vec![*column]).collect();
        Arrival { route: Some(Route::Hash(columns)), division: Some(division) }
    }
}

impl Planner<'_> {
    fn add_node(&mut self, id: NodeId, small_sources: &[usize]) -> Result<(), ArrowError> {
        let node = &self.graph.nodes[id];
        let (arrivals, state) = self.arrivals(id)?;
        let stage = self.connect(id, &node.inputs, &arrivals)?;
        let is_small = match &node.operator {
            Operator::Source(source) => small_sources.contains(source),
            Operator::Group(group) if group.key_count() == 0 => true,
            _ => node.inputs.iter().all(|input| self.stages.places[*input].is_small),
        };
        let output = self.division_after(id, &arrivals);
        self.stages.places.push(Placement { stage, output_stage: stage, state, output, is_small });

        // An outlet stores the changes of its node, so their columns must tell their shard.
        if self.graph.expiry.outlets.iter().any(|outlet| outlet.node == id) {
            let arrival = self.by_any_key(id);
            let output_stage = self.connect(id, &[id], std::slice::from_ref(&arrival))?;
            self.stages.places[id].output_stage = output_stage;
            self.stages.places[id].output = arrival.division;
        }
        Ok(())
    }

    /// Decides how the inputs of a node must be divided.
    fn arrivals(&self, id: NodeId) -> Result<(Vec<Arrival>, StateKey), ArrowError> {
        let node = &self.graph.nodes[id];
        let keys: Vec<Vec<usize>> = match &node.operator {
            Operator::Join(join) => match self.broadcast(id, join) {
                Some(planned) => return Ok(planned),
                None => join.inputs.iter().map(|input| input.key_columns()).collect(),
            },
            Operator::Group(group) => vec![(0..group.key_count()).collect()],
            Operator::Window(window) => {
                vec![window.partition.keys.iter().map(|(column, _)| *column).collect()]
            }
            Operator::Upsert(upsert) => {
                // Its entries have floats as they were written, and the hash has canonical ones.
                let schema = self.schema(node.inputs[0]);
                let is_exact = |column: &usize| !schema.field(*column).data_type().is_floating();
                vec![upsert.key_columns().take_while(is_exact).collect()]
            }
            _ if node.has_state() => {
                return Err(ArrowError::NotYetImplemented("an operator cannot be divided".into()));
            }
            _ => {
                let arrivals = node.inputs.iter().map(|input| self.unchanged(*input));
                return Ok((arrivals.collect(), StateKey::Stateless));
            }
        };
        Ok(self.by_keys(&node.inputs, &keys))
    }

    /// Divides inputs by their keys, or by the part of those by which one is divided already.
    fn by_keys(&self, inputs: &[NodeId], keys: &[Vec<usize>]) -> (Vec<Arrival>, StateKey) {
        // Only the values before the first nested one can be found in an entry.
        let types = keys[0].iter().map(|column| self.schema(inputs[0]).field(*column).data_type());
        let mut encodings = Vec::from_iter(types.map_while(Encoding::of));
        if self.stages.shards == 1 {
            encodings.clear();
        }
        let present = |side: usize| -> Option<Vec<usize>> {
            let key = &keys[side][..encodings.len()];
            let division = self.stages.places[inputs[side]].output.as_ref()?;
            division
                .iter()
                .map(|equal| key.iter().position(|column| equal.contains(column)))
                .collect()
        };
        let mut known = (0..inputs.len()).filter_map(present);
        let positions = known.find(|positions| !positions.is_empty());
        let positions = positions.unwrap_or_else(|| (0..encodings.len()).collect());

        let arrivals = (0..inputs.len()).map(|side| {
            if present(side).as_ref() == Some(&positions) {
                return self.unchanged(inputs[side]);
            }
            Arrival::hashed(positions.iter().map(|position| keys[side][*position]).collect())
        });
        (arrivals.collect(), StateKey::Prefix { encodings, positions })
    }

    /// Sends the small input of a join to all shards, if no shard needs to know of another's pairs.
    fn broadcast(&self, id: NodeId, join: &Join) -> Option<(Vec<Arrival>, StateKey)> {
        let inputs = &self.graph.nodes[id].inputs;
        let is_small = |side: usize| self.stages.places[inputs[side]].is_small;
        let side = (0..2).find(|side| !is_small(*side) && is_small(1 - side))?;
        if self.stages.shards == 1
            || join.inputs[1 - side].unpaired != UnpairedRows::Never
            || join.bands.is_some()
            || self.graph.expiry.lifetimes.iter().any(|lifetime| lifetime.node == id)
        {
            return None;
        }
        let large = self.by_any_key(inputs[side]);
        let columns = columns_of(large.division.as_ref()?);
        let mut arrivals = vec![large, Arrival { route: Some(Route::Broadcast), division: None }];
        arrivals.rotate_left(side);
        Some((arrivals, StateKey::Side { side, columns }))
    }

    /// Leaves rows where they are if their columns tell that, and otherwise divides them by all.
    fn by_any_key(&self, input: NodeId) -> Arrival {
        if self.stages.places[input].output.is_some() {
            return self.unchanged(input);
        }
        Arrival::hashed((0..self.schema(input).fields().len()).collect())
    }

    fn unchanged(&self, input: NodeId) -> Arrival {
        Arrival { route: None, division: self.stages.places[input].output.clone() }
    }

    /// Adds the exchanges before a node, and returns the stage that they lead to.
    fn connect(
        &mut self,
        to: NodeId,
        inputs: &[NodeId],
        arrivals: &[Arrival],
    ) -> Result<u16, ArrowError> {
        let ready =
            Vec::from_iter(inputs.iter().map(|input| self.stages.places[*input].output_stage));
        let stages = ready.iter().zip(arrivals);
        let stages = stages.map(|(stage, arrival)| stage + u16::from(arrival.route.is_some()));
        let stage = stages.max().unwrap_or(0);
        for (input, &from) in inputs.iter().enumerate().filter(|(input, _)| ready[*input] < stage) {
            let operator =
                self.graph.nodes.get(to).filter(|_| from != to).map(|node| &node.operator);
            let (payload, schema) = match operator {
                Some(Operator::Upsert(_)) => (Payload::Events, Arc::clone(self.schema(from))),
                Some(Operator::Group(group)) if group.can_combine() => {
                    (Payload::Partials, group.partial_schema(self.schema(from)))
                }
                _ => (Payload::Changes, Arc::clone(self.schema(from))),
            };
            let route = arrivals[input].route.clone().unwrap_or(Route::Local);
            let columns = if let Route::Hash(columns) = &route { &columns[..] } else { &[] };
            let key = KeyCodec::new(&schema, ascending(columns.iter().copied()))?;
            let rows = RowCodec::new(&schema, &[])?;
            self.stages.exchanges.push(Exchange {
                from,
                to,
                input,
                stage,
                route,
                payload,
                rows,
                key,
            });
        }
        Ok(stage)
    }

    /// Returns the division of a node's changes, if their columns still tell it.
    fn division_after(&self, id: NodeId, arrivals: &[Arrival]) -> Option<Division> {
        let node = &self.graph.nodes[id];
        if self.stages.shards == 1 || matches!(node.operator, Operator::Constant(_)) {
            return Some(Division::new());
        }
        let traced = |input: usize| -> Option<Division> {
            let from = self.schema(node.inputs[input]);
            let has_value = |output: usize, column: usize| {
                copies(&node.operator, input, column, output)
                    && from.field(column).data_type() == node.schema.field(output).data_type()
            };
            let values = arrivals[input].division.as_ref()?.iter().map(|equal| {
                let outputs = 0..node.schema.fields().len();
                outputs
                    .filter(|output| equal.iter().any(|column| has_value(*output, *column)))
                    .collect()
            });
            Some(values.collect())
        };
        let mut each = (0..arrivals.len()).map(traced);
        let division = if matches!(node.operator, Operator::Join(_)) {
            each.flatten().reduce(|left, right| {
                left.into_iter().zip(right).map(|(left, right)| [left, right].concat()).collect()
            })
        } else {
            let first = each.next()?;
            each.all(|other| other == first).then_some(first)?
        };
        division.filter(|values| values.iter().all(|columns| !columns.is_empty()))
    }

    fn schema(&self, node: NodeId) -> &SchemaRef {
        &self.graph.nodes[node].schema
    }
}

/// Returns true if an output column always has the value of a column by which an input is divided.
fn copies(operator: &Operator, input: usize, column: usize, output: usize) -> bool {
    match operator {
        Operator::Filter(_) | Operator::Union => output == column,
        Operator::Window(window) => {
            output == column
                && column + window.functions.count() < window.output.schema.fields().len()
        }
        Operator::Group(group) => output == column && column < group.key_count(),
        Operator::Project(values) => values[output].is_trivial() && values[output].reads(column),
        Operator::Unnest(unnest) => unnest.columns[output] == (column, false),
        Operator::Upsert(upsert) => {
            upsert.place_in_key(output).and_then(|place| upsert.key_columns().nth(place))
                == Some(column)
        }
        Operator::Join(join) => {
            // A row that the other input shows by itself has no value of this one.
            let first = if join.shows_pairs { input * join.inputs[0].width } else { 0 };
            join.inputs[1 - input].unpaired == UnpairedRows::Never
                && column < join.inputs[input].width
                && output == first + column
        }
        _ => false,
    }
}
