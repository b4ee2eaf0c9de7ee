//! A minimal certificate authority (CA), which issues and revokes node and user certificates.
//!
//! The functions return PEM text and leave writing files to the caller. A CA serves one cluster:
//! its key suffices to create a node of that cluster.

use std::fmt;
use std::net::IpAddr;

use alluvium_base::clock;
use alluvium_base::crypto::sha256;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, RevokedCertParams, SanType, SerialNumber,
    SignatureAlgorithm,
};
use time::{Duration, OffsetDateTime};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
};

use super::verify::{JOIN_SERVER_URI, node_uri};
use super::x509::{Certificate, RevocationList};

/// The validity of a CA. It is long because every node and client must be updated to replace it.
const AUTHORITY_DAYS: i64 = 3_652;

/// The validity of other certificates. It limits the life of a forgotten one.
const CERTIFICATE_DAYS: i64 = 365;

/// The allowance for machines whose clocks are behind.
const BACKDATED: Duration = Duration::minutes(5);

/// A certificate and its private key, as PEM.
pub struct CertificateAndKey {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// Omits the key.
impl fmt::Debug for CertificateAndKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CertificateAndKey(…)")
    }
}

/// The public key of a pair that another machine generated.
struct RemotePublicKey<'a>(&'a [u8]);

impl PublicKeyData for RemotePublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// An error in issuing or revoking a certificate.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The CA's files, or another input, are not in the form that `alluvium cert` produces.
    #[error("cannot sign with this CA: {reason}")]
    Invalid {
        /// The problem.
        reason: String,
    },
    /// A name is not allowed in a certificate.
    #[error("\"{name}\" is not allowed in a certificate")]
    Name {
        /// The name.
        name: String,
    },
    /// Generating or signing failed.
    #[error("create the certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// A CA certificate with its signing key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    own: Certificate,
    der: CertificateDer<'static>,
}

