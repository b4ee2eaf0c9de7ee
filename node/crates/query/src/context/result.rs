//! The result of a statement.

use std::sync::{Arc, LazyLock};

use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Frontier;
use alluvium_formats::value::{Value, batch_of, is_plain};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use futures::TryStreamExt;

use crate::output::{self, BatchStream};

/// The key in the metadata of a result's only field if that merely repeats the count in the tag.
pub const ROW_COUNT: &str = "alluvium.row_count";

/// The result of a statement, with rows that are computed on demand.
pub struct QueryResult {
    /// The schema of the rows.
    pub schema: SchemaRef,
    /// The rows. Dropping the stream cancels the statement.
    pub batches: BatchStream,
    /// The values from which `batches` builds its rows, if the statement has computed those.
    pub values: Option<Arc<Vec<Vec<Value>>>>,
    /// By stream name, the frontier at which each stream was read, or the frontier after an insert.
    pub as_of: Vec<(String, Frontier)>,
    /// The PostgreSQL command tag, such as `SELECT`, `INSERT 0 3` or `CREATE STREAM`.
    pub tag: CommandTag,
    /// Warnings for the client, such as that a view omits quarantined events.
    pub notices: Vec<String>,
}

impl std::fmt::Debug for QueryResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QueryResult")
            .field("schema", &self.schema)
            .field("as_of", &self.as_of)
            .field("tag", &self.tag)
            .field("notices", &self.notices)
            .finish_non_exhaustive()
    }
}

impl QueryResult {
    /// Collects all rows.
    pub async fn collect(self) -> Result<Vec<RecordBatch>, SqlError> {
        self.batches.try_collect().await
    }

    /// Takes all rows without building a batch, if they are at most `rows_max` rows of plain values
    /// with the types of `schema`.
    pub fn take_values(&mut self, schema: &Schema, rows_max: u64) -> Option<Vec<Vec<Value>>> {
        let has_width = self.schema.fields().len() == schema.fields().len();
        let rows = self.values.take_if(|rows| {
            has_width && rows.len() as u64 <= rows_max && are_plain_rows(rows, schema)
        })?;
        self.batches = output::ready(Vec::new());
        Some(Arc::unwrap_or_clone(rows))
    }

    /// Returns a result without columns.
    pub(crate) fn done(tag: CommandTag) -> QueryResult {
        QueryResult {
            schema: Arc::new(Schema::empty()),
            batches: output::ready(Vec::new()),
            values: None,
            as_of: Vec::new(),
            tag,
            notices: Vec::new(),
        }
    }

    pub(crate) fn of(batch: RecordBatch, tag: CommandTag) -> QueryResult {
        QueryResult {
            schema: batch.schema(),
            batches: output::ready(vec![batch]),
            values: None,
            as_of: Vec::new(),
            tag,
            notices: Vec::new(),
        }
    }

    /// Returns a result that builds its batch only if that is read.
    pub(crate) fn of_values(
        schema: &SchemaRef,
        rows: Vec<Vec<Value>>,
        tag: CommandTag,
        as_of: Vec<(String, Frontier)>,
    ) -> QueryResult {
        let rows = Arc::new(rows);
        let source = (!rows.is_empty()).then(|| (Arc::clone(schema), Arc::clone(&rows)));
        let batches = source.into_iter().map(|(schema, rows)| {
            Ok(batch_of(&schema, &Vec::from_iter(rows.iter().map(Vec::as_slice)))?)
        });
        QueryResult {
            schema: Arc::clone(schema),
            batches: Box::pin(futures::stream::iter(batches)),
            values: Some(rows),
            as_of,
            tag,
            notices: Vec::new(),
        }
    }

    pub(crate) fn inserted(count: u64, as_of: Vec<(String, Frontier)>) -> QueryResult {
        static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
            let field = Field::new("count", DataType::Int64, false)
                .with_metadata([(ROW_COUNT.into(), String::new())].into());
            Arc::new(Schema::new(vec![field]))
        });
        let row = vec![Value::BigInt(i64::try_from(count).unwrap_or(i64::MAX))];
        QueryResult::of_values(&SCHEMA, vec![row], CommandTag::Insert(count), as_of)
    }
}

/// Returns true if all columns of `schema` are plain, and the rows need no cast to them.
pub(crate) fn are_plain_rows(rows: &[Vec<Value>], schema: &Schema) -> bool {
    let types = schema.fields().iter().map(|field| field.data_type());
    let fits =
        |row: &Vec<Value>| row.iter().zip(types.clone()).all(|(value, to)| value.has_type(to));
    types.clone().all(is_plain) && rows.iter().all(fits)
}

/// The parameters and result of a statement.
#[derive(Clone, Debug)]
pub struct StatementDescription {
    /// The type of each parameter.
    pub parameters: Vec<ColumnType>,
    /// The shape of the result.
    pub rows: ResultShape,
    /// The source stream, if each result row derives from exactly one of its events. Such a query
    /// can be split by partition.
    pub rows_of: Option<String>,
}

/// The shape of a statement's result.
#[derive(Clone, Debug)]
pub enum ResultShape {
    /// Rows with this schema.
    Of(SchemaRef),
    /// Rows whose schema is only known at execution, as for `DESCRIBE`, `SHOW` and `AUDIT VIEW`.
    Some,
    /// No rows. The statement modifies something and reports a command tag.
    None,
}
