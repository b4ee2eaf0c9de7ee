//! Serves another node's reads of a view partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::{GroupId, Offset, ViewId};
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::read_view_request::Ask;
use alluvium_proto::peer::v1::read_view_response::Part;
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::peer::convert;
use alluvium_runtime::peer::view_read::{
    FOLDED_MAX, LONG_POLL_MAX, ViewReadRequest, ViewSelection,
};
use alluvium_runtime::view::{Audited, PartRead, ViewPart, Views, reach_together, read_together};
use alluvium_store::PartitionLog;
use alluvium_views::fold::{Collected, KeyRange, Keys, Merge, Progress};
use tokio::sync::mpsc;
use tonic::Status;

/// The target bytes of groups per message.
const PIECE_BYTES: usize = 1 << 20;

/// The number of response messages buffered.
const PARTS_IN_FLIGHT: usize = 4;

/// The response stream for the requesting node.
pub(super) type Parts = mpsc::Receiver<Result<proto::ReadViewResponse, Status>>;

type Sender = mpsc::Sender<Result<proto::ReadViewResponse, Status>>;

/// Serves a read of one or more local views of a partition.
pub(super) async fn send(
    streams: &Streams,
    views: &Views,
    mut request: proto::ReadViewRequest,
) -> Result<Parts, Status> {
    let (parts, received) = mpsc::channel(PARTS_IN_FLIGHT);
    let further = std::mem::take(&mut request.further);
    let read = read_request(request)?;
    if further.is_empty() {
        let (part, sender) = (part_of(streams, views, read.group, read.view), parts.clone());
        let log = log_of(streams, read.group);
        respond(parts, async move { serve(part?, log?, read, &sender).await });
    } else {
        let (group, at_least, sender) = (read.group, read.at_least, parts.clone());
        let joint = JointRead::new(streams, views, group, joint_views(read, further)?);
        respond(parts, async move { joint?.serve(at_least, sender).await });
    }
    Ok(received)
}

/// Runs a read in the background, and ends the response with its failure, if any.
fn respond(parts: Sender, served: impl Future<Output = Result<(), String>> + Send + 'static) {
    tokio::spawn(async move {
        if let Err(reason) = served.await {
            // The reader may have disconnected.
            let _ = parts.send(Ok(response(Part::NotServed(reason)))).await;
        }
    });
}

/// Returns all views of a joint read with their keys, in the order of the response.
fn joint_views(
    read: ViewReadRequest,
    further: Vec<proto::FurtherView>,
) -> Result<Vec<(ViewId, Keys)>, Status> {
    let invalid = || Status::invalid_argument("a joint read needs distinct views, each with keys");
    let ViewSelection::Groups(keys) = read.ask else { return Err(invalid()) };
    let mut seen = BTreeSet::from([read.view]);
    let mut all = vec![(read.view, keys)];
    for proto::FurtherView { view, keys } in further {
        let keys = keys.and_then(keys_of_wire).filter(|_| seen.insert(ViewId(view)));
        all.push((ViewId(view), keys.ok_or_else(invalid)?));
    }
    Ok(all)
}

/// A read of several views of one partition at the same offset.
struct JointRead {
    parts: Vec<Arc<ViewPart>>,
    keys: Vec<Keys>,
    log: Arc<PartitionLog>,
}

impl JointRead {
    fn new(
        streams: &Streams,
        views: &Views,
        group: GroupId,
        wanted: Vec<(ViewId, Keys)>,
    ) -> Result<JointRead, String> {
        let parts = wanted.iter().map(|(view, _)| part_of(streams, views, group, *view));
        let parts = parts.collect::<Result<_, _>>()?;
        let log = log_of(streams, group)?;
        Ok(JointRead { parts, keys: wanted.into_iter().map(|(_, keys)| keys).collect(), log })
    }

