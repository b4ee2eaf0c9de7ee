//! The `sim` binary: runs one seed or a range of seeds.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr)] // This is a command-line tool.

use std::ops::Range;
use std::process::ExitCode;

use cluster_sim::{Keep, Mutant, Report, Simulation, run, run_many};

const USAGE: &str = "\
sim [--cluster] --seed N [--mutant NAME] [--trace]   run one seed; --trace prints the whole trace
sim [--cluster] --seeds A..B [--mutant NAME]         run a range; prints failures and a summary

Simulates one Raft group that moves between nodes or, with --cluster, a whole cluster.
In place of that option, --transactions simulates a cluster with transactions and clocks that jump.
--loads and --deletions add transactions that load tables, or that delete events of streams.

Group mutants:
    ack-before-sync vote-not-synced duplicate-not-recognised truncate-too-early
    learner-counted read-context-reused position-apart checkpoint-without-members
    leave-joint-skipped removed-log-forgotten majority-enough
Cluster mutants:
    catalogue-alone-removes no-learners former-owner-believed owner-not-asked
    token-drawn-again nobody-plans moved-overlooked ack-before-sync
    duplicate-not-recognised identity-reused zones-untold silence-overlooked damage-ignored
Transaction mutants:
    own-clock-trusted closed-time-not-sent ceiling-forgotten close-unconfirmed
    close-ignores-proposals close-ignores-bids appends-ignore-bids bids-ignored
    commit-at-first-prepare ack-before-release rows-not-checked stale-check-accepted
    keys-not-locked refusal-not-logged settled-alone expired-means-aborted
    recovery-disabled token-not-checked staged-keys-granted proposed-keys-granted
    piece-not-awaited cut-not-extended cut-inside-release
Load mutants:
    load-not-locked load-not-begun loaded-keys-granted aborted-load-kept lost-load-kept
Deletion mutants:
    deletion-not-awaited deletion-not-announced heard-deletion-ignored pending-deletion-ignored
    overtaken-read-kept floors-ignored pending-outcome-expires lost-deletion-kept";

/// A range of at least this many seeds fails unless it hits every coverage counter.
const COVERAGE_SEEDS_MIN: u64 = 100;

struct Options {
    seeds: Range<u64>,
    simulation: Simulation,
    trace: bool,
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let options = match parse(&args) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("{error}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let seed_count = options.seeds.end - options.seeds.start;
    if seed_count == 1 { run_seed(&options) } else { run_range(&options) }
}

fn parse(args: &[String]) -> Result<Options, String> {
    let mut seeds = None;
    let mut mutant = None;
    let mut scenario = "";
    let mut trace = false;
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{arg} needs a value"));
        match arg.as_str() {
            "--seed" => {
                let seed = parse_number(value()?)?;
                seeds = Some(seed..seed + 1);
            }
            "--seeds" => {
                let (start, end) = value()?.split_once("..").ok_or("--seeds needs a range A..B")?;
                seeds = Some(parse_number(start)?..parse_number(end)?);
            }
            "--mutant" => mutant = Some(value()?.clone()),
            "--cluster" | "--transactions" | "--loads" | "--deletions" => scenario = arg,
            "--trace" => trace = true,
            _ => return Err(format!("unknown argument: {arg}")),
        }
    }
    let seeds = seeds.filter(|seeds| !seeds.is_empty()).ok_or("at least one seed is required")?;
    Ok(Options { seeds, simulation: parse_simulation(scenario, mutant.as_deref())?, trace })
}

fn parse_simulation(scenario: &str, name: Option<&str>) -> Result<Simulation, String> {
    let find = |mutants: &[Mutant]| {
        let Some(name) = name else { return Ok(None) };
        let mutant = mutants.iter().copied().find(|mutant| mutant.name() == name);
        mutant.map(Some).ok_or_else(|| format!("this scenario has no mutant {name}"))
    };
    match scenario {
        "--cluster" => find(&Mutant::CLUSTER).map(Simulation::Cluster),
        "--transactions" => find(&Mutant::TRANSACTIONS).map(Simulation::Transactions),
        "--loads" => find(&Mutant::LOADS).map(Simulation::Loads),
        "--deletions" => find(&Mutant::DELETIONS).map(Simulation::Deletions),
        _ => find(&Mutant::GROUP).map(Simulation::Group),
    }
}

fn parse_number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text} is not a number"))
}

fn run_seed(options: &Options) -> ExitCode {
    let keep = if options.trace { Keep::All } else { Keep::Last };
    let report = run(options.seeds.start, options.simulation, keep);
    if options.trace || report.violation.is_some() {
        report.lines.iter().for_each(|line| println!("{line}"));
    }
    println!("{}", report.coverage);
    let (hash, lines) = report.digest;
    println!("trace: {lines} lines, hash {hash:016x}, {} events", report.event_count);
    if report.violation.is_none() {
        return ExitCode::SUCCESS;
    }
    print_failure(&report, options.simulation);
    ExitCode::FAILURE
}

fn run_range(options: &Options) -> ExitCode {
    let summary = run_many(options.seeds.clone(), options.simulation, |report| {
        print_failure(report, options.simulation);
    });
    println!("{summary}");
    let missing = summary.coverage.missing();
    if COVERAGE_SEEDS_MIN <= summary.seeds && !missing.is_empty() {
        println!("never happened: {missing:?}");
        return ExitCode::FAILURE;
    }
    if summary.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn print_failure(report: &Report, simulation: Simulation) {
    let violation = report.violation.as_ref().map(ToString::to_string).unwrap_or_default();
    let (seed, seconds) = (report.seed, report.simulated as f64 / 1e6);
    println!("seed {seed} failed at {seconds:.3} s: {violation}");
    println!("  replay: cargo xtask sim{} --seed {seed}", simulation.options());
}
