//! Tests of reading rows from each file format.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_formats::files::{
    Chunk, ChunkRows, Chunks, FileError, FileFormat, ReadOptions, Reader, Source,
};
use alluvium_formats::print::{Format, to_text};
use alluvium_formats::{columns, rows};
use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int32Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use tempfile::TempDir;

fn schema() -> StreamSchema {
    let column = |name: &str, column_type, nullable| Column::new(name, column_type, nullable);
    StreamSchema::new(vec![
        column("id", ColumnType::BigInt, false),
        column("name", ColumnType::Text, true),
    ])
    .unwrap()
}

fn open(path: &Path, schema: &StreamSchema, chunk_rows: usize) -> Result<Chunks, FileError> {
    let options = ReadOptions { keep_empty_rows: true, ..ReadOptions::default() };
    Reader::open(Source::Path(path.into()), &options)?.chunks(schema, chunk_rows)
}

fn rows_of(chunk: Chunk) -> RecordBatch {
    let ChunkRows::Batch(batch) = chunk.rows else { panic!("the stream is direct") };
    batch
}

fn read(path: &Path, chunk_rows: usize) -> Result<Vec<(i64, Option<String>)>, String> {
    let chunks = open(path, &schema(), chunk_rows).map_err(|error| error.to_string())?;
    let progress = chunks.progress();
    let mut rows = Vec::new();
    for chunk in chunks {
        let chunk = rows_of(chunk.map_err(|error| error.to_string())?);
        assert!(chunk.num_rows() <= chunk_rows && rows.len() % chunk_rows == 0);
        let names = chunk.column(1).as_string::<i32>();
        for (row, id) in chunk.column(0).as_primitive::<Int64Type>().values().iter().enumerate() {
            let name = names.is_valid(row).then(|| names.value(row).to_string());
            rows.push((*id, name));
        }
    }
    assert!(0 < progress.read_bytes());
    Ok(rows)
}

fn expected() -> Vec<(i64, Option<String>)> {
    (0..25_i64).map(|id| (id, (id % 5 != 0).then(|| format!("n, \"{id}\"")))).collect()
}

fn batch() -> RecordBatch {
    // The id type is narrower than the stream's, and the columns are in a different order.
    let ids = Int32Array::from_iter_values(0..25);
    let names = StringArray::from_iter(expected().into_iter().map(|(_, name)| name));
    let fields =
        vec![Field::new("name", DataType::Utf8, true), Field::new("id", DataType::Int32, false)];
    RecordBatch::try_new(Arc::new(Schema::new(fields)), vec![Arc::new(names), Arc::new(ids)])
        .unwrap()
}

fn text(format: FileFormat) -> Vec<u8> {
    let mut out = Vec::new();
    let batch = batch();
    match format {
        FileFormat::Csv => arrow::csv::Writer::new(&mut out).write(&batch).unwrap(),
        FileFormat::NdJson => {
            let mut writer = arrow::json::LineDelimitedWriter::new(&mut out);
            writer.write(&batch).unwrap();
            writer.finish().unwrap();
        }
        FileFormat::Json => {
            let mut writer = arrow::json::ArrayWriter::new(&mut out);
            writer.write(&batch).unwrap();
            writer.finish().unwrap();
            out = String::from_utf8(out).unwrap().replace("},{", "},\n {\n").into_bytes();
        }
        FileFormat::Lines => unreachable!("lines have one column"),
        FileFormat::Parquet => {
            let writer = parquet::arrow::ArrowWriter::try_new(&mut out, batch.schema(), None);
            let mut writer = writer.unwrap();
            writer.write(&batch).unwrap();
            writer.close().unwrap();
        }
        FileFormat::Arrow => {
            let mut writer =
                arrow::ipc::writer::FileWriter::try_new(&mut out, &batch.schema()).unwrap();
            writer.write(&batch).unwrap();
            writer.finish().unwrap();
        }
    }
    out
}

