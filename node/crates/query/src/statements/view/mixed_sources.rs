//! Extends an erasure to the other streams that a dataflow mixes with the erased one.
//!
//! After a union, or in the `coalesce` of a full join, a stored key may stem from either input. It
//! is then erased from both, and the rows of the other come back as far as its events are retained.

use alluvium_core::meta::erasures::KeyColumns;
use alluvium_core::stream::Stream;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_views::dataflow::{ErasurePlan, Node, Obstacle, Operator};
use alluvium_views::fold::is_measurement;

use super::dataflow_erasure::{Effect, key_columns, sources_of};
use super::named_keys::NamedKeys;

const MIXES_NUMBERS: Obstacle = "mixes the rows of the stream with those of another, in which equal \
                                 numbers may mean other things and whose events are gone";

const MERGES_KEYS: Obstacle = "shows the key only as a choice among both inputs of a full join \
                               that is on other columns, so it cannot tell whose value a row has";

/// What the sources that a view mixes with the erased ones would lose.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    /// Their events can be read again.
    Nothing,
    /// They lose the history of the key.
    History,
    /// They lose that of an equal number in a column of another name, which may mean a supplier.
    OtherNumbers,
}

impl Effect {
    /// Plans an erasure that the stream's own sources cannot make alone.
    pub(super) fn plan_with_others(
        &mut self,
        plan: &DataflowPlan,
        keys: &NamedKeys,
        has_expired: &dyn Fn(&Stream) -> bool,
    ) -> Result<ErasurePlan, Obstacle> {
        let own = self.erased.clone();
        let loss = self.add_united(plan, keys, has_expired);

        // Only a join on two columns says that their numbers mean the same.
        let is_union = |node: &Node| matches!(node.operator, Operator::Union);
        let by_names = match loss {
            Loss::OtherNumbers if plan.graph.nodes.iter().any(is_union) => {
                return Err(MIXES_NUMBERS);
            }
            Loss::OtherNumbers => Err(MIXES_NUMBERS),
            Loss::Nothing | Loss::History => plan.graph.plan_erasure(&self.erased, &self.paths),
        };
        let united = by_names.or_else(|it| self.find_joined_columns(plan, keys).ok_or(it))?;
        if loss != Loss::Nothing && plan.graph.unmatches_others(&united, &own) {
            return Err(MERGES_KEYS);
        }
        Ok(united)
    }

    /// Adds the sources that a union or a full join mixes with the erased ones.
    fn add_united(
        &mut self,
        plan: &DataflowPlan,
        keys: &NamedKeys,
        has_expired: &dyn Fn(&Stream) -> bool,
    ) -> Loss {
        let united = plan.graph.united_with(&self.erased);
        let are_numbers = keys.values().all(|values| is_measurement(values.data_type()));
        let rereads_all = plan.graph.can_reread() && !plan.graph.has_horizon();
        let is_apart = self.has_unmixed_part(plan);
        let mut loss = Loss::Nothing;
        for (source, schema) in sources_of(plan) {
            if !united.contains(&(source as u16)) {
                continue;
            }
            let stream = &plan.streams[plan.scans[source].stream];
            let is_whole = rereads_all && !has_expired(stream);

            // Rows that the view tells apart must not be lost because their columns are namesakes.
            let columns = key_columns(keys, schema).filter(|_| is_whole || !is_apart);
            loss = loss.max(match columns {
                _ if is_whole => Loss::Nothing,
                None if are_numbers => Loss::OtherNumbers,
                _ => Loss::History,
            });
            self.erased.insert(source as u16, columns.unwrap_or_default());
            self.united.insert(stream.definition.name.clone());
        }
        loss
    }

    /// Returns true if the view has some part of the key only from the erased sources. A full join
    /// on the tenant, for example, mixes the tenants of its inputs but not their customers.
    fn has_unmixed_part(&self, plan: &DataflowPlan) -> bool {
        let parts = self.erased.values().map(Vec::len).min().unwrap_or(0);
        (0..parts).any(|part| {
            let sources = self.erased.iter().map(|(source, key)| (*source, vec![key[part]]));
            let paths = Vec::from_iter(self.paths.get(part).cloned());
            let alone = plan.graph.plan_erasure(&KeyColumns::from_iter(sources), &paths);
            alone.is_ok_and(|alone| alone.has_tasks())
        })
    }

    /// Adds the sources of the rows that an outer join before a union shows, but has not stored.
    pub(super) fn add_rereads(
        &mut self,
        plan: &DataflowPlan,
        keys: &NamedKeys,
        has_expired: &dyn Fn(&Stream) -> bool,
    ) -> Result<(), Obstacle> {
        let are_numbers = keys.values().all(|values| is_measurement(values.data_type()));
        for source in &self.plan.reread_sources {
            let stream = &plan.streams[plan.scans[*source].stream];
            if are_numbers && (has_expired(stream) || !plan.graph.can_reread()) {
                return Err(MIXES_NUMBERS);
            }
            self.erased.entry(*source as u16).or_default();
        }

        // The copies plan with these sources too.
        plan.graph.plan_erasure(&self.erased, &self.paths).map(drop)
    }

    /// Finds the columns in which the other input of a full join has the key under other names.
    /// Only with those can the `coalesce` of both inputs be searched.
    fn find_joined_columns(
        &mut self,
        plan: &DataflowPlan,
        keys: &NamedKeys,
    ) -> Option<ErasurePlan> {
        let lacks_key =
            |source: usize| self.erased.get(&(source as u16)).is_some_and(Vec::is_empty);
        let mut sources = sources_of(plan).into_iter().filter(|_| self.paths.is_empty());
        let (source, schema) = sources.find(|(source, _)| lacks_key(*source))?;

        // Each part must have exactly one column with which it can be erased alone.
        let mut key = Vec::new();
        for (part, values) in keys.values().enumerate() {
            let only_part = |columns: &[u16]| Vec::from_iter(columns.get(part).copied());
            let mut alone = KeyColumns::from_iter(
                self.erased.iter().map(|(source, columns)| (*source, only_part(columns))),
            );
            if plan.graph.plan_erasure(&alone, &[]).is_ok() {
                // The view tells the inputs apart, so the other must keep its rows.
                return None;
            }
            let mut found = (0..).zip(schema.fields()).filter(|(column, field)| {
                alone.insert(source as u16, vec![*column]);
                field.data_type() == values.data_type()
                    && plan.graph.plan_erasure(&alone, &[]).is_ok()
            });
            key.push(found.next().filter(|_| found.next().is_none())?.0);
        }

        let mut erased = self.erased.clone();
        erased.insert(source as u16, key);
        let found = plan.graph.plan_erasure(&erased, &[]).ok()?;
        self.erased = erased;
        Some(found)
    }
}
