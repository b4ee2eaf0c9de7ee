//! The receiving side of a snapshot: stages its files on disk.
//!
//! Files are append-only, so their length gives the resume position. After a crash, the length does
//! not prove that the contents are intact, so the checksum of the whole file is verified before it
//! gets its final name.

use std::collections::BTreeSet;
use std::fmt;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use alluvium_core::ids::{GroupId, SegmentId};

use super::{SegmentOffer, SnapshotOffer};
use crate::error::StoreError;
use crate::files;
use crate::open_logs::OpenLogs;
use crate::options::SealStep;
use crate::segment::file_writer::{self, SegmentFileWriter};
use crate::segment::stub;
use crate::segment::{Segment, file_name, pages, read_footer};
use crate::shared::Shared;
use crate::staged::Staged;

/// The subdirectory of a group's segment directory for incoming files.
const INCOMING: &str = "incoming";

/// A snapshot transfer in progress. Dropping it keeps the received data for the group's next
/// transfer.
pub struct Staging {
    claim: Claim,
    offer: SnapshotOffer,
    dir: PathBuf,
    /// The snapshot's segments, in offset order.
    parts: Vec<Part>,
    /// The most recently written file, with its index in `parts`.
    open: Option<(usize, SegmentFileWriter)>,
    /// The check for disk space before each write.
    has_space: fn(&Shared, u64) -> bool,
}

/// A guard that allows one transfer per group at a time, since two would write to the same files.
struct Claim {
    shared: Arc<Shared>,
    group: GroupId,
}

/// The source of one of the snapshot's segments.
enum Part {
    /// This node already has the segment.
    Local(Arc<Segment>),
    /// The segment is fetched from the sender.
    Fetched(Box<Fetched>),
}

struct Fetched {
    offer: SegmentOffer,
    segment: Segment,
    path: PathBuf,
    /// The current length of the file.
    bytes: u64,
    /// True if the file is complete, synced and verified against the offer.
    checked: bool,
}

impl Staging {
    /// Starts or resumes the transfer of an offered snapshot.
    pub(crate) fn begin(
        shared: Arc<Shared>,
        logs: &OpenLogs,
        group: GroupId,
        offer: SnapshotOffer,
    ) -> Result<Staging, StoreError> {
        shared.replica_row(group)?;
        let dir = shared.segment_dir(group);
        let described = offer.describe(group, &dir)?;
        let claim = Claim::new(shared, group)?;
        let shared = &claim.shared;
        let local = local_segments(shared, logs, group);
        let incoming = dir.join(INCOMING);
        let mut parts = Vec::with_capacity(described.len());
        for (offer, segment) in offer.segments.iter().zip(described) {
            let found = local.iter().find(|local| offer.matches(local));
            parts.push(match found.filter(|local| is_intact(local)) {
                Some(local) => Part::Local(Arc::clone(local)),
                None => {
                    let path = incoming.join(offer.staging_name());
                    let offer = offer.clone();
                    let part = Fetched { offer, segment, path, bytes: 0, checked: false };
                    Part::Fetched(Box::new(part))
                }
            });
        }
        clear_unwanted(&incoming, &parts)?;
        let mut missing_bytes = 0;
        for part in &mut parts {
            let Part::Fetched(part) = part else { continue };
            part.refresh_length()?;
            missing_bytes += part.offer.file_bytes - part.bytes;
        }

        // A snapshot replaces the tail as a seal would, so one that is no larger gets that space.
        let replaces_tail = logs.get(group).is_some_and(|it| missing_bytes <= it.view().tail_bytes);
        let has_space: fn(&Shared, u64) -> bool =
            if replaces_tail { Shared::has_space_to_seal } else { Shared::has_space_for };
        if 0 < missing_bytes && !has_space(shared, missing_bytes) {
            return Err(StoreError::NoSpace);
        }
        if parts.iter().any(|part| matches!(part, Part::Fetched(_))) {
            create_dirs(shared, &dir, &incoming)?;
        }
        Ok(Staging { claim, offer, dir, parts, open: None, has_space })
    }

