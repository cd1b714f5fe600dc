//! The state machine of one shard: [`Shard::apply`] takes committed commands in log order.
//!
//! Deterministic: what apply writes and answers depends on the shard's state and the commands alone, so that replicas at
//! the same index hold the same content (P5). Commands take effect one after the other; those of an entry, and of
//! entries that are applied together, are written together: their effects, their outcomes for deduplication and how far
//! the log is applied are one atomic write (INV-S2), so that a command takes effect once however often the node crashes.
//! A command that does not fit the state is *rejected*, equally everywhere; anything else that goes wrong stops the shard.

mod apply_batch;
mod cell_ops;
mod cells;
mod checksum;
mod colocated;
mod erasure;
mod event_ids;
mod events;
mod families;
mod group;
mod merge;
mod producers;
mod properties;
mod rollups;
mod split;
mod write_stats;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use galoo_proto::{
    Hlc, Keyspace, ShardId, TokenRange,
    command::{Outcome, Registered, Rejection, outcome, rejection::Reason},
    record,
};
use prost::Message;

use self::{
    apply_batch::{ApplyBatch, ApplyItem, StagedWrite},
    merge::JoiningShards,
    split::SplitCopy,
};
pub use self::{
    checksum::Checksum,
    colocated::{ColocatedShard, address, addressee, read_colocated},
    group::{Group, Shards},
    merge::{is_frozen_for_merge, joiner, may_replace},
    split::{Child, keyspace_of_child, read_children as children_in},
    write_stats::WriteStats,
};
pub(crate) use self::{
    families::read_families,
    producers::{unfold as outcomes_of_run, unpack as unpack_producers},
    properties::{read_declared, read_properties},
};
use crate::{
    Error, Result,
    engine::{Engine, Family, WriteBatch},
    key,
    segment::SegmentFiles,
};

/// The newest format of [`galoo_proto::command::Command`] and of the shard state that this version knows.
pub const FORMAT_VERSION: u32 = 10;
/// The oldest format of the shard state that this version reads: before it, sketches of distinct players were smaller.
const FORMAT_VERSION_MIN: u32 = 7;

/// Bytes that entries leave to write at which they are written, if need be between two commands of an entry: deletions and
/// changes of lists leave far more than they bring.
pub const STAGED_BYTES_MAX: usize = 32 << 20;

/// Apply looks into several of these for each command: their hash is quick, and has a seed of its own.
type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// One replica's shard, owned by the thread that applies.
pub struct Shard {
    engine: Arc<dyn Engine>,
    keyspace: Keyspace,
    /// As it was last staged.
    state: record::ShardState,
    /// What it begins with where its keyspace is empty.
    first_range: TokenRange,
    /// There is none until the log has something for it.
    pending_batch: Option<Box<ApplyBatch>>,
    staged_bytes_max: usize,
    shared_range: Arc<SharedRange>,
    published: PublishedIndex,
    recent: Arc<WriteStats>,
    files: Arc<SegmentFiles>,
    /// A shard that is to be split off.
    copying: Option<SplitCopy>,
    /// Shards that were, and of which nobody was told.
    children: Vec<Child>,
    /// The first shard of its group, where that is another one: it is handed only what is for it.
    first: Option<ShardId>,
    invited: JoiningShards,
}

/// The tokens of a shard's players, for who reads beside the thread that applies: what is read is the shard's if it had the player
/// afterwards.
#[derive(Debug)]
pub struct SharedRange {
    start: u64,
    end: AtomicU64,
    frozen: AtomicBool,
}

impl SharedRange {
    /// The tokens.
    pub fn get(&self) -> TokenRange {
        TokenRange { start: self.start, end: self.end.load(Ordering::Acquire) }
    }

    /// Whether the shard stands still to join another group, or has joined it: what is written to it since is not seen through this.
    pub fn is_frozen(&self) -> bool {
        self.frozen.load(Ordering::Acquire)
    }
}

/// An applied index that is shown to other threads for as long as its shard is open.
#[derive(Default)]
struct PublishedIndex(Arc<AtomicU64>);

impl Drop for PublishedIndex {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Release);
    }
}

impl Shard {
    /// Opens the shard in a keyspace, and makes it there, with the players of a range, when the keyspace is empty.
    pub fn open(
        engine: Arc<dyn Engine>,
        files: Arc<SegmentFiles>,
        keyspace: Keyspace,
        shard: ShardId,
        game: galoo_proto::GameId,
        range: TokenRange,
    ) -> Result<Self> {
        let known = read_state(engine.as_ref(), keyspace)?;
        Self::of_state(engine, files, ColocatedShard { shard, keyspace, range }, game, known)
    }

