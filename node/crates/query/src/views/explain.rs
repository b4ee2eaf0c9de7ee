//! `EXPLAIN VIEW`: reports for each operator whether it is maintained incrementally or computed at
//! read time, and why.

use alluvium_core::stream::Stream;
use alluvium_dataflow::bound::StateBound;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_views::aggregate::COLLECTED_MIB_MAX;
use alluvium_views::dataflow::SortKey;
use alluvium_views::fold::{Definition, WindowKind};
use datafusion::logical_expr::LogicalPlan;

use super::fold::maintained_part::MaintainedPart;
use crate::views::placeholder::{PlaceholderKind, stands_for};

/// One operator of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExplainRow {
    /// A description of the operator.
    pub operator: String,
    /// The time at which the operator is evaluated.
    pub how: Evaluation,
    /// The reason for that choice.
    pub why: String,
}

/// The time at which an operator of a view is evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evaluation {
    /// For each event, as it arrives.
    Incremental,
    /// For each query.
    AtRead,
}

impl Evaluation {
    /// Returns the text that `EXPLAIN VIEW` shows.
    pub fn text(self) -> &'static str {
        match self {
            Evaluation::Incremental => "incremental",
            Evaluation::AtRead => "at read",
        }
    }
}

/// Lists the operators of the maintained part, bottom-up.
pub(crate) fn maintained(built: &MaintainedPart) -> Vec<ExplainRow> {
    let mut rows = Vec::new();
    let mut add = |operator: String, why: &str| {
        rows.push(ExplainRow { operator, how: Evaluation::Incremental, why: why.into() });
    };
    let columns = built.definition.input.fields().iter().map(|field| field.name().as_str());
    let columns: Vec<&str> = columns.collect();
    add(
        format!("events of {} ({})", built.stream.definition.name, columns.join(", ")),
        "each event is applied once, in offset order",
    );
    if let Some(filter) = &built.texts.filter {
        add(format!("filter {filter}"), "evaluated separately for each event");
    }
    if let Some(window) = built.definition.window {
        add(window_text(window.kind, &built.stream), window_reason(window.kind));
    }
    let merged = if built.disjoint {
        "each event changes one group; each group belongs to one partition"
    } else {
        "each event changes one group; the states of the partitions are merged at read time"
    };
    let merged = format!("{merged}; {}", fold_bound(&built.definition).text());
    if built.texts.groups.is_empty() {
        add("one group".into(), &merged);
    } else {
        add(format!("group by {}", built.texts.groups.join(", ")), &merged);
    }
    for (aggregate, column) in built.texts.aggregates.iter().zip(&built.definition.aggregates) {
        let why = match column.collector {
            Some(_) => format!("it {}", collection_text()),
            None => "its state is updated with each event".into(),
        };
        add(format!("aggregate {aggregate}"), &why);
    }
    rows
}

/// States the cost and the limit of an aggregate of a fold that collects its values.
pub(crate) fn collection_text() -> String {
    format!(
        "keeps all values of a group, which each read sorts, and is NULL for a group with more \
         than {COLLECTED_MIB_MAX} MiB of them"
    )
}

/// Returns what bounds the groups of a fold, and their distinct values.
pub(crate) fn fold_bound(fold: &Definition) -> StateBound {
    if fold.options.retention.is_some() {
        StateBound::Retention
    } else if fold.groups.is_empty()
        && !fold.aggregates.iter().any(|it| it.call.distinct || it.collector.is_some())
    {
        StateBound::Query
    } else {
        StateBound::Nothing
    }
}

