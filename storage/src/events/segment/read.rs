//! Reads a segment, decoding only the requested columns and the pages that can contain a match.

mod bloom;
mod bulk;
mod decoded;
mod player_ids;
mod statistics;

use std::{
    ops::{Range, RangeBounds, RangeInclusive},
    sync::Arc,
};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray},
    buffer::BooleanBuffer,
    compute::{filter_record_batch, is_not_null},
    datatypes::{Field, Int64Type, Schema},
    error::ArrowError,
    record_batch::RecordBatch,
};
use galoo_proto::{Keyspace, SegmentId, Seq, Token, TokenRange, record};
use parquet::{
    arrow::{
        ProjectionMask,
        arrow_reader::{
            ArrowPredicate, ArrowPredicateFn, ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
            RowFilter, RowSelection, statistics::StatisticsConverter,
        },
    },
    bloom_filter::Sbbf,
    file::metadata::PageIndexPolicy,
};

use self::bulk::BulkScan;
pub(super) use self::decoded::Decoded;
use super::{
    PropertyTag,
    blocks::{Blocks, OnRead, Origin},
    cold::Object,
    names,
    write::read_type,
};
use crate::{
    Error, Result,
    erasure::Erasures,
    properties::ColumnType,
    scan::{Column, Condition, EventFilter, PlayerSet, ReadKind, ReadStats, Shredded, all_hold},
};

/// The number of rows that a scan decodes at a time.
const BATCH_ROWS: usize = 8_192;
/// If a player spans at most this many pages, a page of the player's events reads all of them.
const FULL_READ_PAGES_MAX: usize = 2;

/// The row range and the value bounds of one page of an integer column.
#[derive(Debug, PartialEq, Eq)]
struct Bounds<T> {
    rows: Range<usize>,
    values: RangeInclusive<T>,
}

/// An open segment: its file, footer and page index.
pub(crate) struct SegmentFile {
    blocks: Blocks,
    metadata: ArrowReaderMetadata,
    id: (Keyspace, SegmentId),
    cache: Decoded,
    /// The page bounds of the token column, in token order. `times` holds those of the event time column.
    tokens: Vec<Bounds<u64>>,
    times: Vec<Bounds<i64>>,
    /// The segment's first and last sequence numbers.
    seqs: (u64, u64),
    /// The segment's minimum and maximum event times.
    times_ms: (i64, i64),
}

impl SegmentFile {
    pub(super) fn open(
        origin: Origin,
        record: &record::Segment,
        cache: Decoded,
        on_read: Option<OnRead>,
    ) -> Result<Self> {
        let id = (origin.keyspace, origin.segment);
        let blocks = Blocks::open(origin, record, on_read)?;
        let options = ArrowReaderOptions::new().with_page_index_policy(PageIndexPolicy::Required);
        let stored = ArrowReaderMetadata::load(&blocks, options.clone())?;
        let fields = stored.schema().fields().iter();
        let fields = fields
            .map(|field| Field::new(field.name(), read_type(field.name(), field.data_type()), field.is_nullable()));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let metadata = ArrowReaderMetadata::try_new(stored.metadata().clone(), options.with_schema(schema))?;
        Ok(Self {
            blocks,
            tokens: in_order(bounds(&metadata, names::TOKEN)?),
            times: bounds(&metadata, names::EVENT_TIME)?,
            metadata,
            id,
            cache,
            seqs: (record.first_seq, record.last_seq),
            times_ms: (record.time_min_ms, record.time_max_ms),
        })
    }

