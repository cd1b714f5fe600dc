//! Consumer groups under Kafka's classic protocol: membership, committed offsets and their administration.
//!
//! Each group is one row of the system game (`format.rs`), so it survives failover, splits and moves like any row. One
//! broker coordinates the group ([`ownership`]) and runs a task for it ([`coordinator`]), which drives the pure
//! [`membership`] state machine and writes the row under a precondition that fences all other writers ([`row`]).
//!
//! [`access`] decides which clients may use a group.
//!
//! The handlers in [`api`] only convert messages and wait for the task, so they may be cancelled at any point. Those
//! of members queue their request when they are first polled, which preserves the order of a connection's commits.

mod access;
mod api;
mod coordinator;
mod format;
mod lag;
mod limits;
mod membership;
mod offsets;
mod ownership;
mod protocols;
mod registry;
mod row;

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use galoo_node::{Node, access::Principal};
use galoo_proto::topic::SYSTEM_GAME;
use kafka_protocol::ResponseError;
use tokio::sync::{Semaphore, oneshot, watch};
use tracing::debug;

use self::{
    coordinator::{Reply, Request},
    format::Head,
    limits::{GROUP_ID_BYTES_MAX, LOADS_MAX, SCANS_MAX},
    registry::Registry,
    row::Failure,
};

/// The time between two searches for expired and abandoned groups.
const SWEEP_INTERVAL_SECONDS: u64 = 60;
/// That time on a broker that coordinates no group, while no broker comes or goes. A search reads every shard of the
/// system game, and can then only find expired groups.
const IDLE_SWEEP_INTERVAL_SECONDS: u64 = 900;

/// The client that sent a request.
pub(crate) struct Caller {
    pub(crate) principal: Principal,
    pub(crate) client_id: String,
    pub(crate) host: String,
    /// The version of the request and of its response.
    pub(crate) version: i16,
}

/// The group coordinator of a node.
pub(crate) struct Groups {
    node: Arc<Node>,
    registry: Registry,
    loads: Semaphore,
    scans: Semaphore,
}

fn check_group_id(group: &str) -> Result<(), ResponseError> {
    if group.len() <= GROUP_ID_BYTES_MAX { Ok(()) } else { Err(ResponseError::InvalidGroupId) }
}

impl Groups {
    pub(crate) fn new(node: Arc<Node>) -> Arc<Self> {
        let (loads, scans) = (Semaphore::new(LOADS_MAX), Semaphore::new(SCANS_MAX));
        Arc::new(Self { node, registry: Registry::new(), loads, scans })
    }

    /// Expires groups until the node stops, and then ends the tasks of all groups.
    pub(crate) async fn run(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        let sweeps = async {
            loop {
                let due_ms = self.node.clock().expiry_time_ms() + IDLE_SWEEP_INTERVAL_SECONDS * 1_000;
                let brokers = ownership::live_nodes(&self.node);
                let swept = self.sweep().await.inspect_err(|error| debug!(%error, "sweep of consumer groups failed"));
                let mut is_idle = swept.is_ok();
                for seconds in 1..=IDLE_SWEEP_INTERVAL_SECONDS {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    is_idle &= self.registry.is_empty() && ownership::live_nodes(&self.node) == brokers;
                    // The expiry time jumps when the node or the operator accepts the clock.
                    if self.node.clock().expiry_time_ms() >= due_ms || (!is_idle && seconds >= SWEEP_INTERVAL_SECONDS) {
                        break;
                    }
                }
            }
        };
        tokio::select! {
            () = sweeps => {}
            () = self.publish_lag() => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
        self.registry.stop().await;
    }

    /// Deletes expired groups. Also loads groups that have stored members but no task, so that members which
    /// disappeared together with their coordinator time out.
    async fn sweep(self: &Arc<Self>) -> Result<(), Failure> {
        if self.node.meta().game(SYSTEM_GAME).is_none() {
            return Ok(());
        }
        let heads = self.heads().await?;
        self.registry.set_stored_groups(heads.len());
        let (me, live) = (self.node.identity().node().0, ownership::live_nodes(&self.node));
        let expiry_time_ms = self.node.clock().expiry_time_ms();
        let due = heads.into_iter().filter_map(|(group, head)| {
            let may_be_mine = head.owner == me || !live.contains(&head.owner);
            let is_abandoned = head.has_members && !self.registry.is_loaded(&group);
            (may_be_mine && (is_abandoned || head.has_expired(expiry_time_ms))).then_some(group)
        });
        let due: Vec<String> = due.collect();
        // The next sweep repeats a request that failed.
        let expire =
            |group: String| async move { self.call(&Principal::Trusted, &group, Request::Expire).await.unwrap_or(()) };
        stream::iter(due).for_each_concurrent(LOADS_MAX / 2, expire).await;
        Ok(())
    }

    async fn heads(&self) -> Result<Vec<(String, Head)>, Failure> {
        let _permit = self.scans.acquire().await;
        row::scan_heads(&self.node, galoo_proto::TokenRange::FULL).await
    }

    /// Sends a request to a group's task, and waits for the response.
    async fn call<T>(
        self: &Arc<Self>,
        principal: &Principal,
        group: &str,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<T, ResponseError> {
        check_group_id(group)?;
        let (reply, response) = oneshot::channel();
        let serve = |queue| coordinator::serve(Arc::clone(self), group.to_owned(), queue);
        self.registry.send(group, principal.clone(), request(reply), serve)?;
        response.await.unwrap_or(Err(ResponseError::NotCoordinator))
    }
}
