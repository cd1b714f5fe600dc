//! The deliberate transaction bugs that alter stored rows.
//!
//! Every replica makes the same change at the same log index. The replicas therefore agree, and only the checks of the
//! transaction workloads can detect the bug.

use galoo_consensus::{GroupId, entry};
use galoo_proto::{
    command::{Command, command::Body},
    record::ShardState,
};
use galoo_storage::{
    engine::{Family, WriteBatch},
    key,
    shard::Child,
};
use prost::Message;

use crate::sim::{Bug, node::Node};

/// The tag that follows the keyspace in the key of a transaction record. [`key`] documents the layout.
const RECORD_TAG: u8 = 0x0b;

fn set_lock_count(state: &mut ShardState, locks: u32) {
    if let Some(transactions) = &mut state.transactions {
        transactions.locks = locks;
    }
}

fn has_only_mutates(data: &[u8]) -> bool {
    let commands = entry::commands(data).expect("the entry has a known version");
    let is_mutate =
        |command: &[u8]| matches!(Command::decode(command), Ok(Command { body: Some(Body::Mutate(_)), .. }));
    !commands.is_empty() && commands.into_iter().all(is_mutate)
}

impl Bug {
    /// Returns whether the bug acts between two entries, which must therefore be applied separately.
    pub(crate) fn acts_between_entries(self) -> bool {
        matches!(self, Self::HomeForgetsRecords | Self::HomeForgetsFence | Self::MutateIgnoresLocks)
    }
}

impl Node {
    /// Alters a group's primary shard before it applies the entry `data`. A new leader's first entry is empty.
    ///
    /// Returns the number of locks to pass to [`Self::restore_locks`] after the entry, if they were hidden.
    pub(crate) fn alter_transactions(&mut self, bug: Bug, group: GroupId, data: &[u8]) -> Option<u32> {
        let shard = self.shard(group).filter(|_| bug.acts_between_entries())?;
        let (keyspace, transactions) = (shard.keyspace(), shard.state().transactions?);
        match bug {
            Bug::HomeForgetsRecords if data.is_empty() => {
                let mut prefix = keyspace.0.to_be_bytes().to_vec();
                prefix.push(RECORD_TAG);
                let mut batch = WriteBatch::default();
                batch.delete_range(Family::Producers, key::prefix_range(prefix));
                self.disk.engine.write(batch).expect("engine write succeeds");
            }
            Bug::HomeForgetsFence if data.is_empty() => {
                self.edit_state(group, |state| state.transactions.get_or_insert_default().fence = 0);
            }
            Bug::MutateIgnoresLocks if transactions.locks > 0 && has_only_mutates(data) => {
                self.edit_state(group, |state| set_lock_count(state, 0));
                return Some(transactions.locks);
            }
            _ => {}
        }
        None
    }

    pub(crate) fn restore_locks(&mut self, group: GroupId, locks: u32) {
        self.edit_state(group, |state| set_lock_count(state, locks));
    }

    /// Drops the locks of a child shard that has not applied an entry of its own, for `Bug::SplitLosesIntents`.
    pub(crate) fn drop_locks_of_child(&self, child: &Child) {
        self.disk.edit_state(child.keyspace, |state| {
            if state.applied == child.index {
                set_lock_count(state, 0);
            }
        });
    }
}
