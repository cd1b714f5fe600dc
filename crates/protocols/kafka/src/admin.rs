//! The CreateTopics, DeleteTopics, CreatePartitions and DescribeAcls APIs. Any node accepts them, not only the reported
//! controller.

use std::{collections::HashSet, sync::Arc};

use galoo_proto::{
    pipes::{Topic, TopicSettings},
    topic::{CLUSTER_PARTITIONS_MAX, PARTITIONS_MAX, TOPICS_MAX, check_new_topic_name, check_topic_name},
};
use kafka_protocol::{
    ResponseError,
    messages::{
        CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
        DeleteTopicsRequest, DeleteTopicsResponse, DescribeAclsResponse, TopicName,
        create_partitions_request::CreatePartitionsTopic, create_partitions_response::CreatePartitionsTopicResult,
        create_topics_request::CreatableTopic, create_topics_response::CreatableTopicResult,
        delete_topics_response::DeletableTopicResult,
    },
};

use crate::{
    Broker, Failure,
    access::Rights,
    failure::code_and_message,
    settings,
    topics::{Topics, repeated},
};

/// Looks up a topic for an admin client.
pub(crate) fn existing(topics: Topics<'_>, name: &str) -> Result<Arc<Topic>, Failure> {
    topics.topic(name).map_err(|failure| match failure.code {
        ResponseError::UnknownTopicOrPartition => Failure::new(failure.code, format!("topic {name:?} does not exist")),
        ResponseError::TopicAuthorizationFailed => failure,
        _ => Failure { code: ResponseError::RequestTimedOut, ..failure },
    })
}

pub(crate) fn listed_twice() -> Failure {
    Failure::new(ResponseError::InvalidRequest, "the request lists a name more than once")
}

fn manual_assignment() -> Failure {
    let message = "Galoo places replicas itself; give a number of partitions instead of an assignment";
    Failure::new(ResponseError::InvalidReplicaAssignment, message)
}

fn cluster_is_full() -> Failure {
    let message = format!("a cluster has at most {TOPICS_MAX} topics and {CLUSTER_PARTITIONS_MAX} partitions");
    Failure::new(ResponseError::PolicyViolation, message)
}

/// Returns the first entry with each name, and an error for it if there are more.
fn distinct<T>(entries: &[T], name: fn(&T) -> &TopicName) -> Vec<(&T, Result<(), Failure>)> {
    let (repeated, mut seen) = (repeated(entries.iter().map(name)), HashSet::new());
    let first = entries.iter().filter(|entry| seen.insert(name(entry)));
    first.map(|entry| (entry, if repeated.contains(name(entry)) { Err(listed_twice()) } else { Ok(()) })).collect()
}

pub(crate) async fn create_topics(
    broker: &Broker,
    rights: Rights<'_>,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let (topics, wanted) = (Topics::current(rights).await, distinct(&request.topics, |topic| &topic.name));
    let mut changes = Vec::new();
    for (topic, is_single) in &wanted {
        let (name, catalog) = (topic.name.as_str(), broker.node.catalog());
        changes.push((name, async move {
            is_single.clone()?;
            if topics.topic(name).is_ok() {
                return Err(Failure::new(ResponseError::TopicAlreadyExists, format!("topic {name:?} already exists")));
            }
            let settings = settings::checked(parse(topic)?)?;
            let replicas = catalog.check_topic_replicas(name, u32::try_from(topic.replication_factor).unwrap_or(0));
            replicas.map_err(|error| Failure::new(ResponseError::InvalidReplicationFactor, error.to_string()))?;
            if request.validate_only {
                return check_capacity(broker, &settings);
            }
            catalog.create_topic(name, settings).await.map(drop).map_err(Failure::of_admin)
        }));
    }
    let results = rights.administer(("create_topic", request.validate_only), changes).await;
    let results = wanted.iter().zip(results).map(|((topic, _), result)| {
        let (code, message) = code_and_message(result);
        CreatableTopicResult::default().with_name(topic.name.clone()).with_error_code(code).with_error_message(message)
    });
    CreateTopicsResponse::default().with_topics(results.collect())
}

/// Checks a new topic. It will have the system game's replicas, whatever its replication factor.
fn parse(topic: &CreatableTopic) -> Result<TopicSettings, Failure> {
    check_new_topic_name(&topic.name)
        .map_err(|error| Failure::new(ResponseError::InvalidTopicException, error.to_string()))?;
    if !topic.assignments.is_empty() {
        return Err(manual_assignment());
    }
    if !matches!(topic.replication_factor, -1 | 1..) {
        let message = format!("the replication factor must be positive or -1, not {}", topic.replication_factor);
        return Err(Failure::new(ResponseError::InvalidReplicationFactor, message));
    }
    let partitions = u32::try_from(topic.num_partitions).ok().filter(|count| (1..=PARTITIONS_MAX).contains(count));
    if partitions.is_none() && topic.num_partitions != -1 {
        let message = format!("a topic has 1 to {PARTITIONS_MAX} partitions, not {}", topic.num_partitions);
        return Err(Failure::new(ResponseError::InvalidPartitions, message));
    }
    let configs = topic.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    settings::set_all(TopicSettings { partitions, ..TopicSettings::default() }, false, configs)
}

