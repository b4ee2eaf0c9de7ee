//! Many partitions and groups within little memory, many segments within few open files, and the
//! disk space of the log.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::cluster::status::poll;
use cluster_e2e::node::Node;
use cluster_e2e::node::NodeOptions;

use crate::steps::{SEAL_AT_ONCE, WAIT_MAX, number, run, sealing_node, wait_sealed};

/// The tails fill their share of memory while each is still below a megabyte.
#[tokio::test]
async fn appends_go_on_when_many_small_tails_fill_memory() -> Result<()> {
    let options = NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", 512 << 20);
    let node = Node::start(options.set("ALLUVIUM_SEGMENT_AGE", "1h")).await?;
    let client = node.client().await?;
    run(&client, &["CREATE STREAM s (k BIGINT, t TEXT) PARTITION BY (k) WITH (partitions = 256)"])
        .await?;
    for first in (0..280_000).step_by(4_000) {
        // New keys in each batch fill the tails evenly.
        let insert =
            &format!("INSERT INTO s SELECT {first} + value, repeat('x', 900) FROM range(4000)");
        // The node may shed a statement while it seals, but it must take the retry.
        let append = async {
            let mut retries = tokio::time::interval(Duration::from_millis(50));
            while let Err(error) = client.query(insert).await {
                assert!(format!("{error:#}").contains("faster than they can be sealed"), "{error}");
                retries.tick().await;
            }
        };
        tokio::time::timeout(WAIT_MAX, append).await?;
    }
    assert_eq!(number(&client, "SELECT count(*) FROM s").await?, 280_000);
    Ok(())
}

#[tokio::test]
async fn a_soft_limit_of_1024_files_is_raised() -> Result<()> {
    let options = NodeOptions { open_files: Some(1_024), ..NodeOptions::default() };
    let node = Node::start(options.set(SEAL_AT_ONCE.0, SEAL_AT_ONCE.1)).await?;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.pid()?))?;
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    let files: Vec<&str> = files.split_whitespace().collect();
    assert_eq!(files[0], files[1], "the soft limit is the hard one");

    let client = node.client().await?;
    run(&client, &["CREATE STREAM s (k BIGINT) PARTITION BY (k) WITH (partitions = 400)"]).await?;
    for _ in 0..3 {
        run(&client, &["INSERT INTO s SELECT value FROM range(8000)"]).await?;
        wait_sealed(&client, "s").await?;
    }
    assert!(1_024 < number(&client, "SELECT count(*) FROM system.segments").await?);
    assert_eq!(number(&client, "SELECT count(*) FROM s WHERE k % 2 = 0").await?, 12_000);
    Ok(())
}

/// A read may hold 6 MB here, so each of these goes through a temporary file.
#[tokio::test]
async fn views_with_more_groups_than_fit_into_memory_equal_their_queries() -> Result<()> {
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", "64MB")).await?;
    let client = node.client().await?;
    let statements = [
        "CREATE STREAM s (k BIGINT, j BIGINT, at TIMESTAMP) PARTITION BY (k) \
         WITH (partitions = 2, event_time = 'at')",
        "INSERT INTO s SELECT n, n % 100000, TIMESTAMP '2026-01-01' + n / 100000 * INTERVAL '1 second' \
         FROM generate_series(0, 199999) AS g (n)",
    ];
    run(&client, &statements).await?;
    let cases = [
        ("k", [200_000, 200_000]),
        ("j", [100_000, 200_000]),
        ("j, hop(at, INTERVAL '1 second', INTERVAL '2 seconds')", [300_000, 400_000]),
        ("j, session(at, INTERVAL '5 seconds')", [100_000, 200_000]),
    ];
    for (keys, expected) in cases {
        let groups = if keys.contains(',') { "1, 2" } else { "1" };
        let query = format!("SELECT {keys}, count(DISTINCT k) AS n FROM s GROUP BY {groups}");
        run(&client, &[&format!("CREATE MATERIALIZED VIEW v AS {query}")]).await?;
        let once = "SELECT count(*), sum(n)::bigint FROM v";
        let twice = "SELECT (SELECT count(*) FROM v), (SELECT sum(n)::bigint FROM v)";
        for sql in [once, twice] {
            assert_eq!(client.query(sql).await?.integer_rows::<2>()?, [expected], "{keys}: {sql}");
        }
        run(&client, &["DROP MATERIALIZED VIEW v"]).await?;
    }
    Ok(())
}

/// These events fit into a memtable of the log, so no flush or compaction would remove them.
#[tokio::test]
async fn the_log_gives_up_its_disk_space_after_a_bulk_load() -> Result<()> {
    let (mut node, client) = sealing_node().await?;
    let insert = "INSERT INTO s SELECT repeat('x', 1000) FROM range(60000)";
    run(&client, &["CREATE STREAM s (t TEXT)", insert]).await?;
    poll(WAIT_MAX, async || {
        let mut bytes = 0;
        for file in std::fs::read_dir(node.data_dir().join("raft"))? {
            bytes += file?.metadata()?.len();
        }
        ensure!(bytes < 5 << 20, "the log has {bytes} bytes");
        Ok(Some(()))
    })
    .await?;
    node.kill().await?;
    node.restart().await?;
    assert_eq!(
        number(&node.client().await?, "SELECT sum(length(t))::bigint FROM s").await?,
        60_000_000
    );
    Ok(())
}
