//! The encoding of [rounds](super::rounds), in commands and checkpoints.
//!
//! Layout, in the notation of [`crate::codec`] and [`super::holds_codec`]:
//!
//! ```text
//! id:     view u64 | run u64 | number u64
//! kind:   1 u8, part; 2 u8, cut; 3 u8 | id; 4 u8 | erasure u64; or 5 u8, patch
//! round:  kind | cut: positions | closed i64
//! change: 1 u8 | view u64 | former: optional u64 | run u64 | fingerprint u64 | round
//!         or: 2 u8 | id | list of round; 3 u8 | id; 4 u8 | list of (copy | id)
//!         or: 5 u8 | node u64 | id | token u64; 6 u8 | node u64 | view u64
//! runs:   list of (settled: id | round | fingerprint u64 | erased u64 | awaited u64
//!                  | later: list of round | flushed: list of (copy | number u64))
//! readers: for each run, token u64 | list of (node u64 | number u64)
//! ```

use std::sync::Arc;

use super::holds::CopyId;
use super::holds_codec::{decode_positions, encode_positions};
use super::rounds::{Readers, Round, RoundChange, RoundId, RoundKind, Run, Runs};
use super::view_codec::{decode_optional, encode_optional};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{NodeId, ViewId};
use crate::time::Time;

/// The least size of an item in any of the lists.
const ITEM_BYTES_MIN: usize = 13;

impl RoundId {
    /// Writes the id.
    pub fn encode(self, writer: &mut Writer) {
        writer.u64(self.view.0);
        writer.u64(self.run);
        writer.u64(self.number);
    }

    /// Reads an id.
    ///
    /// # Errors
    /// Fails if the bytes end early.
    pub fn decode(reader: &mut Reader<'_>) -> Result<RoundId, Malformed> {
        Ok(RoundId { view: ViewId(reader.u64()?), run: reader.u64()?, number: reader.u64()? })
    }
}

