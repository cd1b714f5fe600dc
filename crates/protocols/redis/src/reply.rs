//! Replies and errors, and their encoding in RESP2 and RESP3.
//!
//! A command returns one [`Reply`] for both protocols. The variants that exist only in RESP3 fall back to the shape
//! that Redis uses in RESP2.

use std::{borrow::Cow, io::Write, time::Duration};

use bytes::Bytes;
use galoo_node::{ErrorKind, NodeError};

pub(crate) use crate::number::{LongDouble, format_double, parse_double, parse_double_bound, parse_integer};

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The version of a new connection.
    #[default]
    Resp2,
    /// The version after `HELLO 3`.
    Resp3,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    /// A simple string, such as `OK`.
    Status(&'static str),
    /// An error, starting with its code. Commands return an [`Error`] instead, which also undoes their changes.
    Error(Cow<'static, str>),
    /// An integer.
    Integer(i64),
    /// A binary string.
    Bulk(Bytes),
    /// Text for a person: a verbatim string in RESP3, a bulk string in RESP2.
    Text(String),
    /// A missing value: `$-1` in RESP2.
    Null,
    /// A missing array: `*-1` in RESP2.
    NullArray,
    /// A score: a bulk string in RESP2.
    Double(f64),
    /// An array.
    Array(Vec<Reply>),
    /// A set: an array in RESP2.
    Set(Vec<Reply>),
    /// A map: a flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// An array of two-element arrays in RESP3, and a flat array in RESP2, as for `ZRANGE ... WITHSCORES`.
    Pairs(Vec<(Reply, Reply)>),
    /// A map in RESP3, and an array of two-element arrays in RESP2, as for `XREAD`.
    Keyed(Vec<(Reply, Reply)>),
    /// A simple string that a script has chosen.
    Simple(Bytes),
    /// A boolean: the integer 1 or 0 in RESP2.
    Boolean(bool),
    /// A message that answers no command: an array in RESP2.
    Push(Vec<Reply>),
    /// Consecutive replies to one command, without a frame around them.
    Several(Vec<Reply>),
    /// A blocking command has found nothing.
    Blocked(Box<Blocked>),
}

/// A blocking command's request to be tried again when one of its keys changes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Blocked {
    /// The keys to wait for.
    pub keys: Vec<Bytes>,
    /// `None` waits for ever.
    pub timeout: Option<Duration>,
    /// The arguments of later attempts, if they differ from those of this one.
    pub retry: Option<Vec<Bytes>>,
    /// The reply in transactions and scripts, which never wait. After a timeout, the reply is always a null array.
    pub otherwise: Reply,
}

impl Reply {
    /// The status `OK`.
    pub const OK: Self = Self::Status("OK");

    /// Returns an integer reply for a count.
    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// Returns the integer 1 or 0.
    pub fn flag(flag: bool) -> Self {
        Self::Integer(flag.into())
    }

    /// Returns a bulk string.
    pub fn bulk(value: impl Into<Bytes>) -> Self {
        Self::Bulk(value.into())
    }

    /// Returns a bulk string, or null.
    pub fn optional(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }

    /// Returns an array of bulk strings.
    pub fn bulks(values: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Array(values.into_iter().map(Self::Bulk).collect())
    }

