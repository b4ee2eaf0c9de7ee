//! The minimum work of any durable log: append to a file and fsync it. This measures the machine's
//! share of ack latency.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_e2e::measure::Latencies;

/// Appends a batch every `gap`, with one fsync for all batches that are due. Returns the latencies
/// from due time to the end of the fsync.
pub fn append(file: &mut File, batch: &[u8], gap: Duration, length: Duration) -> Result<Latencies> {
    let begun = Instant::now();
    let times = (0..).map(|index| gap * index).take_while(|since| *since < length);
    let mut times = times.map(|since| begun + since).peekable();
    let mut latencies = Latencies::default();
    while let Some(next) = times.peek() {
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        let now = Instant::now();
        let due: Vec<Instant> = std::iter::from_fn(|| times.next_if(|due| *due <= now)).collect();
        due.iter().try_for_each(|_| file.write_all(batch))?;
        file.sync_data()?;
        due.iter().for_each(|due| latencies.add(due.elapsed()));
    }
    Ok(latencies)
}
