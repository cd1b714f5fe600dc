//! A shard at one moment: chunks and segments read as one.
//!
//! A view holds a snapshot of the engine, so that a chunk is read either from its rows or from its segment, never from
//! both and never from neither (INV-S4): the record that says which is in the snapshot. Everything that reads events
//! goes through [`View::source_batches`], one [`Source`] at a time; SQL, player scans, scans in order of seq and
//! checksums differ in the columns and the order that they ask for.

mod batches;
mod catalog;
mod events;
mod player;
mod sparse;
mod split_point;
mod state;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, OnceLock},
};

use galoo_proto::{
    ChunkId, Hlc, Keyspace, NodeId, RollupId, Seq, ShardId, Token, TokenRange, record,
    rollup::Rollup,
    value::{FamilyDefinition, PropertyDeclarations},
};
use prost::Message;

pub(crate) use self::events::stored_events;
pub use self::{
    batches::{BATCH_ROWS_MAX, Batches},
    catalog::{Catalog, CatalogEntry, KindCounts},
    events::Events,
    player::PlayerPage,
    sparse::SparseRanges,
    state::{CellQuery, RowCells, StateScan, newest},
};
use crate::{
    Error, Result,
    chunk::index::ChunkIndexes,
    engine::{Direction, Family, Reader},
    erasure::Erasures,
    key,
    rollup::read::remote::RemoteFolds,
    scan::{EventFilter, ReadKind, ReadStats, Step},
    segment::{SegmentFile, SegmentFiles},
    shard,
};

/// A part of the shard's events, contiguous in seq: a chunk or a segment.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// Runs in the chunk family.
    Chunk(record::Chunk),
    /// A file.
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

    /// Events in it.
    pub fn rows(&self) -> u64 {
        match self {
            Self::Chunk(chunk) => chunk.last_seq + 1 - chunk.first_seq,
            Self::Segment(segment) => segment.rows,
        }
    }

    /// Events that were dropped from it.
    pub(crate) fn gone(&self) -> u64 {
        match self {
            Self::Chunk(_) => 0,
            Self::Segment(segment) => segment.gone,
        }
    }

    /// Bytes that it takes: a chunk's events uncompressed, a segment's file.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Chunk(chunk) => chunk.bytes,
            Self::Segment(segment) => segment.file_bytes,
        }
    }

    /// The first and the last event time in it, Unix milliseconds.
    pub fn times(&self) -> (i64, i64) {
        match self {
            Self::Chunk(chunk) => (chunk.time_min_ms, chunk.time_max_ms),
            Self::Segment(segment) => (segment.time_min_ms, segment.time_max_ms),
        }
    }

    /// What an event of it takes in memory, on average.
    fn event_bytes_mean(&self) -> u64 {
        let bytes = match self {
            Self::Chunk(chunk) => chunk.bytes,
            Self::Segment(segment) => segment.event_bytes,
        };
        // Beside its texts an event has numbers.
        bytes / self.rows().max(1) + 64
    }

    fn may_match(&self, filter: &EventFilter) -> bool {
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
                Self::Chunk(_) => true,
                Self::Segment(segment) => may_hold(segment),
            }
    }
}

/// Where a shard really is that is read in a cut of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteLocation {
    /// The node that keeps the cut.
    pub node: NodeId,
    /// The cut's name there.
    pub cut: u64,
    /// The shard's keyspace there.
    pub keyspace: Keyspace,
}

/// Says whether long work goes on, and may take its time.
pub type CancelCheck = Arc<dyn Fn() -> Step + Send + Sync>;

/// What was read of a shard's definitions of rollups.
#[derive(Default)]
struct CachedRollups {
    all: OnceLock<Arc<[Rollup]>>,
    /// The first that was asked for alone: most reads are of one rollup, however many there are.
    first: OnceLock<Box<Rollup>>,
}

