//! Restart times of a node that holds data.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::Node;

use crate::report::Table;

/// Times restarts after SIGKILL and SIGTERM alternately, dropping the page cache first if
/// permitted. Checks that no row is lost.
pub async fn measure_starts(node: &mut Node, starts: u32, stream: &str) -> Result<Table> {
    let head = ["stopped by", "page cache", "rows", "ready after ms", "first count(*) after ms"];
    let mut table = Table::new("Startup time", &head);
    let count = format!("SELECT count(*) FROM {stream}");
    let rows = node.client().await?.query(&count).await?.single()?;
    for start in 0..starts {
        let ended_by = if start % 2 == 0 {
            node.kill().await?;
            "SIGKILL"
        } else {
            let status = node.terminate(Duration::from_secs(10)).await?;
            ensure!(status.success(), "the node exited with {status} on SIGTERM");
            "SIGTERM"
        };
        nix::unistd::sync();
        let dropped = std::fs::write("/proc/sys/vm/drop_caches", "3").is_ok();
        let begun = std::time::Instant::now();
        node.restart().await?;
        let counted = node.client().await?.query(&count).await?.single()?;
        ensure!(counted == rows, "{rows} rows before, {counted} after");
        table.row(vec![
            ended_by.to_owned(),
            if dropped { "cold" } else { "warm" }.to_owned(),
            rows.to_string(),
            node.started_in.as_millis().to_string(),
            begun.elapsed().as_millis().to_string(),
        ]);
    }
    Ok(table)
}
