//! The commands on the bits of a string. Bit 0 is the most significant bit of the first byte.

use std::ops::Range;

use bytes::Bytes;
use galoo_proto::limits::CELL_BYTES_MAX;

use crate::{
    command::{Command, Keys, is},
    reply::{Error, Reply, integer, parse_integer},
    store::Context,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("setbit", 4, Keys::ONE, setbit),
    Command::read("getbit", 3, Keys::ONE, getbit),
    Command::read("bitcount", -2, Keys::ONE, bitcount),
    Command::read("bitpos", -3, Keys::ONE, bitpos),
    Command::write("bitop", -4, Keys::Range { first: 2, last: -1, step: 1 }, bitop),
    Command::write("bitfield", -2, Keys::ONE, |context, args| bitfield(context, args, true)),
    Command::read("bitfield_ro", -2, Keys::ONE, |context, args| bitfield(context, args, false)),
];

/// The end of the offsets that Redis accepts. Galoo reads all of them, and writes those that fit in a string.
const OFFSET_END: u64 = 1 << 32;
const INVALID_OFFSET: Error = Error::fixed("ERR bit offset is not an integer or out of range");

/// Parses an offset in multiples of `unit` bits.
fn offset(text: &[u8], unit: u64) -> Result<u64, Error> {
    let offset = parse_integer(text).and_then(|offset| u64::try_from(offset).ok()?.checked_mul(unit));
    offset.filter(|offset| *offset < OFFSET_END).ok_or(INVALID_OFFSET)
}

fn bit(value: &[u8], offset: u64) -> bool {
    value.get((offset / 8) as usize).is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0)
}

fn set_bit(value: &mut [u8], offset: u64, is_set: bool) {
    let mask = 0x80 >> (offset % 8);
    let byte = &mut value[(offset / 8) as usize];
    *byte = if is_set { *byte | mask } else { *byte & !mask };
}

/// Returns a copy of a string with at least `bits` bits.
fn padded(value: &[u8], bits: u64) -> Result<Vec<u8>, Error> {
    let len = bits.div_ceil(8) as usize;
    if len > CELL_BYTES_MAX {
        return Err(Error::fixed(
            "ERR a bitmap has at most 8388608 bits (1 MiB); spread the offsets over several keys",
        ));
    }
    let mut value = value.to_vec();
    value.resize(len.max(value.len()), 0);
    Ok(value)
}

fn setbit(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let offset = offset(&args[2], 1)?;
    let Some(new @ (0 | 1)) = parse_integer(&args[3]) else {
        return Err(Error::fixed("ERR bit is not an integer or out of range"));
    };
    let old = context.string(&args[1])?.unwrap_or_default();
    let mut value = padded(&old, offset + 1)?;
    set_bit(&mut value, offset, new == 1);
    // Marking a player as active again is common, and would rewrite the whole string.
    if value != old {
        context.set_string(&args[1], value.into())?;
    }
    Ok(Reply::flag(bit(&old, offset)))
}

fn getbit(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let offset = offset(&args[2], 1)?;
    Ok(Reply::flag(bit(&context.string(&args[1])?.unwrap_or_default(), offset)))
}

/// The inclusive bounds of `BITCOUNT` and `BITPOS`. Negative ones count from the end.
struct Span {
    first: i64,
    last: i64,
    /// The number of bits in a unit of the bounds.
    unit: u64,
}

impl Span {
    /// Parses `[first [last [BYTE | BIT]]]`.
    fn parse(args: &[Bytes]) -> Result<Self, Error> {
        if args.len() > 3 {
            return Err(Error::SYNTAX);
        }
        let first = args.first().map_or(Ok(0), |first| integer(first))?;
        let last = args.get(1).map_or(Ok(-1), |last| integer(last))?;
        let unit = match args.get(2) {
            Some(unit) if is(unit, "bit") => 1,
            Some(unit) if !is(unit, "byte") => return Err(Error::SYNTAX),
            _ => 8,
        };
        Ok(Self { first, last, unit })
    }

    /// Returns the offsets within a string. As in Redis, a bound before the start means the start.
    fn offsets(&self, value: &[u8]) -> Range<u64> {
        let len = value.len() as u64 * 8 / self.unit;
        let position = |index: i64| if index < 0 { len.saturating_add_signed(index) } else { index.unsigned_abs() };
        let end = (position(self.last) + 1).min(len);
        position(self.first).min(end) * self.unit..end * self.unit
    }
}

