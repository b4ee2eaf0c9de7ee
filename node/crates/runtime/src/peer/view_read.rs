//! Reads a view partition that has no local replica.
//!
//! Groups are transferred in their stored encoding. The requester merges them with the groups of
//! other partitions as if all were local.

use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, Offset, ViewId};
use alluvium_core::timeline::Boundary;
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::read_view_request::Ask;
use alluvium_proto::peer::v1::read_view_response::Part;
use alluvium_views::fold::{Collected, KeyRange, Keys};
use tonic::Streaming;

use super::{PeerError, Peers, Route, convert, with_deadline};

/// The most bytes accepted for one view partition.
const BYTES_MAX: usize = 512 << 20;

/// The time a view partition may take to fold up to the requested offset.
pub const FOLDED_MAX: Duration = Duration::from_secs(5);

/// The duration of a long poll for new events.
pub const LONG_POLL_MAX: Duration = Duration::from_secs(1);

/// The longest wait for the next message. It exceeds the time allowed for folding.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// A read request for one view partition.
#[derive(Clone, Debug)]
pub struct ViewReadRequest {
    /// The partition's Raft group.
    pub group: GroupId,
    /// The view's generation.
    pub view: ViewId,
    /// Every event before this offset must be folded.
    pub at_least: Offset,
    /// The data to return.
    pub ask: ViewSelection,
}

/// The data that a [`ViewReadRequest`] selects.
#[derive(Clone, Debug)]
pub enum ViewSelection {
    /// The groups with these keys.
    Groups(Keys),
    /// Groups that events changed.
    Changed {
        /// Considers events at or after this offset.
        since: Offset,
        /// The approximate limit on groups. The earliest changes come first.
        groups_max: usize,
    },
    /// A long poll without groups. It returns once events at or after `since` are folded, or after
    /// a short timeout.
    News {
        /// The offset to wait for.
        since: Offset,
    },
    /// All groups, for comparing them with the log.
    Audit,
    /// No groups. The read fails unless the state up to `at_least` would survive a crash.
    Durable,
}

/// The response from a remote view partition.
#[derive(Clone, Debug)]
pub struct RemoteView {
    /// The groups reflect every event before this offset. For changed groups, see
    /// [`alluvium_views::fold::Changes::next`].
    pub next: Offset,
    /// The boundary at or after `next`.
    pub boundary: Boundary,
    /// No earlier event time is expected, in microseconds.
    pub watermark: Option<i64>,
    /// The offset at which the fold started, or zero if the node does not report it.
    pub start: Offset,
    /// The number of quarantined events.
    pub quarantined: u64,
    /// The groups.
    pub collected: Collected,
    /// The keys of removed groups.
    pub removed: Vec<Vec<u8>>,
    /// The offset from which removals are known.
    pub removed_from: Offset,
    /// The additional results of an audit.
    pub audit: Option<RemoteAudit>,
}

/// The results of auditing a view partition, apart from its groups.
#[derive(Clone, Debug, Default)]
pub struct RemoteAudit {
    /// The offset at which folding started.
    pub start: Offset,
    /// The digest that the fold maintains.
    pub digest: u128,
    /// The digest computed from the state as read.
    pub digest_read: u128,
    /// The offsets of quarantined events.
    pub quarantined: Vec<Offset>,
    /// A description of any unreadable state.
    pub damage: Option<String>,
}

impl Peers {
    /// Reads a view partition on another node.
    ///
    /// # Errors
    /// Fails if the node does not respond or cannot serve the read.
    pub async fn read_view(
        &self,
        node: NodeId,
        read: &ViewReadRequest,
    ) -> Result<RemoteView, PeerError> {
        Ok(self.read_views(node, read, &[]).await?.swap_remove(0))
    }

    /// Like [`Peers::read_view`], and reads the groups of `further` views at the same offset.
    /// Returns one result for each view, or only the first if the node's release cannot read them
    /// together.
    ///
    /// # Errors
    /// Fails if the node does not respond or cannot serve the read.
    pub async fn read_views(
        &self,
        node: NodeId,
        read: &ViewReadRequest,
        further: &[(ViewId, Keys)],
    ) -> Result<Vec<RemoteView>, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let further = further.iter().map(|(view, keys)| proto::FurtherView {
            view: view.0,
            keys: Some(keys_to_wire(keys)),
        });
        let to = Some(self.addressed(node));
        let request = proto::ReadViewRequest { to, further: further.collect(), ..request(read) };
        let parts = with_deadline(node, client.read_view(request)).await?;
        let views = receive(node, parts).await?;
        for view in &views {
            self.cluster().hear_deletion(view.boundary.heard_deletion);
            self.cluster().hear_routing(read.group, view.boundary.routing);
        }
        Ok(views)
    }
}

