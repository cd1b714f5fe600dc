//! Lua scripts: `EVAL`, `EVALSHA`, their read-only forms, and `SCRIPT`.
//!
//! A script is an ordinary command whose handler runs further commands on the same [`Context`]. It is therefore atomic,
//! and may be evaluated several times. `docs/reference/redis.md` is the manual.
//!
//! | module | job |
//! |---|---|
//! | [`cache`] | the scripts that `EVALSHA` finds |
//! | [`interpreter`], `sandbox.lua` | running a script in isolation |
//! | [`meter`] | its limits |
//! | [`api`], [`convert`] | `redis.call`, and the conversions between replies and Lua values |
//! | [`native`] | the conventions of library functions in Rust |
//! | [`json`], [`msgpack`], [`packing`], [`bits`] | `cjson`, `cmsgpack`, `struct` and `bit` |
//! | [`search`], [`pattern`], [`random`] | replacements for parts of Lua's own library |

mod api;
mod bits;
mod cache;
mod convert;
mod interpreter;
mod json;
mod meter;
mod msgpack;
mod native;
mod packing;
mod pattern;
mod random;
mod search;
#[cfg(test)]
mod tests;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use galoo_node::{access::Action, blocking};

pub(crate) use self::cache::Cache;
use self::{
    cache::{Origin, Script, sha1_hex},
    interpreter::{Failure, Invocation},
    meter::{Limits, SOURCE_BYTES_MAX},
};
use crate::{
    command::{Command, Keys, database, is},
    database::Services,
    keyspace::KeyspaceCommand,
    reply::{Error, Reply, excerpt, integer},
    store::Context,
    table::{TABLE, Target, resolve},
};

/// The running time that counts as one byte read, so that the scripts of one evaluation share a budget: about
/// 8 seconds, or 16 ms in a small evaluation.
const NANOS_PER_BYTE: u128 = 64;

const KEYS: Keys = Keys::After { count_at: 2 };

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("eval", -3, KEYS, |context, args| evaluate(context, args, Source::Text, Mode::ReadWrite)),
    Command::write("evalsha", -3, KEYS, |context, args| evaluate(context, args, Source::Digest, Mode::ReadWrite)),
    Command::read("eval_ro", -3, KEYS, |context, args| evaluate(context, args, Source::Text, Mode::ReadOnly)),
    Command::read("evalsha_ro", -3, KEYS, |context, args| evaluate(context, args, Source::Digest, Mode::ReadOnly)),
];

const HELP: &[&str] = &[
    "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
    "LOAD <script>",
    "    Add a script to this node's cache without running it, and return its SHA-1 digest.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return 1 for each script that is in this node's cache, and 0 for the others.",
    "FLUSH [ASYNC|SYNC]",
    "    Empty this node's cache.",
    "KILL",
    "    Reply NOTBUSY. A script stops by itself at its limits.",
    "HELP",
    "    Return this text.",
];

/// The form in which a command names its script.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Text,
    Digest,
}

/// Whether a script may change data and publish messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    ReadWrite,
    ReadOnly,
}

fn parse(source: &[u8]) -> Result<Arc<Script>, Error> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(Error::new(format_args!("the script has {} bytes; the limit is 256 KiB", source.len())));
    }
    Script::parse(source).map(Arc::new)
}

