//! Reads the local and remote partitions of a view and merges their groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber, ViewId};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_core::timeline::Boundary;
use alluvium_query::host::{Freshness, HostError, ViewPartition};
use alluvium_runtime::error::ReadError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::partition::{LAG_MAX, PartitionHandle};
use alluvium_runtime::peer::PeerError;
use alluvium_runtime::peer::view_read::{RemoteView, ViewReadRequest, ViewSelection};
use alluvium_runtime::view::{Audited, REMOTE_PARTITION, ServedView, ViewPart, ViewReadError};
use alluvium_views::fold::{Changes, Definition, Keys, Merge};
use arrow::record_batch::RecordBatch;

use crate::read::cut::CutError;
use crate::read::pin::{required_offset, snapshot_end};
use crate::read::remote::holders;
use crate::read::{MOVED_TRIES_MAX, MOVED_WAIT, read_error};

/// The location of one view partition.
#[derive(Clone, Debug)]
pub(crate) enum Location {
    Local { part: Arc<ViewPart>, handle: Arc<PartitionHandle>, view: ViewId },
    Remote { handle: Arc<PartitionHandle>, view: ViewId },
}

/// A failure to read a view partition.
#[derive(Debug)]
pub(crate) enum ViewPartitionError {
    /// The partition moved or was reopened. The caller should locate it again and retry.
    Moved { reason: String },
    /// The groups may include a part of a transaction. The caller should retry with holds.
    Torn,
    /// A retry would not help.
    Host(HostError),
}

impl ViewPartitionError {
    /// Returns the failure of a read that has missed the new partitions of its stream.
    pub fn outgrown() -> ViewPartitionError {
        ViewPartitionError::Moved { reason: "the stream is gaining partitions; try again".into() }
    }

    /// Converts the failure into the error that the client sees.
    pub fn into_host(self) -> HostError {
        match self {
            ViewPartitionError::Moved { reason } => HostError::Unavailable { reason },
            ViewPartitionError::Torn => {
                let reason = "the view could not be stopped between two transactions; try again";
                HostError::Unavailable { reason: reason.into() }
            }
            ViewPartitionError::Host(error) => error,
        }
    }
}

impl From<HostError> for ViewPartitionError {
    fn from(error: HostError) -> ViewPartitionError {
        ViewPartitionError::Host(error)
    }
}

impl From<CutError> for ViewPartitionError {
    fn from(CutError { is_transient, error }: CutError) -> ViewPartitionError {
        if is_transient {
            ViewPartitionError::Moved { reason: error.to_string() }
        } else {
            ViewPartitionError::Host(error)
        }
    }
}

impl From<ViewReadError> for ViewPartitionError {
    fn from(error: ViewReadError) -> ViewPartitionError {
        let reason = error.to_string();
        match error {
            // The actor withdraws damaged state, and another replica then serves the read.
            ViewReadError::Stopped { .. }
            | ViewReadError::Damaged { .. }
            | ViewReadError::Behind { .. } => ViewPartitionError::Moved { reason },
            ViewReadError::Parked { .. } | ViewReadError::Failed { .. } => {
                ViewPartitionError::Host(HostError::Unavailable { reason })
            }
        }
    }
}

fn of_read(served: &ServedStream, error: &ReadError) -> ViewPartitionError {
    let host = read_error(served, error);
    match error {
        ReadError::Moved { .. } => ViewPartitionError::Moved { reason: host.to_string() },
        ReadError::NoOwner { .. } | ReadError::Busy { .. } | ReadError::NotServed { .. } => {
            ViewPartitionError::Host(host)
        }
    }
}

/// Counts the retries of a read that is torn, or whose partitions are moving.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    count: u32,
    /// The number of torn attempts.
    pub torn: u32,
}

impl Retries {
    /// Waits briefly before the next attempt.
    ///
    /// # Errors
    /// If `error` is not retryable or the retries are exhausted.
    pub async fn after(&mut self, error: ViewPartitionError) -> Result<(), HostError> {
        self.count += 1;
        if matches!(error, ViewPartitionError::Host(_)) || MOVED_TRIES_MAX < self.count {
            return Err(error.into_host());
        }
        if matches!(error, ViewPartitionError::Torn) {
            self.torn += 1;
            // The next two attempts each hold more replicas, and need not wait for anything.
            if self.torn <= 2 {
                return Ok(());
            }
        }
        tokio::time::sleep(MOVED_WAIT).await;
        Ok(())
    }
}

