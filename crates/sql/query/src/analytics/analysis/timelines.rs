//! The accumulator that collects each player's events and passes them to an [`Analysis`] in time order.
//!
//! An event is reduced to a few integers, and its texts to ids. A segment delivers a player's events in sorted runs,
//! so the only sorting is a merge of those.
//!
//! DataFusion exchanges and spills a player's state as a binary value. That is a sequence of events, each with these
//! little-endian fields, and is read only by the build that wrote it:
//!
//! | Field | Type |
//! |---|---|
//! | time, sequence number | `i64` each |
//! | value | `f64` |
//! | marks | `u32` |
//! | label, name | each a `u32` that is 0 for null or else 1 more than the length, and the text |

use std::{collections::HashMap, num::NonZeroU32, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, LargeBinaryBuilder, StringViewArray},
    buffer::NullBuffer,
    datatypes::{Float64Type, Int64Type, TimestampMillisecondType},
};
use datafusion::{
    common::{exec_datafusion_err, internal_err},
    error::Result,
    logical_expr::{EmitTo, GroupsAccumulator},
};
use galoo_storage::rollup::summary::is_player;

use super::{
    Analysis,
    event_store::EventStore,
    rows::{Layout, Rows},
};

/// The approximate memory usage of an entry of [`Texts`], without the text.
const TEXT_OVERHEAD_BYTES: usize = 80;

/// The number of texts whose ids a [`TextColumn`] remembers.
const RECENT_TEXTS: usize = 64;

/// One more than the index of a text in [`Texts`].
pub(super) type TextId = NonZeroU32;

/// An event of a timeline. A stored event has one for its conditions, and one for each metric with a value.
#[derive(Clone, Copy)]
pub(super) struct Event {
    pub(super) time_ms: i64,
    pub(super) seq: i64,
    /// The value of the metric in `marks`, or 0.
    pub(super) value: f64,
    /// A bit for each mark that is true or has a value, starting with the lowest.
    pub(super) marks: u32,
    /// The breakdown value. It is recorded only for [entry events](Analysis::entry_marks).
    pub(super) label: Option<TextId>,
    pub(super) name: Option<TextId>,
}

impl Event {
    pub(super) fn has(&self, mark: usize) -> bool {
        self.marks & (1 << mark) != 0
    }

    fn position(&self) -> (i64, i64) {
        (self.time_ms, self.seq)
    }

    /// Returns the events of a timeline that follow this one by at most `within_ms`.
    pub(super) fn following<'a>(&self, events: &'a [Event], within_ms: i64) -> &'a [Event] {
        let later = &events[events.partition_point(|event| event.position() <= self.position())..];
        &later[..later.partition_point(|event| event.time_ms.saturating_sub(self.time_ms) <= within_ms)]
    }

    fn encode(&self, texts: &Texts, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        out.extend_from_slice(&self.seq.to_le_bytes());
        out.extend_from_slice(&self.value.to_le_bytes());
        out.extend_from_slice(&self.marks.to_le_bytes());
        for text in [texts.get(self.label), texts.get(self.name)] {
            out.extend_from_slice(&text.map_or(0, |text| text.len() as u32 + 1).to_le_bytes());
            out.extend_from_slice(text.unwrap_or_default().as_bytes());
        }
    }

    /// Consumes one event. Returns `None` if the bytes are malformed.
    fn decode(bytes: &mut &[u8], texts: &mut Texts) -> Option<Self> {
        let time_ms = i64::from_le_bytes(take(bytes)?);
        let seq = i64::from_le_bytes(take(bytes)?);
        let value = f64::from_le_bytes(take(bytes)?);
        let marks = u32::from_le_bytes(take(bytes)?);
        let mut ids = [None; 2];
        for id in &mut ids {
            if let Some(length) = u32::from_le_bytes(take(bytes)?).checked_sub(1) {
                let (text, rest) = (*bytes).split_at_checked(length as usize)?;
                *id = Some(texts.intern(std::str::from_utf8(text).ok()?));
                *bytes = rest;
            }
        }
        let [label, name] = ids;
        Some(Self { time_ms, seq, value, marks, label, name })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = (*bytes).split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}

/// The distinct labels and names of the collected events.
#[derive(Default)]
pub(super) struct Texts {
    ids: HashMap<Arc<str>, TextId>,
    texts: Vec<Arc<str>>,
    /// The latest result of `intern`. A player's events mostly have one label, which then needs no hashing.
    latest: Option<TextId>,
    bytes: usize,
}

