//! The writes of one attempt of a source: commits, plain appends behind gates, and dead letters.
//!
//! Below cluster version 11 a source has one table, no ledger and no gate. Its producer then holds
//! the position, which is 0 while the table needs a copy.

use std::collections::HashMap;
use std::sync::Arc;

use alluvium_base::clock;
use alluvium_connectors::postgres::replication::dead_letters_of;
use alluvium_core::foreign::progress::Progress;
use alluvium_core::foreign::replication::{Gate, Statuses, TableStatus};
use alluvium_core::meta::ForeignChange;
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version::SCHEMA_SOURCES;
use alluvium_formats::rows::{BATCH_BYTES_MAX, BadRow, dead_letters};
use alluvium_query::host::Freshness;
use alluvium_query::rights::Rights;
use alluvium_query::{BatchStream, ErrorKind};
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::TryStreamExt;
use parking_lot::Mutex;

use super::local::LocalTable;
use super::{PostgresSource, replaced};
use crate::append::Input;
use crate::client::ClientContext;
use crate::connector::source::writer::{Writer, table_producer};
use crate::connector::task::Result;

pub(super) struct Destination {
    pub source: PostgresSource,
    /// `None` below cluster version 11.
    pub attempt: Option<u64>,
    owner: Caller,
    /// The idle producers, by table. One that has failed is opened again.
    writers: Mutex<HashMap<String, Writer>>,
}

impl Destination {
    /// Fences the earlier attempts, and completes or undoes the changes behind their gates.
    pub async fn claim(source: PostgresSource, owner: Caller) -> Result<(Destination, Progress)> {
        let has_ledger = SCHEMA_SOURCES <= source.cluster.known().version;
        let attempt = if has_ledger { Some(source.claim_ledger().await?) } else { None };
        let destination = Destination { source, attempt, owner, writers: Mutex::default() };
        destination.report(Statuses::new()).await?;
        let progress = destination.source.read_progress().await?;

        let present = destination.source.present()?;
        let closed = Vec::from_iter(present.replication.closed_gates());
        let mut opened = Statuses::new();
        for (name, change) in closed {
            if progress.tables.get(name).is_none_or(|record| record.completed != change) {
                Box::pin(destination.undo(&destination.source.local(name)?)).await?;
            }
            opened.insert(name.clone(), destination.with_gate(name, None).await?);
        }
        if !opened.is_empty() {
            destination.report(opened).await?;
        }
        Ok((destination, progress))
    }

    pub fn status(&self, table: &str) -> Result<TableStatus> {
        Ok(self.source.present()?.replication.tables.get(table).cloned().unwrap_or_default())
    }

    /// Stores the statuses of some tables in the catalog, all at once.
    pub async fn report(&self, tables: Statuses) -> Result<()> {
        let Some(attempt) = self.attempt else { return Ok(()) };
        let id = self.source.object.id;
        self.source.change(ForeignChange::ReportTables { id, attempt, tables }).await
    }

    /// Returns the status of a table with a gate at the end of its log.
    pub async fn with_gate(&self, table: &str, closed_for: Option<u64>) -> Result<TableStatus> {
        let gate = Gate { frontier: self.source.ends(table).await?, closed_for };
        Ok(TableStatus { gate, ..self.status(table)? })
    }

    /// Shows all that was written to a table so far, and hides what follows.
    pub async fn close_gate(&self, table: &str) -> Result<()> {
        let status = self.with_gate(table, Some(clock::random_id())).await?;
        self.report([(table.to_owned(), status)].into()).await
    }

    /// Returns some columns of the events behind a table's gate, if that is closed.
    pub async fn hidden(
        &self,
        table: &LocalTable,
        columns: &[usize],
    ) -> Result<Option<BatchStream>> {
        let gate = self.status(table.name())?.gate;
        if gate.closed_for.is_none() {
            return Ok(None);
        }
        let ends = self.source.ends(table.name()).await?;
        table.log(columns, &gate.frontier, ends).await.map(Some)
    }

