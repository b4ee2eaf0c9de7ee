//! `DELETE` on a stream: what queries, views, disks and backups have afterwards. The search of
//! the disks covers tables too.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::cluster::status::poll;

use crate::steps::{
    SEAL_AT_ONCE, WAIT_MAX, assert_refused, command, files_with, number, run, sealing_node,
    wait_background, wait_sealed,
};

/// Texts without repetitions are stored as they are, even in compressed blocks.
const TEXTS: [&str; 2] = ["Zq8#vK1&xW5@", "Hc2+nF6=dL4~"];

/// The time that the documented bounds allow for rewriting a few small files, on a busy machine.
const REWRITE_TIME: Duration = Duration::from_secs(15);

/// Returns the files of all nodes that have a text, plainly or in hexadecimal as RocksDB logs keys.
fn holders(cluster: &Cluster, text: &str) -> Vec<String> {
    // A compressor can take either end of the text into a match with the bytes beside it.
    let text = &text[2..text.len() - 2];
    let hexadecimal = String::from_iter(text.bytes().map(|byte| format!("{byte:02X}")));
    let dirs = (0..cluster.len()).map(|node| cluster.node(node).data_dir());
    dirs.flat_map(|dir| [files_with(dir, text), files_with(dir, &hexadecimal)].concat()).collect()
}

