//! The certificates of a node in secure mode, reloaded when their files change.
//!
//! ```text
//! ca.crt      one or more trusted CA certificates
//! node.crt    this node's certificate chain, leaf first
//! node.key    its private key
//! ```
//!
//! The role of a certificate is a DNS name among its subject alternative names, so any CA can issue one.
//! [`NODE_NAME`] proves membership of the cluster, not a node id or an address, because both can change.
//!
//! The files are checked for changes at each new connection. A node certificate that peers would reject is never used:
//! the node does not start with it, and a running node keeps its previous certificates.

mod failure;
pub(crate) mod inspect;
mod issue;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        ClientConfig, Error, RootCertStore, ServerConfig, ServerConnection,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier, verify_server_name},
        pki_types::{CertificateDer, ServerName, UnixTime},
        server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
    },
};

use self::{
    failure::FailureLog,
    inspect::{parse, read_chain, read_key},
};
pub use self::{
    failure::certificate_problem,
    inspect::CertificateInfo,
    issue::{Authority, CERTIFICATE_DAYS_MAX, IssueError},
};
use crate::tls::{FileStamp, TlsError, stamp, tls_provider};

/// The DNS name in every node certificate.
pub const NODE_NAME: &str = "galoo-node";
/// The DNS name in a client certificate that has the operator role.
pub const OPERATOR_NAME: &str = "galoo-operator";

const FILES: [&str; 3] = ["ca.crt", "node.crt", "node.key"];
/// Interval at which invalid files are loaded again even if they are unchanged. A certificate may have become valid, or
/// a file readable.
const RELOAD_RETRY: Duration = Duration::from_secs(30);

/// The role that a client's certificate proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateRole {
    /// A member of the cluster.
    Node,
    /// An operator.
    Operator,
}

impl CertificateRole {
    /// Returns the role of the client of a completed handshake, which has verified the certificate.
    pub fn of(connection: &ServerConnection) -> Option<Self> {
        let leaf = ParsedCertificate::try_from(connection.peer_certificates()?.first()?).ok()?;
        Self::by_name(|name| ServerName::try_from(name).is_ok_and(|name| verify_server_name(&leaf, &name).is_ok()))
    }
}

/// The contents of a node's certificate directory.
pub struct Certificates {
    dir: PathBuf,
    loaded: Mutex<Loaded>,
    failures: FailureLog,
}

struct Loaded {
    /// The stamps of the files at the last load attempt.
    stamps: [FileStamp; 3],
    /// When the last attempt failed, if it did.
    failed_at: Option<Instant>,
    /// The last valid contents.
    configs: Arc<Configs>,
}

/// When the certificates that a node uses expire, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The node's own certificate.
    pub node_s: i64,
    /// The first to expire among the CAs that it chains to. Other CAs in `ca.crt` do not count.
    pub ca_s: i64,
}

struct Configs {
    grpc: TlsAcceptor,
    others: TlsAcceptor,
    peers: TlsConnector,
    expiry: Expiry,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Certificates {
    /// Loads the certificates in `dir`.
    ///
    /// # Errors
    /// A file is missing or invalid, the key does not match the certificate, or other nodes would reject the
    /// certificate.
    pub fn open(dir: PathBuf) -> Result<Self, TlsError> {
        let loaded = Loaded { stamps: stamps(&dir), failed_at: None, configs: Arc::new(load(&dir)?) };
        Ok(Self { dir, loaded: Mutex::new(loaded), failures: FailureLog::default() })
    }

    /// Returns the acceptor for a new connection to the gRPC port. It negotiates HTTP/2 and accepts a client
    /// certificate.
    pub fn grpc_acceptor(&self) -> TlsAcceptor {
        self.current().grpc.clone()
    }

    /// Returns the acceptor for a new connection of any other protocol. It requests no client certificate.
    pub fn acceptor(&self) -> TlsAcceptor {
        self.current().others.clone()
    }

    /// Returns the connector for a new connection to another node. Connect to the name [`NODE_NAME`].
    pub fn connector(&self) -> TlsConnector {
        self.current().peers.clone()
    }

    /// Returns the expiry times of the certificates that new connections use.
    pub fn expiry(&self) -> Expiry {
        self.current().expiry
    }

    /// Logs a failed TLS handshake. A certificate problem is a warning, at most once in ten seconds for each cause.
    pub fn log_failed_handshake(&self, peer: &dyn fmt::Display, error: &io::Error) {
        self.failures.record(peer, error);
    }

    fn current(&self) -> Arc<Configs> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let written = stamps(&self.dir);
        if written != loaded.stamps || loaded.failed_at.is_some_and(|at| at.elapsed() >= RELOAD_RETRY) {
            loaded.stamps = written;
            match load(&self.dir) {
                Ok(configs) => {
                    tracing::info!(dir = %self.dir.display(), "certificates reloaded");
                    (loaded.configs, loaded.failed_at) = (Arc::new(configs), None);
                }
                Err(error) => {
                    tracing::warn!(%error, "certificate reload failed; keeping the previous certificates");
                    loaded.failed_at = Some(Instant::now());
                }
            }
        }
        loaded.configs.clone()
    }
}

