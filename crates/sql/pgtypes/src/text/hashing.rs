//! The functions with which queries assign players to buckets: `hashtext`, and the value of a bit string.

use crate::{
    Call, Error, Function, Result,
    Type::{Int4, Int8, Text},
    Value, sqlstate,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("hashtext", &[Text], Int4, |call| {
        Ok(Value::Int(hash(call.text(0)?.as_bytes()).cast_signed().into()))
    }),
    Function::new("bits.integer", &[Text, Int8, Int8], Int8, bits_as_integer),
];

/// PostgreSQL's `hash_bytes` on a little-endian machine, which is a variant of Bob Jenkins's lookup3.
fn hash(bytes: &[u8]) -> u32 {
    let mut state = [0x9e37_79b9_u32.wrapping_add(bytes.len() as u32).wrapping_add(3_923_095); 3];
    let (blocks, tail) = bytes.split_at(bytes.len() / 12 * 12);
    for (index, byte) in blocks.iter().enumerate() {
        add_byte(&mut state, index % 12, *byte);
        if index % 12 == 11 {
            for (step, bits) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
                let own = step % 3;
                let next = (step + 1) % 3;
                let previous = (step + 2) % 3;
                state[own] = state[own].wrapping_sub(state[previous]) ^ state[previous].rotate_left(bits);
                state[previous] = state[previous].wrapping_add(state[next]);
            }
        }
    }

    // The tail skips the lowest byte of the third word.
    for (index, byte) in tail.iter().enumerate() {
        add_byte(&mut state, index + usize::from(index >= 8), *byte);
    }
    for (step, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let own = (step + 2) % 3;
        let previous = (step + 1) % 3;
        state[own] = (state[own] ^ state[previous]).wrapping_sub(state[previous].rotate_left(bits));
    }
    state[2]
}

fn add_byte(state: &mut [u32; 3], position: usize, byte: u8) {
    state[position / 4] = state[position / 4].wrapping_add(u32::from(byte) << (position % 4 * 8));
}

/// Computes `text::bit(length)::integer`. The arguments are the text, the length, and the bits of the integer type.
fn bits_as_integer<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let text = call.text(0)?;
    let length = call.int(1)?;
    let width = call.int(2)?;
    let (digits, digit_bits) = match text.strip_prefix(['x', 'X']) {
        Some(digits) => (digits, 4_u32),
        None => (text.strip_prefix(['b', 'B']).unwrap_or(text), 1),
    };
    if !(1..=width.min(64)).contains(&length) {
        return Err(Error::out_of_range(if width == 32 { "integer" } else { "bigint" }));
    }

    // The first digit is the most significant. Shorter text is padded with zeros, and longer text is truncated.
    let mut bits = 0_u64;
    let mut free_bits = u64::BITS;
    for digit in digits.chars() {
        let invalid = || Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "bit", text);
        let value = digit.to_digit(1 << digit_bits).ok_or_else(invalid)?;
        if free_bits > 0 {
            free_bits -= digit_bits;
            bits |= u64::from(value) << free_bits;
        }
    }
    let unused = 64 - length;
    Ok(Value::Int(if length == width { bits.cast_signed() >> unused } else { (bits >> unused).cast_signed() }))
}