/// Returns the location of each partition of a view, in partition order.
pub(crate) fn locations(
    view: &ServedView,
    served: &ServedStream,
) -> Result<Vec<Location>, ViewPartitionError> {
    let name = &view.view.definition.name;
    let found = served.partitions.iter().zip(&view.parts).map(|(handle, part)| match part {
        Ok(part) if handle.is_here() && part.is_whole() => {
            Ok(Location::Local { part: part.clone(), handle: handle.clone(), view: view.view.id })
        }
        Err(reason) if reason != REMOTE_PARTITION => {
            let reason = format!("view \"{name}\": {reason}");
            Err(HostError::Unavailable { reason }.into())
        }
        Err(_) if handle.is_here() => {
            // The stream partition has arrived, but its view partition has not started yet.
            Err(ViewPartitionError::Moved {
                reason: format!("view \"{name}\" is moving; try again"),
            })
        }
        Ok(_) | Err(_) => Ok(Location::Remote { handle: handle.clone(), view: view.view.id }),
    });
    let locations = found.collect::<Result<Vec<_>, _>>()?;
    if locations.len() == served.partitions.len() {
        return Ok(locations);
    }
    let reason = format!("view \"{name}\" is not served yet; try again");
    Err(ViewPartitionError::Moved { reason })
}

/// Returns the offset that a read must reach in each partition.
pub(crate) async fn ends(
    served: &ServedStream,
    freshness: &Freshness,
) -> Result<Vec<Offset>, ViewPartitionError> {
    if matches!(freshness, Freshness::Linearizable)
        && let Some(ends) = served.sole_voter_ends()
    {
        return Ok(ends);
    }
    let ends = served.partitions.iter().map(|handle| end(served, handle, freshness));
    futures::future::try_join_all(ends).await
}

async fn end(
    served: &ServedStream,
    handle: &Arc<PartitionHandle>,
    freshness: &Freshness,
) -> Result<Offset, ViewPartitionError> {
    let stream: &Stream = &served.stream;
    let past = required_offset(stream, handle, freshness);
    if let Some(offset) = past.filter(|_| handle.is_here()) {
        let view = handle.read_soon(past).await.map_err(|error| of_read(served, &error))?;
        // The local replica lags, but another node may have reached the offset.
        let Some(view) = view else { return Ok(offset) };
        return Ok(snapshot_end(stream, handle.number, (view.start, view.end), freshness)?);
    }
    match past {
        Some(offset) => Ok(offset),
        None => handle.end().await.map_err(|error| of_read(served, &error)),
    }
}

/// Reads a view partition from the first remote replica that responds, trying the nearest first.
pub(crate) async fn read_remote(
    handle: &PartitionHandle,
    view: ViewId,
    at_least: Offset,
    ask: ViewSelection,
) -> Result<RemoteView, ViewPartitionError> {
    let request = ViewReadRequest { group: handle.group, view, at_least, ask };
    ask_holders(handle, |node| handle.peers.read_view(node, &request)).await
}

/// Returns the first answer of a partition's remote replicas, asking the nearest first.
pub(super) async fn ask_holders<T, F: Future<Output = Result<T, PeerError>>>(
    handle: &PartitionHandle,
    ask: impl Fn(NodeId) -> F,
) -> Result<T, ViewPartitionError> {
    let mut reason = String::from(if handle.is_here() {
        "no node can supply the view's state; if system.views shows no progress, restore a backup \
         or run REBUILD VIEW"
    } else {
        "no known node has a replica"
    });
    for node in holders(handle) {
        // Box this rarely used future, which would otherwise enlarge that of every read.
        match Box::pin(ask(node)).await {
            Ok(found) => return Ok(found),
            Err(error) => reason = error.to_string(),
        }
    }
    let (stream, number) = (handle.stream_name(), handle.number);
    Err(ViewPartitionError::Moved {
        reason: format!("partition {number} of \"{stream}\": {reason}"),
    })
}

