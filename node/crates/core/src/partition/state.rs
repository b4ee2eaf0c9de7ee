//! The partition state and the application of commands to it.
//!
//! Checkpoint layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! version u8 = 1 to 5 | start u64 | end u64 | time i64 | producer count u32
//! each producer: id u64 | epoch u32 | next u64 | last_appended_at i64 | batch count u32
//! each batch:    sequence u64 | first u64 | end u64 | position u64
//! version 3:     has applied an expire command flag | exempt end u64 | newest event i64
//! version 4:     the same flag | has exempt events flag | if so, the same two fields
//!                | a participant, as in `transaction/codec.rs` | logged hold u64
//! version 5:     as version 4 | routing u32 | has a split flag | if so, its offset u64
//! ```
//!
//! Version 2 has the layout of version 1, and marks a partition that has applied an expire command.
//! Version 3 is written only after an exempt command, and version 4 after a transaction or a hold.
//! Version 5 is written only in a stream that has grown.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::command::{Append, Command, Part, decode_exempt, encode_exempt};
use super::producers::{ProducerState, Producers, SequenceCheck};
use super::retention::Exempt;
use super::split::Split;
use crate::codec::{Malformed, Reader, Writer};
use crate::growth::Routing;
use crate::ids::{Epoch, Index, Offset, ProducerId, Sequence};
use crate::replica::{CorruptCheckpoint, CorruptCommand, Machine};
use crate::time::Time;
use crate::transaction::{Entry, Participant, Piece, Step, TransactionId};

const CHECKPOINT_VERSION: u8 = 5;
const VERSION_WITHOUT_SPLIT: u8 = 4;
const VERSION_WITHOUT_TRANSACTIONS: u8 = 3;
const VERSION_WITHOUT_EXEMPT: u8 = 2;
const VERSION_EXPIRING_ALL: u8 = 1;

/// A partition's time that is further ahead of the cluster's comes from a wrong clock.
const AHEAD_MAX: Duration = Duration::from_secs(10);

/// A partition's offset range and producer states. The default is an empty partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    pub(super) start: Offset,
    pub(super) end: Offset,
    /// The highest time in any command. It keeps append times from decreasing if a new leader's
    /// clock is behind.
    pub(super) time: Time,
    pub(super) producers: Producers,
    pub(super) exempt: Option<Exempt>,
    pub(super) transactions: Participant,
    pub(super) logged_hold: u64,
    pub(super) split: Split,
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Each sub-batch was appended, deduplicated or rejected.
    Appended(Appended),
    /// An append had no effect, because a [load](crate::transaction::Load) has the next offsets,
    /// or because the partition has split since it was routed.
    Locked,
    /// Steps of transactions were applied.
    Transacted {
        /// What happened to the events of a load, in order and before the releases.
        load: Vec<LoadChange>,
        /// The writes that were released.
        releases: Vec<Release>,
    },
    /// The events before `start` were discarded.
    Retained {
        /// The new log start offset.
        start: Offset,
    },
    /// The partition's time advanced, producers expired, or exempt events or a hold were recorded.
    Clock,
    /// A fence was applied.
    Fenced {
        /// The producer's state. Its epoch exceeds the requested one if a later epoch has already
        /// taken over.
        known: ProducerState,
    },
}

/// A change to the events that the shell keeps for a load, out of every reader's sight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadChange {
    /// A piece was added. It gets these offsets if the load is released.
    Staged(Appended),
    /// The load has aborted.
    Discarded,
}

/// The rows of one transaction, which have got consecutive offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// The commit time.
    pub committed_at: Time,
    /// True if the transaction has other participants.
    pub is_shared: bool,
    /// The offsets of the events that the shell has kept for a load. Without any, this is the empty
    /// range at which the release begins.
    pub loaded: Range<Offset>,
    /// The other events, in at least one piece. The pieces have no sub-batches.
    pub pieces: Vec<Appended>,
}

/// The result of an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the first appended event.
    pub first: Offset,
    /// The offset after the last appended event.
    pub end: Offset,
    /// The events' append time: the command's time, or the partition's if that is later.
    /// While transactions are undecided, it is their lowest bid.
    pub appended_at: Time,
    /// The outcome of each sub-batch, in command order.
    pub parts: Vec<PartOutcome>,
    /// The payload rows that were appended, as ascending, non-empty ranges with adjacent ones
    /// merged.
    pub kept: Vec<Range<u32>>,
    /// The payload of the command.
    pub payload: Bytes,
}

