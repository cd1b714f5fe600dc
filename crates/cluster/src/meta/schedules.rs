//! Keeps schedules from outliving their owners.
//!
//! A schedule names its owner. If it survived that user, a new user with the same name would lend it other rights. So
//! after every command, the owner of each schedule exists, or the schedule is *orphaned*: paused, and never run again.

use galoo_proto::pipes::{Pipe, owner::Kind};

use super::{MetaState, RecordChange};

impl MetaState {
    /// Returns whether a pipe is a schedule that has lost its owner, and is not yet stored as orphaned.
    fn needs_orphaning(&self, pipe: &Pipe) -> bool {
        let Some(schedule) = pipe.schedule() else { return false };
        let Some(owner) = schedule.current_owner() else { return !pipe.paused };
        match owner.kind() {
            Kind::User => self.user(&owner.name).is_none(),
            Kind::Key => self.api_key(&owner.name).is_none(),
            Kind::Certificate | Kind::Anonymous | Kind::Unspecified => false,
        }
    }

    /// Orphans the schedules whose owners no longer exist.
    pub(super) fn orphan_schedules(&mut self) -> Vec<RecordChange> {
        let orphans: Vec<Pipe> =
            self.pipes().filter(|pipe| self.needs_orphaning(pipe)).map(|pipe| Pipe::clone(pipe)).collect();
        let mut changes = Vec::new();
        for mut pipe in orphans {
            pipe.orphan();
            changes = self.put_pipe(pipe, changes).1;
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        Hlc,
        meta::{CreateGame, DropUser, SetUser, UserRecord, meta_command::Body},
        pipes::{Owner, Schedule, SetPipePausedRequest, pipe::Definition},
    };

    use super::{super::tests::of_one_node, *};

    fn schedule(name: &str, user: &str) -> Pipe {
        let owner = Some(Owner { kind: Kind::User.into(), name: user.into(), is_removed: false });
        let definition = Some(Definition::Schedule(Schedule { owner, ..Schedule::default() }));
        Pipe { game: "g".into(), name: name.into(), definition, ..Pipe::default() }
    }

    #[test]
    fn a_new_user_does_not_inherit_the_schedules_of_its_name() {
        let (mut state, mut apply) = of_one_node();
        let create_user = |name: &str| {
            let user = Some(UserRecord { name: name.into(), verifier: String::new() });
            Body::SetUser(SetUser { user, exists: None, without_roles: true })
        };
        let resume = SetPipePausedRequest { game: "g".into(), name: "dropped".into(), ..Default::default() };
        for body in [
            Body::CreateGame(CreateGame { name: "g".into(), shards: 1, replicas: 1, groups: 0 }),
            create_user("ann"),
            create_user("bob"),
            Body::CreatePipe(schedule("dropped", "ann")),
            Body::CreatePipe(schedule("other", "bob")),
            Body::DropUser(DropUser { name: "ann".into() }),
            // This statement was authorized before the drop.
            Body::CreatePipe(schedule("late", "ann")),
            create_user("ann"),
            create_user("bob"),
            Body::SetPipePaused(resume),
        ] {
            apply(&mut state, body);
        }
        for (name, is_orphaned) in [("dropped", true), ("late", true), ("other", false)] {
            let pipe = state.pipe("g", name).unwrap();
            assert_eq!(pipe.schedule().unwrap().current_owner().is_none(), is_orphaned, "{name}");
            assert_eq!(pipe.paused, is_orphaned, "{name}");
        }
    }

    #[test]
    fn only_the_end_of_a_pause_moves_the_start() {
        let resumed_ms = |pipe: &Pipe| pipe.schedule().unwrap().resumed_ms;
        let running = schedule("s", "ann").with_paused(false, Hlc::from_millis(1));
        let paused = running.with_paused(true, Hlc::from_millis(2));
        let resumed = paused.with_paused(false, Hlc::from_millis(3));
        assert_eq!([&running, &paused, &resumed].map(resumed_ms), [0, 0, 3]);
    }
}
