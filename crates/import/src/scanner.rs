//! A validating JSON (RFC 8259) scanner that builds no values.
//!
//! The scanner reports each value's kind and extent, and visits the members of the outermost object. Its recursion is
//! bounded by [`NESTING_MAX`]. Its only user, [`crate::json`], tests that it accepts exactly the same input as
//! `serde_json`.

use crate::json::{JsonError, Kind, Member, NESTING_MAX, SyntaxError};

/// A number of at most this length without an exponent is always within the range of an `f64`.
const PLAIN_NUMBER_BYTES_MAX: usize = 308;

/// Bytes that end the plain part of a string: the quote, the backslash, and control characters.
const STRING_STOPS: [bool; 256] = {
    let mut stops = [false; 256];
    let mut byte = 0;
    while byte < 0x20 {
        stops[byte] = true;
        byte += 1;
    }
    stops[b'"' as usize] = true;
    stops[b'\\' as usize] = true;
    stops
};

/// A cursor over UTF-8 text.
pub(super) struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    /// Creates a scanner at the start of `text`.
    pub(super) fn new(text: &'a str) -> Scanner<'a> {
        Scanner { text, at: 0 }
    }

    /// Returns the current byte, or `None` at the end of the text.
    #[inline]
    pub(super) fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Returns a syntax error at the current position. At the end of the text, it is always `UnexpectedEnd`.
    #[cold]
    fn flaw(&self, problem: SyntaxError) -> JsonError {
        let problem = if self.at >= self.text.len() { SyntaxError::UnexpectedEnd } else { problem };
        JsonError::Syntax { at: self.at, problem }
    }

    /// Skips whitespace.
    #[inline]
    pub(super) fn space(&mut self) {
        while let Some(b' ' | b'\t' | b'\r' | b'\n') = self.peek() {
            self.at += 1;
        }
    }

    /// Consumes `byte`, or fails with `problem`.
    #[inline]
    fn expect(&mut self, byte: u8, problem: SyntaxError) -> Result<(), JsonError> {
        if self.peek() != Some(byte) {
            return Err(self.flaw(problem));
        }
        self.at += 1;
        Ok(())
    }

    /// Checks that only whitespace follows the outermost value.
    pub(super) fn end(&mut self) -> Result<(), JsonError> {
        self.space();
        if self.at < self.text.len() { Err(self.flaw(SyntaxError::TrailingData)) } else { Ok(()) }
    }

    /// Consumes a value that is enclosed in `depth` objects and arrays.
    pub(super) fn value(&mut self, depth: usize) -> Result<Kind, JsonError> {
        match self.peek() {
            Some(b'"') => self.string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b'{') => self.object(depth + 1, ignore).map(|()| Kind::Object),
            Some(b'[') => self.array(depth + 1).map(|()| Kind::Array),
            Some(b't') => self.word("true", Kind::Boolean),
            Some(b'f') => self.word("false", Kind::Boolean),
            Some(b'n') => self.word("null", Kind::Null),
            _ => Err(self.flaw(SyntaxError::Value)),
        }
    }

    /// Consumes `true`, `false` or `null`.
    fn word(&mut self, word: &str, kind: Kind) -> Result<Kind, JsonError> {
        if !self.text.as_bytes()[self.at..].starts_with(word.as_bytes()) {
            return Err(JsonError::Syntax { at: self.at, problem: SyntaxError::Value });
        }
        self.at += word.len();
        Ok(kind)
    }

    /// Consumes the opening bracket of nesting level `depth`.
    fn enter(&mut self, depth: usize) -> Result<(), JsonError> {
        if depth > NESTING_MAX {
            return Err(JsonError::Nesting { at: self.at, max: NESTING_MAX });
        }
        self.at += 1;
        self.space();
        Ok(())
    }

    /// Consumes an object at nesting level `depth` and calls `each` for every member.
    pub(super) fn object(
        &mut self,
        depth: usize,
        mut each: impl FnMut(Member) -> Result<(), JsonError>,
    ) -> Result<(), JsonError> {
        self.enter(depth)?;
        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(());
        }
        loop {
            if self.peek() != Some(b'"') {
                return Err(self.flaw(SyntaxError::Key));
            }
            let key_start = self.at;
            let key_escaped = self.string()? == Kind::EscapedString;
            let key_end = self.at;
            self.space();
            self.expect(b':', SyntaxError::Colon)?;
            self.space();
            let value_start = self.at;
            let kind = self.value(depth)?;
            each(Member {
                key_start: key_start as u32,
                key_end: key_end as u32,
                key_escaped,
                value_start: value_start as u32,
                value_end: self.at as u32,
                kind,
                fingerprint: 0,
            })?;
            self.space();
            match self.peek() {
                Some(b',') => {
                    self.at += 1;
                    self.space();
                }
                Some(b'}') => {
                    self.at += 1;
                    return Ok(());
                }
                _ => return Err(self.flaw(SyntaxError::Comma)),
            }
        }
    }

    /// Consumes an array at nesting level `depth`.
    fn array(&mut self, depth: usize) -> Result<(), JsonError> {
        self.enter(depth)?;
        if self.peek() == Some(b']') {
            self.at += 1;
            return Ok(());
        }
        loop {
            self.value(depth)?;
            self.space();
            match self.peek() {
                Some(b',') => {
                    self.at += 1;
                    self.space();
                }
                Some(b']') => {
                    self.at += 1;
                    return Ok(());
                }
                _ => return Err(self.flaw(SyntaxError::Comma)),
            }
        }
    }

    /// Consumes a string, starting at its opening quote.
    #[inline]
    fn string(&mut self) -> Result<Kind, JsonError> {
        let bytes = self.text.as_bytes();
        let mut kind = Kind::PlainString;
        self.at += 1;
        loop {
            let plain = bytes[self.at..].iter().position(|byte| STRING_STOPS[usize::from(*byte)]);
            self.at = plain.map_or(bytes.len(), |plain| self.at + plain);
            match bytes.get(self.at) {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(kind);
                }
                Some(b'\\') => {
                    kind = Kind::EscapedString;
                    self.escape()?;
                }
                _ => return Err(self.flaw(SyntaxError::Control)),
            }
        }
    }

    /// Consumes an escape sequence, or both sequences of a surrogate pair.
    fn escape(&mut self) -> Result<(), JsonError> {
        self.at += 1;
        match self.peek() {
            Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => {
                self.at += 1;
                Ok(())
            }
            Some(b'u') => match self.hex()? {
                0xdc00..=0xdfff => Err(self.flaw(SyntaxError::Escape)),
                0xd800..=0xdbff => {
                    self.expect(b'\\', SyntaxError::Escape)?;
                    if self.peek() != Some(b'u') || !matches!(self.hex()?, 0xdc00..=0xdfff) {
                        return Err(self.flaw(SyntaxError::Escape));
                    }
                    Ok(())
                }
                _ => Ok(()),
            },
            _ => Err(self.flaw(SyntaxError::Escape)),
        }
    }

    /// Consumes a `u` and four hex digits, and returns their value.
    fn hex(&mut self) -> Result<u32, JsonError> {
        let mut value = 0;
        for _ in 0..4 {
            self.at += 1;
            let digit = self.peek().and_then(|byte| char::from(byte).to_digit(16));
            value = value << 4 | digit.ok_or_else(|| self.flaw(SyntaxError::Escape))?;
        }
        self.at += 1;
        Ok(value)
    }

    /// Consumes one or more digits.
    fn digits(&mut self) -> Result<(), JsonError> {
        if !matches!(self.peek(), Some(b'0'..=b'9')) {
            return Err(self.flaw(SyntaxError::Number));
        }
        while let Some(b'0'..=b'9') = self.peek() {
            self.at += 1;
        }
        Ok(())
    }

    /// Consumes a number, which must be within the range of an `f64`.
    fn number(&mut self) -> Result<Kind, JsonError> {
        let start = self.at;
        let (mut kind, mut exponent) = (Kind::Integer, false);
        if self.peek() == Some(b'-') {
            self.at += 1;
        }
        if self.peek() == Some(b'0') {
            self.at += 1;
            if let Some(b'0'..=b'9') = self.peek() {
                return Err(self.flaw(SyntaxError::Number));
            }
        } else {
            self.digits()?;
        }
        if self.peek() == Some(b'.') {
            kind = Kind::Decimal;
            self.at += 1;
            self.digits()?;
        }
        if let Some(b'e' | b'E') = self.peek() {
            (kind, exponent) = (Kind::Decimal, true);
            self.at += 1;
            if let Some(b'+' | b'-') = self.peek() {
                self.at += 1;
            }
            self.digits()?;
        }
        let text = &self.text[start..self.at];
        if (exponent || text.len() > PLAIN_NUMBER_BYTES_MAX) && !text.parse().is_ok_and(f64::is_finite) {
            return Err(JsonError::Syntax { at: start, problem: SyntaxError::NumberRange });
        }
        Ok(kind)
    }
}

/// A member callback that does nothing.
fn ignore(_: Member) -> Result<(), JsonError> {
    Ok(())
}
