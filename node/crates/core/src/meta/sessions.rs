//! The client sessions that have advisory locks or temporary tables.
//!
//! A session's node renews its lease, and the leader closes a session whose lease has run out. Each
//! [`LockRequest`] states all that the session wants, so a lost or repeated one does no harm.
//!
//! Invariants:
//!
//! - Two sessions hold the same key only if both share it.
//! - A session waits only for a lock that another holds, and the waits have no cycle.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! lock:     key i64 | is pair flag | is shared flag
//! change:   1 u8 | session u64 | node u64
//!           or: 2 u8 | session u64 | sequence u64 | kept: list of lock | optional lock
//!               | waits flag
//!           or: 3 u8 | node u64
//!           or: 4 u8 | session u64 | renewals u64
//! sessions: list of (session u64 | node u64 | renewals u64 | sequence u64 | list of lock)
//!           | queue: list of (session u64 | lock)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crate::codec::{Malformed, Reader, Writer};
use crate::ids::NodeId;

pub use crate::names::is_temporary;

/// The most advisory locks of a session. Each of its requests lists them all.
pub const LOCKS_MAX: usize = 256;

/// The name by which a session refers to the schema of its temporary tables.
pub const OWN_SCHEMA: &str = "pg_temp";

const KIND_OPEN: u8 = 1;
const KIND_LOCK: u8 = 2;
const KIND_RENEW: u8 = 3;
const KIND_CLOSE: u8 = 4;

const LOCK_BYTES: usize = 10;

/// The random number of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// An advisory lock in one mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AdvisoryLock {
    /// The number that the application has chosen.
    pub key: i64,
    /// True if the key was given as two halves. Such keys are distinct from the others.
    pub is_pair: bool,
    /// True if other sessions may share the lock.
    pub is_shared: bool,
}

/// The locks that a session wants from now on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// Orders the requests of the session.
    pub sequence: u64,
    /// The locks that it keeps. Its others are freed.
    pub kept: BTreeSet<AdvisoryLock>,
    /// A further lock.
    pub wanted: Option<AdvisoryLock>,
    /// True if the session waits for that lock, unless the wait would be a deadlock.
    pub waits: bool,
}

/// A change of the [`Sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// Registers a session of a node, or renews its lease.
    Open(SessionId, NodeId),
    /// Takes and frees locks.
    Lock(SessionId, LockRequest),
    /// Renews the leases of a node's sessions.
    Renew(NodeId),
    /// Ends a session, unless it has had more renewals than this.
    Close(SessionId, u64),
}

/// A registered session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionEntry {
    /// The node that has the connection.
    pub node: NodeId,
    /// The number of times that its lease was renewed.
    pub renewals: u64,
    /// The locks that it holds.
    pub locks: BTreeSet<AdvisoryLock>,
    sequence: u64,
}

/// All registered sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    entries: BTreeMap<SessionId, SessionEntry>,
    /// The waiting sessions, in the order of their requests.
    queue: Vec<(SessionId, AdvisoryLock)>,
}

impl SessionId {
    /// Returns the name of the schema of the session's temporary tables.
    #[must_use]
    pub fn schema(self) -> String {
        format!("{OWN_SCHEMA}_{}", self.0)
    }

    /// Returns the session to which a schema belongs, if it is temporary.
    #[must_use]
    pub fn of_schema(schema: &str) -> Option<SessionId> {
        schema.strip_prefix(OWN_SCHEMA)?.strip_prefix('_')?.parse().ok().map(SessionId)
    }
}

impl Sessions {
    /// Returns the sessions.
    #[must_use]
    pub fn entries(&self) -> &BTreeMap<SessionId, SessionEntry> {
        &self.entries
    }

    /// Returns the lock for which a session waits.
    #[must_use]
    pub fn awaited(&self, session: SessionId) -> Option<AdvisoryLock> {
        self.queue.iter().find(|(waiter, _)| *waiter == session).map(|(_, lock)| *lock)
    }

    pub(super) fn change(&mut self, change: SessionChange) {
        match change {
            SessionChange::Open(session, node) => {
                let new = SessionEntry { node, renewals: 0, locks: BTreeSet::new(), sequence: 0 };
                let entry = self.entries.entry(session).or_insert(new);
                entry.renewals = entry.renewals.saturating_add(1);
            }
            SessionChange::Lock(session, request) => self.request(session, &request),
            SessionChange::Renew(node) => {
                for entry in self.entries.values_mut().filter(|entry| entry.node == node) {
                    entry.renewals = entry.renewals.saturating_add(1);
                }
            }
            SessionChange::Close(session, renewals) => {
                if self.entries.get(&session).is_some_and(|entry| entry.renewals <= renewals) {
                    self.entries.remove(&session);
                    self.serve_queue_without(session);
                }
            }
        }
    }

