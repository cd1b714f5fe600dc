//! Evaluates a sequence of commands and transactions on one snapshot, without writing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use galoo_node::NodeError;
use galoo_proto::value::Mutation;

use crate::{
    command::Command,
    limits::REPLY_BYTES_MAX,
    reply::{Error, Reply},
    resp::command_bytes,
    store::{Context, Effects, Pattern, layout},
};

/// A command with its arguments.
pub(crate) struct Call {
    pub command: &'static Command,
    pub args: Vec<Bytes>,
    pub database: u8,
}

/// A key that must not have changed when a transaction runs.
pub(crate) struct Watched {
    pub database: u8,
    pub key: Bytes,
    /// The key's [fingerprint](Context::fingerprint) at `WATCH`, which is 0 if it did not exist.
    pub fingerprint: u64,
}

/// Commands that take effect together: a single one, or those of a transaction.
pub(crate) struct Unit {
    calls: Vec<Call>,
    /// For a transaction, the watched keys.
    watched: Option<Vec<Watched>>,
    /// The players of all declared keys, sorted and distinct.
    pub players: Vec<String>,
    /// Whether a command may change data.
    pub is_write: bool,
    /// The size of the commands.
    pub bytes: usize,
}

impl Unit {
    pub fn command(command: &'static Command, args: Vec<Bytes>, database: u8) -> Arc<Self> {
        Self::new(vec![Call { command, args, database }], None)
    }

    pub fn transaction(calls: Vec<Call>, watched: Vec<Watched>) -> Arc<Self> {
        Self::new(calls, Some(watched))
    }

    fn new(calls: Vec<Call>, watched: Option<Vec<Watched>>) -> Arc<Self> {
        let keys = calls.iter().flat_map(|call| call.command.keys.of(&call.args));
        let keys = keys.chain(watched.iter().flatten().map(|watched| &watched.key));
        let mut players: Vec<String> = keys.map(|key| layout::player(key)).collect();
        players.sort_unstable();
        players.dedup();
        let is_write = calls.iter().any(|call| call.command.is_write);
        let bytes = calls.iter().map(|call| command_bytes(&call.args)).sum();
        Arc::new(Self { calls, watched, players, is_write, bytes })
    }

    pub fn command_count(&self) -> usize {
        self.calls.len()
    }

    /// Returns the command's name and its further arguments, if the unit is one command on database 0.
    pub fn single_command(&self) -> Option<(&'static str, &[Bytes])> {
        let ([Call { command, args, database: 0 }], None) = (self.calls.as_slice(), &self.watched) else { return None };
        Some((command.name, &args[1..]))
    }

    /// Returns the unit's reply, after subtracting its size from `reply_bytes_left`.
    fn evaluate(&self, context: &mut Context, reply_bytes_left: &mut usize) -> Result<Reply, Stop> {
        for Watched { database, key, fingerprint: expected } in self.watched.iter().flatten() {
            context.select(*database);
            match context.fingerprint(key) {
                Ok(found) if found == Some(*expected) => {}
                Err(Error::Node(error)) => return Err(Stop::Failed(error)),
                _ => return context.exceeded_limit().map_or(Ok(Reply::NullArray), |limit| Err(Stop::Limit(limit))),
            }
        }
        let mut replies = Vec::with_capacity(self.calls.len());
        for Call { command, args, database } in &self.calls {
            context.select(*database);
            let mut reply = match context.run(command, args) {
                Err(Error::Node(error)) => return Err(Stop::Failed(error)),
                result => result.unwrap_or_else(Reply::from),
            };
            if let Some(limit) = context.exceeded_limit() {
                return Err(context.take_missing_listing().map_or(Stop::Limit(limit), Stop::Listing));
            }
            *reply_bytes_left =
                reply_bytes_left.checked_sub(reply.size()).ok_or(Stop::Limit(Error::REPLY_TOO_LARGE))?;
            // A slice of a changed value or page would retain it after the next change, and no limit counts that.
            if context.has_changes() {
                reply.detach();
            }
            replies.push(reply);
        }
        Ok(if self.watched.is_some() { Reply::Array(replies) } else { replies.swap_remove(0) })
    }
}

/// The reason that an evaluation was abandoned.
pub(crate) enum Stop {
    /// A unit exceeded a size limit.
    Limit(Error),
    /// A script needs the keys that match a pattern.
    Listing(Pattern),
    /// The snapshot could not be read.
    Failed(NodeError),
}

