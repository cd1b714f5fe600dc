//! Reads a job's rows page by page, and applies the writes that finish them.
//!
//! The writes of a page belong to one shard, so up to a transaction's limit of them commit as one command. If the shard
//! rejects such a batch, each of its writes gets a transaction of its own.

use std::{
    collections::{HashMap, HashSet},
    sync::Mutex,
};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_proto::{
    Token,
    command::{CommitTransaction, Rejection, TransactionPart, outcome, rejection::Reason},
    data::TransactRequest,
    index::Claim,
    job::{Column, Program, Row},
    limits::{BATCH_BYTES_MAX, TRANSACTION_PLAYERS_MAX},
    validate,
    value::{Invariant, Mutation, PlayerWrite, mutation::Change},
};
use galoo_storage::{
    index::claims,
    view::{JobCells, JobCursor, JobRows, View},
};
use prost::Message;

use super::{GameJobs, read_views};
use crate::{NodeError, writes::append::check_json};

/// Maximum number of rejected rows in a page.
const REJECTIONS_PAGE_ROWS_MAX: usize = 8_192;
/// Maximum number of transactions of single rows that one page has in flight.
const CONCURRENT_ROWS_MAX: usize = 64;
/// Maximum number of unique values that a dry run remembers. They take about 40 bytes each.
const PREVIEWED_CLAIMS_MAX: usize = 1_000_000;

const UNIQUE_VIOLATED: &str = "a unique index already has the new value";

/// The unique values that the rows of a dry run would have taken: the hashes of each value and of its owner.
#[derive(Default)]
pub struct PreviewedClaims(Mutex<HashMap<u64, u64>>);

impl PreviewedClaims {
    /// Adds the claims of one row, unless another player has one of them. Returns whether it did.
    fn insert(&self, claims: &[Claim]) -> bool {
        let hashes = |claim: &Claim| (claims::token(claim.index, &claim.values).0, Token::of(&claim.owner).0);
        let mut owners = self.0.lock().expect("previewed claims lock poisoned");
        let is_free = claims.iter().map(hashes).all(|(value, owner)| owners.get(&value).is_none_or(|of| *of == owner));
        if is_free && owners.len() < PREVIEWED_CLAIMS_MAX {
            owners.extend(claims.iter().map(hashes));
        }
        is_free
    }
}

/// Pending rows of one shard, with their current cells.
pub struct JobPage {
    /// The rows, in the order of their cursors.
    pub rows: Vec<Row>,
    /// The cells of each row.
    pub cells: Vec<JobCells>,
    /// The position of the next page, or `None` at the end of the token ring.
    pub next: Option<JobCursor>,
    view: View,
    /// The tokens of the players that are locked in the view.
    locked: HashSet<u64>,
}

impl JobPage {
    /// Returns whether a row's cells may lack the changes of a transaction that has already committed.
    pub fn is_locked(&self, row: &Row) -> bool {
        self.locked.contains(&Token::of(&row.player_id).0)
    }
}

/// The result of a write that finishes a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowOutcome {
    /// The write committed. In a dry run, it would have.
    Changed,
    /// The row has changed since it was read, or the outcome is unknown. Read it again, if it is still pending.
    Retry,
    /// The write can never commit, for this reason.
    Rejected(String),
}

/// The direction in which a write changes conserved sums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    /// No sum decreases.
    Up,
    /// No sum increases.
    Down,
    Unknown,
}

/// Classifies a write. A shard checks only the net change of a transaction, so one row's forbidden change could hide
/// behind another's unless all rows of a batch move the sums in one direction.
fn direction(write: &PlayerWrite, conserved: &[Invariant]) -> Direction {
    let is_conserved = |mutation: &&Mutation| {
        conserved.iter().any(|rule| {
            let is_in_family = rule.family == mutation.family;
            mutation.family.is_empty()
                || (is_in_family && (rule.qualifier.is_empty() || rule.qualifier == mutation.qualifier))
        })
    };
    let mut directions = write.mutations.iter().filter(is_conserved).map(|mutation| match mutation.change {
        Some(Change::Increment(amount)) if amount >= 0 => Direction::Up,
        Some(Change::Increment(_)) => Direction::Down,
        _ => Direction::Unknown,
    });
    let first = directions.next().unwrap_or(Direction::Up);
    if directions.all(|other| other == first) { first } else { Direction::Unknown }
}