    /// As [`Shard::open`], with the state that was read in its keyspace.
    fn of_state(
        engine: Arc<dyn Engine>,
        files: Arc<SegmentFiles>,
        ColocatedShard { shard, keyspace, range }: ColocatedShard,
        game: galoo_proto::GameId,
        known: Option<record::ShardState>,
    ) -> Result<Self> {
        let was_split = known.is_some_and(|state| state.split.is_some());
        let children = if was_split { split::read_children(engine.as_ref(), keyspace)? } else { Vec::new() };
        let state = match known {
            Some(state) if state.shard == shard.0 => state,
            Some(state) => {
                let reason = format!("{keyspace} contains {}, expected {shard}", ShardId(state.shard));
                return Err(Error::row("shard state", reason));
            }
            None => record::ShardState {
                version: FORMAT_VERSION,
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
            first: None,
            invited: JoiningShards::default(),
        })
    }

    /// The same shard, on the state in another keyspace. What was copied for one that is to be split off is removed.
    pub fn moved(&mut self, keyspace: Keyspace) -> Result<Self> {
        self.stop_copying()?;
        let (shard, game) = (ShardId(self.state.shard), galoo_proto::GameId(self.state.game));
        Self::open(self.engine.clone(), self.files.clone(), keyspace, shard, game, self.first_range)
    }

    /// Writes when so many bytes are staged, instead of [`STAGED_BYTES_MAX`].
    pub fn with_staged_bytes_max(self, staged_bytes_max: usize) -> Self {
        Self { staged_bytes_max, ..self }
    }

    /// Log index of the last applied command.
    pub fn applied(&self) -> u64 {
        self.state.applied
    }

    /// Stamp of the last applied command.
    pub fn hlc(&self) -> Hlc {
        Hlc(self.state.hlc)
    }

    /// The keyspace that holds the shard's data.
    pub fn keyspace(&self) -> Keyspace {
        self.keyspace
    }

    /// The shard's state as of the last applied command.
    pub fn state(&self) -> &record::ShardState {
        &self.state
    }

    /// The tokens of its players, as it changes: before what changes with it can be read.
    pub fn shared_range(&self) -> Arc<SharedRange> {
        self.shared_range.clone()
    }

    /// Says that all that it has staged is written.
    pub fn publish(&self) {
        self.published.0.store(self.state.applied, Ordering::Release);
    }

    /// How far its log was applied when that was last [said](Self::publish), as it grows; 0 before, and once it is closed.
    pub fn published(&self) -> Arc<AtomicU64> {
        self.published.0.clone()
    }

    /// What is written to it, as it grows.
    pub fn recent(&self) -> &Arc<WriteStats> {
        &self.recent
    }

    /// Log index up to which the log may be cut: its effect survives a crash, and no other node needs what is before it to make a shard
    /// that was split off. State that nobody can read any more since then may go.
    pub fn persisted(&self) -> Result<u64> {
        let state = self.engine.get_persisted(Family::Meta, &key::state(self.keyspace))?;
        let Some(state) = decode_state(state.as_deref())? else { return Ok(0) };
        let (may_go, passed) = (Hlc(state.gc_hlc), Hlc(self.state.gc_hlc));
        assert!(may_go <= passed, "INV-S7: the persisted GC time {may_go} is after the applied GC time {passed}");
        if may_go > Hlc(0) {
            self.engine.set_gc_time(self.keyspace, may_go);
        }
        let mut persisted = state.applied;
        let colocated_shards = read_colocated(self.engine.as_ref(), self.keyspace)?
            .into_iter()
            .map(|colocated_shard| colocated_shard.keyspace);
        for keyspace in colocated_shards.chain([self.keyspace]) {
            let kept = split::kept_before(self.engine.as_ref(), keyspace)?;
            persisted = kept.map_or(persisted, |index| index.min(persisted));
        }
        Ok(persisted)
    }

    /// Applies the commands of the committed entry at `index` and returns their outcomes, equal on every replica.
    ///
    /// An entry without commands (a new leader's first one) only moves the index.
    ///
    /// # Errors
    /// Any error stops the shard: the entry may be read by a later version or on a healthy disk, never skipped.
    pub fn apply(&mut self, index: u64, commands: &[&[u8]]) -> Result<Vec<Outcome>> {
        self.apply_all([(index, commands)])
    }

    /// Applies committed entries that follow each other, in one write, and returns the outcomes of all their commands.
    ///
    /// # Errors
    /// As [`Shard::apply`]; then none of the entries is applied.
    pub fn apply_all<'c>(&mut self, entries: impl IntoIterator<Item = (u64, &'c [&'c [u8]])>) -> Result<Vec<Outcome>> {
        let mut batch = WriteBatch::default();
        let outcomes = self.stage(entries, &mut batch)?;
        self.engine.write(batch)?;
        Ok(outcomes)
    }