/// A shard's content at one applied index. Cheap to clone; the snapshot lives as long as a clone.
#[derive(Clone)]
pub struct View {
    reader: Arc<dyn Reader>,
    keyspace: Keyspace,
    state: Arc<record::ShardState>,
    /// What expires by then has expired.
    now: Hlc,
    /// Events of other times are not read.
    times_ms: Range<i64>,
    /// Events of players with other tokens are not read.
    tokens: TokenRange,
    /// Events of these players are not read; as they are stored, if it is not said.
    hidden: Option<Arc<Erasures>>,
    erasures: Arc<OnceLock<Arc<Erasures>>>,
    /// Read when they are first asked for: a cell needs none of them.
    sources: Arc<OnceLock<Vec<Source>>>,
    rollups: Arc<CachedRollups>,
    files: Arc<SegmentFiles>,
    indexes: Arc<ChunkIndexes>,
    sparse: Arc<SparseRanges>,
    asked: Option<CancelCheck>,
    reads: Option<Arc<ReadStats>>,
    remote_location: Option<RemoteLocation>,
    remote_folds: Option<Arc<dyn RemoteFolds>>,
}

impl View {
    /// Opens the shard of a keyspace as of a snapshot.
    ///
    /// Returns `None` when the keyspace is empty.
    pub fn open(reader: Arc<dyn Reader>, keyspace: Keyspace, files: Arc<SegmentFiles>) -> Result<Option<Self>> {
        let Some(state) = shard::read_state(reader.as_ref(), keyspace)? else { return Ok(None) };
        let (now, tokens) = (Hlc(state.hlc), state.range.unwrap_or_default().into());
        let times_ms = state.events_from_ms..i64::MAX;
        let state = Arc::new(state);
        let (hidden, erasures, sources, rollups, indexes, sparse, asked, reads, remote_location) = Default::default();
        Ok(Some(Self {
            reader,
            keyspace,
            state,
            now,
            times_ms,
            tokens,
            hidden,
            erasures,
            sources,
            rollups,
            files,
            indexes,
            sparse,
            asked,
            reads,
            remote_location,
            remote_folds: None,
        }))
    }

    /// Asks before each source and each batch of events whether to go on: whatever reads them through this view or a clone fails with
    /// [`Error::Cancelled`] once it is told not to.
    #[must_use]
    pub fn with_cancel_check(self, asked: CancelCheck) -> Self {
        Self { asked: Some(asked), ..self }
    }

    /// Counts there what is read of events through this view or a clone.
    #[must_use]
    pub fn counting(self, reads: Arc<ReadStats>) -> Self {
        Self { reads: Some(reads), ..self }
    }

    pub(crate) fn count(&self, what: ReadKind, more: usize) {
        if let Some(reads) = &self.reads {
            reads.count(what, more);
        }
    }

    /// Returns [`Error::Cancelled`] when work on the view is not to go on.
    pub(crate) fn ask(&self) -> Result<()> {
        match &self.asked {
            Some(asked) if asked() == Step::Cancel => Err(Error::Cancelled),
            _ => Ok(()),
        }
    }

    /// Says there where reads passed many rows for nothing.
    pub fn with_sparse(self, sparse: Arc<SparseRanges>) -> Self {
        Self { sparse, ..self }
    }

    /// Looks at the shard's content at this time, when what it holds may have expired; at the stamp of its last command
    /// without. A time before that stamp counts as it.
    pub fn at(self, now: Hlc) -> Self {
        Self { now: now.max(self.hlc()), ..self }
    }

    /// Says where the shard really is, for whoever would rather work there.
    #[must_use]
    pub fn of(self, remote_location: RemoteLocation) -> Self {
        Self { remote_location: Some(remote_location), ..self }
    }

    /// Where the shard really is; `None` if it is on this node.
    pub fn remote_location(&self) -> Option<RemoteLocation> {
        self.remote_location
    }

    /// Has events folded for reads of rollups by the node that has the shard.
    #[must_use]
    pub fn folded_by(self, there: Arc<dyn RemoteFolds>) -> Self {
        Self { remote_folds: Some(there), ..self }
    }

    pub(crate) fn remote_folds(&self) -> Option<&dyn RemoteFolds> {
        self.remote_folds.as_deref()
    }

    /// Shares the indexes of chunks with other views. Without, a view and its clones make their own.
    pub fn with_indexes(self, indexes: Arc<ChunkIndexes>) -> Self {
        Self { indexes, ..self }
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        ShardId(self.state.shard)
    }

