//! The lifecycle of a node: opens the store, joins a cluster, starts the actors, serves requests
//! and shuts down in order.

pub(crate) mod cluster_name;
mod cluster_version;
mod components;
mod first_admin;
mod healing;
pub(crate) mod heap;
mod join;
mod node_name;
mod presence;
mod ready_file;
mod rediscovery;
mod storage;
mod systemd;

use std::path::Path;
use std::time::Duration;

use actix::System;
use alluvium_base::clock::Stopwatch;
use alluvium_base::config::Config;
use alluvium_base::panic;
use alluvium_base::trace::export::SpanQueue;
use alluvium_base::watchdog::Watchdog;
use alluvium_cli::greeting::Greeting;
use alluvium_net::join_token;
use alluvium_net::tls::Tls;
use alluvium_runtime::replication::lending;
use alluvium_server::listeners;
use alluvium_server::state::ServerState;
use alluvium_service::node::{Node, insecure};
use alluvium_store::nice;
use anyhow::Context;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use self::storage::Storage;

/// The time that requests in flight get to finish at shutdown. Together with the other shutdown
/// timeouts it stays within 10 s, after which many supervisors kill the process.
const DRAIN_MAX: Duration = Duration::from_secs(4);

/// The minimum number of I/O threads. Larger machines get one for every two cores. These threads
/// also decode and partition appends.
const IO_THREADS_MIN: usize = 2;

/// The stack of an I/O or query thread. Plans are walked recursively, and their depth is limited
/// with this much in mind. Only the pages in use take memory.
const STACK_BYTES: usize = 16 << 20;

/// The subdirectory of the data directory to which statements spill.
const SPILL_DIR: &str = "tmp";

/// The node is not, or is no longer, a valid member of its cluster. A restart will not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Expelled(String);

/// The way in which a node's run ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The node received SIGTERM or SIGINT, or its caller had no more use for it.
    Stopped,
    /// A database is corrupt, and the program must start again to repair it.
    Restart,
}

/// Creates the work that the caller of [`run`] does beside the node.
pub type WhileServing<'a> = Box<dyn FnOnce(Greeting) -> LocalBoxFuture<'a, ()> + 'a>;

/// Runs a node until it is told to stop, or must restart. `while_serving` begins when the node is
/// ready, and the node stops if it returns.
pub fn run(
    mut config: Config,
    traces: Option<SpanQueue>,
    while_serving: WhileServing<'_>,
) -> anyhow::Result<Ended> {
    alluvium_base::process::raise_open_file_limit();
    let started = Stopwatch::start();
    abort_on_panic();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    heap::set_up(config.memory.total_bytes, cores);
    let io_threads = IO_THREADS_MIN.max(cores / 2);
    let io = runtime(Builder::new_multi_thread(), "io", io_threads, || nice::set(0))?;
    let storage = Storage::open(&config, cores, &io)?;
    let store = storage.store.clone();
    config.name = node_name::choose(&config, &store)?;
    if let Some(path) = &config.ready_file {
        ready_file::forget(path)?;
    }
    remove_spilled(&config.data_dir.join(SPILL_DIR));

    io.spawn(heap::release_when_due(config.memory.total_bytes));
    if let Some(join) = &config.join_token {
        io.block_on(join_token::fetch(join, &config.name))?;
    }
    let mut builder = Builder::new_multi_thread();
    let watchdog = Watchdog::install(&mut builder);
    let query = runtime(builder, "query", cores, move || {
        nice::set(nice::QUERY);
        // Another worker must go on serving while one waits for the disk.
        if 1 < cores {
            lending::allow();
        }
    })?;
    io.spawn(watchdog.run(query.handle().clone()));
    let served = System::new().block_on(serve(
        &config,
        storage,
        &io,
        &query,
        started,
        traces,
        while_serving,
    ));
    query.shutdown_timeout(Duration::from_secs(1));
    io.shutdown_timeout(Duration::from_secs(1));
    if let Err(error) = store.close() {
        tracing::warn!(%error, "cannot flush the state; the next start will replay the log");
    }
    let served = match served {
        Err(error)
            if store.corruption().is_some()
                && storage::has_peers(&config)
                && !error.is::<Expelled>() =>
        {
            tracing::error!("{error:#}");
            Ok(Ended::Restart)
        }
        served => served,
    };
    if matches!(served, Ok(Ended::Restart)) {
        store.repair_at_next_start();
    }
    tracing::info!("stopped");
    served
}

/// Removes the spill files of an earlier process.
fn remove_spilled(dir: &Path) {
    match std::fs::remove_dir_all(dir) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%error, dir = %dir.display(), "cannot remove old spill files"),
    }
}