    /// Calls [`Group::stage`] for a shard that is alone in its group, and returns the outcome of each command.
    ///
    /// # Errors
    /// As [`Shard::apply`]; then nothing is added to the batch. A batch that is not written stops the shard too.
    pub fn stage<'c>(
        &mut self,
        entries: impl IntoIterator<Item = (u64, &'c [&'c [u8]])>,
        batch: &mut WriteBatch,
    ) -> Result<Vec<Outcome>> {
        let staged = Group::new(ShardId(self.state.shard), &mut *self).stage(entries, batch);
        staged.map(|(outcomes, _)| outcomes).inspect_err(|_| self.pending_batch = None)
    }

    fn pending_batch(&mut self) -> Result<&mut ApplyBatch> {
        if self.pending_batch.is_none() {
            self.pending_batch = Some(Box::new(ApplyBatch::first(self)?));
        }
        Ok(self.pending_batch.as_mut().expect("the apply batch was just created"))
    }

    /// Works out the next command of the entry that its turn has entered.
    fn take(&mut self, hlc: Hlc, order: ApplyItem<'_>) -> Result<Outcome> {
        self.pending_batch.as_mut().expect("an apply batch has entered the current entry").take(
            hlc,
            order,
            &self.invited,
        )
    }

    /// Goes on from what its turn leaves, and puts that behind what is in the batch.
    fn finish_batch(&mut self, within: Option<u64>, batch: &mut WriteBatch) -> Result<()> {
        let Some(written) = self.pending_batch.as_mut().and_then(|pending_batch| pending_batch.end(within)) else {
            return Ok(());
        };
        let StagedWrite { state, batch: mut changes, split } = written;
        if let Some((split, index)) = split {
            self.split_off(&split, index, &state, &mut changes)?;
        } else if let Some(copying) = &self.copying {
            copying.follow(self.keyspace, &mut changes);
        }
        self.state = state;
        self.show_frozen();
        batch.append(changes);
        Ok(())
    }

    /// The tokens of its players.
    pub fn range(&self) -> TokenRange {
        self.state.range.unwrap_or_default().into()
    }
}

fn new_chunk(id: u64, last_seq: u64) -> record::Chunk {
    record::Chunk { id, first_seq: last_seq + 1, last_seq, ..Default::default() }
}

pub(crate) fn decode_state(bytes: Option<&[u8]>) -> Result<Option<record::ShardState>> {
    let Some(bytes) = bytes else { return Ok(None) };
    let state = record::ShardState::decode(bytes).map_err(|error| Error::row("shard state", error))?;
    if state.version > FORMAT_VERSION {
        return Err(Error::NewerFormat { what: "shard state", found: state.version, known: FORMAT_VERSION });
    }
    if state.version < FORMAT_VERSION_MIN {
        return Err(Error::OlderFormat { what: "shard state", found: state.version, known: FORMAT_VERSION_MIN });
    }
    Ok(Some(state))
}

/// Reads the state of the shard in a keyspace; `None` when the keyspace is empty.
pub(crate) fn read_state(reader: &dyn crate::engine::Reader, keyspace: Keyspace) -> Result<Option<record::ShardState>> {
    decode_state(reader.get(Family::Meta, &key::state(keyspace))?.as_deref())
}

/// The tokens of the shard in a keyspace; `None` when the keyspace is empty.
pub fn range_in(reader: &dyn crate::engine::Reader, keyspace: Keyspace) -> Result<Option<TokenRange>> {
    Ok(read_state(reader, keyspace)?.map(|state| state.range.unwrap_or_default().into()))
}

/// How far the log is applied of the shard in a keyspace; 0 when the keyspace is empty.
pub fn applied_in(reader: &dyn crate::engine::Reader, keyspace: Keyspace) -> Result<u64> {
    Ok(read_state(reader, keyspace)?.map_or(0, |state| state.applied))
}

fn rejected(reason: Reason, limit: u64, detail: String) -> Outcome {
    let rejection = Rejection { reason: reason.into(), limit, detail, ..Default::default() };
    Outcome { result: Some(outcome::Result::Rejected(rejection)) }
}

/// What a command is answered whose shard is not where it came: it is to be asked for again.
pub fn wrong_shard(detail: String) -> Outcome {
    rejected(Reason::Reroute, 0, detail)
}

fn registered(at: Hlc) -> Outcome {
    Outcome { result: Some(outcome::Result::Registered(Registered { registered_at: at.0 })) }
}
