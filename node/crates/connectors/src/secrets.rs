//! Encrypts the values of secrets, which the catalog keeps in its log, checkpoints and backups.
//!
//! ```text
//! version u8 = 1 | has key file u8 | nonce, 12 bytes | ChaCha20-Poly1305 of the value
//! ```
//!
//! The secret's name is the associated data.

use std::path::Path;

use alluvium_base::clock::random_wide;
use alluvium_base::crypto::hmac;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::{ConnectorError, Result};

const VERSION: u8 = 1;

/// The fewest bytes in a key file.
const KEY_BYTES_MIN: usize = 32;

/// The key for secrets. Without a key file it is a constant, which hides a secret from a search of
/// the disk, but not from someone who can read the data directory.
#[derive(Debug)]
pub struct SecretKey {
    configured: Option<LessSafeKey>,
}

impl SecretKey {
    pub(crate) fn load(file: Option<&Path>) -> Result<SecretKey> {
        let Some(file) = file else { return Ok(SecretKey { configured: None }) };
        let name = format!("secret_key_file {}", file.display());
        let bytes = std::fs::read(file).map_err(|error| ConnectorError::of_io(&name, error))?;
        if bytes.trim_ascii().len() < KEY_BYTES_MIN {
            return Err(ConnectorError::Invalid(format!(
                "{name} must have at least {KEY_BYTES_MIN} bytes; `openssl rand -hex 32` makes one"
            )));
        }
        Ok(SecretKey { configured: Some(derive(bytes.trim_ascii())) })
    }

    /// Returns true if the key comes from a file.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.configured.is_some()
    }

    /// Encrypts the value of the secret `name`.
    #[must_use]
    pub fn seal(&self, name: &str, value: &str) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&random_wide().to_le_bytes()[..NONCE_LEN]);
        let (key, mut sealed) =
            (self.configured.clone().unwrap_or_else(built_in), Vec::from(value));
        key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(name),
            &mut sealed,
        )
        .expect("a statement is shorter than the cipher's limit");
        [&[VERSION, u8::from(self.is_configured())], &nonce[..], &sealed].concat()
    }

    pub(crate) fn open(&self, name: &str, sealed: &[u8]) -> Result<String> {
        let opened = || {
            let ([VERSION, has_key_file], rest) = sealed.split_first_chunk()? else { return None };
            let key = if *has_key_file == 0 { built_in() } else { self.configured.clone()? };
            let (nonce, value) = rest.split_first_chunk()?;
            let (nonce, mut value) = (Nonce::assume_unique_for_key(*nonce), value.to_vec());
            String::from_utf8(key.open_in_place(nonce, Aad::from(name), &mut value).ok()?.to_vec())
                .ok()
        };
        opened().ok_or_else(|| {
            ConnectorError::Denied(format!(
                "secret \"{name}\" was stored under another key; give all nodes the same \
                 --secret-key-file, or set the secret again with ALTER SECRET"
            ))
        })
    }
}

fn derive(material: &[u8]) -> LessSafeKey {
    let key = UnboundKey::new(&CHACHA20_POLY1305, &hmac(material, b"alluvium secrets"));
    LessSafeKey::new(key.expect("a digest has the length of a key"))
}

fn built_in() -> LessSafeKey {
    derive(&[])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(material: &str) -> SecretKey {
        SecretKey { configured: Some(derive(material.as_bytes())) }
    }

    #[test]
    fn a_secret_opens_only_with_its_key_and_name() {
        let (none, sealed) = (SecretKey { configured: None }, key("a").seal("s", "é"));
        assert_eq!(key("a").open("s", &sealed).unwrap(), "é");
        assert!(key("a").open("t", &sealed).is_err() && key("b").open("s", &sealed).is_err());
        assert!(none.open("s", &sealed).is_err());
        assert!((0..sealed.len()).all(|end| key("a").open("s", &sealed[..end]).is_err()));
        assert_eq!(key("a").open("s", &none.seal("s", "older")).unwrap(), "older");
    }
}