/// The count and the sum from the stream, from a fold and from a dataflow.
async fn assert_totals(client: &Client, expected: [i64; 2]) -> Result<()> {
    let queries = [
        "SELECT count(*), sum(n)::bigint FROM s",
        "SELECT sum(events)::bigint, sum(total)::bigint FROM by_note",
        "SELECT count(*), sum(n)::bigint FROM paired",
        "SELECT (SELECT count(*) FROM s), (SELECT sum(total)::bigint FROM by_note)",
    ];
    for sql in queries {
        assert_eq!(client.query(sql).await?.integer_rows::<2>()?, [expected], "{sql}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_events_leave_queries_views_and_every_disk() -> Result<()> {
    let ([deleted, kept], mut cluster) =
        (TEXTS, Cluster::start_on_loopback(3, &[SEAL_AT_ONCE]).await?);
    let client = cluster.client(0).await?;
    let insert = format!(
        "INSERT INTO s SELECT n, CASE WHEN n = 7 THEN '{deleted}' WHEN n = 8 THEN '{kept}' ELSE '' \
         END, INTERVAL '1 day', ARRAY[n] FROM generate_series(1, 100) AS g (n)"
    );
    let statements = [
        "CREATE STREAM s (n BIGINT NOT NULL, note TEXT NOT NULL, span INTERVAL NOT NULL, \
         items BIGINT[] NOT NULL) PARTITION BY (n) WITH (partitions = 3, replicas = 2)",
        "CREATE MATERIALIZED VIEW by_note AS SELECT note, count(*) AS events, sum(n) AS total, \
         max(100 / n) AS ratio, count(span) AS spans FROM s GROUP BY note",
        "CREATE MATERIALIZED VIEW paired AS SELECT n, a.note FROM s a JOIN s b USING (n)",
        &insert,
    ];
    run(&client, &statements).await?;
    assert_totals(&client, [100, 5_050]).await?;
    let found = |cluster: &Cluster, text| {
        Vec::from_iter((0..3).flat_map(|node| files_with(cluster.node(node).data_dir(), text)))
    };
    ensure!(!found(&cluster, deleted).is_empty(), "the search finds nothing");
    run(&client, &["DELETE FROM s WHERE n % 7 = 0 OR n > 90"]).await?;
    for node in 0..3 {
        assert_totals(&cluster.client(node).await?, [78, 3_549]).await?;
    }
    poll(WAIT_MAX, async || {
        let left = found(&cluster, deleted);
        ensure!(left.is_empty(), "still in {left:?}");
        Ok(Some(()))
    })
    .await?;
    ensure!(!found(&cluster, kept).is_empty(), "the search finds nothing");

    cluster.kill(1).await?;
    cluster.restart_dead().await?;
    let client = cluster.client(1).await?;
    run(&client, &["DELETE FROM s AS e USING paired p WHERE e.n = p.n AND p.n < 3"]).await?;
    assert_totals(&client, [76, 3_546]).await?;
    assert_eq!(number(&client, "SELECT min(n) FROM s").await?, 3);
    let audit = client.query("AUDIT VIEW by_note").await?;
    assert_eq!(audit.texts(audit.column("verdict")?)?, ["equal"; 3]);
    Ok(())
}

/// The erased values are the bounds of their segments, the first keys of files of view state, and
/// on one of the nodes in no replica at all.
#[tokio::test(flavor = "multi_thread")]
async fn erased_values_are_in_no_file_after_their_bounds() -> Result<()> {
    let [least, greatest, purged] = ["!q8#vK1&xW5@", "~m3%tY7!bR9?", "Pw6^jD0*uE8$"];
    let [key, replaced, kept] = ["#g5)sN2(hT4_", "}x7=aB9+yC1;", "Hc2+nF6=dL4~"];
    let mut cluster = Cluster::start_on_loopback(3, &[SEAL_AT_ONCE]).await?;
    let statements = [
        "CREATE STREAM s (note TEXT) WITH (partitions = 1, replicas = 2)",
        "CREATE STREAM p (note TEXT) WITH (partitions = 1, replicas = 2)",
        "CREATE TABLE t (id TEXT PRIMARY KEY, note TEXT) \
         WITH (partitions = 1, replicas = 2, history = '1 second')",
        "CREATE MATERIALIZED VIEW by_note AS SELECT note, count(*) AS n FROM s GROUP BY note",
        "CREATE MATERIALIZED VIEW dropped AS SELECT note, id FROM t",
        &format!("INSERT INTO s VALUES ('{least}'), ('{kept}'), ('{greatest}')"),
        &format!("INSERT INTO p VALUES ('{purged}')"),
        &format!("INSERT INTO t VALUES ('{key}', 'a'), ('b', '{replaced}'), ('c', '{kept}')"),
    ];
    run(&cluster.client(0).await?, &statements).await?;
    let sealed = "SELECT count(*) FROM system.streams WHERE 0 < tail_bytes";
    for node in 0..3 {
        let client = cluster.client(node).await?;
        assert_eq!(number(&client, "SELECT count(*) FROM dropped, by_note").await?, 9);
        wait_background(&client, sealed, 0).await?;
    }
    // A start moves the statistics of the segments from the WAL into a table of RocksDB.
    for node in 0..3 {
        cluster.kill(node).await?;
    }
    cluster.restart_dead().await?;
    cluster.wait_ready().await?;
    for text in [least, greatest, purged, key, replaced] {
        let is_table = |path: &String| path.contains("/raft/") && path.ends_with(".sst");
        // A compaction can replace the file during a search.
        poll(REWRITE_TIME, async || {
            let found = holders(&cluster, text);
            ensure!(found.iter().any(is_table), "the search finds {text} only in {found:?}");
            Ok(Some(()))
        })
        .await?;
    }

    let client = cluster.client(0).await?;
    let of_table = [
        "DROP MATERIALIZED VIEW dropped",
        &format!("DELETE FROM t WHERE id = '{key}'"),
        "UPDATE t SET note = '' WHERE id = 'b'",
    ];
    let delete = format!("DELETE FROM s WHERE note <> '{kept}'");
    // Three times the history plus the segment age, and the segment age.
    let cases: [(&[&str], &[&str], u64); 3] = [
        (&of_table, &[key, replaced], 3_100),
        (&[&delete], &[least, greatest], 100),
        (&["DROP STREAM p PURGE"], &[purged], 100),
    ];
    for (statements, texts, bound_millis) in cases {
        run(&client, statements).await?;
        poll(Duration::from_millis(bound_millis) + REWRITE_TIME, async || {
            let left = Vec::from_iter(texts.iter().flat_map(|text| holders(&cluster, text)));
            ensure!(left.is_empty(), "after {statements:?}, still in {left:?}");
            Ok(Some(()))
        })
        .await?;
    }
    ensure!(!holders(&cluster, kept).is_empty(), "the search finds nothing");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn parked_views_keep_no_erased_value() -> Result<()> {
    let [of_stream, of_table] = TEXTS;
    let settings = [SEAL_AT_ONCE, ("ALLUVIUM_MEMORY_BYTES", "512MB")];
    let cluster = Cluster::start_on_loopback(1, &settings).await?;
    let client = cluster.client(0).await?;
    let statements = [
        "CREATE STREAM s (note TEXT, n INT) WITH (partitions = 1)",
        "CREATE TABLE t (note TEXT PRIMARY KEY, n INT) WITH (partitions = 1, history = '1 second')",
        "CREATE MATERIALIZED VIEW folded WITH (on_error = 'park') AS \
         SELECT note, sum(1 / n) AS ratio FROM s GROUP BY note",
        "CREATE MATERIALIZED VIEW flowing AS WITH g AS (SELECT 1 FROM generate_series(1, 1000)) \
         SELECT note FROM t UNION ALL \
         SELECT note FROM t, g a, g b, g c, g d, g e, g f, g WHERE n > 1",
        &format!("INSERT INTO s VALUES ('{of_stream}', 1)"),
        &format!("INSERT INTO t VALUES ('{of_table}', 1)"),
        "SELECT count(*) FROM folded, flowing",
        "INSERT INTO s VALUES ('divides by zero', 0)",
        "INSERT INTO t VALUES ('has too many copies to count', 2)",
    ];
    run(&client, &statements).await?;
    let parked = "SELECT count(*) FROM system.views WHERE state LIKE 'parked%'";
    wait_background(&client, parked, 2).await?;

    // The segment age, and three times the history plus that and the pause of a parked copy.
    for (source, text, bound_millis) in [("s", of_stream, 100), ("t", of_table, 8_100)] {
        ensure!(!holders(&cluster, text).is_empty(), "the search finds nothing");
        run(&client, &[&format!("DELETE FROM {source} WHERE note = '{text}'")]).await?;
        poll(Duration::from_millis(bound_millis) + REWRITE_TIME, async || {
            let left = holders(&cluster, text);
            ensure!(left.is_empty(), "the value of {source} is still in {left:?}");
            Ok(Some(()))
        })
        .await?;
    }
    wait_background(&client, parked, 2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_transfer_of_a_replica_keeps_no_deleted_value_once_it_has_ended() -> Result<()> {
    let [deleted, kept] = TEXTS;
    let mut cluster = Cluster::start_on_loopback(1, &[SEAL_AT_ONCE]).await?;
    let client = cluster.client(0).await?;
    let insert = format!("INSERT INTO s VALUES ('{deleted}'), ('{kept}')");
    run(&client, &["CREATE STREAM s (note TEXT) WITH (partitions = 1)", &insert]).await?;
    wait_sealed(&client, "s").await?;
    cluster.add(None).await?;
    cluster.add(None).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    ensure!(!holders(&cluster, deleted).is_empty(), "the search finds nothing");
    run(&client, &[&format!("DELETE FROM s WHERE note = '{deleted}'")]).await?;
    poll(REWRITE_TIME, async || {
        let left = holders(&cluster, deleted);
        ensure!(left.is_empty(), "still in {left:?}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test]
async fn a_stream_is_restored_without_its_deleted_events() -> Result<()> {
    let (node, client) = sealing_node().await?;
    let statements = [
        "CREATE STREAM s (n BIGINT) WITH (partitions = 2)",
        "INSERT INTO s SELECT * FROM generate_series(1, 10)",
        "DELETE FROM s WHERE n IN (1, 5, 6)",
    ];
    run(&client, &statements).await?;
    let (folder, address) = (tempfile::tempdir()?, Some(node.addresses()?.client.as_str()));
    let backup = folder.path().to_string_lossy();
    command(&["backup", "create", &backup], address).await?;
    let url = format!("file://{backup}");
    command(&["backup", "restore", &url, "--stream", "s", "--as", "t"], address).await?;
    let totals = client.query("SELECT count(*), sum(n)::bigint FROM t").await?;
    assert_eq!(totals.integer_rows::<2>()?, [[7, 43]]);
    Ok(())
}

#[tokio::test]
async fn a_deletion_that_is_too_scattered_changes_nothing() -> Result<()> {
    let (_node, client) = sealing_node().await?;
    let statements = [
        "CREATE STREAM s (n BIGINT) WITH (partitions = 1)",
        "INSERT INTO s SELECT * FROM generate_series(1, 200002)",
    ];
    run(&client, &statements).await?;
    wait_sealed(&client, "s").await?;
    assert_refused(&client, "DELETE FROM s WHERE _offset % 2 = 0", "100000 runs").await;
    assert_eq!(number(&client, "SELECT count(*) FROM s").await?, 200_002);
    run(&client, &["DELETE FROM s WHERE _offset % 2 = 0 AND _offset < 200000"]).await?;
    assert_eq!(number(&client, "SELECT count(*) FROM s WHERE n > 0").await?, 100_002);
    Ok(())
}
