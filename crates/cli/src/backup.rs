//! `galoo backup`: takes, schedules, lists and verifies backups.

pub(crate) mod restore;
mod show;

use std::{
    io::IsTerminal,
    time::{Duration, Instant},
};

use anyhow::anyhow;
use clap::{Args, Subcommand};
use galoo_client::NodeChannel;
use galoo_proto::{
    backup::{
        BackupState, BackupStatus, CancelBackupRequest, CreateBackupRequest, DeleteBackupRequest,
        GetBackupStatusRequest, Job, ListBackupsRequest, ReleaseRepositoryRequest, Schedule, SetBackupScheduleRequest,
        VerifyBackupsRequest, VerifyBackupsResponse, backup_client::BackupClient,
    },
    duration::{duration_ms, retention_ms},
};
use indicatif::{HumanBytes, ProgressBar};
use serde_json::json;
use tonic::{Code, Response, Status};

use super::{Connection, Failure, output};

/// The interval between requests for the status of a running backup.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of one such request.
const POLL_TIMEOUT: Duration = Duration::from_secs(25);
/// How long `create` keeps waiting while no node responds.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// Maximum running backups that `create` waits for before it is refused.
const PREDECESSORS_MAX: u32 = 3;
/// The interval between lines of progress if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Subcommand)]
pub enum BackupCommand {
    /// Back up the whole cluster while it keeps serving, and wait for the result
    ///
    /// Only data that the previous backup lacks is uploaded. The backup continues if this command is interrupted or a
    /// node fails. Backups are not encrypted, and contain password verifiers and webhook secrets.
    #[command(after_help = "Example: galoo backup create --to s3://backups/galoo")]
    Create {
        /// An absolute directory that all nodes share, or s3://bucket/prefix
        #[arg(long, value_name = "LOCATION")]
        to: String,
        /// Return once the backup has started, and fail instead of waiting if another one is running
        #[arg(long)]
        detach: bool,
        /// Upload everything again, for example after `verify` has found damage
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        rate: Rate,
        #[command(flatten)]
        connection: Connection,
    },
    /// Stop the running backup
    #[command(after_help = "Example: galoo backup cancel")]
    Cancel {
        #[command(flatten)]
        connection: Connection,
    },
    /// List the backups of a repository, and the times to which they can be restored
    #[command(after_help = "Example: galoo backup list --from s3://backups/galoo")]
    List {
        /// The repository's location
        #[arg(long, value_name = "LOCATION")]
        from: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Read and check every file that the backups need; exits with code 1 if one is damaged or missing
    #[command(after_help = "Example: galoo backup verify --from s3://backups/galoo")]
    Verify {
        /// The repository's location
        #[arg(long, value_name = "LOCATION")]
        from: String,
        /// Check only this backup and the log archive that continues it
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        backup: Option<u64>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Delete a backup, and the files that no other backup needs
    #[command(after_help = "Example: galoo backup delete --from s3://backups/galoo --backup 1772366400000")]
    Delete {
        /// The repository's location
        #[arg(long, value_name = "LOCATION")]
        from: String,
        /// The backup to delete
        #[arg(long, value_name = "ID")]
        backup: u64,
        #[command(flatten)]
        connection: Connection,
    },
    /// Take backups regularly, archive the log for point-in-time restores, and delete expired backups
    #[command(after_help = "Example: galoo backup schedule --to s3://backups/galoo --every 6h --keep 7d")]
    Schedule {
        /// An absolute directory that all nodes share, or s3://bucket/prefix
        #[arg(long, value_name = "LOCATION", required_unless_present = "off")]
        to: Option<String>,
        /// The interval between backups
        #[arg(long, value_name = "DURATION", value_parser = duration_ms, required_unless_present = "off")]
        every: Option<u64>,
        /// Delete the schedule's older backups, except for the newest one; others stay until `galoo backup delete`
        #[arg(long, value_name = "DURATION", value_parser = retention_ms, required_unless_present = "off")]
        keep: Option<u64>,
        /// Remove the schedule; existing backups stay
        #[arg(long, conflicts_with_all = ["to", "every", "keep", "bytes_per_second"])]
        off: bool,
        #[command(flatten)]
        rate: Rate,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the schedule, the log archive, the running backup and the latest results
    #[command(after_help = "Example: galoo backup status --json")]
    Status {
        #[command(flatten)]
        connection: Connection,
    },
    #[command(flatten)]
    Restore(restore::RestoreCommand),
    /// Stop sending erasures to a repository that you have deleted or moved
    #[command(after_help = "Example: galoo backup release /mnt/old-backups")]
    Release {
        /// The repository's location
        location: String,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Args)]
pub struct Rate {
    /// The limit on reading the cluster's data [default: 67108864]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    bytes_per_second: Option<u64>,
}

async fn connect(connection: &Connection) -> Result<BackupClient<NodeChannel>, Failure> {
    Ok(BackupClient::new(connection.connect().await?.channel()?))
}

fn failure(status: Status) -> Failure {
    galoo_client::Error::from(status).into()
}

fn message<T>(response: Result<Response<T>, Status>) -> Result<T, Failure> {
    response.map(Response::into_inner).map_err(failure)
}

pub(super) async fn run(command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Create { to, detach, full, rate, connection } => {
            let bytes_per_second = rate.bytes_per_second.unwrap_or(0);
            let request = CreateBackupRequest { location: to, bytes_per_second, full };
            let job = start(&connection, request, detach).await?;
            if detach { show::job("started", &job, connection.json) } else { wait(&connection, &job).await }
        }
        BackupCommand::Cancel { connection } => {
            let job = message(connect(&connection).await?.cancel_backup(CancelBackupRequest {}).await)?;
            show::job("cancelled", &job, connection.json)
        }
        BackupCommand::List { from, connection } => {
            let list = message(connect(&connection).await?.list_backups(ListBackupsRequest { location: from }).await)?;
            show::list(&list, connection.json)
        }
        BackupCommand::Verify { from, backup, connection } => {
            verify(&connection, VerifyBackupsRequest { location: from, backup: backup.unwrap_or(0) }).await
        }
        BackupCommand::Delete { from, backup, connection } => {
            message(connect(&connection).await?.delete_backup(DeleteBackupRequest { location: from, backup }).await)?;
            if connection.json {
                output::line(json!({"deleted": backup}))
            } else {
                output::line(format_args!("deleted backup {backup}"))
            }
        }
        BackupCommand::Schedule { to, every, keep, off, rate, connection } => {
            let (every_ms, keep_ms) = (every.unwrap_or(0), keep.unwrap_or(0));
            let bytes_per_second = rate.bytes_per_second.unwrap_or(0);
            let schedule =
                to.filter(|_| !off).map(|location| Schedule { location, every_ms, keep_ms, bytes_per_second });
            let set = connect(&connection).await?.set_backup_schedule(SetBackupScheduleRequest { schedule }).await;
            show::status(message(set)?, connection.json)
        }
        BackupCommand::Status { connection } => {
            let status = connect(&connection).await?.get_backup_status(GetBackupStatusRequest {}).await;
            show::status(message(status)?, connection.json)
        }
        BackupCommand::Restore(command) => restore::run(command).await,
        BackupCommand::Release { location, connection } => {
            let released = connect(&connection).await?.release_repository(ReleaseRepositoryRequest { location }).await;
            show::status(message(released)?, connection.json)
        }
    }
}

/// Shows progress on standard error: in place on a terminal, and otherwise as occasional lines.
struct Progress {
    spinner: Option<ProgressBar>,
    printed: Instant,
}

impl Progress {
    fn new() -> Self {
        Self { spinner: std::io::stderr().is_terminal().then(ProgressBar::new_spinner), printed: Instant::now() }
    }

    fn show(&mut self, text: String) {
        match &self.spinner {
            Some(spinner) => spinner.set_message(crate::escape::terminal(&text).to_string()),
            None if self.printed.elapsed() >= LINE_INTERVAL => {
                self.printed = Instant::now();
                output::stderr_line(text);
            }
            None => {}
        }
    }
}

/// Requests the status, after connecting if necessary.
async fn poll(
    connection: &Connection,
    client: &mut Option<BackupClient<NodeChannel>>,
) -> Result<BackupStatus, Failure> {
    let client = match client {
        Some(client) => client,
        None => client.insert(connect(connection).await?),
    };
    let response = tokio::time::timeout(POLL_TIMEOUT, client.get_backup_status(GetBackupStatusRequest {})).await;
    message(response.unwrap_or_else(|_| Err(Status::deadline_exceeded("the node does not respond"))))
}

/// Starts a backup. Unless `detach` is true, it first waits for a running one, which may lack the latest writes.
async fn start(connection: &Connection, request: CreateBackupRequest, detach: bool) -> Result<Job, Failure> {
    let mut waits_left = if detach { 0 } else { PREDECESSORS_MAX };
    loop {
        match connect(connection).await?.create_backup(request.clone()).await {
            Err(status) if status.code() == Code::AlreadyExists && waits_left > 0 => waits_left -= 1,
            response => return message(response),
        }
        if let Some(running) = poll(connection, &mut None).await?.state.and_then(|state| state.job) {
            output::stderr_line(format_args!("waiting for backup {}, which is running", running.id));
            follow(connection, &running).await?;
        }
    }
}

/// Waits until a backup has ended, also across the failure of a node. Returns the state at that time.
async fn follow(connection: &Connection, job: &Job) -> Result<BackupState, Failure> {
    let mut progress = Progress::new();
    let mut client = None;
    let began = Instant::now();
    let mut heard = began;
    loop {
        match poll(connection, &mut client).await {
            Ok(BackupStatus { state, report }) => {
                let state = state.unwrap_or_default();
                if state.job.as_ref() != Some(job) {
                    return Ok(state);
                }
                heard = Instant::now();
                progress.show(format!("backup {}: {}", job.id, show::progress(job, &report.unwrap_or_default())));
            }
            Err(Failure::Unreachable(_) | Failure::Failed(_)) if heard.elapsed() < OUTAGE_MAX => client = None,
            Err(error) => {
                output::stderr_line(format_args!("backup {} continues; see `galoo backup status`", job.id));
                return Err(error);
            }
        }
        // The end of a short backup is noticed sooner.
        tokio::time::sleep((began.elapsed() / 20).clamp(POLL_INTERVAL / 10, POLL_INTERVAL)).await;
    }
}

/// Waits for a backup and shows its result.
async fn wait(connection: &Connection, job: &Job) -> Result<(), Failure> {
    let state = follow(connection, job).await?;
    let result = state.results.into_iter().find(|result| result.job.as_ref() == Some(job));
    let result = result.ok_or_else(|| anyhow!("backup {} has ended; see `galoo backup list`", job.id))?;
    let backup = result.backup.ok_or_else(|| anyhow!("backup {} failed: {}", job.id, result.error))?;
    show::completed(job, &backup, connection.json)?;
    if backup.omitted_games.is_empty() {
        return Ok(());
    }
    Err(anyhow!("backup {} is incomplete: it lacks unavailable games: {}", job.id, backup.omitted_games.join(", "))
        .into())
}

async fn verify(connection: &Connection, request: VerifyBackupsRequest) -> Result<(), Failure> {
    let mut messages = message(connect(connection).await?.verify_backups(request).await)?;
    let (mut progress, mut problems) = (Progress::new(), Vec::new());
    let ended = loop {
        match messages.message().await {
            Ok(Some(mut found)) => {
                problems.append(&mut found.problems);
                if found.done {
                    break Ok(found);
                }
                progress.show(format!("checked {} files ({})", found.files, HumanBytes(found.bytes)));
            }
            Ok(None) => break Err(Failure::Unreachable("the node stopped during the verification".to_owned())),
            Err(status) => break Err(failure(status)),
        }
    };
    drop(progress);
    if !connection.json || ended.is_err() {
        problems.iter().for_each(output::stderr_line);
    }
    let VerifyBackupsResponse { backups, files, bytes, .. } = ended?;
    if connection.json {
        output::line(json!({"backups": backups, "files": files, "bytes": bytes, "problems": problems}))?;
    } else if problems.is_empty() {
        output::line(format_args!("no damage found; backups: {backups}, files: {files}"))?;
    }
    match problems.len() {
        0 => Ok(()),
        count => Err(anyhow!(
            "damaged or missing files: {count}; later backups may share them, so run `galoo backup create --full`"
        )
        .into()),
    }
}
