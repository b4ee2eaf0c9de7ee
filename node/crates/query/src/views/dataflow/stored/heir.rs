//! Composes and stores the plan of a generation that inherits the state of a dataflow (ADR 0024).
//!
//! ```text
//! parts:   list of (node | origin: optional u64) | kept u64 | reading
//!          | measures: list of text | starts: positions | cut: the bytes of a progress
//! reading: "groups" | list of (aggregate u64 | first part u64 | list of (part u64 | column u64))
//!          or "result", or "sessions" | keys: list of u64
//! ```
//!
//! With `kept` = 0, the parts and the query are those of the predecessor, which may have no parts.
//! The cut then has only the time from which a partition without events is silent.

use std::collections::BTreeMap;

use alluvium_core::meta::holds::Positions;
use alluvium_core::meta::holds_codec::{decode_positions, encode_positions};
use alluvium_core::view::View;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;
use bytes::Bytes;
use datafusion::logical_expr::LogicalPlan;

use super::Planner;
use super::codec::{Decoder, Encoder, Result, malformed, unknown};
use crate::views::dataflow::inline::{HorizonView, ViewsRead};
use crate::views::dataflow::measures::{Pairing, Replacement, Rewritten};
use crate::views::dataflow::parts::{Part, Parts, Place, Reading};
use crate::views::dataflow::{Optimized, grouping_sets, optimize};
use crate::views::fold::maintained_part::text;

/// The generation from which a replacement is to inherit. It has the same options, or else the
/// same query and another `idle_after`.
pub(crate) struct Predecessor<'a> {
    pub view: &'a View,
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
    /// The calls of all its aggregates.
    pub measures: Vec<Measure>,
    /// True if the ends of the final sessions are unknown.
    pub lacks_session_ends: bool,
    /// The query over a scan of the former result, if it only adds columns to that.
    pub over_rows: Option<LogicalPlan>,
}

/// The call of an aggregate function.
pub(crate) struct Measure {
    /// The call as a user would write it.
    pub text: String,
    /// Its index among the predecessor's measures, unless it is new.
    pub source: Option<usize>,
    /// True if it is new, and reads only the retained events.
    pub is_late: bool,
}

