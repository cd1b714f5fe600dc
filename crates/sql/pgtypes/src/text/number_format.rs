//! Converts between numbers and formatted text: `to_char`, `to_number` and `pg_size_pretty`.

use bigdecimal::{BigDecimal, RoundingMode, Signed, Zero, num_bigint::BigInt};

use super::number_pattern::{Pattern, Token};
use crate::{
    Call, Error, Function, Result,
    Type::{Float8, Int8, Numeric, Text},
    Value, sqlstate,
};

/// The number of significant digits of a `double precision` that `to_char` shows.
const FLOAT_DIGITS: usize = 15;
/// The width of a Roman numeral without `FM`.
const ROMAN_WIDTH: usize = 15;

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("to_char", &[Int8, Text], Text, |call| decimal_to_char(&call.int(0)?.into(), call.text(1)?)),
    Function::new("to_char", &[Numeric, Text], Text, |call| decimal_to_char(call.numeric(0)?, call.text(1)?)),
    Function::new("to_char", &[Float8, Text], Text, |call| float_to_char(call.float(0)?, call.text(1)?)),
    Function::new("to_number", &[Text, Text], Numeric, to_number),
    Function::new("pg_size_pretty", &[Int8], Text, |call| Ok(size_pretty(&call.int(0)?.into()).into())),
    Function::new("pg_size_pretty", &[Numeric], Text, |call| Ok(size_pretty(call.numeric(0)?).into())),
];

fn power_of_ten(exponent: i64) -> BigDecimal {
    BigDecimal::new(1.into(), -exponent)
}

fn decimal_to_char(number: &BigDecimal, pattern: &str) -> Result<Value<'static>> {
    let pattern = Pattern::parse(pattern)?;
    let fixed =
        |number: &BigDecimal| number.with_scale_round(pattern.fraction as i64, RoundingMode::HalfUp).to_plain_string();
    if pattern.has(Token::Exponent) {
        let exponent = if number.is_zero() { 0 } else { number.digits() as i64 - 1 - number.fractional_digit_count() };
        return Ok(scientific(&fixed(&(number * power_of_ten(-exponent))), exponent).into());
    }
    Ok(render(&pattern, &fixed(&(number * power_of_ten(pattern.shift as i64))), pattern.fraction).into())
}

fn float_to_char(number: f64, pattern: &str) -> Result<Value<'static>> {
    let pattern = Pattern::parse(pattern)?;
    if pattern.has(Token::Exponent) {
        let text = format!("{number:.*e}", pattern.fraction);
        return Ok(match text.split_once('e') {
            Some((mantissa, exponent)) => scientific(mantissa, exponent.parse().unwrap_or(0)).into(),
            None => format!(" {}.{}", "#".repeat(pattern.integer_digits), "#".repeat(pattern.fraction + 4)).into(),
        });
    }
    let number = if pattern.is_roman() { number.round_ties_even() } else { number * 10_f64.powi(pattern.shift as i32) };
    let integer_part = format!("{:.0}", number.abs()).replace("inf", "Infinity");
    let fraction = pattern.fraction.min(FLOAT_DIGITS.saturating_sub(integer_part.len()));
    Ok(render(&pattern, &format!("{number:.fraction$}").replace("inf", "Infinity"), fraction).into())
}

fn scientific(mantissa: &str, exponent: i64) -> String {
    format!("{}{mantissa}e{exponent:+03}", if mantissa.starts_with('-') { "" } else { " " })
}

fn roman(number: &str) -> String {
    const DIGITS: [&str; 10] = ["", "a", "aa", "aaa", "ab", "b", "ba", "baa", "baaa", "ac"];
    const LETTERS: &[u8] = b"IVXLCDM";
    let Ok(number @ 1..=3999) = number.parse::<usize>() else { return "#".repeat(ROMAN_WIDTH) };
    let numeral = |power: usize| {
        let digit = number / 10_usize.pow(power as u32) % 10;
        DIGITS[digit].bytes().map(move |letter| char::from(LETTERS[2 * power + usize::from(letter - b'a')]))
    };
    (0..4).rev().flat_map(numeral).collect()
}

fn ordinal_suffix(digits: &str) -> &'static str {
    match digits.as_bytes() {
        [.., b'1', _] => "th",
        [.., b'1'] => "st",
        [.., b'2'] => "nd",
        [.., b'3'] => "rd",
        _ => "th",
    }
}