    fn request(&mut self, session: SessionId, request: &LockRequest) {
        let entry = self.entries.get_mut(&session);
        let Some(entry) = entry.filter(|entry| entry.sequence < request.sequence) else { return };
        entry.sequence = request.sequence;
        entry.locks.retain(|lock| request.kept.contains(lock));
        self.serve_queue_without(session);

        // Only a new wait can close a cycle: a session that is granted a lock waits for nothing.
        let Some(lock) = request.wanted else { return };
        if !self.grant(session, lock) && request.waits && !self.is_deadlock(session, lock) {
            self.queue.push((session, lock));
        }
    }

    fn serve_queue_without(&mut self, leaver: SessionId) {
        for (session, lock) in std::mem::take(&mut self.queue) {
            if session != leaver && !self.grant(session, lock) {
                self.queue.push((session, lock));
            }
        }
    }

    fn grant(&mut self, session: SessionId, lock: AdvisoryLock) -> bool {
        let is_free = self.blockers(session, lock).next().is_none();
        if is_free && let Some(entry) = self.entries.get_mut(&session) {
            entry.locks.insert(lock);
        }
        is_free
    }

    fn blockers(&self, session: SessionId, lock: AdvisoryLock) -> impl Iterator<Item = SessionId> {
        let holders = self.entries.iter().filter(move |(_, entry)| {
            let holds = |is_shared| entry.locks.contains(&AdvisoryLock { is_shared, ..lock });
            holds(false) || (!lock.is_shared && holds(true))
        });
        holders.map(|(holder, _)| *holder).filter(move |holder| *holder != session)
    }