    /// The shard's state at this moment.
    pub fn state(&self) -> &record::ShardState {
        &self.state
    }

    /// The keyspace that holds the shard.
    pub fn keyspace(&self) -> Keyspace {
        self.keyspace
    }

    pub(crate) fn reader(&self) -> &dyn Reader {
        self.reader.as_ref()
    }

    /// Opens a segment's file. It is there as long as the view sees its record, so that one that is missing is damage.
    pub(crate) fn file(&self, segment: &record::Segment) -> Result<Arc<SegmentFile>> {
        let _pin = self.reader.pin()?;
        self.files.open(self.shard(), self.keyspace, segment)
    }

    /// Stamp of the last command in the view.
    pub fn hlc(&self) -> Hlc {
        Hlc(self.state.hlc)
    }

    /// Reads the events of some time, as far as they are stored, of players with these tokens, but for what is hidden.
    pub(crate) fn reading(&self, times_ms: Range<i64>, tokens: TokenRange, hidden: Arc<Erasures>) -> Self {
        Self { times_ms, tokens, hidden: Some(hidden), ..self.clone() }
    }

    /// The tokens of the players who are in the shard.
    pub fn range(&self) -> TokenRange {
        self.state.range.unwrap_or_default().into()
    }

    /// Whether a source may hold events of players who are not read: they went to another shard since.
    pub(crate) fn holds_others(&self, source: &Source) -> bool {
        self.state.split.is_some_and(|split| source.first_seq().0 <= split.seq)
            && source.rows() > 0
            && match source {
                Source::Chunk(_) => true,
                Source::Segment(segment) => !self.tokens.holds(&(segment.token_min..=segment.token_max)),
            }
    }

    /// Whether both views of a shard at one moment read the same events.
    pub(crate) fn reads_as(&self, other: &Self) -> bool {
        self.times_ms == other.times_ms && self.tokens == other.tokens && self.hidden == other.hidden
    }

    /// Forgotten players of whom the shard may still hold events.
    pub fn erasures(&self) -> Result<Arc<Erasures>> {
        if let Some(known) = self.erasures.get() {
            return Ok(known.clone());
        }
        // Most shards never forgot anybody.
        let none = self.state.erased_hlc == 0;
        let read = if none { Erasures::default() } else { Erasures::read(self.reader.as_ref(), self.keyspace)? };
        Ok(self.erasures.get_or_init(|| Arc::new(read)).clone())
    }

    /// Stamp of the last command that forgot a player.
    pub(crate) fn erased(&self) -> Hlc {
        Hlc(self.state.erased_hlc)
    }

    /// What is hidden of a source, if anything may be.
    fn hidden_in(&self, source: &Source) -> Result<Option<Arc<Erasures>>> {
        let hidden = self.hidden.clone().map_or_else(|| self.erasures(), Ok)?;
        let any = match source {
            Source::Chunk(_) => hidden.reach(source.first_seq()),
            Source::Segment(segment) => !hidden.in_segment(segment).is_empty(),
        };
        Ok(any.then_some(hidden))
    }

    /// Whether all events of a source are of a time that is read.
    fn is_in_time(&self, source: &Source) -> bool {
        let (first_ms, last_ms) = source.times();
        first_ms >= self.times_ms.start && (last_ms < self.times_ms.end || self.times_ms.end == i64::MAX)
    }

    /// Whether every event of a source is read.
    pub(crate) fn reads_all_of(&self, source: &Source) -> Result<bool> {
        Ok(self.is_in_time(source) && !self.holds_others(source) && self.hidden_in(source)?.is_none())
    }

