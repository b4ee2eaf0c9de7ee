//! Drives a commit to its end, even if the client's request ends first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::meta::{Deletion, DeletionStep};
use alluvium_core::transaction::{
    Coordinator, Holder, Piece, Status, Step, Token, TransactionId, Verdict, Write,
};
use tokio::sync::oneshot;

use super::owners::{Called, RETRY_INTERVAL, join_all};
use super::{CommitId, CommitStatus, Pieces, Transaction, TransactionError, Transactions};
use crate::handoff::Handoff;
use crate::peer::transact::{Request, Response};

/// The time without progress after which the client is told that the outcome is unknown.
const DOUBT_AFTER: Duration = Duration::from_secs(20);

/// The time without progress after which a commit is left to its participants.
const ABANDON_AFTER: Duration = Duration::from_secs(10 * 60);

/// The pause between the rounds of a commit that is in doubt.
const DOUBT_INTERVAL: Duration = Duration::from_millis(500);

/// The longest wait for the catalog after a refusal. A commit needs no majority of the meta group.
const CATALOG_WAIT_MAX: Duration = Duration::from_millis(250);

/// The number of pieces in flight.
const PIECES_AT_ONCE: usize = 4;

/// An offset after the transaction's events, for each participant.
type Ends = BTreeMap<GroupId, Offset>;

/// One attempt to commit.
pub(super) struct Attempt {
    node: Arc<Transactions>,
    id: TransactionId,
    participants: Vec<GroupId>,
    coordinator: Coordinator,
    /// The catalog's share, until the attempt has tried to record its outcome.
    pub(super) deletion: Option<Arc<Deletion>>,
    locks: BTreeMap<GroupId, (Holder, Token)>,
    statuses: BTreeMap<GroupId, Status>,
    ends: Ends,
    /// The participants that have certainly not logged their write.
    unprepared: BTreeSet<GroupId>,
    /// The time since a participant last advanced.
    stalled: Stopwatch,
    /// The reason for which the attempt was cancelled.
    cause: Option<TransactionError>,
    client: Option<Client>,
}

/// The session that waits for the outcome.
struct Client {
    transaction: Arc<Transaction>,
    reply: oneshot::Sender<Result<Ends, TransactionError>>,
}

impl Transaction {
    /// Commits events, and returns an offset after them for each partition. The commit goes on if
    /// the future is dropped. After [`TransactionError::Refused`], all rows must be locked again.
    pub async fn commit(self: &Arc<Self>, mut pieces: Pieces) -> Result<Ends, TransactionError> {
        self.check()?;
        if pieces.by_group.is_empty() {
            return Ok(Ends::new());
        }
        let attempt = self.begin_attempt(&mut pieces)?;
        let participants = attempt.participants.clone();
        let outcome = self.run_attempt(attempt, pieces).await;
        if outcome == Err(TransactionError::Refused) {
            Box::pin(self.await_growth(&participants)).await;
        }
        outcome
    }

    /// Waits while the stream of a participant grows, because that would refuse the next attempt
    /// too. If the wait fails, so does that attempt.
    async fn await_growth(&self, participants: &[GroupId]) {
        let streams = &self.node.streams;
        drop(tokio::time::timeout(CATALOG_WAIT_MAX, self.node.meta.catch_up()).await);
        for group in participants {
            let served = streams.partition(*group).and_then(|it| streams.get(&it.stream_name()));
            if let Some(served) = served
                && served.grown().await.is_err()
            {
                return;
            }
        }
    }

    /// Commits the load `id`, which has all keys in its participants already. `last_pieces` has the
    /// events of each that are not staged yet.
    pub(super) async fn commit_load(
        self: &Arc<Self>,
        id: TransactionId,
        routing: Routing,
        last_pieces: BTreeMap<GroupId, Piece>,
    ) -> Result<Ends, TransactionError> {
        self.check()?;
        self.state.lock().begin_commit()?;
        let participants = Vec::from_iter(last_pieces.keys().copied());
        let mut attempt = Attempt::new(Arc::clone(&self.node), id, participants.clone());
        attempt.unprepared.extend(&participants);
        let mut writes = BTreeMap::new();
        for (group, Piece { event_count, payload }) in last_pieces {
            let participants = participants.clone();
            writes.insert(
                group,
                Write {
                    participants,
                    routing,
                    keys: Vec::new(),
                    stamp: None,
                    event_count,
                    payload,
                },
            );
        }
        attempt.coordinator = Coordinator::commit(writes);
        self.run_attempt(attempt, Pieces::default()).await
    }

