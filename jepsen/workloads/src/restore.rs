//! Restores the run's game from its backup repository, and reads the copy.

use std::{
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use galoo_checkers::series::Row;
use galoo_proto::restore::{
    GetRestoreRequest, StartRestoreRequest, restore_client::RestoreClient, restore_status::Phase,
};
use tokio::time::sleep;
use tonic::Code;

use crate::{
    Failure, Process, Target,
    series::{self, Players},
};

/// The interval at which the clients ask for the progress of a backup or a restore.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the location of the run's backup repository.
pub(crate) fn repository(target: &Target) -> String {
    target.scratch.join("backups").display().to_string()
}

/// The state that a restore brings back.
#[derive(Clone, Copy)]
pub(crate) enum Point {
    /// The backup with this id.
    Backup(u64),
    /// This Unix millisecond of the log archive.
    Time(u64),
}

/// The restores of a run.
#[derive(Default)]
pub(crate) struct Restores {
    /// Each attempt needs a name of its own, because an earlier one may still complete.
    attempts: AtomicU64,
    /// The games that attempts have created or may still create, and that are not known to be dropped.
    copies: Mutex<Vec<String>>,
}

impl Restores {
    /// Restores `point` as a new game, and records its state and events as the operation `restore` of backup `id`.
    pub(crate) async fn run(
        &self,
        target: &Target,
        process: &mut Process,
        players: &Players,
        id: u64,
        point: Point,
    ) -> Result<(), Failure> {
        let name = format!("{}_r{}", target.game, self.attempts.fetch_add(1, Ordering::Relaxed));
        let node = process.rng.next_below(target.nodes.len() as u64) as usize;
        let restored = process.call_within(TIMEOUT, "restore", id, restore(target, node, players, point, &name)).await;
        if !matches!(restored, Err(Failure::Definite(_))) {
            self.copies().push(name);
        }
        restored?;

        // Later backups would contain all copies. A copy that was restored while a node was down also has only one
        // replica, so the cluster would never count as healthy again.
        let copies = std::mem::take(&mut *self.copies());
        for copy in copies {
            let drop_copy = async { Ok(target.client(node).await?.drop_game(&copy).await?) };
            if process.call("drop-copy", &copy, drop_copy).await.is_err() {
                self.copies().push(copy);
            }
        }
        Ok(())
    }

    fn copies(&self) -> MutexGuard<'_, Vec<String>> {
        self.copies.lock().expect("copies lock poisoned")
    }
}

async fn restore(
    target: &Target,
    node: usize,
    players: &Players,
    point: Point,
    name: &str,
) -> Result<[Vec<Row>; 2], Failure> {
    let client = target.client(node).await?;
    let mut service = RestoreClient::new(client.channel()?);
    let (backup, at_ms) = match point {
        Point::Backup(id) => (id, None),
        Point::Time(at_ms) => (0, Some(at_ms)),
    };
    let (location, game, new_name) = (repository(target), target.game.clone(), name.to_owned());
    let request = StartRestoreRequest { location, backup, at_ms, game, new_name, ..Default::default() };
    let mut status = match service.start_restore(request).await {
        Err(status) if status.code() == Code::FailedPrecondition => return Err(Failure::Definite(status.to_string())),
        response => response?.into_inner(),
    };
    while status.phase() != Phase::Done {
        if status.phase() == Phase::Failed {
            return Err(Failure::Definite(status.error));
        }
        sleep(POLL_INTERVAL).await;
        let response = service.get_restore(GetRestoreRequest {}).await?.into_inner();
        let latest = response.restore.filter(|latest| latest.id == status.id);
        status = latest.context("the node restarted during the restore")?;
    }
    Ok([series::state(&client, name, players.keys()).await?, series::events(&client, name).await?])
}
