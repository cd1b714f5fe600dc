//! The binary encoding of the `numeric` type, at any precision.
//!
//! ```text
//! binary = groups u16 | weight i16 | sign u16 (0x4000 is minus) | scale u16 | groups x u16
//! ```
//! A group holds four decimal digits, and the first group is multiplied by `10000 ^ weight` (see `numeric_send` in
//! PostgreSQL's `src/backend/utils/adt/numeric.c`).

use bytes::{BufMut, BytesMut};
use galoo_pgtypes::sqlstate;
use galoo_sql::SqlError;

const MINUS: u16 = 0x4000;

/// Appends a number that is given as plain decimal text: `-12.50`, without an exponent.
pub(super) fn put(out: &mut BytesMut, text: &str) -> Result<(), SqlError> {
    let count = |count: usize| {
        i16::try_from(count).map_err(|_| SqlError::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "numeric out of range"))
    };
    let (sign, digits) = text.strip_prefix('-').map_or((0, text), |digits| (MINUS, digits));
    let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let padding = |digits: &str| "0".repeat((4 - digits.len() % 4) % 4);
    let padded = format!("{}{integer}{fraction}{}", padding(integer), padding(fraction));
    let group = |digits: &[u8]| digits.iter().fold(0_u16, |sum, digit| sum * 10 + u16::from(digit & 0x0f));
    let mut groups: Vec<u16> = padded.as_bytes().chunks(4).map(group).collect();
    let zeros = groups.iter().take_while(|group| **group == 0).count();
    groups.drain(..zeros);
    while groups.last() == Some(&0) {
        groups.pop();
    }
    let weight = count(integer.len().div_ceil(4))? - 1 - count(zeros)?;
    out.put_i16(count(groups.len())?);
    out.put_i16(if groups.is_empty() { 0 } else { weight });
    out.put_u16(if groups.is_empty() { 0 } else { sign });
    out.put_i16(count(fraction.len())?);
    for group in groups {
        out.put_u16(group);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_numerics_match_postgres() {
        let cases: &[(&str, &[u16])] = &[
            ("0", &[0, 0, 0, 0]),
            ("0.00", &[0, 0, 0, 2]),
            ("1", &[1, 0, 0, 0, 1]),
            ("10000", &[1, 1, 0, 0, 1]),
            ("-12.50", &[2, 0, MINUS, 2, 12, 5000]),
            ("0.0001", &[1, u16::MAX, 0, 4, 1]),
            ("18446744073709551615", &[5, 4, 0, 0, 1844, 6744, 737, 955, 1615]),
        ];
        for (text, words) in cases {
            let mut out = BytesMut::new();
            put(&mut out, text).unwrap();
            let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
            assert_eq!(out.as_ref(), bytes, "{text}");
        }
    }
}
