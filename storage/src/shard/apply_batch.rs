//! What apply works on: a shard as commands leave it, and their changes until they are written together. That is one *turn*; the next goes on from it.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use galoo_proto::{
    ChunkId, Hlc, Keyspace, RollupId, Seq, Token, TokenRange,
    command::{EventsDropped, GcTimeMoved, Outcome, Sealed, Split, command::Body, outcome, rejection::Reason},
    record,
};
use prost::Message;

use super::{
    FORMAT_VERSION, HashMap, Shard, WriteStats,
    events::Append,
    families::{Families, read_families},
    merge::{self, JoiningShards},
    new_chunk,
    producers::Table,
    read_properties, rejected,
};
use crate::{
    Error, Result,
    engine::{Direction, Engine, Family, WriteBatch},
    key,
};

/// A run with so many bytes takes no events of further entries: whoever wants one of its events reads all of it.
const RUN_BYTES_MAX: usize = 16 << 10;

/// The changes of commands. A later command reads what an earlier one changed through [`ApplyBatch::get`] and
/// [`ApplyBatch::set_rows`].
pub(super) struct ApplyBatch {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) keyspace: Keyspace,
    pub(super) recent: Arc<WriteStats>,
    is_colocated: bool,
    pub(super) state: record::ShardState,
    /// The entry that commands are of.
    entered: u64,
    /// So many of them have come,
    came: u32,
    /// and so many took effect before a crash.
    done_before: u32,
    /// The last entry that counts for the shard: not one that came while it stood still, or before a crash.
    pub(super) index: u64,
    /// Whether that is of this turn.
    begun: bool,
    /// Stamp of the command that is being worked out.
    pub(super) hlc: Hlc,
    batch: WriteBatch,
    /// The run that events go into.
    pub(super) run: Option<Run>,
    /// Bytes that the next run has room for at first: a little more than the last one took.
    pub(super) run_capacity: usize,
    /// Rows that [`ApplyBatch::set`] and [`ApplyBatch::unset`] changed; `None` for one that is gone.
    rows: HashMap<(Family, Vec<u8>), Option<Vec<u8>>>,
    /// The catalog of properties.
    pub(super) properties: HashMap<String, record::Property>,
    /// When events were stored whose ids are to be written, by the ids' hashes.
    pub(super) event_ids: HashMap<u128, Hlc>,
    pub(super) producers: Table,
    /// The declared families.
    pub(super) families: Families,
    /// What the command left is to be written before the next one is worked out.
    write_now: bool,
    /// Whether any command was worked out.
    taken: bool,
    /// The shard is split behind the last command, by the entry at this index.
    pub(super) split: Option<(Split, u64)>,
}

/// What a shard is told.
pub(super) enum ApplyItem<'a> {
    /// A command addressed to this shard.
    Command(Option<Body>),
    /// This shard's part of an `AppendParts` command.
    Part(Append<'a>),
}

/// Events that follow each other in one chunk.
pub(super) struct Run {
    pub(super) chunk: ChunkId,
    pub(super) first: Seq,
    pub(super) bytes: Vec<u8>,
}

/// What a turn leaves to write.
pub(super) struct StagedWrite {
    pub(super) state: record::ShardState,
    pub(super) batch: WriteBatch,
    pub(super) split: Option<(Split, u64)>,
}

impl ApplyBatch {
    /// Begins with a shard as it stands in the engine.
    pub(super) fn first(shard: &Shard) -> Result<Self> {
        let (engine, keyspace, state) = (shard.engine.clone(), shard.keyspace, shard.state);
        // Where no command was applied yet there is nothing to read.
        let (properties, families) = match state.hlc {
            0 => Default::default(),
            _ => (read_properties(engine.as_ref(), keyspace)?, read_families(engine.as_ref(), keyspace)?),
        };
        Ok(Self {
            engine,
            keyspace,
            recent: shard.recent.clone(),
            is_colocated: shard.is_colocated(),
            state,
            entered: 0,
            came: 0,
            done_before: 0,
            index: state.applied,
            begun: false,
            hlc: shard.hlc(),
            batch: WriteBatch::default(),
            run: None,
            run_capacity: 0,
            rows: HashMap::default(),
            properties,
            event_ids: HashMap::default(),
            producers: Table::default(),
            families,
            write_now: false,
            taken: false,
            split: None,
        })
    }

    /// The entry that commands are of.
    pub(super) fn entered(&self) -> u64 {
        self.entered
    }

    /// Goes on to the entry at `index`.
    pub(super) fn enter(&mut self, index: u64) {
        (self.entered, self.came, self.done_before) = (index, 0, 0);
        if self.is_colocated && index <= self.index {
            // It was further than its group when the node stopped.
            self.done_before = u32::MAX;
        } else if !self.is_frozen() {
            self.begin();
        }
    }