impl Texts {
    pub(super) fn get(&self, id: Option<TextId>) -> Option<&str> {
        Some(&*self.texts[id?.get() as usize - 1])
    }

    #[inline(never)]
    fn intern(&mut self, text: &str) -> TextId {
        if let Some(id) = self.latest
            && self.get(Some(id)) == Some(text)
        {
            return id;
        }
        let id = match self.ids.get(text).copied() {
            Some(id) => id,
            None => {
                let id = TextId::MIN.saturating_add(self.texts.len() as u32);
                let shared: Arc<str> = Arc::from(text);
                self.ids.insert(shared.clone(), id);
                self.texts.push(shared);
                self.bytes += TEXT_OVERHEAD_BYTES + text.len();
                id
            }
        };
        self.latest = Some(id);
        id
    }
}

/// A column of labels or names, which remembers the ids of its recent values.
///
/// The rows of a dictionary-encoded page repeat a few views, and equal views in one array are equal strings.
struct TextColumn<'a> {
    values: &'a StringViewArray,
    views: &'a [u128],
    nulls: Option<&'a NullBuffer>,
    recent: [(u128, Option<TextId>); RECENT_TEXTS],
}

impl<'a> TextColumn<'a> {
    /// Returns `None` if all values are null.
    fn new(values: &'a ArrayRef) -> Option<Self> {
        let values = values.as_string_view();
        let nulls = values.nulls().filter(|nulls| nulls.null_count() > 0);
        let recent = [(0, None); RECENT_TEXTS];
        (values.null_count() < values.len()).then_some(Self { values, views: values.views(), nulls, recent })
    }

    /// Returns the id of a row's text if it `is_needed`. That varies unpredictably, so a hit does not branch on it.
    #[inline(always)]
    fn id(&mut self, row: usize, is_needed: bool, texts: &mut Texts) -> Option<TextId> {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return None;
        }
        let view = self.views[row];
        let hash = ((view as u64) ^ ((view >> 64) as u64)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let slot = &mut self.recent[(hash >> (u64::BITS - RECENT_TEXTS.ilog2())) as usize];
        if slot.0 != view || slot.1.is_none() {
            if !is_needed {
                return None;
            }
            *slot = (view, Some(texts.intern(self.values.value(row))));
        }
        TextId::new(slot.1.map_or(0, TextId::get) * u32::from(is_needed))
    }
}

/// The arguments of an aggregate for one batch.
struct Arguments<'a> {
    players: &'a StringViewArray,
    times_ms: &'a [i64],
    seqs: &'a [i64],
    labels: Option<TextColumn<'a>>,
    names: Option<TextColumn<'a>>,
    /// The conditions that each row meets, as bits.
    conditions: Vec<u32>,
    /// The bit and the values of each metric.
    metrics: Vec<(u32, &'a Float64Array)>,
}

impl<'a> Arguments<'a> {
    /// Interprets arrays with the types that the aggregate's `coerce_types` returns.
    fn of(values: &'a [ArrayRef]) -> Result<Self> {
        let [_settings, players, times, seqs, labels, names, marks @ ..] = values else {
            return internal_err!("an analysis has only {} arguments", values.len());
        };
        let mut conditions = vec![0_u32; players.len()];
        let mut metrics = Vec::new();
        for (index, mark) in marks.iter().enumerate() {
            let bit = 1_u32 << index;
            let Some(condition) = mark.as_boolean_opt() else {
                metrics.push((bit, mark.as_primitive::<Float64Type>()));
                continue;
            };
            for row in condition.values().set_indices().filter(|row| condition.is_valid(*row)) {
                conditions[row] |= bit;
            }
        }
        Ok(Self {
            players: players.as_string_view(),
            times_ms: times.as_primitive::<TimestampMillisecondType>().values(),
            seqs: seqs.as_primitive::<Int64Type>().values(),
            labels: TextColumn::new(labels),
            names: TextColumn::new(names),
            conditions,
            metrics,
        })
    }

    /// Appends the events of one row to a timeline.
    #[inline(always)]
    fn read(&mut self, row: usize, entry_marks: u32, texts: &mut Texts, events: &mut Vec<Event>) {
        let marks = self.conditions[row];
        let label = self.labels.as_mut().and_then(|labels| labels.id(row, marks & entry_marks != 0, texts));
        let name = self.names.as_mut().and_then(|names| names.id(row, true, texts));
        let event = Event { time_ms: self.times_ms[row], seq: self.seqs[row], value: 0.0, marks, label, name };
        if marks != 0 || name.is_some() {
            events.push(event);
        }
        for (bit, values) in self.metrics.iter().filter(|(_, values)| values.is_valid(row)) {
            events.push(Event { value: values.value(row), marks: *bit, label: None, name: None, ..event });
        }
    }
}

