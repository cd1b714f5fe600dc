//! Reads certificate files, and describes their certificates.

use std::path::Path;

use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{self, PemObject},
};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

use super::{CertificateRole, NODE_NAME, OPERATOR_NAME};
use crate::tls::TlsError;

/// The public contents of a certificate. Reading them verifies nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The subject's distinguished name.
    pub subject: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// The DNS names and IP addresses among the subject alternative names.
    pub names: Vec<String>,
    /// Whether the certificate may sign others.
    pub is_ca: bool,
    /// The end of the validity period, in Unix seconds.
    pub expires_at_s: i64,
}

impl CertificateInfo {
    /// Describes each certificate in a PEM file.
    ///
    /// # Errors
    /// The file is missing, is invalid or has no certificate.
    pub fn read(path: &Path) -> Result<Vec<Self>, TlsError> {
        super::describe(path, &read_chain(path)?)
    }

    pub(super) fn of(certificate: &X509Certificate<'_>) -> Self {
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            GeneralName::IPAddress(bytes) => ip_text(bytes),
            _ => None,
        });
        Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            names: names.collect(),
            is_ca: certificate.is_ca(),
            expires_at_s: certificate.validity().not_after.timestamp(),
        }
    }

    /// Returns the role that the certificate's names claim.
    pub fn role(&self) -> Option<CertificateRole> {
        CertificateRole::by_name(|wanted| self.names.iter().any(|name| name.eq_ignore_ascii_case(wanted)))
    }
}

impl CertificateRole {
    /// Returns the role of a certificate, given a test for its DNS names.
    pub(super) fn by_name(has: impl Fn(&'static str) -> bool) -> Option<Self> {
        let roles = [(NODE_NAME, Self::Node), (OPERATOR_NAME, Self::Operator)];
        roles.into_iter().find(|(name, _)| has(name)).map(|(_, role)| role)
    }
}

fn ip_text(bytes: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(bytes).map(std::net::IpAddr::from);
    Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(std::net::IpAddr::from)).ok()?.to_string())
}

pub(super) fn parse<'a>(path: &Path, der: &'a [u8]) -> Result<X509Certificate<'a>, TlsError> {
    let parsed = X509Certificate::from_der(der).map(|(_, certificate)| certificate);
    parsed.map_err(|error| TlsError::new(path, format_args!("invalid X.509 certificate: {error}")))
}

/// Reads the certificates of a PEM file. The result is not empty.
pub(crate) fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain = chain.and_then(|chain| if chain.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(chain) });
    chain.map_err(|error| unreadable(path, error, "one or more certificates"))
}

/// Reads the private key of a PEM file.
pub(crate) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(|error| unreadable(path, error, "an unencrypted private key"))
}

fn unreadable(path: &Path, error: pem::Error, expected: &str) -> TlsError {
    match error {
        pem::Error::Io(error) => TlsError::new(path, error),
        // The parser's messages quote the file, which may contain a private key.
        _ => TlsError::new(path, format_args!("the file must contain {expected} in PEM format")),
    }
}
