//! Turns the events of a table into insertions and retractions of its rows.
//!
//! The state holds the version and the current row of each key. [`alluvium_core::schema::table`]
//! defines the events. The events of a key replace each other, so the rows in between cancel:
//!
//! ```text
//! Δtable = Σ (row of k after the step − row of k before it)     over the keys k of the events
//!
//! key: primary key      value: version i64 | row
//! ```

use std::collections::BTreeMap;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::schema::table::{NO_ROW, takes_effect};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, new_null_array};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{SortOptions, cast, is_not_null};
use arrow::datatypes::{DataType, Int64Type, SchemaRef, UInt32Type};
use arrow::error::ArrowError;

use super::changes::{Changes, conform};
use super::codec::{KeyCodec, RowCodec, ascending};
use super::context::{Context, StepError};
use super::fingerprint::{column_text, keys_text};
use super::replaced::{self, Replaced};
use super::state::{Space, StorageError, Stored, Writes, prefix_of};
use crate::fingerprint::list;

/// The positions of the columns that say what an event of a table does.
#[derive(Clone, Copy, Debug)]
pub struct EventColumns {
    /// The event's offset.
    pub offset: usize,
    /// See [`alluvium_core::schema::table::DELETED`].
    pub deleted: usize,
    /// See [`alluvium_core::schema::table::REPLACES`].
    pub replaces: usize,
    /// See [`alluvium_core::schema::table::SNAPSHOT`].
    pub snapshot: usize,
}

/// Keeps some columns of the current rows of a table.
#[derive(Debug)]
pub struct Upsert {
    pub(super) events: EventColumns,
    pub(super) key: KeyCodec,
    /// The input column of each output column, unless that is always null.
    columns: Vec<Option<usize>>,
    pub(super) output: RowCodec,
}

