//! Collects the state of all views for a backup.
//!
//! The last checkpoint of each view partition is copied from a replica into one temporary file. A
//! restored view continues from its checkpoint, so the backup must hold every later event. The
//! shards of a dataflow follow each other, and are offered as one state.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::{ControlFlow, RangeInclusive};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use alluvium_base::clock;
use alluvium_core::codec::Malformed;
use alluvium_core::ids::{GroupId, NodeId, Offset, ViewId};
use alluvium_core::meta::Meta;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::view::{View, ViewEntry};
use alluvium_proto::v1 as proto;
use alluvium_service::node::Node;
use alluvium_store::{ViewChunk, ViewPartitionId};
use alluvium_views::dataflow::Progress;
use alluvium_views::fold::StoredProgress;
use futures::TryStreamExt;
use tokio::task::spawn_blocking;
use tonic::Status;

use super::dataflow_state::{self, Dataflow};
use super::{CHUNK_BYTES, Parts, put};

/// The subdirectory of the data directory for temporary files.
const TEMPORARY_DIR: &str = "tmp";

/// The view state of one backup. Its file disappears with it.
pub(super) struct ViewSpool {
    file: Arc<File>,
    /// The end of the last complete state in the file.
    end: u64,
    /// For each view partition its state, `None` if it has no checkpoint, or why it is unreadable.
    states: BTreeMap<(GroupId, ViewId), Result<Option<Spooled>, String>>,
    /// The progress of the shards of each dataflow that has state in the file.
    dataflows: BTreeMap<ViewId, Vec<Progress>>,
}

/// The state of one view partition in the file.
#[derive(Clone, Copy)]
struct Spooled {
    at: u64,
    bytes: u64,
    crc: u32,
    next: Offset,
}

/// Writes the chunks of one export to the file.
struct Writer {
    file: Arc<File>,
    at: u64,
    bytes: u64,
    crc: crc32fast::Hasher,
    /// The progress row, once it is written.
    row: Option<Vec<u8>>,
}

/// Returns the name, id and partition group of each current view partition.
pub(super) fn view_partitions(
    catalog: &Meta,
) -> impl Iterator<Item = (&str, ViewPartitionId, GroupId)> {
    catalog.views().iter().flat_map(|(name, entry)| {
        let (view, folds) = (entry.current.id, entry.current.definition.folds);
        let stream = catalog.streams().values().find(|stream| Some(stream.id) == folds);
        let partitions = stream.into_iter().flat_map(|stream| stream.partitions());
        partitions.map(move |(partition, group)| {
            (name.as_str(), ViewPartitionId { view, partition }, group)
        })
    })
}

impl ViewSpool {
    /// Copies the last checkpoint of every view partition in the catalog.
    pub(super) async fn take(node: &Node, catalog: &Meta) -> Result<ViewSpool, Status> {
        let dir = node.store.dir().join(TEMPORARY_DIR);
        let file = blocking(move || unnamed_file(&dir)).await?;
        let mut spool = ViewSpool {
            file: Arc::new(file),
            end: 0,
            states: BTreeMap::new(),
            dataflows: BTreeMap::new(),
        };
        let wanted: Vec<_> = view_partitions(catalog).collect();
        for (name, id, group) in wanted {
            let mut state = spool.copy(node, id, group).await;
            // An heir without a checkpoint is not empty: its history is still the predecessor's.
            let is_inheriting = catalog.view(name).is_some_and(ViewEntry::is_inheriting);
            if is_inheriting && matches!(state, Ok(None)) {
                state = Err("the view is still following a DELETE".into());
            }
            if let Ok(Some(state)) = &state {
                spool.end += state.bytes;
            }
            spool.states.insert((group, id.view), state);
        }
        for dataflow in dataflow_state::with_history(catalog) {
            let state = spool.copy_dataflow(node, &dataflow).await;
            if let Ok(Some(state)) = &state {
                spool.end += state.bytes;
            }
            let state = state.map_err(|error| format!("{error:#}"));
            spool.states.insert((dataflow.group, dataflow.view.id), state);
        }
        Ok(spool)
    }

    fn writer(&self) -> Writer {
        let crc = crc32fast::Hasher::new();
        Writer { file: self.file.clone(), at: self.end, bytes: 0, crc, row: None }
    }

