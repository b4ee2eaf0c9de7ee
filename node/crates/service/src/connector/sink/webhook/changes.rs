//! Follows a table or view, and sends the difference from the rows that the endpoint has been told.
//!
//! An attempt resumes at the ledger's frontier if the view has a change log. Any other starts with
//! all rows and compares them with the ledger's. It thus repeats nothing, and finds the rows that
//! have come or gone while the sink was not running.

use std::collections::HashMap;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use arrow::array::RecordBatch;
use xxhash_rust::xxh3::xxh3_128;

use super::ledger::{Entries, Entry, Row, Updates};
use super::outbox::{FRONTIER, Item, Outbox};
use crate::change_log::{Steps, is_logged};
use crate::connector::sink::files::frontier_text;
use crate::connector::sink::kafka::{key_columns, objects};
use crate::connector::sink::postgres::is_upsert;
use crate::connector::sink::subscription::{Messages, cannot_resume, with_changes};
use crate::connector::task::{Result, Task, TaskError};
use crate::view::{Begin, SubscriptionMessage};

/// The least time between two writes of a frontier without changes, which keep it in the history.
const FRONTIER_INTERVAL: Duration = Duration::from_secs(2);

/// The rows of a view, by the name of their key's entry in the ledger.
struct Comparison {
    /// The indexes of the key columns in a change.
    key: Vec<usize>,
    /// True if the changes count rows, as those of a dataflow do. Those of a fold replace groups.
    counts_rows: bool,
    /// True if the key is the whole row, so that equal rows may share it.
    has_copies: bool,
    /// The rows that the endpoint has been told.
    told: HashMap<String, Row>,
    /// The present rows of each key that has changed since the last frontier.
    changed: HashMap<String, Vec<Row>>,
}

pub(super) async fn run(
    task: &Task,
    outbox: &mut Outbox<'_>,
    entries: Entries,
    key: Option<&[String]>,
) -> Result<()> {
    let (key, counts_rows, has_copies) = key_columns(task, key)?;
    let mut told = HashMap::new();
    let mut from = None;
    for (name, entry) in entries {
        match entry {
            Entry::Row(row) => drop(told.insert(name, row)),
            Entry::Frontier(frontier) => from = Begin::after(&frontier),
            Entry::Request { .. } | Entry::Queued { .. } | Entry::Partition(_) => {}
        }
    }
    let comparison =
        &mut Comparison { key, counts_rows, has_copies, told, changed: HashMap::new() };
    let has_log = is_logged(&task.node, &task.link.local)?;
    if let Some(from) = from {
        if has_log && let Begin::Frontier { frontier, .. } = &from {
            task.reached(frontier_text(frontier), None);
            match with_changes(task, from, Steps::Apart, |it| {
                follow(task, outbox, comparison, has_log, it)
            })
            .await
            {
                Err(error) if cannot_resume(&error) => {}
                ended => return ended,
            }
        }
        forget_frontier(outbox).await?;
    }

    // Every key is without rows until the snapshot has some.
    comparison.changed = comparison.told.keys().map(|name| (name.clone(), Vec::new())).collect();
    task.copying();
    with_changes(task, Begin::Snapshot, Steps::Apart, |it| {
        follow(task, outbox, comparison, has_log, it)
    })
    .await
}

async fn follow(
    task: &Task,
    outbox: &mut Outbox<'_>,
    comparison: &mut Comparison,
    has_log: bool,
    mut messages: Messages,
) -> Result<()> {
    let mut stored: Option<Stopwatch> = None;
    while let Some(message) = messages.recv().await {
        let SubscriptionMessage::Changes { batch, frontier, view } = message? else { continue };
        if let Some(changes) = batch {
            comparison.add(&changes)?;
        }
        let Some((name, frontier)) = frontier else { continue };

        // The log keeps rows that cannot be sent even after they have been corrected.
        let items = comparison.take_difference();
        if has_log && items.is_err() {
            forget_frontier(outbox).await?;
        }
        let items = items?;
        if !items.is_empty() {
            task.behind(clock::now());
        }
        let is_stale = stored.as_ref().is_none_or(|it| FRONTIER_INTERVAL <= it.elapsed());
        if !has_log {
            outbox.send("changes", &items).await?;
        } else if !items.is_empty() || is_stale {
            outbox.send_up_to("changes", &items, Begin::text_of(&name, &frontier, view)).await?;
            stored = Some(Stopwatch::start());
        }
        task.reached(frontier_text(&frontier), None);
    }
    Ok(())
}

/// Makes the next attempt compare all rows.
async fn forget_frontier(outbox: &mut Outbox<'_>) -> Result<()> {
    outbox.record(Updates::from([(FRONTIER.to_owned(), None)])).await
}

impl Comparison {
    fn add(&mut self, changes: &RecordBatch) -> Result<()> {
        let keys = objects(&changes.project(&self.key)?)?;
        let values = objects(&changes.project(&Vec::from_iter(1..changes.num_columns()))?)?;
        for (index, (key, value)) in keys.iter().zip(&values).enumerate() {
            let name = format!("row {:032x}", xxh3_128(key));
            let json = String::from_utf8_lossy(value).into_owned();
            let copies = if is_upsert(changes, index) { 1 } else { -1 };
            let told = self.told.get(&name);
            let rows = self.changed.entry(name).or_insert_with(|| Vec::from_iter(told.cloned()));
            if !self.counts_rows {
                rows.clear();
            }
            match rows.iter_mut().find(|row| row.json == json) {
                Some(row) => row.copies += copies,
                None => rows.push(Row { json, copies }),
            }
        }
        Ok(())
    }

    /// Returns the changes that lead to the present rows, and takes those as told.
    fn take_difference(&mut self) -> Result<Vec<Item>> {
        let mut items = Vec::new();
        for (name, mut rows) in std::mem::take(&mut self.changed) {
            rows.retain(|row| 0 < row.copies);
            let count: i64 = rows.iter().map(|row| row.copies).sum();
            if 1 < count && !self.has_copies {
                return Err(TaskError::Other(format!(
                    "{count} rows have the same key as {}; give the sink a key that is unique",
                    rows[0].json
                )));
            }
            let before = self.told.remove(&name);
            let after = rows.pop();
            items.extend(steps(&name, before.as_ref(), after.as_ref()));
            self.told.extend(after.map(|row| (name, row)));
        }
        // Removals sort first. The sort is stable, so the steps of one row keep their order.
        items.sort_by(|left, right| left.json.cmp(&right.json));
        Ok(items)
    }
}

/// Returns one change for each copy of a row that a key gains or loses.
fn steps(name: &str, before: Option<&Row>, after: Option<&Row>) -> Vec<Item> {
    let Some(Row { json, .. }) = after.or(before) else { return Vec::new() };
    // A row that takes another's place needs no removal.
    let had = before.filter(|row| row.json == *json).map_or(0, |row| row.copies);
    let has = after.map_or(0, |row| row.copies);
    let step = |change: &str, copies: i64| Item {
        json: format!(r#"{{"change":"{change}","row":{json}}}"#),
        name: name.to_owned(),
        entry: (0 < copies).then(|| Entry::Row(Row { json: json.clone(), copies })),
    };
    let removals = (has..had).rev().map(|copies| step("remove", copies));
    let upserts = (had..has).map(|copies| step("upsert", copies + 1));
    removals.chain(upserts).collect()
}
