//! The requests of transactions to a partition's owner, and their form between nodes.

use std::ops::Range;
use std::time::Duration;

use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, NodeId, Offset, Term};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::Command;
use alluvium_core::partition::Parent;
use alluvium_core::time::Time;
use alluvium_core::transaction::{
    Activity, Entry, Holder, LockRequest, Status, Step, Token, TransactionId,
};
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::step_status::Phase;
use alluvium_proto::peer::v1::transact_request::Action;
use alluvium_proto::peer::v1::transact_response::Answer;

use super::{PeerError, Peers, Route, convert, with_deadline, with_deadline_of};

/// The time in which a node must list its transactions, or count as lost.
const LIST_MAX: Duration = Duration::from_secs(1);

/// A request to a partition's writer. Each can be repeated.
#[derive(Clone, Debug)]
pub enum Request {
    /// Locks rows, and waits for about this time. Unless that is zero, a blocked request keeps its
    /// place in the queue until it is repeated.
    Lock(LockRequest, Duration),
    /// Frees all locks of a transaction.
    Unlock(Holder),
    /// Undoes the requests for locks that have these sequence numbers.
    UnlockRequests(Holder, Range<u64>),
    /// Logs a step. A write with keys needs the token of its locks, and a new load their holder.
    Step(TransactionId, Step, Option<(Holder, Token)>),
    /// Splits a parent. The response is `Accepted` until that has happened.
    Split(Routing),
    /// Gives a child the state of its parent. The response is as for `Split`.
    Inherit(Box<Parent>),
}

/// The state of a partition after locks were granted.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    /// The holder's token.
    pub token: Token,
    /// An offset after all changes to the locked rows.
    pub end: Offset,
    /// The newest schema version that the owner knows of.
    pub schema_version: u32,
}

/// The response of a partition's writer.
#[derive(Clone, Debug)]
pub enum Response {
    /// The rows are locked.
    Granted(Grant),
    /// The rows are not locked, because of these transactions or of a commit in progress. The piece
    /// of a load is not staged, because the earlier ones are still in memory.
    Blocked(Vec<Holder>),
    /// The transaction's status after the step, and the partition's end offset.
    Status(Status, Offset),
    /// The partition has the new routing.
    Split(Box<Parent>),
    /// The request has no result.
    Accepted,
    /// The request had no effect, because the owner has no space for its events.
    DiskFull,
    /// The request had no effect, because the node is not the owner.
    NotOwner,
    /// The request had no effect, for this reason.
    NotServed(String),
    /// The request may or may not take effect.
    Lost,
}

impl Peers {
    /// Sends a request to the writer of a partition on another node.
    pub async fn transact(
        &self,
        node: NodeId,
        group: GroupId,
        request: Request,
    ) -> Result<Response, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let to = Some(self.addressed(node));
        let request = proto::TransactRequest { to, group: group.0, action: Some(request.encode()) };
        Ok(Response::decode(with_deadline(node, client.transact(request)).await?))
    }

    /// Returns the transactions that are open on another node.
    pub async fn list_transactions(&self, node: NodeId) -> Result<Vec<Activity>, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let request = proto::ListTransactionsRequest { to: Some(self.addressed(node)) };
        let listed = with_deadline_of(LIST_MAX, node, client.list_transactions(request)).await?;
        Ok(listed.transactions.into_iter().map(decode_activity).collect())
    }

    /// Rolls back a transaction of another node. Returns false if it is too late for that.
    pub async fn kill_transaction(&self, holder: Holder) -> Result<bool, PeerError> {
        let Holder { node, number } = holder;
        let mut client = self.client(node, Route::Calls)?;
        let request = proto::KillTransactionRequest { to: Some(self.addressed(node)), number };
        Ok(with_deadline(node, client.kill_transaction(request)).await?.is_killed)
    }
}

impl Request {
    fn encode(self) -> Action {
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let plain = |command: Command| {
            Action::Step(proto::LogStep { command: command.encode(), holder: None, token: None })
        };
        match self {
            Request::Split(routing) => plain(Command::Split { routing, now: Time(0) }),
            Request::Inherit(parent) => plain(Command::Inherit(*parent)),
            Request::Lock(request, wait) => Action::Lock(proto::LockRows {
                holder: Some(encode_holder(request.holder)),
                sequence: request.sequence,
                keys: request.keys,
                delays_upserts_ms: millis(request.delays_upserts),
                wait_ms: millis(wait),
            }),
            Request::Unlock(holder) => Action::Unlock(encode_holder(holder)),
            Request::UnlockRequests(holder, Range { start, end }) => {
                let holder = Some(encode_holder(holder));
                Action::UnlockRequests(proto::UnlockRequests { holder, start, end })
            }
            Request::Step(id, step, locks) => {
                let steps = vec![(id, step)];
                let entry = Entry { now: Time(0), checked_at: Offset(0), horizon: Time(0), steps };
                Action::Step(proto::LogStep {
                    command: Command::Transact(entry).encode(),
                    holder: locks.map(|(holder, _)| encode_holder(holder)),
                    token: locks.map(|(_, token)| encode_token(token)),
                })
            }
        }
    }

