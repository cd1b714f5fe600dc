//! The background work of backups. The leader of the meta group runs the backups, the log archive, retention and the
//! delivery of erasures. Their state is in the meta group and in the repository, so the next leader continues them.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::future::join_all;
use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_node::Node;
use galoo_proto::{
    Hlc, ShardId,
    backup::{
        BackupState, BackupSummary, CoordinatorReport, Job, JobResult, RepositoryRecord, Schedule,
        backup_change::{Change, ErasuresWritten},
    },
    backup_peer::backup_peer_request::Request,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use crate::{
    Error, Result,
    archive::{Archive, Round},
    format::{Journal, Manifest},
    job, peers,
    report::SharedReport,
    repository::Repository,
    retention,
};

/// The interval between checks of the meta state.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between rounds of the log archive.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest interval between reports, for nodes that have restarted.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The longest interval between checks for expired backups.
const RETENTION_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The longest delay of a scheduled backup after one has failed.
const RETRY_MS_MAX: u64 = 300_000;
/// The shortest time between a backup that has omitted a game and the next one that is taken for that game.
const OMITTED_RETRY_MS: u64 = 60_000;
/// Timeout for writing erasures to one repository, which delays the others.
const ERASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs this node's part of the background work until `stopping` is true.
pub async fn run(node: Arc<Node>, mut stopping: watch::Receiver<bool>) {
    let leads = || node.local().leads(ShardId(META_GROUP));
    let coordinate = async {
        loop {
            until(leads).await;
            let coordinator = Coordinator { node: node.clone(), report: Default::default(), archive: Mutex::default() };
            tokio::select! {
                () = until(|| !leads()) => {}
                never = coordinator.run() => match never {},
            }
        }
    };
    let observe = async {
        loop {
            node.backups().release_backup_snapshot(None);
            publish_metrics(&node.meta(), node.backups().backup_report());
            sleep(2 * POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = stopping.wait_for(|stopping| *stopping) => {}
        () = coordinate => {}
        () = observe => {}
    }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

fn publish_metrics(meta: &MetaState, report: Option<CoordinatorReport>) {
    let (state, seconds) = (meta.backups(), |ms: u64| ms as f64 / 1e3);
    let every_ms = state.schedule.as_ref().map_or(0, |schedule| schedule.every_ms);
    let archived_ms = report.filter(|_| every_ms > 0).map_or(0, |report| report.archived_ms);
    let written = state.repositories.iter().map(|record| record.erasures_through).min();
    let pending = written.map_or(0, |written| state.last_erasure.saturating_sub(written));
    metrics::gauge!("galoo_backup_last_success_timestamp_seconds").set(seconds(state.last_success_ms));
    metrics::gauge!("galoo_backup_failures").set(state.failures as f64);
    let newest = state.results.iter().rev().find_map(|result| result.backup.as_ref());
    metrics::gauge!("galoo_backup_omitted_games").set(newest.map_or(0, |backup| backup.omitted_games.len()) as f64);
    metrics::gauge!("galoo_backup_running").set(f64::from(u8::from(state.job.is_some())));
    metrics::gauge!("galoo_backup_schedule_interval_seconds").set(seconds(every_ms));
    metrics::gauge!("galoo_backup_archive_timestamp_seconds").set(seconds(archived_ms));
    metrics::gauge!("galoo_backup_erasures_pending").set(pending as f64);
}

/// Opens a repository that the meta group has registered, and checks that it is still the same one.
async fn registered_repository(node: &Node, location: &str) -> Result<Repository> {
    let repository = Repository::open(location, &node.config().encryption).await?;
    let is_same = |record: &RepositoryRecord| record.location == location && record.id == repository.marker().id;
    if node.meta().backups().repositories.iter().any(is_same) {
        return Ok(repository);
    }
    Err(Error::Refused(format!("{} sees a different repository at {location} than before", node.identity().node())))
}

/// Like [`registered_repository`], for a repository to which this cluster writes backups.
pub(crate) async fn own_repository(node: &Node, location: &str) -> Result<Repository> {
    registered_repository(node, location).await?.owned_by(&node.identity().cluster_id, location)
}

/// Names the games that the log archive has gone on without, if there are any.
fn describe_lagging(meta: &MetaState, lagging: &BTreeSet<u64>) -> Option<String> {
    let names: Vec<_> = meta.games().filter(|game| lagging.contains(&game.id)).map(|game| game.name.as_str()).collect();
    (!names.is_empty()).then(|| format!("unavailable games are not being archived: {}", names.join(", ")))
}

/// The newest complete backup of the schedule's repository.
#[derive(Clone, Copy)]
struct Newest {
    id: u64,
    chain: u64,
}

/// Returns whether the schedule needs a backup. `chain` is the archive's current chain, or 0 if it has none yet.
fn is_due(state: &BackupState, schedule: &Schedule, newest: Option<Newest>, chain: u64, now_ms: u64) -> bool {
    let is_here = |result: &&JobResult| result.job.as_ref().is_some_and(|job| job.location == schedule.location);
    let failed = state.results.iter().rfind(is_here).filter(|result| result.backup.is_none());
    if failed.is_some_and(|result| now_ms < result.ended_ms + schedule.every_ms.min(RETRY_MS_MAX)) {
        return false;
    }
    // The first backup waits for the archive, which could not continue it otherwise.
    let began_ms = newest.map_or(state.archive_since_ms, |newest| newest.id);
    now_ms >= began_ms.saturating_add(schedule.every_ms)
        || (chain > 0 && newest.is_none_or(|newest| newest.chain < chain))
}

/// The tasks of the meta group's leader.
struct Coordinator {
    node: Arc<Node>,
    report: SharedReport,
    archive: Mutex<ArchiveState>,
}

/// What the schedule needs to know about the log archive.
#[derive(Default)]
struct ArchiveState {
    /// The chain that the archive is writing, or 0.
    chain: u64,
    last_gap_ms: u64,
    lagging_games: BTreeSet<u64>,
}

impl Coordinator {
    async fn run(&self) -> Infallible {
        // A new leader may not have applied the latest changes yet.
        while self.node.backups().meta_for_backup().await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        let archived_ms = self.node.backups().backup_report().map_or(0, |report| report.archived_ms);
        self.report.update(|report| (report.node, report.archived_ms) = (self.node.identity().node().0, archived_ms));
        tokio::select! {
            never = self.run_jobs() => never,
            never = self.run_archive() => never,
            never = self.deliver_erasures() => never,
            never = self.send_reports() => never,
        }
    }

    fn archive_state(&self) -> MutexGuard<'_, ArchiveState> {
        self.archive.lock().expect("archive state lock poisoned")
    }

    /// Returns whether a game cannot be restored to the present without a backup that is newer than `newest`.
    fn has_uncovered_game(&self, newest: &Manifest, now_ms: u64) -> bool {
        let meta = self.node.meta();
        let archive = self.archive_state();
        let is_back = |name: &String| meta.game(name).is_some_and(|game| !archive.lagging_games.contains(&game.id));
        // The delay limits the backups for a game that has leaders but cannot be copied.
        let has_waited = now_ms >= Hlc(newest.closed_hlc).millis() + OMITTED_RETRY_MS;
        archive.chain > 0
            && (archive.last_gap_ms >= newest.id || (has_waited && newest.omitted_games.iter().any(is_back)))
    }

    fn state<T>(&self, read: impl FnOnce(&BackupState) -> T) -> T {
        read(self.node.meta().backups())
    }

    async fn until_state(&self, condition: impl Fn(&BackupState) -> bool) {
        self.node.backups().wait_for_meta(|meta| condition(meta.backups())).await;
    }

    async fn send_reports(&self) -> Infallible {
        let mut sent = None;
        let mut sent_at = Instant::now();
        loop {
            let report = self.report.update(|report| report.clone());
            let is_new = sent.as_ref() != Some(&report) || sent_at.elapsed() >= REPORT_INTERVAL_MAX;
            if is_new && self.state(|state| !state.repositories.is_empty()) {
                peers::broadcast(&self.node, Request::Report(report.clone())).await;
                (sent, sent_at) = (Some(report), Instant::now());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs backups, and retention between them.
    async fn run_jobs(&self) -> Infallible {
        loop {
            match self.state(|state| (state.job.clone(), state.schedule.clone())) {
                (Some(job), _) => tokio::select! {
                    () = self.run_job(&job) => {}
                    () = self.until_state(|state| state.job.as_ref() != Some(&job)) => {}
                },
                (None, Some(schedule)) => {
                    let is_changed = |state: &BackupState| state.schedule.as_ref() != Some(&schedule);
                    tokio::select! {
                        failure = self.follow_schedule(&schedule) => if let Err(error) = failure {
                            self.report.set_error("schedule", Some(error.to_string()), |it| &mut it.retention_error);
                            sleep(ARCHIVE_INTERVAL).await;
                        },
                        () = self.until_state(is_changed) => {}
                    }
                }
                (None, None) => {
                    self.report.update(|report| report.retention_error.clear());
                    self.until_state(|state| state.job.is_some() || state.schedule.is_some()).await;
                }
            }
        }
    }

    async fn run_job(&self, job: &Job) {
        self.report.update(|report| {
            (report.groups, report.groups_done, report.bytes_read, report.bytes_uploaded) = Default::default();
            (report.job, report.job_error) = (job.id, String::new());
        });
        info!(backup = job.id, location = job.location, "backup running");
        let mut result = JobResult { job: Some(job.clone()), ..JobResult::default() };
        match job::run(&self.node, job, &self.report).await {
            Ok(backup) => {
                info!(backup = job.id, bytes = backup.bytes, bytes_new = backup.bytes_new, "backup completed");
                if !backup.omitted_games.is_empty() {
                    warn!(backup = job.id, games = ?backup.omitted_games, "the backup lacks unavailable games");
                }
                result.backup = Some(BackupSummary { games: Vec::new(), ..backup });
            }
            Err(error) => {
                warn!(backup = job.id, %error, "backup failed");
                result.error = error.to_string();
            }
        }
        // The caller stops this once the meta state shows that the job has ended.
        loop {
            let _ = self.node.backups().change_backups(Change::EndJob(result.clone())).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies retention and waits until a backup is running, which it starts when one is due.
    async fn follow_schedule(&self, schedule: &Schedule) -> Result<()> {
        let repository = own_repository(&self.node, &schedule.location).await?;
        let manifest = match repository.backup_ids().await?.pop() {
            None => None,
            Some(id) => match repository.manifest(id).await {
                Err(error) if error.is_corruption() => None,
                manifest => Some(manifest?),
            },
        };
        let interval = RETENTION_INTERVAL_MAX.min(Duration::from_millis(schedule.keep_ms));
        let mut retained_at = None;
        let mut sweep = true;
        while self.state(|state| state.job.is_none()) {
            if retained_at.is_none_or(|at: Instant| at.elapsed() >= interval) {
                let expiry = Hlc::from_millis(self.node.clock().expiry_time_ms().saturating_sub(schedule.keep_ms));
                let since_ms = self.state(|state| state.archive_since_ms);
                let error = retention::apply(&repository, expiry, since_ms, sweep).await.err();
                (sweep, retained_at) = (error.is_some(), Some(Instant::now()));
                self.report.set_error("retention", error.map(|error| error.to_string()), |it| &mut it.retention_error);
            }
            let chain = self.archive_state().chain;
            let now_ms = self.node.clock().cluster_time_ms();
            // A backup that does not cover every game counts as one of an earlier chain.
            let newest = manifest.as_ref().map(|manifest| Newest {
                id: manifest.id,
                chain: if self.has_uncovered_game(manifest, now_ms) { 0 } else { manifest.chain },
            });
            if self.state(|state| state.job.is_none() && is_due(state, schedule, newest, chain, now_ms)) {
                let location = schedule.location.clone();
                let bytes_per_second = schedule.bytes_per_second;
                // If an operator has started a backup in the meantime, this one is refused.
                let job = Job { id: 0, location, bytes_per_second, ..Job::default() };
                let _ = self.node.backups().change_backups(Change::StartJob(job)).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn run_archive(&self) -> Infallible {
        let wanted = || self.state(|state| Some((state.schedule.as_ref()?.location.clone(), state.archive_since_ms)));
        loop {
            let Some((location, since_ms)) = wanted() else {
                self.report.update(|report| (report.archived_ms, report.archive_error) = Default::default());
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let current = Some((location.clone(), since_ms));
            tokio::select! {
                Err(error) = self.archive(&location, since_ms) => {
                    self.report.set_error("log archive", Some(error.to_string()), |it| &mut it.archive_error);
                    sleep(ARCHIVE_INTERVAL).await;
                }
                () = until(|| wanted() != current) => self.report.update(|report| report.archived_ms = 0),
            }
            *self.archive_state() = ArchiveState::default();
        }
    }

    async fn archive(&self, location: &str, since_ms: u64) -> Result<Infallible> {
        let repository = own_repository(&self.node, location).await?;
        let mut archive = Archive::open(self.node.clone(), repository, since_ms).await?;
        loop {
            let began = Instant::now();
            let error = match archive.round().await? {
                Round::Closed => describe_lagging(&self.node.meta(), &archive.lagging_games()),
                Round::Incomplete(reason) => Some(reason.to_string()),
            };
            *self.archive_state() = ArchiveState {
                chain: archive.chain(),
                last_gap_ms: archive.last_gap_ms(),
                lagging_games: archive.lagging_games(),
            };
            self.report.update(|report| report.archived_ms = archive.closed().millis());
            self.report.set_error("log archive", error, |report| &mut report.archive_error);
            tokio::time::sleep_until(began + ARCHIVE_INTERVAL).await;
        }
    }

    async fn deliver_erasures(&self) -> Infallible {
        loop {
            let meta = self.node.meta();
            let mut deliveries = Vec::new();
            for repository in &meta.backups().repositories {
                if repository.erasures_through < meta.backups().last_erasure {
                    deliveries.push(self.deliver(&meta, repository));
                }
            }
            let error = join_all(deliveries).await.into_iter().find_map(Result::err);
            self.report.set_error("erasure journal", error, |report| &mut report.erasures_error);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn deliver(&self, meta: &MetaState, to: &RepositoryRecord) -> Result<(), String> {
        let erasures = meta.pending_erasures(to.erasures_through).map(|(_, erasure)| erasure.clone()).collect();
        let part = Journal { erasures, missed: to.erasures_missed };
        let written = ErasuresWritten { repository: to.id, through: meta.backups().last_erasure };
        let deliver = async {
            registered_repository(&self.node, &to.location).await?.put_erasures(&part).await?;
            self.node.backups().change_backups(Change::ErasuresWritten(written)).await?;
            Ok::<_, Error>(())
        };
        match timeout(ERASURE_TIMEOUT, deliver).await {
            Ok(delivered) => delivered.map_err(|error| format!("{}: {error}", to.location)),
            Err(_) => Err(format!("{}: no response within {ERASURE_TIMEOUT:?}", to.location)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_after_the_interval_or_a_gap_but_not_right_after_a_failure() {
        let schedule = Schedule { every_ms: 1_000_000, ..Default::default() };
        let failure = JobResult { job: Some(Job::default()), ended_ms: 100, ..Default::default() };
        let fine = BackupState::default();
        let failed = BackupState { results: vec![failure], ..Default::default() };
        let newest = Some(Newest { id: 50, chain: 10 });
        for (state, newest, chain, now_ms, due) in [
            (&fine, None, 0, 100, false),
            (&fine, None, 10, 100, true),
            (&fine, None, 0, 1_000_000, true),
            (&fine, newest, 10, 1_000_049, false),
            (&fine, newest, 10, 1_000_050, true),
            (&fine, newest, 60, 100, true),
            (&failed, newest, 60, 99 + RETRY_MS_MAX, false),
            (&failed, newest, 60, 100 + RETRY_MS_MAX, true),
        ] {
            assert_eq!(is_due(state, &schedule, newest, chain, now_ms), due, "chain {chain} at {now_ms}");
        }
    }
}
