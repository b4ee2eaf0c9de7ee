//! Plans the two ends of a view with a horizon: the gates at which events expire, and the outlets
//! at which rows become final and are dropped. A dataflow that reads such a view gets its gates and
//! outlets too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_core::view::ViewOptions;
use alluvium_dataflow::bound::StateBound;
use alluvium_dataflow::plan::Note;
use alluvium_formats::columns::scan_schema;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    Delays, Expiry, Gate, Handover, NodeId, Operator, Outlet, OutletRule,
};
use arrow::datatypes::FieldRef;
use datafusion::common::DFSchema;
use datafusion::logical_expr::Expr;

use super::builder::{Builder, Edge, unstorable};
use super::calendar::is_time_or_date;
use super::inline::HorizonView;
use super::lags::is_time;

/// What has been planned of the horizons in a graph.
#[derive(Default)]
pub(super) struct Horizons {
    /// The views with a horizon that the graph reads, by name. Their queries are optimized.
    pub views: BTreeMap<String, HorizonView>,
    /// The creation of the one whose operators are being added.
    view_created_at: Option<Time>,
    /// The streams that have a gate.
    gated: BTreeSet<StreamId>,
    outlets: BTreeMap<NodeId, OutletRule>,
}

/// Returns the options of the horizon, if a view has one.
pub(super) fn delays_of(options: &ViewOptions) -> Option<Delays> {
    let final_after = options.horizon_delay()?;
    let idle_after = options.idle_after.filter(|idle_after| *idle_after != ViewOptions::FOREVER);
    Some(Delays { lateness: options.lateness, final_after, idle_after })
}

