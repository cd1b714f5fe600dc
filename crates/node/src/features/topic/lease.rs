//! Lets a node append to topics without asking the meta group each time.
//!
//! A node that has missed the deletion of a topic and its recreation would acknowledge records that went to the old
//! topic. So a node appends only if its meta state was current less than [`LEASE`] ago, and a topic is created only once
//! every deletion is older than that. A node may still accept records for a deleted topic until its lease ends.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{Catalog, NodeError, ObjectKind};

const LEASE: Duration = Duration::from_millis(500);
/// The lease, with a margin for clocks that run at different rates.
const CREATION_DELAY: Duration = Duration::from_millis(550);

#[derive(Default)]
pub(crate) struct TopicLease {
    /// The start of the last barrier. The lock is held during a barrier, so that concurrent appends share it.
    confirmed: tokio::sync::Mutex<Option<Instant>>,
    /// The number of deletions that a creation has last seen, and when it first saw them.
    deletions: Mutex<Option<(u64, Instant)>>,
}

impl Catalog {
    /// Waits until [`crate::LocalNode::meta`] lists no topic whose name has passed to a new topic before the call.
    pub async fn confirm_topics(&self) -> Result<(), NodeError> {
        let began = Instant::now();
        let mut confirmed = self.topic_lease.confirmed.lock().await;
        if confirmed.is_none_or(|confirmed| confirmed + LEASE <= began) {
            let started = Instant::now();
            self.refresh_meta().await?;
            *confirmed = Some(started);
        }
        Ok(())
    }

    /// Waits until no node can still use a deleted topic called `name`. Fails if the topic exists.
    pub(super) async fn wait_for_free_name(&self, name: &str) -> Result<(), NodeError> {
        self.refresh_meta().await?;
        let meta = self.local.meta();
        if meta.topic(name).is_some() {
            return Err(NodeError::Exists(ObjectKind::Topic, name.to_owned()));
        }
        // The meta state does not record when a topic was deleted, so the delay counts from its first sight here.
        let count = meta.deleted_topics_and_pipes();
        let seen_at = {
            let mut deletions = self.topic_lease.deletions.lock().unwrap_or_else(PoisonError::into_inner);
            deletions.take_if(|(seen, _)| *seen < count);
            deletions.get_or_insert_with(|| (count, Instant::now())).1
        };
        if count > 0 {
            tokio::time::sleep_until(seen_at + CREATION_DELAY).await;
        }
        Ok(())
    }
}
