//! `cargo xtask test`: runs every check and test, the cheap ones first.
//!
//! The run stops at the first step that fails. If `CI` is set, it also fails at the end if a test
//! was skipped that `.ci/allowed-skips` does not list. [`steps`] defines the steps, and [`report`]
//! counts their results.

mod report;
mod steps;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use self::report::{ALLOWED_SKIPS, Counts, Report};
use self::steps::{Level, Runner, Step};
use crate::{metadata, repository, setup};

const USAGE: &str = "usage: cargo xtask test [--light | --full] [--from STEP | --only STEP]";

/// The steps that the command line selects.
struct Plan {
    level: Level,
    steps: Vec<Step>,
}

/// A row of the summary table.
struct Row {
    step: String,
    time: Duration,
    counts: Counts,
}

/// Runs the selected steps and prints a summary.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    let plan = Plan::parse(steps::all(&metadata::workspace(root)?), args)?;
    let allowed_skips = report::allowed_prefixes(&repository::read(root, ALLOWED_SKIPS)?)?;
    setup::ensure_components()?;
    setup::try_package_managers();
    setup::try_emulator();

    let runner = Runner::new(root, plan.level);
    let started = Instant::now();
    let (mut rows, mut skips, mut panics) = (Vec::new(), Vec::new(), Vec::new());
    let mut result = Ok(());
    for Step { name, action, .. } in plan.steps {
        println!("\n==== {name} [{} elapsed]", clock(started.elapsed()));
        let step_started = Instant::now();
        let mut report = Report::default();
        result = action(&runner, &mut report).with_context(|| format!("step {name:?}"));
        // A step can fail without a failed test, for example on a compile error.
        report.counts.failed = report.counts.failed.max(usize::from(result.is_err()));
        rows.push(Row { step: name, time: step_started.elapsed(), counts: report.counts });
        skips.extend(report.skips);
        panics.extend(report.panics);
        if result.is_err() {
            break;
        }
    }
    print_summary(&rows, &skips, started.elapsed());
    // The end of a long log is what gets read.
    panics.iter().for_each(|line| println!("{line}"));
    result?;
    if setup::is_ci() {
        report::check_skips(&skips, &allowed_skips)?;
    }
    Ok(())
}

impl Plan {
    /// Selects from `steps`. A step that is named on the command line raises the level to its own.
    fn parse(mut steps: Vec<Step>, args: &[String]) -> Result<Plan> {
        let (mut level, mut named_level) = (Level::Default, Level::Light);
        let mut range = 0..steps.len();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--light" => level = Level::Light,
                "--full" => level = Level::Full,
                "--from" | "--only" => {
                    let index = position(&steps, args.next())?;
                    named_level = steps[index].level;
                    range = index..if arg == "--only" { index + 1 } else { steps.len() };
                }
                other => bail!("unexpected argument {other:?}\n{USAGE}"),
            }
        }
        let level = level.max(named_level);
        Ok(Plan { level, steps: steps.drain(range).filter(|step| step.level <= level).collect() })
    }
}

/// Returns the index of the step with the given name.
fn position(steps: &[Step], name: Option<&String>) -> Result<usize> {
    let names: Vec<&str> = steps.iter().map(|step| step.name.as_str()).collect();
    let index = name.and_then(|name| names.iter().position(|step| step == name));
    index.with_context(|| format!("expected one of these steps: {}", names.join(", ")))
}

fn print_summary(rows: &[Row], skips: &[String], elapsed: Duration) {
    println!("\n{:<24} {:>8} {:>8} {:>8} {:>8}", "step", "time", "passed", "failed", "skipped");
    let mut total = Counts::default();
    for Row { step, time, counts } in rows {
        let Counts { passed, failed, skipped } = counts;
        let mark = if *failed == 0 { "" } else { "  FAILED" };
        println!("{step:<24} {:>8} {passed:>8} {failed:>8} {skipped:>8}{mark}", clock(*time));
        total += *counts;
    }
    println!("{:<24} {:>8}\n", "total", clock(elapsed));
    for skip in skips {
        println!("skipped: {skip}");
    }
    println!("{total}");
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
        assert_eq!(full, ["containers", "chaos", "deploy-full"]);
        assert_eq!(selected(&["--only", "cluster-sim"])?, ["cluster-sim"]);
        assert_eq!(selected(&["--only", "chaos"])?, ["chaos"]);
        assert!(selected(&["--from", "nowhere"]).is_err());
        assert!(selected(&["--fast"]).is_err());
        Ok(())
    }
}
