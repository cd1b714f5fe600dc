//! Topics, and the sources, sinks, alerts and schedules of a game.

use galoo_node::{
    Node, NodeError,
    access::{Action, Permission, Principal},
};
use galoo_pipes::{audited_url, owner_of, shown_url};
use galoo_proto::pipes::{pipe::Definition, sink::Destination, *};
use tonic::Status;

use crate::{Need, Rule};

/// Returns the rule for creating, changing or dropping a topic.
pub fn managing_topic(name: &str) -> Rule {
    Rule::default().and(Need::Topic(name.to_owned(), Action::Define)).audited(format!("topic {name}"))
}

/// Returns the rule for changing a pipe, without its detail. A `kind` that may match a source needs the right to
/// sources.
pub fn managing_pipe(game: &str, kind: PipeKind) -> Rule {
    match kind {
        PipeKind::Sink | PipeKind::Alert | PipeKind::Schedule => Rule::on_game(game, Action::Analyze),
        PipeKind::Source | PipeKind::Any => Rule::on_game(game, Action::Define),
    }
}

impl Rule {
    /// Adds the permission on the topic or the destination of a pipe, and audits the operation as `detail`, followed by
    /// that topic or destination. `joints` are the words before each of the two.
    pub fn with_other_end(self, definition: Option<&Definition>, detail: &str, joints: [&str; 2]) -> Self {
        let [before_topic, before_destination] = joints;
        let on_topic = |rule: Self, topic: &str, action| {
            rule.and(Need::Topic(topic.to_owned(), action)).audited(format!("{detail}{before_topic}{topic}"))
        };
        let webhook = match definition {
            Some(Definition::Source(source)) => return on_topic(self, &source.topic, Action::Read),
            Some(Definition::Sink(sink)) => match &sink.destination {
                Some(Destination::Topic(topic)) => return on_topic(self, topic, Action::Append),
                Some(Destination::Files(files)) => {
                    return self.writing_to(&files.location).audited(format!("{detail}{before_destination}"));
                }
                Some(Destination::Webhook(webhook)) => Some(webhook),
                None => None,
            },
            Some(Definition::Alert(Alert { webhook, .. }) | Definition::Schedule(Schedule { webhook, .. })) => {
                webhook.as_ref()
            }
            None => None,
        };
        let Some(url) = webhook.map(|webhook| shown_url(&webhook.url)) else { return self.audited(detail) };
        let audited = definition.and_then(audited_url).unwrap_or_else(|| url.clone());
        self.and(Need::Export(url)).audited(format!("{detail}{before_destination}{audited}"))
    }
}

/// Checks that `principal` may use the other end of a stored pipe. A pipe that does not exist passes.
///
/// A schedule runs with its owner's rights, so the principal must also be that owner or an operator.
pub(crate) async fn authorize_resume(
    node: &Node,
    principal: &Principal,
    game: &str,
    name: &str,
) -> Result<(), NodeError> {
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
    Rule::default().with_other_end(pipe.definition.as_ref(), "", [""; 2]).check(node, principal).await
}

fn creating(pipe: Option<&Pipe>) -> Rule {
    let Some(pipe) = pipe else { return Rule::default() };
    managing_pipe(&pipe.game, pipe.kind()).with_other_end(pipe.definition.as_ref(), &pipe.name, [": "; 2])
}

fn pausing(request: &SetPipePausedRequest) -> Rule {
    let SetPipePausedRequest { game, name, paused, kind: _ } = request;
    let rule = managing_pipe(game, request.kind()).audited(format!("{name}: paused {paused}"));
    if *paused { rule } else { rule.resuming(name) }
}

