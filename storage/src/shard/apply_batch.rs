//! The apply batch: a shard's working state during apply, and the changes that are buffered until they are written
//! together. Each batch continues from the state of the previous one.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use galoo_proto::{
    ChunkId, Hlc, Keyspace, RollupId, Seq, ShardId, Token, TokenRange,
    command::{EventsDropped, GcTimeMoved, Outcome, Sealed, Split, command::Body, outcome, rejection::Reason},
    index::IndexStates,
    record,
    value::Invariants,
};
use prost::Message;

use super::{
    HashMap, Shard, WriteStats,
    merge::{self, JoiningShards},
    new_chunk,
    overlay::Overlay,
    read_invariants, read_properties, rejected,
};
use crate::{
    Error, Result,
    engine::{Direction, Family, Reader, WriteBatch},
    events::append::Append,
    index, key,
    leaderboard::Boards,
    state::{
        families::{Families, read_families},
        locks::LockTable,
        producers::Table,
    },
};

/// The size in bytes at which a run accepts no events from further entries. Reading one event reads its entire run.
const RUN_BYTES_MAX: usize = 16 << 10;

/// The buffered changes of evaluated commands. Later commands see earlier changes through [`ApplyBatch::get`] and
/// [`ApplyBatch::set_rows`].
pub(crate) struct ApplyBatch {
    pub(crate) engine: Arc<dyn Reader>,
    pub(crate) keyspace: Keyspace,
    pub(crate) recent: Arc<WriteStats>,
    is_colocated: bool,
    pub(crate) state: record::ShardState,
    /// The index of the current entry.
    entered: u64,
    /// The number of commands received from the current entry.
    commands_received: u32,
    /// The number of commands of the current entry that already took effect before a crash.
    commands_to_skip: u32,
    /// The index of the last entry that the shard began. Entries received while frozen, or already applied before a
    /// crash, do not advance it.
    pub(crate) index: u64,
    /// Whether the entry at `index` belongs to the current batch.
    begun: bool,
    /// The HLC timestamp of the command being evaluated.
    pub(crate) hlc: Hlc,
    /// The format of the command being evaluated. A change in apply behaviour must depend on it, so that replicas with
    /// different binaries agree.
    pub(crate) format: u32,
    batch: WriteBatch,
    /// The run that new events are appended to.
    pub(crate) run: Option<Run>,
    /// The initial capacity of the next run in bytes: slightly more than the size of the previous run.
    pub(crate) run_capacity: usize,
    /// The changes of [`ApplyBatch::set`] and [`ApplyBatch::unset`].
    rows: Overlay,
    /// The property catalog.
    pub(crate) properties: HashMap<String, record::Property>,
    /// The event ids stored in this batch: the time of storage, by id hash.
    pub(crate) event_ids: HashMap<u128, Hlc>,
    pub(crate) producers: Table,
    pub(crate) leaderboards: Boards,
    /// The declared families.
    pub(crate) families: Families,
    pub(crate) invariants: Invariants,
    pub(crate) indexes: IndexStates,
    /// Whether `indexes` differs from its stored row.
    pub(crate) has_changed_indexes: bool,
    pub(crate) locks: LockTable,
    /// The players for whom the current command has stored events, if the shard has aliases.
    pub(crate) stored_players: Vec<String>,
    /// A job whose part the current command has found to be sealed.
    pub(crate) sealed_job: Option<u64>,
    /// Whether the batch must be written before the next command is evaluated.
    write_now: bool,
    /// Whether any command has been evaluated in this batch.
    has_commands: bool,
    /// A split that takes effect after the last command, and the index of its entry.
    pub(crate) split: Option<(Split, u64)>,
}

/// The fields that every command has.
#[derive(Clone, Copy)]
pub(crate) struct CommandHeader {
    pub(crate) format: u32,
    pub(crate) hlc: Hlc,
}

/// A unit of work for one shard.
#[allow(
    clippy::large_enum_variant,
    reason = "items are never collected, and a box would cost each command an allocation"
)]
pub(crate) enum ApplyItem<'a> {
    /// A command addressed to this shard.
    Command(Option<Body>),
    /// This shard's part of an `AppendParts` command.
    Part(Append<'a>),
}