    fn is_deadlock(&self, session: SessionId, lock: AdvisoryLock) -> bool {
        let mut reached = BTreeSet::new();
        let mut unvisited = Vec::from_iter(self.blockers(session, lock));
        while let Some(holder) = unvisited.pop() {
            if reached.insert(holder)
                && let Some(awaited) = self.awaited(holder)
            {
                unvisited.extend(self.blockers(holder, awaited));
            }
        }
        reached.contains(&session)
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.count(self.entries.len());
        for (session, entry) in &self.entries {
            writer.u64(session.0);
            writer.u64(entry.node.0);
            writer.u64(entry.renewals);
            writer.u64(entry.sequence);
            encode_locks(writer, &entry.locks);
        }
        writer.count(self.queue.len());
        for (session, lock) in &self.queue {
            writer.u64(session.0);
            encode_lock(writer, *lock);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Sessions, Malformed> {
        let mut sessions = Sessions::default();
        for _ in 0..reader.count(32)? {
            let session = SessionId(reader.u64()?);
            let entry = SessionEntry {
                node: NodeId(reader.u64()?),
                renewals: reader.u64()?,
                sequence: reader.u64()?,
                locks: decode_locks(reader)?,
            };
            sessions.entries.insert(session, entry);
        }
        for _ in 0..reader.count(LOCK_BYTES)? {
            let session = SessionId(reader.u64()?);
            if !sessions.entries.contains_key(&session) {
                return Err(Malformed::inconsistent(format!("session {} is unknown", session.0)));
            }
            sessions.queue.push((session, decode_lock(reader)?));
        }
        Ok(sessions)
    }
}

impl SessionChange {
    pub(super) fn encode(&self, writer: &mut Writer) {
        match self {
            SessionChange::Open(session, node) => {
                writer.u8(KIND_OPEN);
                writer.u64(session.0);
                writer.u64(node.0);
            }
            SessionChange::Lock(session, request) => {
                writer.u8(KIND_LOCK);
                writer.u64(session.0);
                writer.u64(request.sequence);
                encode_locks(writer, &request.kept);
                writer.flag(request.wanted.is_some());
                request.wanted.iter().for_each(|lock| encode_lock(writer, *lock));
                writer.flag(request.waits);
            }
            SessionChange::Renew(node) => {
                writer.u8(KIND_RENEW);
                writer.u64(node.0);
            }
            SessionChange::Close(session, renewals) => {
                writer.u8(KIND_CLOSE);
                writer.u64(session.0);
                writer.u64(*renewals);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<SessionChange, Malformed> {
        let at = reader.position();
        match reader.u8()? {
            KIND_OPEN => Ok(SessionChange::Open(SessionId(reader.u64()?), NodeId(reader.u64()?))),
            KIND_LOCK => {
                let session = SessionId(reader.u64()?);
                let request = LockRequest {
                    sequence: reader.u64()?,
                    kept: decode_locks(reader)?,
                    wanted: reader.flag()?.then(|| decode_lock(reader)).transpose()?,
                    waits: reader.flag()?,
                };
                Ok(SessionChange::Lock(session, request))
            }
            KIND_RENEW => Ok(SessionChange::Renew(NodeId(reader.u64()?))),
            KIND_CLOSE => Ok(SessionChange::Close(SessionId(reader.u64()?), reader.u64()?)),
            found => Err(Malformed::Unknown { what: "session change", found: found.into(), at }),
        }
    }
}

fn encode_locks(writer: &mut Writer, locks: &BTreeSet<AdvisoryLock>) {
    writer.count(locks.len());
    locks.iter().for_each(|lock| encode_lock(writer, *lock));
}

fn decode_locks(reader: &mut Reader<'_>) -> Result<BTreeSet<AdvisoryLock>, Malformed> {
    (0..reader.count(LOCK_BYTES)?).map(|_| decode_lock(reader)).collect()
}

fn encode_lock(writer: &mut Writer, lock: AdvisoryLock) {
    writer.i64(lock.key);
    writer.flag(lock.is_pair);
    writer.flag(lock.is_shared);
}

fn decode_lock(reader: &mut Reader<'_>) -> Result<AdvisoryLock, Malformed> {
    Ok(AdvisoryLock { key: reader.i64()?, is_pair: reader.flag()?, is_shared: reader.flag()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: AdvisoryLock = AdvisoryLock { key: 7, is_pair: false, is_shared: false };

    fn request(session: u64, sequence: u64, wanted: Option<AdvisoryLock>) -> SessionChange {
        let request = LockRequest { sequence, kept: BTreeSet::new(), wanted, waits: true };
        SessionChange::Lock(SessionId(session), request)
    }

    /// Returns the state in which session 1 holds the lock and session 2 waits for it.
    fn contended() -> Sessions {
        let mut sessions = Sessions::default();
        for session in [1, 2] {
            sessions.change(SessionChange::Open(SessionId(session), NodeId(session)));
            sessions.change(request(session, 1, Some(LOCK)));
        }
        sessions
    }

    #[test]
    fn late_commands_change_nothing() {
        let mut sessions = contended();
        sessions.change(SessionChange::Renew(NodeId(1)));
        sessions.change(SessionChange::Close(SessionId(1), 1));
        assert_eq!(sessions.awaited(SessionId(2)), Some(LOCK));

        sessions.change(request(1, 2, None));
        assert!(sessions.entries[&SessionId(2)].locks.contains(&LOCK));
        sessions.change(SessionChange::Close(SessionId(2), 1));
        sessions.change(request(1, 1, Some(LOCK)));
        sessions.change(request(2, 2, Some(LOCK)));
        assert!(sessions.entries.values().all(|entry| entry.locks.is_empty()));
    }

    #[test]
    fn the_encoding_is_pinned() {
        let mut writer = Writer::new();
        contended().encode(&mut writer);
        request(1, 2, Some(LOCK)).encode(&mut writer);
        let bytes = writer.finish();
        let hex = String::from_iter(
            bytes
                .iter()
                .flat_map(|byte| [byte >> 4, byte & 15])
                .filter_map(|digit| char::from_digit(digit.into(), 16)),
        );
        assert_eq!(
            hex,
            "02000000010000000000000001000000000000000100000000000000010000000000000001000000\
             07000000000000000000020000000000000002000000000000000100000000000000010000000000\
             00000000000001000000020000000000000007000000000000000000020100000000000000020000\
             000000000000000000010700000000000000000001"
        );
        let mut reader = Reader::new(&bytes);
        assert_eq!(Sessions::decode(&mut reader).unwrap(), contended());
        assert_eq!(SessionChange::decode(&mut reader).unwrap(), request(1, 2, Some(LOCK)));
    }
}
