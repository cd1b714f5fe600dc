//! The state machine of one shard. [`Shard::apply`] applies committed commands in log order.
//!
//! Apply is deterministic: its writes and outcomes depend only on the shard's state and the commands, so replicas at
//! the same index have the same content (P5, replicas agree). Commands take effect in order. The commands of an entry,
//! and of entries that are applied together, are written together: their effects, their outcomes for deduplication and
//! the applied index form one atomic write (INV-S2). A command therefore takes effect once, however often the node
//! crashes.
//!
//! A command that conflicts with the state is *rejected*, identically on every replica. Any other failure stops the
//! shard.

pub(crate) mod apply_batch;
pub(crate) mod checksum;
mod colocated;
pub mod erasure;
pub(crate) mod group;
mod joint_commit;
pub(crate) mod merge;
mod overlay;
pub mod recount;
mod relabel;
mod replay;
pub(crate) mod row_ranges;
pub mod scrub;
pub mod snapshot;
pub(crate) mod split;
pub mod view;
mod write_stats;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use galoo_proto::{
    ClusterVersion, Hlc, Keyspace, ShardId, TokenRange,
    command::{Done, Outcome, Registered, Rejection, outcome, rejection::Reason},
    record,
};
use prost::Message;

use self::{
    apply_batch::{ApplyBatch, ApplyItem, CommandHeader, StagedWrite},
    merge::JoiningShards,
    split::SplitCopy,
};
pub use self::{
    checksum::Checksum,
    colocated::{ColocatedShard, address, addressee, read_colocated},
    group::{Group, Shards},
    merge::{is_frozen_for_merge, joiner, may_replace},
    relabel::{NewIds, RESTORED_INDEX},
    replay::{Replay, check_ring},
    split::{Child, keyspace_of_child, read_children as children_in},
    write_stats::WriteStats,
};
use crate::{
    Error, Result,
    engine::{Engine, Family, WriteBatch},
    key,
    segment::SegmentFiles,
};
pub use crate::{
    events::append::prefix_hashes,
    index::unique::check_claim_count,
    state::{cells::is_computed, event_ids::is_expiry_due, transactions::check_result_bytes},
};
pub(crate) use crate::{
    properties::apply::{read_declared, read_properties},
    state::{
        families::read_families,
        invariants::read_invariants,
        locks::read_locks,
        producers::{unfold as outcomes_of_run, unpack as unpack_producers},
    },
};

/// The newest format of [`galoo_proto::command::Command`] and of the shard state that this binary supports.
pub const FORMAT_VERSION: u32 = ClusterVersion::NEWEST.shard_format();
/// The format of the first release. A shard's state has it until it applies a command of a newer format.
const FORMAT_VERSION_INITIAL: u32 = 10;

/// The number of staged bytes above which apply writes its changes, if necessary between two commands of one entry.
/// Deletions and list changes can stage far more bytes than their commands contain.
pub const STAGED_BYTES_MAX: usize = 32 << 20;

/// A hash map with a fast, randomly seeded hasher. Apply does several lookups per command.
pub(crate) type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// One replica of a shard, owned by the apply thread.
pub struct Shard {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) keyspace: Keyspace,
    /// The most recently staged state.
    pub(crate) state: record::ShardState,
    /// The initial token range, used if the keyspace is empty.
    first_range: TokenRange,
    /// Created when the shard applies its first log entry.
    pending_batch: Option<Box<ApplyBatch>>,
    staged_bytes_max: usize,
    shared_range: Arc<SharedRange>,
    published: PublishedIndex,
    pub(crate) recent: Arc<WriteStats>,
    files: Arc<SegmentFiles>,
    /// The copy in progress for an upcoming split.
    copying: Option<SplitCopy>,
    /// Child shards created by splits and not yet collected by [`Shard::take_children`].
    children: Vec<Child>,
    /// The group's primary shard, if this shard is co-located. A co-located shard receives only the commands addressed
    /// to it.
    primary: Option<ShardId>,
    invited: JoiningShards,
}

/// A shard's token range, shared with readers that run concurrently with the apply thread. A read of a player is valid
/// if the range still contains the player after the read.
#[derive(Debug)]
pub struct SharedRange {
    pub(crate) start: u64,
    pub(crate) end: AtomicU64,
    frozen: AtomicBool,
}

