//! A node's membership state as its peers see it, from discovery until it is a member.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use alluvium_proto::peer::v1 as proto;
use alluvium_runtime::cluster::{Cluster, Syncs};
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::meta::MetaHandle;
use alluvium_runtime::peer::BEGIN_MAX;
use alluvium_runtime::replication::inbox::Inbox;
use alluvium_runtime::transaction::Transactions;
use alluvium_runtime::view::Views;
use alluvium_service::statement::registry::StatementRegistry;
use alluvium_store::Identity;
use tokio::sync::watch;
use tonic::Status;

use super::fragment::FragmentWorker;
use super::snapshots::Snapshots;

/// The components that serve peer calls once the node belongs to a cluster.
#[derive(Debug)]
pub struct PeerContext {
    /// This node's id and its view of the other members.
    pub cluster: Arc<Cluster>,
    /// The cluster's name, if it has one.
    pub cluster_name: Option<String>,
    /// The destination of incoming Raft messages.
    pub inbox: Arc<Inbox>,
    /// The sync counts that decide whether a peer's Raft messages are accepted.
    pub syncs: Arc<Syncs>,
    /// The handle to the meta group, which replicates the catalog.
    pub meta: Arc<MetaHandle>,
    /// The streams that this node serves.
    pub streams: Arc<Streams>,
    /// The views that this node maintains.
    pub views: Arc<Views>,
    /// The open transactions.
    pub transactions: Arc<Transactions>,
    /// The snapshots open for lagging replicas and backups.
    pub snapshots: Arc<Snapshots>,
}

/// The membership state of this node. It is filled in as the node starts.
#[derive(Debug, Default)]
pub struct MembershipState {
    /// A random id of this process.
    pub process: u64,
    /// A hash of the seeds that the node knows during discovery. It is 0 before discovery and while
    /// the node is about to create a cluster, which stops its seeds from creating one.
    pub seed_hash: AtomicU64,
    /// The configured cluster name.
    pub cluster_name: Option<String>,
    /// The address at which Kafka clients reach this node, or empty.
    pub kafka_addr: String,
    /// An operator's request to create the cluster without waiting for all seeds.
    pub init_request: InitRequest,
    /// The node's identity, set as soon as it is known. Peers must learn that a restarting member
    /// cannot create another cluster even before it serves their calls.
    pub identity: OnceLock<Identity>,
    /// Set once the node belongs to a cluster.
    pub context: OnceLock<PeerContext>,
    /// Set once the node can execute queries.
    pub worker: OnceLock<FragmentWorker>,
    /// The statements running on this node, which peers can list and cancel.
    pub statements: Arc<StatementRegistry>,
}