    /// Returns the approximate memory used by the footer, the page index and the CRCs, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let bounds = self.tokens.len() + self.times.len();
        self.metadata.metadata().memory_size() + bounds * size_of::<Bounds<i64>>() + self.blocks.memory_bytes()
    }

    /// Returns the block reader and metadata needed to read the whole file.
    pub(super) fn reader(&self) -> (Blocks, ArrowReaderMetadata) {
        (self.blocks.clone(), self.metadata.clone())
    }

    /// Returns the object that a cold segment is read from.
    pub(super) fn object(&self) -> Option<&Arc<Object>> {
        self.blocks.object()
    }

    /// The file's columns, with the types that readers see.
    pub(super) fn schema(&self) -> &Arc<Schema> {
        self.metadata.schema()
    }

    /// Returns a CRC-verified byte range of the file.
    pub(crate) fn bytes(&self, offset: u64, length: usize) -> Result<bytes::Bytes> {
        self.blocks.checked(offset, length)
    }

    /// Returns false when the bloom filters show that none of the players is in the file.
    fn may_hold(&self, players: &[String]) -> Result<bool> {
        let (Ok(column), [player]) = (self.metadata.schema().index_of(names::PLAYER_ID), players) else {
            return Ok(!self.stored_players(players)?.is_empty());
        };
        for group in self.metadata.metadata().row_groups() {
            if bloom::may_contain(&self.blocks, group.column(column), player)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the players that may be in the file according to its bloom filters.
    pub(crate) fn stored_players<'p>(&self, players: &'p [String]) -> Result<Vec<&'p String>> {
        let Some(column) = self.metadata.schema().index_of(names::PLAYER_ID).ok() else {
            return Ok(players.iter().collect());
        };
        let mut filters = Vec::new();
        for group in self.metadata.metadata().row_groups() {
            filters.push(Sbbf::read_from_column_chunk(group.column(column), &self.blocks)?);
        }
        let may_hold = |player: &&String| {
            filters.iter().any(|filter| filter.as_ref().is_none_or(|filter| filter.check(&player.as_str())))
        };
        Ok(players.iter().filter(may_hold).collect())
    }

    /// Selects the rows of the pages whose bounds `takes` accepts.
    fn select<T>(&self, pages: &[Bounds<T>], takes: impl Fn(&RangeInclusive<T>) -> bool) -> RowSelection {
        let taken = pages.iter().filter(|page| takes(&page.values));
        RowSelection::from_consecutive_ranges(taken.map(|page| page.rows.clone()), self.rows())
    }

    /// Selects exactly the rows of a token range. They are consecutive, so only the pages at its ends are decoded.
    fn rows_of(&self, tokens: TokenRange, reads: Option<&Arc<ReadStats>>) -> Result<RowSelection> {
        let start = self.rows_below(tokens.start, reads)?;
        let end = if tokens.end == 0 { self.rows() } else { self.rows_below(tokens.end, reads)? };
        Ok(RowSelection::from_consecutive_ranges(std::iter::once(start..end.max(start)), self.rows()))
    }

    /// Returns the number of rows with a smaller token.
    fn rows_below(&self, token: u64, reads: Option<&Arc<ReadStats>>) -> Result<usize> {
        let earlier = self.tokens.iter().filter(|page| *page.values.end() < token);
        let mut rows: usize = earlier.map(|page| page.rows.len()).sum();
        let mixed = self.select(&self.tokens, |page| *page.start() < token && token <= *page.end());
        if mixed.selects_any() {
            for batch in self.builder(&[names::TOKEN.to_owned()], reads).with_row_selection(mixed).build()? {
                let batch = batch?;
                let found = column(&batch, names::TOKEN)?.as_primitive::<Int64Type>();
                rows += found.values().iter().filter(|found| found.cast_unsigned() < token).count();
            }
        }
        Ok(rows)
    }

    /// Starts to build a reader of the named columns, which counts its I/O in `reads`.
    fn builder(&self, columns: &[String], reads: Option<&Arc<ReadStats>>) -> ParquetRecordBatchReaderBuilder<Blocks> {
        ParquetRecordBatchReaderBuilder::new_with_metadata(self.blocks.counting(reads), self.metadata.clone())
            .with_batch_size(BATCH_ROWS)
            .with_projection(self.mask(columns))
    }

    /// Returns the number of pages with at least one selected row.
    fn pages_in(&self, selection: &RowSelection) -> usize {
        let mut left = self.times.iter().peekable();
        let mut row = 0;
        let mut count = 0;
        for part in selection.iter() {
            let end = row + part.row_count;
            while !part.skip
                && let Some(page) = left.next_if(|page| page.rows.start < end)
            {
                count += usize::from(row < page.rows.end);
            }
            row = end;
        }
        count
    }

    /// Returns each page's first token and row count.
    pub(crate) fn token_pages(&self) -> impl Iterator<Item = (u64, u64)> {
        self.tokens.iter().map(|page| (*page.values.start(), page.rows.len() as u64))
    }

    /// Returns the event time bounds of each page that may hold a player's events.
    pub(crate) fn player_times(&self, player: &str) -> Vec<RangeInclusive<i64>> {
        self.pages_of(player).map(|page| page.values.clone()).collect()
    }

    /// Returns whether a player spans so few pages that reading all of them is faster than searching them.
    pub(crate) fn has_little_of(&self, player: &str) -> bool {
        self.pages_of(player).nth(FULL_READ_PAGES_MAX).is_none()
    }

    fn pages_of(&self, player: &str) -> impl Iterator<Item = &Bounds<i64>> {
        let token = Token::of(player).0;
        let before = self.tokens.partition_point(|page| *page.values.end() < token);
        let pages = self.tokens.iter().zip(&self.times).skip(before);
        pages.take_while(move |(page, _)| *page.values.start() <= token).map(|(_, times)| times)
    }

    fn rows(&self) -> usize {
        usize::try_from(self.metadata.metadata().file_metadata().num_rows()).unwrap_or(usize::MAX)
    }

    fn mask(&self, names: &[String]) -> ProjectionMask {
        let schema = self.metadata.schema();
        let positions = names.iter().filter_map(|name| schema.index_of(name).ok());
        ProjectionMask::roots(self.metadata.metadata().file_metadata().schema_descr(), positions)
    }

    /// Returns the names of the stored columns needed to build a scan's output columns.
    fn stored_columns(&self, columns: &[Column]) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for column in columns {
            match column {
                Column::PlayerId => names.push(names::PLAYER_ID.to_owned()),
                Column::EventTime => names.push(names::EVENT_TIME.to_owned()),
                Column::EventType => names.push(names::EVENT_TYPE.to_owned()),
                Column::Seq => names.push(names::SEQ.to_owned()),
                Column::IngestTime | Column::IngestHlc => names.push(names::INGEST_HLC.to_owned()),
                Column::Properties => {
                    let fields = self.metadata.schema().fields().iter().map(|field| field.name());
                    let wanted = fields.filter(|name| PropertyTag::property(name).is_some() || *name == names::EXTRA);
                    names.extend(wanted.cloned());
                }
                Column::Members(wanted) => {
                    names.extend(wanted.iter().flat_map(|property| property_columns(property)));
                    names.push(names::EXTRA.to_owned());
                }
                Column::Property { name, column_type } | Column::Unconverted { name, column_type } => {
                    use PropertyTag::{Bool, Float, Int, Json, String};
                    let tags: &[PropertyTag] = match column_type {
                        ColumnType::Bool => &[Bool],
                        ColumnType::Int => &[Int, String],
                        ColumnType::Decimal | ColumnType::Float => &[Int, Float, String, Json],
                        ColumnType::Text => &[Bool, Int, Float, String, Json],
                    };
                    names.extend(tags.iter().map(|tag| tag.column(name)));
                    names.push(names::EXTRA.to_owned());
                }
            }
        }
        names
    }
}