    /// Chunks and segments, in order of seq.
    pub fn sources(&self) -> Result<&[Source]> {
        if let Some(known) = self.sources.get() {
            return Ok(known);
        }
        let mut sources = Vec::new();
        for segment in read_segments(self.reader.as_ref(), self.keyspace)? {
            sources.push(Source::Segment(Arc::new(segment)));
        }
        for chunk in read_chunks(self.reader.as_ref(), self.keyspace)? {
            sources.push(Source::Chunk(chunk));
        }
        sources.extend(self.state.open.filter(|open| open.first_seq <= open.last_seq).map(Source::Chunk));
        sources.sort_by_key(Source::first_seq);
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

    /// Sources with events behind a sequence number, in order of seq.
    pub(crate) fn sources_after(&self, seq: Seq) -> Result<Vec<Source>> {
        match self.state.open {
            _ if self.state.last_seq <= seq.0 => Ok(Vec::new()),
            // The records of all other chunks need not be read.
            Some(open) if open.first_seq <= seq.0 + 1 => Ok(vec![Source::Chunk(open)]),
            _ => Ok(self.sources()?.iter().filter(|source| source.last_seq() > seq).cloned().collect()),
        }
    }

    /// Whether a source will get more events: it is the open chunk.
    pub(crate) fn grows(&self, source: &Source) -> bool {
        let open = self.state.open.map_or(0, |open| open.id);
        matches!(source, Source::Chunk(chunk) if chunk.id == open)
    }

    /// The definition of a rollup, as the shard was told.
    pub fn rollup(&self, id: RollupId) -> Result<Option<Rollup>> {
        // Another node is asked once, for all.
        if self.rollups.all.get().is_some() || self.remote_location.is_some() {
            return Ok(self.rollups()?.iter().find(|rollup| rollup.id == id.0).cloned());
        }
        if let Some(known) = self.rollups.first.get().filter(|known| known.id == id.0) {
            return Ok(Some(Rollup::clone(known)));
        }
        let Some(row) = self.reader.get(Family::Meta, &key::rollup(self.keyspace, id))? else { return Ok(None) };
        let rollup = Rollup::decode(row.as_slice()).map_err(|error| Error::row("rollup", error))?;
        self.rollups.first.get_or_init(|| Box::new(rollup.clone()));
        Ok(Some(rollup))
    }

    /// Definitions of the shard's rollups, by id.
    pub fn rollups(&self) -> Result<Arc<[Rollup]>> {
        if let Some(known) = self.rollups.all.get() {
            return Ok(known.clone());
        }
        let range = key::rollups(self.keyspace);
        let mut rows = self.reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
        let mut rollups = Vec::new();
        while let Some((_, value)) = rows.next()? {
            rollups.push(Rollup::decode(value).map_err(|error| Error::row("rollup", error))?);
        }
        Ok(self.rollups.all.get_or_init(|| rollups.into()).clone())
    }

    /// The families that the shard was told of, by name.
    pub fn families(&self) -> Result<BTreeMap<String, FamilyDefinition>> {
        shard::read_families(self.reader.as_ref(), self.keyspace)
    }

    /// All properties of the shard's events, by name.
    pub fn properties(&self) -> Result<BTreeMap<String, record::Property>> {
        Ok(shard::read_properties(self.reader.as_ref(), self.keyspace)?.into_iter().collect())
    }

    /// What the shard was told of declared properties.
    pub fn declared(&self) -> Result<PropertyDeclarations> {
        shard::read_declared(self.reader.as_ref(), self.keyspace)
    }

    /// Registered producers of a group, by id.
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

/// Reads the records of all sealed chunks whose rows are in the chunk family.
pub(crate) fn read_chunks(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<record::Chunk>> {
    let range = key::chunks(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut chunks = Vec::new();
    while let Some((_, value)) = rows.next()? {
        chunks.push(record::Chunk::decode(value).map_err(|error| Error::row("chunk", error))?);
    }
    Ok(chunks)
}

/// Reads the records of all segments, by id.
pub(crate) fn read_segments(reader: &dyn Reader, keyspace: Keyspace) -> Result<Vec<record::Segment>> {
    let range = key::segments(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut segments = Vec::new();
    while let Some((_, value)) = rows.next()? {
        let segment = record::Segment::decode(value).map_err(|error| Error::row("segment", error))?;
        if segment.version > crate::segment::FORMAT_VERSION {
            let known = crate::segment::FORMAT_VERSION;
            return Err(Error::NewerFormat { what: "segment", found: segment.version, known });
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
