//! What a server has consumed, from `/proc`. A counter that the kernel lacks is NaN.

use std::fs::read_to_string;
use std::time::Instant;

use cluster_e2e::measure;

use crate::report::Table;

/// The totals of a server so far, or its share for one operation.
#[derive(Clone, Copy)]
pub struct Usage {
    pub cpu_seconds: f64,
    /// Those of the whole machine, because `/proc` forgets those of a backend that has exited.
    pub context_switches: f64,
    /// The bytes sent to storage.
    pub written_bytes: f64,
}

impl Usage {
    /// Reads the totals of a process and its children, living or ended.
    pub fn of(pid: u32) -> Usage {
        let children =
            read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        let written = |pid: &str| counter(&format!("/proc/{pid}/io"), "write_bytes:");
        let of_children: f64 = children.split_whitespace().filter_map(written).sum();
        Usage {
            cpu_seconds: measure::tree_cpu_seconds(pid),
            context_switches: counter("/proc/stat", "ctxt").unwrap_or(f64::NAN),
            written_bytes: written(&pid.to_string()).unwrap_or(f64::NAN) + of_children,
        }
    }

    /// Divides what was consumed since `before` among `count` operations.
    pub fn per_operation(self, before: Usage, count: usize) -> Usage {
        let count = count as f64;
        Usage {
            cpu_seconds: (self.cpu_seconds - before.cpu_seconds) / count,
            context_switches: (self.context_switches - before.context_switches) / count,
            written_bytes: (self.written_bytes - before.written_bytes) / count,
        }
    }
}

/// What a system consumes during its turns.
pub struct Meter {
    system: String,
    pids: Vec<u32>,
    /// The usage of each operation.
    operations: Vec<Usage>,
}

impl Meter {
    pub fn new(system: &str, pids: Vec<u32>) -> Meter {
        Meter { system: system.into(), pids, operations: Vec::new() }
    }

    /// Runs an operation, while no other system has one. Also returns its seconds.
    pub async fn measure<T>(&mut self, operation: impl Future<Output = T>) -> (T, f64) {
        let before = self.read();
        let begun = Instant::now();
        let outcome = (operation.await, begun.elapsed().as_secs_f64());
        self.operations.push(self.read().per_operation(before, 1));
        outcome
    }

    fn read(&self) -> Usage {
        let each = Vec::from_iter(self.pids.iter().map(|pid| Usage::of(*pid)));
        Usage {
            cpu_seconds: each.iter().map(|usage| usage.cpu_seconds).sum(),
            context_switches: each[0].context_switches,
            written_bytes: each.iter().map(|usage| usage.written_bytes).sum(),
        }
    }

    /// Prints the mean cost of a query on each system.
    pub fn print<'a>(meters: impl IntoIterator<Item = &'a Meter>) {
        let head = ["system", "CPU, ms", "context switches", "bytes written"];
        let mut table = Table::new("The mean cost of a query", &head);
        for Meter { system, operations, .. } in meters {
            let mean = |figure: fn(&Usage) -> f64| {
                format!(
                    "{:.0}",
                    operations.iter().map(figure).sum::<f64>() / operations.len() as f64
                )
            };
            table.row(vec![
                system.clone(),
                mean(|usage| usage.cpu_seconds * 1e3),
                mean(|usage| usage.context_switches),
                mean(|usage| usage.written_bytes),
            ]);
        }
        table.print();
    }
}

fn counter(path: &str, name: &str) -> Option<f64> {
    read_to_string(path).ok()?.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok()
}
