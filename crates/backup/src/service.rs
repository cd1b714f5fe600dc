//! The operator's gRPC service. The gRPC layer has already checked the operator role.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use galoo_node::{
    Node, NodeError, NodeHandle,
    access::{AuditEntry, Client},
};
use galoo_proto::{
    ClusterVersion,
    backup::{
        BackupState, BackupStatus, CancelBackupRequest, CreateBackupRequest, DeleteBackupRequest, DeleteBackupResponse,
        GetBackupStatusRequest, Job, JobResult, ListBackupsRequest, ListBackupsResponse, ReleaseRepositoryRequest,
        RepositoryRecord, Schedule, SetBackupScheduleRequest, VerifyBackupsRequest, VerifyBackupsResponse,
        backup_change::Change,
        backup_server::{Backup, BackupServer},
    },
    backup_peer::{backup_peer_request, backup_peer_server::BackupPeerServer},
    duration::duration_text,
    limits::TTL_MS_MAX,
};
use tokio::{sync::watch, task::JoinSet};
use tonic::{Code, Request, Response, Status, service::Routes};

use crate::{
    Error, Result,
    peers::{self, PeerService},
    repository::{Repository, Verifier, normalized},
    retention,
};
use galoo_proto::limits::GRPC_MESSAGE_BYTES_MAX;

