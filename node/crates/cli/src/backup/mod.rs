//! `alluvium backup`: copies a cluster's data to external storage, and restores it as a new
//! cluster or as single streams.
//!
//! Reading order: `manifest` describes one backup, `folder` lays out backups that share files,
//! `location` abstracts over `disk` and `cloud` storage, and `create` writes a backup. `history`
//! warns of views without state, and `stream` restores one stream. The binary supplies [`Restore`],
//! which needs the store.

mod cloud;
mod create;
mod detach;
mod disk;
pub mod folder;
mod history;
mod location;
pub mod manifest;
pub mod stream;

use std::path::PathBuf;
use std::time::Duration;

use alluvium_base::config::size::{format_bytes, parse_duration};
use alluvium_connectors::postgres::replication::{LEFTOVER_HARM, remote_name, removal};
use clap::{Args, Subcommand};
use comfy_table::{CellAlignment, Table, presets};
use serde_json::json;
use tokio::runtime::Runtime;

use self::folder::{Folder, ListedBackup};
use self::manifest::Manifest;
use crate::connect::ConnectArgs;
use crate::error::CliError;
use crate::output::{Output, OutputArgs, print};
use crate::status::format_count;

/// Arguments of `alluvium backup`.
#[derive(Clone, Debug, Args)]
pub struct BackupArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: BackupCommand,
    /// Output options.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Subcommands of `alluvium backup`.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Back up the cluster, copying only the files that earlier backups in the folder lack
    Create(CreateArgs),
    /// List the backups in a folder, oldest first
    List(ListArgs),
    /// Restore a backup into the data directory of a new cluster, or one stream into a running one
    Restore(RestoreArgs),
}

/// Arguments of `alluvium backup create`.
#[derive(Clone, Debug, Args)]
pub struct CreateArgs {
    /// Connection options for any node of the cluster.
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Backup location: a directory (created if missing), s3://BUCKET/PREFIX or
    /// az://CONTAINER/PREFIX
    pub folder: PathBuf,
    /// Leave out the state of views; a restore then builds them from the retained events
    #[arg(long)]
    pub without_view_state: bool,
    /// Keep running, and back up again this long after each backup, such as 6h; a failure ends the
    /// command
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    pub every: Option<Duration>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text)?;
    (Duration::from_secs(1) <= interval).then_some(interval).ok_or("must be at least 1s".into())
}

/// Arguments of `alluvium backup list`.
#[derive(Clone, Debug, Args)]
pub struct ListArgs {
    /// Backup location: a directory, s3://BUCKET/PREFIX or az://CONTAINER/PREFIX
    pub folder: PathBuf,
    /// Read every file and verify its checksum
    #[arg(long)]
    pub verify: bool,
}

/// Arguments of `alluvium backup restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// Backup location: a directory, s3://BUCKET/PREFIX or az://CONTAINER/PREFIX
    pub folder: PathBuf,
    /// Backup to restore, as shown by `list` [default: the newest]
    #[arg(long, value_name = "BACKUP")]
    pub backup: Option<String>,
    /// Data directory of the new cluster's first node; must be empty or not exist
    #[arg(long, env = "ALLUVIUM_DATA_DIR", value_name = "DIR", default_value = "alluvium-data")]
    pub data_dir: PathBuf,
    /// Restore only this stream, into the running cluster at --addr instead of a data directory
    #[arg(long, value_name = "NAME")]
    pub stream: Option<String>,
    /// Name of the restored stream [default: its name in the backup]
    #[arg(long = "as", value_name = "NEW", requires = "stream")]
    pub new_name: Option<String>,
    /// Connection options, used with `--stream`.
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// Restores a data directory or one stream from a backup, and returns the manifest of that backup.
pub type Restore = fn(&Runtime, &RestoreArgs) -> Result<Manifest, CliError>;

