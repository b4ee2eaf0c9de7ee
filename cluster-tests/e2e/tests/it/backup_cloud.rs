//! Backups to an object store. An interrupted upload leaves no backup, the next attempt completes,
//! existing files are not uploaded again, and a restored node has the same events.
//!
//! The store is moto, an S3 mock from `clients/requirements.txt`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cluster_e2e::client::{Client, json_request};
use cluster_e2e::node::{self, Node, NodeOptions};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

use crate::clients::{NO_PYTHON, python};
use crate::skip;

/// The backup location.
const LOCATION: &str = "s3://all/of/ours";

/// Timeout for each wait. A backup that follows a killed one first waits 30 seconds.
const WAIT_MAX: Duration = Duration::from_secs(120);

const ROWS: u64 = 500;

const QUERY: &str = "SELECT count(*), sum(n), min(note), max(note), max(_offset) FROM notes";

/// A local object store.
struct Store {
    address: String,
    _server: Child,
}

impl Store {
    async fn start(python: &Path) -> Store {
        let mut server = Command::new(python);
        server.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", "0"]).kill_on_drop(true);
        server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut server = server.spawn().unwrap();
        let mut stderr = BufReader::new(server.stderr.take().unwrap()).lines();
        let address = loop {
            let line = stderr.next_line().await.unwrap().expect("moto runs");
            if let Some((_, address)) = line.split_once("http://") {
                break address.trim().to_owned();
            }
        };
        // Drain stderr, or the server would block on it.
        tokio::spawn(async move { while let Ok(Some(_)) = stderr.next_line().await {} });
        let store = Store { address, _server: server };
        store.request("PUT", "/all").await;
        store
    }

    /// Sends a request without a body and returns the response.
    async fn request(&self, method: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nAuthorization: AWS test:0\r\n\
             Content-Length: 0\r\nConnection: close\r\n\r\n",
            self.address
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let status = response.split(' ').nth(1).unwrap_or_default();
        assert!(status.starts_with('2'), "{method} {path}: {response}");
        response
    }

    /// Lists the keys under the backup location, without the prefix.
    async fn objects(&self) -> Vec<String> {
        let listed = self.request("GET", "/all?list-type=2&prefix=of/ours/").await;
        let keys = listed.split("<Key>of/ours/").skip(1);
        keys.map(|key| key.split_once("</Key>").unwrap().0.to_owned()).collect()
    }

    /// Runs `alluvium backup …` and parses its output.
    async fn run(&self, words: &[&str]) -> Value {
        let mut command = backup(&self.address, words);
        let output = tokio::time::timeout(WAIT_MAX, command.output()).await;
        let output = output.expect("the command timed out").unwrap();
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "alluvium backup {}: {complaint}", words.join(" "));
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

fn backup(store: &str, words: &[&str]) -> Command {
    let mut command = Command::new(node::binary().unwrap());
    command.args(["backup", "-o", "json"]).args(words).env_remove("ALLUVIUM_BIN");
    command.env("AWS_ENDPOINT_URL", format!("http://{store}")).env("NO_PROXY", "127.0.0.1");
    command.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test");
    command.env("AWS_REGION", "us-east-1");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Starts a proxy to the store that swallows the second part of a multipart upload. The receiver is
/// notified when that part is sent.
async fn broken_link(store: &str) -> (String, mpsc::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (notify, notified) = mpsc::channel(1);
    let store = store.to_owned();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(&store).await.unwrap();
            tokio::spawn(pass_on(near, far, notify.clone()));
        }
    });
    (address, notified)
}

async fn pass_on(near: TcpStream, far: TcpStream, notify: mpsc::Sender<()>) {
    let (mut requests, mut to_near) = near.into_split();
    let (mut responses, mut to_far) = far.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_near).await });
    let mut piece = vec![0; 64 << 10];
    while let Ok(count @ 1..) = requests.read(&mut piece).await {
        if String::from_utf8_lossy(&piece[..count]).contains("partNumber=2") {
            notify.send(()).await.unwrap();
            // Keep both connections open without forwarding anything.
            std::future::pending::<()>().await;
        }
        if to_far.write_all(&piece[..count]).await.is_err() {
            return;
        }
    }
}

