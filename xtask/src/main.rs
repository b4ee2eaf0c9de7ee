//! Development tasks. Run `cargo xtask` for a list of the commands.
//!
//! This crate is built before anything else, so it has few dependencies and uses none of the
//! workspace's other crates.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool without a log")]

mod cargo;
mod cluster;
mod demo;
mod differential;
mod features;
mod fuzz;
mod lint;
mod metadata;
mod npm;
mod process;
mod python;
mod quick;
mod release;
mod repository;
mod sbom;
mod scratch;
mod setup;
mod test;
mod tidy;
mod tools;
mod typescript;

use std::process::ExitCode;

use anyhow::{Result, bail};

const USAGE: &str = "\
Usage: cargo xtask COMMAND

  demo [EXAMPLE] [--keep]         Load real data into three nodes, query it, kill nodes and compare
  demo APPLICATION [--rounds N]   Feed retail, fitness, logs, bus or cost, and open its live page
  test [--light | --full] [--from STEP | --only STEP] [--keep-going]
                                  Run the checks and tests of CI
                                    --light: only the steps that need no RocksDB or DataFusion
                                    --full:  also the long chaos, fuzz and deployment runs
  test --e2e [--full] [--cores N] [NAME…]
                                  Run the end-to-end tests whose names contain a NAME, or all
  quick COMMAND [ARGUMENTS]       Run cargo build, run or test with our own crates unoptimised
  setup [--light | --full | --only STEP | --demo NAME]
                                  Install what the tests or a demo need, and build nothing
  tidy [--fix [DIR]]              Check the repository's own rules; --fix wraps long comments
  lint                            Run ruff, mypy, ESLint and the TypeScript compiler
  typescript                      Compile the TypeScript package
  features [--check]              Regenerate the feature pins after a change of dependencies
  release [DIR]                   Build the Debian package, an archive, the image and checksums
  sbom                            Print a software bill of materials in CycloneDX format
  fuzz [--minutes N | --seconds N] [--jobs N] [--only TARGET] [--guided]
                                  Fuzz the parsers and decoders, one minute per target by default
  differential [--statements N] [--seed N]
                                  Compare the results of random statements with PostgreSQL's
  sim [--cluster] [--seed N | --seeds A..B]
                                  Simulate one Raft group, or a whole cluster, deterministically
  chaos node [--rounds N]         Kill a node under load, then verify its data
  chaos views [--events N]        The same, while views are being backfilled
  chaos cluster [--rounds N]      Kill, pause and partition the nodes of a cluster, N times each
  chaos clouds [--plain]          Isolate one of three clouds that are 60 ms apart
  chaos hostile [--seconds N]     Open a thousand misbehaving connections while a client queries
  chaos workload [--seed N] [--rounds N | --minutes N | --replay SCRIPT]
                                  Mix all features and faults, and compare with PostgreSQL
  bench NAME [ARGUMENTS]          Run one benchmark; `bench --help` lists them
  bench report [--only NAME...]   Run those of docs/BENCHMARKS.md, and write their tables there
";

/// The names of all commands. Tidy rejects a document that mentions any other.
const COMMANDS: [&str; 15] = [
    "demo",
    "test",
    "quick",
    "setup",
    "tidy",
    "lint",
    "typescript",
    "features",
    "release",
    "sbom",
    "fuzz",
    "differential",
    "sim",
    "chaos",
    "bench",
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let result = if fuzz::is_rustc_wrapper() {
        fuzz::wrap_rustc(&args)
    } else {
        dispatch(&args).map(|()| ExitCode::SUCCESS)
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(args: &[String]) -> Result<()> {
    let root = repository::root();
    let Some((command, rest)) = args.split_first() else {
        print!("{USAGE}");
        return Ok(());
    };
    match command.as_str() {
        "demo" => demo::run(&root, rest),
        "typescript" => typescript::run(&root, rest),
        "test" => test::run(&root, rest),
        "setup" => match rest {
            [flag, name] if flag == "--demo" => demo::install(&root, name),
            _ => test::install(&root, rest),
        },
        "quick" => quick::run(&root, rest),
        "tidy" => tidy::run(&root, rest),
        "lint" => lint::run(&root, rest),
        "features" => features::run(&root, rest),
        "release" => release::run(&root, rest),
        "sbom" => sbom::run(&root),
        "fuzz" => fuzz::run(&root, rest),
        "differential" => differential::run(&root, rest),
        "sim" => cluster::sim(&root, rest),
        "chaos" => cluster::chaos(&root, rest),
        "bench" => cluster::bench(&root, rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        other => bail!("unknown command {other:?}\n\n{USAGE}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{COMMANDS, USAGE};

    #[test]
    fn every_command_is_in_the_usage() {
        for command in COMMANDS {
            assert!(USAGE.contains(&format!("\n  {command} ")), "{command}");
        }
    }
}
