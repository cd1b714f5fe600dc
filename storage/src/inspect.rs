//! Offline inspection of an engine: decodes rows for display, and checks that rows and segment files are consistent.
//!
//! Inspection is read-only and does not open the shards. A row that cannot be decoded is reported as a finding, and the
//! check continues.

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Debug,
    sync::Arc,
};

use galoo_proto::{
    Keyspace, RollupId, SegmentId, ShardId, TokenRange, command, record,
    rollup::Rollup,
    value::{FamilyDefinition, PropertyDeclarations, StoredEvent},
};
use prost::Message;

use crate::alias::Attribution;
use crate::{
    Error, Result,
    cell::{CurrentCell, Header, PastVersion},
    chunk::Run,
    engine::{Direction, Engine, Family},
    index::layout::{Origin, Ownership, expiry_of},
    key::{self, RowKind, take_text, take_u64},
    leaderboard::layout,
    properties::Kinds,
    rollup::{
        Definition,
        aggregate::{cell, packed},
    },
    scan::{Column, EventFilter, Step},
    segment::{SegmentFiles, has_file},
    shard,
    view::{Source, View, read_chunks, read_segments, stored_events},
};

/// An engine row in human-readable form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The keyspace that holds the row.
    pub keyspace: Keyspace,
    /// The kind of row, such as `chunk`.
    pub kind: &'static str,
    /// The key's components in order, as names and values.
    pub key: Vec<(&'static str, String)>,
    /// The decoded value.
    pub value: String,
}

/// Reads the rows of an engine's shards.
pub struct Inspector {
    engine: Arc<dyn Engine>,
    shards: BTreeMap<Keyspace, record::ShardState>,
    rollups: HashMap<(Keyspace, RollupId), Definition>,
    /// The keyspaces whose shard state could not be read, with the errors.
    unreadable: Vec<(Keyspace, Error)>,
}

/// The totals of a consistency check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The number of engine rows checked.
    pub rows: u64,
    /// The number of segment files checked.
    pub files: u64,
    /// The number of problems found.
    pub findings: u64,
}

impl Inspector {
    /// Loads the shards in `keyspaces`. Skips keyspaces that have no shard state.
    pub fn open(engine: Arc<dyn Engine>, keyspaces: impl IntoIterator<Item = Keyspace>) -> Result<Self> {
        let mut shards = BTreeMap::new();
        let mut unreadable = Vec::new();
        for keyspace in keyspaces {
            match shard::read_state(engine.as_ref(), keyspace) {
                Ok(state) => shards.extend(state.map(|state| (keyspace, state))),
                Err(error) => unreadable.push((keyspace, error)),
            }
        }
        let mut inspector = Self { engine, shards, rollups: HashMap::new(), unreadable };
        for keyspace in inspector.shards.keys().copied().collect::<Vec<_>>() {
            let range = key::rollups(keyspace);
            let mut rows = inspector.engine.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
            while let Some((_, value)) = rows.next()? {
                // An invalid definition is reported later, when its row is checked.
                if let Some(definition) = Rollup::decode(value).ok().and_then(|rollup| Definition::parse(&rollup).ok())
                {
                    inspector.rollups.insert((keyspace, definition.id), definition);
                }
            }
        }
        Ok(inspector)
    }

    /// The shards, by keyspace.
    pub fn shards(&self) -> &BTreeMap<Keyspace, record::ShardState> {
        &self.shards
    }

    /// Calls `take` for each of a shard's rows in `family`, in key order, until it returns false. `take` receives the
    /// key and either the decoded row or the decoding error.
    pub fn rows(
        &self,
        keyspace: Keyspace,
        family: Family,
        take: &mut dyn FnMut(&[u8], Result<Row>) -> bool,
    ) -> Result<()> {
        let range = key::keyspace_range(keyspace);
        let mut rows = self.engine.rows(family, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            if !take(key, self.row(family, key, value)) {
                break;
            }
        }
        Ok(())
    }

    /// Decodes one row.
    pub fn row(&self, family: Family, key: &[u8], value: &[u8]) -> Result<Row> {
        let mut rest = key;
        let keyspace = take_u64(&mut rest).map(Keyspace).ok_or_else(|| Error::row("key", "missing keyspace prefix"))?;
        let (kind, fields, value) = match family {
            Family::Meta => meta(&mut rest, value)?,
            Family::Cells => cells(&mut rest, value)?,
            Family::History => history(&mut rest, value)?,
            Family::Chunks => run(key, &mut rest, value)?,
            Family::Producers => producers(&mut rest, value)?,
            Family::Rollups => self.rollups(keyspace, &mut rest, value)?,
        };
        if !rest.is_empty() {
            return Err(Error::row("key", format!("{} trailing bytes in {kind} key", rest.len())));
        }
        Ok(Row { keyspace, kind, key: fields, value })
    }

