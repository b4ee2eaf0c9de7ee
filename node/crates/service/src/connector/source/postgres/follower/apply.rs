//! Writes changes: in one transaction if they are few, and otherwise in parts behind gates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::ConnectorError;
use alluvium_connectors::postgres::Row;
use alluvium_connectors::postgres::replication::{Converted, KnownRows, RowMessage};
use alluvium_core::foreign::progress::Commit;
use alluvium_core::time::Time;
use alluvium_formats::rows::own_bytes;
use arrow::array::RecordBatch;
use futures::TryStreamExt;

use super::super::digest::{KeyFilter, hashes};
use super::Follower;
use super::tables::Phase;
use crate::connector::task::Result;

/// The size of changes from which they are turned into events.
const PENDING_BYTES_MAX: usize = 1 << 20;

/// The size of the events of one transaction here, and what each counts for its lock.
const STAGED_BYTES_MAX: usize = 4 << 20;
const LOCK_BYTES: usize = 128;

/// The transactions since the last commit.
#[derive(Default)]
pub(super) struct Group {
    xids: Vec<u32>,
    newest: Option<Time>,
    pending_bytes: usize,
    staged_bytes: usize,
    /// The identities that were written behind gates, once the group is written in parts.
    spilled: Option<KeyFilter>,
}

impl Group {
    pub fn is_empty(&self) -> bool {
        self.xids.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.staged_bytes != 0 || self.spilled.is_some()
    }
}

