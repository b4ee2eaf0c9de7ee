//! Computes the input of an operator again, from the state of the operators before it.

use super::changes::Changes;
use super::context::{Context, Limits, StepError};
use super::deferred::Deferred;
use super::erasure::{Entry, Eraser, counted, decode};
use super::erasure_keys::retracted;
use super::erasure_plan::Task;
use super::graph::{Graph, NodeId, Operator};
use super::join::{Position, UnpairedRows};
use super::state::{Space, Stored};
use super::{map, upsert};

/// The way of some rows to an input of a node.
#[derive(Clone, Debug)]
pub(super) struct Route {
    /// The node whose state has the rows, and the map that lists them.
    pub origin: NodeId,
    pub part: u16,
    /// True for the rows that a join shows by themselves, and not in pairs.
    is_unpaired: bool,
    /// The nodes without state in between, from the last to the first.
    through: Vec<NodeId>,
    pub node: NodeId,
    pub input: usize,
}

/// Where the rows of an input can be had again.
#[derive(Default)]
pub(super) struct Supply {
    pub routes: Vec<Route>,
    /// The joins and their sides of which the rows that cannot match are shown, but not stored.
    pub unstored: Vec<(NodeId, usize)>,
    /// The sources whose events must be read again.
    pub sources: Vec<usize>,
    /// The nodes through which those rows and events pass.
    pub passed: Vec<NodeId>,
}

/// Returns the routes of all rows of an input, if the state has them.
pub(super) fn routes(graph: &Graph, node: NodeId, input: usize) -> Option<Vec<Route>> {
    let Supply { routes, unstored, sources, .. } = supply(graph, node, input)?;
    (unstored.is_empty() && sources.is_empty()).then_some(routes)
}

/// Returns where the rows of an input come from, unless an operator cannot list its own.
pub(super) fn supply(graph: &Graph, node: NodeId, input: usize) -> Option<Supply> {
    let mut supply = Supply::default();
    let mut open = vec![(graph.nodes[node].inputs[input], Vec::new())];
    while let Some((origin, mut through)) = open.pop() {
        let expiry = &graph.expiry;
        if expiry.lifetimes.iter().any(|it| it.node == origin)
            || expiry.outlets.iter().any(|it| it.node == origin)
        {
            return None;
        }
        let route =
            Route { origin, part: 0, is_unpaired: false, through: through.clone(), node, input };
        let path = through.iter().copied().chain([origin]);
        match &graph.nodes[origin].operator {
            Operator::Filter(_) | Operator::Project(_) | Operator::Unnest(_) | Operator::Union => {
                through.push(origin);
                open.extend(graph.nodes[origin].inputs.iter().map(|it| (*it, through.clone())));
            }
            Operator::Constant(_)
            | Operator::Upsert(_)
            | Operator::Mirror(_)
            | Operator::Group(_) => {
                supply.routes.push(route);
            }
            Operator::Source(source) => {
                supply.sources.push(*source);
                supply.passed.extend(path);
            }
            Operator::Join(join) if join.bands.is_none() || join.inputs[0].has_plain_key() => {
                for (part, side) in (0..2).zip(&join.inputs) {
                    if side.unpaired != UnpairedRows::Never {
                        supply.routes.push(Route { part, is_unpaired: true, ..route.clone() });
                    }
                    if join.shows_unstored(part.into()) {
                        supply.unstored.push((origin, part.into()));
                        supply.passed.extend(path.clone());
                    }
                }
                supply.routes.extend(join.shows_pairs.then_some(route));
            }
            _ => return None,
        }
    }
    Some(supply)
}

impl Route {
    /// Returns the rows that some entries of the origin give the input. If the pairs of a join
    /// exceed a slice, `position` is set, and the next call must get the same entries.
    pub fn rows(
        &self,
        graph: &Graph,
        entries: &[Entry],
        position: &mut Option<Position>,
        stored: &dyn Stored,
        limits: &Limits,
    ) -> Result<Changes, StepError> {
        // Rows that fail are in quarantine already, so the contexts are dropped.
        let origin = &graph.nodes[self.origin];
        let mut rows = match &origin.operator {
            Operator::Constant(rows) => Changes::inserting(&origin.schema, rows)?,
            _ if entries.is_empty() => Changes::none(&origin.schema),
            Operator::Group(group) => retracted(group.retractions(entries)?.0),
            Operator::Mirror(rows) => {
                counted(rows.codec.decode(entries.iter().map(|(key, _)| &key[..]))?, entries)
            }
            Operator::Upsert(table) => {
                let rows = entries.iter().map(|(_, value)| upsert::decode(value).map(|it| it.1));
                let rows = table.output.decode(rows.collect::<Result<Vec<_>, _>>()?)?;
                Changes::inserting(&origin.schema, &rows)?
            }
            Operator::Join(join) if self.is_unpaired => {
                let side = self.part.into();
                let rows = counted(decode(graph, self.origin, side, entries)?, entries);
                join.unpaired(&origin.schema, side, &rows, entries)?
            }
            Operator::Join(join) => {
                let left = counted(decode(graph, self.origin, 0, entries)?, entries);
                let right = Space::new(stored, self.origin as u16, 1);
                let slice_bytes = limits.slice_bytes.min(limits.bytes_max / 8);
                let limits = Limits { slice_bytes, ..limits.clone() };
                join.pairs_of(&origin.schema, &left, &right, position, &mut Context::new(&limits))?
            }
            _ => unreachable!("no other operator is the origin of a route"),
        };

        let limits = Limits { slice_bytes: usize::MAX, ..limits.clone() };
        let context = &mut Context::new(&limits);
        for id in self.through.iter().rev() {
            let schema = &graph.nodes[*id].schema;
            rows = match &graph.nodes[*id].operator {
                _ if rows.is_empty() => Changes::none(schema),
                Operator::Filter(condition) => map::filter(condition, &rows, context)?,
                Operator::Project(columns) => map::project(columns, schema, &rows, context)?,
                Operator::Unnest(unnest) => {
                    unnest.apply(schema, &rows, &mut Deferred::new(stored, *id as u16), context)?
                }
                _ => map::union(schema, &[&rows])?,
            };
        }
        Ok(rows)
    }
}

impl Eraser {
    /// Returns true if the erasure reads the rows that the graph stores of some table.
    #[must_use]
    pub fn reads_tables(&self, graph: &Graph) -> bool {
        self.plan.tasks.iter().any(|task| {
            let (Task::Rebuild(route) | Task::Restore(route)) = task else { return false };
            matches!(graph.nodes[route.origin].operator, Operator::Upsert(_))
        })
    }
}
