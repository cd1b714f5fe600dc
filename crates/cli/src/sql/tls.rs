//! TLS for the Postgres client. The server's certificate is always verified.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::{
    Socket,
    tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream},
};
use tokio_rustls::{
    TlsConnector, client,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    },
};

use crate::connection::Login;

/// Opens TLS connections to a Postgres port.
#[derive(Clone)]
pub(super) struct Connector {
    tls: TlsConnector,
    /// The name that the certificate must have. `None` selects the host of each connection.
    name: Option<String>,
}

impl Connector {
    pub(super) fn new(ca_pem: &[u8], name: Option<&str>, login: Option<&Login>) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem).flatten());
        let config = ClientConfig::builder_with_provider(galoo_auth::tls_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let config = match login {
            Some(Login::Operator { certificate_pem, key_pem }) => {
                let chain = CertificateDer::pem_slice_iter(certificate_pem).flatten().collect();
                let key = PrivateKeyDer::from_pem_slice(key_pem)
                    .map_err(|_| anyhow::anyhow!("operator.key is not a PEM private key"))?;
                config.with_client_auth_cert(chain, key)?
            }
            _ => config.with_no_client_auth(),
        };
        Ok(Self { tls: Arc::new(config).into(), name: name.map(str::to_owned) })
    }
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = Stream;
    type TlsConnect = Self;
    type Error = io::Error;

    fn make_tls_connect(&mut self, host: &str) -> io::Result<Self> {
        Ok(Self { tls: self.tls.clone(), name: self.name.clone().or_else(|| Some(host.to_owned())) })
    }
}

impl TlsConnect<Socket> for Connector {
    type Stream = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let name = ServerName::try_from(self.name.unwrap_or_default()).map_err(io::Error::other)?;
            self.tls.connect(name, socket).await.map(Stream)
        })
    }
}

/// An established TLS connection.
pub(super) struct Stream(client::TlsStream<Socket>);

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