/// Returns each byte that has some of `offsets`, as its first offset, its value and the mask of those bits.
fn masked_bytes(value: &[u8], offsets: Range<u64>) -> impl Iterator<Item = (u64, u8, u8)> {
    (offsets.start / 8..offsets.end.div_ceil(8)).map(move |index| {
        let from = |offset: u64| (0xff_u16 >> offset.saturating_sub(index * 8).min(8)) as u8;
        (index * 8, value[index as usize], from(offsets.start) & !from(offsets.end))
    })
}

fn bitcount(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    if args.len() == 3 {
        return Err(Error::SYNTAX);
    }
    let span = Span::parse(&args[2..])?;
    let value = context.string(&args[1])?.unwrap_or_default();
    if span.last < span.first && span.first < 0 {
        return Ok(Reply::Integer(0));
    }
    let counts = masked_bytes(&value, span.offsets(&value)).map(|(_, byte, mask)| (byte & mask).count_ones());
    Ok(Reply::count(counts.sum::<u32>()))
}

fn bitpos(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let wanted @ (0 | 1) = integer(&args[2])? else {
        return Err(Error::fixed("ERR The bit argument must be 1 or 0."));
    };
    // Unlike in BITCOUNT, Redis checks the unit before the end.
    if let [first, _, unit] = &args[3..] {
        Span::parse(&[first.clone(), first.clone(), unit.clone()])?;
    }
    let span = Span::parse(&args[3..])?;
    let Some(value) = context.string(&args[1])? else { return Ok(Reply::Integer(-wanted)) };
    let offsets = span.offsets(&value);
    let found = masked_bytes(&value, offsets.clone()).find_map(|(start, byte, mask)| {
        let matching = mask & if wanted == 1 { byte } else { !byte };
        (matching != 0).then(|| start + u64::from(matching.leading_zeros()))
    });
    // Without an explicit end, the string continues with zeros.
    let padding = (wanted == 0 && args.len() < 5 && !offsets.is_empty()).then_some(offsets.end);
    Ok(found.or(padding).map_or(Reply::Integer(-1), Reply::count))
}

fn bitop(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (target, sources) = (&args[2], &args[3..]);
    let is_not = is(&args[1], "not");
    let combine: fn(u8, u8) -> u8 = match &args[1] {
        name if is(name, "and") => |left, right| left & right,
        name if is(name, "or") || is_not => |left, right| left | right,
        name if is(name, "xor") => |left, right| left ^ right,
        _ => return Err(Error::SYNTAX),
    };
    if is_not && sources.len() != 1 {
        return Err(Error::fixed("ERR BITOP NOT must be called with a single source key."));
    }

    let sources: Vec<_> = sources.iter().map(|key| context.string(key)).collect::<Result<_, _>>()?;
    let len = sources.iter().flatten().map(Bytes::len).max().unwrap_or(0);
    // A key that is named many times is read once, so the limit of reads does not bound this work.
    context.spend(len.saturating_mul(sources.len()))?;
    let byte_at = |index: usize| {
        let bytes = sources.iter().map(|source| source.as_ref().and_then(|value| value.get(index)).map_or(0, |b| *b));
        bytes.reduce(combine).unwrap_or(0) ^ if is_not { 0xff } else { 0 }
    };
    let result: Vec<u8> = (0..len).map(byte_at).collect();

    context.delete(target)?;
    if len > 0 {
        context.set_string(target, result.into())?;
    }
    Ok(Reply::count(len))
}

/// An integer within a string.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    bits: u64,
    offset: u64,
}

/// The treatment of a result that does not fit in its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

enum Operation {
    Get,
    Set(i64),
    Increment(i64),
}

impl Field {
    /// Parses a type such as `u8`, and an offset in bits or, after `#`, in fields of that type.
    fn parse(kind: &[u8], position: &[u8]) -> Result<Self, Error> {
        let is_signed = kind.starts_with(b"i");
        let bits = kind.get(1..).and_then(parse_integer).filter(|_| is_signed || kind.starts_with(b"u"));
        let bits = bits.filter(|bits| (1..=63 + i64::from(is_signed)).contains(bits)).ok_or(Error::fixed(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        ))?;
        let bits = bits.unsigned_abs();
        let offset = position.strip_prefix(b"#").map_or_else(|| offset(position, 1), |index| offset(index, bits))?;
        Ok(Self { is_signed, bits, offset })
    }

    fn min(self) -> i128 {
        if self.is_signed { -(1 << (self.bits - 1)) } else { 0 }
    }

