//! Co-located shards: shards that share a Raft group's log, leader and replicas, and nothing else.
//!
//! A group has the id of its primary shard. The primary's state records the group's applied index, and its keyspace
//! lists the local keyspaces of the other shards. Those receive only the commands addressed to them.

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

/// The protobuf field number of the target shard in an encoded command. The `Command` message does not declare it.
const SHARD_FIELD: u32 = 3;

/// Appends the target shard to an encoded command. This overrides an earlier target, because the last value of a
/// protobuf field wins.
pub fn address(command: &mut Vec<u8>, shard: ShardId) {
    encode_varint((SHARD_FIELD << 3).into(), command);
    encode_varint(shard.0, command);
}

/// Returns the bytes after the last key of `field` in an encoded command: its value and everything that follows. Other
/// fields are skipped without being decoded.
pub(crate) fn last(mut command: &[u8], field: u32) -> Option<&[u8]> {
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

/// Returns the target shard of an encoded command, if it has one.
pub fn addressee(command: &[u8]) -> Option<ShardId> {
    let named = decode_varint(&mut last(command, SHARD_FIELD)?).ok()?;
    (named != 0).then_some(ShardId(named))
}

/// A shard that belongs to another shard's Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColocatedShard {
    /// The shard's id.
    pub shard: ShardId,
    /// The keyspace that holds the shard on this node.
    pub keyspace: Keyspace,
    /// The shard's initial token range.
    pub range: TokenRange,
}

impl ColocatedShard {
    /// Adds the shard to the group whose primary shard is in keyspace `first`.
    pub fn put(&self, first: Keyspace, batch: &mut WriteBatch) {
        batch.put(Family::Meta, key::colocated_shard(first, self.shard), self.row());
    }

    pub(crate) fn row(&self) -> Vec<u8> {
        record::Fellow { keyspace: self.keyspace.0, range: Some(self.range.into()) }.encode_to_vec()
    }
}

/// Reads the co-located shards of the group whose primary shard is in keyspace `first`.
pub fn read_colocated(reader: &dyn Reader, first: Keyspace) -> Result<Vec<ColocatedShard>> {
    let range = key::colocated_shards(first);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut colocated_shards = Vec::new();
    while let Some((key, value)) = rows.next()? {
        let row = record::Fellow::decode(value).map_err(|error| Error::row("co-located shard", error))?;
        let keyspace = Keyspace(row.keyspace);
        let range = row.range.unwrap_or_default().into();
        colocated_shards.push(ColocatedShard { shard: key::named_shard(key)?, keyspace, range });
    }
    Ok(colocated_shards)
}

impl Shard {
    /// Opens the co-located shards of the group whose primary is this shard, except those for which `is_open` is true.
    ///
    /// Writes the initial state of a shard that has none, so that it can be read as empty before it receives a command.
    pub fn open_colocated(&self, is_open: impl Fn(ShardId) -> bool) -> Result<Vec<Self>> {
        let mut colocated_shards = read_colocated(self.engine.as_ref(), self.keyspace)?;
        colocated_shards.retain(|colocated_shard| !is_open(colocated_shard.shard));
        let keys: Vec<_> =
            colocated_shards.iter().map(|colocated_shard| key::state(colocated_shard.keyspace)).collect();
        let mut opened = Vec::with_capacity(colocated_shards.len());
        let mut first_states = WriteBatch::default();
        for (colocated_shard, row) in colocated_shards.into_iter().zip(self.engine.get_many(Family::Meta, &keys)?) {
            let engine = self.engine.clone();
            let files = self.files.clone();
            let game = GameId(self.state.game);
            let shard = Self::of_state(engine, files, colocated_shard, game, decode_state(row.as_deref())?)?;
            if row.is_none() {
                first_states.put(Family::Meta, key::state(colocated_shard.keyspace), shard.state.encode_to_vec());
            }
            opened.push(Self { primary: Some(ShardId(self.state.shard)), ..shard });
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
    fn the_target_shard_is_the_last_field_of_a_command() {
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