/// Runs `alluvium backup`.
pub fn run(runtime: &Runtime, args: &BackupArgs, restore: Restore) -> Result<(), CliError> {
    let text = match &args.command {
        BackupCommand::Create(create) => loop {
            let created = runtime.block_on(create::create(create))?;
            let text = match args.output.format {
                Output::Json => format!("{}\n", created.to_json()),
                Output::Table => created.to_string(),
            };
            let Some(interval) = create.every else { break text };
            print(&text)?;
            runtime.block_on(async { tokio::time::sleep(interval).await });
        },
        BackupCommand::List(list) => return runtime.block_on(show(list, args.output.format)),
        BackupCommand::Restore(request) => {
            let manifest = restore(runtime, request)?;
            if let Some(name) = &request.stream {
                return print(&stream::report(&manifest, name, request, args.output.format)?);
            }
            warn_of_leftovers(&manifest)?;
            history::warn(&manifest)?;
            let dir = request.data_dir.display();
            match args.output.format {
                Output::Json => format!("{}\n", to_json(&manifest)),
                Output::Table => format!(
                    "restored {} into {dir}: {}\nstart its first node with: alluvium start \
                     --data-dir {dir}\n",
                    manifest.id,
                    summary(&manifest)
                ),
            }
        }
    };
    print(&text)
}

/// Names what the sources of the original cluster have on their PostgreSQL servers.
fn warn_of_leftovers(manifest: &Manifest) -> Result<(), CliError> {
    for source in manifest.catalog()?.foreign().values() {
        let Some(link) = source.replication_link() else { continue };
        crate::error::say(&format!(
            "warning: server \"{}\" keeps the original cluster's replication slot and publication \
             for source \"{}\"; {LEFTOVER_HARM}; if that cluster is gone, run there: {}",
            link.remote.server().unwrap_or_default(),
            source.name,
            removal(&remote_name(&manifest.cluster_id, source.id))
        ));
    }
    Ok(())
}

fn summary(manifest: &Manifest) -> String {
    let (events, bytes) = (format_count(manifest.event_count()), format_bytes(manifest.bytes()));
    format!("{events} events in {} streams, {bytes}", manifest.streams.len())
}

/// Returns the summary of a backup as JSON.
fn to_json(manifest: &Manifest) -> serde_json::Value {
    let streams = manifest.streams.iter().map(|stream| {
        let (name, events) = (&stream.name, stream.event_count());
        json!({ "name": name, "event_count": events, "frontier": stream.frontier })
    });
    json!({
        "backup": manifest.id,
        "created_at": manifest.created_at,
        "cluster_id": manifest.cluster_id,
        "event_count": manifest.event_count(),
        "file_count": manifest.files().count(),
        "bytes": manifest.bytes(),
        "streams": streams.collect::<Vec<_>>(),
    })
}

/// Lists the backups. Returns an error if any is damaged.
async fn show(args: &ListArgs, output: Output) -> Result<(), CliError> {
    let folder = Folder::open(&args.folder).await?;
    let found = folder.backups().await?;
    let damage = folder.damage(&found, args.verify).await;
    let text = match output {
        Output::Json => {
            let rows = found.iter().zip(&damage).map(|(found, damage)| {
                let mut row = match &found.manifest {
                    Ok(manifest) => to_json(manifest),
                    Err(_) => json!({ "backup": found.id }),
                };
                row["verified"] = (args.verify && damage.is_empty()).into();
                row["damage"] = damage.clone().into();
                row
            });
            format!("{}\n", json!({ "backups": rows.collect::<Vec<_>>() }))
        }
        Output::Table => table(&found, &damage, args.verify),
    };
    print(&text)?;
    match damage.iter().flatten().next() {
        None => Ok(()),
        Some(first) => Err(CliError::Failed(first.clone())),
    }
}

fn table(found: &[ListedBackup], damage: &[Vec<String>], is_verified: bool) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["backup", "created", "cluster", "state", "events", "bytes"]);
    for (found, damage) in found.iter().zip(damage) {
        let state = match damage.len() {
            0 if is_verified => "verified".to_owned(),
            0 => "complete".to_owned(),
            count => format!("DAMAGED: {count} files"),
        };
        let Ok(manifest) = &found.manifest else {
            table.add_row([found.id.as_str(), "", "", "DAMAGED: the manifest", "", ""]);
            continue;
        };
        table.add_row([
            manifest.id.clone(),
            manifest.created_at.clone(),
            manifest.cluster_id.chars().take(8).collect(),
            state,
            format_count(manifest.event_count()),
            format_bytes(manifest.bytes()),
        ]);
    }
    for column in table.column_iter_mut().skip(4) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{table}\n")
}
