//! Backups in an object store: an upload that is cut off leaves none, the next one ends, what is
//! there already is not sent again, and a node that is made of it has the same events.
//!
//! The store is moto, which speaks as S3 does; `clients/requirements.txt` brings it.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cluster_e2e::client::{Client, json_request};
use cluster_e2e::node::{self, Node, NodeOptions};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

use crate::clients::python;
use crate::skip;

/// Where the backups are.
const PLACE: &str = "s3://all/of/ours";

/// What is not there by then is not coming. Half a minute of it goes by when a backup finds that
/// another one was killed.
const WAIT_MAX: Duration = Duration::from_secs(120);

const ROWS: u64 = 500;

const QUESTION: &str = "SELECT count(*), sum(n), min(note), max(note), max(_offset) FROM notes";

/// An object store on this machine.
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
        let mut said = BufReader::new(server.stderr.take().unwrap()).lines();
        let address = loop {
            let line = said.next_line().await.unwrap().expect("moto runs");
            if let Some((_, address)) = line.split_once("http://") {
                break address.trim().to_owned();
            }
        };
        // It would stand still if nobody read on.
        tokio::spawn(async move { while let Ok(Some(_)) = said.next_line().await {} });
        let store = Store { address, _server: server };
        store.ask("PUT", "/all").await;
        store
    }

    /// What it answers to a request without a body.
    async fn ask(&self, method: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nAuthorization: AWS test:0\r\n\
             Content-Length: 0\r\nConnection: close\r\n\r\n",
            self.address
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let status = answer.split(' ').nth(1).unwrap_or_default();
        assert!(status.starts_with('2'), "{method} {path}: {answer}");
        answer
    }

    /// The objects of the place, without its name.
    async fn objects(&self) -> Vec<String> {
        let listed = self.ask("GET", "/all?list-type=2&prefix=of/ours/").await;
        let keys = listed.split("<Key>of/ours/").skip(1);
        keys.map(|key| key.split_once("</Key>").unwrap().0.to_owned()).collect()
    }

    /// Runs `alluvium backup …`, and gives what it prints.
    async fn run(&self, words: &[&str]) -> Value {
        let mut command = backup(&self.address, words);
        let output = tokio::time::timeout(WAIT_MAX, command.output()).await;
        let output = output.expect("it hangs").unwrap();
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

/// A way to the store on which the second part of a large object never arrives. Whoever waits is
/// told when it was sent.
async fn broken_link(store: &str) -> (String, mpsc::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (tell, told) = mpsc::channel(1);
    let store = store.to_owned();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(&store).await.unwrap();
            tokio::spawn(pass_on(near, far, tell.clone()));
        }
    });
    (address, told)
}

async fn pass_on(near: TcpStream, far: TcpStream, tell: mpsc::Sender<()>) {
    let (mut requests, mut to_near) = near.into_split();
    let (mut answers, mut to_far) = far.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut answers, &mut to_near).await });
    let mut piece = vec![0; 64 << 10];
    while let Ok(count @ 1..) = requests.read(&mut piece).await {
        if String::from_utf8_lossy(&piece[..count]).contains("partNumber=2") {
            tell.send(()).await.unwrap();
            // Both ends stay open, and nothing more arrives.
            std::future::pending::<()>().await;
        }
        if to_far.write_all(&piece[..count]).await.is_err() {
            return;
        }
    }
}

/// Appends batches of 1 MB that no compression makes much smaller.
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
        skip("backups in an object store: no clients-venv with clients/requirements.txt");
        return;
    };
    let store = tokio::time::timeout(WAIT_MAX, Store::start(&python)).await.unwrap();
    // One segment has all that comes before a backup.
    let options = NodeOptions::default().set("ALLUVIUM_SEGMENT_BYTES", 128 << 20);
    let node = Node::start(options).await.unwrap();
    let client = node.client().await.unwrap();
    let addr = node.addresses().unwrap().client.clone();
    let stream = "CREATE STREAM notes (n BIGINT NOT NULL, note TEXT NOT NULL) PARTITION BY (n) \
                  WITH (partitions = 1)";
    client.query(stream).await.unwrap();
    append(&client, 0..24).await;

    let create = ["create", PLACE, "--addr", &addr];
    let (link, mut told) = broken_link(&store.address).await;
    let mut cut_off = backup(&link, &create).stderr(Stdio::inherit()).spawn().unwrap();
    tokio::time::timeout(WAIT_MAX, told.recv()).await.expect("nothing is sent in parts").unwrap();
    cut_off.kill().await.unwrap();
    let objects = store.objects().await;
    let is_whole = |object: &String| !object.starts_with("files/notes/");
    assert!(objects.iter().all(is_whole), "what is not whole has no name: {objects:?}");
    let listed = store.run(&["list", PLACE]).await;
    assert_eq!(listed["backups"], Value::Array(Vec::new()));

    let first = store.run(&create).await;
    let is_sent_again = first["copied_bytes"].as_u64().is_some_and(|bytes| 8 << 20 < bytes);
    assert!(is_sent_again, "more than one part: {first}");
    store.ask("PUT", "/all/of/ours/files/notes/left.parquet").await;
    let second = store.run(&create).await;
    assert_eq!(second["copied_bytes"], 0, "nothing is new: {second}");
    let objects = store.objects().await;
    let files = objects.iter().filter(|object| object.starts_with("files/")).count();
    assert_eq!(second["file_count"], files, "no other file is left: {objects:?}");
    assert_eq!(objects.len(), files + 2, "beside them the manifests: {objects:?}");
    let listed = store.run(&["list", PLACE, "--verify"]).await;
    let backups = listed["backups"].as_array().unwrap();
    assert_eq!(backups.len(), 2, "{listed}");
    assert!(backups.iter().all(|backup| backup["verified"] == true), "{listed}");

    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("restored");
    store.run(&["restore", PLACE, "--data-dir", dir.to_str().unwrap()]).await;
    let restored = Node::start(NodeOptions::default().data_dir(&dir)).await.unwrap();
    let answer = restored.client().await.unwrap().query(QUESTION).await.unwrap();
    let expected = client.query(QUESTION).await.unwrap();
    assert_eq!(answer.lines().unwrap(), expected.lines().unwrap());

    let file = objects.iter().find(|object| object.starts_with("files/notes/")).unwrap();
    store.ask("DELETE", &format!("/all/of/ours/{file}")).await;
    let output = backup(&store.address, &["list", PLACE]).output().await.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains(&format!("{PLACE}/{file} is missing")), "{said}");
}