#[test]
fn every_format_gives_the_same_rows() {
    let dir = TempDir::new().unwrap();
    let formats = [
        ("a.ndjson", FileFormat::NdJson),
        ("a.json", FileFormat::Json),
        ("a.csv", FileFormat::Csv),
        ("a.parquet", FileFormat::Parquet),
        ("a.arrow", FileFormat::Arrow),
    ];
    for (name, format) in formats {
        let bytes = text(format);
        let path = dir.path().join(name);
        std::fs::write(&path, &bytes).unwrap();
        let gz = dir.path().join(format!("{name}.gz"));
        let mut encoder =
            flate2::write::GzEncoder::new(File::create(&gz).unwrap(), flate2::Compression::fast());
        encoder.write_all(&bytes).unwrap();
        encoder.finish().unwrap();
        let zst = dir.path().join(format!("{name}.zst"));
        std::fs::write(&zst, zstd::stream::encode_all(&bytes[..], 1).unwrap()).unwrap();
        for path in [&path, &gz, &zst] {
            for chunk_rows in [1, 7, 25, 1_000] {
                assert_eq!(read(path, chunk_rows).unwrap(), expected(), "{}", path.display());
            }
        }
    }
}

#[test]
fn errors_name_the_invalid_input() {
    let dir = TempDir::new().unwrap();
    let cases = [
        ("a.dat", "x", "cannot determine the file format from the name"),
        ("a.ndjson", "{\"id\": 1}\n{\"id\": \"x\"}\n", "a.ndjson: row 2, column \"id\": \"x\""),
        ("b.ndjson", "{\"id\": 1, \"nme\": \"x\"}\n", "nme"),
        ("c.ndjson", "{\"id\": 1}\n{\"name\": \"x\"}\n", "id"),
        ("a.json", "[{\"id\": 1}, 5]", "something other than JSON objects"),
        ("b.json", "[{\"id\": 1}, {\"id\": ", "ends inside an object"),
        ("a.csv", "id,nam\n1,x\n", "no column \"nam\"; did you mean \"name\"?"),
        ("b.csv", "id,name\n1,y\nx,y\n", "row 2, column \"id\""),
        ("d.csv", "name,id\ny,1\ny,\n", "row 2, column \"id\": null"),
        ("c.csv", "", "there is no header line"),
        ("a.parquet", "nonsense", "a.parquet: "),
        ("a.arrow", "nonsense", "a.arrow: "),
    ];
    for (name, content, text) in cases {
        let path = dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        let error = read(&path, 100).unwrap_err();
        assert!(error.contains(text), "{name}: {error}");
    }
    assert!(read(&dir.path().join("absent.csv"), 1).unwrap_err().contains("No such file"));
}

/// The shell's machine-readable output can be appended again without loss.
#[test]
fn printed_rows_round_trip() {
    let column = |name: &str, column_type| Column::new(name, column_type, true);
    let list = |item| ColumnType::List(Box::new(item));
    let place = vec![column("city", ColumnType::Text), column("raw", ColumnType::Bytes)];
    let schema = StreamSchema::new(vec![
        column("flag", ColumnType::Boolean),
        column("small", ColumnType::SmallInt),
        column("big", ColumnType::BigInt),
        column("real", ColumnType::Real),
        column("double", ColumnType::Double),
        column("price", ColumnType::Numeric { precision: 10, scale: 2 }),
        column("text", ColumnType::Text),
        column("raw", ColumnType::Bytes),
        column("day", ColumnType::Date),
        column("clock", ColumnType::Time),
        column("at", ColumnType::Timestamp),
        column("at_utc", ColumnType::TimestampTz),
        column("pause", ColumnType::Interval),
        column("note", ColumnType::Json),
        column("tags", list(ColumnType::Text)),
        column("place", ColumnType::Struct(place)),
        column("notes", list(ColumnType::Json)),
    ])
    .unwrap();
    let log = columns::log_schema(&schema);
    let rows = br#"
        {"flag": true, "small": -5, "big": 9007199254740993, "real": 1.5, "double": 0.1,
         "price": 19.99, "text": "a, \"b\"\n\u00e9", "raw": "\\x00ff", "day": "2026-11-21",
         "clock": "14:05:09.25", "at": "1969-12-31T23:59:59.5", "at_utc": "2026-11-21T14:05:09Z",
         "pause": "-1 mon 2 days 03:04:05", "note": {"a": [1, 2.50, null, "x\ny"]},
         "tags": ["a", null, "b,}"], "place": {"city": "Ulm", "raw": "\\x01"}, "notes": [1, "1"]}
        {"note": "text", "tags": [], "place": {"city": null}}
        {}"#;
    let rows = rows::decode_json(&schema, &log, rows).unwrap();
    let dir = TempDir::new().unwrap();
    for (name, format) in [("a.ndjson", Format::NdJson), ("a.csv", Format::Csv)] {
        let path = dir.path().join(name);
        let text = to_text(format, &log, std::slice::from_ref(&rows)).unwrap();
        std::fs::write(&path, &text).unwrap();
        let mut chunks = open(&path, &schema, 10).unwrap();
        let read = chunks.next().unwrap().unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(rows_of(read), rows, "{text}");
    }
}