    fn rollups(&self, keyspace: Keyspace, rest: &mut &[u8], value: &[u8]) -> Result<RowDescription> {
        let tag = tag(rest)?;
        let id = number(rest)?;
        let rollup = ("rollup", id.to_string());
        if tag == key::WATERMARK {
            return Ok(("rollup mark", vec![rollup], message::<record::RollupMark>(value)?));
        }
        if tag == key::SUMMARY {
            return Ok(("summary", vec![rollup, ("key", hex::encode(std::mem::take(rest)))], hex::encode(value)));
        }
        let registered = self.rollups.get(&(keyspace, RollupId(id)));
        let definition = registered.ok_or_else(|| Error::row("rollup cell", "unknown rollup"))?;
        let tier = self::tag(rest)?;
        if usize::from(tier) >= definition.tiers.len() {
            return Err(Error::row("rollup cell", format!("no tier {tier}; tier count is {}", definition.tiers.len())));
        }
        let cell_key = std::mem::take(rest);
        let fields = vec![rollup, ("tier", tier.to_string())];
        if tag == key::PACKED {
            let cells = packed::decode(definition, value)?;
            if cells.last().is_none_or(|(last, _)| last != cell_key) {
                return Err(Error::row("packed cells", "last cell does not match the row key"));
            }
            let descriptions = cells.iter().map(|(cell_key, cell)| cell::describe(definition, cell_key, cell));
            let descriptions =
                descriptions.map(|descriptions| descriptions.map(|(fields, value)| format!("{fields:?} {value}")));
            return Ok(("packed cells", fields, descriptions.collect::<Result<Vec<_>>>()?.join(", ")));
        }
        let kind = match tag {
            key::ROLLUP_CELL => "rollup cell",
            key::DEBIT => "rollup debit",
            _ => return Err(Error::row("rollup key", format!("unknown tag {tag}"))),
        };
        let described =
            cell::describe(definition, cell_key, &cell::Cell::decode(definition.parts_at(cell_key), value)?)?;
        Ok((kind, [fields, described.0].concat(), described.1))
    }

    /// Checks every row and segment file of all shards, and calls `finding` with a description of each problem.
    ///
    /// # Errors
    /// Only a failure that prevents the check from continuing. Corruption is reported through `finding`.
    pub fn check(&self, files: &SegmentFiles, finding: &mut dyn FnMut(String)) -> Result<CheckReport> {
        let mut checked = CheckReport::default();
        let mut findings = 0;
        let mut found = |keyspace: Keyspace, problem: String| {
            findings += 1;
            finding(format!("{keyspace}: {problem}"));
        };
        for (keyspace, error) in &self.unreadable {
            found(*keyspace, error.to_string());
        }
        for (keyspace, state) in &self.shards {
            for family in Family::ALL {
                let read = self.rows(*keyspace, family, &mut |key, row| {
                    checked.rows += 1;
                    if let Err(error) = row {
                        let key = hex::encode(key);
                        found(*keyspace, format!("{error} (family {}, key {key})", family.name()));
                    }
                    true
                });
                if let Err(error) = read {
                    found(*keyspace, format!("failed to scan family {}: {error}", family.name()));
                }
            }
            match self.seqs(*keyspace, state) {
                Ok(None) => {}
                Ok(Some(gap)) => found(*keyspace, gap),
                Err(error) => found(*keyspace, error.to_string()),
            }
            for segment in read_segments(self.engine.as_ref(), *keyspace)
                .unwrap_or_default()
                .iter()
                .filter(|record| has_file(record))
            {
                checked.files += 1;
                if let Err(error) = files.scrub(ShardId(state.shard), *keyspace, segment, &mut |_| Step::Continue) {
                    found(*keyspace, format!("segment {}: {error}", SegmentId(segment.id)));
                }
            }
        }
        Ok(CheckReport { findings, ..checked })
    }

