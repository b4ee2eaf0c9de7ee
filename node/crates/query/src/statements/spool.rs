//! Keeps the events of a large `COPY` in a temporary file until all of them have arrived.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use bytes::Bytes;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::{SpillFile, SpillWriter};
use parking_lot::Mutex;

/// A queue of batches that gives none out until it is released. It releases itself if the file
/// takes no more, so that the size of a load has no limit.
#[derive(Debug, Default)]
pub(super) struct Spool {
    /// Each batch with the definition whose log schema it has.
    pieces: VecDeque<(Arc<Stream>, Piece)>,
    /// The file that takes new batches. `None` once the spool is released.
    file: Option<Arc<SpoolFile>>,
}

#[derive(Debug)]
enum Piece {
    /// This many bytes, which follow those of the piece before.
    Stored(Arc<SpoolFile>, usize),
    InMemory(RecordBatch),
}

struct SpoolFile {
    disk: Arc<DiskManager>,
    writer: Mutex<Box<dyn SpillWriter>>,
    reader: Mutex<File>,
    /// Dropping it removes the file.
    _file: Arc<dyn SpillFile>,
}

impl Spool {
    /// Creates a spool, which is released already if it gets no file.
    pub fn on(disk: &Arc<DiskManager>) -> Spool {
        let file = SpoolFile::create(disk)
            .inspect_err(|error| tracing::warn!(%error, "a large COPY gets no temporary file"));
        Spool { pieces: VecDeque::new(), file: file.ok().map(Arc::new) }
    }

    pub async fn push(&mut self, stream: &Arc<Stream>, events: RecordBatch) {
        let mut piece = Piece::InMemory(events.clone());
        if let Some(file) = self.file.clone() {
            match blocking(move || file.write(&events)).await {
                Ok(stored) => piece = stored,
                Err(error) => {
                    tracing::warn!(%error, "a large COPY locks its table before its input ends");
                    self.release();
                }
            }
        }
        self.pieces.push_back((Arc::clone(stream), piece));
    }

    pub fn release(&mut self) {
        self.file = None;
    }

    /// Returns true if the spool is released and has a batch.
    pub fn has_due(&self) -> bool {
        self.file.is_none() && !self.pieces.is_empty()
    }

    /// Takes the oldest batch.
    pub async fn pop(&mut self) -> Result<Option<(Arc<Stream>, RecordBatch)>, SqlError> {
        let Some((stream, piece)) = self.pieces.pop_front() else { return Ok(None) };
        let events = match piece {
            Piece::InMemory(events) => events,
            Piece::Stored(file, length) => {
                blocking(move || file.read(length)).await.map_err(|error| {
                    SqlError::internal(format!("cannot read the temporary file of a COPY: {error}"))
                })?
            }
        };
        Ok(Some((stream, events)))
    }
}

impl SpoolFile {
    fn create(disk: &Arc<DiskManager>) -> io::Result<SpoolFile> {
        let file = disk.create_tmp_file("COPY").map_err(io::Error::other)?;
        let writer = Mutex::new(file.open_writer().map_err(io::Error::other)?);
        let path = file.path().ok_or_else(|| io::Error::other("the file is not local"))?;
        let reader = Mutex::new(File::open(path)?);
        Ok(SpoolFile { disk: Arc::clone(disk), writer, reader, _file: file })
    }

    fn write(self: Arc<Self>, events: &RecordBatch) -> io::Result<Piece> {
        let bytes = wire::encode_batch(events);
        // Queries fail without room to spill, and a load does not.
        let room = self.disk.max_temp_directory_size() / 2;
        if room < self.disk.used_disk_space() + bytes.len() as u64 {
            return Err(io::Error::other("half of the space for temporary files is in use"));
        }
        self.writer.lock().write_all(&bytes)?;
        self.writer.lock().flush()?;
        Ok(Piece::Stored(self, bytes.len()))
    }

    fn read(&self, length: usize) -> io::Result<RecordBatch> {
        let mut bytes = vec![0; length];
        self.reader.lock().read_exact(&mut bytes)?;
        let (schema, batches) =
            wire::decode_batches(Bytes::from(bytes)).map_err(io::Error::other)?;
        concat_batches(&schema, &batches).map_err(io::Error::other)
    }
}

impl std::fmt::Debug for SpoolFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SpoolFile").finish_non_exhaustive()
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
