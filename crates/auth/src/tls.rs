//! The TLS certificate of the node's Postgres listener, reloaded when its files change.
//!
//! To renew the certificate, the operator replaces the files, and later connections use the new certificate. While the
//! new certificate and key do not match, connections keep using the previous pair.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};

use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::{CryptoProvider, ring},
    },
};

use crate::certificates::inspect::{read_chain, read_key};

/// A certificate and its private key, loaded from PEM files.
pub struct Tls {
    certificate: PathBuf,
    key: PathBuf,
    loaded: Mutex<LoadedCertificate>,
}

struct LoadedCertificate {
    /// The stamps of the certificate and key files at the last load attempt.
    written: [FileStamp; 2],
    acceptor: TlsAcceptor,
}

/// The modification time and size of a file, or `None` if they cannot be read.
pub(crate) type FileStamp = Option<(SystemTime, u64)>;

/// A certificate or its private key could not be loaded.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {reason}", path = path.display())]
pub struct TlsError {
    path: PathBuf,
    reason: String,
}

impl TlsError {
    pub(crate) fn new(path: &Path, reason: impl fmt::Display) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("certificate", &self.certificate).field("key", &self.key).finish_non_exhaustive()
    }
}

impl Tls {
    /// Loads a certificate chain (leaf first) and its private key.
    ///
    /// # Errors
    /// A file is missing or is not valid PEM, or the key does not match the certificate.
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<Self, TlsError> {
        let loaded = LoadedCertificate { written: written(&certificate, &key), acceptor: load(&certificate, &key)? };
        Ok(Self { certificate, key, loaded: Mutex::new(loaded) })
    }

    /// Returns the acceptor for a new connection, after reloading the certificate if its files have changed.
    pub fn acceptor(&self) -> TlsAcceptor {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let written = written(&self.certificate, &self.key);
        if written != loaded.written {
            loaded.written = written;
            match load(&self.certificate, &self.key) {
                Ok(acceptor) => loaded.acceptor = acceptor,
                Err(error) => tracing::warn!(%error, "TLS certificate reload failed; keeping the previous one"),
            }
        }
        loaded.acceptor.clone()
    }
}

pub(crate) fn stamp(path: &Path) -> FileStamp {
    let file = path.metadata().ok()?;
    Some((file.modified().ok()?, file.len()))
}

fn written(certificate: &Path, key: &Path) -> [FileStamp; 2] {
    [certificate, key].map(stamp)
}

/// Returns the cryptography of TLS connections. It has no post-quantum key exchange.
#[expect(deprecated, reason = "tonic, pgwire and rcgen are built with ring too")]
pub fn tls_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn load(certificate: &Path, key: &Path) -> Result<TlsAcceptor, TlsError> {
    let chain = read_chain(certificate)?;
    let secret = read_key(key)?;
    let config = ServerConfig::builder_with_provider(tls_provider());
    let config = config.with_safe_default_protocol_versions().map(|config| config.with_no_client_auth());
    let config = config.and_then(|config| config.with_single_cert(chain, secret));
    Ok(TlsAcceptor::from(Arc::new(config.map_err(|error| TlsError::new(certificate, error))?)))
}
