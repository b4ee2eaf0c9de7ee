//! Maintains and reads the views whose shards exchange rows (ADR 0030).
//!
//! 1. `proposal` adds [rounds](alluvium_core::meta::rounds) to the catalog.
//! 2. `driver` runs the task that takes a copy through them, once `opening` has found it usable
//!    state. `round` has the actions of one round.
//! 3. `pull` fetches the blocks of other shards from the nodes that `rotation` chooses, and
//!    `serving` answers all requests.
//! 4. `whole` computes what needs the state of all shards: other shards, further aggregates and
//!    erasures. It writes to an `overlay`.
//! 5. `reads` takes the snapshots of one round, and `following` merges the changes of each.
//!    `marks` makes the cut of a statement a round.
//! 6. Other views read the shards' `journal`, up to the cuts that `reader_cuts` chooses.

mod driver;
mod following;
mod journal;
mod marks;
mod opening;
mod overlay;
mod proposal;
mod pull;
mod reader_cuts;
mod reads;
mod rotation;
mod round;
mod serving;
mod whole;

pub use self::marks::RoundMarks;
pub use self::opening::restored_run;
pub use self::reads::CopyReport;
pub use self::rotation::Rotation;
