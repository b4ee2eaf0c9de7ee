//! This node's knowledge of the cluster: members, partition placements and owners.
//!
//! Members and placements reflect the state applied by the local meta replica. Owners are the
//! latest reports from local or remote replicas and may be stale. Readers never wait on a long-held
//! lock.

pub mod ceiling;
mod clock;
mod damage;
mod outbox;
pub mod risk;
pub mod survival;
mod syncs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use alluvium_base::metrics::ReplicationMetrics;
use alluvium_core::comment::Comments;
use alluvium_core::foreign::{ForeignCatalog, ForeignObject};
use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, NodeId, Offset, ProducerId, StreamId, ViewId};
use alluvium_core::meta::access::Access;
use alluvium_core::meta::holds::Holds;
use alluvium_core::meta::rounds::Runs;
use alluvium_core::meta::runners::runner;
use alluvium_core::meta::sessions::Sessions;
use alluvium_core::meta::shard_placement::ShardPlacement;
use alluvium_core::meta::table_placement::TablePlacement;
use alluvium_core::meta::version::SPREAD_LINKS;
use alluvium_core::meta::view_placement::ViewPlacement;
use alluvium_core::meta::{Deletions, Revision, TierCatalog};
use alluvium_core::meta::{DroppedStream, Member, MemberState, Meta, Placement, SchemaCatalog};
use alluvium_core::replica::Sites;
use alluvium_core::sequence::Sequences;
use alluvium_core::slice::Slice;
use alluvium_core::stream::Survive;
use alluvium_core::view::View;
use arc_swap::ArcSwap;
use parking_lot::{RwLock, RwLockWriteGuard};
use tokio::sync::watch;

pub use self::clock::NodeClock;
pub use self::outbox::{Outbox, Outgoing, Queue};
pub use self::syncs::Syncs;

/// A snapshot of members and placements.
#[derive(Clone, Debug, Default)]
pub struct ClusterSnapshot {
    /// All past and present members, by id.
    pub members: BTreeMap<NodeId, Member>,
    /// The placement of each group.
    pub placements: BTreeMap<GroupId, Placement>,
    /// The non-voting replicas of each partition that has any.
    pub learners: BTreeMap<GroupId, Vec<NodeId>>,
    /// Roles and their privileges.
    pub access: Arc<Access>,
    /// The cluster version.
    pub version: u32,
    /// The newest stream that may have events under the retention rule of an older release.
    pub last_exempt_stream: Option<StreamId>,
    /// The newest generation that an older release may have bound to the wrong column.
    pub last_unbound_view: Option<ViewId>,
    /// The counts of the guarded commands.
    pub revision: Revision,
    /// The producers whose state is kept until they are dropped.
    pub named_producers: BTreeSet<ProducerId>,
    /// The dropped streams that can be brought back.
    pub dropped: Vec<DroppedStream>,
    /// The deletions of transactions.
    pub deletions: Deletions,
    /// The schema version of each stream that has deleted events.
    pub versions_with_deletions: BTreeMap<StreamId, u32>,
    /// The sessions that have advisory locks or temporary tables.
    pub sessions: Arc<Sessions>,
    /// The created schemas.
    pub schemas: SchemaCatalog,
    /// The sequences. A draw is not published, so their values are outdated.
    pub sequences: Arc<Sequences>,
    /// The comments.
    pub comments: Arc<Comments>,
    /// The secrets, servers, foreign tables, sources and sinks.
    pub foreign: ForeignCatalog,
    /// The files in tiered storage.
    pub tier: Arc<TierCatalog>,
    /// The histories of dataflows, and the streams that they hold.
    pub holds: Arc<Holds>,
    /// The holders of the views without shards.
    pub view_placement: ViewPlacement,
    /// The holders of the rows of tables.
    pub table_placement: TablePlacement,
    /// The offsets that reads must reach in the partitions of streams that have grown.
    pub growth_floors: BTreeMap<GroupId, Offset>,
    /// The homes of the shards of views.
    pub shard_placement: Arc<ShardPlacement>,
}

