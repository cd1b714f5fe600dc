//! The permission that each API needs, and the rate limits.
//!
//! [`Rights::of`] makes sure that the node's grants are current enough for a request. After that, each topic is checked
//! without waiting, before it is looked up, so an error never reveals whether a topic exists.

use std::time::Duration;

use galoo_node::{
    Node, NodeError,
    access::{Action, Client, Permission},
};
use kafka_protocol::{ResponseError, messages::TopicName};
use tokio::time::{Instant, sleep};

use crate::{
    Failure,
    configs::TOPIC,
    outcome::audit,
    request::Body,
    topics::{REQUEST_TIMEOUT, before},
};

/// Maximum time for which a rate limit delays a request, and the largest `throttle_time_ms`.
const THROTTLE_MAX: Duration = Duration::from_secs(10);
/// Interval at which a long poll checks its topics again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the action that a request performs on topics, and the topics that it names.
///
/// A request on a group also needs [`Action::Read`] on all topics of the group, which its coordinator checks. The
/// automatic creation of a topic also needs [`Action::Define`].
fn needs(body: &Body) -> (Action, Vec<&str>) {
    macro_rules! names {
        ($list:expr, $field:ident) => {
            $list.iter().map(|entry| entry.$field.as_str()).collect()
        };
    }
    macro_rules! resources {
        ($request:expr) => {{
            let topics = $request.resources.iter().filter(|resource| resource.resource_type == TOPIC);
            topics.map(|topic| topic.resource_name.as_str()).collect()
        }};
    }
    match body {
        Body::ApiVersions
        | Body::SaslHandshake(_)
        | Body::SaslAuthenticate(_)
        | Body::InitProducerId(_)
        | Body::DescribeAcls
        | Body::FindCoordinator(_) => (Action::Describe, Vec::new()),
        Body::Metadata(request) => {
            let named = request.topics.iter().flatten().filter_map(|topic| topic.name.as_ref());
            (Action::Describe, named.map(|name| name.as_str()).collect())
        }
        Body::Produce(request) => (Action::Append, names!(request.topic_data, name)),
        Body::Fetch(request) => (Action::Read, names!(request.topics, topic)),
        Body::ListOffsets(request) => (Action::Read, names!(request.topics, name)),
        Body::DescribeConfigs(request) => (Action::Read, resources!(request)),
        Body::JoinGroup(_)
        | Body::SyncGroup(_)
        | Body::Heartbeat(_)
        | Body::LeaveGroup(_)
        | Body::OffsetCommit(_)
        | Body::OffsetFetch(_)
        | Body::OffsetDelete(_)
        | Body::DescribeGroups(_)
        | Body::ListGroups(_)
        | Body::DeleteGroups(_) => (Action::Read, Vec::new()),
        Body::DeleteRecords(request) => (Action::Write, names!(request.topics, name)),
        Body::CreateTopics(request) => (Action::Define, names!(request.topics, name)),
        Body::CreatePartitions(request) => (Action::Define, names!(request.topics, name)),
        Body::DeleteTopics(request) => (Action::Define, request.topic_names.iter().map(|name| name.as_str()).collect()),
        Body::AlterConfigs(request) => (Action::Define, resources!(request)),
        Body::IncrementalAlterConfigs(request) => (Action::Define, resources!(request)),
    }
}

/// A client, and the action that its current request performs on topics.
#[derive(Clone, Copy)]
pub(crate) struct Rights<'a> {
    pub(crate) node: &'a Node,
    pub(crate) client: &'a Client,
    action: Action,
}

impl<'a> Rights<'a> {
    /// Returns the rights for a request. Fails if the credentials have been revoked or cannot be checked.
    pub(crate) async fn of(node: &'a Node, client: &'a Client, body: &Body) -> Result<Self, NodeError> {
        let (action, topics) = needs(body);
        let rights = Self { node, client, action };
        // A denial makes the node catch up with the meta group, which then holds for the other topics too.
        let denied = topics.into_iter().find(|topic| !rights.permits(topic));
        let permission = denied.map_or(Permission::Login, |topic| Permission::Topic(topic, action));
        match node.access().authorize(&client.principal, permission).await {
            Ok(()) | Err(NodeError::PermissionDenied(_)) => Ok(rights),
            Err(error) => Err(error),
        }
    }

    /// Returns the same client's rights for another action.
    pub(crate) fn to(self, action: Action) -> Self {
        Self { action, ..self }
    }

    pub(crate) fn permits(&self, topic: &str) -> bool {
        let principal = &self.client.principal;
        principal.is_unrestricted() || self.node.access().permits(principal, Permission::Topic(topic, self.action))
    }

    pub(crate) fn check(&self, topic: &str) -> Result<(), Failure> {
        if self.permits(topic) {
            return Ok(());
        }
        let message = format!("{} needs {}", self.client.principal, Permission::Topic(topic, self.action));
        Err(Failure::new(ResponseError::TopicAuthorizationFailed, message))
    }

    /// Runs an admin call's change of each named topic that the client may manage. Audits the outcomes as `action`,
    /// unless the call only validates.
    pub(crate) async fn administer(
        self,
        (action, validate_only): (&str, bool),
        changes: Vec<(&str, impl Future<Output = Result<(), Failure>>)>,
    ) -> Vec<Result<(), Failure>> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (mut results, mut outcomes) = (Vec::new(), Vec::new());
        for (name, change) in changes {
            let result = match self.check(name) {
                Ok(()) => before(deadline, change).await,
                denied => denied,
            };
            outcomes
                .push((format!("topic {name}"), result.as_ref().map_or_else(|failure| failure.code.code(), |()| 0)));
            results.push(result);
        }
        if !validate_only {
            audit(self, action, outcomes).await;
        }
        results
    }

    /// Returns whether the credentials are still valid, and the node's grants still current.
    pub(crate) async fn are_current(&self) -> bool {
        self.node.access().authorize(&self.client.principal, Permission::Login).await.is_ok()
    }

    /// Waits until the action may no longer be performed on one of `topics`.
    pub(crate) async fn revoked(&self, topics: &[&TopicName]) {
        if self.client.principal.is_unrestricted() {
            return std::future::pending().await;
        }
        while self.are_current().await && topics.iter().all(|topic| self.permits(topic)) {
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Counts records against the client's rate limit. If it is exceeded, returns the delay before the next attempt.
    pub(crate) fn count(&self, records: u64) -> Result<(), Duration> {
        match self.node.access().limit_rate(&self.client.principal, None, records) {
            Err(NodeError::RateLimited { retry_after, .. }) => Err(retry_after.min(THROTTLE_MAX)),
            _ => Ok(()),
        }
    }

    /// Waits until the rate limit admits `records`. Returns the delay, and a retriable error if it was not enough.
    pub(crate) async fn throttle(&self, records: u64) -> (Duration, Result<(), Failure>) {
        let (began, mut delay) = (Instant::now(), Duration::ZERO);
        while let Err(wait) = self.count(records) {
            if delay >= THROTTLE_MAX {
                let message = format!("{} exceeds its rate limit", self.client.principal);
                return (THROTTLE_MAX, Err(Failure::new(ResponseError::NotEnoughReplicas, message)));
            }
            sleep(wait.min(THROTTLE_MAX - delay)).await;
            delay = began.elapsed();
        }
        (delay.min(THROTTLE_MAX), Ok(()))
    }
}

/// Converts a delay for the field `throttle_time_ms`.
pub(crate) fn throttle_time_ms(delay: Duration) -> i32 {
    i32::try_from(delay.as_millis()).unwrap_or(i32::MAX)
}
