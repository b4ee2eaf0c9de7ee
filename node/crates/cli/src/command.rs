//! The top-level commands and their dispatch.
//!
//! The binary runs `start` and `demo` itself and supplies [`ServerCommands`]. The other commands
//! use only a node's public API, so any application can do what they do.

use std::io::Write;

use clap::{CommandFactory, Parser, Subcommand};
use tokio::runtime::Runtime;

use crate::error::{CliError, Exit, say};
use crate::{
    backup, cert, check, debug, demo, generate, ingest, node, recover, sql, start, status, tier,
    top,
};

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "alluvium",
    version,
    about = "An event log with SQL queries and materialized views"
)]
#[command(arg_required_else_help = true, max_term_width = 100)]
pub struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// A subcommand of `alluvium`.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "constructed once per process")]
pub enum Command {
    /// Start a node (by default, a single-node cluster in ./alluvium-data)
    Start(start::StartArgs),
    /// Start a temporary node with sample events flowing into views, or an application
    ///
    /// The node listens on loopback, and ignores the configuration and the ALLUVIUM_ variables. Its
    /// data is deleted when it stops.
    Demo(demo::DemoArgs),
    /// Any other command.
    #[command(flatten)]
    Client(ClientCommand),
}

/// The commands that do not run a node.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Open an interactive SQL shell, or run statements with -c or -f
    Sql(sql::SqlArgs),
    /// Append rows from files to a stream
    Ingest(Box<ingest::IngestArgs>),
    /// Show the status of a node and its cluster
    Status(status::StatusArgs),
    /// Monitor nodes, streams, views and queries, and cancel queries
    Top(top::TopArgs),
    /// List, drain and decommission nodes
    Node(node::NodeArgs),
    /// Initialize a cluster on a node that is waiting for its seeds; accepts the flags of `start`
    Init(start::InitArgs),
    /// Create, list and restore backups
    Backup(backup::BackupArgs),
    /// Make a one-node cluster from a stopped node's data directory, after data was lost
    ///
    /// Use it on a survivor after a majority of the disks is lost, or on a single node whose log
    /// has lost its end. It prints what may be missing. Never start the other nodes of the old
    /// cluster again.
    Recover(recover::RecoverArgs),
    /// Manage tiered storage
    Tier(tier::TierArgs),
    /// Create, list and revoke TLS certificates
    Cert(cert::CertArgs),
    /// Check that this machine can run a node; accepts the flags of `start`
    Check(check::CheckArgs),
    /// Collect diagnostics for troubleshooting
    Debug(debug::DebugArgs),
    /// Generate shell completions, man pages, and monitoring and deployment files
    Generate(generate::GenerateArgs),
    /// Print the version
    Version,
}

/// The commands that use the peer protocol or the store. The binary supplies them, so that this
/// crate builds and tests without RocksDB.
#[derive(Clone, Copy, Debug)]
pub struct ServerCommands {
    /// Runs `alluvium init`.
    pub init: fn(&Runtime, &start::InitArgs) -> Result<(), CliError>,
    /// Runs `alluvium backup restore`.
    pub restore: backup::Restore,
    /// Runs `alluvium recover`.
    pub recover: recover::Recover,
}

/// Runs a command, reports any error and returns the exit status.
pub fn run(command: ClientCommand, server: &ServerCommands) -> Exit {
    // The main thread reads input and prints. One worker thread handles network I/O.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            say(&format!("error: start the runtime: {error}"));
            return Exit::Failed;
        }
    };
    let done = match command {
        ClientCommand::Sql(args) => sql::run(&runtime, &args),
        ClientCommand::Ingest(args) => runtime.block_on(ingest::run(&args)),
        ClientCommand::Status(args) => runtime.block_on(status::run(&args)),
        ClientCommand::Top(args) => runtime.block_on(top::run(&args)),
        ClientCommand::Node(args) => runtime.block_on(node::run(&args)),
        ClientCommand::Init(args) => (server.init)(&runtime, &args),
        ClientCommand::Backup(args) => backup::run(&runtime, &args, server.restore),
        ClientCommand::Recover(args) => recover::run(&args, server.recover),
        ClientCommand::Tier(args) => runtime.block_on(tier::run(&args)),
        ClientCommand::Cert(args) => cert::run(&runtime, &args),
        ClientCommand::Check(args) => runtime.block_on(check::run(&args)),
        ClientCommand::Debug(args) => runtime.block_on(debug::run(&args)),
        ClientCommand::Generate(args) => runtime.block_on(generate::run(&args, Cli::command())),
        ClientCommand::Version => version(),
    };
    match done {
        Ok(()) => Exit::Done,
        Err(error) => {
            error.report();
            error.exit()
        }
    }
}

fn version() -> Result<(), CliError> {
    writeln!(std::io::stdout().lock(), "alluvium {}", env!("CARGO_PKG_VERSION"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use alluvium_client::{ClientError, Retry};

    use super::*;

    #[test]
    fn the_commands_are_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn errors_map_to_exit_codes() {
        let no_node = ClientError::NoNode { addr: "127.0.0.1:1".into() };
        let gone = ClientError::Broken { addr: "127.0.0.1:1".into(), reason: "reset".into() };
        let refused = ClientError::Refused { message: "no".into(), retry: Retry::Never };
        let pipe = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let cases = [
            (CliError::Usage("x".into()), 2),
            (CliError::Client(no_node), 3),
            (CliError::Client(gone), 3),
            (CliError::Script { text: "a.sql:1: x".into(), exit: Exit::NoNode }, 3),
            (CliError::Client(refused), 1),
            (CliError::Client(ClientError::BadAddress { addr: "x".into() }), 2),
            (CliError::Failed("x".into()), 1),
            (CliError::Output(pipe), 0),
        ];
        for (error, code) in cases {
            assert_eq!(error.exit().code(), code, "{error}");
        }
    }

    #[test]
    fn connection_errors_include_a_hint() {
        let no_node = CliError::Client(ClientError::NoNode { addr: "127.0.0.1:1".into() });
        assert_eq!(
            no_node.to_string(),
            "no node answers at 127.0.0.1:1; start one with `alluvium start`, or specify one with \
             --addr"
        );
        let (addr, reason) = ("127.0.0.1:1".to_owned(), "reset".to_owned());
        let unanswered = CliError::Client(ClientError::Unanswered { addr, reason });
        assert!(unanswered.to_string().contains("--certs-dir"), "{unanswered}");
    }

    #[test]
    fn clients_take_an_address() {
        let cli = Cli::try_parse_from(["alluvium", "status", "--addr", "h:1"]).unwrap();
        let Command::Client(ClientCommand::Status(status)) = cli.command else { panic!("{cli:?}") };
        assert_eq!(status.connect.addr, "h:1");
        assert!(Cli::try_parse_from(["alluvium", "start", "--addr", "h:1"]).is_err());
    }
}
