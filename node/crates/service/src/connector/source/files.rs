//! Loads each file at a location into a stream, once.
//!
//! A file is read twice, so that a bad one loads nothing. Before its first batch, the table of
//! files gets a row with that batch's number. A file always yields the same batches, so an
//! interrupted load goes on with the producer's next number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_connectors::ConnectorError;
use alluvium_connectors::files::{
    Fetched, FileEntry, FileOptions, Store, mark_evidence, path_columns, path_values, read_chunks,
};
use alluvium_core::schema::{Column, StreamSchema};
use alluvium_formats::files::{Chunk, ChunkRows, MarkEvidence, ReadOptions, Source};
use alluvium_formats::sql::ddl;
use alluvium_runtime::ingest::ClientRows;
use arrow::array::{
    ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray, UInt32Array,
};
use arrow::compute::take;
use arrow::datatypes::Int64Type;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};

use super::writer::Writer;
use crate::append::Input;
use crate::connector::task::{Result, Task, TaskError};

/// The most rows and values in a batch. The second is half of what a reader allows, so that added
/// columns do not change the batches of a file that is being loaded.
const BATCH_ROWS: usize = 8_192;
const BATCH_VALUES: usize = 1 << 18;

const LOADING: &str = "loading";

/// A row of the table of files.
struct Record {
    path: String,
    version: String,
    first_batch: i64,
    batch_rows: i64,
}

struct Loader {
    store: Store,
    /// The options, with the decimal marks of the files that have been seen.
    options: FileOptions,
    /// True once the files of the latest listing have been searched for a decimal mark.
    has_searched: bool,
    /// The paths of the files that have been searched, so that none is fetched for that twice.
    searched: BTreeSet<String>,
    schema: StreamSchema,
    rows: Writer,
    records: Writer,
}

pub(in crate::connector) async fn run(
    task: &Task,
    interval: Duration,
    options: &FileOptions,
) -> Result<()> {
    let files_table = task.link.files_table.as_deref().unwrap_or_default();
    let (records, rows) = (
        Writer::open_settled(task, files_table).await?,
        Writer::open(task, &task.link.local).await?,
    );
    let (store, schema) = (task.store()?, task.stream()?.definition.schema.clone());
    let mut loader = Loader {
        store,
        options: options.clone(),
        has_searched: false,
        searched: BTreeSet::new(),
        schema,
        rows,
        records,
    };
    let (mut known, interrupted) = read_records(task, files_table).await?;
    if let Some(record) = interrupted {
        loader.resume(&record).await?;
    }
    loader.rows.settle().await?;
    // By path, the version of each bad file and its error.
    let mut refused: BTreeMap<String, (String, String)> = BTreeMap::new();
    loop {
        let (listed_at, files) = (clock::now(), loader.store.list().await?);
        let before = std::mem::take(&mut refused);
        loader.has_searched = false;
        for file in files {
            if known.contains(&file.path) {
                continue;
            }
            let error = match before.get(&file.path).filter(|(version, _)| *version == file.version)
            {
                Some((_, error)) => Some(error.clone()),
                None => loader.load(&file).await?,
            };
            if let Some(error) = error {
                refused.insert(file.path, (file.version, error));
            } else {
                known.insert(file.path);
                task.reached(format!("{} files", known.len()), Some(listed_at));
            }
        }
        match refused.values().next() {
            Some((_, error)) => task.fail(&format!("{error}; correct or remove the file")),
            None => task.reached(format!("{} files", known.len()), None),
        }
        tokio::time::sleep(interval).await;
    }
}

