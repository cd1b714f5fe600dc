//! The log archive: copies the committed entries of all groups to the repository, in rounds.
//!
//! A round chooses a time T that has just passed and makes the nodes timestamp all further commands above it. It then
//! queries the leaders for their commit indexes and copies the entries up to them. The round's piece is *closed* at T:
//! the chain has every write that was acknowledged by then, and any entry that depends on a missing one is later than
//! T. This writes nothing to the Raft groups and pauses none.
//!
//! A piece is written only if its name is free, so two coordinators cannot fork a chain. If entries were removed before
//! they were copied, a new chain begins, which is useless until there is a backup within it.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_cluster::{META_GROUP, meta::MetaState};
use galoo_consensus::entry;
use galoo_node::Node;
use galoo_proto::{
    Hlc, NodeId, ShardId,
    backup_peer::{Close, LogHold, backup_peer_request::Request},
    command::Split,
};
use prost::Message;
use tracing::{info, warn};

use crate::{
    Error, Result,
    format::{self, LogRun, Piece},
    logs::{self, LogCopy, LogStatus, ReadFailure},
    peers,
    repository::Repository,
};

/// The size of entries at which a piece is written before its round ends.
const PIECE_BYTES: usize = 16 << 20;
/// The interval between the pieces of an idle cluster.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The number of rounds for which a running group may have no known first index. A split that commits during a round
/// causes one.
const UNPLACED_ROUNDS_MAX: u32 = 3;

/// The one field of a shard's command that [`children`] decodes.
#[derive(Message)]
struct SplitField {
    #[prost(message, optional, tag = "24")]
    split: Option<Split>,
}

/// Returns the new shards of the splits in `run`, each with the index after which its log starts.
fn children(run: &LogRun) -> Vec<(u64, u64)> {
    let entries = run.entries.iter().zip(run.first_index..).filter(|_| run.group != META_GROUP);
    let splits = entries.flat_map(|(data, index)| {
        let commands = entry::commands(data).unwrap_or_default().into_iter();
        commands.filter_map(move |command| Some((SplitField::decode(command).ok()?.split?.shard, index)))
    });
    splits.collect()
}

/// Returns the newest chain that began at or after `since_ms`, and the number of its last piece.
pub(crate) async fn current_chain(repository: &Repository, since_ms: u64) -> Result<Option<(u64, u64)>> {
    let newest = repository.chains().await?.pop_last().filter(|(chain, _)| *chain >= since_ms);
    Ok(newest.and_then(|(chain, numbers)| Some((chain, *numbers.last()?))))
}

/// The writer of a chain.
pub(crate) struct Archive {
    node: Arc<Node>,
    repository: Repository,
    /// The next piece, with the entries that have been read for it.
    next: Piece,
    next_bytes: usize,
    /// When the last piece was written, if it had no entries. Entries can be later than their piece's closed time, so
    /// an empty piece must follow them.
    idle_since: Option<Instant>,
    unplaced_rounds: u32,
}

/// The result of a round that has written all that it read.
pub(crate) enum Round {
    /// The archive has caught up.
    Closed,
    /// The closed time has not advanced, for this reason.
    Incomplete(Error),
}

impl Round {
    /// Returns the result of a round that has copied every group. A leader that has not `confirmed` the round's time
    /// may still timestamp commands below it.
    fn after_copy(log_status: &LogStatus, confirmed: &[NodeId]) -> Self {
        match log_status.ends.values().find(|end| !confirmed.contains(&end.node)) {
            Some(end) => {
                Self::Incomplete(Error::Unavailable(format!("{} has not confirmed the closed time", end.node)))
            }
            None => Self::Closed,
        }
    }
}

impl Archive {
    /// Continues the current chain, or starts one.
    pub(crate) async fn open(node: Arc<Node>, repository: Repository, since_ms: u64) -> Result<Self> {
        let last = current_chain(&repository, since_ms).await?;
        let next = Piece { chain: last.map_or(since_ms, |(chain, _)| chain), ..Piece::default() };
        let mut archive = Self { node, repository, next, next_bytes: 0, idle_since: None, unplaced_rounds: 0 };
        match last {
            None => archive.start_chain().await?,
            Some((chain, number)) => match archive.repository.piece(chain, number).await {
                Ok(last) => archive.next = Piece { number: number + 1, log: Default::default(), ..last },
                Err(error) if error.is_corruption() => archive.restart(&error.to_string()).await?,
                Err(error) => return Err(error),
            },
        }
        Ok(archive)
    }

