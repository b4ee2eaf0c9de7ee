//! The state of a running node that protocol handlers share.
//!
//! [`Node`] holds the services. It also checks privileges for requests that bypass SQL, and reports
//! the node's readiness and health.

mod companions;
mod copy_upkeep;
mod dataflow_health;
pub mod dataflows;
pub mod flush_reports;
pub mod gauges;
pub mod reader_reports;
pub mod round_reports;
pub mod session;
pub mod warm_up;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_base::config::Limits;
use alluvium_base::metrics::Metrics;
use alluvium_connectors::{Connectors, TierClient};
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::decide::Refused;
use alluvium_core::meta::access::{Privilege, RowsVisible};
use alluvium_core::meta::locality;
use alluvium_core::meta::version::NEWEST_VERSION;
use alluvium_net::tls::Tls;
use alluvium_query::SqlError;
use alluvium_query::rights::Rights;
use alluvium_runtime::cluster::risk::{self, ReplicationProgress, Risk};
use alluvium_runtime::cluster::{Cluster, ClusterSnapshot};
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::meta::MetaHandle;
use alluvium_runtime::peer::Peers;
use alluvium_runtime::transaction::Transactions;
use alluvium_runtime::view::Views;
use alluvium_store::Store;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::warm_up::WarmUp;
use crate::append::AppendService;
use crate::auth::Authenticator;
use crate::client::ClientContext;
use crate::read::ends::RemoteEnds;
use crate::statement::StatementService;
use crate::view::VisibleRows;
use crate::view::node_reader::NodeViewReader;

/// The interval at which a subscriber's privileges are rechecked.
const REVOKED_POLL: Duration = Duration::from_secs(1);

/// The addresses on which a node listens.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// The gRPC listener for clients.
    pub client: SocketAddr,
    /// The gRPC listener for other nodes.
    pub peer: SocketAddr,
    /// The HTTP listener, which also serves health checks and metrics.
    pub http: SocketAddr,
    /// The PostgreSQL protocol listener.
    pub pg: SocketAddr,
    /// The listener for Kafka's protocol, if there is one.
    pub kafka: Option<SocketAddr>,
    /// The listener that serves only health checks and metrics, if there is one.
    pub metrics: Option<SocketAddr>,
}

/// The identity of a node and its cluster.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// The id that the meta group assigned to the node.
    pub node_id: NodeId,
    /// The cluster's id.
    pub cluster: u128,
    /// The cluster's id in hexadecimal.
    pub cluster_id: String,
    /// The cluster's name, if it has one.
    pub cluster_name: Option<String>,
}

/// The services and state of a running node.
#[derive(Debug)]
pub struct Node {
    /// The node's configured name.
    pub name: String,
    /// The ids of the node and its cluster.
    pub identity: NodeIdentity,
    /// The addresses of its listeners.
    pub addresses: Addresses,
    /// Measures the node's uptime.
    pub started: Stopwatch,
    /// The streams and their partitions.
    pub streams: Arc<Streams>,
    /// The views and their partitions.
    pub views: Arc<Views>,
    /// The append service.
    pub appends: Arc<AppendService>,
    /// The open transactions.
    pub transactions: Arc<Transactions>,
    /// The sessions that have advisory locks or temporary tables.
    pub sessions: Arc<session::Registry>,
    /// The handle through which catalog changes are proposed.
    pub meta: Arc<MetaHandle>,
    /// Authenticates clients.
    pub guard: Arc<Authenticator>,
    /// Serves view lookups and subscriptions.
    pub view_reader: Arc<NodeViewReader>,
    /// The runtime on which statements run.
    pub query_runtime: Handle,
    /// The limits on statements and connections.
    pub limits: Limits,
    /// The statement service.
    pub statements: Arc<StatementService>,
    /// The clients of other systems.
    pub connectors: Arc<Connectors>,
    /// The client of tiered storage, if the node has any.
    pub tier: Option<Arc<TierClient>>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// The local storage.
    pub store: Arc<Store>,
    /// The cluster's membership and partition placement.
    pub cluster: Arc<Cluster>,
    /// The clients for other nodes.
    pub peers: Arc<Peers>,
    /// The ends of the remote partitions that subscribers follow.
    pub remote_ends: RemoteEnds,
    /// The copies of tables and dataflows that must catch up before the node is ready.
    pub warm_up: WarmUp,
    /// The warning about each change log that this node should write and cannot, by its stream.
    pub log_failures: Mutex<BTreeMap<String, String>>,
    /// The TLS configuration.
    pub tls: Arc<Tls>,
    /// The configuration keys of unencrypted listeners that other machines can reach.
    pub insecure: Vec<&'static str>,
    /// Cancelled when shutdown begins.
    pub stopping: CancellationToken,
}