impl Planner<'_> {
    /// Plans the query so that it keeps the state of a predecessor with `former_query`, if it can.
    pub fn inherit(
        &self,
        former_query: &LogicalPlan,
        predecessor: &Predecessor<'_>,
    ) -> Option<HeirPlan> {
        let former = Planner { options: &predecessor.view.definition.options, ..*self };
        let mut stored = self.decode(predecessor.stored).ok()?;
        if former.lower(&stored).ok()?.fingerprint != predecessor.plan.fingerprint {
            return None;
        }
        stored.parts = stored.parts.filter(|parts| !parts.all.is_empty());
        if former.options.idle_after == self.options.idle_after {
            self.with_other_query(former_query, &stored, predecessor)
        } else {
            self.with_other_idle_after(stored, predecessor)
        }
    }

    /// Returns the plan of the predecessor, with the mark that all its state is kept.
    fn with_other_idle_after(
        &self,
        mut stored: Optimized,
        predecessor: &Predecessor<'_>,
    ) -> Option<HeirPlan> {
        let (all, reading, texts) = match stored.parts.take() {
            Some(Parts { all, reading, measures, .. }) => (all, reading, measures),
            None => (Vec::new(), Reading::Result, Vec::new()),
        };
        let measures = texts.iter().enumerate().map(|(index, call)| Measure {
            text: call.clone(),
            source: Some(index),
            is_late: false,
        });
        let measures = Vec::from_iter(measures);
        let mut cut = Progress::default();
        cut.marks.closed.since = predecessor.view.created_at;
        let starts = Positions::new();
        stored.parts = Some(Parts { all, kept: 0, reading, measures: texts, starts, cut });

        let plan = self.lower(&stored).ok().filter(|plan| plan.heritage.is_some())?;
        let bytes = self.store(stored, &plan).ok()?;
        Some(HeirPlan { bytes, measures, lacks_session_ends: false, over_rows: None })
    }

    /// Tries each way in which the query can read the rows of the predecessor.
    fn with_other_query(
        &self,
        former_query: &LogicalPlan,
        former_stored: &Optimized,
        predecessor: &Predecessor<'_>,
    ) -> Option<HeirPlan> {
        let replacement = Replacement {
            state: self.state,
            options: self.options,
            query: self.query,
            former_query,
            former_stored,
            former_plan: predecessor.plan,
            pairing: &Pairing::of(self.query, former_query).ok()?,
        };

        // All parts of the predecessor are kept, with the nodes that they have there.
        let known = former_stored.parts.as_ref();
        let all = known.iter().flat_map(|parts| &parts.all);
        let parts = Parts {
            all: all.map(|part| Part { origin: None, ..part.clone() }).collect(),
            kept: known.map_or(0, |parts| parts.all.len()),
            reading: known.map_or(Reading::Groups(BTreeMap::new()), |it| it.reading.clone()),
            measures: Vec::new(),
            starts: predecessor.starts.clone(),
            cut: predecessor.cut.clone(),
        };

        // The groups come first, because they allow any query above them.
        let mut numbers = 0..replacement.pairing.extensions.len();
        let over_result =
            |number| self.attempt(&replacement, replacement.over_result(parts.clone(), number));
        let heir = self
            .attempt(&replacement, replacement.over_groups(parts.clone()))
            .or_else(|| self.over_groups_of_sets(&replacement, parts.clone()))
            .or_else(|| numbers.find_map(over_result));
        heir.or_else(|| {
            let rewritten = replacement.over_rows(parts).ok()??;
            let over_rows = Some(rewritten.query.clone());
            Some(HeirPlan { over_rows, ..self.compose(&replacement, rewritten).ok()? })
        })
    }

    /// Reads the groups of the plain aggregates that compute the grouping sets, if there are any.
    fn over_groups_of_sets(&self, replacement: &Replacement<'_>, parts: Parts) -> Option<HeirPlan> {
        // A further set would cover fewer events than the others.
        let mut extensions = replacement.pairing.extensions.iter();
        if extensions.any(|it| grouping_sets::has_sets(&it.aggregate) && it.former.is_none()) {
            return None;
        }
        let own = grouping_sets::expand_all(self.query).ok().filter(|it| it.transformed)?;
        let former = grouping_sets::expand_all(replacement.former_query).ok()?;
        let (query, former_query) = (&own.data, &former.data);
        let pairing = &Pairing::of(query, former_query).ok()?;
        let expanded = Replacement { query, former_query, pairing, ..*replacement };
        self.attempt(&expanded, expanded.over_groups(parts))
    }

    /// Composes the outcome of a rewrite, unless either fails.
    fn attempt(
        &self,
        replacement: &Replacement<'_>,
        rewritten: Result<Option<Rewritten>, SqlError>,
    ) -> Option<HeirPlan> {
        let rewritten = rewritten.transpose()?;
        let composed = rewritten.map_err(Into::into).and_then(|it| self.compose(replacement, it));
        let composed = composed.inspect_err(|error| {
            tracing::debug!(%error, "the replacement of a view cannot inherit in this way");
        });
        composed.ok()
    }

    /// Adds the present version of each contained view that has gained columns.
    fn with_added_columns(&self, mut stored: ViewsRead) -> Result<ViewsRead> {
        for (name, present) in &self.views.with_horizon {
            let columns = Vec::from_iter(0..present.width());
            if HorizonView::find(&stored.with_horizon, name, &columns).is_none() {
                let mut added = present.clone();
                added.query = optimize(self.state, added.query, &added.view.definition.options)?;
                stored.with_horizon.insert(added.versioned_name(name), added);
            }
        }
        Ok(stored)
    }

    /// Optimizes a query over parts, and returns its stored form.
    fn compose(&self, replacement: &Replacement<'_>, rewritten: Rewritten) -> Result<HeirPlan> {
        let Rewritten { query, mut parts, extended } = rewritten;
        let mut measures = measures_of(replacement.pairing, &extended);

        // The predecessor may have numbered its calls with its grouping sets expanded.
        if let Some(Parts { measures: texts, .. }) = &replacement.former_stored.parts {
            for Measure { text, source, .. } in &mut measures {
                if source.is_some_and(|at| texts.get(at) != Some(text)) {
                    *source = texts.iter().position(|known| known == text).or(*source);
                }
            }
        }
        parts.measures = measures.iter().map(|measure| measure.text.clone()).collect();
        let query = optimize(self.state, query, self.options)?;
        let views = self.with_added_columns(replacement.former_stored.views.clone())?;
        let mut optimized = Optimized { query, views, parts: Some(parts) };
        let plan = self.lower(&optimized)?;

        // The cut names the gates by their nodes, which may have moved.
        if let Some((parts, heritage)) = optimized.parts.as_mut().zip(plan.heritage.as_ref()) {
            let origins = heritage.kept.origins(&plan.graph, &replacement.former_plan.graph);
            parts.cut.marks = parts.cut.marks.renumbered(&origins);
        }
        let lacks_session_ends = plan.heritage.as_ref().is_some_and(|own| own.kept.is_positional);
        Ok(HeirPlan {
            bytes: self.store(optimized, &plan)?,
            measures,
            lacks_session_ends,
            over_rows: None,
        })
    }
}

