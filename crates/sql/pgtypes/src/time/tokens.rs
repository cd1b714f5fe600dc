//! Splits date, time and interval literals into tokens, and parses the parts that they have in common.

use super::{
    calendar::SECOND,
    errors::{Invalid, Parsed, require},
};

/// The maximum number of tokens in a literal.
const TOKENS_MAX: usize = 25;

/// The maximum length of a token.
const TOKEN_BYTES_MAX: usize = 255;

/// The shape of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// `12`, `1.5` or `20240131`
    Number,
    /// `10:30:15.5`
    Clock,
    /// `2024-01-31`, `jan-31-2024`, `1-2` or `europe/berlin`
    Compound,
    /// `january`
    Word,
    /// `+02:00`, `-5` or `-infinity`. The token's text is the part after the sign.
    Signed { is_negative: bool },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    pub(super) text: &'a str,
}

/// Returns whether C's `isspace` holds.
pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Splits lower-case text into tokens. Punctuation between tokens is ignored.
pub(super) fn tokenize(text: &str) -> Parsed<Vec<Token<'_>>> {
    let bytes = text.as_bytes();
    let at = |index: usize| bytes.get(index).copied().unwrap_or(0);
    let skip = |from: usize, accepts: &dyn Fn(u8) -> bool| {
        from + bytes[from..].iter().take_while(|byte| accepts(**byte)).count()
    };
    let digits_or = |from, others: &[u8]| skip(from, &|byte| byte.is_ascii_digit() || others.contains(&byte));
    let letters = |from| skip(from, &|byte| byte.is_ascii_alphabetic());
    let mut tokens = Vec::new();
    let mut start = 0;
    while start < bytes.len() {
        let (kind, end) = match at(start) {
            b'0'..=b'9' => {
                let end = digits_or(start, b"");
                match at(end) {
                    b':' => (Kind::Clock, digits_or(end, b":.")),
                    mark @ (b'-' | b'/' | b'.') if at(end + 1).is_ascii_digit() => match digits_or(end + 1, b"") {
                        end if at(end) == mark => (Kind::Compound, digits_or(end, &[mark])),
                        end => (if mark == b'.' { Kind::Number } else { Kind::Compound }, end),
                    },
                    mark @ (b'-' | b'/' | b'.') => {
                        (Kind::Compound, skip(end, &|byte| byte.is_ascii_alphanumeric() || byte == mark))
                    }
                    _ => (Kind::Number, end),
                }
            }
            b'.' => (Kind::Number, digits_or(start + 1, b"")),
            b'a'..=b'z' => {
                let end = letters(start);
                let continues = match at(end) {
                    b'-' | b'/' | b'.' => true,
                    b'+' | b'0'..=b'9' => keyword(&text[start..end]).is_none(),
                    _ => false,
                };
                if continues {
                    (Kind::Compound, skip(end, &|byte| byte.is_ascii_alphanumeric() || b"+-/_.:".contains(&byte)))
                } else {
                    (Kind::Word, end)
                }
            }
            sign @ (b'+' | b'-') => {
                start = skip(start + 1, &is_space);
                let end = if at(start).is_ascii_digit() { digits_or(start, b":.-") } else { letters(start) };
                (Kind::Signed { is_negative: sign == b'-' }, end)
            }
            byte if is_space(byte) || byte.is_ascii_punctuation() => {
                start += 1;
                continue;
            }
            _ => return Err(Invalid::Syntax),
        };
        require((1..=TOKEN_BYTES_MAX).contains(&(end - start)) && tokens.len() < TOKENS_MAX, Invalid::Syntax)?;
        tokens.push(Token { kind, text: &text[start..end] });
        start = end;
    }
    Ok(tokens)
}

/// A word with a meaning in a date or time literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keyword {
    Month(i64),
    Weekday,
    Meridiem {
        is_pm: bool,
    },
    Era {
        is_bc: bool,
    },
    /// The `T` of ISO 8601.
    TimeFollows,
    Epoch,
    Midnight,
    Noise,
    UnitLetter,
    Unsupported,
}

