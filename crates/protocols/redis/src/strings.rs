//! The commands on strings and counters.

use bytes::Bytes;
use galoo_proto::limits::CELL_BYTES_MAX;

use crate::{
    command::{Command, Keys, is},
    keys::TimeUnit,
    reply::{Error, LongDouble, Reply, integer},
    store::{Context, Kind},
};

const PAIRS: Keys = Keys::Range { first: 1, last: -1, step: 2 };

pub(crate) const COMMANDS: &[Command] = &[
    Command::read("get", 2, Keys::ONE, |context, args| context.string(&args[1]).map(Reply::optional)),
    Command::read("mget", -2, Keys::ALL, mget),
    Command::read("strlen", 2, Keys::ONE, |context, args| {
        Ok(Reply::count(context.string(&args[1])?.unwrap_or_default().len()))
    }),
    Command::read("getrange", 4, Keys::ONE, getrange),
    Command::read("substr", 4, Keys::ONE, getrange),
    Command::write("set", -3, Keys::ONE, set),
    Command::write("setnx", 3, Keys::ONE, msetnx),
    Command::write("setex", 4, Keys::ONE, |context, args| setex(context, args, TimeUnit::SECONDS)),
    Command::write("psetex", 4, Keys::ONE, |context, args| setex(context, args, TimeUnit::MILLISECONDS)),
    Command::write("getset", 3, Keys::ONE, getset),
    Command::write("getdel", 2, Keys::ONE, getdel),
    Command::write("getex", -2, Keys::ONE, getex),
    Command::write("mset", -3, PAIRS, mset),
    Command::write("msetnx", -3, PAIRS, msetnx),
    Command::write("append", 3, Keys::ONE, append),
    Command::write("setrange", 4, Keys::ONE, setrange),
    Command::write("incr", 2, Keys::ONE, |context, args| add(context, &args[1], 1)),
    Command::write("decr", 2, Keys::ONE, |context, args| add(context, &args[1], -1)),
    Command::write("incrby", 3, Keys::ONE, |context, args| add(context, &args[1], integer(&args[2])?)),
    Command::write("decrby", 3, Keys::ONE, decrby),
    Command::write("incrbyfloat", 3, Keys::ONE, incrbyfloat),
];

/// The option of `SET` or `GETEX` that concerns the expiry.
#[derive(Clone, Copy, PartialEq)]
enum Expiry<'a> {
    Keep,
    Remove,
    At(TimeUnit, &'a Bytes),
}

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct Options<'a> {
    /// `XX` or `NX`: whether the key must exist.
    must_exist: Option<bool>,
    returns_old: bool,
    expiry: Option<Expiry<'a>>,
}

impl<'a> Options<'a> {
    fn parse(args: &'a [Bytes], is_set: bool) -> Result<Self, Error> {
        let (mut options, mut args) = (Self::default(), args.iter());
        while let Some(option) = args.next() {
            let expiry = if is_set && (is(option, "nx") || is(option, "xx")) {
                if options.must_exist.replace(is(option, "xx")) == Some(is(option, "nx")) {
                    return Err(Error::SYNTAX);
                }
                continue;
            } else if is_set && is(option, "get") {
                options.returns_old = true;
                continue;
            } else if is_set && is(option, "keepttl") {
                Expiry::Keep
            } else if !is_set && is(option, "persist") {
                Expiry::Remove
            } else {
                let (unit, time) = TimeUnit::of_option(option).zip(args.next()).ok_or(Error::SYNTAX)?;
                Expiry::At(unit, time)
            };
            // An option may be repeated, but not combined with another.
            match (options.expiry.replace(expiry), expiry) {
                (Some(Expiry::At(earlier, _)), Expiry::At(later, _)) if earlier == later => {}
                (Some(earlier), _) if earlier != expiry => return Err(Error::SYNTAX),
                _ => {}
            }
        }
        Ok(options)
    }
}

/// Parses a positive time, and converts it to Unix milliseconds.
fn expiry_time(context: &Context, name: &[u8], unit: TimeUnit, time: &[u8]) -> Result<u64, Error> {
    let time = Some(integer(time)?).filter(|time| *time > 0).and_then(|time| unit.to_unix_ms(time, context.now_ms()));
    time.map(i64::unsigned_abs).ok_or_else(|| TimeUnit::invalid(name))
}

fn replace(context: &mut Context, key: &[u8], value: &Bytes, expires_ms: Option<u64>) -> Result<(), Error> {
    context.set_string(key, value.clone())?;
    context.set_expiry(key, expires_ms)
}

fn set(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (key, options) = (&args[1], Options::parse(&args[3..], true)?);
    let expires_ms = match options.expiry {
        Some(Expiry::At(unit, time)) => Some(expiry_time(context, &args[0], unit, time)?),
        Some(Expiry::Keep) => context.expiry(key)?,
        Some(Expiry::Remove) | None => None,
    };
    let old = options.returns_old.then(|| context.string(key).map(Reply::optional)).transpose()?;
    if options.must_exist == Some(context.kind(key)?.is_none()) {
        return Ok(old.unwrap_or(Reply::Null));
    }
    replace(context, key, &args[2], expires_ms)?;
    Ok(old.unwrap_or(Reply::OK))
}

fn setex(context: &mut Context, args: &[Bytes], unit: TimeUnit) -> Result<Reply, Error> {
    let expires_ms = expiry_time(context, &args[0], unit, &args[2])?;
    replace(context, &args[1], &args[3], Some(expires_ms)).map(|()| Reply::OK)
}