/// Divides writes into transactions, each of which is a list of their indexes.
fn batches(writes: &[PlayerWrite], conserved: &[Invariant]) -> Vec<Vec<usize>> {
    let mut batches = Vec::new();
    let mut open: [(Vec<usize>, usize); 2] = Default::default();
    for (index, write) in writes.iter().enumerate() {
        let (batch, bytes) = match direction(write, conserved) {
            Direction::Up => &mut open[0],
            Direction::Down => &mut open[1],
            Direction::Unknown => {
                batches.push(vec![index]);
                continue;
            }
        };
        batch.push(index);
        *bytes += write.encoded_len();
        if batch.len() == TRANSACTION_PLAYERS_MAX || *bytes >= BATCH_BYTES_MAX / 4 {
            batches.push(std::mem::take(batch));
            *bytes = 0;
        }
    }
    batches.extend(open.into_iter().map(|(batch, _)| batch).filter(|batch| !batch.is_empty()));
    batches
}

fn outcome_of_rejection(rejection: &Rejection) -> RowOutcome {
    match rejection.reason() {
        Reason::PreconditionFailed | Reason::Reroute => RowOutcome::Retry,
        Reason::CellConflict | Reason::RowTooLarge | Reason::InvariantViolated => {
            RowOutcome::Rejected(rejection.detail.clone())
        }
        // The detail may name another player, whose erasure would not reach this row.
        Reason::UniqueViolated => RowOutcome::Rejected(UNIQUE_VIOLATED.to_owned()),
        other => RowOutcome::Rejected(other.as_str_name().to_owned()),
    }
}

impl GameJobs {
    /// Reads up to `rows_max` pending rows from the position `from`, with the cells of `columns`.
    pub async fn pending(
        &self,
        job: u64,
        columns: &[Column],
        from: &JobCursor,
        rows_max: usize,
    ) -> Result<JobPage, NodeError> {
        let view = self.view(from.token()).await?;
        let columns = columns.to_vec();
        let from = from.clone();
        read_views(move || {
            let (mut rows, mut next) = view.job_rows(job, JobRows::Pending, &from, rows_max)?;
            let cells = view.job_cells(&rows, &columns)?;
            if let Some(unread) = rows.get(cells.len()) {
                next = Some(JobCursor::of(unread));
            }
            rows.truncate(cells.len());
            let locked = view.locks()?.iter().map(|lock| lock.token).collect();
            Ok(JobPage { rows, cells, next, view, locked })
        })
        .await
    }

    /// Reads rejected rows from the position `from`, and returns the position of the next page if there is one.
    pub async fn rejections(&self, job: u64, from: JobCursor) -> Result<(Vec<Row>, Option<JobCursor>), NodeError> {
        let view = self.view(from.token()).await?;
        read_views(move || view.job_rows(job, JobRows::Rejected, &from, REJECTIONS_PAGE_ROWS_MAX)).await
    }

    fn request(&self, program: &Program, mut writes: Vec<PlayerWrite>) -> TransactRequest {
        for mutation in writes.iter_mut().flat_map(|write| &mut write.mutations) {
            // A new kind or expiry is never play, but as maintenance it must reach the entries that mirror the cell.
            mutation.skips_periodic_leaderboards &= !program.is_maintenance;
            mutation.skips_periodic_leaderboards |= program.skips_periodic_leaderboards;
        }
        TransactRequest {
            game: self.game.clone(),
            writes,
            source: program.source,
            sink: program.sink,
            sources: program.sources.clone(),
            sinks: program.sinks.clone(),
            is_maintenance: program.is_maintenance,
            ..TransactRequest::default()
        }
    }

    /// Applies writes to rows of a page, each of which has its row's marker. Returns the outcome of each.
    pub async fn write(
        &self,
        page: &JobPage,
        program: &Program,
        writes: Vec<PlayerWrite>,
    ) -> Result<Vec<RowOutcome>, NodeError> {
        let view = page.view.clone();
        let mut conserved = read_views(move || view.invariants()).await?.invariants;
        conserved.retain(|rule| rule.conserved);

        // Batches go one at a time, so that the game's own commands never queue behind several of them.
        let mut outcomes = vec![RowOutcome::Retry; writes.len()];
        let mut singles = Vec::new();
        for batch in batches(&writes, &conserved) {
            if batch.len() == 1 {
                singles.extend(batch);
                continue;
            }
            let batched: Vec<PlayerWrite> = batch.iter().map(|index| writes[*index].clone()).collect();
            if self.commit(program, batched).await? == RowOutcome::Changed {
                batch.into_iter().for_each(|index| outcomes[index] = RowOutcome::Changed);
            } else {
                singles.extend(batch);
            }
        }

        let mut commits = Vec::new();
        for index in &singles {
            commits.push(self.commit(program, vec![writes[*index].clone()]));
        }
        let results: Vec<RowOutcome> = stream::iter(commits).buffered(CONCURRENT_ROWS_MAX).try_collect().await?;
        singles.into_iter().zip(results).for_each(|(index, outcome)| outcomes[index] = outcome);
        Ok(outcomes)
    }