pub(super) fn keyword(word: &str) -> Option<Keyword> {
    Some(match word {
        "jan" | "january" => Keyword::Month(1),
        "feb" | "february" => Keyword::Month(2),
        "mar" | "march" => Keyword::Month(3),
        "apr" | "april" => Keyword::Month(4),
        "may" => Keyword::Month(5),
        "jun" | "june" => Keyword::Month(6),
        "jul" | "july" => Keyword::Month(7),
        "aug" | "august" => Keyword::Month(8),
        "sep" | "sept" | "september" => Keyword::Month(9),
        "oct" | "october" => Keyword::Month(10),
        "nov" | "november" => Keyword::Month(11),
        "dec" | "december" => Keyword::Month(12),
        "sun" | "sunday" | "mon" | "monday" | "tue" | "tues" | "tuesday" | "wed" | "weds" | "wednesday" | "thu"
        | "thur" | "thurs" | "thursday" | "fri" | "friday" | "sat" | "saturday" => Keyword::Weekday,
        "am" | "pm" => Keyword::Meridiem { is_pm: word == "pm" },
        "ad" | "bc" => Keyword::Era { is_bc: word == "bc" },
        "t" => Keyword::TimeFollows,
        "epoch" => Keyword::Epoch,
        "allballs" => Keyword::Midnight,
        "at" | "on" => Keyword::Noise,
        "y" | "m" | "d" | "h" | "mm" | "s" => Keyword::UnitLetter,
        "infinity" | "now" | "today" | "tomorrow" | "yesterday" | "j" | "jd" | "julian" | "dst" => Keyword::Unsupported,
        _ => return None,
    })
}

/// Splits text after its leading digits.
pub(super) fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Parses a run of digits, which may be empty.
pub(super) fn parse_digits(digits: &str) -> Parsed<i64> {
    digits.bytes().try_fold(0_i64, |number, digit| {
        require(digit.is_ascii_digit(), Invalid::Syntax)?;
        number.checked_mul(10).and_then(|number| number.checked_add((digit - b'0').into())).ok_or(Invalid::Field)
    })
}

/// Parses a decimal point and the digits after it. Empty text is zero.
pub(super) fn fraction(text: &str) -> Parsed<f64> {
    match text.strip_prefix('.') {
        _ if matches!(text, "" | ".") => Ok(0.0),
        Some(digits) if split_digits(digits).1.is_empty() => text.parse().map_err(|_| Invalid::Syntax),
        _ => Err(Invalid::Syntax),
    }
}

/// Like [`fraction`], for a second, in microseconds.
pub(super) fn fraction_micros(text: &str) -> Parsed<i64> {
    Ok((fraction(text)? * 1e6).round_ties_even() as i64)
}

/// Parses `h:m`, `h:m:s[.f]` or `m:s.f` into hours, minutes and microseconds. `is_minutes` reads `h:m` as `m:s`.
pub(super) fn clock(text: &str, is_minutes: bool) -> Parsed<(i64, i64, i64)> {
    let (first, rest) = text.split_once(':').ok_or(Invalid::Syntax)?;
    let (second, rest) = split_digits(rest);
    let (first, second) = (parse_digits(first)?, parse_digits(second)?);
    let (hours, minutes, seconds, rest) = match rest.strip_prefix(':').map(split_digits) {
        Some((third, rest)) => (first, second, parse_digits(third)?, rest),
        None if rest.is_empty() && !is_minutes => (first, second, 0, rest),
        None => (0, first, second, rest),
    };
    let micros = fraction_micros(rest)?;
    require(minutes < 60 && seconds <= 60, Invalid::Field)?;
    Ok((hours, minutes, seconds * SECOND + micros))
}

/// Parses an ISO 8601 offset after its sign (`5`, `0530`, `05:30`) into seconds east of UTC.
pub(super) fn utc_offset(is_negative: bool, text: &str) -> Parsed<i32> {
    let mut fields = [0; 3];
    let (mut rest, mut count) = (text, 0);
    while let Some(next) = if count == 0 { Some(rest) } else { rest.strip_prefix(':').filter(|_| count < 3) } {
        let (digits, after) = split_digits(next);
        fields[count] = parse_digits(digits).map_err(|_| Invalid::Offset)?;
        (rest, count) = (after, count + 1);
    }
    if count == 1 && rest.is_empty() && text.len() > 2 {
        fields = [fields[0] / 100, fields[0] % 100, 0];
    }
    let [hours, minutes, seconds] = fields;
    require(hours <= 15 && minutes < 60 && seconds < 60, Invalid::Offset)?;
    require(rest.is_empty(), Invalid::Syntax)?;
    let offset = (hours * 3600 + minutes * 60 + seconds) as i32;
    Ok(if is_negative { -offset } else { offset })
}
