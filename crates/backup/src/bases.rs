//! Finds the stored snapshots with which the copy of a Raft group may share objects.
//!
//! A backup shares objects only with the newest complete backup, which retention never deletes, and with its own
//! earlier attempts. It writes new objects to its own directory. Retention therefore cannot delete an object that a
//! running backup has found, however long a deposed coordinator delays the deletion.

use std::collections::{BTreeMap, HashMap};

use galoo_proto::{Token, TokenRange, backup::Job};
use tracing::warn;

use crate::{
    Result,
    format::{Group, OBJECTS, ObjectRef, Snapshot},
    repository::Repository,
};

/// A snapshot whose objects are all stored.
struct Base {
    ranges: Vec<TokenRange>,
    index: ObjectRef,
}

/// The snapshots that a backup may share objects with.
#[derive(Default)]
pub(crate) struct Bases {
    by_game: HashMap<u64, Vec<Base>>,
    /// The replica from which the previous backup read each group.
    pub(crate) previous_nodes: HashMap<u64, u64>,
    /// Whether another coordinator has uploaded objects of this backup.
    pub(crate) is_resumed: bool,
}

impl Bases {
    /// Lists the repository and reads the indexes of the newest backup.
    pub(crate) async fn load(repository: &Repository, job: &Job) -> Result<Self> {
        let mut files = repository.files(OBJECTS).await?;
        let own = files.split_off(&format!("{OBJECTS}/{:020}", job.id));
        let mut bases = Self { is_resumed: !own.is_empty(), ..Self::default() };
        if let Some(previous) = repository.backup_ids().await?.pop().filter(|_| !job.full) {
            match bases.add_backup(repository, previous, &files).await {
                Err(error) if error.is_corruption() => warn!(previous, %error, "the previous backup is damaged"),
                added => added?,
            }
        }
        Ok(bases)
    }

    async fn add_backup(&mut self, repository: &Repository, id: u64, files: &BTreeMap<String, u64>) -> Result<()> {
        let is_present = |object: &ObjectRef| files.get(&object.name()) == Some(&object.stored_bytes);
        let manifest = repository.manifest(id).await?;
        if manifest.key != repository.key_id() {
            // The new backup must not depend on the old key.
            return Ok(());
        }
        for group in manifest.groups {
            self.previous_nodes.insert(group.id, group.node);
            let snapshot = repository.snapshot(&group).await?;
            if snapshot.objects().all(is_present) {
                self.add(&group, &snapshot);
            }
        }
        Ok(())
    }

    /// Adds a snapshot that is completely stored.
    pub(crate) fn add(&mut self, group: &Group, snapshot: &Snapshot) {
        let ranges = snapshot.keyspaces.iter().map(|keyspace| keyspace.state.range.unwrap_or_default().into());
        let base = Base { ranges: ranges.collect(), index: group.snapshot.clone() };
        self.by_game.entry(group.game).or_default().push(base);
    }

    /// Returns the indexes of the snapshots of `game` that have tokens of `ranges`. After a split or a merge, they can
    /// be those of other groups. The meta group has the game 0 and no ranges.
    pub(crate) fn of(&self, game: u64, ranges: &[TokenRange]) -> Vec<&ObjectRef> {
        let overlap = |a: &TokenRange, b: &TokenRange| a.contains(Token(b.start)) || b.contains(Token(a.start));
        let is_related = |base: &&Base| game == 0 || base.ranges.iter().any(|a| ranges.iter().any(|b| overlap(a, b)));
        self.by_game.get(&game).into_iter().flatten().filter(is_related).map(|base| &base.index).collect()
    }
}
