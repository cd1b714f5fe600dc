//! The cluster's topics and Kafka brokers, and each game's pipes: its sources, sinks and alerts.

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::{
    Hlc, NodeId,
    meta::{MetaOutcome, meta_outcome, rejection::Reason},
    pipes::{AlterTopicRequest, Broker, DropPipeRequest, Pipe, SetPipePausedRequest, Topic},
    topic::{CLUSTER_PARTITIONS_MAX, GAME_PIPES_MAX, PIPES_MAX, TOPICS_MAX},
};
use prost::Message;

use super::{MetaDecodeError, MetaState, NEXT, RecordChange, decode, key, refused};

const TOPIC: &[u8] = b"topic/";
const BROKER: &[u8] = b"broker/";
const PIPE: &[u8] = b"pipe/";

type Applied = (MetaOutcome, Vec<RecordChange>);

/// The records of this module. Copies of the meta state share them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Streaming {
    topics: BTreeMap<String, Arc<Topic>>,
    brokers: BTreeMap<NodeId, Broker>,
    /// By game and name.
    pipes: BTreeMap<(String, String), Arc<Pipe>>,
}

impl Streaming {
    /// Adds a stored record if it belongs to this module.
    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) -> Result<(), MetaDecodeError> {
        if key.starts_with(TOPIC) {
            let topic: Topic = decode("topic", value)?;
            self.topics.insert(topic.name.clone(), Arc::new(topic));
        } else if key.starts_with(BROKER) {
            let broker: Broker = decode("broker", value)?;
            self.brokers.insert(NodeId(broker.node), broker);
        } else if key.starts_with(PIPE) {
            let pipe: Pipe = decode("pipe", value)?;
            self.pipes.insert((pipe.game.clone(), pipe.name.clone()), Arc::new(pipe));
        }
        Ok(())
    }
}

fn outcome(result: meta_outcome::Result) -> MetaOutcome {
    MetaOutcome { result: Some(result) }
}

