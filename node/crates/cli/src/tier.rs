//! `alluvium tier claim`: gives a directory of tiered storage to a cluster.
//!
//! The command needs no node. It replaces the owner's record, which the nodes keep reading.

use alluvium_connectors::{ConnectorError, TierClient, TierDirectory};
use clap::{Args, Subcommand};

use crate::error::CliError;
use crate::output::print;

/// Arguments of `alluvium tier`.
#[derive(Clone, Debug, Args)]
pub struct TierArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: TierCommand,
}

/// Subcommands of `alluvium tier`.
#[derive(Clone, Debug, Subcommand)]
pub enum TierCommand {
    /// Give a directory of tiered storage to a recovered or copied cluster
    ///
    /// That cluster then deletes the objects there that it does not need, including those which the
    /// former owner uploaded later. Never use it for a copy of a cluster that still runs. The
    /// report of `recover` and the log of a node show the arguments.
    Claim(ClaimArgs),
}

/// Arguments of `alluvium tier claim`.
#[derive(Clone, Debug, Args)]
pub struct ClaimArgs {
    /// The nodes' --tier-url
    pub url: String,
    /// Name of the directory below the URL
    #[arg(long, value_name = "NAME", value_parser = parse_directory)]
    pub directory: u64,
    /// Id of the cluster that becomes its owner
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    pub cluster_id: u128,
    /// Create the directory if the store does not have it, because all its objects are lost
    #[arg(long)]
    pub empty: bool,
}

/// Runs `alluvium tier`.
pub async fn run(args: &TierArgs) -> Result<(), CliError> {
    let TierCommand::Claim(args) = &args.command;
    let url = &args.url;
    let failed = |error: ConnectorError| CliError::Failed(format!("{url}: {error}"));
    let client = TierClient::open(url).await.map_err(failed)?;
    let directory = TierDirectory { token: args.directory, cluster: args.cluster_id };
    if !args.empty && client.list(&directory.to_string()).await.map_err(failed)?.is_empty() {
        return Err(CliError::Failed(format!(
            "{url} does not have directory {directory}; check both, or pass --empty to create it"
        )));
    }
    let former = client.owner(directory).await.map_err(failed)?;
    client.take_over(directory).await.map_err(failed)?;
    print(&format!(
        "directory {directory} belongs to cluster {:032x}; its former owner: {}\n",
        args.cluster_id,
        former.as_deref().unwrap_or("none")
    ))
}

fn parse_directory(text: &str) -> Result<u64, &'static str> {
    let token = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    token.ok_or("expected 16 hexadecimal digits")
}

fn parse_cluster_id(text: &str) -> Result<u128, &'static str> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    id.ok_or("expected 32 hexadecimal digits")
}
