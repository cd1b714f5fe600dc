//! The connection handshake, up to the first `ReadyForQuery`.
//!
//! A client may first request encryption. TLS is accepted if the node has a certificate, and GSS is always declined.
//! The client then sends a startup message or a cancel request. Only after authentication ([`login`]) does it learn
//! whether its database exists. The database must be a game or one of the empty databases that tools connect to first.
//! A request for a newer 3.x protocol is negotiated down to 3.0.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::{Buf, BytesMut};
use galoo_auth::Tls;
use galoo_sql::{
    EMPTY_DATABASES, SqlError,
    session::{REPORTED_AT_STARTUP, Settings},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    sync::OwnedSemaphorePermit,
};
use tokio_rustls::TlsAcceptor;

use super::{
    Shared,
    link::Stream,
    login,
    wire::{Outbox, violation},
};

/// Time limit for the handshake, after which the connection is closed.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a startup message, as in Postgres. A larger one closes the connection.
pub(super) const STARTUP_BYTES_MAX: usize = 10_000;

/// Maximum number of encryption requests before the startup message (one TLS, one GSS). One more closes the connection.
const ENCRYPTION_REQUESTS_MAX: usize = 2;

const CANCEL_CODE: u32 = 80_877_102;
const TLS_CODE: u32 = 80_877_103;
const GSS_CODE: u32 = 80_877_104;

/// A client that has completed the handshake.
pub(super) struct Client {
    pub(super) user: String,
    pub(super) database: String,
    pub(super) is_game: bool,
    pub(super) settings: Settings,
    /// The permit that counts this connection against the connection limit.
    pub(super) room: OwnedSemaphorePermit,
    /// Bytes received after the handshake.
    pub(super) inbox: BytesMut,
    /// Messages that must be sent before any others.
    pub(super) outbox: Outbox,
}

/// Runs the handshake, including authentication. Returns `None` after a cancel request, an eviction or a failure, in
/// which case any error has already been sent to the client.
pub(super) async fn greet(socket: TcpStream, peer: SocketAddr, shared: &Shared) -> Option<(Client, Stream)> {
    let greeting = async {
        let (mut stream, startup) = hear(socket, shared).await?;
        let enter = async {
            let mut startup = startup?;
            login::admit(&mut stream, &mut startup, peer, shared).await?;
            let room = shared.sessions.acquire().await.ok_or_else(|| {
                let max = shared.sql.limits.connections_max;
                SqlError::new("53300", format!("sorry, too many clients already: the limit is {max}"))
            })?;
            introduce(startup, room, shared)
        };
        let client = enter.await;
        Some((client, stream))
    };
    let greeted = tokio::select! {
        greeted = tokio::time::timeout(STARTUP_TIMEOUT, greeting) => greeted.ok()??,
        () = shared.handshakes.evicted() => return None,
    };
    match greeted {
        (Ok(client), stream) => Some((client, stream)),
        (Err(error), mut stream) => {
            tell(&mut stream, &error).await;
            None
        }
    }
}

async fn tell(stream: &mut Stream, error: &SqlError) {
    let mut outbox = Outbox::default();
    outbox.error("FATAL", error);
    let _ = tokio::time::timeout(STARTUP_TIMEOUT, async {
        stream.write_all(&outbox.bytes).await?;
        stream.shutdown().await
    })
    .await;
}

/// The outcome of reading a client's first packets.
enum StartupRequest {
    /// The server accepted a TLS request, and the TLS handshake comes next.
    Encryption(TlsAcceptor),
    /// The client sent a startup message.
    Startup(Startup),
    /// The client disconnected, or sent a cancel request that has been handled.
    Nothing,
}

/// A parsed startup message, with the bytes received after it and the pending responses.
pub(super) struct Startup {
    parameters: BTreeMap<String, String>,
    pub(super) inbox: BytesMut,
    pub(super) outbox: Outbox,
}