/// Checks the limits that the meta group enforces when it creates a topic.
fn check_capacity(broker: &Broker, settings: &TopicSettings) -> Result<(), Failure> {
    let (meta, added) = (broker.node.meta(), settings::defaults(&broker.node).with(settings).partitions);
    if meta.topics().count() < TOPICS_MAX && meta.partition_count() + u64::from(added) <= CLUSTER_PARTITIONS_MAX {
        return Ok(());
    }
    Err(cluster_is_full())
}

pub(crate) async fn delete_topics(
    broker: &Broker,
    rights: Rights<'_>,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let wanted = distinct(&request.topic_names, |name| name);
    let mut changes = Vec::new();
    for (name, is_single) in &wanted {
        changes.push((name.as_str(), async move {
            is_single.clone()?;
            check_topic_name(name).map_err(|_| ResponseError::UnknownTopicOrPartition)?;
            broker.node.catalog().drop_topic(name).await.map(drop).map_err(Failure::of_admin)
        }));
    }
    let results = rights.administer(("drop_topic", false), changes).await;
    let results = wanted.iter().zip(results).map(|(&(name, _), result)| {
        let (code, message) = code_and_message(result);
        if code == ResponseError::PolicyViolation.code() {
            // The offered versions have no field for the reason.
            tracing::info!(topic = name.as_str(), reason = message.as_deref(), "cannot delete a topic");
        }
        DeletableTopicResult::default().with_name(Some(name.clone())).with_error_code(code)
    });
    DeleteTopicsResponse::default().with_responses(results.collect())
}

pub(crate) async fn create_partitions(
    broker: &Broker,
    rights: Rights<'_>,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let (topics, wanted) = (Topics::current(rights).await, distinct(&request.topics, |topic| &topic.name));
    let mut changes = Vec::new();
    for (topic, is_single) in &wanted {
        let name = topic.name.as_str();
        changes.push((name, async move {
            is_single.clone()?;
            let partitions = Some(check_growth(broker, &*existing(topics, name)?, topic)?);
            if request.validate_only {
                return Ok(());
            }
            let settings = TopicSettings { partitions, ..TopicSettings::default() };
            broker.node.catalog().alter_topic(name, settings).await.map(drop).map_err(Failure::of_admin)
        }));
    }
    let results = rights.administer(("alter_topic", request.validate_only), changes).await;
    let results = wanted.iter().zip(results).map(|((topic, _), result)| {
        let (code, message) = code_and_message(result);
        let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        result.with_error_code(code).with_error_message(message)
    });
    CreatePartitionsResponse::default().with_results(results.collect())
}

/// Checks a request for more partitions, and returns their new number.
fn check_growth(broker: &Broker, topic: &Topic, wanted: &CreatePartitionsTopic) -> Result<u32, Failure> {
    let count = u32::try_from(wanted.count).ok().filter(|count| *count > topic.partitions && *count <= PARTITIONS_MAX);
    let Some(count) = count else {
        let message = format!(
            "topic {:?} has {} partitions; the new number must be higher and at most {PARTITIONS_MAX}, not {}",
            topic.name, topic.partitions, wanted.count
        );
        return Err(Failure::new(ResponseError::InvalidPartitions, message));
    };
    if wanted.assignments.as_ref().is_some_and(|assignments| !assignments.is_empty()) {
        return Err(manual_assignment());
    }
    if broker.node.meta().partition_count() + u64::from(count - topic.partitions) > CLUSTER_PARTITIONS_MAX {
        return Err(cluster_is_full());
    }
    Ok(count)
}

/// Answers DescribeAcls as Kafka does without an authorizer. MirrorMaker then skips the ACLs instead of failing.
pub(crate) fn describe_acls() -> DescribeAclsResponse {
    let message = "Galoo has no Kafka ACLs; grant roles on topics with `galoo user grant`";
    let response = DescribeAclsResponse::default().with_error_code(ResponseError::SecurityDisabled.code());
    response.with_error_message(Some(message.into()))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::TopicName;

    use super::*;

    #[test]
    fn each_wrong_field_of_a_new_topic_has_its_own_code() {
        let parsed = |name: &'static str, partitions, replicas| {
            let topic = CreatableTopic::default().with_name(TopicName(name.into())).with_num_partitions(partitions);
            parse(&topic.with_replication_factor(replicas))
                .map(|settings| settings.partitions)
                .map_err(|failure| failure.code)
        };
        assert_eq!([parsed("t", -1, -1), parsed("t", 1_024, 5)], [Ok(None), Ok(Some(1_024))]);
        assert_eq!([0, -2, 1_025].map(|count| parsed("t", count, 1)), [Err(ResponseError::InvalidPartitions); 3]);
        assert_eq!(parsed("t", 1, 0), Err(ResponseError::InvalidReplicationFactor));
        assert_eq!(parsed("a b", 1, 1), Err(ResponseError::InvalidTopicException));
        assert_eq!(parsed("__transaction_state", 1, 1), Err(ResponseError::InvalidTopicException));
    }
}
