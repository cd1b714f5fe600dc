//! An incremental decoder of requests: arrays of bulk strings, and inline commands.
//!
//! Requests are the same in RESP2 and RESP3 and never nest. The decoder reserves no memory for announced lengths, and
//! examines each byte a constant number of times, however the input is fragmented.

use bytes::{Buf, Bytes, BytesMut};

use crate::{
    limits::{COMMAND_BYTES_MAX, LINE_BYTES_MAX},
    number::parse_integer,
};

/// The input is not a valid request. Send the error and close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR Protocol error: {}", self.reason())]
pub enum ProtocolError {
    /// An array's length is not a number, or is too large.
    ArrayLength,
    /// A bulk string's length is not a number, or makes the command exceed 16 MiB.
    BulkLength,
    /// An array's element starts with this byte instead of `$`.
    NotBulk(u8),
    /// A bulk string does not end with CRLF.
    BulkEnd,
    /// A line exceeds 64 KiB.
    LineTooLong,
    /// An inline command has an unterminated quote.
    Quotes,
}

impl ProtocolError {
    fn reason(self) -> String {
        match self {
            Self::ArrayLength => "invalid multibulk length".into(),
            Self::BulkLength => "invalid bulk length".into(),
            Self::NotBulk(byte) => format!("expected '$', got '{}'", byte.escape_ascii()),
            Self::BulkEnd => "expected CRLF after a bulk string".into(),
            Self::LineTooLong => "too big inline request".into(),
            Self::Quotes => "unbalanced quotes in request".into(),
        }
    }
}

/// Returns the memory that a command's arguments use.
pub(crate) fn command_bytes(args: &[Bytes]) -> usize {
    args.iter().map(|arg| size_of::<Bytes>() + arg.len()).sum()
}

/// The state of a partly received command.
#[derive(Debug, Default)]
pub struct Decoder {
    args: Vec<Bytes>,
    args_left: usize,
    /// The length of the next argument, once its header has been consumed.
    bulk_bytes: Option<usize>,
    /// The size of the command so far, including the announced argument.
    bytes: usize,
    /// The length of the input's prefix that is known to contain no line feed.
    searched: usize,
}

impl Decoder {
    /// Consumes the next command, which has at least one argument, or returns `None` if more input is needed.
    ///
    /// The arguments are copies, so they do not pin the input buffer. The decoder is unusable after an error.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        while self.args_left == 0 {
            let Some(line) = self.line(input)? else { return Ok(None) };
            if let Some(count) = line.strip_prefix(b"*") {
                let count =
                    parse_integer(count).filter(|count| *count <= (COMMAND_BYTES_MAX / size_of::<Bytes>()) as i64);
                self.args_left = usize::try_from(count.ok_or(ProtocolError::ArrayLength)?).unwrap_or(0);
            } else if let Some(args) = Some(split_inline(&line)?).filter(|args| !args.is_empty()) {
                return Ok(Some(args));
            }
        }
        while self.args_left > 0 {
            let Some(length) = self.bulk_length(input)? else { return Ok(None) };
            match input.get(length..length + 2) {
                None => return Ok(None),
                Some(b"\r\n") => self.args.push(Bytes::copy_from_slice(&input[..length])),
                Some(_) => return Err(ProtocolError::BulkEnd),
            }
            input.advance(length + 2);
            (self.bulk_bytes, self.args_left) = (None, self.args_left - 1);
        }
        Ok(Some(std::mem::take(self).args))
    }

    /// Returns the size of the consumed part of an incomplete command.
    pub fn buffered_bytes(&self) -> usize {
        self.bytes - self.bulk_bytes.unwrap_or(0)
    }

    fn bulk_length(&mut self, input: &mut BytesMut) -> Result<Option<usize>, ProtocolError> {
        if self.bulk_bytes.is_none() {
            if let Some(byte) = input.first().filter(|byte| **byte != b'$') {
                return Err(ProtocolError::NotBulk(*byte));
            }
            let Some(line) = self.line(input)? else { return Ok(None) };
            let length = parse_integer(&line[1..]).and_then(|length| usize::try_from(length).ok());
            let length = length.filter(|length| length + size_of::<Bytes>() <= COMMAND_BYTES_MAX - self.bytes);
            self.bytes += length.ok_or(ProtocolError::BulkLength)? + size_of::<Bytes>();
            self.bulk_bytes = length;
        }
        Ok(self.bulk_bytes)
    }

    /// Consumes a line and returns it without its LF or CRLF.
    fn line(&mut self, input: &mut BytesMut) -> Result<Option<BytesMut>, ProtocolError> {
        let window = input.len().min(LINE_BYTES_MAX);
        let Some(offset) = input[self.searched..window].iter().position(|byte| *byte == b'\n') else {
            self.searched = window;
            return if window == LINE_BYTES_MAX { Err(ProtocolError::LineTooLong) } else { Ok(None) };
        };
        let mut line = input.split_to(std::mem::take(&mut self.searched) + offset + 1);
        line.truncate(line.len() - if line.ends_with(b"\r\n") { 2 } else { 1 });
        Ok(Some(line))
    }
}

