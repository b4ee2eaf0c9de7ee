//! The `alluvium` binary. Parses the command line, then starts a node or runs a client command.

mod commands;
mod demo;
mod recovery;
mod salvage;
mod startup;

use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use alluvium_base::config::{Config, LogFormat, Variables};
use alluvium_cli::command::{Cli, ClientCommand, Command};
use alluvium_cli::error::Exit;
use alluvium_cli::greeting::Greeting;
use clap::Parser;

// Queries and appends allocate on many threads at once, which causes lock contention in the system
// allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let exit = match Cli::parse().command {
        Command::Start(args) => match args.load(&Variables::from_env()) {
            Ok(config) => return start(config),
            Err(error) => {
                print_error(&error.to_string());
                Exit::Usage
            }
        },
        Command::Demo(args) => match demo::run(&args, std::env::current_exe(), is_plain()) {
            Ok(()) => Exit::Done,
            Err(error) => {
                print_error(&format!("{error:#}"));
                Exit::Failed
            }
        },
        Command::Client(command) => {
            // A load frees its batches in bursts, and allocates as many again at once.
            if matches!(command, ClientCommand::Ingest(_)) {
                startup::heap::retain_freed_memory();
            }
            alluvium_cli::command::run(command, &commands::SERVER_COMMANDS)
        }
    };
    ExitCode::from(exit.code())
}

/// Returns true if the user has disabled colored output by the common convention.
fn is_plain() -> bool {
    std::env::var_os("NO_COLOR").is_some()
}

fn start(config: Config) -> ExitCode {
    let traces = alluvium_base::logging::start(&config.log, config.tracing.as_ref(), is_plain());
    // Log collectors often merge both output streams, and expect nothing but JSON.
    let is_greeted = config.log.format == LogFormat::Text;
    let while_serving = |greeting: Greeting| async move {
        if is_greeted {
            greeting.print();
        }
        std::future::pending::<()>().await;
    };
    match startup::run(config, traces, Box::new(|greeting| Box::pin(while_serving(greeting)))) {
        Ok(startup::Ended::Stopped) => ExitCode::from(Exit::Done.code()),
        Ok(startup::Ended::Restart) => {
            print_error(&format!("cannot restart: {}", restart()));
            ExitCode::from(Exit::Failed.code())
        }
        Err(error) => {
            print_error(&format!("{error:#}"));
            let is_expelled = error.is::<startup::Expelled>();
            let exit = if is_expelled { Exit::Expelled } else { Exit::Failed };
            ExitCode::from(exit.code())
        }
    }
}

/// Replaces this process with a new run of the same command, so that a node repairs itself even
/// without a supervisor. Returns only if that fails.
fn restart() -> std::io::Error {
    match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

#[allow(clippy::print_stderr, reason = "logging may not be running")]
fn print_error(message: &str) {
    eprintln!("error: {message}");
}
