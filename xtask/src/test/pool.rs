//! Runs tests side by side, each in a process of its own. A failed test is never repeated.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::report::Report;
use super::usage::{self, ProcessTree, Usage};
use crate::scratch::Scratch;

/// The load of a job that keeps one core busy.
pub const CORE: usize = 100;

/// The load of a job that mostly waits. A pool runs one for each core, beside its other jobs.
pub const IDLE: usize = 0;

/// The load of a further idle job, once no other job waits that could share the machine with it.
const SPARE_IDLE: usize = CORE / 2;

/// The most cores that a pool fills. Beyond them, memory and the disk are the limit.
const CORES_MAX: usize = 8;

/// The interval at which running jobs are sampled. A sample reads every process in `/proc`.
const POLL: Duration = Duration::from_millis(250);

/// A test, or a script of tests.
pub struct Job {
    pub name: String,
    pub command: Command,
    /// The share of the machine that the job occupies, in percent of a core. A job that does not
    /// fit into the machine runs alone.
    pub load: usize,
}

/// The limits within which jobs run.
pub struct Pool {
    /// The highest sum of the loads of concurrent jobs.
    capacity: usize,
    /// The time after which a job is killed, and fails.
    time_limit: Duration,
}

struct RunningJob {
    job: Job,
    child: Child,
    tree: ProcessTree,
    log: PathBuf,
    started: Instant,
}

impl Pool {
    /// Creates a pool that fills `cores`, or by default the machine.
    pub fn new(cores: Option<usize>, time_limit: Duration) -> Pool {
        let available = std::thread::available_parallelism().map_or(1, usize::from);
        let cores = cores.unwrap_or(available.min(CORES_MAX));
        Pool { capacity: cores.saturating_mul(CORE), time_limit }
    }

    /// Runs all jobs, even after a failure. The full logs are kept if any job has failed.
    pub fn run(&self, purpose: &str, jobs: Vec<Job>, report: &mut Report) -> Result<()> {
        let mut logs = Scratch::new(purpose)?;
        let result = self.run_into(jobs, &logs, report, std::io::stdout());
        result.inspect_err(|_| logs.keep())
    }

    fn run_into(
        &self,
        jobs: Vec<Job>,
        logs: &Scratch,
        report: &mut Report,
        mut echo: impl Write,
    ) -> Result<()> {
        let (idle, busy): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|job| job.load == IDLE);
        let mut queues = [idle, busy].map(|jobs| jobs.into_iter().peekable());
        let mut running: Vec<RunningJob> = Vec::new();
        let mut failed = Vec::new();
        while queues.iter_mut().any(|queue| queue.peek().is_some()) || !running.is_empty() {
            // Jobs start in order. If light ones could overtake, a heavy one would start last.
            for queue in &mut queues {
                while let Some(job) = queue.next_if(|job| self.admits(job, &running)) {
                    running.push(RunningJob::start(job, logs)?);
                }
            }

            // The remaining idle jobs take the room that the others have left.
            let [idle, busy] = &mut queues;
            if busy.peek().is_none_or(|job| self.capacity < job.load) {
                while let Some(job) = idle.next_if(|_| self.has_spare_room(&running)) {
                    running.push(RunningJob::start(Job { load: SPARE_IDLE, ..job }, logs)?);
                }
            }
            std::thread::sleep(POLL);
            let processes = usage::processes();
            for mut current in std::mem::take(&mut running) {
                current.tree.sample(&processes);
                let Some((usage, cause)) = current.poll(self.time_limit)? else {
                    running.push(current);
                    continue;
                };
                let name = current.job.name;
                let output = std::fs::read(&current.log).context("read a test's log")?;
                let output = String::from_utf8_lossy(&output);
                let verdict = report.record(&name, &output, cause.as_deref(), usage);
                writeln!(echo, "{verdict}")?;
                if cause.is_some() {
                    failed.push(name);
                }
            }
        }
        ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
        Ok(())
    }

    fn admits(&self, job: &Job, running: &[RunningJob]) -> bool {
        // One core runs its jobs singly.
        if running.is_empty() || self.capacity <= CORE {
            return running.is_empty();
        }
        let loads = running.iter().map(|other| other.job.load).chain([job.load]);
        let idle = loads.clone().filter(|&load| load == IDLE).count();
        idle <= self.capacity / CORE && loads.fold(0, usize::saturating_add) <= self.capacity
    }

    fn has_spare_room(&self, running: &[RunningJob]) -> bool {
        let loads = running.iter().map(|other| other.job.load);
        CORE < self.capacity && loads.fold(SPARE_IDLE, usize::saturating_add) <= self.capacity
    }
}

impl RunningJob {
    fn start(mut job: Job, logs: &Scratch) -> Result<RunningJob> {
        // A pipe would stay open until every descendant has exited.
        let log = logs.path().join(format!("{}.log", job.name));
        let file = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        job.command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = job.command.spawn().with_context(|| format!("start {}", job.name))?;
        let tree = ProcessTree::new(child.id());
        Ok(RunningJob { job, child, tree, log, started: Instant::now() })
    }

