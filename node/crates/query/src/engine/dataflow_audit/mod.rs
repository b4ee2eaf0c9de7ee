//! `AUDIT VIEW` for a dataflow, which makes two comparisons.
//!
//! Each copy or shard is first compared with a second copy, built from the streams. A dataflow's
//! result is a function of its events, so the two must be equal bit for bit. That finds state which
//! is damaged or stale, but a faulty operator agrees with itself. The whole result is therefore
//! also compared with the view's [`query`].

mod matcher;
mod query;

use std::iter::repeat_n;
use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::view::View;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::fold::group_hash;
use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::row::{RowConverter, SortField};
use futures::TryStreamExt;

use self::matcher::Difference;
use self::query::{Outcome, QueryAudit};
use super::{EngineInner, QueryResult};
use crate::catalog::system::{Rows, big, maybe_text, partition, text};
use crate::dataflow::ranges::Pins;
use crate::dataflow::table::{self, Batches};
use crate::host::copies::{State, blocking};
use crate::host::{Freshness, quarantined_rows_notice};
use crate::output;
use crate::views::dataflow::DataflowPlan;

const DIFFERS: &str = "differs";
const EQUAL_EXCEPT_QUARANTINED: &str = "equal except quarantined";

/// The rows of a result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Summary {
    rows: i64,
    digest: u128,
}

impl EngineInner {
    pub(super) async fn audit_dataflow(
        &self,
        view: &Arc<View>,
        plan: &Arc<DataflowPlan>,
    ) -> Result<QueryResult, SqlError> {
        let mut result = match plan.shards() {
            None => self.audit_copy(view, plan).await?,
            Some(_) => self.audit_shards(view, plan).await?,
        };
        let copies: Vec<RecordBatch> = result.batches.try_collect().await?;
        let mut copies = concat_batches(&result.schema, &copies)?;
        let verdicts = copies["verdict"].as_string::<i32>();
        let has = |verdict: &str| verdicts.iter().any(|found| found == Some(verdict));
        if !has(DIFFERS) {
            let audit = QueryAudit::new(self, view, plan);
            let outcome = Box::pin(audit.run(has(EQUAL_EXCEPT_QUARANTINED))).await?;
            copies = with_outcome(&copies, outcome)?;
        }
        result.batches = output::ready(vec![copies]);
        Ok(result)
    }

    pub(super) async fn audit_shards(
        &self,
        view: &Arc<View>,
        plan: &Arc<DataflowPlan>,
    ) -> Result<QueryResult, SqlError> {
        let mut rows = Vec::new();
        for bytes in self.shards(view, plan).audit().await? {
            rows.extend(wire::decode_batches(bytes).map_err(SqlError::unavailable)?.1);
        }
        let schema =
            rows.first().ok_or_else(|| SqlError::internal("no shard was audited"))?.schema();
        Ok(QueryResult::of(concat_batches(&schema, &rows)?, CommandTag::AuditView))
    }

    /// Compares this node's copy of a shard with one that is built again.
    pub(super) async fn audit_copy(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
    ) -> Result<QueryResult, SqlError> {
        let mut scratch =
            Arc::clone(&self.dataflows()?.copy(view.id, plan.shard).scratch).write_owned().await;
        let pins = self.pin_sources(plan, &Freshness::Linearizable).await?;
        let held = self.reach(view, plan, &pins).await?;
        let (progress, stored) =
            (held.progress.clone().unwrap_or_default(), all(plan, &held).await);
        drop(held);
        let stored = summarize(stored).await?;

        let reached = Freshness::AsOf(progress.frontiers.clone().into_iter().collect());
        let pins = self.pin_sources(plan, &reached).await?;
        scratch = blocking(move || scratch.clear().map(|()| scratch)).await??;
        (scratch, _) = self.stepper(plan)?.open(scratch).await?;
        scratch = self.advance(view, plan, scratch, &pins).await?;
        let rebuilt = summarize(all(plan, &scratch).await).await?;
        blocking(move || scratch.clear()).await??;

        let (verdict, detail) = match progress.quarantined {
            _ if stored != rebuilt => {
                let Summary { rows, digest } = rebuilt;
                (DIFFERS, Some(format!("rebuilt, it has {rows} rows and the digest {digest:032x}")))
            }
            0 => ("equal", None),
            count => (EQUAL_EXCEPT_QUARANTINED, Some(format!("{count} rows were left out"))),
        };
        let events = progress.frontiers.values().flat_map(|it| it.0.values()).map(|it| it.0 as i64);
        let rows = Rows::default()
            .add("partition", partition([PartitionNumber(plan.shard)].into_iter()))
            .add("from_offset", big([0].into_iter()))
            .add("to_offset", big([events.sum()].into_iter()))
            .add("groups", big([stored.rows].into_iter()))
            .add("digest", text([format!("{:032x}", stored.digest)].into_iter()))
            .add("verdict", text([verdict.to_owned()].into_iter()))
            .add("differing", big([i64::from(stored != rebuilt)].into_iter()))
            .add("first", maybe_text([None].into_iter()))
            .add("last", maybe_text([None].into_iter()))
            .add("detail", maybe_text([detail].into_iter()));
        let mut result = QueryResult::of(rows.build()?, CommandTag::AuditView);
        let named = pins
            .values()
            .map(|(it, pins)| (it.definition.name.clone(), super::dataflows::ends(pins)));
        result.as_of = named.collect();
        result.notices.extend(quarantined_rows_notice(&view.definition.name, progress.quarantined));
        Ok(result)
    }

    pub(super) async fn pin_sources(
        &self,
        plan: &DataflowPlan,
        freshness: &Freshness,
    ) -> Result<Pins, SqlError> {
        let mut pins = Pins::new();
        for stream in &plan.streams {
            pins.insert(stream.id, (Arc::clone(stream), self.host.pin(stream, freshness).await?));
        }
        Ok(pins)
    }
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

async fn all(plan: &Arc<DataflowPlan>, state: &State) -> Batches {
    table::begin_all(Arc::clone(plan), Arc::clone(&state.store)).await
}

async fn summarize(mut batches: Batches) -> Result<Summary, SqlError> {
    let mut summary = Summary::default();
    while let Some(batch) = batches.try_next().await? {
        let fields = batch.columns().iter().map(|it| SortField::new(it.data_type().clone()));
        let converter = RowConverter::new(fields.collect())?;
        for row in &converter.convert_columns(batch.columns())? {
            summary.digest = summary.digest.wrapping_add(group_hash(row.data(), &[]));
        }
        summary.rows += batch.num_rows() as i64;
    }
    Ok(summary)
}
