//! The user accounts. Users belong to the cluster, not to a game.

use galoo_proto::{
    access::{AccessRecord, Subject, subject::Kind},
    limits::USERS_MAX,
    meta::{MetaOutcome, SetUser, UserRecord, meta_outcome, rejection::Reason},
};
use prost::Message;

use super::{MetaState, RecordChange, USER, key, refused};

fn outcome(user: UserRecord) -> MetaOutcome {
    MetaOutcome { result: Some(meta_outcome::Result::User(user)) }
}

impl MetaState {
    /// Returns all users in name order.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &UserRecord> {
        self.users.values()
    }

    /// Looks up a user by name.
    pub fn user(&self, name: &str) -> Option<&UserRecord> {
        self.users.get(name)
    }

    pub(super) fn set_user(&mut self, set: SetUser) -> (MetaOutcome, Vec<RecordChange>) {
        let user = set.user.unwrap_or_default();
        match (self.users.contains_key(&user.name), set.exists) {
            (true, Some(false)) => return refused(Reason::UserExists, 0, 0),
            (false, Some(true)) => return refused(Reason::UserUnknown, 0, 0),
            (false, _) if self.users.len() >= USERS_MAX => {
                return refused(Reason::TooManyUsers, USERS_MAX as u64, self.users.len() as u64);
            }
            _ => {}
        }
        let is_new = self.users.insert(user.name.clone(), user.clone()).is_none();
        let mut changes = vec![(key(USER, user.name.as_bytes()), Some(user.encode_to_vec()))];
        if is_new && set.without_roles {
            let subject = Some(Subject::new(Kind::User, &user.name));
            changes.push(self.put_access(AccessRecord { subject, ..AccessRecord::default() }));
        }
        (outcome(user), changes)
    }

    pub(super) fn drop_user(&mut self, name: &str) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(user) = self.users.remove(name) else { return refused(Reason::UserUnknown, 0, 0) };
        let mut changes = vec![(key(USER, name.as_bytes()), None)];
        changes.extend(self.drop_access(Kind::User, name));
        (outcome(user), changes)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{DropUser, meta_command::Body};

    use super::{super::tests::*, *};

    #[test]
    fn a_user_is_created_once_and_altered_only_while_it_exists() {
        let (mut state, mut apply) = of_one_node();
        let set = |name: &str, verifier: &str, exists| {
            let user = Some(UserRecord { name: name.into(), verifier: verifier.into() });
            Body::SetUser(SetUser { user, exists, without_roles: false })
        };
        let drop = |name: &str| Body::DropUser(DropUser { name: name.into() });
        assert_eq!(reason(&apply(&mut state, set("ann", "1", Some(true)))), Some(Reason::UserUnknown));
        assert_eq!(reason(&apply(&mut state, set("ann", "1", Some(false)))), None);
        assert_eq!(reason(&apply(&mut state, set("ann", "2", Some(false)))), Some(Reason::UserExists));
        assert_eq!(state.user("ann").map(|user| user.verifier.as_str()), Some("1"));
        for (verifier, exists) in [("3", Some(true)), ("4", None)] {
            assert_eq!(reason(&apply(&mut state, set("ann", verifier, exists))), None);
            assert_eq!(state.user("ann").map(|user| user.verifier.as_str()), Some(verifier));
        }
        for name in 1..USERS_MAX {
            apply(&mut state, set(&name.to_string(), "", None));
        }
        assert_eq!(reason(&apply(&mut state, set("bob", "", None))), Some(Reason::TooManyUsers));
        assert_eq!(reason(&apply(&mut state, drop("bob"))), Some(Reason::UserUnknown));
        assert_eq!(reason(&apply(&mut state, drop("ann"))), None);
        assert_eq!((state.user("ann"), state.users().len()), (None, USERS_MAX - 1));
    }
}
