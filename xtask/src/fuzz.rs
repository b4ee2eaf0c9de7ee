//! `cargo xtask fuzz`: runs the fuzz targets in parallel, each for a fixed time.
//!
//! A target is a test in a module named `fuzz`, in any library of the workspace. The driver in
//! `cluster-tests/fuzz` runs it for the requested time, starting from the corpus in the package's
//! `fuzz/TARGET.txt`. By default, inputs are mutated blindly and the ordinary test build is reused.
//! `--guided` rebuilds the workspace's crates with coverage counters in the crate under test, so
//! that inputs that reach new code are mutated further.
//!
//! The targets of the SQL engine's crates are among the integration tests of `alluvium-query`,
//! because a unit test would compile its crate a second time.

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::{self, TestBinary};
use crate::{metadata, process, repository, setup};

const USAGE: &str =
    "usage: cargo xtask fuzz [--minutes N | --seconds N] [--jobs N] [--only TARGET] [--guided]";

/// The directory of a package that holds its corpora.
const CORPUS_DIR: &str = "fuzz";

/// The default number of concurrent targets: the core count of the smallest supported machine.
const DEFAULT_JOBS: u64 = 2;

/// The default running time of each target.
const DEFAULT_TIME: Duration = Duration::from_secs(60);

/// The variable that is set when cargo runs this binary as its rustc wrapper.
const WRAPPER_VARIABLE: &str = "ALLUVIUM_FUZZ_COUNTERS";

/// The libraries whose coverage guides the targets of the SQL engine.
const ENGINE_PACKAGES: &str =
    "alluvium-dataflow,alluvium-dialect,alluvium-functions,alluvium-query,alluvium-sql";

/// The command-line options.
#[derive(Debug, PartialEq, Eq)]
struct Options {
    /// The running time of each target.
    time: Duration,
    jobs: u64,
    only: Option<String>,
    guided: bool,
}

/// A fuzz target.
struct Target<'a> {
    name: String,
    /// The full name of the test in its binary.
    test: String,
    binary: &'a TestBinary,
}

/// Runs the command.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    let options = Options::parse(args)?;
    setup::ensure_build()?;
    let mut build = cargo::test_build(root, &["--workspace", "--lib"]);
    // `--lib` would also compile the libraries that have `test = false` as tests.
    build.args(ENGINE_PACKAGES.split(',').flat_map(|name| ["--exclude", name]));
    if options.guided {
        let xtask = std::env::current_exe().context("locate the xtask binary")?;
        build.env("RUSTC_WORKSPACE_WRAPPER", xtask).env(WRAPPER_VARIABLE, "1");
    }
    let mut binaries = cargo::test_binaries(&mut build)?;
    binaries.extend(build_engine_tests(root, options.guided)?);
    let mut targets = find_targets(root, &binaries)?;
    if let Some(only) = &options.only {
        targets.retain(|target| target.name == *only);
        ensure!(!targets.is_empty(), "unknown fuzz target {only:?}");
    }
    run_targets(&targets, options.time, options.jobs)
}

/// Builds the integration tests of the SQL engine.
fn build_engine_tests(root: &Path, guided: bool) -> Result<Vec<TestBinary>> {
    let mut build = cargo::test_build(root, &["-p", "alluvium-query", "--test", "it"]);
    if guided {
        // A library with counters links only into a binary that has the fuzz driver. Cargo keeps
        // the outputs of each wrapper apart, so this build gets a wrapper of its own.
        let xtask = std::env::current_exe().context("locate the xtask binary")?;
        let wrapper = xtask.with_file_name("xtask-fuzz-engine");
        std::fs::copy(&xtask, &wrapper).context("copy the xtask binary")?;
        build.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env(WRAPPER_VARIABLE, ENGINE_PACKAGES);
    }
    cargo::test_binaries(&mut build)
}

/// Runs every target in `binaries` for `time`, and returns the number of targets.
pub fn run_all(root: &Path, binaries: &[TestBinary], time: Duration) -> Result<usize> {
    let targets = find_targets(root, binaries)?;
    run_targets(&targets, time, DEFAULT_JOBS)?;
    Ok(targets.len())
}

impl Options {
    fn parse(args: &[String]) -> Result<Options> {
        let mut options =
            Options { time: DEFAULT_TIME, jobs: DEFAULT_JOBS, only: None, guided: false };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut number = || {
                let number = args.next().and_then(|text| text.parse::<u64>().ok());
                number.with_context(|| format!("{arg} needs a number"))
            };
            match arg.as_str() {
                "--minutes" => options.time = Duration::from_secs(60 * number()?),
                "--seconds" => options.time = Duration::from_secs(number()?),
                "--jobs" => options.jobs = number()?.max(1),
                "--only" => {
                    options.only = Some(args.next().context("--only needs a target")?.clone());
                }
                "--guided" => options.guided = true,
                other => bail!("unexpected argument {other:?}\n{USAGE}"),
            }
        }
        Ok(options)
    }
}

