//! The fields that the node needs from certificates and revocation lists, read by `x509-parser`.
//!
//! This module verifies nothing. A field may be trusted only after rustls has verified the
//! signature. Malformed input yields `None`.

use std::net::IpAddr;

use x509_parser::asn1_rs::{BitString, Tag, ToDer};
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_SUBJECT_ALT_NAME,
    OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
};
use x509_parser::x509::{AlgorithmIdentifier, X509Name};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// The tags of `dNSName` and `uniformResourceIdentifier` in a `GeneralName` (RFC 5280, 4.2.1.6).
const DNS_NAME: Tag = Tag(2);
const URI: Tag = Tag(6);

/// The unverified contents of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The serial number, big-endian and without a sign byte.
    pub serial: Vec<u8>,
    /// The issuer's name, as DER.
    pub issuer: Vec<u8>,
    /// The subject's name, as DER.
    pub subject: Vec<u8>,
    /// The subject's common name.
    pub common_name: Option<String>,
    /// The start of the validity period, in Unix seconds.
    pub starts: i64,
    /// The end of the validity period, in Unix seconds.
    pub ends: i64,
    /// The DNS names among the subject alternative names.
    pub hosts: Vec<String>,
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
    /// The IP addresses among the subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// True if the certificate belongs to a CA.
    pub is_authority: bool,
    /// The subject key identifier.
    pub key_id: Option<Vec<u8>>,
    /// The public key's `AlgorithmIdentifier`, as DER without the outer tag and length.
    pub key_algorithm: Vec<u8>,
    /// The public key.
    pub key: Vec<u8>,
}

/// The unverified contents of a certificate revocation list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationList {
    /// The issuer's name, as DER.
    pub issuer: Vec<u8>,
    /// The revoked serial numbers, encoded like [`Certificate::serial`].
    pub serials: Vec<Vec<u8>>,
    /// The bytes that the signature covers.
    pub signed: Vec<u8>,
    /// The signature's `AlgorithmIdentifier`, as DER without the outer tag and length.
    pub signature_algorithm: Vec<u8>,
    /// The signature.
    pub signature: Vec<u8>,
}

