//! Reads the events that the game metrics count, sorted by player and time.
//!
//! A shard is read in slices of its token range, each of which holds all events of its players. Segments are sorted by
//! token, so a slice reads only its pages.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use arrow::{
    array::{Array, AsArray, RecordBatch},
    datatypes::{Int64Type, TimestampMillisecondType},
};
use galoo_proto::{Seq, TokenRange};

use super::{Reserve, check, is_player};
use crate::{
    Result,
    rollup::{
        Definition, Operand,
        definition::Part,
        expression::{Computed, projection::Projection},
        read::sliced::token_slices,
    },
    scan::{Column, EventFilter},
    view::{Source, View},
};

/// The approximate memory usage of a player, without the id.
const PLAYER_BYTES: usize = 128;
/// The maximum number of players that the filter of a chunk's scan lists. It fetches each of their runs separately, so
/// the events of more players are found by reading the chunk in order.
pub(super) const LISTED_PLAYERS_MAX: usize = 256;

/// The events of a shard that the game metrics count.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    /// The shard.
    pub view: &'a View,
    /// A rollup whose `WHERE` clause the events must satisfy.
    pub definition: Option<&'a Definition>,
    /// The prefixes of the ids that are not players.
    pub entity_prefixes: &'a [String],
    /// If set, events that were ingested after this time, in Unix milliseconds, are ignored.
    pub ingested_to_ms: Option<i64>,
}

/// Divides a shard into slices with about `events_max` of the events from `from_ms` on. There is at least one.
pub fn slices(view: &View, from_ms: i64, events_max: u64) -> Result<Vec<TokenRange>> {
    let sources = view.sources()?.iter().filter(|source| source.times().1 >= from_ms);
    Ok(token_slices(view.range(), sources.map(Source::rows).sum::<u64>().div_ceil(events_max)))
}

/// An event of a timeline. The order of the fields is the sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    /// The player's number, for [`Timelines::id`].
    pub player: u32,
    /// The event time in Unix milliseconds.
    pub time_ms: i64,
    /// The [key](crate::ties) that orders events of equal time.
    pub tie_key: i64,
    /// The sequence number.
    pub seq: u64,
    /// The meaning that the reader gave to the event's type.
    pub role: u32,
}

/// The events of some players.
#[derive(Default)]
pub struct Timelines {
    ids: Vec<String>,
    numbers: HashMap<String, u32>,
    events: Vec<Event>,
    player_bytes: usize,
}

impl Timelines {
    /// Adds the selected events that pass `filter` and whose type has a `role`.
    pub fn read(
        &mut self,
        selection: &Selection<'_>,
        filter: &EventFilter,
        role: &dyn Fn(&str) -> Option<u32>,
        reserve: Reserve<'_>,
    ) -> Result<()> {
        let mut columns = vec![Column::PlayerId, Column::EventTime, Column::Seq, Column::EventType];
        columns.extend(selection.ingested_to_ms.map(|_| Column::IngestTime));
        let condition = selection.definition.map(|definition| Condition::new(definition, &mut columns)).transpose()?;
        let columns: Arc<[Column]> = columns.into();

        let many_players = filter.players.as_ref().filter(|players| players.len() > LISTED_PLAYERS_MAX);
        let wanted: Option<HashSet<&str>> = many_players.map(|players| players.iter().map(String::as_str).collect());
        let of_segments = Arc::new(filter.clone());
        let of_chunks = match wanted {
            Some(_) => Arc::new(EventFilter { players: None, ..filter.clone() }),
            None => of_segments.clone(),
        };
        for source in &selection.view.sources_after(Seq(filter.seqs.start().saturating_sub(1)))? {
            let filter = if matches!(source, Source::Chunk(_)) { &of_chunks } else { &of_segments };
            if !source.may_match(filter) {
                continue;
            }
            let tie_keys = selection.view.tie_keys(source.first_seq().0..=source.last_seq().0)?;
            for batch in selection.view.source_batches(source, &columns, filter)? {
                let batch = batch?;
                let mut is_counted = vec![true; batch.num_rows()];
                if let Some(condition) = &condition {
                    condition.restrict(&batch, &mut is_counted)?;
                }
                let ids = batch.column(0).as_string_view();
                let times = batch.column(1).as_primitive::<TimestampMillisecondType>();
                let seqs = batch.column(2).as_primitive::<Int64Type>();
                let types = batch.column(3).as_string_view();
                let is_too_new = |row: usize| {
                    let ingested_ms = || batch.column(4).as_primitive::<TimestampMillisecondType>().value(row);
                    selection.ingested_to_ms.is_some_and(|to_ms| ingested_ms() > to_ms)
                };

                // A segment is sorted by player, so most rows have the id of the previous row.
                let mut previous = None::<(&str, Option<u32>)>;
                for row in (0..batch.num_rows()).filter(|row| is_counted[*row] && !is_too_new(*row)) {
                    let Some(role) = role(types.value(row)) else { continue };
                    let id = ids.value(row);
                    let player = match previous {
                        Some((previous_id, player)) if previous_id == id => player,
                        _ if wanted.as_ref().is_some_and(|wanted| !wanted.contains(id)) => None,
                        _ => is_player(id, selection.entity_prefixes).then(|| self.number(id)),
                    };
                    previous = Some((id, player));
                    if let Some(player) = player {
                        let seq = seqs.value(row).cast_unsigned();
                        let tie_key = tie_keys.of(Seq(seq));
                        self.events.push(Event { player, time_ms: times.value(row), tie_key, seq, role });
                    }
                }
                check(reserve, self.memory_bytes())?;
            }
        }
        self.events.sort_unstable();
        Ok(())
    }

