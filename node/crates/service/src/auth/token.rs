//! Session tokens, which a Flight handshake issues in exchange for a password.
//!
//! Nodes keep nothing about a token, so it holds on every node and through restarts. A token is a
//! SCRAM proof (RFC 5802) over its own expiry and user name. A node checks it against the user's
//! verifiers, but making one takes the password: the catalog or a backup is not enough. A new
//! password ends all tokens of the user.
//!
//! ```text
//! base64url of: proof, 32 bytes | version u8 = 1 | expiry i64, microseconds | user name
//! ```

use std::time::Duration;

use alluvium_base::crypto::{constant_time_eq, hmac, sha256};
use alluvium_core::meta::access::caller::Secret;
use alluvium_core::meta::access::{KEY_BYTES, Verifiers};
use alluvium_core::time::Time;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::password;

/// The lifetime of a token. It is long because ADBC's connections never repeat their handshake.
const LIFETIME: Duration = Duration::from_hours(30 * 24);

const VERSION: u8 = 1;

/// Returns a token for `user`, or `None` if the password is not that of `verifiers`.
pub(super) fn issue(
    user: &str,
    password: &Secret,
    verifiers: &Verifiers,
    now: Time,
) -> Option<String> {
    let client_key = password::verified_client_key(password, verifiers)?;
    let expiry = now.0.saturating_add(i64::try_from(LIFETIME.as_micros()).ok()?);
    let claims = [&[VERSION][..], &expiry.to_be_bytes(), user.as_bytes()].concat();
    let proof = masked(&client_key, verifiers, &claims);
    Some(URL_SAFE_NO_PAD.encode([&proof[..], &claims].concat()))
}

/// Returns the user of a token that is genuine and has not expired.
pub(super) fn user(
    token: &str,
    now: Time,
    verifiers_of: impl FnOnce(&str) -> Option<Verifiers>,
) -> Option<String> {
    let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
    let (proof, claims) = bytes.split_first_chunk()?;
    let (expiry, user) = claims.strip_prefix(&[VERSION])?.split_first_chunk()?;
    let user = str::from_utf8(user).ok()?;
    let verifiers = verifiers_of(user)?;
    let client_key = masked(proof, &verifiers, claims);
    let is_genuine = constant_time_eq(&sha256(&client_key), &verifiers.stored_key);
    (is_genuine && now.0 < i64::from_be_bytes(*expiry)).then(|| user.to_owned())
}

/// Turns a client key into a proof, and a proof back into the key. The claims start with a byte
/// that starts no SCRAM message, so a token and a SCRAM proof cannot stand in for each other.
fn masked(key: &[u8; KEY_BYTES], verifiers: &Verifiers, claims: &[u8]) -> [u8; KEY_BYTES] {
    let signature = hmac(&verifiers.stored_key, claims);
    std::array::from_fn(|index| key[index] ^ signature[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000_000;

    #[test]
    fn a_token_holds_until_it_expires_or_the_password_changes() {
        let secret = Secret::new("pencil");
        let (verifiers, renewed) = (password::make(&secret).unwrap(), password::make(&secret));
        let token = issue("ann", &secret, &verifiers, Time(DAY)).unwrap();
        let user_at = |day| user(&token, Time(day * DAY), |_| Some(verifiers.clone()));
        assert_eq!(user_at(30).as_deref(), Some("ann"));
        assert_eq!(user_at(31), None);
        assert_eq!(user(&token, Time(DAY), |_| renewed), None);
        assert_eq!(issue("ann", &Secret::new("pen"), &verifiers, Time(DAY)), None);
    }

    #[test]
    fn a_changed_or_cut_token_is_refused() {
        let secret = Secret::new("pencil");
        let verifiers = password::make(&secret).unwrap();
        let token = issue("ann", &secret, &verifiers, Time(DAY)).unwrap();
        let bytes = URL_SAFE_NO_PAD.decode(token).unwrap();
        let user_of = |bytes: &[u8]| {
            user(&URL_SAFE_NO_PAD.encode(bytes), Time(DAY), |_| Some(verifiers.clone()))
        };
        assert!(user_of(&bytes).is_some());
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert_eq!(user_of(&changed), None, "byte {index} changed");
            assert_eq!(user_of(&bytes[..index]), None, "cut at {index}");
        }
    }
}
