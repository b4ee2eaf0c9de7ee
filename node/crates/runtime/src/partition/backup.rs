//! The owner's part in a backup that divides no transaction. [`alluvium_core::partition::journal`]
//! describes the steps.
//!
//! A journal is valid for one term of one owner. Without it, the backup starts over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::Message;
use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{GroupId, Offset, Term};
use alluvium_core::partition::{Command, Journal, Outcome, Partition};
use alluvium_core::replica::{Applied, Checkpoint, LogPosition, Machine};
use alluvium_core::time::Time;
use alluvium_core::transaction::Closing;
use alluvium_store::{GroupSnapshot, PartitionLog, PartitionView, Store};
use tokio::sync::oneshot;

use super::mailbox::Receive;
use super::{PartitionActor, PartitionHandle};
use crate::error::ReadError;

/// The time for which a journal is kept. A transaction whose coordinator is lost is decided sooner.
const JOURNAL_AGE_MAX: Duration = Duration::from_secs(20);

type CutReply = oneshot::Sender<Result<Cut, ReadError>>;

/// The journals of the backups in progress, by the random id of their attempt.
#[derive(Debug, Default)]
pub(super) struct Backups(BTreeMap<u64, Attempt>);

#[derive(Debug)]
struct Attempt {
    journal: Journal,
    term: Term,
    age: Stopwatch,
    /// The time of the cut and the caller, once the time is closed.
    waiting: Option<(Closing, CutReply)>,
}

/// A partition's state at a cut, and a view that has its events.
#[derive(Debug)]
struct Cut {
    checkpoint: Checkpoint,
    end: Offset,
    log: Arc<PartitionLog>,
    view: Arc<PartitionView>,
}

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Begin {
    id: u64,
    reply: oneshot::Sender<Result<Time, ReadError>>,
}

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Finish {
    id: u64,
    time: Time,
    reply: CutReply,
}

/// Returns the snapshot of a partition's last seal as a backup holds it. Blocks.
pub fn sealed_for_backup(store: &Store, group: GroupId) -> Result<GroupSnapshot, String> {
    let mut snapshot = store.snapshot(group).map_err(|error| error.to_string())?;
    let state =
        Partition::restore(&snapshot.checkpoint.state).map_err(|error| error.to_string())?;
    snapshot.checkpoint.state = state.for_backup().checkpoint();
    Ok(snapshot.whole())
}

impl PartitionHandle {
    /// Begins a journal after every event acknowledged before the call. Returns the earliest time
    /// to which it can rewind. Fails unless this node is the owner.
    pub async fn begin_backup_cut(&self, id: u64) -> Result<Time, ReadError> {
        self.read_here().await?;
        let (reply, answer) = oneshot::channel();
        self.ask(Begin { id, reply }, answer).await
    }

    /// Returns a snapshot that has exactly the shared transactions up to `time`. Fails unless this
    /// node has been the owner since the journal began.
    pub async fn finish_backup_cut(&self, id: u64, time: Time) -> Result<GroupSnapshot, ReadError> {
        // Close the time here, and then on a quorum.
        let clock = self.peers.cluster().clock();
        clock.close(time);
        clock.durable(time).await;
        self.read_here().await?;

        let (reply, answer) = oneshot::channel();
        let Cut { checkpoint, end, log, view } =
            self.ask(Finish { id, time, reply }, answer).await?;
        let written =
            tokio::task::spawn_blocking(move || log.snapshot_before(&view, end, checkpoint));
        let failed = |reason: String| ReadError::NotServed { partition: self.number, reason };
        let snapshot = written.await.map_err(|error| failed(error.to_string()))?;
        snapshot.map(GroupSnapshot::whole).map_err(|error| failed(error.to_string()))
    }
}

impl Backups {
    /// Adds an applied command to the journals.
    pub(super) fn record(&mut self, applied: &Applied<Outcome>) {
        for attempt in self.0.values_mut() {
            let command = Command::decode(&applied.command).expect("the command was applied");
            attempt.journal.record(&command, &applied.outcome);
        }
    }
}

impl PartitionActor {
    /// Replies to the backups whose time is complete, and drops the journals that have lapsed.
    pub(super) fn answer_backups(&mut self) {
        for (id, attempt) in std::mem::take(&mut self.backups.0) {
            let status = self.shell.status();
            let transactions = self.shell.machine().transactions();
            let result = if !self.shell.leads() || status.term != attempt.term {
                Err(self.backup_failure("its owner changed"))
            } else if let Some((closing, _)) = &attempt.waiting
                && closing.is_complete(status.applied, transactions)
            {
                self.rewind_for_backup(attempt.journal, closing.time)
            } else if JOURNAL_AGE_MAX < attempt.age.elapsed() {
                Err(self.backup_failure("a transaction stayed undecided"))
            } else {
                self.backups.0.insert(id, attempt);
                continue;
            };
            if let Some((_, reply)) = attempt.waiting {
                // The caller may have gone away, here and below.
                let _ = reply.send(result);
            }
        }
    }

    fn rewind_for_backup(&self, journal: Journal, time: Time) -> Result<Cut, ReadError> {
        let state = journal.rewind(self.shell.machine(), time);
        let state = state.ok_or_else(|| self.backup_failure("it discarded events"))?;
        // A restored log can continue from any position.
        let status = self.shell.status();
        let position = LogPosition { index: status.applied, term: status.term };
        let members = self.shell.members();
        let checkpoint = Checkpoint { position, members, state: state.checkpoint() };
        Ok(Cut { checkpoint, end: state.end(), log: self.log.clone(), view: self.log.view() })
    }

    fn backup_failure(&self, cause: &str) -> ReadError {
        let reason = format!("{cause} during the backup; try again");
        ReadError::NotServed { partition: self.number, reason }
    }
}

impl Receive<Begin> for PartitionActor {
    fn receive(&mut self, Begin { id, reply }: Begin) {
        let state = self.shell.machine();
        let attempt = Attempt {
            journal: Journal::begin(state),
            term: self.shell.status().term,
            age: Stopwatch::start(),
            waiting: None,
        };
        self.backups.0.insert(id, attempt);
        let _ = reply.send(Ok(state.transactions().last_shared().unwrap_or_default()));
    }
}

impl Receive<Finish> for PartitionActor {
    fn receive(&mut self, Finish { id, time, reply }: Finish) {
        let closing = Closing { time, last_index: self.shell.status().last_index };
        let Some(attempt) = self.backups.0.get_mut(&id) else {
            let _ = reply.send(Err(self.backup_failure("its owner changed or waited too long")));
            return;
        };
        attempt.waiting = Some((closing, reply));
        self.answer_backups();
    }
}
