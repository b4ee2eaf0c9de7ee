//! The part of a copy's progress that ties it to other copies on its node.
//!
//! Layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! journal: optional (start u64 | first readable u64 | bytes u64 | place)
//! | inputs: list of (node u32 | view u64 | place | rows u64 | loading flag)
//! | replaced from: optional list of (partition u32 | offset u64)
//! | borrowing: list of node u32 | seed u8 | omitted events u64
//! place: number u64 | token u64
//! ```

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::stream::Frontier;

use super::journal::{Journal, Place};

/// What a copy supplies to other copies, and what it has taken from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links {
    /// The recent changes of the result, while other views read them.
    pub journal: Option<Journal>,
    /// The position of each node that reads another view. One that has read nothing is absent.
    pub inputs: BTreeMap<u16, InputPosition>,
    /// The offsets from which a table keeps its [replaced rows](super::replaced), if it does.
    pub replaced_from: Option<Frontier>,
    /// The nodes that use those rows instead of storing their table.
    pub borrowing: BTreeSet<u16>,
    /// The condition of the groups that the copy has taken from a fold.
    pub seed: Seed,
    /// The number of events that this fold has quarantined.
    pub omitted_events: u64,
}

/// How much a node has read of another view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InputPosition {
    /// The generation of that view.
    pub view: ViewId,
    /// The next entry of its journal.
    pub place: Place,
    /// The number of rows that the node has taken from that entry, or from the backfill.
    pub rows: u64,
    /// True during the backfill, which reads the view as it was at `place`.
    pub is_loading: bool,
}

/// The condition of the state that a [`super::Fold`] has copied from its fold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Seed {
    /// It is missing or incomplete.
    #[default]
    Missing = 0,
    /// It is complete, and the next step must begin to pass on its groups.
    Copied = 1,
    /// Steps keep it current.
    Running = 2,
}

impl Links {
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.flag(self.journal.is_some());
        if let Some(journal) = &self.journal {
            writer.u64(journal.start);
            writer.u64(journal.first_readable);
            writer.u64(journal.bytes);
            encode_place(writer, journal.end);
        }
        writer.count(self.inputs.len());
        for (node, position) in &self.inputs {
            writer.u32(u32::from(*node));
            writer.u64(position.view.0);
            encode_place(writer, position.place);
            writer.u64(position.rows);
            writer.flag(position.is_loading);
        }
        writer.flag(self.replaced_from.is_some());
        if let Some(frontier) = &self.replaced_from {
            writer.count(frontier.0.len());
            for (partition, offset) in &frontier.0 {
                writer.u32(partition.0);
                writer.u64(offset.0);
            }
        }
        writer.count(self.borrowing.len());
        for node in &self.borrowing {
            writer.u32(u32::from(*node));
        }
        writer.u8(self.seed as u8);
        writer.u64(self.omitted_events);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Links, Malformed> {
        let mut links = Links::default();
        if reader.flag()? {
            links.journal = Some(Journal {
                start: reader.u64()?,
                first_readable: reader.u64()?,
                bytes: reader.u64()?,
                end: decode_place(reader)?,
            });
        }
        for _ in 0..reader.count(37)? {
            let node = decode_node(reader)?;
            let position = InputPosition {
                view: ViewId(reader.u64()?),
                place: decode_place(reader)?,
                rows: reader.u64()?,
                is_loading: reader.flag()?,
            };
            links.inputs.insert(node, position);
        }
        if reader.flag()? {
            let frontier = links.replaced_from.insert(Frontier::default());
            for _ in 0..reader.count(12)? {
                frontier.0.insert(PartitionNumber(reader.u32()?), Offset(reader.u64()?));
            }
        }
        for _ in 0..reader.count(4)? {
            links.borrowing.insert(decode_node(reader)?);
        }
        links.seed = match reader.u8()? {
            0 => Seed::Missing,
            1 => Seed::Copied,
            2 => Seed::Running,
            _ => return Err(Malformed::inconsistent("no such condition of a seed")),
        };
        links.omitted_events = reader.u64()?;
        Ok(links)
    }
}

fn encode_place(writer: &mut Writer, place: Place) {
    writer.u64(place.number);
    writer.u64(place.token);
}

fn decode_place(reader: &mut Reader<'_>) -> Result<Place, Malformed> {
    Ok(Place { number: reader.u64()?, token: reader.u64()? })
}

fn decode_node(reader: &mut Reader<'_>) -> Result<u16, Malformed> {
    u16::try_from(reader.u32()?).map_err(|_| Malformed::inconsistent("no such node"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_fixed() {
        let words = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect();
        let halves = |words: &[u32]| words.iter().flat_map(|word| word.to_le_bytes()).collect();
        let parts: [Vec<u8>; 10] = [
            vec![1],
            words(&[2, 3, 400, 5, 66]),
            halves(&[1, 7]),
            words(&[19, 5, 66, 8]),
            vec![0, 1],
            halves(&[1, 2]),
            words(&[900]),
            halves(&[1, 4]),
            vec![2],
            words(&[6]),
        ];
        let bytes = parts.concat();
        let place = Place { number: 5, token: 66 };
        let position = InputPosition { view: ViewId(19), place, rows: 8, is_loading: false };
        let links = Links {
            journal: Some(Journal { start: 2, first_readable: 3, bytes: 400, end: place }),
            inputs: [(7, position)].into(),
            replaced_from: Some(Frontier([(PartitionNumber(2), Offset(900))].into())),
            borrowing: [4].into(),
            seed: Seed::Running,
            omitted_events: 6,
        };
        let mut writer = Writer::default();
        links.encode(&mut writer);
        assert_eq!(writer.finish(), bytes);
        assert_eq!(Links::decode(&mut Reader::new(&bytes)), Ok(links));
        assert!(
            (0..bytes.len()).all(|end| Links::decode(&mut Reader::new(&bytes[..end])).is_err())
        );
    }
}