/// The default and the least rate at which a backup reads snapshots.
const BYTES_PER_SECOND_DEFAULT: u64 = 64 << 20;
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;
/// The shortest interval and retention of a schedule.
const SCHEDULE_MS_MIN: u64 = 1_000;
/// The interval between the messages of a verification.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Adds the operator's services and the service for the coordinator to `routes`.
pub fn add_routes(routes: Routes, node_handle: &Arc<NodeHandle>) -> Routes {
    let operator = BackupServer::new(BackupService(node_handle.clone()));
    let scratch = Arc::default();
    let routes = routes.add_service(crate::restore::service(node_handle, &scratch));
    let peers = BackupPeerServer::new(PeerService { node_handle: node_handle.clone(), scratch });
    routes.add_service(operator).add_service(peers.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
}

struct BackupService(Arc<NodeHandle>);

fn rate(bytes_per_second: u64) -> Result<u64> {
    match bytes_per_second {
        0 => Ok(BYTES_PER_SECOND_DEFAULT),
        BYTES_PER_SECOND_MIN.. => Ok(bytes_per_second),
        _ => Err(Error::Refused(format!(
            "bytes_per_second is {bytes_per_second}; the minimum is {BYTES_PER_SECOND_MIN}"
        ))),
    }
}

/// Creates the repository if necessary, checks that all reachable nodes see it, and registers it for erasures. Returns
/// its normalized location.
async fn prepare(node: &Arc<Node>, location: &str) -> Result<String> {
    let location = normalized(location)?;
    let id = Repository::create(&location, &node.identity().cluster_id, &node.config().encryption).await?.marker().id;
    let probe = backup_peer_request::Request::Probe(location.clone());
    for (other, response) in peers::call_each(node, &peers::reachable(node), probe).await {
        let problem = match response {
            Ok(response) if response.repository == id => continue,
            Ok(_) => "it has another repository there".to_owned(),
            Err(status) => status.message().to_owned(),
        };
        return Err(Error::Refused(format!(
            "{other} cannot use the repository that {} sees at {location} ({problem}); a directory must be the same \
             shared mount on all nodes, and all nodes need the credentials of an S3 store",
            node.identity().node()
        )));
    }
    let record = RepositoryRecord { location: location.clone(), id, ..Default::default() };
    node.backups().change_backups(Change::Register(record)).await?;
    Ok(location)
}

async fn status(node: &Node) -> Result<BackupStatus> {
    Ok(BackupStatus {
        state: Some(node.backups().meta_for_backup().await?.backups().clone()),
        report: node.backups().backup_report(),
    })
}

async fn checked_schedule(node: &Arc<Node>, schedule: &Schedule) -> Result<Schedule> {
    for (name, ms) in [("every_ms", schedule.every_ms), ("keep_ms", schedule.keep_ms)] {
        if !(SCHEDULE_MS_MIN..=TTL_MS_MAX).contains(&ms) {
            return Err(Error::Refused(format!("{name} is {ms}; it must be from {SCHEDULE_MS_MIN} to {TTL_MS_MAX}")));
        }
    }
    let bytes_per_second = rate(schedule.bytes_per_second)?;
    Ok(Schedule { location: prepare(node, &schedule.location).await?, bytes_per_second, ..*schedule })
}

async fn delete(node: &Node, request: &DeleteBackupRequest) -> Result<DeleteBackupResponse> {
    let location = normalized(&request.location)?;
    let repository = Repository::open(&location, &node.config().encryption).await?;
    let repository = repository.owned_by(&node.identity().cluster_id, &location)?;
    let newest = repository.backup_ids().await?.pop().unwrap_or(0);
    let is_written = |state: &BackupState| state.job.as_ref().is_some_and(|job| job.location == location);

    let meta = node.backups().meta_for_backup().await?;
    if is_written(meta.backups()) {
        return Err(Error::Refused(format!("a backup to {location} is running; retry later")));
    }
    if request.backup == newest && meta.backups().schedule.as_ref().is_some_and(|it| it.location == location) {
        return Err(Error::Refused(format!("backup {newest} is the newest one of the schedule; take another first")));
    }
    let remaining = retention::delete(&repository, request.backup).await?;

    // A backup that has started meanwhile may share objects with the deleted one. The next deletion removes the rest.
    if node.backups().meta_for_backup().await?.backups().last_job_id == meta.backups().last_job_id {
        retention::delete_unreferenced(&repository, &remaining, newest).await?;
    }
    Ok(DeleteBackupResponse {})
}

/// Records a call in the audit log, and converts its result. An invalid location is omitted, as it may have a secret.
async fn audited<T, R>(
    node: &Node,
    request: &Request<R>,
    action: &str,
    (location, detail): (&str, &str),
    result: Result<T>,
) -> Result<Response<T>, Status> {
    let result = result.map_err(Status::from);
    if let Some(client) = request.extensions().get::<Client>() {
        let code = result.as_ref().map_or_else(Status::code, |_| Code::Ok);
        let detail = format!("{} {detail}", normalized(location).unwrap_or_default());
        node.access().audit(AuditEntry::new(client, action, "", detail.trim(), code)).await;
    }
    result.map(Response::new)
}

/// Runs a verification for as long as the returned stream exists.
fn verification(repository: Repository, backup: Option<u64>) -> BoxStream<'static, Result<VerifyBackupsResponse>> {
    let (sender, progress) = watch::channel(VerifyBackupsResponse::default());
    let mut task = JoinSet::new();
    task.spawn(async move {
        let on_progress = |progress: &VerifyBackupsResponse| drop(sender.send_replace(progress.clone()));
        repository.while_leased(async { Verifier::new(&repository, on_progress).backups(backup).await }).await
    });
    let messages = stream::unfold((task, progress, 0), |(mut task, progress, sent)| async move {
        let mut message = match tokio::time::timeout(PROGRESS_INTERVAL, task.join_next()).await {
            Ok(ended) => ended?.map_err(Error::from).and_then(|verified| verified),
            Err(_) => Ok(progress.borrow().clone()),
        };
        let mut found = sent;
        if let Ok(message) = &mut message {
            found = message.problems.len();
            message.problems.drain(..sent.min(found));
        }
        Some((message, (task, progress, found)))
    });
    messages.boxed()
}

#[tonic::async_trait]
impl Backup for BackupService {
    async fn create_backup(&self, request: Request<CreateBackupRequest>) -> Result<Response<Job>, Status> {
        let node = self.0.node()?;
        let create = request.get_ref();
        let started = async {
            let bytes_per_second = rate(create.bytes_per_second)?;
            let location = prepare(node, &create.location).await?;
            let is_manual = node.local().cluster_version() >= ClusterVersion::V5;
            let job = Job { id: 0, location, bytes_per_second, full: create.full, is_manual };
            match node.backups().change_backups(Change::StartJob(job)).await {
                Err(NodeError::InvalidState(reason)) => Err(Error::Running(reason)),
                outcome => Ok(outcome?.job.unwrap_or_default()),
            }
        };
        audited(node, &request, "create_backup", (&create.location, ""), started.await).await
    }