/// The outcome of one sub-batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartOutcome {
    /// The events were appended at `[first, end)`.
    Appended {
        /// The offset of the first event.
        first: Offset,
        /// The offset after the last event.
        end: Offset,
    },
    /// The sub-batch is a retry of one that was already appended.
    Duplicate {
        /// The original offsets `[first, end)`, if they are still retained.
        offsets: Option<(Offset, Offset)>,
    },
    /// The sub-batch was rejected because the producer has been reopened with a newer epoch.
    Fenced {
        /// The current epoch.
        current: Epoch,
    },
    /// The sub-batch was rejected because earlier batches are missing.
    OutOfSequence {
        /// The expected sequence number.
        expected: Sequence,
    },
}

impl Partition {
    /// Returns the log start offset: the first offset that is retained.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.start
    }

    /// Returns the log end offset: the offset after the last event.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Returns the highest time in any applied command.
    #[must_use]
    pub fn time(&self) -> Time {
        self.time
    }

    /// Returns the producers in id order.
    pub fn producers(&self) -> impl Iterator<Item = (ProducerId, &ProducerState)> {
        self.producers.iter()
    }

    /// Returns true if named producers no longer expire; see [`Command::Expire`].
    #[must_use]
    pub fn keeps_named_producers(&self) -> bool {
        self.producers.keeps_named
    }

    /// Returns the events that [`Command::Exempt`] has recorded, if it was applied.
    #[must_use]
    pub fn exempt(&self) -> Option<Exempt> {
        self.exempt
    }

    /// Returns the highest number in any [`Command::Hold`], or 0.
    #[must_use]
    pub fn logged_hold(&self) -> u64 {
        self.logged_hold
    }

    /// Returns a producer's state.
    #[must_use]
    pub fn producer(&self, producer: ProducerId) -> Option<&ProducerState> {
        self.producers.get(producer)
    }

    /// Returns the staged rows and the recent outcomes of transactions.
    #[must_use]
    pub fn transactions(&self) -> &Participant {
        &self.transactions
    }

    /// Returns the time that the partition had reached before its first transaction, if that was in
    /// the future. No later event has an earlier append time, but bids and commit times ignore it.
    #[must_use]
    pub fn time_floor(&self) -> Option<Time> {
        self.transactions.time_floor
    }

    fn append_time(&self, time: Time) -> Time {
        self.time_floor().map_or(time, |floor| floor.max(time))
    }

    fn transact(&mut self, entry: Entry) -> Outcome {
        // An older release trusted each owner's clock. Bids must not spread its errors.
        if entry.now.after(AHEAD_MAX) < self.time && self.transactions == Participant::default() {
            self.transactions.time_floor = Some(self.time);
            self.time = entry.now;
        }
        self.time = self.time.max(entry.now);
        // Expire first, so that the owner can still report the outcomes of this entry.
        let had_load = self.transactions.load().is_some();
        self.transactions.expire(entry.horizon);
        let mut load = Vec::new();
        if had_load && self.transactions.load().is_none() {
            load.push(LoadChange::Discarded);
        }

        let is_check_stale = entry.checked_at != self.end;
        for (id, step) in entry.steps {
            if !is_check_stale || step.keys().is_empty() {
                load.extend(self.apply_step(id, step));
            }
        }

        // Release last. The owner's check has not seen these rows, so their keys had to stay locked
        // for all steps of the entry.
        Outcome::Transacted { load, releases: self.release() }
    }

    /// Applies a step, and returns what it has done to the events of a load.
    fn apply_step(&mut self, id: TransactionId, mut step: Step) -> Option<LoadChange> {
        // The routing counts only here, so a staged write does not keep it.
        if let Step::Prepare(write) = &mut step
            && std::mem::take(&mut write.routing) < self.routing()
        {
            step = Step::Refuse;
        }
        // Only one transaction may write a producer's batch.
        if let Step::Prepare(write) = &step
            && let Some(stamp) = &write.stamp
            && (self.transactions.has_batch_of(stamp.producer)
                || self.producers.check(stamp, self.time) != SequenceCheck::Next)
        {
            step = Step::Refuse;
        }
        let before = self.transactions.load();
        let piece = if let Step::Stage(_, piece) = &step { Some(piece.clone()) } else { None };
        if let Some(committed_at) = self.transactions.apply(id, step, self.time) {
            self.time = self.time.max(committed_at);
        }

        let before = before?;
        let Some(after) = self.transactions.load() else { return Some(LoadChange::Discarded) };
        let piece = piece.filter(|_| before != after)?;
        let first = self.end.advance(before.event_count);
        Some(LoadChange::Staged(self.numbered(piece, first, self.time)))
    }

    /// Gives offsets to the committed writes that are due.
    fn release(&mut self) -> Vec<Release> {
        // Beside a load, no other write is staged.
        let loaded_count = self.transactions.load().map_or(0, |load| load.event_count);
        let mut released = Vec::new();
        for (committed_at, earlier, write) in self.transactions.release() {
            let loaded = self.end..self.end.advance(loaded_count);
            self.end = loaded.end;
            let last = Piece { event_count: write.event_count, payload: write.payload };
            let pieces = earlier.into_iter().chain([last]);
            let pieces = pieces.map(|piece| self.append_piece(piece, committed_at)).collect();
            // A newer epoch may have been told that this sequence number is free.
            if let Some(stamp) = &write.stamp
                && self.producers.check(stamp, self.time) == SequenceCheck::Next
            {
                self.producers.applied(stamp, loaded.start, self.end, self.time);
            }
            let is_shared = 1 < write.participants.len();
            released.push(Release { committed_at, is_shared, loaded, pieces });
        }
        released
    }

    fn append_piece(&mut self, piece: Piece, committed_at: Time) -> Appended {
        let appended = self.numbered(piece, self.end, committed_at);
        self.end = appended.end;
        appended
    }

    /// Returns the events of a piece with the offsets from `first` on.
    fn numbered(&self, piece: Piece, first: Offset, time: Time) -> Appended {
        let Piece { event_count, payload } = piece;
        let end = first.advance(u64::from(event_count));
        let mut kept = Vec::new();
        keep(&mut kept, 0..event_count);
        let appended_at = self.append_time(time);
        Appended { first, end, appended_at, parts: Vec::new(), kept, payload }
    }

    fn checkpoint_version(&self) -> u8 {
        if self.split != Split::default() {
            CHECKPOINT_VERSION
        } else if self.transactions != Participant::default() || self.logged_hold != 0 {
            VERSION_WITHOUT_SPLIT
        } else if self.exempt.is_some() {
            VERSION_WITHOUT_TRANSACTIONS
        } else if self.producers.keeps_named {
            VERSION_WITHOUT_EXEMPT
        } else {
            VERSION_EXPIRING_ALL
        }
    }

    fn admit(&mut self, routing: Routing, append: Append) -> Outcome {
        if routing < self.routing() || self.transactions.load().is_some() {
            return Outcome::Locked;
        }
        Outcome::Appended(self.append(append))
    }

    fn append(&mut self, append: Append) -> Appended {
        self.time = self.time.max(append.appended_at);
        let first = self.end;
        let mut parts = Vec::with_capacity(append.parts.len());
        let mut kept = Vec::new();
        let mut row = 0_u32;
        for part in &append.parts {
            let rows = row..row + part.event_count;
            row = rows.end;
            let outcome = self.append_part(part);
            if let PartOutcome::Appended { .. } = outcome {
                keep(&mut kept, rows);
            }
            parts.push(outcome);
        }
        let payload = append.payload;
        // The events do not wait for undecided transactions, but go before them in time.
        let appended_at = self.append_time(self.transactions.lowest_bid().unwrap_or(self.time));
        Appended { first, end: self.end, appended_at, parts, kept, payload }
    }

    fn append_part(&mut self, part: &Part) -> PartOutcome {
        let first = self.end;
        let end = first.advance(u64::from(part.event_count));
        let Some(stamp) = &part.producer else {
            self.end = end;
            return PartOutcome::Appended { first, end };
        };
        if let Some(named) = stamp.producer.of_mirror() {
            return self.append_mirrored(named, stamp, part.event_count.into());
        }
        match self.producers.check(stamp, self.time) {
            SequenceCheck::Next => {
                self.producers.applied(stamp, first, end, self.time);
                self.end = end;
                PartOutcome::Appended { first, end }
            }
            SequenceCheck::Duplicate { offsets } => PartOutcome::Duplicate { offsets },
            SequenceCheck::Fenced { current } => PartOutcome::Fenced { current },
            SequenceCheck::OutOfSequence { expected } => PartOutcome::OutOfSequence { expected },
        }
    }

    fn retain(&mut self, start: Offset) -> Offset {
        self.start = self.start.max(start.min(self.end));
        self.start
    }

    fn clock(&mut self, now: Time) {
        self.time = self.time.max(now);
        self.producers.expire(self.time);
    }
}

