//! `AUDIT VIEW`: recomputes the state of a view from the log and compares both, group by group.
//!
//! The audit runs an ordinary query over exactly the events that the view has folded, separately
//! for each partition. Values must be equal. Doubles may differ by [`DOUBLE_TOLERANCE`], because
//! their sums depend on the order of addition. The digest shows whether the stored state is the one
//! that the fold wrote.
//!
//! If retention has deleted events, the audit compares only the groups that still have all of
//! theirs: those whose `count(*)` equals the number of remaining events.

use std::collections::HashMap;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::lineage::Lineage;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::View;
use alluvium_formats::columns;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::aggregate::Aggregate;
use alluvium_views::fold::{AggregateColumn, Definition, WindowKind, group_hash};
use alluvium_views::plan::Maintained;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Float64Type, Int64Type, SchemaRef};
use arrow::row::{RowConverter, SortField};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::catalog::TableProvider;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::collect;

use crate::catalog::system::{Rows, big, maybe_text, partition, text};
use crate::context::{Context, QueryResult};
use crate::distributed::pull::{Order, RemoteRange};
use crate::host::{Freshness, PartitionPin, ViewPartition, quarantine_notice};
use crate::integers::to_i64;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};
use crate::statements::view::dataflow_audit;
use crate::views::compile::CompiledView;
use crate::views::compile::ReferencedView;
use crate::views::expand::{self, Tables};
use crate::views::fold::ties;
use crate::views::window_rewrite;

/// The allowed difference between two doubles, relative to the larger one.
pub(crate) const DOUBLE_TOLERANCE: f64 = 1e-12;

/// The start of the detail about state that is not as the fold wrote it.
pub(crate) const WRONG_DIGEST: &str = "the digest of the stored state is";

/// The audit result for one partition.
struct Finding {
    part: ViewPartition,
    groups: usize,
    /// An order-independent digest of the groups' values, equal on every replica.
    digest: u128,
    /// The keys of the differing groups as text, in key order.
    differing: Vec<String>,
    verdict: Verdict,
    detail: Option<String>,
}

#[derive(Clone, Copy)]
enum Verdict {
    Equal,
    /// The groups equal the query over the events that were not quarantined.
    EqualExceptQuarantined,
    /// The groups that could be compared are equal.
    EqualInPart,
    Differs,
    NotComparable,
}

impl Verdict {
    fn text(self) -> &'static str {
        match self {
            Verdict::Equal => "equal",
            Verdict::EqualExceptQuarantined => "equal except quarantined",
            Verdict::EqualInPart => "equal in part",
            Verdict::Differs => "differs",
            Verdict::NotComparable => "not comparable",
        }
    }
}

/// The result of comparing two sets of groups.
struct Comparison {
    /// Number of groups that exist on both sides and whose values were compared.
    groups: usize,
    /// Number of collected aggregates that have a result only in the query.
    unchecked: usize,
    /// As in [`Finding`].
    differing: Vec<String>,
}

/// The events that are available for the comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Events {
    All,
    /// Some groups have lost some or all of their events.
    Remaining,
}

pub(crate) async fn audit(context: &Context, name: &str) -> Result<QueryResult, SqlError> {
    let compiled = context.compiled_view(name)?;
    let views = context.host.views();
    let view = views.get(name).map(|entry| Arc::clone(&entry.current));
    let view: Arc<View> =
        view.ok_or_else(|| SqlError::invalid(format!("view \"{name}\" was dropped")))?;
    if let Some(plan) = &compiled.dataflow {
        return Box::pin(dataflow_audit::audit_dataflow(context, &view, plan)).await;
    }
    let Some(maintained) = &compiled.maintained else {
        let of = ReferencedView { view, compiled };
        if let Ok(rows) = context.rows_companion(&of, &context.host.catalog(), &views)
            && let Some(plan) = &rows.compiled.dataflow
        {
            return Box::pin(dataflow_audit::audit_dataflow(context, &rows.view, plan)).await;
        }
        return Err(SqlError::invalid(format!(
            "\"{name}\" has no state of its own: it is computed at read time"
        )));
    };
    let parts = context.host.audit_view(&view).await?;
    let ends = parts.iter().map(|part| (part.partition, part.next)).collect();
    let as_of = Frontier(ends);
    let quarantined = parts.iter().map(|part| part.quarantined.len() as u64).sum();
    let freshness = Freshness::AsOf(vec![(maintained.stream.id, as_of.clone())]);
    let pins = context.host.pin(&maintained.stream, &freshness).await?;
    let mut findings = Vec::new();
    for part in parts {
        let pin = pins.iter().find(|pin| pin.partition == part.partition);
        let pin = pin.ok_or_else(|| SqlError::internal("a partition was not pinned"))?;
        findings.push(audit_part(context, &compiled, maintained, &view, part, pin).await?);
    }
    let mut answer = QueryResult::of(table(&findings)?, CommandTag::AuditView);
    answer.as_of = vec![(maintained.stream.definition.name.clone(), as_of)];
    answer.notices.extend(quarantine_notice(name, quarantined));
    Ok(answer)
}