    /// Checks that a shard's chunks and segments span each sequence number exactly once. Returns the first violation.
    fn seqs(&self, keyspace: Keyspace, state: &record::ShardState) -> Result<Option<String>> {
        let chunks = read_chunks(self.engine.as_ref(), keyspace)?.into_iter().chain(state.open);
        let mut spans: Vec<_> = chunks
            .filter(|chunk| chunk.first_seq <= chunk.last_seq)
            .map(|chunk| (chunk.first_seq, chunk.last_seq, (chunk.last_seq - chunk.first_seq).saturating_add(1)))
            .collect();
        let segments = read_segments(self.engine.as_ref(), keyspace)?;
        spans.extend(
            segments
                .iter()
                .map(|segment| (segment.first_seq, segment.last_seq, segment.rows.saturating_add(segment.gone))),
        );
        spans.sort_unstable();
        let mut before = 0;
        for (first, last, events) in spans {
            if last < first || first.checked_sub(1) != Some(before) || events != last - before {
                return Ok(Some(format!("INV-S4: source #{first} to #{last} with {events} events follows #{before}")));
            }
            before = last;
        }
        let last = state.last_seq;
        Ok((before != last).then(|| format!("INV-S4: sources end at #{before}, but the shard ends at #{last}")))
    }
}

/// Returns all events of a segment run by run, including expired and hidden ones. Returns `None` if the shard has no
/// such segment.
pub fn segment_events(
    view: &View,
    segment: SegmentId,
) -> Result<Option<impl Iterator<Item = Result<StoredEvent>> + use<>>> {
    let view = view.reading(i64::MIN..i64::MAX, TokenRange::FULL, Arc::default()).attributed(Attribution::Stored);
    let is_requested = |source: &&Source| matches!(source, Source::Segment(record) if record.id == segment.0);
    let Some(source) = view.sources()?.iter().find(is_requested) else { return Ok(None) };
    let batches = view.source_batches(source, &Column::event(None), &Arc::new(EventFilter::default()))?;
    let shard = view.shard();
    let events = batches.flat_map(move |batch| match batch {
        Ok(batch) => stored_events(shard, &batch).into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    });
    Ok(Some(events))
}

/// A row's kind, key components and decoded value.
type RowDescription = (&'static str, Vec<(&'static str, String)>, String);

fn tag(rest: &mut &[u8]) -> Result<u8> {
    rest.split_off_first().copied().ok_or_else(|| Error::row("key", "too short"))
}

fn number(rest: &mut &[u8]) -> Result<u64> {
    take_u64(rest).ok_or_else(|| Error::row("key", "too short"))
}

/// The key components that identify a cell with a pending expiry.
const CELL_HASHES: [&str; 4] = ["token", "player hash", "cell hash high", "cell hash low"];

fn hashes(rest: &mut &[u8], names: &[&'static str]) -> Result<Vec<(&'static str, String)>> {
    names.iter().map(|name| Ok((*name, format!("{:016x}", number(rest)?)))).collect()
}

fn text(rest: &mut &[u8]) -> Result<String> {
    take_text(rest).ok_or_else(|| Error::row("key", "invalid text component"))
}

/// Decodes the rest of a key as an unescaped name.
fn name(rest: &mut &[u8]) -> Result<String> {
    let bytes = std::mem::take(rest);
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| Error::row("key", error))
}

fn message<M: Message + Default + Debug>(value: &[u8]) -> Result<String> {
    let message = M::decode(value).map_err(|error| Error::row(std::any::type_name::<M>(), error))?;
    Ok(format!("{message:?}"))
}

fn kinds(value: &[u8]) -> Result<String> {
    match value {
        [kinds] => Ok(format!("{:?}", Kinds(*kinds))),
        // A recount extends the row.
        _ => Ok(format!("{:?}", crate::columns::CellColumn::decode(value)?)),
    }
}

