//! The operations that SQL and gRPC offer on pipes. Any node serves them.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use galoo_node::{Node, NodeError, ObjectKind};
use galoo_proto::{
    pipes::{
        DropPipeRequest, Pipe, PipeKind, PipeStatus, SetPipePausedRequest, Sink, Source, Topic, TopicSettings,
        pipe::Definition, sink::Destination,
    },
    topic, validate,
};

use crate::{
    alert::{self, AlertTransition},
    checkpoint,
    error::blocking,
    files,
    journal::{self, DeadLetter, Pages},
    schedule::{self, ScheduleRun},
    sink, source, webhook,
};

/// Maximum size of the entries that [`dead_letters`] and [`alert_history`] return.
const TABLE_BYTES_MAX: usize = 64 << 20;
/// Pipes whose status one request reads concurrently.
const STATUS_READS_MAX: usize = 8;

/// Checks a definition and creates the pipe, which starts at once unless `pipe.paused` is set.
///
/// A missing topic is created with the default settings. The fields that the cluster assigns are ignored. The caller
/// has checked the SQL of an alert or a schedule, and has made its own client the schedule's owner. The result omits
/// the webhook's secrets.
pub async fn create(node: &Arc<Node>, mut pipe: Pipe) -> Result<Pipe, NodeError> {
    validate::game_name(&pipe.game)?;
    topic::check_pipe_name(&pipe.name)?;
    let existing = declared(node, &pipe.game, PipeKind::Any).await?;
    if existing.iter().any(|other| other.name == pipe.name) {
        return Err(NodeError::Exists(ObjectKind::Pipe(PipeKind::Any), pipe.name));
    }
    check_loop(node, &pipe)?;
    let has_zoned_times = node.local().cluster_version() >= galoo_proto::ClusterVersion::V5;
    match &mut pipe.definition {
        Some(Definition::Source(source)) => prepare_source(node, source).await?,
        Some(Definition::Sink(sink)) => prepare_sink(node, &pipe.game, sink).await?,
        Some(Definition::Alert(alert)) => {
            alert.has_zoned_times = has_zoned_times;
            alert::check(node, alert)?;
        }
        Some(Definition::Schedule(definition)) => {
            definition.has_zoned_times = has_zoned_times;
            schedule::check(node, definition)?;
        }
        None => return Err(NodeError::InvalidRequest("a pipe needs a source, sink or alert definition".to_owned())),
    }
    Ok(redacted(node.catalog().declare_pipe(pipe).await?))
}

async fn prepare_source(node: &Arc<Node>, source: &mut Source) -> Result<(), NodeError> {
    source.detects_fields = node.local().cluster_version() >= galoo_proto::ClusterVersion::V5;
    source::check(source)?;
    let topic = ensure_topic(node, &source.topic).await?;
    let partitions = node.writes().partition_statuses(&topic).await?;
    let start = |status: &galoo_proto::pipes::PartitionStatus| {
        if source.from_end { status.end_offset } else { status.start_offset }
    };
    source.start_offsets = partitions.iter().map(start).collect();
    Ok(())
}

async fn prepare_sink(node: &Arc<Node>, game: &str, sink: &mut Sink) -> Result<(), NodeError> {
    sink.filter.as_ref().map_or(Ok(()), validate::event_filter)?;
    if let Some(feed) = &sink.changes {
        validate::watched_families(&feed.families)?;
        if sink.filter.is_some() {
            return Err(NodeError::InvalidRequest("a sink of state changes has no filter of events".to_owned()));
        }
        let names = feed.families.join(", ");
        sink.filter_text = if names.is_empty() { "changes".to_owned() } else { format!("changes of {names}") };
    }
    match &sink.destination {
        Some(Destination::Topic(name)) => drop(ensure_topic(node, name).await?),
        Some(Destination::Webhook(hook)) => webhook::check(node, hook, webhook::Sender::Sink)?,
        Some(Destination::Files(location)) => files::check(node, location)?,
        None => {
            return Err(NodeError::InvalidRequest(
                "a sink needs a topic, a webhook or files as its destination".to_owned(),
            ));
        }
    }
    let needs_views = !sink.from_start || sink.changes.is_some();
    let views = if needs_views { node.reads().game_views(game).await? } else { Vec::new() };
    let definition = sink.clone();
    sink.start_positions = blocking(move || sink::start_positions(&views, &definition)).await?;
    Ok(())
}

