//! The columns of a copy, and the conversion of the server's texts into its events.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::schema::table::DELETED;
use alluvium_core::schema::{Column, ColumnType};
use alluvium_formats::columns::{field, log_type};
use alluvium_formats::rows::{BadRow, UNPACKED_BYTES_MAX};
use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{Schema, SchemaRef};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_128;

use super::{Binding, values};
use crate::Result;
use crate::postgres::Row;

/// The key of a table that has none in PostgreSQL: a hash of the row, and a random number that
/// tells equal rows apart.
pub(super) const ROW_HASH: &str = "_row_hash";
pub(super) const ROW_ID: &str = "_row_id";

/// The size from which a batch takes no more rows, and what a value counts beyond its text.
pub(super) const BATCH_BYTES: usize = 3 << 20;
pub(super) const VALUE_BYTES: usize = 8;

/// The size of the text of the largest row that fits into a batch with others.
const ROW_BYTES_MAX: usize = UNPACKED_BYTES_MAX - BATCH_BYTES;

/// The most characters of a value or a reason in a dead letter.
const LETTER_CHARS_MAX: usize = 4_096;

/// A value as text.
pub(super) type Cell<'a> = Option<Cow<'a, str>>;

/// The columns that a source writes. Its events have these and then `_deleted`.
#[derive(Clone, Debug)]
pub struct CopyColumns {
    /// The columns, of which those that stand in for a key are last.
    pub all: Vec<Column>,
    /// The indices of the primary key.
    pub key: Vec<usize>,
    /// The indices of the columns by which a change names its row.
    pub identity: Vec<usize>,
    /// The indices of the columns whose numbers are rounded to fit.
    pub(super) rounded: Vec<usize>,
    schema: SchemaRef,
}

/// The result of a conversion.
#[derive(Debug)]
pub struct Converted {
    /// The events.
    pub events: RecordBatch,
    /// The rows that cannot be stored.
    pub bad: Vec<BadRow>,
}

impl CopyColumns {
    /// Takes the input columns of a table.
    #[must_use]
    pub fn new(mut all: Vec<Column>) -> CopyColumns {
        let key_names = all.iter().filter(|column| column.options.is_key);
        let is_keyless = key_names.map(|column| column.name.as_str()).eq([ROW_HASH, ROW_ID]);
        all.sort_by_key(|column| is_keyless && column.options.is_key);
        let key = Vec::from_iter((0..all.len()).filter(|at| all[*at].options.is_key));
        let identity = key[..key.len() - usize::from(is_keyless)].to_vec();
        let fields = all.iter().map(|column| field(&column.name, &column.column_type, true));
        let fields = Vec::from_iter(fields.chain([field(DELETED, &ColumnType::Boolean, true)]));
        CopyColumns {
            all,
            key,
            identity,
            rounded: Vec::new(),
            schema: Arc::new(Schema::new(fields)),
        }
    }

    /// Returns true if the table has no key in PostgreSQL.
    #[must_use]
    pub fn is_keyless(&self) -> bool {
        self.identity.len() < self.key.len()
    }

    /// Returns the columns that the server has too.
    #[must_use]
    pub fn copied(&self) -> &[Column] {
        &self.all[..self.all.len() - 2 * usize::from(self.is_keyless())]
    }

    /// Returns the indices of the columns in which equal rows agree.
    #[must_use]
    pub fn content(&self) -> Vec<usize> {
        (0..self.all.len() - usize::from(self.is_keyless())).collect()
    }

    /// Returns the names of some columns.
    #[must_use]
    pub fn names(&self, indices: &[usize]) -> Vec<String> {
        indices.iter().map(|at| self.all[*at].name.clone()).collect()
    }

    /// Returns events that write or delete local rows. Columns are matched by name.
    pub fn events(&self, rows: &RecordBatch, deletes: bool) -> Result<RecordBatch> {
        let mut arrays = Vec::new();
        for column in &self.all {
            let data_type = log_type(&column.column_type);
            let is_needed = column.options.is_key || !deletes;
            arrays.push(match rows.column_by_name(&column.name).filter(|_| is_needed) {
                Some(values) => cast(values, &data_type)?,
                None => new_null_array(&data_type, rows.num_rows()),
            });
        }
        self.batch(arrays, vec![deletes; rows.num_rows()])
    }

    /// Parses values of the identity. One that cannot be stored is null.
    pub fn identities(&self, texts: &[Row]) -> Result<RecordBatch> {
        let arrays = self.identity.iter().enumerate().map(|(place, at)| {
            let texts = Vec::from_iter(texts.iter().map(|row| row[place].as_deref()));
            values::parse(&texts, &self.all[*at], false).0
        });
        Ok(RecordBatch::try_new(Arc::new(self.schema.project(&self.identity)?), arrays.collect())?)
    }

