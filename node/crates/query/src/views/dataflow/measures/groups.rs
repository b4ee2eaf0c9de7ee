//! Rewrites a query so that it reads the groups of its predecessor's aggregates.
//!
//! All other operators are built again, from those groups, from tables and from the streams that
//! have all their events. They may therefore differ from the predecessor's in any way.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::{Aggregate, LogicalPlan, Projection};

use super::equality::Shape;
use super::{Extension, Replacement, Rewritten, aggregates_of, columns_of, left_join, named_like};
use crate::views::dataflow::grouping_sets::has_sets;
use crate::views::dataflow::inline::mirror_number;
use crate::views::dataflow::parts::{Part, Parts, Place, Reading, last_aggregate};
use crate::views::dataflow::stored::as_stored;
use crate::views::dataflow::{builder_for, lowered, optimize};
use crate::views::placeholder::stream_of;

/// Some aggregates by their numbers, each with the place of the former one that it extends.
type Chosen = BTreeMap<usize, Option<Place>>;

impl Replacement<'_> {
    /// Returns the query over groups, unless that would lose history. `parts` has those of the
    /// predecessor.
    pub fn over_groups(&self, mut parts: Parts) -> Result<Option<Rewritten>, SqlError> {
        let Reading::Groups(known) = parts.reading.clone() else { return Ok(None) };

        // The places number the calls, so they are void once a contained view has gained one.
        let calls: usize = self.pairing.formers.iter().map(|it| it.aggr_expr.len()).sum();
        if self.former_stored.parts.as_ref().is_some_and(|stored| stored.measures.len() != calls) {
            return Ok(None);
        }
        let chosen = self.choose(&mut parts, known)?;
        parts.kept = parts.all.len();

        // Outside those aggregates, neither query may need an event that is gone.
        let extensions = Vec::from_iter(chosen.keys().map(|it| &self.pairing.extensions[*it]));
        let own = Vec::from_iter(extensions.iter().map(|it| &it.aggregate));
        let formers = extensions.iter().filter_map(|it| self.pairing.formers.get(it.former?));
        let is_whole = |stream: &Stream| has_all_events(stream, &parts);
        if parts.kept == 0
            || !reads_only(self.query, &own, &is_whole)?
            || !reads_only(self.former_query, &Vec::from_iter(formers), &is_whole)?
        {
            return Ok(None);
        }

        // Add the new parts, and put the parts in the place of each aggregate.
        let mut places = BTreeMap::new();
        for (number, former) in chosen {
            let extension = &self.pairing.extensions[number];
            places.insert(number, self.extend(extension, former.as_ref(), &mut parts)?);
        }
        let query = self.query.clone().rewrite_all_down(|node| {
            let found = self.pairing.number_of(&node).and_then(|it| places.get_key_value(&it));
            let Some((number, place)) = found else { return Ok(Transformed::no(node)) };
            Ok(Transformed::yes(joined(&self.pairing.extensions[*number], place, &parts)?))
        })?;
        let extended = places.keys().copied().collect();
        parts.reading = Reading::Groups(places);
        Ok(Some(Rewritten { query: query.data, parts, extended }))
    }

    /// Chooses the topmost aggregates of events that parts can compute, and adds the kept parts
    /// that are missing. `known` has the places of the former aggregates.
    fn choose(
        &self,
        parts: &mut Parts,
        mut known: BTreeMap<usize, Place>,
    ) -> Result<Chosen, SqlError> {
        let mut chosen = Chosen::new();
        self.query.visit_all(|node| {
            let Some(number) = self.pairing.number_of(node) else {
                return Ok(TreeNodeRecursion::Continue);
            };
            let is_correlated = !node.all_out_ref_exprs().is_empty();
            // A part is one operator, so grouping sets can be chosen only once they are expanded.
            let is_plain = !has_sets(&self.pairing.extensions[number].aggregate);
            if is_correlated || !is_plain || reads_only(node, &[], &|_| false)? {
                return Ok(TreeNodeRecursion::Continue);
            }

            if let Some(former) = self.pairing.extensions[number].former {
                if self.former_stored.parts.is_none() && !known.contains_key(&former) {
                    let place = self.keep(&self.pairing.formers[former], parts)?;
                    known.extend(place.map(|place| (former, place)));
                }
                chosen.extend(known.get(&former).map(|place| (number, Some(place.clone()))));
            } else if aggregates_of(node)?.len() == 1
                && reads_only(node, &[], &|stream| parts.starts.contains_key(&stream.id))?
            {
                // An aggregate that is new as a whole counts from the retained events too.
                chosen.insert(number, None);
            }
            let is_chosen = chosen.contains_key(&number);
            Ok(if is_chosen { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
        })?;
        Ok(chosen)
    }

    /// Adds a former aggregate as a part, if the predecessor has all its groups. It has not if the
    /// horizon frees them, or if the optimizer has moved a later condition below the aggregate.
    fn keep(&self, aggregate: &Aggregate, parts: &mut Parts) -> Result<Option<Place>, SqlError> {
        let views = &self.former_stored.views;
        let fingerprint = |plan: &LogicalPlan| {
            let alone = lowered(self.state, plan, None, &[], views, self.options);
            alone.ok().map(|it| it.fingerprint)
        };

        // Find the node of each aggregate that the predecessor runs.
        let running = &self.former_stored.query;
        let mut builder = builder_for(self.state, views, self.options);
        builder.lower(running)?;
        let mut nodes = BTreeMap::new();
        for plan in aggregates_of(running)?.into_iter().map(LogicalPlan::Aggregate) {
            nodes.extend(fingerprint(&plan).zip(builder.lowered.get(&plan).map(|it| it.node)));
        }
        nodes.retain(|_, node| !self.former_plan.graph.frees(*node));

        // Look for one with the operators of the part.
        let mut plan =
            optimize(self.state, LogicalPlan::Aggregate(aggregate.clone()), self.options)?;
        let keys = aggregate.group_expr.len();
        let origin_of =
            |part: &LogicalPlan| nodes.get(&fingerprint(last_aggregate(part)?)?).copied();
        if origin_of(&plan).is_none() {
            plan = self.with_running_aggregate(plan)?;
        }
        let Some(origin) = origin_of(&plan) else { return Ok(None) };
        let columns = keys..plan.schema().fields().len();
        let first = parts.push(Part { plan, origin: Some(origin) });
        Ok(Some(Place { first, calls: columns.map(|column| (first, column)).collect() }))
    }

    /// Replaces the last aggregate of an optimized plan by one with the same shape that the
    /// predecessor runs, if there is one. A rename adds projections to the query, which the stored
    /// plan lacks.
    fn with_running_aggregate(&self, plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
        let own = last_aggregate(&plan).and_then(|it| as_stored(self.state, it));
        let Some(own) = own else { return Ok(plan) };
        let shape = Shape::of(&own)?;
        let mut all =
            aggregates_of(&self.former_stored.query)?.into_iter().map(LogicalPlan::Aggregate);
        let running = all.find(|it| Shape::of(it).is_ok_and(|other| other == shape));
        let Some(running) = running.map(Arc::new) else { return Ok(plan) };

        let replaced = plan.transform_down(|node| {
            if !matches!(node, LogicalPlan::Aggregate(_)) {
                return Ok(Transformed::no(node));
            }
            let columns = named_like(columns_of(running.schema()), node.schema());
            let renamed = Projection::try_new(columns, Arc::clone(&running))?;
            Ok(Transformed::new(LogicalPlan::Projection(renamed), true, TreeNodeRecursion::Jump))
        })?;
        Ok(replaced.data)
    }

    /// Adds the part for the new calls of an aggregate, if it needs one, and returns its place.
    fn extend(
        &self,
        extension: &Extension,
        former: Option<&Place>,
        parts: &mut Parts,
    ) -> Result<Place, SqlError> {
        let new = parts.all.len();
        if former.is_none() || extension.sources.contains(&None) {
            let plan = match former {
                Some(former) if extension.session().is_some() => {
                    extension.part_in_all_sessions(parts.scan(former.first)?)?
                }
                _ => extension.new_part()?,
            };
            let plan = optimize(self.state, plan, self.options)?;
            parts.push(Part { plan, origin: None });
        }

        let mut added = (extension.key_count()..).map(|column| (new, column));
        let calls = extension.sources.iter().map(|source| match source {
            Some(source) => former?.calls.get(*source).copied(),
            None => added.next(),
        });
        let calls = calls.collect::<Option<_>>();
        let calls = calls.ok_or_else(|| SqlError::internal("a stored plan lacks an aggregate"))?;
        Ok(Place { first: former.map_or(new, |former| former.first), calls })
    }
}

/// Returns a query over parts with the rows and columns of an aggregate.
fn joined(extension: &Extension, place: &Place, parts: &Parts) -> Result<LogicalPlan, SqlError> {
    let mut rows = parts.scan(place.first)?;
    let keys = columns_of(rows.schema())[..extension.key_count()].to_vec();
    let mut values = keys.clone();
    let mut present = vec![place.first];
    for (index, &(part, column)) in place.calls.iter().enumerate() {
        let scan = parts.scan(part)?;
        let value = columns_of(scan.schema()).swap_remove(column);
        values.push(if part == place.first { value } else { extension.or_empty(index, &value)? });
        if !present.contains(&part) {
            present.push(part);
            rows = left_join(rows, &keys, scan)?;
        }
    }
    let values = named_like(values, &extension.aggregate.schema);
    Ok(LogicalPlan::Projection(Projection::try_new(values, Arc::new(rows))?))
}

fn has_all_events(stream: &Stream, parts: &Parts) -> bool {
    let starts = parts.starts.get(&stream.id);
    starts.is_some_and(|starts| starts.0.values().all(|start| *start == Offset::ZERO))
}

/// Returns true if, outside the `skipped` aggregates, a plan reads nothing but tables and the
/// streams that pass a test.
fn reads_only(
    plan: &LogicalPlan,
    skipped: &[&Aggregate],
    test: &dyn Fn(&Stream) -> bool,
) -> Result<bool, SqlError> {
    let mut passes = true;
    plan.visit_all(|node| {
        // Like a table, a mirrored view has all its rows.
        if let LogicalPlan::TableScan(scan) = node
            && mirror_number(scan).is_none()
        {
            let stream = stream_of(scan);
            passes &= stream.is_some_and(|it| it.definition.schema.is_table() || test(&it));
        }
        let is_skipped = matches!(node, LogicalPlan::Aggregate(it) if skipped.contains(&it));
        Ok(if is_skipped { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
    })?;
    Ok(passes)
}