    /// Returns the job's usage once it has ended, with the cause if it has failed.
    fn poll(&mut self, time_limit: Duration) -> Result<Option<(Usage, Option<String>)>> {
        let wall = self.started.elapsed();
        let reaped_before = usage::reaped_cpu();
        let cause = match self.child.try_wait()? {
            Some(status) if status.success() => None,
            Some(status) => Some(status.to_string()),
            None if wall < time_limit => return Ok(None),
            None => {
                self.child.kill()?;
                self.child.wait()?;
                Some(format!("killed at its time limit of {time_limit:?}"))
            }
        };
        // Each measure misses some processes, so the greater is nearer to the truth.
        let cpu = usage::reaped_cpu().saturating_sub(reaped_before).max(self.tree.cpu());
        Ok(Some((Usage { wall, cpu }, cause)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Runs shell scripts with their loads on two cores. They share a working directory.
    fn run(dir: &Scratch, time_limit: Duration, scripts: &[(usize, &str)]) -> Report {
        let jobs = scripts.iter().enumerate().map(|(index, &(load, script))| {
            let mut command = Command::new("sh");
            command.args(["-ec", script]).current_dir(dir.path());
            Job { name: format!("job{index}"), command, load }
        });
        let mut report = Report::default();
        let pool = Pool::new(Some(2), time_limit);
        let result = pool.run_into(jobs.collect(), dir, &mut report, std::io::sink());
        assert_eq!(result.is_ok(), report.counts.failed == 0, "{result:?}");
        report
    }

    #[test]
    fn jobs_overlap_only_if_their_loads_fit() -> Result<()> {
        let scripts = [
            (CORE, "touch a; until [ -e b ]; do sleep 0.1; done; sleep 0.3; touch first"),
            (CORE, "touch b; until [ -e a ]; do sleep 0.1; done"),
            (usize::MAX, "test -e first; sleep 0.3; touch alone"),
            (1, "test -e alone"),
        ];
        let report = run(&Scratch::new("overlap")?, MINUTE, &scripts);
        assert_eq!((report.failures, report.times.len()), (vec![], 4));
        Ok(())
    }

    #[test]
    fn idle_jobs_take_turns_beside_a_full_pool_but_not_beside_a_job_that_runs_alone() -> Result<()>
    {
        let scripts = [
            (2 * CORE, "touch busy; until [ -e first ]; do sleep 0.1; done"),
            (usize::MAX, "test -e second"),
            (IDLE, "until [ -e busy -a -e other ]; do sleep 0.1; done; sleep 0.3; touch first"),
            (IDLE, "touch other; until [ -e first ]; do sleep 0.1; done"),
            (IDLE, "test -e first; sleep 0.6; touch second"),
        ];
        let report = run(&Scratch::new("idle")?, MINUTE, &scripts);
        assert_eq!((report.failures, report.times.len()), (vec![], 5));
        Ok(())
    }

    #[test]
    fn idle_jobs_share_the_room_that_the_others_have_left() -> Result<()> {
        let scripts = [
            (usize::MAX, "test -e a; test -e b; test -e c"),
            (IDLE, "touch a; until [ -e c ]; do sleep 0.1; done"),
            (IDLE, "touch b; until [ -e c ]; do sleep 0.1; done"),
            (IDLE, "until [ -e a -a -e b ]; do sleep 0.1; done; touch c"),
        ];
        let report = run(&Scratch::new("spare")?, MINUTE, &scripts);
        assert_eq!((report.failures, report.times.len()), (vec![], 4));
        Ok(())
    }

    #[test]
    fn a_failure_keeps_its_output_and_stops_no_other_job() -> Result<()> {
        let scripts = [
            (usize::MAX, "echo lost a row >&2; exit 3"),
            (CORE, "echo 'test result: ok. 1 passed; 0 failed;'"),
        ];
        let report = run(&Scratch::new("failure")?, MINUTE, &scripts);
        assert_eq!(report.counts.to_string(), "1 passed, 1 failed, 0 skipped");
        assert_eq!(report.failures, ["---- job0 (exit status: 3) ----\nlost a row"]);
        Ok(())
    }

    #[test]
    fn the_time_limit_ends_a_descendant_in_another_session() -> Result<()> {
        let dir = Scratch::new("limit")?;
        let script = "setsid flock lock sh -c 'echo locked; sleep 100' & wait";
        let report = run(&dir, Duration::from_secs(3), &[(CORE, script)]);
        assert_eq!(report.failures, ["---- job0 (killed at its time limit of 3s) ----\nlocked"]);
        assert_eq!(run(&dir, MINUTE, &[(CORE, "flock lock true")]).counts.failed, 0);
        Ok(())
    }
}
