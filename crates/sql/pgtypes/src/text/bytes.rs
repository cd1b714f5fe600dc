//! Functions that measure binary strings, and convert them to and from text.

use std::borrow::Cow;

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};

use super::{borrowed, check_size};
use crate::{
    Call, Error, Function, Result,
    Type::{Bytea, Int4, Int8, Text},
    Value, sqlstate,
};

/// Writes padding, but also reads text without it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);
/// The number of bytes in a line of 76 base64 characters.
const LINE_BYTES: usize = 57;

pub(super) static FUNCTIONS: &[Function] = &[
    // Without the overloads for text, a string literal would be taken as a `bytea`.
    Function::new("length", &[Text], Int4, |call| Ok(Value::Int(call.text(0)?.chars().count() as i64))),
    Function::new("length", &[Bytea], Int4, |call| Ok(Value::Int(call.bytes(0)?.len() as i64))),
    Function::new("octet_length", &[Text], Int4, |call| Ok(Value::Int(call.text(0)?.len() as i64))),
    Function::new("octet_length", &[Bytea], Int4, |call| Ok(Value::Int(call.bytes(0)?.len() as i64))),
    Function::new("get_byte", &[Bytea, Int8], Int4, get_byte),
    Function::new("encode", &[Bytea, Text], Text, |call| encode(call.bytes(0)?, call.text(1)?)),
    Function::new("decode", &[Text, Text], Bytea, decode),
    Function::new("convert_to", &[Text, Text], Bytea, convert_to),
    Function::new("convert_from", &[Bytea, Text], Text, convert_from),
];

fn get_byte<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (bytes, index) = (call.bytes(0)?, call.int(1)?);
    let byte = usize::try_from(index).ok().and_then(|index| bytes.get(index));
    let outside = || {
        Error::new(
            sqlstate::ARRAY_SUBSCRIPT_ERROR,
            format!("index {index} out of valid range, 0..{}", bytes.len() as i64 - 1),
        )
    };
    byte.map(|&byte| Value::Int(byte.into())).ok_or_else(outside)
}

fn unknown_encoding() -> Error {
    Error::new(sqlstate::INVALID_PARAMETER_VALUE, "unrecognized encoding").with_hint("Use base64, escape or hex.")
}

/// Returns the octal digit of the three lowest bits of `value`.
fn digit(value: u8) -> char {
    char::from(b'0' + (value & 7))
}

fn encode(bytes: &[u8], encoding: &str) -> Result<Value<'static>> {
    let mut out = String::new();
    match encoding.to_ascii_lowercase().as_str() {
        "hex" => {
            check_size(bytes.len() * 2)?;
            out = hex::encode(bytes);
        }
        // DataFusion's `base64pad` has no line breaks.
        name @ ("base64" | "base64pad") => {
            check_size(bytes.len().div_ceil(3) * 4 + bytes.len() / LINE_BYTES)?;
            for line in bytes.chunks(LINE_BYTES) {
                BASE64.encode_string(line, &mut out);
                out.extend((line.len() == LINE_BYTES && name == "base64").then_some('\n'));
            }
        }
        "escape" => {
            let is_octal = |byte: u8| byte == 0 || !byte.is_ascii();
            check_size(
                bytes.iter().map(|&byte| if is_octal(byte) { 4 } else { 1 + usize::from(byte == b'\\') }).sum(),
            )?;
            for &byte in bytes {
                match byte {
                    b'\\' => out.push_str(r"\\"),
                    _ if is_octal(byte) => out.extend(['\\', digit(byte >> 6), digit(byte >> 3), digit(byte)]),
                    _ => out.push(byte.into()),
                }
            }
        }
        _ => return Err(unknown_encoding()),
    }
    Ok(out.into())
}

fn decode<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let text = call.text(0)?;
    let compact = || text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect::<Vec<u8>>();
    let bytes = match call.text(1)?.to_ascii_lowercase().as_str() {
        "hex" => hex::decode(compact())
            .map_err(|_| Error::new(sqlstate::INVALID_PARAMETER_VALUE, "invalid hexadecimal data")),
        "base64" | "base64pad" => {
            BASE64.decode(compact()).map_err(|_| Error::new(sqlstate::INVALID_PARAMETER_VALUE, "invalid base64 data"))
        }
        "escape" => unescape(text.as_bytes())
            .ok_or_else(|| Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "bytea", text)),
        _ => Err(unknown_encoding()),
    };
    Ok(Value::Bytes(Cow::Owned(bytes?)))
}

fn unescape(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    loop {
        let (byte, length) = match *text {
            [] => return Some(out),
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', ..] => {
                ((high & 7) << 6 | (middle & 7) << 3 | (low & 7), 4)
            }
            [b'\\', ..] => return None,
            [byte, ..] => (byte, 1),
        };
        out.push(byte);
        text = &text[length..];
    }
}

fn check_utf8(encoding: &str) -> Result<()> {
    let letters = || encoding.chars().filter(char::is_ascii_alphanumeric).map(|char| char.to_ascii_lowercase());
    if letters().eq("utf8".chars()) || letters().eq("unicode".chars()) {
        return Ok(());
    }
    Err(Error::unsupported("an encoding other than UTF8"))
}

fn convert_to<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    check_utf8(call.text(1)?)?;
    Ok(Value::Bytes(call.text(0)?.as_bytes().into()))
}

fn convert_from<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    check_utf8(call.text(1)?)?;
    let text = str::from_utf8(call.bytes(0)?).ok().filter(|text| !text.contains('\0'));
    text.map(borrowed)
        .ok_or_else(|| Error::new(sqlstate::CHARACTER_NOT_IN_REPERTOIRE, "invalid byte sequence for encoding \"UTF8\""))
}
