//! Builds rustls configurations from certificate files.
//!
//! A [`Material`] is validated as a whole and is immutable. When the files change, [`super::Tls`]
//! loads a new one and swaps it in.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use alluvium_base::config::tls::{Pair, TlsFiles};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore, ServerConfig};

use super::verify::{JoinServerVerifier, NodeVerifier};
use super::x509::{Certificate, RevocationList};

/// An error in loading TLS files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is missing or unreadable.
    #[error("read {}: {reason}; `alluvium cert` creates certificates", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        reason: String,
    },
    /// A file has invalid content.
    #[error("{}: {reason}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The problem.
        reason: String,
    },
    /// The machine has no root certificates with which to verify external servers.
    #[error("this machine has no root certificates; install ca-certificates or set SSL_CERT_FILE")]
    NoRoots,
}

/// The TLS configurations and revocations from one version of the files.
#[derive(Debug)]
pub struct Material {
    /// The server configurations for clients: gRPC, HTTP and the PostgreSQL protocol.
    pub clients: Option<[Arc<ServerConfig>; 3]>,
    /// The server and client configurations for connections between nodes.
    pub peers: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
    /// The issuer and serial number of each revoked certificate.
    pub revoked: BTreeSet<(Vec<u8>, Vec<u8>)>,
    /// The name of each certificate file and the Unix time at which its first certificate expires.
    pub ends: Vec<(String, i64)>,
}

/// Returns the `ring` cryptography provider.
#[expect(deprecated, reason = "post-quantum key exchange needs aws-lc, a large C library")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

impl Material {
    /// Reads and validates all files.
    pub fn load(files: &TlsFiles) -> Result<Material, TlsError> {
        let client_ca = files.client_ca.iter().find(|path| path.is_file());
        let client_ca = client_ca.or(files.client_ca.last()).filter(|_| files.clients.is_some());
        let authorities: Vec<&PathBuf> = client_ca.into_iter().chain(&files.peer_ca).collect();
        let lists = match &files.revoked {
            Some(path) if path.is_file() => read_lists(path, &authorities)?,
            Some(_) | None => RevocationLists::default(),
        };
        let mut ends = Vec::new();
        let presented = files.clients.iter().chain(&files.peers).map(|pair| &pair.certificate);
        for path in presented.chain(authorities) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let first = certificates(path)?.into_iter().next();
            let read = first.and_then(|der| Certificate::read(&der));
            let read = read.ok_or_else(|| invalid(path, "its first certificate cannot be read"))?;
            ends.push((name, read.ends));
        }
        ends.sort();
        ends.dedup();
        let clients = match &files.clients {
            Some(pair) => Some(for_clients(pair, client_ca, &lists)?),
            None => None,
        };
        let peers = match (&files.peers, &files.peer_ca) {
            (Some(pair), Some(ca)) => Some(for_peers(pair, ca, &lists)?),
            (Some(_) | None, _) => None,
        };
        Ok(Material { clients, peers, revoked: lists.revoked, ends })
    }
}

/// Returns the material of a join token server, which speaks only HTTP.
pub fn for_join_server(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Material, Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let config = Arc::new(config);
    let clients = Some([config.clone(), config.clone(), config]);
    Ok(Material { clients, peers: None, revoked: BTreeSet::new(), ends: Vec::new() })
}

/// Returns a client configuration that trusts only the join token server of the CA with this
/// SHA-256.
pub fn for_join_client(authority: [u8; 32]) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(JoinServerVerifier::of(authority)))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config
}

/// Revocation lists, as DER for rustls and as a set for lookups.
#[derive(Default)]
struct RevocationLists {
    signed: Vec<CertificateRevocationListDer<'static>>,
    revoked: BTreeSet<(Vec<u8>, Vec<u8>)>,
}

fn invalid(path: &Path, reason: impl Into<String>) -> TlsError {
    TlsError::Invalid { path: path.into(), reason: reason.into() }
}

fn read<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>, TlsError> {
    let bytes = std::fs::read(path)
        .map_err(|error| TlsError::Read { path: path.into(), reason: error.to_string() })?;
    let items: Result<Vec<T>, _> = T::pem_slice_iter(&bytes).collect();
    let items = items.map_err(|error| invalid(path, format!("not PEM: {error}")))?;
    if items.is_empty() {
        return Err(invalid(path, format!("contains no {what}")));
    }
    Ok(items)
}

/// Reads the certificates in a PEM file.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    read(path, "certificate")
}

/// Reads a private key from a PEM file.
pub fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    Ok(read(path, "private key")?.swap_remove(0))
}

/// Reads a PEM file of trusted CAs.
pub fn authorities(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| invalid(path, error.to_string()))?;
    }
    Ok(Arc::new(roots))
}

