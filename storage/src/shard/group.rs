//! Applies a Raft group's log, dispatching each command, and each part of a batch, to its target shard.
//!
//! [`Group::stage`] evaluates a batch of entries and adds their changes to a write batch. Each shard writes its state,
//! its events and its producers once per call, regardless of how many parts it received.
//!
//! The group's primary shard records the applied index, and is never written without the other shards (INV-S2).

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
};

use galoo_proto::{
    Hlc, ShardId,
    command::{Command, Outcome, PartsAnswered, command::Body, outcome},
};
use prost::Message;

use super::{
    FORMAT_VERSION, Shard, addressee,
    apply_batch::{ApplyItem, CommandHeader},
    joint_commit, wrong_shard,
};
use crate::{Error, Result, engine::WriteBatch, events::append::Append};

/// A collection of open shards, which may belong to different groups.
pub trait Shards {
    /// Returns the shard with this id, if it is open.
    fn shard(&mut self, id: ShardId) -> Option<&mut Shard>;
}

impl Shards for &mut Shard {
    fn shard(&mut self, id: ShardId) -> Option<&mut Shard> {
        (self.state.shard == id.0).then_some(&mut **self)
    }
}

/// The shards that share a log.
pub struct Group<S> {
    primary: ShardId,
    shards: S,
    /// Shards other than `primary` that have received a command during the current call to [`Self::stage`].
    touched: BTreeSet<ShardId>,
}

impl<S: Shards> Group<S> {
    /// Creates the group whose primary shard is `primary`, which must be open in `shards`.
    pub fn new(primary: ShardId, shards: S) -> Self {
        Self { primary, shards, touched: BTreeSet::new() }
    }

    /// Evaluates the next committed entries and appends their changes to `batch`, which the caller must write before it
    /// stages more entries of this group. Returns the outcome of each command, and the shards that were involved, with
    /// the group's primary shard last.
    ///
    /// If a command needs earlier changes to be in the engine, or a shard has staged more than
    /// [`super::STAGED_BYTES_MAX`], this method writes those changes itself, together with the contents of `batch`.
    ///
    /// When a partly written entry is replayed after a crash, the commands that already took effect have empty
    /// outcomes. An entry that adds a shard to the group ([`super::joiner`]) must be the last of `entries`.
    ///
    /// # Errors
    /// Any error stops the group. The entry is never skipped, because a newer binary or a healthy disk may be able to
    /// apply it.
    pub fn stage<'c>(
        &mut self,
        entries: impl IntoIterator<Item = (u64, &'c [&'c [u8]])>,
        batch: &mut WriteBatch,
    ) -> Result<(Vec<Outcome>, Vec<ShardId>)> {
        self.touched.clear();
        let mut outcomes = Vec::new();

        for (index, commands) in entries {
            // The primary shard records the group's applied index, so it enters every entry. Other shards enter only
            // the entries that address them.
            self.open(self.primary).pending_batch()?.enter(index);
            for command in commands {
                outcomes.push(self.apply_command(index, command, batch)?);
            }
        }

        self.open(self.primary).invited.clear();
        Ok((outcomes, self.finish_batches(None, batch)?))
    }

    fn open(&mut self, shard: ShardId) -> &mut Shard {
        self.shards
            .shard(shard)
            .unwrap_or_else(|| panic!("INV-S2: {shard} was closed while its group's log was being applied"))
    }

    /// Appends the pending changes of the touched shards and of the primary shard to `batch`, and returns those shards.
    /// `within` is the index of the current entry if only some of its commands have been evaluated.
    fn finish_batches(&mut self, within: Option<u64>, batch: &mut WriteBatch) -> Result<Vec<ShardId>> {
        let all: Vec<_> = self.touched.iter().copied().chain([self.primary]).collect();
        // `batch` is shared with other groups and is written even if this one fails, so it gets all changes or none.
        let mut changes = WriteBatch::default();
        all.iter().try_for_each(|shard| self.open(*shard).finish_batch(within, &mut changes))?;
        batch.append(changes);
        Ok(all)
    }

    /// Decodes a command and evaluates it on its target shard, or each of its parts on the part's shard.
    fn apply_command(&mut self, index: u64, command: &[u8], batch: &mut WriteBatch) -> Result<Outcome> {
        let Command { version, hlc, body } = decode(command)?;
        let header = CommandHeader { format: version, hlc: Hlc(hlc) };
        let Some(Body::AppendParts(all)) = body else {
            let to = addressee(command).unwrap_or(self.primary);
            return self.dispatch(to, index, header, ApplyItem::Command(body), batch);
        };

        let mut outcomes = Vec::with_capacity(all.parts.len());
        for part in &all.parts {
            let item = ApplyItem::Part(Append::part(&all, part));
            outcomes.push(self.dispatch(ShardId(part.shard), index, header, item, batch)?);
        }
        Ok(Outcome { result: Some(outcome::Result::PartsAnswered(PartsAnswered { outcomes })) })
    }

    /// Evaluates `item` on shard `to`, and on the other shards that it names.
    fn dispatch(
        &mut self,
        to: ShardId,
        index: u64,
        header: CommandHeader,
        item: ApplyItem<'_>,
        batch: &mut WriteBatch,
    ) -> Result<Outcome> {
        let primary = self.primary;
        let joint = item.joint_shards(to);
        let ids = joint.as_deref().unwrap_or(std::slice::from_ref(&to));
        for id in ids {
            if !self.shards.shard(*id).is_some_and(|shard| *id == primary || shard.primary == Some(primary)) {
                return Ok(wrong_shard(format!("{id} is not in the group of {primary}")));
            }
        }

        let mut needs_write = false;
        for id in ids {
            if *id != primary {
                self.touched.insert(*id);
            }
            needs_write |= self.open(*id).enter_for(index, &item)?;
        }
        if needs_write {
            // Write all touched shards together, so that the primary's applied index is never ahead of theirs.
            self.finish_batches(Some(index), batch)?;
            // The caller confines a panic to this group, but a failed write has also lost the changes of the others.
            let write = AssertUnwindSafe(|| self.open(primary).engine.write(std::mem::take(batch)));
            catch_unwind(write).unwrap_or_else(|_| Err(Error::Engine("a write panicked".to_owned())))?;
        }

        match joint {
            Some(ids) => joint_commit::apply(&mut self.shards, &ids, header, item),
            None => self.open(to).apply_command(header, item),
        }
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Command> {
    let command = Command::decode(bytes).map_err(|error| Error::row("command", error))?;
    if command.version > FORMAT_VERSION {
        return Err(Error::NewerFormat { subject: "command", found: command.version, supported: FORMAT_VERSION });
    }
    Ok(command)
}
