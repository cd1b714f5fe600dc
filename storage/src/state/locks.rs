//! The lock table: the players of a shard that have a prepared transaction.
//!
//! The table is one row, which an apply batch rewrites at most once. Readers therefore list the locks with one lookup,
//! instead of scanning past the tombstones of released ones.

use galoo_proto::{
    Keyspace, Token, TokenRange,
    command::{Lock, Outcome, TransactionId, outcome},
    limits::LOCKS_MAX,
    record::{self, locks::Entry},
};
use prost::Message;

use crate::{
    Result,
    engine::{Family, Reader, WriteBatch},
    key,
    shard::decoded,
};

/// Reads the locks of the shard in `keyspace`, whose state is `state`.
pub(crate) fn read_locks(reader: &dyn Reader, keyspace: Keyspace, state: &record::ShardState) -> Result<record::Locks> {
    if state.transactions.is_none_or(|transactions| transactions.locks == 0) {
        return Ok(record::Locks::default());
    }
    Ok(decoded("locks", reader.get(Family::Producers, &key::locks(keyspace))?)?.unwrap_or_default())
}

fn locked(entry: &Entry) -> Outcome {
    Outcome { result: Some(outcome::Result::Locked(entry.lock.unwrap_or_default())) }
}

/// The apply thread's copy of the lock table.
pub(crate) struct LockTable {
    locks: record::Locks,
    changed: bool,
}

impl LockTable {
    pub(crate) fn read(reader: &dyn Reader, keyspace: Keyspace, state: &record::ShardState) -> Result<Self> {
        Ok(Self { locks: read_locks(reader, keyspace, state)?, changed: false })
    }

    /// Returns the outcome for a command that needs `players`, if one of them is locked.
    pub(crate) fn conflict<'a>(&self, players: impl IntoIterator<Item = &'a str>) -> Option<Outcome> {
        let lock_of = |player| self.locks.entries.iter().find(|entry| entry.player_id == player);
        players.into_iter().find_map(lock_of).map(locked)
    }

    /// Returns the oldest lock as a conflict if the table cannot take `more` locks.
    pub(super) fn overflow(&self, more: usize) -> Option<Outcome> {
        self.locks.entries.first().filter(|_| self.locks.entries.len() + more > LOCKS_MAX).map(locked)
    }

    /// Returns the HLC of the oldest prepare that holds a lock.
    pub(crate) fn oldest(&self) -> Option<u64> {
        Some(self.locks.entries.first()?.lock?.prepared_at)
    }

    /// Returns the locked players.
    pub(crate) fn players(&self) -> impl Iterator<Item = &str> {
        self.locks.entries.iter().map(|entry| entry.player_id.as_str())
    }

    /// Returns whether an attempt has a lock.
    pub(crate) fn holds(&self, id: TransactionId) -> bool {
        self.locks.entries.iter().any(|entry| entry.lock.is_some_and(|lock| lock.id == Some(id)))
    }

    pub(super) fn acquire(&mut self, player: &str, lock: Lock) {
        let lock = Some(Lock { token: Token::of(player).0, ..lock });
        self.locks.entries.push(Entry { lock, player_id: player.to_owned() });
        self.changed = true;
    }

    /// Removes the locks of one attempt and returns them in the order of acquisition.
    pub(crate) fn release(&mut self, id: TransactionId) -> Vec<Entry> {
        let is_held = |entry: &mut Entry| entry.lock.is_some_and(|lock| lock.id == Some(id));
        let released: Vec<_> = self.locks.entries.extract_if(.., is_held).collect();
        self.changed |= !released.is_empty();
        released
    }

    /// Keeps only the locks in `range`, for one side of a split.
    pub(crate) fn retain(&mut self, range: TokenRange) {
        self.changed |= !self.locks.entries.is_empty();
        self.locks.entries.retain(|entry| range.contains(Token::of(&entry.player_id)));
    }

    /// Adds the table to `batch` and its size to `state`, if it has changed.
    pub(crate) fn stage(&mut self, keyspace: Keyspace, state: &mut record::ShardState, batch: &mut WriteBatch) {
        if std::mem::take(&mut self.changed) {
            let count = u32::try_from(self.locks.entries.len()).unwrap_or(u32::MAX);
            state.transactions.get_or_insert_default().locks = count;
            batch.put(Family::Producers, key::locks(keyspace), self.locks.encode_to_vec());
        }
    }
}