/// Returns the page bounds of a fixed integer column. A page without statistics gets the full `i64` range.
fn bounds(metadata: &ArrowReaderMetadata, column: &str) -> Result<Vec<Bounds<i64>>> {
    let schema = metadata.schema();
    let metadata = metadata.metadata();
    let converter = StatisticsConverter::try_new(column, schema, metadata.file_metadata().schema_descr())?;
    let mut pages = Vec::new();
    let mut next = 0;
    for (group, row_group) in metadata.row_groups().iter().enumerate() {
        let statistics = match (metadata.column_index(), metadata.offset_index()) {
            (Some(columns), Some(offsets)) => {
                let mins = converter.data_page_mins(columns, offsets, &[group])?;
                let maxes = converter.data_page_maxes(columns, offsets, &[group])?;
                let counts = converter.data_page_row_counts(offsets, metadata.row_groups(), &[group])?;
                counts.map(|counts| (mins, maxes, counts))
            }
            _ => None,
        };
        let mut push = |rows: u64, values: RangeInclusive<i64>| {
            let rows = next..next + usize::try_from(rows).unwrap_or(usize::MAX);
            next = rows.end;
            pages.push(Bounds { rows, values });
        };
        let Some((mins, maxes, counts)) = statistics else {
            push(row_group.num_rows().cast_unsigned(), i64::MIN..=i64::MAX);
            continue;
        };
        let (mins, maxes) = (mins.as_primitive::<Int64Type>(), maxes.as_primitive::<Int64Type>());
        for (page, rows) in counts.values().iter().enumerate() {
            let is_known = mins.is_valid(page) && maxes.is_valid(page);
            push(*rows, if is_known { mins.value(page)..=maxes.value(page) } else { i64::MIN..=i64::MAX });
        }
    }
    Ok(pages)
}

