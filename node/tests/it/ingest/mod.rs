//! Tests the loading of files into streams, by `alluvium ingest` and over HTTP.

mod bad_rows;
mod create;
mod files;
mod http;
mod resume;
mod rules;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use crate::node::{Node, data_dir, text};

/// A node, and a directory for the files that are loaded into it.
struct Loader {
    node: Node,
    dir: TempDir,
}

impl Loader {
    fn start() -> Loader {
        let (dir, data) = data_dir();
        Loader { node: Node::start(&data), dir }
    }

    /// Writes a file and returns its path.
    fn file(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn run(&self, args: &[&str]) -> Output {
        self.node.client(&[&["ingest"], args].concat())
    }

    /// Runs an ingest that must succeed, and returns its output.
    fn ingest(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}\n{}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Runs an ingest that must fail, and returns its error output.
    fn refusal(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert_eq!(output.status.code(), Some(1), "{args:?}\n{}", text(&output.stdout));
        text(&output.stderr)
    }

    /// Returns the rows of a query as CSV without the header.
    fn rows(&self, sql: &str) -> String {
        self.node.sql(sql).split_once('\n').unwrap().1.to_owned()
    }

    /// Sends a request with the given header lines, and returns the status and the body.
    fn post(&self, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> (u16, Value) {
        let mut stream = TcpStream::connect(self.node.address("http")).unwrap();
        let (body, headers) = (body.as_ref(), [headers, &["connection: close"]].concat());
        let (length, headers) = (body.len(), headers.join("\r\n"));
        let head = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n");
        stream.write_all(&[format!("{head}{headers}\r\n\r\n").as_bytes(), body].concat()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(body).unwrap())
    }
}

fn lines(range: std::ops::Range<u32>) -> String {
    range.map(|n| format!("{{\"n\": {n}, \"name\": \"name-{}\"}}\n", n % 7)).collect()
}

fn gzip(content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut encoder = flate2::read::GzEncoder::new(content.as_ref(), flate2::Compression::fast());
    encoder.read_to_end(&mut packed).unwrap();
    packed
}
