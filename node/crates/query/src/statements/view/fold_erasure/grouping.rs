//! Chooses the grouping keys in which a fold looks for the parts of an erased key.

use std::collections::{BTreeMap, BTreeSet};

use super::{Failure, Holding, Planner};
use crate::statements::view::named_keys::KeyPart;

/// The most covers of the groups, or of one aggregate.
const COVERS_MAX: usize = 256;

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

    /// Returns covers that together find every group which shows all parts but the `known` ones.
    /// There are none if one of those parts is in no grouping key.
    pub fn covers(&self, known: &[&'a KeyPart]) -> Result<Vec<Cover<'a>>, Failure> {
        let mut covers = vec![Cover::new()];
        for part in self.parts.iter().copied().filter(|it| !known.contains(it)) {
            let choices = self.choices(part);
            for start in std::mem::take(&mut covers) {
                for mut cover in choices.iter().cloned() {
                    cover.extend(start.clone());
                    covers.push(cover);
                }
            }
            if COVERS_MAX < covers.len() {
                let place = format!("more than {COVERS_MAX} combinations of its keys");
                return Err(Failure::Unsearchable(place));
            }
        }
        Ok(covers)
    }

    /// Returns the alternatives by which one part is found.
    fn choices(&self, part: &'a KeyPart) -> Vec<Cover<'a>> {
        let mut holders = self.holders(part);
        if !holders.values().any(Holding::is_total) {
            return holders.into_iter().map(|holder| Cover::from([holder])).collect();
        }

        // A grouping key that always shows a part finds all groups in which another shows it.
        holders.retain(|_, key| key.is_total());
        if holders.values().all(Holding::is_composed) {
            return vec![Cover::from_iter(holders.pop_first())];
        }
        holders.retain(|_, key| !key.is_composed());
        vec![holders]
    }

    /// Returns the parts that stay in the groups in which a key of a cover hides its own.
    pub fn stranded_parts(&self, covers: &[Cover<'a>]) -> BTreeSet<KeyPart> {
        let mut stranded = BTreeSet::new();
        for key in covers.iter().flat_map(Cover::values).filter(|key| !key.is_total()) {
            for part in self.parts.iter().copied() {
                let is_elsewhere = self.holders(part).values().any(|it| it.parts() != key.parts());
                if !key.parts().contains(&part) || is_elsewhere {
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

/// Returns true if one of the covers finds all events of an erased key.
pub(super) fn finds_all(covers: &[Cover<'_>]) -> bool {
    covers.iter().any(|cover| cover.values().all(Holding::is_total))
}
