//! Tests of encodings, compression, pipes, limits and options.

use std::assert_matches;
use std::io::{self, Read};

use super::*;
use crate::files::input::Input;
use crate::files::text::Text;
use crate::files::{Raw, Spelling};

#[test]
fn every_encoding_gives_the_same_rows() {
    let text = "id,name\r\n1,„Zoë“ €\r\n";
    let marked = format!("\u{feff}{text}");
    let encodings = [
        text.as_bytes().to_vec(),
        utf16(text, u16::to_le_bytes),
        utf16(text, u16::to_be_bytes),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        encoding_rs::WINDOWS_1252.encode(text).0.into(),
    ];
    for bytes in encodings {
        assert_eq!(read("a.csv", bytes, &id_name(), "").rows, ["1|„Zoë“ €"]);
    }
    let japanese = encoding_rs::SHIFT_JIS.encode("id,name\n1,東京\n").0;
    assert_eq!(read("a.csv", japanese, &id_name(), "encoding=shift_jis").rows, ["1|東京"]);
}

#[test]
fn windows_1252_may_show_late_and_leaves_utf8_alone() {
    let mut content = format!("id,name\n{}", "1,plain text\n".repeat(20_000)).into_bytes();
    content.extend(b"2,Zo\xeb\n3,Zo\xc3\xab\n");
    let loaded = read("a.csv", content, &id_name(), "");
    assert_eq!(loaded.rows[20_000..], ["2|Zoë", "3|Zoë"]);
    assert!(loaded.notices[0].contains("Windows-1252"));
}

#[test]
fn damaged_text_is_not_reinterpreted() {
    let expected = "row 2: the text is not UTF-8";
    assert_refused("a.csv", b"id,name\n1,\xc3\xab\n2,\xeb\n", &id_name(), "", expected);
    assert_refused("a.csv", b"id,name\n1,a\n2,\xeb\n", &id_name(), "encoding=utf-8", expected);
    let whole = utf16("id,name\n1,a\n2,b", u16::to_le_bytes);
    assert_refused("a.csv", &whole[..whole.len() - 1], &id_name(), "", expected);
    assert_refused("a.csv", b"PK\x03\x04", &id_name(), "", "save the sheet as CSV");
}

#[test]
fn every_cut_of_a_compressed_file_is_refused() {
    let content = "id,name\n1,a\n2,b\n";
    for packed in [gzip(content), zstd::encode_all(content.as_bytes(), 1).unwrap()] {
        assert_eq!(read("a", &packed, &id_name(), "").rows, ["1|a", "2|b"]);
        for length in 4..packed.len() {
            assert_refused("a.csv", &packed[..length], &id_name(), "", "cut off or damaged");
        }
    }
}

#[test]
fn bytes_in_memory_unpack_up_to_their_limit() {
    let content = format!("id,name\n{}", "1,a\n".repeat(100));
    let limited = |unpacked_bytes_max| {
        let (name, bytes) = ("a.csv".into(), gzip(&content).into());
        load(Source::Bytes { name, bytes, unpacked_bytes_max }, &id_name(), &options(""), 10)
    };
    assert_eq!(limited(408).unwrap().rows.len(), 100);
    assert_matches!(limited(407), Err(FileError::TooLarge { bytes_max: 407, .. }));
}

#[test]
fn a_record_without_an_end_is_refused_at_the_limit() {
    let cases = [
        ("a.csv", "", "the row that starts in line 1 is longer than 8 MiB"),
        ("a.csv", "id,name\n1,a\n2,", "the row that starts in line 3 is longer than 8 MiB"),
        ("a.csv", "id,name\n1,a\n2,\"", "the quote of line 3 is never closed within the 8 MiB"),
        ("a.json", "[{\"name\":\"", "the object that starts in line 1 is longer than 8 MiB"),
        ("a.log", "a\n", "the line that starts in line 2 is longer than 8 MiB"),
    ];
    for (name, start, expected) in cases {
        let mut content = start.as_bytes().to_vec();
        content.resize(48 << 20, b'x');
        let reader = Reader::open(source(name, content), &options("")).unwrap();
        let progress = reader.progress();
        let chunks = reader.chunks(&id_name(), 10);
        let error = chunks.and_then(|chunks| chunks.collect::<Result<Vec<_>, _>>()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(progress.read_bytes() < 20 << 20);
    }
    assert_refused("a.csv", "a,".repeat(20_000), &id_name(), "", "more than 16384 columns");
}

#[test]
fn wide_rows_make_short_chunks() {
    let row = format!("{{\"name\":\"{}\"}}\n", "x".repeat(3 << 20));
    let reader = Reader::open(source("a.json", row.repeat(3)), &options("")).unwrap();
    let chunks = reader.chunks(&id_name(), 100).unwrap();
    let positions: Vec<_> = chunks.map(|chunk| chunk.unwrap().positions).collect();
    assert_eq!(positions, [[1], [2], [3]]);
}

#[test]
fn a_pipe_is_inspected_and_then_read() {
    let (pipe, mut writer) = io::pipe().unwrap();
    writer.write_all(b"day;n\n03/04/2024;1\n13/04/2024;2\n").unwrap();
    drop(writer);
    let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&pipe));
    let mut reader = Reader::open(Source::Path(path.into()), &options("")).unwrap();
    let Raw::Table { names, chunks } = reader.raw().unwrap() else { panic!("not a table") };
    assert_eq!((names, chunks.count()), (vec!["day".into(), "n".into()], 1));
    let stream = schema(&[("day", ColumnType::Date), ("n", ColumnType::BigInt)]);
    let first = reader.chunks(&stream, 1).unwrap().next().unwrap().unwrap();
    let ChunkRows::Batch(batch) = first.rows else { panic!("not a batch") };
    assert_eq!(printed(&batch), ["2024-04-03|1"]);
}

/// A reader that returns one byte at a time.
struct Trickle<R>(R);

impl<R: Read> Read for Trickle<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.by_ref().take(1).read(buffer)
    }
}

#[test]
fn reads_may_end_inside_characters_and_line_ends() {
    let content = format!("{}end", "é😀\r\n".repeat(200));
    for bytes in
        [content.clone().into_bytes(), utf16(&format!("\u{feff}{content}"), u16::to_be_bytes)]
    {
        let mut input = Input::open(source("a", bytes)).unwrap();
        input.reader = Box::new(Trickle(input.reader));
        let mut text = Text::open(input, &options("skip_rows=199")).unwrap();
        assert_eq!(text.peek(100).unwrap(), "é😀\r\nend".as_bytes());
    }
}

#[test]
fn errors_name_the_option_as_the_user_writes_it() {
    let mut options = ReadOptions::default();
    let error = options.set("date_order", "x").unwrap_err();
    assert_eq!(error.to_string(), "--date-order takes dmy or mdy, not \"x\"");
    options.spelling = Spelling::Parameter;
    let error = options.set("delimiters", ";").unwrap_err();
    assert_eq!(error.to_string(), "there is no option delimiters; did you mean \"delimiter\"?");
    for name in ReadOptions::NAMES.into_iter().filter(|&name| name != "null") {
        let error = options.set(name, "nonsense").unwrap_err();
        assert!(error.to_string().starts_with(&format!("{name} takes ")), "{error}");
    }
}
