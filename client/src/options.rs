//! TLS and credentials of a client's connections.
//!
//! An address that the caller gave is verified against its host. An address that the cluster reported may be in no
//! certificate, so it is verified against [`NODE_NAME`], which every node certificate contains.

use std::{
    fmt,
    net::IpAddr,
    task::{Context, Poll},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use galoo_proto::access::is_player_token;
use tonic::{
    Code,
    body::Body,
    codegen::{
        Service,
        http::{self, HeaderValue, header::AUTHORIZATION},
    },
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};

use crate::{Error, Result, address, shared_task::SharedTask};

/// The DNS name in every node certificate.
const NODE_NAME: &str = "galoo-node";
/// Timeout for establishing a TCP connection, and again for its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The TLS settings and credentials for [`Client::connect_with`](crate::Client::connect_with). The default is plaintext
/// without credentials.
///
/// ```no_run
/// use galoo_client::{Client, ConnectOptions};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let options = ConnectOptions::new().with_ca_pem(std::fs::read("ca.crt")?).with_api_key(std::env::var("KEY")?);
/// let client = Client::connect_with("db1.example.com:7400,db2.example.com:7400", options).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ConnectOptions {
    ca_pem: Option<Vec<u8>>,
    identity: Option<Identity>,
    credentials: Option<Credentials>,
    uses_gzip: bool,
    allows_plaintext_credentials: bool,
}

#[derive(Clone)]
enum Credentials {
    Key(String),
    Password { user: String, password: String },
}

impl ConnectOptions {
    /// Returns the options for plaintext without credentials.
    pub fn new() -> Self {
        Self::default()
    }

    /// Turns TLS on, and trusts only the CA certificates in `pem`.
    pub fn with_ca_pem(self, pem: impl Into<Vec<u8>>) -> Self {
        Self { ca_pem: Some(pem.into()), ..self }
    }

    /// Presents a client certificate, such as `operator.crt` with `operator.key`. Needs [`Self::with_ca_pem`].
    pub fn with_client_certificate(self, certificate_pem: impl AsRef<[u8]>, key_pem: impl AsRef<[u8]>) -> Self {
        Self { identity: Some(Identity::from_pem(certificate_pem, key_pem)), ..self }
    }

    /// Authenticates with an API key or a player token. Replaces an earlier key or password.
    pub fn with_api_key(self, key: impl Into<String>) -> Self {
        Self { credentials: Some(Credentials::Key(key.into())), ..self }
    }

    /// Authenticates as a user, whose name must not contain a colon. Replaces an earlier key or password.
    pub fn with_password(self, user: impl Into<String>, password: impl Into<String>) -> Self {
        Self { credentials: Some(Credentials::Password { user: user.into(), password: password.into() }), ..self }
    }

    /// Compresses all requests and responses of the data service. This pays off for large values on a slow network.
    pub fn with_gzip(self) -> Self {
        Self { uses_gzip: true, ..self }
    }

    /// Allows sending a key or password without TLS to an address that is not loopback, for example through a service
    /// mesh that encrypts the traffic.
    pub fn allow_plaintext_credentials(self, allow: bool) -> Self {
        Self { allows_plaintext_credentials: allow, ..self }
    }
}

impl fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let credentials = self.credentials.as_ref().map(|credentials| match credentials {
            Credentials::Key(_) => "API key".to_owned(),
            Credentials::Password { user, .. } => format!("password of {user}"),
        });
        f.debug_struct("ConnectOptions")
            .field("tls", &self.ca_pem.is_some())
            .field("client_certificate", &self.identity.is_some())
            .field("credentials", &credentials)
            .field("gzip", &self.uses_gzip)
            .field("allows_plaintext_credentials", &self.allows_plaintext_credentials)
            .finish()
    }
}

fn invalid(message: impl Into<String>) -> Error {
    Error::Status { code: Code::InvalidArgument, message: message.into() }
}

