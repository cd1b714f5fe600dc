//! Parses the number patterns of `to_char` and `to_number`.

use super::check_pattern;
use crate::{Error, Result, sqlstate};

/// Maximum number of digit positions in a pattern.
const DIGITS_MAX: usize = 1_000;

/// An element of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    Nine,
    Zero,
    Point,
    Group,
    Currency,
    /// `S`: a sign next to the digits.
    Sign,
    Minus,
    Plus,
    /// `SG`: a sign at this position.
    PlusOrMinus,
    Brackets,
    Roman {
        is_upper: bool,
    },
    Ordinal {
        is_upper: bool,
    },
    Shift,
    Exponent,
    Fill,
    /// A keyword that PostgreSQL accepts and ignores.
    Ignored,
    Literal(char),
}

/// The keywords, which can be in upper or lower case but not mixed. Each precedes its own prefixes.
const KEYWORDS: [(&str, &str, Token); 22] = [
    ("9", "9", Token::Nine),
    ("0", "0", Token::Zero),
    (".", ".", Token::Point),
    (",", ",", Token::Group),
    ("D", "d", Token::Point),
    ("G", "g", Token::Group),
    ("FM", "fm", Token::Fill),
    ("L", "l", Token::Currency),
    ("MI", "mi", Token::Minus),
    ("PL", "pl", Token::Plus),
    ("PR", "pr", Token::Brackets),
    ("SG", "sg", Token::PlusOrMinus),
    ("SP", "sp", Token::Ignored),
    ("S", "s", Token::Sign),
    ("RN", "RN", Token::Roman { is_upper: true }),
    ("rn", "rn", Token::Roman { is_upper: false }),
    ("TH", "TH", Token::Ordinal { is_upper: true }),
    ("th", "th", Token::Ordinal { is_upper: false }),
    ("V", "v", Token::Shift),
    ("EEEE", "eeee", Token::Exponent),
    ("B", "b", Token::Ignored),
    ("C", "c", Token::Ignored),
];

/// A valid pattern.
#[derive(Default)]
pub(super) struct Pattern {
    pub(super) tokens: Vec<Token>,
    /// The number of digit positions before the decimal point, including those after `V`.
    pub(super) integer_digits: usize,
    /// The number of digit positions after the decimal point.
    pub(super) fraction: usize,
    /// The number of digit positions after `V`.
    pub(super) shift: usize,
    /// The digit position from which leading zeros are shown.
    pub(super) zeros_from: Option<usize>,
    /// The number of fractional digits that `FM` keeps even if they are zero.
    pub(super) fraction_min: usize,
    /// The number of digit positions before `S`, if it precedes the decimal point.
    pub(super) sign_at: Option<usize>,
    /// The distinct keywords.
    keywords: Vec<Token>,
}

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Self> {
        check_pattern(text)?;
        let mut pattern = Self::default();
        let (mut chars, mut is_quoted) = (text.chars(), false);
        loop {
            let rest = chars.as_str();
            let keyword = KEYWORDS.iter().find(|(upper, lower, _)| rest.starts_with(upper) || rest.starts_with(lower));
            if let Some(&(name, _, token)) = keyword.filter(|_| !is_quoted) {
                pattern.add(token)?;
                chars = rest[name.len()..].chars();
                continue;
            }
            match chars.next() {
                None => return Ok(pattern),
                Some('"') => is_quoted = !is_quoted,
                Some('\\') if is_quoted || rest.starts_with("\\\"") => {
                    pattern.tokens.push(Token::Literal(chars.next().unwrap_or('\\')));
                }
                Some(char) => pattern.tokens.push(Token::Literal(char)),
            }
        }
    }

    pub(super) fn has(&self, keyword: Token) -> bool {
        self.keywords.contains(&keyword)
    }

    pub(super) fn has_any(&self, keywords: &[Token]) -> bool {
        keywords.iter().any(|&keyword| self.has(keyword))
    }

    pub(super) fn is_roman(&self) -> bool {
        self.has_any(&[Token::Roman { is_upper: true }, Token::Roman { is_upper: false }])
    }

    /// Returns why `token` cannot follow the tokens so far.
    fn conflict(&self, token: Token) -> Option<&'static str> {
        use Token::{Brackets, Exponent, Fill, Minus, Nine, Plus, PlusOrMinus, Point, Shift, Sign, Zero};
        let has_sign = self.has_any(&[Sign, Minus, Plus, PlusOrMinus]);
        Some(match token {
            _ if self.has(Exponent) => "\"EEEE\" must be the last pattern used",
            Nine | Zero if self.has(Brackets) => "digits must be ahead of \"PR\"",
            Point if self.has(Point) => "multiple decimal points",
            Point if self.has(Shift) => "cannot use \"V\" and decimal point together",
            Shift if self.has(Point) => "cannot use \"V\" and decimal point together",
            Sign if has_sign || self.has(Brackets) => "cannot use \"S\" and another sign pattern together",
            Minus | Plus | PlusOrMinus if self.has(Sign) => "cannot use \"S\" and another sign pattern together",
            Brackets if has_sign => "cannot use \"PR\" and another sign pattern together",
            Exponent if has_sign || self.is_roman() || self.has_any(&[Fill, Brackets, Shift]) => {
                "\"EEEE\" is incompatible with other formats"
            }
            _ => return None,
        })
    }

    fn add(&mut self, token: Token) -> Result<()> {
        if let Some(message) = self.conflict(token) {
            return Err(Error::new(sqlstate::SYNTAX_ERROR, message));
        }
        match token {
            Token::Nine | Token::Zero if self.integer_digits + self.fraction == DIGITS_MAX => {
                let message = format!("value is too large: a number pattern is limited to {DIGITS_MAX} digits");
                return Err(Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
            }
            Token::Nine if self.has(Token::Point) => self.fraction += 1,
            Token::Zero if self.has(Token::Point) => {
                self.fraction += 1;
                self.fraction_min = self.fraction;
            }
            Token::Nine => {
                self.integer_digits += 1;
                self.shift += usize::from(self.has(Token::Shift));
            }
            Token::Zero => {
                self.zeros_from.get_or_insert(self.integer_digits);
                self.integer_digits += 1;
            }
            Token::Sign if !self.has(Token::Point) => self.sign_at = Some(self.integer_digits),
            _ => {}
        }
        if !self.has(token) {
            self.keywords.push(token);
        }
        self.tokens.push(token);
        Ok(())
    }
}
