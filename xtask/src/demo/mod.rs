//! `cargo xtask demo`: loads real events into three nodes, joins them with a file, corrects a
//! ranking, kills nodes, and checks that the results are unchanged.
//!
//! The demo uses only the `alluvium` binary and its public commands, so a user can repeat every
//! step by hand. [`example`] reads the data set, [`nodes`] manages the processes, and this module
//! runs the steps. [`application`] runs the examples that are applications instead.

mod application;
mod example;
mod nodes;

use std::io::{BufRead, BufReader, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::{ChildStderr, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use self::example::{Example, Feed, Query};
use self::nodes::Nodes;
use crate::scratch::Scratch;
use crate::{cargo, setup};

/// The number of nodes in the cluster.
const NODES: usize = 3;
/// The node that receives events and queries. It is never the one that is killed during ingestion.
const ENTRY_NODE: usize = 0;
/// The interval between runs of the live query.
const LIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of runs of the live query before a partition owner is killed.
const LIVE_BEFORE_KILL: u32 = 2;
/// The longest wait for failover. A cluster that loses one of three nodes recovers in seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the demo on the named example, or on `us-flights` by default.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    if args.first().is_some_and(|name| application::exists(root, name)) {
        let python = application::install(root, &args[0])?;
        return application::run(root, &python, &binary(root)?, args);
    }
    let keep = args.iter().any(|arg| arg == "--keep");
    let names: Vec<&String> = args.iter().filter(|arg| *arg != "--keep").collect();
    let name = match names.as_slice() {
        [] => "us-flights",
        [name] if !name.starts_with('-') => name.as_str(),
        _ => bail!("usage: cargo xtask demo [EXAMPLE] [--keep]"),
    };
    let example = Example::read(root, name)?;
    let binary = binary(root)?;
    let mut scratch = Scratch::new("demo")?;
    if keep {
        scratch.keep();
    }
    let nodes = Nodes::new(binary.clone(), scratch.path(), example.dir.clone());
    let mut demo = Demo { binary, example, nodes };
    let outcome = demo.run();
    if outcome.is_err() {
        demo.nodes.print_log_tails();
    }
    // The nodes must stop before their directories are removed.
    drop(demo);
    drop(scratch);
    outcome
}

/// Installs what the demo of the named example needs.
pub fn install(root: &Path, name: &str) -> Result<()> {
    if application::exists(root, name) {
        application::install(root, name)?;
    } else {
        Example::read(root, name)?;
    }
    setup::ensure_build()
}

/// Returns the binary that `ALLUVIUM_BIN` names, or builds one.
fn binary(root: &Path) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("ALLUVIUM_BIN") {
        return Ok(PathBuf::from(path));
    }
    setup::ensure_build()?;
    Ok(cargo::build(root, &["alluvium"])?.join("alluvium"))
}

struct Demo {
    binary: PathBuf,
    example: Example,
    nodes: Nodes,
}

impl Demo {
    fn run(&mut self) -> Result<()> {
        heading(&format!("Starting a cluster of {NODES} nodes on empty directories"));
        for _ in 0..NODES {
            self.nodes.add()?;
        }

        self.create()?;

        heading("Ingesting real events, each acknowledged once a majority has it on disk");
        for index in 0..self.example.feeds.len() {
            self.feed(index)?;
        }

        self.correct()?;

        let count = self.example.queries.len();
        heading(&format!("Running {count} queries"));
        let mut before = Vec::new();
        for (number, query) in self.example.queries.iter().enumerate() {
            println!("\n{}. {}", number + 1, query.title);
            self.sql(&query.sql)?;
            before.push(self.result(ENTRY_NODE, query)?);
        }

        let views = self.maintained_views()?;
        self.audit(&views)?;

        heading("Killing every node with SIGKILL, then restarting the cluster");
        self.nodes.start_all()?;
        for node in 0..self.nodes.count() {
            self.nodes.kill(node)?;
        }
        self.nodes.start_all()?;

        heading(&format!("Running the same {count} queries on every node"));
        let mut different = 0;
        for ((number, query), before) in self.example.queries.iter().enumerate().zip(&before) {
            println!("{}. {}", number + 1, query.title);
            for node in 0..self.nodes.count() {
                let same = self.result(node, query)? == *before;
                different += usize::from(!same);
                let verdict = if same { "same result" } else { "DIFFERENT RESULT" };
                println!("   {}: {verdict}", self.nodes.name(node));
            }
        }
        if different != 0 {
            bail!("{different} results changed after the restart");
        }
        println!(
            "\nAll {count} results are unchanged: no acknowledged event was lost or duplicated."
        );
        self.audit(&views)?;
        let binary = self.binary.display();
        println!("\nTo try it yourself, run `{binary} start`,");
        println!("and then `{binary} sql` in another terminal.");
        Ok(())
    }

