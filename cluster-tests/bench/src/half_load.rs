//! Defines the half load at which ack latency is measured.
//!
//! A closed loop has two throughputs. In a *burst*, appends take priority over sealing, which falls
//! behind until memory is full and appends are rejected. *Sustained* throughput also counts the CPU
//! time needed for the deferred work. Latency is measured at half of each.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// The first seconds of an open loop, reported separately. In a virtual machine, a new node's
/// first-touch page faults cost more than the events do.
pub const WARM_UP: Duration = Duration::from_secs(5);

/// Total CPU use, in cores, below which the nodes count as idle.
const QUIET_SHARE: f64 = 0.05;

/// Timeout for the nodes to become idle.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(600);

/// Labelled rates in events per second.
pub type Halves = [(&'static str, f64); 2];

/// Returns half the sustained and half the burst rate, given that `events` took `seconds` and
/// deferred `left_cpu` CPU seconds of work.
pub fn halves(events: u64, seconds: f64, left_cpu: f64) -> Result<Halves> {
    let half = events as f64 / 2.0;
    let sustained = half / sustained_seconds(seconds, left_cpu)?;
    Ok([("half of sustained", sustained), ("half of burst", half / seconds)])
}

/// Extends `seconds` by the time that all cores would need for the deferred work.
pub fn sustained_seconds(seconds: f64, left_cpu: f64) -> Result<f64> {
    Ok(seconds + left_cpu / std::thread::available_parallelism()?.get() as f64)
}

/// Waits until the nodes are idle and returns the CPU seconds that they used meanwhile.
pub async fn cpu_until_quiet(cpu_seconds: impl Fn() -> Result<f64>) -> Result<f64> {
    let (begun, first) = (Instant::now(), cpu_seconds()?);
    loop {
        let before = cpu_seconds()?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if cpu_seconds()? - before < QUIET_SHARE {
            return Ok(before - first);
        }
        ensure!(begun.elapsed() < QUIET_WAIT_MAX, "the nodes did not become idle");
    }
}