async fn audit_part(
    context: &Context,
    compiled: &CompiledView,
    maintained: &Maintained,
    view: &View,
    part: ViewPartition,
    pin: &PartitionPin,
) -> Result<Finding, SqlError> {
    let definition = &maintained.definition;
    if let Some(damage) = part.damage.clone() {
        let (differing, verdict, detail) = (Vec::new(), Verdict::Differs, Some(damage));
        return Ok(Finding { part, groups: 0, digest: 0, differing, verdict, detail });
    }
    let damage = (part.digest != part.digest_read)
        .then(|| format!("{WRONG_DIGEST} {:032x}", part.digest_read));
    let is_compacted = context.is_compacted_since(maintained.stream.id, view.id);
    let compacted = is_compacted.then(|| "the topic has been compacted".to_owned());
    let lineage = view.lineage.as_deref();
    let counts_deleted = lineage.filter(|lineage| lineage.counts_deleted);
    let counts_deleted = counts_deleted.map(|_| "the view still counts deleted events".to_owned());
    let missing = missing(definition, &part, pin).or(counts_deleted).or(compacted);
    let state = concat_batches(&definition.group_schema(), &part.batches).map_err(broken)?;
    let recomputed = recompute(context, compiled, maintained, &part, pin).await?;
    let events = if missing.is_some() { Events::Remaining } else { Events::All };
    let compared = compare(definition, lineage, &state, &recomputed, events)?;
    let verdict = match &missing {
        _ if !compared.differing.is_empty() || damage.is_some() => Verdict::Differs,
        None if compared.unchecked != 0 => Verdict::EqualInPart,
        None if part.quarantined.is_empty() => Verdict::Equal,
        None => Verdict::EqualExceptQuarantined,
        Some(_) if compared.groups == 0 => Verdict::NotComparable,
        Some(_) => Verdict::EqualInPart,
    };
    let groups = state.num_rows();
    let missing = missing.map(|reason| {
        format!(
            "{reason}: {} of {groups} groups still have all their events according to count(*) \
             and were compared; for the others, only the digest was checked",
            compared.groups
        )
    });
    let omitted = (!part.quarantined.is_empty()).then(|| {
        format!(
            "quarantined events were left out: {}; see system.quarantine",
            part.quarantined.len()
        )
    });
    let unchecked = (compared.unchecked != 0).then(|| {
        format!(
            "results that are NULL, as those of groups with too many values are, were not \
             compared: {}",
            compared.unchecked
        )
    });
    let details = damage.or(missing).into_iter().chain(omitted).chain(unchecked);
    let detail = details.reduce(|a, b| format!("{a}; {b}"));
    let digest = digest_of(&state)?;
    Ok(Finding { part, groups, digest, differing: compared.differing, verdict, detail })
}