impl Credentials {
    fn header(&self) -> Result<HeaderValue> {
        let malformed = || invalid("the API key is empty or has characters other than visible ASCII");
        let text = match self {
            Self::Key(key) if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) => {
                return Err(malformed());
            }
            Self::Key(key) => format!("Bearer {key}"),
            Self::Password { user, .. } if user.contains(':') => {
                return Err(invalid("a user whose name contains a colon cannot log in over gRPC"));
            }
            Self::Password { user, password } => format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))),
        };
        let mut header = HeaderValue::try_from(text).map_err(|_| malformed())?;
        header.set_sensitive(true);
        Ok(header)
    }
}

/// Creates the endpoints of a client from checked [`ConnectOptions`].
#[derive(Default)]
pub(crate) struct Connector {
    /// The addresses that the caller gave.
    seeds: Vec<String>,
    tls: Option<ClientTlsConfig>,
    pub(crate) uses_gzip: bool,
    authorization: Option<HeaderValue>,
    allows_plaintext_credentials: bool,
}

impl Connector {
    /// Fails with `INVALID_ARGUMENT` if the options are malformed, or would expose credentials to one of `seeds`.
    pub(crate) fn new(seeds: &[String], options: ConnectOptions) -> Result<Self> {
        let tls = match (options.ca_pem, options.identity) {
            (None, None) => None,
            (None, Some(_)) => return Err(invalid("a client certificate needs the CA certificate too")),
            (Some(pem), _) if !String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE-----") => {
                return Err(invalid("the CA certificate is not in PEM format"));
            }
            (Some(pem), identity) => {
                let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)).timeout(CONNECT_TIMEOUT);
                Some(identity.into_iter().fold(tls, ClientTlsConfig::identity))
            }
        };
        let connector = Self {
            seeds: seeds.to_vec(),
            tls,
            uses_gzip: options.uses_gzip,
            authorization: options.credentials.as_ref().map(Credentials::header).transpose()?,
            allows_plaintext_credentials: options.allows_plaintext_credentials,
        };
        seeds.iter().try_for_each(|addr| connector.check(addr))?;
        Ok(connector)
    }

    /// Returns whether the client may be subject to roles, because it uses TLS or credentials.
    pub(crate) fn is_secured(&self) -> bool {
        self.tls.is_some() || self.authorization.is_some()
    }

    pub(crate) fn has_player_token(&self) -> bool {
        let bearer = self.authorization.as_ref().and_then(|header| header.to_str().ok()?.strip_prefix("Bearer "));
        bearer.is_some_and(is_player_token)
    }

    /// Fails if a request to `addr` would carry credentials over the network in plaintext.
    pub(crate) fn check(&self, addr: &str) -> Result<()> {
        if self.authorization.is_none() || self.tls.is_some() || self.allows_plaintext_credentials || is_loopback(addr)
        {
            return Ok(());
        }
        Err(invalid(format!(
            "credentials are not sent to {addr} without TLS; give the CA certificate, or allow plaintext credentials"
        )))
    }

    /// Returns the settings of a connection to `addr`.
    pub(crate) fn endpoint(&self, addr: &str) -> Result<Endpoint> {
        self.check(addr)?;
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{addr}"))
            .map_err(|error| Error::Unreachable {
                addr: addr.to_owned(),
                reason: address::mistake(addr).unwrap_or_else(|| error.to_string()),
            })?
            .tcp_nodelay(true)
            .connect_timeout(CONNECT_TIMEOUT)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20)
            .http2_keep_alive_interval(Duration::from_secs(5))
            .keep_alive_timeout(Duration::from_secs(5));
        let Some(tls) = self.tls.clone() else { return Ok(endpoint) };
        let tls = if self.seeds.iter().any(|seed| seed == addr) { tls } else { tls.domain_name(NODE_NAME) };
        endpoint.tls_config(tls).map_err(|error| invalid(format!("invalid TLS settings: {}", root_cause(&error))))
    }

    /// Opens a connection to `addr`, which runs in `task`.
    pub(crate) async fn connect(&self, addr: &str, task: SharedTask) -> Result<Channel> {
        let endpoint = self.endpoint(addr)?.executor(task);
        if let Some(reason) = address::mistake(addr) {
            return Err(Error::Unreachable { addr: addr.to_owned(), reason });
        }
        endpoint.connect().await.map_err(|error| {
            let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            // The transport's errors are opaque, so only their text tells the phases of a connection apart.
            let reason = if cause.starts_with("dns ") {
                "the host name does not resolve; check its spelling".to_owned()
            } else if cause.starts_with("tcp ") {
                format!("{}; {}", root_cause(&error), address::advice(addr))
            } else if self.tls.is_none() {
                cause
            } else if cause.contains("certificate") {
                format!("{cause}; check the CA certificate, and that the node's certificate names this host")
            } else {
                format!("the TLS handshake failed ({cause}); a node without --certs-dir accepts only plaintext")
            };
            Error::Unreachable { addr: addr.to_owned(), reason }
        })
    }

    /// Adds the credentials to every request of `inner`, which must come from [`Self::endpoint`].
    pub(crate) fn authenticated<S>(&self, inner: S) -> NodeChannel<S> {
        NodeChannel { inner, authorization: self.authorization.clone() }
    }
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| error.source()).last().map(ToString::to_string).unwrap_or_default()
}