    /// Returns the value of the field that has the same low bits as `number`.
    fn wrap(self, number: i128) -> i128 {
        (number - self.min()).rem_euclid(1 << self.bits) + self.min()
    }

    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Saturate => Some(number.clamp(self.min(), self.min() + (1 << self.bits) - 1)),
            Overflow::Fail => (self.wrap(number) == number).then_some(number),
        }
    }

    fn read(self, value: &[u8]) -> i128 {
        self.wrap((0..self.bits).fold(0, |number, index| number << 1 | i128::from(bit(value, self.offset + index))))
    }

    fn write(self, value: &mut [u8], number: i128) {
        (0..self.bits)
            .for_each(|index| set_bit(value, self.offset + index, number >> (self.bits - 1 - index) & 1 == 1));
    }
}

fn parse_operations(mut args: &[Bytes]) -> Result<Vec<(Field, Operation, Overflow)>, Error> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    loop {
        args = match args {
            [] => return Ok(operations),
            [name, kind, position, rest @ ..] if is(name, "get") => {
                operations.push((Field::parse(kind, position)?, Operation::Get, overflow));
                rest
            }
            [name, kind, position, number, rest @ ..] if is(name, "set") || is(name, "incrby") => {
                let operation = if is(name, "set") { Operation::Set } else { Operation::Increment };
                operations.push((Field::parse(kind, position)?, operation(integer(number)?), overflow));
                rest
            }
            [name, mode, rest @ ..] if is(name, "overflow") => {
                let modes = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
                let found = modes.into_iter().find(|(text, _)| is(mode, text));
                overflow = found.ok_or(Error::fixed("ERR Invalid OVERFLOW type specified"))?.1;
                rest
            }
            _ => return Err(Error::SYNTAX),
        };
    }
}

fn bitfield(context: &mut Context, args: &[Bytes], may_write: bool) -> Result<Reply, Error> {
    let operations = parse_operations(&args[2..])?;
    let written = operations.iter().filter(|(_, operation, _)| !matches!(operation, Operation::Get));
    let written_end = written.map(|(field, ..)| field.offset + field.bits).max();
    if written_end.is_some() && !may_write {
        return Err(Error::fixed("ERR BITFIELD_RO only supports the GET subcommand"));
    }

    let stored = context.string(&args[1])?.unwrap_or_default();
    let mut value = padded(&stored, written_end.unwrap_or(0))?;
    let mut replies = Vec::with_capacity(operations.len());
    for (field, operation, overflow) in operations {
        let old = field.read(&value);
        let new = match operation {
            Operation::Get => None,
            // Redis takes a negative value for an unsigned field as a large one.
            Operation::Set(number) if !field.is_signed => field.fit(number.cast_unsigned().into(), overflow),
            Operation::Set(number) => field.fit(number.into(), overflow),
            Operation::Increment(amount) => field.fit(old + i128::from(amount), overflow),
        };
        if let Some(new) = new {
            field.write(&mut value, new);
        }
        let result = match operation {
            Operation::Get => Some(old),
            Operation::Set(_) => new.and(Some(old)),
            Operation::Increment(_) => new,
        };
        replies.push(result.map_or(Reply::Null, Reply::count));
    }
    if value != stored {
        context.set_string(&args[1], value.into())?;
    }
    Ok(Reply::Array(replies))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_are_set_counted_and_found() {
        Context::empty().check(
            "SETBIT k 9 1 => :0
            SETBIT k 9 1 => :1
            SETBIT k 23 1 => :0
            GETBIT k 4000000000 => :0
            BITCOUNT k => :2
            BITCOUNT k 10 -1 BIT => :1
            BITPOS k 1 2 => :23
            BITPOS k 1 0 x y => -ERR syntax error
            BITPOS k 0 9 9 BIT => :-1
            BITOP NOT n k => :3
            BITOP OR n n k => :3
            BITPOS n 0 => :24
            SETBIT k 8388607 1 => :0
            SETBIT k 8388608 1 => -ERR a bitmap has at most 8388608 bits (1 MiB); spread the offsets over several keys",
        );
    }

    #[test]
    fn fields_wrap_saturate_or_fail() {
        Context::empty().check(
            "BITFIELD k SET i8 #1 127 INCRBY i8 8 1 GET u4 8 => *3 :0 :-128 :8
            BITFIELD least OVERFLOW SAT SET i8 0 -9223372036854775808 GET i8 0 => *2 :0 :-128
            BITFIELD k OVERFLOW SAT INCRBY i8 8 -1 SET u8 0 -1 GET u8 0 => *3 :-128 :0 :255
            BITFIELD k OVERFLOW FAIL INCRBY u8 0 1 SET i64 3 -9223372036854775808 => *2 $-1 :-288230376151711744
            BITFIELD_RO k GET i64 3 => *1 :-9223372036854775808",
        );
    }
}