/// Splits an inline command at spaces, with the quoting rules of `redis-cli`.
fn split_inline(mut rest: &[u8]) -> Result<Vec<Bytes>, ProtocolError> {
    let hex = |digit: &u8| char::from(*digit).to_digit(16).unwrap_or(0) as u8;
    let mut args = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return Ok(args);
        }
        let (mut arg, mut quote) = (Vec::new(), None);
        loop {
            let (byte, after) = match (quote, rest) {
                (None, [] | [b' ' | b'\t' | b'\r', ..]) => break,
                (Some(_), []) => return Err(ProtocolError::Quotes),
                (None, [opening @ (b'"' | b'\''), after @ ..]) => {
                    (quote, rest) = (Some(*opening), after);
                    continue;
                }
                (Some(b'"'), [b'\\', b'x', high, low, after @ ..])
                    if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
                {
                    (hex(high) << 4 | hex(low), after)
                }
                (Some(b'"'), [b'\\', escaped, after @ ..]) => {
                    let control = b"nrtba".iter().position(|letter| letter == escaped);
                    (control.map_or(*escaped, |index| b"\n\r\t\x08\x07"[index]), after)
                }
                (Some(b'\''), [b'\\', b'\'', after @ ..]) => (b'\'', after),
                (Some(opening), [closing, after @ ..]) if *closing == opening => {
                    if after.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                        return Err(ProtocolError::Quotes);
                    }
                    rest = after;
                    break;
                }
                (_, [byte, after @ ..]) => (*byte, after),
            };
            arg.push(byte);
            rest = after;
        }
        args.push(arg.into());
    }
}

/// Decodes `bytes` in fragments of `fragment_bytes`, and returns the commands up to the first error.
fn decode_all(bytes: &[u8], fragment_bytes: usize) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let (mut decoder, mut input, mut commands) = (Decoder::default(), BytesMut::new(), Vec::new());
    for fragment in bytes.chunks(fragment_bytes) {
        input.extend_from_slice(fragment);
        while let Some(decoded) = decoder.decode(&mut input).transpose() {
            match decoded {
                Ok(command) => commands.push(command),
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}

/// The body of the fuzz target. Panics if the commands depend on the fragmentation of the input or exceed the limit.
pub fn fuzz(bytes: &[u8]) {
    let unfragmented = decode_all(bytes, usize::MAX);
    assert_eq!(unfragmented, decode_all(bytes, bytes.len() % 7 + 1));
    for command in unfragmented.0 {
        assert!(!command.is_empty() && command_bytes(&command) <= COMMAND_BYTES_MAX);
        if let Ok(crate::table::Target::Keyed(keyed)) = crate::table::resolve(&command) {
            keyed.keys.of(&command).into_iter().for_each(|key| drop(crate::store::layout::player(key)));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::reply::{Protocol, Reply};

    #[test]
    fn inline_commands_have_quotes() {
        let (commands, error) = decode_all(b"\r\n*0\r\n*-1\r\n SET  \"a\\x41\\n\\\"\" 'b\\'\\n' \"\"\nPING\r\n", 3);
        assert_eq!(
            (commands, error),
            (vec![["SET", "aA\n\"", "b'\\n", ""].map(Bytes::from).to_vec(), vec!["PING".into()]], None)
        );
    }

    #[test]
    fn invalid_requests_are_rejected() {
        for (input, expected) in [
            ("*x\r\n", ProtocolError::ArrayLength),
            ("*9999999999\r\n", ProtocolError::ArrayLength),
            ("*1\r\n:1\r\n", ProtocolError::NotBulk(b':')),
            ("*1\r\n$-1\r\n", ProtocolError::BulkLength),
            ("*1\r\n$16777216\r\n", ProtocolError::BulkLength),
            ("*1\r\n$9223372036854775807\r\n", ProtocolError::BulkLength),
            ("*1\r\n$1\r\nabc", ProtocolError::BulkEnd),
            ("GET \"a\n", ProtocolError::Quotes),
            ("GET 'a'b\n", ProtocolError::Quotes),
            ("a".repeat(LINE_BYTES_MAX).as_str(), ProtocolError::LineTooLong),
        ] {
            assert_eq!(decode_all(input.as_bytes(), 1).1, Some(expected), "{input:.30}");
        }
    }

    proptest! {
        #[test]
        fn commands_round_trip(commands in vec(vec(vec(any::<u8>(), 0..20), 1..5), 0..5), fragment in 1..40_usize) {
            let commands: Vec<Vec<Bytes>> =
                commands.into_iter().map(|args| args.into_iter().map(Bytes::from).collect()).collect();
            let mut input = Vec::new();
            commands.iter().for_each(|args| Reply::bulks(args.clone()).encode(Protocol::Resp2, &mut input));
            prop_assert_eq!(decode_all(&input, fragment), (commands, None));
        }

        #[test]
        fn any_input_is_handled(input in r#"(\*[0-3]\r\n|\$[0-3]\r\n|\r\n|DEL |[-*$a1x\\"' \n\x0b\x0c\x00]){0,30}"#) {
            fuzz(input.as_bytes());
        }
    }
}
