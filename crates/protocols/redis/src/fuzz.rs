//! The body of the fuzz target that executes commands.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    command::{database, is},
    database::SMALL_BYTES_MAX,
    reply::{Protocol, Reply},
    store::{Context, Environment},
    table::{Target, resolve},
};

/// Runs one command for each line of `bytes` on empty rows, and returns the number that succeeded.
///
/// Spaces separate the arguments, so scripts use tabs. Panics if a command breaks its contract with the executor, or
/// finds that an earlier command has corrupted a collection.
pub fn fuzz_commands(bytes: &[u8]) -> usize {
    let environment = Environment {
        services: Arc::default(),
        now_ms: 1_000_000,
        invariant_families: Vec::new(),
        conserved_families: Vec::new(),
        listings: Default::default(),
    };
    // The limits of the first evaluation stop an endless script soon.
    let mut context = Context::new(None, environment, SMALL_BYTES_MAX);
    let mut succeeded = 0;
    for line in bytes.split(|byte| *byte == b'\n') {
        let args: Vec<Bytes> = line.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect();
        if let [name, index] = &args[..]
            && is(name, "select")
            && let Ok(index) = database(index)
        {
            context.select(index);
            succeeded += 1;
        }
        let Ok(Target::Keyed(command)) = resolve(&args) else { continue };
        assert!(command.keys.of(&args).len() < args.len());

        let had_changes = context.has_changes();
        let reply = context.run(command, &args).unwrap_or_else(Reply::from);
        if context.exceeded_limit().is_some() {
            break;
        }
        assert!(command.is_write || context.has_changes() == had_changes, "{} changed a key", command.name);
        assert!(command.may_block || !matches!(reply, Reply::Blocked(_)), "{} blocked", command.name);
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut encoded = Vec::new();
            reply.encode(protocol, &mut encoded);
            assert!(encoded.len() <= reply.size(), "{reply:?}");
        }
        match reply {
            // No argument contains a space, but a script can compose any error.
            Reply::Error(text) => assert!(command.name.starts_with("eval") || !text.contains(" is corrupt"), "{text}"),
            _ => succeeded += 1,
        }
    }
    drop(context.take_effects());
    drop(context.into_mutations());
    succeeded
}
