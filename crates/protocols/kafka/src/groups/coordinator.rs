//! The task that serves one group on its coordinator.
//!
//! The task takes all queued requests, applies them in order to its copy of the group, stores the changes together,
//! and only then responds. A commit is therefore checked against the generation in the order in which it is written.
//!
//! After any failure the task ends and drops its requests, whose clients receive NOT_COORDINATOR. The next request
//! starts a new task from the stored row, so a copy whose writes may have failed is never used.

mod requests;

use std::{mem, sync::Arc, time::Duration};

use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{Instant, timeout},
};
use tracing::{debug, info, warn};

pub(super) use self::requests::{Commit, Reply, Request};
use super::{
    Groups,
    access::Subscribed,
    format::{FORMAT, Head},
    membership::{Joined, Membership},
    offsets::{OffsetTable, Offsets},
    ownership::Situation,
    registry::{Memory, Queued, Registration},
    row::{Failure, Opened, Row, timed},
};

/// Maximum number of requests that share a write.
const BATCH_REQUESTS_MAX: usize = 1_024;
/// How long the task answers heartbeats without checking that it still owns the group.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// How long a group without members stays in memory after its last request.
const IDLE_MS: u64 = 30_000;
/// How much of a wait for storage counts towards the timeouts of members, whose heartbeats are not read meanwhile.
const STALL_COUNTED_MAX: Duration = Duration::from_millis(500);

/// A response that is sent once the changes before it are stored.
type Deferred = Box<dyn FnOnce() + Send>;

struct Coordinator {
    groups: Arc<Groups>,
    id: String,
    row: Row,
    head: Head,
    membership: Membership<Reply<Joined>, Reply<bytes::Bytes>>,
    /// The subscriptions of `membership`, or `None` if they may have changed.
    subscribed: Option<Subscribed>,
    offsets: Offsets,
    memory: Memory,
    /// The estimated memory of `membership`, which is costly to compute.
    membership_bytes: usize,
    /// The group has members or offsets, or had some and has not been deleted.
    exists: bool,
    /// The row must be deleted before further changes are stored.
    is_row_obsolete: bool,
    /// The batch has a commit, which restarts the retention.
    has_commit: bool,
    deferred: Vec<Deferred>,
    fetches: Vec<Reply<OffsetTable>>,
    /// The origin of the membership's clock. A stall moves it forward.
    origin: Instant,
    confirmed_at: Instant,
}

/// Serves a group until it is idle or this node can no longer coordinate it.
pub(super) async fn serve(groups: Arc<Groups>, id: String, mut queue: UnboundedReceiver<Queued>) {
    let mut registration = Registration::new(&groups.registry, &id);
    let served = async {
        let (coordinator, batch) = Coordinator::load(&groups, &id, &mut queue).await?;
        coordinator.run(batch, &mut queue, &mut registration).await
    };
    match served.await {
        Ok(()) | Err(Failure::NotCoordinator) => {}
        Err(error) => {
            let reason = match error {
                Failure::Fenced => "fenced",
                Failure::MemoryExhausted => "memory",
                _ => "storage",
            };
            metrics::counter!("galoo_kafka_group_failures_total", "reason" => reason).increment(1);
            if reason == "fenced" {
                debug!(group = id, %error, "consumer group unloaded");
            } else {
                warn!(group = id, %error, "consumer group is unavailable on this node");
            }
        }
    }
}

impl Coordinator {
    /// Reads the group, and takes it over if another node owned it. Also returns the first requests to apply.
    async fn load(
        groups: &Arc<Groups>,
        id: &str,
        queue: &mut UnboundedReceiver<Queued>,
    ) -> Result<(Self, Vec<Queued>), Failure> {
        let (node, confirmed_at) = (&groups.node, Instant::now());
        let opened = Opened::new(node, id).await?;
        if !Situation::new(node, &opened).is_coordinator() {
            return Err(Failure::NotCoordinator);
        }
        let (me, stored) = (node.identity().node().0, opened.head.clone());
        let permit = groups.loads.acquire().await;
        let mut memory = groups.registry.memory();
        if memory.spare() == 0 {
            return Err(Failure::MemoryExhausted);
        }
        let (row, roster, offsets) = opened.load().await?;
        let (membership, offsets) = (Membership::new(roster, 0), Offsets::new(offsets));
        let membership_bytes = membership.bytes();
        memory.set(membership_bytes + offsets.bytes());
        drop(permit);

        let mut this = Self {
            groups: Arc::clone(groups),
            id: id.to_owned(),
            exists: stored.is_some(),
            row,
            head: stored.unwrap_or_else(|| new_head(me)),
            membership,
            subscribed: None,
            offsets,
            memory,
            membership_bytes,
            is_row_obsolete: false,
            has_commit: false,
            deferred: Vec::new(),
            fetches: Vec::new(),
            origin: Instant::now(),
            confirmed_at,
        };
        // The head is ahead of the other cells if a change that took several writes was interrupted.
        this.head.has_members = this.membership.has_members();
        this.head.has_offsets = !this.offsets.table().is_empty();
        let mut batch = Vec::new();
        if this.head.owner != me {
            this.head.previous_owner = mem::replace(&mut this.head.owner, me);
            this.head.epoch += 1;
            this.row.store(&this.head, &[], None).await?;
            this.origin = Instant::now();
            metrics::counter!("galoo_kafka_group_takeovers_total").increment(1);
            info!(group = id, from = this.head.previous_owner, epoch = this.head.epoch, "consumer group taken over");
            // While a commit waited here, its client may have given up and sent a newer one to the previous owner.
            let waiting = (0..queue.len()).map_while(|_| queue.try_recv().ok());
            batch.extend(waiting.filter_map(Queued::unless_commit));
        }
        this.remove_dropped_topics();
        Ok((this, batch))
    }

