//! Ingest progress: a bar on a terminal, otherwise one line per second.
//!
//! Only acknowledged events count as progress.

use std::collections::VecDeque;
use std::io::IsTerminal;
use std::time::Duration;

use alluvium_base::config::size::format_bytes;
use alluvium_client::Frontier;
use alluvium_client::appender::Ack;
use indicatif::{ProgressBar, ProgressStyle};

use super::position::Position;
use crate::error::{say, say_notice};
use crate::status::format_count;

/// Interval between progress lines without a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// Totals of the acknowledged batches.
#[derive(Clone, Debug)]
pub struct Tally {
    /// Events appended by this run.
    pub events: u64,
    /// Events in batches that the stream already held.
    pub duplicates: u64,
    /// Rows that the node found bad and appended to the stream's dead letters.
    pub dead_letters: u64,
    /// Input bytes covered by the acknowledged batches.
    pub bytes: u64,
    /// The frontier that a query must reach to see these events.
    pub frontier: Frontier,
}

/// Tracks and displays the progress of an ingest.
#[derive(Debug)]
pub struct Progress {
    stream: String,
    bytes_total: Option<u64>,
    tally: Tally,
    /// For each batch in flight, its end row and the input bytes read up to it.
    sent: VecDeque<(u64, u64)>,
    /// Bytes ingested by earlier runs, which are excluded from the time estimate.
    skipped_bytes: u64,
    display: Reporter,
}

#[derive(Debug)]
enum Reporter {
    Nothing,
    Bar(ProgressBar),
    Lines { last: Duration },
}

impl Tally {
    /// Returns an empty tally.
    fn of(stream: &str) -> Tally {
        Tally {
            events: 0,
            duplicates: 0,
            dead_letters: 0,
            bytes: 0,
            frontier: Frontier::start_of(stream),
        }
    }
}

impl Progress {
    /// Starts at zero. Without a total, as for standard input, there is no bar and no ETA.
    pub fn new(stream: &str, bytes_total: Option<u64>, quiet: bool) -> Progress {
        let display = if quiet {
            Reporter::Nothing
        } else if std::io::stderr().is_terminal() {
            Reporter::Bar(bar(bytes_total))
        } else {
            Reporter::Lines { last: Duration::ZERO }
        };
        Progress {
            stream: stream.to_owned(),
            bytes_total,
            tally: Tally::of(stream),
            sent: VecDeque::new(),
            skipped_bytes: 0,
            display,
        }
    }

    /// Returns the totals so far.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Records that an earlier run appended the first `rows` rows.
    pub fn skip(&mut self, rows: u64, bytes: u64) {
        if rows == 0 {
            return;
        }
        self.tally.bytes = bytes;
        self.skipped_bytes = bytes;
        match &self.display {
            Reporter::Bar(bar) => {
                bar.set_position(bytes);
                bar.reset_eta();
            }
            Reporter::Lines { .. } => {
                say(&format!("{}: {} rows already ingested", self.stream, format_count(rows)));
            }
            Reporter::Nothing => {}
        }
    }

    /// Records that a batch ending at row `end` was sent after reading `bytes_read` bytes.
    pub fn sent(&mut self, end: u64, bytes_read: u64) {
        self.sent.push_back((end, bytes_read));
    }

    /// Records an acknowledged batch.
    pub fn acked(&mut self, ack: &Ack, elapsed: Duration) {
        if ack.duplicate {
            self.tally.duplicates += ack.batch.event_count;
        } else {
            self.tally.events += ack.batch.event_count.saturating_sub(ack.dead_letter_count);
            self.tally.dead_letters += ack.dead_letter_count;
        }
        self.tally.frontier.merge(&ack.frontier);
        let rows = Position::from_number(ack.batch.position).rows;
        while let Some(&(end, bytes)) = self.sent.front() {
            if rows < end {
                break;
            }
            self.tally.bytes = bytes;
            self.sent.pop_front();
        }
        self.show(elapsed);
    }

    /// Prints a message without disturbing the bar.
    pub fn say(&self, line: &str) {
        match &self.display {
            Reporter::Nothing => {}
            Reporter::Bar(bar) => bar.println(line),
            Reporter::Lines { .. } => say(line),
        }
    }

