//! Shards of one group: they share its log, its leader and its replicas, and nothing else.
//!
//! A group has the number of its first shard, whose state says how far the log is applied; beside it stands where the others are on this
//! node. Those are handed only what is for them, so that one to which nobody writes costs nothing.

use galoo_proto::{GameId, Keyspace, ShardId, TokenRange, record};
use prost::{
    Message,
    encoding::{DecodeContext, decode_key, decode_varint, encode_varint, skip_field},
};

use super::{Shard, decode_state};
use crate::{
    Error, Result,
    engine::{Direction, Family, Reader, WriteBatch},
    key,
};

/// Of a command, which does not know it.
const SHARD_FIELD: u32 = 3;

/// Names the shard behind an encoded command that it is for: a later value of a field wins.
pub fn address(command: &mut Vec<u8>, shard: ShardId) {
    encode_varint((SHARD_FIELD << 3).into(), command);
    encode_varint(shard.0, command);
}

/// What stands behind the last key of a field in an encoded command: its value, and the rest. Of all others only lengths are read.
pub(super) fn last(mut command: &[u8], field: u32) -> Option<&[u8]> {
    let mut found = None;
    while !command.is_empty() {
        let (at, kind) = decode_key(&mut command).ok()?;
        if at == field {
            found = Some(command);
        }
        skip_field(kind, at, &mut command, DecodeContext::default()).ok()?;
    }
    found
}

/// The shard that a command names, if it does.
pub fn addressee(command: &[u8]) -> Option<ShardId> {
    let named = decode_varint(&mut last(command, SHARD_FIELD)?).ok()?;
    (named != 0).then_some(ShardId(named))
}

/// A shard in the group of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColocatedShard {
    /// The shard.
    pub shard: ShardId,
    /// Where it is.
    pub keyspace: Keyspace,
    /// The tokens of its players when it began.
    pub range: TokenRange,
}

impl ColocatedShard {
    /// Has the shard be in the group of the one in a keyspace.
    pub fn put(&self, first: Keyspace, batch: &mut WriteBatch) {
        batch.put(Family::Meta, key::colocated_shard(first, self.shard), self.row());
    }

    pub(super) fn row(&self) -> Vec<u8> {
        record::Fellow { keyspace: self.keyspace.0, range: Some(self.range.into()) }.encode_to_vec()
    }
}

/// Reads which shards are in the group of the one in a keyspace, beside that one.
pub fn read_colocated(reader: &dyn Reader, first: Keyspace) -> Result<Vec<ColocatedShard>> {
    let range = key::colocated_shards(first);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut colocated_shards = Vec::new();
    while let Some((key, value)) = rows.next()? {
        let row = record::Fellow::decode(value).map_err(|error| Error::row("co-located shard", error))?;
        let (keyspace, range) = (Keyspace(row.keyspace), row.range.unwrap_or_default().into());
        colocated_shards.push(ColocatedShard { shard: key::named_shard(key)?, keyspace, range });
    }
    Ok(colocated_shards)
}

impl Shard {
    /// Opens the other shards of the group that has this one's number, but for those that are open.
    ///
    /// One that has no state yet is given its first: it can be read, as empty, long before an entry has something for it.
    pub fn open_colocated(&self, is_open: impl Fn(ShardId) -> bool) -> Result<Vec<Self>> {
        let mut colocated_shards = read_colocated(self.engine.as_ref(), self.keyspace)?;
        colocated_shards.retain(|colocated_shard| !is_open(colocated_shard.shard));
        let keys: Vec<_> =
            colocated_shards.iter().map(|colocated_shard| key::state(colocated_shard.keyspace)).collect();
        let (mut opened, mut first_states) = (Vec::with_capacity(colocated_shards.len()), WriteBatch::default());
        for (colocated_shard, row) in colocated_shards.into_iter().zip(self.engine.get_many(Family::Meta, &keys)?) {
            let (engine, files, game) = (self.engine.clone(), self.files.clone(), GameId(self.state.game));
            let shard = Self::of_state(engine, files, colocated_shard, game, decode_state(row.as_deref())?)?;
            if row.is_none() {
                first_states.put(Family::Meta, key::state(colocated_shard.keyspace), shard.state.encode_to_vec());
            }
            opened.push(Self { first: Some(ShardId(self.state.shard)), ..shard });
        }
        if !first_states.is_empty() {
            self.engine.write(first_states)?;
        }
        Ok(opened)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::command::{Command, Seal, command::Body};

    use super::*;

    #[test]
    fn a_command_names_its_shard_behind_the_rest() {
        let command = Command { version: 1, hlc: 7, body: Some(Body::Seal(Seal { chunk: 9 })) };
        let mut encoded = command.encode_to_vec();
        assert_eq!(addressee(&encoded), None);
        address(&mut encoded, ShardId(5));
        address(&mut encoded, ShardId(300));
        assert_eq!(addressee(&encoded), Some(ShardId(300)), "the last one counts");
        assert_eq!(Command::decode(encoded.as_slice()), Ok(command));
        encoded.pop();
        assert_eq!(addressee(&encoded), None, "it is torn");
    }
}
