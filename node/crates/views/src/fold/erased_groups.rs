//! Finds erased keys in the grouping keys of a fold, during a [conversion](super::inherit).
//!
//! Each [`ErasureTarget`] is found through a *cover*: some of the grouping keys in
//! [`ErasedKeys::columns`]. It has several if a part can be in any of several grouping keys. Those
//! of a cover that spell a part of the key are hashed together. That hash is the scope of a
//! [chain](super::embedding) through the first composed key, whose end is the scope of the next.
//!
//! *Markers* among the hashes say which further covers there are, which columns each skips, and
//! whether groups go although aggregates lose values too.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::lineage::{ErasedKeys, KeyHash};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::cast;

use super::definition::{Definition, Evaluate, EvaluateError};
use super::embedding::Search;
use super::error::{DefinitionError, FoldError};
use super::inherit::{HashKey, failed, passing};
use super::layout::Layout;

/// A part of a fold's state from which keys are erased.
#[derive(Clone, Copy, Debug)]
pub enum ErasureTarget {
    /// Whole groups.
    Groups,
    /// The values of an aggregate and one of its arguments.
    Argument((u16, u16)),
}

/// One of the covers of a target.
#[derive(Clone, Copy, Debug)]
pub struct CoverId {
    /// What it finds.
    pub target: ErasureTarget,
    /// Its number among the covers of that target, from 0.
    pub number: u16,
}

impl CoverId {
    /// Returns the markers of a cover that has the `used` columns of `erased`.
    #[must_use]
    pub fn markers(self, erased: &ErasedKeys, used: &BTreeSet<u16>, hash: HashKey) -> Vec<KeyHash> {
        let skipped = erased.columns.difference(used);
        let mut markers = Vec::from_iter(skipped.map(|column| self.marker(Some(*column), hash)));
        if self.number != 0 {
            markers.push(self.marker(None, hash));
        }
        if matches!(self.target, ErasureTarget::Groups) && !erased.arguments.is_empty() {
            markers.push(groups_marker(hash));
        }
        markers
    }

    /// Returns the first scope of a chain, given the hash of the spelled parts. It differs for
    /// each cover, because those can have the parts in another order.
    #[must_use]
    pub fn scope(self, spelled: KeyHash, hash: HashKey) -> KeyHash {
        match self.number {
            0 => spelled,
            number => hash(&[&spelled[..], &number.to_le_bytes()].concat()),
        }
    }

    /// Returns the marker that says that the cover skips a column, or else that it exists.
    fn marker(self, skipped: Option<u16>, hash: HashKey) -> KeyHash {
        let mut numbers = vec![self.number, skipped.unwrap_or(u16::MAX)];
        if let ErasureTarget::Argument((aggregate, argument)) = self.target {
            numbers.extend([aggregate, argument]);
        }
        let mut bytes = b"cover".to_vec();
        bytes.extend(numbers.into_iter().flat_map(u16::to_le_bytes));
        hash(&bytes)
    }
}

fn groups_marker(hash: HashKey) -> KeyHash {
    hash(b"groups and values")
}

/// Returns the place of the chain through a composed grouping key. No erased argument has it.
#[must_use]
pub fn grouping_place(erased: &ErasedKeys, column: u16) -> (u16, u16) {
    let aggregate = if erased.arguments.is_empty() { 0 } else { u16::MAX };
    let rank = erased.columns.range(..column).count();
    (aggregate, u16::try_from(rank).unwrap_or(u16::MAX))
}

/// Hashes some of the grouping keys of a fold.
#[derive(Clone, Debug)]
pub struct KeyHasher {
    layout: Arc<Layout>,
    /// The positions of those keys in the encoding, in ascending order.
    places: Vec<usize>,
    hash: HashKey,
}