/// An operator's request that a node waiting for its seeds create the cluster, and its outcome.
#[derive(Debug, Default)]
pub struct InitRequest(watch::Sender<InitState>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum InitState {
    /// No request was made.
    #[default]
    None,
    /// A request is pending.
    Begin,
    /// The id of the new cluster, or the reason why none was created.
    Done(Result<String, String>),
}

impl InitRequest {
    /// Returns true if a request is pending.
    pub fn is_pending(&self) -> bool {
        *self.0.borrow() == InitState::Begin
    }

    /// Completes the pending request, if there is one.
    pub fn complete(&self, answer: Result<String, String>) {
        self.0.send_if_modified(|state| {
            let is_requested = *state == InitState::Begin;
            if is_requested {
                *state = InitState::Done(answer);
            }
            is_requested
        });
    }

    /// Requests cluster creation and waits for the id of the new cluster.
    async fn give(&self) -> Result<String, String> {
        let mut state = self.0.subscribe();
        // Overwrite the outcome of any earlier request.
        self.0.send_replace(InitState::Begin);
        let answered = state.wait_for(|state| matches!(state, InitState::Done(_)));
        let answered = tokio::time::timeout(BEGIN_MAX, answered).await;
        if let Ok(Ok(state)) = answered
            && let InitState::Done(answer) = &*state
        {
            return answer.clone();
        }
        self.complete(Err("the request timed out".into()));
        Err(format!("the node did not create a cluster within {BEGIN_MAX:?}; see its log"))
    }
}

impl MembershipState {
    /// Returns the `Hello` response, which describes this node to any caller.
    pub fn greeting(&self) -> proto::HelloResponse {
        let known = self.identity.get();
        let name = match self.context.get() {
            Some(context) => context.cluster_name.as_ref(),
            None => known.and_then(|it| it.cluster_name.as_ref()).or(self.cluster_name.as_ref()),
        };
        let cluster = self.context.get().map(|context| &context.cluster);
        let heard = cluster.map(|cluster| cluster.heard()).unwrap_or_default().into_iter();
        let heard = heard.map(|(node, peer_addr)| proto::HeardNode { node_id: node.0, peer_addr });
        proto::HelloResponse {
            cluster_id: known.map(|it| format!("{:032x}", it.cluster_id)).unwrap_or_default(),
            node_id: known.map_or(0, |it| it.node_id.0),
            seed_hash: self.seed_hash.load(Ordering::Relaxed),
            version: env!("CARGO_PKG_VERSION").into(),
            process: self.process,
            cluster_name: name.cloned().unwrap_or_default(),
            peer_addr: cluster.map(|cluster| cluster.own_addr().to_owned()).unwrap_or_default(),
            heard: heard.collect(),
            kafka_addr: self.kafka_addr.clone(),
        }
    }

    /// Requests cluster creation. Fails if the node already belongs to a cluster.
    pub async fn begin(&self) -> Result<proto::BeginResponse, Status> {
        if let Some(known) = self.identity.get() {
            return Err(Status::failed_precondition(format!(
                "the node belongs to cluster {:032x} already; it needs no initialization",
                known.cluster_id
            )));
        }
        let begun = self.init_request.give().await;
        let cluster_id = begun.map_err(Status::failed_precondition)?;
        Ok(proto::BeginResponse { cluster_id })
    }
}

impl PeerContext {
    /// Rejects a node that is looking for a cluster with a different name.
    pub fn check_name(&self, asked: &str) -> Result<(), Status> {
        match self.cluster_name.as_deref() {
            Some(name) if !asked.is_empty() && name != asked => {
                let reason = format!("this is cluster \"{name}\", not \"{asked}\"");
                Err(Status::failed_precondition(reason))
            }
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::NodeId;

    use super::*;

    #[tokio::test]
    async fn an_init_request_receives_its_outcome() {
        let init_request = InitRequest::default();
        init_request.complete(Ok("nobody asked".into()));
        assert!(!init_request.is_pending());
        for answer in [Err("a seed has one".to_owned()), Ok("5".to_owned())] {
            let mut given = Box::pin(init_request.give());
            assert!(futures::poll!(&mut given).is_pending());
            assert!(init_request.is_pending());
            init_request.complete(answer.clone());
            assert!(!init_request.is_pending());
            assert_eq!(given.await, answer);
        }
    }

    #[test]
    fn a_restarting_member_cannot_create_a_cluster() {
        let membership =
            MembershipState { cluster_name: Some("prod".into()), ..MembershipState::default() };
        let greeting = membership.greeting();
        assert_eq!((greeting.cluster_id.as_str(), greeting.cluster_name.as_str()), ("", "prod"));
        let (cluster_id, node_id, name) = (5, NodeId(2), "n2".to_owned());
        let identity = Identity { cluster_id, node_id, name, cluster_name: None };
        membership.identity.set(identity).unwrap();
        let greeting = membership.greeting();
        assert_eq!(u128::from_str_radix(&greeting.cluster_id, 16), Ok(5));
        assert_eq!(greeting.node_id, 2);
        let refused = futures::executor::block_on(membership.begin()).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    }
}
