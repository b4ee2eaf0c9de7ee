//! Backs up a cluster under load, destroys it, and restores it on one node and on three. Also
//! restores views whose events have expired, and single streams.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use alluvium_proto::v1;
use cluster_e2e::client::{Client, json_request};
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::load::{LoadState, Mode, Producer, RunOutcome, Until};
use cluster_e2e::node::{self, Node, NodeOptions};
use cluster_e2e::rows;
use cluster_e2e::views::ViewCase;
use serde_json::Value;
use tokio::task::JoinSet;

const STREAM: &str = "kept";
const PARTITIONS: u32 = 4;
const SETTINGS: [(&str, &str); 1] = [("ALLUVIUM_SEGMENT_BYTES", "262144")];

/// Rows appended during each backup.
const ROWS: usize = 60_000;

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

const QUERY: &str = "SELECT producer, count(*), sum(sequence), sum(place), sum(customer), \
     min(note), max(note), sum(_offset), min(_appended_at), max(_appended_at) \
     FROM kept GROUP BY producer ORDER BY producer";

/// Runs `alluvium` without checking its exit status.
async fn alluvium(words: &[&str]) -> Output {
    let mut command = tokio::process::Command::new(node::binary().unwrap());
    command.args(words).env_remove("ALLUVIUM_BIN").stdin(Stdio::null()).kill_on_drop(true);
    tokio::time::timeout(WAIT_MAX, command.output()).await.expect("the command timed out").unwrap()
}

