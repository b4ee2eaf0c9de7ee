//! Makes a local table equal to a snapshot of the remote one.
//!
//! A new table is filled in plain view. Any other is compared, and mended behind its gate.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use alluvium_connectors::ConnectorError;
use alluvium_connectors::postgres::Connection;
use alluvium_connectors::postgres::replication::{Binding, Converted, Snapshot};
use alluvium_core::foreign::progress::Shape;
use alluvium_core::foreign::replication::SourceTable;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use futures::TryStreamExt;
use futures::future::join;

use super::destination::Destination;
use super::digest::{Digests, range_of, row_hashes};
use super::local::LocalTable;
use crate::connector::task::{Result, TaskError};

/// The number of local rows whose hashes are held at a time.
const ROUND_ROWS: u64 = 1_500_000;

/// A finished copy, which lacks the transactions after its snapshot.
pub(super) struct Copied {
    pub binding: Arc<Binding>,
    pub snapshot: Snapshot,
    pub shape: Shape,
    pub omitted: u64,
}

struct Copier<'a> {
    destination: &'a Destination,
    connection: &'a Connection,
    binding: &'a Arc<Binding>,
    local: &'a LocalTable,
}

/// Copies a table over a connection of its own.
pub(super) async fn copy(destination: &Destination, table: &SourceTable) -> Result<Copied> {
    let source = &destination.source;
    let local = source.local(&table.local)?;
    let connection = source.connect().await?;
    Box::pin(destination.undo(&local)).await?;
    let is_empty = source.ends(local.name()).await?.0.values().all(|end| end.0 == 0);
    if !is_empty || destination.status(local.name())?.copies != 0 {
        destination.close_gate(local.name()).await?;
    }

    let binding = source.bind_one(&connection, table).await?;
    let shape = source.shape(&binding, &local)?;
    connection.wait_for_writers(&binding).await?;
    let copier = Copier { destination, connection: &connection, binding: &binding, local: &local };
    let read = Box::pin(async {
        let snapshot = connection.begin_snapshot(&binding).await?;
        // Columns are read by their names, which only the lock keeps from changing.
        let locked = source.bind_one(&connection, table).await?;
        if shape.is_altered(&source.shape(&locked, &local)?)
            || locked.columns.all != local.columns.all
        {
            let reason = format!("{} has changed at the start of its copy", binding.remote_name());
            return Err(ConnectorError::Unavailable(reason).into());
        }
        let omitted = if is_empty {
            Box::pin(copier.fill()).await?
        } else {
            Box::pin(copier.compare()).await?
        };
        connection.query("COMMIT").await?;
        Ok::<_, TaskError>((snapshot, omitted))
    });
    let read = Box::pin(source.giving_way(&connection, &binding, read));
    let (snapshot, omitted) = source.within_limit(&connection, read).await?;
    Ok(Copied { binding, snapshot, shape, omitted })
}

impl Copier<'_> {
    /// Appends all rows, and returns the number of bad ones.
    async fn fill(&self) -> Result<u64> {
        let name = self.local.name();
        let mut remote = self.connection.copy_out(self.binding).await?;
        let mut omitted = 0;
        let mut next = remote.try_next().await?;
        while let Some(Converted { events, bad }) = next {
            omitted += self.destination.set_aside(name, &bad).await?;
            let (appended, read) =
                join(self.destination.append(name, events), remote.try_next()).await;
            appended?;
            next = read?;
        }
        Ok(omitted)
    }

    /// Mends the ranges whose digests differ, and returns the number of bad rows.
    async fn compare(&self) -> Result<u64> {
        let columns = &self.local.columns;
        let mut own = Digests::new();
        let mut local = self.local.scan(&self.local.all()).await?.batches;
        while let Some(rows) = local.try_next().await? {
            own.add(row_hashes(columns, &rows)?, &HashSet::new());
        }
        let mut other = Digests::new();
        let mut omitted = 0;
        let mut remote = self.connection.copy_out(self.binding).await?;
        while let Some(Converted { events, bad }) = remote.try_next().await? {
            omitted += self.destination.set_aside(self.local.name(), &bad).await?;
            other.add(row_hashes(columns, &events)?, &HashSet::new());
        }
        for ranges in own.differing(&other, ROUND_ROWS) {
            Box::pin(self.mend(&ranges)).await?;
        }
        Ok(omitted)
    }

    async fn mend(&self, ranges: &HashSet<usize>) -> Result<()> {
        // Count the local rows by their content.
        let columns = &self.local.columns;
        let mut unmatched: HashMap<u64, u64> = HashMap::new();
        let mut unseen_keys = HashSet::new();
        let mut local = self.local.scan(&self.local.all()).await?.batches;
        while let Some(rows) = local.try_next().await? {
            for (identity, content) in row_hashes(columns, &rows)? {
                if ranges.contains(&range_of(identity)) {
                    *unmatched.entry(content).or_default() += 1;
                    unseen_keys.insert(identity);
                }
            }
        }

        // Write the remote rows that match none of them.
        let mut remote = self.connection.copy_out(self.binding).await?;
        while let Some(Converted { events, .. }) = remote.try_next().await? {
            let missing = self.select(&events, |identity, content| {
                if !columns.is_keyless() {
                    unseen_keys.remove(&identity);
                }
                ranges.contains(&range_of(identity)) && !take_one(&mut unmatched, content)
            })?;
            self.destination.append(self.local.name(), missing).await?;
        }
        if unseen_keys.is_empty() {
            return Ok(());
        }

        // Delete the local rows that were neither matched nor replaced.
        let mut local = self.local.scan(&self.local.all()).await?.batches;
        while let Some(rows) = local.try_next().await? {
            let gone = self.select(&rows, |identity, content| {
                unseen_keys.contains(&identity) && take_one(&mut unmatched, content)
            })?;
            self.destination.append(self.local.name(), columns.events(&gone, true)?).await?;
        }
        Ok(())
    }

    fn select(
        &self,
        rows: &RecordBatch,
        mut passes: impl FnMut(u64, u64) -> bool,
    ) -> Result<RecordBatch> {
        let hashes = row_hashes(&self.local.columns, rows)?.into_iter();
        let passing = Vec::from_iter(hashes.map(|(identity, content)| passes(identity, content)));
        Ok(filter_record_batch(rows, &BooleanArray::from(passing))?)
    }
}

fn take_one(counts: &mut HashMap<u64, u64>, hash: u64) -> bool {
    let Some(count) = counts.get_mut(&hash).filter(|count| **count != 0) else { return false };
    *count -= 1;
    true
}
