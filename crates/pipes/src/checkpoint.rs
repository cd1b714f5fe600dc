//! The durable progress of a pipe, which is the row `pipe/ID` of the system game.
//!
//! | family `_galoo.pipe` | value |
//! |---|---|
//! | `epoch` | an integer that each run increments when it starts, as does a pause or a drop |
//! | `checkpoint` | the protobuf encoding of [`Progress`], version 1 |
//!
//! The row's events are the pipe's dead letters and history (see [`crate::journal`]).
//!
//! A commit requires the row's version to be the one that this run last saw. An increment of the epoch therefore fences
//! every earlier run, and the commits of all runs form one sequence. A run reads the pipe's declaration after it has
//! claimed the row, and a pause or a drop changes the declaration before it fences. So a run either sees the change or
//! is fenced by it.

use std::{sync::Arc, time::Duration};

use galoo_node::{Node, NodeError, service::RowConsistency};
use galoo_proto::{
    command::rejection::Reason,
    data::MutateRequest,
    pipes::Pipe,
    topic::SYSTEM_GAME,
    value::{Mutation, Precondition, Value, mutation::Change as CellChange, precondition::Test, value::Kind},
};
use galoo_storage::{key::Selection, view::View};
use prost::Message;
use tokio::time::Instant;

use crate::{
    error::{PipeError, blocking},
    journal::{self, Rejected},
};

/// The family of a pipe's cells.
pub(crate) const FAMILY: &str = "_galoo.pipe";
const EPOCH: &str = "epoch";
const CHECKPOINT: &str = "checkpoint";
const ROW_PREFIX: &str = "pipe/";
const VERSION: u32 = 1;
/// Maximum length of a reported error.
const ERROR_BYTES_MAX: usize = 1 << 10;
/// Attempts of one commit before the run fails. The next run finds out whether the commit happened.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval at which [`Checkpoint::load_when_free`] reads a row that is in use.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the row of the pipe with this id.
pub(crate) fn row(pipe: u64) -> String {
    format!("{ROW_PREFIX}{pipe}")
}

/// Returns the id of the pipe that owns a row.
pub(crate) fn pipe_of(row: &str) -> Option<u64> {
    row.strip_prefix(ROW_PREFIX)?.parse().ok()
}

/// The stored form of a checkpoint.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Progress {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// The state that the pipe's kind defines. Empty before the first commit.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) state: Vec<u8>,
    /// The events loaded or delivered so far, the incidents of an alert, or the successful runs of a schedule.
    #[prost(uint64, tag = "3")]
    pub(crate) delivered: u64,
    /// The dead letters so far, including those that have expired.
    #[prost(uint64, tag = "4")]
    pub(crate) dead_letters: u64,
    /// The cause of the current retries. Empty if there are none.
    #[prost(string, tag = "5")]
    pub(crate) error: String,
    /// The number of commits, which makes each checkpoint differ from the one before.
    #[prost(uint64, tag = "6")]
    commits: u64,
}

/// One atomic change to a checkpoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    /// The new state, of at most 512 KiB.
    pub(crate) state: Vec<u8>,
    /// Added to the count of delivered events or incidents.
    pub(crate) delivered: u64,
    /// New dead letters, at most [`journal::DEAD_LETTERS_MAX`]. Payloads are truncated to fit.
    pub(crate) dead_letters: Vec<Rejected>,
    /// New entries of the pipe's history. Each is a JSON object with at most 256 fields, and together they have at most
    /// 512 KiB. They are read back in order, each with its commit time.
    pub(crate) history: Vec<String>,
    /// The error that the status shows from now on. The default clears it.
    pub(crate) error: String,
}

/// A pipe's row at one instant.
#[derive(Default)]
struct Row {
    version: u64,
    epoch: i64,
    progress: Progress,
}

fn decode(row: &str, cell: Option<Kind>) -> Result<Progress, NodeError> {
    let progress = match cell {
        None => Some(Progress::default()),
        Some(Kind::Bytes(bytes)) => Progress::decode(&bytes[..]).ok().filter(|found| found.version == VERSION),
        Some(_) => None,
    };
    progress.ok_or_else(|| NodeError::Internal(format!("the checkpoint in row {row:?} has an unsupported format")))
}

/// Reads the state of a pipe's checkpoint from a view of the shard that has its row.
pub(crate) fn state_in(view: &View, pipe: u64) -> Result<Vec<u8>, NodeError> {
    let row = row(pipe);
    let cell = view.cells(&row, &Selection::Cell(FAMILY, CHECKPOINT).into())?.pop();
    Ok(decode(&row, cell.and_then(|cell| cell.value?.kind))?.state)
}