    /// Returns the chain's id, which is the time at which it began in Unix milliseconds.
    pub(crate) fn chain(&self) -> u64 {
        self.next.chain
    }

    /// Returns the closed time of the last piece.
    pub(crate) fn closed(&self) -> Hlc {
        Hlc(self.next.closed_hlc)
    }

    async fn restart(&mut self, reason: &str) -> Result<()> {
        warn!(chain = self.next.chain, reason, "the log archive has a gap; starting a new chain and a backup");
        self.start_chain().await
    }

    async fn start_chain(&mut self) -> Result<()> {
        let closed = self.node.backups().last_closable_time();
        let meta = self.node.backups().meta_for_backup().await?;
        let positions = LogStatus::take(&self.node, None).await.indexes(&logs::live_groups(&meta))?;
        let chain = closed.millis().max(self.next.chain + 1);
        let groups_from = meta.next_shard().0;
        self.next = Piece { chain, number: 1, closed_hlc: closed.0, log: Default::default(), positions, groups_from };
        self.unplaced_rounds = 0;
        self.write().await?;
        info!(chain, "log archive started");
        Ok(())
    }

    /// Writes the next piece, and then lets the nodes remove its entries.
    async fn write(&mut self) -> Result<()> {
        let name = format::piece_name(self.next.chain, self.next.number);
        if !self.repository.put_new(&name, &self.next).await? {
            return Err(Error::Unavailable(format!("another coordinator has written {name}")));
        }
        self.idle_since = self.next.log.runs.is_empty().then(Instant::now);
        (self.next.number, self.next.log, self.next_bytes) = (self.next.number + 1, Default::default(), 0);
        let positions = self.next.positions.clone().into_iter().collect();
        peers::broadcast(&self.node, Request::Hold(LogHold { job: 0, positions, groups_from: self.next.groups_from }))
            .await;
        Ok(())
    }

    /// Runs a round. After an error, the archive must be opened again.
    pub(crate) async fn round(&mut self) -> Result<Round> {
        let node = self.node.clone();
        let closed = node.backups().last_closable_time();
        let close = Request::Close(Close { pause: 0, hlc: closed.0 });
        let responses = peers::call_each(&node, &peers::reachable(&node), close).await;
        let confirmed: Vec<_> =
            responses.into_iter().filter(|(_, response)| response.is_ok()).map(|(id, _)| id).collect();
        let meta = node.backups().meta_for_backup().await?;
        let log_status = LogStatus::take(&node, Some(self.next.groups_from)).await;
        let live = logs::live_groups(&meta);
        let copied = self.copy(&meta, &live, &log_status).await?;
        let before = (self.next.positions.len(), self.next.groups_from);
        let round = match copied.and_then(|()| self.complete(&meta, &live, &log_status)) {
            Ok(()) => Round::after_copy(&log_status, &confirmed),
            Err(ReadFailure::Transient(reason)) => Round::Incomplete(reason),
            Err(ReadFailure::Gap(group)) => {
                let reason = format!("no replica has the next entries of Raft group {group}");
                return self.restart(&reason).await.map(|()| Round::Closed);
            }
        };
        let is_changed = !self.next.log.runs.is_empty() || before != (self.next.positions.len(), self.next.groups_from);
        let is_closed = matches!(round, Round::Closed);
        if is_changed || (is_closed && self.idle_since.is_none_or(|since| since.elapsed() >= IDLE_INTERVAL)) {
            self.next.closed_hlc = self.next.closed_hlc.max(if is_closed { closed.0 } else { 0 });
            self.write().await?;
        }
        if !is_closed {
            self.idle_since = None;
        }
        Ok(round)
    }

