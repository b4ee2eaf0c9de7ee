//! Encrypted connections, and certificates that say who one is.

use std::fmt;
use std::time::Duration;

use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// Whom to trust, and what to show. The node's certificate must be for the host that is asked for.
#[derive(Clone)]
pub struct Tls(ClientTlsConfig);

impl Tls {
    /// Trusts nodes whose certificate this authority signed: `ca.crt` of `alluvium cert`, in PEM.
    pub fn trusting(ca: &[u8]) -> Tls {
        Tls(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)))
    }

    /// Shows this certificate and proves it with its key, both in PEM: its user needs no password.
    #[must_use]
    pub fn showing(self, certificate: &[u8], key: &[u8]) -> Tls {
        Tls(self.0.identity(Identity::from_pem(certificate, key)))
    }

    pub(crate) fn config(self, handshake_max: Duration) -> ClientTlsConfig {
        self.0.timeout(handshake_max)
    }
}

/// Shows no key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(…)")
    }
}
