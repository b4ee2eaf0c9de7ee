//! `cargo xtask test`: runs the checks and tests, the cheap ones first.
//!
//! The run stops at the first step that fails, unless `--keep-going` is given. If `CI` is set, it
//! also fails at the end if a test was skipped that `.ci/allowed-skips` does not list. [`steps`]
//! defines the steps, and [`report`] counts their results.

mod e2e;
mod pool;
mod report;
mod steps;
mod times;
mod usage;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use self::report::{ALLOWED_SKIPS, Counts, Report};
use self::steps::{CLIPPY, Level, Runner, Step};
use self::times::Times;
use self::usage::Usage;
use crate::{metadata, repository, setup};

const USAGE: &str =
    "usage: cargo xtask test [--light | --full] [--from STEP | --only STEP] [--keep-going]";

/// The steps that the command line selects.
struct Plan {
    level: Level,
    steps: Vec<Step>,
    keeps_going: bool,
}

/// The results of a step.
struct Row {
    step: String,
    usage: Usage,
    report: Report,
}

/// Runs the selected steps and prints a summary.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    Plan::parse(steps::all(&metadata::workspace(root)?), args)?.run(root)
}

/// `cargo xtask setup`: installs the prerequisites of the selected steps, and runs none of them.
pub fn install(root: &Path, args: &[String]) -> Result<()> {
    Plan::parse(steps::all(&metadata::workspace(root)?), args)?.install(root)
}

impl Plan {
    /// Installs all prerequisites, and runs the steps.
    fn run(&self, root: &Path) -> Result<()> {
        let allowed_skips = report::allowed_prefixes(&repository::read(root, ALLOWED_SKIPS)?)?;
        let started = Instant::now();
        let runner = Runner::new(root, self.level);
        if let Some(clippy) = self.steps.iter().skip(1).find(|step| step.name == CLIPPY) {
            clippy.prerequisites(self.level).iter().try_for_each(|group| group.install(root))?;
            runner.start_clippy()?;
        }
        self.install(root)?;
        let usage = Usage { wall: started.elapsed(), cpu: usage::total_cpu() };
        let mut rows = vec![Row { step: "setup".to_owned(), usage, report: Report::default() }];

        let mut result = Ok(());
        for step in &self.steps {
            println!("\n==== {} [{} elapsed]", step.name, clock(started.elapsed()));
            let (row, outcome) = run_step(step, &runner);
            rows.push(row);
            match outcome {
                Err(error) if result.is_err() => eprintln!("error: {error:#}"),
                outcome => result = result.and(outcome),
            }
            if result.is_err() && !self.keeps_going {
                break;
            }
        }
        print_summary(&rows, started.elapsed());
        result.and(record_times(root, &rows))?;
        if setup::is_ci() {
            let skips = Vec::from_iter(rows.into_iter().flat_map(|row| row.report.skips));
            report::check_skips(&skips, &allowed_skips)?;
        }
        Ok(())
    }

    /// Installs the prerequisites of all steps.
    fn install(&self, root: &Path) -> Result<()> {
        let needed = self.steps.iter().flat_map(|step| step.prerequisites(self.level));
        BTreeSet::from_iter(needed).into_iter().try_for_each(|group| group.install(root))
    }

    /// Selects from `steps`. A step that is named on the command line raises the level to its own.
    fn parse(mut steps: Vec<Step>, args: &[String]) -> Result<Plan> {
        if args.first().is_some_and(|arg| arg == "--e2e") {
            let steps = vec![steps::selected_e2e(e2e::Options::parse(&args[1..])?)];
            return Ok(Plan { level: Level::Default, steps, keeps_going: false });
        }
        let (mut level, mut named_level) = (Level::Default, Level::Light);
        let mut range = 0..steps.len();
        let mut keeps_going = false;
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--light" => level = Level::Light,
                "--full" => level = Level::Full,
                "--keep-going" => keeps_going = true,
                "--from" | "--only" => {
                    let index = position(&steps, args.next())?;
                    named_level = steps[index].level;
                    range = index..if arg == "--only" { index + 1 } else { steps.len() };
                }
                other => bail!("unexpected argument {other:?}\n{USAGE}"),
            }
        }
        let level = level.max(named_level);
        let steps = steps.drain(range).filter(|step| step.level <= level).collect();
        Ok(Plan { level, steps, keeps_going })
    }
}

/// Returns the index of the step with the given name.
fn position(steps: &[Step], name: Option<&String>) -> Result<usize> {
    let names: Vec<&str> = steps.iter().map(|step| step.name.as_str()).collect();
    let index = name.and_then(|name| names.iter().position(|step| step == name));
    index.with_context(|| format!("expected one of these steps: {}", names.join(", ")))
}