/// Converts the token column's signed page bounds to unsigned order, which is the segment's sort order.
///
/// Tokens are `u64` values stored as `i64`, and Parquet's bounds are signed. If the sign changes within a page, its
/// bounds are meaningless and the bounds of the neighbouring pages are used instead.
fn in_order(pages: Vec<Bounds<i64>>) -> Vec<Bounds<u64>> {
    let exact_bounds = |page: &Bounds<i64>| {
        let first = page.values.start().cast_unsigned();
        let last = page.values.end().cast_unsigned();
        (first <= last).then_some((first, last))
    };
    let mut after: Vec<u64> = pages
        .iter()
        .rev()
        .scan(u64::MAX, |next, page| {
            let end = *next;
            *next = exact_bounds(page).map_or(end, |(first, _)| first);
            Some(end)
        })
        .collect();
    after.reverse();
    let mut before = 0;
    let each = pages.into_iter().zip(after).map(|(page, after)| {
        let (first, last) = exact_bounds(&page).unwrap_or((before, after));
        before = exact_bounds(&page).map_or(before, |(_, last)| last);
        Bounds { rows: page.rows, values: first..=last }
    });
    each.collect()
}

/// The names of all columns that a property can have.
fn property_columns(property: &str) -> [String; 5] {
    use PropertyTag::{Bool, Float, Int, Json, String};
    [Bool, Int, Float, String, Json].map(|tag| tag.column(property))
}

/// Evaluates a condition for each row. The batch must have the property's columns, and `extra` if the file has it.
fn holds(condition: &Condition, found: &RecordBatch) -> Result<BooleanArray> {
    let shredded = Shredded::of(&condition.property, found);
    let extra = found.column_by_name(names::EXTRA).map(|extra| extra.as_string_view());
    let mut rows = vec![condition.holds(None); found.num_rows()];
    // Most events have only a few of a game's properties, so evaluate only rows with a non-null value.
    let mut has_any = BooleanBuffer::new_unset(found.num_rows());
    for column in found.columns() {
        has_any = &has_any | is_not_null(column)?.values();
    }
    for row in has_any.set_indices() {
        let value = shredded.value(row);
        rows[row] = match extra.filter(|extra| value.is_none() && extra.is_valid(row)) {
            None => condition.holds(value.as_ref()),
            Some(extra) => all_hold(std::slice::from_ref(condition), &format!("{{{}}}", extra.value(row)))?,
        };
    }
    Ok(rows.into())
}

/// Returns a fixed column, or a corruption error if it is missing.
fn column<'a>(found: &'a RecordBatch, name: &str) -> Result<&'a ArrayRef> {
    found.column_by_name(name).ok_or_else(|| Error::row("segment", format!("column {name:?} is missing")))
}

/// The columns that determine whether an erasure hides an event.
const HIDDEN_BY: [&str; 3] = [names::PLAYER_ID, names::SEQ, names::EVENT_TIME];

/// Returns a mask of the rows that no erasure hides. The batch must have the `HIDDEN_BY` columns.
pub(super) fn visible(hidden: &Erasures, found: &RecordBatch) -> Result<BooleanArray> {
    let [players, seqs, times] = HIDDEN_BY.map(|name| column(found, name));
    let (players, seqs, times) =
        (players?.as_string_view(), seqs?.as_primitive::<Int64Type>(), times?.as_primitive::<Int64Type>());
    let rows = players.iter().zip(seqs.values()).zip(times.values());
    let is_hidden = |player: Option<&str>, seq: &i64, time_ms: &i64| {
        hidden.hide(player.unwrap_or_default(), Seq(seq.cast_unsigned()), *time_ms)
    };
    Ok(rows.map(|((player, seq), time_ms)| Some(!is_hidden(player, seq, time_ms))).collect())
}

