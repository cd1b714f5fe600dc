//! A consistent read-only view of a shard, across its chunks and segments.
//!
//! A view holds an engine snapshot, which includes the records that locate every event. An event is therefore read from
//! either its chunk or its segment, never from both or neither (INV-S4). Scans go through
//! [`View::source_batches`], one [`Source`] at a time: SQL, scans in sequence order and checksums differ only in the
//! columns and the order that they request. Reads of a few players prefer [row files](crate::row_file) (`timeline`).

pub(crate) mod size;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use galoo_proto::{
    ChunkId, Hlc, Keyspace, NodeId, RollupId, Seq, ShardId, Token, TokenRange, record,
    rollup::Rollup,
    value::{FamilyDefinition, PropertyDeclarations},
};
use prost::Message;

pub use self::size::DivisibleSize;
pub(crate) use crate::events::read::sequence::{event_rows, stored_events};
use crate::{
    Error, Result,
    alias::{Attribution, moved::LaterMoves},
    chunk::index::{ChunkIndexes, IndexedChunk},
    deletion::Deletions,
    engine::{Direction, Family, Reader, WriteBatch, bounded::BoundedReader, combined::CombinedReader},
    erasure::Erasures,
    key,
    rollup::read::remote::RemoteFolds,
    row_file::{RowFile, Visibility},
    scan::{EventFilter, ReadKind, ReadStats, Step},
    segment::{SegmentFile, SegmentFiles},
    shard,
};
pub use crate::{
    events::read::{
        batches::{BATCH_ROWS_MAX, Batches},
        catalog::{Catalog, CatalogEntry, KindCounts},
        player::PlayerPage,
        sequence::Events,
        timeline::position_of,
    },
    features::job::read::{JobCells, JobCursor, JobRows},
    state::read::{
        cells::{CellQuery, PageBounds, RowCells, StateScan, newest, stored_cells},
        history::{HistoryPage, HistoryQuery},
        rollback::RollbackPlan,
        row_columns::{ROW_SECTIONS, RowColumn},
        row_filter::{Ids, RowFilter},
        rows::FamilyPage,
        sparse::SparseRanges,
        transactions::is_locked,
        values::ValueBuilder,
    },
};

/// A contiguous range of a shard's events by sequence number: a chunk or a segment.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// Runs in the chunks column family.
    Chunk(record::Chunk),
    /// A Parquet file, or only a record if all of its events were dropped.
    Segment(Arc<record::Segment>),
}

impl Source {
    /// The source's first sequence number.
    pub fn first_seq(&self) -> Seq {
        match self {
            Self::Chunk(chunk) => Seq(chunk.first_seq),
            Self::Segment(segment) => Seq(segment.first_seq),
        }
    }

    /// The source's last sequence number.
    pub fn last_seq(&self) -> Seq {
        match self {
            Self::Chunk(chunk) => Seq(chunk.last_seq),
            Self::Segment(segment) => Seq(segment.last_seq),
        }
    }

    /// Returns the number of stored events.
    pub fn rows(&self) -> u64 {
        match self {
            Self::Chunk(chunk) => chunk.last_seq + 1 - chunk.first_seq,
            Self::Segment(segment) => segment.rows,
        }
    }

    /// Returns the number of events that compaction has dropped from the source.
    pub(crate) fn gone(&self) -> u64 {
        match self {
            Self::Chunk(_) => 0,
            Self::Segment(segment) => segment.gone,
        }
    }