/// Returns whether a row passes an aggregate's `FILTER` clause.
fn passes(filter: Option<&BooleanArray>, row: usize) -> bool {
    filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
}

/// The accumulator. Each of its groups is one player.
pub(super) struct Timelines {
    analysis: Box<dyn Analysis>,
    layout: Layout,
    entity_prefixes: Vec<String>,
    events: EventStore,
    texts: Texts,
}

impl Timelines {
    pub(super) fn new(analysis: Box<dyn Analysis>, layout: Layout, entity_prefixes: Vec<String>) -> Self {
        Self { analysis, layout, entity_prefixes, events: EventStore::default(), texts: Texts::default() }
    }

    /// Removes players and passes each one's events to `visit`.
    fn drain(
        &mut self,
        emit_to: EmitTo,
        mut visit: impl FnMut(&dyn Analysis, &Texts, &mut [Event]) -> Result<()>,
    ) -> Result<()> {
        self.events.drain(emit_to, |events| visit(self.analysis.as_ref(), &self.texts, events))?;
        // After a spill, DataFusion expects the memory to be free.
        if self.events.is_empty() {
            self.texts = Texts::default();
        }
        Ok(())
    }
}

impl GroupsAccumulator for Timelines {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        opt_filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        let mut arguments = Arguments::of(values)?;
        let entry_marks = self.analysis.entry_marks();
        let mut end = 0;
        let runs = group_indices.chunk_by(|previous, next| previous == next).map(|run| {
            end += run.len();
            (run[0], end - run.len()..end)
        });
        self.events.add(total_num_groups, group_indices.len(), runs, |rows, events| {
            if is_player(arguments.players.value(rows.start), &self.entity_prefixes) {
                for row in rows.filter(|row| passes(opt_filter, *row)) {
                    arguments.read(row, entry_marks, &mut self.texts, events);
                }
            }
            Ok(())
        })
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let mut rows = Rows::new(self.layout);
        self.drain(emit_to, |analysis, texts, events| {
            // The stable sort finds sorted runs and merges them.
            events.sort_by_key(Event::position);
            analysis.add_player(events, texts, &mut rows)?;
            rows.end_player();
            Ok(())
        })?;
        rows.finish()
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let mut states = LargeBinaryBuilder::new();
        let mut bytes = Vec::new();
        self.drain(emit_to, |_, texts, events| {
            bytes.clear();
            events.iter().for_each(|event| event.encode(texts, &mut bytes));
            states.append_value(&bytes);
            Ok(())
        })?;
        Ok(vec![finish_states(states)])
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        let [states] = values else { return internal_err!("the state of an analysis has {} columns", values.len()) };
        let runs = group_indices.iter().copied().zip(states.as_binary::<i64>().iter());
        self.events.add(total_num_groups, group_indices.len(), runs, |state, events| {
            let mut bytes: &[u8] = state.unwrap_or_default();
            while !bytes.is_empty() {
                let event = Event::decode(&mut bytes, &mut self.texts);
                events.push(event.ok_or_else(|| exec_datafusion_err!("the state of an analysis is malformed"))?);
            }
            Ok(())
        })
    }

    fn convert_to_state(&self, values: &[ArrayRef], opt_filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let mut arguments = Arguments::of(values)?;
        let mut states = LargeBinaryBuilder::new();
        let mut texts = Texts::default();
        let mut events = Vec::new();
        let mut bytes = Vec::new();
        for row in 0..arguments.players.len() {
            if passes(opt_filter, row) && is_player(arguments.players.value(row), &self.entity_prefixes) {
                arguments.read(row, self.analysis.entry_marks(), &mut texts, &mut events);
            }
            events.drain(..).for_each(|event| event.encode(&texts, &mut bytes));
            states.append_value(&bytes);
            bytes.clear();
        }
        Ok(vec![finish_states(states)])
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.events.size() + self.texts.bytes
    }
}

/// Builds an array without spare capacity, because DataFusion reserves memory by capacity before it spills a batch.
fn finish_states(mut states: LargeBinaryBuilder) -> ArrayRef {
    let mut states = states.finish();
    states.shrink_to_fit();
    Arc::new(states)
}