impl SharedRange {
    /// Returns the current token range.
    pub fn get(&self) -> TokenRange {
        TokenRange { start: self.start, end: self.end.load(Ordering::Acquire) }
    }

    /// Returns whether the shard is frozen for a merge or has joined another group. Later writes to the shard are not
    /// visible through this handle.
    pub fn is_frozen(&self) -> bool {
        self.frozen.load(Ordering::Acquire)
    }
}

/// An applied index that other threads can read. It is reset to 0 when the shard is closed.
#[derive(Default)]
struct PublishedIndex(Arc<AtomicU64>);

impl Drop for PublishedIndex {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Release);
    }
}

impl Shard {
    /// Opens the shard in `keyspace`. If the keyspace is empty, creates a shard that owns `range`.
    pub fn open(
        engine: Arc<dyn Engine>,
        files: Arc<SegmentFiles>,
        keyspace: Keyspace,
        shard: ShardId,
        game: galoo_proto::GameId,
        range: TokenRange,
    ) -> Result<Self> {
        let stored = read_state(engine.as_ref(), keyspace)?;
        Self::of_state(engine, files, ColocatedShard { shard, keyspace, range }, game, stored)
    }

    /// Like [`Shard::open`], but takes the state that the caller has already read from the keyspace.
    fn of_state(
        engine: Arc<dyn Engine>,
        files: Arc<SegmentFiles>,
        ColocatedShard { shard, keyspace, range }: ColocatedShard,
        game: galoo_proto::GameId,
        stored: Option<record::ShardState>,
    ) -> Result<Self> {
        let was_split = stored.is_some_and(|state| state.split.is_some());
        let children = if was_split { split::read_children(engine.as_ref(), keyspace)? } else { Vec::new() };

        let state = match stored {
            Some(state) if state.shard == shard.0 => state,
            Some(state) => {
                let reason = format!("{keyspace} contains {}, expected {shard}", ShardId(state.shard));
                return Err(Error::row("shard state", reason));
            }
            None => record::ShardState {
                version: FORMAT_VERSION_INITIAL,
                shard: shard.0,
                game: game.0,
                range: Some(range.into()),
                open: Some(new_chunk(1, 0)),
                ..Default::default()
            },
        };

        let TokenRange { start, end } = state.range.unwrap_or_default().into();
        let frozen = state.merge.is_some_and(|merge| merge.frozen).into();
        let shared_range = Arc::new(SharedRange { start, end: end.into(), frozen });
        Ok(Self {
            engine,
            keyspace,
            state,
            first_range: range,
            pending_batch: None,
            staged_bytes_max: STAGED_BYTES_MAX,
            shared_range,
            published: PublishedIndex::default(),
            recent: Arc::default(),
            files,
            copying: None,
            children,
            primary: None,
            invited: JoiningShards::default(),
        })
    }

    /// Reopens the shard on the state in another keyspace. Deletes any data copied for an upcoming split.
    pub fn moved(&mut self, keyspace: Keyspace) -> Result<Self> {
        self.stop_copying()?;
        let shard = ShardId(self.state.shard);
        let game = galoo_proto::GameId(self.state.game);
        Self::open(self.engine.clone(), self.files.clone(), keyspace, shard, game, self.first_range)
    }

    /// Overrides [`STAGED_BYTES_MAX`] for this shard.
    pub fn with_staged_bytes_max(self, staged_bytes_max: usize) -> Self {
        Self { staged_bytes_max, ..self }
    }

    /// Returns the log index of the last applied command.
    pub fn applied(&self) -> u64 {
        self.state.applied
    }

    /// Returns the HLC timestamp of the last applied command.
    pub fn hlc(&self) -> Hlc {
        Hlc(self.state.hlc)
    }

    /// Returns the keyspace that holds the shard's data.
    pub fn keyspace(&self) -> Keyspace {
        self.keyspace
    }

    /// Returns the shard's state as of the last applied command.
    pub fn state(&self) -> &record::ShardState {
        &self.state
    }

    /// Returns a live handle to the shard's token range. A change of the range is visible before the data changes that
    /// accompany it.
    pub fn shared_range(&self) -> Arc<SharedRange> {
        self.shared_range.clone()
    }

    /// Publishes the applied index to other threads. Call it after all staged changes have been written.
    pub fn publish(&self) {
        self.published.0.store(self.state.applied, Ordering::Release);
    }

