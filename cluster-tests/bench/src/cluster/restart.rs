//! Write pauses during a rolling restart.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::measure::Latencies;
use cluster_e2e::rolling_restart;

use super::ClusterOptions;
use crate::raw_fsync;
use crate::report::Table;

pub async fn run(options: &ClusterOptions) -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let head = ["phase", "samples", "longest ack latency, median ms", "max"];
    let mut table = Table::new("A rolling restart of three nodes", &head);
    let (goes_on, ended) = mpsc::channel();
    let syncs = tokio::task::spawn_blocking(move || longest_syncs(&ended));
    let pauses = rolling_restart::restart_each(&mut cluster, options.restarts).await?;
    drop(goes_on);
    let mut row = |what: &str, waits: Vec<Duration>| {
        let mut all = Latencies::default();
        waits.iter().for_each(|wait| all.add(*wait));
        let [median, most] = [0.5, 1.0].map(|share| format!("{:.0}", all.quantile_ms(share)));
        table.row(vec![what.to_owned(), waits.len().to_string(), median, most]);
    };
    row("leadership transfer and stop", pauses.iter().map(|it| it.stopping).collect());
    row("start and catch-up", pauses.iter().map(|it| it.returning).collect());
    row("raw fsync during the run, maximum of each second", syncs.await??);
    table.print();
    Ok(())
}

/// Returns the longest raw fsync latency of each second until the sender is dropped. This is the
/// delay that the disk alone causes.
fn longest_syncs(ended: &mpsc::Receiver<()>) -> Result<Vec<Duration>> {
    let (mut file, mut longest) = (tempfile::tempfile()?, Vec::new());
    while ended.try_recv() == Err(mpsc::TryRecvError::Empty) {
        let (gap, second) = (Duration::from_millis(20), Duration::from_secs(1));
        let millis = raw_fsync::append(&mut file, &[0], gap, second)?.quantile_ms(1.0);
        longest.push(Duration::from_secs_f64(millis / 1e3));
    }
    Ok(longest)
}
