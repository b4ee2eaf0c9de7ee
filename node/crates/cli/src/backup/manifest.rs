//! The `manifest.json` file that describes a backup.
//!
//! The manifest is human-readable. It lists streams and views as `CREATE` statements, frontiers in
//! the syntax of `--as-of`, and each file with its offsets, length and checksum. Internal state is
//! stored as base64 in `catalogue`, `state` and `row`.

use alluvium_core::ids::GroupId;
use alluvium_core::meta::Meta;
use alluvium_core::replica::Machine;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::CliError;

/// The format version. Any addition or change increments it. Version 2 added the state of views.
const FORMAT: u32 = 2;

/// The description of one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The format version.
    pub format: u32,
    /// The name of the backup's folder.
    pub id: String,
    /// The creation time in RFC 3339 format.
    pub created_at: String,
    /// The id of the source cluster.
    pub cluster_id: String,
    /// The version of the binary that wrote the backup.
    pub version: String,
    /// The streams and their data.
    pub streams: Vec<StreamEntry>,
    /// The views and their state.
    pub views: Vec<ViewEntry>,
    /// The encoded catalog: streams, views, producers, roles and grants.
    pub catalogue: String,
    /// Checksum of the manifest, computed with this field set to 0.
    pub crc32: u32,
}

/// A stream in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEntry {
    /// The stream's name.
    pub name: String,
    /// The `CREATE STREAM` statement.
    pub statement: String,
    /// The frontier that the backup covers.
    pub frontier: String,
    /// The stream's partitions.
    pub partitions: Vec<PartitionEntry>,
}

/// A view in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewEntry {
    /// The view's name.
    pub name: String,
    /// The statement that creates the view.
    pub statement: String,
    /// The state of each partition that had a checkpoint. An empty list is not written, so that a
    /// manifest of format 1 serializes to its own text and checksum.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub state: Vec<ViewStateEntry>,
}

/// The state of a view over one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewStateEntry {
    /// The id of the view's generation.
    pub generation: u64,
    /// The partition number.
    pub partition: u32,
    /// The file, which reflects the events before its `end`.
    pub file: FileEntry,
}

/// A partition with the offsets `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionEntry {
    /// The partition number.
    pub partition: u32,
    /// The first retained offset.
    pub start: u64,
    /// The offset after the last event.
    pub end: u64,
    /// The data files, in offset order.
    pub files: Vec<FileEntry>,
    /// The partition's Raft group.
    pub group: u64,
    /// The log index of the partition's state.
    pub index: u64,
    /// The term of that log entry.
    pub term: u64,
    /// The encoded producers and their sequences.
    pub state: String,
}

/// A file below `files/`: the events `[first, end)` of one partition as Parquet, or a view's state
/// over them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// The path relative to `files/`.
    pub file: String,
    /// The offset of the first event.
    pub first: u64,
    /// The offset after the last event.
    pub end: u64,
    /// The file's length.
    pub bytes: u64,
    /// The file's checksum.
    pub crc32: u32,
    /// The encoded column statistics. Empty for view state.
    pub row: String,
}

/// An unusable manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The manifest is malformed or fails its checksum.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// The manifest has this unsupported format version.
    #[error("format {0} is newer than supported format {known}; upgrade alluvium", known = FORMAT)]
    Newer(u64),
}

impl Manifest {
    /// Returns an empty manifest. [`Manifest::to_text`] computes the checksum.
    pub fn new(id: String, created_at: String, cluster_id: String) -> Manifest {
        Manifest {
            format: FORMAT,
            id,
            created_at,
            cluster_id,
            version: env!("CARGO_PKG_VERSION").into(),
            streams: Vec::new(),
            views: Vec::new(),
            catalogue: String::new(),
            crc32: 0,
        }
    }

    /// Serializes the manifest with its checksum.
    pub fn to_text(&self) -> String {
        let text = |crc32| {
            let manifest = Manifest { crc32, ..self.clone() };
            serde_json::to_string_pretty(&manifest).expect("a manifest always serializes")
        };
        text(crc32fast::hash(text(0).as_bytes())) + "\n"
    }