fn is_loopback(addr: &str) -> bool {
    // The parser that the transport uses, so that both agree on the host.
    let Ok(uri) = format!("http://{addr}").parse::<http::Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// A gRPC channel to one node that adds the client's credentials to every request. Pass it to the constructor of a
/// generated gRPC client. Clones share the connection.
#[derive(Clone)]
pub struct NodeChannel<S = Channel> {
    inner: S,
    authorization: Option<HeaderValue>,
}

impl<S> fmt::Debug for NodeChannel<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeChannel").finish_non_exhaustive()
    }
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for NodeChannel<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> S::Future {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        self.inner.call(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connector(addr: &str, options: ConnectOptions) -> Result<Connector> {
        Connector::new(&[addr.to_owned()], options)
    }

    #[test]
    fn credentials_leave_the_machine_only_with_tls_or_an_opt_in() {
        let keyed = || ConnectOptions::new().with_api_key("k");
        for addr in ["127.0.0.1:1", "127.8.0.1:1", "[::1]:1", "localhost:1"] {
            assert!(connector(addr, keyed()).is_ok(), "{addr}");
        }
        for addr in ["192.0.2.1:1", "localhost.example:1", "127.0.0.1:1@db.example:1", "[2001:db8::1]:1", ""] {
            assert!(connector(addr, keyed()).is_err(), "{addr}");
            assert!(connector(addr, ConnectOptions::new()).is_ok());
            assert!(connector(addr, keyed().allow_plaintext_credentials(true)).is_ok());
            assert!(connector(addr, keyed().with_ca_pem("-----BEGIN CERTIFICATE-----")).is_ok());
        }
        assert!(connector("localhost:1", keyed()).expect("loopback").endpoint("192.0.2.1:1").is_err());
    }

    #[test]
    fn formatted_options_never_reveal_secrets() {
        let options = ConnectOptions::new().with_client_certificate("certificate", "secret");
        for options in [options.clone().with_api_key("secret\n"), options.with_password("ann", "secret")] {
            assert!(!format!("{options:?}").contains("secret"));
            let options = ConnectOptions { identity: None, ..options };
            let error = connector("192.0.2.1:1", options).err().expect("is refused");
            assert!(!format!("{error:?}").contains("secret"));
        }
    }

    #[test]
    fn a_password_is_sent_as_basic_authorization() {
        let header = |user: &str| Credentials::Password { user: user.to_owned(), password: "p:é".to_owned() }.header();
        assert_eq!(header("ann").expect("valid"), "Basic YW5uOnA6w6k=");
        assert!(header("a:b").is_err());
    }
}