/// The outcome of units if their mutations are committed.
pub(crate) struct Evaluated {
    pub replies: Vec<Reply>,
    pub mutations: BTreeMap<String, Vec<Mutation>>,
    /// An upper bound of the encoded size of the mutations.
    pub write_bytes: usize,
    pub effects: Effects,
}

/// The result of an evaluation, which holds only if the snapshot showed the true state of all `players`.
pub(crate) struct Evaluation {
    pub result: Result<Evaluated, Stop>,
    /// The players whose rows were read. Scripts and `SORT` read rows that their units do not declare.
    pub players: BTreeSet<String>,
}

/// Evaluates as many of the first units as fit in the limits together, and at least one.
///
/// A unit that changes one of `invariant_families` is the last. The shard checks only the final values of a commit, so
/// a later unit could hide a violation.
pub(crate) fn evaluate(
    new_context: impl Fn() -> Context,
    mut units: &[Arc<Unit>],
    reply_bytes_max: usize,
    invariant_families: &[String],
) -> Evaluation {
    'again: loop {
        let (mut context, mut replies) = (new_context(), Vec::with_capacity(units.len()));
        let mut reply_bytes_left = reply_bytes_max.min(REPLY_BYTES_MAX);
        for unit in units {
            match unit.evaluate(&mut context, &mut reply_bytes_left) {
                Ok(reply) => replies.push(reply),
                // The unit may have been applied in part, so the earlier ones need a new context.
                Err(Stop::Limit(_) | Stop::Listing(_)) if !replies.is_empty() => {
                    units = &units[..replies.len()];
                    continue 'again;
                }
                Err(stop) => return Evaluation { result: Err(stop), players: context.take_players() },
            }
            if !context.end_unit() || (!invariant_families.is_empty() && context.has_changed_any(invariant_families)) {
                break;
            }
        }
        let players = context.take_players();
        let effects = context.take_effects();
        let write_bytes = context.write_bytes();
        let mutations = context.into_mutations();
        return Evaluation { result: Ok(Evaluated { replies, mutations, write_bytes, effects }), players };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Target, resolve};

    fn call(args: &[&str]) -> Call {
        let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
        let Ok(Target::Keyed(command)) = resolve(&args) else { panic!("unknown command") };
        Call { command, args, database: 0 }
    }

    #[test]
    fn a_transaction_that_does_not_fit_is_left_out_entirely() {
        let value = "x".repeat(1 << 20);
        let sets =
            |keys: &[&str]| Unit::transaction(keys.iter().map(|key| call(&["SET", key, &value])).collect(), Vec::new());
        let Ok(evaluated) = evaluate(Context::empty, &[sets(&["a", "b"]), sets(&["c", "d"])], usize::MAX, &[]).result
        else {
            panic!()
        };
        assert_eq!(evaluated.replies.len(), 1);
        assert_eq!(evaluated.mutations.keys().collect::<Vec<_>>(), ["a", "b"]);

        // A large transaction has a commit of its own, and a higher limit.
        let keys: Vec<String> = (0..24).map(|number| number.to_string()).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let result = evaluate(Context::empty, &[sets(&keys[1..]), sets(&[])], usize::MAX, &[]).result;
        assert!(matches!(result, Ok(evaluated) if evaluated.replies.len() == 1));
        assert!(matches!(evaluate(Context::empty, &[sets(&keys)], usize::MAX, &[]).result, Err(Stop::Limit(_))));
    }

    #[test]
    fn replies_do_not_retain_changed_values() {
        let first_byte = || call(&["GETRANGE", "k", "0", "0"]);
        let calls = vec![call(&["SETRANGE", "k", "1000", "x"]), first_byte(), first_byte()];
        let units = [Unit::transaction(calls, Vec::new())];
        let Ok(evaluated) = evaluate(Context::empty, &units, usize::MAX, &[]).result else { panic!() };
        let Reply::Array(replies) = &evaluated.replies[0] else { panic!() };
        assert!(matches!(&replies[1], Reply::Bulk(byte) if byte.is_unique()));
    }

    #[test]
    fn an_earlier_unit_aborts_only_the_watchers_of_its_key() {
        let watching = |key: &'static str| {
            let watched = Watched { database: 0, key: key.into(), fingerprint: 0 };
            Unit::transaction(vec![call(&["INCR", "{t}n"])], vec![watched])
        };
        let units = [watching("{t}n"), watching("{t}n"), watching("{t}other")];
        let Ok(evaluated) = evaluate(Context::empty, &units, usize::MAX, &[]).result else { panic!() };
        let committed = |value| Reply::Array(vec![Reply::Integer(value)]);
        assert_eq!(evaluated.replies, [committed(1), Reply::NullArray, committed(2)]);
    }
}