fn now() -> OffsetDateTime {
    let seconds = clock::now().0 / 1_000_000;
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

fn named(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn params(common_name: &str, days: i64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(common_name);
    params.not_before = now() - BACKDATED;
    params.not_after = now() + Duration::days(days);
    let mut serial = clock::random_wide().to_be_bytes();
    // Make the serial number positive and of fixed length.
    serial[0] = serial[0] & 0x7f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params
}

/// Generates a P-256 key, which is the only kind that a join token server certifies.
pub(super) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Creates a self-signed CA.
pub fn make_authority(purpose: &str) -> Result<CertificateAndKey, AuthorityError> {
    let name = format!("Alluvium {purpose} {:016x}", clock::random_id());
    let mut params = params(&name, AUTHORITY_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = generate_key()?;
    let certificate = params.self_signed(&key)?.pem();
    Ok(CertificateAndKey { certificate, key: key.serialize_pem() })
}

/// Returns the SHA-256 of a PEM certificate. A join token pins the CA by it.
pub fn fingerprint(certificate: &str) -> Option<[u8; 32]> {
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;
    Some(sha256(&der))
}

/// Generates a key pair. Returns the private key as PEM and the raw public key.
pub fn make_key() -> Result<(String, Vec<u8>), AuthorityError> {
    let key = generate_key()?;
    Ok((key.serialize_pem(), key.public_key_raw().to_vec()))
}

fn text(name: &str) -> Result<Ia5String, AuthorityError> {
    name.try_into().map_err(|_| AuthorityError::Name { name: name.to_owned() })
}

fn of_node(
    cluster: &str,
    name: &str,
    hosts: &[String],
    addresses: &[IpAddr],
) -> Result<CertificateParams, AuthorityError> {
    let mut params = params(name, CERTIFICATE_DAYS);
    params.subject_alt_names.push(SanType::URI(text(&node_uri(cluster, name))?));
    for host in hosts {
        params.subject_alt_names.push(SanType::DnsName(text(host)?));
    }
    params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

impl Authority {
    /// Loads a CA from its PEM certificate and key.
    pub fn read(certificate: &str, key: &str) -> Result<Authority, AuthorityError> {
        let invalid = |reason: &str| AuthorityError::Invalid { reason: reason.into() };
        let der = CertificateDer::from_pem_slice(certificate.as_bytes())
            .map_err(|error| invalid(&error.to_string()))?;
        let own = Certificate::read(&der).ok_or_else(|| invalid("its certificate is malformed"))?;
        let key = KeyPair::from_pem(key)?;
        if !own.is_authority || key.public_key_raw() != own.key {
            return Err(invalid("the key does not match the certificate, or it is not a CA"));
        }
        let name = own.common_name.as_deref().ok_or_else(|| invalid("it has no common name"))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = named(name);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        if let Some(id) = &own.key_id {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.clone());
        }
        Ok(Authority { issuer: Issuer::new(params, key), own, der })
    }

    /// Returns true if the certificate names this CA as its issuer. Does not verify the signature.
    pub fn has_signed(&self, certificate: &Certificate) -> bool {
        certificate.issuer == self.own.subject
    }

    /// Creates a key and a certificate for a node with these host names and addresses.
    pub fn make_node(
        &self,
        cluster: &str,
        name: &str,
        hosts: &[String],
        addresses: &[IpAddr],
    ) -> Result<CertificateAndKey, AuthorityError> {
        self.sign(of_node(cluster, name, hosts, addresses)?)
    }

    /// Like [`Self::make_node`], for a public key whose private key stays on the node.
    pub fn certify_node(
        &self,
        cluster: &str,
        name: &str,
        hosts: &[String],
        addresses: &[IpAddr],
        key: &[u8],
    ) -> Result<String, AuthorityError> {
        // Expect an uncompressed P-256 point.
        if key.len() != 65 || key[0] != 4 {
            return Err(AuthorityError::Invalid {
                reason: "the public key is not a P-256 key".into(),
            });
        }
        let params = of_node(cluster, name, hosts, addresses)?;
        Ok(self.certify(params, &RemotePublicKey(key))?.pem())
    }

    /// Creates the one-day certificate of a join token server. It identifies neither a node nor a
    /// user.
    pub fn make_join_server(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), AuthorityError> {
        let mut params = params("inviter", 1);
        params.subject_alt_names.push(SanType::URI(text(JOIN_SERVER_URI)?));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = generate_key()?;
        let certificate = self.certify(params, &key)?;
        let chain = vec![certificate.der().clone(), self.der.clone()];
        Ok((chain, PrivateKeyDer::Pkcs8(key.serialize_der().into())))
    }

    /// Creates a key and a certificate for a user.
    pub fn make_client(&self, user: &str) -> Result<CertificateAndKey, AuthorityError> {
        let mut params = params(user, CERTIFICATE_DAYS);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    fn sign(&self, params: CertificateParams) -> Result<CertificateAndKey, AuthorityError> {
        let key = generate_key()?;
        let certificate = self.certify(params, &key)?.pem();
        Ok(CertificateAndKey { certificate, key: key.serialize_pem() })
    }

    fn certify(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<rcgen::Certificate, AuthorityError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(key, &self.issuer)?;
        let read = Certificate::read(certificate.der());
        if !read.is_some_and(|read| self.has_signed(&read)) {
            let reason = "its subject has attributes besides the common name".to_owned();
            return Err(AuthorityError::Invalid { reason });
        }
        Ok(certificate)
    }

    /// Adds `serial` to this CA's list in the PEM text `file`, and returns the new text. The lists
    /// of other CAs are preserved.
    pub fn revoke(&self, file: &str, serial: &[u8]) -> Result<String, AuthorityError> {
        const END: &str = "-----END X509 CRL-----";
        let (mut serials, mut others) = (vec![serial.to_vec()], String::new());
        for block in file.split_inclusive(END).filter(|block| block.contains(END)) {
            let der = CertificateRevocationListDer::from_pem_slice(block.as_bytes());
            let list = der.ok().and_then(|der| RevocationList::read(&der));
            let list = list.ok_or_else(|| AuthorityError::Invalid {
                reason: "the existing revocation list cannot be read".into(),
            })?;
            if list.issuer == self.own.subject {
                serials.extend(list.serials);
            } else {
                others.push_str(block.trim_start());
                others.push('\n');
            }
        }
        serials.sort();
        serials.dedup();
        let revoked = serials.into_iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&serial),
            revocation_time: now(),
            reason_code: None,
            invalidity_date: None,
        });
        let number = clock::now().0.to_be_bytes();
        let list = CertificateRevocationListParams {
            this_update: now() - BACKDATED,
            next_update: now() + Duration::days(AUTHORITY_DAYS),
            crl_number: SerialNumber::from_slice(&number),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: self
                .own
                .key_id
                .clone()
                .map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };
        Ok(others + &list.signed_by(&self.issuer)?.pem()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pem: &str) -> Certificate {
        Certificate::read(&CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap()
    }

    #[test]
    fn issued_certificates_can_be_parsed() {
        let made = make_authority("CA").unwrap();
        let authority = Authority::read(&made.certificate, &made.key).unwrap();
        let hosts = ["localhost".to_owned()];
        let node = authority.make_node("alluvium", "n_1", &hosts, &["127.0.0.1".parse().unwrap()]);
        let node = read(&node.unwrap().certificate);
        assert!(authority.has_signed(&node) && !node.is_authority);
        assert_eq!(node.hosts, ["localhost"]);
        assert_eq!(node.uris, ["alluvium://alluvium/node/n_1"]);
        assert_eq!(node.addresses, ["127.0.0.1".parse::<IpAddr>().unwrap()]);
        let days = (node.ends - node.starts) / 86_400;
        assert_eq!((days, node.serial.len()), (CERTIFICATE_DAYS, 16));
        let client = read(&authority.make_client("ann").unwrap().certificate);
        assert_eq!((client.common_name.as_deref(), client.hosts.len()), (Some("ann"), 0));
        let other = make_authority("CA").unwrap();
        assert!(Authority::read(&made.certificate, &other.key).is_err());
        assert!(Authority::read(&other.certificate, &other.key).is_ok());
    }

    #[test]
    fn revoking_adds_to_the_list_and_keeps_those_of_others() {
        let [first, second] = [(); 2].map(|()| {
            let made = make_authority("CA").unwrap();
            Authority::read(&made.certificate, &made.key).unwrap()
        });
        let text = first.revoke("", &[0x41, 1]).unwrap();
        let text = second.revoke(&text, &[0x42, 2]).unwrap();
        let text = first.revoke(&text, &[0xf3, 3]).unwrap();
        let lists = CertificateRevocationListDer::pem_slice_iter(text.as_bytes());
        let lists: Vec<RevocationList> =
            lists.map(|der| RevocationList::read(&der.unwrap()).unwrap()).collect();
        let serials: Vec<_> = lists.iter().map(|list| list.serials.clone()).collect();
        assert_eq!(serials, [vec![vec![0x42, 2]], vec![vec![0x41, 1], vec![0xf3, 3]]]);
        assert!(
            first.revoke("-----BEGIN X509 CRL-----\nAA\n-----END X509 CRL-----", &[1]).is_err()
        );
    }
}