    /// Copies the state of all shards of a dataflow. Returns `None` if no node has one of them.
    async fn copy_dataflow(
        &mut self,
        node: &Node,
        dataflow: &Dataflow,
    ) -> Result<Option<Spooled>, CopyError> {
        let view = &dataflow.view;
        let engine = node.statements.engine(&Caller::Unrestricted);
        let mut writer = self.writer();
        let mut shards = Vec::new();
        let Some(exports) = engine.export_shards(view).await? else { return Ok(None) };
        for mut messages in exports {
            while let Some(message) = messages.try_next().await? {
                let chunk = ViewChunk::from_message(&message).ok_or(CopyError::Incomplete)?;
                writer = spawn_blocking(move || writer.add(&chunk).map(|()| writer)).await??;
            }
            let row = writer.row.take().ok_or(CopyError::Incomplete)?;
            shards.push(Progress::decode(&row)?);
        }

        // The offset only names the file.
        let frontiers = shards.iter().take(1).flat_map(|progress| progress.frontiers.values());
        let next = frontiers.flat_map(|frontier| frontier.0.values()).map(|offset| offset.0).sum();
        self.dataflows.insert(view.id, shards);
        Ok(Some(writer.finish(Offset(next))))
    }

    /// Copies from the first replica that has a checkpoint. The owner is asked first, because the
    /// backup gets its events, which retention keeps for its views.
    async fn copy(
        &self,
        node: &Node,
        id: ViewPartitionId,
        group: GroupId,
    ) -> Result<Option<Spooled>, String> {
        let (owner, me, known) =
            (node.cluster.owner(group), node.cluster.me(), node.cluster.known());
        let is_alive = |other: &NodeId| known.members.get(other).is_some_and(|member| member.alive);
        let others = node.cluster.candidates(group).into_iter().filter(is_alive).chain([me]);
        let sources: Vec<NodeId> =
            owner.into_iter().chain(others.filter(|other| Some(*other) != owner)).collect();
        let mut outcome = Ok(None);
        for source in sources {
            let writer = self.writer();
            let copied = if source == me {
                writer.copy_local(node, id).await
            } else {
                writer.copy_remote(node, source, group, id.view).await
            };
            match copied.and_then(Writer::finish_fold) {
                Ok(Some(state)) => return Ok(Some(state)),
                Ok(None) => {}
                Err(error) => outcome = outcome.and(Err(format!("{source}: {error:#}"))),
            }
        }
        outcome
    }

    /// Checks that every view can be restored from this state and the events that the backup has of
    /// each group, whose first and end offsets `offsets` returns.
    pub(super) fn check(
        &self,
        catalog: &Meta,
        offsets: impl Fn(GroupId) -> RangeInclusive<Offset>,
    ) -> Result<(), String> {
        for (name, id, group) in view_partitions(catalog) {
            if let Some(reason) = misfit(self.states.get(&(group, id.view)), &offsets(group)) {
                return Err(format!(
                    "back up view \"{name}\", partition {}: {reason}; try again, or back up with \
                     --without-view-state",
                    id.partition
                ));
            }
        }
        for dataflow in dataflow_state::with_history(catalog) {
            let View { id, definition, .. } = &*dataflow.view;
            let shards = self.dataflows.get(id).map_or(&[][..], Vec::as_slice);
            if dataflow.fits(shards, &offsets) {
                continue;
            }
            let reason = match self.states.get(&(dataflow.group, *id)) {
                Some(Ok(Some(_))) => "its state does not fit the events of the backup".into(),
                Some(Ok(None)) => "no node has its state".into(),
                Some(Err(reason)) => format!("its state cannot be read: {reason}"),
                None => "it was created or replaced during the backup".into(),
            };
            return Err(format!(
                "back up view \"{}\": {reason}; try again, or back up with --without-view-state",
                definition.name
            ));
        }
        Ok(())
    }

    /// Describes the states of the views over a partition.
    pub(super) fn offered(&self, group: GroupId) -> Vec<proto::BackUpViewState> {
        let states = self.states.range((group, ViewId(0))..=(group, ViewId(u64::MAX)));
        let offered = states.filter_map(|((_, view), state)| {
            let Ok(Some(Spooled { bytes, crc, next, .. })) = *state else { return None };
            Some(proto::BackUpViewState {
                view: view.0,
                next: next.0,
                file_bytes: bytes,
                file_crc: crc,
            })
        });
        offered.collect()
    }

    /// Sends the state of one view partition to the client.
    pub(super) async fn send(
        &self,
        group: GroupId,
        view: ViewId,
        parts: &Parts,
    ) -> Result<(), Status> {
        let Some(Ok(Some(state))) = self.states.get(&(group, view)) else {
            return Err(Status::not_found(format!(
                "this backup has no state of {view} over {group}"
            )));
        };
        let end = state.at + state.bytes;
        for at in (state.at..end).step_by(CHUNK_BYTES) {
            let length =
                usize::try_from(end - at).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
            let (file, mut data) = (self.file.clone(), vec![0; length]);
            let data = blocking(move || file.read_exact_at(&mut data, at).map(|()| data)).await?;
            put(parts, proto::back_up_response::Part::Data(data.into())).await?;
        }
        Ok(())
    }
}

