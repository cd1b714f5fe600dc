//! Restored games. A restore first *stages* a game under a hidden name, so that its shards are placed and replicated
//! like any others while no client can reach them. One command then publishes all games of the restore.

use galoo_proto::{
    GameId, Hlc, RollupId, ShardId,
    limits::GAMES_MAX,
    meta::{
        FamilyRecord, GameRecord, LeaderboardsRecord, MetaOutcome, NextIds, PropertiesRecord, PublishGames,
        ResumeRetention, RollupRecord, SetUser, StageGame, rejection::Reason,
    },
    pipes::Pipe,
    topic::SYSTEM_GAME,
};
use prost::Message;

use super::{
    FAMILY, GAME, LEADERBOARDS, MetaState, NEXT, PROPERTIES, ROLLUP, RecordChange, key, members::shard_change,
    named_key, refused,
};

type Applied = (MetaOutcome, Vec<RecordChange>);

/// Returns whether a game is being restored and has not been published.
pub(super) fn is_staged(game: &GameRecord) -> bool {
    game.restored.as_ref().is_some_and(|restored| restored.staging_node != 0)
}

impl MetaState {
    /// Returns the games that are being restored. [`Self::games`] omits them.
    pub fn staged_games(&self) -> impl Iterator<Item = &GameRecord> {
        self.games.values().filter(|game| is_staged(game))
    }

    /// Returns the next ids that the cluster allocates.
    pub fn next_ids(&self) -> NextIds {
        self.next
    }

    /// Returns whether a restore has paused a game's retention.
    pub fn is_retention_paused(&self, game: GameId) -> bool {
        self.game_with_id(game)
            .and_then(|game| game.restored.as_ref())
            .is_some_and(|restored| restored.retention_paused)
    }

    /// Returns the current id of a game's shard that had the id `former` before a restore.
    pub fn restored_shard(&self, game: GameId, former: ShardId) -> Option<ShardId> {
        let shard = self.shards().find(|shard| shard.game == game.0 && shard.former_ids.contains(&former.0))?;
        Some(ShardId(shard.id))
    }

    pub(super) fn put_game(&mut self, game: GameRecord) -> RecordChange {
        let change = (key(GAME, game.name.as_bytes()), Some(game.encode_to_vec()));
        self.games.insert(game.name.clone(), game);
        change
    }

    /// Success has an empty outcome.
    pub(super) fn stage_game(&mut self, stage: StageGame) -> Applied {
        let (game, next) = (stage.game.unwrap_or_default(), stage.next.unwrap_or_default());
        let id = GameId(game.id);
        // Hidden names are random, so this is a duplicate command.
        if self.games.contains_key(&game.name) {
            return (MetaOutcome::default(), Vec::new());
        }
        let are_free = game.id >= self.next.game
            && stage.shards.iter().all(|shard| shard.id >= self.next.shard)
            && stage.first_rollup >= self.next.rollup;
        let shards = self.shards.len() + stage.shards.len();
        let shards_max = self.shards_max(game.replicas as usize);
        if !are_free {
            return refused(Reason::IdsTaken, 0, 0);
        } else if self.games.len() >= GAMES_MAX {
            return refused(Reason::TooManyGames, GAMES_MAX as u64, self.games.len() as u64);
        } else if shards > shards_max {
            return refused(Reason::TooManyShards, shards_max as u64, shards as u64);
        }
        let family = self.next.family.max(next.family);
        self.next = NextIds { game: id.0 + 1, shard: next.shard, rollup: next.rollup, family, ..self.next };
        let mut changes = vec![self.put_game(game), (NEXT.to_vec(), Some(self.next.encode_to_vec()))];
        for shard in stage.shards {
            changes.push(shard_change(&shard));
            self.shards.insert(ShardId(shard.id), shard);
        }
        for rollup in stage.rollups {
            let (rollup_id, record) = (rollup.id, RollupRecord { game: id.0, rollup: Some(rollup) });
            changes.push((key(ROLLUP, &rollup_id.to_be_bytes()), Some(record.encode_to_vec())));
            self.rollups.insert(RollupId(rollup_id), record);
        }
        for family in stage.families {
            let (family_key, record) =
                ((id, family.name.clone()), FamilyRecord { game: id.0, family: Some(family.clone()) });
            changes.push((named_key(FAMILY, &family_key), Some(record.encode_to_vec())));
            self.families.insert(family_key, family);
        }
        if let Some(declared) = stage.properties {
            let record = PropertiesRecord { game: id.0, declared: Some(declared.clone()) };
            changes.push((key(PROPERTIES, &id.0.to_be_bytes()), Some(record.encode_to_vec())));
            self.properties.insert(id, declared);
        }
        if let Some(declared) = stage.leaderboards {
            let record = LeaderboardsRecord { game: id.0, declared: Some(declared.clone()) };
            changes.push((key(LEADERBOARDS, &id.0.to_be_bytes()), Some(record.encode_to_vec())));
            self.leaderboards.insert(id, declared);
        }
        (MetaOutcome::default(), changes)
    }

