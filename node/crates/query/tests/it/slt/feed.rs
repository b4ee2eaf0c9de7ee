//! The events of the examples, read from their files.

use std::path::{Path, PathBuf};

use alluvium_core::schema::StreamSchema;
use alluvium_formats::files::{ChunkRows, ReadOptions, Reader, Source};
use arrow::array::RecordBatch;

/// Number of rows per append.
const CHUNK_ROWS: usize = 8_192;

/// One `[[feed]]` of an `example.toml`.
pub struct Feed {
    /// The name of the target stream.
    pub stream: String,
    /// The file with its events.
    pub file: PathBuf,
}

/// Returns the package directory that cargo sets at run time. The compile-time value can be wrong,
/// because several clones may share one build cache.
pub fn package_folder() -> PathBuf {
    let folder = std::env::var_os("CARGO_MANIFEST_DIR");
    folder.expect("cargo names the package's folder").into()
}

/// Returns the directories of the examples.
pub fn examples() -> Vec<PathBuf> {
    let root = package_folder().join("../../../examples");
    let mut folders: Vec<PathBuf> = root
        .read_dir()
        .expect("the examples directory exists")
        .map(|entry| entry.expect("a readable folder").path())
        .filter(|path| path.join("example.toml").exists())
        .collect();
    folders.sort();
    folders
}

/// Returns the feeds of one example, in order.
pub fn feeds(example: &Path) -> Vec<Feed> {
    let text = std::fs::read_to_string(example.join("example.toml")).expect("a readable file");
    let values = |key: &str| -> Vec<String> {
        let of_key =
            text.lines().filter_map(|line| line.split_once(" = ")).filter(|(k, _)| *k == key);
        of_key.map(|(_, value)| value.trim_matches('"').to_string()).collect()
    };
    let (streams, files) = (values("stream"), values("file"));
    assert_eq!(streams.len(), files.len(), "a feed has a stream and a file");
    let pairs = streams.into_iter().zip(files);
    pairs.map(|(stream, file)| Feed { stream, file: example.join(file) }).collect()
}

/// Reads the events of a file in the stream's log schema.
pub fn read(path: &Path, schema: &StreamSchema) -> Vec<RecordBatch> {
    let chunks = Reader::open(Source::Path(path.into()), &ReadOptions::default())
        .and_then(|reader| reader.chunks(schema, CHUNK_ROWS))
        .expect("a file that can be read");
    let batches = chunks.map(|chunk| match chunk.expect("rows of the stream").rows {
        ChunkRows::Batch(batch) => batch,
        ChunkRows::Json(_) => panic!("the streams of examples have no computed columns"),
    });
    batches.collect()
}
