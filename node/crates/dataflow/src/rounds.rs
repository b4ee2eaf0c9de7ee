//! The rounds at which a statement or another view reads views with stages.

use std::collections::BTreeMap;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::rounds::RoundId;
use alluvium_views::dataflow::Place;

/// The round of each view at one cut.
#[derive(Debug, Default)]
pub struct Rounds(pub(crate) BTreeMap<ViewId, ChosenRound>);

/// A round that can be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChosenRound {
    pub id: RoundId,
    /// The token of the run's readers, at a time when no erasure had followed the round.
    pub token: u64,
}

impl Rounds {
    pub(crate) fn of(&self, view: ViewId) -> Option<ChosenRound> {
        self.0.get(&view).copied()
    }
}

impl ChosenRound {
    /// Returns the place of a reader that has had the round.
    pub fn place(self) -> Place {
        Place { number: self.id.number, token: self.token }
    }
}
