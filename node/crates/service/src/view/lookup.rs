//! Looks up the rows of a view or table by key or key prefix.

use std::sync::Arc;

use alluvium_core::stream::Frontier;
use alluvium_formats::print::{Format, to_text};
use alluvium_formats::wire;
use alluvium_query::host::{Freshness, quarantine_notice, quarantined_rows_notice};
use alluvium_query::{Engine, Found, RowFilter, StoredRows};
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;

use super::groups::{ROWS_MAX, RawKeys, ReadKeys, ViewGroups};
use super::policy::visible;
use super::reader::{GroupsRead, ViewAccessError, ViewReader, Wait};
use super::stored_keys;

/// The maximum size of a lookup result: four times gRPC's default message limit.
pub const RESULT_BYTES_MAX: usize = 16 << 20;

/// The most generations of a view that a lookup tries. Each `DELETE` on its streams begins one.
const GENERATIONS_MAX: usize = 64;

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
    /// The filter of the client's row policies, if they hide any rows.
    pub filter: Option<Arc<RowFilter>>,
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
    let mut generations = 1;
    loop {
        match lookup_once(reader, request).await {
            Err(ViewAccessError::Ended { .. }) if generations < GENERATIONS_MAX => generations += 1,
            outcome => return outcome,
        }
    }
}

async fn lookup_once(
    reader: &dyn ViewReader,
    request: &Lookup,
) -> Result<LookupResult, ViewAccessError> {
    let mut notices = Vec::new();

    // A fold that also stores rows is still looked up by its groups. A prefix prefers an index.
    let group_keys = || reader.groups(&request.view).ok()?.read_keys(&request.keys).ok();
    let mut by_rows = None;
    if let Some((engine, stored)) = reader.stored(&request.view)?
        && (stored.table().is_some() || group_keys().is_none_or(|keys| keys.is_prefix))
    {
        let found = find(engine, &stored, request).await;
        if !matches!(found, Err(ViewAccessError::Keys(_) | ViewAccessError::Invalid { .. }))
            || group_keys().is_none()
        {
            by_rows = Some((engine, stored, found));
        }
    }
    let (rows, frontier, notice) = match by_rows {
        Some((engine, stored, found)) => {
            if !stored.is_current(engine.host().as_ref()).await? {
                return Err(ViewAccessError::Ended { view: request.view.clone() });
            }
            let Found { rows, mut frontiers, quarantined } = found?;
            let read = stored.streams().iter().map(|stream| stream.definition.name.as_str());
            notices = engine.host().source_notices(&Vec::from_iter(read));
            let stream = &stored.streams()[0];
            let frontier =
                (stream.definition.name.clone(), frontiers.remove(&stream.id).unwrap_or_default());
            let columns = projection((&request.view, &stored.schema), &request.columns)?;
            (
                projected(rows, columns.as_deref())?,
                frontier,
                quarantined_rows_notice(&request.view, quarantined),
            )
        }
        None => {
            let view = reader.groups(&request.view)?;
            let columns = projection((&view.name, &view.schema), &request.columns)?;
            let ReadKeys { keys, is_prefix } = view.read_keys(&request.keys)?;
            let limit = request.row_limit(is_prefix)?;
            let GroupsRead { groups, frontier, quarantined, .. } =
                reader.read(&view, &request.wait, keys).await?;
            let groups =
                groups.all().map_err(|it| ViewAccessError::Invalid { reason: it.to_string() })?;
            let rows = rows(&view, &groups, request.filter.as_deref(), limit).await?;
            let rows = projected(rows, columns.as_deref())?;
            (
                rows,
                (view.stream.definition.name.clone(), frontier),
                quarantine_notice(&view.name, quarantined),
            )
        }
    };
    let rows = match request.json_rows {
        true => to_text(Format::NdJson, &rows.schema(), std::slice::from_ref(&rows))
            .map(Bytes::from)
            .map_err(|error| ViewAccessError::Invalid { reason: error.to_string() })?,
        false => wire::encode_batch(&rows),
    };
    if RESULT_BYTES_MAX < rows.len() {
        return Err(ViewAccessError::TooLarge { bytes: rows.len() });
    }
    notices.extend(notice);
    Ok(LookupResult { rows, frontier, notices })
}

