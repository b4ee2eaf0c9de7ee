//! The steps of `cargo xtask test`.

use std::cell::{Cell, OnceCell};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use super::e2e;
use super::pool::{CORE, Job, Pool};
use super::report::Report;
use crate::cargo::{self, TestBinary};
use crate::metadata::Package;
use crate::setup::{self, Prerequisite};
use crate::{cluster, features, fuzz, lint, process, tidy, tools};

/// The name of the first step that compiles.
pub const CLIPPY: &str = "clippy";

/// The packages that `--light` tests. They need neither RocksDB nor DataFusion.
const LIGHT_PACKAGES: [&str; 3] = ["alluvium-core", "cluster-sim", "xtask"];

/// The package of the benchmarks. Only `--full` builds and tests it; a default run lints it.
const BENCH_PACKAGE: &str = "cluster-bench";

/// The time limit of a script that checks deployment files. Its first run downloads schemas.
const DEPLOY_CHECK_LIMIT: Duration = Duration::from_secs(20 * 60);

/// The running time of each fuzz target in a default run.
const SHORT_FUZZ: Duration = Duration::from_secs(1);

/// The running time of each fuzz target with `--full`.
const LONG_FUZZ: Duration = Duration::from_secs(600);

/// The package that tests random dataflows, and the variable that sets their number with `--full`.
const QUERY_DIR: &str = "node/crates/query";
const LONG_CASES: (&str, &str) = ("ALLUVIUM_CASES", "1000");

/// The extent of a run. Each level includes the steps of the levels before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Light,
    Default,
    Full,
}

/// A named part of a run.
pub struct Step {
    pub name: String,
    /// The lowest level that includes the step.
    pub level: Level,
    pub action: Action,
}

/// The work of a step, which records its test results in a report.
pub type Action = Box<dyn Fn(&Runner<'_>, &mut Report) -> Result<()>>;

impl Step {
    fn new(
        name: &str,
        level: Level,
        action: impl Fn(&Runner<'_>, &mut Report) -> Result<()> + 'static,
    ) -> Step {
        Step { name: name.to_owned(), level, action: Box::new(action) }
    }

    /// Returns what must be installed for the step in a run at `level`.
    pub fn prerequisites(&self, level: Level) -> &'static [Prerequisite] {
        use Prerequisite::{
            Clients, Compilers, Components, Containers, DeployChecks, Git, Network,
        };
        match self.name.as_str() {
            "format" => &[Components],
            "tidy" | "features" => &[Git],
            "spelling" => &[Prerequisite::Typos],
            "lint" => &[Git, Prerequisite::Linters],
            "deny" => &[Prerequisite::Deny],
            "duckdb" => &[Prerequisite::DuckDb],
            "deploy" => &[Git, DeployChecks],
            e2e::PACKAGE | "chaos" => &[Compilers, Network, Clients],
            "containers" => &[Compilers, Network, DeployChecks, Containers],
            "deploy-full" => &[Compilers, Network, DeployChecks, Prerequisite::Hosts],
            "fresh-machine" => &[Git, Prerequisite::Debootstrap],
            "alluvium" => &[Compilers, Prerequisite::Emulator],
            // The other steps compile the packages that the level selects.
            _ if level == Level::Light => &[Git, Components],
            _ => &[Git, Components, Compilers],
        }
    }
}

/// Returns all steps in the order in which they run. Every package gets a step with its name.
pub fn all(packages: &[Package]) -> Vec<Step> {
    use Level::{Default, Full, Light};
    let mut steps = vec![
        Step::new("format", Light, |run, _| cargo::run(run.root, &["fmt", "--all", "--check"])),
        Step::new("tidy", Light, |run, _| tidy::run(run.root, &[])),
        Step::new("spelling", Light, |run, _| tools::TYPOS.run(run.root, &[])),
        Step::new("lint", Light, |run, _| lint::run(run.root, &[])),
        Step::new("deny", Light, |run, _| run.deny()),
        Step::new("features", Light, |run, _| features::check_if_changed(run.root)),
        Step::new("duckdb", Light, |run, report| run.duckdb(report)),
        Step::new("deploy", Light, |run, report| run.deploy(report)),
        Step::new(CLIPPY, Light, |run, _| run.clippy()),
        Step::new("build", Light, |run, _| run.binaries().map(drop)),
    ];
    let (e2e, mut others): (Vec<_>, Vec<_>) =
        packages.iter().partition(|it| it.name == e2e::PACKAGE);
    let is_light = |package: &Package| LIGHT_PACKAGES.contains(&package.name.as_str());
    others.sort_by_key(|package| !is_light(package));
    for package in others {
        let level = match package.name.as_str() {
            BENCH_PACKAGE => Full,
            _ if is_light(package) => Light,
            _ => Default,
        };
        let dir = package.dir.clone();
        steps.push(Step::new(&package.name, level, move |run, report| run.tests(&dir, report)));
    }
    steps.push(Step::new("fuzz", Default, |run, report| run.fuzz(report)));
    for package in e2e {
        let dir = package.dir.clone();
        steps.push(Step::new(&package.name, Default, move |run, report| run.e2e(&dir, report)));
    }
    steps.extend([
        Step::new("containers", Default, |run, report| run.containers(report)),
        Step::new("chaos", Full, |run, report| run.chaos(report)),
        Step::new("deploy-full", Full, |run, report| run.deploy_full(report)),
        Step::new("fresh-machine", Full, |run, report| {
            report.run(&mut run.deploy_script("fresh.sh"))
        }),
    ]);
    steps
}

/// Returns a step that builds only the end-to-end tests, and runs those that `options` select.
pub fn selected_e2e(options: e2e::Options) -> Step {
    Step::new(e2e::PACKAGE, Level::Default, move |run, report| {
        let mut build = cargo::test_build(run.root, &["--package", e2e::PACKAGE, "--tests"]);
        let binaries = cargo::test_binaries(&mut build)?;
        e2e::run(run.root, &Vec::from_iter(&binaries), &options, report)
    })
}

/// The state that the steps of one run share.
pub struct Runner<'a> {
    root: &'a Path,
    level: Level,
    binaries: OnceCell<Vec<TestBinary>>,
    /// The process that [`Runner::start_clippy`] has started, until its step waits for it.
    early_clippy: Cell<Option<Child>>,
}

