//! Bodies and parameters of the HTTP routes that take rows.

use serde_json::{Value, json};

use super::{Loader, gzip, lines};

const EVENTS: &str = "/v1/streams/s/events";
const CSV: &str = "content-type: text/csv";
const FILE: &str = "content-type: application/octet-stream";

fn message(body: &Value) -> &str {
    body["error"]["message"].as_str().unwrap_or_default()
}

#[test]
fn compressed_bodies_are_unpacked_up_to_a_limit() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, name TEXT)");
    let zstd = zstd::stream::encode_all(lines(10..20_000).as_bytes(), 1).unwrap();
    assert_eq!(loader.post(EVENTS, &["content-encoding: gzip"], gzip(lines(0..10))).0, 200);
    assert_eq!(loader.post(EVENTS, &["content-encoding: zstd"], zstd).1["event_count"], 19_990);
    let large = gzip(lines(0..1).repeat(400_000));
    assert_eq!(loader.post(EVENTS, &["content-encoding: gzip"], large).0, 413);
    assert_eq!(loader.post(EVENTS, &["content-encoding: gzip"], &gzip(lines(0..99))[..60]).0, 400);
    assert_eq!(loader.post(EVENTS, &["content-encoding: br"], "x").0, 415);
    assert_eq!(loader.rows("SELECT count(*), count(DISTINCT n) FROM s"), "20000,20000\n");
}

#[test]
fn parameters_are_the_read_options() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (day DATE, line TEXT)");
    let (status, body) = loader.post(EVENTS, &[CSV], "day\n03/04/2024\n");
    assert!(status == 400 && message(&body).contains("date_order="), "{body}");
    let path = format!("{EVENTS}?format=csv&date_order=mdy&nonce=1");
    assert_eq!(loader.post(&path, &[], "day\n03/04/2024\n").0, 200);
    assert_eq!(loader.post(EVENTS, &["content-type: text/plain"], "a, \"b\n").0, 200);
    let (status, body) = loader.post(&format!("{EVENTS}?dryrun=true"), &[], "{}");
    assert!(status == 400 && message(&body).contains("\"dry_run\""), "{body}");
    assert_eq!(loader.rows("SELECT * FROM s ORDER BY day"), "2024-03-04,\n,\"a, \"\"b\"\n");
}

#[test]
fn bad_rows_are_listed_or_become_dead_letters() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, share BIGINT GENERATED ALWAYS AS (10 / n))");
    let rows = "n\n1\nx\n0\n";
    assert_eq!(loader.post(EVENTS, &[CSV], rows).0, 400);
    let (_, report) = loader.post(&format!("{EVENTS}?dry_run=true&dead_letters=bad"), &[CSV], rows);
    assert_eq!((&report["event_count"], &report["bad_row_count"]), (&json!(1), &json!(2)));
    assert_eq!([0, 1].map(|index| report["bad_rows"][index]["position"].clone()), [3, 4]);
    assert_eq!(loader.rows("SELECT name, events FROM system.streams"), "s,0\n");
    let headers = [CSV, "alluvium-producer: p", "alluvium-sequence: 0"];
    for is_retry in [false, true] {
        let (_, ack) =
            loader.post(&format!("{EVENTS}?dead_letters=bad&file=a.csv"), &headers, rows);
        let found = json!([ack["event_count"], ack["dead_letter_count"], ack["duplicate"]]);
        assert_eq!(found, json!([1, 2, is_retry]), "{ack}");
    }
    assert_eq!(
        loader.rows("SELECT left(source, 5), position FROM bad ORDER BY 2"),
        "a.csv,3\na.csv,4\n"
    );
}

#[test]
fn a_file_is_inferred_and_then_loaded_in_batches() {
    let loader = Loader::start();
    let rows = lines(0..30_000);
    let (status, inferred) = loader.post("/v1/infer?file=My%20Rows.ndjson", &[FILE], &rows);
    assert_eq!(status, 200, "{inferred}");
    assert_eq!((&inferred["stream"], &inferred["row_count"]), (&json!("my_rows"), &json!(30_000)));
    assert_eq!(inferred["columns"][0], json!({ "name": "n", "type": "BIGINT", "source": "n" }));
    assert_eq!(loader.rows("SELECT count(*) FROM system.streams"), "0\n");
    loader.node.sql(inferred["ddl"].as_str().unwrap());
    let load = "/v1/streams/my_rows/load?file=a.ndjson";
    let (status, body) = loader.post(load, &[FILE], rows.clone() + "{\"n\": \"x\"}\n");
    assert!(status == 400 && message(&body).starts_with("a.ndjson: row 30001"), "{body}");
    assert_eq!(loader.post(load, &[FILE], gzip(rows)).1["event_count"], 30_000);
    assert_eq!(loader.rows("SELECT count(*), count(DISTINCT n) FROM my_rows"), "30000,30000\n");
    for path in [load, "/v1/infer"] {
        assert_eq!(loader.post(path, &[FILE, "origin: http://other.example"], "").0, 403);
    }
}
