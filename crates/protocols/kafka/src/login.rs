//! The start of a connection to a node that has certificates: ApiVersions, and SASL with PLAIN or SCRAM-SHA-256.
//!
//! ```text
//! ApiVersions*  SaslHandshake v1  SaslAuthenticate+       each token is a request
//! ApiVersions*  SaslHandshake v0  (size i32 | token)+     a failure only closes the connection
//! ```
//!
//! Requests are read one at a time and take no memory from the node's budget. A session never expires, so clients do
//! not authenticate again.

use std::{net::IpAddr, time::Duration};

use bytes::Bytes;
use galoo_auth::{AuthError, Exchange, MECHANISM as SCRAM};
use galoo_node::{
    Node, NodeError,
    access::{Client, Credentials, Origin, PasswordLogin},
    service::{CallOutcome, record_call},
};
use kafka_protocol::{
    ResponseError,
    messages::{ApiKey, SaslAuthenticateResponse, SaslHandshakeResponse},
    protocol::Encodable,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};

use crate::{
    PROTOCOL,
    connection::encode,
    reader::Closed,
    request::{self, Body, Header, Malformed},
    socket::Stream,
};

/// The time in which a client of a node in secure mode must complete TLS and SASL.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a request or token before the login.
const FRAME_BYTES_MAX: usize = 16 << 10;
const PLAIN: &str = "PLAIN";
/// Takes the place of the mechanisms on a plaintext connection, because clients show that list in their error.
const TLS_REQUIRED: &str = "none without TLS; set security.protocol=SASL_SSL";

/// A connection whose client has not logged in.
pub(crate) struct Login<'a> {
    pub(crate) node: &'a Node,
    pub(crate) stream: &'a mut dyn Stream,
    pub(crate) ip: IpAddr,
    pub(crate) is_encrypted: bool,
}

/// The token that an exchange expects next.
enum Expected {
    Plain,
    ScramFirst,
    ScramFinal(Box<(Exchange, PasswordLogin)>),
}

/// The result of a valid token.
enum Progress {
    Continue(Expected),
    Done(Client),
}