    async fn serve(self, at_least: Offset, sender: Sender) -> Result<(), String> {
        let reached = tokio::time::timeout(FOLDED_MAX, reach_together(&self.parts, at_least)).await;
        reached
            .map_err(|_| format!("a view is behind offset {at_least} or behind the others"))?
            .map_err(|error| error.to_string())?;
        let sent = tokio::task::spawn_blocking(move || self.send(&sender));
        sent.await.map_err(|error| error.to_string())?
    }

    fn send(&self, sender: &Sender) -> Result<(), String> {
        let merges = self.parts.iter().map(|part| Merge::new(part.definition().clone()));
        let mut merges =
            merges.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        let reads = self.parts.iter().zip(&self.keys).zip(&mut merges);
        let mut reads: Vec<_> =
            reads.map(|((part, keys), into)| PartRead { part, keys, into }).collect();
        let found = read_together(&mut reads, &self.log).map_err(|error| error.to_string())?;
        for (progress, groups) in found.iter().zip(merges) {
            send_all(with_boundary(head_of(progress), &self.log)?, groups.collected(), sender);
        }
        Ok(())
    }
}

fn log_of(streams: &Streams, group: GroupId) -> Result<Arc<PartitionLog>, String> {
    let log = streams.partition(group).and_then(|partition| partition.log().cloned());
    log.ok_or_else(|| "its partition has no readable replica here".into())
}

/// Adds the boundary by which the reader checks that it has a cut.
fn with_boundary(head: proto::ViewHead, log: &PartitionLog) -> Result<proto::ViewHead, String> {
    let boundary = log.timeline().fold_boundary(Offset(head.next));
    let boundary = boundary.ok_or("its partition is replaying its log")?;
    Ok(proto::ViewHead { boundary: Some(convert::boundary_to_wire(boundary)), ..head })
}

fn head_of(progress: &Progress) -> proto::ViewHead {
    proto::ViewHead {
        next: progress.next.0,
        watermark: progress.watermark,
        quarantined: progress.counts.quarantined,
        start: Some(progress.start.0),
        ..proto::ViewHead::default()
    }
}

pub(crate) fn response(part: Part) -> proto::ReadViewResponse {
    proto::ReadViewResponse { part: Some(part) }
}

/// Returns the local view partition that folds the stream partition `group`.
pub(super) fn part_of(
    streams: &Streams,
    views: &Views,
    group: GroupId,
    view: ViewId,
) -> Result<Arc<ViewPart>, String> {
    let partition = streams.partition(group).ok_or("its partition is not known here")?;
    let served = views.generation(view).ok_or("the view is not known here")?;
    let part =
        served.parts.get(partition.number.0 as usize).ok_or("the view has no such partition")?;
    part.clone()
}

pub(crate) async fn serve(
    part: Arc<ViewPart>,
    log: Arc<PartitionLog>,
    read_request: ViewReadRequest,
    parts: &Sender,
) -> Result<(), String> {
    // A parked view has its checkpoint too, and must not hold up the move of a replica.
    if !matches!(read_request.ask, ViewSelection::Durable) {
        let reached = tokio::time::timeout(FOLDED_MAX, part.reach(read_request.at_least)).await;
        reached
            .map_err(|_| format!("it is behind offset {}", read_request.at_least))?
            .map_err(|error| error.to_string())?;
    }
    if let ViewSelection::News { since } = read_request.ask {
        // On timeout, the response reports the current offset.
        let _ = tokio::time::timeout(LONG_POLL_MAX, part.reach(since.advance(1))).await;
    }
    let at_least = read_request.at_least;
    let (parts, ask) = (parts.clone(), read_request.ask);
    let sent = tokio::task::spawn_blocking(move || {
        if matches!(ask, ViewSelection::Durable)
            && !part.stored().flush_to(at_least).map_err(|error| error.to_string())?
        {
            return Err(format!("its checkpoint is behind offset {at_least}"));
        }
        let (head, collected) = read_partition(&part, &ask)?;

        send_all(with_boundary(head, &log)?, collected, &parts);
        Ok(())
    });
    sent.await.map_err(|error| error.to_string())?
}

