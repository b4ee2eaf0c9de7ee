//! The encoding of transactions within partition commands and checkpoints.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! entry:       now i64 | checked_at u64 | horizon i64 | list of (id | kind u8 | fields)
//!              kind 1, prepare: write; 2, refuse; 3, commit: time i64; 4, abort; 5, settle;
//!              6, stage: number u32 | piece; 7, freeze: u32; 8, resolve: u32 | commit;
//!              9, announce: u64; 10, begin a load; 20, prepare: routing u32 | write
//! participant: horizon i64 | last shared commit
//!              | list of staged (id | bid i64 | commit | frozen u32 | write)
//!              | list of unsettled (id | time i64 | list of group u64)
//!              | list of outcomes (id | commit) | list of (id | list of piece)
//!              | time floor, like a commit | heard deletion u64
//!              | has a load flag | if so, id | piece count u32 | event count u64
//! id:          started i64 | nonce u64
//! commit:      has committed flag | if so, time i64
//! write:       if it has a stamp: empty list | producer u64 | epoch u32 | sequence, position u64
//!              | list of group u64 | list of key u64 | piece
//! piece:       event count u32 | payload bytes
//! ```

use bytes::Bytes;

use super::participant::{Staged, Unsettled};
use super::{Entry, Load, Participant, Piece, Step, Write};
use crate::codec::{Malformed, Reader, Writer};
use crate::growth::Routing;
use crate::ids::Offset;
use crate::producer_sequence::ProducerSequence;
use crate::time::Time;
use crate::transaction_id::{decode_groups, decode_id, encode_groups, encode_id};

const KIND_PREPARE: u8 = 1;
const KIND_REFUSE: u8 = 2;
const KIND_COMMIT: u8 = 3;
const KIND_ABORT: u8 = 4;
const KIND_SETTLE: u8 = 5;
const KIND_STAGE: u8 = 6;
const KIND_FREEZE: u8 = 7;
const KIND_RESOLVE: u8 = 8;
const KIND_ANNOUNCE: u8 = 9;
const KIND_BEGIN_LOAD: u8 = 10;
const KIND_PREPARE_ROUTED: u8 = 20;

const ID_BYTES: usize = 16;

