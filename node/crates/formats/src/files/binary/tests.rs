//! Tests of Parquet and Arrow files, which are written here and read through [`Reader`].

use std::io::Write as _;
use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use arrow::array::{
    ArrayRef, AsArray as _, DictionaryArray, Int32Builder, Int64Array, MapBuilder, NullArray,
    RecordBatch, StringBuilder,
};
use arrow::datatypes::Int32Type;
use arrow::ipc::CompressionType;
use arrow::ipc::writer::{FileWriter, IpcWriteOptions, StreamWriter};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use parquet::arrow::ArrowWriter;
use parquet::data_type::{ByteArrayType, DataType, FixedLenByteArrayType, Int96, Int96Type};
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;

use crate::files::{ChunkRows, ExtraColumns, FileError, Raw, ReadOptions, Reader, Source};

const UNPACKED_BYTES_MAX: u64 = 1 << 20;

/// Infers the columns of a file and reads it. Returns a line for each column.
fn read(name: &str, bytes: Vec<u8>) -> Result<Vec<String>, FileError> {
    let (name, bytes) = (name.into(), bytes.into());
    let source = Source::Bytes { name, bytes, unpacked_bytes_max: UNPACKED_BYTES_MAX };
    let mut reader = Reader::open(source, &ReadOptions::default())?;
    let Raw::Columns(columns) = reader.raw()? else { return Ok(Vec::new()) };
    let described = |column: &Column| format!("{} {}:", column.name, column.column_type);
    let mut lines: Vec<String> = columns.iter().map(described).collect();
    let Ok(schema) = StreamSchema::new(columns) else { return Ok(lines) };
    for chunk in reader.chunks(&schema, 1_000)? {
        let ChunkRows::Batch(batch) = chunk?.rows else { panic!("typed files give batches") };
        let options = FormatOptions::new().with_null("∅").with_display_error(true);
        for (line, values) in lines.iter_mut().zip(batch.columns()) {
            let values = ArrayFormatter::try_new(values, &options).unwrap();
            (0..batch.num_rows()).for_each(|row| *line += &format!(" {}", values.value(row)));
        }
    }
    Ok(lines)
}

/// Writes the next column, which has one value at the definition level `depth`.
fn put<T: DataType>(group: &mut SerializedRowGroupWriter<'_, Vec<u8>>, value: T::T, depth: i16) {
    let mut column = group.next_column().unwrap().unwrap();
    column.typed::<T>().write_batch(&[value], Some(&[depth]), Some(&[0])).unwrap();
    column.close().unwrap();
}

/// Returns a Parquet file with the types that Arrow's writer does not produce.
fn parquet_of_other_writers() -> Vec<u8> {
    let schema = "message row {
        optional int96 at;
        optional fixed_len_byte_array(12) span (INTERVAL);
        optional fixed_len_byte_array(16) id (UUID);
        optional binary doc (JSON);
        optional group spans (LIST) {
            repeated group list { optional fixed_len_byte_array(12) element (INTERVAL); }
        }
        optional group inner { optional int96 at; optional fixed_len_byte_array(16) id (UUID); }
    }";
    let schema = Arc::new(parse_message_type(schema).unwrap());
    let mut writer = SerializedFileWriter::new(Vec::new(), schema, Arc::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    let julian_day = |day| Int96::from(vec![0, 0, day]);
    let span = || [1_u32, 2, 3_000].map(u32::to_le_bytes).concat().into();
    put::<Int96Type>(&mut group, julian_day(5_373_484), 1);
    put::<FixedLenByteArrayType>(&mut group, span(), 1);
    put::<FixedLenByteArrayType>(&mut group, vec![0xab; 16].into(), 1);
    put::<ByteArrayType>(&mut group, "{\"a\": 1}".into(), 1);
    put::<FixedLenByteArrayType>(&mut group, span(), 3);
    put::<Int96Type>(&mut group, julian_day(1_721_426), 2);
    put::<FixedLenByteArrayType>(&mut group, vec![0; 16].into(), 2);
    group.close().unwrap();
    writer.into_inner().unwrap()
}

