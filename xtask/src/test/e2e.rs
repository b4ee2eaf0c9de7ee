//! Selects, weighs and orders the end-to-end tests, and runs them in a [`Pool`].

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::pool::{IDLE, Job, Pool};
use super::report::Report;
use super::times::Times;
use crate::cargo::{self, TestBinary};
use crate::{npm, process, repository};

/// The package whose tests start real nodes.
pub const PACKAGE: &str = "cluster-e2e";

const USAGE: &str = "usage: cargo xtask test --e2e [--full] [--cores N] [NAME…]";

/// The file that lists the tests that are heavy, idle or long, or run alone or only with `--full`.
const SCHEDULE: &str = "cluster-tests/e2e/schedule.toml";

/// Loads in percent of a core. Two cores take four tests, or three if one or two are heavy.
const ORDINARY: usize = 50;
const HEAVY: usize = 75;
const ALONE: usize = usize::MAX;

/// The time limit of a test. It exceeds the tests' own timeouts, whose messages say more.
const TIME_LIMIT: Duration = Duration::from_secs(16 * 60);

/// The command-line options.
#[derive(Clone, Default)]
pub struct Options {
    /// True if all tests run, with their loops at full length.
    pub full: bool,
    pub cores: Option<usize>,
    /// Parts of the names of the tests to run. All tests run if there are none.
    pub filters: Vec<String>,
}

/// The lists of [`SCHEDULE`]. Each entry is the start of a test's name.
struct Schedule {
    alone: Vec<String>,
    full: Vec<String>,
    heavy: Vec<String>,
    idle: Vec<String>,
    long: Vec<String>,
}

/// Builds the node unless `ALLUVIUM_BIN` names one, and runs the selected tests of `binaries`.
pub fn run(
    root: &Path,
    binaries: &[&TestBinary],
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    // Without Node.js, the set-up has warned, and the tests that need it are skipped.
    let path = npm::search_path(root).ok();
    let mut jobs = Vec::new();
    for binary in binaries {
        let list = process::stdout(binary.command().arg("--list"))?;
        for name in list.lines().filter_map(|line| line.strip_suffix(": test")) {
            // Captured output would be lost at the time limit. With one thread, the harness would
            // print the test's name into the first line of its output.
            let mut command = binary.command();
            command.args(["--exact", name, "--nocapture", "--test-threads=2"]);
            command.envs(options.full.then_some(("E2E_FULL", "1")));
            command.envs(path.as_ref().map(|path| ("PATH", path)));
            jobs.push(Job { name: name.to_owned(), command, load: ORDINARY });
        }
    }
    let schedule = Schedule::parse(&repository::read(root, SCHEDULE)?).context(SCHEDULE)?;
    schedule.apply(&mut jobs, &Times::read(root)?)?;
    options.select(&mut jobs)?;
    for job in schedule.take_full(&mut jobs, options) {
        report.skip(format!("only with --full: {}", job.name));
    }
    if std::env::var_os("ALLUVIUM_BIN").is_none() {
        cargo::build(root, &["alluvium"])?;
    }
    println!("\nrunning {} tests", jobs.len());
    Pool::new(options.cores, TIME_LIMIT).run("e2e", jobs, report)
}

impl Options {
    /// Parses the arguments of `cargo xtask test --e2e`.
    pub fn parse(args: &[String]) -> Result<Options> {
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--full" => options.full = true,
                "--cores" => {
                    let cores = args.next().and_then(|text| text.parse().ok());
                    options.cores = Some(cores.context("--cores needs a number")?);
                }
                flag if flag.starts_with('-') => bail!("unexpected argument {flag:?}\n{USAGE}"),
                _ => options.filters.push(arg.clone()),
            }
        }
        Ok(options)
    }

    fn select(&self, jobs: &mut Vec<Job>) -> Result<()> {
        for filter in &self.filters {
            let is_used = jobs.iter().any(|job| job.name.contains(filter));
            ensure!(is_used, "no end-to-end test has {filter:?} in its name");
        }
        if !self.filters.is_empty() {
            jobs.retain(|job| self.filters.iter().any(|filter| job.name.contains(filter)));
        }
        Ok(())
    }
}

impl Schedule {
    fn parse(text: &str) -> Result<Schedule> {
        let mut table: toml::Table = text.parse()?;
        let mut list = |key: &str| -> Result<Vec<String>> {
            Ok(table.remove(key).with_context(|| format!("`{key}` is missing"))?.try_into()?)
        };
        Ok(Schedule {
            alone: list("alone")?,
            full: list("full")?,
            heavy: list("heavy")?,
            idle: list("idle")?,
            long: list("long")?,
        })
    }