/// Returns the character of each digit position and of the decimal point, and the position of a leading sign.
/// A position that the number does not use is a space.
fn positions(pattern: &Pattern, integer_part: &str, fraction: &str, scale: usize) -> (Vec<u8>, usize) {
    let (is_filled, has_fraction) = (pattern.has(Token::Fill), !fraction.is_empty());
    let (mut cells, fraction) = if integer_part.len() > pattern.integer_digits
        && (integer_part != "0" || pattern.integer_digits > 0 || scale > 0)
    {
        (vec![b'#'; pattern.integer_digits], "#".repeat(scale))
    } else {
        let shown_digits = fraction.trim_end_matches('0').len().max(pattern.fraction_min).min(fraction.len());
        let fraction = if is_filled { &fraction[..shown_digits] } else { fraction };
        // The zero of `0.5` is shown only if the pattern asks for it.
        let integer_part = if integer_part == "0" && !fraction.is_empty() { "" } else { integer_part };
        let mut cells = format!("{integer_part:>0$}", pattern.integer_digits).into_bytes();
        cells.truncate(pattern.integer_digits);
        let zeros = cells.iter_mut().skip(pattern.zeros_from.unwrap_or(usize::MAX));
        zeros.take_while(|cell| **cell == b' ').for_each(|cell| *cell = b'0');
        (cells, fraction.to_owned())
    };
    let first = cells.iter().take_while(|&&cell| cell == b' ').count();
    if pattern.has(Token::Point) && (has_fraction || integer_part.len() > pattern.integer_digits) {
        cells.push(b'.');
        cells.extend(fraction.bytes());
    }
    (cells, first)
}

/// Lays out `number`, which is in plain notation and was rounded to `scale` fractional digits.
fn render(pattern: &Pattern, number: &str, scale: usize) -> String {
    let (is_negative, digits) = (number.starts_with('-'), number.trim_start_matches('-'));
    let (integer_part, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let (cells, first) = positions(pattern, integer_part, fraction, scale);
    let is_roman = pattern.is_roman();
    let blank = if pattern.has(Token::Fill) { "" } else { " " };
    let pick = |negative, other| if is_negative { negative } else { other };
    let (leading, trailing) = match () {
        () if pattern.has_any(&[Token::Minus, Token::PlusOrMinus]) => ("", ""),
        () if pattern.sign_at.is_some_and(|at| at != pattern.integer_digits) => (pick("-", "+"), ""),
        () if pattern.has(Token::Sign) => ("", pick("-", "+")),
        () if pattern.has(Token::Brackets) => (pick("<", blank), pick(">", blank)),
        () => (pick("-", blank), ""),
    };
    let last = (pattern.integer_digits + scale + usize::from(pattern.has(Token::Point))).saturating_sub(1);
    let has_ordinal =
        !(is_roman || is_negative || pattern.has(Token::Point) || integer_part.len() > pattern.integer_digits)
            && integer_part.bytes().all(|byte| byte.is_ascii_digit());
    let mut out = String::new();
    let mut position = 0;
    let mut follows_digit = false;
    for &token in &pattern.tokens {
        let cased = |text: &str, is_upper| if is_upper { text.to_uppercase() } else { text.to_lowercase() };
        match token {
            Token::Nine | Token::Zero | Token::Point if !is_roman => {
                out.push_str(if position == first { leading } else { "" });
                let cell = cells.get(position).copied();
                match cell {
                    Some(b' ') => out.push_str(blank),
                    cell => out.extend(cell.map(char::from)),
                }
                follows_digit = cell.is_some_and(|cell| cell != b' ' && cell != b'.');
                out.push_str(if position == last { trailing } else { "" });
                position += 1;
            }
            Token::Group => out.push_str(if follows_digit { "," } else { blank }),
            Token::Currency => out.push(' '),
            Token::Minus => out.push_str(pick("-", blank)),
            Token::Plus => out.push_str(pick(blank, "+")),
            Token::PlusOrMinus => out.push_str(pick("-", "+")),
            Token::Roman { is_upper } => {
                out.push_str(&format!("{:>1$}", cased(&roman(number), is_upper), ROMAN_WIDTH * blank.len()));
            }
            Token::Ordinal { is_upper } if has_ordinal => out.push_str(&cased(ordinal_suffix(integer_part), is_upper)),
            Token::Literal(char) => out.push(char),
            _ => {}
        }
    }
    out
}

/// The state of `to_number`. Each element of the pattern consumes about one character, whether or not it matches.
#[derive(Default)]
struct NumberReader<'a> {
    rest: &'a str,
    sign: Option<char>,
    digits: String,
    /// The number of digits after the decimal point, once that has been read.
    scale: Option<usize>,
}

