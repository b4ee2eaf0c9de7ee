//! Resolves the point at which a subscription starts.

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Frontier;
use alluvium_formats::sql::ddl;
use alluvium_query::host::Freshness;
use alluvium_query::{Engine, ErrorKind, Parameter, SqlError};
use alluvium_runtime::ingest::streams::ServedStream;
use arrow::array::AsArray;
use arrow::datatypes::{Int32Type, Int64Type};
use futures::future::try_join_all;

use super::reader::held_offsets;
use crate::read::cut;
use crate::view::Begin;

/// The point at which a subscription starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// As for a view. A stream's snapshot is all the events that it holds.
    Begin(Begin),
    /// The first event that was appended at or after a time, written as in SQL.
    Time(String),
}

/// Returns the first offset in every partition.
pub(super) async fn resolve(
    engine: &Engine,
    served: &ServedStream,
    from: &Position,
) -> Result<Frontier, SqlError> {
    let partitions = || served.stream.partitions().map(|(number, _)| number);
    let held = try_join_all(partitions().map(|number| held_offsets(served, number))).await?;
    let starts = Frontier(partitions().zip(held.iter().map(|held| held.start)).collect());
    let mut ends = Frontier(partitions().zip(held.iter().map(|held| held.end)).collect());
    match from {
        Position::Begin(Begin::Now) => {
            let floors = Vec::from_iter(ends.0.into_values());
            let points = cut::above(served, &floors).await?;
            Ok(Frontier(partitions().zip(cut::ends(&points)).collect()))
        }
        Position::Begin(Begin::Snapshot) => Ok(starts),
        Position::Begin(Begin::Frontier { stream, frontier, view }) => {
            check_frontier(served, (stream, *view), frontier).await?;
            let offset = |number| frontier.0.get(&number).copied().unwrap_or_default();
            Ok(Frontier(partitions().map(|number| (number, offset(number))).collect()))
        }
        Position::Time(time) => {
            let sql = format!(
                "SELECT _partition, min(_offset) FROM {} WHERE _appended_at >= $1 GROUP BY 1",
                ddl::qualified(&served.stream.definition.name)
            );
            let time =
                [Parameter { column_type: ColumnType::TimestampTz, text: Some(time.clone()) }];
            let as_of = Freshness::AsOf(vec![(served.stream.id, ends.clone())]);
            for rows in engine.run_with(&sql, &time, as_of).await?.collect().await? {
                let numbers = rows.column(0).as_primitive::<Int32Type>().values();
                let offsets = rows.column(1).as_primitive::<Int64Type>().values();
                ends.0.extend(numbers.iter().zip(offsets).map(|(number, offset)| {
                    (PartitionNumber(number.cast_unsigned()), Offset(offset.cast_unsigned()))
                }));
            }
            Ok(ends)
        }
    }
}

/// Checks that a frontier is one that this stream can have reported.
pub(super) async fn check_frontier(
    served: &ServedStream,
    (stream, generation): (&str, Option<ViewId>),
    frontier: &Frontier,
) -> Result<(), SqlError> {
    let (definition, name) = (&served.stream.definition, &served.stream.definition.name);
    let invalid = |reason| Err(SqlError::new(ErrorKind::InvalidArgument, reason));
    if stream != name && !definition.schema.former_stream_names().iter().any(|it| it == stream) {
        return invalid(format!("the frontier is for stream \"{stream}\", not for \"{name}\""));
    }
    if generation.is_some_and(|id| id.0 != served.stream.id.0) {
        return invalid(format!("the frontier is for an earlier \"{name}\"; begin FROM START"));
    }
    if let Some(number) = frontier.0.keys().find(|number| definition.partitions <= number.0) {
        return invalid(format!("stream \"{name}\" has no partition {number}"));
    }
    let held = try_join_all(frontier.0.keys().map(|number| held_offsets(served, *number))).await?;
    match frontier.0.iter().zip(held).find(|((_, offset), held)| held.end < **offset) {
        None => Ok(()),
        Some(((number, offset), held)) => Err(SqlError::out_of_range(format!(
            "partition {number} of \"{name}\" ends at {}, before {offset}",
            held.end
        ))),
    }
}
