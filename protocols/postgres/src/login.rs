//! Client authentication, with SCRAM-SHA-256 passwords once a user exists.
//!
//! Until then, clients need no password, but only loopback clients are accepted unless the server runs with
//! `--insecure`.

use std::net::{IpAddr, SocketAddr};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use galoo_auth::{Exchange, Login, MECHANISM, USER_NAME_BYTES_MAX};
use galoo_sql::SqlError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    Shared,
    link::Stream,
    startup::{STARTUP_BYTES_MAX, Startup},
    wire::{self, violation},
};

/// Authenticates a client, or returns the error to send to it.
pub(super) async fn admit(
    stream: &mut Stream,
    startup: &mut Startup,
    peer: SocketAddr,
    shared: &Shared,
) -> Result<(), SqlError> {
    let user = startup.user()?.to_owned();
    let (verifier, is_user) = match shared.sql.backend.login(&user) {
        Login::Trust => return trust(peer.ip(), shared.sql.limits.open_to_others),
        Login::Password(verifier) => (verifier, true),
        Login::Reject(verifier) => (verifier, false),
    };
    startup.outbox.authentication_sasl(MECHANISM);
    let (mechanism, first) = wire::sasl_first(answer(stream, startup).await?)?;
    if mechanism != MECHANISM {
        return Err(violation(format!("client selected invalid SASL mechanism {mechanism:?}; expected {MECHANISM}")));
    }
    let nonce = STANDARD.encode(rand::random::<[u8; 18]>());
    let (exchange, challenge) = Exchange::begin(verifier, &first, &nonce)?;
    startup.outbox.authentication_sasl_message(&challenge, false);
    let last = wire::text(&answer(stream, startup).await?)?;
    let Some(proof) = exchange.finish(&last)?.filter(|_| is_user) else {
        let name: String = user.chars().take(USER_NAME_BYTES_MAX).collect();
        tracing::info!(%peer, name, "password authentication failed");
        return Err(SqlError::new("28P01", format!("password authentication failed for user \"{user}\"")));
    };
    startup.outbox.authentication_sasl_message(&proof, true);
    Ok(())
}

/// Allows a login without a password if the client is on the loopback interface or `open_to_others` is set.
fn trust(peer: IpAddr, open_to_others: bool) -> Result<(), SqlError> {
    if open_to_others || peer.to_canonical().is_loopback() {
        return Ok(());
    }
    let message = format!("connection from {peer} rejected: only local clients may connect until a user exists");
    Err(SqlError::new("28000", message).with_hint("create a user with `galoo user set NAME`"))
}

/// Flushes the outbox and reads the client's next SASL message.
async fn answer(stream: &mut Stream, startup: &mut Startup) -> Result<Bytes, SqlError> {
    // The client has disconnected, so it never sees this error.
    let gone = || SqlError::new("08006", "connection to client lost");
    stream.write_all_buf(&mut startup.outbox.bytes).await.map_err(|_| gone())?;
    stream.flush().await.map_err(|_| gone())?;
    loop {
        match wire::next_frame(&mut startup.inbox, STARTUP_BYTES_MAX)? {
            Some((b'p', body)) => return Ok(body),
            Some((tag, _)) => {
                let tag = char::from(tag);
                return Err(violation(format!("expected SASL response, got message type {tag}")));
            }
            None if matches!(stream.read_buf(&mut startup.inbox).await, Ok(0) | Err(_)) => return Err(gone()),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_users_only_the_nodes_own_machine_is_trusted() {
        for (peer, is_own) in [
            ("127.0.0.1", true),
            ("::1", true),
            ("::ffff:127.0.0.2", true),
            ("10.0.0.7", false),
            ("::ffff:10.0.0.7", false),
        ] {
            let peer: IpAddr = peer.parse().unwrap();
            assert_eq!(trust(peer, false).is_ok(), is_own, "{peer}");
            assert_eq!(trust(peer, true), Ok(()));
        }
    }
}