    /// Runs one transaction. It needs no idempotency key, because its markers are valid only once.
    async fn commit(&self, program: &Program, writes: Vec<PlayerWrite>) -> Result<RowOutcome, NodeError> {
        // Boxed, because a page holds one such future for each of its rows.
        match Box::pin(self.writes.transact(self.request(program, writes))).await {
            Ok(Ok(_)) => Ok(RowOutcome::Changed),
            Ok(Err(rejection)) => Ok(outcome_of_rejection(&rejection)),
            Err(error @ (NodeError::Invalid(_) | NodeError::InvalidRequest(_))) => {
                Ok(RowOutcome::Rejected(error.to_string()))
            }
            Err(error) if error.is_retryable() => Ok(RowOutcome::Retry),
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::write`], but only evaluates the writes on the page's view. `claimed` has the unique values that
    /// earlier rows would have taken.
    pub async fn preview(
        &self,
        page: &JobPage,
        program: &Program,
        writes: Vec<PlayerWrite>,
        claimed: &PreviewedClaims,
    ) -> Result<Vec<RowOutcome>, NodeError> {
        let mut outcomes = Vec::new();
        let mut commits = Vec::new();
        for write in writes {
            let request = self.request(program, vec![write]);
            if let Err(invalid) =
                validate::transaction(&request).and_then(|()| check_json(&request.writes[0].mutations))
            {
                outcomes.push(RowOutcome::Rejected(invalid.to_string()));
                continue;
            }
            outcomes.push(RowOutcome::Changed);
            let TransactRequest { writes, source, sink, sources, sinks, .. } = request;
            let part = Some(TransactionPart { writes, players: vec![0], ..TransactionPart::default() });
            commits.push(CommitTransaction { part, source, sink, sources, sinks, ..CommitTransaction::default() });
        }

        let view = page.view.clone();
        let previews = read_views(move || view.preview_commits(commits)).await?;
        let valid = outcomes.iter_mut().filter(|outcome| **outcome == RowOutcome::Changed);
        for (row, preview) in valid.zip(previews) {
            match preview.result {
                Some(outcome::Result::Rejected(rejection)) => *row = outcome_of_rejection(&rejection),
                Some(outcome::Result::Locked(_)) => *row = RowOutcome::Retry,
                Some(outcome::Result::ClaimsNeeded(needed)) => {
                    let is_held = !self.writes.reads.violated_indexes(&self.game, &needed.claims).await?.is_empty();
                    if is_held || !claimed.insert(&needed.claims) {
                        *row = RowOutcome::Rejected(UNIQUE_VIOLATED.to_owned());
                    }
                }
                _ => {}
            }
        }
        Ok(outcomes)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::value::Null;

    use super::*;

    fn write(changes: &[(&str, Change)]) -> PlayerWrite {
        let mutation = |(family, change): &(&str, Change)| Mutation {
            family: (*family).to_owned(),
            qualifier: if family.is_empty() { "" } else { "gold" }.to_owned(),
            change: Some(change.clone()),
            ..Mutation::default()
        };
        PlayerWrite { mutations: changes.iter().map(mutation).collect(), ..PlayerWrite::default() }
    }

    #[test]
    fn a_batch_moves_conserved_sums_in_one_direction() {
        let delete = Null::Null.into();
        let writes = [
            write(&[("bag", Change::Increment(5))]),
            write(&[("bag", Change::Increment(-5))]),
            write(&[("other", Change::Increment(-5))]),
            write(&[("bag", Change::Delete(delete))]),
            write(&[("", Change::DeleteRow(delete))]),
            write(&[("bag", Change::Increment(-1)), ("other", Change::Increment(1))]),
            write(&[("bag", Change::Increment(-1)), ("bag", Change::Increment(1))]),
        ];
        let conserved = [Invariant { family: "bag".to_owned(), conserved: true, ..Invariant::default() }];
        assert_eq!(batches(&writes, &conserved), [vec![3], vec![4], vec![6], vec![0, 2], vec![1, 5]]);
        assert_eq!(batches(&writes, &[]), [Vec::from_iter(0..7)]);
    }

    #[test]
    fn a_batch_fits_in_a_transaction() {
        let writes = vec![write(&[("bag", Change::Increment(1))]); TRANSACTION_PLAYERS_MAX + 1];
        let lengths: Vec<_> = batches(&writes, &[]).iter().map(Vec::len).collect();
        assert_eq!(lengths, [TRANSACTION_PLAYERS_MAX, 1]);
    }
}