/// Waits until the local replica is ready, or returns the result of a remote replica that answers
/// first. The replicas are retried periodically, because they may recover long before a local
/// backfill completes. A parked replica fails the read only if no other one answers.
pub(super) async fn reach_anywhere<T, F: Future<Output = Result<T, ViewPartitionError>>>(
    here: impl Future<Output = Result<(), ViewReadError>>,
    remote: impl Fn() -> F,
) -> Result<Option<T>, ViewPartitionError> {
    tokio::pin!(here);
    loop {
        let there = async {
            tokio::time::sleep(LAG_MAX).await;
            remote().await
        };
        tokio::select! {
            biased;
            reached = &mut here => return match reached {
                Err(parked @ ViewReadError::Parked { .. }) => {
                    Box::pin(remote()).await.map(Some).map_err(|_| parked.into())
                }
                reached => Ok(reached.map(|()| None)?),
            },
            there = there => if let Ok(found) = there {
                return Ok(Some(found));
            }
        }
    }
}

impl Location {
    /// Returns the partition's number.
    pub fn partition(&self) -> PartitionNumber {
        match self {
            Location::Local { part, .. } => part.partition(),
            Location::Remote { handle, .. } => handle.number,
        }
    }

    /// Returns true if this node has the partition.
    pub fn is_local(&self) -> bool {
        matches!(self, Location::Local { .. })
    }

    /// Returns the offset at which the fold started, or `None` if no replica tells.
    pub async fn start(&self) -> Option<Offset> {
        match self {
            Location::Local { part, .. } => Some(part.progress().start),
            Location::Remote { handle, view } => {
                let nothing = ViewSelection::Groups(Keys::These(Vec::new()));
                Some(read_remote(handle, *view, Offset::ZERO, nothing).await.ok()?.start)
            }
        }
    }

    /// Waits until a local partition has reached `end`, or fetches the data of a remote one.
    async fn fetch(self, end: Offset, ask: ViewSelection) -> Result<Fetched, ViewPartitionError> {
        Ok(match self {
            Location::Local { part, handle, view } => {
                // Any replica can serve groups. Other requests concern this replica's own state.
                if matches!(ask, ViewSelection::Groups(_)) {
                    let remote = || read_remote(&handle, view, end, ask.clone());
                    let there = reach_anywhere(part.reach(end), remote).await?;
                    if let Some(view) = there {
                        return Ok(Fetched::Remote {
                            partition: handle.number,
                            view: Box::new(view),
                        });
                    }
                } else {
                    part.reach(end).await?;
                }
                Fetched::Local(part)
            }
            Location::Remote { handle, view } => {
                let partition = handle.number;
                let view = read_remote(&handle, view, end, ask).await?;
                Fetched::Remote { partition, view: Box::new(view) }
            }
        })
    }
}

/// A view partition that can be read without waiting.
#[derive(Debug)]
enum Fetched {
    Local(Arc<ViewPart>),
    Remote { partition: PartitionNumber, view: Box<RemoteView> },
}

/// The merged groups of all partitions and the frontier that they reflect.
#[derive(Debug)]
pub(crate) struct Gathered {
    pub groups: Merge,
    pub frontier: Frontier,
    /// The boundaries at the frontier, for the partitions that other nodes have read.
    pub remote_boundaries: BTreeMap<PartitionNumber, Boundary>,
    /// The lowest watermark among the partitions that have one, so that an empty partition does not
    /// hold it back.
    pub watermark: Option<i64>,
    /// The watermarks of those partitions.
    pub watermarks: BTreeMap<PartitionNumber, i64>,
    /// The number of events before the frontier that the view has quarantined.
    pub quarantined: u64,
}

impl Gathered {
    /// Starts a read that merges into `groups`.
    pub(super) fn new(groups: Merge) -> Gathered {
        Gathered {
            groups,
            frontier: Frontier::default(),
            remote_boundaries: BTreeMap::new(),
            watermark: None,
            watermarks: BTreeMap::new(),
            quarantined: 0,
        }
    }

