//! Lowers the plan of a generation that has inherited state (ADR 0024).
//!
//! Such a plan has *parts*, which its query and later parts scan like tables. They are lowered
//! first, in order, and share no operator. A part that is kept therefore has the same nodes in the
//! graph of the next generation, and a new part has nodes that can be built from events.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::meta::holds::Positions;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::plan::Heritage;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Kept, KeptRows, KeptSessions, NodeId, Operator, Progress};
use arrow::datatypes::{Field, FieldRef, Schema};
use datafusion::common::{DFSchemaRef, TableReference};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};

use super::builder::{Builder, Edge};
use super::session_events;
use super::session_markers::reach_of;
use crate::views::placeholder::{Placeholder, PlaceholderKind};

/// The name by which later parts scan the aggregate of the first, in [`Reading::Sessions`].
const SESSIONS: &str = "sessions of part 1";

/// The parts of a plan, and what the predecessor had of them.
#[derive(Clone)]
pub(super) struct Parts {
    pub all: Vec<Part>,
    /// The number of leading parts that have the predecessor's state. It is 0 if the whole plan
    /// has, because only `idle_after` differs.
    pub kept: usize,
    pub reading: Reading,
    /// See [`Heritage::measures`].
    pub measures: Vec<String>,
    /// The first events that the other parts read.
    pub starts: Positions,
    /// The frontiers and watermarks that the predecessor had at some time before it was replaced.
    pub cut: Progress,
}

#[derive(Clone)]
pub(super) struct Part {
    /// It is optimized.
    pub plan: LogicalPlan,
    /// The node of its aggregate in a predecessor without parts.
    pub origin: Option<NodeId>,
}

/// What a query reads of its predecessor.
#[derive(Clone)]
pub(super) enum Reading {
    /// Groups: every part is an aggregate. This has the places of the query's, by their numbers.
    Groups(BTreeMap<usize, Place>),
    /// The result, which is the last kept part.
    Result,
    /// The result, followed by the last time of each session. This has the columns of the keys.
    Sessions(Vec<usize>),
}

/// The parts that compute an aggregate of the query.
#[derive(Clone)]
pub(super) struct Place {
    /// The part that has every group.
    pub first: usize,
    /// The part and the column of each call.
    pub calls: Vec<(usize, usize)>,
}

/// The rows of a part that has been lowered.
pub(super) type LoweredPart = (Edge, DFSchemaRef);

/// Returns the name of a part. No view can have it.
fn name_of(part: usize) -> String {
    format!("part {}", part + 1)
}

/// Returns the last aggregate of an optimized plan, unless other rows reach the result too.
pub(super) fn last_aggregate(mut plan: &LogicalPlan) -> Option<&LogicalPlan> {
    while !matches!(plan, LogicalPlan::Aggregate(_)) {
        let [input] = plan.inputs()[..] else { return None };
        plan = input;
    }
    Some(plan)
}

/// Returns a scan of the rows of a plan. Its columns have distinct names, and may be null.
pub(super) fn scan_of(name: String, plan: &LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let mut fields = Vec::new();
    for (index, field) in plan.schema().fields().iter().enumerate() {
        let name = format!("{} ({})", field.name(), index + 1);
        fields.push(Field::clone(field).with_name(name).with_nullable(true));
    }
    let table =
        Placeholder::new(PlaceholderKind::View(name.clone()), Arc::new(Schema::new(fields)));
    let source = provider_as_source(Arc::new(table));
    Ok(LogicalPlanBuilder::scan(TableReference::bare(name), source, None)?.build()?)
}

fn no_aggregate() -> SqlError {
    SqlError::internal("a part of the plan is no aggregate")
}

impl Parts {
    /// Adds a part, and returns its number.
    pub fn push(&mut self, part: Part) -> usize {
        self.all.push(part);
        self.all.len() - 1
    }

    pub fn scan(&self, part: usize) -> Result<LogicalPlan, SqlError> {
        scan_of(name_of(part), &self.all[part].plan)
    }

    /// Returns a scan of the aggregate of the first part.
    pub fn scan_sessions(&self) -> Result<LogicalPlan, SqlError> {
        scan_of(SESSIONS.to_owned(), last_aggregate(&self.all[0].plan).ok_or_else(no_aggregate)?)
    }

    /// Returns true if some node of the parts that are not kept passes a test.
    fn has_new_node(&self, test: fn(&LogicalPlan) -> bool) -> bool {
        let mut open = Vec::from_iter(self.all[self.kept..].iter().map(|part| &part.plan));
        while let Some(node) = open.pop() {
            if test(node) {
                return true;
            }
            open.extend(node.inputs());
        }
        false
    }