    async fn run_attempt(
        self: &Arc<Self>,
        mut attempt: Attempt,
        pieces: Pieces,
    ) -> Result<Ends, TransactionError> {
        let id = CommitId { attempt: attempt.id, group: attempt.participants[0] };
        let (reply, outcome) = oneshot::channel();
        attempt.client = Some(Client { transaction: Arc::clone(self), reply });
        let is_one_entry = attempt.participants.len() == 1
            && attempt.deletion.is_none()
            && pieces.by_group.values().all(Vec::is_empty);
        let work = Box::pin(async move {
            // Nothing prepares before all pieces are staged, because a bid holds up readers.
            if let Err(cause) = attempt.stage(pieces).await {
                attempt.abort_unprepared(cause);
                return attempt.resolve_deletion(Verdict::Aborted).await;
            }
            attempt.drive().await;
        });

        // Readers wait between the rounds of a longer commit, so queries must not delay that.
        let runtime = self.node.peers.io();
        let outcome = if is_one_entry {
            Handoff::new(work, runtime).until(outcome).await
        } else {
            runtime.spawn(work);
            outcome.await
        };
        outcome.unwrap_or(Err(TransactionError::InDoubt(id)))
    }

    /// Builds the write of each participant from its locks and its last piece.
    fn begin_attempt(&self, pieces: &mut Pieces) -> Result<Attempt, TransactionError> {
        let mut state = self.state.lock();
        state.begin_commit()?;
        let mut held = std::mem::take(&mut state.held);
        if pieces.keyed.iter().any(|group| !held.contains_key(group)) {
            state.is_committing = false;
            return Err(TransactionError::Refused);
        }
        let id = self.next_attempt(&mut state);
        drop(state);

        // A partition in which rows were only locked takes part with an empty write.
        for &group in held.keys().filter(|group| self.node.streams.partition(**group).is_some()) {
            pieces.by_group.entry(group).or_default();
        }
        let participants = pieces.by_group.keys().copied().collect();
        let mut attempt = Attempt::new(Arc::clone(&self.node), id, participants);
        if !pieces.deleted.is_empty() {
            attempt.deletion = Some(Arc::new(Deletion {
                participants: attempt.participants.clone(),
                has_rows: pieces.by_group.values().any(|pieces| !pieces.is_empty()),
                events: std::mem::take(&mut pieces.deleted),
            }));
        }
        let mut writes = BTreeMap::new();
        for (&group, own) in &mut pieces.by_group {
            let mut keys = Vec::new();
            let mut routing = pieces.routings.get(&group).copied().unwrap_or(Routing::ANY);
            if let Some(held) = held.remove(&group) {
                routing = routing.min(held.routing);
                attempt.locks.insert(group, (self.holder, held.grant.token));
                keys.extend(held.keys.into_keys());
            }
            let Piece { event_count, payload } = own.pop().unwrap_or_default();
            let participants = attempt.participants.clone();
            let stamp = pieces.stamps.get(&group).copied();
            writes
                .insert(group, Write { participants, routing, keys, stamp, event_count, payload });
            attempt.unprepared.insert(group);
        }
        attempt.coordinator = Coordinator::commit(writes);
        Ok(attempt)
    }
}

impl Attempt {
    /// Creates an attempt without writes, which finishes what another coordinator has begun.
    pub(super) fn new(
        node: Arc<Transactions>,
        id: TransactionId,
        participants: Vec<GroupId>,
    ) -> Attempt {
        Attempt {
            node,
            id,
            coordinator: Coordinator::recover(&participants),
            participants,
            deletion: None,
            locks: BTreeMap::new(),
            statuses: BTreeMap::new(),
            ends: Ends::new(),
            unprepared: BTreeSet::new(),
            stalled: Stopwatch::start(),
            cause: None,
            client: None,
        }
    }

    async fn stage(&self, pieces: Pieces) -> Result<(), TransactionError> {
        let mut left = pieces.by_group;
        left.retain(|_, pieces| !pieces.is_empty());
        while !left.is_empty() {
            let mut calls = Vec::new();
            while calls.len() < PIECES_AT_ONCE
                && let Some((group, pieces)) = left.pop_first()
            {
                calls.push(self.stage_in(group, pieces));
            }
            for staged in join_all(calls).await {
                staged?;
            }
        }
        // This comes last, because a pending deletion holds up readers too.
        if let Some(deletion) = &self.deletion {
            Box::pin(self.node.prepare_deletion(self.id, Arc::clone(deletion))).await?;
        }
        Ok(())
    }

    async fn stage_in(&self, group: GroupId, pieces: Vec<Piece>) -> Result<(), TransactionError> {
        for (number, piece) in (0..).zip(pieces) {
            let status = self.node.log_step(group, self.id, Step::Stage(number, piece)).await?;
            if status != Status::Unknown {
                return Err(TransactionError::Refused);
            }
        }
        Ok(())
    }

    /// Ends an attempt that has sent no write.
    fn abort_unprepared(&mut self, cause: TransactionError) {
        for &group in &self.participants {
            self.node.tell(group, Request::Step(self.id, Step::Refuse, None));
        }
        self.answer(Err(cause));
    }