/// Returns the paths of all recorded files, and the one that was being loaded.
async fn read_records(task: &Task, table: &str) -> Result<(BTreeSet<String>, Option<Record>)> {
    let sql = format!(
        "SELECT path::text, version::text, state::text, first_batch::bigint, batch_rows::bigint FROM {}",
        ddl::qualified(table)
    );
    let (mut batches, mut paths, mut interrupted) =
        (task.query(&sql).await?.batches, BTreeSet::new(), None);
    while let Some(rows) = batches.try_next().await? {
        for row in 0..rows.num_rows() {
            let text = |column: usize| rows.column(column).as_string::<i32>().value(row).to_owned();
            let number = |column: usize| rows.column(column).as_primitive::<Int64Type>().value(row);
            if text(2) == LOADING {
                interrupted = Some(Record {
                    path: text(0),
                    version: text(1),
                    first_batch: number(3),
                    batch_rows: number(4),
                });
            }
            paths.insert(text(0));
        }
    }
    Ok((paths, interrupted))
}

impl Loader {
    /// Loads a file. If it is bad, loads nothing and returns the reason.
    async fn load(&mut self, file: &FileEntry) -> Result<Option<String>> {
        let record = Record {
            path: file.path.clone(),
            version: file.version.clone(),
            first_batch: self.rows.next().0.cast_signed(),
            batch_rows: BATCH_ROWS.min(BATCH_VALUES / self.schema.columns().len()) as i64,
        };
        let check = async {
            let source = self.fetch(file).await?;
            self.batches(file, source.clone(), &record)?.try_for_each(|_| async { Ok(()) }).await?;
            Ok::<_, TaskError>(source)
        };
        let source = match check.await {
            Err(error) if error.is_due_to_data() => return Ok(Some(error.to_string())),
            source => source?,
        };
        self.record(&record, LOADING, None).await?;
        self.append(file, source, &record).await.map(|()| None)
    }

    /// Fetches a file. If its numbers leave the decimal mark open, looks for that in the others.
    async fn fetch(&mut self, file: &FileEntry) -> Result<Source> {
        let source = self.store.fetch(file).await?;
        if self.options.read.decimal_mark.is_some() {
            return Ok(source);
        }
        // The read that follows reports a bad file.
        let evidence = mark_evidence(source.clone(), &self.options).await;
        let evidence = evidence.unwrap_or(MarkEvidence::Absent);
        self.options.read.shared_marks.add(evidence);
        let is_open =
            evidence == MarkEvidence::Ambiguous && self.options.read.shared_marks.is_empty();
        if is_open && !self.has_searched {
            self.has_searched = true;
            self.search_mark().await?;
        }
        Ok(source)
    }

    /// Searches the files until one proves a decimal mark. A sample could miss it.
    async fn search_mark(&mut self) -> Result<()> {
        let mut files = self.store.list().await?;
        files.retain(|file| !self.searched.contains(&file.path));
        for some in files.chunks(self.store.surveyed_files_max()) {
            self.store.share_marks(some, &mut self.options, &mut Fetched::default()).await;
            if !self.options.read.shared_marks.is_empty() {
                break;
            }
            self.searched.extend(some.iter().map(|file| file.path.clone()));
        }
        Ok(())
    }