fn meta(rest: &mut &[u8], value: &[u8]) -> Result<RowDescription> {
    Ok(match tag(rest)? {
        key::STATE => ("shard state", vec![], message::<record::ShardState>(value)?),
        key::CHUNK => ("chunk", vec![("chunk", number(rest)?.to_string())], message::<record::Chunk>(value)?),
        key::SEGMENT => {
            let mut segment = record::Segment::decode(value).map_err(|error| Error::row("segment", error))?;
            // Omit thousands of CRCs from the output.
            segment.block_crcs.clear();
            ("segment", vec![("segment", number(rest)?.to_string())], format!("{segment:?}"))
        }
        key::PROPERTY => ("property", vec![("property", name(rest)?)], message::<record::Property>(value)?),
        key::QUALIFIER => ("qualifier", vec![("family", text(rest)?), ("qualifier", text(rest)?)], kinds(value)?),
        key::COLUMNS => column(rest, value)?,
        key::ROLLUP => {
            let rollup = Rollup::decode(value).map_err(|error| Error::row("rollup", error))?;
            Definition::of_row(&rollup)?;
            ("rollup", vec![("rollup", number(rest)?.to_string())], format!("{rollup:?}"))
        }
        key::FAMILY => ("family", vec![("family", text(rest)?)], message::<FamilyDefinition>(value)?),
        key::TRACKED_FAMILIES => ("tracked families", vec![], message::<record::TrackedFamilies>(value)?),
        key::LEADERBOARDS => ("leaderboards", vec![], message::<record::LeaderboardStates>(value)?),
        crate::index::layout::STATES => ("indexes", vec![], message::<galoo_proto::index::IndexStates>(value)?),
        key::DECLARED => ("declared properties", vec![], message::<PropertyDeclarations>(value)?),
        key::INVARIANTS => ("invariants", vec![], message::<galoo_proto::value::Invariants>(value)?),
        key::ERASURE => ("erasure", vec![("player", text(rest)?)], message::<record::Erasure>(value)?),
        key::DELETIONS => ("deletions", vec![], message::<record::Deletions>(value)?),
        key::CHILD => ("child", vec![("shard", number(rest)?.to_string())], message::<record::Child>(value)?),
        key::COLOCATED => ("fellow", vec![("shard", number(rest)?.to_string())], message::<record::Fellow>(value)?),
        other => return Err(Error::row("meta key", format!("unknown tag {other}"))),
    })
}

fn column(rest: &mut &[u8], value: &[u8]) -> Result<RowDescription> {
    let kind = tag(rest)?;
    if kind == key::UNLISTED_PROPERTY {
        let hash = format!("{:016x}{:016x}", number(rest)?, number(rest)?);
        return Ok(("unlisted property", vec![("hash", hash)], message::<record::Property>(value)?));
    }
    let mut fields = vec![("group", format!("{:016x}", number(rest)?))];
    if kind == key::COLUMN_GROUP {
        return Ok(("column group", fields, format!("{value:?}")));
    }
    fields.push(("family", text(rest)?));
    let is_removed = kind == key::REMOVED_COLUMN;
    fields.push(if is_removed { ("hash", format!("{:016x}", number(rest)?)) } else { ("qualifier", text(rest)?) });
    Ok((
        if is_removed { "removed column" } else { "column" },
        fields,
        format!("{:?}", crate::columns::CellColumn::decode(value)?),
    ))
}

fn cells(rest: &mut &[u8], value: &[u8]) -> Result<RowDescription> {
    let token = number(rest)?;
    let player = text(rest)?;
    let mut fields = vec![("token", format!("{token:016x}")), ("player", player)];
    if tag(rest)? == key::ROW {
        return Ok(("row", fields, format!("{:?}", Header::decode(value)?)));
    }
    fields.extend([("family", text(rest)?), ("qualifier", text(rest)?)]);
    Ok(("cell", fields, format!("{:?}", CurrentCell::decode(value)?)))
}

fn history(rest: &mut &[u8], value: &[u8]) -> Result<RowDescription> {
    let token = number(rest)?;
    let player = text(rest)?;
    let mut fields = vec![("token", format!("{token:016x}")), ("player", player)];
    let kind = if tag(rest)? == key::PAST_ENTRY {
        fields.extend([("leaderboard", number(rest)?.to_string()), ("period", number(rest)?.to_string())]);
        "past leaderboard entry"
    } else {
        fields.push(("family", text(rest)?));
        "past value"
    };
    fields.extend([("qualifier", text(rest)?), ("version", (!number(rest)?).to_string())]);
    Ok((kind, fields, format!("{:?}", PastVersion::decode(value)?)))
}

fn run(key: &[u8], rest: &mut &[u8], value: &[u8]) -> Result<RowDescription> {
    let chunk = number(rest)?;
    let first = number(rest)?;
    let mut run = Run::of(key, value)?;
    let mut events = Vec::new();
    for event in &mut run {
        let event = event?;
        events.push(format!("#{} {} {} {}", event.seq.0, event.player, event.time_ms, event.event_type));
    }
    Ok(("run", vec![("chunk", chunk.to_string()), ("first seq", first.to_string())], events.join(", ")))
}

