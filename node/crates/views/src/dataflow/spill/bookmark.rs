//! The stored position of a spill.
//!
//! Layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! version u8 = 2 | stage u8 | key bytes | rows u64
//! | partition bytes | first bytes | changed bytes | has end flag | end bytes, if so
//! | for each version: first block u64 | blocks u64
//!                     | has failure flag | if so: first bytes | reason text | rows u64
//! ```

use alluvium_core::codec::{Malformed, Reader, Writer};

use super::{NEW, OLD};

const VERSION: u8 = 2;

/// The place at which the spill of a window goes on.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Bookmark {
    pub(super) stage: Stage,
    /// The key at which a stage that passes entries goes on.
    pub(super) key: Vec<u8>,
    /// The number of rows that have been compared in the span, or emitted from the first block.
    pub(super) rows: u64,
    pub(super) span: Span,
    /// For each version, the first block of the span. After the last span, the next one to emit.
    pub(super) first_blocks: [u64; 2],
    /// For each version, the number of blocks that have been stored.
    pub(super) blocks: [u64; 2],
    pub(super) failures: [Option<Failure>; 2],
}

/// The first four stages repeat for each span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    #[default]
    Seeking = 0,
    Clearing = 1,
    Comparing = 2,
    Forgetting = 3,
    Storing = 4,
    Emitting = 5,
}

/// Consecutive rows of a partition, which are evaluated together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub partition: Vec<u8>,
    /// No row has a smaller key.
    pub first: Vec<u8>,
    /// The changes before this key belong to an earlier span, whose rows can overlap with these.
    pub changed: Vec<u8>,
    /// A key that separates them from the next row, unless they reach the end of the partition.
    pub end: Option<Vec<u8>>,
}

/// The failure of a function on one version of a span.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The rows from this key on are quarantined.
    pub first: Vec<u8>,
    pub reason: String,
    /// The number of those that have been passed.
    pub rows: u64,
}

impl Bookmark {
    pub(super) fn enter(&mut self, stage: Stage, key: Vec<u8>) {
        self.stage = stage;
        self.key = key;
        self.rows = 0;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.stage == Stage::Emitting && self.first_blocks == self.blocks
    }

    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        writer.u8(self.stage as u8);
        writer.bytes(&self.key);
        writer.u64(self.rows);
        writer.bytes(&self.span.partition);
        writer.bytes(&self.span.first);
        writer.bytes(&self.span.changed);
        writer.flag(self.span.end.is_some());
        self.span.end.iter().for_each(|end| writer.bytes(end));
        for version in [OLD, NEW] {
            writer.u64(self.first_blocks[version]);
            writer.u64(self.blocks[version]);
            writer.flag(self.failures[version].is_some());
            if let Some(failure) = &self.failures[version] {
                writer.bytes(&failure.first);
                writer.text(&failure.reason);
                writer.u64(failure.rows);
            }
        }
        writer.finish().to_vec()
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// Fails if the bytes have another layout or version.
    pub fn decode(bytes: &[u8]) -> Result<Bookmark, Malformed> {
        let mut reader = Reader::new(bytes);
        reader.version(VERSION)?;
        let stage = match reader.u8()? {
            0 => Stage::Seeking,
            1 => Stage::Clearing,
            2 => Stage::Comparing,
            3 => Stage::Forgetting,
            4 => Stage::Storing,
            5 => Stage::Emitting,
            other => return Err(Malformed::inconsistent(format!("unknown stage {other}"))),
        };
        let key = reader.bytes()?.to_vec();
        let rows = reader.u64()?;
        let span = Span {
            partition: reader.bytes()?.to_vec(),
            first: reader.bytes()?.to_vec(),
            changed: reader.bytes()?.to_vec(),
            end: if reader.flag()? { Some(reader.bytes()?.to_vec()) } else { None },
        };
        let mut bookmark = Bookmark { stage, key, rows, span, ..Bookmark::default() };
        for version in [OLD, NEW] {
            bookmark.first_blocks[version] = reader.u64()?;
            bookmark.blocks[version] = reader.u64()?;
            if reader.flag()? {
                bookmark.failures[version] = Some(Failure {
                    first: reader.bytes()?.to_vec(),
                    reason: reader.text()?.to_owned(),
                    rows: reader.u64()?,
                });
            }
        }
        reader.end()?;
        Ok(bookmark)
    }
}

#[cfg(test)]
mod tests {
    use super::{Bookmark, Failure, Span, Stage};

    #[test]
    fn a_bookmark_keeps_its_stored_form() {
        let bookmark = Bookmark {
            stage: Stage::Comparing,
            key: vec![7],
            rows: 8,
            span: Span { partition: vec![1], first: vec![2], changed: vec![6], end: Some(vec![3]) },
            first_blocks: [10, 12],
            blocks: [11, 13],
            failures: [None, Some(Failure { first: vec![4], reason: "x".into(), rows: 5 })],
        };
        let byte = |byte: u8| vec![1, 0, 0, 0, byte];
        let word = |word: u64| word.to_le_bytes().to_vec();
        let head =
            [vec![2, 2], byte(7), word(8), byte(1), byte(2), byte(6), vec![1], byte(3)].concat();
        let old = [word(10), word(11), vec![0]].concat();
        let new = [word(12), word(13), vec![1], byte(4), byte(b'x'), word(5)].concat();
        let stored = [head, old, new].concat();
        assert_eq!(bookmark.encode(), stored);
        assert_eq!(Bookmark::decode(&stored), Ok(bookmark));
    }
}
