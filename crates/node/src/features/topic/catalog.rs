//! Declarations of topics, Kafka brokers and pipes, and the system game that stores their data.

use std::sync::Arc;

use crate::catalog::games::DEFAULT_SHARDS;
use galoo_cluster::META_GROUP;
use galoo_proto::{
    NodeId, ShardId,
    meta::{AlterGame, NodeState, Rejection, meta_command::Body, meta_outcome, rejection::Reason},
    pipes::{
        AlterTopicRequest, Broker, DropPipeRequest, DropTopicRequest, Pipe, PipeKind, SetPipePausedRequest, Topic,
        TopicSettings,
    },
    topic::{self, PIPE_BYTES_MAX, SYSTEM_GAME},
    validate::{self, Invalid},
};
use prost::Message;

use crate::{Catalog, NodeError, ObjectKind};

/// How long the system game retains its events, which are dead letters and the history of alerts: 14 days.
pub const SYSTEM_EVENTS_RETENTION_MS: u64 = 14 * 86_400_000;

fn unknown() -> NodeError {
    NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }
}

fn check_pipe_bytes(pipe: &Pipe) -> Result<(), Invalid> {
    match pipe.encoded_len() {
        ..=PIPE_BYTES_MAX => Ok(()),
        bytes => Err(Invalid::TooLong { field: "the definition", bytes, bytes_max: PIPE_BYTES_MAX }),
    }
}

impl Catalog {
    /// Waits until [`crate::LocalNode::meta`] includes every change that was acknowledged before the call.
    pub async fn refresh_meta(&self) -> Result<(), NodeError> {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.map(drop)
    }

    /// Creates the system game unless it exists. It is replicated like a game with the default settings.
    pub async fn ensure_system_game(self: &Arc<Self>) -> Result<(), NodeError> {
        if self.local.meta().game(SYSTEM_GAME).is_some_and(|game| game.events_retention_ms != 0) {
            return Ok(());
        }
        match self.create_any_game(SYSTEM_GAME, DEFAULT_SHARDS, 0, 0).await {
            Ok(_) | Err(NodeError::Exists(ObjectKind::Game, _)) => {}
            Err(error) => return Err(error),
        }
        let events_retention_ms = Some(SYSTEM_EVENTS_RETENTION_MS);
        self.alter_game(AlterGame { name: SYSTEM_GAME.to_owned(), events_retention_ms, event_id_window_ms: None })
            .await?;
        self.refresh_meta().await
    }

    /// Looks up a topic, after catching up with the meta group if it is unknown.
    pub async fn topic(&self, name: &str) -> Result<Arc<Topic>, NodeError> {
        topic::check_topic_name(name)?;
        if self.local.meta().topic(name).is_none() {
            self.refresh_meta().await?;
        }
        self.local.meta().topic(name).cloned().ok_or_else(|| NodeError::NotFound(ObjectKind::Topic, name.to_owned()))
    }

    /// Creates a topic. Absent settings select this node's defaults.
    pub async fn create_topic(self: &Arc<Self>, name: &str, settings: TopicSettings) -> Result<Topic, NodeError> {
        topic::check_topic_name(name)?;
        topic::check_settings(&settings)?;
        self.ensure_system_game().await?;
        self.wait_for_free_name(name).await?;
        // This comes last, because a topic with a reserved name may exist, and `IF NOT EXISTS` then succeeds.
        topic::check_new_topic_name(name)?;
        let topic = Topic::named(name).with(&self.local.config().topic_defaults).with(&settings);
        self.change_topic(name, Body::CreateTopic(topic)).await
    }

    /// Changes the settings that are present. The number of partitions can only grow.
    pub async fn alter_topic(self: &Arc<Self>, name: &str, settings: TopicSettings) -> Result<Topic, NodeError> {
        topic::check_settings(&settings)?;
        let alter = AlterTopicRequest { name: name.to_owned(), settings: Some(settings) };
        self.change_topic(name, Body::AlterTopic(alter)).await
    }

    /// Drops a topic. Its records are deleted in the background.
    pub async fn drop_topic(self: &Arc<Self>, name: &str) -> Result<Topic, NodeError> {
        self.change_topic(name, Body::DropTopic(DropTopicRequest { name: name.to_owned() })).await
    }

    async fn change_topic(self: &Arc<Self>, name: &str, change: Body) -> Result<Topic, NodeError> {
        topic::check_topic_name(name)?;
        let Rejection { reason, limit, found } = match self.commit_topic_change(change).await? {
            meta_outcome::Result::Topic(topic) => return Ok(topic),
            meta_outcome::Result::Rejected(rejection) => rejection,
            _ => return Err(unknown()),
        };
        Err(match Reason::try_from(reason).unwrap_or_default() {
            Reason::TopicExists => NodeError::Exists(ObjectKind::Topic, name.to_owned()),
            Reason::TopicUnknown => NodeError::NotFound(ObjectKind::Topic, name.to_owned()),
            Reason::PartitionsFixed => NodeError::InvalidRequest(format!(
                "topic {name:?} has {found} partitions, and that number can only grow"
            )),
            reason => NodeError::InvalidState(match reason {
                Reason::TopicInUse => {
                    let meta = self.local.meta();
                    let users = meta.pipes().filter(|pipe| pipe.topic() == Some(name));
                    let users: Vec<_> = users
                        .map(|pipe| format!("{} {:?} of game {:?}", pipe.kind().noun(), pipe.name, pipe.game))
                        .collect();
                    format!("topic {name:?} is in use; first drop {}", users.join(", "))
                }
                Reason::TooManyPartitions => {
                    format!("too many partitions: the cluster has {found} without this topic; the limit is {limit}")
                }
                _ => format!("too many topics: the cluster has {found}; the limit is {limit}"),
            }),
        })
    }

