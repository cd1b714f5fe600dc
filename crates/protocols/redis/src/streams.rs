//! The commands on streams and their consumer groups. `docs/reference/redis.md` is the manual.
//!
//! A [`stream`] consists of several [`tree`]s in the pages of one collection. Replies, error texts and the order in
//! which arguments and types are checked are those of Redis 7.2. The counters `entries-read` and `lag` follow Redis 8,
//! which corrects them after a trim.

mod entries;
mod groups;
mod id;
mod info;
mod lag;
mod pending;
mod read;
mod stream;
#[cfg(test)]
mod tests;
mod tree;

use bytes::Bytes;

use self::tree::Order::{Ascending, Descending};
use crate::{
    command::{Command, Handler, Keys, is},
    reply::{Error, Reply, excerpt},
    store::Context,
};

/// The key that follows a subcommand.
const SUBCOMMAND_KEY: Keys = Keys::Range { first: 2, last: 2, step: 1 };

/// The command table of streams.
pub(crate) const COMMANDS: &[Command] = &[
    Command::write("xack", -4, Keys::ONE, pending::xack),
    Command::write("xadd", -5, Keys::ONE, entries::xadd),
    Command::write("xautoclaim", -6, Keys::ONE, pending::xautoclaim),
    Command::write("xclaim", -6, Keys::ONE, pending::xclaim),
    Command::write("xdel", -3, Keys::ONE, entries::xdel),
    Command::write("xgroup", -2, SUBCOMMAND_KEY, |c, args| dispatch(c, args, "xgroup", groups::SUBCOMMANDS)),
    Command::read("xinfo", -2, SUBCOMMAND_KEY, |c, args| dispatch(c, args, "xinfo", info::SUBCOMMANDS)),
    Command::read("xlen", 2, Keys::ONE, entries::xlen),
    Command::read("xpending", -3, Keys::ONE, pending::xpending),
    Command::read("xrange", -4, Keys::ONE, |c, args| entries::range(c, args, Ascending)),
    Command::read("xread", -4, Keys::Custom(read::keys), read::xread).blocking(),
    Command::write("xreadgroup", -7, Keys::Custom(read::keys), read::xreadgroup).blocking(),
    Command::read("xrevrange", -4, Keys::ONE, |c, args| entries::range(c, args, Descending)),
    Command::write("xsetid", -3, Keys::ONE, entries::xsetid),
    Command::write("xtrim", -4, Keys::ONE, entries::xtrim),
];

/// A subcommand of `XGROUP` or `XINFO`.
struct Subcommand {
    /// The name in lower case.
    name: &'static str,
    /// The number of all arguments, as in [`Command::arity`].
    arity: i32,
    /// The arguments that `HELP` shows.
    usage: &'static str,
    run: Handler,
}

/// Evaluates a command that has subcommands. `command` is its name in lower case.
fn dispatch(context: &mut Context, args: &[Bytes], command: &str, subcommands: &[Subcommand]) -> Result<Reply, Error> {
    let upper = command.to_ascii_uppercase();
    if is(&args[1], "help") {
        let line = |sub: &Subcommand| format!("{upper} {} {}", sub.name.to_ascii_uppercase(), sub.usage);
        let lines = subcommands.iter().map(|sub| Reply::Simple(line(sub).into())).collect();
        return if args.len() == 2 { Ok(Reply::Array(lines)) } else { Err(Error::arity(&format!("{command}|help"))) };
    }
    let Some(sub) = subcommands.iter().find(|sub| is(&args[1], sub.name)) else {
        return Err(Error::new(format_args!("unknown subcommand '{}'. Try {upper} HELP.", excerpt(&args[1]))));
    };
    let count = sub.arity.unsigned_abs() as usize;
    if args.len() < count || (sub.arity > 0 && args.len() > count) {
        return Err(Error::arity(&format!("{command}|{}", sub.name)));
    }
    (sub.run)(context, args)
}

/// Returns the error for invalid options of a subcommand.
fn invalid_options(args: &[Bytes]) -> Error {
    let command = excerpt(&args[0]).to_ascii_uppercase();
    let name = excerpt(&args[1]);
    Error::new(format_args!("unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."))
}

/// Returns the error of a subcommand whose stream, in argument 2, lacks the group in argument 3.
fn no_such_group(args: &[Bytes]) -> Error {
    let text = format!("NOGROUP No such consumer group '{}' for key name '{}'", excerpt(&args[3]), excerpt(&args[2]));
    Error::Command(text.into())
}

/// Returns the error of a command whose stream or group does not exist.
fn no_such_key_or_group(key: &[u8], group: &[u8], suffix: &str) -> Error {
    let text = format!("NOGROUP No such key '{}' or consumer group '{}'{suffix}", excerpt(key), excerpt(group));
    Error::Command(text.into())
}

/// Converts a count from an argument. A negative one is 0.
fn clamp_count(count: i64) -> usize {
    usize::try_from(count).unwrap_or(0)
}
