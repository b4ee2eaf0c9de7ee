//! Recognizes erased keys in rows, by their hashes.
//!
//! The hash of a key covers the numbers of its [forms](super::erasure_forms), so that the lower
//! case of one key is not taken for another key. If some parts are within composed values, the hash
//! of the others starts a [chain](crate::fold::Embedding) through those.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::lineage::KeyHash;
use arrow::array::{Array, ArrayRef, Scalar};
use arrow::compute::kernels::cmp::not_distinct;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};

use super::changes::Changes;
use super::erasure_documents::texts_at;
use super::erasure_finders::{Finder, KeyCopy};
use super::erasure_forms::{Form, Forms, Widening};
use super::erasure_listings::Listing;
use crate::floats::canonical;

/// Computes the hash of an encoded key.
pub type HashKey = fn(&[u8]) -> KeyHash;

/// The erased keys, in all their forms.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub hashes: BTreeSet<KeyHash>,
    pub hash: HashKey,
    pub forms: Forms,
    pub widening: Option<Widening>,
    /// The values of the [tags](super::erasure_tags).
    pub tags: Vec<ArrayRef>,
    pub listings: Vec<Listing>,
}

/// Returns the hash of each row of some columns.
pub(super) fn key_hashes(columns: &[ArrayRef], hash: HashKey) -> Result<Vec<KeyHash>, ArrowError> {
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
    let columns = Vec::from_iter(columns.iter().map(canonical));
    let rows = RowConverter::new(fields.collect())?.convert_columns(&columns)?;
    Ok(rows.iter().map(|row| hash(row.data())).collect())
}

impl Keys {
    /// Returns for each row whether it has an erased key.
    pub fn find(&self, finder: &Finder, columns: &[ArrayRef]) -> Result<Vec<bool>, ArrowError> {
        let mut found = vec![false; columns.first().map_or(0, Array::len)];
        for copy in &finder.copies {
            for (found, is_erased) in found.iter_mut().zip(self.find_copy(copy, columns)?) {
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

    /// Like [`Keys::find`], for one copy of the key.
    pub fn find_copy(&self, copy: &KeyCopy, columns: &[ArrayRef]) -> Result<Vec<bool>, ArrowError> {
        let key = copy.columns.iter().map(|column| Arc::clone(&columns[*column]));
        self.are_erased(key.collect(), &copy.forms)
    }

    /// Returns for each row whether these columns have an erased key in these forms.
    pub fn are_erased(
        &self,
        mut key: Vec<ArrayRef>,
        forms: &[usize],
    ) -> Result<Vec<bool>, ArrowError> {
        // Read the fields of documents.
        for (part, form) in forms.iter().enumerate() {
            if let Some(Form::Document(paths)) = self.forms.get(*form) {
                key[part] = texts_at(&key[part], &paths[part])?;
            }
        }
        let forms = self.hashed_forms(forms);
        let mut found = self.have_hashes(&key, &forms)?;

        // A widened erasure also finds the plain keys that it spells like an erased one.
        if self.widening.is_some() {
            for (row, found) in found.iter_mut().enumerate() {
                let mut own = Vec::from_iter(key.iter().map(|part| part.slice(row, 1)));
                let widened = self.widen(&mut own, &forms);
                *found |= widened != forms && self.have_hashes(&own, &widened)?[0];
            }
        }
        Ok(found)
    }

    /// Returns the forms under which a key is hashed. The field of a document counts as plain.
    pub fn hashed_forms(&self, forms: &[usize]) -> Vec<usize> {
        let is_document = |form: usize| matches!(self.forms.get(form), Some(Form::Document(_)));
        forms.iter().map(|form| if is_document(*form) { 0 } else { *form }).collect()
    }

    /// Spells the plain parts of one key that the erasure widens, and returns its new forms. A
    /// part whose spelling fails stays plain.
    pub fn widen(&self, key: &mut [ArrayRef], forms: &[usize]) -> Vec<usize> {
        let mut forms = forms.to_vec();
        for (part, (value, form)) in key.iter_mut().zip(&mut forms).enumerate() {
            if *form == 0
                && value.is_valid(0)
                && let Some(wide) = self.widening.and_then(|it| it.form_of(part))
                && let Some(spelled) = self.forms.convert(wide, value)
            {
                (*value, *form) = (spelled, wide);
            }
        }
        forms
    }

    /// Returns for each row the hash of the forms, and of the parts outside composed values.
    pub fn starts(&self, key: &[ArrayRef], forms: &[usize]) -> Result<Vec<KeyHash>, ArrowError> {
        let outside = key.iter().zip(forms).filter(|it| self.forms.embedding(*it.1).is_none());
        let outside = Vec::from_iter(outside.map(|(part, _)| Arc::clone(part)));
        let hashes = if outside.is_empty() {
            vec![(self.hash)(&[]); key[0].len()]
        } else {
            key_hashes(&outside, self.hash)?
        };
        if forms.iter().all(|form| *form == 0) {
            return Ok(hashes);
        }
        let salt = Vec::from_iter(forms.iter().flat_map(|form| (*form as u64).to_le_bytes()));
        Ok(hashes.iter().map(|plain| (self.hash)(&[&plain[..], &salt].concat())).collect())
    }

    /// Returns for each row whether the hash of its key, or the end of a chain, is an erased one.
    fn have_hashes(&self, key: &[ArrayRef], forms: &[usize]) -> Result<Vec<bool>, ArrowError> {
        let parts = key.iter().zip(forms);
        let composed =
            Vec::from_iter(parts.filter_map(|it| Some((it.0, self.forms.embedding(*it.1)?))));
        let found = self.starts(key, forms)?.into_iter().enumerate().map(|(row, start)| {
            if !self.hashes.contains(&start) {
                return false;
            }
            let mut links = BTreeSet::from([start]);
            for (values, embedding) in &composed {
                links = embedding.follow((values, row), links, &self.hashes, self.hash);
            }
            !links.is_empty()
        });
        Ok(found.collect())
    }
}

/// Returns the opposite of some changes.
pub(super) fn retracted(mut changes: Changes) -> Changes {
    changes.weights.iter_mut().for_each(|weight| *weight = -*weight);
    changes
}