    /// Publishes all games or none. Success has an empty outcome.
    pub(super) fn publish_games(&mut self, publish: PublishGames, now: Hlc) -> Applied {
        let mut games = Vec::new();
        for named in &publish.games {
            match self.game_with_id(GameId(named.id)) {
                Some(game) if is_staged(game) => games.push((game.clone(), named.name.clone())),
                Some(_) => return (MetaOutcome::default(), Vec::new()),
                None => return refused(Reason::GameUnknown, 0, named.id),
            }
        }
        let has_system_game = games.iter().any(|(_, name)| name == SYSTEM_GAME);
        if games.iter().any(|(_, name)| name != SYSTEM_GAME && self.games.contains_key(name)) {
            return refused(Reason::GameExists, 0, 0);
        } else if has_system_game && (self.topics().next().is_some() || self.pipes().next().is_some()) {
            return refused(Reason::TopicExists, 0, 0);
        }
        let mut changes = if has_system_game { self.drop_game(SYSTEM_GAME).1 } else { Vec::new() };
        for (mut game, name) in games {
            self.games.remove(&game.name);
            changes.push((key(GAME, game.name.as_bytes()), None));
            game.restored.get_or_insert_default().staging_node = 0;
            changes.push(self.put_game(GameRecord { name, ..game }));
        }
        // The system game stores records and checkpoints under the ids of their topics and pipes.
        if has_system_game {
            self.next.stream = self.next.stream.max(publish.next_stream);
            changes.push((NEXT.to_vec(), Some(self.next.encode_to_vec())));
            for topic in publish.topics {
                changes.extend(self.put_topic(topic, Vec::new()).1);
            }
        }
        for pipe in publish.pipes {
            let pipe = Pipe { paused: true, ..pipe };
            changes
                .extend(if has_system_game { self.put_pipe(pipe, Vec::new()) } else { self.create_pipe(pipe, now) }.1);
        }
        for user in publish.users {
            changes.extend(self.set_user(SetUser { user: Some(user), exists: Some(false), without_roles: true }).1);
        }
        for record in publish.api_keys {
            let created = Hlc::from_millis(record.created_ms);
            changes.extend(self.create_api_key(record, created).1);
        }
        for change in publish.access {
            changes.extend(self.change_access(change).1);
        }
        (MetaOutcome::default(), changes)
    }

    pub(super) fn resume_retention(&mut self, resume: &ResumeRetention) -> Applied {
        let Some(mut game) = self.game_with_id(GameId(resume.game)).filter(|game| !is_staged(game)).cloned() else {
            return refused(Reason::GameUnknown, 0, resume.game);
        };
        game.restored.iter_mut().for_each(|restored| restored.retention_paused = false);
        (MetaOutcome::default(), vec![self.put_game(game)])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use galoo_proto::meta::{
        MetaCommand, Restored, ShardRecord, meta_command::Body, meta_outcome, publish_games::Named,
    };

    use super::*;

    /// A meta state that checks its stored records after each command.
    #[derive(Default)]
    struct Stored(MetaState, BTreeMap<Vec<u8>, Vec<u8>>);

    impl Stored {
        fn apply(&mut self, body: Body) -> Option<Reason> {
            let command = MetaCommand { version: 8, hlc: 1, body: Some(body) };
            let (outcome, changes) = self.0.apply(&command.encode_to_vec()).unwrap();
            for (key, value) in changes {
                self.1.remove(&key);
                self.1.extend(value.map(|value| (key, value)));
            }
            let loaded = MetaState::load(self.1.iter().map(|(key, value)| (&key[..], &value[..]))).unwrap();
            assert_eq!(MetaState { version: self.0.version, ..loaded }, self.0);
            match outcome.result {
                Some(meta_outcome::Result::Rejected(rejection)) => Some(rejection.reason()),
                _ => None,
            }
        }
    }

    fn stage(name: &str, id: u64, shard: u64) -> Body {
        let restored = Some(Restored { staging_node: 1, retention_paused: true, ..Restored::default() });
        Body::StageGame(StageGame {
            game: Some(GameRecord { id, name: name.into(), restored, ..GameRecord::default() }),
            shards: vec![ShardRecord { id: shard, game: id, former_ids: vec![2], ..ShardRecord::default() }],
            first_rollup: 1,
            next: Some(NextIds { shard: shard + 1, rollup: 1, ..NextIds::default() }),
            ..StageGame::default()
        })
    }

    fn publish(id: u64) -> Body {
        Body::PublishGames(PublishGames { games: vec![Named { id, name: "sc2".into() }], ..PublishGames::default() })
    }

    #[test]
    fn a_staged_game_is_hidden_until_it_is_published() {
        let mut meta = Stored::default();
        assert_eq!(meta.apply(stage("_a", 5, 9)), None);
        assert_eq!(meta.apply(stage("_a", 5, 9)), None);
        assert_eq!(meta.apply(stage("_b", 6, 9)), Some(Reason::IdsTaken));
        assert_eq!(meta.apply(stage("_b", 6, 10)), None);
        assert_eq!((meta.0.games().count(), meta.0.staged_games().count()), (0, 2));

        assert_eq!(meta.apply(publish(5)), None);
        assert_eq!(meta.apply(publish(5)), None);
        assert_eq!(meta.apply(publish(6)), Some(Reason::GameExists));
        assert_eq!(meta.apply(publish(7)), Some(Reason::GameUnknown));
        assert_eq!(meta.0.games().map(|game| (game.id, &*game.name)).collect::<Vec<_>>(), [(5, "sc2")]);
        assert_eq!(meta.0.restored_shard(GameId(5), ShardId(2)), Some(ShardId(9)));

        assert!(meta.0.is_retention_paused(GameId(5)));
        assert_eq!(meta.apply(Body::ResumeRetention(ResumeRetention { game: 5 })), None);
        assert!(!meta.0.is_retention_paused(GameId(5)));
    }
}