async fn ensure_topic(node: &Arc<Node>, name: &str) -> Result<Arc<Topic>, NodeError> {
    match node.catalog().topic(name).await {
        Err(NodeError::NotFound(ObjectKind::Topic, _)) => {}
        found => return found,
    }
    match node.catalog().create_topic(name, TopicSettings::default()).await {
        Ok(_) | Err(NodeError::Exists(ObjectKind::Topic, _)) => node.catalog().topic(name).await,
        Err(error) => Err(error),
    }
}

/// Refuses a pipe through which events would return to their game, and so multiply without end.
pub(crate) fn check_loop(node: &Node, pipe: &Pipe) -> Result<(), NodeError> {
    let meta = node.meta();
    // Of two pipes that were created concurrently, the later one closes the loop.
    let earlier: Vec<&Pipe> =
        meta.pipes().map(|other| &**other).filter(|other| pipe.id == 0 || other.id < pipe.id).collect();
    match find_loop(&earlier, pipe) {
        None => Ok(()),
        Some(other) => Err(NodeError::InvalidRequest(format!(
            "{} {:?} would form a loop with {} {:?} of game {:?}: events would return to their game; use another topic",
            pipe.kind().noun(),
            pipe.name,
            other.kind().noun(),
            other.name,
            other.game
        ))),
    }
}

/// A game or a topic.
type Vertex<'p> = (PipeKind, &'p str);

/// Returns where a pipe's data comes from and where it goes. A vertex is tagged with the kind of pipe that reads it.
fn edge(pipe: &Pipe) -> Option<(Vertex<'_>, Vertex<'_>)> {
    // Loading events changes no state, so a sink of state changes closes no loop.
    if matches!(&pipe.definition, Some(Definition::Sink(sink)) if sink.changes.is_some()) {
        return None;
    }
    let topic = (PipeKind::Source, pipe.topic()?);
    let game = (PipeKind::Sink, pipe.game.as_str());
    Some(if pipe.kind() == PipeKind::Source { (topic, game) } else { (game, topic) })
}

/// Returns a pipe that carries the output of `new` back to its input, directly or through further pipes.
fn find_loop<'p>(pipes: &[&'p Pipe], new: &Pipe) -> Option<&'p Pipe> {
    let (input, output) = edge(new)?;
    let mut unused: Vec<_> = pipes.iter().filter_map(|pipe| Some((edge(pipe)?, *pipe))).collect();
    let mut reached = vec![output];
    while let Some(vertex) = reached.pop() {
        let (leaving, others): (Vec<_>, Vec<_>) = unused.into_iter().partition(|((from, _), _)| *from == vertex);
        unused = others;
        for ((_, to), pipe) in leaving {
            if to == input {
                return Some(pipe);
            }
            reached.push(to);
        }
    }
    None
}

/// Stores the changed options of a source or a sink, which continues at its position.
///
/// `pipe` is a stored pipe in which the caller has changed only the mapping or the options of the destination.
pub async fn alter(node: &Arc<Node>, pipe: Pipe) -> Result<(), NodeError> {
    match &pipe.definition {
        Some(Definition::Source(source)) => source::check(source)?,
        Some(Definition::Sink(Sink { destination: Some(Destination::Webhook(hook)), .. })) => {
            webhook::check(node, hook, webhook::Sender::Sink)?
        }
        Some(Definition::Sink(Sink { destination: Some(Destination::Files(location)), .. })) => {
            files::check(node, location)?
        }
        _ => return Err(NodeError::InvalidRequest(format!("{:?} has no options that can be altered", pipe.name))),
    }
    stop(node, &node.catalog().alter_pipe(pipe).await?).await
}

/// Drops a pipe. No new batch starts after this returns. Its dead letters and history are deleted in the background.
pub async fn drop_pipe(node: &Arc<Node>, request: DropPipeRequest) -> Result<Pipe, NodeError> {
    let pipe = node.catalog().drop_pipe(request).await?;
    stop(node, &pipe).await?;
    Ok(redacted(pipe))
}

