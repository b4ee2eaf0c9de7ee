//! Human-readable sizes and durations, and the division of a node's memory budget.

use std::path::Path;
use std::time::Duration;

/// A node's memory budget. From [`Memory::DIVISIBLE_BYTES_MIN`] on, the shares add up to at most
/// `total_bytes`. Below that, some have a minimum without which the node could not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The whole budget.
    pub total_bytes: u64,
    /// The share for statements, and for the groups that they and subscribers read from views.
    pub query_bytes: u64,
    /// The share for the tails of all partitions.
    pub tail_bytes: u64,
    /// The share for appends that are admitted but not yet acknowledged.
    pub append_bytes: u64,
    /// The share for the resident groups of all folds.
    pub group_bytes: usize,
    /// The share for the steps of dataflows, and the changes that wait for their subscribers.
    pub dataflow_bytes: usize,
    /// The share for the state that dataflows keep in memory between their steps.
    pub hot_state_bytes: usize,
    /// The share for the block cache of the databases.
    pub cache_bytes: usize,
    /// The share for blocks from tiered storage.
    pub tier_cache_bytes: usize,
    /// The share for the parsed footers of segments.
    pub footer_bytes: usize,
    /// The size of one memtable of the log database, which has up to three. Entries that are sealed
    /// before their memtable is flushed are never written a second time, so it holds several tails.
    pub log_memtable_bytes: usize,
    /// The size of one memtable of the state database, which has up to two.
    pub state_memtable_bytes: usize,
}

impl Memory {
    /// The smallest budget with which a node can work.
    pub const TOTAL_BYTES_MIN: u64 = 64 << 20;

    /// The smallest budget that covers the minimum of every share.
    pub const DIVISIBLE_BYTES_MIN: u64 = 512 << 20;

    /// Divides a budget. An append moves to a tail within milliseconds, while a query may hold
    /// memory for minutes.
    pub fn share(total_bytes: u64) -> Memory {
        let part =
            |count: u64, mebibytes_min: u64| (total_bytes / 64 * count).max(mebibytes_min << 20);
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        Memory {
            total_bytes,
            query_bytes: part(26, 32),
            tail_bytes: part(9, 24),
            append_bytes: part(3, 8),
            group_bytes: size(part(8, 16)),
            dataflow_bytes: size(part(5, 32)),
            hot_state_bytes: size(part(1, 8)),
            cache_bytes: size(part(3, 24)),
            tier_cache_bytes: 0,
            footer_bytes: size(part(1, 8).min(256 << 20)),
            log_memtable_bytes: size(part(2, 16).min(256 << 20)),
            state_memtable_bytes: size(part(1, 8).min(64 << 20)),
        }
    }

    /// Takes the cache for tiered storage from the share of the statements that read through it.
    #[must_use]
    pub fn with_tier_cache(self) -> Memory {
        let bytes = self.total_bytes / 64;
        let tier_cache_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Memory { query_bytes: self.query_bytes - bytes, tier_cache_bytes, ..self }
    }

    /// Returns the default limit of one statement, which leaves some memory to the others.
    pub fn statement_bytes(&self) -> u64 {
        self.total_bytes / 8 * 3
    }

    /// Returns the default budget: half of the machine's memory, or of the container's limit
    /// if that is lower.
    pub fn of_this_machine() -> Memory {
        let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let limit = cgroup_limit(Path::new("/sys/fs/cgroup"), &groups);
        Memory::share((machine_bytes(&meminfo, limit) / 2).max(Memory::TOTAL_BYTES_MIN))
    }
}

/// Returns the rate limit for the databases' background writes, which keeps the disk mostly free
/// for syncs. It is about the rate at which the cores can ingest; much of that data is sealed and
/// never flushed.
pub fn flush_bytes_per_second(cores: usize) -> u64 {
    const PER_CORE: u64 = 128 << 20;
    PER_CORE * cores as u64
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, under cgroup v2 or
/// v1. `groups` is the content of `/proc/self/cgroup`. A container may see its own group at the
/// root of the mount, although `groups` has the host's path.
fn cgroup_limit(mount: &Path, groups: &str) -> Option<u64> {
    let hierarchies = [("", "memory.max"), ("memory", "memory.limit_in_bytes")];
    let limits = hierarchies.into_iter().flat_map(|(controller, file)| {
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|it| it == controller).then_some(path)
        });
        Path::new(own.unwrap_or_default().trim_start_matches('/')).ancestors().filter_map(
            move |group| {
                let path = mount.join(controller).join(group).join(file);
                std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok()
            },
        )
    });
    limits.min()
}

/// Returns the usable memory, given the content of `/proc/meminfo`, which may be empty, and the
/// cgroup's limit.
fn machine_bytes(meminfo: &str, limit: Option<u64>) -> u64 {
    // Assume a small machine if the size is unknown.
    const UNKNOWN_BYTES: u64 = 1 << 30;
    let mut words = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .unwrap_or_default()
        .split_whitespace();
    let total = words.next().and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib * 1024);
    match (total, limit) {
        (Some(total), Some(limit)) => total.min(limit),
        (Some(bytes), None) | (None, Some(bytes)) => bytes,
        (None, None) => UNKNOWN_BYTES,
    }
}

