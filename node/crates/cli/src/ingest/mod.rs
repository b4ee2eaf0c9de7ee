//! `alluvium ingest`: appends the rows of files to a stream exactly once.
//!
//! The files form one sequence of rows, which is split into batches. A batch's position is the
//! number of rows up to its end plus their checksum, and the node stores it with the batch. With
//! `--producer NAME`, a later run resumes from the stored position. Rerunning therefore completes
//! an interrupted ingest and adds nothing to a finished one. An input that begins with different
//! rows is rejected before anything is appended.
//!
//! Invariant: a batch's end depends only on its start, the rows and `--batch-rows`, never on
//! timing. A batch that some partitions already hold is therefore resent unchanged.

mod args;
pub(crate) mod batches;
mod create;
mod dead_letters;
mod dry_run;
mod files;
pub(crate) mod input;
mod json_rows;
mod position;
mod progress;
mod run;
mod stalls;
mod target;

use alluvium_core::meta::check_table_name;

use self::files::Files;
use self::target::Target;
use crate::error::{CliError, say_notice};
use crate::output::print;

pub use self::args::IngestArgs;
pub(crate) use self::target::stream_schema;

/// Runs `alluvium ingest`.
pub async fn run(args: &IngestArgs) -> Result<(), CliError> {
    let new_stream = args.new_stream.create.then_some(&args.stream);
    for name in new_stream.into_iter().chain(&args.dead_letters) {
        check_table_name(name).map_err(|error| CliError::Usage(error.to_string()))?;
    }
    if args.dead_letters.as_ref() == Some(&args.stream) {
        return Err(CliError::Usage("--dead-letters must name another table".into()));
    }
    let mut files = Files::new(&args.files, args.read.options()?)?;
    files.options.keep_going = args.dry_run || args.dead_letters.is_some();
    if args.dry_run {
        return check_only(args, files).await;
    }
    let client = args.connect.connect().await?;
    if args.new_stream.create {
        create::create(&client, args, &mut files).await?;
    }
    let target = Target::fetch(&client, &args.stream).await?;
    if let Some(table) = &args.dead_letters {
        dead_letters::prepare_table(&client, table).await?;
    }
    let summary = run::append(&client, args, target, files).await?;
    print(&format!("{summary}\n"))
}

/// Checks the input against the stream, or against the one that `--create` would make.
async fn check_only(args: &IngestArgs, mut files: Files) -> Result<(), CliError> {
    let schema = if args.new_stream.create {
        let definition = create::infer(args, &mut files)?;
        create::print_statement(&definition)?;
        definition.schema
    } else {
        let client = args.connect.connect().await?;
        let target = Target::fetch(&client, &args.stream).await?;
        if target::has_policies(&client, &target.name).await? {
            say_notice(&format!(
                "--dry-run sends no rows to the node, so row policies are not checked; to check \
                 them, post the file to /v1/streams/{}/load?dry_run=true",
                target.name
            ));
        }
        target.schema
    };
    dry_run::report(&dry_run::check(&mut files, &schema)?)
}
