//! A short-lived, in-memory cache of verified passwords.
//!
//! The cache holds no passwords, only their HMACs under a random per-process key.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_base::crypto::hmac;
use alluvium_core::meta::access::KEY_BYTES;
use alluvium_core::meta::access::caller::Secret;
use parking_lot::Mutex;

/// The HMAC that represents a secret in a cache.
pub(super) type Fingerprint = [u8; KEY_BYTES];

/// The HMAC key of a cache. Its `Debug` output is redacted.
struct Key([u8; KEY_BYTES]);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

/// The time for which a verified password is not verified again. A password change takes effect
/// immediately, because the fingerprint covers the stored hash.
const PASSWORD_TTL: Duration = Duration::from_secs(60);

/// The maximum number of entries. A full cache is cleared.
const ENTRIES_MAX: usize = 10_000;

/// Fingerprints of recently verified passwords.
#[derive(Debug)]
pub(super) struct PasswordCache {
    key: Key,
    verified: Mutex<BTreeMap<Fingerprint, Stopwatch>>,
}

impl Default for PasswordCache {
    fn default() -> PasswordCache {
        PasswordCache { key: random_key(), verified: Mutex::default() }
    }
}

impl PasswordCache {
    /// Returns the fingerprint of a user name, a password and the user's stored hash.
    pub fn fingerprint(&self, user: &str, password: &Secret, hash: &str) -> Fingerprint {
        let mut text = Vec::new();
        for part in [user, password.expose(), hash] {
            text.extend_from_slice(&(part.len() as u64).to_be_bytes());
            text.extend_from_slice(part.as_bytes());
        }
        hmac(&self.key.0, &text)
    }

    pub fn contains(&self, fingerprint: &Fingerprint) -> bool {
        self.verified.lock().get(fingerprint).is_some_and(|since| since.elapsed() < PASSWORD_TTL)
    }

    pub fn insert(&self, fingerprint: Fingerprint) {
        let mut verified = self.verified.lock();
        if ENTRIES_MAX <= verified.len() {
            verified.clear();
        }
        verified.insert(fingerprint, Stopwatch::start());
    }

    /// Derives a mock salt of the usual length for `name`. Uses the cluster-wide key `shared` if
    /// there is one, so that all nodes derive the same salt.
    pub fn salt(&self, name: &str, shared: Option<&[u8; KEY_BYTES]>) -> Vec<u8> {
        let name = format!("salt of {name}");
        hmac(shared.unwrap_or(&self.key.0), name.as_bytes())[..16].to_vec()
    }
}

fn random_key() -> Key {
    let mut key = [0; KEY_BYTES];
    key[..16].copy_from_slice(&clock::random_wide().to_be_bytes());
    key[16..].copy_from_slice(&clock::random_wide().to_be_bytes());
    Key(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_covers_user_password_and_hash() {
        let passwords = PasswordCache::default();
        let fingerprint = passwords.fingerprint("ab", &Secret::new("c"), "h");
        passwords.insert(fingerprint);
        assert!(passwords.contains(&passwords.fingerprint("ab", &Secret::new("c"), "h")));
        for other in [("a", "bc", "h"), ("ab", "d", "h"), ("ab", "c", "g")] {
            assert!(
                !passwords.contains(&passwords.fingerprint(
                    other.0,
                    &Secret::new(other.1),
                    other.2
                )),
                "{other:?}"
            );
        }
    }
}
