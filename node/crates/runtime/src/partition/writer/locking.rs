//! Serves requests for row locks: queues them, grants them and confirms the grants by ReadIndex.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use alluvium_core::ids::{Index, RequestId};
use alluvium_core::replica::{Input, Reply};
use alluvium_core::transaction::{Holder, LockRequest};

use super::{Responder, Writer};
use crate::partition::PartitionActor;
use crate::peer::transact::{Grant, Response};

/// The time for which a waiter keeps its place while it searches for a deadlock.
const ABSENCE_MAX: Duration = Duration::from_secs(2);

/// The callers that wait for locks.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    queued: BTreeMap<Holder, Waiter>,
    granted: Vec<Granted>,
    /// True if something has happened that may end a wait.
    pub(super) may_advance: bool,
}

#[derive(Debug)]
struct Waiter {
    /// `None` between two requests.
    reply: Option<Responder>,
    deadline: Duration,
    keeps_place: bool,
    delays_upserts: bool,
}

/// A grant that is not reported yet.
#[derive(Debug)]
struct Granted {
    holder: Holder,
    reply: Responder,
    /// The ReadIndex request, until it has succeeded.
    read: Option<RequestId>,
    /// The entry that must be applied first.
    after: Index,
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.granted.is_empty()
    }

    /// Notes a confirmed read. One fails only with the leadership, which drops all waiters.
    pub(super) fn replied(&mut self, reply: &Reply) {
        if let Reply::ReadReady { request, .. } = reply {
            for granted in &mut self.granted {
                granted.read = granted.read.filter(|read| read != request);
            }
        }
    }
}

impl Writer {
    pub(super) fn request_locks(&mut self, request: LockRequest, wait: Duration, reply: Responder) {
        let waiter = Waiter {
            reply: Some(reply),
            deadline: self.clock.elapsed() + wait,
            keeps_place: !wait.is_zero(),
            delays_upserts: !request.delays_upserts.is_zero(),
        };
        self.waiters.queued.insert(request.holder, waiter);
        self.waiters.may_advance = true;
        self.locks.request(request);
    }

    pub(super) fn unlock(&mut self, holder: Holder) {
        self.waiters.queued.remove(&holder);
        self.waiters.may_advance = true;
        self.locks.unlock(holder);
    }

    pub(super) fn unlock_requests(&mut self, holder: Holder, sequences: &Range<u64>) {
        self.locks.unlock_requests(holder, sequences);
        if !self.locks.is_waiting(holder) {
            self.waiters.queued.remove(&holder);
        }
        self.waiters.may_advance = true;
    }

    /// Responds to the waiters whose time is up, and drops those that have gone.
    fn expire_waiters(&mut self, now: Duration) {
        self.waiters.queued.retain(|holder, waiter| {
            let is_cancelled = waiter.reply.as_ref().is_some_and(|reply| reply.0.is_closed());
            if waiter.deadline <= now
                && let Some(reply) = waiter.reply.take()
            {
                reply.send(Response::Blocked(self.locks.blockers(*holder)));
            }
            let stays = waiter.keeps_place && !is_cancelled && now < waiter.deadline + ABSENCE_MAX;
            if !stays {
                self.locks.withdraw(*holder);
                self.waiters.may_advance = true;
            }
            stays
        });
    }
}

impl PartitionActor {
    pub(super) fn grant_locks(&mut self) {
        if self.writer.waiters.is_empty() || !self.knows_staged_keys() {
            return;
        }
        self.report_grants();
        if !std::mem::take(&mut self.writer.waiters.may_advance) {
            return;
        }

        let request = self.next_request();
        let last_index = self.shell.status().last_index;
        let participant = self.shell.machine().transactions();
        let now = self.writer.clock.elapsed();
        let Writer { locks, waiters, steps, .. } = &mut self.writer;
        let holders = locks.grant(now, &|keys| steps.has_staged(participant, keys));
        for &holder in &holders {
            // A waiter that is between two requests learns of the grant from the next.
            let Some(waiter) = waiters.queued.remove(&holder) else { continue };
            let Some(reply) = waiter.reply else { continue };
            // It is too late to delay the upserts in flight, so the holder must see them.
            let after = if waiter.delays_upserts { last_index } else { Index(0) };
            waiters.granted.push(Granted { holder, reply, read: Some(request), after });
        }
        self.writer.expire_waiters(now);
        if !holders.is_empty() {
            self.step(Input::ReadIndex { request });
        }
    }

    fn report_grants(&mut self) {
        let applied = self.shell.status().applied;
        let end = self.shell.machine().end();
        let is_due = |granted: &mut Granted| granted.read.is_none() && granted.after <= applied;
        for granted in self.writer.waiters.granted.extract_if(.., is_due) {
            let Some(token) = self.writer.locks.token(granted.holder) else { continue };
            let schema_version = self.writer.schema_version.max(self.log.layout().version());
            granted.reply.send(Response::Granted(Grant { token, end, schema_version }));
        }
    }
}