impl MetaState {
    /// Returns all topics in name order.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.streaming.topics.values()
    }

    /// Looks up a topic by name.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.streaming.topics.get(name)
    }

    /// Returns the Kafka listeners that nodes have announced, in node order.
    pub fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.streaming.brokers.values()
    }

    /// Returns all pipes, ordered by game and name.
    pub fn pipes(&self) -> impl Iterator<Item = &Arc<Pipe>> {
        self.streaming.pipes.values()
    }

    /// Looks up a game's pipe.
    pub fn pipe(&self, game: &str, name: &str) -> Option<&Arc<Pipe>> {
        self.streaming.pipes.get(&(game.to_owned(), name.to_owned()))
    }

    /// Returns whether this state includes the creation of the topic or pipe with this id. If it does and the object
    /// is missing, it has been dropped.
    pub fn knows_stream_id(&self, id: u64) -> bool {
        id < self.next.stream
    }

    /// Returns the number of topics and pipes that have been deleted.
    pub fn deleted_topics_and_pipes(&self) -> u64 {
        self.next.stream.saturating_sub(1).saturating_sub((self.topics().count() + self.pipes().count()) as u64)
    }

    fn take_stream_id(&mut self) -> (u64, RecordChange) {
        let id = self.next.stream.max(1);
        self.next.stream = id + 1;
        (id, (NEXT.to_vec(), Some(self.next.encode_to_vec())))
    }

    pub(super) fn put_topic(&mut self, topic: Topic, mut changes: Vec<RecordChange>) -> Applied {
        changes.push((key(TOPIC, topic.name.as_bytes()), Some(topic.encode_to_vec())));
        Arc::make_mut(&mut self.streaming).topics.insert(topic.name.clone(), Arc::new(topic.clone()));
        (outcome(meta_outcome::Result::Topic(topic)), changes)
    }

    /// Returns the number of partitions of all topics.
    pub fn partition_count(&self) -> u64 {
        self.topics().map(|topic| u64::from(topic.partitions)).sum()
    }

    pub(super) fn create_topic(&mut self, topic: Topic, now: Hlc) -> Applied {
        if self.topic(&topic.name).is_some() {
            return refused(Reason::TopicExists, 0, 0);
        }
        if self.streaming.topics.len() >= TOPICS_MAX {
            return refused(Reason::TooManyTopics, TOPICS_MAX as u64, self.streaming.topics.len() as u64);
        }
        let partitions = self.partition_count();
        if partitions + u64::from(topic.partitions) > CLUSTER_PARTITIONS_MAX {
            return refused(Reason::TooManyPartitions, CLUSTER_PARTITIONS_MAX, partitions);
        }
        let (id, next) = self.take_stream_id();
        self.put_topic(Topic { id, created_hlc: now.0, ..topic }, vec![next])
    }

    pub(super) fn alter_topic(&mut self, alter: &AlterTopicRequest) -> Applied {
        let Some(existing) = self.topic(&alter.name) else { return refused(Reason::TopicUnknown, 0, 0) };
        let mut altered = Topic::clone(existing).with(&alter.settings.unwrap_or_default());
        if altered.partitions != existing.partitions {
            if altered.partitions < existing.partitions || self.cluster_version().number() < 3 {
                return refused(Reason::PartitionsFixed, 0, existing.partitions.into());
            }
            let others = self.partition_count() - u64::from(existing.partitions);
            if others + u64::from(altered.partitions) > CLUSTER_PARTITIONS_MAX {
                return refused(Reason::TooManyPartitions, CLUSTER_PARTITIONS_MAX, others);
            }
            if altered.initial_partitions == 0 {
                altered.initial_partitions = existing.partitions;
            }
        }
        self.put_topic(altered, Vec::new())
    }

    pub(super) fn drop_topic(&mut self, name: &str) -> Applied {
        let users = self.pipes().filter(|pipe| pipe.topic() == Some(name)).count();
        if users > 0 {
            return refused(Reason::TopicInUse, 0, users as u64);
        }
        let Some(topic) = Arc::make_mut(&mut self.streaming).topics.remove(name) else {
            return refused(Reason::TopicUnknown, 0, 0);
        };
        (outcome(meta_outcome::Result::Topic(Arc::unwrap_or_clone(topic))), vec![(key(TOPIC, name.as_bytes()), None)])
    }

    pub(super) fn set_broker(&mut self, broker: Broker) -> Applied {
        let (brokers, node) = (&mut Arc::make_mut(&mut self.streaming).brokers, NodeId(broker.node));
        let value = (broker.port != 0).then(|| broker.encode_to_vec());
        match value {
            Some(_) => brokers.insert(node, broker.clone()),
            None => brokers.remove(&node),
        };
        (outcome(meta_outcome::Result::Broker(broker)), vec![(key(BROKER, &node.0.to_be_bytes()), value)])
    }

    pub(super) fn put_pipe(&mut self, pipe: Pipe, mut changes: Vec<RecordChange>) -> Applied {
        changes.push((key(PIPE, &pipe.id.to_be_bytes()), Some(pipe.encode_to_vec())));
        Arc::make_mut(&mut self.streaming).pipes.insert((pipe.game.clone(), pipe.name.clone()), Arc::new(pipe.clone()));
        (outcome(meta_outcome::Result::Pipe(pipe)), changes)
    }

    pub(super) fn create_pipe(&mut self, pipe: Pipe, now: Hlc) -> Applied {
        if self.game(&pipe.game).is_none() {
            return refused(Reason::GameUnknown, 0, 0);
        }
        if self.pipe(&pipe.game, &pipe.name).is_some() {
            return refused(Reason::PipeExists, 0, 0);
        }
        if pipe.topic().is_some_and(|topic| self.topic(topic).is_none()) {
            return refused(Reason::TopicUnknown, 0, 0);
        }
        let of_game = self.pipes().filter(|existing| existing.game == pipe.game).count();
        for (found, limit) in [(of_game, GAME_PIPES_MAX), (self.streaming.pipes.len(), PIPES_MAX)] {
            if found >= limit {
                return refused(Reason::TooManyPipes, limit as u64, found as u64);
            }
        }
        let (id, next) = self.take_stream_id();
        self.put_pipe(Pipe { id, created_hlc: now.0, revision: 0, ..pipe }, vec![next])
    }

    pub(super) fn alter_pipe(&mut self, pipe: Pipe) -> Applied {
        match self.pipe(&pipe.game, &pipe.name).filter(|stored| stored.id == pipe.id) {
            Some(stored) if stored.revision == pipe.revision => {
                self.put_pipe(Pipe { paused: stored.paused, revision: stored.revision + 1, ..pipe }, Vec::new())
            }
            Some(_) => refused(Reason::PipeExists, 0, 0),
            None => refused(Reason::PipeUnknown, 0, 0),
        }
    }

    pub(super) fn set_pipe_paused(&mut self, set: &SetPipePausedRequest, now: Hlc) -> Applied {
        match self.pipe(&set.game, &set.name).filter(|pipe| pipe.is(set.kind())) {
            Some(pipe) => self.put_pipe(pipe.with_paused(set.paused, now), Vec::new()),
            None => refused(Reason::PipeUnknown, 0, 0),
        }
    }

    pub(super) fn drop_pipe(&mut self, drop: &DropPipeRequest) -> Applied {
        let Some(pipe) = self.pipe(&drop.game, &drop.name).filter(|pipe| pipe.is(drop.kind())).cloned() else {
            return refused(Reason::PipeUnknown, 0, 0);
        };
        let changes = self.drop_pipes(|existing| existing.id == pipe.id);
        (outcome(meta_outcome::Result::Pipe(Arc::unwrap_or_clone(pipe))), changes)
    }

    /// Removes the pipes that match.
    pub(super) fn drop_pipes(&mut self, matches: impl Fn(&Pipe) -> bool) -> Vec<RecordChange> {
        let dropped = Arc::make_mut(&mut self.streaming).pipes.extract_if(.., |_, pipe| matches(pipe));
        dropped.map(|(_, pipe)| (key(PIPE, &pipe.id.to_be_bytes()), None)).collect()
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        meta::GameRecord,
        pipes::{PipeKind, Source, TopicSettings, pipe::Definition},
    };

    use super::{super::tests::reason, *};

    fn source(name: &str, topic: &str) -> Pipe {
        let definition = Some(Definition::Source(Source { topic: topic.to_owned(), ..Source::default() }));
        Pipe { game: "g".to_owned(), name: name.to_owned(), definition, ..Pipe::default() }
    }

    #[test]
    fn a_topic_keeps_its_partitions_before_version_3_and_outlives_its_pipes() {
        let mut state = MetaState::default();
        state.games.insert("g".to_owned(), GameRecord { id: 1, name: "g".to_owned(), ..GameRecord::default() });
        assert_eq!(reason(&state.create_pipe(source("s", "t"), Hlc(1)).0), Some(Reason::TopicUnknown));
        let mut changes = state.create_topic(Topic::named("t"), Hlc(1)).1;
        assert_eq!(reason(&state.create_topic(Topic::named("t"), Hlc(2)).0), Some(Reason::TopicExists));
        let settings = Some(TopicSettings { partitions: Some(2), ..TopicSettings::default() });
        let alter = AlterTopicRequest { name: "t".to_owned(), settings };
        assert_eq!(reason(&state.alter_topic(&alter).0), Some(Reason::PartitionsFixed));
        changes.extend(state.create_pipe(source("s", "t"), Hlc(3)).1);
        changes.extend(state.set_broker(Broker { node: 1, host: "a".to_owned(), port: 9092 }).1);
        let records = changes.iter().filter_map(|(key, value)| Some((key.as_slice(), value.as_deref()?)));
        assert_eq!(MetaState::load(records).expect("loads").streaming, state.streaming);

        assert_eq!(reason(&state.drop_topic("t").0), Some(Reason::TopicInUse));
        let drop = DropPipeRequest { game: "g".to_owned(), name: "s".to_owned(), kind: PipeKind::Sink.into() };
        assert_eq!(reason(&state.drop_pipe(&drop).0), Some(Reason::PipeUnknown));
        state.drop_game("g");
        assert_eq!(reason(&state.drop_topic("t").0), None);
        state.create_topic(Topic::named("t"), Hlc(4));
        assert_eq!(state.topic("t").map(|topic| topic.id), Some(3), "ids are not reused");
    }

    #[test]
    fn partitions_have_a_limit_per_cluster() {
        let mut state = MetaState::default();
        let mut create = |name: u32| {
            reason(&state.create_topic(Topic { partitions: 1_000, ..Topic::named(&name.to_string()) }, Hlc(1)).0)
        };
        assert!((0..10).all(|name| create(name).is_none()));
        assert_eq!(create(10), Some(Reason::TooManyPartitions));
    }

    #[test]
    fn partitions_only_grow_and_stay_within_the_limit() {
        let mut state = MetaState { cluster_version: galoo_proto::ClusterVersion::NEWEST, ..MetaState::default() };
        state.create_topic(Topic { partitions: 9_990, ..Topic::named("large") }, Hlc(1));
        state.create_topic(Topic { partitions: 2, ..Topic::named("t") }, Hlc(2));
        let mut grow = |count| {
            let settings = Some(TopicSettings { partitions: Some(count), ..TopicSettings::default() });
            reason(&state.alter_topic(&AlterTopicRequest { name: "t".to_owned(), settings }).0)
        };
        assert_eq!([grow(4), grow(4), grow(10)], [None; 3]);
        assert_eq!([grow(9), grow(11)], [Some(Reason::PartitionsFixed), Some(Reason::TooManyPartitions)]);
        assert_eq!(state.topic("t").map(|topic| (topic.partitions, topic.initial_partitions)), Some((10, 2)));
    }
}
