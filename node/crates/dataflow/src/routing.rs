//! Finds the subscribers of changed rows by their keys.
//!
//! A condition such as `tenant = 'a' AND total > 5` can hold only for rows with certain values, its
//! [`Key`]. A `KeyIndex` finds the subscribers of a row with one lookup for each combination of
//! columns that is in use, however many subscribers there are. It knows nothing of where the rows
//! come from.
//!
//! Invariant: every row that satisfies a condition has its key. The reverse holds only for an
//! [exact](Key::is_exact) key, so other subscribers evaluate their conditions on the rows they get.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use alluvium_views::fold::Evaluate;
use arrow::array::{ArrayRef, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{cast, filter_record_batch, take};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};

/// The numbers of the rows that each subscriber gets, by its id.
pub type Routed = BTreeMap<u64, Vec<u32>>;

/// The values that a condition requires of some columns.
#[derive(Clone, Debug)]
pub struct Key {
    columns: Arc<KeyColumns>,
    /// An array for each column, with a row for each combination of values.
    values: Vec<ArrayRef>,
    encoded: Arc<HashSet<Vec<u8>>>,
    is_exact: bool,
}

/// Subscribers of type `T`, by their keys.
#[derive(Debug)]
pub(crate) struct KeyIndex<T> {
    subscribers: BTreeMap<u64, T>,
    next_id: u64,
    tables: Vec<KeyTable>,
}

/// The ids of the subscribers whose keys have the same columns, by encoded values.
#[derive(Debug)]
struct KeyTable {
    columns: Arc<KeyColumns>,
    ids: HashMap<Vec<u8>, Vec<u64>>,
}

/// The columns of a key.
#[derive(Debug)]
struct KeyColumns {
    /// The position of each column in the changed rows, and the type in which it is compared.
    fields: Vec<(usize, DataType)>,
    converter: RowConverter,
}

impl Key {
    /// Returns the key of a condition over `schema`, if it has one. `position` tells where the
    /// changed rows have a column of `schema`, or `None` if they cannot be found by it.
    pub fn of(
        condition: &dyn Evaluate,
        schema: &Schema,
        position: impl Fn(usize) -> Option<usize>,
    ) -> Option<Key> {
        // Take each column with one value, and the first with a list. Further lists would multiply.
        let mut fields = Vec::new();
        let mut lists = Vec::new();
        let mut row_count = 1;
        for (column, field) in schema.fields().iter().enumerate() {
            let Some(position) = position(column) else { continue };
            let Some(values) = required_values(condition, field) else { continue };
            if values.len() == 1 || row_count == 1 {
                row_count = row_count.max(values.len());
                fields.push((position, field.data_type().clone()));
                lists.push(values);
            }
        }
        if fields.is_empty() {
            return None;
        }

        // Repeat the single values beside each value of the list.
        let firsts = UInt32Array::from(vec![0; row_count]);
        let mut values = Vec::new();
        for list in lists {
            let is_whole = list.len() == row_count;
            values.push(if is_whole { list } else { take(list.as_ref(), &firsts, None).ok()? });
        }

        let sorted = fields.iter().map(|(_, data_type)| SortField::new(data_type.clone()));
        let converter = RowConverter::new(sorted.collect()).ok()?;
        let rows = converter.convert_columns(&values).ok()?;
        let encoded = Arc::new(rows.iter().map(|row| row.data().to_vec()).collect());
        let is_exact = condition.equality_count() == Some(fields.len())
            && values.iter().all(|values| values.logical_null_count() == 0);
        Some(Key { columns: Arc::new(KeyColumns { fields, converter }), values, encoded, is_exact })
    }

    /// Returns true if every row with the key satisfies the condition.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// Returns the values of the first of these columns, up to one that the key does not have.
    pub fn leading(&self, columns: impl Iterator<Item = usize>) -> Vec<ArrayRef> {
        let index = |column: usize| self.columns.fields.iter().position(|field| field.0 == column);
        columns.map_while(index).map(|index| Arc::clone(&self.values[index])).collect()
    }