/// Returns why a view partition cannot be restored from `state` and the events at `offsets`.
fn misfit(
    state: Option<&Result<Option<Spooled>, String>>,
    offsets: &RangeInclusive<Offset>,
) -> Option<String> {
    let (start, end) = (*offsets.start(), *offsets.end());
    match state {
        Some(Ok(Some(Spooled { next, .. }))) if !offsets.contains(next) => Some(format!(
            "its state is at offset {next}, but the backup has the events from {start} to {end}"
        )),
        Some(Ok(_)) => None,
        // The view can be built again from the events.
        Some(Err(_)) | None if start == Offset::ZERO => None,
        Some(Err(reason)) => Some(format!("its state cannot be read: {reason}")),
        None => Some("it was created or replaced during the backup".into()),
    }
}

/// The reason why the state of a view partition could not be copied.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Store(#[from] alluvium_store::StoreError),
    #[error(transparent)]
    Peer(#[from] alluvium_runtime::peer::PeerError),
    #[error(transparent)]
    State(#[from] alluvium_views::fold::CorruptState),
    #[error(transparent)]
    Progress(#[from] Malformed),
    #[error(transparent)]
    Export(#[from] alluvium_query::SqlError),
    #[error("write a temporary file: {0}")]
    Io(#[from] io::Error),
    #[error("the state is incomplete")]
    Incomplete,
    #[error("the node is stopping")]
    Stopping(#[from] tokio::task::JoinError),
}

impl Writer {
    async fn copy_local(mut self, node: &Node, id: ViewPartitionId) -> Result<Writer, CopyError> {
        let states = node.store.views();
        let copied = spawn_blocking(move || {
            let mut written = Ok(());
            states.export(id, &mut |chunk| {
                written = self.add(&chunk);
                if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            written.map(|()| self)
        });
        copied.await?
    }

    async fn copy_remote(
        mut self,
        node: &Node,
        source: NodeId,
        group: GroupId,
        view: ViewId,
    ) -> Result<Writer, CopyError> {
        let mut chunks = node.peers.export_view(source, group, view).await?;
        while let Some(chunk) = chunks.next().await? {
            self = spawn_blocking(move || self.add(&chunk).map(|()| self)).await??;
        }
        Ok(self)
    }

    fn add(&mut self, chunk: &ViewChunk) -> Result<(), CopyError> {
        let bytes = chunk.to_file_bytes();
        self.file.write_all_at(&bytes, self.at + self.bytes)?;
        self.bytes += bytes.len() as u64;
        self.crc.update(&bytes);
        if let Some(row) = chunk.progress_row() {
            self.row = Some(row.to_vec());
        }
        Ok(())
    }

    fn finish_fold(self) -> Result<Option<Spooled>, CopyError> {
        if self.bytes == 0 {
            return Ok(None);
        }
        let row = self.row.as_deref().ok_or(CopyError::Incomplete)?;
        let next = StoredProgress::of(row)?.next;
        Ok(Some(self.finish(next)))
    }

    fn finish(self, next: Offset) -> Spooled {
        Spooled { at: self.at, bytes: self.bytes, crc: self.crc.finalize(), next }
    }
}

/// Creates a file that the system removes when it is closed.
fn unnamed_file(dir: &Path) -> io::Result<File> {
    std::fs::create_dir_all(dir)?;
    let path = dir.join(format!("backup-{:016x}", clock::random_id()));
    let file = File::create_new(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// Runs an operation on the temporary file.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| Status::internal(format!(
"keep view state in {TEMPORARY_DIR}/ of the data directory: {error}; check the node's disk")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_must_lie_within_the_events_of_the_backup() {
        let fits = |next| {
            let state = Ok(Some(Spooled { at: 0, bytes: 1, crc: 0, next: Offset(next) }));
            misfit(Some(&state), &(Offset(5)..=Offset(9))).is_none()
        };
        assert_eq!([4, 5, 9, 10].map(fits), [false, true, true, false]);
    }

    #[test]
    fn unreadable_state_is_an_obstacle_only_after_retention() {
        for state in [None, Some(&Err("n2 is down".to_owned()))] {
            assert_eq!(misfit(state, &(Offset(0)..=Offset(9))), None);
            assert!(misfit(state, &(Offset(1)..=Offset(9))).is_some());
        }
    }
}
