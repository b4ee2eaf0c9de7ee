//! Keeps a table in PostgreSQL equal to a view or table here.
//!
//! The changes up to each frontier are one transaction. That also stores the frontier, from which
//! the next attempt resumes. An attempt that cannot starts with all rows, and changes those that
//! differ. If somebody else empties or replaces the table, the attempt ends, and the next one fills
//! it again.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;

use alluvium_base::clock::Stopwatch;
use alluvium_connectors::postgres::{Bookmark, Committed, Connection, Target};
use alluvium_core::foreign::Remote;
use alluvium_core::meta::version::CHANGE_LOGS;
use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt64Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::Schema;
use arrow::row::{RowConverter, Rows, SortField};

use super::files::frontier_text;
use super::postgres_watch::{CHECK_INTERVAL, TargetWatch};
use super::subscription::{Messages, cannot_resume, with_changes};
use crate::change_log::Steps;
use crate::connector::task::{Result, Task, TaskError};
use crate::view::changes::UPSERT;
use crate::view::{Begin, SubscriptionMessage, ViewReader};

struct Mirror<'a> {
    connection: &'a Connection,
    target: Target,
    /// The hashes of the keys of a fold's groups, whose changes do not say which groups are new.
    /// `None` for a table or a dataflow, whose changes count rows.
    groups: Option<HashSet<u64>>,
    /// False if the attempt has resumed, so that the table can have groups which `groups` lacks.
    has_all_groups: bool,
    bookmark: Option<Bookmark>,
}

pub(in crate::connector) async fn run(task: &Task) -> Result<()> {
    let connection = &task.connect().await?;
    connection.take_over(&task.remote_name()).await?;
    let mirror = &mut Mirror::new(task, connection).await?;
    if let Some((from, watch)) = mirror.claim(task).await? {
        match with_changes(task, from, Steps::Combined, |messages| {
            mirror.follow(task, messages, watch)
        })
        .await
        {
            Err(error) if cannot_resume(&error) => {}
            // The log keeps a row that the table refuses, even after it has been corrected.
            Err(error) if error.is_due_to_data() => drop(connection.query("ROLLBACK").await?),
            ended => return ended,
        }
    }
    task.copying();
    let copy_and_follow = |mut messages| async move {
        let Some(watch) = mirror.replace(task, &mut messages).await? else { return Ok(()) };
        mirror.follow(task, messages, watch).await
    };
    with_changes(task, Begin::Snapshot, Steps::Combined, copy_and_follow).await
}