    /// Fences earlier appends, and gives each key with a hidden event its visible row again.
    pub async fn undo(&self, table: &LocalTable) -> Result<()> {
        self.producer_position(table.name()).await?;
        let Some(mut hidden) = self.hidden(table, &table.columns.key).await? else { return Ok(()) };
        while let Some(keys) = hidden.try_next().await? {
            let mut left = vec![keys];
            while let Some(keys) = left.pop() {
                let half = keys.num_rows() / 2;
                match table
                    .lookup(&keys, if half == 0 { usize::MAX } else { BATCH_BYTES_MAX })
                    .await
                {
                    Err(error) if half != 0 && error.kind() == ErrorKind::ResourceExhausted => {
                        left.extend([
                            keys.slice(0, half),
                            keys.slice(half, keys.num_rows() - half),
                        ]);
                    }
                    rows => {
                        let rows = table.columns.events(&rows?, false)?;
                        self.append(table.name(), table.columns.events(&keys, true)?).await?;
                        self.append(table.name(), rows).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn writer(&self, table: &str) -> Result<Writer> {
        let idle = self.writers.lock().remove(table);
        if let Some(writer) = idle {
            return Ok(writer);
        }
        let source = &self.source;
        let name = table_producer(source.object.id, &source.link, source.local(table)?.stream.id);
        let mut writer = Box::pin(Writer::new(&source.appends, &self.owner, table, &name)).await?;
        // A former attempt could open a producer after its successor has.
        if let Some(attempt) = self.attempt {
            source.check_attempt(attempt).await?;
        }
        writer.settle().await?;
        Ok(writer)
    }

    pub async fn producer_position(&self, table: &str) -> Result<u64> {
        let writer = self.writer(table).await?;
        let position = writer.position();
        self.writers.lock().insert(table.to_owned(), writer);
        Ok(position)
    }

    /// Appends events outside a transaction.
    pub async fn append(&self, table: &str, events: RecordBatch) -> Result<()> {
        if events.num_rows() != 0 {
            let mut writer = self.writer(table).await?;
            writer.append(Input::replicated(events), writer.position()).await?;
            self.writers.lock().insert(table.to_owned(), writer);
        }
        Ok(())
    }

    /// Appends events to the only table of a source, with a position for its producer.
    pub async fn append_at(&self, events: &[RecordBatch], position: u64) -> Result<()> {
        let table = &self.source.link.local;
        let mut writer = self.writer(table).await?;
        if let Some(first) = events.first() {
            writer
                .append(Input::replicated(concat_batches(first.schema_ref(), events)?), position)
                .await?;
        } else if (position == 0) != (writer.position() == 0) {
            writer.mark(position).await?;
        }
        self.writers.lock().insert(table.clone(), writer);
        Ok(())
    }

    /// Commits events together with the progress that they make.
    pub async fn commit(
        &self,
        mut writes: Vec<(LocalTable, Vec<RecordBatch>)>,
        progress: &Progress,
        with_tables: bool,
    ) -> Result<()> {
        let Some(attempt) = self.attempt else {
            let is_valid = progress.tables.values().any(|record| record.is_valid);
            let events = writes.pop().map(|(_, events)| events).unwrap_or_default();
            return self.append_at(&events, if is_valid { progress.position } else { 0 }).await;
        };
        let source = &self.source;
        let engine = source.engine.within(Some(source.engine.begin()), Arc::default());
        source.write_progress(&engine, attempt, progress, with_tables).await?;
        let as_owner = engine.for_caller(self.owner.clone());
        let owner = ClientContext::new(self.owner.clone(), None);
        for (table, batches) in writes {
            let mut load = as_owner.begin_load(&table.stream).ok_or_else(replaced)?;
            for events in batches {
                let adding = source.appends.add_to_load(
                    &owner,
                    table.name(),
                    Input::replicated(events),
                    &mut load,
                );
                Box::pin(adding).await?;
            }
            load.finish().await?;
        }
        engine.commit().await?;
        Ok(())
    }

    /// Writes rows that a table cannot store to the source's dead letters. Returns their number.
    pub async fn set_aside(&self, table: &str, bad: &[BadRow]) -> Result<u64> {
        if bad.is_empty() {
            return Ok(0);
        }
        let source = &self.source;
        let name = dead_letters_of(&source.object.name, &source.link);
        if !source.engine.host().catalog().contains_key(&name) {
            let engine = source.engine.for_caller(self.owner.clone());
            engine.run(&dead_letters::create(&name), Freshness::Linearizable).await?;
        }
        let access = source.cluster.known().access.clone();
        Rights::new(self.owner.clone(), access).on_table(Privilege::Insert, &name)?;
        let owner = ClientContext::new(self.owner.clone(), None);
        for letters in dead_letters::batches(table, &source.object.key(), clock::now(), bad) {
            Box::pin(source.appends.append_waiting(&owner, &name, None, letters)).await?;
        }
        Ok(bad.len() as u64)
    }
}
