//! What half load is.
//!
//! A closed loop reaches two rates. In a *burst* sealing gives way to appends and stays behind,
//! until memory is full and appends are refused. What can be *sustained* has the time counted in
//! that the processors take for what was left to do. Acks are timed at half of each.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// The first seconds of an open loop, which have a row of their own: the memory that a new node
/// touches for the first time costs a virtual machine more than the events do.
pub const WARM_UP: Duration = Duration::from_secs(5);

/// Nodes that together use less of a processor than this have nothing left to do.
const QUIET_SHARE: f64 = 0.05;

/// How long they may take until then.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(600);

/// Events a second, by name.
pub type Halves = [(&'static str, f64); 2];

/// Of so many events in so many seconds, which left work for `left_cpu` seconds of a processor.
pub fn halves(events: u64, seconds: f64, left_cpu: f64) -> Result<Halves> {
    let half = events as f64 / 2.0;
    let sustained = half / sustained_seconds(seconds, left_cpu)?;
    Ok([("half of the sustained", sustained), ("half of the burst", half / seconds)])
}

/// As if all processors had gone on with what was left.
pub fn sustained_seconds(seconds: f64, left_cpu: f64) -> Result<f64> {
    Ok(seconds + left_cpu / std::thread::available_parallelism()?.get() as f64)
}

/// Seconds of a processor that nodes use from now until they have nothing left to do.
pub async fn cpu_until_quiet(cpu_seconds: impl Fn() -> Result<f64>) -> Result<f64> {
    let (begun, first) = (Instant::now(), cpu_seconds()?);
    loop {
        let before = cpu_seconds()?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if cpu_seconds()? - before < QUIET_SHARE {
            return Ok(before - first);
        }
        ensure!(begun.elapsed() < QUIET_WAIT_MAX, "the nodes do not come to rest");
    }
}
