//! Finds a request's command by name, and checks its arity.

use std::{collections::HashMap, sync::LazyLock};

use bytes::Bytes;

use crate::{
    bitmaps, collections,
    command::Command,
    handshake::{self, LocalCommand},
    hyperloglog, keys,
    keyspace::KeyspaceCommand,
    pubsub,
    reply::{Error, excerpt},
    scripts,
    session::Control,
    streams, strings,
};

/// A command, by the part of the server that executes it.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    /// It reads or changes named keys.
    Keyed(&'static Command),
    /// It reads or changes all keys.
    Keyspace(KeyspaceCommand),
    /// It needs no stored data.
    Local(LocalCommand),
    /// It controls the transaction or the connection.
    Control(Control),
}

/// The commands by lower-case name, with their arities.
pub(crate) static TABLE: LazyLock<HashMap<&[u8], (i32, Target)>> = LazyLock::new(|| {
    let keyed = [strings::COMMANDS, bitmaps::COMMANDS, hyperloglog::COMMANDS, keys::COMMANDS, collections::COMMANDS]
        .into_iter()
        .chain([streams::COMMANDS])
        .flatten();
    keyed
        .chain(pubsub::COMMANDS)
        .chain(scripts::COMMANDS)
        .map(|command| (command.name, command.arity, Target::Keyed(command)))
        .chain(KeyspaceCommand::ALL.map(|(name, arity, command)| (name, arity, Target::Keyspace(command))))
        .chain(handshake::COMMANDS.iter().map(|&(name, arity, run)| (name, arity, Target::Local(run))))
        .chain(Control::ALL.map(|(name, arity, control)| (name, arity, Target::Control(control))))
        .map(|(name, arity, target)| (name.as_bytes(), (arity, target)))
        .collect()
});

/// Redis commands that Galoo does not implement, by feature.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("functions", "function fcall fcall_ro"),
    (
        "Redis Cluster, Sentinel and replication",
        "cluster asking readonly readwrite sentinel replicaof slaveof sync psync replconf failover",
    ),
    ("geospatial indexes", "geoadd geodist geohash geopos georadius georadiusbymember geosearch geosearchstore"),
    (
        "the expiry of hash fields",
        "hexpire hpexpire hexpireat hpexpireat httl hpttl hexpiretime hpexpiretime hpersist hgetex hsetex",
    ),
    ("swapping databases", "swapdb"),
    (
        "Redis's administration commands",
        "acl save bgsave bgrewriteaof lastsave shutdown debug monitor \
         module object dump restore migrate",
    ),
    ("this command", "lcs hgetdel"),
];

/// Returns a command's name in metrics, which is one of a fixed set.
pub(crate) fn label(name: &[u8]) -> &'static str {
    let entry = TABLE.get_key_value(excerpt(name).to_ascii_lowercase().as_bytes());
    entry.and_then(|(name, _)| str::from_utf8(name).ok()).unwrap_or("unknown")
}

/// Returns the command that `args` invoke.
pub(crate) fn resolve(args: &[Bytes]) -> Result<Target, Error> {
    let given = args.first().map(|name| excerpt(name)).unwrap_or_default();
    let name = given.to_ascii_lowercase();
    if let Some(&(arity, target)) = TABLE.get(name.as_bytes()) {
        let count = arity.unsigned_abs() as usize;
        let is_valid = args.len() == count || (arity < 0 && args.len() > count);
        return if is_valid { Ok(target) } else { Err(Error::arity(&name)) };
    }
    if let Some((feature, _)) =
        UNSUPPORTED.iter().find(|(_, names)| names.split(' ').any(|unsupported| unsupported == name))
    {
        return Err(Error::new(format_args!("unsupported command '{name}': Galoo does not support {feature}")));
    }
    let mut shown = String::new();
    for arg in args.iter().skip(1) {
        let Some(left) = 128_usize.checked_sub(shown.len()).filter(|left| *left > 0) else { break };
        shown += &format!("'{}' ", excerpt(&arg[..arg.len().min(left)]));
    }
    let shown = if shown.is_empty() { shown } else { format!(", with args beginning with: {shown}") };
    Err(Error::new(format_args!("unknown command '{given}'{shown}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_command() {
        let manual = include_str!("../../../../docs/reference/redis.md");
        let words: Vec<&str> = manual.split(['`', ' ', '\n']).collect();
        for name in TABLE.keys().map(|name| str::from_utf8(name).unwrap()) {
            assert!(words.contains(&name.to_uppercase().as_str()), "{name} is missing");
            assert!(UNSUPPORTED.iter().all(|(_, names)| names.split(' ').all(|other| other != name)), "{name}");
        }
    }

    #[test]
    fn errors_explain_why_a_command_is_rejected() {
        crate::store::Context::empty().check(
            "GET => -ERR wrong number of arguments for 'get' command
            Nope a b => -ERR unknown command 'Nope', with args beginning with: 'a' 'b'
            GEOPOS k m => -ERR unsupported command 'geopos': Galoo does not support geospatial indexes",
        );
    }
}