/// The number of event types whose test a scan remembers within a batch.
const RECENT_TYPES: usize = 256;

/// Hashes a string view to a number below [`RECENT_TYPES`].
fn slot_of(view: u128) -> usize {
    let folded = (view as u64) ^ ((view >> 64) as u64);
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - RECENT_TYPES.ilog2())) as usize
}

/// Returns a mask of the matching rows of a batch.
type RowPredicate = Box<dyn Fn(&RecordBatch) -> Result<BooleanArray> + Send>;

/// A row predicate and the columns that it reads.
struct ColumnPredicate {
    columns: Vec<String>,
    takes: RowPredicate,
}

impl ColumnPredicate {
    fn of_ints(name: &'static str, takes: impl Fn(i64) -> bool + Send + 'static) -> Self {
        let takes = move |found: &RecordBatch| {
            let found = column(found, name)?.as_primitive::<Int64Type>();
            Ok(BooleanArray::from_unary(found, &takes))
        };
        Self { columns: vec![name.to_owned()], takes: Box::new(takes) }
    }

    fn of_types(filter: Arc<EventFilter>) -> Self {
        let takes = move |found: &RecordBatch| {
            let types = column(found, names::EVENT_TYPE)?.as_string_view();
            let takes_row = |row: usize| filter.takes_type(types.value(row));
            // The rows of a dictionary-encoded page repeat a few views, and equal views in one array are equal strings.
            let mut recent: [Option<(u128, bool)>; RECENT_TYPES] = [None; RECENT_TYPES];
            let views = types.views();
            let taken = BooleanBuffer::collect_bool(views.len(), |row| {
                let view = views[row];
                let slot = &mut recent[slot_of(view)];
                match *slot {
                    Some((cached, is_taken)) if cached == view => is_taken,
                    _ => slot.insert((view, takes_row(row))).1,
                }
            });
            Ok(BooleanArray::new(taken, None))
        };
        Self { columns: vec![names::EVENT_TYPE.to_owned()], takes: Box::new(takes) }
    }

    fn of_hidden(hidden: Arc<Erasures>) -> Self {
        // Moved events stay hidden for good, so their test must not decode the players.
        if hidden.is_empty() {
            return Self::of_ints(names::SEQ, move |seq| !hidden.hides_seq(Seq(seq.cast_unsigned())));
        }
        let takes = move |found: &RecordBatch| visible(&hidden, found);
        Self { columns: HIDDEN_BY.map(str::to_owned).to_vec(), takes: Box::new(takes) }
    }

    fn of_condition(condition: Condition, columns: Vec<String>) -> Self {
        Self { columns, takes: Box::new(move |found| holds(&condition, found)) }
    }

    fn into_predicate(self, file: &SegmentFile) -> Box<dyn ArrowPredicate> {
        let takes = move |found| (self.takes)(&found).map_err(|error| ArrowError::ExternalError(Box::new(error)));
        Box::new(ArrowPredicateFn::new(file.mask(&self.columns), takes))
    }
}

/// Translates a filter, except for its players, into row predicates. Returns `None` if no row can match.
fn rules(file: &SegmentFile, filter: &Arc<EventFilter>, hidden: Option<Arc<Erasures>>) -> Option<Vec<ColumnPredicate>> {
    let mut rules = Vec::new();
    // A scan of all players selects the rows of its token range instead.
    if filter.tokens != TokenRange::FULL && filter.players.is_some() {
        let tokens = filter.tokens;
        rules.push(ColumnPredicate::of_ints(names::TOKEN, move |token| tokens.contains(Token(token.cast_unsigned()))));
    }
    if !spans(&filter.time_ms, file.times_ms) {
        let times = filter.time_ms.clone();
        rules.push(ColumnPredicate::of_ints(names::EVENT_TIME, move |time| times.contains(&time)));
    }
    if !spans(&filter.seqs, file.seqs) {
        let seqs = filter.seqs.clone();
        rules.push(ColumnPredicate::of_ints(names::SEQ, move |seq| seqs.contains(&seq.cast_unsigned())));
    }
    if filter.event_types.is_some() {
        rules.push(ColumnPredicate::of_types(filter.clone()));
    }
    rules.extend(hidden.map(ColumnPredicate::of_hidden));
    for condition in &filter.conditions {
        let mut wanted = property_columns(&condition.property).to_vec();
        wanted.push(names::EXTRA.to_owned());
        wanted.retain(|name| file.schema().index_of(name).is_ok());
        match wanted.is_empty() {
            // No event in the file has the property.
            true if condition.holds(None) => {}
            true => return None,
            false => rules.push(ColumnPredicate::of_condition(condition.clone(), wanted)),
        }
    }
    Some(rules)
}