/// Appends 1 MB batches that compress poorly.
async fn append(client: &Client, batches: std::ops::Range<u64>) {
    for batch in batches {
        let mut random = StdRng::seed_from_u64(batch);
        let rows = (batch * ROWS..(batch + 1) * ROWS).map(|n| {
            let note: String =
                (0..64).map(|_| format!("{:032x}", random.random::<u128>())).collect();
            format!("{{\"n\":{n},\"note\":\"{note}\"}}\n")
        });
        client.append(json_request("notes", None, rows.collect::<String>())).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_backed_up_to_an_object_store_and_restored_from_it() {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return;
    };
    let store = tokio::time::timeout(WAIT_MAX, Store::start(&python)).await.unwrap();
    // Large segments put all data before the backup into one file.
    let options = NodeOptions::default().set("ALLUVIUM_SEGMENT_BYTES", 128 << 20);
    let node = Node::start(options).await.unwrap();
    let client = node.client().await.unwrap();
    let addr = node.addresses().unwrap().client.clone();
    let stream = "CREATE STREAM notes (n BIGINT NOT NULL, note TEXT NOT NULL) PARTITION BY (n) \
                  WITH (partitions = 1)";
    client.query(stream).await.unwrap();
    append(&client, 0..24).await;

    let create = ["create", LOCATION, "--addr", &addr];
    let (link, mut notified) = broken_link(&store.address).await;
    let mut cut_off = backup(&link, &create).stderr(Stdio::inherit()).spawn().unwrap();
    tokio::time::timeout(WAIT_MAX, notified.recv())
        .await
        .expect("no multipart upload began")
        .unwrap();
    cut_off.kill().await.unwrap();
    let objects = store.objects().await;
    let is_whole = |object: &String| !object.starts_with("files/notes/");
    assert!(objects.iter().all(is_whole), "an incomplete upload is visible: {objects:?}");
    let listed = store.run(&["list", LOCATION]).await;
    assert_eq!(listed["backups"], Value::Array(Vec::new()));

    let first = store.run(&create).await;
    let is_sent_again = first["copied_bytes"].as_u64().is_some_and(|bytes| 8 << 20 < bytes);
    assert!(is_sent_again, "more than one part: {first}");
    store.request("PUT", "/all/of/ours/files/notes/left.parquet").await;
    let second = store.run(&create).await;
    assert_eq!(second["copied_bytes"], 0, "nothing is new: {second}");
    let objects = store.objects().await;
    let files = objects.iter().filter(|object| object.starts_with("files/")).count();
    assert_eq!(second["file_count"], files, "no other file is left: {objects:?}");
    assert_eq!(objects.len(), files + 2, "the rest are manifests: {objects:?}");
    let listed = store.run(&["list", LOCATION, "--verify"]).await;
    let backups = listed["backups"].as_array().unwrap();
    assert_eq!(backups.len(), 2, "{listed}");
    assert!(backups.iter().all(|backup| backup["verified"] == true), "{listed}");

    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("restored");
    store.run(&["restore", LOCATION, "--data-dir", dir.to_str().unwrap()]).await;
    let restored = Node::start(NodeOptions::default().data_dir(&dir)).await.unwrap();
    let response = restored.client().await.unwrap().query(QUERY).await.unwrap();
    let expected = client.query(QUERY).await.unwrap();
    assert_eq!(response.lines().unwrap(), expected.lines().unwrap());

    let file = objects.iter().find(|object| object.starts_with("files/notes/")).unwrap();
    store.request("DELETE", &format!("/all/of/ours/{file}")).await;
    let output = backup(&store.address, &["list", LOCATION]).output().await.unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains(&format!("{LOCATION}/{file} is missing")), "{stderr}");
}