    /// Sends rounds of steps until the transaction is over.
    pub(super) async fn drive(&mut self) {
        self.stalled = Stopwatch::start();
        while self.stalled.elapsed() < ABANDON_AFTER {
            if let Some(verdict) = self.coordinator.verdict() {
                self.resolve_deletion(verdict).await;
                self.conclude(verdict);
            }

            // A participant that misses its settle step recovers the transaction.
            let steps = self.coordinator.steps();
            if steps.iter().all(|(_, step)| *step == Step::Settle) {
                for (group, step) in steps {
                    self.node.tell(group, Request::Step(self.id, step, None));
                }
                return;
            }
            if self.send(steps).await {
                self.stalled = Stopwatch::start();
                continue;
            }

            // No participant has advanced. One may be gone for good.
            let resolve = self.node.resolve_purged(self.id, &self.participants, &mut self.ends);
            let resolved = Box::pin(resolve).await;
            if let Some(verdict) = resolved {
                self.cause = Some(TransactionError::Dropped);
                self.resolve_deletion(verdict).await;
                return self.conclude(verdict);
            }
            let is_in_doubt = DOUBT_AFTER < self.stalled.elapsed();
            if is_in_doubt {
                self.doubt();
            }
            tokio::time::sleep(if is_in_doubt { DOUBT_INTERVAL } else { RETRY_INTERVAL }).await;
        }
        self.node.doubted.lock().remove(&self.id);
    }

    /// Sends one round. Returns true if a participant has advanced.
    async fn send(&mut self, steps: Vec<(GroupId, Step)>) -> bool {
        // The steps reach their arbiters at different moments, but should share a sync.
        let shares_sync = 1 < steps.len();
        let mut calls = Vec::with_capacity(steps.len());
        for (group, step) in steps {
            let locks = self.locks.get(&group).copied();
            let plug = shares_sync.then(|| self.node.log_writer.plug());
            calls.push(self.node.call_plugged(group, Request::Step(self.id, step, locks), plug));
        }
        let responses = join_all(calls).await;
        let mut has_advanced = false;
        for called in responses {
            has_advanced |= self.observe(called);
        }
        has_advanced
    }

    fn observe(&mut self, called: Called) -> bool {
        let group = called.group;
        if called.was_lost {
            self.unprepared.remove(&group);
        }
        let status = match called.response {
            Response::Status(Status::Expired, _) if self.unprepared.contains(&group) => {
                Status::Aborted
            }
            Response::Status(status, end) => {
                self.unprepared.remove(&group);
                self.ends.insert(group, end);
                status
            }
            _ => {
                let Err(cause) = self.node.check_patience(called, self.stalled) else {
                    return false;
                };
                self.coordinator.cancel();
                self.cause = Some(cause);
                // Only this task has the write, so a partition that lacks it will never prepare.
                if self.unprepared.contains(&group) { Status::Aborted } else { Status::Unknown }
            }
        };
        self.coordinator.observe(group, status);
        let known = self.statuses.entry(group).or_insert(Status::Unknown);
        let has_advanced = *known < status;
        *known = status.max(*known);
        has_advanced
    }

    /// Returns true if a participant has aborted. After a purge, that can overrule a commit that
    /// none of them had seen.
    fn is_aborted(&self) -> bool {
        self.statuses.values().any(|status| *status == Status::Aborted)
    }

    async fn resolve_deletion(&mut self, verdict: Verdict) {
        if self.deletion.take().is_some() {
            // No partition forgets a commit while its deletion is pending.
            let has_committed = matches!(verdict, Verdict::Committed(_)) && !self.is_aborted();
            let step = if has_committed {
                DeletionStep::Commit(self.ends.clone())
            } else {
                DeletionStep::Abort
            };
            Box::pin(self.node.resolve_deletion(self.id, step)).await;
        }
    }

    fn conclude(&mut self, verdict: Verdict) {
        let status = if self.is_aborted() || verdict == Verdict::Aborted {
            self.answer(Err(self.cause.clone().unwrap_or(TransactionError::Refused)));
            CommitStatus::Aborted
        } else if verdict == Verdict::Forgotten {
            self.doubt();
            CommitStatus::Unknown
        } else {
            let ends = std::mem::take(&mut self.ends);
            self.answer(Ok(ends));
            CommitStatus::Committed
        };
        self.node.doubted.lock().entry(self.id).and_modify(|known| *known = status);
    }

    fn doubt(&mut self) {
        if self.client.is_none() {
            return;
        }
        self.coordinator.cancel();
        self.node.remember_doubt(self.id);
        // A participant that has responded is the likeliest to answer a lookup.
        let group = self.ends.keys().next().copied().unwrap_or(self.participants[0]);
        self.answer(Err(TransactionError::InDoubt(CommitId { attempt: self.id, group })));
    }

    /// Reports the first outcome to the client.
    fn answer(&mut self, outcome: Result<Ends, TransactionError>) {
        let Some(Client { transaction, reply }) = self.client.take() else { return };
        let metrics = &self.node.peers.cluster().metrics().transactions;
        let mut state = transaction.state.lock();
        match &outcome {
            Ok(_) => {
                metrics.committed.inc();
                // The release of a write has freed its locks.
                state.asked.retain(|group, _| !self.locks.contains_key(group));
            }
            Err(TransactionError::InDoubt(_)) => {
                metrics.in_doubt.inc();
            }
            Err(_) => {
                metrics.aborted.inc();
                state.is_committing = false;
            }
        }
        drop(state);
        drop(transaction);
        // The client may have gone away.
        let _ = reply.send(outcome);
    }
}
