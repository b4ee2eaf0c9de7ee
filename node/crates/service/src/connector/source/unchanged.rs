//! Supplies the large values that Debezium leaves out of an update which has not changed them.
//!
//! All events of a row are in one partition of the topic, whose batches are appended one at a time.
//! The value is therefore in the row's previous event of the same batch, or else in the table.

use std::collections::HashMap;

use alluvium_connectors::kafka::{Decoded, Reading, Record, is_unchanged, resolve_unchanged};
use alluvium_core::schema::{ColumnType, StreamSchema};
use alluvium_formats::columns::log_type;
use alluvium_formats::print::to_record_values;
use alluvium_formats::rows::{Datum, Match, Members, Names};
use alluvium_formats::sql::ddl;
use alluvium_query::host::Freshness;
use alluvium_query::{ErrorKind, Parameter};
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use bytes::Bytes;

use crate::connector::task::{Result, Task};

/// The table into which a source writes.
struct Table<'a> {
    task: &'a Task,
    schema: &'a StreamSchema,
    names: Names,
}

/// Replaces the placeholders in decoded records, and leaves out the records beyond the size of a
/// batch. A row with an undecided value is bad. In a batch that `is_resent` it is left out,
/// because its partition has the batch already, and a later event of that has deleted the row.
pub(super) async fn fill(
    task: &Task,
    records: &[Record],
    reading: Reading<'_>,
    is_resent: bool,
    found: &mut Decoded,
) -> Result<()> {
    if !found
        .rows
        .iter()
        .any(|row| matches!(row, Datum::Record(row) if first_unchanged(row).is_some()))
    {
        return Ok(());
    }
    let table = Table { task, schema: reading.schema, names: Names::of(reading.schema) };
    let mut latest: HashMap<Vec<(usize, String)>, Members> = HashMap::new();
    let mut byte_count = 0;
    let offsets = std::mem::take(&mut found.offsets);
    for (row, offset) in std::mem::take(&mut found.rows).into_iter().zip(offsets) {
        let Datum::Record(mut row) = row else { continue };
        let index = records.partition_point(|record| record.offset.cast_unsigned() < offset);
        if reading.bytes_max < byte_count {
            found.record_count = index;
            found.bad.retain(|bad| bad.position < offset);
            break;
        }

        let key = table.key_of(&row);
        let earlier = match latest.remove(&key) {
            Some(earlier) => earlier,
            None => table.stored_values(&key, &row).await?,
        };
        for (name, value) in row.iter_mut().filter(|(_, value)| is_unchanged(value)) {
            let earlier = earlier.iter().find(|(known, _)| known == name).map(|(_, value)| value);
            if let Some(resolved) = resolve_unchanged(value, earlier) {
                *value = resolved;
            }
        }
        latest.insert(key, row.clone());

        if let Some(name) = first_unchanged(&row) {
            let reason = format!(
                "the event lacks \"{name}\", and no row that the source can read decides it; set \
                 REPLICA IDENTITY FULL"
            );
            found.bad.extend((!is_resent).then(|| records[index].as_bad(reason)));
            continue;
        }
        let row = Datum::Record(row);
        byte_count += row.byte_count();
        found.rows.push(row);
        found.offsets.push(offset);
    }
    Ok(())
}

fn first_unchanged(row: &Members) -> Option<&str> {
    row.iter().find(|(_, value)| is_unchanged(value)).map(|(name, _)| &**name)
}

impl Table<'_> {
    fn index_of(&self, name: &str) -> Option<usize> {
        let Match::Column(index) = self.names.find(name) else { return None };
        Some(index)
    }

    /// Returns the index and the text of each key column that a row has.
    fn key_of(&self, row: &Members) -> Vec<(usize, String)> {
        let parts = row.iter().filter_map(|(name, value)| {
            let index =
                self.index_of(name).filter(|index| self.schema.columns()[*index].options.is_key)?;
            let json = value.to_string();
            Some((index, serde_json::from_str(&json).unwrap_or(json)))
        });
        let mut key = Vec::from_iter(parts);
        key.sort();
        key
    }

    /// Returns the table's values for the placeholders in a row, or none if it lacks the row.
    async fn stored_values(&self, key: &[(usize, String)], row: &Members) -> Result<Members> {
        let columns = self.schema.columns();
        let wanted = row.iter().filter(|(_, value)| is_unchanged(value));
        let wanted = Vec::from_iter(
            wanted.filter_map(|(name, _)| Some((name, &columns[self.index_of(name)?]))),
        );
        if wanted.is_empty() || key.len() != columns.iter().filter(|it| it.options.is_key).count() {
            return Ok(Members::new());
        }

        let mut conditions = Vec::new();
        let mut parameters = Vec::new();
        for (index, text) in key {
            let column = &columns[*index];
            parameters.push(Parameter {
                column_type: column.column_type.clone(),
                text: Some(text.into()),
            });
            conditions.push(format!("{} = ${}", ddl::name(&column.name), parameters.len()));
        }
        let sql = format!(
            "SELECT {} FROM {} WHERE {}",
            Vec::from_iter(wanted.iter().map(|(_, column)| ddl::name(&column.name))).join(", "),
            ddl::qualified(&self.task.link.local),
            conditions.join(" AND ")
        );
        let engine = self.task.node.statements.engine(&self.task.caller);
        let batches = match engine.run_with(&sql, &parameters, Freshness::Linearizable).await {
            Err(error)
                if matches!(error.kind(), ErrorKind::Denied | ErrorKind::InvalidArgument) =>
            {
                Vec::new()
            }
            result => result?.collect().await?,
        };

        let mut values = Members::new();
        for stored in batches.iter().filter(|rows| rows.num_rows() != 0) {
            for ((name, column), value) in wanted.iter().zip(stored.columns()) {
                values.push(((*name).clone(), datum_of(value, &column.column_type)?));
            }
        }
        Ok(values)
    }
}

/// Converts the first value of an array to the input that stores it again.
fn datum_of(value: &ArrayRef, of: &ColumnType) -> Result<Datum> {
    if value.is_null(0) {
        return Ok(Datum::Null);
    }
    let bytes = || {
        cast(value, &DataType::Binary)
            .map(|it| Bytes::copy_from_slice(it.as_binary::<i32>().value(0)))
    };
    Ok(match of {
        ColumnType::Bytes => Datum::Bytes(bytes()?),
        ColumnType::Json | ColumnType::Jsonb => Datum::Json(bytes()?),
        ColumnType::List(item) => {
            let lists = cast(value, &log_type(of))?;
            let items = lists.as_list::<i32>().value(0);
            let items = (0..items.len()).map(|index| datum_of(&items.slice(index, 1), item));
            Datum::List(items.collect::<Result<_>>()?)
        }
        _ => {
            let row = RecordBatch::try_from_iter([("v", cast(value, &log_type(of))?)])?;
            let line = Bytes::from(to_record_values(&row)?);
            Datum::Json(line.slice("{\"v\":".len()..line.len() - "}\n".len()))
        }
    })
}
