//! An idempotent producer. It sends batches of unique values, retries each batch until it is
//! acknowledged, and occasionally restarts with a new epoch.

use std::collections::VecDeque;
use std::fmt;

use alluvium_core::ids::{Epoch, GroupId, NodeId, ProducerId, Sequence};
use alluvium_core::partition::ProducerSequence;

use super::Rng;

/// The payload of one event, which encodes its producer, its batch and its row in the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Value(pub u64);

impl Value {
    /// The encoded size of a value.
    pub const BYTES: usize = 8;

    /// Creates the value of a row of a batch.
    pub fn new(producer: u64, sequence: u64, row: u64) -> Value {
        Value(producer << 48 | sequence << 8 | row)
    }

    /// Returns the producer and sequence of the value's batch.
    pub fn batch(self) -> (u64, u64) {
        (self.0 >> 48, self.0 >> 8 & 0xff_ffff_ffff)
    }

    /// Returns the value's index in its batch.
    pub fn row(self) -> u64 {
        self.0 & 0xff
    }
}

/// The identity of one attempt to send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The producer's id.
    pub producer: u64,
    /// The producer's epoch.
    pub epoch: u32,
    /// The batch's sequence, or 0 for a fence.
    pub sequence: u64,
    /// Distinguishes retries of the same request.
    pub number: u64,
}

impl Attempt {
    /// Returns the producer sequence that is logged with the batch.
    pub fn producer_sequence(&self) -> ProducerSequence {
        ProducerSequence {
            producer: ProducerId(self.producer),
            epoch: Epoch(self.epoch),
            sequence: Sequence(self.sequence),
            position: self.sequence * 10,
        }
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Attempt { producer, epoch, sequence, number } = self;
        write!(f, "producer {producer} epoch {epoch} batch {sequence} attempt {number}")
    }
}

/// A request from a producer.
#[derive(Clone, Debug)]
pub enum Request {
    /// Appends a batch.
    Append(Attempt, Vec<Value>),
    /// Opens a new epoch and fences all earlier ones.
    Fence(Attempt),
}

impl Request {
    /// Returns the attempt that this request belongs to.
    pub fn attempt(&self) -> Attempt {
        match self {
            Request::Append(attempt, _) | Request::Fence(attempt) => *attempt,
        }
    }
}

/// A response to a producer.
#[derive(Clone, Copy, Debug)]
pub enum Response {
    /// The batch is committed, at this offset range if it is known.
    Acked(Option<(u64, u64)>),
    /// The epoch is open and continues with sequence `next`.
    Opened { next: u64 },
    /// The node does not own the partition. It names the owner if it knows one.
    NotOwner(Option<NodeId>),
    /// The request failed or its outcome is unknown.
    Retry,
    /// A newer epoch has been opened.
    Fenced,
}

/// An unacknowledged batch.
pub struct Batch {
    /// The batch's sequence.
    pub sequence: u64,
    /// The batch's events, possibly none.
    pub values: Vec<Value>,
    was_sent: bool,
    /// The number of the attempt in flight. From earlier attempts, only an ack is accepted.
    in_flight: Option<u64>,
}

/// The state of a producer's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochState {
    /// The producer waits for the response to its fence and sends no batches. `in_flight` is the
    /// number of the attempt in flight.
    Opening { in_flight: Option<u64> },
    /// The producer sends batches.
    Open,
}

/// A producer that writes to one partition.
pub struct Producer {
    /// The producer's id.
    pub id: u64,
    /// The partition.
    pub group: GroupId,
    /// The node to which requests are sent.
    pub target: NodeId,
    /// The current epoch.
    pub epoch: u32,
    /// The state of the current epoch.
    pub state: EpochState,
    /// The unacknowledged batches, oldest first.
    pub unacked: VecDeque<Batch>,
    next_sequence: u64,
    last_attempt: u64,
}

impl Producer {
    /// Creates a producer that has yet to open its first epoch.
    pub fn new(id: u64, group: GroupId, target: NodeId) -> Producer {
        Producer {
            id,
            group,
            target,
            epoch: 1,
            state: EpochState::Opening { in_flight: None },
            unacked: VecDeque::new(),
            next_sequence: 0,
            last_attempt: 0,
        }
    }

    /// Queues a batch of up to five events.
    pub fn push_batch(&mut self, rng: &mut Rng) {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let row_count = if rng.once_in(8) { 0 } else { rng.between(1, 6) };
        let values = (0..row_count).map(|row| Value::new(self.id, sequence, row)).collect();
        self.unacked.push_back(Batch { sequence, values, was_sent: false, in_flight: None });
    }

    /// Restarts the producer with a new epoch.
    pub fn reopen(&mut self) {
        self.epoch += 1;
        self.state = EpochState::Opening { in_flight: None };
        self.unacked.iter_mut().for_each(|batch| batch.in_flight = None);
    }

    /// Marks an attempt as failed. Returns false if it was no longer in flight.
    pub fn abandon(&mut self, attempt: Attempt) -> bool {
        let in_flight = match &mut self.state {
            EpochState::Opening { in_flight } => in_flight,
            EpochState::Open => {
                match self.unacked.iter_mut().find(|batch| batch.sequence == attempt.sequence) {
                    Some(batch) => &mut batch.in_flight,
                    None => return false,
                }
            }
        };
        self.epoch == attempt.epoch && in_flight.take_if(|it| *it == attempt.number).is_some()
    }

    /// Returns the requests that are due and marks them as in flight. The flag is true for a resent
    /// batch.
    pub fn take_requests(&mut self) -> Vec<(Request, bool)> {
        self.last_attempt += 1;
        let (producer, epoch, number) = (self.id, self.epoch, self.last_attempt);
        let attempt = |sequence| Attempt { producer, epoch, sequence, number };
        match &mut self.state {
            EpochState::Opening { in_flight: Some(_) } => Vec::new(),
            EpochState::Opening { in_flight } => {
                *in_flight = Some(number);
                vec![(Request::Fence(attempt(0)), false)]
            }
            EpochState::Open => {
                let due = self.unacked.iter_mut().filter(|batch| batch.in_flight.is_none());
                let requests = due.map(|batch| {
                    batch.in_flight = Some(number);
                    let resent = std::mem::replace(&mut batch.was_sent, true);
                    (Request::Append(attempt(batch.sequence), batch.values.clone()), resent)
                });
                requests.collect()
            }
        }
    }
}
