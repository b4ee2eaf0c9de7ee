//! Shares the decimal mark among files that are read together.
//!
//! A file whose own numbers allow only one reading keeps that. One that has only numbers such as
//! `2.100` takes the mark of the other files with its delimiter, if those agree.
//!
//! If only a sample of the files was searched, the readers check its result against each other.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::rows::DecimalMark;

/// The words of the notice that a mark was guessed.
pub(super) const GUESSED: &str = "was read as a number with decimals";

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

/// Finds the files that are misread because [`SharedMarks`] come from a sample. All readers of a
/// statement share it.
#[derive(Clone, Debug)]
pub struct SampleCheck {
    has_announced_guess: bool,
    marks: Arc<Mutex<UsedMarks>>,
}

/// The marks with which files have been read.
#[derive(Debug, Default)]
struct UsedMarks {
    /// Those that a file has proven, although no file of the sample did.
    proven: SharedMarks,
    /// Those that a file has taken without proof.
    assumed: SharedMarks,
}

/// The reason for which a file is read with its mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MarkBasis {
    /// One of its numbers allows only this reading.
    Proof,
    /// The other files have it, or files with this delimiter usually do.
    Convention,
    /// Nothing settles it, which calls for a notice.
    Guess,
}

impl SampleCheck {
    /// Creates the check for a statement that has given these notices, and can give no more.
    #[must_use]
    pub fn new(notices: &[String]) -> SampleCheck {
        let has_announced_guess = notices.iter().any(|notice| notice.contains(GUESSED));
        SampleCheck { has_announced_guess, marks: Arc::default() }
    }

    /// Records the mark of a file. Returns the cause if this file or an earlier one may be misread.
    pub(super) fn record(
        &self,
        sample: &SharedMarks,
        delimiter: u8,
        mark: DecimalMark,
        basis: MarkBasis,
    ) -> Result<(), &'static str> {
        let mut marks = self.marks.lock();
        let evidence = MarkEvidence::Proven { delimiter, mark };
        match basis {
            MarkBasis::Guess if !self.has_announced_guess => {
                return Err("its numbers allow either decimal mark, and the sampled files do not \
                            settle it");
            }
            MarkBasis::Guess | MarkBasis::Convention => marks.assumed.add(evidence),
            MarkBasis::Proof if sample.0.contains(&(delimiter, mark)) => {}
            MarkBasis::Proof => marks.proven.add(evidence),
        }
        // Either of two files that conflict may be read first.
        for (delimiter, assumed) in &marks.assumed.0 {
            if marks.proven.0.iter().any(|(own, proven)| own == delimiter && proven != assumed) {
                return Err("the numbers of one file allow either decimal mark, and another file \
                            contradicts the mark that was assumed for it");
            }
        }
        Ok(())
    }
}

impl PartialEq for SampleCheck {
    fn eq(&self, other: &SampleCheck) -> bool {
        Arc::ptr_eq(&self.marks, &other.marks)
    }
}

impl Eq for SampleCheck {}
