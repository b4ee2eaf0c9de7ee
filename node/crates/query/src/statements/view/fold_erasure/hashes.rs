//! Hashes the named keys in the forms in which the groups and aggregates of a fold have them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::lineage::{ErasedKeys, KeyHash};
use alluvium_sql::error::SqlError;
use alluvium_views::fold::{CoverId, ErasureTarget, KeyHasher, grouping_place, value_hashes};
use arrow::compute::cast;

use super::grouping::Cover;
use super::{Arguments, Embedded, Failure, Holding, Planner, Spelled};
use crate::statements::view::erasure::broken;
use crate::statements::view::named_keys::NamedKeys;

impl Planner<'_> {
    /// Returns what the replicas need to find the keys in the `groups` that go and in `arguments`.
    pub(super) fn erased_keys(
        &self,
        groups: &[Cover<'_>],
        arguments: &Arguments<'_>,
    ) -> Result<ErasedKeys, Failure> {
        let mut erased = ErasedKeys::default();
        let covers = groups.iter().chain(arguments.values().flat_map(|it| &it.scopes));
        erased.columns.extend(covers.flat_map(Cover::keys));
        erased.arguments.extend(arguments.keys());

        for (cover, number) in groups.iter().zip(0..=u16::MAX) {
            let id = CoverId { target: ErasureTarget::Groups, number };
            let ends = self.add_cover(id, cover, &mut erased)?;
            erased.hashes.extend(ends.into_iter().flatten());
        }
        for (place, argument) in arguments {
            for (cover, number) in argument.scopes.iter().zip(0..=u16::MAX) {
                let id = CoverId { target: ErasureTarget::Argument(*place), number };
                let mut scopes = self.add_cover(id, cover, &mut erased)?;
                match &argument.holding {
                    Holding::Key(key) => {
                        self.add_values(key, *place, &scopes, &mut erased)
                            .map_err(Failure::Broken)?;
                    }
                    Holding::Embedded(own) => {
                        self.add_chains(own, *place, &mut scopes, &mut erased)?;
                    }
                    Holding::Nothing | Holding::Unknown => {}
                }
            }
        }
        Ok(erased)
    }

    /// Adds the chain of each named key through the grouping keys of a cover. Returns their ends.
    fn add_cover(
        &self,
        id: CoverId,
        cover: &Cover<'_>,
        erased: &mut ErasedKeys,
    ) -> Result<Vec<Option<KeyHash>>, Failure> {
        let markers = id.markers(erased, &BTreeSet::from_iter(cover.keys().copied()), sha256);
        erased.hashes.extend(markers);
        let mut scopes = self.spelled_hashes(cover).map_err(Failure::Broken)?;
        for scope in scopes.iter_mut().flatten() {
            *scope = id.scope(*scope, sha256);
        }
        for (index, key) in cover {
            if let Holding::Embedded(own) = key {
                let place = grouping_place(erased, *index);
                self.add_chains(own, place, &mut scopes, erased)?;
            }
        }
        Ok(scopes)
    }

    /// Hashes each named key as the grouping keys spell it, unless one of them cannot.
    fn spelled_hashes(&self, cover: &Cover<'_>) -> Result<Vec<Option<KeyHash>>, SqlError> {
        let groups = BTreeMap::from_iter(cover.iter().filter_map(|(index, key)| match key {
            Holding::Key(key) => Some((*index, key)),
            _ => None,
        }));
        let hashed =
            ErasedKeys { columns: groups.keys().copied().collect(), ..ErasedKeys::default() };
        let hasher = KeyHasher::new(Arc::clone(self.fold), &hashed, sha256).map_err(broken)?;
        let count = self.keys.and_then(NamedKeys::first_key_value).map_or(0, |it| it.1.len());
        let each = (0..count).map(|row| {
            let values: Option<Vec<_>> = groups.values().map(|key| key.value(row)).collect();
            values.map(|values| hasher.of_row(&values, 0)).transpose().map_err(broken)
        });
        each.collect()
    }

    /// Adds the chain of each named key through a composed value. Its end replaces the key's scope.
    fn add_chains(
        &self,
        own: &Embedded<'_>,
        place: (u16, u16),
        scopes: &mut [Option<KeyHash>],
        erased: &mut ErasedKeys,
    ) -> Result<(), Failure> {
        let is_whole = own.parts.len() == self.parts().count();
        for (row, scope) in scopes.iter_mut().enumerate() {
            let columns = self.keys.into_iter().flat_map(NamedKeys::values);
            let key = Vec::from_iter(columns.map(|values| values.slice(row, 1)));
            let links = if is_whole {
                own.embedding.hashes(&key, place, sha256)
            } else {
                own.embedding.scoped_hashes(&key, &[*scope], place, sha256)
            };
            let links = links
                .ok_or_else(|| Failure::Unsearchable("a text of more than 512 bytes".into()))?;
            if is_whole || scope.is_some() {
                *scope = links.last().copied();
            }
            erased.hashes.extend(links);
        }
        Ok(())
    }

    /// Adds the hash of each named key as an argument spells it.
    fn add_values(
        &self,
        key: &Spelled<'_>,
        place: (u16, u16),
        scopes: &[Option<KeyHash>],
        erased: &mut ErasedKeys,
    ) -> Result<(), SqlError> {
        let call = &self.fold.aggregates[usize::from(place.0)].call;
        for (row, scope) in scopes.iter().enumerate() {
            let (Some(scope), Some(value)) = (*scope, key.value(row)) else { continue };
            let value = cast(&value, &call.arguments[usize::from(place.1)])?;
            erased.hashes.extend(value_hashes(scope, place, &value, sha256).map_err(broken)?);
        }
        Ok(())
    }
}
