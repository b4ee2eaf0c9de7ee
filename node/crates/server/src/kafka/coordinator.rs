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
use alluvium_core::meta::access::consumers::ConsumerKey;
use alluvium_query::ErrorKind;
use alluvium_service::client::ClientContext;
use alluvium_service::subscription::consumers::{Consumer, Consumers};
use bytes::Bytes;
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
    groups: Mutex<BTreeMap<ConsumerKey, Arc<tokio::sync::Mutex<Entry>>>>,
}

/// A group, and what the table has of it.
pub(super) struct Entry {
    pub consumer: Consumer,
    group: Group,
    is_loaded: bool,
    /// The generation in the table, if it has the group.
    stored: Option<i32>,
    /// The row of the table, as this node has last read or written it.
    row: Option<Bytes>,
    /// Wakes the waiting requests when the generation or the phase changes.
    changes: watch::Sender<(i32, Phase)>,
}

/// The purpose for which a client names a group.
#[derive(Clone, Copy)]
pub(super) enum Intent {
    /// The client is a member.
    Use,
    See,
    Change,
}

impl Intent {
    /// Returns the intent of a commit. A client that is no member sends a negative generation.
    pub fn of_commit(generation: i32) -> Intent {
        if generation < 0 { Intent::Change } else { Intent::Use }
    }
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

    /// Returns the group that a client means by a name. A denial is audited.
    pub async fn find(&self, by: &ClientContext, name: &str, intent: Intent) -> Result<Consumer> {
        let found = match intent {
            Intent::Use => self.consumers().used(&by.caller, name),
            Intent::See => Box::pin(self.consumers().seen(&by.caller, name)).await,
            Intent::Change => Box::pin(self.consumers().changed(&by.caller, name)).await,
        };
        if let Err(error) = &found
            && error.kind() == ErrorKind::Denied
        {
            self.brokers.node.guard.audit().table_refused(by, "USAGE", name, error.to_string());
        }
        found.map_err(Refusal::of_coordinator)
    }

    /// Like [`Coordinator::apply_to`], for the request of a member.
    pub async fn apply<T>(
        &self,
        (caller, name): (&Caller, &str),
        request: impl FnOnce(&mut Group, Duration) -> std::result::Result<T, GroupError>,
    ) -> Result<(T, OwnedMutexGuard<Entry>)> {
        let consumer = self.consumers().used(caller, name).map_err(Refusal::of_coordinator)?;
        self.apply_to(consumer, request).await
    }

    /// Applies a request to a group. The group stays locked until the returned guard is dropped.
    pub async fn apply_to<T>(
        &self,
        consumer: Consumer,
        request: impl FnOnce(&mut Group, Duration) -> std::result::Result<T, GroupError>,
    ) -> Result<(T, OwnedMutexGuard<Entry>)> {
        self.check_here()?;
        let mut entry = self.entry(consumer.clone())?.lock_owned().await;
        // The writes of a shared group count against the quota of the present caller.
        entry.consumer = consumer;
        if !entry.is_loaded {
            let state = self.consumers().group(&entry.consumer).await;
            entry.row = state.map_err(Refusal::of_coordinator)?.map(Bytes::from);
            // Without a readable state, the members join again.
            let decode = |state: &[u8]| Group::decode(state, self.clock.elapsed()).ok();
            let group = entry.row.as_deref().and_then(decode);
            entry.stored = group.as_ref().map(Group::generation);
            (entry.group, entry.is_loaded) = (group.unwrap_or_default(), true);
        }
        let outcome = request(&mut entry.group, self.clock.elapsed());
        self.settle(&mut entry).await?;
        Ok((outcome?, entry))
    }

    /// Checks that no other node has stored the group since this one read or wrote it.
    pub async fn check_unchanged(&self, entry: &mut Entry) -> Result<()> {
        let row = self.consumers().group(&entry.consumer).await.map_err(Refusal::of_coordinator)?;
        if row.as_deref() == entry.row.as_deref() {
            return Ok(());
        }
        entry.is_loaded = false;
        Err(Refusal::new(Code::NotCoordinator, "another broker has changed the group"))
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

    /// Returns the loaded groups that have members or are serving a request.
    pub fn keys(&self) -> Vec<ConsumerKey> {
        let groups = self.groups.lock();
        let active = groups.iter().filter(|(_, entry)| {
            !entry.try_lock().is_ok_and(|entry| entry.group.phase() == Phase::Empty)
        });
        active.map(|(key, _)| key.clone()).collect()
    }

    /// Looks at a group without loading it. One that has sent no request to this node is empty.
    pub async fn peek<T>(&self, key: &ConsumerKey, look: fn(&Group) -> T) -> T {
        let loaded = self.groups.lock().get(key).cloned();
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
            Arc::new(
                Entry { consumer, group, is_loaded: false, stored: None, row: None, changes }
                    .into(),
            )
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
            entry.row = state;
        }
        Ok(())
    }
}