/// Runs a step, and measures it.
fn run_step(step: &Step, runner: &Runner<'_>) -> (Row, Result<()>) {
    let started = Instant::now();
    let cpu_before = usage::total_cpu();
    let mut report = Report::default();
    let result =
        (step.action)(runner, &mut report).with_context(|| format!("step {:?}", step.name));
    // A step can fail without a failed test, for example on a compile error.
    report.counts.failed = report.counts.failed.max(usize::from(result.is_err()));
    // The tests' times also cover the processes that nobody has waited for.
    let tests_cpu = report.times.iter().map(|(_, usage)| usage.cpu).sum();
    let cpu = usage::total_cpu().saturating_sub(cpu_before).max(tests_cpu);
    (Row { step: step.name.clone(), usage: Usage { wall: started.elapsed(), cpu }, report }, result)
}

/// Prints the tests' times, the steps' results and the failures. The end of a long log is what
/// gets read, so the most important part comes last.
fn print_summary(rows: &[Row], elapsed: Duration) {
    let mut tests = Vec::from_iter(rows.iter().flat_map(|row| &row.report.times));
    tests.sort_by_key(|(_, usage)| usage.wall);
    if !tests.is_empty() {
        println!("\n  wall s    CPU s  test");
    }
    for (name, Usage { wall, cpu }) in tests {
        println!("{:>8.1} {:>8.1}  {name}", wall.as_secs_f64(), cpu.as_secs_f64());
    }

    println!("\n{:<24}     wall      CPU   passed   failed  skipped", "step");
    let mut total = Counts::default();
    for Row { step, usage, report } in rows {
        let Counts { passed, failed, skipped } = report.counts;
        let mark = if failed == 0 { "" } else { "  FAILED" };
        let times = format!("{:>8} {:>8}", clock(usage.wall), clock(usage.cpu));
        println!("{step:<24} {times} {passed:>8} {failed:>8} {skipped:>8}{mark}");
        total += report.counts;
    }
    let cpu = rows.iter().map(|row| row.usage.cpu).sum();
    println!("{:<24} {:>8} {:>8}\n", "total", clock(elapsed), clock(cpu));

    for skip in rows.iter().flat_map(|row| &row.report.skips) {
        println!("skipped: {skip}");
    }
    let failures = || rows.iter().flat_map(|row| &row.report.failures);
    failures().for_each(|failure| println!("{failure}\n"));
    println!("{total}");
    failures().for_each(|failure| println!("{}", report::cause(failure)));
}

fn record_times(root: &Path, rows: &[Row]) -> Result<()> {
    let mut times = Times::read(root)?;
    for row in rows {
        times.insert(&row.step, row.usage);
        row.report.times.iter().for_each(|(name, usage)| times.insert(name, *usage));
    }
    times.write(root)
}

/// Formats a duration as minutes and seconds.
fn clock(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Package;

    /// Returns the names of the steps that `args` select in a workspace of four packages.
    fn selected(args: &[&str]) -> Result<Vec<String>> {
        let packages = ["cluster-e2e", "brand-new", "alluvium-core", "cluster-sim"];
        let packages = packages.map(|name| Package::for_test(name, name, &[]));
        let args: Vec<String> = args.iter().map(ToString::to_string).collect();
        let plan = Plan::parse(steps::all(&packages), &args)?;
        Ok(plan.steps.into_iter().map(|step| step.name).collect())
    }

    #[test]
    fn every_package_is_tested_and_light_ones_come_first() -> Result<()> {
        assert_eq!(selected(&[])?[0], "format");
        assert_eq!(
            selected(&["--from", "alluvium-core"])?,
            ["alluvium-core", "cluster-sim", "brand-new", "fuzz", "cluster-e2e", "containers"]
        );
        Ok(())
    }

    #[test]
    fn options_select_steps() -> Result<()> {
        let light = selected(&["--light", "--from", "alluvium-core"])?;
        assert_eq!(light, ["alluvium-core", "cluster-sim"]);
        let full = selected(&["--full", "--from", "containers"])?;
        assert_eq!(full, ["containers", "chaos", "deploy-full", "fresh-machine"]);
        assert_eq!(selected(&["--only", "cluster-sim"])?, ["cluster-sim"]);
        assert_eq!(selected(&["--only", "chaos"])?, ["chaos"]);
        assert!(selected(&["--from", "nowhere"]).is_err());
        assert!(selected(&["--fast"]).is_err());
        Ok(())
    }
}