impl Drop for Runner<'_> {
    fn drop(&mut self) {
        if let Some(mut child) = self.early_clippy.take() {
            // An earlier step has failed, and that is the error to report.
            drop(child.kill().and_then(|()| child.wait()));
        }
    }
}

impl<'a> Runner<'a> {
    /// Creates the state for a run at `level`.
    pub fn new(root: &'a Path, level: Level) -> Runner<'a> {
        Runner { root, level, binaries: OnceCell::new(), early_clippy: Cell::new(None) }
    }

    /// Returns cargo's arguments for the packages to test.
    ///
    /// A run uses one selection throughout. The light packages do not pin their features, so a
    /// separate build of them would compile them and their dependencies a second time.
    fn selection(&self) -> Vec<&'static str> {
        if self.level == Level::Light {
            return LIGHT_PACKAGES.iter().flat_map(|name| ["--package", name]).collect();
        }
        vec!["--workspace"]
    }

    /// Returns the test binaries, and builds them on the first call.
    fn binaries(&self) -> Result<&[TestBinary]> {
        if let Some(binaries) = self.binaries.get() {
            return Ok(binaries);
        }
        let mut build = cargo::test_build(self.root, &self.selection());
        if self.level == Level::Default {
            build.args(["--exclude", BENCH_PACKAGE]);
        }
        let binaries = cargo::test_binaries(build.arg("--tests"))?;
        Ok(self.binaries.get_or_init(|| binaries))
    }

    /// Checks licences, bans and sources. Advisories are left out, because they change daily and a
    /// commit's result should not.
    fn deny(&self) -> Result<()> {
        let args = ["--locked", "--workspace", "check", "licenses", "bans", "sources"];
        tools::DENY.run(self.root, &args)
    }

    /// Checks that DuckDB still returns the expected results that the sqllogictest files contain.
    /// The results are committed, so the query engine's own tests need no Python.
    fn duckdb(&self, report: &mut Report) -> Result<()> {
        let dir = "node/crates/query/slt";
        match setup::duckdb_environment(self.root) {
            Ok(bin) => {
                let script = self.root.join(dir).join("duckdb.py");
                process::run(Command::new(bin.join("python")).arg(script).arg("--check"))?;
                report.counts.passed += 1;
            }
            Err(error) => report.skip(format!("duckdb: {error:#}")),
        }
        Ok(())
    }

    /// Starts clippy in the background, because the set-up and the steps before clippy's own leave
    /// a core idle. Cargo keeps the diagnostics, and that step prints them.
    pub fn start_clippy(&self) -> Result<()> {
        let child = self.clippy_command().stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        self.early_clippy.set(Some(child.context("start clippy")?));
        Ok(())
    }

