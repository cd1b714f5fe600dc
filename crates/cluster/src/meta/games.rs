//! Creating a game with its shards, and changing its settings.

use std::collections::BTreeSet;

use galoo_proto::{
    GameId, Hlc, NodeId, ShardId, TokenRange,
    limits::{GAMES_MAX, REPLICAS_MAX},
    meta::{
        AlterGame, ConfigureGame, CreateGame, GameRecord, GroupNodes, MetaOutcome, NextIds, NodeRecord, NodeState,
        SetGameReplicas, ShardRecord, meta_outcome, rejection::Reason,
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
    pub(super) fn create_game(
        &mut self,
        create: CreateGame,
        placement: &[GroupNodes],
        wanted_replicas: u32,
    ) -> Applied {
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
        let game = GameRecord { id: id.0, name, shards, replicas: copies, wanted_replicas, ..Default::default() };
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
        if let Some(retention_ms) = alter.events_retention_ms {
            if forbids_retention(&game, retention_ms) {
                return refused(Reason::GameIsProtected, 0, 0);
            }
            (game.events_retention_ms, game.retention_starts_ms) = (retention_ms, 0);
        }
        game.event_id_window_ms = alter.event_id_window_ms.unwrap_or(game.event_id_window_ms);
        self.store_game(game)
    }

    pub(super) fn configure_game(&mut self, configure: ConfigureGame, now: Hlc) -> Applied {
        let Some(mut game) = self.games.get(&configure.game).cloned() else {
            return refused(Reason::GameUnknown, 0, 0);
        };
        if let Some(retention_ms) = configure.delayed_retention_ms {
            if forbids_retention(&game, retention_ms) {
                return refused(Reason::GameIsProtected, 0, 0);
            }
            // A script that repeats its command must not postpone the start for ever.
            if retention_ms != game.events_retention_ms {
                game.retention_starts_ms = now.millis().saturating_add(configure.retention_delay_ms);
            }
            game.events_retention_ms = retention_ms;
        }
        game.protected = configure.protected.unwrap_or(game.protected);
        game.leader_zone = configure.leader_zone.unwrap_or(game.leader_zone);
        self.store_game(game)
    }

    pub(super) fn set_game_replicas(&mut self, set: &SetGameReplicas) -> Applied {
        let Some(mut game) = self.games.get(&set.game).cloned() else { return refused(Reason::GameUnknown, 0, 0) };
        if !(1..=REPLICAS_MAX).contains(&(set.replicas as usize)) {
            return refused(Reason::ReplicasInvalid, REPLICAS_MAX as u64, set.replicas.into());
        }
        if !set.is_default {
            game.wanted_replicas = 0;
        }
        if !(set.is_default && game.maintains_replicas) || set.replicas <= game.wanted_replicas {
            game.replicas = set.replicas;
            game.maintains_replicas = true;
        }
        self.store_game(game)
    }
}

/// Returns whether a game is protected from a new retention of its events. 0 means forever.
fn forbids_retention(game: &GameRecord, retention_ms: u64) -> bool {
    let is_shorter = retention_ms != 0 && (game.events_retention_ms == 0 || retention_ms < game.events_retention_ms);
    game.protected && is_shorter
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{DropGame, SetHistoryRetention, meta_command::Body};

    use super::{
        super::tests::{of_one_node, reason},
        *,
    };

    fn configure(change: ConfigureGame) -> Body {
        Body::ConfigureGame(ConfigureGame { game: "g".into(), ..change })
    }

    fn retention(retention_ms: u64) -> Body {
        Body::AlterGame(AlterGame { name: "g".into(), events_retention_ms: Some(retention_ms), ..Default::default() })
    }

    fn delayed(retention_ms: u64, retention_delay_ms: u64) -> Body {
        configure(ConfigureGame { delayed_retention_ms: Some(retention_ms), retention_delay_ms, ..Default::default() })
    }

    fn create() -> Body {
        Body::CreateGame(CreateGame { name: "g".into(), shards: 1, replicas: 1, groups: 0 })
    }

    #[test]
    fn a_protected_game_refuses_a_drop_and_shorter_retentions() {
        let (mut state, mut apply) = of_one_node();
        let protect = |protected| configure(ConfigureGame { protected: Some(protected), ..Default::default() });
        let history = |retention_ms| Body::SetHistoryRetention(SetHistoryRetention { game: "g".into(), retention_ms });
        let drop = || Body::DropGame(DropGame { name: "g".into() });
        let refusal = Some(Reason::GameIsProtected);
        for (command, expected) in [
            (create(), None),
            (retention(5_000), None),
            (history(5_000), None),
            (protect(true), None),
            (drop(), refusal),
            (retention(4_000), refusal),
            (delayed(4_000, 1), refusal),
            (history(4_000), refusal),
            (history(0), refusal),
            (retention(5_000), None),
            (history(6_000), None),
            (retention(0), None),
            (retention(9_000), refusal),
            (protect(false), None),
            (drop(), None),
        ] {
            assert_eq!(reason(&apply(&mut state, command.clone())), expected, "{command:?}");
        }
    }

    #[test]
    fn a_delayed_retention_keeps_its_start_until_the_retention_is_set_again() {
        let (mut state, mut apply) = of_one_node();
        apply(&mut state, create());
        for (command, starts_ms) in
            [(delayed(1_000, 70), 70), (delayed(1_000, 80), 70), (delayed(2_000, 90), 90), (retention(2_000), 0)]
        {
            apply(&mut state, command);
            assert_eq!(state.game("g").expect("exists").retention_starts_ms, starts_ms);
        }
    }
}