/// Shared cluster state. Changes are announced through [`Cluster::changes`].
#[derive(Debug)]
pub struct Cluster {
    me: NodeId,
    id: u128,
    own_addr: String,
    known: ArcSwap<ClusterSnapshot>,
    owners: RwLock<BTreeMap<GroupId, NodeId>>,
    /// Peer addresses learned from other nodes, used until the catalog catches up.
    heard: RwLock<BTreeMap<NodeId, ReportedAddress>>,
    /// Nodes that have announced their shutdown.
    stopping: RwLock<BTreeSet<NodeId>>,
    /// The groups whose replica is damaged, by node, as each node last reported.
    damaged: RwLock<BTreeMap<NodeId, BTreeSet<GroupId>>>,
    /// Nodes to which the link is broken.
    unlinked: RwLock<BTreeSet<NodeId>>,
    /// Nodes from which no link has lately brought anything.
    silent: watch::Sender<BTreeSet<NodeId>>,
    heard_deletion: AtomicU64,
    /// The routing that each partition which has split has last reported.
    heard_routings: RwLock<BTreeMap<GroupId, Routing>>,
    changed: watch::Sender<u64>,
    /// The rounds of shards. They change too often to be part of the snapshot.
    runs: watch::Sender<Arc<Runs>>,
    metrics: ReplicationMetrics,
    clock: NodeClock,
}

/// A node's peer address, as reported to this process.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReportedAddress {
    addr: String,
    /// True if the node reported the address itself, false if another node relayed it.
    by_itself: bool,
    /// The catalog's address at the time of the report. If the catalog's address has changed since,
    /// it is the newer one.
    instead_of: Option<String>,
}

impl ClusterSnapshot {
    /// Builds a snapshot from the catalog.
    pub fn of(meta: &Meta) -> ClusterSnapshot {
        let (members, placements) = (meta.members().clone(), meta.placements().clone());
        let mut learners = BTreeMap::new();
        let mut growth_floors = BTreeMap::new();
        for stream in meta.stored_streams() {
            let floor_of = |(number, group)| Some((group, stream.definition.growth_floor(number)?));
            growth_floors.extend(stream.partitions().filter_map(floor_of));
            let placed = stream.groups.iter().filter_map(|group| placements.get_key_value(group));
            let all = placed.map(|(group, it)| (*group, it.learners(&stream.definition, &members)));
            learners.extend(all.filter(|(_, nodes)| !nodes.is_empty()));
        }
        let schemas = meta.streams().values().map(|it| (it.id, &it.definition.schema));
        let with_deletions = schemas.filter(|(_, schema)| !schema.deleted().is_empty());
        ClusterSnapshot {
            members,
            placements,
            learners,
            access: meta.access().clone(),
            version: meta.cluster_version(),
            last_exempt_stream: meta.last_exempt_stream(),
            last_unbound_view: meta.last_unbound_view(),
            revision: meta.revision(),
            named_producers: meta.named_producers().collect(),
            dropped: meta.dropped_streams().values().cloned().collect(),
            deletions: meta.deletions().clone(),
            versions_with_deletions: with_deletions.map(|(id, it)| (id, it.version())).collect(),
            sessions: meta.sessions().clone(),
            schemas: meta.schemas().clone(),
            sequences: meta.sequences().clone(),
            comments: meta.comments().clone(),
            foreign: meta.foreign().clone(),
            tier: meta.tier().clone(),
            holds: meta.holds().clone(),
            view_placement: meta.view_placement(),
            table_placement: meta.table_placement(),
            growth_floors,
            shard_placement: Arc::clone(meta.shard_placement()),
        }
    }
}

impl Cluster {
    /// Creates the state of a node that has an identity but knows no members yet.
    pub fn new(me: NodeId, id: u128, own_addr: String) -> Cluster {
        Cluster {
            me,
            id,
            own_addr,
            heard: RwLock::default(),
            stopping: RwLock::default(),
            unlinked: RwLock::default(),
            damaged: RwLock::default(),
            known: ArcSwap::default(),
            owners: RwLock::default(),
            heard_deletion: AtomicU64::new(0),
            heard_routings: RwLock::default(),
            changed: watch::Sender::new(0),
            runs: watch::Sender::default(),
            silent: watch::Sender::default(),
            metrics: ReplicationMetrics::default(),
            clock: NodeClock::new(me),
        }
    }

    /// Returns the replication metrics of this node.
    pub fn metrics(&self) -> &ReplicationMetrics {
        &self.metrics
    }

    /// Returns this node's reading of the cluster's time.
    pub fn clock(&self) -> &NodeClock {
        &self.clock
    }

    /// Returns this node's id.
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// Returns the cluster id in its wire format.
    pub fn id(&self) -> String {
        format!("{:032x}", self.id)
    }

