//! Runs a locking query until all rows of its result are locked and current.
//!
//! A round reads *candidates*, the first rows of the query, and locks as many as the result needs.
//! Another round follows if one of them has changed in between, or too many were skipped.
//!
//! The rounds end under any writes. Each reads twice as many candidates as the last, until one has
//! read them all. Rows that appear later are ignored, as they are by PostgreSQL's snapshot, and a
//! row can cause a further round only when it is first locked.

use std::collections::HashSet;
use std::time::Duration;

use alluvium_core::stream::Frontier;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::Read;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::{AsArray, RecordBatch, UInt64Array, new_null_array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::Int64Type;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    self, Expr, LimitClause, NonBlock, Query, SelectItem, SetExpr, Value,
};
use futures::TryStreamExt;

use super::select::{LockingSelect, Target};
use crate::context::{Context, staging};
use crate::events::{self, Keys, Marks};
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::statements::table::statements::parser;
use crate::statements::transaction::locks;
use crate::transaction::buffer::KEY_BYTES;

/// The candidates that `SKIP LOCKED` reads at first beyond those that it needs.
const SPARE_CANDIDATES: usize = 32;

/// The result of a query.
pub(super) struct Rows {
    pub batch: RecordBatch,
    pub as_of: Vec<(String, Frontier)>,
    pub notices: Vec<String>,
}

/// The rows that one round has read.
struct Candidates {
    rows: Rows,
    /// For each target, an event with the key and version for each row.
    events: Vec<RecordBatch>,
    /// For each row, the keys of all targets.
    identities: Vec<Vec<u8>>,
}

/// Returns the result of a query, whose rows the transaction has then locked. As in PostgreSQL,
/// the rows before an `OFFSET` are locked too.
pub(super) async fn lock(
    select: &LockingSelect,
    open: &dyn OpenTransaction,
    memory: &MemoryReservation,
) -> Result<Rows, SqlError> {
    let context = &select.context;
    let offset = row_count(context, select.offset.as_ref(), memory).await?.unwrap_or(0);
    let limit = row_count(context, select.limit.as_ref(), memory).await?;
    let wanted = limit.unwrap_or(usize::MAX).saturating_add(offset);
    let spare = if select.targets.iter().any(skips) { SPARE_CANDIDATES } else { 0 };
    let mut window = wanted.saturating_add(spare);
    let mut held: HashSet<Vec<u8>> = HashSet::new();
    let mut eligible: Option<HashSet<Vec<u8>>> = None;
    let bytes_before = memory.size();
    loop {
        let candidates = Candidates::read(select, window, memory).await?;
        let identities = &candidates.identities;
        let has_read_all = identities.len() < window;

        // Rows that were locked before this read are current, so they are chosen first.
        let rows = (0..identities.len())
            .filter(|row| eligible.as_ref().is_none_or(|all| all.contains(&identities[*row])));
        let (mut chosen, others): (Vec<usize>, Vec<usize>) =
            rows.partition(|row| held.contains(&identities[*row]));
        chosen.truncate(wanted);

        // Lock further rows, never more than are missing.
        let mut others = others.as_slice();
        let mut is_stale = false;
        while chosen.len() < wanted && !others.is_empty() {
            let (next, rest) = others.split_at(others.len().min(wanted - chosen.len()));
            others = rest;
            let (locked, has_changed) = Box::pin(candidates.lock(select, open, next)).await?;
            is_stale |= has_changed;
            chosen.extend(locked);
        }
        if !is_stale && (chosen.len() == wanted || has_read_all) {
            chosen.sort_unstable();
            return candidates.finish(select, &chosen, offset);
        }

        held.extend(chosen.iter().map(|row| identities[*row].clone()));
        if has_read_all && eligible.is_none() {
            eligible = Some(HashSet::from_iter(candidates.identities));
        }
        window = window.saturating_mul(2);
        memory.shrink(memory.size() - bytes_before);
    }
}

impl Candidates {
    /// Reads the first `window` rows of the query.
    async fn read(
        select: &LockingSelect,
        window: usize,
        memory: &MemoryReservation,
    ) -> Result<Candidates, SqlError> {
        let mut query = select.query.clone();
        query.limit_clause = i64::try_from(window).ok().map(|window| LimitClause::LimitOffset {
            limit: Some(Expr::value(Value::Number(window.to_string(), false))),
            offset: None,
            limit_by: Vec::new(),
        });
        let mut rows = collect(&select.context, query, memory).await?;
        select.check_policies()?;

        // Take the keys and versions off the rows.
        let count = rows.batch.num_rows();
        let added: usize = select.targets.iter().map(|target| target.columns.len()).sum();
        let shown = rows.batch.num_columns() - added;
        let mut all_events = Vec::new();
        let mut identities = vec![Vec::<u8>::new(); count];
        for Target { table, .. } in &select.targets {
            let schema = events::log_schema(table);
            let nulls = schema.fields().iter().map(|it| new_null_array(it.data_type(), count));
            let mut columns = Vec::from_iter(nulls);
            for key in &table.definition.partition_by {
                columns[*key] = rows.batch.remove_column(shown);
            }
            let replaces = Some(rows.batch.remove_column(shown));
            let events = events::marked(table, &columns, Marks { replaces, ..Marks::default() })?;
            reserve(memory, &events)?;
            let keys = Keys::of(table, &events)?;
            for (identity, key) in identities.iter_mut().zip(keys.iter()) {
                identity.extend_from_slice(key);
            }
            all_events.push(events);
        }
        Ok(Candidates { rows, events: all_events, identities })
    }

