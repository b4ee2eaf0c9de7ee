//! Bit rot: finds the files of a data directory and damages them in place.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::node::Node;

/// The size of a block in RocksDB's write-ahead log, and of a record's header: checksum, length
/// and kind.
const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// A flipped bit.
#[derive(Debug)]
pub struct Flip {
    path: PathBuf,
    damaged: Vec<u8>,
}

impl Flip {
    /// Flips a bit of the byte that `index` selects, given the file's length. The file is not
    /// replaced, so a process that has it open sees the change.
    pub fn new(path: &Path, index: impl FnOnce(usize) -> usize, bit: u32) -> Result<Flip> {
        let mut damaged =
            std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
        let index = index(damaged.len());
        *damaged.get_mut(index).context("the file is too short")? ^= 1 << bit;
        let file = std::fs::OpenOptions::new().write(true).open(path)?;
        file.write_all_at(&damaged[index..=index], index as u64)?;
        Ok(Flip { path: path.to_owned(), damaged })
    }

    /// Returns true if the damaged file was rewritten or deleted.
    pub fn is_gone(&self) -> bool {
        std::fs::read(&self.path).map_or(true, |bytes| bytes != self.damaged)
    }
}

/// Returns all files below a directory.
pub fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Returns the files that the running node lists as the segments of a stream.
pub async fn segments(node: &Node, stream: &str) -> Result<Vec<PathBuf>> {
    let sql = format!("SELECT file FROM system.segments WHERE stream = '{stream}'");
    let named = node.client().await?.query(&sql).await?.texts(0)?;
    let mut all = files(&node.data_dir().join("segments"))?;
    all.retain(|path| named.iter().any(|name| path.ends_with(name)));
    Ok(all)
}

/// Returns the largest file below `dir` whose name contains `part`.
fn largest(dir: &Path, part: &str) -> Result<PathBuf> {
    let is_named =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().contains(part));
    let length = |path: &PathBuf| path.metadata().map_or(0, |it| it.len());
    let found = files(dir)?.into_iter().filter(is_named).max_by_key(length);
    found.with_context(|| format!("{} has no file like {part}", dir.display()))
}

/// Returns the write-ahead log that holds a node's recent Raft entries.
pub fn raft_log(node: &Node) -> Result<PathBuf> {
    largest(&node.data_dir().join("raft"), ".log")
}

/// Returns the manifest of a node's state database, which is read in full at each start.
pub fn state_manifest(node: &Node) -> Result<PathBuf> {
    largest(&node.data_dir().join("state"), "MANIFEST-")
}

/// Returns the position of each record in a write-ahead log, followed by the end of the last.
pub fn log_records(log: &[u8]) -> Vec<usize> {
    let (mut positions, mut at) = (vec![0], 0);
    while let Some(&[_, _, _, _, low, high, 1..=u8::MAX]) = log.get(at..at + HEADER_BYTES) {
        at += HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
        if BLOCK_BYTES - at % BLOCK_BYTES < HEADER_BYTES {
            at = at.next_multiple_of(BLOCK_BYTES);
        }
        positions.push(at);
    }
    positions
}