/// Collects the whole response stream, which has at least one view.
async fn receive(
    node: NodeId,
    mut parts: Streaming<proto::ReadViewResponse>,
) -> Result<Vec<RemoteView>, PeerError> {
    let peer = || node.to_string();
    let refused = |reason: String| PeerError::Refused { peer: peer(), reason };
    let (mut found, mut bytes) = (Vec::<RemoteView>::new(), 0);
    loop {
        let next = tokio::time::timeout(SILENCE_MAX, parts.message()).await;
        let next = next.map_err(|_| PeerError::Unreachable {
            peer: peer(),
            reason: format!("no response within {SILENCE_MAX:?}"),
        })?;
        let Some(response) = next.map_err(|status| convert::peer_error(peer(), &status))? else {
            return if found.is_empty() {
                Err(refused("its response is empty".into()))
            } else {
                Ok(found)
            };
        };
        match (response.part, found.last_mut()) {
            (Some(Part::Head(head)), _) => found.push(remote_view(head)),
            (Some(Part::Groups(piece)), Some(view)) => {
                for group in piece.groups {
                    bytes += group.key.len() + group.value.len();
                    view.collected.groups.push((group.key.into(), group.value.into()));
                }
                if BYTES_MAX < bytes {
                    return Err(refused(format!(
                        "the groups of one partition exceed the {} MiB limit for a remote read; \
                         query a node that holds it (alluvium node locate)",
                        BYTES_MAX >> 20
                    )));
                }
            }
            (Some(Part::NotServed(reason)), _) => return Err(refused(reason)),
            (Some(Part::Groups(_)) | None, _) => {
                return Err(refused("its response is malformed".into()));
            }
        }
    }
}

fn remote_view(head: proto::ViewHead) -> RemoteView {
    let digest = |bytes: &[u8]| bytes.try_into().map_or(0, u128::from_be_bytes);
    RemoteView {
        next: Offset(head.next),
        boundary: convert::boundary(head.boundary),
        watermark: head.watermark,
        start: Offset(head.start.unwrap_or(0)),
        quarantined: head.quarantined,
        collected: Collected { cutoff: head.cutoff, groups: Vec::new() },
        removed: head.removed.into_iter().map(Into::into).collect(),
        removed_from: Offset(head.removed_from),
        audit: head.audit.map(|audit| RemoteAudit {
            start: Offset(audit.start),
            digest: digest(&audit.digest),
            digest_read: digest(&audit.digest_read),
            quarantined: audit.quarantined.into_iter().map(Offset).collect(),
            damage: audit.damage,
        }),
    }
}

/// Encodes a read of a view partition.
pub fn request(read: &ViewReadRequest) -> proto::ReadViewRequest {
    let ask = match &read.ask {
        ViewSelection::Groups(keys) => Ask::Keys(keys_to_wire(keys)),
        ViewSelection::Changed { since, groups_max } => {
            let (since, groups_max) = (since.0, *groups_max as u64);
            Ask::Changed(proto::ChangedGroups { since, groups_max })
        }
        ViewSelection::News { since } => Ask::News(since.0),
        ViewSelection::Audit => Ask::Audit(true),
        ViewSelection::Durable => Ask::Keys(keys_to_wire(&Keys::These(Vec::new()))),
    };
    proto::ReadViewRequest {
        to: None,
        group: read.group.0,
        view: read.view.0,
        at_least: read.at_least.0,
        ask: Some(ask),
        further: Vec::new(),
        durable: matches!(read.ask, ViewSelection::Durable),
    }
}

fn keys_to_wire(keys: &Keys) -> proto::ViewKeys {
    use proto::view_keys::Keys as Wire;
    let keys = match keys {
        Keys::All => Wire::All(true),
        Keys::These(keys) => {
            Wire::These(proto::KeyList { keys: keys.iter().cloned().map(Into::into).collect() })
        }
        Keys::Range(KeyRange { start, end }) => Wire::Range(proto::KeySpan {
            start: start.clone().into(),
            end: end.clone().map(Into::into),
        }),
    };
    proto::ViewKeys { keys: Some(keys) }
}