/// Returns true if the remaining events yield every group that a fold shows, with its values.
pub(super) async fn is_reproducible(
    context: &Context,
    view: &View,
    compiled: &CompiledView,
    maintained: &Maintained,
) -> Result<bool, SqlError> {
    let definition = &maintained.definition;
    let parts = context.host.audit_view(view).await?;
    let ends = Frontier(parts.iter().map(|part| (part.partition, part.next)).collect());
    let freshness = Freshness::AsOf(vec![(maintained.stream.id, ends)]);
    let pins = context.host.pin(&maintained.stream, &freshness).await?;

    // A read omits a window as soon as any partition has dropped it.
    let watermark = parts.iter().filter_map(|part| part.watermark).max();
    for part in parts {
        let part = ViewPartition { watermark, ..part };
        let pin = pins.iter().find(|pin| pin.partition == part.partition);
        let pin = pin.ok_or_else(|| SqlError::internal("a partition was not pinned"))?;
        if pin.start <= part.start {
            continue;
        }
        if part.damage.is_some() {
            return Ok(false);
        }
        let state = concat_batches(&definition.group_schema(), &part.batches).map_err(broken)?;
        let shown = retained(definition, &state, &part)?;
        if shown.num_rows() == 0 {
            continue;
        }
        let recomputed = recompute(context, compiled, maintained, &part, pin).await?;
        if !compare(definition, None, &shown, &recomputed, Events::All)?.differing.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Computes the groups of a partition from those of its folded events that still exist.
async fn recompute(
    context: &Context,
    compiled: &CompiledView,
    maintained: &Maintained,
    part: &ViewPartition,
    pin: &PartitionPin,
) -> Result<RecordBatch, SqlError> {
    let plan = part_plan(context, compiled, &maintained.stream, &snapshot_of(part, pin))?;
    let groups = compute(context, plan, &maintained.definition.group_schema()).await?;
    retained(&maintained.definition, &groups, part)
}

/// Plans the maintained part of a view over the events of a snapshot.
fn part_plan(
    context: &Context,
    compiled: &CompiledView,
    stream: &Arc<Stream>,
    snapshot: &ReadSnapshot,
) -> Result<LogicalPlan, SqlError> {
    let part = compiled.plan.part();
    let part = part.ok_or_else(|| SqlError::internal("a view without a maintained part"))?;
    let scan = columns::scan_schema(&stream.definition.schema);
    let provide = |_: &str, shown: &SchemaRef| {
        let is_whole = scan.fields().len() == shown.fields().len();
        let hidden = if is_whole { HiddenColumns::Included } else { HiddenColumns::Excluded };
        let table = StreamTable::new(stream, hidden, snapshot.clone(), context.footers());
        let table: Arc<dyn TableProvider> = Arc::new(table);
        Ok(table)
    };
    let tables = Tables { stream: &provide, plans: &Default::default(), stored: None };
    ties::settle(window_rewrite::rewrite(expand::expand(part, &tables)?)?)
}

/// Recomputes the maintained part of a view.
async fn compute(
    context: &Context,
    plan: LogicalPlan,
    schema: &SchemaRef,
) -> Result<RecordBatch, SqlError> {
    let mut state = datafusion::execution::SessionState::clone(&context.base);
    // Process events sequentially, in the same order as the fold.
    state.config_mut().options_mut().execution.target_partitions = 1;
    let plan = state.create_physical_plan(&plan).await?;
    let task = TaskContext::from(&state).with_runtime(context.runtime());
    let batches = collect(plan, Arc::new(task)).await?;
    let batches = batches.into_iter().map(|batch| conform(schema, &batch));
    concat_batches(schema, &batches.collect::<Result<Vec<_>, _>>()?).map_err(broken)
}

fn broken(error: impl std::fmt::Display) -> SqlError {
    SqlError::internal(format!("compare a view with its events: {error}"))
}

/// Returns a snapshot of the folded events that still exist, excluding quarantined ones.
fn snapshot_of(part: &ViewPartition, pin: &PartitionPin) -> ReadSnapshot {
    let mut snapshot = ReadSnapshot::default();
    let mut start = part.start.max(pin.start);
    let mut quarantined = part.quarantined.clone();
    quarantined.retain(|offset| start <= *offset);
    quarantined.sort_unstable();
    let mut add = |start: Offset, end: Offset| {
        if start < end {
            let between = ReadSnapshot::of(&[PartitionPin { start, end, ..pin.clone() }]);
            snapshot.segments.extend(between.segments);
            snapshot.tails.extend(between.tails);
            // The fold is sequential, so read remote events in order too.
            let remote = between.remote.into_iter();
            snapshot
                .remote
                .extend(remote.map(|part| RemoteRange { order: Order::Sequential, ..part }));
        }
    };
    for offset in quarantined {
        add(start, offset);
        start = offset.advance(1);
    }
    add(start, part.next);
    snapshot
}

/// Casts a batch to the column types of the groups.
fn conform(schema: &SchemaRef, batch: &RecordBatch) -> Result<RecordBatch, SqlError> {
    let columns = batch.columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| cast(column, field.data_type()));
    let columns = columns.collect::<Result<Vec<_>, _>>().map_err(broken)?;
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options).map_err(broken)
}

/// Returns the reason why the remaining events do not determine all groups, if any.
fn missing(definition: &Definition, part: &ViewPartition, pin: &PartitionPin) -> Option<String> {
    if part.start < pin.start && part.start < part.next {
        return Some(format!(
            "retention has deleted the events before offset {}, but the view includes events from \
             offset {}",
            pin.start, part.start
        ));
    }
    let window = definition.window.filter(|_| definition.options.retention.is_some())?;
    match window.kind {
        WindowKind::Session { .. } => Some(
            "the sessions that the view's retention has dropped cannot be derived from the \
                 events"
                .into(),
        ),
        WindowKind::Tumble { .. } | WindowKind::Zoned { .. } | WindowKind::Hop { .. } => None,
    }
}