/// Row numbers start at 1 and count through the whole file, regardless of the chunk size.
#[test]
fn row_numbers_count_across_chunks() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name);
    let good: String = (1..=30).map(|id| format!("{{\"id\": {id}}}\n")).collect();
    std::fs::write(path("a.ndjson"), format!("{good}{{\"id\": null}}\n")).unwrap();
    std::fs::write(path("a.json"), format!("{good}{{\"id\": null}}\n")).unwrap();
    let ids = Int32Array::from_iter((1..=31).map(|id| (id != 31).then_some(id)));
    let batch = RecordBatch::try_from_iter([("id", Arc::new(ids) as _)]).unwrap();
    let file = File::create(path("a.parquet")).unwrap();
    let mut writer = parquet::arrow::ArrowWriter::try_new(file, batch.schema(), None).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();
    for name in ["a.ndjson", "a.json", "a.parquet"] {
        for chunk_rows in [7, 1_000] {
            let error = read(&path(name), chunk_rows).unwrap_err();
            assert!(error.contains(": row 31, column \"id\": null"), "{chunk_rows}: {error}");
        }
    }
}

/// CSV values are parsed like other text input and are never truncated to fit.
#[test]
fn csv_has_values_of_every_type() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("a.csv");
    let column = |name: &str, column_type| Column::new(name, column_type, true);
    let tags = ColumnType::List(Box::new(ColumnType::Text));
    let schema = StreamSchema::new(vec![
        column("flag", ColumnType::Boolean),
        column("price", ColumnType::Numeric { precision: 8, scale: 2 }),
        column("raw", ColumnType::Bytes),
        column("pause", ColumnType::Interval),
        column("tags", tags),
    ])
    .unwrap();
    let read = |text: &str| {
        std::fs::write(&path, text).unwrap();
        let mut chunks = open(&path, &schema, 10).unwrap();
        let chunk = rows_of(chunks.next().unwrap().map_err(|error| error.to_string())?);
        to_text(Format::NdJson, &chunk.schema(), &[chunk]).map_err(|error| error.to_string())
    };
    assert_eq!(
        read("Flag,PRICE,raw,pause,tags\nt,12.50,\\x00ff,1 day,\"[\"\"a,b\"\",null]\"\n").unwrap(),
        "{\"flag\":true,\"price\":12.50,\"raw\":\"\\\\x00ff\",\"pause\":\"1 days\",\
         \"tags\":[\"a,b\",null]}\n"
    );
    let cut = read("price\n1.25\n12.999\n").unwrap_err();
    assert!(cut.contains("row 2, column \"price\": 12.999 has more decimal places"), "{cut}");
}

/// A file's column types are often incidental, so they are cast, but values must not change.
#[test]
fn types_of_files_are_cast_and_values_are_kept() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("a.parquet");
    let write = |ids: Float64Array| {
        let names = Int32Array::from_iter_values(0..i32::try_from(ids.len()).unwrap());
        let columns: [(&str, ArrayRef); 2] = [("id", Arc::new(ids)), ("name", Arc::new(names))];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let file = File::create(&path).unwrap();
        let mut writer = parquet::arrow::ArrowWriter::try_new(file, batch.schema(), None).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();
    };
    write(Float64Array::from(vec![7.0, 8.0]));
    assert_eq!(read(&path, 10).unwrap(), [(7, Some("0".into())), (8, Some("1".into()))]);
    write(Float64Array::from(vec![7.0, 8.5]));
    let error = read(&path, 10).unwrap_err();
    assert!(error.contains("row 2, column \"id\": 8.5 does not fit BIGINT"), "{error}");
}
