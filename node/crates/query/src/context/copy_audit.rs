//! Compares a copy of a dataflow with a second copy that is built from the streams.

use std::iter::repeat_n;
use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::meta::holds::History;
use alluvium_core::view::View;
use alluvium_dataflow::copies::blocking;
use alluvium_dataflow::maintainer::{Maintainer, changed};
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::ranges::{Pins, has_events_from};
use alluvium_dataflow::rows::{Batches, begin_all};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::dataflow::Progress;
use alluvium_views::fold::group_hash;
use arrow::array::RecordBatch;
use arrow::row::{RowConverter, SortField};
use futures::TryStreamExt;

use super::QueryResult;
use crate::catalog::system::{Rows, big, maybe_text, partition, text};
use crate::context::Context;
use crate::host::{Freshness, quarantined_rows_notice};

impl Context {
    /// Compares this node's copy of a shard with one that is built again.
    pub(crate) async fn audit_copy(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
    ) -> Result<QueryResult, SqlError> {
        let mut scratch =
            Arc::clone(&self.dataflows()?.copy(view.id, plan.shard).scratch).write_owned().await;
        let pins = self.pin_sources(plan, &Freshness::Linearizable).await?;
        let mut held = self.maintainer().read(view, plan, &pins).await?;
        scratch = blocking(move || scratch.clear().map(|()| scratch)).await??;
        (scratch, _) = self.maintainer().stepper(view, plan)?.open(scratch).await?;
        let history = self.host.view_holds().and_then(|holds| holds.history(view.id).cloned());
        let has_events = |pins: &Pins| {
            history.as_ref().is_none_or(|it| has_events_from(&plan.scanned(pins), &it.origins))
                && !plan
                    .scanned(pins)
                    .keys()
                    .any(|stream| self.is_compacted_since(*stream, view.id))
        };
        let is_built_together = plan.is_layered() && has_events(&pins);
        if is_built_together {
            // Other views cannot go back, so both copies must read them at the same moment.
            drop(held);
            let (state, progress) = self.maintainer().lock(view, plan).await?;
            let maintainer =
                Maintainer { closed: Some(progress.marks.closed), ..self.maintainer() };
            let both = maintainer.advance_layered(view, plan, vec![state, scratch], &pins).await?;
            let [state, second] = <[_; 2]>::try_from(both).map_err(|_| changed(view))?;
            (held, scratch) = (state.snapshot(), second);
        }
        let progress = held.progress;
        let stored = summarize(begin_all(Arc::clone(plan), held.store).await).await?;

        let reached = Freshness::AsOf(progress.frontiers.clone().into_iter().collect());
        let pins = self.pin_sources(plan, &reached).await?;
        let mut rebuilt = None;
        if is_built_together || !plan.is_layered() && has_events(&pins) {
            if !is_built_together {
                let closed = Some(progress.marks.closed);
                let maintainer = Maintainer { time: progress.time, closed, ..self.maintainer() };
                scratch = maintainer.advance(view, plan, scratch, &pins).await?;
            }
            rebuilt =
                Some(summarize(begin_all(Arc::clone(plan), scratch.store.clone()).await).await?);
            blocking(move || scratch.clear()).await??;
        }

        let rows = audit_rows(&[(plan.shard, stored)], rebuilt, &progress, history.as_deref())?;
        let mut result = QueryResult::of(rows, CommandTag::AuditView);
        let named = pins.values().map(|(it, pins)| {
            (it.definition.name.clone(), alluvium_dataflow::maintainer::ends(pins))
        });
        result.as_of = named.collect();
        result.notices.extend(quarantined_rows_notice(&view.definition.name, progress.quarantined));
        Ok(result)
    }
}

/// Returns a row for each of some shards, with the verdict on them together.
pub(super) fn audit_rows(
    shards: &[(u32, Summary)],
    rebuilt: Option<Summary>,
    progress: &Progress,
    history: Option<&History>,
) -> Result<RecordBatch, SqlError> {
    let stored = Summary::of_all(shards);
    let (verdict, detail) = match (rebuilt, progress.quarantined) {
        (None, _) => (NOT_COMPARABLE, Some(EVENTS_ARE_GONE.to_owned())),
        (Some(other), _) if other != stored => {
            let Summary { rows, digest } = other;
            (DIFFERS, Some(format!("rebuilt, it has {rows} rows and the digest {digest:032x}")))
        }
        (Some(_), 0) => ("equal", None),
        (Some(_), count) => (EQUAL_EXCEPT_QUARANTINED, Some(format!("{count} rows were left out"))),
    };
    let origins = history.iter().flat_map(|history| history.origins.values());
    let omitted: i64 = origins.flat_map(|it| it.0.values()).map(|it| it.0 as i64).sum();
    let events = progress.frontiers.values().flat_map(|it| it.0.values()).map(|it| it.0 as i64);
    let count = shards.len();
    Rows::default()
        .add("partition", partition(shards.iter().map(|(shard, _)| PartitionNumber(*shard))))
        .add("from_offset", big(repeat_n(omitted, count)))
        .add("to_offset", big(repeat_n(events.sum(), count)))
        .add("groups", big(shards.iter().map(|(_, own)| own.rows)))
        .add("digest", text(shards.iter().map(|(_, own)| format!("{:032x}", own.digest))))
        .add("verdict", text(repeat_n(verdict.to_owned(), count)))
        .add("differing", big(repeat_n(i64::from(verdict == DIFFERS), count)))
        .add("first", maybe_text(repeat_n(None, count)))
        .add("last", maybe_text(repeat_n(None, count)))
        .add("detail", maybe_text(repeat_n(detail, count)))
        .build()
}

pub(crate) const DIFFERS: &str = "differs";

pub(crate) const NOT_COMPARABLE: &str = "not comparable";

const EVENTS_ARE_GONE: &str = "retention has deleted events that the view includes; its rows are \
    stored as they were written, and every node must give the same digest at the same offset";

pub(crate) const EQUAL_EXCEPT_QUARANTINED: &str = "equal except quarantined";

/// The rows of a result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    rows: i64,
    digest: u128,
}

impl Summary {
    pub fn of_all(shards: &[(u32, Summary)]) -> Summary {
        let rows = shards.iter().map(|(_, shard)| shard.rows).sum();
        let digest = shards.iter().map(|(_, shard)| shard.digest).fold(0, u128::wrapping_add);
        Summary { rows, digest }
    }
}

pub(super) async fn summarize(mut batches: Batches) -> Result<Summary, SqlError> {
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