impl Startup {
    fn new(minor: u32, mut parameters: BTreeMap<String, String>, inbox: BytesMut) -> Self {
        let mut outbox = Outbox::default();
        let unknown: Vec<_> = parameters.extract_if(.., |name, _| name.starts_with("_pq_.")).collect();
        if minor > 0 || !unknown.is_empty() {
            let unknown: Vec<&str> = unknown.iter().map(|(name, _)| name.as_str()).collect();
            outbox.protocol_version(&unknown);
        }
        Self { parameters, inbox, outbox }
    }

    /// Returns the user name that the client claims.
    pub(super) fn user(&self) -> Result<&str, SqlError> {
        let user = self.parameters.get("user").map(String::as_str);
        user.ok_or_else(|| SqlError::new("28000", "no user name specified in startup packet"))
    }
}

/// Reads up to the startup message, switching to TLS if the client requests it. Returns `None` if the client
/// disconnected or sent a cancel request.
async fn hear(mut socket: TcpStream, shared: &Shared) -> Option<(Stream, Result<Startup, SqlError>)> {
    let (stream, wish) = match read_wish(&mut socket, shared, shared.tls.as_deref()).await {
        Ok(StartupRequest::Encryption(acceptor)) => {
            let mut channel = acceptor.accept(socket).await.ok()?;
            let wish = read_wish(&mut channel, shared, None).await;
            (Stream::Right(Box::new(channel)), wish)
        }
        wish => (Stream::Left(socket), wish),
    };
    match wish {
        Ok(StartupRequest::Startup(startup)) => Some((stream, Ok(startup))),
        Ok(_) => None,
        Err(error) => Some((stream, Err(error))),
    }
}

async fn read_wish(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    shared: &Shared,
    tls: Option<&Tls>,
) -> Result<StartupRequest, SqlError> {
    let mut inbox = BytesMut::new();
    for _ in 0..=ENCRYPTION_REQUESTS_MAX {
        let Some((code, mut body)) = read_packet(stream, &mut inbox).await? else {
            return Ok(StartupRequest::Nothing);
        };
        match code {
            TLS_CODE | GSS_CODE => {
                // Plaintext sent before our response can only be an attack on the TLS upgrade (CVE-2021-23222).
                if !inbox.is_empty() {
                    return Err(violation("received unencrypted data after an encryption request"));
                }
                let tls = tls.filter(|_| code == TLS_CODE);
                if stream.write_all(if tls.is_some() { b"S" } else { b"N" }).await.is_err() {
                    return Ok(StartupRequest::Nothing);
                }
                if let Some(tls) = tls {
                    return Ok(StartupRequest::Encryption(tls.acceptor()));
                }
            }
            CANCEL_CODE => {
                if body.len() == 8 {
                    let (pid, secret) = (body.get_i32(), body.get_i32());
                    shared.sql.activity.stop(pid, Some(secret));
                }
                return Ok(StartupRequest::Nothing);
            }
            code if code >> 16 == 3 => {
                return Ok(StartupRequest::Startup(Startup::new(code & 0xffff, parameters(&body)?, inbox)));
            }
            code => {
                let (major, minor) = (code >> 16, code & 0xffff);
                return Err(SqlError::new(
                    "0A000",
                    format!("unsupported frontend protocol {major}.{minor}: server supports 3.0"),
                ));
            }
        }
    }
    Err(violation("too many encryption requests"))
}

/// Reads an untagged packet and returns its code and body, or `None` if the connection was closed.
async fn read_packet(
    stream: &mut (impl AsyncRead + Unpin),
    inbox: &mut BytesMut,
) -> Result<Option<(u32, BytesMut)>, SqlError> {
    loop {
        if let Some(length) = inbox.first_chunk::<4>() {
            let length = u32::from_be_bytes(*length) as usize;
            if !(8..=STARTUP_BYTES_MAX).contains(&length) {
                return Err(violation(format!("invalid length of startup packet: {length}")));
            }
            if inbox.len() >= length {
                let mut packet = inbox.split_to(length);
                packet.advance(4);
                let code = packet.get_u32();
                return Ok(Some((code, packet)));
            }
        }
        match stream.read_buf(inbox).await {
            Ok(0) | Err(_) => return Ok(None),
            Ok(_) => {}
        }
    }
}