/// Parses a size such as `1048576`, `512MB`, `1.5 GiB` or `64k`. All units are powers of 1,024.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let unit_at = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(unit_at);
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return Err("a size is a number and a unit: 1048576, 512MB, 1.5GB".into()),
    };
    let scale = 1u64 << shift;
    if let Ok(whole) = number.parse::<u64>() {
        return whole.checked_mul(scale).ok_or_else(|| "the size is too large".into());
    }
    match number.parse::<f64>() {
        // An `f64` is exact up to 2^53 (8 PiB), which exceeds any real memory size.
        Ok(part) if part * (scale as f64) < 9.0e15 => Ok((part * scale as f64) as u64),
        Ok(_) => Err("the size is too large".into()),
        Err(_) => Err("a size is a number and a unit: 1048576, 512MB, 1.5GB".into()),
    }
}

/// Parses a duration such as `500ms`, `30s`, `5m`, `1h` or `2d`. A bare number is ambiguous and is
/// rejected.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let form = || "a duration is a whole number and a unit: 500ms, 30s, 5m, 1h, 2d".to_owned();
    let text = text.trim();
    let unit_at = text.find(|c: char| !c.is_ascii_digit()).ok_or_else(form)?;
    let (number, unit) = text.split_at(unit_at);
    let millis = match unit.trim() {
        "ms" => 1,
        "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(form()),
    };
    let number: u64 = number.parse().map_err(|_| form())?;
    number.checked_mul(millis).map(Duration::from_millis).ok_or_else(form)
}

/// Formats a size for display: `17.3 MB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KB", "MB", "GB", "TB"];
    let mut scaled = bytes as f64;
    let mut unit = 0;
    while 1024.0 <= scaled && unit + 1 < UNITS.len() {
        scaled /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{scaled:.1} {}", UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_with_their_unit() {
        let cases: &[(&str, Option<u64>)] = &[
            ("0", Some(0)),
            ("1048576", Some(1 << 20)),
            ("512MB", Some(512 << 20)),
            ("512 MiB", Some(512 << 20)),
            ("64k", Some(64 << 10)),
            ("1.5GB", Some(3 << 29)),
            ("2t", Some(2 << 40)),
            ("7b", Some(7)),
            ("", None),
            ("MB", None),
            ("1.2.3MB", None),
            ("-1", None),
            ("12 parsecs", None),
            ("99999999999999T", None),
            ("18446744073709551616", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_bytes(text).ok(), *expected, "{text:?}");
        }
    }

    #[test]
    fn durations_are_read_with_their_unit() {
        let cases: &[(&str, Option<u64>)] = &[
            ("500ms", Some(500)),
            ("30s", Some(30_000)),
            ("5 min", Some(300_000)),
            ("1h", Some(3_600_000)),
            ("2d", Some(172_800_000)),
            ("30", None),
            ("s", None),
            ("1.5h", None),
            ("-1s", None),
            ("99999999999999999d", None),
        ];
        for (text, expected) in cases {
            let read = parse_duration(text).ok().map(|duration| duration.as_millis() as u64);
            assert_eq!(read, *expected, "{text:?}");
        }
    }

    #[test]
    fn sizes_are_written_with_the_largest_unit_that_leaves_a_whole_part() {
        let written = [0, 1023, 1024, 18_140_364, 3 << 30].map(format_bytes);
        assert_eq!(written, ["0 B", "1023 B", "1.0 KB", "17.3 MB", "3.0 GB"]);
    }

    #[test]
    fn the_container_limit_counts_where_it_is_lower() {
        let meminfo = "MemFree: 1 kB\nMemTotal:        8000000 kB\n";
        assert_eq!(machine_bytes(meminfo, None), 8_192_000_000);
        assert_eq!(machine_bytes(meminfo, Some(536_870_912)), 536_870_912);
        assert_eq!(machine_bytes("", None), 1 << 30);
        // The value with which cgroup v1 says that there is no limit.
        assert_eq!(machine_bytes(meminfo, Some(9_223_372_036_854_771_712)), 8_192_000_000);
    }

    #[test]
    fn the_limit_is_found_under_both_cgroup_versions() {
        let limit = |groups: &str, files: &[(&str, &str)]| {
            let mount = tempfile::tempdir().unwrap();
            for (path, text) in files {
                let path = mount.path().join(path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            cgroup_limit(mount.path(), groups)
        };
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        assert_eq!(limit("", &[("memory.max", "5\n")]), Some(5));
        let nested = [("a/memory.max", "5\n"), ("a/b/memory.max", "7\n"), ("c/memory.max", "1\n")];
        assert_eq!(limit("0::/a/b\n", &nested), Some(5));
        let v1 = "5:cpu,cpuacct:/other\n4:memory:/pods/a\n0::/\n";
        assert_eq!(limit(v1, &[("memory/memory.limit_in_bytes", "6\n")]), Some(6));
        assert_eq!(limit(v1, &[("memory/pods/a/memory.limit_in_bytes", "4\n")]), Some(4));
        assert_eq!(limit(v1, &[("memory/other/memory.limit_in_bytes", "4\n")]), None);
    }

    #[test]
    fn the_shares_add_up() {
        for total in [Memory::DIVISIBLE_BYTES_MIN, 1_000_000_007, 1 << 40] {
            let it = Memory::share(total);
            let memtables = 3 * it.log_memtable_bytes + 2 * it.state_memtable_bytes;
            let caches = it.group_bytes + it.hot_state_bytes + it.cache_bytes + it.footer_bytes;
            let work = it.query_bytes + it.tail_bytes + it.append_bytes + it.dataflow_bytes as u64;
            let used = work + (memtables + caches) as u64;
            assert!(total / 8 * 6 < used && used <= total, "{it:?}");
            assert!(it.statement_bytes() < it.query_bytes, "{it:?}");
        }
    }
}