    async fn run(
        mut self,
        mut batch: Vec<Queued>,
        queue: &mut UnboundedReceiver<Queued>,
        registration: &mut Registration<'_>,
    ) -> Result<(), Failure> {
        loop {
            if batch.is_empty() {
                let idle_ms = if self.exists { IDLE_MS } else { 0 };
                let deadline = self.membership.next_deadline();
                let wait = Duration::from_millis(deadline.map_or(idle_ms, |at| at.saturating_sub(self.now())));
                match timeout(wait, queue.recv_many(&mut batch, BATCH_REQUESTS_MAX)).await {
                    // The node is stopping.
                    Ok(0) => return Ok(()),
                    Err(_) if self.membership.is_vacant() && registration.end_if(|| queue.is_empty()) => return Ok(()),
                    _ => {}
                }
            }
            let started = Instant::now();
            self.serve_batch(mem::take(&mut batch)).await?;
            self.origin += started.elapsed().saturating_sub(STALL_COUNTED_MAX);
        }
    }

    /// Returns the time on the membership's clock, in milliseconds.
    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn serve_batch(&mut self, batch: Vec<Queued>) -> Result<(), Failure> {
        let (now, started) = (self.now(), Instant::now());
        // A stale catalog would map the name of a recreated topic to its former id, or miss a new grant.
        if batch.iter().any(|queued| queued.request.names_topics() || !self.permits(&queued.principal, &queued.request))
        {
            timed(self.groups.node.catalog().refresh_meta()).await?;
        }
        let must_confirm = self.confirmed_at.elapsed() >= CONFIRM_INTERVAL
            || batch.iter().any(|queued| queued.request.is_linearizable());
        for queued in batch {
            if self.permits(&queued.principal, &queued.request) {
                self.apply(now, &queued.principal, queued.request);
            } else {
                queued.request.deny();
            }
        }
        let expired = self.membership.tick(now);
        if expired > 0 {
            self.subscribed = None;
            metrics::counter!("galoo_kafka_group_members_expired_total").increment(expired as u64);
            info!(group = self.id, members = expired, "consumer group members timed out");
        }
        self.membership_changed();

        if self.store().await? {
            self.confirmed_at = started;
        } else if must_confirm {
            self.row.confirm().await?;
            self.confirmed_at = started;
        }
        self.deferred.drain(..).for_each(|respond| respond());
        for reply in self.fetches.drain(..) {
            let _ = reply.send(Ok(Arc::clone(self.offsets.table())));
        }
        Ok(())
    }

    /// Collects the membership's responses and accounts for its memory.
    fn membership_changed(&mut self) {
        let responses = self.membership.take_responses();
        responses.joins.into_iter().for_each(|(reply, response)| self.defer(reply, response));
        responses.syncs.into_iter().for_each(|(reply, response)| self.defer(reply, response));
        self.exists |= !self.membership.is_vacant();
        self.membership_bytes = self.membership.bytes();
        self.memory.set(self.membership_bytes + self.offsets.bytes());
    }

    fn defer<T: Send + 'static>(&mut self, reply: Reply<T>, response: Result<T, kafka_protocol::ResponseError>) {
        // The client may have disconnected.
        self.deferred.push(Box::new(move || drop(reply.send(response))));
    }

    /// Stores the changes of a batch, and returns whether there were any.
    async fn store(&mut self) -> Result<bool, Failure> {
        let is_deletion = mem::take(&mut self.is_row_obsolete) && self.row.exists();
        if is_deletion {
            self.row.delete().await?;
        }
        let (offsets, roster) = (self.offsets.take_changes(), self.membership.take_roster());
        let is_creation = self.exists && !self.row.exists();
        if mem::take(&mut self.has_commit) || roster.is_some() || is_creation {
            self.head.active_ms = self.head.active_ms.max(self.groups.node.clock().cluster_time_ms());
        } else if offsets.is_empty() {
            return Ok(is_deletion);
        }
        if let Some(roster) = &roster {
            self.subscribed = None;
            self.head.has_members = !roster.members.is_empty();
            if roster.is_stable {
                metrics::counter!("galoo_kafka_group_assignments_total").increment(1);
                let (generation, members) = (roster.generation, roster.members.len());
                info!(group = self.id, generation, members, "consumer group is stable");
            }
        }
        self.membership.protocol_type().clone_into(&mut self.head.protocol_type);
        self.head.has_offsets = !self.offsets.table().is_empty();
        self.row.store(&self.head, &offsets, roster.as_ref()).await?;
        if is_creation {
            self.groups.registry.count_created();
        }
        Ok(true)
    }
}

fn new_head(owner: u64) -> Head {
    Head { format: FORMAT, owner, epoch: 1, ..Head::default() }
}
