//! Creates an incremental backup. Files that earlier backups in the folder hold are not copied
//! again.
//!
//! Events are immutable, so files that cover the same offsets of a partition hold the same events,
//! even if the cluster has merged its segments since.

use std::collections::BTreeMap;
use std::fmt;

use alluvium_base::clock;
use alluvium_base::config::size::format_bytes;
use alluvium_client::ClientError;
use alluvium_client::Frontier;
use alluvium_client::backup::{
    BackupFiles, Offered, OfferedPartition, OfferedSegment, OfferedViewState,
};
use alluvium_core::ids::{GroupId, PartitionNumber};
use alluvium_core::meta::Meta;
use alluvium_core::replica::Machine;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_formats::sql::ddl;
use serde_json::json;

use super::folder::Folder;
use super::location::FileWriter;
use super::manifest::{
    FileEntry, Manifest, PartitionEntry, StreamEntry, ViewEntry, ViewStateEntry, to_base64,
};
use super::{CreateArgs, history, summary, to_json};
use crate::error::{CliError, say};
use crate::output::moment;

/// A completed backup.
#[derive(Debug)]
pub struct Created {
    manifest: Manifest,
    copied_files: u64,
    copied_bytes: u64,
    /// The part of `copied_bytes` that is view state.
    copied_view_bytes: u64,
}

impl Created {
    /// Returns the summary as JSON.
    pub fn to_json(&self) -> serde_json::Value {
        let mut object = to_json(&self.manifest);
        object["copied_files"] = json!(self.copied_files);
        object["copied_bytes"] = json!(self.copied_bytes);
        object["copied_view_bytes"] = json!(self.copied_view_bytes);
        object
    }
}

impl fmt::Display for Created {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (files, bytes) = (self.copied_files, format_bytes(self.copied_bytes));
        let (id, summary) = (&self.manifest.id, summary(&self.manifest));
        writeln!(f, "{id}: {summary}; copied {files} files, {bytes}")?;
        self.manifest.streams.iter().try_for_each(|stream| writeln!(f, "{}", stream.frontier))
    }
}

/// Files of earlier backups, by cluster id and partition group.
type KnownFiles = BTreeMap<(String, GroupId), Vec<FileEntry>>;

struct Copier<'a> {
    folder: &'a Folder,
    known: KnownFiles,
    cluster_id: String,
    files: BackupFiles,
    copied_files: u64,
    copied_bytes: u64,
}

/// Backs up the cluster of the node named in `args`.
pub async fn create(args: &CreateArgs) -> Result<Created, CliError> {
    let folder = Folder::create(&args.folder).await?;
    let created = create_in(&folder, args).await;
    folder.close().await;
    created
}

async fn create_in(folder: &Folder, args: &CreateArgs) -> Result<Created, CliError> {
    let known = known(folder).await?;
    let client = args.connect.connect().await?;
    let (offered, files) = if args.without_view_state {
        client.back_up().await?
    } else {
        client.back_up_with_views().await?
    };
    let now = clock::now();
    let mut manifest = Manifest::new(id(now), moment(now), offered.cluster_id.clone());
    let catalog = Meta::restore(&offered.catalogue).map_err(|error| {
        CliError::Failed(format!("the node runs an incompatible version: {error}"))
    })?;
    let cluster_id = offered.cluster_id.clone();
    let (copied_files, copied_bytes) = (0, 0);
    let mut copier = Copier { folder, known, cluster_id, files, copied_files, copied_bytes };
    for stream in catalog.streams().values() {
        manifest.streams.push(copier.stream(stream, &offered).await?);
    }
    let event_bytes = copier.copied_bytes;
    for entry in catalog.views().values() {
        let view = &entry.current;
        let mut state = copier.view(view, &catalog).await?;
        if let Some(next) = entry.next.as_ref().filter(|next| next.definition.options.dataflow) {
            state.extend(copier.view(next, &catalog).await?);
        }
        let statement = ddl::create_view(&view.definition);
        manifest.views.push(ViewEntry { name: view.definition.name.clone(), statement, state });
    }
    manifest.catalogue = to_base64(&offered.catalogue);
    folder.finish(&manifest).await?;
    if !args.without_view_state
        && !copier.files.has_view_state()
        && catalog.views().values().any(|entry| entry.current.definition.folds.is_some())
    {
        say("warning: this backup has no view state, because the node is too old; upgrade it");
    }
    history::warn(&manifest)?;
    let Copier { copied_files, copied_bytes, .. } = copier;
    Ok(Created {
        manifest,
        copied_files,
        copied_bytes,
        copied_view_bytes: copied_bytes - event_bytes,
    })
}