/// Replaces a pipe's checkpoint, which fences its current runs.
pub(crate) async fn overwrite(node: &Arc<Node>, pipe: u64, state: Vec<u8>) -> Result<(), NodeError> {
    let progress = Progress { version: VERSION, state, ..Progress::default() };
    let value = Value { kind: Some(Kind::Bytes(progress.encode_to_vec())) };
    let written = node.writes().mutate(request(pipe, CHECKPOINT, CellChange::Put(value))).await?;
    written.map(drop).map_err(|rejection| NodeError::Internal(rejection.detail))
}

async fn read_row(node: &Arc<Node>, pipe: u64) -> Result<Row, NodeError> {
    let row = row(pipe);
    let rows = node.reads().read_rows(SYSTEM_GAME, std::slice::from_ref(&row), RowConsistency::PerRow).await?;
    blocking(move || {
        let cell =
            |qualifier| Ok::<_, NodeError>(rows.cell(&row, FAMILY, qualifier)?.and_then(|cell| cell.value?.kind));
        let epoch = if let Some(Kind::Int(epoch)) = cell(EPOCH)? { epoch } else { 0 };
        Ok(Row { version: rows.version(&row)?, epoch, progress: decode(&row, cell(CHECKPOINT)?)? })
    })
    .await
}

/// Reads a pipe's progress without claiming it.
pub(crate) async fn read(node: &Arc<Node>, pipe: u64) -> Result<Progress, NodeError> {
    Ok(read_row(node, pipe).await?.progress)
}

fn request(pipe: u64, qualifier: &str, change: CellChange) -> MutateRequest {
    let family = FAMILY.to_owned();
    let qualifier = qualifier.to_owned();
    let mutations = vec![Mutation { family, qualifier, change: Some(change), ..Mutation::default() }];
    MutateRequest { game: SYSTEM_GAME.to_owned(), player_id: row(pipe), mutations, ..MutateRequest::default() }
}

fn has_version(version: u64) -> Vec<Precondition> {
    vec![Precondition { test: Some(Test::Version(version)), ..Precondition::default() }]
}

/// Makes every later commit of the pipe's current runs fail. Returns the row's new version.
pub(crate) async fn fence(node: &Arc<Node>, pipe: u64) -> Result<u64, NodeError> {
    let mut attempt = 1;
    loop {
        match node.writes().mutate(request(pipe, EPOCH, CellChange::Increment(1))).await {
            Ok(Ok(mutated)) => return Ok(mutated.version),
            Ok(Err(rejection)) => return Err(NodeError::Internal(rejection.detail)),
            Err(error) if error.is_retryable() && attempt < ATTEMPTS_MAX => tokio::time::sleep(RETRY_DELAY).await,
            Err(error) => return Err(error),
        }
        attempt += 1;
    }
}

/// The right of one run to advance a pipe. After an error or a cancelled call, drop it and end the run.
pub(crate) struct Checkpoint {
    node: Arc<Node>,
    pipe: Pipe,
    row: Row,
}

/// Returns the part of a pipe's declaration whose change ends its run.
pub(crate) fn run_key(pipe: &Pipe) -> (u64, u64, bool) {
    (pipe.id, pipe.revision, pipe.paused)
}

impl Checkpoint {
    /// Claims a pipe's row, which fences earlier runs, and reads it.
    pub(crate) async fn load(node: &Arc<Node>, pipe: &Pipe) -> Result<Self, PipeError> {
        let version = fence(node, pipe.id).await?;
        Self::open(node, pipe, version).await
    }

    /// Like [`Self::load`], but leaves the row to its current run while `is_in_use` accepts the state and that run
    /// commits at least once per `silence_max`.
    pub(crate) async fn load_when_free(
        node: &Arc<Node>,
        pipe: &Pipe,
        is_in_use: impl Fn(&[u8]) -> bool,
        silence_max: Duration,
    ) -> Result<Self, PipeError> {
        let mut row = read_row(node, pipe.id).await?;
        let mut changed_at = Instant::now();
        while is_in_use(&row.progress.state) && changed_at.elapsed() < silence_max {
            tokio::time::sleep(POLL_INTERVAL).await;
            let newer = read_row(node, pipe.id).await?;
            if newer.version != row.version {
                changed_at = Instant::now();
            }
            row = newer;
        }

        // The other run may have started to use the row since it was read.
        let preconditions = has_version(row.version);
        let claim = MutateRequest { preconditions, ..request(pipe.id, EPOCH, CellChange::Increment(1)) };
        match node.writes().mutate(claim).await? {
            Ok(mutated) => Self::open(node, pipe, mutated.version).await,
            Err(rejection) if rejection.reason() == Reason::PreconditionFailed => Err(PipeError::Superseded),
            Err(rejection) => Err(PipeError::Failed(rejection.detail)),
        }
    }

