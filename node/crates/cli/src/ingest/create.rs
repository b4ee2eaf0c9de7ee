//! `--create`: creates a stream with the columns of the input.

use alluvium_client::Client;
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::print::escaped_lines;
use alluvium_formats::sql::ddl;

use super::args::IngestArgs;
use super::files::Files;
use super::{dry_run, target};
use crate::error::CliError;
use crate::output::print;

/// Reads the files and returns the definition of a stream for them.
pub fn infer(args: &IngestArgs, files: &mut Files) -> Result<StreamDefinition, CliError> {
    let stream = files.infer()?.stream(&args.stream, &args.new_stream.options());
    Ok(stream.map_err(|error| CliError::Failed(error.to_string()))?.definition)
}

/// Prints the statement that creates a stream.
pub fn print_statement(definition: &StreamDefinition) -> Result<(), CliError> {
    print(&format!("{};\n", escaped_lines(&ddl::create_stream(definition))))
}

/// Creates the stream. With `--producer`, an existing stream is taken for that of an earlier run.
pub async fn create(client: &Client, args: &IngestArgs, files: &mut Files) -> Result<(), CliError> {
    let exists = target::exists(client, &args.stream).await?;
    if exists && args.producer.is_none() {
        return Err(CliError::Failed(format!(
            "stream \"{}\" already exists; leave out --create to append to it",
            args.stream
        )));
    }
    // A rerun infers too, so that it reads dates in the same order as the first run.
    let definition = infer(args, files)?;
    if exists {
        return Ok(());
    }
    // A load that would stop at a bad row leaves no stream behind. A pipe cannot be read twice.
    if !files.options.keep_going && files.bytes_total().is_some() {
        dry_run::check(files, &definition.schema)
            .map_err(|error| CliError::Failed(format!("{error}; the stream was not created")))?;
    }
    print_statement(&definition)?;
    target::execute(client, &ddl::create_stream(&definition)).await
}