    /// Has the entry count that commands are of.
    fn begin(&mut self) {
        // What is not for it, or came while it stood still, does not count.
        let (index, may_jump) = (self.entered, self.is_colocated || self.is_frozen());
        let follows = index == self.index + 1 || (may_jump && index > self.index);
        assert!(follows, "INV-S2: entry {index} applied after entry {}", self.index);
        (self.index, self.begun) = (index, true);
        self.done_before = std::mem::take(&mut self.state.applied_commands);
        if self.run_bytes() >= RUN_BYTES_MAX {
            self.end_run();
        }
    }

    /// Log entries up to this one, of whichever logs were the shard's own.
    pub(super) fn entries(&self) -> u64 {
        self.state.entries_before + self.index
    }

    /// The tokens of its players.
    pub(super) fn range(&self) -> TokenRange {
        self.state.range.unwrap_or_default().into()
    }

    fn run_bytes(&self) -> usize {
        self.run.as_ref().map_or(0, |run| run.bytes.len())
    }

    /// Has what the command leaves written before the next one is worked out: that may read ranges that it removed.
    pub(super) fn write_now(&mut self) {
        self.write_now = true;
    }

    /// Whether a command may not be worked out before the turn is written, as one is that has more than so many bytes.
    pub(super) fn is_to_be_written_before(&self, order: &ApplyItem<'_>, bytes_max: usize) -> bool {
        let splits = self.taken && matches!(order, ApplyItem::Command(Some(Body::Split(_))));
        !self.is_frozen() && (self.write_now || splits || self.batch.bytes() + self.run_bytes() > bytes_max)
    }

    /// Ends the turn, behind the commands that have come where the log is `within` an entry; nothing is to be written where none was begun.
    pub(super) fn end(&mut self, within: Option<u64>) -> Option<StagedWrite> {
        if !self.begun {
            return None;
        }
        self.begun = within == Some(self.index);
        self.end_run();
        (self.state.version, self.state.applied) = (FORMAT_VERSION, self.index);
        let mut state = self.state;
        if self.begun {
            (state.applied, state.applied_commands) = (self.index - 1, self.came.max(self.done_before));
        }
        self.batch.put(Family::Meta, key::state(self.keyspace), state.encode_to_vec());
        self.producers.stage(self.keyspace, &mut self.batch);
        (self.rows, self.event_ids, self.write_now, self.taken) = Default::default();
        Some(StagedWrite { state, batch: std::mem::take(&mut self.batch), split: self.split.take() })
    }
}

impl ApplyBatch {
    /// Makes a row of the run: what comes next begins another.
    fn end_run(&mut self) {
        if let Some(Run { chunk, first, bytes }) = self.run.take() {
            self.run_capacity = (bytes.len() + bytes.len() / 8).min(2 * RUN_BYTES_MAX);
            self.batch.put(Family::Chunks, key::run(self.keyspace, chunk, first), bytes);
        }
    }

