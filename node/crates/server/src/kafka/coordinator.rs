//! Runs the consumer groups, on the broker that is nearest to the table in which they are stored.
//!
//! A group is stored whenever it becomes stable, before its members learn of that. Another
//! coordinator therefore goes on in the same generation, and no record is consumed twice for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::consumer_group::{Group, GroupError, Phase};
use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_service::subscription::consumers::{Consumer, Consumers};
use kafka_protocol::ResponseError as Code;
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};

use super::brokers::{Address, Brokers};
use super::refusal::{Refusal, Result};

/// The most groups with members.
const GROUPS_MAX: usize = 10_000;

/// The interval at which a waiting request is repeated, which keeps its member's session alive.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);

/// The groups that this node has loaded.
pub(super) struct Coordinator {
    pub brokers: Arc<Brokers>,
    clock: Stopwatch,
    groups: Mutex<BTreeMap<[String; 2], Arc<tokio::sync::Mutex<Entry>>>>,
}

/// A group, and what the table has of it.
pub(super) struct Entry {
    pub consumer: Consumer,
    group: Group,
    is_loaded: bool,
    /// The generation in the table, if it has the group.
    stored: Option<i32>,
    /// Wakes the waiting requests when the generation or the phase changes.
    changes: watch::Sender<(i32, Phase)>,
}

impl Coordinator {
    pub fn new(brokers: Arc<Brokers>) -> Coordinator {
        Coordinator { brokers, clock: Stopwatch::start(), groups: Mutex::default() }
    }

    pub fn consumers(&self) -> Consumers<'_> {
        Consumers::of(&self.brokers.node)
    }

    /// Returns the broker that coordinates all groups, if it is known.
    pub fn broker(&self) -> Option<(NodeId, Address)> {
        let (table, all) = (self.consumers().group_table()?, self.brokers.all());
        let node = self.brokers.leader(&all, table.stream.groups[0])?;
        Some((node, all[&node].clone()))
    }

    /// Checks that this node coordinates, and otherwise forgets the groups.
    pub fn check_here(&self) -> Result<()> {
        if self.broker().is_some_and(|(node, _)| node == self.brokers.node.cluster.me()) {
            return Ok(());
        }
        self.groups.lock().clear();
        Err(Refusal::new(Code::NotCoordinator, "another broker coordinates the group"))
    }

    /// Applies a request to a group. The group stays locked until the returned guard is dropped.
    pub async fn apply<T>(
        &self,
        (caller, name): (&Caller, &str),
        request: impl FnOnce(&mut Group, Duration) -> std::result::Result<T, GroupError>,
    ) -> Result<(T, OwnedMutexGuard<Entry>)> {
        self.check_here()?;
        let consumer = Consumer::new(caller, name).map_err(Refusal::of_coordinator)?;
        let mut entry = self.entry(consumer)?.lock_owned().await;
        if !entry.is_loaded {
            let state = self.consumers().group(&entry.consumer).await;
            // Without a readable state, the members join again.
            let decode = |state: Vec<u8>| Group::decode(&state, self.clock.elapsed()).ok();
            let group = state.map_err(Refusal::of_coordinator)?.and_then(decode);
            entry.stored = group.as_ref().map(Group::generation);
            (entry.group, entry.is_loaded) = (group.unwrap_or_default(), true);
        }
        let outcome = request(&mut entry.group, self.clock.elapsed());
        self.settle(&mut entry).await?;
        Ok((outcome?, entry))
    }

    /// Repeats a request until it has a result.
    pub async fn wait<T>(
        &self,
        group: (&Caller, &str),
        request: impl Fn(&mut Group, Duration) -> std::result::Result<Option<T>, GroupError>,
    ) -> Result<T> {
        loop {
            let mut changes = match self.apply(group, &request).await? {
                (Some(result), _) => return Ok(result),
                (None, entry) => entry.changes.subscribe(),
            };
            drop(tokio::time::timeout(WAIT_INTERVAL, changes.changed()).await);
        }
    }

    /// Returns the names of the loaded groups of a caller.
    pub fn names(&self, caller: &Caller) -> Vec<String> {
        let owner = caller.owner().unwrap_or_default();
        self.groups.lock().keys().filter(|[it, _]| *it == owner).map(|[_, it]| it.clone()).collect()
    }

    /// Looks at a group without loading it. One that has sent no request to this node is empty.
    pub async fn peek<T>(&self, caller: &Caller, name: &str, look: fn(&Group) -> T) -> T {
        let key = [caller.owner().unwrap_or_default(), name.to_owned()];
        let loaded = self.groups.lock().get(&key).cloned();
        match loaded {
            Some(entry) => look(&entry.lock().await.group),
            None => look(&Group::default()),
        }
    }

    /// Removes the silent members of groups that get no requests, and forgets empty groups.
    pub fn sweep(self: &Arc<Self>) {
        if self.check_here().is_err() {
            return;
        }
        self.groups.lock().retain(|_, shared| {
            // A request that is in progress expires the members itself.
            let idle = (Arc::strong_count(shared) == 1).then(|| shared.clone().try_lock_owned());
            let Some(Ok(mut entry)) = idle else { return true };
            entry.group.expire(self.clock.elapsed());
            let (is_empty, is_stored) =
                (entry.group.phase() == Phase::Empty, entry.stored.is_some());
            if is_empty && is_stored {
                let coordinator = Arc::clone(self);
                // The next sweep tries again.
                tokio::spawn(async move { coordinator.settle(&mut entry).await });
            }
            !is_empty || is_stored
        });
    }

    fn entry(&self, consumer: Consumer) -> Result<Arc<tokio::sync::Mutex<Entry>>> {
        let mut groups = self.groups.lock();
        if GROUPS_MAX <= groups.len() && !groups.contains_key(consumer.key()) {
            return Err(Refusal::new(Code::CoordinatorNotAvailable, "there are too many groups"));
        }
        let entry = groups.entry(consumer.key().clone()).or_insert_with(|| {
            let (group, changes) = Default::default();
            Arc::new(Entry { consumer, group, is_loaded: false, stored: None, changes }.into())
        });
        Ok(Arc::clone(entry))
    }

    /// Wakes the waiting requests, and stores a group that has become stable or empty.
    async fn settle(&self, entry: &mut Entry) -> Result<()> {
        let now @ (generation, phase) = (entry.group.generation(), entry.group.phase());
        entry.changes.send_if_modified(|before| std::mem::replace(before, now) != now);
        let due = match phase {
            Phase::Stable => Some(generation),
            Phase::Empty => None,
            Phase::Joining { .. } | Phase::Syncing { .. } => entry.stored,
        };
        if due != entry.stored {
            let state = due.map(|_| entry.group.encode());
            let stored = self.consumers().store_group(&entry.consumer, state.as_deref()).await;
            stored.map_err(Refusal::of_coordinator)?;
            entry.stored = due;
        }
        Ok(())
    }
}
