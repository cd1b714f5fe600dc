//! Selects the objects that are restored together with games: topics, pipes, users, API keys and grants.
//!
//! A restore must not undo a revocation. A user, key or grant is therefore restored only if it existed at the restored
//! time and also at the end of the archive, or just before its game was dropped. Passwords are the newest ones.

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    access::{ChangeAccessRequest, Grant, Subject, change_access_request::Change, grant::Target, subject::Kind},
    data::ShardPosition,
    meta::{ApiKeyRecord, PublishGames},
    pipes::{Pipe, pipe::Definition},
};

use super::source::Catalogs;

/// The objects to restore, and notes on those that are left out.
#[derive(Default)]
pub(super) struct Dependents {
    pub(super) publish: PublishGames,
    pub(super) notes: Vec<String>,
}

impl Dependents {
    /// Selects everything for the restore of a whole cluster into `target`.
    pub(super) fn of_cluster(catalogs: &Catalogs, target: &MetaState) -> Self {
        let mut all = Self::default();
        let at = &catalogs.at;
        all.publish.topics = at.topics().map(|topic| (**topic).clone()).collect();
        all.publish.pipes = at.pipes().map(|pipe| (**pipe).clone()).collect();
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
        for game in at.games() {
            all.add_keys(catalogs, target, &game.name, catalogs.knows_end_of(&game.name), |_| true);
            all.add_access(catalogs, catalogs.last_with(&game.name), Subject::new(Kind::Game, &game.name), |_| false);
        }
        all
    }

    /// Selects the objects of one game, which is restored as `name` and whose events end at `ends`.
    pub(super) fn of_game(
        catalogs: &Catalogs,
        target: &MetaState,
        is_same_cluster: bool,
        (game, name): (&str, &str),
        ends: &[ShardPosition],
    ) -> Self {
        let mut all = Self::default();
        for pipe in catalogs.at.pipes().filter(|pipe| pipe.game == game) {
            all.add_pipe(Pipe { game: name.to_owned(), ..(**pipe).clone() }, target, ends);
        }
        if game != name {
            if catalogs.at.api_keys(game).next().is_some() {
                all.notes.push("API keys and grants are not restored under a new name".to_owned());
            }
            return all;
        }
        // Without the drop, the archive may also lack the last revocations.
        let is_current = is_same_cluster && catalogs.was_dropped(game);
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

    /// Adds a pipe without its checkpoint, which is in the system game.
    fn add_pipe(&mut self, mut pipe: Pipe, target: &MetaState, ends: &[ShardPosition]) {
        let named = format!("{} {:?}", pipe.kind().noun(), pipe.name);
        if let Some(topic) = pipe.topic().filter(|topic| target.topic(topic).is_none()) {
            return self.notes.push(format!("{named} is not restored, because this cluster has no topic {topic:?}"));
        }
        match &mut pipe.definition {
            Some(Definition::Source(_)) | None => {
                return self
                    .notes
                    .push(format!("{named} is not restored, because its position in the topic is unknown"));
            }
            Some(Definition::Sink(sink)) => {
                (sink.from_start, sink.start_positions) = (false, ends.to_vec());
                self.notes.push(format!("{named} will deliver only events that are stored after the restore"));
            }
            Some(Definition::Alert(_)) => {}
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
