//! Views equal their defining queries through backfills, crashes, late events and disk corruption.

use std::assert_matches;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use cluster_e2e::chaos_views::{self, ViewChaosOptions};
use cluster_e2e::client::{self, Client};
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::late_events::{self, LateEvents};
use cluster_e2e::node::{Node, NodeOptions};
use cluster_e2e::views::ViewCase;
use tonic::Code;

/// Timeout for a view to catch up.
const FOLD_WAIT_MAX: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn views_over_history_are_exact_through_5_kills() {
    let options = ViewChaosOptions {
        events: 1_000_000,
        history: 400_000,
        rate: None,
        kills: 5,
        seed: 20_261_122,
        segment_bytes: 2 << 20,
    };
    eprintln!("seed {}", options.seed);
    let report = chaos_views::run(&options, &mut |line| eprintln!("{line}")).await.unwrap();
    report.check().unwrap();
    // Make sure that the kills hit a backfill and that the views were compared.
    assert_eq!(report.kills, 5);
    assert!(options.events <= report.events, "{report:?}");
    assert!(0 < report.building, "no kill hit a view that was being built: {report:?}");
    assert!(0 < report.comparisons, "{report:?}");
}

const LATE_EVENTS: u32 = 100_000;
const CHECKS: usize = 20;
const BATCH_ROWS: usize = 250;
const SEED: u64 = 30;

/// Appends the next `rows` events, round-robin over the producers.
async fn append(client: &Client, events: &mut LateEvents, rows: usize) {
    let mut producers = (0..late_events::PRODUCERS).cycle();
    let mut left = rows;
    while 0 < left {
        let producer = producers.next().expect("it never ends");
        let batch = events.batch(producer, left.min(BATCH_ROWS));
        left -= batch.num_rows();
        let request = client::arrow_request(late_events::STREAM, None, &batch).unwrap();
        client.append(request).await.unwrap();
    }
}

