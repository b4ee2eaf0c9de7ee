//! Every way into a stream reads the text of a value alike. The forms are in `value_forms.txt`.

use alluvium_core::schema::{ColumnType, StreamSchema};
use alluvium_formats::files::{ChunkRows, ReadOptions, Reader, Source};
use alluvium_formats::{columns, rows};
use alluvium_query::CopyRows;
use arrow::array::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};

use crate::world::World;

/// One row with the columns `id` and `v`, or the message of its refusal.
type Outcome = Result<RecordBatch, String>;

fn csv_of(text: &str) -> String {
    format!("id,v\n1,\"{}\"\n", text.replace('"', "\"\""))
}

fn through_file(schema: &StreamSchema, text: &str) -> Outcome {
    let bytes = csv_of(text).into();
    let source = Source::Bytes { name: "in.csv".into(), bytes, unpacked_bytes_max: u64::MAX };
    // The reader would otherwise detect the mark from the one value.
    let mut options = ReadOptions::default();
    options.set("decimal_mark", "point").unwrap();
    let mut chunks =
        Reader::open(source, &options).unwrap().chunks(schema, 10).map_err(|it| it.to_string())?;
    match chunks.next().unwrap().map_err(|error| error.to_string())?.rows {
        ChunkRows::Batch(batch) => Ok(batch),
        ChunkRows::Json(_) => panic!("CSV is read into batches"),
    }
}

fn through_json(schema: &StreamSchema, value: &str) -> Outcome {
    let row = format!("{{\"id\": 1, \"v\": {value}}}");
    rows::decode_json(schema, &columns::log_schema(schema), row.as_bytes())
        .map_err(|it| it.to_string())
}

fn through_copy(world: &World, sql: &str, input: &str) -> Outcome {
    let mut rows = CopyRows::new(world.engine.copy_in(sql).unwrap());
    let batches = rows.push(input.as_bytes()).and_then(|_| rows.finish());
    Ok(batches.map_err(|error| error.to_string())?.remove(0).rows)
}

/// Sends a text in each way, and returns the outcomes with the names of the ways.
fn outcomes(world: &World, stream: &str, text: &str) -> Vec<(&'static str, Outcome)> {
    let as_text = format!("COPY {stream} FROM STDIN");
    let schema = world.engine.copy_in(&as_text).unwrap().stream().definition.schema.clone();
    let column_type = &schema.columns()[1].column_type;
    let escaped = text.replace('\\', "\\\\");
    let string = format!("\"{}\"", escaped.replace('"', "\\\""));
    let mut outcomes = vec![
        ("CSV file", through_file(&schema, text)),
        (
            "JSON",
            through_json(&schema, if *column_type == ColumnType::Json { text } else { &string }),
        ),
        ("COPY text", through_copy(world, &as_text, &format!("1\t{escaped}\n"))),
        ("COPY CSV", through_copy(world, &format!("{as_text} CSV HEADER"), &csv_of(text))),
    ];
    let takes_numbers = columns::log_type(column_type).is_numeric()
        || matches!(
            column_type,
            ColumnType::Date | ColumnType::Timestamp | ColumnType::TimestampTz
        );
    if takes_numbers && rows::is_json(text) && text.parse::<f64>().is_ok() {
        outcomes.push(("JSON number", through_json(&schema, text)));
    }
    outcomes
}

fn shown(batch: &RecordBatch) -> String {
    let options = FormatOptions::new().with_null("∅");
    ArrayFormatter::try_new(batch.column(1), &options).unwrap().value(0).to_string()
}

#[tokio::test]
async fn every_way_in_gives_the_same_value_or_refusal() {
    let world = World::new();
    let lines = include_str!("value_forms.txt").lines();
    let (mut stream, mut form_count, mut wrong) = (String::new(), 0, Vec::new());
    for (number, line) in (1..).zip(lines).filter(|(_, it)| !it.is_empty() && !it.starts_with('#'))
    {
        let line = line.replace('␣', " ");
        let Some((text, expected)) = line.split_once(" => ") else {
            stream = format!("s{number}");
            let column_type = &line[1..line.len() - 1];
            world.csv(&format!("CREATE STREAM {stream} (id INTEGER, v {column_type})")).await;
            continue;
        };
        form_count += 1;
        let (expected, in_file) = expected.split_once(" || ").unwrap_or((expected, expected));
        for (way, outcome) in outcomes(&world, &stream, text) {
            let expected = if way == "CSV file" { in_file } else { expected };
            let outcome = outcome.map(|batch| shown(&batch));
            let is_right = match (expected.strip_prefix("! "), &outcome) {
                (None, Ok(value)) => value == expected,
                (Some(reason), Err(message)) => message.contains(reason),
                _ => false,
            };
            if !is_right {
                wrong.push(format!("line {number}, {line}: {way} gives {outcome:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(128 <= form_count, "{form_count} forms");
}