    /// Returns the stored size in bytes: a chunk's uncompressed events, or a segment's file.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Chunk(chunk) => chunk.bytes,
            Self::Segment(segment) => segment.file_bytes,
        }
    }

    /// Returns the minimum and maximum event times, in Unix milliseconds.
    pub fn times(&self) -> (i64, i64) {
        match self {
            Self::Chunk(chunk) => (chunk.time_min_ms, chunk.time_max_ms),
            Self::Segment(segment) => (segment.time_min_ms, segment.time_max_ms),
        }
    }

    /// Returns the mean in-memory size of an event, in bytes.
    pub(crate) fn event_bytes_mean(&self) -> u64 {
        let bytes = match self {
            Self::Chunk(chunk) => chunk.bytes,
            Self::Segment(segment) => segment.event_bytes,
        };
        // Add an allowance for the event's fixed-size fields.
        bytes / self.rows().max(1) + 64
    }

    /// Returns whether the source's sequence, time and token bounds overlap `filter`.
    pub(crate) fn may_match(&self, filter: &EventFilter) -> bool {
        if self.rows() == 0 || self.last_seq().0 < *filter.seqs.start() || *filter.seqs.end() < self.first_seq().0 {
            return false;
        }

        let (first, last) = self.times();
        let may_hold = |segment: &record::Segment| {
            let tokens = segment.token_min..=segment.token_max;
            let holds = |player: &String| tokens.contains(&Token::of(player).0);
            filter.tokens.meets(&tokens) && filter.players.as_ref().is_none_or(|players| players.iter().any(holds))
        };
        filter.overlaps(first, last)
            && match self {
                // A chunk's record has no token bounds.
                Self::Chunk(_) => true,
                Self::Segment(segment) => may_hold(segment),
            }
    }
}

/// The location of a shard that is read through a read snapshot on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteLocation {
    /// The node that holds the read snapshot.
    pub node: NodeId,
    /// The read snapshot's id on that node.
    pub snapshot_id: u64,
    /// The shard's keyspace on that node.
    pub keyspace: Keyspace,
    /// Whether that node has this node's release and architecture, so that it executes and hashes alike.
    pub is_same_build: bool,
}

/// A callback that decides whether a long-running operation continues. It may block to throttle the operation.
pub type CancelCheck = Arc<dyn Fn() -> Step + Send + Sync>;

/// The rollup definitions that a view has read.
#[derive(Default)]
pub(crate) struct CachedRollups {
    all: OnceLock<Arc<[Rollup]>>,
    /// The first definition that was requested individually. Most reads use only one of the shard's rollups.
    pub(crate) first: OnceLock<Box<Rollup>>,
    corrections: Mutex<BTreeMap<RollupId, WriteBatch>>,
}

impl CachedRollups {
    /// Returns the pending [corrections](crate::rollup::maintain::corrections) that readers have computed.
    pub(crate) fn corrections(&self) -> MutexGuard<'_, BTreeMap<RollupId, WriteBatch>> {
        self.corrections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A shard's content at one applied index. Cheap to clone. The snapshot lives until the last clone is dropped.
#[derive(Clone)]
pub struct View {
    pub(crate) reader: Arc<dyn Reader>,
    pub(crate) keyspace: Keyspace,
    pub(crate) state: Arc<record::ShardState>,
    /// The read time. Values that expire at or before it are invisible.
    pub(crate) now: Hlc,
    /// The range of visible event times.
    pub(crate) times_ms: Range<i64>,
    /// The range of visible player tokens.
    pub(crate) tokens: TokenRange,
    /// The erasures that hide events from this view. `None` means the shard's stored erasures.
    pub(crate) hidden: Option<Arc<Erasures>>,
    pub(crate) erasures: Arc<OnceLock<Arc<Erasures>>>,
    pub(crate) attribution: Attribution,
    pub(crate) later_moves: Option<Arc<LaterMoves>>,
    /// Loaded on first use, because cell reads do not need them.
    pub(crate) sources: Arc<OnceLock<Vec<Source>>>,
    pub(crate) rollups: Arc<CachedRollups>,
    pub(crate) files: Arc<SegmentFiles>,
    pub(crate) indexes: Arc<ChunkIndexes>,
    pub(crate) sparse: Arc<SparseRanges>,
    pub(crate) cancel_check: Option<CancelCheck>,
    pub(crate) reads: Option<Arc<ReadStats>>,
    pub(crate) remote_location: Option<RemoteLocation>,
    pub(crate) remote_folds: Option<Arc<dyn RemoteFolds>>,
}

impl View {
    /// Opens the shard of a keyspace as of a snapshot.
    ///
    /// Returns `None` when the keyspace is empty.
    pub fn open(reader: Arc<dyn Reader>, keyspace: Keyspace, files: Arc<SegmentFiles>) -> Result<Option<Self>> {
        let Some(state) = shard::read_state(reader.as_ref(), keyspace)? else { return Ok(None) };
        Ok(Some(Self {
            reader,
            keyspace,
            now: Hlc(state.hlc),
            times_ms: state.events_from_ms..i64::MAX,
            tokens: state.range.unwrap_or_default().into(),
            state: Arc::new(state),
            hidden: None,
            erasures: Arc::default(),
            attribution: Attribution::Merged,
            later_moves: None,
            sources: Arc::default(),
            rollups: Arc::default(),
            files,
            indexes: Arc::default(),
            sparse: Arc::default(),
            cancel_check: None,
            reads: None,
            remote_location: None,
            remote_folds: None,
        }))
    }

