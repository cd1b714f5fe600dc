//! The cluster takes scheduled backups and archives its logs, while one client restores ever later times.
//!
//! Clock faults separate the cluster's time from the runner's, so the times come from the repository: see
//! [`next_restorable_ms`]. To the checker, such a time is a backup that starts and ends with the wait for it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::{Context, Result};
use async_trait::async_trait;
use galoo_checkers::{Anomaly, availability::Refusal, history::Operation};
use galoo_client::{Client, NodeChannel};
use galoo_proto::backup::{
    GetBackupStatusRequest, ListBackupsRequest, Schedule, SetBackupScheduleRequest, backup_client::BackupClient,
};
use tokio::time::sleep;

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload,
    backup::{self, problem},
    restore::{POLL_INTERVAL, Point, Restores, repository},
    series::Players,
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "archive",
    summary: "Scheduled backups succeed, and a restore to a time of the log archive is a consistent, complete cut",
    requires: Requirement::OwnCluster,
    stores_events: true,
    clients: 6,
    essential: &["write", "scheduled-backup", "restore"],
    create: || Box::<Archive>::default(),
};

const BACKUP_EVERY_MS: u64 = 10_000;
/// Short enough that retention deletes backups during a run.
const KEEP_MS: u64 = 45_000;
/// The time that a client waits for a backup or for the archive.
const WAIT_MAX: Duration = Duration::from_secs(40);
const RESTORE_PAUSE: Duration = Duration::from_secs(3);
/// Listing reads the repository, so it is less frequent than other polls.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Archive {
    players: Players,
    restores: Restores,
    /// The number of times that were chosen.
    points: AtomicU64,
}

/// Returns the latest time that the repository can restore, or 0.
async fn restorable_ms(service: &mut BackupClient<NodeChannel>, target: &Target) -> Result<u64, Failure> {
    let listed = service.list_backups(ListBackupsRequest { location: repository(target) }).await?.into_inner();
    Ok(listed.backups.iter().map(|backup| backup.restorable_until_ms).max().unwrap_or_default())
}

/// Waits for a restorable time that is later than all writes that have been acknowledged.
///
/// The archive's next round may have chosen its time already. The round after that cannot have.
async fn next_restorable_ms(client: &Client, target: &Target) -> Result<u64, Failure> {
    let mut service = BackupClient::new(client.channel()?);
    let mut seen_ms = restorable_ms(&mut service, target).await?;
    let mut advances = 0;
    while advances < 2 {
        // The archive of an idle cluster advances only once a minute.
        target.write_probe(client).await?;
        sleep(LIST_INTERVAL).await;
        let latest_ms = restorable_ms(&mut service, target).await?;
        advances += u32::from(latest_ms > seen_ms);
        seen_ms = seen_ms.max(latest_ms);
    }
    Ok(seen_ms)
}

/// Waits for the end of a backup that starts after the call, and returns its [`problem`].
async fn next_backup(target: &Target, node: usize) -> Result<String, Failure> {
    let mut service = BackupClient::new(target.client(node).await?.channel()?);
    let mut earlier = None;
    loop {
        let state = service.get_backup_status(GetBackupStatusRequest {}).await?.into_inner().state.unwrap_or_default();
        let earlier = *earlier.get_or_insert(state.last_job_id);
        if let Some(result) = state.results.iter().find(|result| backup::id(result) > earlier) {
            return Ok(problem(result, target));
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Archive {
    /// Restores the game to a time after the call.
    async fn restore_present(&self, target: &Target, process: &mut Process) -> Result<(), Failure> {
        let id = self.points.fetch_add(1, Ordering::Relaxed);
        let node = process.rng.next_below(target.nodes.len() as u64) as usize;
        process.call("start-backup", (), async { Ok(id) }).await?;
        let mut at_ms = 0;
        let wait = async {
            at_ms = next_restorable_ms(&target.client(node).await?, target).await?;
            Ok("")
        };
        process.call_within(WAIT_MAX, "await-backup", id, wait).await?;
        self.restores.run(target, process, &self.players, id, Point::Time(at_ms)).await
    }

    async fn watch_backup(target: &Target, process: &mut Process) -> Result<(), Failure> {
        let node = process.rng.next_below(target.nodes.len() as u64) as usize;
        process.call_within(WAIT_MAX, "scheduled-backup", (), next_backup(target, node)).await.map(drop)
    }
}

#[async_trait]
impl Workload for Archive {
    async fn setup(&self, target: &Target) -> Result<()> {
        let (location, every_ms, keep_ms) = (repository(target), BACKUP_EVERY_MS, KEEP_MS);
        let schedule = Some(Schedule { location, every_ms, keep_ms, ..Default::default() });
        let mut service = BackupClient::new(target.client(0).await?.channel()?);
        service.set_backup_schedule(SetBackupScheduleRequest { schedule }).await.context("cannot set the schedule")?;
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        if process.id > 1 {
            self.players.write(target, process).await;
        }
        while process.proceed().await {
            if process.id == 0 {
                let _ = Self::watch_backup(target, process).await;
            } else if self.restore_present(target, process).await.is_ok() {
                sleep(RESTORE_PAUSE).await;
            }
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        Self::watch_backup(target, process).await.map_err(Failure::into_error)?;
        self.restore_present(target, process).await.map_err(Failure::into_error)
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        galoo_checkers::series::check(history)
    }

    fn refusals(&self, history: &[Operation]) -> Vec<Refusal> {
        galoo_checkers::availability::of_backups(history)
    }
}