fn getset(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let old = context.string(&args[1])?;
    replace(context, &args[1], &args[2], None).map(|()| Reply::optional(old))
}

fn getdel(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let old = context.string(&args[1])?;
    context.delete(&args[1]).map(|_| Reply::optional(old))
}

fn getex(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (key, options) = (&args[1], Options::parse(&args[2..], false)?);
    let Some(value) = context.string(key)? else { return Ok(Reply::Null) };
    match options.expiry {
        Some(Expiry::At(unit, time)) => context.set_expiry(key, Some(expiry_time(context, &args[0], unit, time)?))?,
        Some(Expiry::Remove) if context.expiry(key)?.is_some() => context.set_expiry(key, None)?,
        _ => {}
    }
    Ok(Reply::Bulk(value))
}

fn mget(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let get = |key: &Bytes| match context.kind(key)? {
        Some(Kind::String) => context.string(key).map(Reply::optional),
        _ => Ok(Reply::Null),
    };
    args[1..].iter().map(get).collect::<Result<_, _>>().map(Reply::Array)
}

fn mset(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (pairs, []) = args[1..].as_chunks::<2>() else { return Err(Error::arity("mset")) };
    pairs.iter().try_for_each(|[key, value]| replace(context, key, value, None)).map(|()| Reply::OK)
}

fn msetnx(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (pairs, []) = args[1..].as_chunks::<2>() else { return Err(Error::arity("msetnx")) };
    for [key, _] in pairs {
        if context.kind(key)?.is_some() {
            return Ok(Reply::flag(false));
        }
    }
    mset(context, args).map(|_| Reply::flag(true))
}

/// Stores a string and returns its length.
fn store(context: &mut Context, key: &[u8], value: Vec<u8>) -> Result<Reply, Error> {
    let length = Reply::count(value.len());
    context.set_string(key, value.into()).map(|()| length)
}

fn append(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let old = context.string(&args[1])?.unwrap_or_default();
    store(context, &args[1], [&old[..], &args[2][..]].concat())
}

fn setrange(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let offset = usize::try_from(integer(&args[2])?).map_err(|_| Error::fixed("ERR offset is out of range"))?;
    let (old, patch) = (context.string(&args[1])?.unwrap_or_default(), &args[3]);
    if patch.is_empty() {
        return Ok(Reply::count(old.len()));
    }
    let end = offset.checked_add(patch.len()).filter(|end| *end <= CELL_BYTES_MAX).ok_or(Error::VALUE_TOO_LARGE)?;
    let mut value = old.to_vec();
    value.resize(end.max(old.len()), 0);
    value[offset..end].copy_from_slice(patch);
    store(context, &args[1], value)
}

fn getrange(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (start, last) = (integer(&args[2])?, integer(&args[3])?);
    let value = context.string(&args[1])?.unwrap_or_default();
    let position = |index: i64| (if index < 0 { (index + value.len() as i64).max(0) } else { index }) as usize;
    let range = position(start)..(position(last) + 1).min(value.len());
    let is_empty = range.is_empty() || (last < 0 && start < 0 && start > last);
    Ok(Reply::Bulk(if is_empty { Bytes::new() } else { value.slice(range) }))
}

fn add(context: &mut Context, key: &[u8], amount: i64) -> Result<Reply, Error> {
    let old = context.string(key)?.map_or(Ok(0), |old| integer(&old))?;
    let sum = old.checked_add(amount).ok_or(Error::OVERFLOW)?;
    context.set_string(key, sum.to_string().into()).map(|()| Reply::Integer(sum))
}

fn decrby(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    add(context, &args[1], integer(&args[2])?.checked_neg().ok_or(Error::fixed("ERR decrement would overflow"))?)
}

fn incrbyfloat(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let old = context.string(&args[1])?.unwrap_or(Bytes::from_static(b"0"));
    let (old, amount) = LongDouble::parse(&old).zip(LongDouble::parse(&args[2])).ok_or(Error::NOT_FLOAT)?;
    let sum = old.sum_text(&amount).ok_or(Error::NOT_FINITE)?;
    context.set_string(&args[1], sum.clone()).map(|()| Reply::Bulk(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_has_conditions_and_expiry() {
        Context::empty().check(
            "SET k a XX => $-1
            SET k a NX EX 9 EX 10 => +OK
            SET k b NX GET => $1 a
            SET k c XX KEEPTTL GET => $1 a
            APPEND k d => :2
            PTTL k => :10000
            GETEX k PERSIST => $2 cd
            PTTL k => :-1
            SET k a NX XX => -ERR syntax error
            SET k a EX 1 PX 1 => -ERR syntax error
            SET k a EX 0 => -ERR invalid expire time in 'set' command
            SETEX k 9223372036854775 a => -ERR invalid expire time in 'setex' command
            MSETNX j 1 k 1 => :0
            SET k a PXAT 1 => +OK
            EXISTS j k => :0",
        );
    }

    #[test]
    fn counters_and_ranges() {
        Context::empty().check(
            "INCRBY n 9223372036854775807 => :9223372036854775807
            INCR n => -ERR increment or decrement would overflow
            GETRANGE n -3 9223372036854775807 => $3 807
            GETRANGE n -100 -200 => $0
            SETRANGE n 1 x => :19
            GETRANGE n 0 2 => $3 9x2
            DECR n => -ERR value is not an integer or out of range
            SETRANGE n 9223372036854775807 x => -ERR string exceeds maximum allowed size (1 MiB)
            INCRBYFLOAT f 1.5 => $3 1.5",
        );
    }
}
