//! OffsetCommit, OffsetFetch and OffsetDelete.

use std::{collections::HashSet, sync::Arc};

use kafka_protocol::{
    ResponseError,
    messages::{
        OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
        OffsetFetchResponse, TopicName,
        offset_commit_request::OffsetCommitRequestPartition,
        offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
        offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
        offset_fetch_response::{OffsetFetchResponsePartition, OffsetFetchResponseTopic},
    },
};

use super::{code, codes, identity, text};
use crate::groups::{
    Caller, Groups,
    access::may_read,
    coordinator::{Commit, Request},
    format::Offset,
    row::Opened,
};

fn committed(partition: &OffsetCommitRequestPartition) -> (i32, Offset) {
    let metadata = partition.committed_metadata.as_deref().unwrap_or_default().to_owned();
    let (offset, leader_epoch) = (partition.committed_offset, partition.committed_leader_epoch);
    (partition.partition_index, Offset { offset, leader_epoch, metadata })
}

fn fetched(version: i16, index: i32, offset: Option<&Offset>) -> OffsetFetchResponsePartition {
    OffsetFetchResponsePartition::default()
        .with_partition_index(index)
        .with_committed_offset(offset.map_or(-1, |offset| offset.offset))
        .with_committed_leader_epoch(offset.filter(|_| version >= 5).map_or(-1, |offset| offset.leader_epoch))
        .with_metadata(Some(text(offset.map_or("", |offset| &offset.metadata))))
}

impl Groups {
    /// Commits offsets. With a `refusal`, it stores nothing and reports that error for every partition.
    pub(crate) async fn offset_commit(
        self: &Arc<Self>,
        caller: &Caller,
        request: OffsetCommitRequest,
        refusal: Option<ResponseError>,
    ) -> OffsetCommitResponse {
        let generation = request.generation_id_or_member_epoch;
        let sender = identity(&request.member_id, request.group_instance_id.as_ref(), generation);
        let topics = request.topics.iter();
        let commit: Commit =
            topics.map(|topic| (topic.name.to_string(), topic.partitions.iter().map(committed).collect())).collect();
        let mut next_code = codes(match refusal {
            Some(error) => Err(error),
            None => {
                self.call(&caller.principal, &request.group_id, |reply| Request::Commit(sender, commit, reply)).await
            }
        });
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                let error_code = next_code();
                let result = if error_code == 0 { "committed" } else { "failed" };
                metrics::counter!("galoo_kafka_offset_commits_total", "result" => result).increment(1);
                OffsetCommitResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(error_code)
            });
            OffsetCommitResponseTopic::default().with_partitions(partitions.collect()).with_name(topic.name)
        });
        OffsetCommitResponse::default().with_topics(topics.collect())
    }

    pub(crate) async fn offset_fetch(
        self: &Arc<Self>,
        caller: &Caller,
        request: OffsetFetchRequest,
    ) -> OffsetFetchResponse {
        let mut result = self.call(&caller.principal, &request.group_id, Request::FetchOffsets).await;
        // The coordinator of a group that is not stored follows a Raft leader, so routine balancing moves it. Any
        // broker answers for such a group, because librdkafka does not repeat this request for a manual assignment.
        if matches!(result, Err(ResponseError::NotCoordinator))
            && Opened::new(&self.node, &request.group_id).await.is_ok_and(|opened| opened.head.is_none())
        {
            result = Ok(Default::default());
        }
        let (error_code, version) = (code(&result), caller.version);
        // Version 1 can only report an error for each partition.
        if error_code != 0 && version >= 2 {
            return OffsetFetchResponse::default().with_error_code(error_code);
        }
        let (table, meta) = (result.unwrap_or_default(), self.node.meta());
        let mut topics = Vec::new();
        let mut add = |name: TopicName, partitions| {
            topics.push(OffsetFetchResponseTopic::default().with_name(name).with_partitions(partitions));
        };
        if let Some(requested) = request.topics {
            // A stored offset is reported once, so that repeating a partition cannot multiply its metadata.
            let mut reported = HashSet::new();
            for topic in requested {
                let is_denied = error_code == 0 && !may_read(&self.node, &caller.principal, &topic.name);
                let error_code = if is_denied { ResponseError::TopicAuthorizationFailed.code() } else { error_code };
                let id = meta.topic(&topic.name).filter(|_| !is_denied).map(|topic| topic.id);
                let partitions = topic.partition_indexes.iter().filter_map(|&index| {
                    let stored = id.zip(u32::try_from(index).ok()).and_then(|key| table.get_key_value(&key));
                    let is_first = stored.is_none_or(|(key, _)| reported.insert(*key));
                    is_first.then(|| fetched(version, index, stored.map(|(_, at)| at)).with_error_code(error_code))
                });
                add(topic.name, partitions.collect());
            }
        } else {
            for topic in meta.topics() {
                let stored = table.range((topic.id, 0)..=(topic.id, u32::MAX));
                let partitions: Vec<_> =
                    stored.map(|((_, index), offset)| fetched(version, index.cast_signed(), Some(offset))).collect();
                if !partitions.is_empty() && may_read(&self.node, &caller.principal, &topic.name) {
                    add(TopicName(text(&topic.name)), partitions);
                }
            }
        }
        OffsetFetchResponse::default().with_topics(topics)
    }

    pub(crate) async fn offset_delete(
        self: &Arc<Self>,
        caller: &Caller,
        request: OffsetDeleteRequest,
    ) -> OffsetDeleteResponse {
        let topics = request.topics.iter().map(|topic| {
            (topic.name.to_string(), topic.partitions.iter().map(|partition| partition.partition_index).collect())
        });
        let topics = topics.collect();
        let results =
            self.call(&caller.principal, &request.group_id, |reply| Request::DeleteOffsets(topics, reply)).await;
        if results.is_err() {
            return OffsetDeleteResponse::default().with_error_code(code(&results));
        }
        let mut next_code = codes(results);
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                OffsetDeleteResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(next_code())
            });
            OffsetDeleteResponseTopic::default().with_partitions(partitions.collect()).with_name(topic.name)
        });
        OffsetDeleteResponse::default().with_topics(topics.collect())
    }
}
