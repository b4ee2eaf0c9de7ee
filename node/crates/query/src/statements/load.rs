//! `COPY … FROM STDIN` into a table, or inside a transaction.

use std::sync::Arc;

use alluvium_core::meta::access::RowCommand;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::stream::Stream;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::{ErrorKind, SqlError, SqlState};
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::spool::Spool;
use super::table::guard;
use super::transaction::commit::present;
use super::transaction::{atomically, locks};
use crate::context::staging::{self, HeldEvents};
use crate::context::{Context, QueryResult};
use crate::events::log_schema;
use crate::host::transactions::{OpenLoad, PendingWrite};
use crate::statements::constraints::unique;
use crate::transaction::WriteState;
use crate::transaction::buffer::{check_enforced, convert, unconditional};

/// The rows of a `COPY`. Up to the size limit of a transaction, they are a write like any other.
///
/// A larger load leaves the session's transaction, and goes out in pieces by [`Load::write_piece`].
/// Those of a stream are plain appends. Those of a table are staged in its partitions, and commit
/// together. That locks the table, so they first wait in a temporary file for the end of the input.
#[derive(Debug)]
pub struct Load {
    context: Context,
    /// The newest definition that events have come with.
    stream: Arc<Stream>,
    /// `None` once the load has exceeded the limit.
    held: Option<HeldEvents>,
    /// The pieces of a load above the limit.
    spool: Spool,
    /// The number of events that were added.
    row_count: u64,
    /// The pieces that a table's partitions have, from the first one on.
    staged: Option<Box<dyn OpenLoad>>,
    /// The number of events that were appended to a stream.
    written: u64,
    notices: Vec<String>,
}

impl Load {
    /// Returns `None` if the events are plain appends.
    pub(crate) fn begin(context: &Context, stream: &Arc<Stream>) -> Option<Load> {
        let is_atomic = context.transaction.is_some() || stream.definition.schema.is_table();
        if !is_atomic || context.host.open_transaction(&context.user()).is_none() {
            staging::record_direct_write(context);
            return None;
        }
        Some(Load {
            context: context.clone(),
            stream: Arc::clone(stream),
            held: Some(HeldEvents::default()),
            spool: Spool::default(),
            row_count: 0,
            staged: None,
            written: 0,
            notices: Vec::new(),
        })
    }

