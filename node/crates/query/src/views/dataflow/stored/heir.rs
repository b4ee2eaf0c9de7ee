//! Composes and stores the plan of a generation that inherits the state of a dataflow (ADR 0024).
//!
//! ```text
//! parts: list of node | kept u64 | places: optional list of (part u64 | column u64)
//!        | starts: positions | cut: the bytes of a progress
//! ```

use alluvium_core::meta::holds::Positions;
use alluvium_core::meta::holds_codec::{decode_positions, encode_positions};
use alluvium_core::view::ViewOptions;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_views::dataflow::Progress;
use bytes::Bytes;
use datafusion::logical_expr::LogicalPlan;

use super::Planner;
use super::codec::{Decoder, Encoder, Result, malformed};
use crate::views::dataflow::measures::{Extension, last_aggregate};
use crate::views::dataflow::parts::Parts;
use crate::views::dataflow::{Optimized, lowered, optimize};

/// The generation from which a replacement is to inherit. It has the same options.
pub(crate) struct Predecessor<'a> {
    /// Its stored plan.
    pub stored: &'a [u8],
    /// The plan that it runs.
    pub plan: &'a DataflowPlan,
    /// The first events that new aggregates can read.
    pub starts: &'a Positions,
    /// The progress of one of its copies, if it has a horizon.
    pub cut: &'a Progress,
}

/// The plan of the replacement.
pub(crate) struct HeirPlan {
    pub bytes: Bytes,
    /// For each of its aggregates, the index in the predecessor's query, unless it is new.
    pub sources: Vec<Option<usize>>,
}

impl Planner<'_> {
    /// Plans the query so that it keeps the state of a predecessor with `former_query`, if it can.
    pub fn inherit(
        &self,
        former_query: &LogicalPlan,
        predecessor: &Predecessor<'_>,
    ) -> Option<HeirPlan> {
        let extension = Extension::of(self.query, former_query)?;
        let attempt = |from_groups: bool| {
            let composed = self.compose(&extension, predecessor, from_groups);
            let composed = composed.inspect_err(|error| {
                tracing::debug!(%error, "the replacement of a view cannot inherit in this way");
            });
            composed.ok().flatten()
        };

        // The groups allow any query above them, but a horizon frees them.
        let from_groups = if predecessor.plan.graph.has_horizon() { None } else { attempt(true) };
        let bytes = from_groups.or_else(|| attempt(false))?;
        Some(HeirPlan { bytes, sources: extension.sources })
    }

    /// Returns the stored plan that reads the predecessor's groups, or else its result.
    fn compose(
        &self,
        extension: &Extension<'_>,
        predecessor: &Predecessor<'_>,
        from_groups: bool,
    ) -> Result<Option<Bytes>> {
        let former = self.decode(predecessor.stored)?;
        if self.lower(&former)?.fingerprint != predecessor.plan.fingerprint {
            return Ok(None);
        }

        // Choose the parts that are kept.
        let mut plans = former.parts.as_ref().map(|it| it.plans.clone()).unwrap_or_default();
        let mut places = None;
        if !from_groups {
            // Only the rows of an outlet at the result can move to another.
            let ViewOptions { retention, emit_final_after, .. } = self.options;
            let has_outlet = retention.is_some() || emit_final_after.is_some();
            if has_outlet && !predecessor.plan.graph.ends_with_outlet() {
                return Ok(None);
            }
            plans.push(former.query.clone());
        } else if let Some(parts) = &former.parts {
            places.clone_from(&parts.places);
        } else if let Some(first) = self.first_part(extension, &former)? {
            let columns = extension.key_count()..first.schema().fields().len();
            places = Some(Vec::from_iter(columns.map(|column| (0, column))));
            plans.push(first);
        }
        let kept = plans.len();
        let places = places.and_then(|former| extension.places(&former, kept));
        if from_groups && places.is_none() {
            return Ok(None);
        }

        // Add the new part, and the query over all of them.
        if let Some(part) = extension.new_part()? {
            plans.push(optimize(self.state, part, self.options)?);
        }
        let starts = predecessor.starts.clone();
        let parts = Parts { plans, kept, places, starts, cut: predecessor.cut.clone() };
        let query = match &parts.places {
            Some(places) => extension.over_groups(&parts, places)?,
            None => extension.over_result(&parts)?,
        };
        let Some(query) = query else { return Ok(None) };
        let query = optimize(self.state, query, self.options)?;
        let optimized = Optimized { query, views: former.views, parts: Some(parts) };
        let plan = self.lower(&optimized)?;
        self.store(optimized, &plan).map(Some)
    }

    /// Returns the former aggregate as a part, if the `former` plan begins with the same operators.
    /// It does not if the optimizer has moved a condition of `HAVING` below the aggregate.
    fn first_part(
        &self,
        extension: &Extension<'_>,
        former: &Optimized,
    ) -> Result<Option<LogicalPlan>> {
        let part = optimize(self.state, extension.former_part(), self.options)?;
        let mut fingerprints = Vec::new();
        for plan in [&part, &former.query] {
            let Some(aggregate) = last_aggregate(plan) else { return Ok(None) };
            let plan = LogicalPlan::Aggregate(aggregate.clone());
            let plan = lowered(self.state, &plan, None, &[], &former.views, self.options)?;
            fingerprints.push(plan.fingerprint);
        }
        Ok((fingerprints[0] == fingerprints[1]).then_some(part))
    }
}

impl Encoder<'_> {
    pub fn parts(&mut self, parts: &Parts) -> Result<()> {
        self.list(&parts.plans, Self::node)?;
        self.number(&parts.kept)?;
        self.optional(parts.places.as_deref(), |encoder, places| {
            encoder.list(places, |encoder, (part, column)| {
                encoder.number(part)?;
                encoder.number(column)
            })
        })?;
        encode_positions(&mut self.writer, &parts.starts);
        self.writer.bytes(&parts.cut.encode());
        Ok(())
    }
}

impl Decoder<'_> {
    pub fn parts(&mut self) -> Result<Parts> {
        let plans = self.list(Self::node)?;
        let kept = self.number()?;
        if kept == 0 || plans.len() < kept {
            return Err(malformed("a plan keeps none of its parts, or more than it has"));
        }
        let places = self.optional(|decoder| {
            decoder.list(|decoder| Ok((decoder.number()?, decoder.number()?)))
        })?;
        let starts = decode_positions(&mut self.reader)?;
        let cut = Progress::decode(self.reader.bytes()?)?;
        Ok(Parts { plans, kept, places, starts, cut })
    }
}
