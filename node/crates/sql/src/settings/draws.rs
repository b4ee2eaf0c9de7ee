//! What a session remembers of sequences. A rollback leaves it as it is.

use std::collections::BTreeMap;

use alluvium_core::sequence::Drawn;

/// The values that a session has drawn, by the id of their sequence.
#[derive(Debug, Default)]
pub struct Draws {
    /// The results of `currval`.
    pub current: BTreeMap<u64, i64>,
    /// The sequence that `lastval` reads.
    pub last: Option<u64>,
    /// The unused values of sequences with a `CACHE`.
    pub cached: BTreeMap<u64, Drawn>,
}
