//! The TLS settings and the API key with which clients reach a cluster in secure mode.

use std::{fmt, sync::Arc};

use anyhow::{Result, ensure};
use galoo_client::ConnectOptions;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_postgres::{NoTls, config::SslMode};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject},
    },
};

/// The DNS name in every node certificate.
const NODE_NAME: &str = "galoo-node";
/// The Postgres message that asks for TLS: its length, and the code 1234.5679.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// The access of a run's clients. Unlike a certificate, a key depends on the meta group.
#[derive(Clone)]
pub struct Credentials {
    /// The cluster's CA certificate.
    pub ca_pem: Vec<u8>,
    /// The secret of an operator key.
    pub api_key: String,
}

impl Credentials {
    pub(crate) fn connect_options(&self) -> ConnectOptions {
        ConnectOptions::new().with_ca_pem(self.ca_pem.clone()).with_api_key(&self.api_key)
    }

    /// Opens a SQL session in `game`.
    pub(crate) async fn sql(&self, address: &str, game: &str) -> Result<tokio_postgres::Client> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&self.ca_pem).flatten());
        #[expect(deprecated, reason = "the server uses ring too")]
        let tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        socket.write_all(&SSL_REQUEST).await?;
        ensure!(socket.read_u8().await? == b'S', "{address} does not offer TLS");
        let stream = TlsConnector::from(Arc::new(tls)).connect(ServerName::try_from(NODE_NAME)?, socket).await?;

        // The stream is encrypted already, so the library must not ask for TLS again.
        let mut config = tokio_postgres::Config::new();
        config.user("key").password(&self.api_key).dbname(game).ssl_mode(SslMode::Disable);
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Credentials").finish_non_exhaustive()
    }
}
