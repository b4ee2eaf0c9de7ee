//! The blocks that a shard has sent and received, and its position in the rounds of its view.
//!
//! A step writes its blocks to the *outbox*, together with its state. Two copies of a shard send
//! the same changes in a round, but in other blocks. A receiver therefore first stores all blocks
//! of one copy in its *inbox*, and needs no sender while it applies them.
//!
//! Layout, in the notation of [`alluvium_core::codec`]. The numbers in keys are big-endian.
//!
//! ```text
//! outbox key: MAILBOX_NODE u16 | 0 u16 | round u64 | stage u16 | receiver u32 | number u64
//! inbox key:  MAILBOX_NODE u16 | 1 u16 | number u64
//! block:      1 u8 | exchange u16 | sender u32 | dropping flag | list of (weight i64 | row bytes)
//!             or: 2 u8 | list of (key bytes | value: optional bytes)
//!             or: 3 u8 | marks | quarantined i64 | list of (reason text | rows i64)
//! position:   run u64 | round u64 | action u32 | stage u16 | changing flag | dropping flag
//!             | sent u64 | trimmed u64 | inbox: start u64 | end u64 | skipped u64 | marks | marks
//! ```

use std::ops::{ControlFlow, Range};

use alluvium_core::codec::{Malformed, Reader, Writer};

use super::output::{KeyRange, OUTPUT_NODE};
use super::round_journal::RoundJournal;
use super::state::{StorageError, Stored, Writes, prefix_of};
use super::watermark::Marks;

/// The node under which blocks are stored. A graph has fewer nodes.
const MAILBOX_NODE: u16 = OUTPUT_NODE - 16;

/// The size at which a block ends.
pub(super) const BLOCK_BYTES: usize = 128 << 10;

/// The position of a shard in the rounds of its view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundPosition {
    /// The id of the run.
    pub run: u64,
    /// The number of the last round that is complete.
    pub round: u64,
    /// The number of actions of the next round that are complete.
    pub action: u32,
    /// The stage whose operators run.
    pub stage: u16,
    /// True if the next round has begun to change the state of the operators.
    pub is_changing: bool,
    /// True if the step's input consists of rows that the view's retention drops.
    pub is_dropping: bool,
    /// The number of blocks that were ever sent.
    pub sent: u64,
    /// The outbox has no block of a round up to this one.
    pub trimmed: u64,
    /// The numbers of the received blocks that have yet to be applied.
    pub inbox: Range<u64>,
    /// The number of rows in the first of those that have been applied.
    pub skipped: u64,
    /// The watermarks before the round, with which each stage takes its input.
    pub before: Marks,
    /// The watermarks after it, once all shards have sent theirs.
    pub after: Marks,
    /// The recent changes of the result, while other views read them. The progress encodes it.
    pub journal: Option<RoundJournal>,
}

/// A message from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Block<'a> {
    /// Rows that cross an exchange.
    Rows {
        /// The index of the exchange.
        exchange: u16,
        /// The shard that has computed them.
        sender: u32,
        /// True if the view's retention drops them.
        is_dropping: bool,
        /// Each encoded row after its weight.
        rows: Vec<(i64, &'a [u8])>,
    },
    /// Entries of the state. One without a value is removed.
    Entries(Vec<(&'a [u8], Option<&'a [u8]>)>),
    /// The part of the state that no key divides.
    Totals {
        /// The watermarks.
        marks: Marks,
        /// The number of quarantined rows.
        quarantined: i64,
        /// Their numbers by reason.
        reasons: Vec<(&'a str, i64)>,
    },
}

/// Returns the keys of the blocks that a stage of one shard gets in a round.
#[must_use]
pub fn outbox_range(round: u64, stage: u16, receiver: u32) -> KeyRange {
    let [start, end] = [0, u64::MAX].map(|number| outbox_key(round, stage, receiver, number));
    KeyRange { start, end, skipped: 0 }
}

fn outbox_key(round: u64, stage: u16, receiver: u32, number: u64) -> Vec<u8> {
    let mut key = prefix_of(MAILBOX_NODE, 0);
    key.extend(round.to_be_bytes());
    key.extend(stage.to_be_bytes());
    key.extend(receiver.to_be_bytes());
    key.extend(number.to_be_bytes());
    key
}

pub(super) fn inbox_key(number: u64) -> Vec<u8> {
    [&prefix_of(MAILBOX_NODE, 1)[..], &number.to_be_bytes()].concat()
}

/// Returns the writes that delete the sent blocks of some rounds.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn delete_sent(stored: &dyn Stored, rounds: Range<u64>) -> Result<Writes, StorageError> {
    let [start, end] = [rounds.start, rounds.end].map(|round| outbox_key(round, 0, 0, 0));
    let mut writes = Writes::default();
    stored.scan(&start, Some(&end), &mut |key, _| {
        writes.deletes.push(key);
        ControlFlow::Continue(())
    })?;
    Ok(writes)
}

impl RoundPosition {
    /// Adds a block to the outbox of the round that is under way.
    pub fn send(&mut self, stage: u16, receiver: u32, block: &Block<'_>, writes: &mut Writes) {
        writes.puts.push(&outbox_key(self.round + 1, stage, receiver, self.sent), &block.encode());
        self.sent += 1;
    }

    /// Adds an encoded block to the inbox.
    pub fn receive(&mut self, block: Vec<u8>, writes: &mut Writes) {
        writes.puts.push(&inbox_key(self.inbox.end), &block);
        self.inbox.end += 1;
    }