    /// Sets a cancellation check that runs before each source and each batch of events.
    ///
    /// When it cancels, event reads through this view and its clones fail with [`Error::Cancelled`].
    #[must_use]
    pub fn with_cancel_check(self, cancel_check: CancelCheck) -> Self {
        Self { cancel_check: Some(cancel_check), ..self }
    }

    /// Counts the event reads of this view and its clones in `reads`.
    #[must_use]
    pub fn counting(self, reads: Arc<ReadStats>) -> Self {
        Self { reads: Some(reads), ..self }
    }

    /// Adds `more` to a read counter, if the view has statistics.
    pub(crate) fn count(&self, kind: ReadKind, more: usize) {
        if let Some(reads) = &self.reads {
            reads.count(kind, more);
        }
    }

    /// Runs the cancellation check, and returns [`Error::Cancelled`] if it cancels.
    pub(crate) fn check_cancelled(&self) -> Result<()> {
        match &self.cancel_check {
            Some(cancel_check) if cancel_check() == Step::Cancel => Err(Error::Cancelled),
            _ => Ok(()),
        }
    }

    /// Reports key ranges in which reads skip many dead rows to `sparse`.
    pub fn with_sparse(self, sparse: Arc<SparseRanges>) -> Self {
        Self { sparse, ..self }
    }

    /// Sets the read time, which determines which values have expired. It defaults to the HLC of the shard's last
    /// command, and is never earlier than that.
    pub fn at(self, now: Hlc) -> Self {
        Self { now: now.max(self.hlc()), ..self }
    }

    /// Returns copies of `views` whose reads fail with [`Error::Cancelled`] before they have together done much work.
    ///
    /// Returns `None` unless the views are local.
    pub fn bounded(views: &[Self]) -> Option<Arc<[Self]>> {
        if views.iter().any(|view| view.remote_location.is_some()) {
            return None;
        }
        let reader: Arc<dyn Reader> = Arc::new(BoundedReader::new(CombinedReader::of(views)?));
        Some(views.iter().map(|view| Self { reader: reader.clone(), ..view.clone() }).collect())
    }

    /// Records that the shard is on another node, so that callers can push work down to it.
    #[must_use]
    pub fn of(self, remote_location: RemoteLocation) -> Self {
        Self { remote_location: Some(remote_location), ..self }
    }

    /// Returns the shard's remote location, or `None` if it is on this node.
    pub fn remote_location(&self) -> Option<RemoteLocation> {
        self.remote_location
    }

    /// Makes rollup reads fold unmaterialized events on the node that has the shard.
    #[must_use]
    pub fn folded_by(self, folds: Arc<dyn RemoteFolds>) -> Self {
        Self { remote_folds: Some(folds), ..self }
    }

    pub(crate) fn remote_folds(&self) -> Option<&dyn RemoteFolds> {
        self.remote_folds.as_deref()
    }

    /// Uses a shared cache of chunk indexes. By default, a view and its clones have their own.
    pub fn with_indexes(self, indexes: Arc<ChunkIndexes>) -> Self {
        Self { indexes, ..self }
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        ShardId(self.state.shard)
    }

    /// The shard's state as of the snapshot.
    pub fn state(&self) -> &record::ShardState {
        &self.state
    }

    /// The keyspace that holds the shard.
    pub fn keyspace(&self) -> Keyspace {
        self.keyspace
    }

    /// See [`Reader::columns_stamp`].
    pub fn columns_stamp(&self) -> Option<u64> {
        self.reader.columns_stamp(self.keyspace)
    }

    pub(crate) fn reader(&self) -> &dyn Reader {
        self.reader.as_ref()
    }

    pub(crate) fn snapshot(&self) -> &Arc<dyn Reader> {
        &self.reader
    }

