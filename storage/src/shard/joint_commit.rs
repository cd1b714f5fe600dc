//! A *joint commit*: one command that commits the parts of a transaction in several shards of a Raft group.
//!
//! The shards share a log and are written together (INV-S2), so they need neither locks nor intents. All of them count
//! the command and take one timestamp for it, whatever its outcome. After a crash they therefore all skip it or all
//! apply it, and a [replay](super::replay) to a past time stops all of them or none.

use galoo_proto::{
    Hlc, ShardId,
    command::{CommitTransaction, Outcome, command::Body},
};

use super::{
    Shards,
    apply_batch::{ApplyBatch, ApplyItem, CommandHeader},
    merge,
};
use crate::{Error, Result};

/// Evaluates a commit on its [shards](ApplyItem::joint_shards). Each must have entered the current entry, and must not
/// need a write before the command.
pub(super) fn apply(
    shards: &mut impl Shards,
    ids: &[ShardId],
    header: CommandHeader,
    item: ApplyItem<'_>,
) -> Result<Outcome> {
    let ApplyItem::Command(Some(Body::CommitTransaction(commit))) = item else {
        unreachable!("only a commit has several shards")
    };
    // `Shards` lends one shard at a time, so the batches leave their shards for this command.
    let mut batches: Vec<_> = ids.iter().map_while(|id| shards.shard(*id)?.pending_batch.take()).collect();
    let outcome = match batches.as_mut_slice() {
        all if all.len() == ids.len() => evaluate(all, header, commit),
        _ => Err(Error::row("command", "a commit names a shard twice")),
    };
    for (id, batch) in ids.iter().zip(batches) {
        shards.shard(*id).expect("it has lent its batch").pending_batch = Some(batch);
    }
    outcome
}

fn evaluate(batches: &mut [Box<ApplyBatch>], header: CommandHeader, commit: CommitTransaction) -> Result<Outcome> {
    let mut is_skipped = false;
    for batch in batches.iter_mut() {
        is_skipped |= !batch.receive();
    }
    if is_skipped {
        return Ok(Outcome::default());
    }

    let hlc = batches.iter().map(|batch| batch.timestamp_of(header)).max().unwrap_or(Hlc(0));
    for batch in batches.iter_mut().filter(|batch| !batch.is_frozen()) {
        batch.begin_command(CommandHeader { hlc, ..header });
    }

    let (home, colocated) = batches.split_first_mut().expect("the home shard is first");
    if home.is_frozen() {
        return Ok(merge::frozen());
    }
    let outcome = home.reroute(commit.range).map_or_else(|| home.commit_transaction(commit, colocated), Ok)?;
    batches.iter_mut().try_for_each(|batch| batch.mark_pending_aliases())?;
    Ok(outcome)
}
