//! `cargo xtask tidy`: the repository's own lints, for rules that rustfmt, clippy and the compiler
//! do not cover.
//!
//! Each check is a function from text to findings, and has a test that it detects a violation.
//! Only this file reads the repository.
//!
//! | module | checks |
//! |---|---|
//! | [`directions`] | dependencies between crates |
//! | [`cycles`] | import cycles between the top-level modules of a crate |
//! | [`names`] | dependencies and side effects that are confined to certain paths |
//! | [`profiles`] | agreement of the `dev` and `release` profiles |
//! | [`sizes`] | the length of functions and lines; module docs |
//! | [`patterns`] | unfinished code, sleeps in tests, machine-specific paths, whitespace |
//! | [`unit_tests`] | tests in a library whose tests are not built |
//! | [`documents`] | links, paths and commands in Markdown files |
//! | [`reference`] | documentation of system tables, metrics, keys and variables |

mod config;
mod cycles;
mod directions;
mod documents;
mod imports;
mod names;
mod patterns;
mod profiles;
mod reference;
mod sizes;
mod source;
#[cfg(test)]
mod tests;
mod unit_tests;
mod wrap;

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result, bail};

use self::config::Config;
use self::source::Source;
use crate::metadata::{self, Package};
use crate::repository::{files, read};

/// A violation of a rule.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    path: String,
    line: usize,
    message: String,
}

impl Finding {
    /// Creates a finding. `line` counts from 1, and 0 stands for the whole file.
    fn new(path: &str, line: usize, message: String) -> Finding {
        Finding { path: path.to_string(), line, message }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line.max(1), self.message)
    }
}

/// The path suffixes of the text files that are checked.
const TEXT_FILES: [&str; 15] = [
    ".rs",
    ".md",
    ".toml",
    ".proto",
    ".sql",
    ".slt",
    ".sh",
    ".yaml",
    ".yml",
    ".tf",
    ".py",
    "/run",
    "/package-lock.json",
    "LICENSE",
    ".gitignore",
];

/// Prints all findings and fails if there are any. `--fix` first wraps overlong comments.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    match args {
        [] => {}
        [fix] if fix == "--fix" => wrap_comments(root, "")?,
        [fix, prefix] if fix == "--fix" => wrap_comments(root, prefix)?,
        _ => bail!("usage: cargo xtask tidy [--fix [DIR]]"),
    }
    let findings = check(root)?;
    for finding in &findings {
        println!("{finding}");
    }
    match findings.len() {
        0 => println!("tidy: no problems found"),
        1 => bail!("tidy found 1 problem"),
        count => bail!("tidy found {count} problems"),
    }
    Ok(())
}

/// Wraps the overlong comments in the Rust files whose path begins with `prefix`.
fn wrap_comments(root: &Path, prefix: &str) -> Result<()> {
    for path in files(root)? {
        if !path.ends_with(".rs") || !path.starts_with(prefix) {
            continue;
        }
        let text = read(root, &path)?;
        let fixed = wrap::wrap(&path, &text);
        if fixed != text {
            std::fs::write(root.join(&path), fixed).with_context(|| format!("write {path}"))?;
            println!("wrapped comments in {path}");
        }
    }
    Ok(())
}

/// Runs all checks and returns their findings, ordered by path and line.
pub fn check(root: &Path) -> Result<Vec<Finding>> {
    let config = Config::parse(&read(root, config::PATH)?).context(config::PATH)?;
    let packages = metadata::workspace(root)?;
    let mut findings = check_files(root, &config, &packages)?;
    findings.extend(profiles::check(&read(root, "Cargo.toml")?.parse()?));
    findings.extend(directions::check(&config.dependencies, &packages));
    for package in &packages {
        findings.extend(names::check_manifest(&config.restrictions, package));
        for target in &package.targets {
            if matches!(target.kind.as_str(), "lib" | "bin") {
                findings.extend(cycles::check(&target.path, |path| read(root, path).ok()));
            }
        }
    }
    findings.sort();
    findings.dedup();
    Ok(findings)
}

/// Runs the checks that look at one file at a time.
fn check_files(root: &Path, config: &Config, packages: &[Package]) -> Result<Vec<Finding>> {
    let exists = |path: &str| root.join(path).exists();
    let page = |path: &str| read(root, path).unwrap_or_default();
    let crates: Vec<String> = packages.iter().map(|it| it.name.replace('-', "_")).collect();
    let mut findings = names::check_paths(&config.restrictions, exists);
    for path in files(root)? {
        if !TEXT_FILES.iter().any(|suffix| path.ends_with(suffix)) {
            continue;
        }
        let text = read(root, &path)?;
        findings.extend(patterns::check_text(&path, &text));
        if path.ends_with(".md") {
            findings.extend(documents::check(&path, &text, &crate::COMMANDS, exists));
        }
        if path.ends_with(".rs") {
            let source = Source::parse(&path, &text);
            findings.extend(names::check(&config.restrictions, &source));
            findings.extend(sizes::check(&source));
            findings.extend(patterns::check_code(&source));
            findings.extend(unit_tests::check(packages, &source));
            findings.extend(reference::check(&config.documentation, &crates, &source, page));
        }
    }
    Ok(findings)
}
