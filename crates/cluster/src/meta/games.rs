//! Creating a game with its shards, and changing its settings.

use std::collections::BTreeSet;

use galoo_proto::{
    GameId, NodeId, ShardId, TokenRange,
    limits::{GAMES_MAX, REPLICAS_MAX},
    meta::{
        AlterGame, CreateGame, GameRecord, GroupNodes, MetaOutcome, NextIds, NodeRecord, NodeState, SetGameReplicas,
        ShardRecord, meta_outcome, rejection::Reason,
    },
};
use prost::Message;

use super::{MetaState, NEXT, RecordChange, members::shard_change, refused};
use crate::FIRST_SHARD;

type Applied = (MetaOutcome, Vec<RecordChange>);

impl MetaState {
    fn store_game(&mut self, game: GameRecord) -> Applied {
        let change = self.put_game(game.clone());
        (MetaOutcome { result: Some(meta_outcome::Result::Game(game)) }, vec![change])
    }

    /// Creates a game whose groups have the nodes in `placement`, which repeats if it is too short. Without a
    /// placement, the groups go round robin over the active nodes.
    pub(super) fn create_game(&mut self, create: CreateGame, placement: &[GroupNodes]) -> Applied {
        if self.games.contains_key(&create.name) {
            return refused(Reason::GameExists, 0, 0);
        }
        if self.games.len() >= GAMES_MAX {
            return refused(Reason::TooManyGames, GAMES_MAX as u64, self.games.len() as u64);
        }
        let replicas = create.replicas as usize;
        let active = self.nodes.values().filter(|node| node.state() == NodeState::NodeActive);
        let nodes: Vec<u64> = active.map(|node| node.id).collect();
        if replicas > nodes.len() {
            return refused(Reason::TooFewNodes, create.replicas.into(), nodes.len() as u64);
        }
        let shards = self.shards.len() + create.shards as usize;
        let shards_max = self.shards_max(replicas);
        if shards > shards_max {
            return refused(Reason::TooManyShards, shards_max as u64, shards as u64);
        }
        // The proposer chose the nodes from an earlier state.
        let is_active = |node: &&u64| self.node(NodeId(**node)).map(NodeRecord::state) == Some(NodeState::NodeActive);
        let is_valid = |group: &GroupNodes| {
            group.nodes.len() == replicas
                && group.nodes.iter().filter(is_active).collect::<BTreeSet<_>>().len() == replicas
        };
        if !placement.iter().all(is_valid) {
            return refused(Reason::ReplicasChanged, 0, 0);
        }

        let id = GameId(self.next.game.max(1));
        let first = self.next.shard.max(FIRST_SHARD.0);
        let CreateGame { name, shards, replicas: copies, .. } = create;
        let game = GameRecord { id: id.0, name, shards, replicas: copies, ..Default::default() };
        let (outcome, mut changes) = self.store_game(game);

        // Adjacent shards share a group, and the groups are of roughly equal size.
        let groups = if create.groups == 0 { create.shards } else { create.groups.min(create.shards) }.max(1) as usize;
        let together = (create.shards as usize).div_ceil(groups);
        for (index, range) in TokenRange::cut(create.shards).into_iter().enumerate() {
            let number = index / together;
            let voters = match number.checked_rem(placement.len()) {
                Some(position) => placement[position].nodes.clone(),
                None => (0..replicas).map(|replica| nodes[(number + replica) % nodes.len()]).collect(),
            };
            let shard = first + index as u64;
            let group = if index % together == 0 { 0 } else { shard - (index % together) as u64 };
            let TokenRange { start, end } = range;
            let record = ShardRecord { id: shard, game: id.0, start, end, voters, group, ..Default::default() };
            changes.push(shard_change(&record));
            self.shards.insert(ShardId(shard), record);
        }
        self.next = NextIds { game: id.0 + 1, shard: first + u64::from(create.shards), ..self.next };
        changes.push((NEXT.to_vec(), Some(self.next.encode_to_vec())));
        (outcome, changes)
    }

    pub(super) fn alter_game(&mut self, alter: &AlterGame) -> Applied {
        let Some(mut game) = self.games.get(&alter.name).cloned() else { return refused(Reason::GameUnknown, 0, 0) };
        game.events_retention_ms = alter.events_retention_ms.unwrap_or(game.events_retention_ms);
        game.event_id_window_ms = alter.event_id_window_ms.unwrap_or(game.event_id_window_ms);
        self.store_game(game)
    }

    pub(super) fn set_game_replicas(&mut self, set: &SetGameReplicas) -> Applied {
        let Some(mut game) = self.games.get(&set.game).cloned() else { return refused(Reason::GameUnknown, 0, 0) };
        if !(1..=REPLICAS_MAX).contains(&(set.replicas as usize)) {
            return refused(Reason::ReplicasInvalid, REPLICAS_MAX as u64, set.replicas.into());
        }
        if !(set.is_default && game.maintains_replicas) {
            game.replicas = set.replicas;
            game.maintains_replicas = true;
        }
        self.store_game(game)
    }
}
