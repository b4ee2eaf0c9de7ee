//! Recognizes erased keys in rows, by their hashes.
//!
//! A key has several *forms*. Form 0 is the key itself, and each other is a
//! [spelling](crate::fold::Derivation) of it, such as its lower case, or a value that has it.
//! The number of the form is part of the hash, so that the lower case of one key is not taken
//! for another key.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::lineage::KeyHash;
use arrow::array::{Array, ArrayRef, Scalar};
use arrow::compute::kernels::cmp::not_distinct;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};

use super::changes::Changes;
use super::erasure_columns::{Finder, Form, Forms, WIDE_FORM};
use super::erasure_documents::texts_at;
use super::erasure_listings::Listing;
use crate::floats::canonical;
use crate::fold::spell;

/// Computes the hash of an encoded key.
pub type HashKey = fn(&[u8]) -> KeyHash;

/// The erased keys, in all their forms.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub hashes: BTreeSet<KeyHash>,
    pub hash: HashKey,
    pub forms: Forms,
    /// True if the erasure is [widened](super::erasure_trace).
    pub is_widened: bool,
    /// The values of the [tags](super::erasure_tags).
    pub tags: Vec<ArrayRef>,
    pub listings: Vec<Listing>,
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
        if let Some((column, tag)) = finder.tag {
            let is_tagged = not_distinct(&columns[column], &Scalar::new(&self.tags[tag]))?;
            found.iter_mut().zip(is_tagged.values()).for_each(|(found, tagged)| *found &= tagged);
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

    /// Returns for each row whether these columns have an erased key in this form.
    pub fn are_erased(&self, key: &[ArrayRef], form: usize) -> Result<Vec<bool>, ArrowError> {
        match form.checked_sub(1).map(|it| &self.forms[it]) {
            Some(Form::Embedded(embedding)) => {
                let search = embedding.search((form as u16, 0), self.hash);
                return Ok(search.find(&key[0], &self.hashes));
            }
            Some(Form::Document(paths)) => {
                let mut parts = key.to_vec();
                for (part, path) in parts.iter_mut().zip(paths) {
                    *part = texts_at(part, path)?;
                }
                return self.are_erased(&parts, 0);
            }
            Some(Form::Spelled(..) | Form::SpelledPart { .. }) | None => {}
        }
        let hashes = key_hashes(key, form, self.hash)?;
        let mut found = Vec::from_iter(hashes.iter().map(|hash| self.hashes.contains(hash)));
        if form == 0
            && self.is_widened
            && let Form::Spelled(_, spelling) = &self.forms[WIDE_FORM - 1]
        {
            for row in (0..found.len()).filter(|row| key[0].is_valid(*row)) {
                let Some(spelled) = spell(&**spelling, &key[0].slice(row, 1)) else { continue };
                found[row] |= self.are_erased(&[spelled], WIDE_FORM)?[0];
            }
        }
        Ok(found)
    }
}

/// Returns the opposite of some changes.
pub(super) fn retracted(mut changes: Changes) -> Changes {
    changes.weights.iter_mut().for_each(|weight| *weight = -*weight);
    changes
}