    /// Returns the offer.
    #[must_use]
    pub fn offer(&self) -> &SnapshotOffer {
        &self.offer
    }

    /// Returns the incomplete segments in offset order, each with the number of bytes received.
    #[must_use]
    pub fn missing(&self) -> Vec<(SegmentOffer, u64)> {
        let mut missing = Vec::new();
        for part in &self.parts {
            if let Part::Fetched(part) = part
                && part.bytes < part.offer.file_bytes
            {
                missing.push((part.offer.clone(), part.bytes));
            }
        }
        missing
    }

    /// Appends `bytes` at file position `at` to a segment's file. The final write syncs and
    /// verifies the file, and deletes it if it does not match the offer.
    ///
    /// # Errors
    /// [`StoreError::Staging`] if the bytes do not continue an incomplete segment, or the complete
    /// file does not match the offer. [`StoreError::NoSpace`] if the disk has filled up.
    /// [`Staging::missing`] returns the positions to resume from.
    pub fn write(&mut self, segment: SegmentId, at: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let (index, part) = self.missing_part(segment)?;
        let (received, length) = (part.bytes, part.offer.file_bytes);
        if at != received {
            return Err(self.invalid(format!("byte {at} of {segment} comes after byte {received}")));
        }
        if length - received < bytes.len() as u64 {
            let end = at.saturating_add(bytes.len() as u64);
            return Err(self.invalid(format!("{segment} has {length} bytes, not {end}")));
        }
        if !(self.has_space)(&self.claim.shared, bytes.len() as u64) {
            return Err(StoreError::NoSpace);
        }
        let mut file = match self.open.take() {
            Some((open, file)) if open == index => file,
            Some(_) | None => self.part(index)?.open()?,
        };
        let part = self.part(index)?;
        if let Err(source) = file.write_all(bytes) {
            // The write may have been partial, so reread the file's length.
            let path = part.path.clone();
            part.refresh_length()?;
            return Err(StoreError::Io { action: "write", path, source });
        }
        part.bytes += bytes.len() as u64;
        let is_complete = part.bytes == length;
        self.claim.shared.metrics.snapshot_bytes.add(bytes.len() as u64);
        if is_complete {
            self.check(index, &file)
        } else {
            self.open = Some((index, file));
            Ok(())
        }
    }

    /// Gives the files their local ids and names. The store keeps them until the checkpoint at the
    /// offer's position is installed, or newer snapshots of the group evict them.
    ///
    /// # Errors
    /// [`StoreError::Staging`] if a file is incomplete or does not match the offer. Intact files
    /// are kept for the next transfer.
    pub fn finish(mut self) -> Result<Staged, StoreError> {
        self.open = None;
        for index in 0..self.parts.len() {
            let Part::Fetched(part) = &self.parts[index] else { continue };
            if part.checked {
                continue;
            }
            let SegmentOffer { id, file_bytes, .. } = part.offer;
            if part.bytes < file_bytes {
                return Err(self.invalid(format!("{} of {file_bytes} bytes of {id}", part.bytes)));
            }
            let file = self.part(index)?.open()?;
            self.check(index, &file)?;
        }
        let Staging { claim, offer, dir, parts, .. } = self;
        let (shared, group) = (&claim.shared, claim.group);
        shared.reach(SealStep::StagedChecked);
        let segments = name_files(shared, &dir, parts)
            .inspect_err(|error| shared.abort_if_sync_failed(error))?;
        // The directory is empty. If removing it fails, the next startup does so.
        let _ = std::fs::remove_dir(dir.join(INCOMING));
        shared.reach(SealStep::StagedNamed);
        let SnapshotOffer { position, start, sealed_end, .. } = offer;
        let staged = Staged::new(group, position, start, sealed_end, segments);
        shared.staged.insert(staged.clone());
        Ok(staged)
    }

