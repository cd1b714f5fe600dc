//! Rebuilds a game's shards as of a past time, the *cutoff*, from snapshots and the committed entries of their Raft
//! groups.
//!
//! The cutoff is taken per shard, by the timestamp that the shard gives a command. That can be later than the timestamp
//! in the log, because a shard's timestamps only grow and a commit is raised above its prepares (INV-T1). A shard
//! applies the commands up to the cutoff and *stops* at the first later one. The result is the state that `AS OF` reads
//! show.
//!
//! A replay may have only some of a game's groups, if no shard moves between them and the others. The replays of the
//! parts then exchange the decisions of their open transactions.
//!
//! Shards of one group may stop at different entries, so commands go to each shard directly, not through
//! [`super::Group`]. Use a scratch engine: the shards have the ids of the original cluster until [`super::relabel`].

mod aliases;
mod players;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use galoo_proto::{
    GameId, Hlc, Keyspace, ShardId, Token, TokenRange,
    command::{
        CollectTransactions, Command, ForgetPlayer, Join, Outcome, ResolveTransaction, Seal, Thaw, command::Body,
        outcome,
    },
    record::{Merge, ShardState},
    shard_map::ShardRanges,
};
use prost::Message;

use super::{
    ColocatedShard, Shard, Shards, addressee,
    apply_batch::{ApplyBatch, ApplyItem, CommandHeader},
    decoded,
    group::decode,
    joiner, joint_commit, read_colocated, read_locks, read_state,
};
use crate::{
    Error, Result,
    engine::{Engine, Family, WriteBatch},
    erasure::late::erased_at,
    events::append::Append,
    key,
    segment::SegmentFiles,
    snapshot::Import,
    view::View,
};

/// The number of commands after which the staged changes of all shards are written.
const STAGED_COMMANDS_MAX: usize = 256;
/// The total size of commands after which the staged changes of all shards are written, in bytes.
const STAGED_COMMAND_BYTES_MAX: usize = 8 << 20;

/// Returns the scratch keyspace of a group's primary shard. The following ones are free for its co-located shards.
fn keyspace_of(shard: ShardId) -> Keyspace {
    Keyspace(shard.0 << 8)
}

fn inconsistent(reason: String) -> Error {
    Error::row("backup", reason)
}

/// Fails unless the replayed shards of a game cover the token ring exactly once (INV-M1).
pub fn check_ring(shards: Vec<(TokenRange, ShardId)>) -> Result<()> {
    let ranges = ShardRanges::new(shards);
    ranges.map(drop).ok_or_else(|| inconsistent("the shards do not cover the token ring once".to_owned()))
}

fn frozen_for(shard: &Shard, join: Join) -> Option<Merge> {
    shard.state.merge.filter(|merge| merge.frozen && merge.number == join.merge)
}

/// The shards of one game, or of a part of it, during a replay.
pub struct Replay {
    pub(crate) engine: Arc<dyn Engine>,
    pub(super) files: Arc<SegmentFiles>,
    game: GameId,
    cutoff: Hlc,
    pub(crate) shards: BTreeMap<ShardId, ReplayedShard>,
    /// The shards with changes that have not been written, and the number and size of the commands behind them.
    staged: (BTreeSet<ShardId>, usize, usize),
    /// The players whose erasure was found after the cutoff.
    erased_later: BTreeSet<String>,
}

pub(crate) struct ReplayedShard {
    pub(crate) shard: Shard,
    /// The group whose log the shard currently follows.
    pub(crate) group: ShardId,
    is_stopped: bool,
    /// The timestamp of the last command that the shard took from a log. [`Replay::end_logs`] sets it.
    replayed_to: Hlc,
}

