//! Tests of reading text files.

mod csv;
mod json;
mod random;
mod sources;

use std::io::Write as _;

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use arrow::array::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};

use super::{ChunkRows, FileError, ReadOptions, Reader, Source};
use crate::rows::BadRow;

pub(super) fn schema(columns: &[(&str, ColumnType)]) -> StreamSchema {
    let columns = columns.iter().map(|(name, of)| Column::new(*name, of.clone(), true));
    StreamSchema::new(columns.collect()).unwrap()
}

pub(super) fn id_name() -> StreamSchema {
    schema(&[("id", ColumnType::BigInt), ("name", ColumnType::Text)])
}

/// Parses options written as `name=value&name=value`.
pub(super) fn options(pairs: &str) -> ReadOptions {
    let mut options = ReadOptions::default();
    for (name, value) in pairs.split('&').filter_map(|pair| pair.split_once('=')) {
        options.set(name, value).unwrap();
    }
    options
}

pub(super) fn source(name: &str, content: impl AsRef<[u8]>) -> Source {
    let bytes = content.as_ref().to_vec().into();
    Source::Bytes { name: name.into(), bytes, unpacked_bytes_max: 64 << 20 }
}

fn gzip(content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content.as_ref()).unwrap();
    encoder.finish().unwrap()
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Everything that a read returned. A row is its values joined by `|`, with `~` for null.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Loaded {
    pub names: Vec<String>,
    pub rows: Vec<String>,
    pub positions: Vec<u64>,
    pub bad_rows: Vec<BadRow>,
    pub notices: Vec<String>,
}

pub(super) fn load(
    source: Source,
    schema: &StreamSchema,
    options: &ReadOptions,
    chunk_rows: usize,
) -> Result<Loaded, FileError> {
    let mut chunks = Reader::open(source, options)?.chunks(schema, chunk_rows)?;
    let mut loaded = Loaded::default();
    for chunk in chunks.by_ref() {
        let chunk = chunk?;
        match chunk.rows {
            ChunkRows::Batch(batch) => {
                let fields = batch.schema_ref().fields();
                loaded.names = fields.iter().map(|field| field.name().clone()).collect();
                loaded.rows.extend(printed(&batch));
            }
            ChunkRows::Json(text) => {
                loaded.rows.extend(str::from_utf8(&text).unwrap().lines().map(String::from));
            }
        }
        loaded.positions.extend(chunk.positions);
        loaded.bad_rows.extend(chunk.bad_rows);
        assert_eq!(loaded.rows.len(), loaded.positions.len());
    }
    loaded.notices = chunks.take_notices();
    Ok(loaded)
}

fn printed(batch: &RecordBatch) -> Vec<String> {
    let options = FormatOptions::default().with_null("~");
    let columns = batch.columns().iter().map(|column| ArrayFormatter::try_new(column, &options));
    let columns: Vec<_> = columns.map(Result::unwrap).collect();
    let values = |row| columns.iter().map(move |column| column.value(row).to_string());
    (0..batch.num_rows()).map(|row| values(row).collect::<Vec<_>>().join("|")).collect()
}

#[track_caller]
fn read(name: &str, content: impl AsRef<[u8]>, schema: &StreamSchema, pairs: &str) -> Loaded {
    let shown = String::from_utf8_lossy(content.as_ref()).chars().take(200).collect::<String>();
    match load(source(name, content), schema, &options(pairs), 1_000) {
        Ok(loaded) => loaded,
        Err(error) => panic!("{shown:?}: {error}"),
    }
}

#[track_caller]
fn assert_refused(
    name: &str,
    content: impl AsRef<[u8]>,
    schema: &StreamSchema,
    pairs: &str,
    expected: &str,
) {
    let error = load(source(name, content), schema, &options(pairs), 1_000).unwrap_err();
    assert!(error.to_string().contains(expected), "{error}");
}
