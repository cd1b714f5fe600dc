//! The grants and rate limits of users, API keys and games.
//!
//! A record is stored under `access/KIND/NAME`, and is dropped with its subject. Dropping a game also removes the
//! grants on it, so that a new game with the same name starts without any.

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::{
    access::{
        AccessRecord, CLUSTER_GRANTS_MAX, ChangeAccessRequest, GRANTS_MAX, Grant, Subject,
        change_access_request::Change, grant::Target, subject::Kind,
    },
    meta::{MetaOutcome, meta_outcome, rejection::Reason},
};
use prost::Message;

use super::{MetaState, RecordChange, refused};

pub(super) const ACCESS: &[u8] = b"access/";

/// The records by kind and name.
pub(super) type AccessRecords = BTreeMap<Kind, BTreeMap<String, AccessRecord>>;

fn key(subject: &Subject) -> Vec<u8> {
    [ACCESS, format!("{}/{}", subject.kind, subject.name).as_bytes()].concat()
}

impl MetaState {
    /// Looks up the stored grants and rate limit of a subject.
    pub fn access(&self, kind: Kind, name: &str) -> Option<&AccessRecord> {
        self.access.get(&kind)?.get(name)
    }

    /// Returns all stored records, ordered by kind and name.
    pub fn access_records(&self) -> impl Iterator<Item = &AccessRecord> {
        self.access.values().flat_map(BTreeMap::values)
    }

    /// Like [`Self::access`], with the default for a subject without a record. A user of release 0.1.0 has none, and
    /// keeps its unrestricted access as an operator.
    pub fn effective_access(&self, subject: &Subject) -> AccessRecord {
        self.access(subject.kind(), &subject.name).cloned().unwrap_or_else(|| AccessRecord {
            grants: if subject.kind() == Kind::User { vec![Grant::operator()] } else { Vec::new() },
            subject: Some(subject.clone()),
            operations_per_second: 0,
        })
    }

    pub(super) fn change_access(&mut self, request: ChangeAccessRequest) -> (MetaOutcome, Vec<RecordChange>) {
        let subject = request.subject.unwrap_or_default();
        match subject.kind() {
            Kind::User if self.user(&subject.name).is_some() => {}
            Kind::Key if self.api_key(&subject.name).is_some() => {}
            Kind::Game if self.game(&subject.name).is_some() => {}
            Kind::User | Kind::Unspecified => return refused(Reason::UserUnknown, 0, 0),
            Kind::Key => return refused(Reason::ApiKeyUnknown, 0, 0),
            Kind::Game => return refused(Reason::GameUnknown, 0, 0),
        }
        let mut record = self.effective_access(&subject);
        match request.change {
            Some(Change::Grant(grant)) if !record.grants.contains(&grant) => {
                if matches!(&grant.target, Some(Target::Game(game)) if self.game(game).is_none()) {
                    return refused(Reason::GameUnknown, 0, 0);
                }
                let in_cluster = self.access_records().map(|record| record.grants.len()).sum();
                for (found, limit) in [(record.grants.len(), GRANTS_MAX), (in_cluster, CLUSTER_GRANTS_MAX)] {
                    if found >= limit {
                        return refused(Reason::TooManyGrants, limit as u64, found as u64);
                    }
                }
                record.grants.push(grant);
            }
            Some(Change::Revoke(revoked)) => record.grants.retain(|grant| *grant != revoked),
            Some(Change::OperationsPerSecond(limit)) => record.operations_per_second = limit,
            Some(Change::Grant(_)) | None => {}
        }
        let changes = vec![self.put_access(record.clone())];
        (MetaOutcome { result: Some(meta_outcome::Result::Access(record)) }, changes)
    }

    pub(super) fn put_access(&mut self, record: AccessRecord) -> RecordChange {
        let subject = record.subject.clone().unwrap_or_default();
        let change = (key(&subject), Some(record.encode_to_vec()));
        Arc::make_mut(&mut self.access).entry(subject.kind()).or_default().insert(subject.name, record);
        change
    }

    pub(super) fn drop_access(&mut self, kind: Kind, name: &str) -> Option<RecordChange> {
        self.access(kind, name)?;
        let records = Arc::make_mut(&mut self.access);
        records.get_mut(&kind)?.remove(name);
        // A reloaded state has no empty maps, and must equal this one.
        records.retain(|_, of_kind| !of_kind.is_empty());
        Some((key(&Subject::new(kind, name)), None))
    }

    /// Removes a dropped game's rate limit and all grants on it.
    pub(super) fn drop_access_to(&mut self, game: &str) -> Vec<RecordChange> {
        let is_on_game = |grant: &Grant| matches!(&grant.target, Some(Target::Game(name)) if name == game);
        let affected = self.access_records().filter(|record| record.grants.iter().any(is_on_game));
        let affected: Vec<AccessRecord> = affected.cloned().collect();
        let mut changes = Vec::from_iter(self.drop_access(Kind::Game, game));
        for mut record in affected {
            record.grants.retain(|grant| !is_on_game(grant));
            changes.push(self.put_access(record));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        access::Role,
        meta::{CreateGame, DropGame, DropUser, SetUser, UserRecord, meta_command::Body},
    };

    use super::{super::tests::*, *};

    #[test]
    fn grants_end_with_their_user_or_game() {
        let (mut state, mut apply) = of_one_node();
        let ann = Subject::new(Kind::User, "ann");
        let user = |without_roles| {
            let user = Some(UserRecord { name: "ann".into(), verifier: String::new() });
            Body::SetUser(SetUser { user, exists: None, without_roles })
        };
        let change =
            |change| Body::ChangeAccess(ChangeAccessRequest { subject: Some(ann.clone()), change: Some(change) });
        let analyst = Grant { role: Role::Analyst.into(), target: Some(Target::Game("a".into())) };
        let (grant, operator) = (change(Change::Grant(analyst.clone())), Grant::operator());
        assert_eq!(reason(&apply(&mut state, grant.clone())), Some(Reason::UserUnknown));
        for (body, refusal, grants) in [
            (user(false), None, vec![&operator]),
            // A new password changes no role.
            (user(true), None, vec![&operator]),
            (grant.clone(), Some(Reason::GameUnknown), vec![&operator]),
            (
                Body::CreateGame(CreateGame { name: "a".into(), shards: 1, replicas: 1, groups: 0 }),
                None,
                vec![&operator],
            ),
            (grant.clone(), None, vec![&operator, &analyst]),
            (grant, None, vec![&operator, &analyst]),
            (change(Change::Revoke(operator.clone())), None, vec![&analyst]),
            (user(false), None, vec![&analyst]),
            (Body::DropGame(DropGame { name: "a".into() }), None, vec![]),
        ] {
            assert_eq!(reason(&apply(&mut state, body.clone())), refusal, "{body:?}");
            assert!(state.effective_access(&ann).grants.iter().eq(grants), "{body:?}");
        }
        apply(&mut state, Body::DropUser(DropUser { name: "ann".into() }));
        assert_eq!(state.access_records().count(), 0);
        apply(&mut state, user(true));
        assert_eq!(state.effective_access(&ann).grants, []);
    }
}