    fn clippy(&self) -> Result<()> {
        if let Some(mut child) = self.early_clippy.take() {
            println!("Waiting for clippy, which has run since the set-up.");
            child.wait().context("wait for clippy")?;
        }
        process::run(&mut self.clippy_command())
    }

    fn clippy_command(&self) -> Command {
        let mut clippy = cargo::command(self.root);
        clippy.args(["clippy", "--locked", "--all-targets"]).args(self.selection());
        // Unlike `-D warnings`, this reuses the results of a plain `cargo clippy`.
        clippy.env("CARGO_BUILD_WARNINGS", "deny");
        clippy
    }

    /// Runs the test binaries of the package in `dir`. The output of passing tests is shown too,
    /// because it contains seeds, coverage and skips.
    fn tests(&self, dir: &str, report: &mut Report) -> Result<()> {
        let cases = (self.level == Level::Full && dir == QUERY_DIR).then_some(LONG_CASES);
        let dir = self.root.join(dir);
        for binary in self.binaries()?.iter().filter(|binary| binary.dir == dir) {
            println!("\n     Running {}", binary.target);
            report.run(binary.command().arg("--show-output").envs(cases))?;
        }
        Ok(())
    }

    fn fuzz(&self, report: &mut Report) -> Result<()> {
        let time = if self.level == Level::Full { LONG_FUZZ } else { SHORT_FUZZ };
        report.counts.passed += fuzz::run_all(self.root, self.binaries()?, time)?;
        Ok(())
    }

    /// Runs the tests that start real nodes, in network namespaces if this machine allows them.
    fn e2e(&self, dir: &str, report: &mut Report) -> Result<()> {
        let dir = self.root.join(dir);
        let binaries = Vec::from_iter(self.binaries()?.iter().filter(|binary| binary.dir == dir));
        let options = e2e::Options { full: self.level == Level::Full, ..e2e::Options::default() };
        e2e::run(self.root, &binaries, &options, report)
    }

    /// Checks the charts, modules, playbooks and documented commands without starting a node.
    fn deploy(&self, report: &mut Report) -> Result<()> {
        let scripts = ["terraform.sh quick", "kubernetes.sh", "ansible.sh lint", "documents.sh"];
        let jobs = scripts.map(|script| Job {
            name: script.to_owned(),
            command: self.deploy_script(script),
            load: CORE,
        });
        Pool::new(None, DEPLOY_CHECK_LIMIT).run("deploy", jobs.into(), report)
    }

    /// Runs the Compose file and the pods of the chart with the binary that is under test.
    fn containers(&self, report: &mut Report) -> Result<()> {
        let binary = cargo::build(self.root, &["alluvium"])?.join("alluvium");
        let jobs = ["compose.sh", "pods.sh"].map(|script| {
            let mut command = self.deploy_script(script);
            command.env("ALLUVIUM_PROGRAM", &binary);
            Job { name: script.to_owned(), command, load: CORE }
        });
        Pool::new(None, DEPLOY_CHECK_LIMIT).run("containers", jobs.into(), report)
    }

    /// Runs the deployment tests that boot hosts, start an API server and apply modules.
    fn deploy_full(&self, report: &mut Report) -> Result<()> {
        let scripts = ["package.sh", "ansible.sh", "terraform.sh", "apiserver.sh", "vm.sh"];
        let binary = cargo::build(self.root, &["alluvium"])?.join("alluvium");
        for script in scripts {
            report.run(self.deploy_script(script).env("ALLUVIUM_PROGRAM", &binary))?;
        }
        Ok(())
    }

    /// Announces a script of `deploy/test/`, given with its arguments, and returns its command.
    fn deploy_script(&self, line: &str) -> Command {
        println!("\n     Running deploy/test/{line}");
        let (script, args) = line.split_once(' ').unwrap_or((line, ""));
        let mut command = Command::new(self.root.join("deploy/test").join(script));
        command.args(args.split_whitespace());
        command
    }

    /// Runs each chaos scenario at its default length. The e2e tests contain short runs of them.
    fn chaos(&self, report: &mut Report) -> Result<()> {
        for scenario in ["node", "views", "cluster", "clouds", "hostile"] {
            println!("\n     Running chaos {scenario}");
            let skips = report.skips.len();
            report.run(cluster::e2e_command(self.root, "chaos")?.arg(scenario))?;
            report.counts.passed += usize::from(report.skips.len() == skips);
        }
        println!("\n     Running chaos workload");
        report.run(cluster::workload_command(self.root)?.args(["--minutes", "60"]))?;
        report.counts.passed += 1;
        Ok(())
    }
}