impl Round {
    fn encode(&self, writer: &mut Writer) {
        match self.kind {
            RoundKind::Part => writer.u8(1),
            RoundKind::Cut => writer.u8(2),
            RoundKind::Inherit(id) => {
                writer.u8(3);
                id.encode(writer);
            }
            RoundKind::Erase(id) => {
                writer.u8(4);
                writer.u64(id);
            }
            RoundKind::Patch => writer.u8(5),
        }
        encode_positions(writer, &self.cut);
        writer.i64(self.closed.0);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Round, Malformed> {
        let at = reader.position();
        let kind = match reader.u8()? {
            1 => RoundKind::Part,
            2 => RoundKind::Cut,
            3 => RoundKind::Inherit(RoundId::decode(reader)?),
            4 => RoundKind::Erase(reader.u64()?),
            5 => RoundKind::Patch,
            found => return Err(Malformed::Unknown { what: "round", found: found.into(), at }),
        };
        Ok(Round { kind, cut: decode_positions(reader)?, closed: Time(reader.i64()?) })
    }
}

fn decode_rounds(reader: &mut Reader<'_>) -> Result<Vec<Round>, Malformed> {
    (0..reader.count(ITEM_BYTES_MIN)?).map(|_| Round::decode(reader)).collect()
}

impl RoundChange {
    pub(super) fn encode(&self, writer: &mut Writer) {
        match self {
            RoundChange::Start { view, former, id, fingerprint, first } => {
                writer.u8(1);
                writer.u64(view.0);
                encode_optional(writer, *former);
                writer.u64(*id);
                writer.u64(*fingerprint);
                first.encode(writer);
            }
            RoundChange::Add(seen, rounds) => {
                writer.u8(2);
                seen.encode(writer);
                writer.count(rounds.len());
                rounds.iter().for_each(|round| round.encode(writer));
            }
            RoundChange::Await(id) => {
                writer.u8(3);
                id.encode(writer);
            }
            RoundChange::Flushed(copies) => {
                writer.u8(4);
                writer.count(copies.len());
                for (copy, id) in copies {
                    copy.encode(writer);
                    id.encode(writer);
                }
            }
            RoundChange::Need { node, after, token } => {
                writer.u8(5);
                writer.u64(node.0);
                after.encode(writer);
                writer.u64(*token);
            }
            RoundChange::Release(node, view) => {
                writer.u8(6);
                writer.u64(node.0);
                writer.u64(view.0);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<RoundChange, Malformed> {
        let at = reader.position();
        match reader.u8()? {
            1 => Ok(RoundChange::Start {
                view: ViewId(reader.u64()?),
                former: decode_optional(reader)?,
                id: reader.u64()?,
                fingerprint: reader.u64()?,
                first: Round::decode(reader)?,
            }),
            2 => Ok(RoundChange::Add(RoundId::decode(reader)?, decode_rounds(reader)?)),
            3 => Ok(RoundChange::Await(RoundId::decode(reader)?)),
            4 => {
                let mut copies = Vec::new();
                for _ in 0..reader.count(ITEM_BYTES_MIN)? {
                    copies.push((CopyId::decode(reader)?, RoundId::decode(reader)?));
                }
                Ok(RoundChange::Flushed(copies))
            }
            5 => Ok(RoundChange::Need {
                node: NodeId(reader.u64()?),
                after: RoundId::decode(reader)?,
                token: reader.u64()?,
            }),
            6 => Ok(RoundChange::Release(NodeId(reader.u64()?), ViewId(reader.u64()?))),
            found => Err(Malformed::Unknown { what: "change of rounds", found: found.into(), at }),
        }
    }
}

impl Runs {
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.count(self.0.len());
        for (view, run) in self.iter() {
            RoundId { view, run: run.id, number: run.settled }.encode(writer);
            run.rounds[0].encode(writer);
            writer.u64(run.fingerprint);
            writer.u64(run.erased);
            writer.u64(run.awaited);
            writer.count(run.rounds.len() - 1);
            run.rounds.iter().skip(1).for_each(|round| round.encode(writer));
            writer.count(run.flushed.len());
            for (copy, number) in &run.flushed {
                copy.encode(writer);
                writer.u64(*number);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Runs, Malformed> {
        let mut runs = Runs::default();
        for _ in 0..reader.count(ITEM_BYTES_MIN)? {
            let id = RoundId::decode(reader)?;
            let mut run = Run::at(id, Round::decode(reader)?, reader.u64()?, reader.u64()?);
            run.awaited = reader.u64()?;
            run.rounds.extend(decode_rounds(reader)?.into_iter().map(Arc::new));
            for _ in 0..reader.count(ITEM_BYTES_MIN)? {
                run.flushed.insert(CopyId::decode(reader)?, reader.u64()?);
            }
            runs.0.insert(id.view, Arc::new(run));
        }
        Ok(runs)
    }

    /// Returns true if a checkpoint must have the readers.
    pub(super) fn has_readers(&self) -> bool {
        self.0.values().any(|run| run.readers != Readers::default())
    }

    pub(super) fn encode_readers(&self, writer: &mut Writer) {
        for Readers { token, needs } in self.0.values().map(|run| &run.readers) {
            writer.u64(*token);
            writer.count(needs.len());
            for (node, number) in needs {
                writer.u64(node.0);
                writer.u64(*number);
            }
        }
    }

    pub(super) fn decode_readers(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        for Run { readers, .. } in self.0.values_mut().map(Arc::make_mut) {
            readers.token = reader.u64()?;
            for _ in 0..reader.count(ITEM_BYTES_MIN)? {
                readers.needs.insert(NodeId(reader.u64()?), reader.u64()?);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::rounds::tests::{ORIGIN, round};

    fn halves(halves: &[u32]) -> Vec<u8> {
        halves.iter().flat_map(|half| half.to_le_bytes()).collect()
    }

    #[test]
    fn the_stored_forms_are_fixed() {
        let id = halves(&[3, 0, 7, 0, 0, 0]);
        let cut = |kind: u8, end| [vec![kind], halves(&[1, 1, 0, 1, 0, end, 0, 0, 0])].concat();
        let view = ORIGIN.view;
        let copy = CopyId { node: NodeId(2), shard: 4 };
        let changes = [
            (
                RoundChange::Start {
                    view,
                    former: None,
                    id: 7,
                    fingerprint: 9,
                    first: round(&[0]),
                },
                [vec![1], halves(&[3, 0]), vec![0], halves(&[7, 0, 9, 0]), cut(2, 0)].concat(),
            ),
            (
                RoundChange::Add(ORIGIN, vec![round(&[5])]),
                [vec![2], id.clone(), halves(&[1]), cut(2, 5)].concat(),
            ),
            (RoundChange::Await(ORIGIN), [vec![3], id.clone()].concat()),
            (
                RoundChange::Flushed(vec![(copy, ORIGIN)]),
                [vec![4], halves(&[1, 2, 0, 4]), id.clone()].concat(),
            ),
            (RoundChange::Release(copy.node, view), [vec![6], halves(&[2, 0, 3, 0])].concat()),
            (
                RoundChange::Need { node: copy.node, after: ORIGIN, token: 8 },
                [vec![5], halves(&[2, 0]), id.clone(), halves(&[8, 0])].concat(),
            ),
        ];
        let mut runs = Runs::default();
        for (change, bytes) in changes {
            let mut writer = Writer::new();
            change.encode(&mut writer);
            assert_eq!(writer.finish(), bytes);
            assert_eq!(RoundChange::decode(&mut Reader::new(&bytes)).as_ref(), Ok(&change));
            runs.apply(change, 6);
        }

        let head = [halves(&[1]), id, cut(1, 0), halves(&[9, 0, 6, 0, 0, 0, 1])].concat();
        let bytes = [head, cut(2, 5), halves(&[1, 2, 0, 4, 0, 0])].concat();
        let mut writer = Writer::new();
        runs.encode(&mut writer);
        assert_eq!(writer.finish(), bytes);
        let mut decoded = Runs::decode(&mut Reader::new(&bytes)).unwrap();

        let bytes = halves(&[8, 0, 1, 2, 0, 0, 0]);
        let mut writer = Writer::new();
        runs.encode_readers(&mut writer);
        assert_eq!(writer.finish(), bytes);
        decoded.decode_readers(&mut Reader::new(&bytes)).unwrap();
        assert_eq!(decoded, runs);
    }
}