impl KeyHasher {
    /// Creates a hasher for the columns of `erased`, none of which may be the window.
    ///
    /// # Errors
    /// Fails if the definition is invalid.
    pub fn new(
        definition: Arc<Definition>,
        erased: &ErasedKeys,
        hash: HashKey,
    ) -> Result<KeyHasher, DefinitionError> {
        let layout = Arc::new(Layout::new(definition)?);
        let is_hashed = |group: usize| erased.columns.iter().any(|it| usize::from(*it) == group);
        let places = (0..layout.order.len()).filter(|place| is_hashed(layout.order[*place]));
        let places = places.collect();
        Ok(KeyHasher { layout, places, hash })
    }

    /// Hashes one row of `values`, which has an array for each column, in ascending order.
    ///
    /// # Errors
    /// Fails if a value does not have the type of its column.
    pub fn of_row(&self, values: &[ArrayRef], row: usize) -> Result<KeyHash, EvaluateError> {
        let codec = &self.layout.codec;
        let mut encoded = Vec::new();
        for (place, column) in self.places.iter().zip(values) {
            let data_type = &codec.columns()[*place].data_type;
            let value = cast(&column.slice(row, 1), data_type).map_err(failed)?;
            encoded.extend(codec.encode_value(*place, &value).map_err(failed)?);
        }
        Ok((self.hash)(&encoded))
    }

    /// Returns the grouping key at a position of the encoding.
    fn expression(&self, place: usize) -> &dyn Evaluate {
        &*self.layout.definition.groups[self.layout.order[place]].expression
    }

    /// Hashes the keys of each event.
    fn of_events(&self, rows: &RecordBatch) -> Result<Vec<KeyHash>, EvaluateError> {
        let mut values = Vec::new();
        for place in &self.places {
            values.push(self.expression(*place).evaluate(rows)?);
        }
        (0..rows.num_rows()).map(|row| self.of_row(&values, row)).collect()
    }

    /// Hashes the encoded key at the start of `key`.
    fn of_key(&self, mut key: &[u8]) -> Result<KeyHash, FoldError> {
        let mut encoded = Vec::new();
        for place in 0..self.layout.order.len() {
            let value = self.layout.codec.part(place, &mut key)?;
            if self.places.contains(&place) {
                encoded.extend_from_slice(value);
            }
        }
        Ok((self.hash)(&encoded))
    }
}

/// The search in the grouping keys through which one target is found.
#[derive(Debug)]
pub(super) struct GroupSearch(Vec<CoverSearch>);

impl GroupSearch {
    pub fn new(
        definition: &Arc<Definition>,
        keys: &ErasedKeys,
        target: ErasureTarget,
        hash: HashKey,
    ) -> Result<GroupSearch, DefinitionError> {
        let ids = (0..=u16::MAX).map(|number| CoverId { target, number });
        let ids =
            ids.take_while(|id| id.number == 0 || keys.hashes.contains(&id.marker(None, hash)));
        let covers = ids.map(|id| CoverSearch::new(definition, keys, id, hash));
        Ok(GroupSearch(covers.collect::<Result<_, _>>()?))
    }

    /// Returns the ends of the chains through the encoded key at the start of `key`.
    pub fn of_key(
        &self,
        key: &[u8],
        hashes: &BTreeSet<KeyHash>,
    ) -> Result<BTreeSet<KeyHash>, FoldError> {
        let mut ends = BTreeSet::new();
        for cover in &self.0 {
            ends.extend(cover.of_key(key, hashes)?);
        }
        Ok(ends)
    }

    /// Returns the ends of the chains through the keys of each event.
    pub fn of_events(
        &self,
        rows: &RecordBatch,
        hashes: &BTreeSet<KeyHash>,
    ) -> Result<Vec<BTreeSet<KeyHash>>, EvaluateError> {
        let mut each = vec![BTreeSet::new(); rows.num_rows()];
        for cover in &self.0 {
            for (ends, own) in each.iter_mut().zip(cover.of_events(rows, hashes)?) {
                ends.extend(own);
            }
        }
        Ok(each)
    }
}

/// The part of a [`GroupSearch`] for one cover.
#[derive(Debug)]
struct CoverSearch {
    id: CoverId,
    spelled: KeyHasher,
    /// The composed keys, each with its position in the encoding.
    composed: Vec<(usize, Search)>,
}