impl Follower<'_> {
    /// Returns the index of a table, if it lacks a transaction and takes changes.
    fn receiver(&mut self, oid: u32, commit: Commit) -> Option<usize> {
        let index =
            self.by_oid.get(&oid).copied().filter(|index| match &self.tables[*index].phase {
                Phase::Following => self.progress.position <= commit.lsn,
                Phase::CatchingUp(snapshot) => !snapshot.includes(commit.xid),
                Phase::Waiting | Phase::Failing | Phase::Copying => false,
            });
        if let (None, Some(round)) = (index, &mut self.round) {
            round.skipped.insert(oid);
        }
        if index.is_some() && self.group.xids.last() != Some(&commit.xid) {
            self.group.xids.push(commit.xid);
            self.group.newest = Some(commit.time);
        }
        index
    }

    /// Adds a change. Returns true if it is time to [resolve](Self::resolve).
    pub(super) fn add(&mut self, row: &RowMessage, commit: Commit) -> bool {
        let Some(index) = self.receiver(row.table, commit) else { return false };
        if row.described.is_some() {
            self.check_interval = Duration::ZERO;
        }
        match self.tables[index].changes.as_mut().map_or(Ok(0), |changes| changes.push(row)) {
            Ok(bytes) => self.group.pending_bytes += bytes,
            Err(error) => self.stop(index, Phase::Waiting, &error.to_string()),
        }
        PENDING_BYTES_MAX <= self.group.pending_bytes
    }

    /// Deletes all rows of some tables, as a part of the transaction.
    pub(super) async fn truncate(&mut self, oids: Vec<u32>, commit: Commit) -> Result<()> {
        for oid in oids {
            let Some(index) = self.receiver(oid, commit) else { continue };
            let table = &mut self.tables[index];
            table.staged.clear();
            if let Some(changes) = &mut table.changes {
                changes.clear();
            }
            let local = table.local.clone();
            let mut reads =
                Vec::from_iter(self.destination.hidden(&local, &local.columns.key).await?);
            reads.push(local.scan(&local.columns.key).await?.batches);
            for mut read in reads {
                while let Some(keys) = read.try_next().await? {
                    self.stage(index, local.columns.events(&keys, true)?).await?;
                }
            }
        }
        Ok(())
    }

    /// Turns the changes of all tables into staged events.
    pub(super) async fn resolve(&mut self) -> Result<()> {
        self.group.pending_bytes = 0;
        for index in 0..self.tables.len() {
            let taken = self.tables[index].changes.take_if(|changes| !changes.is_empty());
            let Some(mut changes) = taken else { continue };
            let Some(known) = Box::pin(self.known_rows(index, changes.wanted())).await? else {
                self.stop(index, Phase::Waiting, "a transaction has changed very many equal rows");
                continue;
            };
            let events = changes.take(known);
            let binding = Arc::clone(&changes.binding);
            self.tables[index].changes = Some(changes);
            let completed = self.connection.complete(&binding, events, &self.group.xids).await;
            if let Err(ConnectorError::Invalid(reason) | ConnectorError::Denied(reason)) =
                &completed
            {
                self.stop(index, Phase::Waiting, reason);
                continue;
            }
            for Converted { events, bad } in completed? {
                let omitted =
                    self.destination.set_aside(self.tables[index].local.name(), &bad).await?;
                self.record(index).omitted += omitted;
                self.stage(index, events).await?;
            }
        }
        Ok(())
    }

    async fn known_rows(
        &self,
        index: usize,
        wanted: BTreeMap<Row, usize>,
    ) -> Result<Option<KnownRows>> {
        if wanted.is_empty() {
            return Ok(Some(KnownRows::new()));
        }
        let table = &self.tables[index];
        let local = &table.local;
        // Reading the hidden events for each part of a large transaction would take quadratic time.
        let mut may_be_hidden = !matches!(table.phase, Phase::Following);
        if let Some(spilled) = &self.group.spilled {
            let keys = local.columns.identities(&Vec::from_iter(wanted.keys().cloned()))?;
            let identities = hashes(&local.columns, &keys, &local.columns.identity)?;
            may_be_hidden |= identities.into_iter().any(|hash| spilled.may_contain(hash));
        }
        let hidden =
            if may_be_hidden { self.destination.hidden(local, &local.all()).await? } else { None };
        local.known_rows(wanted, hidden, &table.staged).await
    }

    async fn stage(&mut self, index: usize, events: RecordBatch) -> Result<()> {
        if events.num_rows() != 0 {
            self.group.staged_bytes += own_bytes(&events) + LOCK_BYTES * events.num_rows();
            self.tables[index].staged.push(events);
        }
        if STAGED_BYTES_MAX < self.group.staged_bytes {
            Box::pin(self.spill()).await?;
        }
        Ok(())
    }

    /// Appends the staged events behind the gates of their tables.
    async fn spill(&mut self) -> Result<()> {
        self.group.staged_bytes = 0;
        let spilled = self.group.spilled.get_or_insert_with(KeyFilter::new);
        for table in &mut self.tables {
            let local = &table.local;
            for events in std::mem::take(&mut table.staged) {
                if self.destination.status(local.name())?.gate.closed_for.is_none() {
                    self.destination.close_gate(local.name()).await?;
                }
                for hash in hashes(&local.columns, &events, &local.columns.identity)? {
                    spilled.insert(hash);
                }
                self.destination.append(local.name(), events).await?;
            }
        }
        self.report_source(self.group.newest);
        Ok(())
    }

    /// Commits the group, which must end with a whole transaction.
    pub(super) async fn commit(&mut self) -> Result<()> {
        let target = self.round.as_ref().and_then(|round| round.target);
        let ends_round = target.is_some_and(|target| target <= self.cursor);
        if ends_round || self.check_interval <= self.checked.elapsed() {
            Box::pin(self.check()).await?;
        }
        Box::pin(self.resolve()).await?;
        if self.group.spilled.is_some() {
            Box::pin(self.spill()).await?;
        }
        // Readers are warned of a stale table before the others leave it behind.
        self.report(&[]).await?;

        // The commit decides the changes behind the gates, which open afterwards.
        let mut opened = Vec::new();
        let mut writes = Vec::new();
        for index in 0..self.tables.len() {
            let is_promoted = ends_round && self.promote(index);
            let table = &mut self.tables[index];
            if !table.staged.is_empty() {
                writes.push((table.local.clone(), std::mem::take(&mut table.staged)));
            }
            let change = self.destination.status(table.local.name())?.gate.closed_for;
            if is_promoted || (change.is_some() && matches!(table.phase, Phase::Following)) {
                self.record(index).completed = change.unwrap_or_default();
                opened.push(index);
            }
        }
        if !writes.is_empty() || self.progress != self.stored {
            let with_tables = self.progress.tables != self.stored.tables;
            Box::pin(self.destination.commit(writes, &self.progress, with_tables)).await?;
            self.stored.clone_from(&self.progress);
        }
        if !opened.is_empty() {
            self.report(&opened).await?;
        }
        if ends_round {
            self.round = None;
        }
        let newest = std::mem::take(&mut self.group).newest;
        self.report_source(newest.filter(|at| 1 <= clock::now().since(*at).as_secs()));
        self.committed = Stopwatch::start();
        Ok(())
    }
}
