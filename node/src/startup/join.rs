//! Determines the node's identity: reads it from the data directory, or creates or joins a cluster
//! on the first start.
//!
//! Without seeds, a new node creates its own cluster. With seeds, it joins the cluster that one of
//! them belongs to. If none belongs to a cluster, all must respond and have the same seed list, and
//! the first in the list then creates it. A network partition therefore cannot yield two clusters.
//! If a seed never appears, an operator runs `alluvium init` on one of the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_base::config::{Config, Variables};
use alluvium_core::ids::NodeId;
use alluvium_core::meta::{Addresses, FIRST_NODE};
use alluvium_net::discovery::{self, SeedSearch, Seeds};
use alluvium_net::tls::Tls;
use alluvium_runtime::peer::convert::{JoinOutcome, JoinParams, PeerInfo};
use alluvium_runtime::peer::{PeerError, hello, join};
use alluvium_server::peer::MembershipState;
use alluvium_server::state::ServerState;
use alluvium_service::node::NodeIdentity;
use alluvium_store::{Identity, Replacement, Store};
use anyhow::Error;
use tokio::runtime::Handle;

use super::{cluster_name, cluster_version};

/// The interval between rounds of probing the seeds.
const PROBE_INTERVAL: Duration = Duration::from_millis(300);

/// The interval at which a waiting node logs the reason again.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The inputs needed to determine the node's identity.
pub(super) struct Joiner<'a> {
    pub config: &'a Config,
    pub store: &'a Store,
    pub addresses: &'a Addresses,
    pub io: &'a Handle,
    pub membership: &'a Arc<MembershipState>,
    pub state: &'a ServerState,
}

/// A seed's response to a probe.
type Probe = Result<PeerInfo, PeerError>;

/// The outcome of probing all seeds.
#[derive(Debug)]
enum Decision {
    /// The seed at this address is a member of a cluster.
    Cluster(String),
    /// No cluster exists, and this node is to create it.
    Begin,
    /// No seed will create the cluster unprompted, for the given reason. This node is a seed, so
    /// `alluvium init` can tell it to.
    Stuck(String),
    /// This node waits, for the given reason, until another one creates the cluster.
    Wait(String),
}