    /// Creates the example's streams and views.
    fn create(&self) -> Result<()> {
        heading("Creating streams");
        self.sql_file(&self.example.dir.join("streams.sql"))?;
        self.sql("SHOW STREAMS")?;

        let views = self.example.dir.join("views.sql");
        if views.is_file() {
            heading("Creating materialized views, which are updated by every event");
            self.sql_file(&views)?;
            self.sql("SHOW VIEWS")?;
        }

        let foreign = self.example.dir.join("foreign.sql");
        if foreign.is_file() {
            heading("Creating a view that joins the events with foreign data");
            self.sql_file(&foreign)?;
        }
        Ok(())
    }

    /// Ingests one file. If the feed is rate-limited, also repeats the live query, and kills a node
    /// that owns partitions of the stream.
    fn feed(&mut self, index: usize) -> Result<()> {
        let Feed { stream, file, rate } = self.example.feeds[index].clone();
        let what = format!("ingest {file} into {stream}");
        let mut ingest = self.nodes.client(ENTRY_NODE, "ingest");
        ingest.args(["--producer", "demo", &stream]).arg(self.example.dir.join(&file));
        let (Some(rate), Some(live)) = (rate, self.example.live.clone()) else {
            return check(&mut ingest, &what);
        };
        println!("\n{} (queried every second while ingesting {rate} events/s)", live.title);
        ingest.args(["--rate", &rate]).stdin(Stdio::null()).stderr(Stdio::piped());
        let mut ingest = ingest.spawn().with_context(|| what.clone())?;
        // A progress bar would overwrite the query results, so progress lines are printed between
        // them.
        let progress = lines(ingest.stderr.take().context("stderr is not piped")?);
        let mut shown = 0;
        loop {
            std::thread::sleep(LIVE_INTERVAL);
            let ended = ingest.try_wait().with_context(|| what.clone())?;
            self.sql(&live.sql)?;
            let updates: Vec<String> = match ended {
                None => progress.try_iter().collect(),
                Some(_) => progress.iter().collect(),
            };
            updates.iter().for_each(|line| println!("{line}"));
            shown += 1;
            if shown == LIVE_BEFORE_KILL && ended.is_none() {
                self.kill_an_owner(&stream, &live)?;
            }
            match ended {
                None => {}
                Some(status) if status.success() => return self.count(&stream),
                Some(status) => bail!("{what}: {status}"),
            }
        }
    }

    /// Kills a node that owns partitions of `stream`, and measures the time until the whole stream
    /// can be queried again.
    fn kill_an_owner(&mut self, stream: &str, live: &Query) -> Result<()> {
        let sql = format!(
            "SELECT n.name, count(*) AS owned FROM system.partitions AS p \
             JOIN system.nodes AS n ON n.node = p.owner \
             WHERE p.stream = '{stream}' GROUP BY n.name ORDER BY owned DESC, n.name"
        );
        let owners = self.text(&sql)?;
        let entry = self.nodes.name(ENTRY_NODE);
        let mut owners = owners.lines().skip(1).filter_map(|line| line.split_once(','));
        let Some((name, owned)) = owners.find(|(name, _)| *name != entry) else {
            println!("{entry} owns every partition of {stream}, so no node is killed");
            return Ok(());
        };
        let node = (0..self.nodes.count()).find(|node| self.nodes.name(*node) == name);
        let node = node.with_context(|| format!("unknown node {name:?}"))?;
        let title = format!("Killing {name}, the leader of {owned} of the partitions of {stream}");
        heading(&title);
        self.nodes.kill(node)?;
        let killed = Instant::now();
        // A result covers every acknowledged event, so it needs a live owner for every partition.
        while let Err(error) = self.result(ENTRY_NODE, live) {
            if FAILOVER_TIMEOUT < killed.elapsed() {
                return Err(error.context("queries still fail after one node was killed"));
            }
        }
        println!(
            "Failover took {} ms: all partitions are available.",
            killed.elapsed().as_millis()
        );
        Ok(())
    }

