//! Items in the order of the time at which they are *due*, which is once the horizon is later.
//!
//! Items are counted with their weights, so one that is retracted leaves no trace.
//!
//! ```text
//! key: time i64 BE, with the sign bit flipped | item          value: copies
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use alluvium_core::time::Time;

use super::context::StepError;
use super::graph::NodeId;
use super::progress::Usage;
use super::state::{Copies, ENTRY_OVERHEAD, Space, StorageError, Stored, Writes};

pub(super) const TIME_BYTES: usize = 8;

/// The parts of a node's state that hold schedules. They lie just below its deferred work.
#[derive(Clone, Copy, Debug)]
pub(super) enum SchedulePart {
    /// The keys of the operator's state, or those of the left input of a join.
    Keys = 0xfffe,
    /// The keys of the right input of a join.
    RightKeys = 0xfffd,
    /// The rows that are not final yet.
    Held = 0xfffc,
    /// The rows that retention has yet to drop.
    Retained = 0xfffb,
}

/// One schedule, during a step.
pub(super) struct Schedule<'a> {
    node: NodeId,
    space: Space<'a>,
    /// The weights that [`Schedule::store`] has yet to add, by key.
    added: BTreeMap<Vec<u8>, i64>,
    /// No entry is due before this. Scans begin here, and so skip the tombstones of earlier sweeps.
    earliest: Option<Time>,
}

/// An entry that is due.
pub(super) struct Due {
    key: Vec<u8>,
    pub count: i64,
}

impl<'a> Schedule<'a> {
    pub fn new(
        stored: &'a dyn Stored,
        node: NodeId,
        part: SchedulePart,
        earliest: Option<Time>,
    ) -> Schedule<'a> {
        let space = Space::new(stored, node as u16, part as u16);
        Schedule { node, space, added: BTreeMap::new(), earliest }
    }

    /// Adds a weight to an item. It shows after [`Schedule::store`].
    pub fn add(&mut self, time: Time, item: &[u8], weight: i64) {
        *self.added.entry([&encode(time)[..], item].concat()).or_default() += weight;
        self.earliest = self.earliest.min(Some(time));
    }

    /// Adds the weights to the stored counts.
    pub fn store(&mut self) -> Result<(), StepError> {
        let added = std::mem::take(&mut self.added).into_iter().filter(|(_, weight)| *weight != 0);
        self.space.add(added.map(|(key, weight)| (key, Copies::of(weight))).collect())?;
        Ok(())
    }

    /// Returns the first entries before the horizon: about `bytes_max`, and one if there is any.
    pub fn due(&self, horizon: Time, bytes_max: usize) -> Result<Vec<Due>, StorageError> {
        let first = encode(self.earliest.unwrap_or(Time(i64::MIN)));
        let end = encode(horizon);
        let mut due = Vec::new();
        let mut bytes = 0;
        self.space.scan_between(&first, &end, &mut |key, value| {
            let entry = Due { key: key.to_vec(), count: Copies::decode(value).count };
            bytes += entry.bytes();
            due.push(entry);
            if bytes < bytes_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(due)
    }

    pub fn remove(&mut self, due: Due) {
        self.space.replace(&due.key, Copies::default());
    }

    /// See [`Space::finish`]. `usage` has that of every node.
    pub fn finish(self, writes: &mut Writes, usage: &mut [Usage]) -> usize {
        self.space.finish(writes, &mut usage[self.node])
    }
}

impl Due {
    pub fn time(&self) -> Time {
        let bytes = self.key.first_chunk().expect("a key begins with its time");
        Time(i64::from_be_bytes(*bytes) ^ i64::MIN)
    }

    pub fn item(&self) -> &[u8] {
        item_of(&self.key)
    }

    /// Returns its memory: it is read, and may be decoded.
    pub fn bytes(&self) -> usize {
        ENTRY_OVERHEAD + 2 * self.key.len()
    }
}

/// Returns the item in the key of an entry.
pub(super) fn item_of(key: &[u8]) -> &[u8] {
    &key[TIME_BYTES..]
}

fn encode(time: Time) -> [u8; TIME_BYTES] {
    (time.0 ^ i64::MIN).to_be_bytes()
}
