//! The progress that a PostgreSQL source commits with its rows, and the decisions that rest on it.
//!
//! ```text
//! position: version u8 = 1 | slot text | publication u32 | server start text | lsn u64
//!           | last: lsn u64 | xid u32 | time i64
//! tables:   version u8 = 1 | count u32 | each: name text | valid flag | definition u64
//!           | columns u64 | file u64 | repairs u64 | copies u64 | omitted u64 | completed u64
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::codec::{Malformed, Reader, Writer};
use crate::time::Time;

const VERSION: u8 = 1;

/// The cause of a new copy after a restore or a failover of the server.
pub const SERVER_WENT_BACK: &str = "the server has lost transactions that were copied";

/// All that a source needs to resume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The name of the slot, or empty if the source needs a new one.
    pub slot: String,
    /// The OID of the publication. A slot cannot be read with one that is younger than its log.
    pub publication: u32,
    /// The time at which the server started, when its log was last found to match.
    pub server_start: String,
    /// The valid tables have all transactions whose commit begins before this LSN.
    pub position: u64,
    /// The last transaction that the server has sent. With xid 0, none was sent since its LSN.
    pub last: Commit,
    /// The tables, by their local names.
    pub tables: BTreeMap<String, TableRecord>,
}

/// Identifies a transaction, also between two histories of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    /// The start of its commit record.
    pub lsn: u64,
    /// Its id.
    pub xid: u32,
    /// The time of the commit.
    pub time: Time,
}

/// The progress of one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableRecord {
    /// True if the table is at the source's position.
    pub is_valid: bool,
    /// The shape for which it was copied.
    pub shape: Shape,
    /// The number of completed copies.
    pub copies: u64,
    /// The number of rows that went to dead letters since the start of the last copy.
    pub omitted: u64,
    /// The id of the last change that was completed behind its gate.
    pub completed: u64,
}

/// Digests of all that can change a table's rows without an entry in the stream of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// The columns on both sides, the key, the partitions, labels and the place in the publication.
    pub definition: u64,
    /// The versions of the columns' rows in the server's catalog.
    pub columns: u64,
    /// The table's file.
    pub file: u64,
    /// The number of requested comparisons.
    pub repairs: u64,
}

impl Shape {
    /// Returns true if rows may have changed with the shape.
    #[must_use]
    pub fn is_altered(&self, now: &Shape) -> bool {
        // `ALTER … USING` changes both. `VACUUM FULL` and `SET DEFAULT` each change only one.
        let is_rewritten = self.columns != now.columns && self.file != now.file;
        self.definition != now.definition || is_rewritten
    }

    /// Returns true if a copy that was made for this shape needs no comparison.
    #[must_use]
    pub fn serves(&self, now: &Shape) -> bool {
        !self.is_altered(now) && self.repairs == now.repairs
    }
}

/// The part of the log that a resuming source reads again, to see that it is still the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// The LSN from which to read.
    pub start: u64,
    /// The only transaction before `end`, until it has come.
    expected: Option<Commit>,
    end: u64,
}

impl Overlap {
    /// Returns true if the next transaction fits the history that was copied.
    pub fn accepts_commit(&mut self, commit: &Commit) -> bool {
        self.expected.take().map_or(self.end <= commit.lsn, |expected| expected == *commit)
    }

    /// Returns true if the log may reach a position without another transaction.
    #[must_use]
    pub fn accepts_position(&self, position: u64) -> bool {
        self.expected.is_none_or(|expected| position <= expected.lsn)
    }
}

