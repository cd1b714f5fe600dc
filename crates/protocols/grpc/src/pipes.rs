//! The `galoo.pipes.v1.Pipes` service: topics, sources, sinks and alerts.

use galoo_node::{
    access::{Action, Permission},
    service::Service,
};
use galoo_pipes::shown_url;
use galoo_proto::pipes::{
    AlterTopicRequest, CreatePipeRequest, CreateTopicRequest, DropPipeRequest, DropTopicRequest, ListPipesRequest,
    ListPipesResponse, ListTopicsRequest, ListTopicsResponse, Pipe, PipeKind, SetPipePausedRequest, Sink, Topic,
    TopicStatus, pipe::Definition, sink::Destination,
};
use tonic::{Request, Response, Status};

use crate::gate;
use galoo_proto::pipes::{ReplayDeadLettersRequest, ReplayDeadLettersResponse};

pub(super) struct PipesService(pub(super) Service);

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
fn known_kind(kind: i32) -> Result<PipeKind, Status> {
    PipeKind::try_from(kind).map_err(|_| Status::invalid_argument(format!("kind {kind} is not a PipeKind")))
}

impl PipesService {
    pub(super) async fn create_topic(&self, request: Request<CreateTopicRequest>) -> Result<Response<Topic>, Status> {
        let CreateTopicRequest { name, settings } = request.into_inner();
        Ok(Response::new(self.0.node()?.catalog().create_topic(&name, settings.unwrap_or_default()).await?))
    }

    pub(super) async fn alter_topic(&self, request: Request<AlterTopicRequest>) -> Result<Response<Topic>, Status> {
        let AlterTopicRequest { name, settings } = request.into_inner();
        Ok(Response::new(self.0.node()?.catalog().alter_topic(&name, settings.unwrap_or_default()).await?))
    }

    pub(super) async fn drop_topic(&self, request: Request<DropTopicRequest>) -> Result<Response<Topic>, Status> {
        Ok(Response::new(self.0.node()?.catalog().drop_topic(&request.into_inner().name).await?))
    }

    pub(super) async fn list_topics(
        &self,
        request: Request<ListTopicsRequest>,
    ) -> Result<Response<ListTopicsResponse>, Status> {
        let node = self.0.node()?;
        node.catalog().refresh_meta().await?;
        let mut declared: Vec<Topic> = node.meta().topics().map(|topic| Topic::clone(topic)).collect();
        let principal = gate::client(&request)?.principal;
        declared.retain(|topic| node.access().permits(&principal, Permission::Topic(&topic.name, Action::Describe)));
        declared.sort_by(|a, b| a.name.cmp(&b.name));
        let mut topics = Vec::new();
        for topic in declared {
            topics
                .push(TopicStatus { partitions: node.writes().partition_statuses(&topic).await?, topic: Some(topic) });
        }
        Ok(Response::new(ListTopicsResponse { topics }))
    }

    pub(super) async fn create_pipe(&self, request: Request<CreatePipeRequest>) -> Result<Response<Pipe>, Status> {
        let pipe = request.into_inner().pipe.ok_or_else(|| Status::invalid_argument("pipe is required"))?;
        if pipe.kind() == PipeKind::Alert {
            return Err(Status::invalid_argument("create an alert in SQL with CREATE ALERT, which checks its query"));
        }
        // The request could name any owner.
        if pipe.kind() == PipeKind::Schedule {
            return Err(Status::invalid_argument("create a schedule in SQL with CREATE SCHEDULE"));
        }
        // Only the SQL layer knows the export directory, so it alone can check an absolute path.
        if let Some(Definition::Sink(Sink { destination: Some(Destination::Files(files)), .. })) = &pipe.definition
            && files.location.starts_with('/')
        {
            return Err(Status::invalid_argument("location must be relative to the export directory, or an s3:// URL"));
        }
        Ok(Response::new(without_query_string(galoo_pipes::create(self.0.node()?, pipe).await?)))
    }

    pub(super) async fn set_pipe_paused(
        &self,
        request: Request<SetPipePausedRequest>,
    ) -> Result<Response<Pipe>, Status> {
        known_kind(request.get_ref().kind)?;
        if let SetPipePausedRequest { game, name, paused: false, .. } = request.get_ref() {
            galoo_pipes::authorize_resume(self.0.node()?, &gate::client(&request)?.principal, game, name).await?;
        }
        Ok(Response::new(without_query_string(galoo_pipes::set_paused(self.0.node()?, request.into_inner()).await?)))
    }

    pub(super) async fn replay_dead_letters(
        &self,
        request: Request<ReplayDeadLettersRequest>,
    ) -> Result<Response<ReplayDeadLettersResponse>, Status> {
        let node = self.0.node()?;
        let replay = request.get_ref();
        known_kind(replay.kind)?;
        galoo_pipes::authorize_resume(node, &gate::client(&request)?.principal, &replay.game, &replay.name).await?;
        Ok(Response::new(galoo_pipes::replay_dead_letters(node, replay).await?))
    }

    pub(super) async fn drop_pipe(&self, request: Request<DropPipeRequest>) -> Result<Response<Pipe>, Status> {
        known_kind(request.get_ref().kind)?;
        Ok(Response::new(without_query_string(galoo_pipes::drop_pipe(self.0.node()?, request.into_inner()).await?)))
    }

    pub(super) async fn list_pipes(
        &self,
        request: Request<ListPipesRequest>,
    ) -> Result<Response<ListPipesResponse>, Status> {
        let (node, principal) = (self.0.node()?, gate::client(&request)?.principal);
        let ListPipesRequest { game, kind } = request.into_inner();
        let mut pipes = galoo_pipes::statuses(node, &game, known_kind(kind)?).await?;
        let is_shown = |pipe: &Pipe| node.access().permits(&principal, Permission::Game(&pipe.game, Action::Read));
        pipes.retain(|status| status.pipe.as_ref().is_some_and(is_shown));
        for status in &mut pipes {
            status.pipe = status.pipe.take().map(without_query_string);
        }
        Ok(Response::new(ListPipesResponse { pipes }))
    }
}
