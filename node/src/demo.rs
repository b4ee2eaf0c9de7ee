//! `alluvium demo`: runs a node in a temporary directory for [`alluvium_cli::demo`].

use std::fs::Permissions;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use alluvium_base::config::{self, Config, Flags, Variables};
use alluvium_cli::demo::{DemoArgs, application};
use alluvium_cli::greeting::Greeting;
use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};

use crate::startup::{self, Ended};

/// The settings that differ from the defaults.
const SETTINGS: [(&str, &str); 5] = [
    ("name", "demo"),
    ("log", "warn,audit=off"),
    ("peer_listen", "127.0.0.1:0"),
    // These two limit the disk space that statements and dropped streams take.
    ("spill_bytes", "512MB"),
    ("undrop_window", "0s"),
];

/// Runs the demo until its time is up or it is interrupted, and deletes its data.
/// `program` is the path of this binary, which only an application needs.
pub fn run(args: &DemoArgs, program: std::io::Result<PathBuf>, plain: bool) -> anyhow::Result<()> {
    // The node handles signals only once its store is open. One that came earlier would kill the
    // process and leave the directory behind.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let interrupted = runtime.block_on(async { interruption() }).context("handle signals")?;

    let dir = tempfile::Builder::new()
        .prefix("alluvium-demo-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .context("create a temporary directory; TMPDIR chooses its place")?;
    if let Some(name) = args.application {
        let program = program.context("find the path of this program")?;
        runtime.block_on(application::run(
            name,
            &program,
            dir.path(),
            args.duration,
            interrupted,
        ))?;
        return dir.close().context("delete the demo's data");
    }

    let config = configure(dir.path())?;
    let traces = alluvium_base::logging::start(&config.log, None, plain);
    let mut shown = Ok(());
    let show = async |greeting: Greeting| {
        tokio::select! {
            () = interrupted => {}
            done = alluvium_cli::demo::run(args, &greeting) => shown = done,
        }
    };
    let ended = startup::run(config, traces, Box::new(|greeting| Box::pin(show(greeting))))?;
    anyhow::ensure!(ended == Ended::Stopped, "the demo's data is damaged; start it again");
    shown?;
    dir.close().context("delete the demo's data")
}

/// Catches Ctrl-C, SIGTERM and the closing of the terminal from now on. The future ends with the
/// first of them.
fn interruption() -> std::io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Returns the node's configuration, with the default ports where they are free.
fn configure(dir: &Path) -> anyhow::Result<Config> {
    let flags = Flags::from(SETTINGS.map(|(key, value)| (key, value.to_owned())));
    let mut config = config::load(&flags, &Variables::default())?;
    config.data_dir = dir.join("data");
    for addr in [&mut config.listen, &mut config.http_listen, &mut config.pg_listen] {
        if TcpListener::bind(*addr).is_err() {
            addr.set_port(0);
        }
    }
    Ok(config)
}