/// Where the operator finds the rows that events replace.
pub(super) enum Earlier<'a> {
    /// In its own state.
    Stored,
    /// Likewise, and it also writes them here for the table's views. The column before the offset
    /// must be the partition.
    Lent(&'a mut Writes),
    /// In these rows of the table's own copy. It stores nothing.
    Borrowed(&'a Replaced),
}

/// The row of a key, and the last event of the step that has changed it.
struct CurrentRow {
    version: i64,
    changed_by: Option<usize>,
}

impl Upsert {
    /// Creates the operator. In the output, the offset is the version of the row.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        input: &SchemaRef,
        events: EventColumns,
        key: Vec<usize>,
        output: &SchemaRef,
        columns: Vec<Option<usize>>,
    ) -> Result<Upsert, ArrowError> {
        let key = KeyCodec::new(input, ascending(key))?;
        let output = RowCodec::new(output, &[])?;
        Ok(Upsert { events, key, columns, output })
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let columns = list(self.columns.iter().copied().map(column_text));
        format!("upsert by {} keeps {columns}", keys_text(&self.key.keys))
    }

    /// Returns the input columns that make up the key.
    pub(super) fn key_columns(&self) -> impl Iterator<Item = usize> {
        self.key.keys.iter().map(|(column, _)| *column)
    }

    /// Returns the place of an output column in the key, if it is part of that.
    pub(super) fn place_in_key(&self, column: usize) -> Option<usize> {
        let input = self.columns[column]?;
        self.key_columns().position(|key| key == input)
    }

    /// Returns a batch with the stored row of one key, if that has a row. `node` is the operator's
    /// index in its graph.
    ///
    /// # Errors
    /// Fails if the state cannot be read, or a value does not have the type of its column.
    pub fn row(
        &self,
        stored: &dyn Stored,
        node: u16,
        key: &[ArrayRef],
    ) -> Result<RecordBatch, StepError> {
        let key = self.key.encode_columns(key)?;
        let entry = Space::new(stored, node, 0).get(&[key.get(0)])?.pop().flatten();
        let found = entry.as_deref().map(decode).transpose()?;
        Ok(self.output.decode(found.map(|(_, row)| row))?)
    }

    /// Like [`Upsert::row`], for a key and a row in Arrow's row format. The row has the columns of
    /// [`Upsert::encoded_columns`].
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn encoded_row(
        &self,
        stored: &dyn Stored,
        node: u16,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, StepError> {
        let key = [&prefix_of(node, 0), key].concat();
        let Some(entry) = stored.get(&[&key])?.pop().flatten() else { return Ok(None) };
        let (_, row) = decode(&entry)?;
        let tail = &self.output.all.tail;
        Ok(Some(if tail.width() == 0 { row.to_vec() } else { tail.complete(row)? }))
    }

    /// Returns the index, the type and the order of each output column, as they are encoded.
    pub fn encoded_columns(&self) -> impl Iterator<Item = (usize, &DataType, SortOptions)> {
        self.output.columns()
    }

    /// Applies events, of which none may end a snapshot.
    pub(super) fn apply(
        &self,
        events: &RecordBatch,
        space: &mut Space<'_>,
        mut earlier: Earlier<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let number = |column: usize| events.column(column).as_primitive::<Int64Type>();
        let offsets = number(self.events.offset);
        let replaces = number(self.events.replaces);
        let snapshot = number(self.events.snapshot);
        let deleted = events.column(self.events.deleted);

        // Encode the row that each event would write. Its version is the offset of the event,
        // except that a snapshot repeats a row with the version that it had.
        let versions = zip(&is_not_null(snapshot)?, replaces, offsets)?;
        let rows = self.output.all.encode(&self.rows(events, &versions)?)?;
        let versions: &Int64Array = versions.as_primitive();

        // Group the events by key, and read the stored row of each key.
        let keys = self.key.encode(events)?;
        let mut by_key: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
        for row in 0..events.num_rows() {
            by_key.entry(keys.get(row)).or_default().push(row);
        }
        for order in by_key.values_mut() {
            order.sort_unstable_by_key(|row| offsets.value(*row));
        }
        let known = if let Earlier::Borrowed(replaced) = earlier {
            let firsts = by_key.iter().map(|(key, order)| (key, offsets.value(order[0])));
            firsts.map(|(key, offset)| replaced.before(key, offset)).collect()
        } else {
            space.get(&Vec::from_iter(by_key.keys().copied()))?
        };
        let partitions = matches!(earlier, Earlier::Lent(_))
            .then(|| cast(events.column(self.events.offset - 1), &DataType::UInt32))
            .transpose()?;
        context.spend(known.iter().flatten().map(|value| 2 * value.len()).sum())?;

        let mut changed = Vec::new();
        let mut weights = Vec::new();
        for ((key, order), known) in by_key.into_iter().zip(&known) {
            let before = known.as_deref().map(decode).transpose()?;
            let version = before.map_or(NO_ROW, |(version, _)| version);
            let mut current = CurrentRow { version, changed_by: None };

            // Replay the events in log order. A conditional one takes effect only if the row still
            // has the version that its writer read.
            for row in order {
                if let (Earlier::Lent(writes), Some(partitions)) = (&mut earlier, &partitions)
                    && current.version != NO_ROW
                {
                    let partition = partitions.as_primitive::<UInt32Type>().value(row);
                    let offset = Offset(offsets.value(row).cast_unsigned());
                    let entry = match current.changed_by {
                        Some(row) => [&current.version.to_le_bytes(), rows.get(row)].concat(),
                        None => known.clone().unwrap_or_default(),
                    };
                    context.spend(entry.len())?;
                    let key = replaced::key_of(PartitionNumber(partition), offset, key);
                    writes.puts.push(&key, &entry);
                }
                let is_conditional = replaces.is_valid(row) && snapshot.is_null(row);
                if takes_effect(is_conditional.then(|| replaces.value(row)), current.version) {
                    let is_deletion = deleted.is_valid(row) && deleted.as_boolean().value(row);
                    let version = if is_deletion { NO_ROW } else { versions.value(row) };
                    current = CurrentRow { version, changed_by: Some(row) };
                }
            }

            // Store the outcome of the last event that took effect.
            let Some(row) = current.changed_by else { continue };
            let after = (current.version != NO_ROW).then(|| rows.get(row));
            if !matches!(earlier, Earlier::Borrowed(_)) {
                let entry = after.map(|row| [&current.version.to_le_bytes(), row].concat());
                space.set(key, known.as_ref().map(Vec::len), entry.as_deref());
            }

            // Retract the old row and insert the new one, unless they would cancel.
            let before = before.map(|(_, row)| row);
            if before == after {
                continue;
            }
            for (row, weight) in [(before, -1), (after, 1)] {
                changed.extend(row);
                weights.extend(row.map(|_| weight));
            }
        }
        Ok(Changes { rows: self.output.decode(changed)?, weights })
    }

    /// Returns the row that each event would write.
    pub(super) fn rows(
        &self,
        events: &RecordBatch,
        versions: &ArrayRef,
    ) -> Result<RecordBatch, ArrowError> {
        let fields = self.output.schema.fields();
        let columns = self.columns.iter().zip(fields).map(|(column, field)| match *column {
            Some(column) if column == self.events.offset => versions.clone(),
            Some(column) => events.column(column).clone(),
            None => new_null_array(field.data_type(), events.num_rows()),
        });
        conform(&self.output.schema, columns.collect(), events.num_rows())
    }
}

/// Splits an entry into the version and the row.
pub(super) fn decode(entry: &[u8]) -> Result<(i64, &[u8]), StorageError> {
    let malformed = || StorageError("the entry of a row is malformed".into());
    let (version, row) = entry.split_first_chunk().ok_or_else(malformed)?;
    Ok((i64::from_le_bytes(*version), row))
}