    /// Removes the jobs that run only with `--full` or by name, unless `options` ask for them.
    fn take_full(&self, jobs: &mut Vec<Job>, options: &Options) -> Vec<Job> {
        let is_default = !options.full && options.filters.is_empty();
        jobs.extract_if(.., |job| is_default && is_in(&self.full, job)).collect()
    }

    /// Sets the load of each job, and sorts the jobs into the order in which they start.
    fn apply(&self, jobs: &mut [Job], times: &Times) -> Result<()> {
        // A renamed test must not silently lose its entry.
        for entry in
            [&self.alone, &self.full, &self.heavy, &self.idle, &self.long].into_iter().flatten()
        {
            let is_used = jobs.iter().any(|job| job.name.starts_with(entry));
            ensure!(is_used, "{SCHEDULE}: {entry:?} matches no test; correct or remove it");
        }
        for job in jobs.iter_mut() {
            if is_in(&self.alone, job) {
                job.load = ALONE;
            } else if is_in(&self.idle, job) {
                job.load = IDLE;
            } else if is_in(&self.heavy, job) {
                job.load = HEAVY;
            }
        }
        // The tests that run alone come last, so that the pool drains only once. The longest of
        // the others come first, so that they end together.
        jobs.sort_by_cached_key(|job| {
            let guess = match (is_in(&self.long, job), job.load) {
                (true, _) => Duration::from_secs(90),
                (false, HEAVY) => Duration::from_secs(20),
                (false, _) => Duration::from_secs(5),
            };
            (job.load == ALONE, Reverse(times.wall(&job.name).unwrap_or(guess)))
        });
        Ok(())
    }
}

/// Returns true if an entry of `list` is the start of the job's name.
fn is_in(list: &[String], job: &Job) -> bool {
    list.iter().any(|entry| job.name.starts_with(entry))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::test::usage::Usage;

    fn jobs(names: &[&str]) -> Vec<Job> {
        let job = |name: &&str| Job {
            name: name.to_string(),
            command: Command::new("true"),
            load: ORDINARY,
        };
        names.iter().map(job).collect()
    }

    #[test]
    fn long_tests_start_first_and_those_that_run_alone_last() -> Result<()> {
        let schedule = Schedule::parse(
            "alone = ['a::x']\nfull = []\nheavy = ['a::']\nidle = []\nlong = ['c']",
        )?;
        let mut times = Times::default();
        times.insert("d", Usage { wall: Duration::from_secs(200), cpu: Duration::ZERO });
        let mut all = jobs(&["a::x", "a::y", "b", "c", "d"]);
        schedule.apply(&mut all, &times)?;
        assert_eq!(
            Vec::from_iter(all.iter().map(|job| (job.name.as_str(), job.load))),
            [("d", ORDINARY), ("c", ORDINARY), ("a::y", HEAVY), ("b", ORDINARY), ("a::x", ALONE)]
        );
        assert!(schedule.apply(&mut jobs(&["a::renamed", "c"]), &times).is_err());
        Ok(())
    }

    #[test]
    fn only_a_default_run_leaves_out_the_tests_of_a_full_one() -> Result<()> {
        let schedule =
            Schedule::parse("alone = []\nfull = ['b']\nheavy = []\nidle = []\nlong = []")?;
        for (args, counts) in [(vec![], (2, 1)), (vec!["--full"], (3, 0)), (vec!["b"], (3, 0))] {
            let options = Options::parse(&Vec::from_iter(args.into_iter().map(str::to_owned)))?;
            let mut all = jobs(&["a", "b::x", "c"]);
            let taken = schedule.take_full(&mut all, &options);
            assert_eq!((all.len(), taken.len()), counts);
            assert!(taken.iter().all(|job| job.name == "b::x"));
        }
        assert!(schedule.apply(&mut jobs(&["renamed"]), &Times::default()).is_err());
        Ok(())
    }

    #[test]
    fn each_filter_must_select_a_test() -> Result<()> {
        let mut all = jobs(&["a::x", "a::y", "b::x"]);
        Options::parse(&["::x".to_owned()])?.select(&mut all)?;
        assert_eq!(Vec::from_iter(all.iter().map(|job| &job.name)), ["a::x", "b::x"]);
        assert!(Options::parse(&["a".to_owned(), "z".to_owned()])?.select(&mut all).is_err());
        Ok(())
    }
}