impl<'a> Mirror<'a> {
    async fn new(task: &Task, connection: &'a Connection) -> Result<Mirror<'a>> {
        let (reader, name, table) =
            (&task.node.view_reader, &task.link.local, task.describe(connection).await?);
        let Some((_, rows)) = reader.stored(name)? else {
            let groups = reader.groups(name)?;
            let target = Target::new(&table, &groups.schema)?;
            check_key(&target, &groups.schema, &groups.primary_key())?;
            return Ok(Mirror {
                connection,
                target,
                groups: Some(HashSet::new()),
                has_all_groups: false,
                bookmark: None,
            });
        };
        Ok(Mirror {
            connection,
            target: Target::new(&table, &rows.schema)?,
            groups: None,
            has_all_groups: false,
            bookmark: None,
        })
    }

    /// Takes the bookmark. Returns the point from which to resume, if the table is as the last
    /// attempt has left it.
    async fn claim(&mut self, task: &Task) -> Result<Option<(Begin, TargetWatch)>> {
        let Remote::Table { schema, .. } = &task.link.remote else { return Ok(None) };
        // An older release would write the table and leave the bookmark behind.
        if task.node.cluster.known().version < CHANGE_LOGS {
            return Ok(None);
        }
        let claimed = Bookmark::claim(self.connection, schema, &task.remote_name()).await?;
        let Some((bookmark, committed)) = claimed else {
            let name = &task.object.name;
            tracing::warn!(name, "a sink may not store its position; see docs/FEDERATION.md");
            return Ok(None);
        };
        self.bookmark = Some(bookmark);
        let Some(committed) = committed else { return Ok(None) };
        let watch = TargetWatch::start(&self.target, self.connection).await?;
        let from = Begin::after(&committed.frontier);
        let from = from.filter(|_| watch.description() == committed.target);
        if let Some(Begin::Frontier { frontier, .. }) = &from {
            task.reached(frontier_text(frontier), None);
        }
        Ok(from.map(|from| (from, watch)))
    }

    async fn follow(
        &mut self,
        task: &Task,
        mut messages: Messages,
        mut watch: TargetWatch,
    ) -> Result<()> {
        let mut changes = Vec::new();
        let mut committed = Stopwatch::start();
        while watch.is_intact(&self.target, self.connection).await? {
            let Ok(message) = tokio::time::timeout(CHECK_INTERVAL, messages.recv()).await else {
                continue;
            };
            let Some(message) = message else { return Ok(()) };
            let SubscriptionMessage::Changes { batch, frontier, view } = message? else { continue };
            changes.extend(batch);
            let Some((name, frontier)) = frontier else { continue };
            // A position must not fall out of the history while the rows stay the same.
            let is_stale = self.bookmark.is_some() && CHECK_INTERVAL <= committed.elapsed();
            if !changes.is_empty() || is_stale {
                self.connection.query("BEGIN").await?;
                if let Some(first) = changes.first() {
                    watch.add_rows(self.apply(&concat_batches(&first.schema(), &changes)?).await?);
                }
                self.commit(&watch, Begin::text_of(&name, &frontier, view)).await?;
                committed = Stopwatch::start();
                changes.clear();
            }
            task.reached(frontier_text(&frontier), None);
        }
        tracing::info!(name = task.object.name, "the target of a sink has changed; comparing it");
        task.copying();
        Ok(())
    }

    /// Makes the table equal to the subscription's snapshot. Returns `None` if that ends early.
    async fn replace(
        &mut self,
        task: &Task,
        messages: &mut Messages,
    ) -> Result<Option<TargetWatch>> {
        self.target.begin_replacement(self.connection).await?;
        self.groups.iter_mut().for_each(HashSet::clear);
        self.has_all_groups = true;
        while let Some(message) = messages.recv().await {
            let SubscriptionMessage::Changes { batch, frontier, view } = message? else { continue };
            if let Some(changes) = batch {
                let upserts = (0..changes.num_rows()).filter(|at| is_upsert(&changes, *at));
                let rows = rows_of(&changes, upserts)?;
                if let Some(groups) = &mut self.groups {
                    for key in &keys_of(&self.target, &rows)? {
                        groups.insert(groups.hasher().hash_one(key.data()));
                    }
                }
                self.target.stage(self.connection, &rows).await?;
            }
            let Some((name, frontier)) = frontier else { continue };
            self.target.replace(self.connection).await?;
            let watch = TargetWatch::start(&self.target, self.connection).await?;
            self.commit(&watch, Begin::text_of(&name, &frontier, view)).await?;
            task.reached(frontier_text(&frontier), None);
            return Ok(Some(watch));
        }
        Ok(None)
    }

    async fn commit(&self, watch: &TargetWatch, frontier: String) -> Result<()> {
        if let Some(bookmark) = &self.bookmark {
            let committed = Committed { frontier, target: watch.description() };
            bookmark.store(self.connection, &committed).await?;
        }
        self.connection.query("COMMIT").await?;
        Ok(())
    }

    /// Asks the table which of the changed groups an earlier attempt has written.
    async fn learn_groups(&mut self, changes: &RecordBatch, keys: &Rows) -> Result<()> {
        let Some(groups) = self.groups.as_mut().filter(|_| !self.has_all_groups) else {
            return Ok(());
        };
        let hashes = Vec::from_iter(keys.iter().map(|key| groups.hasher().hash_one(key.data())));
        let unknown = Vec::from_iter((0..hashes.len()).filter(|at| !groups.contains(&hashes[*at])));
        let rows = rows_of(changes, unknown.iter().copied())?;
        let found = self.target.existing(self.connection, &rows).await?;
        groups.extend(found.into_iter().filter_map(|at| unknown.get(at)).map(|at| hashes[*at]));
        Ok(())
    }

    /// Applies the last change to each key, and returns the number of rows that the table gains.
    async fn apply(&mut self, changes: &RecordBatch) -> Result<i64> {
        let keys = keys_of(&self.target, &without_kind(changes)?)?;
        self.learn_groups(changes, &keys).await?;
        let Mirror { connection, target, groups, .. } = self;
        // By key, the last change and the number of rows gained.
        let mut last: HashMap<&[u8], (usize, i64)> = HashMap::new();
        let steps = match groups {
            Some(_) => (0..changes.num_rows()).map(|at| (at, 0)).collect(),
            None => net_changes(changes)?,
        };
        for (at, gained) in steps {
            let entry = last.entry(keys.row(at).data()).or_default();
            *entry = (at, entry.1 + gained);
        }
        let mut deleted = Vec::new();
        let mut upserted = Vec::new();
        let mut inserted = Vec::new();
        for (key, (at, gained)) in last {
            let stays = is_upsert(changes, at);
            let gained = groups.as_mut().map_or(gained, |groups| track(groups, key, stays));
            if 0 < gained {
                // The server thus refuses a second row with a key that it takes for the same.
                inserted.extend((0..gained).map(|_| at));
            } else if stays {
                upserted.push(at);
            } else if gained < 0 {
                deleted.push(at);
            }
        }
        let gained = inserted.len() as i64 - deleted.len() as i64;
        target.delete(connection, &rows_of(changes, deleted)?).await?;
        target.upsert(connection, &rows_of(changes, upserted)?).await?;
        target.insert(connection, &rows_of(changes, inserted)?).await?;
        Ok(gained)
    }
}

/// Returns a change for each row that is gained or lost in all, with the number of copies gained.
/// Losses come first, so that the last change to a key is the row that stays.
fn net_changes(changes: &RecordBatch) -> Result<Vec<(usize, i64)>> {
    let rows = encoded(without_kind(changes)?.columns())?;
    let mut counts: HashMap<&[u8], i64> = HashMap::new();
    for (at, row) in rows.iter().enumerate() {
        *counts.entry(row.data()).or_default() += if is_upsert(changes, at) { 1 } else { -1 };
    }
    let mut net = Vec::new();
    for (at, row) in rows.iter().enumerate() {
        let Some(count) = counts.get_mut(row.data()) else { continue };
        if *count != 0 && (0 < *count) == is_upsert(changes, at) {
            net.push((at, std::mem::take(count)));
        }
    }
    net.sort_by_key(|(_, count)| *count);
    Ok(net)
}

/// Notes whether a fold has a group after a change, and returns the number of groups gained.
fn track(groups: &mut HashSet<u64>, key: &[u8], stays: bool) -> i64 {
    let hash = groups.hasher().hash_one(key);
    if stays { i64::from(groups.insert(hash)) } else { -i64::from(groups.remove(&hash)) }
}

/// Encodes the values that rows have in the table's primary key.
fn keys_of(target: &Target, rows: &RecordBatch) -> Result<Rows> {
    encoded(rows.project(&target.key)?.columns())
}

fn encoded(columns: &[ArrayRef]) -> Result<Rows> {
    let fields = columns.iter().map(|values| SortField::new(values.data_type().clone()));
    Ok(RowConverter::new(fields.collect())?.convert_columns(columns)?)
}

/// Checks that the table's key is that of a fold's groups, which is all that a removal has.
fn check_key(target: &Target, schema: &Schema, groups: &[&str]) -> Result<()> {
    let key: BTreeSet<&str> =
        target.key.iter().map(|at| schema.field(*at).name().as_str()).collect();
    if key != groups.iter().copied().collect() {
        let groups = groups.join(", ");
        return Err(TaskError::Other(format!(
            "the primary key must be the view's GROUP BY: {groups}"
        )));
    }
    Ok(())
}

pub(super) fn is_upsert(changes: &RecordBatch, row: usize) -> bool {
    changes.column(0).as_string::<i32>().value(row) == UPSERT
}

/// Returns some of the changes without the column that tells their kind.
fn rows_of(changes: &RecordBatch, rows: impl IntoIterator<Item = usize>) -> Result<RecordBatch> {
    let indices = UInt64Array::from_iter_values(rows.into_iter().map(|at| at as u64));
    Ok(take_record_batch(&without_kind(changes)?, &indices)?)
}

fn without_kind(changes: &RecordBatch) -> Result<RecordBatch> {
    Ok(changes.project(&Vec::from_iter(1..changes.num_columns()))?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::StringArray;

    use super::*;

    #[test]
    fn the_row_that_stays_is_the_last_change_whatever_their_order() {
        let kinds = StringArray::from(vec![UPSERT, UPSERT, "remove", "remove"]);
        let rows = StringArray::from(vec!["new", "passing", "old", "passing"]);
        let columns: [(&str, ArrayRef); 2] = [("kind", Arc::new(kinds)), ("row", Arc::new(rows))];
        let changes = RecordBatch::try_from_iter(columns).unwrap();
        assert_eq!(net_changes(&changes).unwrap(), [(2, -1), (0, 1)]);
    }
}