impl ApplyItem<'_> {
    /// Returns the shards of a [joint commit](super::joint_commit) that is addressed to `to`, if the item is one.
    pub(super) fn joint_shards(&self, to: ShardId) -> Option<Vec<ShardId>> {
        match self {
            Self::Command(Some(Body::CommitTransaction(commit))) if !commit.colocated.is_empty() => {
                Some([to].into_iter().chain(commit.colocated.iter().map(|part| ShardId(part.shard))).collect())
            }
            Self::Command(_) | Self::Part(_) => None,
        }
    }
}

/// Consecutive events of one chunk, stored as one row.
pub(crate) struct Run {
    pub(crate) chunk: ChunkId,
    pub(crate) first: Seq,
    pub(crate) bytes: Vec<u8>,
}

/// The result of an apply batch, ready to be written.
pub(crate) struct StagedWrite {
    pub(crate) state: record::ShardState,
    pub(crate) batch: WriteBatch,
    pub(crate) split: Option<(Split, u64)>,
}

impl ApplyBatch {
    /// Creates the first batch of a shard from its state in the engine.
    pub(crate) fn first(shard: &Shard) -> Result<Self> {
        Self::new(shard.engine.clone(), shard.keyspace, shard.state, shard.recent.clone(), shard.is_colocated())
    }

    /// Creates a batch that continues from `state`, whose rows are in `engine`.
    pub(crate) fn new(
        engine: Arc<dyn Reader>,
        keyspace: Keyspace,
        state: record::ShardState,
        recent: Arc<WriteStats>,
        is_colocated: bool,
    ) -> Result<Self> {
        // A shard that has never applied a command has nothing to read.
        let is_new = state.hlc == 0;
        let properties = if is_new { HashMap::default() } else { read_properties(engine.as_ref(), keyspace)? };
        let families = if is_new { Families::default() } else { read_families(engine.as_ref(), keyspace)? };
        let invariants = if is_new { Invariants::default() } else { read_invariants(engine.as_ref(), keyspace)? };
        let indexes = if is_new { IndexStates::default() } else { index::read_states(engine.as_ref(), keyspace)? };
        let locks = LockTable::read(engine.as_ref(), keyspace, &state)?;
        let leaderboards = if is_new { Boards::default() } else { Boards::read(engine.as_ref(), keyspace)? };

        Ok(Self {
            engine,
            keyspace,
            recent,
            is_colocated,
            state,
            entered: 0,
            commands_received: 0,
            commands_to_skip: 0,
            index: state.applied,
            begun: false,
            hlc: Hlc(state.hlc),
            format: 0,
            batch: WriteBatch::default(),
            run: None,
            run_capacity: 0,
            rows: Overlay::default(),
            properties,
            event_ids: HashMap::default(),
            producers: Table::default(),
            leaderboards,
            families,
            invariants,
            indexes,
            has_changed_indexes: false,
            locks,
            stored_players: Vec::new(),
            sealed_job: None,
            write_now: false,
            has_commands: false,
            split: None,
        })
    }

    /// Returns the index of the current entry.
    pub(super) fn entered(&self) -> u64 {
        self.entered
    }

    /// Advances to the entry at `index`.
    pub(super) fn enter(&mut self, index: u64) {
        self.entered = index;
        self.commands_received = 0;
        self.commands_to_skip = 0;

        if self.is_colocated && index <= self.index {
            // This shard was ahead of its group when the node stopped, so skip the entire entry.
            self.commands_to_skip = u32::MAX;
        } else if !self.is_frozen() {
            self.begin();
        }
    }

    /// Begins applying the current entry.
    fn begin(&mut self) {
        // The index may skip entries that were addressed to other shards or arrived while the shard was frozen.
        let (index, may_jump) = (self.entered, self.is_colocated || self.is_frozen());
        let follows = index == self.index + 1 || (may_jump && index > self.index);
        assert!(follows, "INV-S2: entry {index} applied after entry {}", self.index);
        self.index = index;
        self.begun = true;

        // Nonzero only if the node crashed after writing part of this entry.
        self.commands_to_skip = std::mem::take(&mut self.state.applied_commands);

        if self.run_bytes() >= RUN_BYTES_MAX {
            self.end_run();
        }
    }