    /// Returns an upper bound of the encoded size, which also approximates the size in memory.
    pub fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Status(text) => text.len(),
                Self::Error(text) => text.len(),
                Self::Bulk(value) | Self::Simple(value) => value.len(),
                Self::Text(text) => text.len(),
                Self::Integer(_) | Self::Null | Self::NullArray | Self::Double(_) | Self::Boolean(_) => 0,
                Self::Blocked(blocked) => blocked.otherwise.size(),
                Self::Array(items) | Self::Set(items) | Self::Push(items) | Self::Several(items) => {
                    items.iter().map(Self::size).sum()
                }
                Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                    pairs.iter().map(|(a, b)| a.size() + b.size()).sum()
                }
            }
    }

    /// Replaces the strings with copies, so that the reply retains no more memory than [`Self::size`] reports.
    pub fn detach(&mut self) {
        match self {
            Self::Bulk(value) => *value = Bytes::copy_from_slice(value),
            Self::Array(items) | Self::Set(items) => items.iter_mut().for_each(Self::detach),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                for (first, second) in pairs {
                    first.detach();
                    second.detach();
                }
            }
            _ => {}
        }
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        fn line(out: &mut Vec<u8>, kind: char, text: impl std::fmt::Display) {
            // Writing to a vector cannot fail.
            let _ = write!(out, "{kind}{text}\r\n");
        }
        fn bulk(out: &mut Vec<u8>, kind: char, value: &[u8]) {
            line(out, kind, value.len());
            out.extend_from_slice(value);
            out.extend_from_slice(b"\r\n");
        }
        let resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Status(text) => line(out, '+', text),
            Self::Error(text) => line(out, '-', text.replace(['\r', '\n'], " ")),
            Self::Integer(value) => line(out, ':', value),
            Self::Bulk(value) => bulk(out, '$', value),
            Self::Text(text) if resp3 => bulk(out, '=', format!("txt:{text}").as_bytes()),
            Self::Text(text) => bulk(out, '$', text.as_bytes()),
            Self::Null | Self::NullArray if resp3 => line(out, '_', ""),
            Self::Null => line(out, '$', -1),
            Self::NullArray => line(out, '*', -1),
            Self::Double(value) if resp3 => line(out, ',', format_double(*value)),
            Self::Double(value) => bulk(out, '$', format_double(*value).as_bytes()),
            Self::Simple(text) => {
                out.push(b'+');
                out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
                out.extend_from_slice(b"\r\n");
            }
            Self::Boolean(value) if resp3 => line(out, '#', if *value { 't' } else { 'f' }),
            Self::Boolean(value) => line(out, ':', u8::from(*value)),
            Self::Blocked(blocked) => blocked.otherwise.encode(protocol, out),
            Self::Several(items) => items.iter().for_each(|item| item.encode(protocol, out)),
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                let kind = match self {
                    Self::Set(_) if resp3 => '~',
                    Self::Push(_) if resp3 => '>',
                    _ => '*',
                };
                line(out, kind, items.len());
                items.iter().for_each(|item| item.encode(protocol, out));
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                let is_nested = if resp3 { matches!(self, Self::Pairs(_)) } else { matches!(self, Self::Keyed(_)) };
                let kind = if resp3 && !is_nested { '%' } else { '*' };
                line(out, kind, if resp3 || is_nested { pairs.len() } else { 2 * pairs.len() });
                for (first, second) in pairs {
                    if is_nested {
                        line(out, '*', 2);
                    }
                    first.encode(protocol, out);
                    second.encode(protocol, out);
                }
            }
        }
    }
}

/// The reason that a command failed. The store undoes the command's changes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The command is wrong. Send the text, which starts with a code such as `ERR`, to the client.
    #[error("{0}")]
    Command(Cow<'static, str>),
    /// The snapshot could not be read. Evaluate the command again if the error is transient.
    #[error("ERR {0}")]
    Node(#[from] NodeError),
}

impl Error {
    /// An option is unknown, incomplete or in conflict with another.
    pub const SYNTAX: Self = Self::fixed("ERR syntax error");
    /// The key has another type.
    pub const WRONG_TYPE: Self = Self::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// An argument or a value is not a 64-bit integer.
    pub const NOT_INTEGER: Self = Self::fixed("ERR value is not an integer or out of range");
    /// An argument or a value is not a number.
    pub const NOT_FLOAT: Self = Self::fixed("ERR value is not a valid float");
    /// A count is negative.
    pub const NOT_POSITIVE: Self = Self::fixed("ERR value is out of range, must be positive");
    /// A sum does not fit in 64 bits.
    pub const OVERFLOW: Self = Self::fixed("ERR increment or decrement would overflow");
    /// A sum is not finite.
    pub const NOT_FINITE: Self = Self::fixed("ERR increment would produce NaN or Infinity");
    /// The command needs an existing key.
    pub const NO_SUCH_KEY: Self = Self::fixed("ERR no such key");
    /// A list has no element at the index.
    pub const INDEX_RANGE: Self = Self::fixed("ERR index out of range");
    /// A scan's cursor is not an unsigned integer.
    pub const CURSOR: Self = Self::fixed("ERR invalid cursor");
    /// The reply would exceed [`REPLY_BYTES_MAX`](crate::limits::REPLY_BYTES_MAX).
    pub const REPLY_TOO_LARGE: Self = Self::fixed("ERR the reply exceeds the limit of 64 MiB; request less at a time");
    /// The command would read more than [`READ_BYTES_MAX`](crate::limits::READ_BYTES_MAX).
    pub const READ_TOO_LARGE: Self = Self::fixed("ERR a command or transaction can read at most 128 MiB");
    /// The command would write more than [`WRITE_BYTES_MAX`](crate::limits::WRITE_BYTES_MAX).
    pub const WRITE_TOO_LARGE: Self = Self::fixed("ERR a command or transaction can write at most 4 MiB");
    /// The command would write more than [`LARGE_WRITE_BYTES_MAX`](crate::limits::LARGE_WRITE_BYTES_MAX).
    pub const LARGE_WRITE_TOO_LARGE: Self = Self::fixed("ERR a command or transaction can write at most 24 MiB");
    /// The command would use more than [`PLAYERS_MAX`](crate::limits::PLAYERS_MAX) rows.
    pub const TOO_MANY_KEYS: Self = Self::fixed(
        "ERR a command, script or transaction can use at most 10000 keys; keys with the same {tag} count as one",
    );
    /// A value does not fit in a cell.
    pub const VALUE_TOO_LARGE: Self = Self::fixed("ERR string exceeds maximum allowed size (1 MiB)");

    /// Returns an error with this exact text, which starts with a code such as `ERR`.
    pub const fn fixed(text: &'static str) -> Self {
        Self::Command(Cow::Borrowed(text))
    }

    /// Returns an error with the code `ERR` followed by `message`.
    pub fn new(message: impl std::fmt::Display) -> Self {
        Self::Command(format!("ERR {message}").into())
    }

    /// Returns the error for a wrong number of arguments. `command` is in lower case.
    pub fn arity(command: &str) -> Self {
        Self::new(format_args!("wrong number of arguments for '{command}' command"))
    }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        match error {
            Error::Command(text) => Self::Error(text),
            Error::Node(cause) => {
                let is_transient = matches!(
                    cause.kind(),
                    ErrorKind::Unavailable | ErrorKind::Aborted | ErrorKind::ResourceExhausted { .. }
                );
                let code = if is_transient { "TRYAGAIN" } else { "ERR" };
                Self::Error(format!("{code} {cause}").into())
            }
        }
    }
}