/// Reads a view partition and returns the response header and the groups.
fn read_partition(
    part: &ViewPart,
    ask: &ViewSelection,
) -> Result<(proto::ViewHead, Collected), String> {
    let merge = || Merge::new(part.definition().clone()).map_err(|error| error.to_string());
    // Read the progress before the groups, so that they include everything it declares final.
    let mut head = head_of(&part.progress());
    let mut groups = merge()?;
    match ask {
        ViewSelection::News { .. } | ViewSelection::Durable => {}
        ViewSelection::Groups(keys) => {
            let read = part.read(keys, &mut groups).map_err(|error| error.to_string())?;
            head = proto::ViewHead { watermark: head.watermark, ..head_of(&read) };
        }
        ViewSelection::Changed { since, groups_max } => {
            let changes = part.changed(*since, *groups_max, &mut groups);
            let changes = changes.map_err(|error| error.to_string())?;
            head.next = changes.next.0;
            head.removed = changes.removed.into_iter().map(Into::into).collect();
            head.removed_from = changes.removed_from.0;
        }
        ViewSelection::Audit => {
            let Audited { progress, digest, digest_read, damage } =
                part.audit(&mut groups).map_err(|error| error.to_string())?;
            let quarantined = part.quarantined(&progress)?;
            head.next = progress.next.0;
            head.watermark = progress.watermark;
            head.audit = Some(proto::ViewAudit {
                start: progress.start.0,
                digest: digest.to_be_bytes().to_vec().into(),
                digest_read: digest_read.to_be_bytes().to_vec().into(),
                quarantined: quarantined.into_iter().map(|offset| offset.0).collect(),
                damage,
            });
        }
    }
    Ok((head, groups.collected()))
}

fn send_all(head: proto::ViewHead, collected: Collected, parts: &Sender) {
    let head = proto::ViewHead { cutoff: collected.cutoff, ..head };
    let send = |part| parts.blocking_send(Ok(response(part))).is_ok();
    if !send(Part::Head(head)) {
        return;
    }
    let (mut piece, mut bytes) = (Vec::new(), 0);
    for (key, value) in collected.groups {
        bytes += key.len() + value.len();
        piece.push(proto::ViewGroup { key: key.into(), value: value.into() });
        if PIECE_BYTES <= bytes {
            bytes = 0;
            let groups = std::mem::take(&mut piece);
            if !send(Part::Groups(proto::ViewGroups { groups })) {
                return;
            }
        }
    }
    if !piece.is_empty() {
        send(Part::Groups(proto::ViewGroups { groups: piece }));
    }
}

pub(crate) fn read_request(request: proto::ReadViewRequest) -> Result<ViewReadRequest, Status> {
    let unknown = || Status::invalid_argument("unknown kind of view read");
    let ask = match request.ask.ok_or_else(unknown)? {
        Ask::Keys(_) if request.durable => ViewSelection::Durable,
        Ask::Keys(keys) => ViewSelection::Groups(keys_of_wire(keys).ok_or_else(unknown)?),
        Ask::Changed(changed) => ViewSelection::Changed {
            since: Offset(changed.since),
            groups_max: usize::try_from(changed.groups_max).unwrap_or(usize::MAX),
        },
        Ask::News(since) => ViewSelection::News { since: Offset(since) },
        Ask::Audit(_) => ViewSelection::Audit,
    };
    Ok(ViewReadRequest {
        group: GroupId(request.group),
        view: ViewId(request.view),
        at_least: Offset(request.at_least),
        ask,
    })
}

fn keys_of_wire(keys: proto::ViewKeys) -> Option<Keys> {
    use proto::view_keys::Keys as Wire;
    Some(match keys.keys? {
        Wire::All(_) => Keys::All,
        Wire::These(list) => Keys::These(list.keys.into_iter().map(Into::into).collect()),
        Wire::Range(span) => {
            Keys::Range(KeyRange { start: span.start.into(), end: span.end.map(Into::into) })
        }
    })
}
