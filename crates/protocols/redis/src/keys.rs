//! The commands on keys of any type: existence, renaming and expiry.

use bytes::Bytes;

use crate::{
    command::{Command, Keys, database, is},
    reply::{Error, Reply, excerpt, integer},
    store::{Context, Kind},
};

/// `DEL`, which `FLUSHDB` also uses.
pub(crate) const DELETE: Command = Command::write("del", -2, Keys::ALL, delete);

pub(crate) const COMMANDS: &[Command] = &[
    DELETE,
    Command::write("unlink", -2, Keys::ALL, delete),
    Command::read("exists", -2, Keys::ALL, exists),
    Command::read("touch", -2, Keys::ALL, exists),
    Command::read("type", 2, Keys::ONE, |context, args| {
        Ok(Reply::Status(context.kind(&args[1])?.map_or("none", Kind::name)))
    }),
    Command::write("rename", 3, Keys::TWO, |context, args| rename(context, args, true).map(|_| Reply::OK)),
    Command::write("renamenx", 3, Keys::TWO, |context, args| rename(context, args, false).map(Reply::flag)),
    Command::write("copy", -3, Keys::TWO, copy),
    Command::write("move", 3, Keys::ONE, move_key),
    Command::write("expire", -3, Keys::ONE, |context, args| expire(context, args, TimeUnit::SECONDS)),
    Command::write("pexpire", -3, Keys::ONE, |context, args| expire(context, args, TimeUnit::MILLISECONDS)),
    Command::write("expireat", -3, Keys::ONE, |context, args| expire(context, args, TimeUnit::UNIX_SECONDS)),
    Command::write("pexpireat", -3, Keys::ONE, |context, args| expire(context, args, TimeUnit::UNIX_MILLISECONDS)),
    Command::read("ttl", 2, Keys::ONE, |context, args| ttl(context, args, TimeUnit::SECONDS)),
    Command::read("pttl", 2, Keys::ONE, |context, args| ttl(context, args, TimeUnit::MILLISECONDS)),
    Command::read("expiretime", 2, Keys::ONE, |context, args| ttl(context, args, TimeUnit::UNIX_SECONDS)),
    Command::read("pexpiretime", 2, Keys::ONE, |context, args| ttl(context, args, TimeUnit::UNIX_MILLISECONDS)),
    Command::write("persist", 2, Keys::ONE, persist),
    Command::read("memory", -2, Keys::Range { first: 2, last: 2, step: 1 }, memory_usage),
];

/// The number of elements from which `MEMORY USAGE` estimates by default, as in Redis, and at most.
const SAMPLES_DEFAULT: usize = 5;
const SAMPLES_MAX: usize = 100;

/// Evaluates `MEMORY USAGE key [SAMPLES count]`. A count of 0 asks for all elements.
fn memory_usage(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    if !is(&args[1], "usage") {
        return Err(Error::new("unsupported command 'memory': Galoo supports only MEMORY USAGE"));
    }
    let samples = match &args[2..] {
        [] => return Err(Error::arity("memory|usage")),
        [_] => SAMPLES_DEFAULT,
        [_, option, count] if is(option, "samples") => match usize::try_from(integer(count)?) {
            Ok(0) => SAMPLES_MAX,
            Ok(count) => count.min(SAMPLES_MAX),
            Err(_) => return Err(Error::SYNTAX),
        },
        _ => return Err(Error::SYNTAX),
    };
    Ok(context.estimate_bytes(&args[2], samples)?.map_or(Reply::Null, Reply::count))
}

/// The way in which a command states a time.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct TimeUnit {
    ms: i64,
    is_relative: bool,
}

impl TimeUnit {
    pub const SECONDS: Self = Self { ms: 1_000, is_relative: true };
    pub const MILLISECONDS: Self = Self { ms: 1, is_relative: true };
    const UNIX_SECONDS: Self = Self { ms: 1_000, is_relative: false };
    const UNIX_MILLISECONDS: Self = Self { ms: 1, is_relative: false };

    /// Returns the unit of the option `EX`, `PX`, `EXAT` or `PXAT`.
    pub fn of_option(option: &[u8]) -> Option<Self> {
        let units = [
            ("ex", Self::SECONDS),
            ("px", Self::MILLISECONDS),
            ("exat", Self::UNIX_SECONDS),
            ("pxat", Self::UNIX_MILLISECONDS),
        ];
        units.into_iter().find_map(|(name, unit)| is(option, name).then_some(unit))
    }

    /// Converts a time to Unix milliseconds, unless that overflows.
    pub fn to_unix_ms(self, time: i64, now_ms: u64) -> Option<i64> {
        time.checked_mul(self.ms)?.checked_add_unsigned(if self.is_relative { now_ms } else { 0 })
    }

    /// Returns the error for a time that is out of range.
    pub fn invalid(command: &[u8]) -> Error {
        Error::new(format_args!("invalid expire time in '{}' command", excerpt(command).to_ascii_lowercase()))
    }
}

/// Returns the number of keys for which `test` returns true.
fn count(args: &[Bytes], mut test: impl FnMut(&[u8]) -> Result<bool, Error>) -> Result<Reply, Error> {
    args[1..].iter().map(|key| test(key).map(i64::from)).sum::<Result<_, _>>().map(Reply::Integer)
}

fn delete(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    count(args, |key| context.delete(key))
}

