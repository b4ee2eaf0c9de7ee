//! Counts passed, failed and skipped tests from the output of test binaries and scripts.
//!
//! Rust's test harness has no way to skip a test at run time. A test that lacks a prerequisite
//! therefore prints `skipped: TEST_NAME: REASON` and returns, and the harness counts it as passed.
//! This module moves such a test to the skipped count. Scripts print `skipped: REASON` for a check
//! that they omit, and end with a `test result:` line in the harness's format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{BufRead, BufReader, Write};
use std::ops::AddAssign;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::usage::Usage;
use crate::process;

/// The file that lists the skips that CI accepts.
pub const ALLOWED_SKIPS: &str = ".ci/allowed-skips";

/// The time to wait for more output after a command has exited. A background process that the
/// command started may keep the pipe open indefinitely.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The most lines that are shown from each end of a failed test's output.
const EXCERPT_LINES: usize = 80;

/// The most lines of a failure's [`cause`], and the most characters of each.
const CAUSE_LINES: usize = 4;
const CAUSE_COLUMNS: usize = 300;

/// Numbers of tests by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub passed: usize,
    pub failed: usize,
    pub skipped: usize,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

/// The results of one step.
#[derive(Debug, Default)]
pub struct Report {
    pub counts: Counts,
    /// The text of each skip.
    pub skips: Vec<String>,
    /// An excerpt of the output of each failed test or script.
    pub failures: Vec<String>,
    /// The name and the times of each test that ran in a process of its own.
    pub times: Vec<(String, Usage)>,
}

impl Report {
    /// Records a check that xtask itself had to skip.
    pub fn skip(&mut self, reason: String) {
        println!("skipped: {reason}");
        self.counts.skipped += 1;
        self.skips.push(reason);
    }

    /// Records a process that has ended, with the `cause` of its failure if it failed. Returns the
    /// text that announces its result.
    pub fn record(
        &mut self,
        name: &str,
        output: &str,
        cause: Option<&str>,
        usage: Usage,
    ) -> String {
        let mut parser = Parser::default();
        output.lines().for_each(|line| parser.feed(line));
        // A process that was killed has printed no counts.
        parser.reported.failed = parser.reported.failed.max(usize::from(cause.is_some()));
        parser.finish(self);
        self.times.push((name.to_owned(), usage));
        let Some(cause) = cause else { return format!("test {name} ... ok") };
        let failure = excerpt(&format!("{name} ({cause})"), output);
        let text = format!("test {name} ... FAILED\n{failure}\n");
        self.failures.push(failure);
        text
    }

    /// Runs a test binary or script, echoes its output, and records its results even if it fails.
    pub fn run(&mut self, command: &mut Command) -> Result<()> {
        self.run_into(command, std::io::stdout())
    }

    fn run_into(&mut self, command: &mut Command, mut echo: impl Write) -> Result<()> {
        let name = process::describe(command);
        let (reader, writer) = std::io::pipe().context("create a pipe")?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        let mut child = command.spawn().with_context(|| format!("start {name}"))?;
        // Close this process's copies of the write end, so that the reader can reach end of file.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
            lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned()))
        });
        let mut parser = Parser::default();
        let mut output = String::new();
        loop {
            let exited = child.try_wait()?.is_some();
            match lines.recv_timeout(DRAIN_TIMEOUT) {
                Ok(line) => {
                    parser.feed(&line);
                    if !parser.in_caught_panics {
                        writeln!(echo, "{line}")?;
                        output.extend([&line, "\n"]);
                    }
                }
                Err(RecvTimeoutError::Timeout) if !exited => {}
                Err(_) => break,
            }
        }
        let status = child.wait().with_context(|| format!("wait for {name}"))?;
        // A script, or a test binary that has crashed, names no failed test.
        if !status.success() && parser.failed_output.is_empty() {
            self.failures.push(excerpt(&name, &output));
        }
        parser.finish(self);
        ensure!(status.success(), "{name} failed ({status})");
        Ok(())
    }
}

/// Returns a heading and both ends of an output, without Rust's backtraces.
fn excerpt(title: &str, output: &str) -> String {
    let mut lines: Vec<&str> = output.trim().lines().collect();
    let mut in_backtrace = false;
    lines.retain(|line| {
        in_backtrace = line.eq_ignore_ascii_case("stack backtrace:")
            || (in_backtrace && line.starts_with(' '));
        !in_backtrace
    });
    if 2 * EXCERPT_LINES < lines.len() {
        lines.splice(EXCERPT_LINES..lines.len() - EXCERPT_LINES, ["[…]"]);
    }
    format!("---- {title} ----\n{}", lines.join("\n"))
}

