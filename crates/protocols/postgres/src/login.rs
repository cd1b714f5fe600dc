//! The authentication exchange: SCRAM-SHA-256 for a user, and a password message inside TLS for an API key.
//!
//! [`galoo_sql::access::Logins`] chooses the method. Where it needs no password, only loopback clients are accepted
//! unless the server runs with `--insecure`.

use std::net::{IpAddr, SocketAddr};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Buf;
use galoo_auth::{ApiKeyHash, CertificateRole, Exchange, MECHANISM, USER_NAME_BYTES_MAX, startup as messages};
use galoo_pgtypes::sqlstate;
use galoo_sql::{
    SqlError,
    access::{Access, KEY_USER, LoginMethod, Origin},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Shared, link::Stream, startup::Startup, wire::violation};

/// Authenticates a client, or returns the error to send to it.
pub(super) async fn admit(
    stream: &mut Stream,
    startup: &mut Startup,
    peer: SocketAddr,
    shared: &Shared,
) -> Result<Access, SqlError> {
    let user = startup.user()?.to_owned();
    let logins = &shared.logins;
    // The name would appear in errors, logs and activity views.
    if ApiKeyHash::of(&user).is_some() {
        return Err(SqlError::new(sqlstate::INVALID_AUTHORIZATION_SPECIFICATION, "the user name is an API key")
            .with_hint(format!("connect as user {KEY_USER}, with the API key as the password")));
    }
    let (is_encrypted, certificate) = match stream {
        Stream::Left(_) => (false, None),
        Stream::Right(channel) => (true, CertificateRole::of(channel.get_ref().1)),
    };
    let login = match logins.begin(Origin { ip: peer.ip(), certificate }, &user, is_encrypted).await? {
        LoginMethod::Certificate(access) => return Ok(access),
        LoginMethod::Trust(access) => return trust(peer.ip(), shared.sql.limits.open_to_others).map(|()| access),
        LoginMethod::Key => {
            startup.outbox.authentication_password();
            let body = await_response(stream, startup).await?;
            return logins.check_key(peer.ip(), messages::password(&body)?).await;
        }
        LoginMethod::Scram(login) => login,
    };
    startup.outbox.authentication_sasl(MECHANISM);
    let body = await_response(stream, startup).await?;
    let (mechanism, first) = messages::sasl_initial(&body)?;
    if mechanism != MECHANISM {
        return Err(violation(format!("client selected invalid SASL mechanism {mechanism:?}; expected {MECHANISM}")));
    }
    let nonce = STANDARD.encode(rand::random::<[u8; 18]>());
    let (exchange, challenge) = Exchange::begin(login.verifier.clone(), first, &nonce)?;
    startup.outbox.authentication_sasl_message(&challenge, false);
    let last = await_response(stream, startup).await?;
    let proof = exchange.finish(messages::text(&last)?)?;
    let Some((access, proof)) = logins.finish(login, peer.ip(), proof.is_some())?.zip(proof) else {
        // With certificates, the audit log has the failure, and omits an unknown name, which may be a password.
        if logins.certificates().is_none() {
            let name: String = user.chars().take(USER_NAME_BYTES_MAX).collect();
            tracing::info!(%peer, name, "password authentication failed");
        }
        return Err(SqlError::new(
            sqlstate::INVALID_PASSWORD,
            format!("password authentication failed for user \"{user}\""),
        ));
    };
    startup.outbox.authentication_sasl_message(&proof, true);
    Ok(access)
}

/// Allows a login without a password if the client is on the loopback interface or `open_to_others` is set.
fn trust(peer: IpAddr, open_to_others: bool) -> Result<(), SqlError> {
    if open_to_others || peer.to_canonical().is_loopback() {
        return Ok(());
    }
    let message = format!("connection from {peer} rejected: only local clients may connect until a user exists");
    Err(SqlError::new(sqlstate::INVALID_AUTHORIZATION_SPECIFICATION, message)
        .with_hint("create a user with `galoo user set NAME --operator`"))
}

/// Flushes the outbox and reads the client's next authentication response.
async fn await_response(stream: &mut Stream, startup: &mut Startup) -> Result<Vec<u8>, SqlError> {
    // The client has disconnected, so it never sees this error.
    let disconnected = || SqlError::new(sqlstate::CONNECTION_FAILURE, "connection to client lost");
    stream.write_all_buf(&mut startup.outbox.bytes).await.map_err(|_| disconnected())?;
    stream.flush().await.map_err(|_| disconnected())?;
    loop {
        if let Some((body, length)) = messages::response(&startup.inbox)? {
            let body = body.to_vec();
            startup.inbox.advance(length);
            return Ok(body);
        }
        if matches!(stream.read_buf(&mut startup.inbox).await, Ok(0) | Err(_)) {
            return Err(disconnected());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_users_only_local_clients_are_trusted() {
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
