//! `COPY … FROM STDIN` into a table, or inside a transaction.

use std::sync::Arc;

use alluvium_core::meta::access::RowCommand;
use alluvium_core::stream::Stream;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::table::guard;
use super::transaction::{atomically, locks};
use crate::context::staging::{self, HeldEvents};
use crate::context::{Context, QueryResult};
use crate::events::log_schema;

/// A load that takes effect as a whole, unless it exceeds the size limit of a transaction.
#[derive(Debug)]
pub struct Load {
    context: Context,
    /// The newest definition that events have come with.
    stream: Arc<Stream>,
    /// `None` once the load has exceeded the limit.
    held: Option<HeldEvents>,
    /// The number of events that were written since then.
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
        async move {
            let outcome = self.hold_or_write(stream, events).await;
            outcome.map_err(|error| error.after_rows(self.written))
        }
        .boxed()
    }

    async fn hold_or_write(
        &mut self,
        stream: &Arc<Stream>,
        events: RecordBatch,
    ) -> Result<(), SqlError> {
        let context = &self.context;
        if stream.id != self.stream.id {
            let name = &self.stream.definition.name;
            return Err(SqlError::not_found(format!("\"{name}\" was dropped during the load")));
        }
        self.stream = Arc::clone(stream);
        if !stream.definition.schema.is_table() {
            context.check_new_rows(stream, RowCommand::Insert, &events).await?;
        }
        if self.notices.is_empty() {
            self.notices.extend(context.host.append_notice(stream, &events));
        }
        context.host.pace(&context.user(), own_bytes(&events)).await;

        let mut batches = vec![events.clone()];
        if let Some(mut held) = self.held.take() {
            if held.push(context, stream, events)? {
                self.held = Some(held);
                return Ok(());
            }
            self.notices.push(staging::leave_transaction(context, stream)?);
            batches = held.into_batches(stream)?;
        }
        staging::record_direct_write(context);
        for events in batches {
            let count = events.num_rows() as u64;
            if stream.definition.schema.is_table() && !context.rights().appends_any(stream) {
                upsert(&Context { transaction: None, ..context.clone() }, stream, &events).await?;
            } else {
                context.host.append(stream, events).await?;
            }
            self.written += count;
        }
        Ok(())
    }

    /// Adds the events to the session's transaction, or commits them. Returns the warnings.
    ///
    /// # Errors
    /// Fails as a statement that writes these rows would.
    pub fn finish(self) -> BoxFuture<'static, Result<Vec<String>, SqlError>> {
        async move {
            let Load { context, stream, held, notices, .. } = self;
            let Some(held) = held else { return Ok(notices) };
            let events = concat_batches(&log_schema(&stream), &held.into_batches(&stream)?)?;
            if stream.definition.schema.is_table() {
                upsert(&context, &stream, &events).await?;
            } else {
                staging::open(&context)?.ok_or_else(no_transactions)?.check()?;
                staging::stage(&context, &stream, &|buffer| buffer.add_events(&events))?;
            }
            Ok(notices)
        }
        .boxed()
    }
}

/// Writes events that replace or delete the rows with their keys.
async fn upsert(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
) -> Result<(), SqlError> {
    let attempt = |context: Context| {
        async move {
            let open = staging::open(&context)?.ok_or_else(no_transactions)?;
            locks::lock(&context, open.as_ref(), table, events, locks::options(&context)).await?;
            let mut events = events.clone();
            if !context.rights().appends_any(table) {
                events = guard::check_locked_events(&context, table, &events).await?;
            }
            staging::stage(&context, table, &|buffer| buffer.add_events(&events))?;
            Ok(QueryResult::done(CommandTag::Insert(events.num_rows() as u64)))
        }
        .boxed()
    };
    atomically(context, &attempt).await.map(drop)
}

fn no_transactions() -> SqlError {
    SqlError::internal("the cluster version went back during a load")
}
