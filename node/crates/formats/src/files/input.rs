//! Opens a source as a stream of decompressed bytes.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::error::{FileError, LimitPassed};

/// The layers of compression that are removed: the file's own and that of an HTTP request.
const LAYERS_MAX: usize = 2;

/// The origin of a file's bytes. Compression with gzip or zstd is detected from the content.
#[derive(Clone, Debug)]
pub enum Source {
    /// A local file or a named pipe.
    Path(PathBuf),
    /// A regular file that is open already. It need not have a path.
    Open {
        /// The name in messages. Its extension tells the format.
        name: String,
        /// The file.
        file: Arc<File>,
    },
    /// Standard input.
    Stdin,
    /// Bytes in memory.
    Bytes {
        /// The name in messages. Its extension tells the format.
        name: String,
        /// The content.
        bytes: Bytes,
        /// The limit on the size after decompression.
        unpacked_bytes_max: u64,
    },
}

impl Source {
    /// Returns the source that a command's argument names: standard input for `-`, or else a file.
    #[must_use]
    pub fn from_argument(path: &Path) -> Source {
        if path == Path::new("-") { Source::Stdin } else { Source::Path(path.into()) }
    }
}

/// Read progress through a file, in bytes before decompression.
#[derive(Clone, Debug)]
pub struct Progress {
    pub(super) read_bytes: Arc<AtomicU64>,
    total_bytes: Option<u64>,
}

impl Progress {
    /// Returns the number of bytes read so far.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the file, or `None` for a pipe.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }
}

type Stream = Box<dyn Read + Send>;

/// An open source.
pub(super) struct Input {
    /// The name in messages.
    pub path: String,
    /// The path for random access to Parquet and Arrow files. `None` unless the source is a regular
    /// file without compression.
    pub seekable: Option<PathBuf>,
    pub reader: Stream,
    pub progress: Progress,
    /// The source, if it can be opened again. A pipe cannot.
    pub repeatable: Option<Source>,
    /// The limit on the size after decompression, which also applies inside Parquet and Arrow.
    pub unpacked_bytes_max: Option<u64>,
}

impl Input {
    pub fn open(source: Source) -> Result<Input, FileError> {
        let path = match &source {
            Source::Path(path) => path.display().to_string(),
            Source::Stdin => "standard input".into(),
            Source::Bytes { name, .. } | Source::Open { name, .. } => name.clone(),
        };
        let (inner, total_bytes) =
            open_stream(&source).map_err(|error| FileError::of_io(&path, error))?;
        let read_bytes = Arc::new(AtomicU64::new(0));
        let progress = Progress { read_bytes: Arc::clone(&read_bytes), total_bytes };
        let reader = Box::new(Counted { inner, read_bytes });
        let repeatable = total_bytes.map(|_| source.clone());
        let mut input =
            Input { path, seekable: None, reader, progress, repeatable, unpacked_bytes_max: None };
        let mut layers = 0;
        while layers < LAYERS_MAX && input.unpack()? {
            layers += 1;
        }
        match source {
            Source::Path(path) if layers == 0 && total_bytes.is_some() => {
                input.seekable = Some(path);
            }
            Source::Open { file, .. } if layers == 0 => input.seekable = Some(path_of(&file)),
            Source::Bytes { unpacked_bytes_max: bytes_max, .. } => {
                input.reader = Box::new(Limited { inner: input.reader, bytes_max, read_bytes: 0 });
                input.unpacked_bytes_max = Some(bytes_max);
            }
            Source::Path(_) | Source::Open { .. } | Source::Stdin => {}
        }
        Ok(input)
    }

    /// Returns the next `count` bytes, or fewer at the end, without consuming them.
    pub fn peek(&mut self, count: usize) -> Result<Bytes, FileError> {
        let mut start = Vec::new();
        let read = self.reader.by_ref().take(count as u64).read_to_end(&mut start);
        read.map_err(|error| FileError::of_io(&self.path, error))?;
        let start = Bytes::from(start);
        self.reader = Box::new(Cursor::new(start.clone()).chain(self.take_reader()));
        Ok(start)
    }

    /// Returns a second input with the same content. That of a pipe fails with
    /// [`FileError::TooLarge`] after `pipe_bytes_max` bytes.
    pub fn duplicate(&mut self, pipe_bytes_max: usize) -> Result<Input, FileError> {
        if let Some(source) = &self.repeatable {
            return Input::open(source.clone());
        }
        let (name, bytes) = (self.path.clone(), self.peek(pipe_bytes_max + 1)?);
        Input::open(Source::Bytes { name, bytes, unpacked_bytes_max: pipe_bytes_max as u64 })
    }

    pub fn invalid(&self, reason: impl std::fmt::Display) -> FileError {
        FileError::invalid(&self.path, reason)
    }

    /// Removes one layer of compression. Returns false if there is none.
    fn unpack(&mut self) -> Result<bool, FileError> {
        self.reader = match self.peek(4)?[..] {
            // Like `gzip` itself, treat concatenated members as one file.
            [0x1f, 0x8b, ..] => {
                let inner = flate2::read::MultiGzDecoder::new(BufReader::new(self.take_reader()));
                Box::new(Unpacked { inner, method: "gzip" })
            }
            // The second pattern is a skippable frame, with which `pzstd` begins.
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
                let inner = zstd::stream::read::Decoder::new(self.take_reader())
                    .map_err(|error| FileError::of_io(&self.path, error))?;
                Box::new(Unpacked { inner, method: "zstd" })
            }
            _ => return Ok(false),
        };
        Ok(true)
    }

    fn take_reader(&mut self) -> Stream {
        std::mem::replace(&mut self.reader, Box::new(io::empty()))
    }
}

/// Returns a path that opens `file` again, with a position of its own.
#[must_use]
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Also returns the size, which a pipe does not have.
fn open_stream(source: &Source) -> io::Result<(Stream, Option<u64>)> {
    Ok(match source {
        Source::Path(path) => {
            let file = File::open(path)?;
            let metadata = file.metadata()?;
            (Box::new(file), metadata.is_file().then_some(metadata.len()))
        }
        Source::Open { file, .. } => open_stream(&Source::Path(path_of(file)))?,
        Source::Stdin => (Box::new(io::stdin()), None),
        Source::Bytes { bytes, .. } => {
            (Box::new(Cursor::new(bytes.clone())), Some(bytes.len() as u64))
        }
    })
}

/// A reader that counts the bytes read.
pub(super) struct Counted<R> {
    pub inner: R,
    pub read_bytes: Arc<AtomicU64>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.read_bytes.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

/// A reader that fails if its content is longer than a limit.
struct Limited {
    inner: Stream,
    bytes_max: u64,
    read_bytes: u64,
}

impl Read for Limited {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.read_bytes += count as u64;
        if self.bytes_max < self.read_bytes {
            return Err(io::Error::other(LimitPassed(self.bytes_max)));
        }
        Ok(count)
    }
}

/// A decompressor whose errors say that the file is at fault.
struct Unpacked<R> {
    inner: R,
    method: &'static str,
}

impl<R: Read> Read for Unpacked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).map_err(|error| {
            if error.raw_os_error().is_some() {
                return error;
            }
            let reason = format!("the {} data is cut off or damaged ({error})", self.method);
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }
}
