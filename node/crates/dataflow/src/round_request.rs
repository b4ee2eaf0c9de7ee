//! The messages between the shards of a view with stages, and from its readers. They follow the
//! version and the kind of a [shard's request](crate::request).
//!
//! ```text
//! kind u8 | copy, as in `snapshot_request` | then, for the kinds 1 to 8:
//! pull:           round id | actions u32 | stage u16 | senders: list of u32
//! read:           round id
//! follow, keep:   run u64
//! export:         lease u64
//! turn, describe: nothing
//! changes:        round id | until u64
//! ```
//!
//! Responses:
//!
//! ```text
//! delivery: sender u32 | supply u8 | blocks: list of bytes
//! report:   progress: optional bytes | events u64 | list of (exchange u16 | rows u64 | bytes u64
//!           | changes u64 | list of (key bytes | changes u64))
//! ```

use std::collections::BTreeMap;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::meta::rounds::RoundId;
use alluvium_views::dataflow::{Progress, Traffic};
use bytes::Bytes;

use crate::snapshot_request::Wanted;

/// What is asked of the copy of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoundRequest {
    /// Sends the blocks that the copies of a node have for the shard, as [`Delivery`]s.
    Pull(Pull),
    /// Leases the snapshot after a round, for as long as the response with its grant is open.
    Read(RoundId),
    /// Subscribes to a copy in this run. Its progress comes first, and each round ends in an
    /// update.
    Follow(u64),
    /// Makes a view without shards keep a snapshot as round 0 of this run. Returns its progress.
    Keep(u64),
    /// Sends the chunks of the snapshot with this lease.
    Export(u64),
    /// Takes the turn to add rounds, from the second message until the response ends.
    Turn,
    /// Returns a [`Report`].
    Describe,
    /// Sends the changes of the result after a round, up to the one with this number.
    Changes(RoundId, u64),
}

/// The blocks that one stage needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pull {
    /// The round before theirs.
    pub after: RoundId,
    /// The number of actions that a sender must have completed since.
    pub actions: u32,
    /// The stage.
    pub stage: u16,
    /// The shards that send them.
    pub senders: Vec<u32>,
}

/// A part of the response to a [`Pull`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The shard.
    pub sender: u32,
    /// What its copy can supply.
    pub supply: Supply,
    /// Its next blocks.
    pub blocks: Vec<Vec<u8>>,
}

/// What a copy can supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supply {
    /// Nothing: it is missing, has failed, or has deleted the blocks.
    Absent = 0,
    /// Nothing yet.
    Working = 1,
    /// Further blocks follow.
    More = 2,
    /// These are its last blocks.
    Complete = 3,
}

/// What a copy has taken since its node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The events that it has read from the logs.
    pub events: u64,
    /// What it has received, by the index of the exchange.
    pub traffic: BTreeMap<u16, Traffic>,
}

/// The condition of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Its stored progress, if it has intact state of the plan.
    pub progress: Option<Progress>,
    /// Its counters.
    pub counters: Counters,
}

impl RoundRequest {
    pub(crate) fn encode(&self, wanted: Wanted, writer: &mut Writer) {
        writer.u8(match self {
            RoundRequest::Pull(_) => 1,
            RoundRequest::Read(_) => 2,
            RoundRequest::Follow(_) => 3,
            RoundRequest::Keep(_) => 4,
            RoundRequest::Export(_) => 5,
            RoundRequest::Turn => 6,
            RoundRequest::Describe => 7,
            RoundRequest::Changes(..) => 8,
        });
        wanted.encode(writer);
        match self {
            RoundRequest::Pull(Pull { after, actions, stage, senders }) => {
                after.encode(writer);
                writer.u32(*actions);
                writer.u16(*stage);
                writer.count(senders.len());
                senders.iter().for_each(|sender| writer.u32(*sender));
            }
            RoundRequest::Read(id) => id.encode(writer),
            RoundRequest::Follow(number)
            | RoundRequest::Keep(number)
            | RoundRequest::Export(number) => writer.u64(*number),
            RoundRequest::Turn | RoundRequest::Describe => {}
            RoundRequest::Changes(after, until) => {
                after.encode(writer);
                writer.u64(*until);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<(Wanted, RoundRequest), Malformed> {
        let kind = reader.u8()?;
        let wanted = Wanted::decode(reader)?;
        let request = match kind {
            1 => RoundRequest::Pull(Pull {
                after: RoundId::decode(reader)?,
                actions: reader.u32()?,
                stage: reader.u16()?,
                senders: (0..reader.count(4)?).map(|_| reader.u32()).collect::<Result<_, _>>()?,
            }),
            2 => RoundRequest::Read(RoundId::decode(reader)?),
            3 => RoundRequest::Follow(reader.u64()?),
            4 => RoundRequest::Keep(reader.u64()?),
            5 => RoundRequest::Export(reader.u64()?),
            6 => RoundRequest::Turn,
            7 => RoundRequest::Describe,
            8 => RoundRequest::Changes(RoundId::decode(reader)?, reader.u64()?),
            found => {
                return Err(Malformed::Unknown { what: "request", found: found.into(), at: 2 });
            }
        };
        Ok((wanted, request))
    }
}

impl Delivery {
    /// Returns the wire form.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u32(self.sender);
        writer.u8(self.supply as u8);
        writer.count(self.blocks.len());
        self.blocks.iter().for_each(|block| writer.bytes(block));
        writer.finish()
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<Delivery, Malformed> {
        let mut reader = Reader::new(bytes);
        let sender = reader.u32()?;
        let all = [Supply::Absent, Supply::Working, Supply::More, Supply::Complete];
        let supply = all.get(usize::from(reader.u8()?)).copied();
        let supply = supply.ok_or_else(|| Malformed::inconsistent("no such supply of blocks"))?;
        let blocks = (0..reader.count(4)?).map(|_| reader.bytes().map(<[u8]>::to_vec));
        let blocks = blocks.collect::<Result<_, _>>()?;
        reader.end().map(|()| Delivery { sender, supply, blocks })
    }
}

impl Report {
    /// Returns the wire form.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.flag(self.progress.is_some());
        self.progress.iter().for_each(|progress| writer.bytes(&progress.encode()));
        writer.u64(self.counters.events);
        writer.count(self.counters.traffic.len());
        for (exchange, Traffic { rows, bytes, changes, keys }) in &self.counters.traffic {
            writer.u16(*exchange);
            writer.u64(*rows);
            writer.u64(*bytes);
            writer.u64(*changes);
            writer.count(keys.len());
            for (key, changes) in keys {
                writer.bytes(key);
                writer.u64(*changes);
            }
        }
        writer.finish()
    }

    /// Reads the wire form.
    pub fn decode(bytes: &[u8]) -> Result<Report, Malformed> {
        let mut reader = Reader::new(bytes);
        let progress = reader.flag()?.then(|| Progress::decode(reader.bytes()?)).transpose()?;
        let mut counters = Counters { events: reader.u64()?, ..Counters::default() };
        for _ in 0..reader.count(30)? {
            let traffic = counters.traffic.entry(reader.u16()?).or_default();
            traffic.rows = reader.u64()?;
            traffic.bytes = reader.u64()?;
            traffic.changes = reader.u64()?;
            for _ in 0..reader.count(12)? {
                traffic.keys.insert(reader.bytes()?.to_vec(), reader.u64()?);
            }
        }
        reader.end().map(|()| Report { progress, counters })
    }
}