/// Returns whether `range` contains all of `first..=last`.
fn spans<T: PartialOrd>(range: &impl RangeBounds<T>, (first, last): (T, T)) -> bool {
    range.contains(&first) && range.contains(&last)
}

/// An iterator over a segment's matching rows, as batches of stored columns.
pub struct SegmentScan {
    /// `None` if no row can match.
    found: Option<Box<dyn Iterator<Item = Result<RecordBatch>> + Send>>,
}

impl SegmentScan {
    /// Opens a scan of the stored columns needed for `columns`. Skips `hidden` events and counts its I/O in `reads`.
    pub(crate) fn open(
        file: &SegmentFile,
        columns: &[Column],
        filter: &Arc<EventFilter>,
        hidden: Option<Arc<Erasures>>,
        reads: Option<&Arc<ReadStats>>,
    ) -> Result<Self> {
        let count = |pages: usize| {
            if let Some(reads) = reads {
                reads.count(ReadKind::Page, pages);
                reads.count(ReadKind::PagePruned, file.times.len() - pages);
            }
        };
        let players = filter.players.as_deref().map(|players| Arc::new(PlayerSet::new(players)));
        let nothing = Self { found: None };
        let Some(mut rules) = rules(file, filter, hidden) else {
            count(0);
            return Ok(nothing);
        };
        let mut selection: Option<RowSelection> = None;
        let mut narrow = |pages: RowSelection| {
            selection = Some(match selection.take() {
                Some(before) => before.intersection(&pages),
                None => pages,
            });
        };
        let mut stored = file.stored_columns(columns);
        if let Some(players) = players.clone() {
            if !file.may_hold(players.ids())? {
                count(0);
                return Ok(nothing);
            }
            narrow(file.select(&file.tokens, |page| players.meets(page)));
            // Filter by token first, because integers compare faster than strings. Ids are checked on the matches.
            let is_wanted = move |found: i64| players.meets(&(found.cast_unsigned()..=found.cast_unsigned()));
            rules.insert(0, ColumnPredicate::of_ints(names::TOKEN, is_wanted));
            stored.push(names::PLAYER_ID.to_owned());
        }
        if filter.tokens != TokenRange::FULL {
            narrow(match players {
                Some(_) => file.select(&file.tokens, |page| filter.tokens.meets(page)),
                None => file.rows_of(filter.tokens, reads)?,
            });
        }
        if !spans(&filter.time_ms, file.times_ms) {
            narrow(file.select(&file.times, |page| overlaps(&filter.time_ms, page)));
            if players.is_none()
                && let Some(rows) = file.rows_at(&filter.time_ms, reads)?
            {
                narrow(rows);
            }
        }
        // Reading a player's few pages is faster than evaluating the statistics of all pages.
        if players.is_none() {
            if let Some(types) = &filter.event_types {
                narrow(file.pages_of_types(types)?);
            }
            let conditions = filter.conditions.iter().chain(&filter.page_conditions);
            for condition in conditions.filter(|condition| !condition.holds(None)) {
                narrow(file.pages_with(condition)?);
            }
        }
        if reads.is_some() {
            count(selection.as_ref().map_or(file.times.len(), |selection| file.pages_in(selection)));
        }
        if selection.as_ref().is_some_and(|selection| !selection.selects_any()) {
            return Ok(nothing);
        }
        if players.is_none() {
            let rows = selection.clone().unwrap_or_else(|| file.select(&file.tokens, |_| true));
            if BulkScan::is_faster(file, &rows, &rules, reads)? {
                return Ok(Self { found: Some(Box::new(BulkScan::open(file, &stored, rows, rules, reads)?)) });
            }
        }
        let mut builder = file.builder(&stored, reads);
        if let Some(selection) = selection {
            builder = builder.with_row_selection(selection);
        }
        if !rules.is_empty() {
            let predicates = rules.into_iter().map(|rule| rule.into_predicate(file));
            builder = builder.with_row_filter(RowFilter::new(predicates.collect()));
        }
        // Rows are checked by id, because another player may have the same token.
        let found =
            builder.build()?.map(move |found| -> Result<RecordBatch> { Ok(of_players(found?, players.as_deref())?) });
        Ok(Self { found: Some(Box::new(found)) })
    }
}