/// Adds a range of rows to `kept`, merging adjacent ranges. Ranges must arrive in ascending order.
fn keep(kept: &mut Vec<Range<u32>>, rows: Range<u32>) {
    if rows.is_empty() {
        return;
    }
    match kept.last_mut() {
        Some(last) if last.end == rows.start => last.end = rows.end,
        Some(_) | None => kept.push(rows),
    }
}

impl Machine for Partition {
    type Outcome = Outcome;

    fn apply(&mut self, _index: Index, command: &Bytes) -> Result<Outcome, CorruptCommand> {
        match Command::decode(command)? {
            Command::Append(append) => Ok(self.admit(Routing::default(), append)),
            Command::Routed(routing, append) => Ok(self.admit(routing, append)),
            Command::Split { routing, now } => {
                self.split(routing, now);
                Ok(Outcome::Clock)
            }
            Command::Inherit(parent) => {
                self.inherit(parent);
                Ok(Outcome::Clock)
            }
            Command::Transact(entry) => Ok(self.transact(entry)),
            Command::Retain { start } => Ok(Outcome::Retained { start: self.retain(start) }),
            Command::Hold { serial } => {
                self.logged_hold = self.logged_hold.max(serial);
                Ok(Outcome::Clock)
            }
            Command::Clock { now } => {
                self.clock(now);
                Ok(Outcome::Clock)
            }
            Command::Expire { producers } => {
                self.producers.expire_listed(&producers, self.time);
                Ok(Outcome::Clock)
            }
            Command::Exempt(exempt) => {
                self.exempt.get_or_insert(exempt);
                Ok(Outcome::Clock)
            }
            Command::Fence { producer, epoch, now } => {
                self.time = self.time.max(now);
                let known = self.producers.fence(producer, epoch, self.time).clone();
                Ok(Outcome::Fenced { known })
            }
        }
    }