impl Node {
    /// Checks a privilege on a stream or view, and audits a denial. The catalog catches up before
    /// access is denied, because the privilege may just have been granted through another node.
    pub async fn allowed(
        &self,
        by: &ClientContext,
        privilege: Privilege,
        table: &str,
    ) -> Result<(), Refused> {
        if by.caller == Caller::Unrestricted {
            return Ok(());
        }
        let is_allowed = || self.guard.rights(&by.caller).on_table(privilege, table);
        let Err(refused) = is_allowed() else { return Ok(()) };
        if let Err(error) = self.meta.catch_up().await {
            tracing::debug!(%error, "cannot bring the catalog up to date");
            return Err(refused);
        }
        let refused = is_allowed();
        if let Err(refused) = &refused {
            let action = privilege.to_string();
            self.guard.audit().table_refused(by, &action, table, refused.to_string());
        }
        refused
    }

    /// Checks that the client may read a view or table without SQL, and returns the rows that its
    /// row policies allow.
    pub async fn visible_rows(
        &self,
        by: &ClientContext,
        view: &str,
    ) -> Result<VisibleRows, SqlError> {
        let mut rights = self.guard.rights(&by.caller);
        if !rights.sees(view) {
            self.allowed(by, Privilege::Select, view).await?;
            rights = self.guard.rights(&by.caller);
            rights.on_table(Privilege::Select, view)?;
        }
        let allowed = rights.rows(view);
        if allowed == RowsVisible::All {
            return Ok(VisibleRows { allowed, filter: None });
        }
        let filter = self.statements.engine_of(by).row_filter(view, &allowed).await?;
        Ok(VisibleRows { allowed, filter: filter.map(Arc::new) })
    }

    /// Checks that a subscriber's user is still a member of the role that it has set, if any.
    pub(crate) fn check_role(&self, by: &ClientContext) -> Result<(), SqlError> {
        match by.settings.session.values().role().filter(|_| self.guard.is_required()) {
            Some(role) => self.guard.rights(&by.user()).takes_role(role),
            None => Ok(()),
        }
    }

    /// Completes when a subscriber loses the right to read a view, or its policies stop being those
    /// that gave it `allowed`.
    pub async fn revoked(&self, by: &ClientContext, view: &str, allowed: &RowsVisible) {
        if by.caller == Caller::Unrestricted {
            return std::future::pending().await;
        }
        let is_unchanged = |rights: Rights| rights.sees(view) && rights.rows(view) == *allowed;
        while is_unchanged(self.guard.rights(&by.caller)) && self.check_role(by).is_ok() {
            tokio::time::sleep(REVOKED_POLL).await;
        }
    }

    /// Returns the last message for a subscriber who may still read a view, but under other
    /// policies. Its client would otherwise resume, and keep the rows of the former ones.
    pub fn policy_change(
        &self,
        by: &ClientContext,
        view: &str,
        allowed: &RowsVisible,
    ) -> Option<SqlError> {
        let rights = self.guard.rights(&by.caller);
        if !rights.sees(view) || rights.rows(view) == *allowed {
            return None;
        }
        let reason =
            format!("the policies on \"{view}\" have changed; subscribe again FROM SNAPSHOT");
        Some(SqlError::out_of_range(reason))
    }

    /// Completes when the node shuts down, which waits for that, or [`Node::revoked`] completes.
    pub async fn ends_subscription(&self, by: &ClientContext, view: &str, allowed: &RowsVisible) {
        tokio::select! {
            () = self.stopping.cancelled() => {}
            () = self.revoked(by, view, allowed) => {}
        }
    }

    /// Returns `Ok` if clients should be sent to the node, and otherwise the reason.
    pub fn readiness(&self) -> Result<(), String> {
        self.availability()?;
        match self.warm_up.remaining(self) {
            0 => Ok(()),
            count => Err(format!("waits for {count} of its tables and views to catch up")),
        }
    }