operations! { |r, call|
    list_topics(ListTopicsRequest) -> ListTopicsResponse, Rule::default() => {
        let node = call.node()?;
        node.catalog().refresh_meta().await?;
        let mut declared: Vec<Topic> = node.meta().topics().map(|topic| Topic::clone(topic)).collect();
        declared.retain(|topic| call.may_list(Permission::Topic(&topic.name, Action::Describe)));
        declared.sort_by(|a, b| a.name.cmp(&b.name));
        let mut topics = Vec::new();
        for topic in declared {
            let partitions = node.writes().partition_statuses(&topic).await?;
            topics.push(TopicStatus { partitions, topic: Some(topic) });
        }
        ListTopicsResponse { topics }
    }

    create_topic(CreateTopicRequest) -> Topic, managing_topic(&r.name) => {
        call.catalog()?.create_topic(&r.name, r.settings.unwrap_or_default()).await?
    }

    alter_topic(AlterTopicRequest) -> Topic, managing_topic(&r.name) => {
        call.catalog()?.alter_topic(&r.name, r.settings.unwrap_or_default()).await?
    }

    drop_topic(DropTopicRequest) -> Topic, managing_topic(&r.name) => {
        call.catalog()?.drop_topic(&r.name).await?
    }

    // Without a game, it lists the pipes of all games that the client may read.
    list_pipes(ListPipesRequest) -> ListPipesResponse,
    if r.game.is_empty() { Rule::default() } else { Rule::on_game(&r.game, Action::Read) } => {
        let mut pipes = galoo_pipes::statuses(call.node()?, &r.game, checked_kind(r.kind)?).await?;
        let is_shown = |pipe: &Pipe| call.may_list(Permission::Game(&pipe.game, Action::Read));
        pipes.retain(|status| status.pipe.as_ref().is_some_and(is_shown));
        for status in &mut pipes {
            status.pipe = status.pipe.take().map(without_query_string);
        }
        ListPipesResponse { pipes }
    }

    create_pipe(CreatePipeRequest) -> Pipe, creating(r.pipe.as_ref()) => {
        let pipe = r.pipe.ok_or_else(|| Status::invalid_argument("pipe is required"))?;
        check_without_sql(&pipe).map_err(Status::invalid_argument)?;
        without_query_string(galoo_pipes::create(call.node()?, pipe).await?)
    }

    set_pipe_paused(SetPipePausedRequest) -> Pipe, pausing(r) => {
        checked_kind(r.kind)?;
        without_query_string(galoo_pipes::set_paused(call.node()?, r).await?)
    }

    replay_dead_letters(ReplayDeadLettersRequest) -> ReplayDeadLettersResponse,
    managing_pipe(&r.game, r.kind()).resuming(&r.name).audited(&r.name) => {
        checked_kind(r.kind)?;
        galoo_pipes::replay_dead_letters(call.node()?, &r).await?
    }

    drop_pipe(DropPipeRequest) -> Pipe, managing_pipe(&r.game, r.kind()).audited(&r.name) => {
        checked_kind(r.kind)?;
        without_query_string(galoo_pipes::drop_pipe(call.node()?, r).await?)
    }
}

/// Refuses a new pipe that only the SQL layer can check.
fn check_without_sql(pipe: &Pipe) -> Result<(), &'static str> {
    match &pipe.definition {
        Some(Definition::Alert(_)) => Err("create an alert in SQL with CREATE ALERT, which checks its query"),
        // The request could name any owner.
        Some(Definition::Schedule(_)) => Err("create a schedule in SQL with CREATE SCHEDULE"),
        Some(Definition::Sink(Sink { destination: Some(Destination::Files(files)), .. }))
            if files.location.starts_with('/') =>
        {
            Err("location must be relative to the export directory, or an s3:// URL")
        }
        _ => Ok(()),
    }
}

/// Removes the query string of a webhook's URL, which often holds a token.
fn without_query_string(mut pipe: Pipe) -> Pipe {
    let webhook = match &mut pipe.definition {
        Some(Definition::Sink(Sink { destination: Some(Destination::Webhook(webhook)), .. })) => Some(webhook),
        Some(Definition::Alert(alert)) => alert.webhook.as_mut(),
        Some(Definition::Schedule(schedule)) => schedule.webhook.as_mut(),
        _ => None,
    };
    if let Some(webhook) = webhook {
        webhook.url = shown_url(&webhook.url);
    }
    pipe
}

/// Rejects a kind that this version does not know, which would otherwise match pipes of every kind.
fn checked_kind(kind: i32) -> Result<PipeKind, Status> {
    PipeKind::try_from(kind).map_err(|_| Status::invalid_argument(format!("kind {kind} is not a PipeKind")))
}