    /// Records a partition whose groups were merged.
    pub(super) fn include(
        &mut self,
        partition: PartitionNumber,
        next: Offset,
        watermark: Option<i64>,
        quarantined: u64,
    ) {
        self.frontier.0.insert(partition, next);
        self.watermark = [self.watermark, watermark].into_iter().flatten().min();
        self.watermarks.extend(watermark.map(|time| (partition, time)));
        self.quarantined += quarantined;
    }

    /// Merges the groups of a remote partition.
    pub(super) fn add_remote(
        &mut self,
        partition: PartitionNumber,
        keys: &Keys,
        view: &RemoteView,
    ) -> Result<(), HostError> {
        let taken = self.groups.add_collected(keys, &view.collected);
        taken.map_err(|error| HostError::Invalid { reason: error.to_string() })?;
        self.include(partition, view.next, view.watermark, view.quarantined);
        self.remote_boundaries.insert(partition, view.boundary);
        Ok(())
    }
}

/// Reads and merges the groups of all partitions. A `short` read runs inline, because that is
/// cheaper than a handoff to the blocking pool.
pub(crate) async fn gather(
    locations: &[Location],
    ends: &[Offset],
    groups: Merge,
    keys: &Keys,
    short: bool,
) -> Result<Gathered, ViewPartitionError> {
    let fetched = match all_ready(locations, ends) {
        Some(fetched) => fetched,
        None => {
            let ask = || ViewSelection::Groups(keys.clone());
            let fetched = locations.iter().zip(ends);
            let fetched = fetched.map(|(location, end)| location.clone().fetch(*end, ask()));
            futures::future::try_join_all(fetched).await?
        }
    };
    if short {
        return merge(&fetched, groups, keys);
    }
    let keys = keys.clone();
    // Evicted groups are read from disk, which blocks.
    let merged = tokio::task::spawn_blocking(move || merge(&fetched, groups, &keys)).await;
    merged.map_err(|error| HostError::Unavailable { reason: error.to_string() })?
}

/// Like a short [`gather`], if all partitions are local and up to date, and none fails.
pub(crate) fn gather_ready(
    locations: &[Location],
    ends: &[Offset],
    groups: Merge,
    keys: &Keys,
) -> Option<Gathered> {
    merge(&all_ready(locations, ends)?, groups, keys).ok()
}

/// Returns the partitions if all are local and up to date. This fast path serves most lookups,
/// which take less time than setting up the futures of the general path.
fn all_ready(locations: &[Location], ends: &[Offset]) -> Option<Vec<Fetched>> {
    let fetched = locations.iter().zip(ends).map(|(location, end)| match location {
        Location::Local { part, .. } if part.has_reached(*end) => {
            Some(Fetched::Local(part.clone()))
        }
        Location::Local { .. } | Location::Remote { .. } => None,
    });
    fetched.collect()
}

fn merge(fetched: &[Fetched], groups: Merge, keys: &Keys) -> Result<Gathered, ViewPartitionError> {
    let mut all = Gathered::new(groups);
    // Merge in partition order, so that the result is bit-for-bit deterministic.
    for part in fetched {
        match part {
            Fetched::Local(part) => {
                // Read the watermark first, so that the groups include all that it makes final.
                let time = part.progress().watermark;
                let read = part.read(keys, &mut all.groups)?;
                all.include(part.partition(), read.next, time, read.counts.quarantined);
            }
            Fetched::Remote { partition, view } => all.add_remote(*partition, keys, view)?,
        }
    }
    Ok(all)
}

/// Waits until some partition has advanced past `since`. Remote partitions are polled.
///
/// # Errors
/// If a view partition stops.
pub(crate) async fn ahead(
    locations: &[Location],
    since: impl Fn(PartitionNumber) -> Offset,
) -> Result<(), ViewPartitionError> {
    let waits = locations.iter().map(|location| {
        let since = since(location.partition());
        Box::pin(async move {
            match location {
                Location::Local { part, .. } => Ok(part.reach(since.advance(1)).await?),
                Location::Remote { handle, view } => loop {
                    let ask = ViewSelection::News { since };
                    let found = read_remote(handle, *view, since, ask).await?;
                    if since < found.next {
                        return Ok(());
                    }
                },
            }
        })
    });
    let waits: Vec<_> = waits.collect();
    if waits.is_empty() {
        return Err(ViewPartitionError::Moved { reason: "the view has no partitions yet".into() });
    }
    futures::future::select_all(waits).await.0
}