    /// Reads a row as the commands before this one left it.
    pub(super) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        // A look with a borrowed key is not worth a map of its own: few commands read rows that are changed.
        match self.rows.get(&(family, key.to_vec())) {
            Some(changed) => Ok(changed.clone()),
            None => self.engine.get(family, key),
        }
    }

    /// Whether a command before this one removed a row that [`ApplyBatch::unset`] takes away.
    pub(super) fn is_unset(&self, family: Family, key: &[u8]) -> bool {
        matches!(self.rows.get(&(family, key.to_vec())), Some(None))
    }

    /// The rows of a range that [`ApplyBatch::set`] set, in any order.
    pub(super) fn set_rows(
        &self,
        family: Family,
        range: &Range<Vec<u8>>,
    ) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        let set = self.rows.iter().filter_map(|((of, key), value)| Some((of, key, value.as_ref()?)));
        set.filter(move |(of, key, _)| **of == family && range.contains(*key)).map(|(_, key, value)| (key, value))
    }

    /// Reads the rows of a range as the commands before this one left them, by key.
    pub(super) fn rows_of(&self, family: Family, range: &Range<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let mut found = BTreeMap::new();
        let mut rows = self.engine.rows(family, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, row)) = rows.next()? {
            found.insert(key.to_vec(), row.to_vec());
        }
        for ((of, key), changed) in &self.rows {
            if *of == family && range.contains(key) {
                match changed {
                    Some(row) => found.insert(key.clone(), row.clone()),
                    None => found.remove(key),
                };
            }
        }
        Ok(found)
    }

    /// Sets a row that a later command may read.
    pub(super) fn set(&mut self, family: Family, key: Vec<u8>, value: Vec<u8>) {
        self.batch.put(family, key.clone(), value.clone());
        self.rows.insert((family, key), Some(value));
    }

    /// Removes a row that a later command may read.
    pub(super) fn unset(&mut self, family: Family, key: Vec<u8>) {
        self.batch.delete(family, key.clone());
        self.rows.insert((family, key), None);
    }

    /// Sets a row that no command reads.
    pub(super) fn put(&mut self, family: Family, key: Vec<u8>, value: Vec<u8>) {
        self.batch.put(family, key, value);
    }

    /// Removes a row that no command reads.
    pub(super) fn delete(&mut self, family: Family, key: Vec<u8>) {
        self.batch.delete(family, key);
    }

    /// Removes rows that no command reads any more.
    pub(super) fn delete_range(&mut self, family: Family, range: Range<Vec<u8>>) {
        self.batch.delete_range(family, range);
    }

    /// Works out the entry's next command and returns its outcome.
    pub(super) fn take(&mut self, hlc: Hlc, order: ApplyItem<'_>, invited: &JoiningShards) -> Result<Outcome> {
        self.came += 1;
        if self.came <= self.done_before {
            return Ok(Outcome::default());
        }
        if self.is_frozen() {
            if !self.is_thawed_by(&order) {
                return Ok(merge::frozen());
            }
            if self.index != self.entered {
                self.begin();
            }
        }
        // A leader stamps above everything in its log; a lower stamp (its clock went backwards) is lifted alike everywhere.
        self.hlc = hlc.max(Hlc(self.state.hlc + 1));
        self.state.hlc = self.hlc.0;
        self.taken = true;
        match order {
            ApplyItem::Part(append) => self.append(append),
            ApplyItem::Command(body) => self.run(body, invited),
        }
    }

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
            Some(Body::Seal(seal)) => Ok(self.seal(seal.chunk)),
            Some(Body::DefineRollup(rollup)) => self.define_rollup(&rollup),
            Some(Body::DropRollup(drop)) => self.drop_rollup(RollupId(drop.id)),
            Some(Body::DropBuckets(drop)) => self.drop_buckets(&drop),
            Some(Body::DefineFamily(family)) => Ok(self.define_family(family)),
            Some(Body::DropFamily(drop)) => Ok(self.drop_family(&drop)),
            Some(Body::MoveGcTime(to)) => Ok(self.move_gc_time(Hlc(to.to))),
            Some(Body::ForgetPlayer(forget)) => {
                if let Some(rejected) = self.reroute(forget.range) {
                    return Ok(rejected);
                }
                self.forget(&forget)
            }
            Some(Body::DropEventsBefore(drop)) => Ok(self.drop_events_before(drop.time_ms)),
            Some(Body::DeclareProperties(declared)) => self.declare_properties(&declared),
            Some(Body::SetEventIdWindow(set)) => Ok(self.set_event_id_window(set.window_ms)),
            Some(Body::Split(split)) => self.split(split),
            Some(Body::Freeze(freeze)) => Ok(self.freeze(freeze.merge)),
            Some(Body::Thaw(thaw)) => Ok(self.thaw(thaw.merge)),
            Some(Body::Join(join)) => self.join(&join, invited),
        }
    }

    /// Moves the time before which state cannot be read any more; never back, and never to what may yet be read as new.
    fn move_gc_time(&mut self, to: Hlc) -> Outcome {
        let to = to.0.min(self.hlc.0 - 1);
        self.state.gc_hlc = self.state.gc_hlc.max(to);
        let moved = GcTimeMoved { gc_hlc: self.state.gc_hlc };
        Outcome { result: Some(outcome::Result::GcTimeMoved(moved)) }
    }

    /// Moves the time before which events are not read; never back.
    fn drop_events_before(&mut self, time_ms: i64) -> Outcome {
        self.state.events_from_ms = self.state.events_from_ms.max(time_ms);
        let dropped = EventsDropped { from_ms: self.state.events_from_ms };
        Outcome { result: Some(outcome::Result::EventsDropped(dropped)) }
    }

    /// Refuses what was cut for another range than the shard has.
    pub(super) fn reroute(&self, range: Option<galoo_proto::command::TokenRange>) -> Option<Outcome> {
        let wanted = TokenRange::from(range.unwrap_or_default());
        (wanted != self.range()).then(|| {
            rejected(
                Reason::Reroute,
                0,
                format!("the request was routed for token range {wanted}, but the shard owns {}", self.range()),
            )
        })
    }

    fn seal(&mut self, chunk: u64) -> Outcome {
        let open = self.state.open.get_or_insert_default();
        let closed = open.id == chunk && open.last_seq >= open.first_seq;
        if closed {
            let next = new_chunk(open.id + 1, open.last_seq);
            let mut sealed = std::mem::replace(open, next);
            sealed.sealed_hlc = self.hlc.0;
            let id = ChunkId(sealed.id);
            self.put(Family::Meta, key::chunk(self.keyspace, id), sealed.encode_to_vec());
            self.end_run();
        }
        Outcome { result: Some(outcome::Result::Sealed(Sealed { closed })) }
    }

    pub(super) fn owns(&self, token: Token) -> bool {
        self.range().contains(token)
    }
}
