//! `AUDIT VIEW` for a dataflow, which makes two comparisons.
//!
//! Each copy or shard is first compared with a second copy, built from the streams. A dataflow's
//! result is a function of its events, so the two must be equal bit for bit. That finds state which
//! is damaged or stale, but a faulty operator agrees with itself. The whole result is therefore
//! also compared with the view's [`query`].
//!
//! A view with stages may not fit one node, so it gets a second copy only if the query leaves
//! doubt.

mod matcher;
mod query;

use std::iter::repeat_n;
use std::sync::Arc;

use alluvium_core::meta::holds::offset_in;
use alluvium_core::view::View;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::ranges::starts;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use futures::TryStreamExt;

use self::matcher::Difference;
use self::query::{Outcome, QueryAudit};
use crate::catalog::system::{big, maybe_text, text};
use crate::context::copy_audit::{DIFFERS, EQUAL_EXCEPT_QUARANTINED, NOT_COMPARABLE};
use crate::context::shard_audit::SecondCopy;
use crate::context::{Context, QueryResult};
use crate::host::Freshness;
use crate::output;

pub(crate) async fn audit_dataflow(
    context: &Context,
    view: &Arc<View>,
    plan: &Arc<DataflowPlan>,
) -> Result<QueryResult, SqlError> {
    let mut result = if context.holds_whole(view) {
        context.audit_copy(view, plan).await?
    } else if plan.has_stages() {
        let digests = Box::pin(context.audit_stages(view, plan, SecondCopy::Omitted)).await?;
        QueryResult::of(digests, CommandTag::AuditView)
    } else {
        audit_shards(context, view, plan).await?
    };
    let copies: Vec<RecordBatch> = result.batches.try_collect().await?;
    let mut copies = concat_batches(&result.schema, &copies)?;
    let verdicts = copies["verdict"].as_string::<i32>();
    let has = |verdict: &str| verdicts.iter().any(|found| found == Some(verdict));
    if !has(DIFFERS) && !has(NOT_COMPARABLE) {
        let had_same_events = has_same_events(context, view, plan).await?;
        let mut outcome = if plan.graph.reads_view_with_horizon() {
            Outcome::NotCompared("it reads a view in which late events expire".into())
        } else {
            let audit = QueryAudit::new(context, view, plan);
            Box::pin(audit.run(has(EQUAL_EXCEPT_QUARANTINED))).await?
        };
        if !had_same_events || !has_same_events(context, view, plan).await? {
            outcome = Outcome::NotCompared("retention is deleting events of its streams".into());
        }
        if let Some(reason) = omission(context, view, plan)? {
            outcome = Outcome::NotCompared(reason.into());
        }
        let is_decided = match &outcome {
            Outcome::Equal { open_columns } => open_columns.is_empty(),
            Outcome::Differs(_) => true,
            Outcome::NotCompared(_) => false,
        };
        if plan.has_stages() && !is_decided {
            let compared = Box::pin(audit_shards(context, view, plan)).await?.collect().await?;
            copies = concat_batches(&result.schema, &compared)?;
        }
        copies = with_outcome(&copies, outcome)?;
    }
    result.batches = output::ready(vec![copies]);
    Ok(result)
}

/// Returns why a view with a horizon leaves out rows of its query, if it does.
fn omission(
    context: &Context,
    view: &View,
    plan: &DataflowPlan,
) -> Result<Option<&'static str>, SqlError> {
    if !plan.graph.expiry.outlets.is_empty() {
        return Ok(Some("it shows rows only once they are final, or until its retention is over"));
    }
    // This node may have none of the shards, which count the expired events.
    if plan.graph.has_horizon() && !context.holds_whole(view) {
        return Ok(Some("late events may have expired"));
    }
    let copies = context.dataflows()?.statuses(view.id);
    let has_expired = copies.iter().any(|(_, copy)| copy.progress.marks.expired != 0);
    Ok(has_expired.then_some("late events have expired"))
}

/// Returns true if the streams begin with the first events of the view, and none of those is due to
/// be deleted.
async fn has_same_events(
    context: &Context,
    view: &View,
    plan: &DataflowPlan,
) -> Result<bool, SqlError> {
    let Some(holds) = context.host.view_holds() else { return Ok(true) };
    let Some(history) = holds.history(view.id) else { return Ok(true) };
    let pins = context.pin_sources(plan, &Freshness::Linearizable).await?;
    let is_origin =
        |(stream, partition, start)| start == offset_in(&history.origins, stream, partition);
    Ok(holds.lost(view.id).is_none() && starts(&plan.scanned(&pins)).all(is_origin))
}

pub(crate) async fn audit_shards(
    context: &Context,
    view: &Arc<View>,
    plan: &Arc<DataflowPlan>,
) -> Result<QueryResult, SqlError> {
    let mut rows = Vec::new();
    for bytes in context.shards(view, plan).audit().await? {
        rows.extend(wire::decode_batches(bytes).map_err(SqlError::unavailable)?.1);
    }
    let schema = rows.first().ok_or_else(|| SqlError::internal("no shard was audited"))?.schema();
    Ok(QueryResult::of(concat_batches(&schema, &rows)?, CommandTag::AuditView))
}

/// Adds the outcome of the comparison with the query to the row of each shard.
fn with_outcome(copies: &RecordBatch, outcome: Outcome) -> Result<RecordBatch, SqlError> {
    let count = copies.num_rows();
    let mut replaced = Vec::new();
    let note = match outcome {
        Outcome::Equal { open_columns } if open_columns.is_empty() => return Ok(copies.clone()),
        Outcome::Equal { open_columns } => format!(
            "these columns depend on the order of the events, and were compared only with a second \
             copy: {}",
            open_columns.join(", ")
        ),
        Outcome::NotCompared(reason) => {
            format!("compared only with a second copy and not with the query, because {reason}")
        }
        Outcome::Differs(Difference { missing, surplus, first, last }) => {
            replaced.extend([
                ("verdict", text(repeat_n(DIFFERS.to_owned(), count))),
                ("differing", big(repeat_n(missing.max(surplus), count))),
                ("first", maybe_text(repeat_n(first, count))),
                ("last", maybe_text(repeat_n(last, count))),
            ]);
            format!("rows of its query that the view lacks: {missing}; rows in excess: {surplus}")
        }
    };
    let details = copies["detail"].as_string::<i32>().iter().map(|before| match before {
        Some(before) => Some(format!("{before}; {note}")),
        None => Some(note.clone()),
    });
    replaced.push(("detail", maybe_text(details)));
    let mut columns = copies.columns().to_vec();
    for (name, values) in replaced {
        columns[copies.schema().index_of(name)?] = values;
    }
    Ok(RecordBatch::try_new(copies.schema(), columns)?)
}