/// Decodes the key of a topic partition's row. `last` names the number that follows the partition, if there is one.
fn partition_key(rest: &mut &[u8], last: Option<&'static str>) -> Result<Vec<(&'static str, String)>> {
    let mut fields = hashes(rest, &["token"])?;
    for name in ["topic", "partition"].into_iter().chain(last) {
        fields.push((name, number(rest)?.to_string()));
    }
    Ok(fields)
}

fn index_key(rest: &mut &[u8]) -> Result<Vec<(&'static str, String)>> {
    Ok(vec![("index", number(rest)?.to_string()), ("key", std::mem::take(rest).escape_ascii().to_string())])
}

fn producers(rest: &mut &[u8], value: &[u8]) -> Result<RowDescription> {
    let empty =
        |value: &[u8]| value.is_empty().then(String::new).ok_or_else(|| Error::row("eviction", "expected no value"));
    let tag = tag(rest)?;
    let kind = RowKind::of_tag(tag).ok_or_else(|| Error::row("producers key", format!("unknown tag {tag}")))?;
    Ok(match kind {
        RowKind::Producer => ("producer", vec![("producer", text(rest)?)], message::<record::Producer>(value)?),
        RowKind::Outcome => {
            let fields = vec![("producer", text(rest)?), ("number", number(rest)?.to_string())];
            let outcome = record::BatchOutcome::decode(value).map_err(|error| Error::row("outcome", error))?;
            let _outcome: Option<command::Outcome> = outcome.outcome.clone();
            ("outcome", fields, format!("{outcome:?}"))
        }
        RowKind::OutcomeRun => {
            let fields = vec![("producer", text(rest)?), ("last number", number(rest)?.to_string())];
            let outcomes = shard::outcomes_of_run(value)?;
            let outcomes = outcomes.iter().map(|(number, outcome)| format!("{number}: {outcome:?}"));
            ("outcome run", fields, outcomes.collect::<Vec<_>>().join(", "))
        }
        RowKind::Leaderboard => layout::describe(rest, value)?,
        RowKind::PackedProducers => {
            let describe_producer = |(id, row)| Ok(format!("{id:?}: {}", message::<record::Producer>(row)?));
            let all = shard::unpack_producers(value)?.into_iter().map(describe_producer).collect::<Result<Vec<_>>>()?;
            ("packed producers", Vec::new(), all.join(", "))
        }
        RowKind::Eviction => {
            let fields = vec![("log index", number(rest)?.to_string()), ("producer", text(rest)?)];
            ("eviction", fields, empty(value)?)
        }
        RowKind::Source => {
            let fields = vec![("group", text(rest)?), ("producer", text(rest)?)];
            let registered = value.try_into().map(u64::from_be_bytes);
            ("source", fields, registered.map_err(|_| Error::row("source", "expected 8 bytes"))?.to_string())
        }
        RowKind::SourceAppend => {
            let fields = vec![("producer", text(rest)?), ("hlc", number(rest)?.to_string())];
            ("source append", fields, message::<record::SourceAppend>(value)?)
        }
        RowKind::FreedIds => {
            let fields = vec![("slice", number(rest)?.to_string()), ("hlc", number(rest)?.to_string())];
            ("freed event ids", fields, empty(value)?)
        }
        RowKind::Erased => {
            let token = ("token", format!("{:016x}", number(rest)?));
            let hash = ("hash", hex::encode(std::mem::take(rest)));
            ("erased player", vec![token, hash], crate::erasure::late::erased_at(value)?.0.to_string())
        }
        RowKind::KeyOutcome => {
            let slice = ("slice", number(rest)?.to_string());
            let hash = ("hash", format!("{:016x}{:016x}", number(rest)?, number(rest)?));
            ("idempotency key", vec![slice, hash], message::<record::KeyOutcome>(value)?)
        }
        RowKind::Partition => ("partition", partition_key(rest, None)?, message::<record::Partition>(value)?),
        RowKind::PartitionBatch => {
            ("record batch", partition_key(rest, Some("last offset"))?, message::<record::StoredBatch>(value)?)
        }
        RowKind::PartitionProducer => {
            ("partition producer", partition_key(rest, Some("producer"))?, message::<record::PartitionProducer>(value)?)
        }
        RowKind::PartitionPipe => ("pipe mark", partition_key(rest, Some("pipe"))?, message::<u64>(value)?),
        RowKind::Identity | RowKind::PendingAlias => {
            let fields = vec![("token", format!("{:016x}", number(rest)?)), ("player", text(rest)?)];
            match std::mem::take(rest) {
                _ if kind == RowKind::PendingAlias && value.is_empty() => ("pending alias", fields, empty(value)?),
                _ if kind == RowKind::PendingAlias => ("pending alias", fields, number(&mut &*value)?.to_string()),
                [key::IDENTITY_ROW] => ("identity", fields, message::<record::Identity>(value)?),
                _ => ("link", fields, message::<record::Link>(value)?),
            }
        }
        RowKind::Job => ("job", vec![("job", number(rest)?.to_string())], message::<galoo_proto::job::Job>(value)?),
        RowKind::JobPart => {
            ("job part", vec![("job", number(rest)?.to_string())], message::<galoo_proto::job::Part>(value)?)
        }
        RowKind::JobRow | RowKind::JobRejection => {
            let mut fields = vec![("job", number(rest)?.to_string()), ("token", format!("{:016x}", number(rest)?))];
            fields.extend([("player", text(rest)?), ("slot", number(rest)?.to_string())]);
            let kind = if kind == RowKind::JobRow { "pending job row" } else { "rejected job row" };
            (kind, fields, message::<galoo_proto::job::Row>(value)?)
        }
        RowKind::TablePart => {
            ("table part", hashes(rest, &["part"])?, message::<galoo_proto::large_table::PartState>(value)?)
        }
        RowKind::TableBlock => {
            let block =
                galoo_proto::large_table::Block::decode(value).map_err(|error| Error::row("table block", error))?;
            let description = format!("{} rows of {} columns", block.numbers.len() / 4, block.columns.len());
            ("table block", hashes(rest, &["part", "position"])?, description)
        }
        RowKind::MovedBlock => {
            ("moved events", vec![("block", number(rest)?.to_string())], message::<record::MovedBlock>(value)?)
        }
        RowKind::Move => ("move", vec![("number", number(rest)?.to_string())], message::<record::Move>(value)?),
        RowKind::IndexEntry => ("index entry", index_key(rest)?, format!("{:?}", expiry_of(value)?)),
        RowKind::IndexOrigin => ("index origin", index_key(rest)?, format!("{:?}", Origin::decode(value)?)),
        RowKind::Claim => ("claim", index_key(rest)?, format!("{:?}", Ownership::decode(value)?)),
        RowKind::PendingClaim => ("pending claim", index_key(rest)?, format!("{value:?}")),
        RowKind::ChangeEntry => {
            ("change entry", vec![("seq", number(rest)?.to_string())], message::<record::ChangeEntry>(value)?)
        }
        RowKind::StateChange => {
            let mut fields = hashes(rest, &["token", "player hash"])?;
            fields.push(("seq", number(rest)?.to_string()));
            ("state change", fields, message::<galoo_proto::data::StateChange>(value)?)
        }
        RowKind::ScheduledExpiry => {
            let mut fields = vec![("hlc", number(rest)?.to_string())];
            fields.extend(hashes(rest, &CELL_HASHES)?);
            ("scheduled expiry", fields, empty(value)?)
        }
        RowKind::PendingExpiry => {
            ("pending expiry", hashes(rest, &CELL_HASHES)?, message::<record::PendingExpiry>(value)?)
        }
        RowKind::Locks => ("locks", vec![], message::<record::Locks>(value)?),
        RowKind::Intent => {
            let token = ("token", format!("{:016x}", number(rest)?));
            ("intent", vec![token, ("player", text(rest)?)], message::<record::Intent>(value)?)
        }
        RowKind::Transaction => {
            let id = ["started", "nonce", "epoch"].into_iter().map(|name| Ok((name, number(rest)?.to_string())));
            ("transaction", id.collect::<Result<_>>()?, message::<galoo_proto::command::Committed>(value)?)
        }
        RowKind::EventId => {
            let slice = number(rest)?.to_string();
            let token = format!("{:016x}", number(rest)?);
            let hash = format!("{:016x}{:016x}", number(rest)?, number(rest)?);
            let stored = value.try_into().map(u64::from_be_bytes);
            let stored = stored.map_err(|_| Error::row("event id", "expected 8 bytes"))?.to_string();
            ("event id", vec![("slice", slice), ("token", token), ("hash", hash)], stored)
        }
    })
}