/// Returns the few lines of an excerpt that say what has failed, as one line.
pub fn cause(excerpt: &str) -> String {
    let lines = Vec::from_iter(excerpt.lines().map(str::trim));
    let is_python_error = |line: &str| {
        let name = line.split(':').next().unwrap_or_default();
        !name.contains(' ') && (name.ends_with("Error") || name.contains(".errors."))
    };
    let telling = lines.iter().enumerate().skip(1).filter(|(at, line)| {
        line.starts_with("FAIL: ")
            || line.starts_with("ERROR: ")
            || (line.starts_with("File \"") && line.contains(", in test_"))
            || is_python_error(line)
            || [lines[at - 1], line].iter().any(|line| line.contains(" panicked at "))
    });
    let shown = lines.iter().take(1).chain(telling.map(|(_, line)| line).take(CAUSE_LINES));
    let shown = shown.map(|line| String::from_iter(line.chars().take(CAUSE_COLUMNS)));
    Vec::from_iter(shown).join(" | ")
}

/// A parser for the output of one script, or of one test binary that runs with `--show-output`.
#[derive(Default)]
struct Parser {
    /// The counts as the harness reports them.
    reported: Counts,
    /// The names of all tests, and of those that failed.
    tests: BTreeSet<String>,
    failed: BTreeSet<String>,
    /// True after the harness's `failures:` heading.
    in_failures: bool,
    /// The test whose captured output is being printed.
    section: Option<String>,
    /// For each `skipped:` line, the test that it may belong to and its text.
    skips: Vec<(String, String)>,
    ignored: Vec<String>,
    /// The captured output of each failed test.
    failed_output: BTreeMap<String, String>,
    /// True from the first panic of a passing test to the end of its output.
    in_caught_panics: bool,
}

impl Parser {
    /// Keeps the captured output of failed tests, and notices panics in that of passing ones.
    fn follow_section(&mut self, line: &str) {
        let heading = line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----"));
        if heading.is_some() || ["successes:", "failures:"].contains(&line) {
            self.section = heading.map(str::to_owned);
            self.in_caught_panics = false;
        } else if let Some(test) = &self.section {
            if self.in_failures {
                self.failed_output.entry(test.clone()).or_default().extend([line, "\n"]);
            } else if line.starts_with("thread ") && line.contains(" panicked at ") {
                self.in_caught_panics = true;
            }
        }
    }

