//! Looks up the rows of a view by key or key prefix.

use alluvium_core::stream::Frontier;
use alluvium_formats::print::{Format, to_text};
use alluvium_formats::wire;
use alluvium_query::host::quarantine_notice;
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use bytes::Bytes;

use super::groups::{ROWS_MAX, RawKeys, ReadKeys, ViewGroups};
use super::reader::{GroupsRead, ViewAccessError, ViewReader, Wait};

/// The maximum size of a lookup result: four times gRPC's default message limit.
pub const RESULT_BYTES_MAX: usize = 16 << 20;

/// A lookup request.
#[derive(Clone, Debug)]
pub struct Lookup {
    /// The view's name.
    pub view: String,
    /// The keys or the key prefix.
    pub keys: RawKeys,
    /// The maximum number of rows. Required for a key prefix.
    pub limit: Option<usize>,
    /// The columns to return. Empty means all.
    pub columns: Vec<String>,
    /// The required freshness.
    pub wait: Wait,
    /// True to return the rows as JSON instead of Arrow.
    pub json_rows: bool,
}

/// The result of a lookup.
#[derive(Clone, Debug)]
pub struct LookupResult {
    /// Newline-delimited JSON, or an Arrow IPC stream with one batch.
    pub rows: Bytes,
    /// The name of the source stream and the frontier that the result reflects.
    pub frontier: (String, Frontier),
    /// Warnings for the client, such as that the view omits quarantined events.
    pub notices: Vec<String>,
}

/// Executes a lookup.
///
/// # Errors
/// See [`ViewAccessError`].
pub async fn lookup(
    reader: &dyn ViewReader,
    request: &Lookup,
) -> Result<LookupResult, ViewAccessError> {
    let view = reader.groups(&request.view)?;
    let projection = projection(&view, &request.columns)?;
    let ReadKeys { keys, is_prefix } = view.read_keys(&request.keys)?;
    let limit = limit(request.limit, is_prefix)?;
    let GroupsRead { groups, frontier, quarantined, .. } =
        reader.read(&view, &request.wait, keys).await?;
    let rows = rows(&view, &groups, limit, projection.as_deref())?;
    let rows = match request.json_rows {
        true => to_text(Format::NdJson, &rows.schema(), std::slice::from_ref(&rows))
            .map(Bytes::from)
            .map_err(|error| ViewAccessError::Invalid { reason: error.to_string() })?,
        false => wire::encode_batch(&rows),
    };
    if RESULT_BYTES_MAX < rows.len() {
        return Err(ViewAccessError::TooLarge { bytes: rows.len() });
    }
    let notices = Vec::from_iter(quarantine_notice(&view.name, quarantined));
    Ok(LookupResult { rows, frontier: (view.stream.definition.name.clone(), frontier), notices })
}

/// Returns the indices of the requested columns, or `None` if all columns are wanted.
fn projection(
    view: &ViewGroups,
    columns: &[String],
) -> Result<Option<Vec<usize>>, ViewAccessError> {
    if columns.is_empty() {
        return Ok(None);
    }
    let index = |column: &String| {
        view.schema.index_of(column).map_err(|_| {
            let known: Vec<&str> =
                view.schema.fields().iter().map(|field| field.name().as_str()).collect();
            ViewAccessError::Column {
                view: view.name.clone(),
                column: column.clone(),
                known: known.join(", "),
            }
        })
    };
    columns.iter().map(index).collect::<Result<Vec<_>, _>>().map(Some)
}

fn limit(request: Option<usize>, is_prefix: bool) -> Result<usize, ViewAccessError> {
    let invalid = |reason| Err(ViewAccessError::Invalid { reason });
    match request {
        None if is_prefix => {
            invalid("a key prefix may match any number of groups; set a limit on the rows".into())
        }
        None => Ok(ROWS_MAX),
        Some(limit) if ROWS_MAX < limit => {
            invalid(format!("a limit of {limit} rows exceeds the maximum of {ROWS_MAX} per call"))
        }
        Some(limit) => Ok(limit),
    }
}

fn rows(
    view: &ViewGroups,
    groups: &[RecordBatch],
    limit: usize,
    projection: Option<&[usize]>,
) -> Result<RecordBatch, ViewAccessError> {
    let computed = |reason| ViewAccessError::Computed { view: view.name.clone(), reason };
    let mut left = limit;
    let mut found = Vec::with_capacity(groups.len());
    for groups in groups {
        if left == 0 {
            break;
        }
        let rows = view.rows(groups).map_err(computed)?;
        let rows = rows.slice(0, rows.num_rows().min(left));
        left -= rows.num_rows();
        found.push(rows);
    }
    let rows = match found.len() {
        1 => found.remove(0),
        _ => concat_batches(&view.schema, &found)
            .map_err(|error| ViewAccessError::Invalid { reason: error.to_string() })?,
    };
    match projection {
        None => Ok(rows),
        Some(projection) => rows
            .project(projection)
            .map_err(|error| ViewAccessError::Invalid { reason: error.to_string() }),
    }
}
