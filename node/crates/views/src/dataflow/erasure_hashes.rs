//! Hashes the keys of a statement in the forms that its plan [searches](super::erasure_keys).

use std::collections::BTreeSet;
use std::slice::from_ref;
use std::sync::Arc;

use alluvium_core::lineage::KeyHash;
use arrow::array::ArrayRef;
use arrow::error::ArrowError;

use super::erasure_columns::ALL_PARTS;
use super::erasure_finders::KeyCopy;
use super::erasure_keys::{HashKey, Keys, key_hashes};
use super::erasure_mentions::Mention;
use super::erasure_plan::{Action, ErasurePlan, Guard, Task};
use super::erasure_trace::{KEEPS_VALUES, Obstacle};

const HAS_LONG_KEY: Obstacle = "has the key within a larger value, and can find it there only if \
                                it is an integer or a text of up to 512 bytes";
const IS_DEFAULT: Obstacle = "has the key as the default of a lag or lead, so it cannot tell where \
                              that shows a deleted event";
const IS_FALLBACK: Obstacle = "has a value of the condition as a constant in a coalesce or CASE, so \
                               it cannot tell where that shows a deleted event";

impl ErasurePlan {
    /// Returns the hashes of all forms of some keys, given one array for each of their parts.
    ///
    /// # Errors
    /// Returns why one of these keys cannot be found.
    pub fn hashes(&self, keys: &[ArrayRef], hash: HashKey) -> Result<BTreeSet<KeyHash>, Obstacle> {
        // Collect the forms. The sources have the plain key.
        let mut erased = self.keys(BTreeSet::new(), hash);
        let mut searched = BTreeSet::from([vec![0; keys.len()]]);
        searched.extend(self.copies().into_iter().map(|copy| erased.hashed_forms(&copy.forms)));

        for row in 0..keys[0].len() {
            let key = Vec::from_iter(keys.iter().map(|part| part.slice(row, 1)));
            for forms in &searched {
                erased.add(&key, forms)?;
                let widened = erased.widen(&mut key.clone(), forms);
                if widened != *forms {
                    erased.add(&key, &widened)?;
                }
            }
        }

        // An open row that shows a default would be taken for a final one that mentions the key.
        for (part, form, default) in &self.defaults {
            if erased.shows_part(keys, (*part, *form), default).or(Err(KEEPS_VALUES))? {
                return Err(IS_DEFAULT);
            }
        }
        Ok(erased.hashes)
    }

    /// Returns true if no other key looks like an erased one in the forms that are searched.
    #[must_use]
    pub fn has_exact_forms(&self) -> bool {
        let mut forms = self.copies().into_iter().flat_map(|copy| &copy.forms);
        self.widening.is_none() && forms.all(|form| self.forms.is_exact(*form))
    }

    /// Returns each copy of the key that a task or a guard looks at.
    fn copies(&self) -> Vec<&KeyCopy> {
        let mut finders = Vec::new();
        let mut actions = Vec::new();
        let mut mentions: Vec<&Mention> = Vec::new();
        for task in &self.tasks {
            match task {
                Task::Purge(purge) => finders.push(&purge.finder),
                Task::Site { action, .. }
                | Task::Outlet { action, .. }
                | Task::Values { action, .. } => actions.push(action),
                Task::Seal { action, mentions: own, .. } => {
                    actions.extend(action);
                    mentions.extend(own);
                }
                Task::Regroup(regrouping) => mentions.extend(&regrouping.mentions),
                Task::Rows { .. } | Task::Rebuild(_) | Task::Restore(_) | Task::ClearTally(_) => {}
            }
        }
        for action in actions {
            match action {
                Action::Retract(finder) => finders.push(finder),
                Action::Blank(own) => mentions.extend(own),
                Action::Clear => {}
            }
        }
        for guard in self.guards.values() {
            match guard {
                Guard::Erased(finder) => finders.push(finder),
                Guard::Values { calls, groups } => finders.extend(calls.values().chain(groups)),
                Guard::Nothing | Guard::Unstored { .. } | Guard::Missing => {}
            }
        }
        let found = finders.into_iter().flat_map(|finder| &finder.copies);
        found.chain(mentions.into_iter().flat_map(Mention::copies)).collect()
    }
}

impl Keys {
    /// Adds the hashes of one plain key in some forms.
    fn add(&mut self, key: &[ArrayRef], forms: &[usize]) -> Result<(), Obstacle> {
        let mut converted = Vec::new();
        for (part, form) in key.iter().zip(forms) {
            if self.forms.is_reserved(*form, part) {
                return Err(IS_FALLBACK);
            }
            converted.push(match self.forms.convert(*form, part) {
                Some(value) => value,
                None if self.forms.embedding(*form).is_some() => Arc::clone(part),
                // No state has a key whose spelling fails.
                None => return Ok(()),
            });
        }

        let mut links = self.starts(&converted, forms).or(Err(KEEPS_VALUES))?;
        for embedding in forms.iter().filter_map(|form| self.forms.embedding(*form)) {
            let last = links[links.len() - 1];
            links.extend(embedding.chain(key, 0, last, self.hash).ok_or(HAS_LONG_KEY)?);
        }
        self.hashes.extend(links);
        Ok(())
    }

    /// Returns true if one value may look like a part of one of the `keys` in some form.
    fn shows_part(
        &self,
        keys: &[ArrayRef],
        (part, form): (usize, usize),
        value: &ArrayRef,
    ) -> Result<bool, ArrowError> {
        if keys.len() == 1 || part == ALL_PARTS {
            return Ok(self.are_erased(vec![Arc::clone(value)], &[form])?[0]);
        }
        if self.forms.embedding(form).is_some() {
            return Ok(value.logical_null_count() == 0);
        }
        let own = key_hashes(from_ref(value), self.hash)?;
        for row in 0..keys[part].len() {
            let Some(erased) = self.forms.convert(form, &keys[part].slice(row, 1)) else {
                continue;
            };
            if key_hashes(&[erased], self.hash)? == own {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
