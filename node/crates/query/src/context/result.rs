//! The result of a statement.

use std::sync::{Arc, LazyLock};

use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Frontier;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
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

    /// Returns a result without columns.
    pub(crate) fn done(tag: CommandTag) -> QueryResult {
        QueryResult {
            schema: Arc::new(Schema::empty()),
            batches: output::ready(Vec::new()),
            as_of: Vec::new(),
            tag,
            notices: Vec::new(),
        }
    }

    pub(crate) fn of(batch: RecordBatch, tag: CommandTag) -> QueryResult {
        QueryResult {
            schema: batch.schema(),
            batches: output::ready(vec![batch]),
            as_of: Vec::new(),
            tag,
            notices: Vec::new(),
        }
    }

    pub(crate) fn inserted(
        count: u64,
        as_of: Vec<(String, Frontier)>,
    ) -> Result<QueryResult, SqlError> {
        static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
            let field = Field::new("count", DataType::Int64, false)
                .with_metadata([(ROW_COUNT.into(), String::new())].into());
            Arc::new(Schema::new(vec![field]))
        });
        static ONE: LazyLock<ArrayRef> = LazyLock::new(|| Arc::new(Int64Array::from(vec![1])));
        let rows = match count {
            1 => Arc::clone(&ONE),
            _ => Arc::new(Int64Array::from(vec![i64::try_from(count).unwrap_or(i64::MAX)])),
        };
        let batch = RecordBatch::try_new(Arc::clone(&SCHEMA), vec![rows])
            .map_err(|error| SqlError::internal(error.to_string()))?;
        Ok(QueryResult { as_of, ..QueryResult::of(batch, CommandTag::Insert(count)) })
    }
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
