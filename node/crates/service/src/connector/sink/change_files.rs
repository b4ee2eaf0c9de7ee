//! Writes the change log of a view into Parquet files, each change once.
//!
//! The files form a chain. Each records the frontier at which it ends, from which the name of the
//! next follows, and none is ever replaced. Of two runners that continue the chain, one thus fails,
//! and its next attempt goes on after the other's file.
//!
//! The chain begins with a row of the kind `truncate` and all rows of the view. It has those again
//! wherever the log cannot continue it.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::ConnectorError;
use alluvium_connectors::files::{Existing, FileWriter, Store, WriteOptions};
use arrow::array::{RecordBatch, StringArray, new_null_array};
use arrow::datatypes::{Field, Schema, SchemaRef};

use super::subscription::{Messages, cannot_resume, with_changes};
use crate::change_log::{Steps, log_of};
use crate::connector::task::{Result, Task, TaskError};
use crate::view::{Begin, SubscriptionMessage};

/// The key in a file's metadata for its last frontier. That is empty if it ends between two.
const FRONTIER: &str = "alluvium.frontier.v1";

/// The size from which a file ends at the next frontier, and that at which it ends at once. It is
/// uploaded from memory.
const FILE_BYTES_FULL: u64 = 32 << 20;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The end of the chain.
#[derive(Default)]
struct Position {
    /// The number of the next file.
    number: u64,
    /// The offset in the log at which the last file ends, or 0 if it has no frontier.
    offset: u64,
    /// The frontier up to which the files have all changes, or nothing.
    frontier: String,
}

struct Chain<'a> {
    task: &'a Task,
    store: Store,
    interval: Duration,
    position: Position,
}

/// The file that is being written.
struct Draft {
    file: FileWriter,
    bytes: u64,
    age: Stopwatch,
    /// The frontier at which its rows end, or nothing.
    frontier: String,
}

pub(in crate::connector) async fn run(task: &Task, interval: Duration) -> Result<()> {
    let view = &task.link.local;
    if log_of(&task.node, view).is_none() {
        return Err(TaskError::Other(format!(
            "\"{view}\" has no change log any more; set its option history, or drop the sink"
        )));
    }

    // The reported position spares reading the whole chain, whose older files may be gone.
    let position = Position::parse(&task.status().position).unwrap_or_default();
    let chain = &mut Chain { task, store: task.store()?, interval, position };
    chain.skip_written().await?;
    if let Some(from) = Begin::after(&chain.position.frontier) {
        match with_changes(task, from, Steps::Combined, |messages| chain.follow(messages, false))
            .await
        {
            Err(error) if cannot_resume(&error) => {}
            ended => return ended,
        }
    }
    task.copying();
    with_changes(task, Begin::Snapshot, Steps::Combined, |messages| chain.follow(messages, true))
        .await
}

impl Position {
    fn parse(text: &str) -> Option<Position> {
        let (name, frontier) = text.split_once(' ')?;
        let (number, offset) = name.split_once('-')?;
        let frontier = frontier.to_owned();
        Some(Position { number: number.parse().ok()?, offset: offset.parse().ok()?, frontier })
    }

    fn text(&self) -> String {
        format!("{}-{} {}", self.number, self.offset, self.frontier)
    }

    /// Moves past a file that ends at this frontier.
    fn pass(&mut self, frontier: String) {
        let offset = match Begin::after(&frontier) {
            Some(Begin::Frontier { frontier, .. }) => frontier.0.into_values().next(),
            _ => None,
        };
        *self =
            Position { number: self.number + 1, offset: offset.unwrap_or_default().0, frontier };
    }
}

