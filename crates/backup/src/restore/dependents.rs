//! Selects the objects that are restored together with games: topics, pipes, users, API keys and grants.
//!
//! A restore must not undo a revocation. A user, key or grant is therefore restored only if it existed at the restored
//! time and also at the end of the archive, or just before its game was dropped. Passwords are the newest ones.

use galoo_cluster::meta::MetaState;
use galoo_pipes::Rewound;
use galoo_proto::{
    Hlc,
    access::{ChangeAccessRequest, Grant, Subject, change_access_request::Change, grant::Target, subject::Kind},
    backup_peer::ReplayedShard,
    data::ShardPosition,
    meta::{ApiKeyRecord, PublishGames},
    pipes::{Pipe, PipeKind, pipe::Definition},
};
use galoo_storage::view::View;

use super::source::Catalogs;

/// The objects to restore, and notes on those that are left out.
#[derive(Default)]
pub(super) struct Dependents {
    pub(super) publish: PublishGames,
    pub(super) notes: Vec<String>,
    /// The positions of the sources that are restored without the system game, by name.
    pub(super) rewound: Vec<(String, Rewound)>,
}

impl Dependents {
    /// Selects everything for the restore of a whole cluster into `target`, except the objects of the games in `later`.
    ///
    /// Sinks and alerts name their files and messages after their creation time and a counter, which the restore
    /// rewinds. They get `now` as their creation time, so that they repeat no name of the original's.
    pub(super) fn of_cluster(catalogs: &Catalogs, target: &MetaState, later: &[String], now: Hlc) -> Self {
        let mut all = Self::default();
        let at = &catalogs.at;
        all.publish.topics = at.topics().map(|topic| (**topic).clone()).collect();
        for pipe in at.pipes().filter(|pipe| !later.contains(&pipe.game)) {
            // A source's producer is also named after it, and must stay the same.
            let created_hlc = if pipe.is(PipeKind::Source) { pipe.created_hlc } else { now.0 };
            all.publish.pipes.push(Pipe { created_hlc, ..(**pipe).clone() });
        }
        all.publish.next_stream = at.next_ids().stream;
        for name in at.users().map(|user| &user.name) {
            match catalogs.latest.user(name) {
                None => all.notes.push(format!("user {name:?} was dropped later and is not restored")),
                Some(_) if target.user(name).is_some() => {
                    all.notes.push(format!("user {name:?} exists in this cluster and keeps its password and grants"));
                }
                Some(user) => {
                    all.publish.users.push(user.clone());
                    all.add_access(catalogs, &catalogs.latest, Subject::new(Kind::User, name), |_| true);
                }
            }
        }
        // Operator keys have no game.
        all.add_keys(catalogs, target, "", true, |_| true);
        for game in at.games().filter(|game| !later.contains(&game.name)) {
            all.add_keys(catalogs, target, &game.name, catalogs.knows_end_of(&game.name), |_| true);
            all.add_access(catalogs, catalogs.last_with(&game.name), Subject::new(Kind::Game, &game.name), |_| false);
        }
        all
    }

    /// Selects the objects of one game, which is restored as `name` and whose shards are `ends`.
    ///
    /// `system_game` has the checkpoints of its sources. `is_current` means that the archive has all revocations.
    pub(super) fn of_game(
        catalogs: &Catalogs,
        target: &MetaState,
        is_current: bool,
        (game, name): (&str, &str),
        ends: &[ReplayedShard],
        system_game: &[View],
    ) -> Self {
        let mut all = Self::default();
        for pipe in catalogs.at.pipes().filter(|pipe| pipe.game == game) {
            all.add_pipe(Pipe { game: name.to_owned(), ..(**pipe).clone() }, &catalogs.at, target, ends, system_game);
        }
        if game != name {
            if catalogs.at.api_keys(game).next().is_some() {
                all.notes.push("API keys and grants are not restored under a new name".to_owned());
            }
            return all;
        }
        let is_on_game = |grant: &Grant| matches!(&grant.target, Some(Target::Game(target)) if target == game);
        all.add_keys(catalogs, target, game, is_current, |_| false);
        all.add_access(catalogs, catalogs.last_with(game), Subject::new(Kind::Game, game), |_| false);
        for record in catalogs.at.access_records().filter(|record| record.grants.iter().any(is_on_game)) {
            let subject = record.subject.clone().unwrap_or_default();
            if is_current {
                all.add_grants(catalogs, &subject, is_on_game);
            } else {
                all.notes.push(format!("the grants of {:?} on the game are not restored", subject.name));
            }
        }
        all
    }