impl Certificate {
    /// Parses a DER certificate.
    pub fn read(der: &[u8]) -> Option<Certificate> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let mut certificate = Certificate {
            serial: unsigned(parsed.raw_serial()),
            issuer: parsed.issuer().as_raw().to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            common_name: common_name(parsed.subject()),
            starts: parsed.validity().not_before.timestamp(),
            ends: parsed.validity().not_after.timestamp(),
            key_algorithm: algorithm_id(&parsed.public_key().algorithm)?,
            key: whole_bytes(&parsed.public_key().subject_public_key)?,
            ..Certificate::default()
        };
        for extension in parsed.extensions() {
            certificate.add_extension(extension)?;
        }
        Some(certificate)
    }

    /// Copies the fields of an extension. Fails only if one that the node uses is malformed.
    fn add_extension(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let used = [
            OID_X509_EXT_SUBJECT_ALT_NAME,
            OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
            OID_X509_EXT_BASIC_CONSTRAINTS,
        ];
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(names) => {
                for name in &names.general_names {
                    self.add_name(name)?;
                }
            }
            ParsedExtension::SubjectKeyIdentifier(id) => self.key_id = Some(id.0.to_vec()),
            ParsedExtension::BasicConstraints(constraints) => self.is_authority = constraints.ca,
            ParsedExtension::ParseError { .. } if used.contains(&extension.oid) => return None,
            _ => {}
        }
        Some(())
    }

    fn add_name(&mut self, name: &GeneralName<'_>) -> Option<()> {
        match *name {
            GeneralName::DNSName(host) => self.hosts.push(host.to_owned()),
            GeneralName::URI(uri) => self.uris.push(uri.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
                self.addresses.push(v4.or(v6).ok()?);
            }
            // Skipping a malformed URI could turn a node's certificate into a user's.
            GeneralName::Invalid(DNS_NAME | URI, _) => return None,
            _ => {}
        }
        Some(())
    }

    /// Returns the serial number in hexadecimal.
    pub fn serial_text(&self) -> String {
        self.serial.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl RevocationList {
    /// Parses a DER revocation list.
    pub fn read(der: &[u8]) -> Option<RevocationList> {
        let (_, parsed) = parse_x509_crl(der).ok()?;
        let revoked = parsed.iter_revoked_certificates();
        Some(RevocationList {
            issuer: parsed.issuer().as_raw().to_vec(),
            serials: revoked.map(|entry| unsigned(entry.raw_serial())).collect(),
            signed: parsed.tbs_cert_list.as_ref().to_vec(),
            signature_algorithm: algorithm_id(&parsed.signature_algorithm)?,
            signature: whole_bytes(&parsed.signature_value)?,
        })
    }
}

/// Strips the leading zero that keeps a DER integer positive.
fn unsigned(integer: &[u8]) -> Vec<u8> {
    match integer {
        [0, rest @ ..] if !rest.is_empty() => rest.to_vec(),
        _ => integer.to_vec(),
    }
}

/// Returns the bytes of a bit string, unless it ends in a partial byte.
fn whole_bytes(bits: &BitString<'_>) -> Option<Vec<u8>> {
    (bits.unused_bits == 0).then(|| bits.data.to_vec())
}

/// Encodes an algorithm in the form by which rustls identifies it.
fn algorithm_id(identifier: &AlgorithmIdentifier<'_>) -> Option<Vec<u8>> {
    let mut der = identifier.algorithm.to_der_vec().ok()?;
    if let Some(parameters) = &identifier.parameters {
        der.extend(parameters.to_der_vec().ok()?);
    }
    Some(der)
}

/// Returns the last common name, which is the most specific. Returns `None` if it is empty or if
/// any common name is not UTF-8.
fn common_name(subject: &X509Name<'_>) -> Option<String> {
    let mut last = "";
    for attribute in subject.iter_common_name() {
        last = std::str::from_utf8(attribute.as_slice()).ok()?;
    }
    (!last.is_empty()).then(|| last.to_owned())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension};
    use tokio_rustls::rustls::pki_types::alg_id;
    use x509_parser::asn1_rs::FromDer;
    use x509_parser::time::ASN1Time;

    use super::*;
    use crate::tls::ca::generate_key;

    const UTC_TIME: u8 = 0x17;
    const GENERALIZED_TIME: u8 = 0x18;

    fn self_signed(params: CertificateParams) -> Vec<u8> {
        params.self_signed(&generate_key().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn valid_times_are_parsed_and_invalid_ones_rejected() {
        let time = |tag: u8, text: &str| {
            let der = [&[tag, text.len() as u8], text.as_bytes()].concat();
            ASN1Time::from_der(&der).ok().map(|(_, time)| time.timestamp())
        };
        assert_eq!(time(UTC_TIME, "700101000000Z"), Some(0));
        assert_eq!(time(UTC_TIME, "261122134507Z"), Some(1_795_355_107));
        assert_eq!(time(GENERALIZED_TIME, "20500101000000Z"), Some(2_524_608_000));
        assert_eq!(time(UTC_TIME, "261322134507Z"), None);
        assert_eq!(time(UTC_TIME, "26112213450Z"), None);
    }

    #[test]
    fn truncated_or_corrupt_input_does_not_panic() {
        let der = self_signed(CertificateParams::new(vec!["a.example".to_owned()]).unwrap());
        let whole = Certificate::read(&der).unwrap();
        assert_eq!(whole.hosts, ["a.example"]);
        for end in 0..der.len() {
            assert_eq!(Certificate::read(&der[..end]), None, "truncated at {end}");
            let mut changed = der.clone();
            changed[end] ^= 0x81;
            let _ = Certificate::read(&changed);
            let _ = RevocationList::read(&changed);
        }
    }

    #[test]
    fn the_key_algorithm_is_encoded_as_rustls_expects() {
        let certificate = Certificate::read(&self_signed(CertificateParams::default())).unwrap();
        assert_eq!(certificate.key_algorithm, alg_id::ECDSA_P256.as_ref());
    }

    #[test]
    fn a_malformed_extension_is_rejected_only_if_it_is_used() {
        const ALT_NAMES: &[u64] = &[2, 5, 29, 17];
        const POLICIES: &[u64] = &[2, 5, 29, 32];
        let is_read = |oid: &[u64], content: &[u8]| {
            let mut params = CertificateParams::default();
            params.custom_extensions.push(CustomExtension::from_oid_content(oid, content.into()));
            Certificate::read(&self_signed(params)).is_some()
        };
        assert!(is_read(ALT_NAMES, &[0x30, 3, 0x86, 1, b'a']));
        assert!(!is_read(ALT_NAMES, &[0x30, 3, 0x86, 1, 0xff]), "a URI that is not UTF-8");
        assert!(!is_read(ALT_NAMES, &[0x30, 3, 0x87, 1, 1]), "an address of one byte");
        assert!(!is_read(ALT_NAMES, &[0x05, 0]), "not a sequence");
        assert!(is_read(POLICIES, &[0x05, 0]));
    }
}
