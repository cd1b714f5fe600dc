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

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        ClientConfig, RootCertStore, ServerConfig, ServerConnection,
        client::verify_server_name,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
        server::{ParsedCertificate, WebPkiClientVerifier},
    },
};

use crate::tls::{FileStamp, TlsError, stamp};

/// The DNS name in every node certificate.
pub const NODE_NAME: &str = "galoo-node";
/// The DNS name in a client certificate that has the operator role.
pub const OPERATOR_NAME: &str = "galoo-operator";

const FILES: [&str; 3] = ["ca.crt", "node.crt", "node.key"];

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
        let has = |name| ServerName::try_from(name).is_ok_and(|name| verify_server_name(&leaf, &name).is_ok());
        [(NODE_NAME, Self::Node), (OPERATOR_NAME, Self::Operator)]
            .into_iter()
            .find(|(name, _)| has(*name))
            .map(|(_, role)| role)
    }
}

/// The contents of a node's certificate directory.
pub struct Certificates {
    dir: PathBuf,
    /// The stamps of the files at the last load attempt, and the last valid contents.
    loaded: Mutex<([FileStamp; 3], Arc<Configs>)>,
}

struct Configs {
    grpc: TlsAcceptor,
    others: TlsAcceptor,
    peers: TlsConnector,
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
    /// A file is missing or invalid, or the key does not match the certificate.
    pub fn open(dir: PathBuf) -> Result<Self, TlsError> {
        let loaded = (stamps(&dir), Arc::new(load(&dir)?));
        Ok(Self { dir, loaded: Mutex::new(loaded) })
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

    fn current(&self) -> Arc<Configs> {
        let written = stamps(&self.dir);
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if written != loaded.0 {
            loaded.0 = written;
            match load(&self.dir) {
                Ok(configs) => loaded.1 = Arc::new(configs),
                Err(error) => tracing::warn!(%error, "certificate reload failed; keeping the previous certificates"),
            }
        }
        loaded.1.clone()
    }
}

fn stamps(dir: &Path) -> [FileStamp; 3] {
    FILES.map(|file| stamp(&dir.join(file)))
}

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_file_iter(path).and_then(Iterator::collect).map_err(|error| TlsError::new(path, error))
}

fn load(dir: &Path) -> Result<Configs, TlsError> {
    let [ca, certificate, key] = FILES.map(|file| dir.join(file));
    let mut roots = RootCertStore::empty();
    for root in read_chain(&ca)? {
        roots.add(root).map_err(|error| TlsError::new(&ca, error))?;
    }
    let (roots, provider) = (Arc::new(roots), Arc::new(ring::default_provider()));
    let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let clients = clients.allow_unauthenticated().build().map_err(|error| TlsError::new(&ca, error))?;
    let chain = read_chain(&certificate)?;
    let secret = PrivateKeyDer::from_pem_file(&key).map_err(|error| TlsError::new(&key, error))?;
    let invalid = |error| TlsError::new(&certificate, error);
    let server = ServerConfig::builder_with_provider(provider.clone());
    let server = server.with_safe_default_protocol_versions().map_err(invalid)?;
    let others = server.clone().with_no_client_auth().with_single_cert(chain.clone(), secret.clone_key());
    let grpc = server.with_client_cert_verifier(clients).with_single_cert(chain.clone(), secret.clone_key());
    let mut grpc = grpc.map_err(invalid)?;
    grpc.alpn_protocols = vec![b"h2".to_vec()];
    let peers = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().map_err(invalid)?;
    let peers = peers.with_root_certificates(roots).with_client_auth_cert(chain, secret).map_err(invalid)?;
    Ok(Configs {
        grpc: Arc::new(grpc).into(),
        others: Arc::new(others.map_err(invalid)?).into(),
        peers: Arc::new(peers).into(),
    })
}
