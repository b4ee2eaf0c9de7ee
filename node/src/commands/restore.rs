//! `alluvium restore`: creates the data directory of a new cluster from a backup.
//!
//! Offsets, append times, producers and privileges are preserved. The cluster gets a new id and has
//! one node; nodes that join later take over their share of the partitions. Views continue from
//! their state in the backup, or else are rebuilt from the events. With `--stream`, the command
//! only lends the store's decoder to [`stream::restore`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_cli::backup::folder::Folder;
use alluvium_cli::backup::manifest::{
    FileEntry, Manifest, ManifestError, PartitionEntry, ViewStateEntry, from_base64,
};
use alluvium_cli::backup::{RestoreArgs, stream};
use alluvium_cli::error::CliError;
use alluvium_core::ids::{GroupId, Index, Offset, PartitionNumber, SegmentId, Term, ViewId};
use alluvium_core::meta::FIRST_NODE;
use alluvium_core::replica::{Checkpoint, LogPosition, Machine, Members};
use alluvium_dataflow::staged::restored_run;
use alluvium_service::view::dataflow_store::place_of;
use alluvium_store::{
    Identity, Restoring, SegmentOffer, SnapshotOffer, Staging, StoreError, StoreOptions, ViewChunk,
    ViewImport, ViewPartitionId,
};

/// The initial position of the meta group's log, which is unrelated to the original cluster's.
const BEGINNING: LogPosition = LogPosition { index: Index(1), term: Term(1) };

/// Restores a backup and returns its manifest.
pub async fn restore(args: &RestoreArgs) -> Result<Manifest, CliError> {
    if let Some(name) = &args.stream {
        return stream::restore(args, name, |file, layout| {
            Ok(Box::new(Restoring::events(file, layout)?))
        })
        .await;
    }
    let folder = Folder::open(&args.folder).await?;
    let manifest = folder.choose(args.backup.as_deref()).await?;
    let damaged = |error: ManifestError| CliError::Failed(format!("{}: {error}", manifest.id));
    let mut catalog = manifest.catalog()?.for_restored_cluster().without_tier();
    let partitions = manifest.streams.iter().flat_map(|stream| &stream.partitions);
    let partitions: BTreeMap<GroupId, &PartitionEntry> =
        partitions.map(|partition| (partition.group(), partition)).collect();
    // The catalog is newer than the events, and may have deleted some that the backup lacks.
    for (group, partition) in &partitions {
        catalog.cut_deleted(*group, Offset(partition.end));
        // It is also newer than any hold that the partition has logged.
        catalog.restore_holds(*group, Offset(partition.start)..Offset(partition.end), 0);
    }
    let states = Vec::from_iter(manifest.views.iter().flat_map(|view| &view.state));
    let with_state = BTreeSet::from_iter(states.iter().map(|state| ViewId(state.generation)));
    catalog.forget_histories_except(&with_state);
    let options = StoreOptions::new(Arc::new(Stopwatch::start()));
    let restoring = Restoring::begin(&args.data_dir, options).map_err(failed)?;
    let members = Members::of_voters([FIRST_NODE]);
    for group in catalog.streams().values().flat_map(|stream| &stream.groups) {
        let Some(partition) = partitions.get(group) else {
            return Err(CliError::Failed(format!("{} lacks {group}", manifest.id)));
        };
        let offer = offer(partition).map_err(damaged)?;
        let state = from_base64(&partition.state).map_err(damaged)?;
        let checkpoint = Checkpoint { position: offer.position, members: members.clone(), state };
        let mut staging = restoring.stage(*group, &members, offer).map_err(failed)?;
        fetch(&folder, &partition.files, &mut staging).await?;
        staging.finish().map_err(failed)?;
        restoring.install(*group, &checkpoint).map_err(failed)?;
    }
    for state in states {
        let row = import(&folder, state, &restoring).await?;
        let view = ViewId(state.generation);
        if let Some(run) = restored_run(&catalog, view, &row) {
            catalog.restore_run(view, run);
        }
    }
    let checkpoint = Checkpoint { position: BEGINNING, members, state: catalog.checkpoint() };
    restoring.install(GroupId::META, &checkpoint).map_err(failed)?;
    let (cluster_id, node_id) = (clock::random_wide(), FIRST_NODE);
    let name = manifest.id.clone();
    let identity = Identity { cluster_id, node_id, name, cluster_name: None };
    restoring.finish(&identity).map_err(failed)?;
    Ok(manifest)
}

/// Copies a partition's files into `staging`. They match the offer's segments in order.
async fn fetch(
    folder: &Folder,
    files: &[FileEntry],
    staging: &mut Staging,
) -> Result<(), CliError> {
    let segments: Vec<SegmentId> =
        staging.offer().segments.iter().map(|segment| segment.id).collect();
    for (file, segment) in files.iter().zip(segments) {
        let (mut reading, mut at) = (folder.read(file)?, 0);
        while let Some(piece) = reading.next().await? {
            staging.write(segment, at, &piece).map_err(failed)?;
            at += piece.len() as u64;
        }
    }
    Ok(())
}

fn failed(error: StoreError) -> CliError {
    CliError::Failed(error.to_string())
}

/// Imports the state of one view partition, or of all shards of a dataflow. Returns the last
/// progress row.
async fn import(
    folder: &Folder,
    state: &ViewStateEntry,
    restoring: &Restoring,
) -> Result<Vec<u8>, CliError> {
    let view = ViewId(state.generation);
    let failed = |error: StoreError| CliError::Failed(format!("{}: {error}", state.file.file));
    let mut id = ViewPartitionId { view, partition: PartitionNumber(state.partition) };
    let mut reading = folder.read(&state.file)?;
    let mut pending = Vec::new();
    let mut unfinished = None;
    let mut rows = 0;
    let mut shard = 0;
    let mut progress = Vec::new();
    while let Some(piece) = reading.next().await? {
        pending.extend_from_slice(&piece);
        loop {
            let chunk = ViewChunk::take_from_file(&mut pending, rows);
            if chunk.rows.is_empty() {
                break;
            }
            let is_last = chunk.progress_row().is_some();
            progress = chunk.progress_row().unwrap_or_default().to_vec();
            rows += chunk.rows.len() as u64;
            let mut import = match unfinished.take() {
                Some(import) => import,
                None => restoring.import_view(id).map_err(failed)?,
            };
            import.write(chunk).map_err(failed)?;
            if !is_last {
                unfinished = Some(import);
                continue;
            }

            // Any further rows are those of the next shard.
            import.finish().map_err(failed)?;
            rows = 0;
            shard += 1;
            id = place_of(view, shard, false);
        }
    }
    unfinished.map_or(Ok(()), ViewImport::finish).map(|()| progress).map_err(failed)
}

/// Describes a partition's files as a snapshot offer, as used between replicas.
fn offer(partition: &PartitionEntry) -> Result<SnapshotOffer, ManifestError> {
    let mut segments = Vec::with_capacity(partition.files.len());
    for (file, id) in partition.files.iter().zip(1..) {
        segments.push(SegmentOffer {
            id: SegmentId(id),
            first: Offset(file.first),
            end: Offset(file.end),
            file_bytes: file.bytes,
            file_crc: file.crc32,
            row: from_base64(&file.row)?,
        });
    }
    let position = LogPosition { index: Index(partition.index), term: Term(partition.term) };
    let (start, sealed_end) = (Offset(partition.start), Offset(partition.end));
    Ok(SnapshotOffer { position, start, sealed_end, segments })
}
