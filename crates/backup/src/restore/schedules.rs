//! Decides which restored schedules keep their owners.
//!
//! A schedule names its owner, and in the target cluster that name may belong to another person with more rights. A
//! password verifier has a random salt, so an equal verifier proves that a user is the same one.

use galoo_cluster::meta::MetaState;
use galoo_proto::pipes::owner::Kind;

use super::dependents::Dependents;

impl Dependents {
    /// Orphans the schedules whose owner in the restored catalog `at` will not exist in `target` after the restore.
    pub(super) fn check_owners(&mut self, at: &MetaState, target: &MetaState) {
        let publish = &mut self.publish;
        for pipe in &mut publish.pipes {
            let Some(owner) = pipe.schedule().and_then(|schedule| schedule.current_owner()) else { continue };
            let name = &owner.name;
            let is_same = match owner.kind() {
                Kind::User => {
                    let user = target.user(name).or_else(|| publish.users.iter().find(|user| user.name == *name));
                    user.is_some() && user == at.user(name)
                }
                // The ids of keys are random.
                Kind::Key => target.api_key(name).is_some() || publish.api_keys.iter().any(|key| key.id == *name),
                Kind::Certificate | Kind::Anonymous | Kind::Unspecified => true,
            };
            if !is_same {
                self.notes.push(format!(
                    "schedule {:?} of game {:?} is orphaned, because {owner} is missing or has another password",
                    pipe.name, pipe.game
                ));
                pipe.orphan();
            }
        }
    }
}