/// Parses an integer argument, or fails with [`Error::NOT_INTEGER`].
pub(crate) fn integer(text: &[u8]) -> Result<i64, Error> {
    parse_integer(text).ok_or(Error::NOT_INTEGER)
}

/// Parses a score, or fails with [`Error::NOT_FLOAT`].
pub(crate) fn double(text: &[u8]) -> Result<f64, Error> {
    parse_double(text).ok_or(Error::NOT_FLOAT)
}

/// Parses the cursor of a scan, or fails with [`Error::CURSOR`].
pub(crate) fn cursor(text: &[u8]) -> Result<u64, Error> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Error::CURSOR)
}

/// Returns the first 128 bytes of an argument, for an error message. As in Redis, a zero byte ends it.
pub(crate) fn excerpt(argument: &[u8]) -> Cow<'_, str> {
    let len = argument.iter().take(128).take_while(|byte| **byte != 0).count();
    String::from_utf8_lossy(&argument[..len])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_ends_at_a_zero_byte_or_after_128_bytes() {
        assert_eq!(excerpt(b"key\0rest"), "key");
        assert_eq!(excerpt(&[b'x'; 200]).len(), 128);
    }

    #[test]
    fn only_transient_node_failures_are_retryable() {
        let reply = |error: NodeError| Reply::from(Error::Node(error));
        assert!(matches!(reply(NodeError::Stopping), Reply::Error(text) if text.starts_with("TRYAGAIN ")));
        assert!(
            matches!(reply(NodeError::InvalidRequest("no".into())), Reply::Error(text) if text.starts_with("ERR "))
        );
    }

    #[test]
    fn each_shape_has_its_encoding_in_both_protocols() {
        let pair = || vec![(Reply::bulk("a"), Reply::Double(1.5))];
        let flat = "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n";
        for (reply, resp2, resp3) in [
            (Reply::Null, "$-1\r\n", "_\r\n"),
            (Reply::NullArray, "*-1\r\n", "_\r\n"),
            (Error::new("a\r\nb").into(), "-ERR a  b\r\n", "-ERR a  b\r\n"),
            (Reply::Text("hi".into()), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
            (
                Reply::Set(vec![Reply::Integer(i64::MIN)]),
                "*1\r\n:-9223372036854775808\r\n",
                "~1\r\n:-9223372036854775808\r\n",
            ),
            (Reply::Map(pair()), flat, "%1\r\n$1\r\na\r\n,1.5\r\n"),
            (Reply::Pairs(pair()), flat, "*1\r\n*2\r\n$1\r\na\r\n,1.5\r\n"),
        ] {
            for (protocol, expected) in [(Protocol::Resp2, resp2), (Protocol::Resp3, resp3)] {
                let mut out = Vec::new();
                reply.encode(protocol, &mut out);
                assert_eq!(String::from_utf8(out).unwrap(), expected);
                assert!(reply.size() >= expected.len());
            }
        }
    }
}
