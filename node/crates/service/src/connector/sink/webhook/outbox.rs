//! Puts items into bounded requests, and delivers one request at a time.

use alluvium_base::clock;
use alluvium_connectors::{Endpoint, Undelivered};
use serde_json::json;

use super::ledger::{Entries, Entry, Ledger, Updates};
use crate::connector::task::{BACKOFF_MAX, BACKOFF_MIN, Result, Task};

/// The name of the open request in the ledger.
const REQUEST: &str = "request";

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
    /// Delivers the request that an earlier attempt has left open. Returns the other entries.
    pub async fn open(task: &'a Task, batch_rows: usize) -> Result<(Outbox<'a>, Entries)> {
        let endpoint = task.endpoint().await?;
        let (ledger, mut entries) = Box::pin(Ledger::open(task)).await?;
        let mut outbox = Outbox { task, endpoint, ledger, batch_rows };
        if let Some(Entry::Request { id, body }) = entries.remove(REQUEST) {
            Box::pin(outbox.deliver(&id, &body)).await?;
        }
        Ok((outbox, entries))
    }

    /// Changes the ledger without a request.
    pub async fn record(&mut self, updates: Updates) -> Result<()> {
        self.ledger.write(updates).await
    }

    /// Sends items in requests whose `type` is `kind`, and returns once all are accepted.
    pub async fn send(&mut self, kind: &str, mut items: &[Item]) -> Result<()> {
        while !items.is_empty() {
            let (batch, rest) = items.split_at(fitting(items, self.batch_rows));
            items = rest;

            // The id is random, because a counter would repeat its values after a restore.
            let id = format!("msg_{:032x}", clock::random_wide());
            let body = self.body(kind, batch);

            // The request and the progress that it stands for are stored together.
            let mut updates = Updates::new();
            for item in batch {
                updates.insert(item.name.clone(), item.entry.clone());
            }
            let request = Entry::Request { id: id.clone(), body: body.clone() };
            updates.insert(REQUEST.to_owned(), Some(request));
            self.ledger.write(updates).await?;
            Box::pin(self.deliver(&id, &body)).await?;
        }
        Ok(())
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

/// Returns the number of leading items that make up the next request, which is at least 1.
fn fitting(items: &[Item], rows_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |item: &&Item| {
        bytes += item.json.len() + 1;
        bytes <= ITEM_BYTES_MAX
    };
    items.iter().take(rows_max).take_while(fits).count().max(1)
}