    /// Parses and verifies the output of [`Manifest::to_text`].
    pub fn parse(text: &str) -> Result<Manifest, ManifestError> {
        let damaged = |error: serde_json::Error| ManifestError::Damaged(error.to_string());
        let value: serde_json::Value = serde_json::from_str(text).map_err(damaged)?;
        let format = value["format"].as_u64().unwrap_or_default();
        if u64::from(FORMAT) < format {
            return Err(ManifestError::Newer(format));
        }
        let manifest: Manifest = serde_json::from_value(value).map_err(damaged)?;
        if manifest.to_text() != text {
            return Err(ManifestError::Damaged("its checksum does not match".into()));
        }
        Ok(manifest)
    }

    /// Decodes the catalog.
    pub fn catalog(&self) -> Result<Meta, CliError> {
        let failed = |reason: String| CliError::Failed(format!("{}: {reason}", self.id));
        let encoded = from_base64(&self.catalogue).map_err(|error| failed(error.to_string()))?;
        Meta::restore(&encoded).map_err(|error| failed(error.to_string()))
    }

    /// Returns the entries of all files: events and view state.
    pub fn files(&self) -> impl Iterator<Item = &FileEntry> {
        let partitions = self.streams.iter().flat_map(|stream| &stream.partitions);
        let states = self.views.iter().flat_map(|view| &view.state);
        partitions.flat_map(|partition| &partition.files).chain(states.map(|state| &state.file))
    }

    /// Returns the total size of the data files.
    pub fn bytes(&self) -> u64 {
        self.files().map(|file| file.bytes).sum()
    }

    /// Returns the number of events in all streams.
    pub fn event_count(&self) -> u64 {
        self.streams.iter().map(StreamEntry::event_count).sum()
    }
}

impl StreamEntry {
    /// Returns the number of events in all partitions.
    pub fn event_count(&self) -> u64 {
        let counts = self.partitions.iter().map(|partition| partition.end - partition.start);
        counts.sum()
    }
}

impl PartitionEntry {
    /// Returns the partition's Raft group.
    pub fn group(&self) -> GroupId {
        GroupId(self.group)
    }
}

/// Encodes a binary field of a manifest.
pub fn to_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Decodes a binary field of a manifest.
pub fn from_base64(text: &str) -> Result<Bytes, ManifestError> {
    let decoded = BASE64.decode(text);
    decoded.map(Bytes::from).map_err(|error| ManifestError::Damaged(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_manifest_round_trips_and_detects_any_changed_byte() {
        let mut manifest = Manifest::new("backup-1".into(), "now".into(), "c0ffee".into());
        let (name, statement) = ("best".to_owned(), "CREATE VIEW best AS SELECT 1".to_owned());
        let file = FileEntry {
            file: "best/0".into(),
            first: 0,
            end: 5,
            bytes: 9,
            crc32: 1,
            row: String::new(),
        };
        let state = vec![ViewStateEntry { generation: 3, partition: 0, file: file.clone() }];
        manifest.views.push(ViewEntry { name, statement, state });
        assert_eq!(manifest.files().collect::<Vec<_>>(), [&file]);
        let text = manifest.to_text();
        let read = Manifest::parse(&text).unwrap();
        assert_eq!(Manifest { crc32: 0, ..read }, manifest);
        for place in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[place] ^= 1;
            let Ok(other) = String::from_utf8(bytes) else { continue };
            assert!(Manifest::parse(&other).is_err(), "byte {place}: {other}");
        }
    }

    #[test]
    fn a_newer_format_is_distinguished_from_damage() {
        let error = Manifest::parse("{\"format\": 3, \"other\": 1}").unwrap_err();
        assert_matches!(error, ManifestError::Newer(3), "{error}");
    }

    #[test]
    fn a_manifest_of_format_1_still_matches_its_checksum() {
        let text = r#"{
  "format": 1,
  "id": "backup-1",
  "created_at": "now",
  "cluster_id": "c0ffee",
  "version": "0.1.0",
  "streams": [],
  "views": [
    {
      "name": "best",
      "statement": "CREATE VIEW best AS SELECT 1"
    }
  ],
  "catalogue": "",
  "crc32": 2258731820
}
"#;
        let manifest = Manifest::parse(text).unwrap();
        assert_eq!((manifest.format, manifest.views[0].state.len()), (1, 0));
    }
}
