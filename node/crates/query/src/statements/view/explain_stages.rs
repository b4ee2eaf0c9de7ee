//! Adds the stages, exchanges and shards of a view to `EXPLAIN VIEW`, with the counters of all
//! nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::view::View;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::round_request::Report;
use alluvium_dataflow::staged::CopyReport;
use alluvium_views::dataflow::{Exchange, Payload, Route, Traffic};

use crate::context::Context;
use crate::views::{Evaluation, ExplainRow};

/// A key is hot if it has more than the even share of a shard, or more than one in this many.
const HOT_DIVISOR_MIN: u64 = 5;

/// The fewest changes of an exchange in which a key can be hot.
const HOT_CHANGES_MIN: u64 = 100;

pub(super) async fn add(
    context: &Context,
    view: &Arc<View>,
    plan: &Arc<DataflowPlan>,
    rows: &mut Vec<ExplainRow>,
) {
    let Some(stages) = &plan.graph.stages else { return };
    let copies = context.shards(view, plan).reports().await;

    // Each shard counts once, with the copy that has counted for the longest time.
    let mut reports =
        Vec::from_iter(copies.iter().filter_map(|copy| Some((copy.shard, copy.report.as_ref()?))));
    reports.sort_by_key(|(_, report)| (report.progress.is_some(), received(report).rows));
    let shards = BTreeMap::from_iter(reports);

    for (node, row) in rows.iter_mut().enumerate().take(plan.graph.nodes.len() + 1) {
        row.why += &format!(" (stage {})", stages.stage_of(node));
        let usage = shards.values().filter_map(|report| report.progress.as_ref()?.usage.get(node));
        let entries: u64 = usage.clone().map(|usage| usage.entries).sum();
        let bytes: u64 = usage.map(|usage| usage.bytes).sum();
        if entries != 0 {
            row.why += &format!(" (state: {entries} entries, {bytes} bytes)");
        }
    }

    // A key may be of a row or a column that a reader of the view must not see.
    let is_owner = context.check_owned(&view.definition.name).is_ok();
    let shows_keys = is_owner && context.check_view_reads(&view.definition.query).is_ok();
    for (index, exchange) in (0..).zip(&stages.exchanges) {
        let each = Vec::from_iter(
            shards.values().filter_map(|report| report.counters.traffic.get(&index)),
        );
        let mut row = exchange_row(plan, exchange, &each);
        if let Some((key, share)) = hot_key(&each, stages.shards) {
            let text = exchange.key_text(key).ok().filter(|_| shows_keys);
            row.why += &format!(
                " (hot key: {}, with {share:.1} %)",
                text.as_deref().unwrap_or("not shown")
            );
        }
        rows.push(row);
    }
    rows.extend(copies.iter().map(copy_row));
}

/// Describes an exchange. `each` has what each shard has received through it.
fn exchange_row(plan: &DataflowPlan, exchange: &Exchange, each: &[&Traffic]) -> ExplainRow {
    let Exchange { from, to, stage, .. } = *exchange;
    let route = match &exchange.route {
        Route::Hash(columns) if columns.is_empty() => "to shard 0".into(),
        Route::Hash(columns) => {
            let schema = &plan.graph.nodes[from].schema;
            let names =
                Vec::from_iter(columns.iter().map(|column| schema.field(*column).name().as_str()));
            format!("by {}", names.join(", "))
        }
        Route::Broadcast => "to all shards".into(),
        Route::Local => "within each shard".into(),
    };
    let target =
        if to < plan.graph.nodes.len() { format!("#{}", to + 1) } else { "the result".into() };
    let payload = match exchange.payload {
        Payload::Changes => "changes",
        Payload::Events => "events",
        Payload::Partials => "combined aggregates",
    };
    let rows: u64 = each.iter().map(|shard| shard.rows).sum();
    let bytes: u64 = each.iter().map(|shard| shard.bytes).sum();
    let busiest = percent(each.iter().map(|shard| shard.rows).max().unwrap_or(0), rows);
    ExplainRow {
        operator: format!("exchange from #{} to {target}, {route}", from + 1),
        how: Evaluation::Incremental,
        why: format!(
            "brings {payload} to stage {stage} (received: {rows} rows, {bytes} bytes) (busiest \
             shard: {busiest:.1} %)"
        ),
    }
}

/// Returns the most frequent key of an exchange and its percentage, if it is hot.
fn hot_key<'a>(each: &[&'a Traffic], shards: u32) -> Option<(&'a [u8], f64)> {
    let total: u64 = each.iter().map(|shard| shard.changes).sum();
    let (key, changes) =
        each.iter().flat_map(|shard| &shard.keys).max_by_key(|(_, changes)| **changes)?;
    let is_hot = HOT_CHANGES_MIN <= total && total / HOT_DIVISOR_MIN.max(shards.into()) < *changes;
    is_hot.then(|| (&key[..], percent(*changes, total)))
}

fn copy_row(copy: &CopyReport) -> ExplainRow {
    let node = copy.node.map_or_else(|| "this node".into(), |node| node.to_string());
    let why = match &copy.report {
        None => "its node does not respond".into(),
        Some(Report { progress: None, .. }) => "has no state yet".into(),
        Some(report @ Report { progress: Some(progress), counters }) => {
            let Traffic { rows, bytes, .. } = received(report);
            let journal = progress.round.as_ref().and_then(|position| position.journal);
            let kept = journal.map(|it| format!(" (changes for other views: {} bytes)", it.bytes));
            format!(
                "has completed round {} (stored: {} bytes) (read: {} events) (received: {rows} \
                 rows, {bytes} bytes){}",
                progress.round.as_ref().map_or(0, |position| position.round),
                progress.usage.iter().map(|usage| usage.bytes).sum::<u64>(),
                counters.events,
                kept.unwrap_or_default(),
            )
        }
    };
    ExplainRow {
        operator: format!("shard {} on {node}", copy.shard),
        how: Evaluation::Incremental,
        why,
    }
}

/// Returns the rows and the bytes of all exchanges of a copy.
fn received(report: &Report) -> Traffic {
    let each = report.counters.traffic.values();
    Traffic {
        rows: each.clone().map(|own| own.rows).sum(),
        bytes: each.map(|own| own.bytes).sum(),
        ..Traffic::default()
    }
}

fn percent(part: u64, total: u64) -> f64 {
    100.0 * part as f64 / total.max(1) as f64
}