    /// Adds events in the log schema of `stream`.
    ///
    /// # Errors
    /// Fails if the caller may not write them, or they find no memory.
    pub fn add<'a>(
        &'a mut self,
        stream: &'a Arc<Stream>,
        events: RecordBatch,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        self.hold(stream, events).boxed()
    }

    async fn hold(&mut self, stream: &Arc<Stream>, events: RecordBatch) -> Result<(), SqlError> {
        let context = &self.context;
        if stream.id != self.stream.id {
            return Err(dropped(&self.stream));
        }
        if self.row_count != 0 {
            check_enforced(&self.stream, stream)?;
        }
        self.stream = Arc::clone(stream);
        if !stream.definition.schema.is_table() {
            context.check_new_rows(stream, RowCommand::Insert, &events).await?;
        }
        if self.notices.is_empty() {
            self.notices.extend(context.host.append_notice(stream, &events));
        }
        context.host.pace(&context.user(), own_bytes(&events)).await;
        self.row_count += events.num_rows() as u64;

        let mut batches = vec![events.clone()];
        if let Some(mut held) = self.held.take() {
            if held.push(context, stream, events)? {
                self.held = Some(held);
                return Ok(());
            }
            if stream.definition.schema.uniques().next().is_some() {
                return Err(SqlError::invalid(format!(
                    "a COPY into a table with a unique constraint can have at most {} MiB: divide \
                     it, or add the constraint after the load",
                    staging::bytes_max(context).div_ceil(1 << 20)
                ))
                .with_state(SqlState::LimitExceeded));
            }
            if context.transaction.is_some() {
                self.notices.push(staging::leave_transaction(context, stream)?);
            }
            batches = held.into_batches(stream)?;
            if stream.definition.schema.is_table() {
                self.spool = Spool::on(&context.runtime().disk_manager);
            }
        }
        for events in batches {
            self.spool.push(stream, events).await;
        }
        Ok(())
    }

    /// Records that all events have been added, which makes all pieces due.
    pub fn end_input(&mut self) {
        self.spool.release();
    }

    /// Returns true if a piece must be written before the load goes on or finishes.
    pub fn has_due_piece(&self) -> bool {
        self.spool.has_due()
    }

    /// Returns the number of events that were added.
    pub fn row_count(&self) -> u64 {
        self.row_count
    }

    /// Returns the number of events that remain if the load fails now.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Writes the oldest piece, outside any transaction of the session.
    ///
    /// # Errors
    /// Fails as a statement that writes these rows would.
    pub fn write_piece(&mut self) -> BoxFuture<'_, Result<(), SqlError>> {
        async move {
            let Some((from, events)) = self.spool.pop().await? else { return Ok(()) };
            let context = &self.context;
            let stream = present(context, from.id).ok_or_else(|| dropped(&from))?;
            check_enforced(&from, &stream)?;
            let events = convert(&events, &from, &stream)?;
            if stream.definition.schema.is_table() {
                return self.stage(stream, events).await;
            }
            let count = events.num_rows() as u64;
            staging::record_direct_write(context);
            context.host.append(&stream, events).await?;
            self.written += count;
            Ok(())
        }
        .boxed()
    }

    /// Stages a piece in the partitions of a table. The first one locks the table.
    async fn stage(&mut self, table: Arc<Stream>, events: RecordBatch) -> Result<(), SqlError> {
        let context = &self.context;
        let staged = match self.staged.take() {
            Some(staged) => staged,
            None => {
                let open = staging::open(context)?;
                let open = open.or_else(|| context.host.open_transaction(&context.user()));
                let open = open.ok_or_else(no_transactions)?;
                let staged =
                    open.begin_load(&table, self.row_count, context.settings.lock_timeout).await?;
                // The lock may have waited for a statement that added a constraint.
                context.host.catch_up().await?;
                check_enforced(
                    &table,
                    &*present(context, table.id).ok_or_else(|| dropped(&table))?,
                )?;
                staged
            }
        };
        let staged = self.staged.insert(staged);

        // No row changes before the load ends, so a check holds until the commit.
        let mut events = concat_batches(&log_schema(&table), [&events])?;
        if events.num_rows() != 0 && !context.rights().appends_any(&table) {
            events = guard::check_locked_events(context, &table, &events).await?;
        }
        let events = vec![unconditional(&table, &events)?];
        staged.stage(PendingWrite { stream: table, events }).await
    }

    /// Adds the events to the session's transaction, or commits them. Returns the warnings. Call it
    /// after [`Load::end_input`], once no piece is due.
    ///
    /// # Errors
    /// Fails as a statement that writes these rows would.
    pub fn finish(self) -> BoxFuture<'static, Result<Vec<String>, SqlError>> {
        async move {
            let Load { context, stream, held, staged, notices, .. } = self;
            if let Some(staged) = staged {
                commit_staged(&context, staged).await?;
            }
            let Some(held) = held else { return Ok(notices) };
            let events = concat_batches(&log_schema(&stream), &held.into_batches(&stream)?)?;
            if stream.definition.schema.is_table() {
                upsert(&context, &stream, &events, None).await?;
            } else {
                staging::open(&context)?.ok_or_else(no_transactions)?.check()?;
                staging::stage(&context, &stream, &|buffer| buffer.add_events(&events))?;
            }
            Ok(notices)
        }
        .boxed()
    }
}

/// Commits the pieces of a table, which a rollback of the session's transaction then cannot undo.
async fn commit_staged(context: &Context, staged: Box<dyn OpenLoad>) -> Result<(), SqlError> {
    context.progress.set(WriteState::Committing);
    let outcome = staged.commit().await;
    if outcome.as_ref().is_err_and(|error| error.kind() != ErrorKind::InDoubt) {
        context.progress.set(WriteState::Unchanged);
    } else {
        staging::record_direct_write(context);
    }
    outcome
}

/// Writes events that replace or delete the rows with their keys.
pub(crate) async fn upsert(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
    stamp: Option<ProducerSequence>,
) -> Result<(), SqlError> {
    let attempt = |context: Context| {
        async move {
            let open = staging::open(&context)?.ok_or_else(no_transactions)?;
            if let Some(stamp) = stamp {
                open.set_stamp(stamp);
            }
            locks::lock(&context, open.as_ref(), table, events, locks::options(&context)).await?;
            let mut events = events.clone();
            if !context.rights().appends_any(table) {
                events = guard::check_locked_events(&context, table, &events).await?;
            }
            Box::pin(unique::enforce(
                &context,
                open.as_ref(),
                table,
                &events,
                locks::options(&context),
            ))
            .await?;
            staging::stage(&context, table, &|buffer| buffer.add_events(&events))?;
            Ok(QueryResult::done(CommandTag::Insert(events.num_rows() as u64)))
        }
        .boxed()
    };
    atomically(context, &attempt).await.map(drop)
}

fn dropped(stream: &Stream) -> SqlError {
    SqlError::not_found(format!("\"{}\" was dropped during the load", stream.definition.name))
}

fn no_transactions() -> SqlError {
    SqlError::internal("the cluster version went back during a load")
}