impl Builder<'_> {
    /// Adds the events of a stream that have not expired, with these columns of its scan schema.
    pub fn events(&mut self, stream: Arc<Stream>, columns: Vec<usize>) -> Result<Edge, SqlError> {
        let all = scan_schema(&stream.definition.schema);
        let time = stream.definition.event_time.filter(|it| is_time(all.field(*it).data_type()));
        let Some((time, delays)) = time.zip(self.bounds.delays) else {
            // The lag tells which state a horizon would free.
            let place = columns.iter().position(|column| Some(*column) == time);
            let events = self.source(stream, columns)?;
            if let Some(place) = place {
                self.bounds.nodes[events.node].lags[place] = Some(0);
            }
            return Ok(events);
        };

        // The gate also reads the last three columns: the partition, offset and append time.
        let width = all.fields().len();
        let needed = [time, width - 3, width - 2, width - 1];
        let read = BTreeSet::from_iter(columns.iter().copied().chain(needed));
        let place = |column: usize| read.range(..column).count();
        let parents = stream.partitions().filter_map(|(child, _)| {
            let (parent, split) = stream.definition.ancestors(child).next()?;
            Some((child.0, (parent.0, split)))
        });
        let gate = Gate {
            delays,
            partitions: stream.definition.routed_partitions(),
            parents: parents.collect(),
            columns: needed.map(place),
            counts: self.horizons.gated.insert(stream.id),
            view_created_at: self.horizons.view_created_at,
            handover: Handover::default(),
        };
        let source = self.source(stream, read.iter().copied().collect())?;
        self.bounds.nodes[source.node].lags[place(time)] = Some(0);
        let why = "an event that is older than the horizon of its partition is counted as expired";
        let note = Note::new(format!("Watermark: {}", all.field(time).name()), why);
        let events =
            self.add(Operator::Gate(gate), &[&source], Arc::clone(&source.schema), note)?;

        // Leave out the columns that only the gate needs.
        let schema = DFSchema::try_from(events.schema.as_ref().clone())?;
        let names = schema.columns();
        let places = Vec::from_iter(columns.into_iter().map(place));
        let exprs = Vec::from_iter(places.iter().map(|it| Expr::Column(names[*it].clone())));
        let fields = Vec::from_iter(places.iter().map(|it| Arc::clone(&schema.fields()[*it])));
        self.project((&events, &schema), &exprs, (&fields, &[]), "Columns of the query")
    }

    /// Adds the operators of a view with a horizon, and takes these columns of its rows.
    pub fn view_rows(
        &mut self,
        name: &str,
        columns: &[usize],
        fields: &[FieldRef],
    ) -> Result<Edge, SqlError> {
        let found = HorizonView::find(&self.horizons.views, name, columns);
        let Some(HorizonView { view, query }) = found.cloned() else {
            return Err(SqlError::internal(format!("view \"{name}\" was not inlined")));
        };

        // The view has its own options, so it shares no operator with its reader.
        let options = &view.definition.options;
        let delays = std::mem::replace(&mut self.bounds.delays, delays_of(options));
        let created_at = self.horizons.view_created_at.replace(view.created_at);
        let lowered = std::mem::take(&mut self.lowered);
        let first = self.nodes.len();
        let rows = self.lower(&query)?;

        // The reader keeps the effect of rows that retention drops, as it does that of events.
        self.add_outlets(first, &rows, &ViewOptions { retention: None, ..options.clone() })?;
        self.bounds.delays = delays;
        self.horizons.view_created_at = created_at;
        self.lowered = lowered;

        let names = query.schema().columns();
        let exprs = Vec::from_iter(columns.iter().map(|it| Expr::Column(names[*it].clone())));
        let operator = format!("Rows of {name}");
        let edge = self.project((&rows, query.schema()), &exprs, (fields, &[]), operator)?;

        // An outlet does not look at lists of times, and may hold a row beyond their lag.
        let lags = self.bounds.nodes[edge.node].lags.iter_mut().zip(fields);
        lags.filter(|(_, field)| !is_time_or_date(field.data_type()))
            .for_each(|(lag, _)| *lag = None);
        Ok(edge)
    }

    /// Plans what the horizon does once all operators are added. Returns that, and what bounds the
    /// state of each node and of the result.
    pub fn expiry(
        &mut self,
        result: &Edge,
        options: &ViewOptions,
    ) -> Result<(Expiry, Vec<Option<StateBound>>), SqlError> {
        let has_gate = self.nodes.iter().any(|node| matches!(node.operator, Operator::Gate(_)));
        if self.bounds.delays.is_some() && !has_gate {
            return Err(SqlError::invalid(
                "final_after, retention and EMIT FINAL are measured in event time, but no stream \
                 of this view has one: CREATE STREAM … WITH (event_time = 'column')",
            ));
        }
        self.add_outlets(0, result, options)?;
        let mut outlets = Vec::new();
        for (&node, &rule) in &self.horizons.outlets {
            let schema = &self.nodes[node].schema;
            let times = self.bounds.row_times(node, schema);
            outlets.push(Outlet::new(node, schema, times, rule).map_err(unstorable)?);
        }
        let lifetimes = std::mem::take(&mut self.bounds.lifetimes);

        let mut bounds = Vec::from_iter(self.bounds.nodes.iter().map(|node| node.state));
        bounds.push(Some(match options.retention {
            Some(_) => StateBound::Retention,
            None if self.bounds.nodes[result.node].is_finite => StateBound::Input,
            None => StateBound::Nothing,
        }));
        Ok((Expiry { lifetimes, outlets }, bounds))
    }

    /// Plans `EMIT FINAL` and `retention` for the view whose nodes go from `first` to `result`.
    fn add_outlets(
        &mut self,
        first: NodeId,
        result: &Edge,
        options: &ViewOptions,
    ) -> Result<(), SqlError> {
        if options.retention.is_none() && options.emit_final_after.is_none() {
            return Ok(());
        }

        // Retention counts from the watermark, but drops no row that can still change. The horizon
        // trails the watermark by at least the least delay of the gates.
        let delays = self.nodes.iter().filter_map(|node| match &node.operator {
            Operator::Gate(gate) => Some(gate.delays.final_after),
            _ => None,
        });
        let final_after = delays.min().unwrap_or_default();
        let longer = options.retention.map(|it| it.saturating_sub(final_after));
        let retention = longer.map(micros);

        // The inputs of a union may lead to other operators too. Those must not lose rows to
        // retention, and a temporal join must get its events without delay.
        let is_temporal = self.nodes[first..].iter().any(|node| node.operator.is_temporal_join());
        let may_branch = retention.is_none() && !is_temporal;

        // Go back from the result to the last nodes that have a time with a lag.
        let mut open = vec![result.node];
        while let Some(id) = open.pop() {
            let node = &self.nodes[id];
            if !self.bounds.row_times(id, &node.schema).is_empty() {
                let rule = self.horizons.outlets.entry(id).or_default();
                rule.holds |= options.emit_final_after.is_some();
                rule.retention = retention;
                continue;
            }
            match node.operator {
                Operator::Filter(_) | Operator::Project(_) => {}
                Operator::Union | Operator::Constant(_) if may_branch => {}
                _ => return Err(never_final(&self.notes[id].operator)),
            }
            open.extend(&node.inputs);
        }
        Ok(())
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

fn never_final(operator: &str) -> SqlError {
    SqlError::invalid(format!(
        "retention and EMIT FINAL need rows that the watermark makes final, but no column of \
         {operator} tells when that is: group, partition or join by a window or range of the event \
         time (b.at BETWEEN a.at AND a.at + INTERVAL '1 hour') and select that time, join a table \
         FOR SYSTEM_TIME AS OF before you group, or remove the option"
    ))
}