/// Reads the revocation lists in a file. Rejects the file unless each list is signed by one of
/// `signers`, because a list that cannot be verified would lock out all clients.
fn read_lists(path: &Path, signers: &[&PathBuf]) -> Result<RevocationLists, TlsError> {
    let mut known = Vec::new();
    for signer in signers {
        known.extend(certificates(signer)?.iter().filter_map(|der| Certificate::read(der)));
    }
    let mut lists = RevocationLists::default();
    for der in read::<CertificateRevocationListDer<'static>>(path, "revocation list")? {
        let list = RevocationList::read(&der)
            .ok_or_else(|| invalid(path, "a revocation list in it cannot be read"))?;
        if !known.iter().any(|signer| is_signed_by(&list, signer)) {
            return Err(invalid(path, "a revocation list in it is not signed by a configured CA"));
        }
        let serials = list.serials.into_iter();
        lists.revoked.extend(serials.map(|serial| (list.issuer.clone(), serial)));
        lists.signed.push(der);
    }
    Ok(lists)
}

fn is_signed_by(list: &RevocationList, signer: &Certificate) -> bool {
    let provider = provider();
    let mut algorithms =
        provider.signature_verification_algorithms.all.iter().filter(|algorithm| {
            algorithm.public_key_alg_id().as_ref() == signer.key_algorithm.as_slice()
                && algorithm.signature_alg_id().as_ref() == list.signature_algorithm.as_slice()
        });
    list.issuer == signer.subject
        && algorithms.any(|algorithm| {
            algorithm.verify_signature(&signer.key, &list.signed, &list.signature).is_ok()
        })
}

/// Returns a verifier for client certificates.
fn verifier(
    path: &Path,
    lists: &RevocationLists,
    is_required: bool,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let builder = WebPkiClientVerifier::builder_with_provider(authorities(path)?, provider());
    let builder = if is_required { builder } else { builder.allow_unauthenticated() };
    let builder = builder
        .with_crls(lists.signed.iter().cloned())
        .only_check_end_entity_revocation()
        .allow_unknown_revocation_status();
    builder.build().map_err(|error| invalid(path, error.to_string()))
}

fn for_clients(
    pair: &Pair,
    ca: Option<&PathBuf>,
    lists: &RevocationLists,
) -> Result<[Arc<ServerConfig>; 3], TlsError> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports TLS 1.2 and 1.3");
    let builder = match ca {
        Some(ca) => builder.with_client_cert_verifier(verifier(ca, lists, false)?),
        None => builder.with_no_client_auth(),
    };
    let config = builder
        .with_single_cert(certificates(&pair.certificate)?, key(&pair.key)?)
        .map_err(|error| invalid(&pair.certificate, error.to_string()))?;
    Ok([b"h2".as_slice(), b"http/1.1", b"postgresql"].map(|protocol| {
        let mut config = config.clone();
        config.alpn_protocols = vec![protocol.to_vec()];
        Arc::new(config)
    }))
}

fn for_peers(
    pair: &Pair,
    ca: &Path,
    lists: &RevocationLists,
) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), TlsError> {
    let invalid =
        |error: tokio_rustls::rustls::Error| invalid(&pair.certificate, error.to_string());
    let protocols = vec![b"h2".to_vec()];
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .with_client_cert_verifier(verifier(ca, lists, true)?)
        .with_single_cert(certificates(&pair.certificate)?, key(&pair.key)?)
        .map_err(invalid)?;
    server.alpn_protocols.clone_from(&protocols);
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(NodeVerifier::of(authorities(ca)?)))
        .with_client_auth_cert(certificates(&pair.certificate)?, key(&pair.key)?)
        .map_err(invalid)?;
    client.alpn_protocols = protocols;
    // Names are checked after each handshake. Disable resumption so that each has a certificate.
    client.resumption = tokio_rustls::rustls::client::Resumption::disabled();
    Ok((Arc::new(server), Arc::new(client)))
}

/// Returns a client configuration for an HTTPS server. It verifies the host name, and trusts only
/// `ca` if given, or else the machine's root certificates.
pub fn for_web(ca: Option<&Path>) -> Result<ClientConfig, TlsError> {
    Ok(http_client_config(trusted_roots(ca)?))
}

pub(super) fn trusted_roots(ca: Option<&Path>) -> Result<Arc<RootCertStore>, TlsError> {
    ca.map_or_else(|| native_roots().map(Arc::new), authorities)
}

/// Returns a client configuration that trusts no server, for plain HTTP requests.
pub fn without_roots() -> ClientConfig {
    http_client_config(Arc::new(RootCertStore::empty()))
}

fn http_client_config(roots: Arc<RootCertStore>) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports TLS 1.2 and 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config
}

/// Loads the machine's root certificates. Skips any that cannot be parsed, since they are outside
/// our control.
fn native_roots() -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(TlsError::NoRoots);
    }
    Ok(roots)
}