impl ApplyBatch {
    /// Returns whether the shard would give a command a timestamp after `cutoff`.
    fn is_after(&self, cutoff: Hlc, header: CommandHeader, item: &ApplyItem<'_>) -> bool {
        if self.is_frozen() && !self.is_thawed_by(item) {
            return false;
        }
        let raised_to = match item {
            ApplyItem::Command(Some(Body::CommitTransaction(commit))) if self.reroute(commit.range).is_none() => {
                let prepares = commit.prepared.iter().map(|prepared| prepared.hlc.saturating_add(1));
                prepares.max().filter(|_| !self.is_fenced(commit.id.unwrap_or_default(), &commit.prepared))
            }
            ApplyItem::Command(Some(Body::ResolveTransaction(resolve))) if self.reroute(resolve.range).is_none() => {
                let committed = resolve.committed.as_ref().filter(|_| self.locks.holds(resolve.id.unwrap_or_default()));
                committed.map(|committed| committed.version)
            }
            _ => None,
        };
        self.timestamp_of(header).0.max(raised_to.unwrap_or(0)) > cutoff.0
    }
}

impl Shards for Replay {
    fn shard(&mut self, id: ShardId) -> Option<&mut Shard> {
        self.shards.get_mut(&id).map(|replayed| &mut replayed.shard)
    }
}

impl Replay {
    /// Starts a replay of `game`, which applies every command until [`Self::set_cutoff`]. Replays of different games
    /// can share an engine.
    pub fn new(engine: Arc<dyn Engine>, files: Arc<SegmentFiles>, game: GameId) -> Self {
        let (shards, staged, erased_later) = Default::default();
        Self { engine, files, game, cutoff: Hlc(u64::MAX), shards, staged, erased_later }
    }

    /// From now on, applies only commands up to and including `cutoff`.
    pub fn set_cutoff(&mut self, cutoff: Hlc) {
        self.cutoff = cutoff;
    }

    /// Starts the import of a group's snapshot. Call [`Self::add_group`] after it has finished.
    pub fn import(&self, group: ShardId) -> Result<Import> {
        Import::new(self.engine.clone(), keyspace_of(group), Some(self.files.clone()))
    }

    /// Adds a group's shards from its imported snapshot. Without a snapshot, or if the group had not applied anything,
    /// it starts with the empty shards `initial`.
    ///
    /// # Errors
    /// Fails if the snapshot belongs to another game.
    pub fn add_group(&mut self, group: ShardId, initial: &[(ShardId, TokenRange)]) -> Result<()> {
        let keyspace = keyspace_of(group);
        let range = TokenRange::FULL;
        let shards: Vec<_> = if read_state(self.engine.as_ref(), keyspace)?.is_some() {
            let primary = ColocatedShard { shard: group, keyspace, range };
            read_colocated(self.engine.as_ref(), keyspace)?.into_iter().chain([primary]).collect()
        } else {
            initial
                .iter()
                .map(|&(shard, range)| ColocatedShard { shard, keyspace: keyspace_of(shard), range })
                .collect()
        };
        for location in shards {
            let shard = self.open(location)?;
            if shard.state.game != self.game.0 || self.shards.contains_key(&location.shard) {
                return Err(inconsistent(format!("{} is in the snapshot of another game or group", location.shard)));
            }
            self.insert(shard, group);
        }
        Ok(())
    }

    fn open(&self, location: ColocatedShard) -> Result<Shard> {
        let engine = self.engine.clone();
        let files = self.files.clone();
        let shard = Shard::open(engine, files, location.keyspace, location.shard, self.game, location.range)?;
        // Like a co-located shard, it receives only its own commands.
        Ok(Shard { primary: Some(location.shard), children: Vec::new(), ..shard })
    }

    fn insert(&mut self, shard: Shard, group: ShardId) {
        let id = ShardId(shard.state.shard);
        self.shards.insert(id, ReplayedShard { shard, group, is_stopped: false, replayed_to: Hlc(0) });
    }

    /// Returns the index that a group's primary shard has stored, or `None` if the game has no such group yet.
    pub fn applied(&self, group: ShardId) -> Option<u64> {
        self.shards.get(&group).filter(|replayed| replayed.group == group).map(|replayed| replayed.shard.applied())
    }

