//! Keeps a table equal to one in PostgreSQL: a snapshot, and then logical replication.
//!
//! Each batch is stored with the position in the server's log up to which it completes the table,
//! and only an acknowledged position is confirmed to the server. Position 0 means that the table
//! needs a snapshot. It is stored before a slot is replaced, and stays until the snapshot is whole.
//!
//! A batch ends at a commit, unless one transaction alone is too large for it.

use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::postgres::{Change, ChangeStream, Connection, Slot, TextRows};
use alluvium_connectors::{ConnectorError, Connectors, Method};
use alluvium_core::foreign::{ForeignCatalog, ForeignKind, ForeignObject};
use alluvium_core::schema::Column;
use alluvium_core::time::Time;

use super::postgres_comparison::reconcile;
use super::writer::{Writer, with_deletions};
use crate::connector::task::{Result, Task, remote_name};

/// The wait for more changes before a batch is sent, and the longest time that one stays open.
const LINGER: Duration = Duration::from_millis(2);
const BATCH_TIME_MAX: Duration = Duration::from_millis(50);

/// The interval at which the remote table is described again. A change to it is in the log only
/// once a row changes too, and a table that takes its name never is.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

struct Replication<'a> {
    task: &'a Task,
    connection: &'a Connection,
    publication: Option<&'a str>,
    columns: Vec<Column>,
    writer: Writer<'a>,
}

/// The changes that have not been appended yet.
struct Pending {
    rows: TextRows,
    is_deleted: Vec<bool>,
    opened: Stopwatch,
    /// The position after the last whole transaction, and its time.
    reached: (u64, Option<Time>),
    is_inside_transaction: bool,
}

pub(in crate::connector) async fn run(task: &Task, publication: Option<&str>) -> Result<()> {
    let connection = &task.connect().await?;
    connection.take_over(&task.remote_name()).await?;
    // `DROP SOURCE` may just have removed the slot under this lock.
    task.check_in_charge().await?;
    let writer = Writer::open_settled(task, &task.link.local).await?;
    let columns = task.stream()?.definition.schema.input_columns().cloned().collect();
    let mut replication = Replication { task, connection, publication, columns, writer };
    let (slot, rows) = replication.slot().await?;
    if replication.writer.position() == 0 || !connection.has_slot(&slot).await? {
        replication.snapshot(&slot).await?;
    }
    let changes = connection.changes(&slot, replication.writer.position()).await?;
    let outcome = replication.follow(&slot, changes, rows).await;
    // The log would bring the same bad value for ever. The table may be corrected.
    if outcome.as_ref().err().is_none_or(|error| error.is_due_to_data()) {
        replication.writer.mark(0).await?;
    }
    outcome
}

impl Replication<'_> {
    /// Returns the slot for the tables as they are now, and an empty batch.
    async fn slot(&self) -> Result<(Slot, TextRows)> {
        let (task, table) = (self.task, self.task.describe(self.connection).await?);
        let source = task.remote_name();
        let slot = Slot::new(&source, self.publication, &table, &self.columns)?;
        Ok((slot, TextRows::new(&table, self.columns.clone())))
    }

    async fn snapshot(&mut self, slot: &Slot) -> Result<()> {
        self.task.copying();
        self.writer.mark(0).await?;
        let start = self.connection.create_slot(slot).await?;
        reconcile(self.task, self.connection, &mut self.writer).await?;
        self.connection.query("COMMIT").await?;
        self.writer.mark(start).await
    }

    /// Applies changes until the table needs a snapshot.
    async fn follow(
        &mut self,
        slot: &Slot,
        mut changes: ChangeStream<'_>,
        rows: TextRows,
    ) -> Result<()> {
        let (opened, reached) = (Stopwatch::start(), (self.writer.position(), None));
        let mut pending =
            Pending { rows, is_deleted: Vec::new(), opened, reached, is_inside_transaction: false };
        let mut checked = Stopwatch::start();
        loop {
            let wait = if pending.rows.is_empty() { CHECK_INTERVAL } else { LINGER };
            let change = changes.next(wait).await?;
            let is_idle = change.is_none();
            if change.is_some_and(|change| !pending.add(change)) {
                return Ok(());
            }
            if pending.is_due(is_idle) {
                self.flush(&mut pending).await?;
                changes.confirm(pending.reached.0);
            }
            if CHECK_INTERVAL <= checked.elapsed() {
                if !self.slot().await?.0.is_same(slot) {
                    return Ok(());
                }
                self.connection.check_publication(slot).await?;
                checked = Stopwatch::start();
            }
        }
    }

    async fn flush(&mut self, pending: &mut Pending) -> Result<()> {
        let (position, committed_at) = pending.reached;
        let mut behind_since = None;
        if !pending.rows.is_empty() {
            let rows =
                with_deletions(&pending.rows.take()?, std::mem::take(&mut pending.is_deleted))?;
            self.writer.append(rows, position).await?;
            behind_since = committed_at.filter(|at| 1 <= clock::now().since(*at).as_secs());
        }
        self.task.reached(format!("{:X}/{:X}", position >> 32, position as u32), behind_since);
        Ok(())
    }
}

impl Pending {
    /// Returns false if the change calls for a snapshot.
    fn add(&mut self, change: Change) -> bool {
        match change {
            Change::Truncated | Change::Altered => return false,
            Change::Reached(position, at) => {
                self.reached = (position.max(self.reached.0), at.or(self.reached.1));
                self.is_inside_transaction = false;
            }
            Change::Row { old, new } => {
                if self.rows.is_empty() {
                    self.opened = Stopwatch::start();
                }
                for (row, is_deleted) in [(old, true), (new, false)] {
                    let Some(row) = row else { continue };
                    self.rows.push(row);
                    self.is_deleted.push(is_deleted);
                }
                self.is_inside_transaction = true;
            }
        }
        true
    }

    fn is_due(&self, is_idle: bool) -> bool {
        if self.is_inside_transaction {
            return self.rows.is_full(2);
        }
        is_idle
            || self.rows.is_empty()
            || self.rows.is_full(1)
            || BATCH_TIME_MAX <= self.opened.elapsed()
    }
}

/// Removes the slots and the publication of a dropped source. The error says how to do it by hand.
/// A copy of a node leaves them to the original.
pub(crate) async fn remove_slots(
    connectors: &Connectors,
    catalog: &ForeignCatalog,
    cluster: &str,
    source: &ForeignObject,
    is_copy: bool,
) -> std::result::Result<(), String> {
    let Some(link) = source.definition.link() else { return Ok(()) };
    let (Ok(Method::Replicate(_)), Some(server)) =
        (Method::parse(ForeignKind::Source, &link.remote, &link.options), link.remote.server())
    else {
        return Ok(());
    };
    let name = remote_name(cluster, source.id);
    if is_copy {
        return Err(format!(
            "this node is a copy, so the source's replication slot and publication stay on server \
             \"{server}\"; if the original will never run again, drop them there, or the server \
             keeps its log for ever"
        ));
    }
    let remove = async {
        let connection = connectors.connect(&connectors.settings(catalog, server)?).await?;
        connection.take_over(&name).await?;
        connection.drop_slots(&name).await
    };
    remove.await.map_err(|error: ConnectorError| {
        format!(
            "{error}; drop the replication slot {name}_… and the publication {name} there, or the \
             server keeps its log for ever"
        )
    })
}