    /// Reads the row that this run has claimed, which gave it `version`.
    async fn open(node: &Arc<Node>, pipe: &Pipe, version: u64) -> Result<Self, PipeError> {
        let row = read_row(node, pipe.id).await?;
        node.catalog().refresh_meta().await?;
        let checkpoint = Self { node: node.clone(), pipe: pipe.clone(), row };
        checkpoint.check_declaration()?;
        if checkpoint.row.version == version { Ok(checkpoint) } else { Err(PipeError::Superseded) }
    }

    /// Fails if this node knows that the pipe was paused, resumed, altered or dropped since the run started.
    pub(crate) fn check_declaration(&self) -> Result<(), PipeError> {
        let meta = self.node.meta();
        let declared = meta.pipe(&self.pipe.game, &self.pipe.name);
        let is_same = declared.is_some_and(|declared| run_key(declared) == run_key(&self.pipe));
        if is_same { Ok(()) } else { Err(PipeError::Superseded) }
    }

    /// Returns the last committed state, which is empty before the first commit.
    pub(crate) fn state(&self) -> &[u8] {
        &self.row.progress.state
    }

    /// Returns the error that the status shows, or an empty string.
    pub(crate) fn error(&self) -> &str {
        &self.row.progress.error
    }

    /// Sets the error that the status shows, or clears it if `error` is empty. Writes nothing if it is unchanged.
    pub(crate) async fn report(&mut self, error: &str) -> Result<(), PipeError> {
        if self.error() == journal::prefix(error, ERROR_BYTES_MAX) {
            return Ok(());
        }
        self.commit(Change { state: self.state().to_vec(), error: error.to_owned(), ..Change::default() }).await
    }

    /// Stores a change atomically and exactly once.
    ///
    /// # Errors
    /// [`PipeError::Superseded`] if the run was fenced. After any error, the change may or may not be stored.
    pub(crate) async fn commit(&mut self, change: Change) -> Result<(), PipeError> {
        let Change { state, delivered, dead_letters, history, error } = change;
        let id = self.pipe.id;
        let before = &self.row.progress;
        let rejected = dead_letters.len() as u64;
        let progress = Progress {
            version: VERSION,
            state,
            delivered: before.delivered + delivered,
            dead_letters: before.dead_letters + rejected,
            error: journal::prefix(&error, ERROR_BYTES_MAX).to_owned(),
            commits: before.commits + 1,
        };
        let value = Value { kind: Some(Kind::Bytes(progress.encode_to_vec())) };
        let request = MutateRequest {
            preconditions: has_version(self.row.version),
            events: journal::events(&row(id), galoo_node::unix_ms().cast_signed(), &dead_letters, history),
            ..request(id, CHECKPOINT, CellChange::Put(value))
        };
        self.row.version = self.write(request, &progress).await?;
        self.row.progress = progress;
        let kind = self.pipe.kind().noun();
        metrics::counter!("galoo_pipe_delivered_total", "kind" => kind).increment(delivered);
        metrics::counter!("galoo_pipe_dead_letters_total", "kind" => kind).increment(rejected);
        Ok(())
    }

    /// Sends a commit until its outcome is known. Returns the row's new version.
    async fn write(&self, request: MutateRequest, progress: &Progress) -> Result<u64, PipeError> {
        let mut attempt = 1;
        loop {
            match self.node.writes().mutate(request.clone()).await {
                Ok(Ok(mutated)) => return Ok(mutated.version),
                Ok(Err(rejection)) if rejection.reason() == Reason::PreconditionFailed => {
                    // An earlier attempt may be the one that changed the version.
                    let found = read_row(&self.node, self.pipe.id).await?;
                    let is_ours = found.epoch == self.row.epoch && found.progress == *progress;
                    return if is_ours { Ok(found.version) } else { Err(PipeError::Superseded) };
                }
                Ok(Err(rejection)) => return Err(PipeError::Failed(rejection.detail)),
                Err(error) if error.is_retryable() && attempt < ATTEMPTS_MAX => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(error.into()),
            }
            attempt += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_stable() {
        let progress =
            Progress { version: VERSION, state: vec![9], delivered: 3, dead_letters: 4, error: "e".into(), commits: 6 };
        assert_eq!(progress.encode_to_vec(), [8, 1, 18, 1, 9, 24, 3, 32, 4, 42, 1, b'e', 48, 6]);
        assert_eq!((row(12).as_str(), pipe_of("pipe/12"), pipe_of("group/12")), ("pipe/12", Some(12), None));
        assert!(FAMILY.starts_with(galoo_proto::topic::INTERNAL_FAMILY_PREFIX));
    }
}