    async fn cancel_backup(&self, request: Request<CancelBackupRequest>) -> Result<Response<Job>, Status> {
        let node = self.0.node()?;
        let cancelled = async {
            let job = node.backups().meta_for_backup().await?.backups().job.clone();
            let job = job.ok_or_else(|| Error::Refused("no backup is running".to_owned()))?;
            let result = JobResult { job: Some(job.clone()), error: "cancelled".to_owned(), ..Default::default() };
            node.backups().change_backups(Change::EndJob(result)).await?;
            Ok(job)
        };
        audited(node, &request, "cancel_backup", ("", ""), cancelled.await).await
    }

    async fn list_backups(
        &self,
        request: Request<ListBackupsRequest>,
    ) -> Result<Response<ListBackupsResponse>, Status> {
        let node = self.0.node()?;
        let location = &request.get_ref().location;
        let listed = async { Repository::open(location, &node.config().encryption).await?.list().await };
        audited(node, &request, "list_backups", (location, ""), listed.await).await
    }

    type VerifyBackupsStream = BoxStream<'static, Result<VerifyBackupsResponse, Status>>;

    async fn verify_backups(
        &self,
        request: Request<VerifyBackupsRequest>,
    ) -> Result<Response<Self::VerifyBackupsStream>, Status> {
        let node = self.0.node()?;
        let verify = request.get_ref();
        let mut stopping = self.0.stopping();
        let opened = Repository::open(&verify.location, &node.config().encryption).await;
        let repository = audited(node, &request, "verify_backups", (&verify.location, ""), opened).await?.into_inner();
        let messages = verification(repository, Some(verify.backup).filter(|id| *id != 0));
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        Ok(Response::new(messages.map(|message| message.map_err(Status::from)).take_until(stopped).boxed()))
    }

    async fn delete_backup(
        &self,
        request: Request<DeleteBackupRequest>,
    ) -> Result<Response<DeleteBackupResponse>, Status> {
        let node = self.0.node()?;
        let DeleteBackupRequest { location, backup } = request.get_ref();
        let deleted = delete(node, request.get_ref()).await;
        audited(node, &request, "delete_backup", (location, &backup.to_string()), deleted).await
    }

    async fn set_backup_schedule(
        &self,
        request: Request<SetBackupScheduleRequest>,
    ) -> Result<Response<BackupStatus>, Status> {
        let node = self.0.node()?;
        let wanted = request.get_ref().schedule.as_ref();
        let set = async {
            let schedule = match wanted {
                Some(schedule) => Some(checked_schedule(node, schedule).await?),
                None => None,
            };
            node.backups().change_backups(Change::SetSchedule(SetBackupScheduleRequest { schedule })).await?;
            status(node).await
        };
        let (location, detail) = wanted.map_or(("", "off".to_owned()), |schedule| {
            let every = duration_text(schedule.every_ms);
            let keep = duration_text(schedule.keep_ms);
            (schedule.location.as_str(), format!("every {every} keep {keep}"))
        });
        audited(node, &request, "set_backup_schedule", (location, &detail), set.await).await
    }

    async fn release_repository(
        &self,
        request: Request<ReleaseRepositoryRequest>,
    ) -> Result<Response<BackupStatus>, Status> {
        let node = self.0.node()?;
        let location = &request.get_ref().location;
        let released = async {
            node.backups().change_backups(Change::Release(normalized(location)?)).await?;
            status(node).await
        };
        audited(node, &request, "release_repository", (location, ""), released.await).await
    }

    async fn get_backup_status(&self, _: Request<GetBackupStatusRequest>) -> Result<Response<BackupStatus>, Status> {
        Ok(Response::new(status(self.0.node()?).await?))
    }
}