/// Lists the calls of the new query. Those that the `extended` aggregates gain are late.
fn measures_of(pairing: &Pairing, extended: &[usize]) -> Vec<Measure> {
    let mut measures = Vec::new();
    for (number, extension) in pairing.extensions.iter().enumerate() {
        let earlier = &pairing.formers[..extension.former.unwrap_or_default()];
        let first: usize = earlier.iter().map(|aggregate| aggregate.aggr_expr.len()).sum();
        for (call, source) in extension.aggregate.aggr_expr.iter().zip(&extension.sources) {
            let is_late = source.is_none() && extended.contains(&number);
            let source = source.map(|source| first + source);
            measures.push(Measure { text: text(call), source, is_late });
        }
    }
    measures
}

impl Encoder<'_> {
    pub fn parts(&mut self, parts: &Parts) -> Result<()> {
        self.list(&parts.all, |encoder, part| {
            encoder.node(&part.plan)?;
            encoder.optional(part.origin.as_ref(), Self::number)
        })?;
        self.number(&parts.kept)?;
        self.reading(&parts.reading)?;
        self.list(&parts.measures, |encoder, measure| encoder.text(measure))?;
        encode_positions(&mut self.writer, &parts.starts);
        self.writer.bytes(&parts.cut.encode());
        Ok(())
    }

    fn reading(&mut self, reading: &Reading) -> Result<()> {
        match reading {
            Reading::Groups(places) => {
                self.text("groups")?;
                self.list(&Vec::from_iter(places), |encoder, (aggregate, place)| {
                    encoder.number(aggregate)?;
                    encoder.number(&place.first)?;
                    encoder.list(&place.calls, |encoder, (part, column)| {
                        encoder.number(part)?;
                        encoder.number(column)
                    })
                })
            }
            Reading::Result => self.text("result"),
            Reading::Sessions(keys) => {
                self.text("sessions")?;
                self.list(keys, Self::number)
            }
        }
    }
}

impl Decoder<'_> {
    pub fn parts(&mut self) -> Result<Parts> {
        let all = self.list(Self::part)?;
        let kept = self.number()?;
        if all.len() < kept {
            return Err(malformed("a plan keeps more parts than it has"));
        }
        let reading = match self.reader.text()? {
            "groups" => Reading::Groups(self.list(Self::place)?.into_iter().collect()),
            "result" => Reading::Result,
            "sessions" => Reading::Sessions(self.list(Self::number)?),
            other => return Err(unknown(other)),
        };
        let measures = self.list(Self::text)?;
        let starts = decode_positions(&mut self.reader)?;
        let cut = Progress::decode(self.reader.bytes()?)?;
        Ok(Parts { all, kept, reading, measures, starts, cut })
    }

    fn part(&mut self) -> Result<Part> {
        let plan = self.node()?;
        Ok(Part { plan, origin: self.optional(Self::number)? })
    }

    fn place(&mut self) -> Result<(usize, Place)> {
        let aggregate = self.number()?;
        let first = self.number()?;
        let calls = self.list(|decoder| Ok((decoder.number()?, decoder.number()?)))?;
        Ok((aggregate, Place { first, calls }))
    }
}
