//! Restores games from a repository into a running cluster. docs/operating/backup.md describes the behaviour.
//!
//! | module | responsibility |
//! |---|---|
//! | `source` | chooses the backup and the time, and rebuilds the catalog as of that time |
//! | `plan` | divides the games' Raft groups among the nodes |
//! | `workers`, `part` | the two ends of a node's part in a restore |
//! | `shards` | downloads the games' snapshots and logs, and replays them in a `scratch` directory |
//! | `erasures` | collects the erasures that must be repeated |
//! | `identities` | gives a replayed game new ids in this cluster |
//! | `dependents` | selects the topics, pipes, users, keys and grants that are restored with the games |
//! | `job` | the steps of one restore; the cluster changes only after every game has been replayed |
//! | `progress` | the status of a restore, and its cancellation |
//!
//! This module is the gRPC service. It also removes the hidden games and scratch files that a crash has left.

mod dependents;
mod erasures;
mod identities;
mod job;
mod part;
mod plan;
mod progress;
mod schedules;
mod scratch;
mod shards;
mod source;
mod workers;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use galoo_node::{
    Node, NodeError, NodeHandle, ObjectKind,
    access::{AuditEntry, Client},
};
use galoo_proto::{
    NodeId,
    restore::{
        CancelRestoreRequest, GetRestoreRequest, GetRestoreResponse, RestoreStatus, ResumeRetentionRequest,
        ResumeRetentionResponse, StartRestoreRequest,
        restore_server::{Restore, RestoreServer},
    },
    validate,
};
use tonic::{Code, Request, Response, Status};
use tracing::{debug, info, warn};

use self::progress::Progress;
pub(crate) use self::{part::serve as serve_part, scratch::Scratch};

/// Interval between checks for the remains of restores that did not finish.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(2);

/// The reason why a restore failed.
#[derive(Debug, thiserror::Error)]
enum RestoreError {
    /// The request does not fit the repository or the cluster. Change one of them.
    #[error("{0}")]
    Refused(String),
    /// The repository lacks data or contradicts itself. Choose another backup or time.
    #[error("the backup is damaged or incomplete: {0}")]
    Corrupt(String),
    #[error(transparent)]
    Repository(#[from] crate::Error),
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A node's part has failed. The restore may succeed without that node.
    #[error("{node}: {}", failure.message())]
    Part { node: NodeId, failure: Status },
    /// The restoring node's own part has failed.
    #[error("{}", .0.message())]
    OwnPart(Status),
    #[error("the restore was cancelled")]
    Cancelled,
}

impl From<galoo_storage::Error> for RestoreError {
    fn from(error: galoo_storage::Error) -> Self {
        Self::Node(error.into())
    }
}

impl From<RestoreError> for Status {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Refused(_) => Self::failed_precondition(error.to_string()),
            RestoreError::Corrupt(_) => Self::data_loss(error.to_string()),
            RestoreError::Repository(error) => error.into(),
            RestoreError::Node(error) => error.into(),
            RestoreError::Part { ref failure, .. } => Self::new(failure.code(), error.to_string()),
            RestoreError::OwnPart(failure) => failure,
            RestoreError::Cancelled => Self::cancelled(error.to_string()),
        }
    }
}

/// Runs blocking work outside the asynchronous threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RestoreError> + Send + 'static,
) -> Result<T, RestoreError> {
    galoo_node::blocking(work).await?
}

/// The service `galoo.restore.v1.Restore`. Clones share their state.
#[derive(Clone)]
pub(crate) struct RestoreService {
    node_handle: Arc<NodeHandle>,
    /// The node's latest restore.
    latest: Arc<Mutex<Option<Arc<Progress>>>>,
    /// Held by a restore or by the cleanup, which own this node's hidden games meanwhile.
    start_lock: Arc<tokio::sync::Mutex<()>>,
    scratch: Arc<Scratch>,
}

fn check(request: &StartRestoreRequest) -> Result<(), Status> {
    for name in [&request.game, &request.new_name].into_iter().filter(|name| !name.is_empty()) {
        validate::game_name(name).map_err(NodeError::from)?;
    }
    let problem = if request.game.is_empty() && !request.new_name.is_empty() {
        "new_name needs a game".to_owned()
    } else if request.backup != 0 && request.at_ms.is_some() {
        "give either backup or at_ms, not both".to_owned()
    } else if ![0, 1, 3, 5].contains(&request.replicas) {
        format!("replicas is {}; it must be 1, 3 or 5", request.replicas)
    } else {
        return Ok(());
    };
    Err(Status::invalid_argument(problem))
}

async fn audit(node: &Node, client: Option<&Client>, action: &str, game: &str, detail: &str, code: Code) {
    if let Some(client) = client {
        node.access().audit(AuditEntry::new(client, action, game, detail, code)).await;
    }
}

fn code_of<T>(result: &Result<T, Status>) -> Code {
    result.as_ref().map_or_else(Status::code, |_| Code::Ok)
}