fn evaluate(context: &mut Context, args: &[Bytes], source: Source, mode: Mode) -> Result<Reply, Error> {
    const NO_SCRIPT: Error = Error::fixed("NOSCRIPT No matching script. Please use EVAL.");
    const DIGEST_DIGITS: usize = 40;

    let started = Instant::now();
    if matches!(source, Source::Digest) && args[1].len() != DIGEST_DIGITS {
        return Err(NO_SCRIPT);
    }
    let Ok(key_count) = usize::try_from(integer(&args[2])?) else {
        return Err(Error::fixed("ERR Number of keys can't be negative"));
    };
    let Some((keys, arguments)) = args[3..].split_at_checked(key_count) else {
        return Err(Error::fixed("ERR Number of keys can't be greater than number of args"));
    };
    let script = match source {
        Source::Text => parse(&args[1])?,
        Source::Digest => context.services().scripts.get(&args[1]).ok_or(NO_SCRIPT)?,
    };
    let mode = match (script.declares_writes, mode) {
        (Some(true), Mode::ReadOnly) => {
            return Err(Error::fixed("ERR Can not execute a script with write flag using *_ro command."));
        }
        (Some(false), _) => Mode::ReadOnly,
        _ => mode,
    };

    let limits = if context.is_small() { Limits::SMALL } else { Limits::FULL };
    let result = run(context, &Invocation { script: &script, keys, arguments, limits }, mode);
    if result.is_ok() && source == Source::Text {
        context.services().scripts.insert(script, Origin::Eval);
    }
    // A failed compilation takes time too, and its transaction continues. A stopped script keeps its own error.
    if context.exceeded_limit().is_none() && !matches!(result, Err(Error::Node(_))) {
        context.spend((started.elapsed().as_nanos() / NANOS_PER_BYTE) as usize)?;
    }
    result
}

/// Runs a script on a context. An error that the script raises is a [`Reply::Error`], and its earlier changes stay.
fn run(context: &mut Context, invocation: &Invocation<'_>, mode: Mode) -> Result<Reply, Error> {
    let selected = context.database();
    let mut fatal = None;
    let result = interpreter::run(invocation, |args| {
        let result = call(context, args, mode);
        // The script must not catch a failed read or a limit of the store.
        match (result, context.exceeded_limit()) {
            (Err(error @ Error::Node(_)), _) | (_, Some(error)) => {
                fatal = Some(error);
                None
            }
            (result, None) => Some(result.unwrap_or_else(Reply::from)),
        }
    });
    context.select(selected);

    match (result, fatal) {
        (_, Some(error)) | (Err(Failure::Invalid(error)), None) => Err(error),
        (Err(Failure::Stopped(error)), None) => {
            let text = error.to_string();
            context.abort(error);
            Err(Error::Command(text.into()))
        }
        (Ok(reply), None) => Ok(reply),
    }
}

/// Executes one command of a script. `args` is not empty.
fn call(context: &mut Context, args: &[Bytes], mode: Mode) -> Result<Reply, Error> {
    const WRONG_ARITY: Error = Error::fixed("ERR Wrong number of args calling Redis command from script");
    const NOT_ALLOWED: Error = Error::fixed("ERR This Redis command is not allowed from script");

    let name = || excerpt(&args[0]).to_ascii_lowercase();
    let target = resolve(args).map_err(|error| {
        if TABLE.contains_key(name().as_bytes()) {
            WRONG_ARITY
        } else if error.to_string().starts_with("ERR unknown command") {
            Error::fixed("ERR Unknown Redis command called from script")
        } else {
            // This names the feature that Galoo lacks.
            error
        }
    })?;
    match target {
        Target::Keyed(command) if COMMANDS.iter().any(|own| own.name == command.name) => Err(NOT_ALLOWED),
        Target::Keyed(command) if mode == Mode::ReadOnly && command.is_write => {
            Err(Error::fixed("ERR Write commands are not allowed from read-only scripts."))
        }
        Target::Keyed(command) => context.run(command, args),
        Target::Keyspace(KeyspaceCommand::Keys) => context.matching_keys(&args[1]).map(Reply::bulks),
        Target::Keyspace(_) => {
            Err(Error::new(format_args!("a script cannot call '{}', because it covers all keys", name())))
        }
        _ => match (name().as_str(), &args[1..]) {
            ("ping", []) => Ok(Reply::Status("PONG")),
            ("ping" | "echo", [message]) => Ok(Reply::Bulk(message.clone())),
            ("ping", _) => Err(Error::arity("ping")),
            ("select", [index]) => {
                context.select(database(index)?);
                Ok(Reply::OK)
            }
            ("time", []) => {
                let parts = [context.now_ms() / 1_000, context.now_ms() % 1_000 * 1_000];
                Ok(Reply::bulks(parts.map(|part| Bytes::from(part.to_string()))))
            }
            _ => Err(NOT_ALLOWED),
        },
    }
}

