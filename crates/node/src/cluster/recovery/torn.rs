//! Finds transactions of which the surviving logs hold only a part.
//!
//! A survivor may have received a commit in one group but not the prepare in another, or a resolve but not its commit.
//! A missing command may also just have been truncated from a log, so it counts only if it is later than every
//! truncation in the game. Older torn transactions are not found.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use galoo_consensus::{
    entry,
    log_store::{LogStore, shared::SharedLog},
};
use galoo_proto::command::{Command, TransactionId, TransactionPart, command::Body};
use prost::Message;

use super::survivor::{Group, read_log};

/// The commands of one attempt that were found.
#[derive(Default)]
struct Attempt {
    players: BTreeSet<String>,
    prepares: usize,
    /// The number of prepares that the commit names, and the HLC of the earliest.
    commit: Option<(usize, u64)>,
    /// The commit timestamp that a resolve carries.
    resolved_at: Option<u64>,
}

#[derive(Default)]
struct GameLogs {
    attempts: BTreeMap<(u64, u64, u32), Attempt>,
    /// An HLC at or above that of every truncated command.
    truncated_at: u64,
}

/// The transactions in the logs of the chosen replicas, by game.
#[derive(Default)]
pub(super) struct Transactions(BTreeMap<String, GameLogs>);

impl GameLogs {
    fn attempt(&mut self, id: Option<TransactionId>, part: Option<TransactionPart>) -> &mut Attempt {
        let TransactionId { started, nonce, epoch } = id.unwrap_or_default();
        let attempt = self.attempts.entry((started, nonce, epoch)).or_default();
        attempt.players.extend(part.into_iter().flat_map(|part| part.writes).map(|write| write.player_id));
        attempt
    }

    fn add(&mut self, body: Body) {
        match body {
            Body::PrepareTransaction(prepare) => {
                self.attempt(prepare.lock.and_then(|lock| lock.id), prepare.part).prepares += 1;
            }
            Body::CommitTransaction(commit) => {
                if let Some(earliest) = commit.prepared.iter().map(|prepared| prepared.hlc).min() {
                    for other in commit.colocated {
                        self.attempt(commit.id, other.part);
                    }
                    self.attempt(commit.id, commit.part).commit = Some((commit.prepared.len(), earliest));
                }
            }
            Body::ResolveTransaction(resolve) => {
                if let Some(committed) = resolve.committed {
                    self.attempt(resolve.id, None).resolved_at = Some(committed.version);
                }
            }
            _ => {}
        }
    }

    fn torn(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.values().filter(|attempt| match (attempt.commit, attempt.resolved_at) {
            (Some((prepares, earliest)), _) => attempt.prepares < prepares && earliest > self.truncated_at,
            (None, resolved_at) => resolved_at.is_some_and(|at| at > self.truncated_at),
        })
    }
}

impl Transactions {
    /// Adds the log of a group of `game`.
    pub(super) fn read(&mut self, log: &SharedLog, group: &Group, game: &str) -> Result<()> {
        let logs = self.0.entry(game.to_owned()).or_default();
        let mut first = None;
        read_log(log, group.id, 0, |entries| {
            for entry in entries {
                for command in entry::commands(&entry.data).context("a log entry is corrupt")? {
                    let command = Command::decode(command)?;
                    first.get_or_insert(command.hlc);
                    command.body.into_iter().for_each(|body| logs.add(body));
                }
            }
            Ok(())
        })?;
        if log.record(group.id)?.is_none_or(|record| record.truncated_index > 0) {
            let last = group.shards.iter().map(|shard| shard.hlc.0).max();
            logs.truncated_at = logs.truncated_at.max(first.or(last).unwrap_or(0));
        }
        Ok(())
    }

    /// Returns the game and the known players of each torn transaction.
    pub(super) fn torn(&self) -> Vec<(String, Vec<String>)> {
        let attempts = self.0.iter().flat_map(|(game, logs)| logs.torn().map(move |attempt| (game, attempt)));
        attempts.map(|(game, attempt)| (game.clone(), attempt.players.iter().cloned().collect())).collect()
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::command::{CommitTransaction, Committed, Lock, PrepareTransaction, Prepared, ResolveTransaction};

    use super::*;

    #[test]
    fn a_command_is_missing_only_if_it_cannot_have_been_truncated() {
        let id = Some(TransactionId { started: 1, nonce: 2, epoch: 0 });
        let lock = Some(Lock { id, ..Default::default() });
        let prepare = || Body::PrepareTransaction(PrepareTransaction { lock, ..Default::default() });
        let prepared = || vec![Prepared { hlc: 10, ..Default::default() }];
        let commit = || Body::CommitTransaction(CommitTransaction { id, prepared: prepared(), ..Default::default() });
        let committed = || Some(Committed { version: 11, ..Default::default() });
        let resolve = || Body::ResolveTransaction(ResolveTransaction { id, committed: committed(), range: None });
        for (bodies, truncated_at, torn) in [
            (vec![prepare(), commit(), resolve()], 0, 0),
            (vec![prepare(), commit()], 0, 0),
            (vec![prepare()], 0, 0),
            (vec![commit()], 0, 1),
            (vec![commit()], 10, 0),
            (vec![prepare(), resolve()], 0, 1),
            (vec![prepare(), resolve()], 11, 0),
        ] {
            let mut logs = GameLogs { truncated_at, ..Default::default() };
            bodies.iter().for_each(|body| logs.add(body.clone()));
            assert_eq!(logs.torn().count(), torn, "{bodies:?} after {truncated_at}");
        }
    }
}
