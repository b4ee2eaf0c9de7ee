//! Creates and checks password verifiers: SCRAM-SHA-256 (RFC 5802, RFC 7677) for the PostgreSQL
//! protocol, SCRAM-SHA-512 for Kafka's, and Argon2id for protocols that send the password itself.

use std::num::NonZeroU32;
use std::sync::LazyLock;

use alluvium_base::clock;
use alluvium_base::crypto::{
    constant_time_eq, hmac, hmac_sha512, pbkdf2, pbkdf2_sha512, sha256, sha512,
};
use alluvium_core::meta::access::caller::Secret;
use alluvium_core::meta::access::{KEY_BYTES, Sha512Keys, Verifiers};
use argon2::{Argon2, PasswordHasher, PasswordVerifier};

/// The PBKDF2 iteration count. A SCRAM client computes as many iterations for each connection.
pub(super) const ITERATIONS: u32 = 15_000;

/// Computes the verifiers of a password with fresh salts. Takes tens of milliseconds.
#[must_use]
pub fn make(password: &Secret) -> Option<Verifiers> {
    let salt = clock::random_wide().to_be_bytes();
    let argon2_salt = clock::random_wide().to_be_bytes();
    let bytes = password.expose().as_bytes();
    let hash = Argon2::default().hash_password_with_salt(bytes, &argon2_salt).ok()?;
    let (stored_key, server_key) = scram_keys(&prepared(password), &salt, ITERATIONS);
    Some(Verifiers {
        iterations: ITERATIONS,
        salt: salt.to_vec(),
        stored_key,
        server_key,
        argon2: hash.to_string(),
        sha512: Some(Box::new(sha512_keys(password, &salt))),
    })
}

/// True if the password matches `hash`. Without a hash this returns false but takes equally long,
/// so that timing does not reveal whether a user exists.
pub fn verify(password: &Secret, hash: Option<&str>) -> bool {
    static DUMMY_HASH: LazyLock<Option<String>> =
        LazyLock::new(|| make(&Secret::new("nobody")).map(|verifiers| verifiers.argon2));
    let Some(text) = hash.or(DUMMY_HASH.as_deref()) else { return false };
    let fits = Argon2::default().verify_password(password.expose().as_bytes(), text).is_ok();
    fits && hash.is_some()
}

/// Returns the `ClientKey` of RFC 5802 if the password is that of `verifiers`.
pub(super) fn verified_client_key(
    password: &Secret,
    verifiers: &Verifiers,
) -> Option<[u8; KEY_BYTES]> {
    // Verifiers that older releases stored are of the password as it was given.
    [&prepared(password), password]
        .into_iter()
        .map(|password| client_key(password, &verifiers.salt, verifiers.iterations))
        .find(|key| constant_time_eq(&sha256(key), &verifiers.stored_key))
}

/// Normalizes a password by SASLprep (RFC 4013), as SCRAM clients do. As in PostgreSQL, a password
/// that SASLprep rejects or empties is used as it is.
fn prepared(password: &Secret) -> Secret {
    let prepared = stringprep::saslprep(password.expose()).ok().filter(|text| !text.is_empty());
    Secret::new(prepared.as_deref().unwrap_or(password.expose()))
}

/// Returns the `StoredKey` and `ServerKey` of RFC 5802.
fn scram_keys(
    password: &Secret,
    salt: &[u8],
    iterations: u32,
) -> ([u8; KEY_BYTES], [u8; KEY_BYTES]) {
    let salted = salted_password(password, salt, iterations);
    let client_key = hmac(&salted, b"Client Key");
    (sha256(&client_key), hmac(&salted, b"Server Key"))
}

/// Returns the keys of SCRAM-SHA-512. Kafka's clients do not normalize a password.
fn sha512_keys(password: &Secret, salt: &[u8]) -> Sha512Keys {
    let iterations = NonZeroU32::new(ITERATIONS).expect("the constant is not zero");
    let salted = pbkdf2_sha512(password.expose().as_bytes(), salt, iterations);
    Sha512Keys {
        stored_key: sha512(&hmac_sha512(&salted, b"Client Key")),
        server_key: hmac_sha512(&salted, b"Server Key"),
    }
}

/// Returns the `ClientKey` of RFC 5802.
pub(super) fn client_key(password: &Secret, salt: &[u8], iterations: u32) -> [u8; KEY_BYTES] {
    hmac(&salted_password(password, salt, iterations), b"Client Key")
}

/// Returns the `SaltedPassword` of RFC 5802.
fn salted_password(password: &Secret, salt: &[u8], iterations: u32) -> [u8; KEY_BYTES] {
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2(password.expose().as_bytes(), salt, iterations)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 4231, test case 2, and RFC 7677, section 3.
    #[test]
    fn rfc_test_vectors() {
        let mac = hmac(b"Jefe", b"what do ya want for nothing?");
        assert_eq!(mac[..4], [0x5b, 0xdc, 0xc1, 0x46]);
        let salt = [
            0x5b, 0x6d, 0x99, 0x68, 0x9d, 0x12, 0x35, 0x8e, 0xec, 0xa0, 0x4b, 0x14, 0x12, 0x36,
            0xfa, 0x81,
        ];
        let (stored_key, server_key) = scram_keys(&Secret::new("pencil"), &salt, 4_096);
        let message = "n=user,r=rOprNGfwEbeRWgbNEkqO,\
                       r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                       s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
                       c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        use base64::Engine as _;
        use base64::engine::general_purpose::STANDARD;
        let signature = STANDARD.encode(hmac(&server_key, message.as_bytes()));
        assert_eq!(signature, "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        let proof = STANDARD.decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=").unwrap();
        let key = hmac(&stored_key, message.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(key).map(|(a, b)| a ^ b).collect();
        assert_eq!(sha256(&client_key), stored_key);
    }

    #[test]
    fn only_the_correct_password_matches_its_hash() {
        let verifiers = make(&Secret::new("correct horse")).unwrap();
        assert!(verify(&Secret::new("correct horse"), Some(&verifiers.argon2)));
        assert!(!verify(&Secret::new("correct horses"), Some(&verifiers.argon2)));
        assert!(!verify(&Secret::new("nobody"), None));
        assert!(!verify(&Secret::new("x"), Some("no hash")));
    }

    /// Released nodes store hashes of this form, and verify those that this one stores.
    #[test]
    fn hashes_have_the_released_form() {
        let released = "$argon2id$v=19$m=19456,t=2,p=1$BwcHBwcHBwcHBwcHBwcHBw\
                        $cTLmpgKLeruU6za+t2cUZ3fNfHVCYhGoJ8inpcUNcwc";
        assert!(verify(&Secret::new("correct horse"), Some(released)));
        let made = make(&Secret::new("correct horse")).unwrap().argon2;
        assert!(made.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{made}");
        assert_eq!(made.len(), released.len());
    }

    #[test]
    fn scram_verifiers_are_of_the_normalized_password() {
        let cases = [("m²", "m2"), ("a\u{a0}b！", "a b!"), ("a\u{308}", "ä"), ("²\u{7}", "²\u{7}")];
        for (given, sent) in cases {
            let verifiers = make(&Secret::new(given)).unwrap();
            let (stored_key, _) = scram_keys(&Secret::new(sent), &verifiers.salt, ITERATIONS);
            assert_eq!(verifiers.stored_key, stored_key, "{given}");
        }
    }
}
