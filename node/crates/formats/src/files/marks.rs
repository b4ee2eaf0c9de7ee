//! Shares the decimal mark among files that are read together.
//!
//! A file whose own numbers allow only one reading keeps that. One that has only numbers such as
//! `2.100` takes the mark of the other files with its delimiter, if those agree.

use crate::rows::DecimalMark;

/// What the first rows of a file say about its decimal mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkEvidence {
    /// The file is no table, or no number in those rows has a point or a comma.
    Absent,
    /// Either mark can explain its numbers.
    Ambiguous,
    /// A number allows only one reading.
    Proven {
        /// The file's delimiter.
        delimiter: u8,
        /// The mark.
        mark: DecimalMark,
    },
}

/// The marks that some files have proven, each with the delimiter of such a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedMarks(Vec<(u8, DecimalMark)>);

impl SharedMarks {
    /// Adds the evidence of a file.
    pub fn add(&mut self, evidence: MarkEvidence) {
        if let MarkEvidence::Proven { delimiter, mark } = evidence
            && !self.0.contains(&(delimiter, mark))
        {
            self.0.push((delimiter, mark));
        }
    }

    /// Returns true if no file has proven a mark.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the mark on which the files with this delimiter agree.
    pub(super) fn of(&self, delimiter: u8) -> Option<DecimalMark> {
        let mut marks = self.0.iter().filter(|(own, _)| *own == delimiter);
        marks.next().filter(|_| marks.next().is_none()).map(|(_, mark)| *mark)
    }
}