    /// Returns whether an entry of `group` adds a shard whose own log has not been applied up to the merge yet.
    pub fn must_wait(&mut self, group: ShardId, commands: &[&[u8]]) -> Result<bool> {
        for command in commands.iter().filter(|command| joiner(command).is_some()) {
            let Some(Body::Join(join)) = decode(command)?.body else { continue };
            self.write_all()?;
            let is_ready = |replayed: &ReplayedShard| {
                replayed.group == group || replayed.is_stopped || frozen_for(&replayed.shard, join).is_some()
            };
            if !self.shards.get(&ShardId(join.shard)).is_some_and(is_ready) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Applies the next entry of a group. If it [must wait](Self::must_wait), first apply all other groups' entries.
    pub fn apply(&mut self, group: ShardId, index: u64, commands: &[&[u8]]) -> Result<()> {
        let mut has_split = false;
        for bytes in commands {
            let Command { version, hlc, body } = decode(bytes)?;
            let header = CommandHeader { format: version, hlc: Hlc(hlc) };
            has_split |= matches!(body, Some(Body::Split(_)));
            let body = match body {
                Some(Body::AppendParts(all)) => {
                    for part in &all.parts {
                        let item = ApplyItem::Part(Append::part(&all, part));
                        self.deliver(group, ShardId(part.shard), index, header, item)?;
                    }
                    continue;
                }
                // The primary shard may have stopped, so the shard joins without it. The primary only takes the
                // timestamp, from a command that seals nothing.
                Some(Body::Join(join)) => {
                    self.join(group, index, header.hlc, join)?;
                    Some(Body::Seal(Seal { chunk: 0 }))
                }
                // Records are kept, because the resolution that made one obsolete may be after the cutoff.
                Some(Body::CollectTransactions(collect)) => {
                    Some(Body::CollectTransactions(CollectTransactions { before: 0, ..collect }))
                }
                body => body,
            };
            self.deliver(group, addressee(bytes).unwrap_or(group), index, header, ApplyItem::Command(body))?;
        }
        self.staged.1 += commands.len();
        self.staged.2 += commands.iter().map(|command| command.len()).sum::<usize>();
        if has_split || self.staged.1 >= STAGED_COMMANDS_MAX || self.staged.2 >= STAGED_COMMAND_BYTES_MAX {
            self.write_all()?;
        }
        Ok(())
    }

    fn deliver(
        &mut self,
        group: ShardId,
        to: ShardId,
        index: u64,
        header: CommandHeader,
        item: ApplyItem<'_>,
    ) -> Result<()> {
        if let Some(ids) = item.joint_shards(to) {
            return self.deliver_jointly(group, &ids, index, header, item);
        }
        // The group rejected commands for other shards.
        let Some(replayed) = self.shards.get_mut(&to).filter(|replayed| replayed.group == group) else { return Ok(()) };
        let batch = replayed.shard.pending_batch()?;
        replayed.is_stopped = replayed.is_stopped || batch.is_after(self.cutoff, header, &item);
        if !replayed.is_stopped {
            self.staged.0.insert(to);
            return take(&mut replayed.shard, index, header, item).map(drop);
        }
        if let ApplyItem::Command(Some(Body::ForgetPlayer(forget))) = item {
            self.erased_later.insert(forget.player_id);
        }
        Ok(())
    }

    /// Applies a joint commit on all its shards, or stops all of them.
    fn deliver_jointly(
        &mut self,
        group: ShardId,
        ids: &[ShardId],
        index: u64,
        header: CommandHeader,
        item: ApplyItem<'_>,
    ) -> Result<()> {
        // The commit's timestamp is above that of each shard. A shard that is missing was split off after the cutoff.
        let mut is_after = false;
        for id in ids {
            let Some(replayed) = self.shards.get_mut(id).filter(|replayed| !replayed.is_stopped) else {
                is_after = true;
                continue;
            };
            if replayed.group != group {
                return Ok(());
            }
            let batch = replayed.shard.pending_batch()?;
            is_after |= batch.timestamp_of(header) > self.cutoff;
            is_after |= *id == ids[0] && batch.is_after(self.cutoff, header, &item);
        }

        for id in ids {
            let Some(replayed) = self.shards.get_mut(id) else { continue };
            replayed.is_stopped |= is_after;
            if !is_after {
                self.staged.0.insert(*id);
                if replayed.shard.enter_for(index, &item)? {
                    write(&mut replayed.shard, Some(index))?;
                }
            }
        }
        if is_after { Ok(()) } else { joint_commit::apply(self, ids, header, item).map(drop) }
    }

    /// Moves a frozen shard into `group`, as [`ApplyBatch::join`] does.
    fn join(&mut self, group: ShardId, index: u64, at: Hlc, join: Join) -> Result<()> {
        self.write_all()?;
        // A shard that is missing was split off after the cutoff.
        let Some(replayed) = self.shards.get_mut(&ShardId(join.shard)) else { return Ok(()) };
        if replayed.group == group {
            return Ok(());
        }
        let shard = &mut replayed.shard;
        let id = ShardId(join.shard);
        let Some(merge) = frozen_for(shard, join).filter(|_| !replayed.is_stopped) else {
            if !replayed.is_stopped && at <= self.cutoff {
                return Err(inconsistent(format!("the log of {id} ends before its merge into {group}")));
            }
            replayed.is_stopped = true;
            return Ok(());
        };
        shard.state = ShardState {
            applied: index,
            applied_commands: 0,
            entries_before: shard.state.entries_before + shard.state.applied,
            merge: Some(Merge { frozen: false, joined: group.0, ..merge }),
            ..shard.state
        };
        shard.pending_batch = None;
        replayed.group = group;
        Ok(())
    }

    /// Writes the staged changes, and adds the children of splits.
    fn write_all(&mut self) -> Result<()> {
        for id in std::mem::take(&mut self.staged).0 {
            let Some(replayed) = self.shards.get_mut(&id) else { continue };
            write(&mut replayed.shard, None)?;
            for child in replayed.shard.take_children() {
                let location = ColocatedShard { shard: child.shard, keyspace: child.keyspace, range: TokenRange::FULL };
                self.insert(self.open(location)?, child.shard);
            }
        }
        Ok(())
    }

    /// Ends the replay of the logs, and cancels unfinished merges. Returns the transactions that still have locks, each
    /// with the token of its home and the command that aborts it in one shard.
    pub fn end_logs(&mut self) -> Result<Vec<(Token, ResolveTransaction)>> {
        self.write_all()?;
        self.shards.values_mut().for_each(|replayed| replayed.replayed_to = replayed.shard.hlc());
        for id in Vec::from_iter(self.shards.keys().copied()) {
            self.run(id, Body::Thaw(Thaw { merge: u64::MAX }))?;
        }
        self.write_all()?;
        let mut open = Vec::new();
        for ReplayedShard { shard, .. } in self.shards.values() {
            let locks = read_locks(self.engine.as_ref(), shard.keyspace, &shard.state)?;
            for lock in locks.entries.into_iter().filter_map(|entry| entry.lock) {
                let abort = ResolveTransaction { range: Some(shard.range().into()), id: lock.id, committed: None };
                open.push((Token(lock.home), abort));
            }
        }
        Ok(open)
    }

    /// Completes a command of [`Self::end_logs`] with the decision up to the cutoff. Returns `None` if the home shard
    /// is in another part.
    ///
    /// Only the home shard's record decides. The logs end at different instants, so a participant's log can have the
    /// resolution of a commit that the home shard's log lacks.
    pub fn decide(&self, home: Token, open: &ResolveTransaction) -> Result<Option<ResolveTransaction>> {
        let Some((_, home)) = self.owner(home) else { return Ok(None) };
        let key = key::transaction(home.shard.keyspace, open.id.unwrap_or_default());
        let committed = decoded("transaction", self.engine.get(Family::Producers, &key)?)?;
        Ok(Some(ResolveTransaction { committed, ..open.clone() }))
    }

    /// Applies the decisions that concern this part's shards.
    ///
    /// # Errors
    /// Fails if a transaction stays open.
    pub fn resolve(&mut self, decisions: Vec<ResolveTransaction>) -> Result<()> {
        for decision in decisions {
            if let Some((id, _)) = self.owner(Token(decision.range.unwrap_or_default().start)) {
                self.run(id, Body::ResolveTransaction(decision))?;
            }
        }
        self.write_all()?;
        for (id, ReplayedShard { shard, .. }) in &self.shards {
            let locks = read_locks(self.engine.as_ref(), shard.keyspace, &shard.state)?;
            if locks.entries.iter().any(|entry| entry.lock.is_some()) {
                return Err(inconsistent(format!("no shard has the home of a transaction in {id}")));
            }
        }
        Ok(())
    }

    /// Ends the replay of a whole game: applies the intents of the transactions that committed up to the cutoff, and
    /// discards all others.
    ///
    /// # Errors
    /// Fails unless the shards cover the token ring exactly once (INV-M1).
    pub fn finish(&mut self) -> Result<()> {
        let open = self.end_logs()?;
        check_ring(self.shards.iter().map(|(id, replayed)| (replayed.shard.range(), *id)).collect())?;
        let decisions = open.iter().filter_map(|(home, open)| self.decide(*home, open).transpose());
        self.resolve(decisions.collect::<Result<_>>()?)
    }

    fn owner(&self, token: Token) -> Option<(ShardId, &ReplayedShard)> {
        self.shards.iter().find(|(_, replayed)| replayed.shard.range().contains(token)).map(|(id, found)| (*id, found))
    }

    /// Applies a command that is in no log.
    fn run(&mut self, id: ShardId, body: Body) -> Result<Outcome> {
        let replayed = self.shards.get_mut(&id).ok_or_else(|| inconsistent(format!("{id} is missing")))?;
        let batch = replayed.shard.pending_batch()?;
        batch.state.applied_commands = 0;
        let index = batch.index.max(batch.entered()) + 1;
        // The newest format would lock out the nodes of the previous release, which can restore this backup too.
        let format = batch.state.version.max(11);
        let header = CommandHeader { format, hlc: Hlc(0) };
        self.staged.0.insert(id);
        take(&mut replayed.shard, index, header, ApplyItem::Command(Some(body)))
    }

    /// After [`Self::resolve`], repeats the erasures that the shards have not replayed, and returns their number.
    ///
    /// These are the erasures in the logs after the cutoff, and those of `journal` that are later than their shard. Its
    /// entries are a player's token and the time of the erasure. `is_player` tells whether an entry, given by its
    /// index, is of the player with an id. An erasure of either kind is repeated only if `is_personal` accepts its id.
    pub fn forget(
        &mut self,
        journal: &[(Token, Hlc)],
        is_player: impl Fn(usize, &str) -> bool,
        is_personal: impl Fn(&str) -> bool,
    ) -> Result<usize> {
        let mut all = std::mem::take(&mut self.erased_later);
        let mut later = BTreeMap::<ShardId, BTreeMap<Token, Vec<usize>>>::new();
        for (index, (token, at)) in journal.iter().enumerate() {
            if let Some((id, _)) = self.owner(*token).filter(|(_, replayed)| *at > replayed.replayed_to) {
                later.entry(id).or_default().entry(*token).or_default().push(index);
            }
        }
        for (_, view) in self.views()? {
            let Some(entries) = later.get(&view.shard()) else { continue };
            let is_erased = |player: &String| entries[&Token::of(player)].iter().any(|index| is_player(*index, player));
            all.extend(players::find(&view, &entries.keys().copied().collect())?.into_iter().filter(is_erased));
        }
        all.retain(|player| is_personal(player));

        // An alias may have been removed before one of its two ids was erased.
        let mut by_token = BTreeMap::<Token, Vec<usize>>::new();
        journal.iter().enumerate().for_each(|(index, (token, _))| by_token.entry(*token).or_default().push(index));
        self.separate_aliases(|id, replayed_to| {
            let mut entries = by_token.get(&Token::of(id)).into_iter().flatten();
            all.contains(id) || entries.any(|index| journal[*index].1 > replayed_to && is_player(*index, id))
        })?;

        let mut count = 0;
        for player_id in all {
            // A shard's log can have an erasure that it rerouted. The owner's log has it too.
            let Some((id, replayed)) = self.owner(Token::of(&player_id)) else { continue };
            let range = Some(replayed.shard.range().into());
            count += 1;
            let outcome = self.run(id, Body::ForgetPlayer(ForgetPlayer { range, player_id, ..Default::default() }))?;
            if !matches!(outcome.result, Some(outcome::Result::PlayerForgotten(_))) {
                return Err(inconsistent(format!("{id} rejected an erasure")));
            }
        }
        self.write_all().map(|()| count)
    }

    /// After [`Self::forget`], makes the shards discard the [late events](crate::erasure::late) of all players in the
    /// journal, whose entries are a token, a hash and a time. The restored sources may load them again.
    pub fn discard_late_events<'j>(&mut self, journal: impl Iterator<Item = (Token, &'j [u8], Hlc)>) -> Result<()> {
        self.write_all()?;
        let mut latest = BTreeMap::<(Token, &[u8]), Hlc>::new();
        for (token, player_hash, at) in journal {
            latest.entry((token, player_hash)).and_modify(|latest| *latest = at.max(*latest)).or_insert(at);
        }

        let mut batch = WriteBatch::default();
        for ReplayedShard { shard, .. } in self.shards.values_mut() {
            let range = shard.range();
            for (&(token, player_hash), &at) in latest.iter().filter(|((token, _), _)| range.contains(*token)) {
                let key = key::erased(shard.keyspace, token, player_hash);
                let stored = self.engine.get(Family::Producers, &key)?.as_deref().map(erased_at).transpose()?;
                if stored.is_none_or(|stored| stored < at) {
                    batch.put(Family::Producers, key, at.0.to_be_bytes().to_vec());
                    shard.state.erased_until_ms = shard.state.erased_until_ms.max(at.millis());
                }
            }
            shard.pending_batch = None;
            batch.put(Family::Meta, key::state(shard.keyspace), shard.state.encode_to_vec());
        }
        self.engine.write(batch)
    }

    /// After [`Self::resolve`], returns each shard's group and a view of the shard, in id order.
    pub fn views(&self) -> Result<Vec<(ShardId, View)>> {
        let reader = self.engine.snapshot_pinned();
        let open = |(id, replayed): (&ShardId, &ReplayedShard)| {
            let view = View::open(reader.clone(), replayed.shard.keyspace, self.files.clone())?;
            Ok((replayed.group, view.ok_or_else(|| inconsistent(format!("{id} has no state")))?))
        };
        self.shards.iter().map(open).collect()
    }
}

/// Evaluates a command of the entry at `index`.
fn take(shard: &mut Shard, index: u64, header: CommandHeader, item: ApplyItem<'_>) -> Result<Outcome> {
    if shard.enter_for(index, &item)? {
        write(shard, Some(index))?;
    }
    shard.apply_command(header, item)
}

fn write(shard: &mut Shard, within: Option<u64>) -> Result<()> {
    let mut batch = WriteBatch::default();
    shard.finish_batch(within, &mut batch)?;
    shard.engine.write(batch)
}

#[cfg(test)]
mod tests;