impl Joiner<'_> {
    pub async fn identity(&self) -> anyhow::Result<NodeIdentity> {
        if let Some(stored) = self.store.identity()? {
            return self.resume(stored).await;
        }
        if let Some(former) = Replacement(self.store.dir()).former().pop() {
            return self.rejoin(&former).await;
        }
        if self.config.seeds.is_empty() && self.config.discoveries.is_empty() {
            return self.begin();
        }
        let mut search = SeedSearch::new(self.config, Variables::from_env());
        let mut logged: Option<(String, Stopwatch)> = None;
        loop {
            let seeds = search.seeds().await;
            let reason = match self.decide(&seeds).await? {
                Decision::Begin => return self.begin(),
                Decision::Stuck(reason) => reason,
                Decision::Wait(reason) => {
                    let other = format!(
                        "the node is waiting for {reason}; run this on a seed that is stuck"
                    );
                    self.membership.init_request.complete(Err(other));
                    reason
                }
                Decision::Cluster(addr) => {
                    let found = format!("seed {addr} belongs to a cluster, which this node joins");
                    self.membership.init_request.complete(Err(found));
                    match self.join(addr).await? {
                        Ok(identity) => return Ok(identity),
                        Err(reason) => reason,
                    }
                }
            };
            self.state.waits_for(&reason);
            let say = logged
                .as_ref()
                .is_none_or(|(before, since)| *before != reason || LOG_INTERVAL < since.elapsed());
            if say {
                tracing::info!("waiting for {reason}");
                logged = Some((reason, Stopwatch::start()));
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Joins the cluster of a former identity whose data was set aside. Never creates a cluster.
    async fn rejoin(&self, former: &Identity) -> anyhow::Result<NodeIdentity> {
        loop {
            let reason = match find_member(self.config, self.state.tls(), self.io, former).await {
                Some(addr) => match self.join(addr).await? {
                    Ok(identity) => return Ok(identity),
                    Err(reason) => reason,
                },
                None => "a member of its cluster to respond".to_owned(),
            };
            self.state.waits_for(&reason);
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Resumes with the identity stored in the data directory.
    async fn resume(&self, mut stored: Identity) -> anyhow::Result<NodeIdentity> {
        let configured = self.config.cluster_name.as_deref();
        let name = cluster_name::of_directory(stored.cluster_name.as_deref(), configured)
            .map_err(Error::msg)?;
        let probes = self.probe_all(&self.config.seeds).await;
        self.check_seeds(&of(&stored), &probes)?;
        if let Some(first) = name.filter(|_| stored.cluster_name.is_none()) {
            cluster_name::check_first(&first, &members(&self.config.seeds, &probes))
                .map_err(Error::msg)?;
            stored.cluster_name = Some(first);
            self.store.set_identity(&stored)?;
        }
        Ok(of(&stored))
    }

    /// Rejects a data directory that belongs to another cluster than the seeds. That mistake would
    /// otherwise look like data loss. Unreachable seeds are ignored and discovery is not used, so
    /// that an existing member can start without the cloud provider's API.
    fn check_seeds(&self, identity: &NodeIdentity, probes: &[Probe]) -> anyhow::Result<()> {
        for (seed, answer) in self.config.seeds.iter().zip(probes) {
            let found = answer.as_ref().ok().and_then(|answer| answer.cluster_id.as_ref());
            if let Some(found) = found.filter(|found| **found != identity.cluster_id) {
                anyhow::bail!(
                    "the data directory belongs to cluster {}, but seed {seed} belongs to cluster \
                     {found}; correct the seeds, or use an empty data directory",
                    identity.cluster_id
                );
            }
        }
        Ok(())
    }

    async fn probe_all(&self, seeds: &[String]) -> Vec<Probe> {
        let (tls, hash) = (self.state.tls(), self.membership.seed_hash.load(Ordering::Relaxed));
        let asked = seeds.iter().map(|seed| hello(tls, self.io, seed, hash));
        futures::future::join_all(asked).await
    }

    /// Creates a new cluster with this node as its only member.
    fn begin(&self) -> anyhow::Result<NodeIdentity> {
        let cluster_id = clock::random_wide();
        let identity = self.settle(cluster_id, FIRST_NODE, None)?;
        tracing::info!(cluster = identity.cluster_id, "created a new cluster");
        self.membership.init_request.complete(Ok(identity.cluster_id.clone()));
        Ok(identity)
    }

    /// Persists the node's identity. `name` is the cluster's name, used if none is configured.
    fn settle(
        &self,
        cluster_id: u128,
        node_id: NodeId,
        name: Option<String>,
    ) -> anyhow::Result<NodeIdentity> {
        let cluster_name = self.config.cluster_name.clone().or(name);
        let identity =
            Identity { cluster_id, node_id, name: self.config.name.clone(), cluster_name };
        self.store.set_identity(&identity)?;
        self.state.set_identity(identity.clone());
        Ok(of(&identity))
    }

    /// Probes the seeds and decides what to do.
    ///
    /// A node that is about to create the cluster, unprompted or on `alluvium init`, advertises a
    /// seed hash of 0 and probes again. It backs off if another seed also advertises 0. Of two
    /// nodes that try at the same time, at least one sees the other.
    async fn decide(&self, seeds: &Seeds) -> anyhow::Result<Decision> {
        let (shown, hash) = (&self.membership.seed_hash, discovery::hash(&seeds.addresses));
        shown.store(hash, Ordering::SeqCst);
        let is_ordered = self.membership.init_request.is_pending();
        if !is_ordered {
            let found = self.probe(seeds).await?;
            if !matches!(found, Decision::Begin) {
                return Ok(found);
            }
        }
        shown.store(0, Ordering::SeqCst);
        let found = match self.probe(seeds).await? {
            Decision::Begin => return Ok(Decision::Begin),
            // Check again: the request may have arrived or been withdrawn during the probe.
            Decision::Stuck(reason) if self.membership.init_request.is_pending() => {
                tracing::info!("creating the cluster on request, without waiting for {reason}");
                return Ok(Decision::Begin);
            }
            found => found,
        };
        // This node is waiting again and must not block others from creating the cluster.
        shown.store(hash, Ordering::SeqCst);
        Ok(found)
    }

    async fn probe(&self, seeds: &Seeds) -> anyhow::Result<Decision> {
        let probes = self.probe_all(&seeds.addresses).await;
        let mut cluster: Option<(&str, &str)> = None;
        for (seed, answer) in seeds.addresses.iter().zip(&probes) {
            let Some(found) = answer.as_ref().ok().and_then(|it| it.cluster_id.as_deref()) else {
                continue;
            };
            if let Some((other, id)) = cluster.filter(|(_, id)| *id != found) {
                anyhow::bail!(
                    "the seeds belong to different clusters: {other} to {id}, {seed} to {found}"
                );
            }
            cluster = Some((seed.as_str(), found));
        }
        Ok(match cluster {
            Some((seed, _)) => {
                let configured = self.config.cluster_name.as_deref();
                let members = members(&seeds.addresses, &probes);
                cluster_name::check_found(configured, &members).map_err(Error::msg)?;
                Decision::Cluster(seed.to_owned())
            }
            None => {
                let name = self.config.cluster_name.as_deref();
                choose_founder(self.membership.process, name, seeds, &probes)
            }
        })
    }

    /// Requests a node id, following redirects to the leader of the meta group.
    async fn join(&self, addr: String) -> anyhow::Result<Result<NodeIdentity, String>> {
        let joining = JoinParams {
            token: self.store.token(clock::random_wide())?,
            name: self.config.name.clone(),
            addresses: self.addresses.clone(),
            locality: self.config.locality.clone(),
            versions: cluster_version::announced(self.config),
            cluster_name: self.config.cluster_name.clone(),
        };
        let mut addr = addr;
        // Allow one redirect to the leader, and another in case leadership has just changed.
        for _ in 0..3 {
            match join(self.state.tls(), self.io, &addr, &joining).await {
                Ok(JoinOutcome::Joined { cluster_id, node, cluster_name }) => {
                    let identity = self.settle(cluster_id, node, cluster_name)?;
                    let cluster = &identity.cluster_id;
                    tracing::info!(%node, cluster, through = addr, "joined");
                    return Ok(Ok(identity));
                }
                Ok(JoinOutcome::Ask { peer_addr: Some(next) }) => addr = next,
                Ok(JoinOutcome::Ask { peer_addr: None }) => {
                    return Ok(Err("the cluster's meta group to have a leader".into()));
                }
                Err(PeerError::Refused { peer, reason }) => {
                    let reason = cluster_version::with_remedy(reason, joining.versions);
                    anyhow::bail!("{peer} refused to let this node join: {reason}");
                }
                Err(error) => {
                    return Ok(Err(format!("a member to accept the join request: {error}")));
                }
            }
        }
        Ok(Err("the cluster's meta group to have a settled leader".into()))
    }
}

/// Returns the address of another member of a node's cluster, from the saved peers and the seeds.
pub(super) async fn find_member(
    config: &Config,
    tls: &Arc<Tls>,
    io: &Handle,
    identity: &Identity,
) -> Option<String> {
    let mut addresses = Replacement(&config.data_dir).peers().unwrap_or_default();
    addresses.extend(SeedSearch::new(config, Variables::from_env()).seeds().await.addresses);
    let probes =
        futures::future::join_all(addresses.iter().map(|addr| hello(tls, io, addr, 0))).await;
    let cluster = Some(of(identity).cluster_id);
    let mut members = addresses
        .into_iter()
        .zip(probes)
        .filter(|(_, probe)| probe.as_ref().is_ok_and(|it| it.cluster_id == cluster));
    members.next().map(|(addr, _)| addr)
}

/// Decides which seed creates the cluster if none belongs to one. `process` identifies this node,
/// and `name` is its configured cluster name.
fn choose_founder(process: u64, name: Option<&str>, seeds: &Seeds, probes: &[Probe]) -> Decision {
    let is_own = |answer: &PeerInfo| answer.process == process;
    let mut asked = seeds.addresses.iter().zip(probes);
    let unsettled = asked.clone().find(|(_, answer)| {
        answer.as_ref().is_ok_and(|answer| answer.seed_hash == 0 && !is_own(answer))
    });
    if let Some((seed, _)) = unsettled {
        return Decision::Wait(format!(
            "seed {seed}, which is starting or about to create the cluster"
        ));
    }
    let silent = asked.clone().find(|(_, answer)| answer.is_err()).map(|(seed, _)| seed);
    let probes: Vec<&PeerInfo> = probes.iter().flatten().collect();
    // Nodes look for the cluster only at the seeds, so only a seed may create it.
    let is_seed = probes.iter().any(|answer| is_own(answer));
    let stuck = if is_seed { Decision::Stuck } else { Decision::Wait };
    if let Some(missing) = &seeds.missing {
        return stuck(missing.clone());
    }
    if let Some(seed) = silent {
        return stuck(format!("seed {seed}, which does not respond"));
    }
    let own = discovery::hash(&seeds.addresses);
    if !probes.iter().all(|answer| is_own(answer) || answer.seed_hash == own) {
        return stuck("all seeds to have the same list of seeds".into());
    }
    if !probes.iter().all(|answer| answer.cluster_name.as_deref() == name) {
        return stuck("all seeds to have the same cluster name".into());
    }
    let (first, answer) =
        asked.next().map(|(seed, _)| (seed, probes[0])).expect("a complete seed list is not empty");
    if is_own(answer) {
        return Decision::Begin;
    }
    Decision::Wait(format!("seed {first}, which will create the cluster"))
}

/// Returns the cluster name reported by each seed that belongs to a cluster.
fn members<'a>(seeds: &'a [String], probes: &'a [Probe]) -> Vec<cluster_name::ReportedName<'a>> {
    let members = seeds.iter().zip(probes).filter_map(|(seed, answer)| {
        let member = answer.as_ref().ok().filter(|answer| answer.cluster_id.is_some())?;
        Some((seed.as_str(), member.cluster_name.as_deref()))
    });
    members.collect()
}

fn of(identity: &Identity) -> NodeIdentity {
    let Identity { cluster_id: cluster, node_id, cluster_name, .. } = identity.clone();
    NodeIdentity { node_id, cluster, cluster_id: format!("{cluster:032x}"), cluster_name }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// A placeholder for the hash of the probing node's own seed list.
    const SAME: u64 = 1;

    /// Returns the decision of process 1, given each seed's process id and seed hash. `None` stands
    /// for a seed that does not respond.
    fn found(missing: Option<&str>, probes: &[Option<(u64, u64)>]) -> Decision {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let addresses = addresses[..probes.len()].to_vec();
        let same = discovery::hash(&addresses);
        let answer = |answer: &Option<(u64, u64)>| match *answer {
            Some((process, seed_hash)) => {
                let seed_hash = if seed_hash == SAME { same } else { seed_hash };
                Ok(PeerInfo { seed_hash, process, ..PeerInfo::default() })
            }
            None => Err(PeerError::Unreachable { peer: "x".into(), reason: "gone".into() }),
        };
        let probes: Vec<Probe> = probes.iter().map(answer).collect();
        choose_founder(1, None, &Seeds { addresses, missing: missing.map(str::to_owned) }, &probes)
    }

    #[test]
    fn the_first_of_all_seeds_begins() {
        let (own, other) = (Some((1, SAME)), Some((2, SAME)));
        assert_matches!(found(None, &[own, other]), Decision::Begin);
        assert_matches!(found(None, &[other, own]), Decision::Wait(_));
        // The second probe, during which the node advertises a hash of 0.
        assert_matches!(found(None, &[Some((1, 0)), other]), Decision::Begin);
        for probes in [[own, None], [None, own], [own, Some((2, 5))]] {
            assert_matches!(found(None, &probes), Decision::Stuck(_), "{probes:?}");
        }
        assert_matches!(found(Some("nodes"), &[own, other]), Decision::Stuck(_));
        assert_matches!(found(None, &[other, None]), Decision::Wait(_), "this node is not a seed");
    }

    #[test]
    fn no_seed_begins_while_another_is_about_to() {
        for probes in
            [[Some((1, 0)), Some((2, 0)), Some((3, SAME))], [Some((1, 0)), None, Some((3, 0))]]
        {
            let Decision::Wait(reason) = found(None, &probes) else { panic!("{probes:?}") };
            assert!(reason.contains("about to create"), "{reason}");
        }
    }
}
