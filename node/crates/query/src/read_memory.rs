//! Charges the groups that are read from folds to the memory of statements, and gives a read that
//! exceeds its part a temporary file.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use alluvium_views::fold::Overflow;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};

use crate::session::EngineOptions;
use crate::views::ViewCompiler;

/// The memory and the disk space for all reads of folds on a node.
#[derive(Debug)]
pub struct ReadMemory {
    pool: Arc<dyn MemoryPool>,
    /// The most that one read holds. The operators above it need the rest.
    read_bytes_max: usize,
    dir: PathBuf,
    file_bytes: AtomicU64,
    file_bytes_max: u64,
}

#[derive(Debug)]
struct Read {
    of: Arc<ReadMemory>,
    held: MemoryReservation,
    /// The file has no name, so it vanishes with the read or the process.
    file: OnceLock<std::io::Result<File>>,
    length: AtomicU64,
}

impl ReadMemory {
    /// Shares the memory of the statements that are planned with `compiler`.
    #[must_use]
    pub fn new(compiler: &ViewCompiler, options: &EngineOptions) -> ReadMemory {
        ReadMemory {
            pool: Arc::clone(&compiler.base().runtime_env().memory_pool),
            read_bytes_max: options.statement_bytes_max / 4,
            dir: options.temp_dir.clone(),
            file_bytes: AtomicU64::new(0),
            file_bytes_max: options.temp_bytes_max,
        }
    }

    /// Begins a read, which ends when the result is dropped.
    #[must_use]
    pub fn begin(self: &Arc<ReadMemory>) -> Arc<dyn Overflow> {
        let held = MemoryConsumer::new("the groups of a view").register(&self.pool);
        Arc::new(Read { of: Arc::clone(self), held, file: OnceLock::new(), length: 0.into() })
    }
}

impl Read {
    fn file(&self) -> Result<&File, String> {
        let create = || {
            std::fs::create_dir_all(&self.of.dir)?;
            tempfile::tempfile_in(&self.of.dir)
        };
        self.file.get_or_init(create).as_ref().map_err(failed)
    }
}

impl Overflow for Read {
    fn hold(&self, bytes: usize) -> bool {
        let others = self.of.pool.reserved().saturating_sub(self.held.size());
        // Concurrent reads together leave at least half of the memory to operators.
        let is_fair = others + bytes <= 2 * self.of.read_bytes_max || bytes <= self.held.size();
        bytes <= self.of.read_bytes_max && is_fair && self.held.try_resize(bytes).is_ok()
    }

    fn append(&self, bytes: &[u8]) -> Result<Range<u64>, String> {
        let count = bytes.len() as u64;
        let start = self.length.fetch_add(count, Ordering::Relaxed);
        if self.of.file_bytes_max < self.of.file_bytes.fetch_add(count, Ordering::Relaxed) + count {
            let reason = "the groups exceed spill_bytes; raise it, or select fewer groups";
            return Err(reason.into());
        }
        self.file()?.write_all_at(bytes, start).map_err(|error| failed(&error))?;
        Ok(start..start + count)
    }

    fn read(&self, position: Range<u64>) -> Result<Vec<u8>, String> {
        let mut bytes = vec![0; position.clone().count()];
        self.file()?.read_exact_at(&mut bytes, position.start).map_err(|error| failed(&error))?;
        Ok(bytes)
    }
}

impl Drop for Read {
    fn drop(&mut self) {
        self.of.file_bytes.fetch_sub(*self.length.get_mut(), Ordering::Relaxed);
    }
}

fn failed(error: &std::io::Error) -> String {
    format!("a temporary file for the groups failed: {error}")
}
