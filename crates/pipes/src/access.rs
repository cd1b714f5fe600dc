//! The permissions that a pipe's other end and its resumption need.

use galoo_node::{
    Node, NodeError,
    access::{Action, Permission, Principal},
};
use galoo_proto::pipes::{Pipe, pipe::Definition, sink::Destination};

use crate::schedule::owner_of;

/// Returns the permission on the topic or destination of `pipe`. Creating or resuming the pipe needs it.
pub fn other_end(pipe: &Pipe) -> Permission<'_> {
    match &pipe.definition {
        Some(Definition::Source(source)) => Permission::Topic(&source.topic, Action::Read),
        Some(Definition::Sink(sink)) => match &sink.destination {
            Some(Destination::Topic(topic)) => Permission::Topic(topic, Action::Append),
            Some(Destination::Webhook(webhook)) => Permission::Export(&webhook.url),
            Some(Destination::Files(files)) => Permission::Export(&files.location),
            None => Permission::Login,
        },
        Some(Definition::Alert(alert)) => {
            alert.webhook.as_ref().map_or(Permission::Login, |to| Permission::Export(&to.url))
        }
        Some(Definition::Schedule(schedule)) => {
            schedule.webhook.as_ref().map_or(Permission::Login, |to| Permission::Export(&to.url))
        }
        None => Permission::Login,
    }
}

/// Checks that `principal` may use the other end of a stored pipe. A pipe that does not exist passes.
///
/// A schedule runs with its owner's rights, so the principal must also be that owner or an operator.
pub async fn authorize_resume(node: &Node, principal: &Principal, game: &str, name: &str) -> Result<(), NodeError> {
    if principal.is_unrestricted() {
        return Ok(());
    }
    node.catalog().refresh_meta().await?;
    let Some(pipe) = node.meta().pipe(game, name).cloned() else { return Ok(()) };
    if pipe.schedule().is_some_and(|schedule| schedule.owner != owner_of(principal)) {
        node.access().authorize(principal, Permission::Operate).await.map_err(|error| match error {
            NodeError::PermissionDenied(_) => {
                NodeError::PermissionDenied(format!("{principal} needs to own schedule {name:?}, or the operator role"))
            }
            error => error,
        })?;
    }
    node.access().authorize(principal, other_end(&pipe)).await
}