fn exists(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    count(args, |key| Ok(context.kind(key)?.is_some()))
}

fn rename(context: &mut Context, args: &[Bytes], may_replace: bool) -> Result<bool, Error> {
    let (from, to) = (&args[1], &args[2]);
    context.kind(from)?.ok_or(Error::NO_SUCH_KEY)?;
    if from == to || (!may_replace && context.kind(to)?.is_some()) {
        return Ok(false);
    }
    context.copy(from, context.database(), to)?;
    context.delete(from)
}

fn copy(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let mut target = context.database();
    let mut may_replace = false;
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        if is(option, "replace") {
            may_replace = true;
        } else {
            target = database(options.next().filter(|_| is(option, "db")).ok_or(Error::SYNTAX)?)?;
        }
    }
    copy_if_allowed(context, &args[1], target, &args[2], may_replace).map(Reply::flag)
}

fn move_key(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let key = &args[1];
    Ok(Reply::flag(copy_if_allowed(context, key, database(&args[2])?, key, false)? && context.delete(key)?))
}

/// Copies `from` to the key `to` in the database `target`, and returns whether it did.
fn copy_if_allowed(
    context: &mut Context,
    from: &[u8],
    target: u8,
    to: &[u8],
    may_replace: bool,
) -> Result<bool, Error> {
    if from == to && target == context.database() {
        return Err(Error::fixed("ERR source and destination objects are the same"));
    }
    if context.kind(from)?.is_none() || (!may_replace && context.exists_in(target, to)?) {
        return Ok(false);
    }
    context.copy(from, target, to).map(|()| true)
}

fn expire(context: &mut Context, args: &[Bytes], unit: TimeUnit) -> Result<Reply, Error> {
    const OPTIONS: [&str; 4] = ["nx", "xx", "gt", "lt"];
    let (key, options) = (&args[1], &args[3..]);
    if let Some(unknown) = options.iter().find(|option| !OPTIONS.iter().any(|name| is(option, name))) {
        return Err(Error::new(format_args!("Unsupported option {}", excerpt(unknown))));
    }
    let [nx, xx, gt, lt] = OPTIONS.map(|name| options.iter().any(|option| is(option, name)));
    if nx && (xx || gt || lt) {
        return Err(Error::fixed("ERR NX and XX, GT or LT options at the same time are not compatible"));
    }
    if gt && lt {
        return Err(Error::fixed("ERR GT and LT options at the same time are not compatible"));
    }
    let new = unit.to_unix_ms(integer(&args[2])?, context.now_ms()).ok_or_else(|| TimeUnit::invalid(&args[0]))?;
    let new = new.max(0).unsigned_abs();
    let is_allowed = match context.expiry(key)? {
        None => !xx && !gt && context.kind(key)?.is_some(),
        Some(old) => !(nx || (gt && new <= old) || (lt && new >= old)),
    };
    if is_allowed {
        context.set_expiry(key, Some(new))?;
    }
    Ok(Reply::flag(is_allowed))
}

fn ttl(context: &mut Context, args: &[Bytes], unit: TimeUnit) -> Result<Reply, Error> {
    let Some(expires_ms) = context.expiry(&args[1])? else {
        return Ok(Reply::Integer(if context.kind(&args[1])?.is_some() { -1 } else { -2 }));
    };
    let (time_ms, unit_ms) = (expires_ms - if unit.is_relative { context.now_ms() } else { 0 }, unit.ms.unsigned_abs());
    Ok(Reply::count(time_ms.saturating_add(unit_ms / 2) / unit_ms))
}

fn persist(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    if context.expiry(&args[1])?.is_none() {
        return Ok(Reply::flag(false));
    }
    context.set_expiry(&args[1], None).map(|()| Reply::flag(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_has_conditions() {
        Context::empty().check(
            "EXPIRE k 5 => :0
            SET k v => +OK
            EXPIRE k 5 GT => :0
            PEXPIRE k 5500 LT => :1
            EXPIRE k 9 NX => :0
            EXPIRE k 5 GT => :0
            TTL k => :6
            PEXPIRETIME k => :1005500
            PERSIST k => :1
            EXPIRE k -1 => :1
            TTL k => :-2",
        );
    }

    #[test]
    fn databases_have_separate_keys() {
        let mut context = Context::empty();
        context.check("HSET h f 0 => :1\nSET s 0 EX 9 => +OK\nCOPY h h DB 1 => :1\nMOVE s 1 => :1\nEXISTS s h => :1");
        context.check("MOVE h 1 => :0\nMOVE h 16 => -ERR DB index is out of range");
        context.check("MOVE h 4294967296 => -ERR value is out of range, value must between -2147483648 and 2147483647");
        context.select(1);
        context.check("HSET h f 1 => :0\nGET s => $1 0\nTTL s => :9");
        context.select(0);
        context.check("HGET h f => $1 0");
    }

    #[test]
    fn a_copy_moves_between_public_and_private_families() {
        Context::empty().check(
            "HSET h f 1 => :1
            EXPIRE h 5 => :1
            RPUSH x{t} a b => :2
            COPY x{t} l => :1
            RENAMENX h x{t} => :0
            RENAME h x{t} => +OK
            HGETALL x{t} => *2 $1 f $1 1
            TTL x{t} => :5
            TYPE h => +none
            LRANGE l 0 -1 => *2 $1 a $1 b",
        );
    }
}
