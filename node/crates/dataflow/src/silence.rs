//! Remembers the nodes that have lately fallen silent.
//!
//! A frozen node counts as alive for several seconds. A read or a round sends many requests in
//! turn, and only the first should wait for that node. Nothing but speed depends on this list.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use parking_lot::Mutex;

/// A request that is given up sooner says nothing about its node.
const WAIT_MIN: Duration = Duration::from_millis(200);

/// The time after which a silent node is asked in its turn again.
const REMEMBERED: Duration = Duration::from_secs(10);

/// What this node has last learnt about each other one.
#[derive(Debug, Default)]
pub struct Silences(Mutex<BTreeMap<NodeId, Sign>>);

#[derive(Clone, Copy, Debug)]
enum Sign {
    /// The time of a response.
    Heard(Duration),
    /// The time at which a request was given up.
    Silent(Duration),
}

impl Silences {
    /// Records a request that has had no response from `asked` until `now`. A node that has
    /// answered another one meanwhile is only slow at this one.
    pub fn give_up(&self, node: NodeId, asked: Duration, now: Duration) {
        let mut signs = self.0.lock();
        let was_heard = matches!(signs.get(&node), Some(Sign::Heard(at)) if now < *at + WAIT_MIN);
        if asked + WAIT_MIN <= now && !was_heard {
            signs.insert(node, Sign::Silent(now));
        }
    }

    /// Records a response.
    pub fn hear(&self, node: NodeId, now: Duration) {
        self.0.lock().insert(node, Sign::Heard(now));
    }

    /// Returns true if a node should be asked last.
    #[must_use]
    pub fn has(&self, node: NodeId, now: Duration) -> bool {
        matches!(self.0.lock().get(&node), Some(Sign::Silent(since)) if now < *since + REMEMBERED)
    }
}