/// Runs a command that must succeed, and parses its JSON output.
async fn object(words: &[&str]) -> Value {
    let output = alluvium(words).await;
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "alluvium {}: {complaint}", words.join(" "));
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn refused(words: &[&str]) -> String {
    let output = alluvium(words).await;
    assert_eq!(output.status.code(), Some(1), "alluvium {}: {output:?}", words.join(" "));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the backup's frontier for the stream.
fn frontier(backup: &Value) -> v1::Frontier {
    let streams = backup["streams"].as_array().unwrap();
    let stream = streams.iter().find(|stream| stream["name"] == STREAM).unwrap();
    let text = stream["frontier"].as_str().unwrap();
    let parsed: alluvium_client::Frontier = text.parse().unwrap();
    let offsets = parsed.offsets.into_iter().collect();
    v1::Frontier { stream: parsed.stream, offsets, view: None }
}

fn view() -> ViewCase {
    ViewCase::new(
        "of_customers",
        "SELECT customer, count(*) AS n, max(sequence) AS latest FROM kept GROUP BY customer",
    )
}

/// An idempotent producer for the stream `sales`.
struct Till {
    opened: v1::OpenProducerResponse,
}

impl Till {
    async fn open(client: &Client) -> Till {
        Till { opened: client.open_producer("till-7", "sales").await.unwrap() }
    }

    async fn sell(&self, client: &Client, sequence: u64) -> v1::AppendResponse {
        let v1::OpenProducerResponse { producer_id, epoch, .. } = self.opened;
        let stamp = v1::ProducerStamp { producer_id, epoch, sequence, position: sequence + 1 };
        let rows: String = (0..3).map(|n| format!("{{\"n\":{}}}\n", 3 * sequence + n)).collect();
        client.append(json_request("sales", Some(stamp), rows)).await.unwrap()
    }
}

fn offsets_of(ack: &v1::AppendResponse) -> Vec<(u32, Option<u64>, Option<u64>)> {
    let mut offsets_of: Vec<_> =
        ack.partitions.iter().map(|part| (part.partition, part.first, part.end)).collect();
    offsets_of.sort_unstable();
    offsets_of
}

async fn load(cluster: &Cluster, shared: &std::sync::Arc<LoadState>) -> JoinSet<RunOutcome> {
    let mut tasks = JoinSet::new();
    for number in 0..6 {
        let mode = if number % 2 == 0 { Mode::Unary } else { Mode::Pipelined { window: 4 } };
        let mut producer = Producer::new(number, mode, STREAM);
        let client = cluster.client(usize::try_from(number % 3).unwrap()).await.unwrap();
        let shared = shared.clone();
        tasks.spawn(async move { producer.run(&client, &shared, Until::Stopped).await });
    }
    tasks
}

/// Observations from the destroyed cluster.
struct Original {
    backup: Value,
    result: Vec<String>,
    till: Till,
    last_sale: v1::AppendResponse,
}

/// Runs three nodes under load, takes four backups into one directory, and destroys the cluster.
async fn lose_a_cluster(folder: &str) -> Original {
    let cluster = Cluster::start_on_loopback(3, &SETTINGS).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    client.query(&rows::create_stream(STREAM, PARTITIONS)).await.unwrap();
    client.query(&view().create()).await.unwrap();
    let sales = "CREATE STREAM sales (n BIGINT) PARTITION BY (n) WITH (partitions = 3)";
    client.query(sales).await.unwrap();
    let till = Till::open(&client).await;
    let mut last_sale = v1::AppendResponse::default();
    for sequence in 0..5 {
        last_sale = till.sell(&client, sequence).await;
    }

    let shared = LoadState::paced();
    shared.begin_history();
    let mut acked_rows = shared.watch_acked_rows();
    let mut tasks = load(&cluster, &shared).await;
    let mut back_up = async |node: usize, rows: u64| {
        shared.allow(2 * ROWS, usize::MAX);
        acked_rows.wait_for(|acked| rows <= *acked).await.unwrap();
        let addr = cluster.addresses(node).client.clone();
        object(&["backup", "create", folder, "--addr", &addr, "-o", "json"]).await
    };
    let rows = u64::try_from(ROWS).unwrap();
    let first = back_up(0, rows).await;
    let backup = back_up(1, 3 * rows).await;
    let number = |backup: &Value, key: &str| backup[key].as_u64().unwrap();
    for backup in [&first, &backup] {
        eprintln!(
            "{}: {} events, {} bytes, {} bytes copied",
            backup["backup"],
            number(backup, "event_count"),
            number(backup, "bytes"),
            number(backup, "copied_bytes"),
        );
    }
    assert_eq!(number(&first, "copied_bytes"), number(&first, "bytes"));
    assert!(rows <= number(&first, "event_count"), "it includes every ack: {first}");
    assert!(3 * rows <= number(&backup, "event_count"), "{backup}");
    assert!(number(&backup, "copied_bytes") < number(&backup, "bytes"), "{backup}");
    let result = client.query_as_of(QUERY, frontier(&backup)).await.unwrap().lines().unwrap();

    shared.set_ending(true);
    shared.allow(2 * ROWS, usize::MAX);
    while let Some(ended) = tasks.join_next().await {
        assert_eq!(ended.unwrap(), RunOutcome::Settled);
    }
    let addr = cluster.addresses(2).client.clone();
    let create = ["backup", "create", folder, "--addr", &addr, "-o", "json"];
    let third = object(&create).await;
    let fourth = object(&create).await;
    // A view may write a checkpoint between the two backups.
    let event_bytes = number(&fourth, "copied_bytes") - number(&fourth, "copied_view_bytes");
    assert_eq!(event_bytes, 0, "no event is new: {third} {fourth}");
    assert_eq!(shared.ledger().violations, Vec::<String>::new());
    Original { backup, result, till, last_sale }
}

/// Checks that a node of the restored cluster matches the original as of the backup.
async fn check(client: &Client, original: &Original) {
    let restored = client.query(QUERY).await.unwrap();
    assert_eq!(restored.lines().unwrap(), original.result);
    let expected = frontier(&original.backup);
    assert_eq!(restored.as_of(STREAM).unwrap().offsets, expected.offsets);
    let again = client.query_as_of(QUERY, expected).await.unwrap();
    assert_eq!(again.lines().unwrap(), original.result);
    assert_eq!(view().check(client, WAIT_MAX).await.unwrap(), Vec::<String>::new());
}

async fn check_one_node(dir: &Path, original: &Original) {
    let node = Node::start(NodeOptions::default().data_dir(dir)).await.unwrap();
    let client = node.client().await.unwrap();
    check(&client, original).await;
    // The producer's state survived: a retry is deduplicated and the next batch is accepted.
    let retry = original.till.sell(&client, 4).await;
    assert!(retry.duplicate, "{retry:?}");
    assert_eq!(offsets_of(&retry), offsets_of(&original.last_sale));
    assert!(!original.till.sell(&client, 5).await.duplicate);
    let reopened = Till::open(&client).await.opened;
    assert_eq!(reopened.producer_id, original.till.opened.producer_id);
    assert!(original.till.opened.epoch < reopened.epoch);
    assert_eq!((reopened.next_sequence, reopened.position), (6, 6));
    let sold = client.query("SELECT n FROM sales ORDER BY n").await.unwrap();
    assert_eq!(sold.integers(0).unwrap(), (0..18).collect::<Vec<_>>());
}

async fn check_three_nodes(dir: &Path, original: &Original) {
    let mut cluster = Cluster::start_on_loopback(0, &SETTINGS).await.unwrap();
    cluster.add(Some(dir)).await.unwrap();
    cluster.add(None).await.unwrap();
    cluster.add(None).await.unwrap();
    status::poll(WAIT_MAX, async || {
        let voters = cluster.voters(STREAM).await?;
        let count = usize::try_from(PARTITIONS)?;
        let is_spread = voters.len() == count && voters.values().all(|nodes| nodes.len() == 3);
        Ok(is_spread.then_some(()))
    })
    .await
    .unwrap();
    cluster.wait_owned(STREAM, PARTITIONS, WAIT_MAX).await.unwrap();
    for node in 0..3 {
        check(&cluster.client(node).await.unwrap(), original).await;
    }
    // The data has been replicated, so the cluster survives losing the restored node.
    cluster.kill(0).await.unwrap();
    cluster.wait_owned(STREAM, PARTITIONS, WAIT_MAX).await.unwrap();
    check(&cluster.client(1).await.unwrap(), original).await;
}

/// Checks that a flipped bit in a backup is detected and that the failed restore cannot be started.
async fn check_damage(folder: &Path, backup: &str, data_dir: &str) {
    let dir = folder.join("files").join(STREAM);
    let manifest = std::fs::read_to_string(folder.join(backup).join("manifest.json")).unwrap();
    let mut files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let is_named =
        |path: &std::path::PathBuf| manifest.contains(path.file_name().unwrap().to_str().unwrap());
    let path = files.find(is_named).unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    let place = bytes.len() / 2;
    bytes[place] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let (folder, file) = (folder.to_str().unwrap(), path.to_str().unwrap());
    object(&["backup", "list", folder, "-o", "json"]).await;
    let text = refused(&["backup", "list", folder, "--verify"]).await;
    assert!(text.contains(file), "{text}");
    let restore = ["backup", "restore", folder, "--backup", backup, "--data-dir", data_dir];
    let text = refused(&restore).await;
    assert!(text.contains(file) && text.contains("damaged"), "{text}");
    let mut node = Node::new(NodeOptions::default().data_dir(Path::new(data_dir))).unwrap();
    let (status, text) = node.start_refused(WAIT_MAX).await.unwrap();
    assert!(!status.success() && text.contains("is incomplete"), "{status}: {text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_cluster_is_restored_on_one_node_and_on_three() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("backups");
    let folder = path.to_str().unwrap();
    let original = lose_a_cluster(folder).await;
    let listed = object(&["backup", "list", folder, "--verify", "-o", "json"]).await;
    let backups = listed["backups"].as_array().unwrap();
    assert_eq!(backups.len(), 4, "{listed}");
    assert!(backups.iter().all(|backup| backup["verified"] == true), "{listed}");
    let backup = original.backup["backup"].as_str().unwrap();
    let (one, three) = (scratch.path().join("one"), scratch.path().join("three"));
    for dir in [&one, &three] {
        let dir = dir.to_str().unwrap();
        let restore = ["backup", "restore", folder, "--backup", backup, "--data-dir", dir];
        object(&[&restore[..], &["-o", "json"]].concat()).await;
        let text = refused(&restore).await;
        assert!(text.contains("is not empty"), "{text}");
    }
    check_one_node(&one, &original).await;
    check_three_nodes(&three, &original).await;
    check_damage(&path, backup, scratch.path().join("damaged").to_str().unwrap()).await;
}

/// Runs a command that must succeed, and returns its standard error.
async fn warnings(words: &[&str]) -> String {
    let output = alluvium(words).await;
    assert!(output.status.success(), "alluvium {}: {output:?}", words.join(" "));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Starts three nodes. The view `counted` reflects three events that retention has removed.
async fn cluster_with_expired_events() -> Cluster {
    let mut cluster =
        Cluster::start_on_loopback(1, &[("ALLUVIUM_SEGMENT_AGE", "1s")]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    for sql in [
        "CREATE STREAM passing (k BIGINT NOT NULL) WITH (partitions = 1, retention = '1 second')",
        "CREATE MATERIALIZED VIEW counted AS SELECT k, count(*) AS n FROM passing GROUP BY k",
        "INSERT INTO passing VALUES (1), (2), (1)",
        "SELECT * FROM counted",
    ] {
        client.query(sql).await.unwrap();
    }
    // A clean stop checkpoints the view. Until then, retention keeps the events.
    assert!(cluster.node_mut(0).terminate(WAIT_MAX).await.unwrap().success());
    cluster.node_mut(0).restart().await.unwrap();
    let client = cluster.client(0).await.unwrap();
    status::poll(WAIT_MAX, async || {
        let left = client.query("SELECT count(*) FROM passing").await?.single()?;
        Ok((left == 0).then_some(()))
    })
    .await
    .unwrap();
    cluster.add(None).await.unwrap();
    cluster.add(None).await.unwrap();
    cluster.wait_owned("passing", 1, WAIT_MAX).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_view_keeps_the_effect_of_expired_events() {
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name).to_str().unwrap().to_owned();
    let cluster = cluster_with_expired_events().await;
    // At most one of these nodes owns the partition, so the state is also fetched from a peer.
    for number in 0..2 {
        let (folder, dir) = (path(&format!("backups-{number}")), path(&format!("data-{number}")));
        let addr = &cluster.addresses(number).client;
        assert_eq!(warnings(&["backup", "create", &folder, "--addr", addr]).await, "");
        assert_eq!(warnings(&["backup", "restore", &folder, "--data-dir", &dir]).await, "");
        let node = Node::start(NodeOptions::default().data_dir(Path::new(&dir))).await.unwrap();
        let client = node.client().await.unwrap();
        client.query("INSERT INTO passing VALUES (2)").await.unwrap();
        let counted = client.query("SELECT k, n FROM counted ORDER BY k").await.unwrap();
        assert_eq!(counted.integer_rows().unwrap(), [[1, 2], [2, 2]]);
    }

    let (folder, addr) = (path("backups-0"), &cluster.addresses(0).client);
    warnings(&["backup", "create", &folder, "--addr", addr, "--without-view-state"]).await;
    let text = warnings(&["backup", "restore", &folder, "--data-dir", &path("bare")]).await;
    assert!(text.contains("view \"counted\"") && text.contains("3 events"), "{text}");

    let mut files = std::fs::read_dir(Path::new(&folder).join("files/counted")).unwrap();
    let file = files.next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[5] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let text = refused(&["backup", "list", &folder, "--verify"]).await;
    assert!(text.contains(file.to_str().unwrap()), "{text}");
}

/// Starts a node with 60,000 events in the stream `sales`, in two backups and at least two files
/// for each partition.
async fn node_with_backed_up_sales(folder: &str) -> Cluster {
    let cluster = Cluster::start_on_loopback(1, &[]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    let sales = "CREATE STREAM sales (k BIGINT, n BIGINT, took INTERVAL) PARTITION BY (k) \
                 WITH (partitions = 2)";
    client.query(sales).await.unwrap();
    for numbers in [0..30_000, 30_000..60_000] {
        let row = |n: u32| format!("{{\"k\":{},\"n\":{n},\"took\":\"2 days\"}}\n", n % 16);
        let rows: String = numbers.map(row).collect();
        client.append(json_request("sales", None, rows)).await.unwrap();
        warnings(&["backup", "create", folder, "--addr", &cluster.addresses(0).client]).await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_stream_is_restored_into_a_running_cluster_exactly_once() {
    let scratch = tempfile::tempdir().unwrap();
    let folder = scratch.path().to_str().unwrap();
    let cluster = node_with_backed_up_sales(folder).await;
    let (client, addr) = (cluster.client(0).await.unwrap(), &cluster.addresses(0).client);
    let contents = async |stream: &str| {
        let sql = format!(
            "SELECT _partition, count(*), sum(n * _offset), count(took) FROM {stream} \
             GROUP BY _partition ORDER BY _partition"
        );
        client.query(&sql).await.unwrap().lines().unwrap()
    };
    let same_name = ["backup", "restore", folder, "--stream", "sales", "--addr", addr];
    let text = refused(&same_name).await;
    assert!(text.contains("already exists") && text.contains("--as"), "{text}");
    let left = "SELECT count(*) FROM system.producers WHERE producer LIKE 'restore:%'";
    assert_eq!(client.query(left).await.unwrap().single().unwrap(), 0);

    // A missing file of the second partition interrupts the restore.
    let files = std::fs::read_dir(scratch.path().join("files/sales")).unwrap();
    let last = files.map(|entry| entry.unwrap().path()).max().unwrap();
    let aside = scratch.path().join("aside");
    std::fs::rename(&last, &aside).unwrap();
    let renamed = [&same_name[..], &["--as", "again", "-o", "json"]].concat();
    let text = refused(&renamed).await;
    assert!(text.contains("is missing"), "{text}");
    status::poll(WAIT_MAX, async || {
        let count = client.query("SELECT count(*) FROM again").await?.single()?;
        Ok((1..60_000).contains(&count).then_some(()))
    })
    .await
    .unwrap();
    std::fs::rename(&aside, &last).unwrap();

    let original = contents("sales").await;
    for _ in 0..2 {
        assert_eq!(object(&renamed).await["event_count"], 60_000);
        assert_eq!(contents("again").await, original);
    }
    client.query("DROP STREAM sales").await.unwrap();
    let output = alluvium(&same_name).await;
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("offsets and append times are new"), "{output:?}");
    assert_eq!(contents("sales").await, original);
}
