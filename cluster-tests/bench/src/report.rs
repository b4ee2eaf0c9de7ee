//! Prints result tables with the command and the conditions needed to reproduce them.

use std::sync::LazyLock;

use cluster_e2e::measure::{self, Ticks};

/// CPU counters at the start of the command. They are global because some tables are created only
/// after the measurement.
pub static BEGUN: LazyLock<Ticks> = LazyLock::new(Ticks::now);

/// A Markdown table.
pub struct Table {
    title: String,
    head: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates an empty table.
    pub fn new(title: impl Into<String>, head: &[&'static str]) -> Table {
        Table { title: title.into(), head: head.to_vec(), rows: Vec::new() }
    }

    /// Adds a row and echoes it to stderr as a progress report.
    pub fn row(&mut self, cells: Vec<String>) {
        eprintln!("  {}", cells.join(" | "));
        self.rows.push(cells);
    }

    /// Prints the title, the conditions and the table.
    pub fn print(&self) {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        println!("\n### {}\n", self.title);
        println!(
            "`cargo xtask bench {}`, {}; {}; load average {}; steal time {:.1} %.\n",
            arguments.join(" "),
            measure::today(),
            measure::machine(),
            measure::load_average(),
            BEGUN.stolen_percent()
        );
        println!("| {} |", self.head.join(" | "));
        println!("|{}", "---|".repeat(self.head.len()));
        for row in &self.rows {
            println!("| {} |", row.join(" | "));
        }
    }
}

/// Formats a rate in thousands or millions per second.
pub fn rate(count: u64, seconds: f64) -> String {
    let per_second = count as f64 / seconds;
    if 1e6 <= per_second {
        return format!("{:.2} M/s", per_second / 1e6);
    }
    format!("{:.1} k/s", per_second / 1e3)
}