    pub(crate) fn files(&self) -> &SegmentFiles {
        &self.files
    }

    /// Returns the filters of the shard's own reads.
    pub(crate) fn visibility(&self) -> Visibility {
        Visibility::of(&self.state)
    }

    /// Returns the shard's row files, unless the view has [filters of its own](Self::reading).
    pub(crate) fn row_files(&self) -> Option<Arc<[Arc<RowFile>]>> {
        self.hidden.is_none().then(|| self.files.rows().files(self.keyspace))
    }

    /// Describes a chunk, or a part that starts with a run, for its index.
    pub(crate) fn indexed<'v>(&'v self, chunk: &'v record::Chunk) -> IndexedChunk<'v> {
        IndexedChunk {
            reader: self.reader(),
            is_remote: self.remote_location.is_some(),
            keyspace: self.keyspace,
            chunk,
        }
    }

    /// Opens a segment's file. The file exists as long as the view can see its record, so a missing file is corruption.
    pub(crate) fn file(&self, segment: &record::Segment) -> Result<Arc<SegmentFile>> {
        let _pin = self.reader.pin()?;
        self.files.open(self.shard(), self.keyspace, segment)
    }

    /// Returns the object of a source that is a cold segment.
    pub(crate) fn cold_object(&self, source: &Source) -> Option<Arc<crate::segment::Object>> {
        match source {
            Source::Segment(segment) if segment.rows > 0 => {
                self.files.object(self.keyspace, galoo_proto::SegmentId(segment.id))
            }
            _ => None,
        }
    }

    /// Returns the HLC of the last command in the view.
    pub fn hlc(&self) -> Hlc {
        Hlc(self.state.hlc)
    }

    /// Returns a view that reads the stored events in `times_ms` and `tokens`, except those that `hidden` hides.
    pub(crate) fn reading(&self, times_ms: Range<i64>, tokens: TokenRange, hidden: Arc<Erasures>) -> Self {
        Self { times_ms, tokens, hidden: Some(hidden), ..self.clone() }
    }

    /// Returns a view that shows another form of the events that have moved from an alias to its player.
    #[must_use]
    pub fn attributed(&self, attribution: Attribution) -> Self {
        Self { attribution, ..self.clone() }
    }

    pub(crate) fn attribution(&self) -> Attribution {
        self.attribution
    }

    pub(crate) fn ignoring(&self, later_moves: Arc<LaterMoves>) -> Self {
        Self { later_moves: Some(later_moves), ..self.clone() }
    }

    pub(crate) fn later_moves(&self) -> Option<&LaterMoves> {
        self.later_moves.as_deref()
    }

    /// Returns whether the view has [filters of its own](Self::reading), which may omit some erasures.
    pub(crate) fn may_show_erased(&self) -> bool {
        self.hidden.is_some() && self.state.erased_hlc > 0
    }

    /// Returns the range of player tokens that the shard owns.
    pub fn range(&self) -> TokenRange {
        self.state.range.unwrap_or_default().into()
    }

    /// Returns whether a source may hold events of players that a split has moved to another shard.
    pub(crate) fn holds_others(&self, source: &Source) -> bool {
        self.state.split.is_some_and(|split| source.first_seq().0 <= split.seq)
            && source.rows() > 0
            && match source {
                Source::Chunk(_) => true,
                Source::Segment(segment) => !self.tokens.holds(&(segment.token_min..=segment.token_max)),
            }
    }

    /// Returns whether two views of the same snapshot see the same events.
    pub(crate) fn reads_as(&self, other: &Self) -> bool {
        self.times_ms == other.times_ms
            && self.tokens == other.tokens
            && self.hidden == other.hidden
            && (self.attribution == other.attribution || !self.state.has_aliases)
    }

    /// Returns the erased players and the deletions whose events the shard may still store.
    pub fn erasures(&self) -> Result<Arc<Erasures>> {
        if let Some(cached) = self.erasures.get() {
            return Ok(cached.clone());
        }

        // Most shards have never erased a player.
        let none = self.state.erased_hlc == 0;
        let read = if none { Erasures::default() } else { Erasures::read(self.reader.as_ref(), self.keyspace)? };
        let read = read.with_deletions(self.deletions()?);
        Ok(self.erasures.get_or_init(|| Arc::new(read)).clone())
    }