    /// Returns the cluster's id as a number.
    pub fn numeric_id(&self) -> u128 {
        self.id
    }

    /// Returns the current members and placements.
    pub fn known(&self) -> Arc<ClusterSnapshot> {
        self.known.load_full()
    }

    /// Replaces members and placements. Only the meta group's actor calls this.
    pub fn publish(&self, known: ClusterSnapshot) {
        let members = known.members.values().filter(|member| member.is_member());
        self.clock.configure(members.map(|member| member.node).collect(), known.version);
        self.known.store(Arc::new(known));
        self.changed.send_modify(|count| *count += 1);
    }

    /// Follows the rounds of the views with stages.
    pub fn runs(&self) -> watch::Receiver<Arc<Runs>> {
        self.runs.subscribe()
    }

    /// Replaces the rounds. Only the meta group's actor calls this.
    pub fn publish_runs(&self, runs: &Arc<Runs>) {
        self.runs.send_if_modified(|known| {
            !Arc::ptr_eq(&std::mem::replace(known, Arc::clone(runs)), runs)
        });
    }

    /// Records that this node can read rows which follow the deletion with this number.
    pub fn hear_deletion(&self, serial: u64) {
        if self.heard_deletion() < serial {
            self.heard_deletion.fetch_max(serial, Ordering::SeqCst);
        }
    }

    /// Records the routing of a partition that is being read.
    pub fn hear_routing(&self, group: GroupId, routing: Routing) {
        if self.heard_routing(&[group]) < routing {
            let mut heard = self.heard_routings.write();
            let known = heard.entry(group).or_default();
            *known = routing.max(*known);
        }
    }

    /// Returns the newest routing that one of these partitions has reported.
    pub fn heard_routing(&self, groups: &[GroupId]) -> Routing {
        let heard = self.heard_routings.read();
        groups.iter().filter_map(|group| heard.get(group).copied()).max().unwrap_or_default()
    }

    /// Returns the highest number that [`Cluster::hear_deletion`] has recorded.
    pub fn heard_deletion(&self) -> u64 {
        self.heard_deletion.load(Ordering::SeqCst)
    }

    /// Records a group's leader, or its absence, as reported by the local replica.
    pub fn led_by(&self, group: GroupId, owner: Option<NodeId>) {
        self.set_owner(group, owner, self.owners.write());
    }

    /// Records a hint about a group's leader that came from another node. Hints may be stale, so
    /// they never change whether this node is the leader: only the local replica knows that, and it
    /// reports each change only once.
    pub fn seems_led_by(&self, group: GroupId, owner: Option<NodeId>) {
        let owners = self.owners.write();
        if owners.get(&group) != Some(&self.me) {
            self.set_owner(group, owner.filter(|owner| *owner != self.me), owners);
        }
    }