    /// Completes a plan that was lowered with these parts.
    pub fn complete(&self, plan: &mut DataflowPlan, mut heritage: Heritage) {
        if self.kept == 0 {
            let nodes = plan.graph.nodes.len();
            let rows = KeptRows::Unchanged(self.cut.marks.closed.since);
            heritage.kept = Kept { nodes, rows, events: None, is_positional: true };
            heritage.scans = plan.scans.len();
        }
        let streams = Vec::from_iter(plan.scans.iter().map(|scan| plan.streams[scan.stream].id));
        plan.graph.hand_over(heritage.kept.nodes, &streams, &self.cut);
        plan.heritage = Some(heritage);
    }
}

impl Builder<'_> {
    /// Adds the operators of all parts to an empty graph, and returns what is kept of them.
    pub fn lower_parts(&mut self, parts: &Parts) -> Result<Heritage, SqlError> {
        let mut nodes = 0;
        let mut scans = 0;
        let mut groups = BTreeMap::new();
        let mut sessions = None;
        let mut events = None;
        for (number, Part { plan, origin, .. }) in parts.all.iter().enumerate() {
            let rows = self.lower(plan)?;
            if let (0, Reading::Sessions(keys)) = (number, &parts.reading) {
                sessions = Some(self.share_sessions(plan, keys)?);
            }
            events = events.or_else(|| self.share_session_events(plan));
            self.lowered.clear();

            // The filters and projections after an aggregate need not be the predecessor's.
            let reads_groups = matches!(parts.reading, Reading::Groups(_));
            let group = reads_groups.then(|| self.behind_maps(rows.node));
            if group.is_some_and(|it| !matches!(self.nodes[it].operator, Operator::Group(_))) {
                return Err(no_aggregate());
            }
            if number < parts.kept {
                nodes = group.unwrap_or(rows.node) + 1;
                groups.extend(group.map(|group| (group, origin.unwrap_or(group))));
                scans = self.scans.len();
            }
            self.parts.insert(name_of(number), (rows, Arc::clone(plan.schema())));
        }
        let rows = match sessions {
            Some(sessions) => KeptRows::Sessions(sessions),
            None if groups.is_empty() => KeptRows::Result,
            None => KeptRows::Groups(groups),
        };
        let events = events.filter(|_| parts.has_new_node(session_events::is_scan));
        let is_positional = (events.is_some() && rows == KeptRows::Result)
            || parts.has_new_node(|node| {
                reach_of(node).is_some_and(|reach| (1..i64::MAX).contains(&reach))
            });
        let kept = Kept { nodes, rows, events, is_positional };
        Ok(Heritage { kept, scans, starts: parts.starts.clone(), measures: parts.measures.clone() })
    }

    /// Lets later parts scan the aggregate of a plan that has just been lowered.
    fn share_sessions(
        &mut self,
        plan: &LogicalPlan,
        keys: &[usize],
    ) -> Result<KeptSessions, SqlError> {
        let aggregate = last_aggregate(plan).ok_or_else(no_aggregate)?;
        let rows = self.lower(aggregate)?;
        let group = rows.node;
        let lags = &self.bounds.nodes[group].lags;
        let lag = lags.get(keys.len()).copied().flatten();
        let Some(lag) = lag.filter(|_| lags.iter().flatten().count() == 1) else {
            return Err(SqlError::unsupported("the sessions are not freed by their last times"));
        };
        self.parts.insert(SESSIONS.to_owned(), (rows, Arc::clone(aggregate.schema())));
        Ok(KeptSessions { group, lag, keys: keys.to_vec() })
    }

    /// Takes some columns of the part with this name, if there is one.
    pub fn part_rows(
        &mut self,
        name: &str,
        columns: &[usize],
        fields: &[FieldRef],
    ) -> Result<Option<Edge>, SqlError> {
        let Some((rows, schema)) = self.parts.get(name).cloned() else { return Ok(None) };
        let names = schema.columns();
        let exprs = columns.iter().map(|it| names.get(*it).cloned().map(Expr::Column));
        let Some(exprs) = exprs.collect::<Option<Vec<Expr>>>() else {
            return Err(SqlError::internal("a scan has other columns than its part of the plan"));
        };
        let operator = format!("Rows of {name}");
        self.project((&rows, schema.as_ref()), &exprs, (fields, &[]), operator).map(Some)
    }
}