fn stamps(dir: &Path) -> [FileStamp; 3] {
    FILES.map(|file| stamp(&dir.join(file)))
}

fn load(dir: &Path) -> Result<Configs, TlsError> {
    let paths = FILES.map(|file| dir.join(file));
    if let Some(path) = paths.iter().find(|path| path.try_exists().is_ok_and(|exists| !exists)) {
        return Err(TlsError::new(path, "the file is missing; create it with `galoo cert init` or `galoo cert node`"));
    }
    let [ca, certificate, key] = paths;
    let trusted = read_chain(&ca)?;
    let chain = read_chain(&certificate)?;
    let secret = read_key(&key)?;
    let mut roots = RootCertStore::empty();
    for root in &trusted {
        roots.add(root.clone()).map_err(|error| TlsError::new(&ca, error))?;
    }
    let roots = Arc::new(roots);
    let provider = tls_provider();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let clients = clients.allow_unauthenticated().build().map_err(|error| TlsError::new(&ca, error))?;
    let servers = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
    let servers = servers.build().map_err(|error| TlsError::new(&ca, error))?;
    let invalid = |error| match (failure::cause(&error), error) {
        (_, Error::InconsistentKeys(_)) => {
            TlsError::new(&key, "the key does not match the first certificate in node.crt; replace both files")
        }
        (Some(cause), error) => TlsError::new(&certificate, format_args!("{cause} ({error})")),
        (None, error) => TlsError::new(&key, error),
    };
    verify(&chain, &*servers, &*clients).map_err(invalid)?;
    let expiry = expiry(&describe(&certificate, &chain)?, &describe(&ca, &trusted)?);
    let server = ServerConfig::builder_with_provider(provider.clone());
    let server = server.with_safe_default_protocol_versions().map_err(invalid)?;
    let others = server.clone().with_no_client_auth().with_single_cert(chain.clone(), secret.clone_key());
    let grpc = server.with_client_cert_verifier(clients).with_single_cert(chain.clone(), secret.clone_key());
    let mut grpc = grpc.map_err(invalid)?;
    grpc.alpn_protocols = vec![b"h2".to_vec()];
    // A resumed session would keep the role of a client certificate that has since expired.
    (grpc.session_storage, grpc.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    let peers = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().map_err(invalid)?;
    let peers = peers.with_webpki_verifier(servers).with_client_auth_cert(chain, secret).map_err(invalid)?;
    Ok(Configs {
        grpc: Arc::new(grpc).into(),
        others: Arc::new(others.map_err(invalid)?).into(),
        peers: Arc::new(peers).into(),
        expiry,
    })
}

/// Verifies a node's certificate chain as its peers do, both as a server's and as a client's.
fn verify(
    chain: &[CertificateDer<'_>],
    servers: &dyn ServerCertVerifier,
    clients: &dyn ClientCertVerifier,
) -> Result<(), Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let name = ServerName::try_from(NODE_NAME).map_err(|_| Error::UnsupportedNameType)?;
    clients.verify_client_cert(leaf, intermediates, UnixTime::now())?;
    verify_server_name(&ParsedCertificate::try_from(leaf)?, &name)?;
    servers.verify_server_cert(leaf, intermediates, &name, &[], UnixTime::now()).map(drop)
}

fn describe(path: &Path, certificates: &[CertificateDer<'_>]) -> Result<Vec<CertificateInfo>, TlsError> {
    certificates.iter().map(|der| Ok(CertificateInfo::of(&parse(path, der)?))).collect()
}

/// Follows the issuers from the first certificate of `chain`. Of several CAs with one name, the newest counts.
fn expiry(chain: &[CertificateInfo], trusted: &[CertificateInfo]) -> Expiry {
    let cas = || chain.iter().skip(1).chain(trusted);
    let issuer_of = |certificate: &&CertificateInfo| {
        cas().filter(|ca| ca.subject == certificate.issuer).max_by_key(|ca| ca.expires_at_s)
    };
    let issuers = std::iter::successors(chain.first(), issuer_of).skip(1).take(cas().count());
    let node_s = chain.first().map_or(0, |leaf| leaf.expires_at_s);
    Expiry { node_s, ca_s: issuers.map(|ca| ca.expires_at_s).min().unwrap_or(node_s) }
}

#[cfg(test)]
mod tests;