    fn set_owner(
        &self,
        group: GroupId,
        owner: Option<NodeId>,
        mut owners: RwLockWriteGuard<'_, BTreeMap<GroupId, NodeId>>,
    ) {
        let before = match owner {
            Some(owner) => owners.insert(group, owner),
            None => owners.remove(&group),
        };
        drop(owners);
        if before != owner {
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// Follows the nodes whose links have fallen silent.
    pub fn silent_peers(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.silent.subscribe()
    }

    /// Waits until the link from a node is silent.
    pub async fn until_silent(&self, node: NodeId) {
        // The sender lives as long as `self`, so this does not fail.
        let _ = self.silent.subscribe().wait_for(|nodes| nodes.contains(&node)).await;
    }

    /// Records that the link from a node has fallen silent, or has brought a message.
    pub fn set_silent(&self, node: NodeId, is_silent: bool) {
        self.silent.send_if_modified(|nodes| {
            if is_silent { nodes.insert(node) } else { nodes.remove(&node) }
        });
    }

    /// Returns the last known owner of a group.
    pub fn owner(&self, group: GroupId) -> Option<NodeId> {
        self.owners.read().get(&group).copied()
    }

    /// Returns the number of groups that this node leads.
    pub fn led_here(&self) -> u64 {
        self.owners.read().values().filter(|owner| **owner == self.me).count() as u64
    }

    /// Counts the partitions that have lost their quorum or would lose it with one more node.
    pub fn partitions_at_risk(&self) -> u64 {
        let known = self.known.load();
        let is_alive = |node: &&NodeId| known.members.get(*node).is_some_and(|it| it.alive);
        let at_risk = known.placements.iter().filter(|(group, placement)| {
            let replicas = &placement.replicas;
            // A majority must remain after one more failure.
            let is_safe = replicas.len() / 2 + 2
                <= replicas
                    .iter()
                    .filter(is_alive)
                    .filter(|node| !self.is_damaged(**group, **node))
                    .count();
            **group != GroupId::META && !is_safe
        });
        at_risk.count() as u64
    }

    /// Counts the partitions that have a replica here and no known owner.
    pub fn partitions_without_owner(&self) -> u64 {
        let known = self.known.load();
        let held = known
            .placements
            .iter()
            .filter(|(group, it)| **group != GroupId::META && it.replicas.contains(&self.me));
        held.filter(|(group, _)| self.owner(**group).is_none()).count() as u64
    }

    /// Returns the groups with a replica here, from local knowledge only: without replication
    /// progress, and ignoring their streams' survival goals.
    pub fn held_here(&self) -> Vec<risk::Held> {
        let known = self.known.load();
        let held = known.placements.iter().filter(|(_, it)| it.replicas.contains(&self.me));
        let held = held.map(|(group, placement)| risk::Held {
            group: *group,
            replicas: placement.replicas.clone(),
            survive: Survive::Node,
            sites: Sites::Any,
            reached: None,
        });
        held.collect()
    }

    /// Returns the members that are live and not shutting down.
    pub fn alive(&self) -> BTreeSet<NodeId> {
        let known = self.known.load();
        let alive = known.members.values().filter(|member| member.alive);
        let alive = alive.map(|member| member.node);
        alive.filter(|node| !self.is_stopping(*node)).collect()
    }

    /// Returns the nodes that maintain a shard of a view, best first. If all nodes do, it returns
    /// only this one.
    pub fn shard_holders(&self, view: &View, shard: u32) -> Vec<NodeId> {
        let Some(sharding) = view.definition.options.sharding else {
            return self.copy_holders(view.id, shard);
        };
        let known = self.known.load();
        let is_alive = |member: &Member| member.alive && !self.is_stopping(member.node);
        known.shard_placement.holders((view.id, shard), sharding, &known.members, &is_alive)
    }

    /// Returns the live holders of a slice or of a view without shards: this node, and then the
    /// nearest.
    fn copy_holders(&self, view: ViewId, shard: u32) -> Vec<NodeId> {
        let known = self.known.load();
        let placed = if view.is_table() {
            known.table_placement.holders(view, Slice::of_shard(shard))
        } else {
            known.view_placement.holders(view)
        };
        let Some(placed) = placed else { return vec![self.me] };
        let mut nodes = placed.to_vec();
        // Readers that are equally near begin at different holders.
        nodes.rotate_left((self.me.0 % placed.len().max(1) as u64) as usize);
        nodes.retain(|node| *node == self.me || known.members[node].alive);
        let locality = |node: &NodeId| known.members.get(node).map(|member| &member.locality);
        nodes.sort_by_cached_key(|node| {
            (*node != self.me, self.is_stopping(*node), locality(node) != locality(&self.me))
        });
        nodes
    }

    /// Returns the node that runs a source or sink, unless that is paused.
    pub fn link_runner(&self, link: &ForeignObject) -> Option<NodeId> {
        let known = self.known.load();
        if known.version < SPREAD_LINKS {
            return self.owner(GroupId::META);
        }
        runner(link, &known.members)
    }

    /// Returns the other nodes to try when a group's owner is unknown: its current and planned
    /// replicas, with the preferred leader first.
    pub fn candidates(&self, group: GroupId) -> Vec<NodeId> {
        let known = self.known.load();
        let Some(placement) = known.placements.get(&group) else { return Vec::new() };
        let mut nodes = vec![placement.leader];
        nodes.extend(placement.replicas.iter().chain(&placement.wanted));
        let mut asked = Vec::with_capacity(nodes.len());
        for node in nodes {
            if node != self.me && !asked.contains(&node) && known.members.contains_key(&node) {
                asked.push(node);
            }
        }
        asked
    }

    /// Returns this node's peer address.
    pub fn own_addr(&self) -> &str {
        &self.own_addr
    }

    /// Records whether a node has announced its shutdown.
    pub fn set_stopping(&self, node: NodeId, stopping: bool) {
        // Called for every message batch, so avoid the write lock when nothing changes.
        if self.is_stopping(node) != stopping {
            let mut nodes = self.stopping.write();
            if stopping {
                nodes.insert(node);
            } else {
                nodes.remove(&node);
            }
        }
    }

    /// True if a node is shutting down. Leadership is not transferred to such a node.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.stopping.read().contains(&node)
    }

    /// Records the peer address that a node reports for itself. The catalog may not have it yet, or
    /// may have the address from before the node restarted.
    pub fn heard_from(&self, node: NodeId, addr: &str) {
        // Called for every message batch, so avoid the write lock when nothing changes.
        let is_same = |heard: &ReportedAddress| heard.addr == addr && heard.by_itself;
        let is_old = self.heard.read().get(&node).is_some_and(is_same);
        if !is_old || self.peer_addr(node).as_deref() != Some(addr) {
            self.hear(node, addr, true);
        }
    }

    /// Records a node's peer address as relayed by a third node. A first-hand report takes
    /// precedence.
    pub fn heard_of(&self, node: NodeId, addr: &str) {
        let is_news = |heard: &ReportedAddress| heard.addr != addr && !heard.by_itself;
        if self.heard.read().get(&node).is_none_or(is_news) {
            self.hear(node, addr, false);
        }
    }

    fn hear(&self, node: NodeId, addr: &str, by_itself: bool) {
        if addr.is_empty() || node == self.me {
            return;
        }
        let (before, known) = (self.peer_addr(node), self.known.load());
        let instead_of = known.members.get(&node).map(|member| member.addresses.peer.clone());
        let heard = ReportedAddress { addr: addr.to_owned(), by_itself, instead_of };
        self.heard.write().insert(node, heard);
        if self.peer_addr(node) != before {
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// Returns the peer addresses reported first-hand since this process started.
    pub fn heard(&self) -> Vec<(NodeId, String)> {
        let heard = self.heard.read();
        let themselves = heard.iter().filter(|(_, heard)| heard.by_itself);
        themselves.map(|(node, heard)| (*node, heard.addr.clone())).collect()
    }

    /// Returns a node's peer address, or `None` if the node is unknown or removed.
    pub fn peer_addr(&self, node: NodeId) -> Option<String> {
        let known = self.known.load();
        let member = known.members.get(&node);
        if member.is_some_and(|member| member.state == MemberState::Removed) {
            return None;
        }
        let stored = member.map(|member| &member.addresses.peer);
        match self.heard.read().get(&node) {
            Some(heard) if heard.instead_of.as_ref() == stored => Some(heard.addr.clone()),
            Some(_) | None => stored.cloned(),
        }
    }

    /// Returns a member's client address.
    pub fn client_addr(&self, node: NodeId) -> Option<String> {
        let known = self.known.load();
        let member = known.members.get(&node).filter(|member| member.is_member())?;
        Some(member.addresses.client.clone())
    }

    /// Returns the other nodes that have a peer address.
    pub fn others(&self) -> Vec<NodeId> {
        let known = self.known.load();
        let mut nodes: Vec<NodeId> = known.members.keys().copied().collect();
        nodes.extend(self.heard.read().keys());
        nodes.sort_unstable();
        nodes.dedup();
        nodes.retain(|node| *node != self.me && self.is_member(*node));
        nodes
    }

    /// Returns the non-voting replicas of a group.
    pub fn learners(&self, group: GroupId) -> Vec<NodeId> {
        self.known.load().learners.get(&group).cloned().unwrap_or_default()
    }

    /// True if this node has a replica of the group or is planned to get one.
    pub fn hosts(&self, group: GroupId) -> bool {
        let known = self.known.load();
        known.placements.get(&group).is_some_and(|placement| placement.hosts(self.me))
            || known.learners.get(&group).is_some_and(|nodes| nodes.contains(&self.me))
    }

    /// True if messages from `node` should be accepted.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.peer_addr(node).is_some()
    }

    /// Waits until the group's owner is reported to be neither `node` nor the previously `known`
    /// owner.
    pub async fn owned_by_another(&self, group: GroupId, node: NodeId, known: Option<NodeId>) {
        let mut changes = self.changes();
        let is_news = |owner: Option<NodeId>| owner != known && owner.is_some_and(|it| it != node);
        while !is_news(self.owner(group)) {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Subscribes to changes of members, placements and owners.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use alluvium_core::meta::Addresses;
    use alluvium_core::time::Time;
    use futures::FutureExt;

    use super::*;

    fn member(node: NodeId, alive: bool) -> Member {
        Member {
            node,
            name: node.to_string(),
            addresses: Addresses::default(),
            locality: Vec::new(),
            state: MemberState::Active,
            alive,
            changed_at: Time(0),
            versions: (1, 1),
            token: u128::from(node.0),
        }
    }

    #[test]
    fn a_partition_is_at_risk_too_while_one_of_its_nodes_is_away() {
        let [one, three, five] = [1, 3, 5].map(|count| (1..=count).map(NodeId).collect::<Vec<_>>());
        let placements = [vec![NodeId(1)], one, three, five].into_iter().zip(0..);
        let placements =
            placements.map(|(nodes, id)| (GroupId(id), Placement::new(nodes, NodeId(1))));
        let placements: BTreeMap<_, _> = placements.collect();
        let cluster = Cluster::new(NodeId(1), 1, String::new());
        let at_risk = |away: &[u64]| {
            let member = |id: u64| (NodeId(id), member(NodeId(id), !away.contains(&id)));
            let members = (1..=5).map(member).collect();
            cluster.publish(ClusterSnapshot {
                members,
                placements: placements.clone(),
                ..ClusterSnapshot::default()
            });
            cluster.partitions_at_risk()
        };
        assert_eq!(at_risk(&[]), 1, "the one with one replica");
        assert_eq!(at_risk(&[4]), 1, "two of five may fail");
        assert_eq!(at_risk(&[3]), 2);
        assert_eq!(at_risk(&[3, 4]), 3);
    }

    #[test]
    fn a_reported_address_holds_until_the_catalog_changes() {
        let (cluster, other) = (Cluster::new(NodeId(1), 1, "here:1".into()), NodeId(2));
        let stored = |addr: &str| {
            let addresses = Addresses { peer: addr.into(), ..Addresses::default() };
            let member = Member { addresses, ..member(other, true) };
            cluster.publish(ClusterSnapshot {
                members: [(other, member)].into(),
                ..ClusterSnapshot::default()
            });
        };
        let is_at = |addr: &str| assert_eq!(cluster.peer_addr(other).as_deref(), Some(addr));
        stored("old:1");
        is_at("old:1");
        cluster.heard_of(other, "rumour:1");
        is_at("rumour:1");
        cluster.heard_from(other, "new:1");
        cluster.heard_of(other, "rumour:1");
        is_at("new:1");
        assert_eq!(cluster.heard(), [(other, "new:1".to_owned())]);
        stored("newest:1");
        is_at("newest:1");
        // The local catalog is the one that lags here.
        cluster.heard_from(other, "new:1");
        is_at("new:1");
    }

    #[test]
    fn only_an_owner_change_interrupts_a_call() {
        let (group, [a, b, c]) = (GroupId(7), [1, 2, 3].map(NodeId));
        let cluster = Cluster::new(a, 1, String::new());
        cluster.led_by(group, Some(b));
        // The local replica knows a different owner than the node being called.
        let mut asked = Box::pin(cluster.owned_by_another(group, c, cluster.owner(group)));
        assert_eq!(asked.as_mut().now_or_never(), None, "a stale report is not a change");
        cluster.led_by(group, None);
        assert_eq!(asked.as_mut().now_or_never(), None, "there is no owner");
        cluster.led_by(group, Some(c));
        assert_eq!(asked.as_mut().now_or_never(), None, "the called node is the owner");
        cluster.led_by(group, Some(a));
        assert_eq!(asked.now_or_never(), Some(()));
    }

    #[test]
    fn stale_hints_do_not_override_local_leadership() {
        let (group, [a, b, c]) = (GroupId(7), [1, 2, 3].map(NodeId));
        let cluster = Cluster::new(a, 1, String::new());
        cluster.seems_led_by(group, Some(b));
        assert_eq!(cluster.owner(group), Some(b));
        cluster.led_by(group, Some(a));
        for late in [Some(b), None] {
            cluster.seems_led_by(group, late);
            assert_eq!(cluster.owner(group), Some(a), "the hint is stale");
        }
        cluster.led_by(group, None);
        cluster.seems_led_by(group, Some(a));
        assert_eq!(cluster.owner(group), None, "it led until a moment ago");
        cluster.seems_led_by(group, Some(c));
        assert_eq!(cluster.owner(group), Some(c));
    }
}