    /// Syncs a complete file and verifies it against the offer. Deletes the file on a mismatch.
    fn check(&mut self, index: usize, file: &SegmentFileWriter) -> Result<(), StoreError> {
        let part = self.part(index)?;
        let same = match file_writer::finish_file(file, &part.path, 0, Vec::new()) {
            Ok(found) => {
                let expected = (part.offer.file_bytes, part.segment.checksums);
                Ok((found.file_bytes, found.checksums) == expected && part.is_well_formed())
            }
            // The file has no valid Parquet trailer.
            Err(StoreError::Io { action: "read", .. }) => Ok(false),
            Err(error) => Err(error),
        };
        if let Ok(true) = same {
            part.checked = true;
            return Ok(());
        }
        // Also delete the file after a failed sync, which leaves its contents unknown.
        part.bytes = 0;
        let (id, path) = (part.offer.id, part.path.clone());
        remove(&path)?;
        match same {
            Ok(_) => Err(self.invalid(format!("{id} does not match the offer"))),
            Err(error) => {
                self.claim.shared.abort_if_sync_failed(&error);
                Err(error)
            }
        }
    }

    fn missing_part(&self, segment: SegmentId) -> Result<(usize, &Fetched), StoreError> {
        for (index, part) in self.parts.iter().enumerate() {
            match part {
                Part::Fetched(part) if part.offer.id == segment && !part.checked => {
                    return Ok((index, part));
                }
                Part::Fetched(_) | Part::Local(_) => {}
            }
        }
        Err(self.invalid(format!("{segment} is not missing")))
    }

    fn part(&mut self, index: usize) -> Result<&mut Fetched, StoreError> {
        match &mut self.parts[index] {
            Part::Fetched(part) => Ok(part),
            Part::Local(segment) => {
                let (group, reason) = (segment.group, format!("{} is already present", segment.id));
                Err(StoreError::Staging { group, reason })
            }
        }
    }

    fn invalid(&self, reason: String) -> StoreError {
        StoreError::Staging { group: self.claim.group, reason }
    }
}

impl Claim {
    fn new(shared: Arc<Shared>, group: GroupId) -> Result<Claim, StoreError> {
        if !shared.stagings.lock().insert(group) {
            let reason = "another snapshot is being staged".to_owned();
            return Err(StoreError::Staging { group, reason });
        }
        Ok(Claim { shared, group })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.shared.stagings.lock().remove(&self.group);
    }
}