async fn known(folder: &Folder) -> Result<KnownFiles, CliError> {
    let mut known = KnownFiles::new();
    for manifest in folder.backups().await?.into_iter().filter_map(|found| found.manifest.ok()) {
        for partition in manifest.streams.into_iter().flat_map(|stream| stream.partitions) {
            let of_partition = (manifest.cluster_id.clone(), partition.group());
            let files = known.entry(of_partition).or_default();
            files.extend(partition.files.into_iter().filter(|file| folder.has(file)));
        }
    }
    Ok(known)
}

impl Copier<'_> {
    async fn stream(&mut self, stream: &Stream, all: &Offered) -> Result<StreamEntry, CliError> {
        let name = stream.definition.name.clone();
        let mut frontier = Frontier::start_of(&name);
        let mut partitions = Vec::with_capacity(stream.groups.len());
        for (number, group) in stream.partitions() {
            let Some(offered) = all.partitions.get(&group.0) else {
                let reason = format!("partition {number} of stream \"{name}\" is missing");
                return Err(CliError::Failed(reason));
            };
            frontier.offsets.insert(number.0, offered.end);
            partitions.push(self.partition(&name, number, group, offered).await?);
        }
        let statement = ddl::create_stream(&stream.definition);
        Ok(StreamEntry { name, statement, frontier: frontier.to_string(), partitions })
    }

    async fn partition(
        &mut self,
        stream: &str,
        number: PartitionNumber,
        group: GroupId,
        offered: &OfferedPartition,
    ) -> Result<PartitionEntry, CliError> {
        let known = self.known.remove(&(self.cluster_id.clone(), group)).unwrap_or_default();
        let mut files = Vec::with_capacity(offered.segments.len());
        for segment in &offered.segments {
            if let Some(found) = cover(&known, segment.first, segment.end) {
                files.extend(found);
                continue;
            }
            let file = describe(stream, number, segment);
            // An interrupted backup may have copied the file already.
            if !self.folder.has(&file) {
                self.files.ask(group.0, segment.id).await?;
                self.copy(&file).await.map_err(|error| locate(error, stream, number, &file))?;
            }
            files.push(file);
        }
        Ok(PartitionEntry {
            partition: number.0,
            start: offered.start,
            end: offered.end,
            files,
            group: group.0,
            index: offered.index,
            term: offered.term,
            state: to_base64(&offered.state),
        })
    }

    /// Copies the state of a view, unless the folder holds it unchanged.
    async fn view(&mut self, view: &View, catalog: &Meta) -> Result<Vec<ViewStateEntry>, CliError> {
        let (name, generation) = (view.definition.name.clone(), view.id.0);
        let offered = self.files.view_states().iter().filter(|state| state.view == generation);
        let offered: BTreeMap<u64, OfferedViewState> =
            offered.map(|state| (state.group, *state)).collect();
        let mut state = Vec::with_capacity(offered.len());
        let partitions = history::source(catalog, view).into_iter().flat_map(Stream::partitions);
        let mut partitions = Vec::from_iter(partitions);
        if view.definition.options.dataflow {
            // All state of a dataflow is in one file, like that of one partition of a fold.
            partitions.extend(offered.keys().map(|group| (PartitionNumber(0), GroupId(*group))));
        }
        for (number, group) in partitions {
            let Some(offered) = offered.get(&group.0) else { continue };
            let (end, bytes, crc32) = (offered.next, offered.file_bytes, offered.file_crc);
            let file = format!("{name}/{number}-{generation}-{end}-{crc32:08x}.view");
            let file = FileEntry { file, first: 0, end, bytes, crc32, row: String::new() };
            if !self.folder.has(&file) {
                self.files.ask_view_state(offered).await?;
                self.copy(&file).await?;
            }
            state.push(ViewStateEntry { generation, partition: number.0, file });
        }
        Ok(state)
    }

    /// Copies the file that was just requested. It appears under its name only when it is complete.
    async fn copy(&mut self, file: &FileEntry) -> Result<(), CliError> {
        let mut writer = self.folder.write(file).await?;
        if let Err(error) = self.fill(&mut *writer, file).await {
            writer.abort().await;
            return Err(error);
        }
        writer.finish().await?;
        self.copied_files += 1;
        self.copied_bytes += file.bytes;
        Ok(())
    }

    async fn fill(
        &mut self,
        writer: &mut dyn FileWriter,
        file: &FileEntry,
    ) -> Result<(), CliError> {
        let (mut bytes, mut crc) = (0, crc32fast::Hasher::new());
        while bytes < file.bytes {
            let data = self.files.read().await?;
            bytes += data.len() as u64;
            crc.update(&data);
            writer.add(data).await?;
        }
        if (bytes, crc.finalize()) != (file.bytes, file.crc32) {
            let reason = format!("{} was corrupted in transit; try again", file.file);
            return Err(CliError::Failed(reason));
        }
        Ok(())
    }
}

