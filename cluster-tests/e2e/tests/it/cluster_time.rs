//! One wrong clock among three does not move the cluster's time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use cluster_e2e::client::Client;
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::fake_clock::FakeClock;

const WAIT_MAX: Duration = Duration::from_secs(60);

const YEAR_SECONDS: i64 = 365 * 86_400;

#[tokio::test]
async fn a_clock_that_is_a_year_off_changes_neither_append_times_nor_retention() -> Result<()> {
    let clock = match FakeClock::new() {
        Ok(clock) => clock,
        Err(reason) => {
            crate::skip(&format!("fake clock: {reason}"));
            return Ok(());
        }
    };
    let mut cluster = Cluster::start_on_loopback(2, &[("ALLUVIUM_SEGMENT_AGE", "1s")]).await?;
    let wrong = cluster.prepare(None)?;
    cluster.set(wrong, clock.settings());
    cluster.join(wrong).await?;
    let client = cluster.client(0).await?;
    for (stream, retention) in [("kept", "1 day"), ("brief", "3 seconds")] {
        let options = format!("partitions = 6, retention = '{retention}'");
        let create = format!("CREATE STREAM {stream} (n BIGINT) PARTITION BY (n) WITH ({options})");
        client.query(&create).await?;
        cluster.wait_balanced(stream, 6, &[0, 1, 2], WAIT_MAX).await?;
    }

    for (round, ahead) in (1..).zip([YEAR_SECONDS, -YEAR_SECONDS]) {
        clock.set(ahead)?;
        wait_offset(&cluster.addresses(wrong).http, ahead).await?;
        wait_offset(&cluster.addresses(0).http, 0).await?;

        // Every owner stamps the right time, to within a second.
        let earliest = epoch_seconds()? - 1.0;
        insert(&client, "kept").await?;
        let latest = epoch_seconds()? + 1.0;
        let timely = format!(
            "SELECT count(*) FROM kept \
             WHERE date_part('epoch', _appended_at) BETWEEN {earliest} AND {latest}"
        );
        assert_eq!(client.query(&timely).await?.single()?, 100, "{ahead} s ahead");

        // Once the later events have expired, every owner has sealed and applied retention.
        insert(&client, "brief").await?;
        status::poll(WAIT_MAX, async || Ok((count(&client, "brief").await? == 0).then_some(())))
            .await?;
        assert_eq!(count(&client, "kept").await?, 100 * round, "{ahead} s ahead");
    }
    Ok(())
}

fn epoch_seconds() -> Result<f64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64())
}

async fn insert(client: &Client, stream: &str) -> Result<()> {
    let insert = format!("INSERT INTO {stream} SELECT value FROM generate_series(1, 100)");
    client.query(&insert).await?;
    Ok(())
}

async fn count(client: &Client, stream: &str) -> Result<i64> {
    client.query(&format!("SELECT count(*) FROM {stream}")).await?.single()
}

/// Waits until a node reports that its clock is `ahead` seconds ahead.
async fn wait_offset(address: &str, ahead: i64) -> Result<()> {
    status::poll(WAIT_MAX, async || {
        let offset = status::metric(address, "alluvium_clock_offset_seconds").await?;
        ensure!((offset - ahead as f64).abs() < 0.5, "it is {offset} s ahead, not {ahead}");
        Ok(Some(()))
    })
    .await
}
