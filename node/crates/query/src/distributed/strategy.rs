//! Strategy selection for joins of streams. The first applicable strategy is used:
//!
//! 1. *Co-partitioned*: both inputs are partitioned identically by the join keys. Partitions with
//!    the same number are joined, preferably on a node that holds both.
//! 2. *Broadcast*: one input, copied to each partition of the other, is still no larger than the
//!    other.
//! 3. *Shuffle*: both inputs are large. Each node that holds part of the larger input joins one
//!    bucket of both.
//! 4. *Local*: the coordinator computes the join. This also applies if an input contains anything
//!    but filters, projections and joins of the kinds above.
//!
//! Sizes are event counts before filtering, the only statistic available for remote partitions.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::stream::Stream;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use datafusion::common::{JoinSide, JoinType};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;

use super::expression::Expression;
use super::join::{self, Distribution, Join, Side};
use super::scan::{DistributedScanExec, LocatedRange, StreamLayout};
use super::step::{self, Pushdown};
use super::{DEPTH_MAX, Fragment, Functions, Order, RemoteExec, Request, Source};

/// Maximum number of fragments that a join may start across all nodes.
const FRAGMENTS_MAX: u64 = 16_384;

/// Maximum size of an encoded request.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// The settings that determine the choice of strategy.
#[derive(Clone, Copy)]
pub(super) struct Strategy<'a> {
    pub(super) functions: &'a Functions,
    pub(super) shuffled_rows_min: u64,
}

/// A subplan expressed as one fragment per partition of a stream.
struct Subplan {
    layout: Arc<StreamLayout>,
    parts: Vec<LocatedRange>,
    /// Other streams whose partitions with the same numbers are also read.
    beside: Vec<Arc<Stream>>,
    fragment: Fragment,
    schema: SchemaRef,
    /// Sets of columns whose values determine the partition of a row.
    routed_by: Vec<Vec<usize>>,
    events_read: u64,
    fragments: u64,
    /// True if a local join would have to fetch remote events other than broadcast ones.
    needs_remote_events: bool,
}

impl Strategy<'_> {
    /// Returns the remote replacement for a join that is cheaper to compute near its events.
    pub(super) fn send(self, join: &HashJoinExec) -> Option<RemoteExec> {
        let rows = self.of_join(join).filter(|rows| rows.needs_remote_events)?;
        let StreamLayout { stream, here, .. } = rows.layout.as_ref();
        let parts = rows.parts.into_iter().map(|LocatedRange { part, remote }| {
            let nearer = here.host().preferred_replicas(stream, &rows.beside, part.partition);
            here.assign(stream, part, nearer.or(remote))
        });
        let request =
            Request { fragment: rows.fragment, caller: here.caller().clone(), bucket: None };
        let name = &stream.definition.name;
        (request.encode().len() <= REQUEST_BYTES_MAX)
            .then(|| RemoteExec::with_request(name, parts.collect(), request, rows.schema))
    }

    fn of(self, plan: &Arc<dyn ExecutionPlan>) -> Option<Subplan> {
        if let Some(scan) = plan.downcast_ref::<DistributedScanExec>() {
            return Some(Subplan::scanned(&scan.layout, plan.schema()));
        }
        if let Some(join) = plan.downcast_ref() {
            return self.of_join(join);
        }
        let (input, shown): (_, Vec<_>) = if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            let below = |at| Some(filter.projection().as_ref().map_or(at, |shown| shown[at]));
            (filter.input(), (0..plan.schema().fields().len()).map(below).collect())
        } else {
            let projection = plan.downcast_ref::<ProjectionExec>()?;
            (projection.input(), projection.expr().iter().map(|it| index(&it.expr)).collect())
        };
        let mut rows = self.of(input)?;
        let Pushdown::Full(step) = step::of(plan, self.functions)? else { return None };
        rows.fragment.steps.push(step);
        let above = |column: &usize| shown.iter().position(|below| *below == Some(*column));
        let routed_by = rows.routed_by.iter().filter_map(|key| key.iter().map(above).collect());
        Some(Subplan { routed_by: routed_by.collect(), schema: plan.schema(), ..rows })
    }

    fn of_join(self, join: &HashJoinExec) -> Option<Subplan> {
        let (left, right) = (self.of(join.left())?, self.of(join.right())?);
        let (of_left, of_right) = self.choose(join, &left, &right)?;
        let left_keys = join::write_keys(join.on().iter().map(|on| &on.0), self.functions)?;
        let right_keys = join::write_keys(join.on().iter().map(|on| &on.1), self.functions)?;
        let source = Source::Join(Arc::new(Join {
            left: left.side(left_keys, of_left.clone()),
            right: right.side(right_keys, of_right.clone()),
            condition: join::write_condition(join, self.functions)?,
        }));
        let (lead, parts) = match (&of_left, &of_right) {
            (Distribution::Broadcast, _) => (&right, right.parts.clone()),
            (_, Distribution::Broadcast) => (&left, left.parts.clone()),
            (Distribution::SamePartition, _) => {
                (left.larger(&right), left.larger(&right).parts.clone())
            }
            (Distribution::Bucket(_), _) => {
                (left.larger(&right), left.larger(&right).one_range_per_node())
            }
        };
        let mut rows = Subplan {
            layout: Arc::clone(&lead.layout),
            parts,
            beside: Vec::new(),
            fragment: Fragment { source, steps: Vec::new() },
            schema: join.schema(),
            routed_by: Vec::new(),
            events_read: 0,
            fragments: 0,
            needs_remote_events: false,
        };
        rows.add(&left, &of_left, begins_at(join, JoinSide::Left));
        rows.add(&right, &of_right, begins_at(join, JoinSide::Right));
        (rows.fragments <= FRAGMENTS_MAX && rows.fragment.depth() <= DEPTH_MAX).then_some(rows)
    }

    fn choose(
        self,
        join: &HashJoinExec,
        left: &Subplan,
        right: &Subplan,
    ) -> Option<(Distribution, Distribution)> {
        // The join must not emit unmatched rows of a broadcast input, because every node would emit
        // them.
        let can_broadcast = |small: &Subplan, large: &Subplan, stays| {
            let sent = small.events_read.saturating_mul(large.parts.len() as u64);
            begins_at(join, stays).is_some() && sent <= large.events_read
        };
        if is_co_partitioned(join, left, right) {
            Some((Distribution::SamePartition, Distribution::SamePartition))
        } else if can_broadcast(right, left, JoinSide::Left) {
            Some((Distribution::SamePartition, Distribution::Broadcast))
        } else if can_broadcast(left, right, JoinSide::Right) {
            Some((Distribution::Broadcast, Distribution::SamePartition))
        } else {
            let parts = left.larger(right).one_range_per_node();
            let bucket = Distribution::Bucket(parts.iter().map(|it| it.part.partition).collect());
            let are_large = self.shuffled_rows_min <= left.events_read.min(right.events_read);
            (are_large && 1 < parts.len()).then(|| (bucket.clone(), bucket))
        }
    }
}