    /// Returns `Ok` if the node can serve appends and queries, and otherwise the reason.
    pub fn availability(&self) -> Result<(), String> {
        if self.is_stopping() {
            return Err("stopping".into());
        }
        if self.cluster.owner(GroupId::META).is_none() {
            return Err("the meta group has no reachable leader".into());
        }
        Ok(())
    }

    /// Returns the risks of stopping this node now.
    pub async fn restart_risk(&self) -> Vec<Risk> {
        let mut held = self.cluster.held_here();
        let known = self.cluster.known();
        for stream in self.streams.stored().values() {
            for partition in &stream.partitions {
                let Some(held) = held.iter_mut().find(|held| held.group == partition.group) else {
                    continue;
                };
                held.survive = partition.survive;
                held.sites = locality::sites(partition.survive, &known.members);
                let inspected = partition.inspect().await;
                held.reached = inspected.filter(|found| !found.progress.is_empty()).map(|found| {
                    ReplicationProgress { last: found.last_index, replicas: found.progress }
                });
            }
        }
        let risks = held.chunks(1).flat_map(|held| {
            // A damaged replica does not count as a copy.
            let mut intact = self.cluster.reachable();
            intact.retain(|node| !self.cluster.is_damaged(held[0].group, *node));
            risk::of_stopping(self.cluster.me(), &intact, held)
        });
        risks.collect()
    }

    /// True once shutdown has begun. Unbounded requests such as subscriptions must then end.
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Waits for `duration`, or until shutdown begins. Returns true if the node is still running.
    pub(crate) async fn pause(&self, duration: Duration) -> bool {
        tokio::time::timeout(duration, self.stopping.cancelled()).await.is_err()
    }

    /// Waits until `condition` holds, or shutdown begins. The condition may depend only on
    /// [`Cluster::known`] and on the owners of groups, because only their changes wake it.
    pub(crate) async fn wait_for_cluster(&self, condition: impl Fn() -> bool) {
        // Subscribe before the first check, so that no change falls between the two.
        let mut changes = self.cluster.changes();
        while !condition() {
            tokio::select! {
                () = self.stopping.cancelled() => return,
                Ok(()) = changes.changed() => {}
            }
        }
    }

    /// Returns one line for each condition that needs an operator's attention.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.insecure.is_empty() {
            warnings.push(insecure(&self.insecure));
        }
        warnings.extend(version_held_back(&self.cluster.known()));
        if !self.store.has_space() {
            warnings.push("the disk is full: appends are refused, but queries still run".into());
        }
        if let Some(found) = self.store.corruption() {
            warnings
                .push(format!("a database is corrupt: {}; see docs/OPERATIONS.md", found.reason));
        }
        if self.store.lost_writes() != 0 {
            warnings.push(
                "the log lost its last write before this start; see docs/OPERATIONS.md".into(),
            );
        }
        for stream in self.streams.all().values() {
            for partition in &stream.partitions {
                if partition.damage().is_some() {
                    warnings.push(format!(
                        "partition {} of stream \"{}\" is damaged on this node; see \
                         system.partitions for details",
                        partition.number,
                        partition.stream_name()
                    ));
                }
            }
            warnings.extend(stream.missing_site());
        }
        warnings.extend(self.dataflow_warnings());
        warnings.extend(self.log_failures.lock().values().cloned());
        warnings
    }
}

/// Names the nodes that keep the cluster version below this release's, if there are any.
fn version_held_back(known: &ClusterSnapshot) -> Option<String> {
    let members = known.members.values().filter(|member| member.is_member());
    let holders = members.filter(|member| member.versions.1 < NEWEST_VERSION);
    let names: Vec<&str> = holders.map(|member| member.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the cluster version is held at {} by {}; it rises to {NEWEST_VERSION} when every node \
             runs this release and none sets hold_cluster_version",
            known.version,
            names.join(", ")
        )
    })
}

/// Formats the warning about unencrypted listeners, for the startup log and the node's status.
pub fn insecure(keys: &[&str]) -> String {
    let keys = keys.join(", ");
    format!(
        "insecure: unencrypted traffic on {keys}, which other machines can reach; see \
         docs/SECURITY.md to enable TLS"
    )
}