impl CoverSearch {
    fn new(
        definition: &Arc<Definition>,
        keys: &ErasedKeys,
        id: CoverId,
        hash: HashKey,
    ) -> Result<CoverSearch, DefinitionError> {
        let mut spelled = KeyHasher::new(Arc::clone(definition), keys, hash)?;
        let mut composed = Vec::new();
        for (place, column) in std::mem::take(&mut spelled.places).into_iter().zip(&keys.columns) {
            if keys.hashes.contains(&id.marker(Some(*column), hash)) {
                continue;
            }
            let components = spelled.expression(place).components(&definition.input);
            match Search::of(components, grouping_place(keys, *column), &keys.hashes, hash) {
                Some(search) => composed.push((place, search)),
                None => spelled.places.push(place),
            }
        }
        Ok(CoverSearch { id, spelled, composed })
    }

    fn starts(&self, spelled: KeyHash) -> BTreeSet<KeyHash> {
        BTreeSet::from([self.id.scope(spelled, self.spelled.hash)])
    }

    fn of_key(
        &self,
        key: &[u8],
        hashes: &BTreeSet<KeyHash>,
    ) -> Result<BTreeSet<KeyHash>, FoldError> {
        let mut ends = self.starts(self.spelled.of_key(key)?);
        if self.composed.is_empty() {
            return Ok(ends);
        }
        let Layout { codec, order, .. } = &*self.spelled.layout;
        let values = codec.decode([&key[..codec.prefix_len(key, order.len())?]].into_iter())?;
        for (place, search) in &self.composed {
            ends = search.ends((&values[*place], 0), &ends, hashes);
        }
        Ok(ends)
    }

    fn of_events(
        &self,
        rows: &RecordBatch,
        hashes: &BTreeSet<KeyHash>,
    ) -> Result<Vec<BTreeSet<KeyHash>>, EvaluateError> {
        let scopes = self.spelled.of_events(rows)?;
        let mut each = Vec::from_iter(scopes.into_iter().map(|scope| self.starts(scope)));
        for (place, search) in &self.composed {
            let values = self.spelled.expression(*place).evaluate(rows)?;
            for (row, ends) in each.iter_mut().enumerate() {
                *ends = search.ends((&values, row), ends, hashes);
            }
        }
        Ok(each)
    }
}

/// The erased groups. As a filter, it passes those of their events that the view's filter passes.
#[derive(Debug)]
pub(super) struct ErasedGroups {
    definition: Arc<Definition>,
    search: GroupSearch,
    hashes: BTreeSet<KeyHash>,
}

impl ErasedGroups {
    /// Returns the groups that go, unless all stay.
    pub fn new(
        definition: &Arc<Definition>,
        keys: &ErasedKeys,
        hash: HashKey,
    ) -> Result<Option<ErasedGroups>, DefinitionError> {
        let is_target = keys.arguments.is_empty() || keys.hashes.contains(&groups_marker(hash));
        if !is_target || keys.hashes.is_empty() {
            return Ok(None);
        }
        let search = GroupSearch::new(definition, keys, ErasureTarget::Groups, hash)?;
        Ok(Some(ErasedGroups {
            definition: Arc::clone(definition),
            search,
            hashes: keys.hashes.clone(),
        }))
    }

    /// Returns true if the encoded key at the start of `key` is that of an erased group.
    pub fn has_key(&self, key: &[u8]) -> Result<bool, FoldError> {
        Ok(!self.search.of_key(key, &self.hashes)?.is_disjoint(&self.hashes))
    }

    /// Returns for each event whether its group is erased.
    pub fn has_events(&self, rows: &RecordBatch) -> Result<Vec<bool>, EvaluateError> {
        let each = self.search.of_events(rows, &self.hashes)?;
        Ok(each.iter().map(|ends| !ends.is_disjoint(&self.hashes)).collect())
    }
}

impl Evaluate for ErasedGroups {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        passing(self.has_events(rows)?, self.definition.filter.as_ref(), rows)
    }
}