    fn number(&mut self, id: &str) -> u32 {
        if let Some(number) = self.numbers.get(id) {
            return *number;
        }
        let number = self.ids.len() as u32;
        self.numbers.insert(id.to_owned(), number);
        self.ids.push(id.to_owned());
        self.player_bytes += PLAYER_BYTES + 2 * id.len();
        number
    }

    /// Returns the id of the player with a number.
    pub fn id(&self, player: u32) -> &str {
        &self.ids[player as usize]
    }

    pub(super) fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Returns the events of each player, in the order of time and tie key.
    pub fn each(&self) -> impl Iterator<Item = &[Event]> {
        self.events.chunk_by(|previous, next| previous.player == next.player)
    }

    /// Returns the events of one player, which may be none.
    pub(super) fn of(&self, id: &str) -> &[Event] {
        let Some(&player) = self.numbers.get(id) else { return &[] };
        let start = self.events.partition_point(|event| event.player < player);
        let end = self.events.partition_point(|event| event.player <= player);
        &self.events[start..end]
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.player_bytes + self.events.capacity() * size_of::<Event>()
    }
}

/// The `WHERE` clause of a rollup, on the batches of a scan whose fourth column is the event type.
struct Condition<'a> {
    definition: &'a Definition,
    projection: Projection,
    /// For each predicate, the index of its operand among the projection's columns.
    operands: Vec<usize>,
}

impl<'a> Condition<'a> {
    /// Adds the columns that the clause reads to `scan`.
    fn new(definition: &'a Definition, scan: &mut Vec<Column>) -> Result<Self> {
        let mut own: Vec<Column> = Vec::new();
        let mut operands = Vec::new();
        for column in definition.predicates.iter().map(|predicate| predicate.operand.column()) {
            if !own.contains(&column) {
                own.push(column.clone());
            }
            operands.extend(own.iter().position(|listed| *listed == column));
        }

        // A projection evaluates the expression of each failure part, so keep only those of the predicates.
        let is_of_predicate = |part: &Part| match part {
            Part::Sum(Operand::Computed(Computed::Failure(expression))) => {
                definition.predicates.iter().any(|predicate| predicate.operand.expression() == Some(expression))
            }
            _ => false,
        };
        let mut reduced = definition.clone();
        reduced.parts.retain(is_of_predicate);
        Ok(Self { definition, projection: Projection::new(&reduced, &own, scan)?, operands })
    }

    /// Clears the flag of each row that does not satisfy the clause.
    fn restrict(&self, batch: &RecordBatch, is_counted: &mut [bool]) -> Result<()> {
        if let Some(counted_types) = &self.definition.event_types {
            let types = batch.column(3).as_string_view();
            for (row, flag) in is_counted.iter_mut().enumerate() {
                *flag &= counted_types.iter().any(|counted| counted == types.value(row));
            }
        }
        if self.operands.is_empty() {
            return Ok(());
        }
        let columns = self.projection.apply(batch, |_| Ok(None))?;
        for (predicate, operand) in self.definition.predicates.iter().zip(&self.operands) {
            let holds = predicate.holds(&columns[*operand])?;
            for (row, flag) in is_counted.iter_mut().enumerate() {
                *flag &= holds.is_valid(row) && holds.value(row);
            }
        }
        Ok(())
    }
}
