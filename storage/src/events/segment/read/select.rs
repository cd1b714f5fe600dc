//! Finds the rows of a segment that pass a filter, one run at a time.
//!
//! The footer and the page statistics rule out runs and pages. The remaining tests each decode their own columns, for
//! the rows that have passed so far and only where the statistics leave a doubt.

use std::{
    cell::Cell,
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use arrow::{
    array::{AsArray, BooleanBufferBuilder},
    buffer::BooleanBuffer,
};
use galoo_proto::{Hlc, Seq, Token, TokenRange};
use parquet::bloom_filter::Sbbf;

use super::{
    Bounds, SegmentFile, bloom, statistics,
    stored::{RunPart, RunReader, Stored, Wanted},
};
use crate::{
    Result,
    erasure::Erasures,
    scan::{Condition, EventFilter, PlayerSet, ReadKind, ReadStats, Scalar, Test, all_hold, bits_where},
    segment::{
        column_names::{Tag, fixed},
        footer::{OTHER_TYPE, TypeId},
    },
};

/// Returns a bit for each of `rows` rows, which is set within `ranges`. They must be ascending and disjoint.
fn bits_of(ranges: impl IntoIterator<Item = Range<usize>>, rows: usize) -> BooleanBuffer {
    let mut bits = BooleanBufferBuilder::new(rows);
    for range in ranges {
        bits.append_n(range.start - bits.len(), false);
        bits.append_n(range.len(), true);
    }
    bits.append_n(rows - bits.len(), false);
    bits.finish()
}

/// Returns the rows of the pages whose bounds `takes` accepts.
fn pages_where<T>(pages: &[Bounds<T>], takes: impl Fn(&RangeInclusive<T>) -> bool) -> BooleanBuffer {
    let taken = pages.iter().filter(|page| takes(&page.values));
    bits_of(taken.map(|page| page.rows.clone()), pages.last().map_or(0, |last| last.rows.end))
}

fn has_any(rows: &BooleanBuffer) -> bool {
    rows.set_indices().next().is_some()
}

/// An iterator over a segment's matching rows, in the columns of the file.
pub(in crate::events::segment) struct StoredScan {
    file: Arc<SegmentFile>,
    wanted: Wanted,
    filter: Arc<EventFilter>,
    hidden: Option<Arc<Erasures>>,
    reads: Option<Arc<ReadStats>>,
    players: Option<PlayerSet>,
    /// The players of `hidden`, if it has any.
    erased: Option<PlayerSet>,
    /// The filter's event types, sorted.
    types: Option<Vec<TypeId>>,
    /// A sorted superset of the file's rows in the filter's times, if the time index has one.
    timed_rows: Option<Vec<usize>>,
    /// The runs that have not been started.
    runs: Range<usize>,
    reader: Option<RunReader>,
    /// In the runs before this one, the filter's only player is known to be the only one with its token.
    confirmed_end: usize,
}

impl StoredScan {
    /// Opens a scan that skips `hidden` events and counts its I/O in `reads`.
    pub(in crate::events::segment) fn open(
        file: Arc<SegmentFile>,
        wanted: Wanted,
        filter: &Arc<EventFilter>,
        hidden: Option<Arc<Erasures>>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Self> {
        let players = filter.players.as_deref().map(PlayerSet::new);
        let erased = hidden.iter().flat_map(|hidden| hidden.players()).map(|(player, _)| player.to_owned());
        let erased = erased.filter(|player| players.as_ref().is_none_or(|players| players.contains(player)));
        let erased = Some(PlayerSet::new(&erased.collect::<Vec<_>>())).filter(|erased| !erased.ids().is_empty());
        let types = filter.event_types.as_ref().map(|names| {
            let mut types: Vec<TypeId> = names.iter().map(|name| file.contents.type_id(name)).collect();
            types.sort_unstable();
            types
        });
        let spans_file = filter.time_ms.contains(&file.times_ms.0) && filter.time_ms.contains(&file.times_ms.1);
        let timed_rows = if players.is_some() || spans_file { None } else { file.rows_at(&filter.time_ms, reads)? };
        let runs = 0..file.runs.len();
        let filter = filter.clone();
        let reads = reads.cloned();
        Ok(Self {
            file,
            wanted,
            filter,
            hidden,
            reads,
            players,
            erased,
            types,
            timed_rows,
            runs,
            reader: None,
            confirmed_end: 0,
        })
    }

    fn next_batch(&mut self) -> Result<Option<Stored>> {
        loop {
            while let Some(mut stored) = self.reader.as_mut().map(RunReader::next).transpose()?.flatten() {
                // Rows were selected by token, which another player may share.
                let run = self.runs.start - 1;
                if let Some(players) = self.players.as_ref().filter(|_| run >= self.confirmed_end) {
                    let ids = stored.column(fixed::PLAYER_ID).as_string_view();
                    let retained = BooleanBuffer::collect_bool(stored.rows, |row| players.contains(ids.value(row)));
                    stored = stored.filter(retained)?;
                    // Decoding one id costs a run's whole dictionary, which is most of a read by player.
                    if stored.rows > 0 && players.ids().len() == 1 {
                        self.confirmed_end = self.file.contents.unique_tokens_end(run);
                    }
                }
                if stored.rows > 0 {
                    return Ok(Some(stored));
                }
            }
            self.reader = None;
            let Some(run) = self.runs.next() else { return Ok(None) };
            self.reader = self.start(run)?;
        }
    }

    /// Opens a reader of a run's matching rows, if it has any.
    fn start(&self, run: usize) -> Result<Option<RunReader>> {
        let mut types = self.file.contents.runs[run].clone();
        types.retain(|event_type| self.types.as_ref().is_none_or(|wanted| wanted.binary_search(event_type).is_ok()));
        let part = RunPart { file: self.file.clone(), run, types, reads: self.reads.clone() };
        let candidates = self.candidates(&part)?;
        if let Some(reads) = &self.reads {
            let pages = &self.file.runs[run].times;
            let is_read = |page: &&Bounds<i64>| {
                candidates.as_ref().is_some_and(|rows| has_any(&rows.slice(page.rows.start, page.rows.len())))
            };
            let read = pages.iter().filter(is_read).count();
            reads.count(ReadKind::Page, read);
            reads.count(ReadKind::PagePruned, pages.len() - read);
        }
        let Some(candidates) = candidates else { return Ok(None) };
        let rows = self.matching(&part, candidates)?;
        let mut wanted = self.wanted.clone();
        wanted.fixed.extend((self.players.is_some() && run >= self.confirmed_end).then_some(fixed::PLAYER_ID));
        has_any(&rows).then(|| part.read(&wanted, &rows)).transpose()
    }

    /// Returns the rows of a run that may match, without decoding a page. Returns `None` if there are none.
    fn candidates(&self, part: &RunPart) -> Result<Option<BooleanBuffer>> {
        let EventFilter { tokens, seqs, .. } = &*self.filter;
        let run = &self.file.runs[part.run];
        let overlaps = |page: &RangeInclusive<i64>| self.filter.overlaps(*page.start(), *page.end());
        let (first_seq, last_seq) = self.seqs_of(part).into_inner();
        // The lower bound of a page without statistics is negative.
        let hlc = |bound: i64| Hlc(bound.max(0).cast_unsigned());
        let was_ingested = |[first, last]: [i64; 2]| self.filter.overlaps_ingest(hlc(first), hlc(last));
        if part.types.is_empty()
            || !self.file.run_bounds(part.run, fixed::INGEST_HLC).is_none_or(was_ingested)
            || last_seq < *seqs.start()
            || first_seq > *seqs.end()
            || !run.times.iter().any(|page| overlaps(&page.values))
        {
            return Ok(None);
        }

        let has_tokens = |page: &RangeInclusive<u64>| {
            tokens.meets(page) && self.players.as_ref().is_none_or(|players| players.meets(page))
        };
        let mut rows = &pages_where(&run.times, overlaps) & &pages_where(&run.tokens, has_tokens);
        if self.filter.ingest_ms != (i64::MIN..i64::MAX) {
            let pages = statistics::int_pages(self.file.parquet(), part.run, fixed::INGEST_HLC);
            rows = &rows & &pages_where(&pages, |page| was_ingested([*page.start(), *page.end()]));
        }
        if let Some(timed) = &self.timed_rows {
            let from_here = timed[timed.partition_point(|row| *row < run.rows.start)..].iter();
            let here = from_here.take_while(|row| **row < run.rows.end).map(|row| row - run.rows.start);
            rows = &rows & &bits_of(here.map(|row| row..row + 1), rows.len());
        }
        // Only statistics can rule out types that the footer does not name.
        if let Some(names) = self.filter.event_types.as_ref().filter(|_| part.types.contains(&OTHER_TYPE)) {
            let test = Test::Is(names.iter().cloned().map(Scalar::String).collect());
            rows = &rows & &bits_of(self.file.pages_matching(part.run, fixed::EVENT_TYPE, &test), rows.len());
        }
        let conditions = self.filter.conditions.iter().chain(&self.filter.page_conditions);
        for condition in conditions.filter(|condition| !condition.holds(None)) {
            rows = &rows & &self.pages_with(part, condition);
        }
        Ok((has_any(&rows) && self.may_have(part.run, self.players.as_ref())?).then_some(rows))
    }

    fn seqs_of(&self, part: &RunPart) -> RangeInclusive<u64> {
        let bounds = self.file.run_bounds(part.run, fixed::SEQ);
        bounds.map_or(0..=u64::MAX, |[first, last]| first.cast_unsigned()..=last.cast_unsigned())
    }

    /// Returns the rows of the pages in which a property may be present and pass its test.
    fn pages_with(&self, part: &RunPart, condition: &Condition) -> BooleanBuffer {
        let contents = &self.file.contents;
        let fields = contents.fields_of(&condition.property).iter().filter(|field| part.has_field(**field));
        let columns = fields.map(|field| (contents.fields[*field].column, contents.fields[*field].tag));
        let count = self.file.runs[part.run].rows.len();
        columns.chain(part.extra().map(|extra| (extra, Tag::Json))).fold(bits_of([], count), |rows, (column, tag)| {
            // The bounds of JSON text do not bound the values, so it is tested only for presence.
            let test = if tag == Tag::Json { &Test::Exists } else { &condition.test };
            &rows | &bits_of(self.file.pages_matching(part.run, column, test), count)
        })
    }

    /// Returns false if a run's bloom filter shows that it has none of `players`. `None` stands for all.
    fn may_have(&self, run: usize, players: Option<&PlayerSet>) -> Result<bool> {
        let column = self.file.parquet().row_group(run).column(fixed::PLAYER_ID);
        match players.map(PlayerSet::ids) {
            None => Ok(true),
            Some([player]) => bloom::may_contain(&self.file.blocks, column, player),
            Some(players) => {
                let bloom = Sbbf::read_from_column_chunk(column, &self.file.blocks)?;
                Ok(bloom.is_none_or(|bloom| players.iter().any(|player| bloom.check(player.as_str()))))
            }
        }
    }

    /// Returns those of a run's `rows` that pass the filter, taking a player's token for the player.
    fn matching(&self, part: &RunPart, mut rows: BooleanBuffer) -> Result<BooleanBuffer> {
        let EventFilter { time_ms, tokens, seqs, .. } = &*self.filter;
        let run = &self.file.runs[part.run];
        let none = bits_of([], rows.len());

        if let Some(players) = &self.players {
            rows = with_tokens_of(part, players, rows)?;
        }
        if *tokens != TokenRange::FULL {
            let certain = pages_where(&run.tokens, |page| tokens.holds(page));
            let takes = |token: i64| tokens.contains(Token(token.cast_unsigned()));
            rows = passing_ints(part, fixed::TOKEN, rows, &certain, takes)?;
        }
        // Types come before times, because their column is the cheapest to decode.
        let has_others = part.types.len() < self.file.contents.runs[part.run].len() || part.types.contains(&OTHER_TYPE);
        if self.types.is_some() && has_others {
            rows = part.passing(&Wanted::columns(&[fixed::EVENT_TYPE]), &rows, &|stored| {
                let (names, keys) = stored.event_types();
                let is_taken = |name: Option<&str>| name.is_some_and(|name| self.filter.takes_type(name));
                let taken: Vec<bool> = names.iter().map(is_taken).collect();
                Ok(bits_where(keys, |key| taken[key as usize]))
            })?;
        }
        let certain = pages_where(&run.times, |page| time_ms.contains(page.start()) && time_ms.contains(page.end()));
        // `contains` would branch, and the outcome changes every few rows.
        let (start_ms, end_ms) = (time_ms.start, time_ms.end);
        rows = passing_ints(part, fixed::EVENT_TIME, rows, &certain, move |time| (start_ms <= time) & (time < end_ms))?;
        let (first_seq, last_seq) = self.seqs_of(part).into_inner();
        if !(seqs.contains(&first_seq) && seqs.contains(&last_seq)) {
            rows = passing_ints(part, fixed::SEQ, rows, &none, |seq| seqs.contains(&seq.cast_unsigned()))?;
        }

        // A busy game always has pending erasures, so only the rows with their tokens get the expensive test.
        if let Some((hidden, erased)) = self.hidden.as_deref().zip(self.erased.as_ref())
            && self.may_have(part.run, Some(erased))?
        {
            let near = &rows & &pages_where(&run.tokens, |page| erased.meets(page));
            let suspects = with_tokens_of(part, erased, near)?;
            let wanted = Wanted::columns(&[fixed::PLAYER_ID, fixed::EVENT_TIME, fixed::SEQ]);
            rows = &(&rows & &!&suspects) | &part.passing(&wanted, &suspects, &|stored| Ok(visible(hidden, stored)))?;
        }
        if let Some(hidden) = self.hidden.as_deref().filter(|hidden| hidden.may_hide_seqs(first_seq..=last_seq)) {
            rows = passing_ints(part, fixed::SEQ, rows, &none, |seq| !hidden.hides_seq(Seq(seq.cast_unsigned())))?;
        }
        for condition in &self.filter.conditions {
            let fields = self.file.contents.fields_of(&condition.property);
            let wanted = Wanted { fixed: Vec::new(), fields: fields.to_vec(), has_extra: true };
            rows = part.passing(&wanted, &rows, &|stored| holds(condition, fields, stored))?;
        }
        Ok(rows)
    }
}

impl Iterator for StoredScan {
    type Item = Result<Stored>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_batch().transpose()
    }
}

/// Returns those of `rows` whose value in an integer column `takes` accepts. The `certain` rows need no test.
fn passing_ints(
    part: &RunPart,
    column: usize,
    rows: BooleanBuffer,
    certain: &BooleanBuffer,
    takes: impl Fn(i64) -> bool,
) -> Result<BooleanBuffer> {
    let tested = part.passing(&Wanted::columns(&[column]), &(&rows & &!certain), &|stored| {
        Ok(bits_where(stored.ints(column), &takes))
    })?;
    Ok(&tested | &(&rows & certain))
}

/// Returns those of `rows` that have the token of one of `players`.
fn with_tokens_of(part: &RunPart, players: &PlayerSet, rows: BooleanBuffer) -> Result<BooleanBuffer> {
    let none = bits_of([], rows.len());
    if let &[only] = players.tokens() {
        return passing_ints(part, fixed::TOKEN, rows, &none, move |token| token.cast_unsigned() == only.0);
    }
    // Tokens are sorted, so most rows repeat the previous answer.
    let previous = Cell::new(None);
    passing_ints(part, fixed::TOKEN, rows, &none, |token| match previous.get() {
        Some((previous, is_taken)) if previous == token => is_taken,
        _ => {
            let is_taken = players.meets(&(token.cast_unsigned()..=token.cast_unsigned()));
            previous.set(Some((token, is_taken)));
            is_taken
        }
    })
}

/// Returns the rows that no erasure hides.
fn visible(hidden: &Erasures, stored: &Stored) -> BooleanBuffer {
    let players = stored.column(fixed::PLAYER_ID).as_string_view();
    let seqs = stored.ints(fixed::SEQ);
    let times = stored.ints(fixed::EVENT_TIME);
    let is_visible = |row: usize| !hidden.hide(players.value(row), Seq(seqs[row].cast_unsigned()), times[row]);
    BooleanBuffer::collect_bool(stored.rows, is_visible)
}

/// Returns the rows that satisfy a condition. `fields` are those of its property.
fn holds(condition: &Condition, fields: &[usize], stored: &Stored) -> Result<BooleanBuffer> {
    let values = stored.values(fields);
    let mut rows = BooleanBufferBuilder::new(stored.rows);
    for row in 0..stored.rows {
        rows.append(match (values.of(row).next(), values.extra(row)) {
            (None, Some(members)) => all_hold(std::slice::from_ref(condition), &format!("{{{members}}}"))?,
            (value, _) => condition.holds(value.as_ref().map(|(_, value)| value)),
        });
    }
    Ok(rows.finish())
}
