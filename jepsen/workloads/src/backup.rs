//! One client takes backups while the others write to all shards. The first, the middle and the last backup are
//! restored at the end, and each must show one instant between its start and its completion.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{Anomaly, availability::Refusal, history::Operation};
use galoo_proto::backup::{CreateBackupRequest, GetBackupStatusRequest, JobResult, backup_client::BackupClient};
use tokio::{sync::Mutex, time::sleep};

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload,
    restore::{POLL_INTERVAL, Point, Restores, repository},
    series::Players,
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "backup",
    summary: "A restored backup is a consistent cut with every write that was acknowledged before it began",
    requires: Requirement::OwnCluster,
    stores_events: true,
    clients: 6,
    essential: &["write", "start-backup", "restore"],
    create: || Box::<Backup>::default(),
};

const BACKUP_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Backup {
    players: Players,
    restores: Restores,
    jobs: Mutex<Jobs>,
}

/// The ids of the backups whose start was acknowledged.
#[derive(Default)]
struct Jobs {
    running: Option<u64>,
    complete: Vec<u64>,
    restored: BTreeSet<u64>,
    /// Whether a backup has started since the last fault.
    has_final: bool,
}

/// Returns the id of a backup that has ended.
pub(crate) fn id(result: &JobResult) -> u64 {
    result.job.as_ref().map_or(0, |job| job.id)
}

/// Returns the reason that a backup lacks the run's game, or an empty string.
pub(crate) fn problem(result: &JobResult, target: &Target) -> String {
    match &result.backup {
        Some(backup) if backup.omitted_games.contains(&target.game) => "it omitted the game".to_owned(),
        _ => result.error.clone(),
    }
}

impl Jobs {
    /// Waits for the running backup, or starts one if there is none.
    async fn advance(&mut self, target: &Target, process: &mut Process) -> Result<(), Failure> {
        let node = process.rng.next_below(target.nodes.len() as u64) as usize;
        let connect = async { anyhow::Ok(BackupClient::new(target.client(node).await?.channel()?)) };
        let Some(id) = self.running else {
            let request = CreateBackupRequest { location: repository(target), ..Default::default() };
            let start = async { Ok(connect.await?.create_backup(request).await?.into_inner().id) };
            self.running = Some(process.call("start-backup", (), start).await?);
            return Ok(());
        };
        let wait = async {
            let mut service = connect.await?;
            loop {
                let status = service.get_backup_status(GetBackupStatusRequest {}).await?.into_inner();
                if let Some(result) =
                    status.state.unwrap_or_default().results.iter().find(|result| self::id(result) == id)
                {
                    return Ok(problem(result, target));
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let error = process.call("await-backup", id, wait).await?;
        self.complete.extend(self.running.take().filter(|_| error.is_empty()));
        Ok(())
    }
}

#[async_trait]
impl Workload for Backup {
    async fn setup(&self, _target: &Target) -> Result<()> {
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        if process.id > 0 {
            self.players.write(target, process).await;
            return;
        }
        let mut jobs = self.jobs.lock().await;
        while process.proceed().await {
            if jobs.running.is_none() {
                sleep(BACKUP_PAUSE).await;
            }
            let _ = jobs.advance(target, process).await;
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut jobs = self.jobs.lock().await;
        if jobs.running.is_some() {
            jobs.advance(target, process).await.map_err(Failure::into_error)?;
        }
        // The cluster is healthy now, so this backup has no excuse.
        if !jobs.has_final {
            jobs.advance(target, process).await.map_err(Failure::into_error)?;
            jobs.has_final = true;
            jobs.advance(target, process).await.map_err(Failure::into_error)?;
        }
        let Some(last) = jobs.complete.len().checked_sub(1) else { return Ok(()) };
        for index in [0, last / 2, last] {
            let id = jobs.complete[index];
            if !jobs.restored.contains(&id) {
                let restore = self.restores.run(target, process, &self.players, id, Point::Backup(id));
                restore.await.map_err(Failure::into_error)?;
                jobs.restored.insert(id);
            }
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        galoo_checkers::series::check(history)
    }

    fn refusals(&self, history: &[Operation]) -> Vec<Refusal> {
        galoo_checkers::availability::of_backups(history)
    }
}
