//! Commits one transaction of an import of state, and counts what became of its cells.
//!
//! Each transaction has an idempotency key from its position and content. A repeated import therefore skips those that
//! have committed, even after a split, and does not bring back a cell that the game has deleted since.

use galoo_client::{Client, Error};
use galoo_proto::{
    command::rejection::Reason,
    data::{GetManyRequest, GetRequest, TransactRequest, Transacted},
    value::PutResult,
};
use prost::Message;
use serde::Serialize;
use tonic::Code;
use xxhash_rust::xxh3::xxh3_128;

use super::chunk::Write;
use crate::Failure;

/// Numbers of cells, under their keys in `--json`.
#[derive(Default, Serialize)]
pub(super) struct Counts {
    pub(super) stored: usize,
    /// An earlier run of this import has stored them.
    pub(super) duplicates: usize,
    /// They had the input's value already.
    pub(super) unchanged: usize,
    /// They have kept another value.
    pub(super) conflicts: usize,
    /// Their players have the cell of `--unless-cell`.
    pub(super) marked: usize,
    /// Their players have been erased.
    pub(super) erased: usize,
    /// The name of one of the conflicting cells.
    #[serde(skip)]
    pub(super) conflict: Option<String>,
}

impl Counts {
    pub(super) fn add(&mut self, other: Self) {
        self.stored += other.stored;
        self.duplicates += other.duplicates;
        self.unchanged += other.unchanged;
        self.conflicts += other.conflicts;
        self.marked += other.marked;
        self.erased += other.erased;
        self.conflict = self.conflict.take().or(other.conflict);
    }

    fn count(&mut self, writes: &[Write], committed: &Transacted) -> Result<(), Error> {
        for (Write { write, .. }, results) in writes.iter().zip(&committed.results) {
            for (put, result) in write.mutations.iter().zip(&results.values) {
                *match result.as_put_result().ok_or(Error::Malformed("a conditional put has no result"))? {
                    PutResult::Written if committed.duplicate => &mut self.duplicates,
                    PutResult::Written => &mut self.stored,
                    PutResult::Equal => &mut self.unchanged,
                    PutResult::Erased => &mut self.erased,
                    PutResult::Different => {
                        let name = || format!("{}:{} of player {:?}", put.family, put.qualifier, write.player_id);
                        self.conflict.get_or_insert_with(name);
                        &mut self.conflicts
                    }
                } += 1;
            }
        }
        Ok(())
    }
}

pub(super) fn cell_count(writes: &[Write]) -> usize {
    writes.iter().map(|write| write.lines.len()).sum()
}

/// Commits writes, and returns the lines of the rejected ones.
///
/// `template` is the request without its writes. Its idempotency key identifies the input and the chunk.
pub(super) async fn commit(
    client: &Client,
    template: &TransactRequest,
    writes: Vec<Write>,
) -> Result<(Counts, Vec<(usize, String)>), Failure> {
    let mut counts = Counts::default();
    let mut rejected = Vec::new();
    let mut pending = vec![writes];
    while let Some(mut writes) = pending.pop() {
        let mut request =
            TransactRequest { writes: writes.iter().map(|write| write.write.clone()).collect(), ..template.clone() };
        request.idempotency_key = format!("import:{:032x}", xxh3_128(&request.encode_to_vec()));
        let reason = match client.transact(request).await {
            Ok(Ok(committed)) => {
                counts.count(&writes, &committed)?;
                continue;
            }
            Ok(Err(rejection)) if rejection.reason() == Reason::PreconditionFailed => {
                let marked = take_marked(client, &template.game, &mut writes, rejection.write).await?;
                counts.marked += cell_count(&marked);
                pending.extend((!writes.is_empty()).then_some(writes));
                continue;
            }
            // A repetition gets the same rejection, even if its cause is gone.
            Ok(Err(rejection)) => format!("{} (to try again, import this line from another file)", rejection.detail),
            Err(Error::Status { code: Code::InvalidArgument, message }) => message,
            Err(error) => return Err(error.into()),
        };

        // Halving finds the writes that cause a rejection.
        match &writes[..] {
            [only] => rejected.extend(only.lines.iter().map(|line| (*line, reason.clone()))),
            _ => {
                let second = writes.split_off(writes.len() / 2);
                pending.extend([writes, second]);
            }
        }
    }
    Ok((counts, rejected))
}

/// Removes the write that has `failed` its precondition, and reads which others would, to spare a retry for each.
async fn take_marked(
    client: &Client,
    game: &str,
    writes: &mut Vec<Write>,
    failed: Option<u32>,
) -> Result<Vec<Write>, Error> {
    let failed = failed.and_then(|index| writes.get(index as usize)).map(|failed| &failed.write);
    let Some((failed, marker)) = failed.and_then(|failed| Some((failed, failed.preconditions.first()?))) else {
        return Err(Error::Malformed("a failed precondition names no write"));
    };
    let (family, qualifier) = (marker.family.clone(), marker.qualifier.clone());
    let of_each = Some(GetRequest { game: game.to_owned(), family, qualifier, ..GetRequest::default() });
    let player_ids = writes.iter().map(|write| write.write.player_id.clone()).collect();
    let mut marked = vec![failed.player_id.clone()];
    let rows = client.get_many(GetManyRequest { of_each, player_ids }).await?;
    marked.extend(rows.into_iter().filter(|row| !row.cells.is_empty()).map(|row| row.player_id));
    Ok(writes.extract_if(.., |write| marked.contains(&write.write.player_id)).collect())
}