    /// Returns the deleted events that the shard may still store.
    pub(crate) fn deletions(&self) -> Result<Option<Arc<Deletions>>> {
        match self.erasures.get() {
            _ if self.state.deleted_hlc == 0 => Ok(None),
            Some(cached) => Ok(cached.deletions().cloned()),
            None => Ok(Deletions::read(self.reader.as_ref(), self.keyspace)?.map(Arc::new)),
        }
    }

    /// Returns the HLC of the last command that deleted events.
    pub fn deleted(&self) -> Hlc {
        Hlc(self.state.deleted_hlc)
    }

    /// Returns the HLC of the last erasure or deletion.
    pub fn last_hidden(&self) -> Hlc {
        self.erased().max(self.deleted())
    }

    /// Returns the HLC of the last erasure command.
    pub fn erased(&self) -> Hlc {
        Hlc(self.state.erased_hlc)
    }

    /// Returns the view's erasures and moves, if they may hide any event of the source that passes `filter`.
    pub(crate) fn hidden_in(&self, source: &Source, filter: &EventFilter) -> Result<Option<Arc<Erasures>>> {
        let hidden = self.hidden.clone().map_or_else(|| self.erasures(), Ok)?;
        let any = match source {
            Source::Chunk(chunk) => hidden.may_hide_in_chunk(chunk),
            Source::Segment(segment) => hidden.may_hide_in_segment(segment),
        };
        let hidden = any.then_some(hidden);
        let Some(moved) = self.hidden_by_moves(source, filter)? else { return Ok(hidden) };
        Ok(Some(Arc::new(hidden.map(Arc::unwrap_or_clone).unwrap_or_default().with_moved(moved))))
    }

    /// Returns whether all of a source's events are within the view's time range.
    pub(crate) fn is_in_time(&self, source: &Source) -> bool {
        let (first_ms, last_ms) = source.times();
        first_ms >= self.times_ms.start && (last_ms < self.times_ms.end || self.times_ms.end == i64::MAX)
    }

    /// Returns whether every event of a source is known to be visible.
    pub(crate) fn reads_all_of(&self, source: &Source) -> Result<bool> {
        Ok(self.is_in_time(source)
            && !self.holds_others(source)
            && self.hidden_in(source, &EventFilter::default())?.is_none())
    }

    /// Returns the shard's chunks and segments in sequence order.
    pub fn sources(&self) -> Result<&[Source]> {
        if let Some(cached) = self.sources.get() {
            return Ok(cached);
        }

        let mut sources = Vec::new();
        for segment in read_segments(self.reader.as_ref(), self.keyspace)? {
            sources.push(Source::Segment(Arc::new(segment)));
        }
        for chunk in read_chunks(self.reader.as_ref(), self.keyspace)? {
            sources.push(Source::Chunk(chunk));
        }
        // The open chunk has no record of its own. It is part of the shard's state.
        sources.extend(self.state.open.filter(|open| open.first_seq <= open.last_seq).map(Source::Chunk));
        sources.sort_by_key(Source::first_seq);

        // The sources must cover every sequence number exactly once. A gap would silently lose events and an overlap
        // would repeat them.
        let mut next = 1;
        for source in &sources {
            assert!(source.first_seq().0 == next, "INV-S4: source at {} follows #{}", source.first_seq(), next - 1);
            let span = source.last_seq().0 + 1 - next;
            assert!(
                source.rows() + source.gone() == span,
                "INV-S4: source at #{next} has {} of {span} events",
                source.rows()
            );
            next += span;
        }
        let last = self.state.last_seq;
        assert!(next == last + 1, "INV-S4: sources end at #{}, but the shard ends at #{last}", next - 1);

        Ok(self.sources.get_or_init(|| sources))
    }

    /// Returns the sources with events after `seq`, in sequence order.
    pub(crate) fn sources_after(&self, seq: Seq) -> Result<Vec<Source>> {
        match self.state.open {
            _ if self.state.last_seq <= seq.0 => Ok(Vec::new()),
            // Only the open chunk qualifies, so skip reading the other records.
            Some(open) if open.first_seq <= seq.0 + 1 => Ok(vec![Source::Chunk(open)]),
            _ => Ok(self.sources()?.iter().filter(|source| source.last_seq() > seq).cloned().collect()),
        }
    }