/// Returns the permission that a `SCRIPT` command needs. A client that may only read can load scripts for `EVALSHA_RO`.
pub(crate) fn action(args: &[Bytes]) -> Action {
    let changes_others = args.get(1).is_some_and(|name| is(name, "flush") || is(name, "kill"));
    if changes_others { Action::Write } else { Action::Read }
}

/// Executes `SCRIPT` on a blocking thread, because the compilation in `LOAD` can take too long for an async one.
pub(crate) async fn spawn_script(services: Arc<Services>, args: Vec<Bytes>) -> Result<Reply, Error> {
    let executed = blocking(move || script(&services.scripts, &args)).await;
    executed.map_err(Error::Node)?
}

/// Executes `SCRIPT`. `LOAD` compiles its script on the calling thread.
pub(crate) fn script(cache: &Cache, args: &[Bytes]) -> Result<Reply, Error> {
    let [_, given, rest @ ..] = args else { return Err(Error::arity("script")) };
    let name = excerpt(given).to_ascii_lowercase();
    match (name.as_str(), rest) {
        ("load", [source]) => {
            let script = parse(source)?;
            if let Err(Failure::Invalid(error) | Failure::Stopped(error)) = interpreter::compile(&script) {
                return Err(error);
            }
            let digest = Reply::bulk(script.digest.clone());
            cache.insert(script, Origin::Load);
            Ok(digest)
        }
        ("exists", [_, ..]) => {
            Ok(Reply::Array(rest.iter().map(|digest| Reply::flag(cache.get(digest).is_some())).collect()))
        }
        ("flush", _) if rest.len() <= 1 && rest.iter().all(|mode| is(mode, "sync") || is(mode, "async")) => {
            cache.clear();
            Ok(Reply::OK)
        }
        ("flush", _) => Err(Error::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        ("kill", []) => Err(Error::fixed("NOTBUSY No scripts in execution right now.")),
        ("help", []) => Ok(Reply::Array(HELP.iter().copied().map(Reply::Status).collect())),
        ("load" | "exists" | "kill" | "help", _) => Err(Error::arity(&format!("script|{name}"))),
        _ => Err(Error::new(format_args!("unknown subcommand '{}'. Try SCRIPT HELP.", excerpt(given)))),
    }
}

/// The body of the fuzz target. Panics if a script or a library function does.
///
/// The input is a script, and after its first zero byte `ARGV[1]`. The same two parts are also a format or pattern and
/// its data for each library.
pub fn fuzz(bytes: &[u8]) {
    const LIBRARIES: &[u8] = b"local first, second = KEYS[1], ARGV[1]
        pcall(function() return cjson.encode(cjson.decode(second)) end)
        pcall(function() return cmsgpack.pack(cmsgpack.unpack(second)) end)
        pcall(function() return struct.size(first), struct.pack(first, struct.unpack(first, second)) end)
        pcall(string.find, second, first)
        pcall(string.gsub, second, first, second)";

    let mut parts = bytes.splitn(2, |byte| *byte == 0).map(Bytes::copy_from_slice);
    let keys = [parts.next().unwrap_or_default()];
    let arguments = [parts.next().unwrap_or_default()];
    let limits = Limits { time: Duration::from_secs(1), ..Limits::SMALL };
    for code in [&keys[0][..], LIBRARIES] {
        let script = Script { digest: sha1_hex(code), code: code.to_vec(), declares_writes: None };
        let invocation = Invocation { script: &script, keys: &keys, arguments: &arguments, limits };
        let _ = interpreter::run(&invocation, |args| Some(Reply::bulks(args.iter().cloned())));
    }
}