/// Lists the targets in the test binaries.
///
/// Fails if a corpus has no target in its package. That happens when a target is moved or renamed
/// without its corpus, whose regression inputs would then silently stop being run.
fn find_targets<'a>(root: &Path, binaries: &'a [TestBinary]) -> Result<Vec<Target<'a>>> {
    let mut targets = Vec::new();
    for binary in binaries {
        let list = process::stdout(binary.command().arg("--list"))?;
        for test in list.lines().filter_map(|line| line.strip_suffix(": test")) {
            if let Some(name) = target_name(test) {
                targets.push(Target { name: name.to_owned(), test: test.to_owned(), binary });
            }
        }
    }
    ensure!(!targets.is_empty(), "found no fuzz targets");
    let files = repository::files(root)?;
    for package in metadata::workspace(root)? {
        let dir = root.join(&package.dir);
        for (file, name) in files.iter().filter_map(|it| Some((it, corpus_name(&package.dir, it)?)))
        {
            let is_used = targets.iter().any(|it| it.name == name && it.binary.dir == dir);
            ensure!(is_used, "{file} is unused: {} has no test `fuzz::{name}`", package.name);
        }
    }
    Ok(targets)
}

/// Returns the last segment of a test's name if the test is a fuzz target.
fn target_name(test: &str) -> Option<&str> {
    let (module, name) = test.rsplit_once("::")?;
    (module.rsplit("::").next() == Some("fuzz")).then_some(name)
}

/// Returns the name of the target if `file` is a corpus of the package in `package_dir`.
fn corpus_name<'a>(package_dir: &str, file: &'a str) -> Option<&'a str> {
    file.strip_prefix(&format!("{package_dir}/{CORPUS_DIR}/"))?.strip_suffix(".txt")
}

fn run_targets(targets: &[Target<'_>], time: Duration, jobs: u64) -> Result<()> {
    let queue = Mutex::new(targets.iter());
    let next = || queue.lock().expect("no thread panics while holding the lock").next();
    let worker = || std::iter::from_fn(next).try_for_each(|target| run_target(target, time));
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("workers do not panic"))
    })
}

/// Runs one target and prints the driver's line of statistics.
fn run_target(target: &Target<'_>, time: Duration) -> Result<()> {
    let Target { name, test, binary } = target;
    let output = binary
        .command()
        .args(["--exact", test, "--nocapture"])
        .env("ALLUVIUM_FUZZ_SECONDS", time.as_secs().max(1).to_string())
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("start {}", binary.path.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let input = std::env::temp_dir().join(format!("alluvium-fuzz-{name}.last"));
        let (status, input) = (output.status, input.display());
        bail!("{name} failed ({status}); its last input is in {input}\n{stdout}\n{stderr}");
    }
    let prefix = format!("fuzz {name}: ");
    let statistics = stdout.lines().rev().find_map(|line| Some(&line[line.find(&prefix)?..]));
    println!("{}", statistics.with_context(|| format!("{name} printed no statistics"))?);
    Ok(())
}

/// Returns true if cargo started this binary as its rustc wrapper.
pub fn is_rustc_wrapper() -> bool {
    std::env::var_os(WRAPPER_VARIABLE).is_some()
}

/// Runs rustc, adding coverage counters to the tests of packages that have a corpus directory, and
/// to the packages that [`WRAPPER_VARIABLE`] lists.
pub fn wrap_rustc(args: &[String]) -> Result<ExitCode> {
    let (rustc, rest) = args.split_first().context("cargo did not pass the path of rustc")?;
    let mut command = Command::new(rustc);
    command.args(rest);
    let package = std::env::var_os("CARGO_MANIFEST_DIR");
    let has_corpus = package.is_some_and(|dir| Path::new(&dir).join(CORPUS_DIR).is_dir());
    let name = std::env::var("CARGO_PKG_NAME").unwrap_or_default();
    let listed = std::env::var(WRAPPER_VARIABLE).unwrap_or_default();
    let is_listed = listed.split(',').any(|package| package == name);
    if is_listed || (has_corpus && rest.iter().any(|arg| arg == "--test")) {
        command.args(["-Cpasses=sancov-module", "-Cllvm-args=-sanitizer-coverage-level=3"]);
        command.arg("-Cllvm-args=-sanitizer-coverage-inline-8bit-counters");
    }
    let status = command.status().context("start rustc")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_set_the_running_time() {
        let parse = |words: &[&str]| {
            Options::parse(&words.iter().map(|word| word.to_string()).collect::<Vec<_>>())
        };
        let options = parse(&["--minutes", "60", "--guided"]).expect("valid options");
        assert_eq!((options.time, options.guided), (Duration::from_secs(3_600), true));
        assert_eq!(parse(&[]).expect("valid options").time, DEFAULT_TIME);
        assert!(parse(&["--minutes"]).is_err());
        assert!(parse(&["--hours", "1"]).is_err());
    }

    #[test]
    fn targets_and_corpora_are_recognised_by_path() {
        assert_eq!(target_name("fuzz::statement"), Some("statement"));
        assert_eq!(target_name("pgwire::fuzz::pg_message"), Some("pg_message"));
        assert_eq!(target_name("fuzz::tests::helper"), None);
        assert_eq!(target_name("fuzz"), None);
        assert_eq!(corpus_name("node", "node/fuzz/pg_message.txt"), Some("pg_message"));
        assert_eq!(corpus_name("node", "node/crates/core/fuzz/checkpoint.txt"), None);
    }
}