    /// Copies the entries up to the ends in `log_status`, including those of new groups. The inner error is the worst
    /// failure of a group.
    async fn copy(
        &mut self,
        meta: &MetaState,
        live: &BTreeSet<u64>,
        log_status: &LogStatus,
    ) -> Result<Result<(), ReadFailure>> {
        // The log of a new game's group starts at index 1. The game may have been dropped already, or the group merged.
        let is_initial = |group: &u64| match meta.shard(ShardId(*group)) {
            Some(shard) => shard.parent == 0 && (live.contains(group) || shard.group != 0),
            None => true,
        };
        let new_ids = self.next.groups_from..meta.next_shard().0;
        let reported = live.iter().chain(log_status.replicas.keys());
        let mut created: BTreeSet<u64> =
            reported.copied().filter(|id| new_ids.contains(id)).filter(is_initial).collect();

        let node = self.node.clone();
        let mut result = Ok(());
        let mut copy = LogCopy::new(&node, log_status, &self.next.positions);
        loop {
            let reads = copy.next(&mut self.next.positions).await;
            if reads.is_empty() {
                // One at a time and last, because a dropped group may turn out to be the child of an earlier one.
                let Some(group) = created.pop_first().filter(|_| result.is_ok()) else { return Ok(result) };
                copy.add(&mut self.next.positions, group, 0);
            }
            for read in reads {
                match read {
                    Ok(run) => {
                        for (child, index) in children(&run) {
                            copy.add(&mut self.next.positions, child, index);
                        }
                        self.next_bytes += run.encoded_len();
                        self.next.log.runs.push(run);
                    }
                    Err(gap @ ReadFailure::Gap(_)) => return Ok(Err(gap)),
                    Err(failure) => result = Err(failure),
                }
            }
            if self.next_bytes >= PIECE_BYTES {
                self.write().await?;
            }
        }
    }

    /// Checks that every group has been copied, and then forgets those that have ended.
    fn complete(&mut self, meta: &MetaState, live: &BTreeSet<u64>, log_status: &LogStatus) -> Result<(), ReadFailure> {
        let mut ended = Vec::new();
        let mut result = Ok(());
        for (&group, &position) in &self.next.positions {
            let is_dropped = group != META_GROUP && meta.was_dropped(ShardId(group));
            let is_merged = meta.shard(ShardId(group)).is_some_and(|shard| shard.group != 0);
            match log_status.ends.get(&group) {
                Some(end) if end.is_final || is_dropped => ended.push(group),
                // The group has lost committed entries, so its new ones do not continue the archived ones.
                Some(end) if end.index < position => return Err(ReadFailure::Gap(group)),
                Some(_) => {}
                None if (is_dropped || is_merged) && log_status.replicas.get(&group).is_none_or(Vec::is_empty) => {
                    return Err(ReadFailure::Gap(group));
                }
                None => result = Err(ReadFailure::Transient(logs::no_leader(group))),
            }
        }
        result?;
        if let Some(&group) = live.iter().find(|group| !self.next.positions.contains_key(*group)) {
            self.unplaced_rounds += u32::from(log_status.ends.contains_key(&group));
            let is_gap = self.unplaced_rounds >= UNPLACED_ROUNDS_MAX;
            return Err(if is_gap { ReadFailure::Gap(group) } else { ReadFailure::Transient(logs::no_leader(group)) });
        }
        // A group that is newer than `meta` stays, so that a later round does not take it for a new one.
        ended.retain(|group| *group < meta.next_shard().0);
        self.next.positions.retain(|group, _| !ended.contains(group));
        (self.next.groups_from, self.unplaced_rounds) = (meta.next_shard().0, 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::command::{Command, Seal, command::Body};

    use super::*;

    #[test]
    fn a_round_is_closed_only_if_every_leader_has_confirmed_its_time() {
        let mut log_status = LogStatus::default();
        log_status.ends.insert(2, logs::LogEnd { index: 1, node: NodeId(3), is_final: false });
        assert!(matches!(Round::after_copy(&log_status, &[NodeId(3)]), Round::Closed));
        assert!(matches!(Round::after_copy(&log_status, &[NodeId(1)]), Round::Incomplete(_)));
    }

    #[test]
    fn a_child_starts_at_the_entry_of_its_split() {
        let command = |body| Command { version: 11, hlc: 1, body: Some(body) }.encode_to_vec();
        let seal = Body::Seal(Seal::default());
        let split = Body::Split(Split { shard: 9, ..Default::default() });
        let entries = vec![Vec::new(), entry::pack([&command(seal)[..], &command(split)[..]])];
        assert_eq!(children(&LogRun { group: 2, first_index: 5, entries: entries.clone() }), [(9, 6)]);
        assert_eq!(children(&LogRun { group: META_GROUP, first_index: 5, entries }), []);
    }
}