/// Lists the operators of a dataflow, bottom-up, and then its result and its indexes. The console
/// draws the graph from the numbers with which the operators begin.
pub(crate) fn dataflow(plan: &DataflowPlan) -> Vec<ExplainRow> {
    let listed = |order: &[SortKey]| {
        let keys = order.iter().map(|(column, options)| {
            let name = plan.graph.output.schema().field(*column).name();
            if options.descending { format!("{name} DESC") } else { name.clone() }
        });
        keys.collect::<Vec<_>>().join(", ")
    };
    let indexes = plan.graph.indexes.iter().map(|index| {
        let why = "stored in this order too, with counts for ranks, pages and totals";
        (format!("index by {}", listed(&index.rows.order()[..index.width])), why)
    });
    let result = (
        format!("result by {}", listed(plan.graph.output.order())),
        "stored in this order, which reads use for ORDER BY and for filters on leading columns",
    );
    let operators =
        plan.notes.iter().zip(&plan.graph.nodes).zip(1..).map(|((note, node), number)| {
            let inputs = Vec::from_iter(node.inputs.iter().map(|input| format!("#{}", input + 1)));
            let inputs = if inputs.is_empty() {
                String::new()
            } else {
                format!(" (from {})", inputs.join(", "))
            };
            (format!("#{number}{inputs} {}", note.operator), note.why)
        });
    let rows = operators.chain([result]).chain(indexes);
    let how = Evaluation::Incremental;
    let rows = rows.enumerate().map(|(number, (operator, why))| {
        let why = match plan.bounds.get(number).copied().flatten() {
            Some(bound) => format!("{why}; {}", bound.text()),
            None => why.into(),
        };
        ExplainRow { operator, how, why }
    });
    rows.collect()
}

fn window_text(kind: WindowKind, stream: &Stream) -> String {
    let index = stream.definition.event_time.unwrap_or_default();
    let name = stream.definition.schema.columns().get(index).map(|column| column.name.as_str());
    let name = name.unwrap_or_default();
    match kind {
        WindowKind::Tumble { size } => format!("windows of {} by {name}", seconds(size)),
        WindowKind::Zoned { size } => format!("local windows of up to {} by {name}", seconds(size)),
        WindowKind::Hop { slide, size } => {
            format!("windows of {} each {} by {name}", seconds(size), seconds(slide))
        }
        WindowKind::Session { gap } => format!("sessions by {name}, {} apart", seconds(gap)),
    }
}

fn window_reason(kind: WindowKind) -> &'static str {
    match kind {
        WindowKind::Tumble { .. } | WindowKind::Zoned { .. } => {
            "late events change their own window; expired windows are deleted as a range"
        }
        WindowKind::Hop { .. } => "stored as panes, which are merged at read time",
        WindowKind::Session { .. } => "a late event may join two sessions: their states are merged",
    }
}

fn seconds(micros: i64) -> String {
    if micros % 1_000_000 == 0 {
        format!("{} s", micros / 1_000_000)
    } else {
        format!("{micros} us")
    }
}

/// Lists the read-time operators, bottom-up. If nothing is maintained, these are all operators.
pub(crate) fn finishing(plan: &LogicalPlan) -> Vec<ExplainRow> {
    let mut rows = Vec::new();
    collect(plan, &mut rows);
    rows
}

fn collect(plan: &LogicalPlan, rows: &mut Vec<ExplainRow>) {
    // This projection only restores the aggregate's column names, so it is not listed.
    if let LogicalPlan::Projection(projection) = plan
        && let LogicalPlan::TableScan(scan) = projection.input.as_ref()
        && matches!(stands_for(scan), Some((PlaceholderKind::Groups, _)))
    {
        return;
    }
    for input in plan.inputs() {
        collect(input, rows);
    }
    if let Some((operator, why)) = operator(plan) {
        rows.push(ExplainRow { operator, how: Evaluation::AtRead, why });
    }
}

fn operator(plan: &LogicalPlan) -> Option<(String, String)> {
    let over_groups = "computed over the groups, which are fewer than the events";
    let why = match plan {
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Subquery(_) => return None,
        LogicalPlan::TableScan(scan) => {
            return match stands_for(scan)?.0 {
                PlaceholderKind::View(name) => {
                    Some((format!("view {name}"), "its current rows are read".into()))
                }
                PlaceholderKind::Stream(stream) => Some((
                    format!("events of {}", stream.definition.name),
                    "nothing is maintained: all events are read".into(),
                )),
                PlaceholderKind::Groups | PlaceholderKind::Input(_) | PlaceholderKind::Fold(_) => {
                    None
                }
            };
        }
        LogicalPlan::Window(_) => "one group may change the rank of all others",
        LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_) => {
            "aggregates groups rather than events"
        }
        LogicalPlan::Join(_) => "the current rows of both inputs are read",
        LogicalPlan::Sort(_) => "ordering applies to the result, not to the state",
        LogicalPlan::Limit(_) => "the first rows are known only after all rows are read",
        LogicalPlan::Filter(_) => "a group may start or stop matching as it changes",
        _ => over_groups,
    };
    Some((plan.display().to_string(), why.into()))
}