    /// Returns the number of log entries up to the current one, including those of groups that the shard was in before.
    pub(crate) fn entries(&self) -> u64 {
        self.state.entries_before + self.index
    }

    /// Returns the token range that the shard owns.
    pub(crate) fn range(&self) -> TokenRange {
        self.state.range.unwrap_or_default().into()
    }

    fn run_bytes(&self) -> usize {
        self.run.as_ref().map_or(0, |run| run.bytes.len())
    }

    /// Requires the batch to be written before the next command is evaluated, because that command may read a range
    /// that this one deleted.
    pub(crate) fn write_now(&mut self) {
        self.write_now = true;
    }

    /// Returns whether the batch must be written before `item` is evaluated: a command required it, `item` is a split
    /// that follows other commands, or the batch exceeds `bytes_max`.
    pub(super) fn needs_write_before(&self, item: &ApplyItem<'_>, bytes_max: usize) -> bool {
        let reads_engine = matches!(item, ApplyItem::Command(Some(Body::Split(_))));
        !self.is_frozen()
            && (self.write_now
                || (self.has_commands && reads_engine)
                || self.batch.bytes() + self.run_bytes() > bytes_max)
    }

    /// Returns whether a command has called [`Self::write_now`].
    pub(crate) fn must_be_written(&self) -> bool {
        self.write_now
    }

    /// Ends a batch that belongs to no log entry, and returns the shard's new state and the changes.
    pub(crate) fn into_changes(mut self) -> (record::ShardState, WriteBatch) {
        self.locks.stage(self.keyspace, &mut self.state, &mut self.batch);
        self.stage_index_states();
        self.batch.put(Family::Meta, key::state(self.keyspace), self.state.encode_to_vec());
        (self.state, self.batch)
    }

    /// Ends the batch and returns its changes, or `None` if no entry was begun. `within` is the index of the current
    /// entry if only some of its commands have been evaluated.
    pub(crate) fn end(&mut self, within: Option<u64>) -> Option<StagedWrite> {
        if !self.begun {
            return None;
        }

        // If the batch ends in the middle of an entry, the next batch continues that entry.
        self.begun = within == Some(self.index);
        self.end_run();
        self.locks.stage(self.keyspace, &mut self.state, &mut self.batch);
        self.stage_index_states();
        self.state.applied = self.index;

        // A partly applied entry is stored as the previous index plus a command count. A replay after a crash then
        // starts at this entry and skips the commands that took effect (INV-S2).
        let mut state = self.state;
        if self.begun {
            state.applied = self.index - 1;
            state.applied_commands = self.commands_received.max(self.commands_to_skip);
        }
        self.batch.put(Family::Meta, key::state(self.keyspace), state.encode_to_vec());
        self.producers.stage(self.keyspace, &mut self.batch);

        // The caller writes these changes before the next command, which then reads them from the engine.
        self.rows = Overlay::default();
        self.event_ids = HashMap::default();
        self.write_now = false;
        self.has_commands = false;
        Some(StagedWrite { state, batch: std::mem::take(&mut self.batch), split: self.split.take() })
    }
}

impl ApplyBatch {
    /// Stages the current run as a row. The next event starts a new run.
    fn end_run(&mut self) {
        if let Some(Run { chunk, first, bytes }) = self.run.take() {
            self.run_capacity = (bytes.len() + bytes.len() / 8).min(2 * RUN_BYTES_MAX);
            self.batch.put(Family::Chunks, key::run(self.keyspace, chunk, first), bytes);
        }
    }