    /// Shows a ranking before and after a correction of the data below it.
    fn correct(&self) -> Result<()> {
        let Some(ranking) = self.example.correction.first() else { return Ok(()) };
        heading("Correcting one row, which changes a maintained ranking");
        let before = self.result(ENTRY_NODE, ranking)?;
        for query in &self.example.correction {
            println!("\n{}", query.title);
            self.sql(&query.sql)?;
        }
        self.sql(&ranking.sql)?;
        if self.result(ENTRY_NODE, ranking)? == before {
            bail!("the correction has not changed the ranking");
        }
        Ok(())
    }

    fn count(&self, stream: &str) -> Result<()> {
        self.sql(&format!("SELECT count(*) AS {stream} FROM {stream}"))
    }

    /// Returns the names of the views that maintain their own state.
    fn maintained_views(&self) -> Result<Vec<String>> {
        let sql = "SELECT DISTINCT view FROM system.views \
                   WHERE stream IS NOT NULL OR 0 < next_offset ORDER BY view";
        Ok(self.text(sql)?.lines().skip(1).map(str::to_string).collect())
    }

    /// Runs `AUDIT VIEW` on each view.
    fn audit(&self, views: &[String]) -> Result<()> {
        if views.is_empty() {
            return Ok(());
        }
        heading("Auditing each view against its query over the whole log");
        for view in views {
            println!("\n{view}");
            self.sql(&format!("AUDIT VIEW {view}"))?;
        }
        Ok(())
    }

    fn sql_file(&self, file: &Path) -> Result<()> {
        check(
            self.nodes.client(ENTRY_NODE, "sql").arg("-f").arg(file),
            &format!("run {}", file.display()),
        )
    }

    fn sql(&self, sql: &str) -> Result<()> {
        check(self.nodes.client(ENTRY_NODE, "sql").args(["-e", sql]), "run a query")
    }

    fn text(&self, sql: &str) -> Result<String> {
        let query = Query { title: sql.to_owned(), sql: sql.to_owned() };
        String::from_utf8(self.result(ENTRY_NODE, &query)?).context("the result is not UTF-8")
    }

    /// Returns the rows of a query's result as CSV, which leaves out details that vary between
    /// runs.
    fn result(&self, node: usize, query: &Query) -> Result<Vec<u8>> {
        let mut command = self.nodes.client(node, "sql");
        command.args(["--format", "csv", "-e", &query.sql]);
        let output = command.output().context("start alluvium sql")?;
        if !output.status.success() || output.stdout.is_empty() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            bail!("query {:?}: {} {}", query.title, output.status, stderr.trim());
        }
        Ok(output.stdout)
    }
}

fn check(command: &mut Command, what: &str) -> Result<()> {
    let status = command.stdin(Stdio::null()).status().with_context(|| what.to_string())?;
    if !status.success() {
        bail!("{what}: {status}");
    }
    Ok(())
}

/// Returns a channel of the lines that a process writes to its standard error.
fn lines(stderr: ChildStderr) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    let lines = BufReader::new(stderr).lines().map_while(Result::ok);
    // A separate thread drains the pipe, because a full pipe would block the process.
    std::thread::spawn(move || lines.for_each(|line| drop(sender.send(line))));
    receiver
}

fn heading(text: &str) {
    if std::io::stdout().is_terminal() {
        println!("\n\x1b[1m== {text}\x1b[0m");
    } else {
        println!("\n== {text}");
    }
}