/// Returns rows as pandas saves them, with a map, a category, nulls and an index.
fn frame() -> RecordBatch {
    let mut maps = MapBuilder::new(None, StringBuilder::new(), Int32Builder::new());
    maps.keys().append_value("a");
    maps.values().append_value(1);
    maps.append(true).unwrap();
    maps.append(false).unwrap();
    let columns: [(&str, ArrayRef); 4] = [
        ("m", Arc::new(maps.finish())),
        ("kind", Arc::new(DictionaryArray::<Int32Type>::from_iter(["x", "y"]))),
        ("nothing", Arc::new(NullArray::new(2))),
        ("__index_level_0__", Arc::new(Int64Array::from(vec![7, 3]))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.map(|(name, it)| (name, it, true))).unwrap()
}

/// Returns a batch as Parquet, as an Arrow file and as an Arrow stream.
fn files_of(batch: &RecordBatch) -> [(&'static str, Vec<u8>); 3] {
    let schema = batch.schema();
    let packed =
        IpcWriteOptions::default().try_with_compression(Some(CompressionType::ZSTD)).unwrap();
    let mut parquet = ArrowWriter::try_new(Vec::new(), Arc::clone(&schema), None).unwrap();
    let mut file = FileWriter::try_new_with_options(Vec::new(), &schema, packed.clone()).unwrap();
    let mut stream = StreamWriter::try_new_with_options(Vec::new(), &schema, packed).unwrap();
    parquet.write(batch).unwrap();
    file.write(batch).unwrap();
    stream.write(batch).unwrap();
    [
        ("f.parquet", parquet.into_inner().unwrap()),
        ("f.arrow", file.into_inner().unwrap()),
        ("f.arrows", stream.into_inner().unwrap()),
    ]
}

#[test]
fn parquet_types_keep_their_values() {
    let span = "1 mons 2 days 3.000000000 secs";
    assert_eq!(
        read("f.parquet", parquet_of_other_writers()).unwrap(),
        [
            "at TIMESTAMP: 9999-12-31T00:00:00",
            &format!("span INTERVAL: {span}"),
            "id UUID: abababab-abab-abab-abab-abababababab",
            "doc JSON: {\"a\": 1}",
            &format!("spans INTERVAL[]: [{span}]"),
            "inner STRUCT<at TIMESTAMP, id UUID>: \
             {at: 0001-01-01T00:00:00, id: 00000000-0000-0000-0000-000000000000}",
        ]
    );
}

#[test]
fn a_uuid_gives_its_bytes_to_a_column_of_bytes() {
    let (name, bytes) = ("f.parquet".into(), parquet_of_other_writers().into());
    let source = Source::Bytes { name, bytes, unpacked_bytes_max: UNPACKED_BYTES_MAX };
    let options = ReadOptions { extra_columns: Some(ExtraColumns::Ignore), ..Default::default() };
    let schema = StreamSchema::new(vec![Column::new("id", ColumnType::Bytes, true)]).unwrap();
    let mut chunks = Reader::open(source, &options).unwrap().chunks(&schema, 1).unwrap();
    let ChunkRows::Batch(batch) = chunks.next().unwrap().unwrap().rows else { panic!("no batch") };
    assert_eq!(batch["id"].as_binary::<i32>().value(0), [0xab; 16]);
}

#[test]
fn a_data_frame_is_read_from_every_format_plain_or_compressed() {
    let expected = ["m JSON: {\"a\":1} ∅", "kind TEXT: x y", "nothing TEXT: ∅ ∅"];
    for (name, bytes) in files_of(&frame()) {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&bytes).unwrap();
        assert_eq!(read(name, bytes).unwrap(), expected, "{name}");
        assert_eq!(read(name, gzip.finish().unwrap()).unwrap(), expected, "{name}");
    }
}

#[test]
fn the_row_groups_count_if_the_footer_says_that_there_are_no_rows() {
    let bytes = include_bytes!("footer_without_count.parquet").to_vec();
    assert_eq!(read("f.parquet", bytes).unwrap(), ["id BIGINT: 1 2 3", "name TEXT: tea jam oats"]);
}

#[test]
fn a_small_file_may_not_unpack_without_bound() {
    let text = "x".repeat(1_000);
    let texts = arrow::array::StringArray::from(vec![text.as_str(); 2_000]);
    let batch = RecordBatch::try_from_iter([("a", Arc::new(texts) as ArrayRef)]).unwrap();
    for (name, bytes) in files_of(&batch) {
        assert!(bytes.len() < 100_000, "{name}");
        let error = read(name, bytes).unwrap_err().to_string();
        assert!(error.contains(&format!("more than {UNPACKED_BYTES_MAX} bytes")), "{error}");
    }
}

#[test]
fn a_damaged_file_is_an_error_and_never_a_panic() {
    for (name, bytes) in files_of(&frame()) {
        assert!(read(name, bytes[..bytes.len() - 20].to_vec()).is_err(), "{name}");
        let refusals = (8..bytes.len()).step_by(3).filter(|at| {
            let mut damaged = bytes.clone();
            damaged[*at] ^= 0xff;
            read(name, damaged).is_err()
        });
        assert!(0 < refusals.count(), "{name}");
    }
}