fn runtime(
    mut builder: Builder,
    name: &'static str,
    threads: usize,
    on_thread_start: impl Fn() + Send + Sync + 'static,
) -> anyhow::Result<Runtime> {
    builder
        .worker_threads(threads)
        .thread_stack_size(STACK_BYTES)
        .on_thread_start(on_thread_start)
        .thread_name(name)
        .enable_all()
        .build()
        .with_context(|| format!("start the {name} threads"))
}

/// Aborts the process if a thread that owns state panics. An actor's panic would otherwise only
/// close its mailbox, and the node would run on without that partition. A panic in a request or
/// query fails only that request.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        let thread = std::thread::current();
        let alone = matches!(thread.name(), Some("io" | "query")) || panic::is_contained();
        if !alone {
            std::process::abort();
        }
    }));
}

async fn serve(
    config: &Config,
    Storage { store, tier }: Storage,
    io: &Runtime,
    query: &Runtime,
    started: Stopwatch,
    traces: Option<SpanQueue>,
    while_serving: WhileServing<'_>,
) -> anyhow::Result<Ended> {
    // Bind before recovery, so that an address in use is reported immediately.
    let tls = Tls::load(config.tls.clone()).context("read the certificates")?;
    let listeners = listeners::bind_on(io, config).await?;
    let addresses = listeners.addresses()?;
    if !config.insecure.is_empty() {
        tracing::warn!("{}", insecure(&config.insecure));
    }
    let (stop, stopped) = watch::channel(false);
    io.spawn(tls.clone().watch());
    let state = ServerState::new(config, addresses, tls, store.identity()?);
    let (mut servers, mut peers) = listeners::start(&state, listeners, io, &stopped);
    let running = async {
        let state = &state;
        let starting = components::Starting {
            config,
            store,
            tier,
            addresses,
            query,
            started,
            traces,
            io,
            state,
        };
        let node = starting.start().await?;
        if let Some(path) = &config.ready_file {
            ready_file::write(path, &addresses)?;
        }
        report_ready(config, &node.node, started);
        anyhow::Ok(node)
    };
    tokio::pin!(running);
    let greeting = Greeting::new(config, addresses.client, addresses.http, addresses.pg);
    let mut serving = while_serving(greeting);
    let mut signals = Box::pin(systemd::shutdown_signal());
    let mut node: Option<components::Started> = None;
    let mut restart_due = std::future::pending().boxed();
    let ended = loop {
        tokio::select! {
            signal = &mut signals => {
                tracing::info!(signal, "stopping");
                break Ok(Ended::Stopped); }
            up = &mut running, if node.is_none() => {
                restart_due = healing::restart_due(node.insert(up?).node.clone()).boxed();
            }
            () = &mut serving, if node.is_some() => break Ok(Ended::Stopped),
            () = &mut restart_due => {
                tracing::warn!("restarting to repair a corrupt database");
                break Ok(Ended::Restart);
            }
            reason = state.expelled() => {
                tracing::warn!(reason, "stopping");
                break Err(Expelled(reason));
            }
            ended = async { tokio::select! {
                ended = servers.join_next() => ended,
                ended = peers.join_next() => ended,
            } } => {
                let why =
                    ended.map_or_else(|| "no server runs".into(), |ended| format!("{ended:?}"));
                anyhow::bail!("a server stopped unexpectedly: {why}");
            }
        }
    };
    shut_down(node, &ended, &stop, &mut servers).await?;
    Ok(ended?)
}

/// Hands over leadership, finishes the requests in flight and stops the actors.
async fn shut_down(
    node: Option<components::Started>,
    ended: &Result<Ended, Expelled>,
    stop: &watch::Sender<bool>,
    servers: &mut listeners::Servers,
) -> anyhow::Result<()> {
    if !matches!(ended, Ok(Ended::Restart)) {
        systemd::stopping();
    }
    if let Some(started) = &node {
        started.node.stopping.cancel();
        // An expelled node has no leadership that another node would accept from it.
        if ended.is_ok() {
            started.step_down().await;
        }
    }
    // The send fails only if all servers have already stopped.
    let _ = stop.send(true);
    drain(servers).await;
    match node {
        Some(started) => started.stop().await,
        None => Ok(()),
    }
}

fn report_ready(config: &Config, node: &Node, started: Stopwatch) {
    let addresses = node.addresses;
    tracing::info!(
        node = %node.identity.node_id, client = %addresses.client, http = %addresses.http,
        data_dir = %config.data_dir.display(), took_ms = started.elapsed().as_millis(), "ready"
    );
    systemd::ready();
}

/// Waits up to [`DRAIN_MAX`] for requests in flight to finish.
async fn drain(servers: &mut listeners::Servers) {
    let ended = async { while servers.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_MAX, ended).await.is_err() {
        tracing::warn!(waited = ?DRAIN_MAX, "aborting requests in flight");
    }
}