    /// Returns a live handle to the index last set by [`Self::publish`]. It is 0 before the first call and after the
    /// shard is closed.
    pub fn published(&self) -> Arc<AtomicU64> {
        self.published.0.clone()
    }

    /// Returns a live handle to the shard's write statistics.
    pub fn recent(&self) -> &Arc<WriteStats> {
        &self.recent
    }

    /// Returns the index up to which the log may be truncated: the entries' effects are durable, and no other node
    /// needs them to create a child shard.
    ///
    /// Also passes the durable garbage collection time to the engine, which may then drop state that is no longer
    /// readable.
    pub fn persisted(&self) -> Result<u64> {
        let state = self.engine.get_persisted(Family::Meta, &key::state(self.keyspace))?;
        let Some(state) = decode_state(state.as_deref())? else { return Ok(0) };

        // Use the durable GC time, not the applied one: after a crash the log is replayed from the durable state, and
        // the replayed commands must find the rows that they read the first time.
        let durable_gc = Hlc(state.gc_hlc);
        let applied_gc = Hlc(self.state.gc_hlc);
        assert!(
            durable_gc <= applied_gc,
            "INV-S7: the persisted GC time {durable_gc} is after the applied GC time {applied_gc}"
        );
        if durable_gc > Hlc(0) {
            self.engine.set_gc_time(self.keyspace, durable_gc);
        }

        // Co-located shards share this log, so a split of any of them can hold back its truncation.
        let mut persisted = state.applied;
        let colocated_shards = read_colocated(self.engine.as_ref(), self.keyspace)?
            .into_iter()
            .map(|colocated_shard| colocated_shard.keyspace);
        for keyspace in colocated_shards.chain([self.keyspace]) {
            let retained_after = split::log_retained_after(self.engine.as_ref(), keyspace)?;
            persisted = retained_after.map_or(persisted, |index| index.min(persisted));
        }
        Ok(persisted)
    }

    /// Applies the commands of the committed entry at `index` and returns their outcomes, which are the same on every
    /// replica.
    ///
    /// An entry without commands (a new leader's first entry) only advances the applied index.
    ///
    /// # Errors
    /// Any error stops the shard. The entry is never skipped, because a newer binary or a healthy disk may be able to
    /// apply it.
    pub fn apply(&mut self, index: u64, commands: &[&[u8]]) -> Result<Vec<Outcome>> {
        self.apply_all([(index, commands)])
    }

    /// Applies consecutive committed entries in one write and returns the outcomes of all their commands.
    ///
    /// # Errors
    /// See [`Shard::apply`]. On error, none of the entries is applied.
    pub fn apply_all<'c>(&mut self, entries: impl IntoIterator<Item = (u64, &'c [&'c [u8]])>) -> Result<Vec<Outcome>> {
        let mut batch = WriteBatch::default();
        let outcomes = self.stage(entries, &mut batch)?;
        self.engine.write(batch)?;
        Ok(outcomes)
    }

    /// Calls [`Group::stage`] for a shard that is alone in its group, and returns the outcome of each command.
    ///
    /// # Errors
    /// See [`Shard::apply`]. On error, nothing is added to `batch`. A failure to write `batch` also stops the shard.
    pub fn stage<'c>(
        &mut self,
        entries: impl IntoIterator<Item = (u64, &'c [&'c [u8]])>,
        batch: &mut WriteBatch,
    ) -> Result<Vec<Outcome>> {
        let staged = Group::new(ShardId(self.state.shard), &mut *self).stage(entries, batch);
        // A failed apply batch holds partial changes. Discard it, so that they are never written.
        staged.map(|(outcomes, _)| outcomes).inspect_err(|_| self.pending_batch = None)
    }

    /// Returns the shard's apply batch, creating it on first use.
    fn pending_batch(&mut self) -> Result<&mut ApplyBatch> {
        if self.pending_batch.is_none() {
            self.pending_batch = Some(Box::new(ApplyBatch::first(self)?));
        }
        Ok(self.pending_batch.as_mut().expect("the apply batch was just created"))
    }

    /// Enters the entry at `index`, if the shard has not yet. Returns whether its changes must be written before
    /// `item`.
    fn enter_for(&mut self, index: u64, item: &ApplyItem<'_>) -> Result<bool> {
        let bytes_max = self.staged_bytes_max;
        let batch = self.pending_batch()?;
        if batch.entered() != index {
            batch.enter(index);
        }
        Ok(batch.needs_write_before(item, bytes_max))
    }

    /// Evaluates the next command of the entry that the apply batch has entered.
    fn apply_command(&mut self, header: CommandHeader, item: ApplyItem<'_>) -> Result<Outcome> {
        self.pending_batch.as_mut().expect("an apply batch has entered the current entry").apply_command(
            header,
            item,
            &self.invited,
        )
    }

    /// Ends the current apply batch, adopts its state and appends its changes to `batch`.
    fn finish_batch(&mut self, within: Option<u64>, batch: &mut WriteBatch) -> Result<()> {
        let Some(written) = self.pending_batch.as_mut().and_then(|pending_batch| pending_batch.end(within)) else {
            return Ok(());
        };

        let StagedWrite { state, batch: mut changes, split } = written;
        if let Some((split, index)) = split {
            self.split_off(&split, index, &state, &mut changes)?;
        } else if let Some(copying) = &self.copying {
            // The copy may already have passed these rows, so the child needs the changes too.
            copying.mirror(self.keyspace, &mut changes);
        }

        self.state = state;
        self.publish_frozen();
        batch.append(changes);
        Ok(())
    }

    /// Returns the token range that the shard owns.
    pub fn range(&self) -> TokenRange {
        self.state.range.unwrap_or_default().into()
    }
}