    /// Returns the rows that have the key.
    ///
    /// # Errors
    /// Fails if a column cannot be converted to the key's type.
    pub fn select(&self, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        filter_record_batch(rows, &self.matches(rows)?)
    }

    /// Marks the rows that have the key.
    ///
    /// # Errors
    /// See [`Key::select`].
    pub fn matches(&self, rows: &RecordBatch) -> Result<BooleanArray, ArrowError> {
        let encoded = self.columns.encode(rows)?;
        Ok(encoded.iter().map(|row| Some(self.encoded.contains(row.data()))).collect())
    }
}

/// Returns the values that a condition allows in a column, if equal values have equal encodings.
fn required_values(condition: &dyn Evaluate, field: &Field) -> Option<ArrayRef> {
    let data_type = field.data_type();
    if data_type.is_nested() || data_type.is_floating() {
        return None;
    }
    let values = condition.required_values(field.name()).filter(|values| !values.is_empty())?;
    let is_text = |data_type: &DataType| {
        matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
    };
    if is_text(data_type) && is_text(values.data_type()) {
        return cast(values.as_ref(), data_type).ok();
    }
    (values.data_type() == data_type).then_some(values)
}

impl KeyColumns {
    fn encode(&self, rows: &RecordBatch) -> Result<Rows, ArrowError> {
        let mut columns = Vec::with_capacity(self.fields.len());
        for (position, data_type) in &self.fields {
            columns.push(cast(rows.column(*position).as_ref(), data_type)?);
        }
        self.converter.convert_columns(&columns)
    }
}

impl<T> Default for KeyIndex<T> {
    fn default() -> KeyIndex<T> {
        KeyIndex { subscribers: BTreeMap::new(), next_id: 0, tables: Vec::new() }
    }
}

impl<T> KeyIndex<T> {
    /// Adds a subscriber, and returns its id.
    pub(crate) fn insert(&mut self, key: &Key, subscriber: T) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.subscribers.insert(id, subscriber);

        let known = self.tables.iter().position(|table| table.columns.fields == key.columns.fields);
        let index = known.unwrap_or(self.tables.len());
        if known.is_none() {
            self.tables.push(KeyTable { columns: Arc::clone(&key.columns), ids: HashMap::new() });
        }
        for values in key.encoded.iter() {
            self.tables[index].ids.entry(values.clone()).or_default().push(id);
        }
        id
    }

    pub(crate) fn get(&self, id: u64) -> &T {
        &self.subscribers[&id]
    }

    pub(crate) fn subscribers(&self) -> impl ExactSizeIterator<Item = &T> {
        self.subscribers.values()
    }

    /// Removes the subscribers that `keep` rejects. It visits every key.
    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.subscribers.retain(|_, subscriber| keep(subscriber));
        for table in &mut self.tables {
            table.ids.retain(|_, ids| {
                ids.retain(|id| self.subscribers.contains_key(id));
                !ids.is_empty()
            });
        }
        self.tables.retain(|table| !table.ids.is_empty());
    }

    /// Returns the numbers of the rows that have the key of some subscriber.
    pub(crate) fn wanted(&self, rows: &RecordBatch) -> Result<Vec<u32>, ArrowError> {
        let mut is_wanted = vec![false; rows.num_rows()];
        for table in &self.tables {
            let encoded = table.columns.encode(rows)?;
            for (is_wanted, row) in is_wanted.iter_mut().zip(&encoded) {
                *is_wanted |= table.ids.contains_key(row.data());
            }
        }
        Ok((0..)
            .zip(is_wanted)
            .filter_map(|(number, is_wanted)| is_wanted.then_some(number))
            .collect())
    }

    /// Returns the id of each subscriber whose key some of the rows have, with their numbers.
    pub(crate) fn route(&self, rows: &RecordBatch) -> Result<Routed, ArrowError> {
        // In the order of their ids, subscribers are close to each other in memory.
        let mut routed = Routed::new();
        for table in &self.tables {
            let encoded = table.columns.encode(rows)?;
            for (number, row) in (0..).zip(encoded.iter()) {
                for id in table.ids.get(row.data()).into_iter().flatten() {
                    routed.entry(*id).or_default().push(number);
                }
            }
        }
        Ok(routed)
    }
}
