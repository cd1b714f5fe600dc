//! The log archive: copies the committed entries of all groups to the repository, in rounds.
//!
//! A round chooses a time T that has just passed and makes the nodes timestamp all further commands above it. It then
//! queries the leaders for their commit indexes and copies the entries up to them. The round's piece is *closed* at T:
//! the chain has every write that was acknowledged by then, and any entry that depends on a missing one is later than
//! T. This writes nothing to the Raft groups and pauses none.
//!
//! A piece is written only if its name is free, so two coordinators cannot fork a chain. If entries were removed before
//! they were copied, a new chain begins, which is useless until there is a backup within it. A group of a game
//! interrupts only that game ([`games`]).

mod games;

use std::{
    collections::{BTreeMap, BTreeSet},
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
/// The archive waits this long for a game's groups before it continues without the game. An election takes a few
/// seconds.
const ELECTION_MAX: Duration = Duration::from_secs(10);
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
pub(crate) fn children(run: &LogRun) -> Vec<(u64, u64)> {
    let entries = run.entries.iter().zip(run.first_index..).filter(|_| run.group != META_GROUP);
    let splits = entries.flat_map(|(data, index)| {
        let commands = entry::commands(data).unwrap_or_default().into_iter();
        commands.filter_map(move |command| Some((SplitField::decode(command).ok()?.split?.shard, index)))
    });
    splits.collect()
}

/// Returns the newest chain that began at or after `since_ms`, and the number of its last piece.
pub(crate) async fn current_chain(repository: &Repository, since_ms: u64) -> Result<Option<(u64, u64)>> {
    Ok(repository.last_piece().await?.filter(|(chain, _)| *chain >= since_ms))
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
    /// For each running group without a position, the number of rounds that have found it so.
    unplaced_rounds: BTreeMap<u64, u32>,
    /// The children of planned splits, until they have a position. Their ids can be below [`Piece::groups_from`], so
    /// the nodes would otherwise take a child that has been merged meanwhile for an archived group, and remove its log.
    expected_children: BTreeSet<u64>,
    /// When each game whose groups cannot be read began to fail.
    failing_since: BTreeMap<u64, Instant>,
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
        let (idle_since, unplaced_rounds, expected_children, failing_since) = Default::default();
        let mut archive = Self {
            node,
            repository,
            next,
            next_bytes: 0,
            idle_since,
            unplaced_rounds,
            expected_children,
            failing_since,
        };
        match last {
            None => archive.start_chain().await?,
            Some((chain, number)) => match archive.repository.piece(chain, number).await {
                Ok(last) => {
                    archive.next = Piece { number: number + 1, log: Default::default(), gaps: Vec::new(), ..last }
                }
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

    /// Returns the ids of the games whose logs are not archived up to the closed time.
    pub(crate) fn lagging_games(&self) -> BTreeSet<u64> {
        self.next.lagging.keys().copied().collect()
    }

    /// Returns when the latest gap of a game ended, in Unix milliseconds, or 0.
    pub(crate) fn last_gap_ms(&self) -> u64 {
        self.next.last_gap_ms
    }

    async fn restart(&mut self, reason: &str) -> Result<()> {
        warn!(chain = self.next.chain, reason, "the log archive has a gap; starting a new chain and a backup");
        self.start_chain().await
    }

    async fn start_chain(&mut self) -> Result<()> {
        let closed = self.node.backups().last_closable_time();
        let meta = self.node.backups().meta_for_backup().await?;
        let log_status = LogStatus::take(&self.node, None).await;
        let unavailable = log_status.unavailable_games(&meta);
        let positions = log_status.indexes(&logs::live_groups(&meta, &unavailable))?;
        let chain = closed.millis().max(self.next.chain + 1);
        let groups_from = meta.next_shard().0;
        self.next = Piece { chain, number: 1, closed_hlc: closed.0, positions, groups_from, ..Piece::default() };
        self.next.lagging = unavailable.into_iter().map(|game| (game, closed.0)).collect();
        games::learn(&mut self.next, &meta);
        self.unplaced_rounds.clear();
        self.expect_children(&meta);
        self.write().await?;
        info!(chain, "log archive started");
        Ok(())
    }

    /// Adds the children of planned splits, and forgets those that have a position or were cancelled.
    fn expect_children(&mut self, meta: &MetaState) {
        self.expected_children.retain(|child| meta.shard(ShardId(*child)).is_some());
        self.expected_children.extend(meta.shards().filter_map(|shard| Some(shard.planned?.shard)));
        self.expected_children.retain(|child| !self.next.positions.contains_key(child));
    }

    /// Writes the next piece, and then lets the nodes remove its entries.
    async fn write(&mut self) -> Result<()> {
        let name = format::piece_name(self.next.chain, self.next.number);
        if !self.repository.put_new(&name, &self.next).await? {
            return Err(Error::Unavailable(format!("another coordinator has written {name}")));
        }
        self.idle_since = self.next.log.runs.is_empty().then(Instant::now);
        (self.next.number, self.next.log, self.next_bytes) = (self.next.number + 1, Default::default(), 0);
        self.next.gaps.clear();
        // A child that has got a position since it was expected keeps that position, which comes last.
        let expected = self.expected_children.iter().map(|child| (*child, 0));
        let positions = expected.chain(self.next.positions.clone()).collect();
        peers::broadcast(
            &self.node,
            Request::Hold(LogHold { job: 0, positions, groups_from: self.next.groups_from, bytes_per_second: 0 }),
        )
        .await;
        Ok(())
    }

    /// Runs a round. After an error, the archive must be opened again.
    pub(crate) async fn round(&mut self) -> Result<Round> {
        let node = self.node.clone();
        let closed = node.backups().last_closable_time();
        let close = Request::Close(Close { hlc: closed.0 });
        let responses = peers::call_each(&node, &peers::reachable(&node), close).await;
        let confirmed: Vec<_> =
            responses.into_iter().filter(|(_, response)| response.is_ok()).map(|(id, _)| id).collect();
        let meta = node.backups().meta_for_backup().await?;
        let log_status = LogStatus::take(&node, Some(self.next.groups_from)).await;
        let live = logs::live_groups(&meta, &BTreeSet::new());
        games::learn(&mut self.next, &meta);
        let mut failures = self.copy(&meta, &live, &log_status).await?;
        let ended = self.check_groups(&meta, &live, &log_status, &mut failures);
        self.expect_children(&meta);

        // The meta group and the system game are needed for any restore, and so is a group whose game is unknown.
        self.track_failing_games(&failures);
        let (confined, essential): (Vec<_>, Vec<_>) = failures
            .into_iter()
            .partition(|failure| self.is_confined(failure) && !self.may_be_election(failure, &log_status));
        let before = (self.next.positions.len(), self.next.groups_from, self.next.lagging.len());
        let round = match essential.into_iter().max_by_key(|failure| matches!(failure, ReadFailure::Gap(_))) {
            None => Round::after_copy(&log_status, &confirmed),
            Some(ReadFailure::Transient(_, reason)) => Round::Incomplete(reason),
            Some(ReadFailure::Gap(group)) => {
                let reason = format!("no replica has the next entries of Raft group {group}");
                return self.restart(&reason).await.map(|()| Round::Closed);
            }
        };
        if matches!(round, Round::Closed) {
            games::confine(&mut self.next, &confined, &meta, &log_status, closed);
            self.next.positions.retain(|group, _| !ended.contains(group));
            self.next.groups_from = meta.next_shard().0;
        }

        let after = (self.next.positions.len(), self.next.groups_from, self.next.lagging.len());
        let is_changed = !self.next.log.runs.is_empty() || !self.next.gaps.is_empty() || before != after;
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

    /// Returns whether a failure affects only one game.
    fn is_confined(&self, failure: &ReadFailure) -> bool {
        self.next.games.contains_key(&failure.group())
    }

    fn track_failing_games(&mut self, failures: &[ReadFailure]) {
        let games = failures.iter().filter_map(|failure| self.next.games.get(&failure.group()));
        let since = |game| self.failing_since.get(game).copied().unwrap_or_else(Instant::now);
        self.failing_since = games.map(|game| (*game, since(game))).collect();
    }

    /// Returns whether the failure of a game's group is so recent that the round should wait for a new leader.
    fn may_be_election(&self, failure: &ReadFailure, log_status: &LogStatus) -> bool {
        let is_recent = |game| {
            !self.next.lagging.contains_key(game)
                && self.failing_since.get(game).is_some_and(|since| since.elapsed() < ELECTION_MAX)
        };
        matches!(failure, ReadFailure::Transient(..))
            && !log_status.ends.contains_key(&failure.group())
            && self.next.games.get(&failure.group()).is_some_and(is_recent)
    }

    /// Copies the entries up to the ends in `log_status`, including those of new groups. Returns the groups that
    /// failed.
    async fn copy(
        &mut self,
        meta: &MetaState,
        live: &BTreeSet<u64>,
        log_status: &LogStatus,
    ) -> Result<Vec<ReadFailure>> {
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
        let mut failures = Vec::new();
        let mut copy = LogCopy::new(&node, log_status, &self.next.positions);
        loop {
            let reads = copy.next(&mut self.next.positions).await;
            if reads.is_empty() {
                // One at a time and last, because a dropped group may turn out to be the child of an earlier one.
                let may_continue = failures.iter().all(|failure| self.is_confined(failure));
                let Some(group) = created.pop_first().filter(|_| may_continue) else { return Ok(failures) };
                copy.add(&mut self.next.positions, group, 0);
            }
            for read in reads {
                match read {
                    Ok(run) => {
                        for (child, index) in children(&run) {
                            copy.add(&mut self.next.positions, child, index);
                            self.next.games.extend(self.next.games.get(&run.group).map(|game| (child, *game)));
                        }
                        self.next_bytes += run.encoded_len();
                        self.next.log.runs.push(run);
                    }
                    Err(failure) => failures.push(failure),
                }
            }
            if self.next_bytes >= PIECE_BYTES {
                self.write().await?;
            }
        }
    }

    /// Adds the groups that could not be copied completely to `failures`, and returns the groups that have ended.
    fn check_groups(
        &mut self,
        meta: &MetaState,
        live: &BTreeSet<u64>,
        log_status: &LogStatus,
        failures: &mut Vec<ReadFailure>,
    ) -> Vec<u64> {
        let mut ended = Vec::new();
        for (&group, &position) in &self.next.positions {
            let is_dropped = group != META_GROUP && meta.was_dropped(ShardId(group));
            let is_merged = meta.shard(ShardId(group)).is_some_and(|shard| shard.group != 0);
            match log_status.ends.get(&group) {
                Some(end) if end.is_final || is_dropped => ended.push(group),
                // The group has lost committed entries, so its new ones do not continue the archived ones.
                Some(end) if end.index < position => failures.push(ReadFailure::Gap(group)),
                Some(_) => {}
                None if (is_dropped || is_merged) && log_status.replicas.get(&group).is_none_or(Vec::is_empty) => {
                    failures.push(ReadFailure::Gap(group));
                }
                None => failures.push(ReadFailure::without_leader(group)),
            }
        }

        // A failed read may have missed the split that starts a group, so only rounds without one count.
        let game_of = |group: u64| self.next.games.get(&group);
        let failed_games: BTreeSet<_> = failures.iter().map(|failure| game_of(failure.group())).collect();
        self.unplaced_rounds.retain(|group, _| !self.next.positions.contains_key(group) && live.contains(group));
        for &group in live.iter().filter(|group| !self.next.positions.contains_key(*group)) {
            let is_explained = failed_games.contains(&None) || failed_games.contains(&game_of(group));
            let rounds = self.unplaced_rounds.entry(group).or_default();
            *rounds += u32::from(log_status.ends.contains_key(&group) && !is_explained);
            failures.push(if *rounds >= UNPLACED_ROUNDS_MAX {
                ReadFailure::Gap(group)
            } else {
                ReadFailure::without_leader(group)
            });
        }

        // A group that is newer than `meta` stays, so that a later round does not take it for a new one.
        ended.retain(|group| *group < meta.next_shard().0 && failures.iter().all(|failure| failure.group() != *group));
        ended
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