/// Why a token is rejected.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("{0}")]
    Malformed(&'static str),
    #[error(transparent)]
    Scram(#[from] AuthError),
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Parses a PLAIN token (RFC 4616).
fn plain_credentials(token: &str) -> Option<Credentials> {
    let (identity, rest) = token.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    (identity.is_empty() || identity == user).then(|| Credentials::Password(user.to_owned(), password.to_owned()))
}

/// Returns the user name of a SCRAM client-first message (RFC 5802).
fn scram_user(first: &str) -> Option<String> {
    Some(first.split(',').nth(2)?.strip_prefix("n=")?.replace("=2C", ",").replace("=3D", "="))
}

/// Parses a SASL token with each mechanism, exactly as a connection does.
pub fn fuzz_sasl(token: &[u8]) {
    let Ok(token) = str::from_utf8(token) else { return };
    drop(plain_credentials(token));
    let verifier = galoo_auth::Verifier::mock_for_unknown_user(&scram_user(token).unwrap_or_default(), "");
    drop(Exchange::begin(verifier, token, "nonce"));
}

impl Login<'_> {
    /// Returns the client, and the bytes that have been consumed of its first request after the login.
    pub(crate) async fn run(mut self) -> Result<(Client, Vec<u8>), Closed> {
        loop {
            let mut start = [0; 6];
            self.stream.read_exact(&mut start).await?;
            let [size @ .., high, low] = start;
            let key = i16::from_be_bytes([high, low]);
            if key != ApiKey::ApiVersions as i16 && key != ApiKey::SaslHandshake as i16 {
                let principal = self.node.local().without_credentials(PROTOCOL, self.origin());
                let principal = principal.map_err(|_| Closed::Login("the client must log in with SASL"))?;
                return Ok((Client { principal, protocol: PROTOCOL, ip: self.ip }, start.to_vec()));
            }
            let frame = self.read_frame(i32::from_be_bytes(size), &[high, low]).await?;
            let ((header, body), began) = (request::check(frame)?.decode()?, Instant::now());
            let Body::SaslHandshake(handshake) = body else {
                let (version, response) = request::api_versions(header.version, true);
                self.respond(&Header { version, ..header }, &response, CallOutcome::Ok, began).await?;
                continue;
            };
            let expected = self.handshake(&header, &handshake.mechanism, began).await?;
            return Ok((self.exchange(expected, header.version == 0).await?, Vec::new()));
        }
    }

    fn origin(&self) -> Origin {
        Origin { ip: self.ip, certificate: None }
    }

    async fn handshake(&mut self, header: &Header, mechanism: &str, began: Instant) -> Result<Expected, Closed> {
        let needs_tls = !self.is_encrypted && self.node.config().security.is_enforced();
        let chosen = match mechanism {
            _ if needs_tls => Err("the client must use TLS"),
            PLAIN => Ok(Expected::Plain),
            SCRAM => Ok(Expected::ScramFirst),
            _ => Err("the SASL mechanism is not supported"),
        };
        let offered = if needs_tls { vec![TLS_REQUIRED.into()] } else { vec![PLAIN.into(), SCRAM.into()] };
        let (code, outcome) = match chosen {
            Ok(_) => (0, CallOutcome::Ok),
            Err(_) => (ResponseError::UnsupportedSaslMechanism.code(), CallOutcome::Rejected),
        };
        let response = SaslHandshakeResponse::default().with_mechanisms(offered).with_error_code(code);
        self.respond(header, &response, outcome, began).await?;
        chosen.map_err(Closed::Login)
    }

    async fn exchange(&mut self, mut expected: Expected, has_raw_tokens: bool) -> Result<Client, Closed> {
        loop {
            let size = self.stream.read_i32().await?;
            let (frame, began) = (self.read_frame(size, &[]).await?, Instant::now());
            let (header, token) = match has_raw_tokens {
                true => (None, frame),
                false => match request::check(frame)?.decode()? {
                    (header, Body::SaslAuthenticate(request)) => (Some(header), request.auth_bytes),
                    _ => return Err(Closed::Login("the client must complete the SASL exchange")),
                },
            };
            let (progress, reply) = match evaluate(self.node, self.origin(), expected, &token).await {
                Ok(accepted) => accepted,
                Err(rejection) => return Err(self.reject(header, rejection, began).await),
            };
            if let Some(header) = header {
                let response = SaslAuthenticateResponse::default().with_error_message(None);
                self.respond(&header, &response.with_auth_bytes(reply.into()), CallOutcome::Ok, began).await?;
            } else {
                let size = u32::try_from(reply.len()).unwrap_or(u32::MAX).to_be_bytes();
                self.send(&[&size, reply.as_bytes()].concat()).await?;
            }
            match progress {
                Progress::Continue(next) => expected = next,
                Progress::Done(client) => return Ok(client),
            }
        }
    }

    /// Reports a failed login if the protocol can, and returns the reason to close the connection.
    async fn reject(&mut self, header: Option<Header>, rejection: Rejection, began: Instant) -> Closed {
        let outcome = match &rejection {
            Rejection::Malformed(_) | Rejection::Scram(_) => CallOutcome::Rejected,
            Rejection::Node(NodeError::Unauthenticated(_)) => CallOutcome::Denied,
            Rejection::Node(NodeError::RateLimited { .. }) => CallOutcome::Throttled,
            Rejection::Node(_) => CallOutcome::Error,
        };
        // Clients treat every error code as fatal, but retry after a closed connection.
        if let Some(header) = header.filter(|_| outcome != CallOutcome::Error) {
            let response = SaslAuthenticateResponse::default()
                .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                .with_error_message(Some(format!("Authentication failed: {rejection}").into()));
            if let Err(closed) = self.respond(&header, &response, outcome, began).await {
                return closed;
            }
        } else {
            record_call(PROTOCOL, "SaslAuthenticate", outcome, began.elapsed());
        }
        Closed::Login("the credentials are wrong or cannot be checked")
    }

    /// Reads a frame of `size` bytes, of which `start` has been read.
    async fn read_frame(&mut self, size: i32, start: &[u8]) -> Result<Bytes, Closed> {
        let bytes = usize::try_from(size).map_err(|_| Malformed::Length(size))?;
        if bytes > FRAME_BYTES_MAX {
            return Err(Malformed::TooLarge { bytes, bytes_max: FRAME_BYTES_MAX }.into());
        }
        let mut frame = start.to_vec();
        frame.resize(bytes, 0);
        self.stream.read_exact(frame.get_mut(start.len()..).ok_or(Malformed::Truncated)?).await?;
        Ok(frame.into())
    }

    async fn respond(
        &mut self,
        header: &Header,
        response: &impl Encodable,
        outcome: CallOutcome,
        began: Instant,
    ) -> Result<(), Closed> {
        let mut frame = Vec::new();
        encode(&mut frame, header.correlation_id, header.version, response)?;
        record_call(PROTOCOL, header.api, outcome, began.elapsed());
        self.send(&frame).await
    }

    async fn send(&mut self, frame: &[u8]) -> Result<(), Closed> {
        self.stream.write_all(frame).await?;
        Ok(self.stream.flush().await?)
    }
}

/// Checks a token, and returns the server's token with the new state.
async fn evaluate(
    node: &Node,
    origin: Origin,
    expected: Expected,
    token: &[u8],
) -> Result<(Progress, String), Rejection> {
    let token = str::from_utf8(token).map_err(|_| Rejection::Malformed("the SASL token is not UTF-8"))?;
    match expected {
        Expected::Plain => {
            let malformed = Rejection::Malformed("expected a user and a password, and no other authorization identity");
            let credentials = plain_credentials(token).ok_or(malformed)?;
            Ok((Progress::Done(node.access().authenticate(PROTOCOL, origin, &credentials).await?), String::new()))
        }
        Expected::ScramFirst => {
            let user = scram_user(token).ok_or(Rejection::Malformed("the SCRAM message has no user name"))?;
            let login = node.access().begin_login(PROTOCOL, origin.ip, &user).await?;
            let nonce = format!("{:032x}", rand::random::<u128>());
            let (exchange, reply) = Exchange::begin(login.verifier.clone(), token, &nonce)?;
            Ok((Progress::Continue(Expected::ScramFinal(Box::new((exchange, login)))), reply))
        }
        Expected::ScramFinal(pending) => {
            let (exchange, login) = *pending;
            let signature = exchange.finish(token)?;
            let principal = node.access().finish_login(login, signature.is_some())?;
            let client = Client { principal, protocol: PROTOCOL, ip: origin.ip };
            Ok((Progress::Done(client), signature.unwrap_or_default()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_token_cannot_name_another_identity() {
        let expected = Some(Credentials::Password("ann".into(), "p".into()));
        assert!(plain_credentials("\0ann\0p") == expected && plain_credentials("ann\0ann\0p") == expected);
        assert!(["bob\0ann\0p", "ann\0p", ""].into_iter().all(|token| plain_credentials(token).is_none()));
    }

    #[test]
    fn a_scram_user_name_is_unescaped_once() {
        assert_eq!(scram_user("n,,n=a=2Cb=3D2C,r=x").as_deref(), Some("a,b=2C"));
        assert_eq!(scram_user("n,,r=x"), None);
    }
}
