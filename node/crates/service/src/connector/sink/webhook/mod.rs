//! Posts the events of a stream, or the changes of a table or view, to a web address.
//!
//! | module | subject |
//! |---|---|
//! | `events`, `changes` | deciding what the endpoint has not been told |
//! | `outbox` | forming requests, and repeating each until it is accepted |
//! | `ledger` | the table with what the endpoint has been told, and with the open request |
//!
//! Invariant: a request is in the ledger, with its id, before it is first sent. Every later attempt
//! thus sends the same body under the same id, and no change is in two different requests.

mod changes;
mod events;
mod ledger;
mod outbox;

use alluvium_connectors::WebhookOptions;

use self::outbox::Outbox;
use crate::connector::task::{Result, Task};

pub(crate) use self::ledger::ledger_of_sink;

pub(in crate::connector) async fn run(task: &Task, options: &WebhookOptions) -> Result<()> {
    let (mut outbox, entries) = Box::pin(Outbox::open(task, options.batch_rows)).await?;
    if task.stream().is_ok_and(|stream| !stream.definition.schema.is_table()) {
        Box::pin(events::run(task, &mut outbox, &entries)).await
    } else {
        Box::pin(changes::run(task, &mut outbox, entries, options.key.as_deref())).await
    }
}
