//! A group's log, applied: each command goes to the shard that it names, each part of a batch to its own.
//!
//! Entries are *worked out* first, and answered with that: the log has them, and they come to the same end after any crash. What they change is
//! *staged* when the caller wants it to be read, at once or many entries later. A shard then writes its state, its events and its producers once,
//! however many parts it got.
//!
//! The group's first shard says how far the log is applied, and is never written without the others (INV-S2).

use std::{collections::BTreeSet, iter};

use galoo_proto::{
    Hlc, ShardId,
    append::Append,
    command::{Command, Outcome, PartsAnswered, outcome},
};
use prost::Message;

use super::{FORMAT_VERSION, Shard, addressee, elsewhere, turn::Order};
use crate::{Error, Result, engine::WriteBatch};

/// Where shards are open, of whichever groups.
pub trait Shards {
    /// The shard with a number.
    fn shard(&mut self, id: ShardId) -> Option<&mut Shard>;
}

impl Shards for &mut Shard {
    fn shard(&mut self, id: ShardId) -> Option<&mut Shard> {
        (self.state.shard == id.0).then_some(&mut **self)
    }
}

/// The shards that share a log.
pub struct Group<S> {
    first: ShardId,
    shards: S,
}

impl<S: Shards> Group<S> {
    /// The group that has the number of one of these shards.
    pub fn new(first: ShardId, shards: S) -> Self {
        Self { first, shards }
    }

    /// Works out committed entries behind the last ones, and returns the outcome of each command. Nothing of it is read until it is
    /// [staged](Self::stage) and written; but where a command needs that, or a shard has more than [`super::STAGED_BYTES_MAX`], all before it is
    /// written here, with what is in the batch.
    ///
    /// A command that took effect before a crash, of an entry that did not as a whole, has an empty outcome: nobody waits for it any more.
    /// An entry that takes a shard into the group ([`super::joiner`]) is the last one before a write.
    ///
    /// # Errors
    /// Any error stops the group: the entry may be read by a later version or on a healthy disk, never skipped.
    pub fn work_out<'c>(
        &mut self,
        entries: impl IntoIterator<Item = (u64, &'c [&'c [u8]])>,
        batch: &mut WriteBatch,
    ) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for (index, commands) in entries {
            self.open(self.first).turn()?.enter(index);
            for command in commands {
                outcomes.push(self.take(index, command, batch)?);
            }
        }
        Ok(outcomes)
    }

    /// Puts all that is worked out behind what is in the batch, and returns the shards that had something to do.
    ///
    /// # Errors
    /// As [`Self::work_out`]. A batch that is not written before more is worked out stops the group too.
    pub fn stage(&mut self, batch: &mut WriteBatch) -> Result<Vec<ShardId>> {
        let first = self.open(self.first);
        first.invited.clear();
        let fellows = std::mem::take(&mut first.unstaged);
        self.end_turns(fellows, None, batch)
    }

    fn open(&mut self, shard: ShardId) -> &mut Shard {
        self.shards.shard(shard).unwrap_or_else(|| panic!("INV-S2: {shard} is closed while its group is applied"))
    }

    /// Ends the turns of some fellows and of the first shard, perhaps within an entry; returns them all.
    fn end_turns(
        &mut self,
        fellows: BTreeSet<ShardId>,
        within: Option<u64>,
        batch: &mut WriteBatch,
    ) -> Result<Vec<ShardId>> {
        let all: Vec<_> = fellows.into_iter().chain(iter::once(self.first)).collect();
        all.iter().try_for_each(|shard| self.open(*shard).end_turn(within, batch))?;
        Ok(all)
    }

    fn take(&mut self, index: u64, command: &[u8], batch: &mut WriteBatch) -> Result<Outcome> {
        let Some(append) = Append::read(command).map_err(|error| Error::row("command", error))? else {
            let Command { version, hlc, body } =
                Command::decode(command).map_err(|error| Error::row("command", error))?;
            check_format(version)?;
            return self.hand_to(self.addressee(command), index, Hlc(hlc), Order::Command(body), batch);
        };
        check_format(append.version)?;
        let mut outcomes = Vec::with_capacity(append.parts().len());
        for part in append.parts() {
            let order = Order::Part(&append, part);
            match part.shard {
                Some(shard) => outcomes.push(self.hand_to(shard, index, append.hlc, order, batch)?),
                None => return self.hand_to(self.addressee(command), index, append.hlc, order, batch),
            }
        }
        Ok(Outcome { result: Some(outcome::Result::PartsAnswered(PartsAnswered { outcomes })) })
    }

    fn addressee(&self, command: &[u8]) -> ShardId {
        addressee(command).unwrap_or(self.first)
    }

    fn hand_to(
        &mut self,
        to: ShardId,
        index: u64,
        hlc: Hlc,
        order: Order<'_>,
        batch: &mut WriteBatch,
    ) -> Result<Outcome> {
        let first = self.first;
        let Some(shard) = self.shards.shard(to).filter(|shard| to == first || shard.first == Some(first)) else {
            return Ok(elsewhere(format!("{to} is not in the group of {first}")));
        };
        let bytes_max = shard.staged_bytes_max;
        let turn = shard.turn()?;
        let is_listed = to == first || turn.is_begun();
        if turn.entered() != index {
            turn.enter(index);
        }
        if turn.is_to_be_written_before(&order, bytes_max) {
            let fellows = self.open(first).unstaged.clone();
            self.end_turns(fellows, Some(index), batch)?;
            self.open(first).engine.write(std::mem::take(batch))?;
            return self.open(to).take(hlc, order);
        }
        let outcome = shard.take(hlc, order);
        if !is_listed {
            self.open(first).unstaged.insert(to);
        }
        outcome
    }
}

fn check_format(found: u32) -> Result<()> {
    if found > FORMAT_VERSION {
        Err(Error::NewerFormat { what: "command", found, known: FORMAT_VERSION })
    } else {
        Ok(())
    }
}