/// Pauses or resumes a pipe. No new batch starts after a pause returns, but one that has started may still arrive.
pub async fn set_paused(node: &Arc<Node>, request: SetPipePausedRequest) -> Result<Pipe, NodeError> {
    let pipe = node.catalog().set_pipe_paused(request).await?;
    // The meta group keeps such a schedule paused.
    if !pipe.paused && pipe.schedule().is_some_and(|schedule| schedule.current_owner().is_none()) {
        return Err(NodeError::InvalidState(format!(
            "schedule {:?} cannot be resumed, because its owner no longer exists; drop it and create it again",
            pipe.name
        )));
    }
    if pipe.paused {
        stop(node, &pipe).await?;
    }
    Ok(redacted(pipe))
}

/// Fences the runs of a pipe whose declaration has changed.
async fn stop(node: &Arc<Node>, pipe: &Pipe) -> Result<(), NodeError> {
    let describe = |error: &NodeError| format!("{:?} was changed, but it may start one more batch: {error}", pipe.name);
    // The declaration is committed, so the error must not say that nothing happened.
    checkpoint::fence(node, pipe.id).await.map(drop).map_err(|error| match error {
        NodeError::Unavailable { shard, .. } => NodeError::OutcomeUnknown { shard },
        error if error.kind() == galoo_node::ErrorKind::DataLoss => NodeError::Internal(describe(&error)),
        error => NodeError::InvalidState(describe(&error)),
    })
}

/// Returns a game's pipes of one kind, sorted by name.
async fn declared(node: &Node, game: &str, kind: PipeKind) -> Result<Vec<Pipe>, NodeError> {
    node.catalog().refresh_meta().await?;
    node.dispatcher().game(game).await?;
    let meta = node.meta();
    let mut pipes: Vec<_> =
        meta.pipes().filter(|pipe| pipe.game == game && pipe.is(kind)).map(|pipe| Pipe::clone(pipe)).collect();
    pipes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(pipes)
}

/// Returns the status of a game's pipes of one kind, sorted by name and without secrets.
///
/// [`PipeKind::Any`] leaves out schedules, which have their own listing.
pub async fn statuses(node: &Arc<Node>, game: &str, kind: PipeKind) -> Result<Vec<PipeStatus>, NodeError> {
    let mut pipes = declared(node, game, kind).await?;
    pipes.retain(|pipe| kind == PipeKind::Schedule || pipe.schedule().is_none());
    stream::iter(pipes).map(|pipe| status(node.clone(), pipe)).buffered(STATUS_READS_MAX).try_collect().await
}

async fn status(node: Arc<Node>, pipe: Pipe) -> Result<PipeStatus, NodeError> {
    let progress = checkpoint::read(&node, pipe.id).await?;
    let (lag, oldest_ms) = match &pipe.definition {
        Some(Definition::Source(source)) => source::lag(&node, source, &progress.state).await?,
        Some(Definition::Sink(sink)) => sink::lag(&node, &pipe.game, sink, &progress.state).await?,
        _ => (0, None),
    };
    let (state, next_run_ms) = match &pipe.definition {
        Some(Definition::Schedule(definition)) => schedule::status(&pipe, definition, &progress.state),
        _ if pipe.paused => ("paused", None),
        Some(Definition::Alert(_)) => (alert::state(&progress.state), None),
        _ if progress.error.is_empty() => ("running", None),
        _ => ("retrying", None),
    };
    Ok(PipeStatus {
        pipe: Some(redacted(pipe)),
        state: state.to_owned(),
        next_run_ms: next_run_ms.unwrap_or(0).cast_unsigned(),
        lag,
        lag_ms: oldest_ms.map_or(0, |oldest_ms| galoo_node::unix_ms().saturating_sub(oldest_ms)),
        delivered: progress.delivered,
        dead_letters: progress.dead_letters,
        error: progress.error,
    })
}

fn redacted(mut pipe: Pipe) -> Pipe {
    let hook = match &mut pipe.definition {
        Some(Definition::Sink(Sink { destination: Some(Destination::Webhook(hook)), .. })) => Some(hook),
        Some(Definition::Alert(alert)) => alert.webhook.as_mut(),
        Some(Definition::Schedule(schedule)) => schedule.webhook.as_mut(),
        _ => None,
    };
    if let Some(hook) = hook {
        webhook::redact(hook);
    }
    pipe
}

