//! The Metadata API: brokers, topics, the leaders of partitions, and the automatic creation of topics.
//!
//! Any node serves any partition, so the reported leader only saves a hop. Leader epochs are reported as unknown,
//! because a client never reads a record that can be truncated.

use std::{collections::HashSet, sync::Arc};

use galoo_node::{NodeError, ObjectKind, access::Action, service::PartitionPlacement};
use galoo_proto::{
    pipes::{Topic, TopicSettings},
    topic::{check_new_topic_name, check_topic_name},
};
use kafka_protocol::{
    ResponseError,
    messages::{
        BrokerId, MetadataRequest, MetadataResponse, TopicName,
        metadata_response::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic},
    },
};
use tokio::time::Instant;

use crate::{
    Broker, Failure,
    access::Rights,
    outcome::audit,
    topics::{REQUEST_TIMEOUT, Topics, before},
};

pub(crate) async fn metadata(
    broker: &Broker,
    rights: Rights<'_>,
    version: i16,
    request: MetadataRequest,
) -> MetadataResponse {
    let (node, deadline) = (&broker.node, Instant::now() + REQUEST_TIMEOUT);
    let topics = Topics::current(rights).await;
    let may_create = request.allow_auto_topic_creation && broker.config.auto_create_topics;
    let mut found = Vec::new();
    // In version 0, an empty list means all topics.
    match request.topics.filter(|named| version > 0 || !named.is_empty()) {
        None => {
            let meta = node.meta();
            let visible = meta.topics().filter(|topic| rights.permits(&topic.name));
            found.extend(visible.map(|topic| (TopicName(topic.name.clone().into()), Ok(topic.clone()))));
        }
        Some(named) => {
            let mut seen = HashSet::new();
            for topic in named {
                let name = topic.name.unwrap_or_default();
                if seen.insert(name.clone()) {
                    let topic = find(broker, rights, topics, &name, may_create.then_some(deadline)).await;
                    found.push((name, topic));
                }
            }
        }
    }

    let live = node.catalog().live_brokers();
    let ids: Vec<_> = live.iter().map(|broker| broker_id(broker.node)).collect();
    let describe = |(name, topic): (TopicName, Result<Arc<Topic>, ResponseError>)| {
        let described = MetadataResponseTopic::default().with_name(Some(name));
        let topic = match topic {
            Ok(topic) => topic,
            Err(error) => return described.with_error_code(error.code()),
        };
        let partitions = (0..topic.partitions).filter_map(|index| topic.partition(index));
        described.with_partitions(
            partitions.map(|id| partition(id.index, &node.writes().system_placement(id.token()), &ids)).collect(),
        )
    };
    let address = |broker: galoo_proto::pipes::Broker| {
        let described = MetadataResponseBroker::default().with_node_id(broker_id(broker.node));
        described.with_host(broker.host.into()).with_port(broker.port.cast_signed())
    };
    MetadataResponse::default()
        .with_topics(found.into_iter().map(describe).collect())
        .with_brokers(live.into_iter().map(address).collect())
        .with_cluster_id(Some(node.identity().cluster_id.clone().into()))
        .with_controller_id(ids.first().copied().unwrap_or(BrokerId(-1)))
}

/// Looks up a topic. With `create_before`, a missing topic is created unless its name is reserved.
async fn find(
    broker: &Broker,
    rights: Rights<'_>,
    topics: Topics<'_>,
    name: &str,
    create_before: Option<Instant>,
) -> Result<Arc<Topic>, ResponseError> {
    check_topic_name(name).map_err(|_| ResponseError::InvalidTopicException)?;
    let (mut found, mut is_created) = (topics.topic(name), false);
    if let Some(deadline) = create_before.filter(|_| found.is_err() && check_new_topic_name(name).is_ok()) {
        rights.to(Action::Define).check(name).map_err(|denied| denied.code)?;
        let create = async {
            match broker.node.catalog().create_topic(name, TopicSettings::default()).await {
                Ok(topic) => {
                    is_created = true;
                    Ok(Arc::new(topic))
                }
                Err(NodeError::Exists(ObjectKind::Topic, _)) => Ok(broker.node.catalog().topic(name).await?),
                Err(error) => {
                    // The response has no field for the reason.
                    tracing::info!(topic = name, %error, "cannot create a topic automatically");
                    Err(Failure::from(error))
                }
            }
        };
        found = before(deadline, create).await;
        if is_created {
            audit(rights, "create_topic", vec![(format!("topic {name}, automatically"), 0)]).await;
        }
    }
    found.map_err(|failure| match failure.code {
        ResponseError::UnknownTopicOrPartition
        | ResponseError::PolicyViolation
        | ResponseError::TopicAuthorizationFailed => failure.code,
        _ => ResponseError::LeaderNotAvailable,
    })
}

/// Returns a node's id as a broker. Node ids count up from 1.
pub(crate) fn broker_id(node: u64) -> BrokerId {
    BrokerId(i32::try_from(node).unwrap_or(i32::MAX))
}

/// Describes a partition. Its leader is the Raft leader, another replica or any node: the first that is in `live`.
fn partition(index: u32, placement: &PartitionPlacement, live: &[BrokerId]) -> MetadataResponsePartition {
    let mut replicas: Vec<_> = placement.replicas.iter().map(|node| broker_id(node.0)).collect();
    replicas.sort();
    let mut in_sync: Vec<_> = replicas.iter().copied().filter(|id| live.contains(id)).collect();
    let spread = |among: &[BrokerId]| Some(among[(index as usize).checked_rem(among.len())?]);
    let raft_leader = placement.leader.map(|node| broker_id(node.0)).filter(|id| live.contains(id));
    let described = MetadataResponsePartition::default().with_partition_index(index.cast_signed());
    let Some(leader) = raft_leader.or_else(|| spread(&in_sync)).or_else(|| spread(live)) else {
        return described.with_leader_id(BrokerId(-1)).with_error_code(ResponseError::LeaderNotAvailable.code());
    };
    // Clients expect the leader among the replicas, and tools expect it first.
    for list in [&mut replicas, &mut in_sync] {
        list.retain(|id| *id != leader);
        list.insert(0, leader);
    }
    described.with_leader_id(leader).with_replica_nodes(replicas).with_isr_nodes(in_sync)
}

#[cfg(test)]
mod tests {
    use galoo_proto::NodeId;

    use super::*;

    #[test]
    fn the_leader_is_always_a_live_broker() {
        let placement = PartitionPlacement { leader: Some(NodeId(2)), replicas: [3, 2, 1].map(NodeId).into() };
        let leaders = |live: &[i32]| {
            let live: Vec<_> = live.iter().copied().map(BrokerId).collect();
            [0, 1].map(|index| partition(index, &placement, &live).leader_id.0)
        };
        assert_eq!(leaders(&[1, 2, 3, 4]), [2, 2]);
        assert_eq!(leaders(&[1, 3, 4]), [1, 3]);
        assert_eq!(leaders(&[4, 5]), [4, 5]);
        assert_eq!(leaders(&[]), [-1, -1]);
        let described = partition(1, &placement, &[1, 3].map(BrokerId));
        assert_eq!(
            (described.replica_nodes, described.isr_nodes),
            ([3, 1, 2].map(BrokerId).into(), [3, 1].map(BrokerId).into())
        );
    }
}
