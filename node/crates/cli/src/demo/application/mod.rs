//! `alluvium demo NAME`: runs an application of `examples/` on three nodes, and serves its page.
//!
//! The application needs no other server here. The tables that it would keep in PostgreSQL are
//! ordinary tables, and SQL statements generate its events.

mod cluster;
mod files;
mod site;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use alluvium_formats::sql::script::split_statements;
use anyhow::{Context, Result};
use tokio::net::TcpListener;
use tokio::time::MissedTickBehavior;

use self::cluster::{CHECK_INTERVAL, Cluster, START_TIMEOUT};
pub use self::files::Application;
use self::site::Site;
use crate::error::say;
use crate::output::print;

/// The seconds of past events with which an application begins.
const HISTORY_SECONDS: &str = "900";

/// Runs an application in the directory `dir`, until `duration` has passed or `interrupted` ends.
/// `program` is the binary that runs the nodes.
pub async fn run(
    application: Application,
    program: &Path,
    dir: &Path,
    duration: Option<Duration>,
    interrupted: impl Future<Output = ()>,
) -> Result<()> {
    std::fs::create_dir(dir.join(cluster::TIER_DIR)).context("create a temporary directory")?;
    let listener = TcpListener::bind("127.0.0.1:0").await.context("listen on loopback")?;
    let address = listener.local_addr()?;
    let site = Arc::new(Site {
        host: address.to_string(),
        files: application.files(),
        cluster: Cluster::new(program, dir, address),
        http: reqwest::Client::builder()
            .no_proxy()
            .tls_built_in_root_certs(false)
            .pool_max_idle_per_host(0)
            .build()?,
    });
    let server = axum::serve(listener, Arc::clone(&site).router());
    let outcome = tokio::select! {
        // Ctrl-C also stops the nodes, whose errors are then of no interest.
        biased;
        () = interrupted => Ok(()),
        served = server.into_future() => served.context("serve the page"),
        shown = Box::pin(show(&site, duration)) => shown,
    };
    site.cluster.stop().await?;
    outcome
}

async fn show(site: &Site, duration: Option<Duration>) -> Result<()> {
    print("Starting three nodes\n")?;
    site.cluster.start_all().await?;
    tokio::time::timeout(START_TIMEOUT, until_redundant(site))
        .await
        .context("wait for the nodes to form a cluster")?;

    let files = &site.files;
    let pager = format!("'http://{}/v1/streams/logs.pager/events'", site.host);
    let schema = files.schema.replace(":'pager'", &pager);
    let history = files.feed.replace(":seconds", HISTORY_SECONDS);
    for script in [files.postgres.unwrap_or_default(), &schema, files.sample, &history] {
        run_script(site, script).await.context("set up the application")?;
    }

    print(&introduction(site))?;
    let Err(_elapsed) = tokio::time::timeout(duration.unwrap_or(Duration::MAX), feed(site)).await;
    Ok(())
}

/// Waits until the cluster can lose any node. One that has just joined does not vote yet.
async fn until_redundant(site: &Site) {
    let settled = "SELECT 1 WHERE (SELECT count(*) FROM system.nodes) = 3 \
                   AND (SELECT count(*) FROM system.moves) = 0";
    while !site.sql(settled, &[]).await.is_ok_and(|result| result["row_count"] == 1) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Generates a second of events every second.
async fn feed(site: &Site) -> ! {
    let script = site.files.feed.replace(":seconds", "1");
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut was_flowing = true;
    loop {
        seconds.tick().await;
        let fed = run_script(site, &script).await;
        if was_flowing && let Err(error) = &fed {
            say(&format!("the sample events are interrupted, and will be tried again: {error:#}"));
        }
        was_flowing = fed.is_ok();
    }
}

async fn run_script(site: &Site, script: &str) -> Result<()> {
    for sql in split_statements(script).expect("the embedded scripts are valid SQL") {
        site.sql(&sql, &[]).await?;
    }
    Ok(())
}

fn introduction(site: &Site) -> String {
    let (node, _) = site.cluster.nodes()[0];
    format!(
        "
  Page     http://{}/
  Console  http://{}/
  SQL      alluvium sql --addr {}

Ctrl-C stops the demo and deletes all its data.
",
        site.host, node.http, node.client
    )
}