    /// Prints a notice from the node, even if progress is hidden.
    pub fn notice(&self, notice: &str) {
        match &self.display {
            Reporter::Bar(bar) => bar.suspend(|| say_notice(notice)),
            Reporter::Nothing | Reporter::Lines { .. } => say_notice(notice),
        }
    }

    /// Clears the bar.
    pub fn end(&mut self) {
        if let Reporter::Bar(bar) = &self.display {
            bar.finish_and_clear();
        }
        self.display = Reporter::Nothing;
    }

    fn show(&mut self, elapsed: Duration) {
        let rate = self.tally.events as f64 / elapsed.as_secs_f64().max(0.001);
        let rate = format_count(rate as u64);
        let events = format_count(self.tally.events);
        match &mut self.display {
            Reporter::Nothing => {}
            Reporter::Bar(bar) => {
                bar.set_position(self.tally.bytes);
                bar.set_message(format!("{events} events, {rate} events/s"));
            }
            Reporter::Lines { last } => {
                if elapsed < *last + LINE_INTERVAL {
                    return;
                }
                *last = elapsed;
                let line = self.line(&events, &rate, elapsed);
                say(&line);
            }
        }
    }

    fn line(&self, events: &str, rate: &str, elapsed: Duration) -> String {
        let mut line = format!("{}: ", self.stream);
        if let Some(total) = self.bytes_total {
            line.push_str(&drawn(self.tally.bytes, total));
        }
        line.push_str(&format!("{events} events, {rate} events/s"));
        line.push_str(&format!(", {}", format_bytes(self.tally.bytes)));
        if let Some(total) = self.bytes_total {
            line.push_str(&format!(" of {}", format_bytes(total)));
            let done = self.tally.bytes - self.skipped_bytes;
            if 0 < done && self.tally.bytes < total {
                let left = (total - self.tally.bytes) as f64 / done as f64;
                let seconds = (left * elapsed.as_secs_f64()).ceil();
                line.push_str(&format!(", {seconds} s to go"));
            }
        }
        line
    }
}

/// Renders a progress bar as plain text.
fn drawn(done: u64, total: u64) -> String {
    let percent = u128::from(done) * 100 / u128::from(total.max(1));
    let percent = usize::try_from(percent.min(100)).expect("100 fits");
    format!("[{:20}] {percent:>3} %  ", "=".repeat(percent / 5))
}

fn bar(bytes_total: Option<u64>) -> ProgressBar {
    let (bar, template) = match bytes_total {
        Some(total) => (
            ProgressBar::new(total),
            "{bar:30} {percent:>3} %  {msg}  {bytes} of {total_bytes}  {eta} to go",
        ),
        None => (ProgressBar::new_spinner(), "{spinner} {msg}  {bytes}  {elapsed}"),
    };
    let style = ProgressStyle::with_template(template).expect("the templates are well formed");
    bar.with_style(style)
}

#[cfg(test)]
mod tests {
    use alluvium_client::appender::Batch;

    use super::*;

    fn ack(position: u64, event_count: u64, duplicate: bool, offset: u64) -> Ack {
        let batch = Batch { sequence: 0, position, event_count };
        let frontier = format!("s=0:{offset}").parse().unwrap();
        Ack { batch, frontier, duplicate, dead_letter_count: 0 }
    }

    #[test]
    fn only_acknowledged_batches_count() {
        let mut progress = Progress::new("s", Some(1_000), true);
        progress.skip(5, 100);
        progress.sent(15, 300);
        progress.sent(25, 500);
        progress.sent(35, 1_000);
        progress.acked(&ack(15, 10, true, 15), Duration::from_secs(1));
        progress.acked(&ack(25, 10, false, 25), Duration::from_secs(2));
        let tally = progress.tally();
        assert_eq!((tally.events, tally.duplicates, tally.bytes), (10, 10, 500));
        assert_eq!(tally.frontier.to_string(), "s=0:25");
        let line = progress.line("10", "5", Duration::from_secs(2));
        let wanted = "s: [==========          ]  50 %  10 events, 5 events/s, 500 B of 1000 B, \
                      3 s to go";
        assert_eq!(line, wanted);
    }
}