impl Subplan {
    fn scanned(layout: &Arc<StreamLayout>, schema: SchemaRef) -> Subplan {
        let definition = &layout.stream.definition;
        let all = alluvium_formats::columns::scan_schema(&definition.schema);
        let key = definition.partition_by.iter();
        let key: Option<Vec<_>> =
            key.map(|at| schema.index_of(all.field(*at).name()).ok()).collect();
        let parts = layout.parts.clone();
        Subplan {
            layout: Arc::clone(layout),
            beside: Vec::new(),
            fragment: Fragment::events(definition, &schema, Order::Any),
            schema,
            routed_by: Vec::from_iter(key.filter(|key| !key.is_empty())),
            events_read: parts.iter().map(|it| it.part.end.since(it.part.first)).sum(),
            fragments: parts.len() as u64,
            needs_remote_events: parts.iter().any(|it| it.remote.is_some()),
            parts,
        }
    }

    /// Adds the costs and partitioning of one input to this join.
    fn add(&mut self, side: &Subplan, distribution: &Distribution, begins_at: Option<usize>) {
        let joins = self.parts.len() as u64;
        let (read, requests) = match distribution {
            Distribution::SamePartition => (1, 1),
            Distribution::Broadcast => (joins, joins),
            Distribution::Bucket(_) => (1, joins),
        };
        self.events_read += side.events_read * read;
        self.fragments += side.fragments * requests;
        self.needs_remote_events |=
            side.needs_remote_events && !matches!(distribution, Distribution::Broadcast);
        if matches!(distribution, Distribution::SamePartition) {
            self.beside.extend(side.beside.iter().chain([&side.layout.stream]).cloned());
            let moved = |key: &Vec<usize>| key.iter().map(|at| Some(begins_at? + at)).collect();
            self.routed_by.extend(side.routed_by.iter().filter_map(moved));
        }
    }

    fn side(&self, keys: Bytes, distribution: Distribution) -> Side {
        Side {
            stream: self.layout.stream.id,
            name: self.layout.stream.definition.name.clone(),
            parts: self.parts.iter().map(|it| it.part).collect(),
            fragment: self.fragment.clone(),
            schema: Arc::clone(&self.schema),
            keys,
            distribution,
        }
    }

    fn larger<'a>(&'a self, other: &'a Subplan) -> &'a Subplan {
        if self.events_read < other.events_read { other } else { self }
    }

    fn one_range_per_node(&self) -> Vec<LocatedRange> {
        let mut nodes = BTreeSet::new();
        let is_new = |it: &&LocatedRange| nodes.insert(it.remote.as_ref().map(|it| it.location()));
        self.parts.iter().filter(is_new).cloned().collect()
    }
}

/// Returns the index of an input's first column in the join output, provided that every output row
/// derives from a row of that input.
fn begins_at(join: &HashJoinExec, side: JoinSide) -> Option<usize> {
    use JoinType::{
        Inner, Left, LeftAnti, LeftMark, LeftSemi, Right, RightAnti, RightMark, RightSemi,
    };
    match (side, join.join_type()) {
        (JoinSide::Left, Inner | Left | LeftSemi | LeftAnti | LeftMark)
        | (JoinSide::Right, RightSemi | RightAnti | RightMark) => Some(0),
        (JoinSide::Right, Inner | Right) => Some(join.left().schema().fields().len()),
        _ => None,
    }
}

/// Returns true if both inputs are partitioned by the join keys. Keys that are plain columns on
/// both sides have the same type, so equal values go to the same partition.
fn is_co_partitioned(join: &HashJoinExec, left: &Subplan, right: &Subplan) -> bool {
    let on: Vec<_> = join.on().iter().filter_map(|on| index(&on.0).zip(index(&on.1))).collect();
    let are_joined = |left: &[usize], right: &[usize]| {
        left.len() == right.len() && left.iter().zip(right).all(|(a, b)| on.contains(&(*a, *b)))
    };
    left.parts.len() == right.parts.len()
        && left.routed_by.iter().any(|a| right.routed_by.iter().any(|b| are_joined(a, b)))
}

fn index(expr: &Expression) -> Option<usize> {
    expr.downcast_ref::<Column>().map(Column::index)
}