    fn checkpoint(&self) -> Bytes {
        let mut writer = Writer::new();
        let version = self.checkpoint_version();
        writer.u8(version);
        writer.u64(self.start.0);
        writer.u64(self.end.0);
        writer.i64(self.time.0);
        self.producers.encode(&mut writer);
        if VERSION_WITHOUT_EXEMPT < version {
            writer.flag(self.producers.keeps_named);
        }
        if VERSION_WITHOUT_SPLIT <= version {
            writer.flag(self.exempt.is_some());
        }
        if let Some(exempt) = self.exempt {
            encode_exempt(&mut writer, exempt);
        }
        if VERSION_WITHOUT_SPLIT <= version {
            self.transactions.encode(&mut writer);
            writer.u64(self.logged_hold);
        }
        if version == CHECKPOINT_VERSION {
            self.split.encode(&mut writer);
        }
        writer.finish()
    }

    fn restore(bytes: &[u8]) -> Result<Partition, CorruptCheckpoint> {
        restore(bytes)
            .map_err(|malformed| CorruptCheckpoint::new(format!("partition: {malformed}")))
    }
}

fn restore(bytes: &[u8]) -> Result<Partition, Malformed> {
    let mut reader = Reader::new(bytes);
    let version = reader.version_up_to(CHECKPOINT_VERSION)?;
    let start = Offset(reader.u64()?);
    let end = Offset(reader.u64()?);
    let time = Time(reader.i64()?);
    let mut producers = Producers::decode(&mut reader)?;
    producers.keeps_named = VERSION_EXPIRING_ALL < version;
    let mut exempt = None;
    if VERSION_WITHOUT_EXEMPT < version {
        producers.keeps_named = reader.flag()?;
        if version == VERSION_WITHOUT_TRANSACTIONS || reader.flag()? {
            exempt = Some(decode_exempt(&mut reader)?);
        }
    }
    let mut transactions = Participant::default();
    let mut logged_hold = 0;
    if VERSION_WITHOUT_SPLIT <= version {
        transactions = Participant::decode(&mut reader)?;
        logged_hold = reader.u64()?;
    }
    let split =
        if version == CHECKPOINT_VERSION { Split::decode(&mut reader)? } else { Split::default() };
    reader.end()?;
    if end < start {
        return Err(Malformed::inconsistent(format!("start {start} is after end {end}")));
    }
    Ok(Partition { start, end, time, producers, exempt, transactions, logged_hold, split })
}