    /// Commits a change, and waits until this node's meta state shows it.
    async fn commit_topic_change(self: &Arc<Self>, change: Body) -> Result<meta_outcome::Result, NodeError> {
        let result = self.dispatcher.propose_meta(change).await?.result.ok_or_else(unknown)?;
        // The change is committed, so a failed wait must not look like a failed change.
        let _ = self.refresh_meta().await;
        Ok(result)
    }

    /// Announces the address of this node's Kafka listener, or that it has none. Does nothing if that is known.
    pub(crate) async fn announce_broker(self: &Arc<Self>) -> Result<(), NodeError> {
        let node = self.local.identity().node().0;
        let wanted =
            self.local.config().kafka_advertised.clone().map(|(host, port)| Broker { node, host, port: port.into() });
        if self.local.meta().brokers().find(|broker| broker.node == node) == wanted.as_ref() {
            return Ok(());
        }
        self.commit_topic_change(Body::SetBroker(wanted.unwrap_or(Broker { node, ..Broker::default() })))
            .await
            .map(drop)
    }

    /// Returns the Kafka listeners of this node and of the members that respond to it, in node order.
    pub fn live_brokers(&self) -> Vec<Broker> {
        let meta = self.local.meta();
        let me = self.local.identity().node();
        let is_live = |node: NodeId| {
            meta.node(node).is_some_and(|record| record.state() != NodeState::NodeRemoved)
                && self.clock.is_reachable(node)
        };
        let others = meta.brokers().filter(|broker| broker.node != me.0 && is_live(NodeId(broker.node))).cloned();
        let own = self.local.config().kafka_advertised.clone().map(|(host, port)| Broker {
            node: me.0,
            host,
            port: port.into(),
        });
        let mut brokers: Vec<_> = others.chain(own).collect();
        brokers.sort_by_key(|broker| broker.node);
        brokers
    }

    /// Declares a pipe, whose definition the caller has checked.
    pub async fn declare_pipe(self: &Arc<Self>, pipe: Pipe) -> Result<Pipe, NodeError> {
        validate::game_name(&pipe.game)?;
        check_pipe_bytes(&pipe)?;
        self.ensure_system_game().await?;
        self.change_pipe(&pipe, pipe.kind(), Body::CreatePipe(pipe.clone())).await
    }

    /// Replaces the definition of a pipe, which the caller has read, changed and checked.
    pub async fn alter_pipe(self: &Arc<Self>, pipe: Pipe) -> Result<Pipe, NodeError> {
        self.local.require_version(galoo_proto::ClusterVersion::V5, "changing the options of a pipe")?;
        check_pipe_bytes(&pipe)?;
        self.change_pipe(&pipe, pipe.kind(), Body::AlterPipe(pipe.clone())).await.map_err(|error| match error {
            NodeError::Exists(ObjectKind::Pipe(_), name) => {
                NodeError::InvalidState(format!("another statement has just altered {name:?}; try again"))
            }
            other => other,
        })
    }

    /// Pauses or resumes a pipe.
    pub async fn set_pipe_paused(self: &Arc<Self>, request: SetPipePausedRequest) -> Result<Pipe, NodeError> {
        let named = Pipe { game: request.game.clone(), name: request.name.clone(), ..Pipe::default() };
        self.change_pipe(&named, request.kind(), Body::SetPipePaused(request)).await
    }

    /// Removes a pipe's declaration.
    pub async fn drop_pipe(self: &Arc<Self>, request: DropPipeRequest) -> Result<Pipe, NodeError> {
        let named = Pipe { game: request.game.clone(), name: request.name.clone(), ..Pipe::default() };
        self.change_pipe(&named, request.kind(), Body::DropPipe(request)).await
    }

    async fn change_pipe(self: &Arc<Self>, named: &Pipe, kind: PipeKind, change: Body) -> Result<Pipe, NodeError> {
        topic::check_pipe_name(&named.name)?;
        self.dispatcher.game(&named.game).await?;
        let rejection = match self.commit_topic_change(change).await? {
            meta_outcome::Result::Pipe(pipe) => return Ok(pipe),
            meta_outcome::Result::Rejected(rejection) => rejection,
            _ => return Err(unknown()),
        };
        Err(match rejection.reason() {
            Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, named.game.clone()),
            Reason::TopicUnknown => {
                NodeError::NotFound(ObjectKind::Topic, named.topic().unwrap_or_default().to_owned())
            }
            Reason::PipeExists => NodeError::Exists(ObjectKind::Pipe(PipeKind::Any), named.name.clone()),
            Reason::PipeUnknown => NodeError::NotFound(ObjectKind::Pipe(kind), named.name.clone()),
            _ => {
                NodeError::InvalidState(format!("too many sources, sinks and alerts: the limit is {}", rejection.limit))
            }
        })
    }
}
