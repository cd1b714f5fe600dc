//! One client takes backups while the others write to all shards. The first, the middle and the last backup are
//! restored at the end, and each must show one instant between its start and its completion.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::{Context, Result};
use async_trait::async_trait;
use galoo_checkers::{Anomaly, history::Operation, series::Row};
use galoo_proto::{
    backup::{CreateBackupRequest, GetBackupStatusRequest, backup_client::BackupClient},
    restore::{GetRestoreRequest, StartRestoreRequest, restore_client::RestoreClient, restore_status::Phase},
};
use tokio::{sync::Mutex, time::sleep};

use crate::{Definition, Failure, Process, Requirement, Target, Workload, series, writer::Writer};

pub(crate) const DEFINITION: Definition = Definition {
    name: "backup",
    summary: "A restored backup is a consistent cut with every write that was acknowledged before it began",
    requires: Requirement::OwnCluster,
    essential: &["write", "start-backup", "restore"],
    create: || Box::<Backup>::default(),
};

const PLAYERS_PER_CLIENT: u64 = 8;
const BACKUP_PAUSE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESTORE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Default)]
struct Backup {
    players: AtomicU64,
    jobs: Mutex<Jobs>,
}

/// The ids of the backups whose start was acknowledged.
#[derive(Default)]
struct Jobs {
    running: Option<u64>,
    complete: Vec<u64>,
    restored: BTreeSet<u64>,
    restore_attempts: u64,
}

fn location(target: &Target) -> String {
    target.scratch.join("backups").display().to_string()
}

impl Jobs {
    /// Waits for the running backup, or starts one if there is none.
    async fn advance(&mut self, target: &Target, process: &mut Process) -> Result<(), Failure> {
        let node = process.rng.next_below(target.nodes.len() as u64) as usize;
        let connect = async { anyhow::Ok(BackupClient::new(target.client(node).await?.channel()?)) };
        let Some(id) = self.running else {
            let request = CreateBackupRequest { location: location(target), ..Default::default() };
            let start = async { Ok(connect.await?.create_backup(request).await?.into_inner().id) };
            self.running = Some(process.call("start-backup", (), start).await?);
            return Ok(());
        };
        let wait = async {
            let mut service = connect.await?;
            loop {
                let status = service.get_backup_status(GetBackupStatusRequest {}).await?.into_inner();
                for result in status.state.unwrap_or_default().results {
                    if result.job.is_some_and(|job| job.id == id) {
                        return Ok(result.error);
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let error = process.call("await-backup", id, wait).await?;
        self.complete.extend(self.running.take().filter(|_| error.is_empty()));
        Ok(())
    }
}

impl Backup {
    async fn write(&self, target: &Target, process: &mut Process) -> Option<()> {
        let mut writer = Writer::register(target, process).await?;
        let (first, mut number) = (self.players.fetch_add(PLAYERS_PER_CLIENT, Ordering::Relaxed), 0);
        loop {
            number += 1;
            for key in first..first + PLAYERS_PER_CLIENT {
                series::write(&mut writer, process, key, number).await?;
            }
        }
    }

    /// Restores a backup as the game `name`, and reads its state and its events.
    async fn restore(&self, target: &Target, backup: u64, name: &str) -> Result<[Vec<Row>; 2], Failure> {
        let client = target.client(0).await?;
        let mut service = RestoreClient::new(client.channel()?);
        let (game, new_name) = (target.game.clone(), name.to_owned());
        let request = StartRestoreRequest { location: location(target), backup, game, new_name, ..Default::default() };
        let mut status = service.start_restore(request).await?.into_inner();
        while status.phase() != Phase::Done {
            if status.phase() == Phase::Failed {
                return Err(Failure::Definite(status.error));
            }
            sleep(POLL_INTERVAL).await;
            let response = service.get_restore(GetRestoreRequest {}).await?.into_inner();
            status = response.restore.context("the node restarted during the restore")?;
        }
        let keys = 0..self.players.load(Ordering::Relaxed);
        Ok([series::state(&client, name, keys).await?, series::events(&client, name).await?])
    }
}

#[async_trait]
impl Workload for Backup {
    async fn setup(&self, _target: &Target) -> Result<()> {
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        if process.id > 0 {
            self.write(target, process).await;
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
        let Some(last) = jobs.complete.len().checked_sub(1) else { return Ok(()) };
        for index in [0, last / 2, last] {
            let id = jobs.complete[index];
            if !jobs.restored.contains(&id) {
                jobs.restore_attempts += 1;
                let name = format!("{}_r{}", target.game, jobs.restore_attempts);
                let restore = self.restore(target, id, &name);
                process.call_within(RESTORE_TIMEOUT, "restore", id, restore).await.map_err(Failure::into_error)?;
                jobs.restored.insert(id);
            }
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        galoo_checkers::series::check(history)
    }
}