impl Entry {
    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.i64(self.now.0);
        writer.u64(self.checked_at.0);
        writer.i64(self.horizon.0);
        writer.count(self.steps.len());
        for (id, step) in &self.steps {
            encode_id(writer, *id);
            match step {
                Step::Prepare(write) if write.routing != Routing::default() => {
                    writer.u8(KIND_PREPARE_ROUTED);
                    writer.u32(write.routing.0);
                    encode_write(writer, write);
                }
                Step::Prepare(write) => {
                    writer.u8(KIND_PREPARE);
                    encode_write(writer, write);
                }
                Step::Refuse => writer.u8(KIND_REFUSE),
                Step::Commit(time) => {
                    writer.u8(KIND_COMMIT);
                    writer.i64(time.0);
                }
                Step::Abort => writer.u8(KIND_ABORT),
                Step::Settle => writer.u8(KIND_SETTLE),
                Step::Stage(number, piece) => {
                    writer.u8(KIND_STAGE);
                    writer.u32(*number);
                    encode_piece(writer, piece);
                }
                Step::Freeze(purged) => {
                    writer.u8(KIND_FREEZE);
                    writer.u32(*purged);
                }
                Step::Announce(serial) => {
                    writer.u8(KIND_ANNOUNCE);
                    writer.u64(*serial);
                }
                Step::BeginLoad => writer.u8(KIND_BEGIN_LOAD),
                Step::Resolve(purged, committed_at) => {
                    writer.u8(KIND_RESOLVE);
                    writer.u32(*purged);
                    encode_commit(writer, *committed_at);
                }
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Entry, Malformed> {
        let now = Time(reader.i64()?);
        let checked_at = Offset(reader.u64()?);
        let horizon = Time(reader.i64()?);
        let mut steps = Vec::new();
        for _ in 0..reader.count(ID_BYTES)? {
            let id = decode_id(reader)?;
            let at = reader.position();
            let step = match reader.u8()? {
                KIND_PREPARE => Step::Prepare(decode_write(reader)?),
                KIND_PREPARE_ROUTED => {
                    let routing = Routing(reader.u32()?);
                    Step::Prepare(Write { routing, ..decode_write(reader)? })
                }
                KIND_REFUSE => Step::Refuse,
                KIND_COMMIT => Step::Commit(Time(reader.i64()?)),
                KIND_ABORT => Step::Abort,
                KIND_SETTLE => Step::Settle,
                KIND_STAGE => Step::Stage(reader.u32()?, decode_piece(reader)?),
                KIND_FREEZE => Step::Freeze(reader.u32()?),
                KIND_RESOLVE => Step::Resolve(reader.u32()?, decode_commit(reader)?),
                KIND_ANNOUNCE => Step::Announce(reader.u64()?),
                KIND_BEGIN_LOAD => Step::BeginLoad,
                found => {
                    let what = "step of a transaction";
                    return Err(Malformed::Unknown { what, found: u64::from(found), at });
                }
            };
            steps.push((id, step));
        }
        Ok(Entry { now, checked_at, horizon, steps })
    }
}

impl Participant {
    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.i64(self.horizon.0);
        encode_commit(writer, self.last_shared);
        writer.count(self.staged.len());
        for (id, staged) in &self.staged {
            encode_id(writer, *id);
            writer.i64(staged.bid.0);
            encode_commit(writer, staged.committed_at);
            writer.u32(staged.frozen);
            encode_write(writer, &staged.write);
        }
        writer.count(self.unsettled.len());
        for (id, unsettled) in &self.unsettled {
            encode_id(writer, *id);
            writer.i64(unsettled.committed_at.0);
            encode_groups(writer, &unsettled.participants);
        }
        writer.count(self.outcomes.len());
        for (id, outcome) in &self.outcomes {
            encode_id(writer, *id);
            encode_commit(writer, *outcome);
        }
        writer.count(self.pieces.len());
        for (id, pieces) in &self.pieces {
            encode_id(writer, *id);
            writer.count(pieces.len());
            pieces.iter().for_each(|piece| encode_piece(writer, piece));
        }
        encode_commit(writer, self.time_floor);
        writer.u64(self.heard_deletion);
        writer.flag(self.load.is_some());
        if let Some(load) = self.load {
            encode_id(writer, load.id);
            writer.u32(load.piece_count);
            writer.u64(load.event_count);
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Participant, Malformed> {
        let mut state = Participant { horizon: Time(reader.i64()?), ..Participant::default() };
        state.last_shared = decode_commit(reader)?;
        for _ in 0..reader.count(ID_BYTES)? {
            let id = decode_id(reader)?;
            let bid = Time(reader.i64()?);
            let committed_at = decode_commit(reader)?;
            let frozen = reader.u32()?;
            state.stage(id, Staged { bid, committed_at, frozen, write: decode_write(reader)? });
        }
        for _ in 0..reader.count(ID_BYTES)? {
            let id = decode_id(reader)?;
            let committed_at = Time(reader.i64()?);
            let participants = decode_groups(reader)?;
            state.unsettled.insert(id, Unsettled { committed_at, participants });
        }
        for _ in 0..reader.count(ID_BYTES)? {
            state.outcomes.insert(decode_id(reader)?, decode_commit(reader)?);
        }
        for _ in 0..reader.count(ID_BYTES)? {
            let id = decode_id(reader)?;
            let pieces = (0..reader.count(8)?).map(|_| decode_piece(reader));
            state.pieces.insert(id, pieces.collect::<Result<_, _>>()?);
        }
        state.time_floor = decode_commit(reader)?;
        state.heard_deletion = reader.u64()?;
        if reader.flag()? {
            let id = decode_id(reader)?;
            let piece_count = reader.u32()?;
            state.load = Some(Load { id, piece_count, event_count: reader.u64()? });
        }
        Ok(state)
    }
}

fn encode_commit(writer: &mut Writer, committed_at: Option<Time>) {
    writer.flag(committed_at.is_some());
    if let Some(time) = committed_at {
        writer.i64(time.0);
    }
}

fn decode_commit(reader: &mut Reader<'_>) -> Result<Option<Time>, Malformed> {
    reader.flag()?.then(|| reader.i64().map(Time)).transpose()
}

fn encode_write(writer: &mut Writer, write: &Write) {
    if let Some(stamp) = &write.stamp {
        encode_groups(writer, &[]);
        stamp.encode(writer);
    }
    encode_groups(writer, &write.participants);
    writer.count(write.keys.len());
    write.keys.iter().for_each(|key| writer.u64(*key));
    writer.u32(write.event_count);
    writer.bytes(&write.payload);
}

fn decode_write(reader: &mut Reader<'_>) -> Result<Write, Malformed> {
    let mut participants = decode_groups(reader)?;
    let mut stamp = None;
    if participants.is_empty() {
        stamp = Some(ProducerSequence::decode(reader)?);
        participants = decode_groups(reader)?;
    }
    if participants.is_empty() {
        return Err(Malformed::inconsistent("a transaction has no participant"));
    }
    let keys = (0..reader.count(8)?).map(|_| reader.u64()).collect::<Result<_, _>>()?;
    let Piece { event_count, payload } = decode_piece(reader)?;
    Ok(Write { participants, routing: Routing::default(), keys, stamp, event_count, payload })
}

fn encode_piece(writer: &mut Writer, piece: &Piece) {
    writer.u32(piece.event_count);
    writer.bytes(&piece.payload);
}

fn decode_piece(reader: &mut Reader<'_>) -> Result<Piece, Malformed> {
    let event_count = reader.u32()?;
    // A slice would keep the whole entry in memory for as long as this write is staged.
    let payload = Bytes::copy_from_slice(reader.bytes()?);
    Ok(Piece { event_count, payload })
}
