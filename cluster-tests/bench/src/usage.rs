//! What a server has consumed, from `/proc`. A counter that the kernel lacks is NaN.

use std::fs::read_to_string;

use cluster_e2e::measure;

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

fn counter(path: &str, name: &str) -> Option<f64> {
    read_to_string(path).ok()?.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok()
}
