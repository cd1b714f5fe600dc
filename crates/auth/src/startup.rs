//! Decodes the Postgres messages that a client sends before it is authenticated.
//!
//! ```text
//! first packet  = length u32 (big endian; includes itself) | code u32 | body
//! response      = 'p' | length u32 | body
//! ```
//! The module does no I/O, and is separate from the protocol's crate so that it can be fuzzed without the query engine.

use std::collections::BTreeMap;

/// Maximum size of a packet or response, as in Postgres.
pub const BYTES_MAX: usize = 10_000;

const CANCEL_CODE: u32 = 80_877_102;
const TLS_CODE: u32 = 80_877_103;
const GSS_CODE: u32 = 80_877_104;

/// A malformed message, after which the connection is closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Malformed {
    /// The SQLSTATE.
    pub code: &'static str,
    /// The message, which never quotes a password.
    pub message: String,
}

fn violation(message: impl Into<String>) -> Malformed {
    Malformed { code: "08P01", message: message.into() }
}

/// A packet without a tag, which begins a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Packet {
    /// A request for TLS.
    Tls,
    /// A request for GSS encryption.
    Gss,
    /// A cancel request with its process id and secret key, or `None` if it has another length than in protocol 3.0.
    Cancel(Option<(i32, i32)>),
    /// A startup message of protocol 3.
    Startup {
        /// The minor version of the protocol.
        minor: u32,
        /// The user, the database and the settings.
        parameters: BTreeMap<String, String>,
    },
}

fn split_u32(bytes: &[u8]) -> Option<(u32, &[u8])> {
    bytes.split_first_chunk().map(|(number, rest)| (u32::from_be_bytes(*number), rest))
}

/// Decodes the packet at the start of `input`, and returns it with its length. Returns `None` if it is incomplete.
pub fn packet(input: &[u8]) -> Result<Option<(Packet, usize)>, Malformed> {
    let Some((length, _)) = split_u32(input) else { return Ok(None) };
    let length = length as usize;
    if !(8..=BYTES_MAX).contains(&length) {
        return Err(violation(format!("invalid length of startup packet: {length}")));
    }
    let Some((code, body)) = input.get(4..length).and_then(split_u32) else { return Ok(None) };
    let packet = match (code, code >> 16, code & 0xffff) {
        (TLS_CODE, ..) => Packet::Tls,
        (GSS_CODE, ..) => Packet::Gss,
        (CANCEL_CODE, ..) => Packet::Cancel(
            split_u32(body).and_then(|(pid, key)| Some((pid.cast_signed(), i32::from_be_bytes(key.try_into().ok()?)))),
        ),
        (_, 3, minor) => Packet::Startup { minor, parameters: parameters(body)? },
        (_, major, minor) => {
            let message = format!("unsupported frontend protocol {major}.{minor}: server supports 3.0");
            return Err(Malformed { code: "0A000", message });
        }
    };
    Ok(Some((packet, length)))
}

/// Parses null-terminated name and value pairs, followed by one more null byte.
fn parameters(body: &[u8]) -> Result<BTreeMap<String, String>, Malformed> {
    let mut parameters = BTreeMap::new();
    let mut parts = text(body)?.split('\0');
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

/// Parses the `options` startup parameter: `-c name=value` and `--name=value`. A backslash escapes a space.
pub fn options(text: &str) -> Vec<(String, String)> {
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

/// Returns the body and the length of the authentication response at the start of `input`, or `None` if it is
/// incomplete.
pub fn response(input: &[u8]) -> Result<Option<(&[u8], usize)>, Malformed> {
    let Some((tag, (length, _))) = input.split_first().and_then(|(tag, rest)| Some((*tag, split_u32(rest)?))) else {
        return Ok(None);
    };
    if tag != b'p' {
        return Err(violation(format!("expected SASL response, got message type {}", tag.escape_ascii())));
    }
    match length as usize {
        0..4 => Err(violation(format!("invalid message length {length}"))),
        length @ 4..=BYTES_MAX => Ok(input.get(5..length + 1).map(|body| (body, length + 1))),
        _ => {
            let message = format!("message of {length} bytes exceeds the limit of {BYTES_MAX} bytes");
            Err(Malformed { code: "54000", message })
        }
    }
}

/// Decodes the body of a `SASLInitialResponse` into the selected mechanism and its first message.
pub fn sasl_initial(body: &[u8]) -> Result<(&str, &str), Malformed> {
    let (mechanism, rest) = string(body)?;
    let first = match split_u32(rest) {
        Some((u32::MAX, _)) => Some(&[][..]),
        Some((length, rest)) => rest.get(..length as usize),
        None => None,
    };
    Ok((mechanism, text(first.ok_or_else(|| violation("insufficient data left in message"))?)?))
}

/// Decodes the body of a `PasswordMessage`.
pub fn password(body: &[u8]) -> Result<&str, Malformed> {
    Ok(string(body)?.0)
}

/// Decodes UTF-8, such as the body of a `SASLResponse`.
pub fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    let invalid = |_| Malformed { code: "22021", message: "invalid byte sequence for encoding \"UTF8\"".to_owned() };
    str::from_utf8(bytes).map_err(invalid)
}

/// Splits off a null-terminated string.
fn string(bytes: &[u8]) -> Result<(&str, &[u8]), Malformed> {
    let end = bytes.iter().position(|byte| *byte == 0).ok_or_else(|| violation("invalid string in message"))?;
    Ok((text(&bytes[..end])?, &bytes[end + 1..]))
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
    fn an_unterminated_startup_message_is_rejected() {
        assert_eq!(parameters(b"user\0ann\0\0").unwrap().get("user").map(String::as_str), Some("ann"));
        for broken in [&b"user\0ann\0"[..], b"user\0", b"user", b""] {
            assert_eq!(parameters(broken).unwrap_err().code, "08P01", "{broken:?}");
        }
    }

    #[test]
    fn a_message_waits_until_it_is_complete() {
        let cancel = b"\0\0\0\x10\x04\xd2\x16\x2e\0\0\0\x07\xff\xff\xff\xff";
        let key = b"p\0\0\0\x06k\0";
        assert!((0..cancel.len()).all(|end| packet(&cancel[..end]) == Ok(None)));
        assert_eq!(packet(cancel), Ok(Some((Packet::Cancel(Some((7, -1))), 16))));
        assert!((0..key.len()).all(|end| response(&key[..end]) == Ok(None)));
        assert_eq!(response(key), Ok(Some((&b"k\0"[..], 7))));
        assert_eq!(response(b"p\0\0\0\x04"), Ok(Some((&b""[..], 5))));
        assert_eq!(response(b"p\0\x01\0\0").unwrap_err().code, "54000");
    }
}
