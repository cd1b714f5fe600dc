//! Creates a CA, and issues node and operator certificates with it.
//!
//! Keys are ECDSA P-256, which every client supports. Certificates have the key identifiers and key usages that strict
//! verifiers require. No file is ever overwritten, and private keys are readable only by their owner.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};
use tokio_rustls::rustls::pki_types::DnsName;

use super::{
    NODE_NAME, OPERATOR_NAME,
    inspect::{parse, read_chain, read_key},
};
use crate::tls::TlsError;

/// Maximum validity of a certificate in days, and the validity of a new CA.
pub const CERTIFICATE_DAYS_MAX: u32 = 3_650;
/// Maximum number of hosts in a node certificate.
const HOSTS_MAX: usize = 256;
/// A certificate is valid from this long before its creation, for machines whose clock is behind.
const BACKDATING: Duration = Duration::hours(1);

/// Certificates could not be created.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// An argument is invalid. Nothing was written.
    #[error("{0}")]
    Invalid(String),
    /// A file is in the way. Nothing was written.
    #[error("{} already exists and is never overwritten; use another directory", .0.display())]
    Exists(PathBuf),
    /// The CA's files cannot be used. Nothing was written.
    #[error(transparent)]
    Authority(#[from] TlsError),
    /// A file could not be written.
    #[error("cannot write {}: {}", .0.display(), .1)]
    Write(PathBuf, io::Error),
    /// Key generation or signing failed.
    #[error("cannot create a certificate: {0}")]
    Signing(#[from] rcgen::Error),
}

/// A CA with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    expires_at: OffsetDateTime,
    /// The text of `ca.crt`, which may have other CAs as well.
    trusted: String,
}

/// The name and the text of a file.
type PemFile = (&'static str, String);

impl Authority {
    /// Writes a new CA, a node certificate for `hosts` and an operator certificate to `dir`. Returns the files.
    pub fn init(dir: &Path, hosts: &[String], days: u32) -> Result<Vec<PathBuf>, IssueError> {
        let key = KeyPair::generate()?;
        // Distinct names keep verifiers from confusing the old and the new CA during a rotation.
        let id = hex::encode(key.public_key_raw().iter().rev().take(4).copied().collect::<Vec<u8>>());
        let mut params = params(&format!("Galoo CA {id}"), Vec::new(), CERTIFICATE_DAYS_MAX)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let trusted = params.self_signed(&key)?.pem();
        let secret = key.serialize_pem();
        let authority = Self { expires_at: params.not_after, issuer: Issuer::new(params, key), trusted };
        let files = [("ca.key", secret), ("ca.crt", authority.trusted.clone())].into_iter();
        write(dir, &files.chain(authority.node(hosts, days)?).chain(authority.operator(days)?).collect::<Vec<_>>())
    }

    /// Loads `ca.key` from `dir`, and the certificate in `ca.crt` that belongs to it.
    pub fn open(dir: &Path) -> Result<Self, IssueError> {
        let certificate = dir.join("ca.crt");
        let key = dir.join("ca.key");
        if key.try_exists().is_ok_and(|exists| !exists) {
            let missing = "the file is missing; --certs-dir must be the directory that `galoo cert init` created";
            return Err(TlsError::new(&key, missing).into());
        }
        let secret = KeyPair::try_from(&read_key(&key)?).map_err(|_| {
            TlsError::new(&key, "the key must be in PKCS #8 format; convert it with `openssl pkcs8 -topk8 -nocrypt`")
        })?;
        let mut found = None;
        for der in read_chain(&certificate)? {
            let parsed = parse(&certificate, &der)?;
            if parsed.is_ca() && *parsed.public_key().subject_public_key.data == *secret.public_key_raw() {
                let expires_at = parsed.validity().not_after.to_datetime();
                if found.as_ref().is_none_or(|(latest, _)| expires_at > *latest) {
                    found = Some((expires_at, der.clone()));
                }
            }
        }
        let (expires_at, der) = found.ok_or_else(|| TlsError::new(&certificate, "no CA certificate matches ca.key"))?;
        if expires_at <= now() {
            return Err(TlsError::new(&certificate, "the CA has expired; create one with `galoo cert init`").into());
        }
        let trusted = fs::read_to_string(&certificate).map_err(|error| TlsError::new(&certificate, error))?;
        if trusted.contains("PRIVATE KEY") {
            return Err(TlsError::new(&certificate, "the file is copied to others; remove its private key").into());
        }
        Ok(Self { issuer: Issuer::from_ca_cert_der(&der, secret)?, expires_at, trusted })
    }

    /// Writes `ca.crt`, `node.crt` and `node.key` to `out`. Returns the new files.
    pub fn issue_node(&self, out: &Path, hosts: &[String], days: u32) -> Result<Vec<PathBuf>, IssueError> {
        self.write_with_ca(out, self.node(hosts, days)?)
    }

    /// Writes `ca.crt`, `operator.crt` and `operator.key` to `out`. Returns the new files.
    pub fn issue_operator(&self, out: &Path, days: u32) -> Result<Vec<PathBuf>, IssueError> {
        self.write_with_ca(out, self.operator(days)?)
    }

    fn write_with_ca(&self, out: &Path, pair: [PemFile; 2]) -> Result<Vec<PathBuf>, IssueError> {
        let has_ca = fs::read_to_string(out.join("ca.crt")).is_ok_and(|text| text == self.trusted);
        let ca = (!has_ca).then(|| ("ca.crt", self.trusted.clone()));
        write(out, &ca.into_iter().chain(pair).collect::<Vec<_>>())
    }

    fn node(&self, hosts: &[String], days: u32) -> Result<[PemFile; 2], IssueError> {
        let mut params = params(NODE_NAME, node_names(hosts)?, days)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, "node.crt", "node.key")
    }

    fn operator(&self, days: u32) -> Result<[PemFile; 2], IssueError> {
        let mut params = params(OPERATOR_NAME, vec![OPERATOR_NAME.to_owned()], days)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, "operator.crt", "operator.key")
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        certificate_file: &'static str,
        key_file: &'static str,
    ) -> Result<[PemFile; 2], IssueError> {
        params.not_after = params.not_after.min(self.expires_at);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let key = KeyPair::generate()?;
        Ok([(certificate_file, params.signed_by(&key, &self.issuer)?.pem()), (key_file, key.serialize_pem())])
    }
}