/// Returns the first visible rows of a table or dataflow that have the requested keys.
async fn find(
    engine: &Engine,
    stored: &StoredRows,
    request: &Lookup,
) -> Result<Found, ViewAccessError> {
    let keys = stored_keys::read((&request.view, stored), &request.keys)?;
    let limit = request.row_limit(keys.is_prefix)?;
    let freshness = freshness(&request.wait, stored)?;
    // Hidden rows do not count, so the read grows until it has enough or exceeds its bytes.
    let mut read_max = limit;
    loop {
        let wanted = (keys.order, keys.values.clone());
        let found =
            engine.lookup(stored, wanted, (read_max, 2 * RESULT_BYTES_MAX), &freshness).await?;
        let is_complete = found.rows.num_rows() < read_max;
        let rows = visible(request.filter.as_deref(), found.rows).await?;
        if is_complete || limit <= rows.num_rows() {
            return Ok(Found { rows: rows.slice(0, rows.num_rows().min(limit)), ..found });
        }
        read_max = read_max.saturating_mul(8);
    }
}

fn freshness(wait: &Wait, rows: &StoredRows) -> Result<Freshness, ViewAccessError> {
    match wait {
        Wait::Not => Ok(Freshness::AtLeast(
            rows.streams().iter().map(|it| (it.id, Frontier::default())).collect(),
        )),
        Wait::For(Freshness::AsOf(_)) => {
            Err(ViewAccessError::Invalid { reason: "views keep no older results".into() })
        }
        Wait::For(freshness) => Ok(freshness.clone()),
    }
}

/// Returns the indices of the requested columns, or `None` if all columns are wanted.
fn projection(
    (view, schema): (&str, &SchemaRef),
    columns: &[String],
) -> Result<Option<Vec<usize>>, ViewAccessError> {
    if columns.is_empty() {
        return Ok(None);
    }
    let index = |column: &String| {
        schema.index_of(column).map_err(|_| {
            let known: Vec<&str> =
                schema.fields().iter().map(|field| field.name().as_str()).collect();
            ViewAccessError::Column {
                view: view.to_owned(),
                column: column.clone(),
                known: known.join(", "),
            }
        })
    };
    columns.iter().map(index).collect::<Result<Vec<_>, _>>().map(Some)
}

impl Lookup {
    fn row_limit(&self, is_prefix: bool) -> Result<usize, ViewAccessError> {
        let invalid = |reason| Err(ViewAccessError::Invalid { reason });
        match self.limit {
            None if is_prefix => invalid(
                "a key prefix may match any number of groups; set a limit on the rows".into(),
            ),
            None => Ok(ROWS_MAX),
            Some(limit) if ROWS_MAX < limit => invalid(format!(
                "a limit of {limit} rows exceeds the maximum of {ROWS_MAX} per call"
            )),
            Some(limit) => Ok(limit),
        }
    }
}

async fn rows(
    view: &ViewGroups,
    groups: &[RecordBatch],
    filter: Option<&RowFilter>,
    limit: usize,
) -> Result<RecordBatch, ViewAccessError> {
    let computed = |reason| ViewAccessError::Computed { view: view.name.clone(), reason };
    let mut left = limit;
    let mut found = Vec::with_capacity(groups.len());
    for groups in groups {
        if left == 0 {
            break;
        }
        let rows = visible(filter, view.rows(groups).map_err(computed)?).await?;
        let rows = rows.slice(0, rows.num_rows().min(left));
        left -= rows.num_rows();
        found.push(rows);
    }
    match found.len() {
        1 => Ok(found.remove(0)),
        _ => concat_batches(&view.schema, &found)
            .map_err(|error| ViewAccessError::Invalid { reason: error.to_string() }),
    }
}

fn projected(
    rows: RecordBatch,
    projection: Option<&[usize]>,
) -> Result<RecordBatch, ViewAccessError> {
    match projection {
        None => Ok(rows),
        Some(projection) => rows
            .project(projection)
            .map_err(|error| ViewAccessError::Invalid { reason: error.to_string() }),
    }
}