/// Checks that the view's counters add up to `accepted` and that it equals its reference query.
/// Returns the number of expired events.
async fn check(client: &Client, view: &ViewCase, accepted: i64, state: &str) -> i64 {
    view.wait(client, FOLD_WAIT_MAX).await.unwrap();
    let progress = view.progress(client).await.unwrap();
    let (name, mut sum, mut expired) = (&view.name, 0, 0);
    for part in &progress {
        let counted = part.folded + part.filtered + part.expired + part.quarantined;
        assert_eq!(counted, part.next, "{state}: {name}: {part:?}");
        sum += counted;
        expired += part.expired;
    }
    assert_eq!(sum, accepted, "{state}: {name}: {progress:?}");
    assert_eq!(view.check_result(client).await.unwrap(), Vec::<String>::new(), "{state}");
    expired
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_events_amend_views_and_are_counted() {
    eprintln!("seed {SEED}");
    let settings = NodeOptions::default().set("ALLUVIUM_SEGMENT_BYTES", 256 << 10);
    let mut node = Node::start(settings).await.unwrap();
    let mut client = node.client().await.unwrap();
    client.query(&late_events::create_stream()).await.unwrap();
    let (amended, kept) = (late_events::amended(), late_events::kept());
    let mut events = LateEvents::new(LATE_EVENTS, SEED);
    let rows = usize::try_from(LATE_EVENTS).unwrap() / CHECKS;
    let mut expired = 0;
    for round in 1..=CHECKS {
        append(&client, &mut events, rows).await;
        if round == 2 {
            // Create the views now, so that they see both a backfill and live events.
            for view in amended.iter().chain([&kept]) {
                client.query(&view.create()).await.unwrap();
            }
        }
        if round < 2 {
            continue;
        }
        if round % 7 == 0 {
            node.kill().await.unwrap();
            node.restart().await.unwrap();
            client = node.client().await.unwrap();
        }
        let accepted = i64::try_from(rows * round).unwrap();
        let state = format!("round {round} of seed {SEED}");
        for view in &amended {
            assert_eq!(check(&client, view, accepted, &state).await, 0, "no event expires");
        }
        let now = check(&client, &kept, accepted, &state).await;
        assert!(expired <= now, "{state}: {expired} were expired, now {now} are");
        expired = now;
    }
    assert!(0 < expired, "no event arrived after its window expired");
    for view in amended.iter().chain([&kept]) {
        assert_eq!(view.audit(&client).await.unwrap(), Vec::<String>::new());
    }
}

/// Enough events for the view's state to span many RocksDB blocks.
const AUDITED_EVENTS: usize = 40_000;

/// Returns the largest SST file of the view state.
fn largest_table(data_dir: &Path) -> PathBuf {
    let files = std::fs::read_dir(data_dir.join("state")).unwrap().map(|entry| entry.unwrap());
    let tables = files.filter(|file| file.path().extension().is_some_and(|end| end == "sst"));
    tables.max_by_key(|file| file.metadata().unwrap().len()).expect("groups were flushed").path()
}

fn flip_a_byte(path: &Path, at: u64) {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[!byte[0]], at).unwrap();
    file.sync_all().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_audit_names_a_flipped_byte_and_the_view_heals() {
    // Without the scrub, the audit is the first to read the damage.
    let options = NodeOptions::default().set("ALLUVIUM_SCRUB_BYTES", 0);
    let mut node = Node::start(options).await.unwrap();
    let client = node.client().await.unwrap();
    client
        .query("CREATE STREAM sales (id BIGINT NOT NULL, amount DOUBLE PRECISION)")
        .await
        .unwrap();
    let numbers = format!("generate_series(1, {AUDITED_EVENTS})");
    let insert = format!("INSERT INTO sales SELECT value, value * 0.37 FROM {numbers}");
    client.query(&insert).await.unwrap();
    let query = "SELECT id, count(*) AS n, sum(amount) AS total, max(amount) AS most FROM sales \
                 GROUP BY id";
    let view = ViewCase::new("by_id", query);
    client.query(&view.create()).await.unwrap();
    view.wait(&client, FOLD_WAIT_MAX).await.unwrap();
    assert_eq!(view.audit(&client).await.unwrap(), Vec::<String>::new());
    drop(client);
    let status = node.terminate(FOLD_WAIT_MAX).await.unwrap();
    assert!(status.success(), "{}", node.log_end());
    let table = largest_table(node.data_dir());
    let bytes = table.metadata().unwrap().len();
    flip_a_byte(&table, bytes / 2);
    let damaged = std::fs::read(&table).unwrap();
    node.restart().await.unwrap();
    let client = node.client().await.unwrap();
    let found = view.audit(&client).await.unwrap();
    let name = table.file_name().unwrap().to_str().unwrap();
    assert_matches!(found.as_slice(), [one] if one.contains(name),
        "not the one partition with {name}: {found:?}");
    // The node restarts in place to replace the file, and then listens on other ports.
    let repaired = status::poll(FOLD_WAIT_MAX, async || {
        if std::fs::read(&table).is_ok_and(|bytes| bytes == damaged) {
            return Ok(None);
        }
        let client = Client::connect(&node.current_addresses()?.client).await?;
        client.query("SELECT count(*) FROM by_id").await?;
        Ok(Some(client))
    });
    let client = repaired.await.unwrap();
    assert_eq!(view.check(&client, FOLD_WAIT_MAX).await.unwrap(), Vec::<String>::new());
}

/// Enough groups to need several times a small node's memory budget for views.
const WIDE_GROUPS: i64 = 1_500_000;
const WIDE_BATCH_ROWS: i64 = 50_000;

/// Memory limit for the view's one partition on the smallest node: its 32 MB share, as much again
/// during a checkpoint, and the spare capacity of growing hash tables.
const WIDE_BYTES_MAX: i64 = 160 << 20;

/// Retry interval under backpressure.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Appends a batch, retrying under backpressure. A rejected batch is never partly stored.
async fn append_with_retry(client: &Client, request: alluvium_proto::v1::AppendRequest) {
    let deadline = Instant::now() + FOLD_WAIT_MAX;
    let mut tries = tokio::time::interval(RETRY_INTERVAL);
    loop {
        tries.tick().await;
        match client.append(request.clone()).await {
            Ok(_) => return,
            Err(status) if status.code() == Code::ResourceExhausted => {
                assert!(Instant::now() < deadline, "still rejected: {status}");
            }
            Err(status) => panic!("{status}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_beyond_the_memory_of_views_stay_on_disk() {
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", "64MB")).await;
    let node = node.unwrap();
    let client = node.client().await.unwrap();
    client.query("CREATE STREAM wide (id BIGINT NOT NULL, v BIGINT)").await.unwrap();
    for first in (0..WIDE_GROUPS).step_by(WIDE_BATCH_ROWS as usize) {
        let ids = Int64Array::from_iter_values(first..first + WIDE_BATCH_ROWS);
        let columns = [("id", Arc::new(ids.clone()) as ArrayRef), ("v", Arc::new(ids))];
        let rows = RecordBatch::try_from_iter(columns).unwrap();
        append_with_retry(&client, client::arrow_request("wide", None, &rows).unwrap()).await;
    }
    let query = "SELECT id, count(*) AS n, sum(v) AS s, min(v) AS least, max(v) AS most, \
                 avg(v) AS mean, stddev(v) AS spread FROM wide GROUP BY id";
    let view = ViewCase::new("by_id", query);
    client.query(&view.create()).await.unwrap();
    let sql = "SELECT state_bytes, lag_events, groups FROM system.views WHERE view = 'by_id'";
    let (mut most, deadline) = (0, Instant::now() + FOLD_WAIT_MAX);
    // Queries take precedence over a backfill, so they must leave it time.
    let mut samples = tokio::time::interval(Duration::from_millis(10));
    loop {
        samples.tick().await;
        let [bytes, lag, groups] = client.query(sql).await.unwrap().integer_rows().unwrap()[0];
        most = most.max(bytes);
        if lag == 0 && groups == WIDE_GROUPS {
            break;
        }
        assert!(Instant::now() < deadline, "{groups} groups, {lag} events behind");
    }
    assert!(most <= WIDE_BYTES_MAX, "{most} bytes of groups were in memory");
    let result = client.query("SELECT count(*), CAST(sum(s) AS BIGINT) FROM by_id").await.unwrap();
    let sum = WIDE_GROUPS * (WIDE_GROUPS - 1) / 2;
    assert_eq!(result.integer_rows().unwrap(), [[WIDE_GROUPS, sum]]);
}

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replicas_receive_view_state_for_expired_events() {
    let mut cluster = Cluster::start(1, &[("ALLUVIUM_SEGMENT_AGE", "1s")]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    for sql in [
        "CREATE STREAM passing (k BIGINT NOT NULL) WITH (partitions = 1, retention = '1 second')",
        "CREATE MATERIALIZED VIEW counted AS SELECT k, count(*) AS n FROM passing GROUP BY k",
        "INSERT INTO passing VALUES (1), (2), (1)",
    ] {
        client.query(sql).await.unwrap();
    }
    let counted = async |node: usize, client: &Client| {
        let result = client.query("SELECT k, n FROM counted ORDER BY k").await?;
        let found = result.integer_rows::<2>()?;
        anyhow::ensure!(found == [[1, 2], [2, 1]], "n{} returned {found:?}", node + 1);
        anyhow::Ok(())
    };
    counted(0, &client).await.unwrap();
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
    // Check each node's own state in `system.views`, because another node could serve a query on
    // the view.
    for node in [1, 2] {
        let client = cluster.client(node).await.unwrap();
        status::poll(WAIT_MAX, async || {
            let sql =
                "SELECT folded FROM system.views WHERE view = 'counted' AND state = 'serving'";
            let folded = client.query(sql).await?.integers(0)?;
            anyhow::ensure!(folded == [3], "n{} has folded {folded:?}", node + 1);
            Ok(Some(()))
        })
        .await
        .unwrap();
        counted(node, &client).await.unwrap();
    }
}