/// Adds to a node's refusal to send a file which events that file has.
fn locate(error: CliError, stream: &str, number: PartitionNumber, file: &FileEntry) -> CliError {
    let CliError::Client(ClientError::Refused { message, retry }) = error else { return error };
    let message = format!(
        "cannot back up the events of stream \"{stream}\" with _partition = {} AND _offset >= {} \
         AND _offset < {}: {message}",
        number.0, file.first, file.end
    );
    CliError::Client(ClientError::Refused { message, retry })
}

/// Returns files that cover exactly the offsets `[first, end)`, in order.
fn cover(known: &[FileEntry], first: u64, end: u64) -> Option<Vec<FileEntry>> {
    let (mut next, mut found) = (first, Vec::new());
    while next < end {
        let fits = known.iter().filter(|file| file.first == next && file.end <= end);
        let file = fits.max_by_key(|file| file.end)?;
        next = file.end;
        found.push(file.clone());
    }
    Some(found)
}

fn describe(stream: &str, number: PartitionNumber, segment: &OfferedSegment) -> FileEntry {
    let OfferedSegment { first, end, file_bytes, file_crc, row, .. } = segment;
    FileEntry {
        file: format!("{stream}/{number}-{first}-{end}-{file_crc:08x}.parquet"),
        first: *first,
        end: *end,
        bytes: *file_bytes,
        crc32: *file_crc,
        row: to_base64(row),
    }
}

/// Returns an id such as `backup-20261218T031500.123Z`. Ids sort chronologically.
fn id(now: Time) -> String {
    format!("backup-{}", moment(now).replace(['-', ':'], ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(ranges: &[(u64, u64)]) -> Vec<FileEntry> {
        let file = |&(first, end)| FileEntry {
            file: format!("{first}-{end}"),
            first,
            end,
            bytes: 1,
            crc32: 0,
            row: String::new(),
        };
        ranges.iter().map(file).collect()
    }

    #[test]
    fn known_files_cover_a_segment_exactly_or_not_at_all() {
        let known = files(&[(0, 10), (10, 15), (10, 20), (20, 30), (0, 20)]);
        let names = |first, end| {
            let found = cover(&known, first, end)?;
            Some(found.into_iter().map(|file| file.file).collect::<Vec<_>>())
        };
        assert_eq!(names(0, 30).unwrap(), ["0-20", "20-30"]);
        assert_eq!(names(0, 15).unwrap(), ["0-10", "10-15"]);
        assert_eq!(names(0, 35), None, "the end is missing");
        assert_eq!(names(5, 20), None, "no file begins there");
        assert_eq!(names(20, 25), None, "the file has more");
    }

    #[test]
    fn a_backup_is_named_by_its_creation_time() {
        let now = Time(1_797_563_700_123_456);
        assert_eq!(moment(now), "2026-12-18T03:15:00.123Z");
        assert_eq!(id(now), "backup-20261218T031500.123Z");
    }
}
