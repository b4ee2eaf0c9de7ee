//! How long appends took, in each cloud, and what must hold.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::SHARED;
use super::writers::Written;
use crate::measure::Latencies;

/// What 99 of 100 appends to a stream that stays in its cloud do not exceed.
const NEAR_MS_MAX: f64 = 15.0;

/// The same of the stream that all clouds share: a way to the owner and one to another cloud.
const FAR_MS_MAX: f64 = 200.0;

/// When a cloud is cut off, the others go on by then.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// What was seen.
#[derive(Debug)]
pub struct CloudsReport {
    /// By each writer.
    pub(super) written: Vec<Written>,
    /// When measuring began.
    pub(super) begun: Instant,
    /// When the cloud was cut off.
    pub(super) cut: Instant,
    /// When it came back.
    pub(super) healed: Instant,
    /// Which it was.
    pub(super) lost: &'static str,
    /// What was asked there meanwhile.
    pub(super) stale: StaleReads,
    /// Acknowledged events that were not found.
    pub(super) missing: Vec<String>,
}

/// Answers that may be old, of a node that is cut off.
#[derive(Debug, Default)]
pub(super) struct StaleReads {
    /// How long they took.
    pub latencies: Latencies,
    /// Up to where each said that it went.
    pub ends: Vec<u64>,
    /// What was said in place of an answer.
    pub refused: Vec<String>,
}

impl CloudsReport {
    /// Fails unless nothing was lost, the others went on, and the cloud that was cut off answered.
    pub fn check(&self) -> Result<()> {
        ensure!(self.missing.is_empty(), "acknowledged events are lost: {:?}", self.missing);
        for written in self.written.iter().filter(|written| written.cloud != self.lost) {
            let Written { cloud, stream, .. } = written;
            let silence = written.silence(self.cut, self.healed);
            ensure!(silence <= SILENCE_MAX, "{stream} took nothing from {cloud} for {silence:?}");
        }
        let StaleReads { latencies, ends, refused } = &self.stale;
        ensure!(refused.is_empty(), "{} was silent: {refused:?}", self.lost);
        let said = ends.len() == latencies.count() && !ends.is_empty();
        ensure!(said && ends.is_sorted(), "answers do not say how old they are: {ends:?}");
        Ok(())
    }

    /// Fails where acknowledgements took longer than they may.
    pub fn check_latency(&self) -> Result<()> {
        for written in &self.written {
            let Written { cloud, stream, .. } = written;
            let most = if stream == SHARED { FAR_MS_MAX } else { NEAR_MS_MAX };
            let p99 = written.latencies(self.begun, self.cut).quantile_ms(0.99);
            ensure!(p99 <= most, "{stream} answers {cloud} in {p99:.1} ms, not in {most} ms");
        }
        Ok(())
    }

    /// The figures, as Markdown.
    pub fn table(&self) -> String {
        let mut text = "| appends to | from | number | p50, ms | p99, ms | longest silence during \
                        the cut, s |\n|---|---|---|---|---|---|\n"
            .to_owned();
        for written in &self.written {
            let Written { cloud, stream, .. } = written;
            let mut latencies = written.latencies(self.begun, self.cut);
            let (p50, p99) = (latencies.quantile_ms(0.5), latencies.quantile_ms(0.99));
            let silence = written.silence(self.cut, self.healed).as_secs_f64();
            let cut = if *cloud == self.lost { " (cut off)" } else { "" };
            let count = latencies.count();
            writeln!(
                text,
                "| `{stream}` | {cloud}{cut} | {count} | {p50:.1} | {p99:.1} | {silence:.1} |"
            )
            .expect("text takes everything");
        }
        let mut stale = self.stale.latencies.clone();
        let (count, refused) = (stale.count(), self.stale.refused.len());
        let p99 = stale.quantile_ms(0.99);
        let cut = (self.healed - self.cut).as_secs();
        let lost = self.lost;
        writeln!(
            text,
            "\n{lost} was cut off for {cut} s: {count} answers that may be old, {refused} refused, \
             p99 {p99:.1} ms."
        )
        .expect("text takes everything");
        text
    }
}
