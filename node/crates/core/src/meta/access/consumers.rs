//! Decides which consumer a name means to a caller, and what the caller may do with it.
//!
//! Each role has its own names. A grant of `USAGE` makes the consumer of another role take the
//! place of the caller's own. `SELECT` and `OPERATE` only let the caller administer a consumer.

use std::collections::{BTreeMap, BTreeSet};

use super::caller::Caller;
use super::{Access, Object, Privilege, decide};

/// The privilege as which the catalog keeps `USAGE` on a consumer.
pub const USAGE: Privilege = Privilege::Update;

/// The name of a consumer's owner, which is empty if clients do not log in, and its own name.
pub type ConsumerKey = [String; 2];

/// A name that stands for the consumers of several roles.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("several roles have a consumer \"{0}\"; name one as 'owner/{0}'")]
pub struct Ambiguous(String);

/// The privileges of one caller on consumers.
#[derive(Clone, Debug, Default)]
pub struct ConsumerRights {
    owner: String,
    is_operator: bool,
    /// The consumers with any grant.
    granted: BTreeSet<ConsumerKey>,
    /// The consumers with a grant of `USAGE`.
    usable: BTreeSet<ConsumerKey>,
}

/// Splits a name of the form `owner/name`.
#[must_use]
pub fn parse_key(text: &str) -> Option<ConsumerKey> {
    let (owner, name) = text.split_once('/')?;
    (!name.is_empty()).then(|| [owner.to_owned(), name.to_owned()])
}

impl ConsumerRights {
    /// Collects the grants of a caller and of its roles.
    #[must_use]
    pub fn new(access: &Access, caller: &Caller) -> ConsumerRights {
        let Caller::Role(user) = caller else { return ConsumerRights::default() };
        let is_operator =
            decide::allows(access, user, Privilege::Operate, &Object::Cluster).is_ok();
        let mut rights = ConsumerRights { owner: user.to_string(), is_operator, ..Self::default() };
        for role in decide::roles_of(access, user) {
            let grants = access.grants.range((role.to_owned(), Object::Consumer(String::new()))..);
            for ((_, object), privileges) in grants.take_while(|((holder, _), _)| holder == role) {
                let Object::Consumer(text) = object else { continue };
                rights.granted.extend(parse_key(text));
                rights.usable.extend(parse_key(text).filter(|_| privileges.contains(&USAGE)));
            }
        }
        rights
    }

    /// Returns true if the caller may see consumers of other roles.
    #[must_use]
    pub fn sees_others(&self) -> bool {
        self.is_operator || !self.granted.is_empty()
    }

    /// Returns true if the caller may see a consumer's members and positions.
    #[must_use]
    pub fn sees(&self, key: &ConsumerKey) -> bool {
        self.changes(key) || self.granted.contains(key)
    }

    /// Returns true if the caller may move or delete a consumer's positions.
    #[must_use]
    pub fn changes(&self, key: &ConsumerKey) -> bool {
        key[0] == self.owner || self.is_operator || self.usable.contains(key)
    }

    /// Returns the consumer as which the caller reads under a name.
    pub fn used(&self, name: &str) -> Result<ConsumerKey, Ambiguous> {
        let own = [self.owner.clone(), name.to_owned()];
        if self.usable.contains(&own) {
            return Ok(own);
        }
        Ok(only_match(self.usable.iter(), name)?.unwrap_or(own))
    }

    /// Returns the consumer that the caller administers under a name: the one that it uses, or else
    /// the only one that it sees among those that exist.
    pub fn administered(
        &self,
        name: &str,
        existing: &BTreeSet<ConsumerKey>,
    ) -> Result<ConsumerKey, Ambiguous> {
        let used = self.used(name)?;
        if existing.contains(&used) || self.usable.contains(&used) {
            return Ok(used);
        }
        Ok(only_match(existing.iter().filter(|key| self.sees(key)), name)?.unwrap_or(used))
    }

    /// Returns the consumers that the caller sees, by the names under which it administers them.
    #[must_use]
    pub fn listed(&self, existing: BTreeSet<ConsumerKey>) -> BTreeMap<String, ConsumerKey> {
        let mut by_name: BTreeMap<String, BTreeSet<ConsumerKey>> = BTreeMap::new();
        for key in existing.into_iter().filter(|key| self.sees(key)) {
            by_name.entry(key[1].clone()).or_default().insert(key);
        }
        let mut listed = BTreeMap::new();
        for (name, keys) in by_name {
            let meant = self.administered(&name, &keys).ok();
            for key in keys {
                let shown = if meant.as_ref() == Some(&key) { name.clone() } else { key.join("/") };
                listed.insert(shown, key);
            }
        }
        listed
    }
}

/// Finds the key with a name. A match with the owner comes first, so that no role can make that
/// form ambiguous.
fn only_match<'a>(
    keys: impl Iterator<Item = &'a ConsumerKey> + Clone,
    name: &str,
) -> Result<Option<ConsumerKey>, Ambiguous> {
    if let Some(full) = parse_key(name).filter(|full| keys.clone().any(|key| key == full)) {
        return Ok(Some(full));
    }
    let mut matches = keys.filter(|key| key[1] == name);
    let first = matches.next().cloned();
    if matches.next().is_some() { Err(Ambiguous(name.to_owned())) } else { Ok(first) }
}
