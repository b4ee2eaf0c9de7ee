//! Password verifiers. The node that receives a password derives them with a salt from the
//! operating system. They are one-way and are never displayed.

use std::fmt;

/// The length of a SCRAM-SHA-256 key.
pub const KEY_BYTES: usize = 32;

/// Maximum length of a salt.
pub const SALT_BYTES_MAX: usize = 64;

/// Minimum PBKDF2 iteration count, from RFC 7677.
pub const ITERATIONS_MIN: u32 = 4_096;

/// Maximum PBKDF2 iteration count. More would keep a client busy for seconds.
pub const ITERATIONS_MAX: u32 = 1_000_000;

/// Maximum length of an argon2id hash string.
pub const ARGON2_BYTES_MAX: usize = 512;

/// The verifiers of one password: SCRAM-SHA-256 (RFC 5802, RFC 7677) for challenge-response
/// authentication, and argon2id for clients that send the password itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifiers {
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The PBKDF2 salt.
    pub salt: Vec<u8>,
    /// SCRAM's `StoredKey`, which verifies the client's proof.
    pub stored_key: [u8; KEY_BYTES],
    /// SCRAM's `ServerKey`, with which the server authenticates itself.
    pub server_key: [u8; KEY_BYTES],
    /// The argon2id hash with its salt and parameters, as PHC text.
    pub argon2: String,
    /// The keys of SCRAM-SHA-512, unless the password was set before cluster version 11.
    pub sha512: Option<Box<Sha512Keys>>,
}

/// The keys of SCRAM-SHA-512, which has the same salt and iteration count as SCRAM-SHA-256.
#[derive(Clone, PartialEq, Eq)]
pub struct Sha512Keys {
    /// SCRAM's `StoredKey`.
    pub stored_key: [u8; 64],
    /// SCRAM's `ServerKey`.
    pub server_key: [u8; 64],
}

impl fmt::Debug for Verifiers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifiers(…)")
    }
}
