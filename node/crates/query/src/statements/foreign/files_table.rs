//! Prepares the table in which a source records its files.
//!
//! The table outlives its source, so that a new source of the same name loads no file twice.

use alluvium_core::stream::Stream;
use alluvium_formats::sql::ddl::qualified;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::foreign::parse_columns;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;

use crate::context::Context;
use crate::statements::foreign::links;

/// The columns of the table, without its key.
const COLUMNS: &str = "path TEXT, version TEXT, state TEXT, rows BIGINT, updated_at TIMESTAMPTZ, \
    first_batch BIGINT, batch_rows BIGINT";

/// Returns the statements that prepare the table `name` for a new source into `target`, and
/// notices about the files that it has already.
pub(crate) async fn prepare_files_table(
    context: &Context,
    name: &str,
    target: &str,
) -> Result<(Vec<String>, Vec<String>), SqlError> {
    let catalog = context.host.catalog();
    let table = qualified(name);
    let Some(existing) = catalog.get(name) else {
        let columns = COLUMNS.replacen(',', " PRIMARY KEY,", 1);
        return Ok((vec![format!("CREATE TABLE {table} ({columns})")], Vec::new()));
    };
    context.check_owned(name)?;
    check_columns(existing)?;
    let recorded = count_rows(context, &table).await?;
    if recorded == 0 {
        return Ok((Vec::new(), Vec::new()));
    }

    // The records say nothing about a target that has been emptied or created anew.
    let is_kept = match catalog.get(target) {
        Some(stream) => has_loaded_rows(context, existing, stream).await?,
        None => false,
    };
    if !is_kept {
        return Ok((vec![format!("DELETE FROM {table}")], Vec::new()));
    }
    let mut notices = vec![format!(
        "the files that {name} lists ({recorded}) are not loaded again; to load them, drop \
         that table before you create the source"
    )];

    // Only the former source's producer knew how far an interrupted load had come.
    let loading = "WHERE state = 'loading'";
    if count_rows(context, &format!("{table} {loading}")).await? == 0 {
        return Ok((Vec::new(), notices));
    }
    notices.push(format!("a file was only partly loaded; {name} lists it as incomplete"));
    Ok((vec![format!("UPDATE {table} SET state = 'incomplete' {loading}")], notices))
}

/// Returns true if a stream has rows, and has not been created since the last record.
async fn has_loaded_rows(
    context: &Context,
    files: &Stream,
    target: &Stream,
) -> Result<bool, SqlError> {
    // Ids count up. A target that was created with the table needs no comparison of clocks.
    if files.id.0 + 1 < target.id.0 {
        let later = format!(
            "{} WHERE extract(epoch FROM updated_at) * 1000000 >= {}",
            qualified(&files.definition.name),
            target.created_at.0
        );
        if count_rows(context, &later).await? == 0 {
            return Ok(false);
        }
    }
    // A role that cannot read all of the target cannot tell that it is empty.
    let name = &target.definition.name;
    if context.check_read(name).is_err() || !context.rights().sees_all(name) {
        return Ok(true);
    }
    Ok(count_rows(context, &format!("(SELECT 1 FROM {} LIMIT 1) t", qualified(name))).await? != 0)
}

async fn count_rows(context: &Context, from: &str) -> Result<i64, SqlError> {
    let batches =
        links::run_sql(context, &format!("SELECT count(*) FROM {from}")).await?.collect().await?;
    let counts = batches.iter().map(|rows| rows.column(0).as_primitive::<Int64Type>());
    Ok(counts.flat_map(|counts| counts.values()).sum())
}

/// Checks that a table was made to record files.
fn check_columns(table: &Stream) -> Result<(), SqlError> {
    let schema = &table.definition.schema;
    let has_all = parse_columns(COLUMNS)?.iter().all(|wanted| {
        schema.position(&wanted.name).map(|at| &schema.columns()[at]).is_some_and(|own| {
            own.column_type == wanted.column_type && own.options.is_key == (own.name == "path")
        })
    });
    if has_all {
        return Ok(());
    }
    Err(SqlError::already_exists(format!(
        "\"{}\" exists already, and is not a table of loaded files; rename it, or give the \
             source another name",
        table.definition.name
    )))
}