    fn batch(&self, mut arrays: Vec<ArrayRef>, is_deleted: Vec<bool>) -> Result<RecordBatch> {
        arrays.push(Arc::new(BooleanArray::from(is_deleted)));
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), arrays)?)
    }

    /// Converts the cells of some rows. `deletions` marks the changes that delete, and is `None`
    /// for a snapshot. A change that cannot be stored deletes the former version of its row.
    pub(super) fn convert(
        &self,
        cells: &[Cell<'_>],
        deletions: Option<&[bool]>,
    ) -> Result<Converted> {
        let rows = Vec::from_iter(cells.chunks_exact(self.all.len()));
        let mut is_deleted = deletions.map_or_else(|| vec![false; rows.len()], <[bool]>::to_vec);
        let mut faults: BTreeMap<usize, (Option<String>, String)> = BTreeMap::new();
        for (number, row) in rows.iter().enumerate() {
            let bytes: usize = row.iter().flatten().map(|text| text.len()).sum();
            if ROW_BYTES_MAX < bytes {
                let reason = format!("the row has {bytes} bytes; the limit is {ROW_BYTES_MAX}");
                faults.insert(number, (None, reason));
            }
        }

        // Parse each column. Of a row that is known to be bad, only the key matters.
        let mut arrays: Vec<ArrayRef> = Vec::new();
        for (at, column) in self.all.iter().enumerate() {
            let mut texts = Vec::from_iter(rows.iter().map(|row| row[at].as_deref()));
            if !column.options.is_key {
                faults.keys().for_each(|number| texts[*number] = None);
            }
            let (array, bad) = values::parse(&texts, column, self.rounded.contains(&at));
            for value in bad {
                faults.entry(value.row).or_insert((Some(value.column), value.reason));
            }
            if !column.nullable && array.null_count() != 0 {
                for number in (0..rows.len()).filter(|number| array.is_null(*number)) {
                    let fault = || (Some(column.name.clone()), "it is NOT NULL here".to_owned());
                    faults.entry(number).or_insert_with(fault);
                }
            }
            arrays.push(array);
        }

        // Set the bad rows aside.
        let mut is_kept = vec![true; rows.len()];
        let mut bad = Vec::new();
        for (number, (column, reason)) in faults {
            let has_key = self.key.iter().all(|at| arrays[*at].is_valid(number));
            is_kept[number] = has_key && deletions.is_some();
            if !std::mem::replace(&mut is_deleted[number], true) {
                let row = self.letter(rows[number]);
                bad.push(BadRow { position: 0, column, reason: shortened(&reason), row });
            }
        }
        let events = self.batch(arrays, is_deleted)?;
        Ok(Converted { events: filter_record_batch(&events, &BooleanArray::from(is_kept))?, bad })
    }

    fn letter(&self, row: &[Cell<'_>]) -> String {
        let mut object = Map::new();
        for (column, cell) in self.copied().iter().zip(row) {
            object.insert(column.name.clone(), Value::from(cell.as_deref().map(shortened)));
        }
        Value::Object(object).to_string()
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(LETTER_CHARS_MAX).collect()
}

impl Binding {
    /// Returns the value of [`ROW_HASH`], which is stored and must not change between releases.
    pub(super) fn row_hash<'a>(&self, row: impl Iterator<Item = Option<&'a str>>) -> String {
        // No text of PostgreSQL has a zero byte.
        let mut bytes = Vec::new();
        for (text, _) in row.zip(&self.remote).filter(|(_, column)| !column.is_generated) {
            bytes.push(u8::from(text.is_some()));
            bytes.extend_from_slice(text.unwrap_or_default().as_bytes());
            bytes.push(0);
        }
        format!("{:032x}", xxh3_128(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::AsArray;

    use super::*;

    #[test]
    fn a_bad_change_deletes_its_row_and_a_bad_row_of_a_snapshot_is_left_out() {
        let mut id = Column::new("id", ColumnType::SmallInt, false);
        id.options.is_key = true;
        let columns = CopyColumns::new(vec![id, Column::new("n", ColumnType::SmallInt, true)]);
        let cells = ["1", "1", "2", "99999", "99999", "3"].map(|text| Some(Cow::from(text)));

        let changed = columns.convert(&cells, Some(&[false; 3])).unwrap();
        assert_eq!(Vec::from_iter(changed.events[DELETED].as_boolean()), [Some(false), Some(true)]);
        assert_eq!(changed.bad[0].row, r#"{"id":"2","n":"99999"}"#);
        assert_eq!(changed.bad[1].column.as_deref(), Some("id"));

        let copied = columns.convert(&cells, None).unwrap();
        assert_eq!((copied.events.num_rows(), copied.bad.len()), (1, 2));
    }
}