    /// Adds a pipe at the position that matches the restored game.
    fn add_pipe(
        &mut self,
        mut pipe: Pipe,
        at: &MetaState,
        target: &MetaState,
        ends: &[ReplayedShard],
        system_game: &[View],
    ) {
        let named = format!("{} {:?}", pipe.kind().noun(), pipe.name);
        if let Some(topic) = pipe.topic().filter(|topic| target.topic(topic).is_none()) {
            return self.notes.push(format!("{named} is not restored, because this cluster has no topic {topic:?}"));
        }
        match &mut pipe.definition {
            None => return,
            Some(Definition::Source(source)) => {
                let created = |meta: &MetaState| meta.topic(&source.topic).map(|topic| (topic.id, topic.created_hlc));
                if created(at) != created(target) {
                    return self
                        .notes
                        .push(format!("{named} is not restored, because this cluster's topic is another one"));
                }
                match Rewound::read(&mut pipe, system_game) {
                    Ok(position) => self.rewound.push((pipe.name.clone(), position)),
                    Err(failure) => return self.notes.push(format!("{named} is not restored: {failure}")),
                }
                self.notes
                    .push(format!("{named} is rewound, and will load the records that followed the restored time"));
            }
            Some(Definition::Sink(sink)) => {
                // A sink translates the former shard ids when it starts.
                let is_of_changes = sink.changes.is_some();
                let end = |shard: &ReplayedShard| {
                    let seq = if is_of_changes { shard.last_change_seq } else { shard.last_seq };
                    ShardPosition { shard: shard.id, seq }
                };
                (sink.from_start, sink.start_positions) = (false, ends.iter().map(end).collect());
                self.notes.push(format!("{named} will deliver only events that are stored after the restore"));
            }
            Some(Definition::Alert(_) | Definition::Schedule(_)) => {}
        }
        self.publish.pipes.push(pipe);
    }

    fn add_keys(
        &mut self,
        catalogs: &Catalogs,
        target: &MetaState,
        game: &str,
        may_be_enabled: bool,
        has_grant: impl Fn(&Grant) -> bool,
    ) {
        let last = catalogs.last_with(game);
        for key in catalogs.at.api_keys(game) {
            let id = &key.id;
            let Some(newest) = last.api_key(id) else {
                self.notes.push(format!("API key {id} was revoked later and is not restored"));
                continue;
            };
            if target.api_key(id).is_some() {
                self.notes.push(format!("API key {id} exists in this cluster and is not restored"));
                continue;
            }
            let enabled = key.enabled && newest.enabled;
            if enabled && !may_be_enabled {
                self.notes.push(format!("API key {id} is disabled, because the backup may lack its revocation"));
            }
            self.publish.api_keys.push(ApiKeyRecord { enabled: enabled && may_be_enabled, ..key.clone() });
            self.add_access(catalogs, last, Subject::new(Kind::Key, id), &has_grant);
        }
    }

    /// Adds a subject's rate limit in the catalog `last`, and its grants that pass `is_wanted`.
    fn add_access(
        &mut self,
        catalogs: &Catalogs,
        last: &MetaState,
        subject: Subject,
        is_wanted: impl Fn(&Grant) -> bool,
    ) {
        self.add_grants(catalogs, &subject, is_wanted);
        let limit = last.effective_access(&subject).operations_per_second;
        if limit > 0 {
            let change = Some(Change::OperationsPerSecond(limit));
            self.publish.access.push(ChangeAccessRequest { subject: Some(subject), change });
        }
    }

    fn add_grants(&mut self, catalogs: &Catalogs, subject: &Subject, is_wanted: impl Fn(&Grant) -> bool) {
        for grant in catalogs.at.effective_access(subject).grants.into_iter().filter(is_wanted) {
            let last = match &grant.target {
                Some(Target::Game(game)) => catalogs.last_with(game),
                _ => &catalogs.latest,
            };
            if last.effective_access(subject).grants.contains(&grant) {
                let change = Some(Change::Grant(grant));
                self.publish.access.push(ChangeAccessRequest { subject: Some(subject.clone()), change });
            }
        }
    }
}