    /// Returns whether a source is the open chunk, which can still receive events.
    pub(crate) fn grows(&self, source: &Source) -> bool {
        let open = self.state.open.map_or(0, |open| open.id);
        matches!(source, Source::Chunk(chunk) if chunk.id == open)
    }

    /// Returns the shard's copy of a rollup's definition.
    pub fn rollup(&self, id: RollupId) -> Result<Option<Rollup>> {
        // For a remote shard, fetch all definitions in one request.
        if self.rollups.all.get().is_some() || self.remote_location.is_some() {
            return Ok(self.rollups()?.iter().find(|rollup| rollup.id == id.0).cloned());
        }

        if let Some(cached) = self.rollups.first.get().filter(|cached| cached.id == id.0) {
            return Ok(Some(Rollup::clone(cached)));
        }
        let Some(row) = self.reader.get(Family::Meta, &key::rollup(self.keyspace, id))? else { return Ok(None) };
        let rollup = Rollup::decode(row.as_slice()).map_err(|error| Error::row("rollup", error))?;
        self.rollups.first.get_or_init(|| Box::new(rollup.clone()));
        Ok(Some(rollup))
    }

    /// Returns the definitions of the shard's rollups, ordered by id.
    pub fn rollups(&self) -> Result<Arc<[Rollup]>> {
        if let Some(cached) = self.rollups.all.get() {
            return Ok(cached.clone());
        }

        let rollups = read_rollups(self.reader(), self.keyspace)?;
        Ok(self.rollups.all.get_or_init(|| rollups.into()).clone())
    }

    /// Returns the shard's copy of the cell family definitions, by name.
    pub fn families(&self) -> Result<BTreeMap<String, FamilyDefinition>> {
        shard::read_families(self.reader.as_ref(), self.keyspace)
    }

    /// All properties of the shard's events, by name.
    pub fn properties(&self) -> Result<BTreeMap<String, record::Property>> {
        Ok(shard::read_properties(self.reader.as_ref(), self.keyspace)?.into_iter().collect())
    }

    /// Returns the shard's copy of the property declarations.
    pub fn declared(&self) -> Result<PropertyDeclarations> {
        shard::read_declared(self.reader.as_ref(), self.keyspace)
    }

    /// Returns the ids of a group's registered producers, in order.
    pub fn registered_producers(&self, group: &str) -> Result<Vec<String>> {
        let range = key::sources(self.keyspace, group);
        let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let mut producers = Vec::new();
        while let Some((key, _)) = rows.next()? {
            producers.push(key::source_producer(key)?);
        }
        Ok(producers)
    }
}

/// Reads the definitions of all rollups, ordered by id.
pub(crate) fn read_rollups(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<Rollup>> {
    let range = key::rollups(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut rollups = Vec::new();
    while let Some((_, value)) = rows.next()? {
        rollups.push(Rollup::decode(value).map_err(|error| Error::row("rollup", error))?);
    }
    Ok(rollups)
}

/// Reads the records of all sealed chunks that are not yet in a segment.
pub(crate) fn read_chunks(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<record::Chunk>> {
    let range = key::chunks(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut chunks = Vec::new();
    while let Some((_, value)) = rows.next()? {
        chunks.push(record::Chunk::decode(value).map_err(|error| Error::row("chunk", error))?);
    }
    Ok(chunks)
}

/// Reads the records of all segments, ordered by id.
pub(crate) fn read_segments(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<record::Segment>> {
    let range = key::segments(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut segments = Vec::new();
    while let Some((_, value)) = rows.next()? {
        let segment = record::Segment::decode(value).map_err(|error| Error::row("segment", error))?;
        if segment.version > crate::segment::FORMAT_VERSION {
            let supported = crate::segment::FORMAT_VERSION;
            return Err(Error::NewerFormat { subject: "segment", found: segment.version, supported });
        }
        segments.push(segment);
    }
    Ok(segments)
}

impl Source {
    pub(crate) fn chunk_id(chunk: &record::Chunk) -> ChunkId {
        ChunkId(chunk.id)
    }
}