/// Returns an empty chunk whose first event will follow `last_seq`.
fn new_chunk(id: u64, last_seq: u64) -> record::Chunk {
    record::Chunk { id, first_seq: last_seq + 1, last_seq, ..Default::default() }
}

/// Decodes a shard's state row. Fails if this binary does not support its format.
pub(crate) fn decode_state(bytes: Option<&[u8]>) -> Result<Option<record::ShardState>> {
    let Some(bytes) = bytes else { return Ok(None) };
    let state = record::ShardState::decode(bytes).map_err(|error| Error::row("shard state", error))?;
    if state.version > FORMAT_VERSION {
        return Err(Error::NewerFormat { subject: "shard state", found: state.version, supported: FORMAT_VERSION });
    }
    if state.version < FORMAT_VERSION_INITIAL {
        return Err(Error::OlderFormat {
            subject: "shard state",
            found: state.version,
            supported: FORMAT_VERSION_INITIAL,
        });
    }
    Ok(Some(state))
}

/// Reads the state of the shard in `keyspace`, or `None` if the keyspace is empty.
pub(crate) fn read_state(reader: &dyn crate::engine::Reader, keyspace: Keyspace) -> Result<Option<record::ShardState>> {
    decode_state(reader.get(Family::Meta, &key::state(keyspace))?.as_deref())
}

/// Reads the token range of the shard in `keyspace`, or `None` if the keyspace is empty.
pub fn range_in(reader: &dyn crate::engine::Reader, keyspace: Keyspace) -> Result<Option<TokenRange>> {
    Ok(read_state(reader, keyspace)?.map(|state| state.range.unwrap_or_default().into()))
}

/// Reads the applied index of the shard in `keyspace`, or 0 if the keyspace is empty.
pub fn applied_in(reader: &dyn crate::engine::Reader, keyspace: Keyspace) -> Result<u64> {
    Ok(read_state(reader, keyspace)?.map_or(0, |state| state.applied))
}

pub(crate) fn rejected(reason: Reason, limit: u64, detail: String) -> Outcome {
    let rejection = Rejection { reason: reason.into(), limit, detail, ..Default::default() };
    Outcome { result: Some(outcome::Result::Rejected(rejection)) }
}

/// Returns the outcome for a command that reached the wrong shard or group. The caller should route it again and retry.
pub fn wrong_shard(detail: String) -> Outcome {
    rejected(Reason::Reroute, 0, detail)
}

pub(crate) fn done(changed: bool) -> Outcome {
    Outcome { result: Some(outcome::Result::Done(Done { changed })) }
}

/// Decodes a row that holds a protobuf message.
pub(crate) fn decoded<M: Message + Default>(subject: &'static str, row: Option<Vec<u8>>) -> Result<Option<M>> {
    row.map(|row| M::decode(row.as_slice()).map_err(|error| Error::row(subject, error))).transpose()
}

pub(crate) fn registered(at: Hlc) -> Outcome {
    Outcome { result: Some(outcome::Result::Registered(Registered { registered_at: at.0 })) }
}