/// Creates the service, and starts its cleanup task, which ends when the node stops.
pub(crate) fn service(node_handle: &Arc<NodeHandle>, scratch: &Arc<Scratch>) -> RestoreServer<RestoreService> {
    let service = RestoreService {
        node_handle: node_handle.clone(),
        latest: Arc::default(),
        start_lock: Arc::default(),
        scratch: scratch.clone(),
    };
    let cleaner = service.clone();
    let mut stopping = node_handle.stopping();
    tokio::spawn(async move {
        tokio::select! {
            () = cleaner.clean_up() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    });
    RestoreServer::new(service)
}

impl RestoreService {
    async fn clean_up(&self) {
        loop {
            if let Ok(node) = self.node_handle.node() {
                metrics::gauge!("galoo_retention_paused_games")
                    .set(node.staging().games_with_paused_retention().len() as f64);
                if let Ok(_guard) = self.start_lock.try_lock()
                    && let Err(failure) = job::remove_remains(node, &self.scratch).await
                {
                    debug!(%failure, "cannot remove the remains of a restore yet");
                }
            }
            tokio::time::sleep(CLEANUP_INTERVAL).await;
        }
    }

    fn latest(&self) -> std::sync::MutexGuard<'_, Option<Arc<Progress>>> {
        self.latest.lock().expect("restore lock poisoned")
    }

    fn admit(&self, request: &StartRestoreRequest) -> Result<Arc<Progress>, Status> {
        check(request)?;
        let mut latest = self.latest();
        if latest.as_ref().is_some_and(|progress| progress.is_running()) {
            return Err(Status::failed_precondition(
                "this node is running a restore; see `galoo backup restore-status`",
            ));
        }
        Ok(latest.insert(Arc::new(Progress::new(request.dry_run, self.node_handle.stopping()))).clone())
    }

    async fn run(self, node: Arc<Node>, request: StartRestoreRequest, progress: Arc<Progress>, client: Option<Client>) {
        let _guard = self.start_lock.lock().await;
        let leased = async {
            let repository = crate::repository::Repository::open(&request.location, &node.config().encryption).await?;
            repository.while_leased(job::run(&node, &self.scratch, &request, &progress)).await
        };
        let result = leased.await.map_err(Status::from);
        if let Err(failure) = job::remove_remains(&node, &self.scratch).await {
            warn!(%failure, "cannot remove the remains of a restore; retrying");
        }
        let RestoreStatus { id, backup, at_ms, .. } = progress.status();
        if !request.dry_run {
            match &result {
                Ok(()) => info!(restore = id, backup, at_ms, "restore completed"),
                Err(status) => warn!(restore = id, failure = status.message(), "restore failed"),
            }
            let outcome = if result.is_ok() { "ok" } else { "failed" };
            metrics::counter!("galoo_restores_total", "outcome" => outcome).increment(1);
            let detail = format!("{}, backup {backup}, time {at_ms}", describe(&request));
            audit(&node, client.as_ref(), "restore", &request.game, &detail, code_of(&result)).await;
        }
        progress.end(result);
    }
}

/// Describes a request for the audit log. A URL's query string and user information are left out.
fn describe(request: &StartRestoreRequest) -> String {
    let location = request.location.split('?').next().and_then(|location| location.rsplit('@').next());
    let dry_run = if request.dry_run { ", dry run" } else { "" };
    format!("from {:?}, new name {:?}{dry_run}", location.unwrap_or_default(), request.new_name)
}

#[tonic::async_trait]
impl Restore for RestoreService {
    async fn start_restore(&self, request: Request<StartRestoreRequest>) -> Result<Response<RestoreStatus>, Status> {
        let node = self.node_handle.node()?;
        let client = request.extensions().get::<Client>().cloned();
        let request = request.into_inner();
        let admitted = self.admit(&request);
        let game = request.game.clone();
        let detail = describe(&request);
        if let Ok(progress) = &admitted {
            tokio::spawn(self.clone().run(node.clone(), request, progress.clone(), client.clone()));
        }
        audit(node, client.as_ref(), "start_restore", &game, &detail, code_of(&admitted)).await;
        Ok(Response::new(admitted?.status()))
    }

    async fn get_restore(&self, _: Request<GetRestoreRequest>) -> Result<Response<GetRestoreResponse>, Status> {
        let paused = self.node_handle.node()?.staging().games_with_paused_retention().into_iter().map(|game| game.name);
        let restore = self.latest().as_ref().map(|progress| progress.status());
        Ok(Response::new(GetRestoreResponse { restore, retention_paused: paused.collect() }))
    }

    async fn cancel_restore(&self, request: Request<CancelRestoreRequest>) -> Result<Response<RestoreStatus>, Status> {
        let node = self.node_handle.node()?;
        let client = request.extensions().get::<Client>();
        let running = self.latest().clone().filter(|progress| progress.is_running());
        let running = running.ok_or_else(|| Status::failed_precondition("this node is not running a restore"));
        running.iter().for_each(|progress| progress.cancel());
        audit(node, client, "cancel_restore", "", "", code_of(&running)).await;
        Ok(Response::new(running?.status()))
    }

    async fn resume_retention(
        &self,
        request: Request<ResumeRetentionRequest>,
    ) -> Result<Response<ResumeRetentionResponse>, Status> {
        let node = self.node_handle.node()?;
        let name = &request.get_ref().game;
        let resumed = resume_retention(node, name).await.map_err(Status::from);
        audit(node, request.extensions().get::<Client>(), "resume_retention", name, "", code_of(&resumed)).await;
        Ok(Response::new(ResumeRetentionResponse { games: resumed? }))
    }
}

/// Resumes the retention of the game `name`, or of all games if that is empty. Returns those that were paused.
async fn resume_retention(node: &Arc<Node>, name: &str) -> Result<Vec<String>, NodeError> {
    node.catalog().refresh_meta().await?;
    if !name.is_empty() && node.meta().game(name).is_none() {
        return Err(NodeError::NotFound(ObjectKind::Game, name.to_owned()));
    }
    let mut resumed = Vec::new();
    for game in
        node.staging().games_with_paused_retention().into_iter().filter(|game| name.is_empty() || game.name == name)
    {
        node.staging().resume_retention(&game).await?;
        resumed.push(game.name);
    }
    Ok(resumed)
}
