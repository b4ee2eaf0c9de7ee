//! Puts items into bounded requests, and delivers one request at a time.

use alluvium_base::clock;
use alluvium_connectors::{Endpoint, Undelivered};
use serde_json::json;

use super::ledger::{Entries, Entry, Ledger, Updates};
use crate::connector::task::{BACKOFF_MAX, BACKOFF_MIN, Result, Task};

/// The name of the open request in the ledger.
const REQUEST: &str = "request";

/// The name of the frontier in the ledger.
pub(super) const FRONTIER: &str = "frontier";

/// The most bytes of items in a request, unless it has only one.
const ITEM_BYTES_MAX: usize = 256 << 10;

/// An element of a request's `data`, with the ledger's entry once it is in a request.
pub(super) struct Item {
    pub json: String,
    pub name: String,
    pub entry: Option<Entry>,
}

pub(super) struct Outbox<'a> {
    task: &'a Task,
    endpoint: Endpoint,
    ledger: Ledger,
    batch_rows: usize,
}

impl<'a> Outbox<'a> {
    /// Delivers the requests that an earlier attempt has left. Returns the other entries.
    pub async fn open(task: &'a Task, batch_rows: usize) -> Result<(Outbox<'a>, Entries)> {
        let endpoint = task.endpoint().await?;
        let (ledger, mut entries) = Box::pin(Ledger::open(task)).await?;
        let mut outbox = Outbox { task, endpoint, ledger, batch_rows };
        if let Some(Entry::Request { id, body }) = entries.remove(REQUEST) {
            Box::pin(outbox.deliver(&id, &body)).await?;
        }

        // The queue is void if the attempt has ended before it stored the frontier.
        let queue = entries.extract_if(.., |_, entry| matches!(entry, Entry::Queued { .. }));
        for (name, entry) in Vec::from_iter(queue) {
            let Entry::Queued { frontier, body, updates } = entry else { continue };
            if entries.get(FRONTIER) != Some(&Entry::Frontier(frontier)) {
                outbox.record(Updates::from([(name, None)])).await?;
                continue;
            }
            for (name, entry) in updates.clone() {
                entries.remove(&name);
                entries.extend(entry.map(|entry| (name, entry)));
            }
            outbox.post(body, updates).await?;
        }
        Ok((outbox, entries))
    }

    /// Changes the ledger without a request.
    pub async fn record(&mut self, updates: Updates) -> Result<()> {
        self.ledger.write(updates).await
    }

    /// Sends items in requests whose `type` is `kind`, and returns once all are accepted.
    pub async fn send(&mut self, kind: &str, items: &[Item]) -> Result<()> {
        for batch in batches(items, self.batch_rows) {
            self.post(self.body(kind, batch), updates_of(batch)).await?;
        }
        Ok(())
    }

    /// Like [`Outbox::send`], for the changes up to a new frontier of a change log. The next
    /// attempt finds that frontier with all their requests, or neither.
    pub async fn send_up_to(&mut self, kind: &str, items: &[Item], frontier: String) -> Result<()> {
        let reached = (FRONTIER.to_owned(), Some(Entry::Frontier(frontier.clone())));
        let batches = batches(items, self.batch_rows);
        let Some((first, rest)) = batches.split_first() else {
            return self.record(Updates::from([reached])).await;
        };

        // One write cannot hold any number of requests, so all but the first are queued before.
        let mut queue = Vec::new();
        for (number, batch) in rest.iter().enumerate() {
            let name = format!("queued {number:012}");
            let (body, mut updates) = (self.body(kind, batch), updates_of(batch));
            updates.insert(name.clone(), None);
            queue.push((body.clone(), updates.clone()));
            let queued = Entry::Queued { frontier: frontier.clone(), body, updates };
            self.record(Updates::from([(name, Some(queued))])).await?;
        }

        // The first is stored with the frontier, which makes the others count.
        let mut updates = updates_of(first);
        updates.extend([reached]);
        self.post(self.body(kind, first), updates).await?;
        for (body, updates) in queue {
            self.post(body, updates).await?;
        }
        Ok(())
    }

    /// Stores a request together with the progress that it stands for, and delivers it.
    async fn post(&mut self, body: String, mut updates: Updates) -> Result<()> {
        // The id is random, because a counter would repeat its values after a restore.
        let id = format!("msg_{:032x}", clock::random_wide());
        let request = Entry::Request { id: id.clone(), body: body.clone() };
        updates.insert(REQUEST.to_owned(), Some(request));
        self.ledger.write(updates).await?;
        Box::pin(self.deliver(&id, &body)).await
    }

    fn body(&self, kind: &str, items: &[Item]) -> String {
        let sink = json!(self.task.object.name);
        let from = json!(self.task.link.local);
        let data = Vec::from_iter(items.iter().map(|item| item.json.as_str())).join(",");
        format!(r#"{{"type":"{kind}","sink":{sink},"from":{from},"data":[{data}]}}"#)
    }

    /// Repeats the open request until it is accepted, and then removes it from the ledger.
    ///
    /// A refusal does not end the attempt, whose subscription keeps the changes that follow.
    async fn deliver(&mut self, id: &str, body: &str) -> Result<()> {
        let mut backoff = BACKOFF_MIN;
        loop {
            // An endpoint knows no epochs, so a former runner has to stop by itself.
            self.task.check_in_charge().await?;
            let Err(Undelivered { reason, retry_after }) = self.endpoint.post(id, body).await
            else {
                break;
            };
            self.task.fail(&reason);
            tokio::time::sleep(backoff.max(retry_after)).await;
            backoff = (2 * backoff).min(BACKOFF_MAX);
        }
        self.task.recovered();
        self.ledger.write(Updates::from([(REQUEST.to_owned(), None)])).await
    }
}

/// Divides items among requests.
fn batches(mut items: &[Item], rows_max: usize) -> Vec<&[Item]> {
    let mut batches = Vec::new();
    while !items.is_empty() {
        let (batch, rest) = items.split_at(fitting(items, rows_max));
        batches.push(batch);
        items = rest;
    }
    batches
}

/// Returns the last entry that the items have for each name.
fn updates_of(items: &[Item]) -> Updates {
    let mut updates = Updates::new();
    updates.extend(items.iter().map(|item| (item.name.clone(), item.entry.clone())));
    updates
}

/// Returns the number of leading items that make up the next request, which is at least 1.
fn fitting(items: &[Item], rows_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |item: &&Item| {
        bytes += item.json.len() + 1;
        bytes <= ITEM_BYTES_MAX
    };
    items.iter().take(rows_max).take_while(fits).count().max(1)
}