    /// Reads a row, including the changes of earlier commands in this batch.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.rows.get(&self.batch, family, key) {
            Some(changed) => Ok(changed.map(<[u8]>::to_vec)),
            None => self.engine.get(family, key),
        }
    }

    /// Like [`ApplyBatch::get`] for each key, with one batched lookup.
    pub(crate) fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        Ok(self.overlaid(family, keys, self.engine.get_many(family, keys)?))
    }

    /// Like [`ApplyBatch::get_many`], [without the row cache](Reader::get_many_once).
    pub(crate) fn get_many_once(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        Ok(self.overlaid(family, keys, self.engine.get_many_once(family, keys)?))
    }

    /// Replaces the stored `rows` of `keys` that earlier commands in this batch have changed.
    fn overlaid(&self, family: Family, keys: &[Vec<u8>], mut rows: Vec<Option<Vec<u8>>>) -> Vec<Option<Vec<u8>>> {
        for (key, row) in keys.iter().zip(&mut rows) {
            if let Some(changed) = self.rows.get(&self.batch, family, key) {
                *row = changed.map(<[u8]>::to_vec);
            }
        }
        rows
    }

    /// Returns whether an earlier command in this batch deleted the row with [`ApplyBatch::unset`].
    pub(crate) fn is_unset(&self, family: Family, key: &[u8]) -> bool {
        matches!(self.rows.get(&self.batch, family, key), Some(None))
    }

    /// Returns whether an earlier command in this batch set or unset the row.
    pub(crate) fn is_changed(&self, family: Family, key: &[u8]) -> bool {
        self.rows.get(&self.batch, family, key).is_some()
    }

    /// Returns the rows in `range` that were written with [`ApplyBatch::set`], in arbitrary order.
    pub(crate) fn set_rows(
        &self,
        family: Family,
        range: &Range<Vec<u8>>,
    ) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        self.rows.in_range(&self.batch, family, range).filter_map(|(key, value)| Some((key, value?)))
    }

    /// Reads the rows in `range`, including the changes of earlier commands in this batch.
    pub(crate) fn rows_of(&self, family: Family, range: &Range<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let mut found = BTreeMap::new();
        let mut rows = self.engine.rows(family, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, row)) = rows.next()? {
            found.insert(key.to_vec(), row.to_vec());
        }

        // Overlay the buffered changes on the stored rows.
        for (key, changed) in self.rows.in_range(&self.batch, family, range) {
            match changed {
                Some(row) => found.insert(key.clone(), row.clone()),
                None => found.remove(key),
            };
        }
        Ok(found)
    }

    /// Writes a row that a later command may read.
    pub(crate) fn set(&mut self, family: Family, key: Vec<u8>, value: Vec<u8>) {
        self.batch.put(family, key, value);
        self.rows.show_last(&self.batch);
    }

    /// Deletes a row that a later command may read.
    pub(crate) fn unset(&mut self, family: Family, key: Vec<u8>) {
        self.batch.delete(family, key);
        self.rows.show_last(&self.batch);
    }

    /// Writes a row without making the change visible to later commands in this batch.
    pub(crate) fn put(&mut self, family: Family, key: Vec<u8>, value: Vec<u8>) {
        self.batch.put(family, key, value);
    }

    /// Deletes a row without making the change visible to later commands in this batch.
    pub(crate) fn delete(&mut self, family: Family, key: Vec<u8>) {
        self.batch.delete(family, key);
    }

    /// Deletes a range of rows without making the change visible to later commands in this batch.
    pub(crate) fn delete_range(&mut self, family: Family, range: Range<Vec<u8>>) {
        self.batch.delete_range(family, range);
    }

    /// Counts the next command of the current entry. Returns false if it already took effect before a crash.
    pub(super) fn receive(&mut self) -> bool {
        self.commands_received += 1;
        self.commands_received > self.commands_to_skip
    }

    /// Returns the timestamp that the shard gives its next command.
    ///
    /// A leader assigns timestamps above everything in its log. If its clock went backwards, every replica raises the
    /// timestamp in the same way.
    pub(super) fn timestamp_of(&self, header: CommandHeader) -> Hlc {
        header.hlc.max(Hlc(self.state.hlc.saturating_add(1)))
    }

    /// Adopts the timestamp and the format of the command that is evaluated next.
    pub(super) fn begin_command(&mut self, header: CommandHeader) {
        self.hlc = self.timestamp_of(header);
        self.format = header.format;
        self.state.version = self.state.version.max(self.format);
        self.state.hlc = self.hlc.0;
        self.has_commands = true;
        self.sealed_job = None;
    }

    /// Evaluates the next command of the current entry and returns its outcome.
    pub(super) fn apply_command(
        &mut self,
        header: CommandHeader,
        item: ApplyItem<'_>,
        invited: &JoiningShards,
    ) -> Result<Outcome> {
        if !self.receive() {
            return Ok(Outcome::default());
        }

        // A frozen shard begins no entries, so the entry that thaws it has to be begun here.
        if self.is_frozen() {
            if !self.is_thawed_by(&item) {
                return Ok(merge::frozen());
            }
            if self.index != self.entered {
                self.begin();
            }
        }

        self.begin_command(header);
        let outcome = match item {
            ApplyItem::Part(append) => self.append(append)?,
            ApplyItem::Command(body) => self.run(body, invited)?,
        };
        self.mark_pending_aliases()?;
        Ok(outcome)
    }

    /// Dispatches a command to its handler.
    fn run(&mut self, body: Option<Body>, invited: &JoiningShards) -> Result<Outcome> {
        match body {
            None | Some(Body::AppendParts(_)) => {
                Err(Error::row("command", "the body is missing or does not apply to a shard"))
            }
            Some(Body::Append(append)) => self.append(Append::alone(&append)),
            Some(Body::Mutate(mutate)) => {
                if let Some(rejected) = self.reroute(mutate.range) {
                    return Ok(rejected);
                }
                self.mutate(mutate)
            }
            Some(Body::RegisterProducer(register)) => {
                if let Some(rejected) = self.reroute(register.range) {
                    return Ok(rejected);
                }
                self.register(&register.producer_id)
            }
            Some(Body::PrepareTransaction(prepare)) => {
                self.reroute(prepare.range).map_or_else(|| self.prepare_transaction(prepare), Ok)
            }
            Some(Body::CommitTransaction(commit)) => {
                self.reroute(commit.range).map_or_else(|| self.commit_transaction(commit, &mut []), Ok)
            }
            Some(Body::ResolveTransaction(resolve)) => {
                self.reroute(resolve.range).map_or_else(|| self.resolve_transaction(resolve), Ok)
            }
            Some(Body::RecoverTransaction(recover)) => {
                self.reroute(recover.range).map_or_else(|| self.recover_transaction(recover), Ok)
            }
            Some(Body::RecordRejection(record)) => {
                self.reroute(record.range).map_or_else(|| self.record_rejection(record), Ok)
            }
            Some(Body::CollectTransactions(collect)) => Ok(self.collect_transactions(collect)),
            Some(Body::DeclareInvariants(invariants)) => Ok(self.declare_invariants(invariants)),
            Some(Body::DeclareIndexes(declared)) => Ok(self.declare_indexes(declared)),
            Some(Body::MaintainIndex(maintain)) => self.maintain_index(maintain),
            Some(Body::AttributeColumns(attribute)) => self.attribute_columns(attribute),
            Some(Body::Seal(seal)) => Ok(self.seal(seal.chunk)),
            Some(Body::DefineRollup(rollup)) => self.define_rollup(&rollup),
            Some(Body::DropRollup(drop)) => self.drop_rollup(RollupId(drop.id)),
            Some(Body::DropBuckets(drop)) => self.drop_buckets(&drop),
            Some(Body::DefineFamily(family)) => self.define_family(family),
            Some(Body::DropFamily(drop)) => self.drop_family(&drop),
            Some(Body::MaintainChanges(step)) => self.maintain_changes(step),
            Some(Body::DeclareLeaderboards(declared)) => self.declare_leaderboards(declared),
            Some(Body::AppendRecords(append)) => self.append_records(append),
            Some(Body::TrimPartition(trim)) => self.trim_partition(trim),
            Some(Body::MaintainLeaderboard(maintain)) => self.maintain_leaderboard(maintain),
            Some(Body::RemoveLeaderboardEntries(remove)) => self.remove_leaderboard_entries(&remove),
            Some(Body::MoveGcTime(to)) => Ok(self.move_gc_time(Hlc(to.to))),
            Some(Body::ForgetPlayer(forget)) => {
                if let Some(rejected) = self.reroute(forget.range) {
                    return Ok(rejected);
                }
                self.forget(&forget)
            }
            Some(Body::DeleteEvents(delete)) => {
                self.reroute(delete.range).map_or_else(|| self.delete_events(delete), Ok)
            }
            Some(Body::CloseSource(close)) => self.reroute(close.range).map_or_else(|| self.close_source(close), Ok),
            Some(Body::ExpireMoves(expired)) => self.expire_moves(expired),
            Some(Body::Recount(recount)) => self.recount_catalogs(recount),
            Some(Body::RetireCells(retire)) => self.retire_cells(&retire),
            Some(Body::ChangeJob(change)) => self.change_job(change),
            Some(Body::ChangeTablePart(change)) => self.change_table_part(change),
            Some(Body::DropEventsBefore(drop)) => Ok(self.drop_events_before(drop.time_ms)),
            Some(Body::DeclareProperties(declared)) => self.declare_properties(&declared),
            Some(Body::SetEventIdWindow(set)) => Ok(self.set_event_id_window(set)),
            Some(Body::Split(split)) => self.split(split),
            Some(Body::Freeze(freeze)) => Ok(self.freeze(freeze.merge)),
            Some(Body::Thaw(thaw)) => Ok(self.thaw(thaw.merge)),
            Some(Body::Join(join)) => self.join(&join, invited),
        }
    }

    /// Advances the garbage collection time, before which state can no longer be read. It never moves backwards and
    /// stays below the timestamp of the current command, of every transaction that may still commit, and of every
    /// expiry that the change log lacks.
    fn move_gc_time(&mut self, to: Hlc) -> Outcome {
        let to = to.0.min(self.locks.oldest().unwrap_or(self.hlc.0 - 1)).min(self.gc_limit_of_changes());
        self.state.gc_hlc = self.state.gc_hlc.max(to);
        let moved = GcTimeMoved { gc_hlc: self.state.gc_hlc };
        Outcome { result: Some(outcome::Result::GcTimeMoved(moved)) }
    }

    /// Advances the time before which events are no longer read. It never moves backwards.
    fn drop_events_before(&mut self, time_ms: i64) -> Outcome {
        self.state.events_from_ms = self.state.events_from_ms.max(time_ms);
        let dropped = EventsDropped { from_ms: self.state.events_from_ms };
        Outcome { result: Some(outcome::Result::EventsDropped(dropped)) }
    }

    /// Returns a rejection if the command was routed for a token range other than the shard's.
    pub(crate) fn reroute(&self, range: Option<galoo_proto::command::TokenRange>) -> Option<Outcome> {
        let wanted = TokenRange::from(range.unwrap_or_default());
        (wanted != self.range()).then(|| {
            rejected(
                Reason::Reroute,
                0,
                format!("the request was routed for token range {wanted}, but the shard owns {}", self.range()),
            )
        })
    }

    /// Seals `chunk` and opens the next one. Does nothing if `chunk` is empty or is not the open chunk, so a repeated
    /// command is harmless.
    fn seal(&mut self, chunk: u64) -> Outcome {
        let open = self.state.open.get_or_insert_default();
        let closed = open.id == chunk && open.last_seq >= open.first_seq;
        if closed {
            let next = new_chunk(open.id + 1, open.last_seq);
            let mut sealed = std::mem::replace(open, next);
            sealed.sealed_hlc = self.hlc.0;
            let id = ChunkId(sealed.id);
            self.put(Family::Meta, key::chunk(self.keyspace, id), sealed.encode_to_vec());
            // A run belongs to a single chunk.
            self.end_run();
        }
        Outcome { result: Some(outcome::Result::Sealed(Sealed { closed })) }
    }

    /// Returns whether `token` is in the shard's range.
    pub(crate) fn owns(&self, token: Token) -> bool {
        self.range().contains(token)
    }
}
