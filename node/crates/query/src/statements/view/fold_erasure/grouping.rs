//! Chooses the grouping keys in which a fold looks for the parts of an erased key.

use std::collections::{BTreeMap, BTreeSet};

use super::{Failure, Holding, Planner};
use crate::statements::view::named_keys::KeyPart;

/// Grouping keys that together have some parts of the key, by their indexes.
pub(super) type Cover<'a> = BTreeMap<u16, Holding<'a>>;

/// What the grouping keys have of the key.
pub(super) struct Grouping<'a> {
    keys: BTreeMap<u16, Holding<'a>>,
    /// All parts of the key.
    parts: Vec<&'a KeyPart>,
}

impl<'a> Grouping<'a> {
    pub fn new(planner: &Planner<'a>) -> Grouping<'a> {
        let mut keys = BTreeMap::new();
        for (group, index) in planner.fold.groups.iter().zip(0..=u16::MAX) {
            let is_window = planner.fold.window.is_some_and(|it| it.group == usize::from(index));
            let holding = match planner.holding(&*group.expression, &group.data_type) {
                Holding::Nothing => continue,
                _ if is_window => Holding::Unknown,
                holding => holding,
            };
            keys.insert(index, holding);
        }
        Grouping { keys, parts: planner.parts().collect() }
    }

    /// Returns true if a grouping key may reveal the key, but cannot be searched.
    pub fn has_unknown(&self) -> bool {
        self.keys.values().any(|key| matches!(key, Holding::Unknown))
    }

    /// Returns grouping keys that find every group which shows all parts but the `known` ones.
    /// There are none if one of those parts is in no grouping key.
    pub fn cover(&self, known: &[&'a KeyPart]) -> Result<Option<Cover<'a>>, Failure> {
        let needed = Vec::from_iter(self.parts.iter().copied().filter(|it| !known.contains(it)));
        if needed.iter().any(|part| self.holders(part).is_empty()) {
            return Ok(None);
        }

        // A grouping key that always shows a part finds all groups in which another shows it.
        let mut cover = Cover::new();
        for part in &needed {
            let mut holders = self.holders(part);
            if 1 < holders.len() {
                holders.retain(|_, key| key.is_total());
            }
            if holders.values().all(Holding::is_composed) {
                cover.extend(holders.pop_first());
            } else {
                cover.extend(holders.into_iter().filter(|(_, key)| !key.is_composed()));
            }
        }

        // All keys of a cover must match, so it cannot find a part that is in either of two.
        if needed.iter().all(|part| cover.values().any(|key| key.parts().contains(part))) {
            Ok(Some(cover))
        } else {
            Err(Failure::Unsearchable("its keys".into()))
        }
    }

    /// Returns the parts that stay in the groups in which a key of `cover` hides its own.
    pub fn stranded_parts(&self, cover: &Cover<'a>) -> BTreeSet<KeyPart> {
        let mut stranded = BTreeSet::new();
        for key in cover.values().filter(|key| !key.is_total()) {
            for part in self.parts.iter().copied() {
                if !key.parts().contains(&part) || 1 < self.holders(part).len() {
                    stranded.insert(part.clone());
                }
            }
        }
        stranded
    }

    /// Returns the parts that some grouping key has, but none of the `searched` ones.
    pub fn parts_outside(&self, searched: &[&Holding<'a>]) -> BTreeSet<KeyPart> {
        let held = self.keys.values().flat_map(Holding::parts).copied();
        held.filter(|part| searched.iter().all(|key| !key.parts().contains(part)))
            .cloned()
            .collect()
    }

    /// Returns the grouping keys that have a part.
    fn holders(&self, part: &'a KeyPart) -> Cover<'a> {
        let holders = self.keys.iter().filter(|(_, key)| key.parts().contains(&part));
        holders.map(|(index, key)| (*index, key.clone())).collect()
    }
}