/// The changes in one view partition.
#[derive(Debug)]
pub(crate) struct Changed {
    pub partition: PartitionNumber,
    pub changes: Changes,
    /// The changed groups, with only this partition's share of each.
    pub groups: Vec<RecordBatch>,
    pub watermark: Option<i64>,
}

/// Waits until the partition reaches `end`, and returns the groups changed from `since` on.
pub(crate) async fn changed(
    location: Location,
    since: Offset,
    end: Offset,
    groups_max: usize,
    definition: Arc<Definition>,
) -> Result<Changed, ViewPartitionError> {
    let fetched = location.fetch(end, ViewSelection::Changed { since, groups_max }).await?;
    let changed = move || changed_of(fetched, since, groups_max, definition);
    let changed = tokio::task::spawn_blocking(changed).await;
    changed.map_err(|error| HostError::Unavailable { reason: error.to_string() })?
}

fn changed_of(
    fetched: Fetched,
    since: Offset,
    groups_max: usize,
    definition: Arc<Definition>,
) -> Result<Changed, ViewPartitionError> {
    let invalid = |error: String| HostError::Invalid { reason: error };
    let mut groups = Merge::new(definition).map_err(|error| invalid(error.to_string()))?;
    let (partition, changes, watermark) = match fetched {
        Fetched::Local(part) => {
            // Read the watermark first, so that the groups include all that it makes final.
            let watermark = part.progress().watermark;
            (part.partition(), part.changed(since, groups_max, &mut groups)?, watermark)
        }
        Fetched::Remote { partition, view } => {
            let RemoteView { next, watermark, collected, removed, removed_from, .. } = *view;
            let taken = groups.add_collected(&Keys::All, &collected);
            taken.map_err(|error| invalid(error.to_string()))?;
            (partition, Changes { next, removed, removed_from }, watermark)
        }
    };
    let groups = groups.finish().map_err(|error| invalid(error.to_string()))?;
    Ok(Changed { partition, changes, groups, watermark })
}

/// Reads the whole state of a view partition, so that an audit can compare it with the log.
pub(crate) async fn audit(
    location: Location,
    end: Offset,
    definition: Arc<Definition>,
) -> Result<ViewPartition, ViewPartitionError> {
    let fetched = location.fetch(end, ViewSelection::Audit).await?;
    let audited = tokio::task::spawn_blocking(move || audit_fetched(fetched, definition)).await;
    audited.map_err(|error| HostError::Unavailable { reason: error.to_string() })?
}

fn audit_fetched(
    fetched: Fetched,
    definition: Arc<Definition>,
) -> Result<ViewPartition, ViewPartitionError> {
    let invalid = |error: String| HostError::Invalid { reason: error };
    let unavailable = |error: String| HostError::Unavailable { reason: error };
    let mut groups = Merge::disjoint(definition).map_err(|error| invalid(error.to_string()))?;
    let mut found = match fetched {
        Fetched::Local(part) => {
            let Audited { progress, digest, digest_read, damage } = part.audit(&mut groups)?;
            let quarantined = part.quarantined(&progress).map_err(unavailable)?;
            ViewPartition {
                partition: part.partition(),
                start: progress.start,
                next: progress.next,
                watermark: progress.watermark.map(Time),
                digest,
                digest_read,
                batches: Vec::new(),
                quarantined,
                damage,
            }
        }
        Fetched::Remote { partition, view } => {
            let audit = view.audit.unwrap_or_default();
            let taken = groups.add_collected(&Keys::All, &view.collected);
            let damage = audit.damage.or_else(|| taken.err().map(|error| error.to_string()));
            ViewPartition {
                partition,
                start: audit.start,
                next: view.next,
                watermark: view.watermark.map(Time),
                digest: audit.digest,
                digest_read: audit.digest_read,
                batches: Vec::new(),
                quarantined: audit.quarantined,
                damage,
            }
        }
    };
    if found.damage.is_none() {
        match groups.finish() {
            Ok(batches) => found.batches = batches,
            Err(error) => found.damage = Some(error.to_string()),
        }
    }
    Ok(found)
}
