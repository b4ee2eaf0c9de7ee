//! How long partitions pause in a rolling restart.

use std::time::Duration;

use anyhow::Result;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::measure::Latencies;
use cluster_e2e::rolling;

use super::ClusterOptions;
use crate::report::Table;

pub async fn run(options: &ClusterOptions) -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let pauses = rolling::restart_each(&mut cluster, options.restarts).await?;
    let head = ["while a node", "restarts", "longest wait for an ack, median ms", "most"];
    let mut table = Table::new("A rolling restart of three nodes", &head);
    let mut row = |what: &str, waits: Vec<Duration>| {
        let mut all = Latencies::default();
        waits.iter().for_each(|wait| all.add(*wait));
        let [median, most] = [0.5, 1.0].map(|share| format!("{:.0}", all.quantile_ms(share)));
        table.row(vec![what.to_owned(), waits.len().to_string(), median, most]);
    };
    row("hands over and stops", pauses.iter().map(|it| it.stopping).collect());
    row("starts and takes its share back", pauses.iter().map(|it| it.returning).collect());
    table.print();
    Ok(())
}