/// Removes the windows that the view's retention has dropped.
fn retained(
    definition: &Definition,
    groups: &RecordBatch,
    part: &ViewPartition,
) -> Result<RecordBatch, SqlError> {
    let (Some(window), Some(retention), Some(watermark)) =
        (definition.window, definition.options.retention, part.watermark)
    else {
        return Ok(groups.clone());
    };
    let size = match window.kind {
        WindowKind::Tumble { size } | WindowKind::Zoned { size } | WindowKind::Hop { size, .. } => {
            size
        }
        // The dropped sessions cannot be derived from the events.
        WindowKind::Session { .. } => return Ok(groups.clone()),
    };
    let retention = i64::try_from(retention.as_micros()).unwrap_or(i64::MAX);
    let cutoff = watermark.0.saturating_sub(retention);
    let micros = DataType::Timestamp(arrow::datatypes::TimeUnit::Microsecond, None);
    let starts = cast(groups.column(window.group), &micros).map_err(broken)?;
    let starts = cast(&starts, &DataType::Int64).map_err(broken)?;
    let starts: &Int64Array = starts.as_primitive();
    let keep = starts.iter().map(|start| start.is_none_or(|start| cutoff < start + size));
    let keep: arrow::array::BooleanArray = keep.map(Some).collect();
    arrow::compute::filter_record_batch(groups, &keep).map_err(broken)
}

/// Compares the stored groups with the recomputed ones.
fn compare(
    definition: &Definition,
    lineage: Option<&Lineage>,
    state: &RecordBatch,
    recomputed: &RecordBatch,
    events: Events,
) -> Result<Comparison, SqlError> {
    let count = definition.groups.len();
    let (left, right) = (keys(state, count)?, keys(recomputed, count)?);
    let indexes: HashMap<&[u8], usize> =
        (0..).zip(&right).map(|(row, key)| (key.as_slice(), row)).collect();
    let mut differing: Vec<(Vec<u8>, String)> = Vec::new();
    let mut pairs = Vec::new();
    for (row, key) in left.iter().enumerate() {
        match indexes.get(key.as_slice()) {
            Some(&other) => pairs.push((row, other)),
            None if events == Events::All => {
                differing.push((key.clone(), key_text(state, count, row)?));
            }
            None => {}
        }
    }
    let window = definition.window.map(|window| window.kind);
    // A session that has lost its first events starts later, so its key changes.
    let is_known = events == Events::All || !matches!(window, Some(WindowKind::Session { .. }));
    let known: std::collections::HashSet<&[u8]> = left.iter().map(Vec::as_slice).collect();
    for (row, key) in right.iter().enumerate() {
        if is_known && !known.contains(key.as_slice()) {
            differing.push((key.clone(), key_text(recomputed, count, row)?));
        }
    }
    if events == Events::Remaining {
        keep_whole(definition, lineage, state, recomputed, &mut pairs);
    }
    let mut is_equal = vec![true; pairs.len()];
    let mut unchecked = 0;
    for (column, aggregate) in (count..).zip(&definition.aggregates) {
        let (folded, was_equal) = (state.column(column), is_equal.clone());
        mark(folded, recomputed.column(column), &pairs, &mut is_equal)?;

        // A group that has exceeded the limit of collected values has no result to compare.
        for (index, (row, _)) in pairs.iter().enumerate() {
            if aggregate.collector.is_some() && folded.is_null(*row) {
                unchecked += usize::from(was_equal[index] && !is_equal[index]);
                is_equal[index] = was_equal[index];
            }
        }
    }
    for ((row, _), _) in pairs.iter().zip(&is_equal).filter(|(_, equal)| !**equal) {
        differing.push((left[*row].clone(), key_text(state, count, *row)?));
    }
    differing.sort();
    let differing = differing.into_iter().map(|(_, text)| text).collect();
    Ok(Comparison { groups: pairs.len(), unchecked, differing })
}

