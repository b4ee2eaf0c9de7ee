//! Reads the stream of changes, and commits groups of whole transactions.
//!
//! `apply` writes the changes, and `tables` decides which tables get them. While some tables are
//! copied, the others go on, but the slot is not confirmed. If the copied tables have changed
//! meanwhile, that part of the log is read again for them alone.

mod apply;
mod tables;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_connectors::postgres::Connection;
use alluvium_connectors::postgres::replication::{ChangeStream, Message};
use alluvium_core::foreign::progress::{Commit, Overlap, Progress, SERVER_WENT_BACK};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use self::apply::Group;
use self::tables::{Phase, Table};
use super::copy::Copied;
use super::destination::Destination;
use super::lag::Lag;
use super::slot;
use crate::connector::task::{Result, Task, TaskError};

/// The wait for more changes before a commit, and the longest time between commits under load.
const LINGER: Duration = Duration::from_millis(2);
const GROUP_TIME_MAX: Duration = Duration::from_millis(50);

/// The shortest time between two commits of nothing but the position.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

struct Follower<'a> {
    task: &'a Task,
    lag: &'a Mutex<Lag>,
    connection: &'a Connection,
    destination: Arc<Destination>,
    tables: Vec<Table>,
    by_oid: HashMap<u32, usize>,
    progress: Progress,
    /// The progress as of the last commit, and the time since.
    stored: Progress,
    committed: Stopwatch,
    /// The position of the stream. It is behind the progress while the log is read again.
    cursor: u64,
    group: Group,
    round: Option<Round>,
    /// The index of the table with which the next round begins, so that each gets its turn.
    turn: usize,
    /// The time since the tables were inspected, and that after which they are again.
    checked: Stopwatch,
    check_interval: Duration,
}

/// The copy of some tables, until they have caught up.
struct Round {
    /// The position when it began.
    start: u64,
    job: JoinSet<Vec<(usize, Result<Copied>)>>,
    /// The OIDs of the tables whose changes were passed over since.
    skipped: HashSet<u32>,
    /// A position after all its snapshots, once the job has ended.
    target: Option<u64>,
}

pub(super) async fn run(
    task: &Task,
    lag: &Mutex<Lag>,
    connection: &Connection,
    destination: Arc<Destination>,
    mut progress: Progress,
) -> Result<()> {
    let resumed = Box::pin(slot::resume(&destination, connection, &mut progress)).await?;
    let stored = progress.clone();
    let mut follower = Follower {
        task,
        lag,
        connection,
        tables: tables::of(&destination.source, &mut progress)?,
        destination: Arc::clone(&destination),
        by_oid: HashMap::new(),
        progress,
        stored,
        committed: Stopwatch::start(),
        cursor: 0,
        group: Group::default(),
        round: None,
        turn: 0,
        checked: Stopwatch::start(),
        check_interval: Duration::ZERO,
    };
    if let Err(reason) = resumed {
        Box::pin(follower.invalidate(reason)).await?;
        Box::pin(slot::create(&destination, connection, &mut follower.progress)).await?;
    }
    follower.cursor = resumed.map_or(follower.progress.position, |overlap| overlap.start);
    let reason = Box::pin(follower.follow(resumed.ok())).await?;
    Box::pin(follower.invalidate(reason)).await
}

impl<'a> Follower<'a> {
    /// Applies changes until the source needs a new slot, and returns the reason.
    async fn follow(&mut self, mut overlap: Option<Overlap>) -> Result<&'static str> {
        Box::pin(self.check()).await?;
        let mut stream = Box::pin(self.open()).await?;
        let mut transaction: Option<Commit> = None;
        loop {
            let message =
                stream.next(if self.group.is_empty() { IDLE_INTERVAL } else { LINGER }).await?;
            let is_idle = message.is_none();
            match (message, transaction) {
                (Some(Message::Begin(commit)), _) => {
                    if overlap.as_mut().is_some_and(|overlap| !overlap.accepts_commit(&commit)) {
                        return Ok(SERVER_WENT_BACK);
                    }
                    transaction = Some(commit);
                }
                (Some(Message::Row(row)), Some(commit)) => {
                    if self.add(&row, commit) {
                        Box::pin(self.resolve()).await?;
                    }
                }
                (Some(Message::Truncate(oids)), Some(commit)) => {
                    Box::pin(self.truncate(oids, commit)).await?;
                }
                (Some(Message::Reached(position)), _) => {
                    if overlap.is_some_and(|overlap| !overlap.accepts_position(position)) {
                        return Ok(SERVER_WENT_BACK);
                    }
                    let new = transaction.take().filter(|last| self.progress.position <= last.lsn);
                    self.progress.last = new.unwrap_or(self.progress.last);
                    self.cursor = self.cursor.max(position);
                    self.progress.position = self.progress.position.max(position);
                }
                (Some(_), None) => {
                    return Err(TaskError::Other("the server sent a change without BEGIN".into()));
                }
                (None, _) => {}
            }
            overlap = overlap.filter(|_| self.cursor < self.progress.position);
            if transaction.is_some() || overlap.is_some() || !self.is_due(is_idle) {
                continue;
            }

            Box::pin(self.commit()).await?;
            if self.round.is_none() {
                stream.confirm(self.progress.position);
                Box::pin(self.start_round()).await?;
            } else if let Some(start) = self.collect_round().await? {
                drop(stream);
                self.cursor = start;
                stream = Box::pin(self.open()).await?;
            }
        }
    }

    fn is_due(&self, is_idle: bool) -> bool {
        let elapsed = self.committed.elapsed();
        if self.group.is_empty() {
            return IDLE_INTERVAL <= elapsed;
        }
        is_idle || self.group.is_full() || GROUP_TIME_MAX <= elapsed
    }

    async fn open(&self) -> Result<ChangeStream<'a>> {
        let source = &self.destination.source;
        let connection: &'a Connection = self.connection;
        connection.release_slots(&source.remote_name).await?;
        Ok(connection.changes(&self.progress.slot, source.publication(), self.cursor).await?)
    }

    /// Records that all tables need a copy, from a new slot.
    async fn invalidate(&mut self, reason: &str) -> Result<()> {
        for index in 0..self.tables.len() {
            let is_new = self.record(index).copies == 0;
            self.stop(index, Phase::Waiting, if is_new { "" } else { reason });
        }
        self.progress.invalidate();
        self.task.copying();
        self.report(&[]).await?;
        Box::pin(self.destination.commit(Vec::new(), &self.progress, true)).await?;
        self.stored = self.progress.clone();
        Ok(())
    }
}