/// Parses null-terminated name and value pairs, followed by one more null byte.
fn parameters(body: &[u8]) -> Result<BTreeMap<String, String>, SqlError> {
    let mut parameters = BTreeMap::new();
    let text =
        std::str::from_utf8(body).map_err(|_| SqlError::new("22021", "invalid byte sequence for encoding \"UTF8\""))?;
    let mut parts = text.split('\0');
    loop {
        match (parts.next(), parts.next()) {
            (Some(name), Some(value)) if !name.is_empty() => {
                parameters.insert(name.to_owned(), value.to_owned());
            }
            (Some(""), Some("")) => return Ok(parameters),
            _ => return Err(violation("invalid startup packet layout: expected terminator as last byte")),
        }
    }
}

fn introduce(startup: Startup, room: OwnedSemaphorePermit, shared: &Shared) -> Result<Client, SqlError> {
    let user = startup.user()?.to_owned();
    let Startup { mut parameters, inbox, mut outbox } = startup;
    parameters.remove("user");
    let database = parameters.remove("database").filter(|name| !name.is_empty()).unwrap_or_else(|| user.clone());
    if parameters.remove("replication").is_some_and(|value| !["false", "off", "no", "0"].contains(&value.as_str())) {
        return Err(SqlError::new("0A000", "replication is not supported by galoo"));
    }
    let is_game = shared.sql.backend.games().contains(&database);
    if !is_game && !EMPTY_DATABASES.contains(&database.as_str()) {
        return Err(SqlError::new("3D000", format!("database \"{database}\" does not exist"))
            .with_hint("a database is a game: connect to postgres and list them with \\l"));
    }
    let mut settings = Settings::default();
    settings.set_at_startup("statement_timeout", &shared.sql.limits.statement_timeout.as_millis().to_string())?;
    for (name, value) in options(&parameters.remove("options").unwrap_or_default()) {
        settings.set_at_startup(&name, &value)?;
    }
    for (name, value) in &parameters {
        settings.set_at_startup(name, value)?;
    }
    outbox.authentication_ok();
    for name in REPORTED_AT_STARTUP {
        outbox.parameter_status(name, &settings.get(name).unwrap_or_default());
    }
    outbox.parameter_status("session_authorization", &user);
    Ok(Client { user, database, is_game, settings, room, inbox, outbox })
}

/// Parses the `options` startup parameter: `-c name=value` and `--name=value`. A backslash escapes a space.
fn options(text: &str) -> Vec<(String, String)> {
    let mut words = vec![String::new()];
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match char {
            '\\' => words.last_mut().into_iter().for_each(|word| word.extend(chars.next())),
            char if char.is_whitespace() => words.push(String::new()),
            char => words.last_mut().into_iter().for_each(|word| word.push(char)),
        }
    }
    let pair = |word: &str| {
        let word = word.strip_prefix("-c").or(word.strip_prefix("--")).unwrap_or(word);
        word.split_once('=').map(|(name, value)| (name.replace('-', "_"), value.to_owned()))
    };
    words.iter().filter_map(|word| pair(word)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_libpq_sends_them() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(
            options("-c statement_timeout=5s -csearch_path=a\\ b --work-mem=1MB"),
            [pair("statement_timeout", "5s"), pair("search_path", "a b"), pair("work_mem", "1MB")]
        );
        assert!(options("").is_empty());
    }

    #[test]
    fn a_startup_message_must_end() {
        assert_eq!(parameters(b"user\0ann\0\0").unwrap().get("user").map(String::as_str), Some("ann"));
        for broken in [&b"user\0ann\0"[..], b"user\0", b"user", b""] {
            assert_eq!(parameters(broken).unwrap_err().code, "08P01", "{broken:?}");
        }
    }
}