/// Starts reading the dead letters of a game's pipes. Unlike [`dead_letters`], this has no limit on their size, so a
/// table should stream from it.
pub async fn dead_letter_pages(node: &Arc<Node>, game: &str) -> Result<Pages<DeadLetter>, NodeError> {
    Ok(Pages::new(node, declared(node, game, PipeKind::Any).await?, journal::DEAD_LETTER, DeadLetter::parse))
}

/// Starts reading the history of a game's alerts. Unlike [`alert_history`], this has no limit on its size.
pub async fn alert_history_pages(node: &Arc<Node>, game: &str) -> Result<Pages<AlertTransition>, NodeError> {
    Ok(Pages::new(node, declared(node, game, PipeKind::Alert).await?, journal::HISTORY, AlertTransition::parse))
}

/// Starts reading the history of a game's schedules.
pub async fn schedule_history_pages(node: &Arc<Node>, game: &str) -> Result<Pages<ScheduleRun>, NodeError> {
    Ok(Pages::new(node, declared(node, game, PipeKind::Schedule).await?, journal::HISTORY, ScheduleRun::parse))
}

/// Returns the dead letters of a game's pipes, by pipe name and then oldest first. Fails if they exceed 64 MiB.
pub async fn dead_letters(node: &Arc<Node>, game: &str) -> Result<Vec<DeadLetter>, NodeError> {
    collect(dead_letter_pages(node, game).await?).await
}

/// Returns the history of a game's alerts, by alert name and then oldest first. Fails if it exceeds 64 MiB.
pub async fn alert_history(node: &Arc<Node>, game: &str) -> Result<Vec<AlertTransition>, NodeError> {
    collect(alert_history_pages(node, game).await?).await
}

async fn collect<T: Send + 'static>(mut pages: Pages<T>) -> Result<Vec<T>, NodeError> {
    let mut all = Vec::new();
    let mut total = 0;
    while let Some((page, bytes)) = pages.next_sized().await? {
        total += bytes;
        if total > TABLE_BYTES_MAX {
            return Err(NodeError::InvalidState(format!(
                "the entries exceed {TABLE_BYTES_MAX} bytes; they are deleted after 14 days, or with their pipe"
            )));
        }
        all.extend(page);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use galoo_proto::pipes::{Alert, Schedule, Webhook};

    use super::*;

    fn pipe(game: &str, definition: Definition) -> Pipe {
        Pipe { game: game.to_owned(), definition: Some(definition), ..Pipe::default() }
    }

    fn source(topic: &str, game: &str) -> Pipe {
        pipe(game, Definition::Source(Source { topic: topic.to_owned(), ..Source::default() }))
    }

    fn sink(game: &str, destination: Destination) -> Pipe {
        pipe(game, Definition::Sink(Sink { destination: Some(destination), ..Sink::default() }))
    }

    #[test]
    fn a_loop_is_found_through_other_games() {
        let to = |game, topic: &str| sink(game, Destination::Topic(topic.to_owned()));
        let chain = [source("t1", "a"), to("a", "t2"), source("t2", "b")];
        let chain: Vec<_> = chain.iter().collect();
        for looping in [to("a", "t1"), to("b", "t1"), to("b", "t2"), source("t2", "a")] {
            assert!(find_loop(&chain, &looping).is_some(), "{looping:?}");
        }
        for harmless in [to("b", "t3"), to("c", "t1"), source("t1", "b"), source("t1", "a"), to("b", "a")] {
            assert_eq!(find_loop(&chain, &harmless), None, "{harmless:?}");
        }
    }

    #[test]
    fn results_omit_secrets() {
        let hook =
            Webhook { url: "http://h/?key=s3cret".to_owned(), secret: "s3cret".to_owned(), ..Webhook::default() };
        let custom = Webhook {
            url: "http://h/s3cret".to_owned(),
            headers: "a: s3cret".to_owned(),
            body: "s3cret".to_owned(),
            resolved_body: "s3cret".to_owned(),
            ..hook.clone()
        };
        let alert = |hook| pipe("g", Definition::Alert(Alert { webhook: Some(hook), ..Alert::default() }));
        let report = pipe("g", Definition::Schedule(Schedule { webhook: Some(custom.clone()), ..Schedule::default() }));
        for pipe in [report, alert(hook.clone()), alert(custom), sink("g", Destination::Webhook(hook))] {
            let shown = format!("{:?}", redacted(pipe));
            assert!(shown.contains("http://h/") && !shown.contains("s3cret"), "{shown}");
        }
    }
}
