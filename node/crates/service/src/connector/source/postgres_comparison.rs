//! Makes a table equal to a remote one by comparing all rows, and writing those that differ.
//!
//! Only hashes are held in memory: one for each local row, and one for each remote key.

use std::collections::HashSet;
use std::time::Duration;

use alluvium_connectors::postgres::Connection;
use alluvium_core::schema::Column;
use alluvium_formats::columns::log_type;
use alluvium_formats::sql::ddl;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::{cast, filter_record_batch};
use arrow::row::{RowConverter, SortField};
use futures::TryStreamExt;
use xxhash_rust::xxh3::xxh3_128;

use super::writer::{Writer, with_deletions};
use crate::connector::task::{Result, Task};

/// Runs a source in the mode `poll`.
pub(in crate::connector) async fn poll(task: &Task, interval: Duration) -> Result<()> {
    let mut writer = Writer::open_settled(task, &task.link.local).await?;
    loop {
        let row_count = reconcile(task, &task.connect().await?, &mut writer).await?;
        task.reached(format!("{row_count} rows"), None);
        tokio::time::sleep(interval).await;
    }
}

/// Copies the rows that the connection sees, and returns their number. The batches have position 0.
async fn reconcile(task: &Task, connection: &Connection, writer: &mut Writer) -> Result<usize> {
    let columns: Vec<Column> = task.stream()?.definition.schema.input_columns().cloned().collect();
    let key: Vec<usize> = (0..columns.len()).filter(|at| columns[*at].options.is_key).collect();
    let key_columns: Vec<Column> = key.iter().map(|at| columns[*at].clone()).collect();
    let table = task.describe(connection).await?;

    let (mut local, mut own_rows) =
        (HashSet::new(), task.query(&select(task, &columns)).await?.batches);
    while let Some(rows) = own_rows.try_next().await? {
        local.extend(hashes(&rows, &columns)?);
    }

    let (mut remote, mut keys, mut row_count) =
        (connection.copy(&table, &columns).await?, HashSet::new(), 0);
    let had_rows = !local.is_empty();
    while let Some(rows) = remote.try_next().await? {
        row_count += rows.num_rows();
        if had_rows {
            keys.extend(hashes(&rows.project(&key)?, &key_columns)?);
        }
        let differing = those(&rows, &columns, |hash| !local.remove(&hash))?;
        if differing.num_rows() != 0 {
            writer.append(differing, 0).await?;
        }
    }

    // The local rows that are left were either replaced, or have no remote key.
    if !local.is_empty() {
        let mut own_keys = task.query(&select(task, &key_columns)).await?.batches;
        while let Some(rows) = own_keys.try_next().await? {
            let gone = those(&rows, &key_columns, |hash| !keys.contains(&hash))?;
            if gone.num_rows() != 0 {
                writer.append(with_deletions(&gone, vec![true; gone.num_rows()])?, 0).await?;
            }
        }
    }
    Ok(row_count)
}

fn select(task: &Task, columns: &[Column]) -> String {
    let names: Vec<String> = columns.iter().map(|column| ddl::name(&column.name)).collect();
    format!("SELECT {} FROM {}", names.join(", "), ddl::qualified(&task.link.local))
}

/// Returns the rows whose hashes pass a test.
fn those(
    rows: &RecordBatch,
    columns: &[Column],
    passes: impl FnMut(u128) -> bool,
) -> Result<RecordBatch> {
    let passing: Vec<bool> = hashes(rows, columns)?.into_iter().map(passes).collect();
    Ok(filter_record_batch(rows, &BooleanArray::from(passing))?)
}

fn hashes(rows: &RecordBatch, columns: &[Column]) -> Result<Vec<u128>> {
    let types = || columns.iter().map(|column| log_type(&column.column_type));
    let values = rows.columns().iter().zip(types()).map(|(values, of)| cast(values, &of));
    let values = values.collect::<std::result::Result<Vec<_>, _>>()?;
    let encoded =
        RowConverter::new(types().map(SortField::new).collect())?.convert_columns(&values)?;
    Ok(encoded.iter().map(|row| xxh3_128(row.data())).collect())
}