impl Chain<'_> {
    /// Returns the path of the next file. The time tells it from another sink's.
    fn path(&self) -> String {
        let Position { number, offset, .. } = self.position;
        let name = format!("{:x}-{number:012}-{offset}.parquet", self.task.link.created_at.0);
        self.store.path(Some(&name))
    }

    /// Moves past the files that earlier attempts have written.
    async fn skip_written(&mut self) -> Result<()> {
        loop {
            let file = match self.store.entry(&self.path()).await {
                Err(ConnectorError::NotFound(_)) => return Ok(()),
                file => file?,
            };
            let footer = self.store.footer(&file).await?;
            let Some(frontier) = footer.as_ref().and_then(|it| it.annotation(FRONTIER)) else {
                let url = self.store.url(&file.path);
                return Err(TaskError::Other(format!("{url} is not of this sink; remove it")));
            };
            self.position.pass(frontier.to_owned());
        }
    }

    async fn follow(&mut self, mut messages: Messages, is_snapshot: bool) -> Result<()> {
        let Some(SubscriptionMessage::Schema(schema)) = messages.recv().await.transpose()? else {
            return Ok(());
        };
        let fields = schema.fields().iter().map(|field| Field::clone(field).with_nullable(true));
        let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
        let mut draft = None;
        if is_snapshot {
            draft = Some(self.add(None, &truncation(&schema)?).await?);
        }
        loop {
            // Store the file once it is due, and wait for a message no longer than until then.
            if let Some(due) = draft.take_if(|it| it.time_left(self.interval).is_zero()) {
                self.finish(due).await?;
            }
            if draft.is_none() {
                self.task.reached(self.position.text(), None);
            }
            let wait = draft.as_ref().map_or(Duration::MAX, |it| it.time_left(self.interval));
            let Ok(message) = tokio::time::timeout(wait, messages.recv()).await else { continue };
            let Some(message) = message else { return Ok(()) };
            let SubscriptionMessage::Changes { batch, frontier, view } = message? else { continue };

            if let Some(changes) = batch {
                let changes =
                    RecordBatch::try_new(Arc::clone(&schema), changes.columns().to_vec())?;
                draft = Some(self.add(draft, &changes).await?);
            }

            // A frontier without changes needs no file, but keeps the position within the history.
            if let Some((name, frontier)) = frontier {
                let end = draft.as_mut().map_or(&mut self.position.frontier, |it| &mut it.frontier);
                *end = Begin::text_of(&name, &frontier, view);
            }
        }
    }

    /// Adds changes to a file, or to a new one if there is none with room.
    async fn add(&mut self, mut draft: Option<Draft>, changes: &RecordBatch) -> Result<Draft> {
        if let Some(full) = draft.take_if(|draft| FILE_BYTES_MAX <= draft.bytes) {
            self.finish(full).await?;
        }
        let (mut file, age) = match draft {
            Some(Draft { file, age, .. }) => (file, age),
            None => {
                (self.store.writer(changes.schema(), WriteOptions::Parquet)?, Stopwatch::start())
            }
        };
        let bytes = file.write(changes)?;
        Ok(Draft { file, bytes, age, frontier: String::new() })
    }

    /// Adds a file to the chain, unless another runner has been first.
    async fn finish(&mut self, draft: Draft) -> Result<()> {
        let Draft { mut file, frontier, .. } = draft;
        self.task.behind(clock::now());
        file.annotate(FRONTIER, frontier.clone());

        // The name does not fence a former runner once a reader has removed the file.
        self.task.check_in_charge().await?;
        file.finish(&self.path(), Existing::Keep).await?;
        self.position.pass(frontier);
        Ok(())
    }
}

impl Draft {
    /// Returns the time until the file is due. It never is between two frontiers.
    fn time_left(&self, interval: Duration) -> Duration {
        if self.frontier.is_empty() {
            Duration::MAX
        } else if FILE_BYTES_FULL <= self.bytes {
            Duration::ZERO
        } else {
            interval.saturating_sub(self.age.elapsed())
        }
    }
}

/// Returns the change that removes all rows.
fn truncation(schema: &SchemaRef) -> Result<RecordBatch> {
    let nulls = schema.fields().iter().map(|field| new_null_array(field.data_type(), 1));
    let mut columns = Vec::from_iter(nulls);
    columns[0] = Arc::new(StringArray::from(vec!["truncate"]));
    Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
}