/// Retains the pairs whose events all still exist. For the others, the view has a higher count.
fn keep_whole(
    definition: &Definition,
    lineage: Option<&Lineage>,
    state: &RecordBatch,
    recomputed: &RecordBatch,
    pairs: &mut Vec<(usize, usize)>,
) {
    let counts_all = |column: &AggregateColumn| {
        let is_count = matches!(column.call.aggregate, Aggregate::Count) && !column.call.distinct;
        is_count && column.call.arguments.is_empty() && column.filter.is_none()
    };
    // A count that was added later does not know of the events that were gone by then.
    let is_late = |index: u16| lineage.is_some_and(|it| it.late_measures.contains_key(&index));
    let mut columns = definition.aggregates.iter().zip(0..=u16::MAX);
    let Some(index) = columns.position(|(column, index)| counts_all(column) && !is_late(index))
    else {
        pairs.clear();
        return;
    };
    let index = definition.groups.len() + index;
    let folded = state.column(index).as_primitive::<Int64Type>();
    let there = recomputed.column(index).as_primitive::<Int64Type>();
    pairs.retain(|&(row, other)| folded.value(row) <= there.value(other));
}

/// Encodes the group keys as bytes that are equal exactly if the values are equal.
fn keys(groups: &RecordBatch, count: usize) -> Result<Vec<Vec<u8>>, SqlError> {
    if count == 0 {
        return Ok(vec![Vec::new(); groups.num_rows()]);
    }
    let columns = &groups.columns()[..count];
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let converter = RowConverter::new(fields).map_err(broken)?;
    let rows = converter.convert_columns(columns).map_err(broken)?;
    Ok(rows.iter().map(|row| row.as_ref().to_vec()).collect())
}

/// Returns the first `count` values of a row as text.
pub(crate) fn key_text(groups: &RecordBatch, count: usize, row: usize) -> Result<String, SqlError> {
    let options = FormatOptions::default().with_null("NULL");
    let values = groups.columns()[..count].iter().map(|column| {
        let formatter = ArrayFormatter::try_new(column.as_ref(), &options).map_err(broken)?;
        Ok::<_, SqlError>(formatter.value(row).to_string())
    });
    Ok(format!("({})", values.collect::<Result<Vec<_>, _>>()?.join(", ")))
}

/// Clears `is_equal` for the row pairs in which the two columns differ.
fn mark(
    left: &ArrayRef,
    right: &ArrayRef,
    pairs: &[(usize, usize)],
    is_equal: &mut [bool],
) -> Result<(), SqlError> {
    if left.data_type() == &DataType::Float64 {
        let (left, right) =
            (left.as_primitive::<Float64Type>(), right.as_primitive::<Float64Type>());
        for (&(row, other), equal) in pairs.iter().zip(is_equal) {
            let same = match (left.is_null(row), right.is_null(other)) {
                (false, false) => is_close(left.value(row), right.value(other)),
                (left, right) => left == right,
            };
            *equal &= same;
        }
        return Ok(());
    }
    let options = arrow::compute::SortOptions::default();
    let comparator = arrow::array::make_comparator(left, right, options).map_err(broken)?;
    for (&(row, other), equal) in pairs.iter().zip(is_equal) {
        *equal &= comparator(row, other).is_eq();
    }
    Ok(())
}

/// Returns the wrapping sum of the hashes of all groups.
fn digest_of(groups: &RecordBatch) -> Result<u128, SqlError> {
    let fields = groups.schema_ref().fields().iter();
    let fields = fields.map(|field| SortField::new(field.data_type().clone())).collect();
    let converter = RowConverter::new(fields).map_err(broken)?;
    let rows = converter.convert_columns(groups.columns()).map_err(broken)?;
    let hashes = rows.iter().map(|row| group_hash(row.as_ref(), &[]));
    Ok(hashes.fold(0_u128, u128::wrapping_add))
}

fn is_close(left: f64, right: f64) -> bool {
    left == right
        || (left.is_nan() && right.is_nan())
        || (left - right).abs() <= DOUBLE_TOLERANCE * left.abs().max(right.abs())
}

fn table(findings: &[Finding]) -> Result<RecordBatch, SqlError> {
    let parts = || findings.iter().map(|finding| &finding.part);
    let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    Rows::default()
        .add("partition", partition(parts().map(|part| part.partition)))
        .add("from_offset", big(parts().map(|part| to_i64(part.start))))
        .add("to_offset", big(parts().map(|part| to_i64(part.next))))
        .add("groups", big(findings.iter().map(|finding| count(finding.groups))))
        .add("digest", text(findings.iter().map(|finding| format!("{:032x}", finding.digest))))
        .add("verdict", text(findings.iter().map(|finding| finding.verdict.text().into())))
        .add("differing", big(findings.iter().map(|finding| count(finding.differing.len()))))
        .add("first", maybe_text(findings.iter().map(|finding| finding.differing.first().cloned())))
        .add("last", maybe_text(findings.iter().map(|finding| finding.differing.last().cloned())))
        .add("detail", maybe_text(findings.iter().map(|finding| finding.detail.clone())))
        .build()
}