impl Progress {
    /// Decides how to resume from a slot that is confirmed up to an LSN.
    ///
    /// # Errors
    /// Returns the reason why all tables must be compared instead.
    pub fn resume(&self, confirmed: u64, log_end: u64) -> Result<Overlap, &'static str> {
        if self.position < confirmed {
            return Err("the slot is ahead of the copy, as after a restore of this cluster");
        }
        if log_end < self.position {
            return Err(SERVER_WENT_BACK);
        }
        // A slot that has the confirmation of a transaction belongs to a history that has it.
        let expected = Some(self.last).filter(|last| last.xid != 0 && confirmed <= last.lsn);
        Ok(Overlap { start: confirmed.max(self.last.lsn), expected, end: self.position })
    }

    /// Starts at a position of a slot, without knowledge of the log before it.
    pub fn start_at(&mut self, slot: String, position: u64) {
        self.slot = slot;
        self.position = position;
        self.last = Commit { lsn: position, ..Commit::default() };
    }

    /// Gives up the slot, and with it all copies.
    pub fn invalidate(&mut self) {
        self.start_at(String::new(), 0);
        self.tables.values_mut().for_each(|table| table.is_valid = false);
    }

    /// Encodes all but the tables, which change less often.
    #[must_use]
    pub fn encode_position(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        writer.text(&self.slot);
        writer.u32(self.publication);
        writer.text(&self.server_start);
        writer.u64(self.position);
        writer.u64(self.last.lsn);
        writer.u32(self.last.xid);
        writer.i64(self.last.time.0);
        writer.finish()
    }

    /// Encodes the tables.
    #[must_use]
    pub fn encode_tables(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        writer.count(self.tables.len());
        for (name, record) in &self.tables {
            let TableRecord { is_valid, shape, copies, omitted, completed } = *record;
            let Shape { definition, columns, file, repairs } = shape;
            writer.text(name);
            writer.flag(is_valid);
            for number in [definition, columns, file, repairs, copies, omitted, completed] {
                writer.u64(number);
            }
        }
        writer.finish()
    }

    /// Decodes a position that is followed by the tables.
    ///
    /// # Errors
    /// Fails if the bytes are damaged or of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Progress, Malformed> {
        let mut reader = Reader::new(bytes);
        reader.version(VERSION)?;
        let mut progress = Progress {
            slot: reader.text()?.to_owned(),
            publication: reader.u32()?,
            server_start: reader.text()?.to_owned(),
            position: reader.u64()?,
            last: Commit { lsn: reader.u64()?, xid: reader.u32()?, time: Time(reader.i64()?) },
            tables: BTreeMap::new(),
        };
        reader.version(VERSION)?;
        for _ in 0..reader.count(61)? {
            let name = reader.text()?.to_owned();
            let record = TableRecord {
                is_valid: reader.flag()?,
                shape: Shape {
                    definition: reader.u64()?,
                    columns: reader.u64()?,
                    file: reader.u64()?,
                    repairs: reader.u64()?,
                },
                copies: reader.u64()?,
                omitted: reader.u64()?,
                completed: reader.u64()?,
            };
            progress.tables.insert(name, record);
        }
        reader.end()?;
        Ok(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: Commit = Commit { lsn: 80, xid: 7, time: Time(9) };
    const SHAPE: Shape = Shape { definition: 1, columns: 2, file: 3, repairs: 4 };

    fn progress() -> Progress {
        let record =
            TableRecord { is_valid: true, shape: SHAPE, copies: 5, omitted: 6, completed: 7 };
        Progress {
            slot: "s".into(),
            publication: 3,
            server_start: "x".into(),
            position: 100,
            last: LAST,
            tables: [("t".into(), record)].into(),
        }
    }

    #[test]
    fn a_restore_of_either_side_is_noticed() {
        assert!(progress().resume(101, 200).is_err());
        assert_eq!(progress().resume(50, 99), Err(SERVER_WENT_BACK));

        // The server has grown past the position again, with other transactions.
        let resumed = |confirmed| progress().resume(confirmed, 200).unwrap();
        assert!(!resumed(50).accepts_commit(&Commit { time: Time(10), ..LAST }));
        assert!(!resumed(50).accepts_commit(&Commit { lsn: 150, ..LAST }));
        assert!(!resumed(50).accepts_position(81));
        assert!(!resumed(90).accepts_commit(&Commit { lsn: 95, ..LAST }));
    }

    #[test]
    fn a_slot_that_a_crash_has_set_back_is_resumed() {
        let mut overlap = progress().resume(50, 100).unwrap();
        assert_eq!(overlap.start, 80);
        assert!(overlap.accepts_position(80) && overlap.accepts_commit(&LAST));
        assert!(overlap.accepts_position(100));
        assert!(overlap.accepts_commit(&Commit { lsn: 100, ..LAST }));
    }

    #[test]
    fn only_a_rewrite_of_altered_columns_needs_a_comparison() {
        assert!(SHAPE.serves(&Shape { file: 9, ..SHAPE }));
        assert!(SHAPE.serves(&Shape { columns: 9, ..SHAPE }));
        assert!(!SHAPE.serves(&Shape { columns: 9, file: 9, ..SHAPE }));
        assert!(!SHAPE.serves(&Shape { definition: 9, ..SHAPE }));
        assert!(!SHAPE.serves(&Shape { repairs: 9, ..SHAPE }));
    }

    /// The bytes are those of cluster version 11. Later releases must decode them alike.
    #[test]
    fn the_stored_form_is_kept() {
        let mut stored = b"\x01\x01\0\0\0s\x03\0\0\0\x01\0\0\0x\x64\0\0\0\0\0\0\0\
            \x50\0\0\0\0\0\0\0\x07\0\0\0\x09\0\0\0\0\0\0\0\x01\x01\0\0\0\x01\0\0\0t\x01"
            .to_vec();
        stored.extend((1..=7).flat_map(u64::to_le_bytes));
        assert_eq!([progress().encode_position(), progress().encode_tables()].concat(), stored);
        assert_eq!(Progress::decode(&stored), Ok(progress()));
    }
}
