//! Recognizes erased keys in rows, by their hashes.
//!
//! A key has several *forms*. Form 0 is the key itself, and each other is a
//! [spelling](crate::fold::Derivation) of it, such as its lower case. The number of the form is
//! part of the hash, so that the lower case of one key is not taken for another key.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::lineage::KeyHash;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, ListArray, RecordBatch};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{filter, nullif, or};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};

use super::changes::{Changes, canonical, conform};
use super::erasure_columns::{Finder, Value};

/// Computes the hash of an encoded key.
pub type HashKey = fn(&[u8]) -> KeyHash;

/// The erased keys, in all their forms.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub hashes: BTreeSet<KeyHash>,
    pub hash: HashKey,
}

/// Returns the hash of each row of some columns, which have a key in this form.
pub(super) fn key_hashes(
    columns: &[ArrayRef],
    form: usize,
    hash: HashKey,
) -> Result<Vec<KeyHash>, ArrowError> {
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
    let columns = Vec::from_iter(columns.iter().map(canonical));
    let rows = RowConverter::new(fields.collect())?.convert_columns(&columns)?;
    let hashes = rows.iter().map(|row| hash(row.data()));
    if form == 0 {
        return Ok(hashes.collect());
    }
    Ok(hashes.map(|plain| hash(&[&plain[..], &(form as u64).to_le_bytes()].concat())).collect())
}

impl Keys {
    /// Returns for each row whether it has an erased key.
    pub fn find(&self, finder: &Finder, columns: &[ArrayRef]) -> Result<Vec<bool>, ArrowError> {
        let mut found = vec![false; columns.first().map_or(0, Array::len)];
        for copy in &finder.copies {
            let key = Vec::from_iter(copy.iter().map(|column| Arc::clone(&columns[*column])));
            for (found, is_erased) in found.iter_mut().zip(self.are_erased(&key, finder.form)?) {
                *found |= is_erased;
            }
        }
        Ok(found)
    }

    /// Returns the changes with an erased key, or if `erased` is false, the others.
    pub fn select(
        &self,
        finder: &Finder,
        changes: &Changes,
        erased: bool,
    ) -> Result<Changes, ArrowError> {
        let found = self.find(finder, changes.rows.columns())?;
        let rows = (0..).zip(found).filter(|(_, found)| *found == erased);
        changes.take(&Vec::from_iter(rows.map(|(row, _)| row)))
    }

    /// Returns the changes that replace each row that has an erased key by one that has nulls in
    /// the place of the key, and of all that came with it.
    pub fn blank(&self, values: &[Value], stored: &Changes) -> Result<Changes, ArrowError> {
        // Remove the keys.
        let mut columns = stored.rows.columns().to_vec();
        let mut changed = BooleanArray::from(vec![false; stored.len()]);
        for (column, value) in columns.iter_mut().zip(values) {
            let found;
            (*column, found) = match *value {
                Value::Key { form, .. } => {
                    let found = self.are_erased(std::slice::from_ref(column), form)?.into();
                    (nullif(column, &found)?, found)
                }
                Value::Counters { form } => self.without_counters(column.as_list(), form)?,
                Value::Other | Value::Beside | Value::Computed => continue,
            };
            changed = or(&changed, &found)?;
        }

        // Remove what came with them.
        for (column, value) in columns.iter_mut().zip(values) {
            if matches!(value, Value::Beside | Value::Computed) {
                *column = nullif(column, &changed)?;
            }
        }

        let schema = stored.rows.schema_ref();
        let rows: RecordBatch = conform(schema, columns, stored.len())?;
        let changed = Vec::from_iter(changed.values().set_indices_u32());
        let blanked = Changes { rows, weights: stored.weights.clone() }.take(&changed)?;
        Changes::concat(schema, vec![retracted(stored.take(&changed)?), blanked])
    }

    /// Removes the erased keys from results of `top_k`. Also returns which had any.
    fn without_counters(
        &self,
        lists: &ListArray,
        form: usize,
    ) -> Result<(ArrayRef, BooleanArray), ArrowError> {
        let (field, offsets, items, nulls) = lists.clone().into_parts();
        let erased = self.are_erased(&items.as_struct().columns()[..1], form)?;
        let each = || offsets.windows(2).map(|ends| &erased[ends[0] as usize..ends[1] as usize]);
        let lengths = each().map(|erased| erased.iter().filter(|it| !**it).count());
        let items = filter(&items, &Vec::from_iter(erased.iter().map(|it| !it)).into())?;
        let lists = ListArray::try_new(field, OffsetBuffer::from_lengths(lengths), items, nulls)?;
        Ok((Arc::new(lists), Vec::from_iter(each().map(|erased| erased.contains(&true))).into()))
    }

    fn are_erased(&self, key: &[ArrayRef], form: usize) -> Result<Vec<bool>, ArrowError> {
        let hashes = key_hashes(key, form, self.hash)?;
        Ok(hashes.iter().map(|hash| self.hashes.contains(hash)).collect())
    }
}

/// Returns the opposite of some changes.
pub(super) fn retracted(mut changes: Changes) -> Changes {
    changes.weights.iter_mut().for_each(|weight| *weight = -*weight);
    changes
}
