//! `cargo xtask lint`: runs ruff and mypy on Python files, ESLint on JavaScript and TypeScript
//! files, and the TypeScript compiler.
//!
//! Every such file is checked unless `xtask/lint/exempt.txt` lists it, except that mypy skips
//! tests. The linters are installed into the user's cache at the versions pinned in `xtask/lint/`.
//! Each must first reject a faulty sample, so that a broken configuration cannot pass everything.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::scratch::Scratch;
use crate::{npm, process, python, repository, typescript};

/// The directory with the version pins and ESLint's configuration.
const CONFIG_DIR: &str = "xtask/lint";

/// The list of files that predate the linters.
const EXEMPT: &str = "xtask/lint/exempt.txt";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Linter {
    Ruff,
    Mypy,
    Eslint,
}

const LINTERS: [Linter; 3] = [Linter::Ruff, Linter::Mypy, Linter::Eslint];

/// Installs the linters unless they are cached.
pub fn install(root: &Path) -> Result<()> {
    LINTERS.into_iter().try_for_each(|linter| linter.install(root).map(drop))
}

/// Runs all linters, and fails if any of them reports a problem.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    ensure!(args.is_empty(), "usage: cargo xtask lint");
    let files = without_exempt(repository::files(root)?, &repository::read(root, EXEMPT)?)?;
    let mut failed = Vec::new();
    for linter in LINTERS {
        let dir = linter.install(root)?;
        linter.check_sample(root, &dir)?;
        // mypy rejects two scripts with the same name, so each directory is checked separately.
        let mut batches = BTreeMap::<_, Vec<&String>>::new();
        for file in files.iter().filter(|file| linter.covers(file)) {
            batches.entry(Path::new(file).parent()).or_default().push(file);
        }
        println!("{}: checking {} file(s)", linter.name(), batches.values().flatten().count());
        for batch in batches.values() {
            if let Err(error) = process::run(linter.command(root, &dir)?.args(batch)) {
                eprintln!("{error:#}");
                failed.push(linter.name());
            }
        }
    }
    failed.dedup();
    ensure!(failed.is_empty(), "linting failed: {}", failed.join(", "));
    typescript::check(root)
}

/// Removes the exempt files from `files`. Fails on an entry that is not one of them.
fn without_exempt(mut files: Vec<String>, exempt: &str) -> Result<Vec<String>> {
    for entry in exempt.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some(index) = files.iter().position(|file| file == entry) else {
            bail!("{EXEMPT} lists {entry}, which does not exist");
        };
        files.remove(index);
    }
    Ok(files)
}

/// Returns true if a Python file is a test or is in a directory of tests.
fn is_test(path: &str) -> bool {
    let mut components = path.split('/');
    components.any(|it| matches!(it, "test" | "tests" | "cluster-tests") || it.starts_with("test_"))
}

impl Linter {
    fn name(self) -> &'static str {
        match self {
            Linter::Ruff => "ruff",
            Linter::Mypy => "mypy",
            Linter::Eslint => "eslint",
        }
    }

    /// Returns true if the linter checks the file at `path`.
    fn covers(self, path: &str) -> bool {
        match self {
            Linter::Ruff => path.ends_with(".py"),
            Linter::Mypy => path.ends_with(".py") && !is_test(path),
            Linter::Eslint => {
                let is_source = !path.contains("/dist/") && !path.contains("/vendor/");
                is_source
                    && [".js", ".mjs", ".cjs", ".ts"].iter().any(|suffix| path.ends_with(suffix))
            }
        }
    }

    /// Installs the linter unless it is cached, and returns its directory.
    fn install(self, root: &Path) -> Result<PathBuf> {
        if self == Linter::Eslint {
            return install_eslint(root);
        }
        python::environment(root, "lint-venv", &format!("{CONFIG_DIR}/requirements.txt"))
    }

    /// Returns the command that runs the linter installed in `dir`, without the files to check.
    fn command(self, root: &Path, dir: &Path) -> Result<Command> {
        let (program, args, config) = match self {
            Linter::Ruff => ("ruff", "check --quiet --no-cache --config", root.join("ruff.toml")),
            Linter::Mypy => ("mypy", "--cache-dir=/dev/null --config-file", root.join("mypy.ini")),
            Linter::Eslint => (
                "node_modules/.bin/eslint",
                "--max-warnings=0 --config",
                dir.join("eslint.config.mjs"),
            ),
        };
        let mut command = Command::new(dir.join(program));
        command.args(args.split(' ')).arg(config).current_dir(root);
        if self == Linter::Eslint {
            command.env("PATH", npm::search_path(root)?);
        }
        Ok(command)
    }

    /// Fails unless the linter rejects a faulty file for the expected reason.
    fn check_sample(self, root: &Path, dir: &Path) -> Result<()> {
        let (file, code, rule) = match self {
            Linter::Ruff => ("sample.py", "import os\n", "F401"),
            Linter::Mypy => ("sample.py", "def f(x):\n    return x\n", "no-untyped-def"),
            Linter::Eslint => ("sample.js", "missing();\n", "no-undef"),
        };
        let name = self.name();
        let scratch = Scratch::new("lint")?;
        fs::write(scratch.path().join(file), code).with_context(|| format!("write {file}"))?;
        let output = self.command(root, dir)?.current_dir(scratch.path()).arg(file).output();
        let output = output.with_context(|| format!("start {name}"))?;
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let rejected = !output.status.success() && printed.contains(rule);
        ensure!(rejected, "{name} did not report {rule} in a faulty sample:\n{printed}");
        Ok(())
    }
}

/// Installs ESLint with npm, and returns its directory.
fn install_eslint(root: &Path) -> Result<PathBuf> {
    let dir = npm::environment(root, "eslint", CONFIG_DIR)?;
    // The configuration is copied, because Node resolves its imports relative to the file.
    let file = "eslint.config.mjs";
    fs::copy(root.join(CONFIG_DIR).join(file), dir.join(file))
        .with_context(|| format!("copy {CONFIG_DIR}/{file}"))?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exempt_files_are_removed_and_must_exist() {
        let files = || vec!["new.py".to_owned(), "old.py".to_owned()];
        let checked = without_exempt(files(), "# A comment.\n\nold.py\n").expect("a valid list");
        assert_eq!(checked, ["new.py"]);
        assert!(without_exempt(files(), "gone.py\n").is_err());
    }

    #[test]
    fn only_mypy_skips_tests() {
        for (path, expected) in [
            ("deploy/tools/a.py", [true, true, false]),
            ("deploy/tools/latest_a.py", [true, true, false]),
            ("deploy/tools/test_a.py", [true, false, false]),
            ("deploy/test/a.py", [true, false, false]),
            ("cluster-tests/e2e/clients/a.py", [true, false, false]),
            ("console/a.js", [false, false, true]),
            ("package/src/a.ts", [false, false, true]),
            ("package/dist/a.js", [false, false, false]),
            ("console/a.json", [false, false, false]),
        ] {
            let covered = [Linter::Ruff, Linter::Mypy, Linter::Eslint].map(|it| it.covers(path));
            assert_eq!(covered, expected, "{path}");
        }
    }
}
