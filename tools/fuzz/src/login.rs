//! The fuzz targets for the messages of a Postgres login.

use std::sync::LazyLock;

use galoo_auth::{
    Exchange, Verifier,
    startup::{self, Packet},
};

/// The server's nonce, which the seeds repeat in their client-final messages.
const NONCE: &str = "server";

/// Accepts no password, like the verifier of an unknown user.
static VERIFIER: LazyLock<Verifier> = LazyLock::new(|| Verifier::mock_for_unknown_user("ann", "secret"));

/// Decodes the bytes of a connection up to its authentication: encryption requests, a startup message or a cancel
/// request, and the authentication responses.
pub(crate) fn postgres(mut bytes: &[u8]) {
    while let Ok(Some((packet, length))) = startup::packet(bytes) {
        assert!((8..=startup::BYTES_MAX).contains(&length));
        assert_eq!(startup::packet(&bytes[..length - 1]), Ok(None));
        bytes = &bytes[length..];
        if let Packet::Startup { parameters, .. } = packet {
            parameters.values().for_each(|value| drop(startup::options(value)));
            break;
        }
    }
    while let Ok(Some((body, length))) = startup::response(bytes) {
        assert_eq!(body, &bytes[5..length]);
        bytes = &bytes[length..];
        drop(startup::password(body));
        if let Ok((_, first)) = startup::sasl_initial(body) {
            drop(Exchange::begin(VERIFIER.clone(), first, NONCE));
        }
    }
}

/// Runs a SCRAM exchange whose two client messages are lines. No proof may be accepted. A line that is a verifier must
/// survive a round trip.
pub(crate) fn scram(bytes: &[u8]) {
    let Ok(text) = startup::text(bytes) else { return };
    let (first, last) = text.split_once('\n').unwrap_or((text, ""));
    if let Ok(verifier) = first.parse::<Verifier>() {
        assert_eq!(verifier.to_string().parse(), Ok(verifier));
    }
    if let Ok((exchange, _)) = Exchange::begin(VERIFIER.clone(), first, NONCE) {
        assert!(!matches!(exchange.finish(last), Ok(Some(_))), "a proof without the password was accepted");
    }
}
