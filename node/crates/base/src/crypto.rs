//! SHA-256, SHA-512, HMAC, PBKDF2 and constant-time comparison, all by `ring`.

use std::num::NonZeroU32;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, SHA512, SHA512_OUTPUT_LEN, digest};
use ring::hmac::{HMAC_SHA256, HMAC_SHA512, Key, sign, verify};
use ring::pbkdf2::{PBKDF2_HMAC_SHA256, PBKDF2_HMAC_SHA512, derive};

/// The output of SHA-256 and of the functions built on it.
pub type Digest = [u8; SHA256_OUTPUT_LEN];

/// Returns the SHA-256 digest of `bytes`.
pub fn sha256(bytes: &[u8]) -> Digest {
    digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has a fixed length")
}

/// Returns the HMAC-SHA-256 tag of `message`.
pub fn hmac(key: &[u8], message: &[u8]) -> Digest {
    let tag = sign(&Key::new(HMAC_SHA256, key), message);
    tag.as_ref().try_into().expect("SHA-256 has a fixed length")
}

/// Derives a key from a password with PBKDF2-HMAC-SHA-256.
pub fn pbkdf2(password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Digest {
    let mut key = Digest::default();
    derive(PBKDF2_HMAC_SHA256, iterations, salt, password, &mut key);
    key
}

/// Returns the SHA-512 digest of `bytes`.
pub fn sha512(bytes: &[u8]) -> [u8; SHA512_OUTPUT_LEN] {
    digest(&SHA512, bytes).as_ref().try_into().expect("SHA-512 has a fixed length")
}

/// Returns the HMAC-SHA-512 tag of `message`.
pub fn hmac_sha512(key: &[u8], message: &[u8]) -> [u8; SHA512_OUTPUT_LEN] {
    let tag = sign(&Key::new(HMAC_SHA512, key), message);
    tag.as_ref().try_into().expect("SHA-512 has a fixed length")
}

/// Derives a key from a password with PBKDF2-HMAC-SHA-512.
pub fn pbkdf2_sha512(
    password: &[u8],
    salt: &[u8],
    iterations: NonZeroU32,
) -> [u8; SHA512_OUTPUT_LEN] {
    let mut key = [0; SHA512_OUTPUT_LEN];
    derive(PBKDF2_HMAC_SHA512, iterations, salt, password, &mut key);
    key
}

/// Compares two secrets in time that does not depend on where they differ.
pub fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    // `ring` offers its constant-time comparison only as part of verifying a tag.
    let key = Key::new(HMAC_SHA256, &[]);
    verify(&key, a, sign(&key, b).as_ref()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_bytes_compare_equal() {
        assert!(constant_time_eq(b"secret", b"secret"));
        assert!(constant_time_eq(b"", b""));
        for other in ["secreT", "secre", "secret\0", ""] {
            assert!(!constant_time_eq(b"secret", other.as_bytes()), "{other:?}");
        }
    }
}
