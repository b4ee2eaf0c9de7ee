//! Measures wall and CPU time, and follows the processes that a test starts.
//!
//! The figures come from `/proc`. Without it, CPU times are zero.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::process;

/// The unit of the CPU times in `/proc`, which is fixed on x86-64 and ARM64.
const TICK: Duration = Duration::from_millis(10);

/// The time that a step or a test has taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub wall: Duration,
    pub cpu: Duration,
}

/// The fields of `/proc/PID/stat` that are used here.
pub struct ProcessStat {
    parent: u32,
    /// The start time, which distinguishes two processes with the same id.
    started: u64,
    own_cpu: Duration,
    reaped_cpu: Duration,
}

impl ProcessStat {
    fn read(id: u32) -> Option<ProcessStat> {
        let text = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // Fields are numbered as in proc(5). The second is the name, which may contain spaces.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3);
        let ticks = |number| Some(TICK * field(number)?.parse::<u32>().ok()?);
        Some(ProcessStat {
            parent: field(4)?.parse().ok()?,
            started: field(22)?.parse().ok()?,
            own_cpu: ticks(14)? + ticks(15)?,
            reaped_cpu: ticks(16)? + ticks(17)?,
        })
    }
}

/// Returns the CPU time of the children that this process has waited for, and of theirs.
pub fn reaped_cpu() -> Duration {
    ProcessStat::read(std::process::id()).map_or(Duration::ZERO, |stat| stat.reaped_cpu)
}

/// Returns [`reaped_cpu`] plus the CPU time of this process.
pub fn total_cpu() -> Duration {
    let stat = ProcessStat::read(std::process::id());
    stat.map_or(Duration::ZERO, |stat| stat.own_cpu + stat.reaped_cpu)
}

/// Returns all processes by id.
pub fn processes() -> BTreeMap<u32, ProcessStat> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.filter_map(|id| Some((id, ProcessStat::read(id)?))).collect()
}

/// A process and the descendants that samples have found.
///
/// The kernel's own accounting misses a node that a test kills without waiting for it, and a
/// process group misses the scripts that start groups of their own.
pub struct ProcessTree {
    /// The CPU time of each member at its last sample, by id and start time.
    members: BTreeMap<(u32, u64), Duration>,
}

impl ProcessTree {
    /// Begins to follow a child of this process.
    pub fn new(root: u32) -> ProcessTree {
        let member = ProcessStat::read(root).map(|stat| ((root, stat.started), stat.own_cpu));
        ProcessTree { members: member.into_iter().collect() }
    }

    /// Adds the children of members, and updates the CPU times.
    pub fn sample(&mut self, processes: &BTreeMap<u32, ProcessStat>) {
        for (&id, stat) in processes {
            let is_member = |id: u32| {
                let stat = processes.get(&id);
                stat.is_some_and(|stat| self.members.contains_key(&(id, stat.started)))
            };
            if is_member(id) || is_member(stat.parent) {
                self.members.insert((id, stat.started), stat.own_cpu);
            }
        }
    }

    /// Returns the sampled CPU time, which lacks processes that lived between two samples.
    pub fn cpu(&self) -> Duration {
        self.members.values().sum()
    }
}

impl Drop for ProcessTree {
    /// Kills the members that are still running.
    fn drop(&mut self) {
        for &(id, started) in self.members.keys() {
            if ProcessStat::read(id).is_some_and(|stat| stat.started == started) {
                process::succeeds("sh", &["-c", &format!("kill -KILL {id}")]);
            }
        }
    }
}
