//! The relationship between a game and the games that were restored from its backups.

use crate::meta::GameRecord;

impl GameRecord {
    /// Returns the cluster and the id of this game, and of the game from whose backup it was restored.
    fn origins<'a>(&'a self, cluster_id: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
        let restored = self.restored.as_ref().map(|restored| (restored.cluster_id.as_str(), restored.game));
        restored.into_iter().chain([(cluster_id, self.id)])
    }

    /// Returns a number that no other game of the cluster has had: its id, or a random number after a restore.
    pub fn history_id(&self) -> u64 {
        self.restored.as_ref().map(|restored| restored.event_id_prefix).filter(|id| *id != 0).unwrap_or(self.id)
    }

    /// Returns the id of the created game from which this one descends through any number of restores, or its own id.
    /// Returns 0 if a release that did not record it has restored the game.
    pub fn root_game(&self) -> u64 {
        self.restored.as_ref().map_or(self.id, |restored| restored.root_game)
    }

    /// Returns the name under which the game hashes a keyed transaction. A restore under another name keeps it, so that
    /// a repeated request still matches its first attempt.
    pub fn hashed_name(&self) -> &str {
        self.restored
            .as_ref()
            .map(|restored| &restored.hashed_name)
            .filter(|name| !name.is_empty())
            .unwrap_or(&self.name)
    }

    /// Returns whether two games, each in its cluster, are the same, or one was restored from the other, or both from a
    /// third.
    pub fn shares_origin(&self, cluster_id: &str, other: &Self, other_cluster_id: &str) -> bool {
        self.origins(cluster_id).any(|origin| other.origins(other_cluster_id).any(|other| other == origin))
    }
}