    async fn resume(&mut self, record: &Record) -> Result<()> {
        match self.store.entry(&record.path).await {
            Ok(file) if file.version == record.version => {
                let source = self.fetch(&file).await?;
                self.append(&file, source, record).await
            }
            Ok(_) | Err(ConnectorError::NotFound(_)) => {
                self.give_up(record, "it changed or was removed").await
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Appends the batches of a file that the stream does not have yet.
    async fn append(&mut self, file: &FileEntry, source: Source, record: &Record) -> Result<()> {
        let (mut batches, mut row_count) = (self.batches(file, source, record)?, 0);
        let outcome = async {
            let mut number = record.first_batch.cast_unsigned();
            while let Some((input, rows)) = batches.try_next().await? {
                if self.rows.next().0 <= number {
                    self.rows.append(input, 0).await?;
                }
                (number, row_count) = (number + 1, row_count + rows as i64);
            }
            Ok::<_, TaskError>(())
        };
        match outcome.await {
            Ok(()) => self.record(record, "loaded", Some(row_count)).await,
            Err(error) if error.is_due_to_data() => self.give_up(record, &error.to_string()).await,
            Err(error) => Err(error),
        }
    }

    async fn give_up(&mut self, record: &Record, cause: &str) -> Result<()> {
        self.record(record, "incomplete", None).await?;
        Err(TaskError::Other(format!(
            "{} is only partly loaded: {cause}",
            self.store.url(&record.path)
        )))
    }

    /// Returns the batches of a file, each with its number of good rows.
    fn batches(
        &self,
        file: &FileEntry,
        source: Source,
        record: &Record,
    ) -> Result<BoxStream<'static, Result<(Input, usize)>>> {
        let in_path = path_columns(std::slice::from_ref(file), &self.options);
        let mut constants: Vec<(String, ArrayRef)> = Vec::new();
        let mut stored = Vec::new();
        // Both a directory and the file may call a column by a former name.
        for own in self.schema.input_columns() {
            let mut names = std::iter::once(&own.name).chain(&own.options.former_names);
            if let Some(name) = names.find(|name| in_path.iter().any(|it| it.name == **name)) {
                let column = Column { name: name.clone(), ..own.clone() };
                let value =
                    path_values(&self.store, std::slice::from_ref(file), &column, &self.options)?;
                constants.push((own.name.clone(), value));
            } else {
                let mut column = Column::new(&own.name, own.column_type.clone(), own.nullable);
                column.options.former_names.clone_from(&own.options.former_names);
                stored.push(column);
            }
        }
        let schema = match constants.is_empty() {
            true => Ok(self.schema.clone()),
            false => StreamSchema::new(stored),
        };
        let schema = schema.map_err(|error| ConnectorError::Invalid(error.to_string()))?;
        let keep_going = self.schema.input().dead_letters.is_some();
        let (options, url) =
            (ReadOptions { keep_going, ..self.options.read.clone() }, self.store.url(&file.path));
        let chunks =
            read_chunks(source, (schema, options), record.batch_rows.unsigned_abs() as usize);
        Ok(chunks.map(move |chunk| input(chunk?, &constants, &url)).boxed())
    }

    async fn record(&mut self, record: &Record, state: &str, row_count: Option<i64>) -> Result<()> {
        let text = |value: &str| -> ArrayRef { Arc::new(StringArray::from(vec![value])) };
        let number = |value: Option<i64>| -> ArrayRef { Arc::new(Int64Array::from(vec![value])) };
        let now = TimestampMicrosecondArray::from(vec![clock::now().0]).with_timezone("UTC");
        let row = RecordBatch::try_from_iter([
            ("path", text(&record.path)),
            ("version", text(&record.version)),
            ("state", text(state)),
            ("rows", number(row_count)),
            ("updated_at", Arc::new(now)),
            ("first_batch", number(Some(record.first_batch))),
            ("batch_rows", number(Some(record.batch_rows))),
        ]);
        self.records.append(row?, 0).await
    }
}

fn input(chunk: Chunk, constants: &[(String, ArrayRef)], url: &str) -> Result<(Input, usize)> {
    let rows = match chunk.rows {
        ChunkRows::Json(objects) => ClientRows::Json(objects.into()),
        ChunkRows::Batch(rows) if constants.is_empty() => ClientRows::Rows(rows),
        ChunkRows::Batch(rows) => {
            let names = rows.schema_ref().fields().iter().map(|field| field.name());
            let mut columns: Vec<_> = names.zip(rows.columns().iter().cloned()).collect();
            for (name, value) in constants {
                columns
                    .push((name, take(value, &UInt32Array::from_value(0, rows.num_rows()), None)?));
            }
            ClientRows::Rows(RecordBatch::try_from_iter(columns)?)
        }
    };
    Ok((Input { bad: chunk.bad_rows, source: url.into(), ..rows.into() }, chunk.positions.len()))
}
