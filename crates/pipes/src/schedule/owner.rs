//! Converts between the principal that creates a schedule and the stored owner whose rights each run has.

use galoo_node::{
    Node,
    access::{CertificateRole, Principal},
};
use galoo_proto::pipes::{Owner, Pipe, Schedule, owner::Kind};

/// Returns the owner of the schedules that `principal` creates, or `None` if it cannot own any.
pub fn owner_of(principal: &Principal) -> Option<Owner> {
    let (kind, name): (Kind, &str) = match principal {
        Principal::Trusted | Principal::Anonymous => (Kind::Anonymous, ""),
        Principal::Certificate(_) => (Kind::Certificate, ""),
        Principal::User { name, .. } => (Kind::User, &**name),
        Principal::Key(id) => (Kind::Key, &**id),
        Principal::Player(_) => return None,
    };
    Some(Owner { kind: kind.into(), name: name.to_owned(), is_removed: false })
}

/// Returns the principal as which a schedule runs, according to this node's meta state, or the reason why it has none.
pub(super) fn principal(node: &Node, pipe: &Pipe) -> Result<Principal, String> {
    // The owner and the user come from one state, so the user cannot be a later one with the same name.
    let meta = node.meta();
    let declared = meta.pipe(&pipe.game, &pipe.name).filter(|declared| declared.id == pipe.id);
    let removed = || "the schedule's owner no longer exists".to_owned();
    let owner =
        declared.and_then(|declared| declared.schedule()).and_then(Schedule::current_owner).ok_or_else(removed)?;
    match owner.kind() {
        Kind::User => meta.user(&owner.name).map(Principal::of_user).ok_or_else(removed),
        Kind::Key => Ok(Principal::Key(owner.name.as_str().into())),
        Kind::Certificate => Ok(Principal::Certificate(CertificateRole::Operator)),
        Kind::Anonymous if node.config().security.is_enforced() => {
            Err("the schedule was created without credentials, which secure mode requires; create it again".to_owned())
        }
        Kind::Anonymous => Ok(Principal::Trusted),
        Kind::Unspecified => Err(removed()),
    }
}