fn now() -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn params(common_name: &str, names: Vec<String>, days: u32) -> Result<CertificateParams, IssueError> {
    if !(1..=CERTIFICATE_DAYS_MAX).contains(&days) {
        return Err(IssueError::Invalid(format!("--days is {days}; it must be 1 to {CERTIFICATE_DAYS_MAX}")));
    }
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (now() - BACKDATING, now() + Duration::days(days.into()));
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Returns the subject alternative names of a node that clients reach at `hosts`.
fn node_names(hosts: &[String]) -> Result<Vec<String>, IssueError> {
    if hosts.len() > HOSTS_MAX {
        return Err(IssueError::Invalid(format!("--hosts has {} entries; the limit is {HOSTS_MAX}", hosts.len())));
    }
    let mut names = [NODE_NAME, "localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    for host in hosts {
        let is_name = DnsName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_ok() && !host.ends_with('.');
        if !is_name && host.parse::<IpAddr>().is_err() {
            let rule = "expected a host name or an IP address, without a port";
            return Err(IssueError::Invalid(format!("invalid --hosts value {host:?}: {rule}")));
        }
        if !names.contains(host) {
            names.push(host.clone());
        }
    }
    Ok(names)
}

/// Creates all of `files` in `dir`, or none if one exists.
fn write(dir: &Path, files: &[PemFile]) -> Result<Vec<PathBuf>, IssueError> {
    let paths: Vec<PathBuf> = files.iter().map(|(name, _)| dir.join(name)).collect();
    if let Some(path) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
        return Err(IssueError::Exists(path.clone()));
    }
    fs::create_dir_all(dir).map_err(|error| IssueError::Write(dir.to_owned(), error))?;
    for (path, (name, text)) in paths.iter().zip(files) {
        let mode = if name.ends_with(".key") { 0o600 } else { 0o644 };
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
        file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
            .map_err(|error| IssueError::Write(path.clone(), error))?;
    }
    Ok(paths)
}