    /// Locks some rows in all targets. Returns those that were not skipped, and whether one of
    /// them has changed since it was read.
    async fn lock(
        &self,
        select: &LockingSelect,
        open: &dyn OpenTransaction,
        rows: &[usize],
    ) -> Result<(Vec<usize>, bool), SqlError> {
        let context = &select.context;
        let mut rows = rows.to_vec();
        let mut frontiers = Vec::new();
        for (target, events) in select.targets.iter().zip(&self.events) {
            let (locked, locked_at) = lock_target(context, open, target, events, &rows).await?;
            if locked.is_empty() {
                return Ok((locked, false));
            }
            rows = locked;
            frontiers.push(locked_at);
        }
        for (index, locked_at) in frontiers.into_iter().enumerate() {
            let table = &select.targets[index].table;
            let read_at = self.rows.as_of.iter().find(|(name, _)| *name == table.definition.name);
            let read_at = read_at.map(|(_, frontier)| frontier.clone()).unwrap_or_default();
            let events = take(&self.events[index], &rows)?;
            let changed = locks::changed_rows(context, table, &events, &read_at, locked_at).await?;
            if changed.true_count() != 0 {
                return Ok((rows, true));
            }
        }
        Ok((rows, false))
    }

    /// Records the versions of the chosen rows in the transaction, and returns the result.
    fn finish(
        self,
        select: &LockingSelect,
        chosen: &[usize],
        offset: usize,
    ) -> Result<Rows, SqlError> {
        if !chosen.is_empty() {
            for (Target { table, .. }, events) in select.targets.iter().zip(&self.events) {
                let events = take(events, chosen)?;
                staging::stage(&select.context, table, &|buffer| buffer.add_locked(&events))?;
            }
        }
        let batch = take(&self.rows.batch, chosen.get(offset..).unwrap_or_default())?;
        Ok(Rows { batch, ..self.rows })
    }
}

/// Locks the keys of some events. Returns the rows that were not skipped, and a frontier that
/// includes all changes to them.
async fn lock_target(
    context: &Context,
    open: &dyn OpenTransaction,
    target: &Target,
    events: &RecordBatch,
    rows: &[usize],
) -> Result<(Vec<usize>, Frontier), SqlError> {
    let mut options = locks::options(context);
    if target.nonblock.is_some() {
        options.timeout = Some(Duration::ZERO);
    }
    let mut locked = Vec::new();
    let mut locked_at = Frontier::default();
    let mut parts = vec![rows];
    while let Some(part) = parts.pop() {
        let keys = take(events, part)?;
        match locks::lock(context, open, &target.table, &keys, options).await {
            Ok(frontier) => {
                locked.extend_from_slice(part);
                locked_at.merge(&frontier);
            }
            Err(error) if !skips(target) || error.state() != SqlState::LockNotAvailable => {
                return Err(error);
            }
            Err(_) if part.len() == 1 => {}
            // Find the rows of other transactions by bisection.
            Err(_) => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
        }
    }
    Ok((locked, locked_at))
}

fn skips(target: &Target) -> bool {
    target.nonblock == Some(NonBlock::SkipLocked)
}

/// Evaluates the argument of `LIMIT` or `OFFSET`. Returns `None` if it is missing or null.
async fn row_count(
    context: &Context,
    argument: Option<&Expr>,
    memory: &MemoryReservation,
) -> Result<Option<usize>, SqlError> {
    let Some(argument) = argument else { return Ok(None) };
    if let Ok(count) = argument.to_string().parse::<usize>() {
        return Ok(Some(count));
    }
    let mut query = parser("SELECT CAST(0 AS BIGINT)")?.parse_query()?;
    if let SetExpr::Select(select) = query.body.as_mut()
        && let [SelectItem::UnnamedExpr(Expr::Cast { expr, .. })] = select.projection.as_mut_slice()
    {
        **expr = argument.clone();
    }
    let rows = collect(context, query, memory).await?;
    let count = rows.batch.column(0).as_primitive::<Int64Type>().iter().next().flatten();
    let count = count.map(usize::try_from).transpose();
    count.map_err(|_| SqlError::invalid("LIMIT and OFFSET must not be negative"))
}

async fn collect(
    context: &Context,
    query: Box<Query>,
    memory: &MemoryReservation,
) -> Result<Rows, SqlError> {
    let statement = Parsed::Statement(Box::new(ast::Statement::Query(query)));
    let read = Read { statement, names_hidden: true, tag: CommandTag::Select };
    let mut result = Box::pin(context.read(read, &Freshness::Linearizable, None)).await?;
    let mut batches = Vec::new();
    while let Some(batch) = result.batches.try_next().await? {
        reserve(memory, &batch)?;
        batches.push(batch);
    }
    let batch = concat_batches(&result.schema, &batches)?;
    Ok(Rows { batch, as_of: result.as_of, notices: result.notices })
}

/// Reserves the memory for some rows, one copy of them, and their keys.
fn reserve(memory: &MemoryReservation, rows: &RecordBatch) -> Result<(), SqlError> {
    memory.try_grow(2 * own_bytes(rows) + KEY_BYTES * rows.num_rows()).map_err(|_| {
        SqlError::exhausted(
            "the rows that the statement locks do not fit into its memory: lock fewer at once, or \
             raise query_memory_bytes",
        )
    })
}

fn take(batch: &RecordBatch, rows: &[usize]) -> Result<RecordBatch, SqlError> {
    let rows = UInt64Array::from_iter_values(rows.iter().map(|row| *row as u64));
    Ok(take_record_batch(batch, &rows)?)
}
