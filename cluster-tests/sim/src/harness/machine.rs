//! The state machine under test: a real partition or catalog, plus a hash chain of its commands.
//!
//! The chain covers every command and its index, so two replicas with the same chain have applied
//! the same commands in the same order. Checkpoints include the chain, so a replica restored from a
//! checkpoint must reach the same value as one that applied the whole log.

use alluvium_core::ids::{GroupId, Index, Offset};
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome};
use alluvium_core::partition::{self, Command, Partition};
use alluvium_core::replica::{CorruptCheckpoint, CorruptCommand, Machine};
use alluvium_core::timeline::Timeline;
use bytes::Bytes;

use super::hash::Hash;

/// As the `checked_at` of an entry, injects [`super::Mutant::StaleCheckAccepted`].
pub const ALWAYS_CHECKED: Offset = Offset(u64::MAX);

const TAG_CATALOG: u8 = 0;
const TAG_PARTITION: u8 = 1;

/// A checkpoint starts with the tag, the `ignores_producers` flag and the 8-byte chain.
const HEADER_BYTES: usize = 10;

#[derive(Clone, Debug)]
enum Inner {
    Catalog(Box<Meta>),
    Partition(Box<Partition>),
}

/// The result of applying a command.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// A result from the meta group.
    Catalog(MetaOutcome),
    /// A result from a partition.
    Partition(partition::Outcome),
}

/// A partition or catalog that records the history of its state.
#[derive(Clone, Debug)]
pub struct StateMachine {
    inner: Inner,
    chain: Hash,
    history: Vec<(Index, u64)>,
    /// The releases of a partition since the last restore.
    pub timeline: Timeline,
    /// Injects [`super::Mutant::DuplicateNotRecognised`]. Stored in checkpoints.
    ignores_producers: bool,
    /// Injects [`super::Mutant::MovesIgnored`]. Not stored in checkpoints.
    pub ignores_moves: bool,
}

impl StateMachine {
    /// Creates the empty state machine of a group.
    pub fn new(group: GroupId, ignores_producers: bool) -> StateMachine {
        let inner = if group == GroupId::META {
            Inner::Catalog(Box::default())
        } else {
            Inner::Partition(Box::default())
        };
        StateMachine::from_parts(inner, Hash::default(), ignores_producers)
    }

    fn from_parts(inner: Inner, chain: Hash, ignores_producers: bool) -> StateMachine {
        let mut timeline = Timeline::default();
        if let Inner::Partition(partition) = &inner {
            timeline.follow(partition);
        }
        StateMachine {
            inner,
            chain,
            timeline,
            history: Vec::new(),
            ignores_producers,
            ignores_moves: false,
        }
    }

    /// Returns the catalog, if this is the meta group's state machine.
    pub fn catalog(&self) -> Option<&Meta> {
        match &self.inner {
            Inner::Catalog(meta) => Some(meta),
            Inner::Partition(_) => None,
        }
    }

    /// Returns the partition, if this is a partition's state machine.
    pub fn partition(&self) -> Option<&Partition> {
        match &self.inner {
            Inner::Catalog(_) => None,
            Inner::Partition(partition) => Some(partition),
        }
    }

    /// Returns the index and resulting state hash of each command applied since the last restore.
    pub fn history(&self) -> &[(Index, u64)] {
        &self.history
    }

    /// Returns a hash of the chain and the current state.
    pub fn state_hash(&self) -> u64 {
        let mut hash = self.chain;
        hash.add(&self.encode_inner().1);
        hash.value()
    }

    fn encode_inner(&self) -> (u8, Bytes) {
        match &self.inner {
            Inner::Catalog(meta) => (TAG_CATALOG, meta.checkpoint()),
            Inner::Partition(partition) => (TAG_PARTITION, partition.checkpoint()),
        }
    }
}

impl Machine for StateMachine {
    type Outcome = Outcome;

    fn apply(&mut self, index: Index, command: &Bytes) -> Result<Outcome, CorruptCommand> {
        let outcome = match &mut self.inner {
            Inner::Catalog(_) if self.ignores_moves && is_move(command) => {
                Outcome::Catalog(MetaOutcome::NothingToDo)
            }
            Inner::Catalog(meta) => Outcome::Catalog(meta.apply(index, command)?),
            Inner::Partition(partition) if self.ignores_producers => {
                Outcome::Partition(partition.apply(index, &without_producers(command))?)
            }
            Inner::Partition(partition) => {
                let command = with_checked_at(command, partition.end());
                let outcome = partition.apply(index, &command)?;
                self.timeline.record(&outcome, partition);
                Outcome::Partition(outcome)
            }
        };
        self.chain.add_number(index.0);
        self.chain.add(command);
        self.history.push((index, self.state_hash()));
        Ok(outcome)
    }

    fn checkpoint(&self) -> Bytes {
        let (tag, state) = self.encode_inner();
        let mut bytes = vec![tag, u8::from(self.ignores_producers)];
        bytes.extend(self.chain.value().to_le_bytes());
        bytes.extend_from_slice(&state);
        bytes.into()
    }

    fn restore(bytes: &[u8]) -> Result<StateMachine, CorruptCheckpoint> {
        let (&[tag, ignores_producers, ref chain @ ..], state) = bytes
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or_else(|| CorruptCheckpoint::new("too short"))?;
        let inner = match tag {
            TAG_CATALOG => Inner::Catalog(Box::new(Meta::restore(state)?)),
            TAG_PARTITION => Inner::Partition(Box::new(Partition::restore(state)?)),
            _ => return Err(CorruptCheckpoint::new("unknown state machine")),
        };
        let chain = Hash::resume(u64::from_le_bytes(*chain));
        Ok(StateMachine::from_parts(inner, chain, ignores_producers == 1))
    }
}

/// Replaces [`ALWAYS_CHECKED`] by the partition's end. Other commands are returned unchanged.
fn with_checked_at(command: &Bytes, end: Offset) -> Bytes {
    match Command::decode(command) {
        Ok(Command::Transact(mut entry)) if entry.checked_at == ALWAYS_CHECKED => {
            entry.checked_at = end;
            Command::Transact(entry).encode()
        }
        Ok(_) | Err(_) => command.clone(),
    }
}

fn is_move(command: &Bytes) -> bool {
    matches!(MetaCommand::decode(command), Ok(MetaCommand::Moved { .. }))
}

/// Strips the producer sequences from an append. Other commands are returned unchanged.
fn without_producers(command: &Bytes) -> Bytes {
    let Ok(Command::Append(mut append)) = Command::decode(command) else { return command.clone() };
    append.parts.iter_mut().for_each(|part| part.producer = None);
    Command::Append(append).encode()
}
