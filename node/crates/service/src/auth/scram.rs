//! The server side of SCRAM (RFC 5802, RFC 7677) for PostgreSQL and Kafka clients.
//!
//! Channel binding is not supported, and the caller finds the user name. The exchange
//! runs to its end even if the user does not exist or has no password, so a client cannot
//! distinguish these cases from a wrong password.

use alluvium_base::crypto::{constant_time_eq, hmac, hmac_sha512, sha256, sha512};
use alluvium_core::meta::access::Verifiers;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

/// The SASL mechanism name.
pub const MECHANISM: &str = "SCRAM-SHA-256";

/// The state of an exchange after the client's first message.
#[derive(Debug)]
pub struct Exchange {
    verifiers: Verifiers,
    header: String,
    nonce: String,
    /// The first messages of client and server, as they appear in the `AuthMessage`.
    signed: String,
    server_first: String,
}

impl Exchange {
    /// Processes the client's first message. `nonce` must be random and unique to this exchange.
    pub fn begin(verifiers: Verifiers, client_first: &str, nonce: &str) -> Option<Exchange> {
        // `n,,` means that the client lacks channel binding, `y,,` that it assumes the server does.
        let (header, bare) = ["n,,", "y,,"]
            .into_iter()
            .find_map(|header| client_first.strip_prefix(header).map(|bare| (header, bare)))?;
        let theirs = bare.split(',').find_map(|part| part.strip_prefix("r="))?;
        if theirs.is_empty() || bare.starts_with("m=") {
            return None;
        }
        let nonce = format!("{theirs}{nonce}");
        let salt = BASE64.encode(&verifiers.salt);
        let server_first = format!("r={nonce},s={salt},i={}", verifiers.iterations);
        let signed = format!("{bare},{server_first}");
        Some(Exchange { verifiers, header: header.into(), nonce, signed, server_first })
    }

    /// Returns the server's first message.
    pub fn server_first(&self) -> &str {
        &self.server_first
    }

    /// Verifies the proof in the client's final message. If it is valid, returns the server's final
    /// message, which proves that the server holds the verifiers.
    pub fn end(self, client_final: &str) -> Option<String> {
        let Verifiers { stored_key, server_key, .. } = &self.verifiers;
        self.verify(client_final, stored_key, server_key, sha256, hmac)
    }

    /// Like [`Exchange::end`], for SCRAM-SHA-512.
    pub fn end_sha512(self, client_final: &str) -> Option<String> {
        // Without keys, the check takes as long and then fails.
        let keys = self.verifiers.sha512.as_deref();
        let stored_key = keys.map_or(&[0; 64], |keys| &keys.stored_key);
        let server_key = keys.map_or(&[0; 64], |keys| &keys.server_key);
        keys.and(self.verify(client_final, stored_key, server_key, sha512, hmac_sha512))
    }

    fn verify<const N: usize>(
        &self,
        client_final: &str,
        stored_key: &[u8; N],
        server_key: &[u8; N],
        hash: fn(&[u8]) -> [u8; N],
        hmac: fn(&[u8], &[u8]) -> [u8; N],
    ) -> Option<String> {
        let (without_proof, proof) = client_final.rsplit_once(",p=")?;
        let mut parts = without_proof.split(',');
        let binding = parts.next()?.strip_prefix("c=")?;
        let nonce = parts.next()?.strip_prefix("r=")?;
        // Before version 2.6.1, librdkafka repeats its own part of the nonce at the start.
        if binding != BASE64.encode(&self.header) || !nonce.ends_with(&self.nonce) {
            return None;
        }
        let signed = format!("{},{without_proof}", self.signed);
        let signature = hmac(stored_key, signed.as_bytes());
        let proof = BASE64.decode(proof).ok()?;
        if proof.len() != signature.len() {
            return None;
        }
        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        if !constant_time_eq(&hash(&client_key), stored_key) {
            return None;
        }
        let server = hmac(server_key, signed.as_bytes());
        Some(format!("v={}", BASE64.encode(server)))
    }
}

/// Returns verifiers with the given salt that match no password, for an unknown user.
pub fn mock_verifiers(salt: Vec<u8>, key: [u8; 32]) -> Verifiers {
    Verifiers {
        iterations: super::password::ITERATIONS,
        salt,
        stored_key: key,
        server_key: key,
        argon2: String::new(),
        sha512: None,
    }
}

#[cfg(test)]
mod tests {
    use alluvium_core::meta::access::caller::Secret;

    use super::*;
    use crate::auth::password::make;

    /// Runs an exchange as a client. `spoil` may corrupt the final message.
    fn talk(password: &str, verifiers: &Verifiers, spoil: impl Fn(String) -> String) -> bool {
        let first = "n,,n=,r=abc";
        let exchange = Exchange::begin(verifiers.clone(), first, "xyz").unwrap();
        let server_first = exchange.server_first().to_owned();
        let without = "c=biws,r=abcxyz";
        let signed = format!("n=,r=abc,{server_first},{without}");
        let keys = crate::auth::password::client_key(
            &Secret::new(password),
            &verifiers.salt,
            verifiers.iterations,
        );
        let signature = hmac(&sha256(&keys), signed.as_bytes());
        let proof: Vec<u8> = keys.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let last = format!("{without},p={}", BASE64.encode(proof));
        exchange.end(&spoil(last)).is_some()
    }

    #[test]
    fn only_the_correct_password_yields_a_valid_proof() {
        let verifiers = make(&Secret::new("pencil")).unwrap();
        assert!(talk("pencil", &verifiers, |last| last));
        assert!(!talk("pen", &verifiers, |last| last));
        assert!(!talk("pencil", &verifiers, |last| last.replace("xyz", "xyy")));
        assert!(!talk("pencil", &verifiers, |last| last.replace("biws", "eSws")));
        assert!(!talk("pencil", &verifiers, |last| last.replace(",p=", ",p=AAAA")));
        let nobody = mock_verifiers(vec![1; 16], [7; 32]);
        assert!(!talk("pencil", &nobody, |last| last));
        for first in ["", "p=tls-unique,,n=,r=a", "n,,n=", "n,,m=x,r=a", "n,,n=,r="] {
            assert!(Exchange::begin(verifiers.clone(), first, "xyz").is_none(), "{first}");
        }
    }
}
