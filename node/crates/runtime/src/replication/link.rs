//! One link to each other member, which sends the outbox's messages in ordered batches.
//!
//! A broken link reconnects after a pause and drops the messages queued meanwhile: Raft retransmits
//! as needed, and stale messages would only delay new ones. An idle link sends empty batches,
//! *pings*, which hibernating groups and the cluster's clock rely on.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::ids::NodeId;
use alluvium_core::replica::{Envelope, FailureDetector};
use alluvium_proto::peer::v1 as proto;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::inbox::PeerUnreachable;
use crate::cluster::{Outbox, Outgoing, Syncs};
use crate::peer::{Peers, Route, syncs};
use crate::ticker::TICK;

/// The target size of a batch: enough to fill a frame, small enough not to delay a heartbeat behind
/// it.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The most messages in a batch.
const BATCH_MESSAGES_MAX: usize = 512;

/// The number of batches buffered before the link waits for the network.
const BATCHES_IN_FLIGHT: usize = 4;

/// The pause before reconnecting: a third of an election timeout, so that a returning node is
/// reached in time.
const PAUSE: Duration = Duration::from_millis(300);

/// The longest time between two batches.
const PING: Duration = TICK.saturating_mul(FailureDetector::PING_TICKS);

/// The callback for a node that has become unreachable.
pub type Unreachable = Arc<dyn Fn(PeerUnreachable) + Send + Sync>;

/// Keeps one link to each member, as members come and go. Ends when the cluster is dropped.
pub fn start_links(
    io: &tokio::runtime::Handle,
    peers: Arc<Peers>,
    outbox: Arc<Outbox>,
    syncs: Arc<Syncs>,
    unreachable: Unreachable,
) {
    io.spawn(run_links(peers, outbox, syncs, unreachable));
}

async fn run_links(
    peers: Arc<Peers>,
    outbox: Arc<Outbox>,
    syncs: Arc<Syncs>,
    unreachable: Unreachable,
) {
    let cluster = peers.cluster();
    let mut changes = cluster.changes();
    loop {
        for node in cluster.others() {
            if !outbox.nodes().contains(&node) {
                let (peers, syncs) = (peers.clone(), syncs.clone());
                let link = Link { node, peers, syncs, unreachable: unreachable.clone() };
                tokio::spawn(link.run(outbox.open(node)));
            }
        }
        for node in outbox.nodes() {
            if !cluster.is_member(node) {
                outbox.close(node);
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

struct Link {
    node: NodeId,
    peers: Arc<Peers>,
    syncs: Arc<Syncs>,
    unreachable: Unreachable,
}

/// The reason a session ended.
enum Ended {
    /// The node is no longer a member.
    Closed,
    /// The link broke.
    Broken(String),
}

impl Link {
    async fn run(self, mut outgoing: Outgoing) {
        loop {
            let Continue(first) = next_or_ping(&mut outgoing).await else { return };
            match self.session(first, &mut outgoing).await {
                Ended::Closed => return,
                Ended::Broken(reason) => {
                    tracing::info!(node = %self.node, reason, "peer link lost");
                }
            }
            self.peers.cluster().set_linked(self.node, false);
            (self.unreachable)(PeerUnreachable::CutOff(self.node));
            if !self.peers.responds(self.node).await {
                (self.unreachable)(PeerUnreachable::Down(self.node));
            }
            // Stale messages would only delay new ones.
            loop {
                if !discard(&mut outgoing).await {
                    return;
                }
                if self.peers.responds(self.node).await {
                    break;
                }
            }
            self.peers.cluster().set_linked(self.node, true);
            tracing::info!(node = %self.node, "peer link restored");
        }
    }

    async fn session(&self, mut first: Option<Envelope>, outgoing: &mut Outgoing) -> Ended {
        let mut client = match self.peers.client(self.node, Route::Link) {
            Ok(client) => client,
            Err(error) => return Ended::Broken(error.to_string()),
        };
        let (batches, received) = mpsc::channel(BATCHES_IN_FLIGHT);
        let call = client.deliver(ReceiverStream::new(received));
        tokio::pin!(call);
        loop {
            let batch = self.gather(first, outgoing);
            tokio::select! {
                biased;
                ended = &mut call => return self.broken(ended),
                sent = batches.send(batch) => {
                    if sent.is_err() {
                        return self.broken(call.await);
                    }
                }
            }
            tokio::select! {
                biased;
                ended = &mut call => return self.broken(ended),
                next = next_or_ping(outgoing) => match next {
                    Continue(next) => first = next,
                    Break(()) => return Ended::Closed,
                },
            }
        }
    }

    fn gather(&self, first: Option<Envelope>, outgoing: &mut Outgoing) -> proto::EnvelopeBatch {
        let mut bytes = first.as_ref().map_or(0, |first| first.bytes.len());
        let mut envelopes = Vec::from_iter(first.map(envelope));
        while bytes < BATCH_BYTES_MAX && envelopes.len() < BATCH_MESSAGES_MAX {
            let Some(next) = outgoing.try_next() else { break };
            bytes += next.bytes.len();
            envelopes.push(envelope(next));
        }
        let to = Some(self.peers.addressed(self.node));
        let cluster = self.peers.cluster();
        let from_addr = cluster.own_addr().to_owned();
        let stopping = cluster.is_stopping(cluster.me());
        // Read the counts after collecting the messages, so that they include the syncs that the
        // messages depend on.
        let (said, heard) = syncs::told(&self.syncs, self.node);
        let damaged = cluster.damaged_on(cluster.me()).into_iter().map(|group| group.0).collect();
        // The closed time, too, must be no older than any of the messages.
        let closed_time = cluster.clock().closed().0;
        let wall_time = Some(clock::now().0);
        proto::EnvelopeBatch {
            to,
            envelopes,
            from_addr,
            stopping,
            said,
            heard,
            damaged,
            wall_time,
            closed_time,
        }
    }

    fn broken<T>(&self, ended: Result<T, tonic::Status>) -> Ended {
        let Err(status) = ended else { return Ended::Broken("the peer closed the stream".into()) };
        if status.code() == syncs::OUTDATED {
            self.syncs.refused(self.node, status.message());
        }
        Ended::Broken(format!("{:?}: {}", status.code(), status.message()))
    }
}

/// Returns the next message, or `None` when a ping is due. Breaks once the queue is closed.
async fn next_or_ping(outgoing: &mut Outgoing) -> ControlFlow<(), Option<Envelope>> {
    match tokio::time::timeout(PING, outgoing.next()).await {
        Ok(None) => Break(()),
        Ok(next) => Continue(next),
        Err(_) => Continue(None),
    }
}

fn envelope(envelope: Envelope) -> proto::Envelope {
    proto::Envelope { group: envelope.group.0, message: envelope.bytes }
}

/// Discards messages for the duration of the pause. Returns false once the queue is closed.
async fn discard(outgoing: &mut Outgoing) -> bool {
    let pause = tokio::time::sleep(PAUSE);
    tokio::pin!(pause);
    loop {
        tokio::select! {
            biased;
            () = &mut pause => return true,
            next = outgoing.next() => if next.is_none() { return false },
        }
    }
}