impl NumberReader<'_> {
    fn next_if(&mut self, accepts: impl Fn(char) -> bool) -> Option<char> {
        let char = self.rest.chars().next().filter(|&char| accepts(char))?;
        self.rest = &self.rest[char.len_utf8()..];
        Some(char)
    }

    /// Skips a character that cannot be part of a number.
    fn skip_text(&mut self) {
        self.next_if(|char| !char.is_ascii_digit() && !".,+-".contains(char));
    }

    fn read_sign(&mut self, signs: &str) {
        match self.next_if(|char| signs.contains(char)) {
            Some(sign) => self.sign = Some(sign),
            None => self.skip_text(),
        }
    }

    fn read_position(&mut self, pattern: &Pattern, token: Token) {
        let is_sign = |char| char == '-' || char == '+';
        self.next_if(|char| char == ' ');
        if self.sign.is_none() && self.digits.is_empty() && token != Token::Point {
            self.sign = self.next_if(|char| is_sign(char) || (char == '<' && pattern.has(Token::Brackets)));
        }
        match self.next_if(|_| true) {
            Some('0'..='9') if self.scale == Some(pattern.fraction) => return,
            Some(digit @ '0'..='9') => {
                self.digits.push(digit);
                self.scale = self.scale.map(|scale| scale + 1);
            }
            Some('.') if pattern.has(Token::Point) && self.scale.is_none() => self.scale = Some(0),
            other => {
                if !self.digits.is_empty() && pattern.has_any(&[Token::Minus, Token::Plus, Token::PlusOrMinus]) {
                    self.sign = self.sign.or(other.filter(|&char| is_sign(char)));
                }
                return;
            }
        }
        if self.sign.is_none() && !self.digits.is_empty() && pattern.has(Token::Sign) {
            self.sign = self.next_if(is_sign);
        }
    }
}

fn to_number<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (text, pattern) = (call.text(0)?, Pattern::parse(call.text(1)?)?);
    if call.text(1)?.is_empty() {
        return Ok(Value::Null);
    }
    if pattern.is_roman() || pattern.has(Token::Exponent) {
        return Err(Error::unsupported("\"RN\" or \"EEEE\" for input"));
    }
    let mut reader = NumberReader { rest: text, ..NumberReader::default() };
    for &token in &pattern.tokens {
        match token {
            Token::Nine | Token::Zero | Token::Point => reader.read_position(&pattern, token),
            Token::Group if !pattern.has(Token::Fill) => _ = reader.next_if(|char| char == ','),
            Token::Currency => reader.skip_text(),
            Token::Ordinal { .. } if !pattern.has(Token::Point) => (0..2).for_each(|_| reader.skip_text()),
            Token::Minus => reader.read_sign("-"),
            Token::Plus => reader.read_sign("+"),
            Token::PlusOrMinus => reader.read_sign("+-"),
            Token::Literal(_) => _ = reader.next_if(|_| true),
            _ => {}
        }
    }
    let digits: BigInt = reader
        .digits
        .parse()
        .map_err(|_| Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "numeric", text))?;
    if reader.digits.trim_start_matches('0').len() > pattern.integer_digits + reader.scale.unwrap_or(0) {
        return Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "numeric field overflow"));
    }
    let number = BigDecimal::new(digits, (reader.scale.unwrap_or(0) + pattern.shift) as i64);
    Ok(Value::Numeric(if matches!(reader.sign, Some('-' | '<')) { -number } else { number }))
}

/// Shows a size in the smallest unit in which it is below 10,240.
fn size_pretty(bytes: &BigDecimal) -> String {
    const LIMIT: u32 = 10 << 10;
    if bytes.abs() < LIMIT {
        return format!("{} bytes", bytes.to_plain_string());
    }
    let sign = if bytes.is_negative() { "-" } else { "" };
    let (magnitude, _) = bytes.abs().with_scale(0).into_bigint_and_exponent();
    // The size in half units keeps one bit for rounding.
    let rounded = |power: usize| ((&magnitude >> (10 * power - 1)) + 1_u32) >> 1_u32;
    let power = (1..5).find(|&power| rounded(power) < BigInt::from(LIMIT)).unwrap_or(5);
    format!("{sign}{} {}", rounded(power), ["kB", "MB", "GB", "TB", "PB"][power - 1])
}
