//! `alluvium recover`: makes a one-node cluster from the data directory of a stopped node.
//!
//! The work needs the store, so the binary supplies it as [`Recover`].

use std::path::PathBuf;

use clap::Args;

use crate::error::CliError;
use crate::output::print;

/// Arguments of `alluvium recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// Data directory of the surviving node, which must be stopped
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Report what may be missing, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// Recovers a data directory and returns a report of what may be missing.
pub type Recover = fn(&RecoverArgs) -> Result<String, CliError>;

/// Runs `alluvium recover`.
pub fn run(args: &RecoverArgs, recover: Recover) -> Result<(), CliError> {
    let report = recover(args)?;
    print(&format!("{}\n", report.trim_end()))
}