impl Fetched {
    /// Reads the current length of the file, deleting the file if it is longer than offered.
    fn refresh_length(&mut self) -> Result<(), StoreError> {
        self.bytes = match std::fs::metadata(&self.path) {
            Ok(found) => found.len(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
            Err(error) => return Err(StoreError::io("stat", &self.path)(error)),
        };
        if self.offer.file_bytes < self.bytes {
            remove(&self.path)?;
            self.bytes = 0;
        }
        Ok(())
    }

    /// True if the footer and page metadata are valid. A file from another node must pass this
    /// check even if its checksum matches the offer.
    fn is_well_formed(&self) -> bool {
        if self.segment.tiered.is_some() {
            return std::fs::read(&self.path)
                .is_ok_and(|it| stub::decode(self.segment.group, &it).is_ok());
        }
        let Ok(mut file) = std::fs::File::open(&self.path) else { return false };
        let Ok(footer) = read_footer(&mut file) else { return false };
        let metadata = self.segment.parse_footer(&footer);
        metadata.and_then(|metadata| pages::check(&file, metadata)).is_ok()
    }

    fn open(&self) -> Result<SegmentFileWriter, StoreError> {
        SegmentFileWriter::resume(&self.path).map_err(StoreError::io("open", &self.path))
    }
}

/// Moves complete files into the segment directory under local ids. Until they are installed, they
/// are deleted when their last reference is dropped.
fn name_files(
    shared: &Shared,
    dir: &Path,
    parts: Vec<Part>,
) -> Result<Vec<Arc<Segment>>, StoreError> {
    let mut segments = Vec::with_capacity(parts.len());
    let mut is_any_new = false;
    for part in parts {
        segments.push(match part {
            Part::Local(segment) => segment,
            Part::Fetched(part) => {
                let Fetched { mut segment, path, .. } = *part;
                segment.id = shared.take_segment_id();
                segment.move_to(dir.join(file_name(segment.id)));
                std::fs::rename(&path, &segment.path).map_err(StoreError::io("rename", &path))?;
                segment.condemn();
                segment.join(shared.options.tier.as_ref());
                is_any_new = true;
                Arc::new(segment)
            }
        });
    }
    if is_any_new {
        files::sync_dir(dir)?;
    }
    Ok(segments)
}

/// Returns the group's reusable segments: those in the manifest and those of staged snapshots.
/// Segments in the manifest are omitted if the log is not open,
/// since nothing would then keep the files alive.
fn local_segments(shared: &Shared, logs: &OpenLogs, group: GroupId) -> Vec<Arc<Segment>> {
    let log = logs.get(group);
    let mut local = Vec::new();
    if let Some(log) = log {
        local.extend(log.view().segments.iter().cloned());
        local.extend(log.listed_load());
    }
    for staged in shared.staged.of(group) {
        local.extend(staged.segments().iter().cloned());
    }
    local
}

fn is_intact(segment: &Segment) -> bool {
    // If the group was removed during staging, its staged files were deleted with it.
    if !segment.path.exists() {
        return false;
    }

    let verified = segment.verify();
    if let Err(error) = &verified {
        tracing::warn!(%error, "refetching a corrupt local segment");
    }
    verified.is_ok()
}

fn create_dirs(shared: &Shared, dir: &Path, incoming: &Path) -> Result<(), StoreError> {
    let is_new = !dir.exists();
    std::fs::create_dir_all(incoming).map_err(StoreError::io("create", incoming))?;
    if is_new {
        files::sync_dir(&shared.dir.join("segments"))?;
    }
    Ok(())
}

/// Deletes the files of earlier transfers that this one cannot use.
fn clear_unwanted(incoming: &Path, parts: &[Part]) -> Result<(), StoreError> {
    if !incoming.exists() {
        return Ok(());
    }
    let mut wanted = BTreeSet::new();
    for part in parts {
        if let Part::Fetched(part) = part {
            wanted.insert(part.path.as_path());
        }
    }
    for path in files::list(incoming)? {
        if !wanted.contains(path.as_path()) {
            remove(&path)?;
        }
    }
    Ok(())
}

/// Deletes incoming files at startup, except the partial files of groups that still exist.
pub(crate) fn clear_at_start(incoming: &Path, is_known: bool) -> Result<(), StoreError> {
    let mut is_any_kept = false;
    for path in files::list(incoming)? {
        let is_part = path.extension().is_some_and(|extension| extension == "part");
        if is_known && is_part {
            is_any_kept = true;
        } else {
            remove(&path)?;
        }
    }
    if is_any_kept {
        return Ok(());
    }
    std::fs::remove_dir(incoming).map_err(StoreError::io("remove", incoming))
}

/// Deletes the incoming files of a removed group.
pub(crate) fn clear_group(dir: &Path) -> Result<(), StoreError> {
    let incoming = dir.join(INCOMING);
    if !incoming.exists() {
        return Ok(());
    }
    std::fs::remove_dir_all(&incoming).map_err(StoreError::io("remove", &incoming))
}

/// True if `path` is a directory of incoming files.
pub(crate) fn is_incoming(path: &Path) -> bool {
    path.is_dir() && path.file_name().is_some_and(|name| name == INCOMING)
}

fn remove(path: &Path) -> Result<(), StoreError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StoreError::io("remove", path)(error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

impl fmt::Debug for Staging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Staging")
            .field("group", &self.claim.group)
            .field("position", &self.offer.position)
            .field("segments", &self.parts.len())
            .finish_non_exhaustive()
    }
}
