//! Tests `alluvium demo` and the greeting of `alluvium start` by following what they print.

use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::node::{alluvium, data_dir, start_command, text};

/// A process whose standard output is read line by line.
struct Running {
    child: Child,
    out: BufReader<ChildStdout>,
}

impl Running {
    fn spawn(command: &mut Command) -> Running {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        Running { child, out }
    }

    /// Returns the output up to the line that contains `words`.
    fn until(&mut self, words: &str) -> String {
        let mut said = String::new();
        while !said.contains(words) {
            assert_ne!(self.out.read_line(&mut said).unwrap(), 0, "no {words:?} in:\n{said}");
        }
        said
    }

    /// Sends a signal and returns the exit code.
    fn stop(&mut self, signal: Signal) -> Option<i32> {
        kill(Pid::from_raw(i32::try_from(self.child.id()).unwrap()), signal).unwrap();
        self.child.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may already have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts the demo while its usual ports are taken, and returns its introduction.
fn demo(tmp: &Path, duration: &str) -> (Running, String) {
    // A port that cannot be bound is taken already.
    let _taken = [7400, 7402, 7432].map(|port| TcpListener::bind(("127.0.0.1", port)));
    let mut command = alluvium();
    command.args(["demo", "--duration", duration]).env("TMPDIR", tmp).current_dir(tmp);
    let mut running = Running::spawn(command.env("ALLUVIUM_DATA_DIR", "ignored"));
    let said = running.until("Ctrl-C");
    (running, said)
}

/// Returns the rest of the line that has this label.
fn labelled<'a>(said: &'a str, label: &str) -> &'a str {
    let found = said.lines().find_map(|line| line.trim().strip_prefix(label));
    found.unwrap_or_else(|| panic!("no {label} in:\n{said}")).trim()
}

/// Returns a command that runs a printed line in a shell.
fn pasted(line: &str) -> Command {
    let mut command = Command::new("sh");
    let line = line.replacen("alluvium", "exec \"$0\"", 1);
    command.env_clear().args(["-c", &line, env!("CARGO_BIN_EXE_alluvium")]);
    command
}

fn output_of(line: &str) -> String {
    let output = pasted(line).output().unwrap();
    assert!(output.status.success(), "{line}\n{}", text(&output.stderr));
    text(&output.stdout)
}

fn entries(dir: &Path) -> usize {
    std::fs::read_dir(dir).unwrap().count()
}

#[test]
fn the_demo_suggests_commands_that_show_flowing_events() {
    let tmp = tempfile::tempdir().unwrap();
    let (mut running, said) = demo(tmp.path(), "5m");
    let console = labelled(&said, "Console").trim_start_matches("http://").trim_end_matches('/');
    TcpStream::connect(console).unwrap();
    let suggested: Vec<&str> = said.lines().filter(|line| line.contains(" -c '")).collect();
    let [leaderboard, windows, subscription] = suggested[..] else { panic!("{said}") };
    for query in [leaderboard, windows] {
        assert!(output_of(query).ends_with("(10 rows)\n"), "{query}");
    }
    // A subscription shows only the changes after its start.
    Running::spawn(&mut pasted(subscription)).until("cab-");
    let sql = "SELECT (SELECT sum(trips) FROM cab_totals) = count(*) AS is_equal FROM trips";
    let shell = labelled(&said, "SQL shell");
    assert_eq!(output_of(&format!("{shell} -o csv -c '{sql}'")), "is_equal\ntrue\n");
    assert_eq!(entries(tmp.path()), 1);
    assert_eq!(running.stop(Signal::SIGINT), Some(0));
    assert_eq!(entries(tmp.path()), 0);
}

#[test]
fn the_demo_deletes_its_data_when_its_time_is_up_or_its_terminal_closes() {
    let tmp = tempfile::tempdir().unwrap();
    assert!(demo(tmp.path(), "500ms").0.child.wait().unwrap().success());
    assert_eq!(entries(tmp.path()), 0);
    assert_eq!(demo(tmp.path(), "5m").0.stop(Signal::SIGHUP), Some(0));
    assert_eq!(entries(tmp.path()), 0);
}

#[test]
fn start_prints_a_command_that_connects_with_tls_and_a_password() {
    let (dir, data) = data_dir();
    let (certs, password) = (dir.path().join("my certs"), dir.path().join("password"));
    for args in [&["cert", "ca"][..], &["cert", "node", "alluvium"]] {
        let made = alluvium().args(args).arg("--certs-dir").arg(&certs).output().unwrap();
        assert!(made.status.success(), "{}", text(&made.stderr));
    }
    std::fs::write(&password, "correct horse").unwrap();
    let mut command = start_command(&data);
    command.args(["--auth", "required", "--admin-password-file"]).arg(&password);
    let mut running = Running::spawn(command.arg("--certs-dir").arg(&certs));
    let said = running.until("--create NAME FILE");
    assert!(labelled(&said, "Console").starts_with("https://127.0.0.1:"), "{said}");
    let (shell, password) = (labelled(&said, "SQL shell"), password.display());
    let line = format!("{shell} --password-file '{password}' -o csv -c 'SELECT 1 AS n'");
    assert_eq!(output_of(&line), "n\n1\n");
}

#[test]
fn a_node_that_logs_json_prints_nothing_else() {
    let (_dir, data) = data_dir();
    let mut running =
        Running::spawn(start_command(&data).args(["--log-format", "json"]).stderr(Stdio::piped()));
    let mut log = BufReader::new(running.child.stderr.take().unwrap()).lines();
    let ready = log.by_ref().find_map(|line| {
        let line: serde_json::Value = serde_json::from_str(&line.unwrap()).unwrap();
        (line["fields"]["message"] == "ready").then_some(line)
    });
    let addr = ready.unwrap()["fields"]["client"].as_str().unwrap().to_owned();
    output_of(&format!("alluvium status --addr {addr}"));
    assert_eq!(running.stop(Signal::SIGTERM), Some(0));
    let mut printed = String::new();
    running.out.read_to_string(&mut printed).unwrap();
    assert_eq!(printed, "");
}