/// Returns whether a page's bounds overlap `range`.
fn overlaps(range: &Range<i64>, page: &RangeInclusive<i64>) -> bool {
    range.start <= *page.end() && *page.start() < range.end
}

impl Iterator for SegmentScan {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        self.found.as_mut()?.next()
    }
}

/// Filters a batch to the rows of `players`, or returns it unchanged for `None`.
fn of_players(found: RecordBatch, players: Option<&PlayerSet>) -> Result<RecordBatch, ArrowError> {
    let (Some(players), Some(names)) = (players, found.column_by_name(names::PLAYER_ID)) else { return Ok(found) };
    let names = names.as_string_view().iter();
    let wanted: BooleanArray = names.map(|name| Some(name.is_some_and(|name| players.contains(name)))).collect();
    if wanted.true_count() == found.num_rows() { Ok(found) } else { filter_record_batch(&found, &wanted) }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{Hlc, ShardId, value::PropertyDeclarations};

    use super::*;
    use crate::{
        chunk::EventRow,
        segment::{SegmentFiles, SegmentWriter},
    };

    /// Comparing each row with each listed player would take 10^11 steps, and exceed the test runner's time limit.
    #[test]
    fn a_scan_can_name_half_a_million_players() {
        let mut players: Vec<String> = (0..500_000).map(|number| format!("p{number}")).collect();
        players.sort_by_cached_key(|player| Token::of(player).0);
        let dir = tempfile::tempdir().expect("a directory");
        let files = SegmentFiles::new(dir.path()).expect("opens");
        let mut writer = SegmentWriter::new(&PropertyDeclarations::default());
        for (seq, player) in (1..).map(Seq).zip(&players) {
            let event = EventRow { player, time_ms: 0, seq, ingest: Hlc(1), event_type: "login", properties: "" };
            writer.push(Token::of(player), &event).expect("is in order");
        }
        let record = writer.finish(&files.path(Keyspace(1), SegmentId(1)), SegmentId(1)).expect("writes");
        let file = files.open(ShardId(1), Keyspace(1), &record).expect("opens");

        players.retain(|player| !player.ends_with("00"));
        let listed = players.iter().rev().cloned().chain(["absent".to_owned()]).collect();
        let filter = Arc::new(EventFilter { players: Some(listed), ..EventFilter::default() });
        let mut found = Vec::new();
        for batch in SegmentScan::open(&file, &[Column::PlayerId], &filter, None, None).expect("opens") {
            let batch = batch.expect("reads");
            let ids = column(&batch, names::PLAYER_ID).expect("has the ids").as_string_view();
            found.extend(ids.iter().flatten().map(str::to_owned));
        }
        assert!(found == players, "found {} of {} players", found.len(), players.len());
    }

    #[test]
    fn a_page_spanning_the_sign_bit_is_bounded_by_its_neighbours() {
        let high = |token: u64| ((1 << 63) + token).cast_signed();
        let of = |pages: &[RangeInclusive<i64>]| {
            let pages = pages.iter().cloned().enumerate();
            let pages = in_order(pages.map(|(page, values)| Bounds { rows: page..page + 1, values }).collect());
            pages.into_iter().map(|page| page.values).collect::<Vec<_>>()
        };
        let ends = (1 << 63) + 5..=(1 << 63) + 9;
        // As signed integers, the minimum of 7, 2^63 - 1, 2^63 and 2^63 + 4 is 2^63, and the maximum is 2^63 - 1.
        assert_eq!(of(&[1..=6, high(0)..=i64::MAX, high(5)..=high(9)]), [1..=6, 6..=(1 << 63) + 5, ends]);
        assert_eq!(of(&[high(0)..=i64::MAX]), [0..=u64::MAX]);
        assert_eq!(of(&[i64::MIN..=i64::MAX, i64::MIN..=i64::MAX, 7..=9]), [0..=7, 0..=7, 7..=9], "not known");
    }
}
