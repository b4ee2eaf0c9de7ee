//! Turns rows of text into record batches.

use std::sync::Arc;

use alluvium_core::schema::Column;
use alluvium_formats::columns::field;
use alluvium_formats::rows::{ValueStyle, parse_texts};
use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::Schema;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio_postgres::SimpleQueryMessage;

use super::{Connection, RemoteColumn, RemoteTable, identifier};
use crate::{ConnectorError, Result};

/// The number of rows, and the size of their text, from which a batch takes no more.
const BATCH_ROWS: usize = 8_192;
const BATCH_BYTES: usize = 2 << 20;

/// The values of a row as text.
pub type Row = Vec<Option<String>>;

/// The rows of a batch that is being filled.
#[derive(Debug)]
pub struct TextRows {
    /// The name of the table in errors.
    table: String,
    columns: Vec<Column>,
    rows: Vec<Row>,
    bytes: usize,
}

impl TextRows {
    /// Starts the batches of some columns of a table.
    #[must_use]
    pub fn new(table: &RemoteTable, columns: Vec<Column>) -> TextRows {
        TextRows { table: table.sql.clone(), columns, rows: Vec::new(), bytes: 0 }
    }

    /// Adds a row.
    pub fn push(&mut self, row: Row) {
        let values =
            row.iter().map(|value| size_of::<u64>() + value.as_ref().map_or(0, String::len));
        self.bytes += values.sum::<usize>();
        self.rows.push(row);
    }

    /// Returns true if the batch has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns true if the batch takes no more rows.
    #[must_use]
    pub fn is_full(&self) -> bool {
        BATCH_ROWS <= self.rows.len() || BATCH_BYTES <= self.bytes
    }

    /// Parses and removes the rows. All fields are nullable.
    pub fn take(&mut self) -> Result<RecordBatch> {
        let rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        let arrays = self.columns.iter().enumerate().map(|(at, column)| {
            let texts = rows.iter().map(|row| row.get(at).and_then(Option::as_deref));
            parse_texts(texts, column, &ValueStyle::STANDARD).map_err(|bad| {
                let (table, reason) = (&self.table, bad.reason);
                ConnectorError::Invalid(format!("column \"{}\" of {table}: {reason}", bad.column))
            })
        });
        let fields = self.columns.iter().map(|it| field(&it.name, &it.column_type, true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        Ok(RecordBatch::try_new_with_options(schema, arrays.collect::<Result<_>>()?, &options)?)
    }
}

impl Connection {
    /// Runs a query, and returns its rows as they arrive.
    pub async fn batches(
        &self,
        sql: &str,
        batch: TextRows,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        Ok(batches(self.rows(sql).await?, batch))
    }

    /// Reads some columns of a whole table.
    pub async fn copy(
        &self,
        table: &RemoteTable,
        columns: &[Column],
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let remote: Vec<RemoteColumn> = table.matching(columns)?.into_iter().cloned().collect();
        let rows =
            self.rows(&select(table, &remote)).await?.map_ok(move |row| unpadded(&remote, row));
        Ok(batches(rows.boxed(), TextRows::new(table, columns.to_vec())))
    }

    async fn rows(&self, sql: &str) -> Result<BoxStream<'static, Result<Row>>> {
        let messages = self.client.simple_query_raw(sql).await.map_err(|it| self.failed(&it))?;
        let settings = self.settings.clone();
        let messages = messages.map_err(move |error| super::connection::failed(&settings, &error));
        Ok(messages.try_filter_map(|message| std::future::ready(Ok(row_of(message)))).boxed())
    }
}

pub(super) fn row_of(message: SimpleQueryMessage) -> Option<Row> {
    let SimpleQueryMessage::Row(row) = message else { return None };
    Some((0..row.len()).map(|at| row.get(at).map(str::to_owned)).collect())
}

fn select(table: &RemoteTable, columns: &[RemoteColumn]) -> String {
    let names: Vec<String> = columns.iter().map(|column| identifier(&column.name)).collect();
    format!("SELECT {} FROM {}", names.join(", "), table.sql)
}

fn unpadded(columns: &[RemoteColumn], row: Row) -> Row {
    columns.iter().zip(row).map(|(column, text)| text.map(|text| column.unpadded(text))).collect()
}

fn batches(
    rows: BoxStream<'static, Result<Row>>,
    batch: TextRows,
) -> BoxStream<'static, Result<RecordBatch>> {
    let batches = stream::try_unfold((rows.fuse(), batch), |(mut rows, mut batch)| async move {
        while !batch.is_full()
            && let Some(row) = rows.try_next().await?
        {
            batch.push(row);
        }
        if batch.is_empty() { Ok(None) } else { Ok(Some((batch.take()?, (rows, batch)))) }
    });
    batches.boxed()
}