    fn feed(&mut self, line: &str) {
        self.follow_section(line);
        if let Some(text) = line.strip_prefix("skipped:").map(str::trim) {
            let named = text.split_once(": ").map_or("", |(test, _)| test);
            let test = self.section.as_deref().unwrap_or(named);
            self.skips.push((test.to_owned(), text.to_owned()));
        } else if let Some(summary) = line.strip_prefix("test result: ") {
            let count = |label: &str| {
                let field = summary.split(';').find_map(|field| field.strip_suffix(label));
                field.and_then(|field| field.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
            };
            let [passed, failed, skipped] = [" passed", " failed", " ignored"].map(count);
            self.reported += Counts { passed, failed, skipped };
        } else if let Some(test) = line.strip_prefix("test ")
            && let Some((name, outcome)) = test.split_once(" ... ")
        {
            self.tests.insert(name.to_owned());
            if outcome.starts_with("ignored") {
                self.ignored.push(format!("{name}: {outcome}"));
            }
        } else if line == "failures:" {
            self.in_failures = true;
        } else if let Some(name) = line.strip_prefix("    ").filter(|_| self.in_failures) {
            self.failed.insert(name.to_owned());
        }
    }

    /// Adds the results to `report`. A test with skips counts once, as skipped unless it failed.
    fn finish(self, report: &mut Report) {
        let owners = self.skips.iter().map(|(test, _)| test);
        let (tests, checks): (Vec<_>, Vec<_>) = owners.partition(|it| self.tests.contains(*it));
        let tests = BTreeSet::from_iter(tests.into_iter().filter(|it| !self.failed.contains(*it)));
        report.counts += Counts {
            passed: self.reported.passed.saturating_sub(tests.len()),
            failed: self.reported.failed,
            skipped: self.reported.skipped + tests.len() + checks.len(),
        };
        report.failures.extend(self.failed_output.iter().map(|(test, text)| excerpt(test, text)));
        report.skips.extend(self.ignored);
        report.skips.extend(self.skips.into_iter().map(|(_, text)| text));
    }
}

/// Parses [`ALLOWED_SKIPS`] and returns the prefixes that it allows. Each needs a reason.
pub fn allowed_prefixes(text: &str) -> Result<Vec<String>> {
    let entries = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
    let prefixes = entries.map(|entry| match entry.split_once(" # ") {
        Some((prefix, _reason)) => Ok(prefix.trim().to_owned()),
        None => bail!("{ALLOWED_SKIPS}: {entry:?} needs a reason, written after \" # \""),
    });
    prefixes.collect()
}

/// Fails if a skip begins with none of the allowed prefixes.
pub fn check_skips(skips: &[String], allowed: &[String]) -> Result<()> {
    let is_allowed = |skip: &&str| allowed.iter().any(|prefix| skip.starts_with(prefix));
    let others: Vec<&str> = skips.iter().map(String::as_str).filter(|it| !is_allowed(it)).collect();
    ensure!(others.is_empty(), "skips that are not in {ALLOWED_SKIPS}:\n  {}", others.join("\n  "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(output: &str) -> Report {
        let (mut parser, mut report) = (Parser::default(), Report::default());
        output.lines().for_each(|line| parser.feed(line));
        parser.finish(&mut report);
        report
    }

    #[test]
    fn the_summary_line_is_counted() {
        let line =
            "test result: FAILED. 12 passed; 3 failed; 1 ignored; 0 measured; 4 filtered out";
        assert_eq!(parse(line).counts, Counts { passed: 12, failed: 3, skipped: 1 });
        assert_eq!(parse("skipped: no DuckDB").counts.skipped, 1);
        assert_eq!(parse("test a::b ... ok").counts, Counts::default());
    }

    #[test]
    fn a_skipped_test_counts_once_and_not_as_passed() {
        let report = parse(
            "test m::a ... \nskipped: m::a: no psql\n\nskipped: m::a: no java\nok\n\
             test b ... ok\ntest c ... ok\nskipped: d: no root\ntest d ... FAILED\n\
             test e ... ignored, slow\n\nsuccesses:\n\n---- b stdout ----\nskipped: no root\n\n\
             successes:\n    m::a\n    b\n    c\n\nfailures:\n    d\n\n\
             test result: FAILED. 3 passed; 1 failed; 1 ignored; 0 measured",
        );
        assert_eq!(report.counts.to_string(), "1 passed, 1 failed, 3 skipped");
        assert_eq!(
            report.skips,
            ["e: ignored, slow", "m::a: no psql", "m::a: no java", "d: no root", "no root"]
        );
    }

    #[test]
    fn failed_tests_keep_their_output_and_caught_panics_are_not_echoed() {
        let output = "successes:\n\n---- a stdout ----\nseed 7\nthread 'a' panicked at a.rs:1:\ncaught\n\
             failures:\n\n---- b stdout ----\nthread 'b' panicked at b.rs:2:\nlost a row\n\
             stack backtrace:\n   0: main\n---- c stdout ----\nError: refused\n\nfailures:\n    b\n";
        let mut report = Report::default();
        let mut echo = Vec::new();
        report.run_into(Command::new("echo").arg(output), &mut echo).expect("echo succeeds");
        let panic = "---- b ----\nthread 'b' panicked at b.rs:2:\nlost a row";
        assert_eq!(report.failures, [panic, "---- c ----\nError: refused"]);
        let echo = String::from_utf8_lossy(&echo);
        assert!(echo.contains("seed 7") && echo.contains("lost a row") && !echo.contains("caught"));
    }

    #[test]
    fn an_excerpt_has_both_ends_of_a_long_output() {
        let text = excerpt("a", &format!("first\n{}last", "line\n".repeat(1_000)));
        assert!(text.starts_with("---- a ----\nfirst\n") && text.ends_with("\nlast"), "{text}");
        assert_eq!(text.lines().count(), 2 * EXCERPT_LINES + 2);
    }

    #[test]
    fn a_cause_has_the_test_and_its_error() {
        let python = "..F\nFAIL: test_a (m.A)\nTraceback:\n  File \"m.py\", line 7, in test_a\n    \
             wait()\nAssertionError: 1 != 2\n\nRan 3 tests";
        assert_eq!(
            cause(&excerpt("a", python)),
            "---- a ---- | FAIL: test_a (m.A) | File \"m.py\", line 7, in test_a | \
             AssertionError: 1 != 2"
        );
        let rust = "seed 7\nthread 'b' panicked at b.rs:2:\nlost a row\nnote: more";
        assert_eq!(
            cause(&excerpt("b", rust)),
            "---- b ---- | thread 'b' panicked at b.rs:2: | lost a row"
        );
    }

    #[test]
    fn a_skip_in_a_script_leaves_its_passes_alone() {
        let report = parse("skipped: a\nskipped: b\ntest result: ok. 4 passed; 0 failed;");
        assert_eq!(report.counts, Counts { passed: 4, failed: 0, skipped: 2 });
    }

    #[test]
    fn both_output_streams_are_counted_when_the_command_fails() {
        let mut report = Report::default();
        let script =
            "echo 'skipped: a' >&2; echo 'test result: FAILED. 2 passed; 1 failed;'; exit 1";
        assert!(report.run_into(Command::new("sh").args(["-c", script]), std::io::sink()).is_err());
        assert_eq!(report.counts, Counts { passed: 2, failed: 1, skipped: 1 });
    }

    #[test]
    fn only_listed_skips_are_allowed() {
        let allowed = allowed_prefixes("# A comment.\n\nvm: # needs KVM\n").expect("a valid list");
        assert!(check_skips(&["vm: no qemu".to_owned()], &allowed).is_ok());
        assert!(check_skips(&["clients: no psql".to_owned()], &allowed).is_err());
        assert!(allowed_prefixes("vm:\n").is_err());
        assert!(allowed_prefixes("vm: # \n").is_err());
    }
}