    /// Removes the first block from the inbox.
    pub fn consume(&mut self, writes: &mut Writes) {
        writes.deletes.extend(self.inbox.next().map(inbox_key));
        self.skipped = 0;
    }

    /// Returns the first block of the inbox, encoded.
    pub(super) fn first(&self, stored: &dyn Stored) -> Result<Option<Vec<u8>>, StorageError> {
        if self.inbox.is_empty() {
            return Ok(None);
        }
        let block = stored.get(&[&inbox_key(self.inbox.start)])?.pop().flatten();
        block.map(Some).ok_or_else(|| StorageError("a received block is missing".into()))
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.run);
        writer.u64(self.round);
        writer.u32(self.action);
        writer.u16(self.stage);
        writer.flag(self.is_changing);
        writer.flag(self.is_dropping);
        for number in [self.sent, self.trimmed, self.inbox.start, self.inbox.end, self.skipped] {
            writer.u64(number);
        }
        self.before.encode(writer);
        self.after.encode(writer);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<RoundPosition, Malformed> {
        Ok(RoundPosition {
            run: reader.u64()?,
            round: reader.u64()?,
            action: reader.u32()?,
            stage: reader.u16()?,
            is_changing: reader.flag()?,
            is_dropping: reader.flag()?,
            sent: reader.u64()?,
            trimmed: reader.u64()?,
            inbox: reader.u64()?..reader.u64()?,
            skipped: reader.u64()?,
            before: Marks::decode(reader)?,
            after: Marks::decode(reader)?,
            journal: None,
        })
    }
}

impl Block<'_> {
    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        match self {
            Block::Rows { exchange, sender, is_dropping, rows } => {
                writer.u8(1);
                writer.u16(*exchange);
                writer.u32(*sender);
                writer.flag(*is_dropping);
                writer.count(rows.len());
                for (weight, row) in rows {
                    writer.i64(*weight);
                    writer.bytes(row);
                }
            }
            Block::Entries(entries) => {
                writer.u8(2);
                writer.count(entries.len());
                for (key, value) in entries {
                    writer.bytes(key);
                    writer.flag(value.is_some());
                    value.iter().for_each(|value| writer.bytes(value));
                }
            }
            Block::Totals { marks, quarantined, reasons } => {
                writer.u8(3);
                marks.encode(&mut writer);
                writer.i64(*quarantined);
                writer.count(reasons.len());
                for (reason, rows) in reasons {
                    writer.text(reason);
                    writer.i64(*rows);
                }
            }
        }
        writer.finish().into()
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// Fails if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Block<'_>, StorageError> {
        Block::read(bytes).map_err(|error| StorageError(format!("a block of a shard: {error}")))
    }

    fn read(bytes: &[u8]) -> Result<Block<'_>, Malformed> {
        let mut reader = Reader::new(bytes);
        let block = match reader.u8()? {
            1 => {
                let exchange = reader.u16()?;
                let sender = reader.u32()?;
                let is_dropping = reader.flag()?;
                let mut rows = Vec::new();
                for _ in 0..reader.count(12)? {
                    rows.push((reader.i64()?, reader.bytes()?));
                }
                Block::Rows { exchange, sender, is_dropping, rows }
            }
            2 => {
                let mut entries = Vec::new();
                for _ in 0..reader.count(5)? {
                    entries.push((
                        reader.bytes()?,
                        reader.flag()?.then(|| reader.bytes()).transpose()?,
                    ));
                }
                Block::Entries(entries)
            }
            3 => {
                let marks = Marks::decode(&mut reader)?;
                let quarantined = reader.i64()?;
                let mut reasons = Vec::new();
                for _ in 0..reader.count(12)? {
                    reasons.push((reader.text()?, reader.i64()?));
                }
                Block::Totals { marks, quarantined, reasons }
            }
            found => return Err(Malformed::Unknown { what: "block", found: found.into(), at: 0 }),
        };
        reader.end().map(|()| block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_and_positions_keep_their_stored_form() {
        let one = vec![1, 0, 0, 0];
        let word = |word: u64| word.to_le_bytes().to_vec();
        let rows = Block::Rows { exchange: 2, sender: 1, is_dropping: true, rows: vec![(5, b"r")] };
        let totals =
            Block::Totals { marks: Marks::default(), quarantined: 4, reasons: vec![("x", 3)] };
        let blocks = [
            (rows, [&[1, 2, 0][..], &one, &[1], &one, &word(5), &one, b"r"].concat()),
            (Block::Entries(vec![(b"k", None)]), [&[2][..], &one, &one, b"k", &[0]].concat()),
            (totals, [&[3][..], &[0; 55], &word(4), &one, &one, b"x", &word(3)].concat()),
        ];
        let mut position = RoundPosition { run: 7, round: 8, ..RoundPosition::default() };
        let mut writes = Writes::default();
        for (block, bytes) in blocks {
            position.send(2, 6, &block, &mut writes);
            assert_eq!(block.encode(), bytes);
            assert_eq!(Block::decode(&bytes), Ok(block));
        }
        let key = [0xffef_u16, 0, 0, 0, 0, 9, 2, 0, 6, 0, 0, 0, 1].map(u16::to_be_bytes).concat();
        assert_eq!(writes.puts.at(1).0, key);

        let bytes = [[7, 8, 0, 3, 0, 0, 0, 0].map(word).concat(), vec![0; 110]].concat();
        let mut writer = Writer::new();
        position.encode(&mut writer);
        assert_eq!(writer.finish(), bytes);
        assert_eq!(RoundPosition::decode(&mut Reader::new(&bytes)), Ok(position));
    }
}
