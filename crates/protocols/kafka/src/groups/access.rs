//! Decides which clients may use a group.
//!
//! Groups have no grants of their own. A client may use a group if it may read every topic that a member subscribes to
//! or that has an offset in the group. The group's task checks this in the order in which it applies requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_node::{
    Node,
    access::{Action, Permission, Principal},
};
use tokio::time::timeout;

use super::{
    Groups,
    format::{Head, Offset, OffsetKey, Profile},
    limits::LOADS_MAX,
    protocols::{self, CONSUMER},
    row::{Failure, Opened},
};

/// The name that only a grant on all topics matches.
const ALL_TOPICS: &str = "*";
/// How long ListGroups may read groups to find those of its client.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn may_read(node: &Node, principal: &Principal, topic: &str) -> bool {
    principal.is_unrestricted() || node.access().permits(principal, Permission::Topic(topic, Action::Read))
}

/// The topics that members subscribe to. An unreadable subscription stands for all topics.
pub(super) struct Subscribed(BTreeSet<String>);

impl Subscribed {
    pub(super) fn of<'a>(protocol_type: &str, members: impl Iterator<Item = &'a Profile>) -> Self {
        let mut topics = BTreeSet::new();
        for member in members {
            match protocols::subscription(member).filter(|_| protocol_type == CONSUMER) {
                Some(subscription) => topics.extend(subscription),
                None => topics.extend([ALL_TOPICS.as_bytes()]),
            }
        }
        Self(topics.into_iter().map(|topic| String::from_utf8_lossy(topic).into_owned()).collect())
    }

    fn are_readable(&self, node: &Node, principal: &Principal) -> bool {
        self.0.iter().all(|topic| may_read(node, principal, topic))
    }

    /// Returns whether a client may join with this subscription. An empty one must not let a client that can read
    /// nothing create groups.
    pub(super) fn may_join(&self, node: &Node, principal: &Principal) -> bool {
        if self.0.is_empty() {
            return may_read(node, principal, ALL_TOPICS)
                || node.meta().topics().any(|topic| may_read(node, principal, &topic.name));
        }
        self.are_readable(node, principal)
    }

    /// Returns whether a client may use a group with these subscriptions and `offsets`, or `None` if the group has no
    /// topics.
    pub(super) fn permit(
        &self,
        node: &Node,
        principal: &Principal,
        offsets: &BTreeMap<OffsetKey, Offset>,
    ) -> Option<bool> {
        let meta = node.meta();
        let has_offsets = |id: u64| offsets.range((id, 0)..=(id, u32::MAX)).next().is_some();
        let mut committed = meta.topics().filter(|topic| has_offsets(topic.id)).peekable();
        (committed.peek().is_some() || !self.0.is_empty()).then(|| {
            self.are_readable(node, principal) && committed.all(|topic| may_read(node, principal, &topic.name))
        })
    }
}

impl Groups {
    /// Returns the groups that a client may see. A group without topics needs a grant on all topics.
    pub(super) async fn visible(
        &self,
        principal: &Principal,
        heads: Vec<(String, Head)>,
    ) -> Result<Vec<(String, Head)>, Failure> {
        if may_read(&self.node, principal, ALL_TOPICS) {
            return Ok(heads);
        }
        let check = |(group, head): (String, Head)| async move {
            let _permit = self.loads.acquire().await;
            let (_, roster, offsets) = Opened::new(&self.node, &group).await?.load().await?;
            let subscribed = Subscribed::of(&roster.protocol_type, roster.members.iter().map(|member| &member.profile));
            let is_visible = subscribed.permit(&self.node, principal, &offsets) == Some(true);
            Ok::<_, Failure>(is_visible.then_some((group, head)))
        };
        let checked = stream::iter(heads).map(check).buffered(LOADS_MAX / 2).try_collect::<Vec<_>>();
        Ok(timeout(LIST_TIMEOUT, checked).await.map_err(|_| Failure::TimedOut)??.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{super::format::Protocol, *};

    #[test]
    fn an_unreadable_subscription_stands_for_all_topics() {
        let topics = |protocol_type, metadata: &'static [u8]| {
            let protocols = vec![Protocol { name: "range".into(), metadata: metadata.into() }];
            Vec::from_iter(Subscribed::of(protocol_type, [&Profile { protocols, ..Profile::default() }].into_iter()).0)
        };
        assert_eq!(topics(CONSUMER, b"\0\0\0\0\0\x01\0\x01t"), ["t"]);
        assert_eq!(topics(CONSUMER, b"\0\0\0\0\0\x02\0\x01t"), [ALL_TOPICS]);
        assert_eq!(topics("connect", b"\0\0\0\0\0\x01\0\x01t"), [ALL_TOPICS]);
    }
}