    /// Decodes the request of another node. Returns `None` if it is malformed.
    pub fn decode(action: Action) -> Option<Request> {
        match action {
            Action::Lock(lock) => {
                let holder = decode_holder(lock.holder?);
                let delays_upserts = Duration::from_millis(lock.delays_upserts_ms.into());
                let wait = Duration::from_millis(lock.wait_ms.into());
                let proto::LockRows { sequence, keys, .. } = lock;
                Some(Request::Lock(LockRequest { holder, sequence, keys, delays_upserts }, wait))
            }
            Action::Unlock(holder) => Some(Request::Unlock(decode_holder(holder))),
            Action::UnlockRequests(sent) => {
                Some(Request::UnlockRequests(decode_holder(sent.holder?), sent.start..sent.end))
            }
            Action::Step(sent) => {
                let (id, step) = match Command::decode(&sent.command).ok()? {
                    Command::Transact(mut entry) => entry.steps.pop()?,
                    Command::Split { routing, .. } => return Some(Request::Split(routing)),
                    Command::Inherit(parent) => return Some(Request::Inherit(Box::new(parent))),
                    _ => return None,
                };
                let locks = sent.holder.map(decode_holder).zip(sent.token.map(decode_token));
                Some(Request::Step(id, step, locks))
            }
        }
    }
}

impl Response {
    /// Encodes the response for another node.
    pub fn encode(self) -> proto::TransactResponse {
        let answer = match self {
            Response::Granted(grant) => Answer::Granted(proto::LocksGranted {
                token: Some(encode_token(grant.token)),
                end: grant.end.0,
                schema_version: grant.schema_version,
            }),
            Response::Blocked(blockers) => Answer::Blocked(proto::LocksBlocked {
                blockers: blockers.into_iter().map(encode_holder).collect(),
            }),
            Response::Status(status, end) => {
                Answer::Status(proto::StepStatus { end: end.0, phase: encode_status(status) })
            }
            Response::Split(parent) => Answer::Split(Command::Inherit(*parent).encode()),
            Response::Accepted => Answer::Accepted(true),
            Response::DiskFull => Answer::DiskFull(true),
            Response::NotOwner => Answer::NotOwner(convert::not_owner(None)),
            Response::NotServed(reason) => Answer::NotServed(reason),
            Response::Lost => return proto::TransactResponse { answer: None },
        };
        proto::TransactResponse { answer: Some(answer) }
    }

    fn decode(response: proto::TransactResponse) -> Response {
        match response.answer {
            Some(Answer::Granted(grant)) => Response::Granted(Grant {
                token: decode_token(grant.token.unwrap_or_default()),
                end: Offset(grant.end),
                schema_version: grant.schema_version,
            }),
            Some(Answer::Blocked(it)) => {
                Response::Blocked(it.blockers.into_iter().map(decode_holder).collect())
            }
            Some(Answer::Status(it)) => Response::Status(decode_status(it.phase), Offset(it.end)),
            Some(Answer::Split(command)) => match Command::decode(&command) {
                Ok(Command::Inherit(parent)) => Response::Split(Box::new(parent)),
                Ok(_) | Err(_) => Response::Lost,
            },
            Some(Answer::Accepted(_)) => Response::Accepted,
            Some(Answer::DiskFull(_)) => Response::DiskFull,
            Some(Answer::NotOwner(_)) => Response::NotOwner,
            Some(Answer::NotServed(reason)) => Response::NotServed(reason),
            None => Response::Lost,
        }
    }
}

fn encode_status(status: Status) -> Option<Phase> {
    match status {
        Status::Unknown => None,
        Status::Prepared(time) => Some(Phase::Prepared(time.0)),
        Status::Committed(time) => Some(Phase::Committed(time.0)),
        Status::Released(time) => Some(Phase::Released(time.0)),
        Status::Settled(time) => Some(Phase::Settled(time.0)),
        Status::Aborted => Some(Phase::Aborted(true)),
        Status::Expired => Some(Phase::Expired(true)),
    }
}

fn decode_status(phase: Option<Phase>) -> Status {
    match phase {
        None => Status::Unknown,
        Some(Phase::Prepared(time)) => Status::Prepared(Time(time)),
        Some(Phase::Committed(time)) => Status::Committed(Time(time)),
        Some(Phase::Released(time)) => Status::Released(Time(time)),
        Some(Phase::Settled(time)) => Status::Settled(Time(time)),
        Some(Phase::Aborted(_)) => Status::Aborted,
        Some(Phase::Expired(_)) => Status::Expired,
    }
}

/// Encodes an open transaction for another node.
pub fn encode_activity(open: Activity) -> proto::OpenTransaction {
    proto::OpenTransaction {
        holder: Some(encode_holder(open.holder)),
        role: open.user.owner(),
        started_at: open.started_at.0,
        is_committing: open.is_committing,
        rows: open.rows,
        bytes: open.bytes,
        locks: open.locks,
        waits_for: open.waits_for.into_iter().map(encode_holder).collect(),
    }
}

fn decode_activity(open: proto::OpenTransaction) -> Activity {
    Activity {
        holder: decode_holder(open.holder.unwrap_or_default()),
        user: open.role.map_or(Caller::Unrestricted, |role| Caller::Role(role.into())),
        started_at: Time(open.started_at),
        is_committing: open.is_committing,
        rows: open.rows,
        bytes: open.bytes,
        locks: open.locks,
        waits_for: open.waits_for.into_iter().map(decode_holder).collect(),
    }
}

fn encode_holder(holder: Holder) -> proto::LockHolder {
    proto::LockHolder { node: holder.node.0, number: holder.number }
}

fn decode_holder(holder: proto::LockHolder) -> Holder {
    Holder { node: NodeId(holder.node), number: holder.number }
}

fn encode_token(token: Token) -> proto::LockToken {
    proto::LockToken { term: token.term.0, serial: token.serial }
}

fn decode_token(token: proto::LockToken) -> Token {
    Token { term: Term(token.term), serial: token.serial }
}
