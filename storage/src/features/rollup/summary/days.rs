//! A player's contribution to the daily totals: activity, retention and revenue, by dimension.
//!
//! The source is a rollup with cells per player and day, whose columns are found by name. `player_days` has only the
//! events and their times. `player_facts` may have all of them. The view `metric_totals` defines the result in SQL.
//!
//! A group is the encoded values of the [`DIMENSIONS`], a currency and an age. A row without an age describes its day.
//! A row with an age of n describes the purchases of that day's new players n days later.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use galoo_proto::TokenRange;

use super::{
    ALL_DAYS, Reserve, Since,
    cells::{Cells, PlayerCells},
    check, is_player, is_pseudo_player,
    totals::{Packed, Totals},
};
use crate::{
    Error, Result, key,
    rollup::{
        Definition, OutputColumn,
        aggregate::cell::{Value, bucket_of, groups_of},
    },
};

/// The days after a player's first day on which retention is measured.
const RETENTION_DAYS: [i64; 5] = [1, 3, 7, 14, 28];
/// The lengths in days of the windows in which distinct players are counted.
const WINDOW_DAYS: [i64; 2] = [7, 30];

/// The names of the dimensions, in their order in a group.
pub const DIMENSIONS: [&str; 4] = ["country", "platform", "build", "campaign"];

/// The names of the measures. Those from [`REVENUE`] on are amounts, and the others are counts.
pub const MEASURES: [&str; 16] = [
    "players",
    "new_players",
    "players_of_7_days",
    "players_of_30_days",
    "retained_1",
    "retained_3",
    "retained_7",
    "retained_14",
    "retained_28",
    "payers",
    "purchases",
    "refunds",
    "unpriced",
    "revenue",
    "refunded",
    "payer_revenue",
];
const PLAYERS: usize = 0;
const NEW_PLAYERS: usize = 1;
/// The first of the measures for the [`WINDOW_DAYS`].
const WINDOWS: usize = 2;
/// The first of the measures for the [`RETENTION_DAYS`].
const RETAINED: usize = 4;
const PAYERS: usize = 9;
const PURCHASES: usize = 10;
const REFUNDS: usize = 11;
const UNPRICED: usize = 12;
/// The index of the first measure that is an amount.
pub const REVENUE: usize = 13;
const REFUNDED: usize = 14;
const PAYER_REVENUE: usize = 15;

/// The units of an amount in one unit of the price. Amounts are integers, so that a subtraction leaves no residue.
pub const AMOUNT_SCALE: f64 = 1e9;

/// The approximate memory usage of a change of the windows.
const WINDOW_CHANGE_BYTES: usize = 96;

/// Returns the dimensions, the currency and the age in a group.
pub fn group_values(mut group: &[u8]) -> Result<Vec<Value<'static>>> {
    let values: Option<Vec<_>> = (0..DIMENSIONS.len() + 2).map(|_| Value::decode(&mut group)).collect();
    values.ok_or_else(|| Error::row("summary group", "malformed"))
}

/// Returns the players of each day in the totals, summed over the groups: the active and the new ones, the change from
/// the previous day in each window, and the new ones who were retained.
pub fn player_counts(totals: &Packed) -> Result<BTreeMap<i64, [i64; PAYERS]>> {
    let mut days = BTreeMap::<i64, [i64; PAYERS]>::new();
    totals.for_each(|day, _, measures| {
        let counts = days.entry(day).or_default();
        counts.iter_mut().zip(measures).for_each(|(count, measure)| *count += *measure as i64);
        let next = days.entry(day + 1).or_default();
        (WINDOWS..RETAINED).for_each(|window| next[window] -= measures[window] as i64);
        Ok(())
    })?;
    Ok(days)
}

/// The content of one cell.
struct Fact<'a> {
    token: u64,
    player: Cow<'a, str>,
    /// The local date, in days since 1970-01-01.
    day: i64,
    dimensions: [Option<Cow<'a, str>>; 4],
    currency: Option<Cow<'a, str>>,
    active_events: i64,
    /// The times of the first and the last active event.
    first_ms: i64,
    last_ms: i64,
    /// The purchases and refunds, the refunds alone, and those of both that have a price.
    sales: i64,
    refunds: i64,
    priced: i64,
    gross: i128,
    refunded: i128,
}

/// Converts cells to facts.
struct Decoder<'a> {
    definition: &'a Definition,
    /// The group indexes of the player, the dimensions and the currency.
    player: Option<usize>,
    dimensions: [Option<usize>; 4],
    currency: Option<usize>,
    /// The indexes of the aggregates, in the order of [`Fact`]'s fields.
    aggregates: [Option<usize>; 8],
    /// The local date of each bucket so far.
    days: HashMap<i64, i64, foldhash::fast::RandomState>,
}

impl<'a> Decoder<'a> {
    fn new(definition: &'a Definition) -> Self {
        let group = |name: &str| match definition.column(name) {
            Some(OutputColumn::Group(index)) => Some(index),
            _ => None,
        };
        let aggregate = |name: &str| match definition.column(name) {
            Some(OutputColumn::Aggregate(index)) => Some(index),
            _ => None,
        };
        let active = if aggregate("active_events").is_some() { "active_events" } else { "events" };
        let names = [active, "first_event", "last_event", "sales", "refunds", "priced", "gross", "refunded"];
        Self {
            definition,
            player: group("player_id"),
            dimensions: DIMENSIONS.map(group),
            currency: group("currency"),
            aggregates: names.map(aggregate),
            days: HashMap::default(),
        }
    }

    fn all(cells: &'a PlayerCells<'_>) -> Vec<Self> {
        cells.versions.iter().map(|version| Self::new(&version.definition)).collect()
    }

    fn add_facts<'c>(&mut self, cells: &'c Cells, facts: &mut Vec<Fact<'c>>) -> Result<()> {
        let definition = self.definition;
        let malformed = || Error::row("rollup cell key", "malformed");
        for (cell_key, cell) in cells {
            definition.check_cell(cell, None)?;
            let bucket_ms = bucket_of(cell_key).ok_or_else(malformed)?;
            let day = *self.days.entry(bucket_ms).or_insert_with(|| definition.tiers[0].local_day(bucket_ms));
            let groups = groups_of(definition, cell_key)?;
            let text = |index: Option<usize>| match groups.get(index?)? {
                Value::Text(text) => Some(text.clone()),
                _ => None,
            };
            let [active_events, first, last, sales, refunds, priced, gross, refunded] =
                self.aggregates.map(|index| index.and_then(|index| cell.value(definition, index).ok()));
            facts.push(Fact {
                token: key::take_u64(&mut cell_key.as_slice()).ok_or_else(malformed)?,
                player: text(self.player).ok_or_else(malformed)?,
                day,
                dimensions: self.dimensions.map(text),
                currency: text(self.currency),
                active_events: integer(active_events),
                first_ms: integer(first),
                last_ms: integer(last),
                sales: integer(sales),
                refunds: integer(refunds),
                priced: integer(priced),
                gross: amount(gross),
                refunded: amount(refunded),
            });
        }
        Ok(())
    }
}

/// Returns the facts of each player next to each other, in the order of days.
fn facts_of<'c>(decoders: &mut [Decoder<'_>], versions: &'c [Cells]) -> Result<Vec<Fact<'c>>> {
    let mut facts = Vec::with_capacity(versions.iter().map(Cells::len).sum());
    for (decoder, cells) in decoders.iter_mut().zip(versions).rev() {
        decoder.add_facts(cells, &mut facts)?;
    }
    // Cells are ordered by token and day, so those of players who share a token are interleaved.
    facts.sort_by(|left, right| (left.token, &left.player).cmp(&(right.token, &right.player)));
    Ok(facts)
}

fn integer(value: Option<Value<'_>>) -> i64 {
    if let Some(Value::Int(value)) = value { value } else { 0 }
}

/// Converts a sum of prices. The rollup counts only prices below 10^15, so the result is far from overflowing.
fn amount(value: Option<Value<'_>>) -> i128 {
    if let Some(Value::Float(value)) = value { (value * AMOUNT_SCALE).round() as i128 } else { 0 }
}

fn push_text(group: &mut Vec<u8>, text: Option<&str>) {
    text.map_or(Value::Null, |text| Value::Text(Cow::Borrowed(text))).encode(group);
}

fn group_of(dimensions: &[Option<&str>; 4], currency: Option<&str>, age: Option<i64>) -> Vec<u8> {
    let mut group = Vec::with_capacity(64);
    dimensions.iter().for_each(|dimension| push_text(&mut group, *dimension));
    push_text(&mut group, currency);
    age.map_or(Value::Null, Value::Int).encode(&mut group);
    group
}

/// A day on which an id has events.
struct Day<'a> {
    day: i64,
    facts: &'a [Fact<'a>],
    /// For each dimension, the greatest value of the day, or else the latest earlier one.
    dimensions: [Option<&'a str>; 4],
    /// The group of those dimensions, without a currency and an age.
    group: Vec<u8>,
}

/// Sums the contributions of players.
struct Builder<'a> {
    decoders: Vec<Decoder<'a>>,
    entity_prefixes: &'a [String],
    totals: Totals,
    /// For each group and day, the change from the previous day in the players of each window. A player is in a window
    /// for up to 30 days, so this is far cheaper than adding to each of them.
    window_changes: HashMap<Vec<u8>, BTreeMap<i64, [i128; 2]>, foldhash::fast::RandomState>,
    window_bytes: usize,
}

impl<'a> Builder<'a> {
    fn new(cells: &'a PlayerCells<'_>, entity_prefixes: &'a [String], days: Range<i64>) -> Self {
        let decoders = Decoder::all(cells);
        let totals = Totals::new(days, MEASURES.len());
        Self { decoders, entity_prefixes, totals, window_changes: HashMap::default(), window_bytes: 0 }
    }

    /// Adds the players in `cells` if `sign` is 1, and subtracts them if it is -1.
    fn add(&mut self, cells: &[Cells], sign: i128, reserve: Reserve<'_>) -> Result<()> {
        let facts = facts_of(&mut self.decoders, cells)?;
        for of_player in facts.chunk_by(|previous, next| previous.player == next.player) {
            let id: &str = &of_player[0].player;
            if is_player(id, self.entity_prefixes) {
                let days = days_of(of_player);
                let cohort = self.add_activity(&days, sign);
                days.iter().for_each(|day| self.add_sales(day, true, cohort, sign));
            } else if is_pseudo_player(id) && !self.entity_prefixes.iter().any(|prefix| id.starts_with(prefix.as_str()))
            {
                days_of(of_player).iter().for_each(|day| self.add_sales(day, false, None, sign));
            }
        }
        check(reserve, self.totals.memory_bytes() + self.window_bytes)
    }

    /// Adds a player's activity and retention. Returns the first active day.
    fn add_activity<'d>(&mut self, days: &'d [Day<'d>], sign: i128) -> Option<&'d Day<'d>> {
        let is_active = |day: &&Day<'_>| day.facts.iter().any(|fact| fact.active_events > 0);
        let active: Vec<&Day<'_>> = days.iter().filter(is_active).collect();
        let cohort = *active.first()?;
        self.totals.add(cohort.day, &cohort.group, &[(NEW_PLAYERS, sign)]);
        for (position, day) in active.iter().enumerate() {
            self.totals.add(day.day, &day.group, &[(PLAYERS, sign)]);
            if let Some(index) = RETENTION_DAYS.iter().position(|after| cohort.day + after == day.day) {
                self.totals.add(cohort.day, &cohort.group, &[(RETAINED + index, sign)]);
            }
            self.add_windows(day, active.get(position + 1).map_or(i64::MAX, |next| next.day), sign);
        }
        Some(cohort)
    }

    /// Counts an active day towards the windows, until the player's `next` active day takes over.
    fn add_windows(&mut self, day: &Day<'_>, next: i64, sign: i128) {
        let range = self.totals.range();
        if day.day >= range.end || day.day + WINDOW_DAYS[1] <= range.start {
            return;
        }
        if !self.window_changes.contains_key(&day.group) {
            self.window_changes.insert(day.group.clone(), BTreeMap::new());
        }
        let Some(changes) = self.window_changes.get_mut(&day.group) else { return };
        let before = changes.len();
        for (window, length) in WINDOW_DAYS.into_iter().enumerate() {
            changes.entry(day.day).or_default()[window] += sign;
            changes.entry(next.min(day.day + length)).or_default()[window] -= sign;
        }
        self.window_bytes += (changes.len() - before) * WINDOW_CHANGE_BYTES;
    }

    /// Adds the purchases and refunds of one day, to that day and to the cohort.
    fn add_sales(&mut self, day: &Day<'_>, can_be_payer: bool, cohort: Option<&Day<'_>>, sign: i128) {
        let is_payer = can_be_payer && day.facts.iter().any(|fact| fact.sales > fact.refunds);
        if is_payer {
            self.totals.add(day.day, &day.group, &[(PAYERS, sign)]);
        }
        for fact in day.facts.iter().filter(|fact| fact.sales > 0) {
            let currency = fact.currency.as_deref();
            let revenue = sign * (fact.gross - fact.refunded);
            let amounts = [
                (PURCHASES, sign * i128::from(fact.sales - fact.refunds)),
                (REFUNDS, sign * i128::from(fact.refunds)),
                (UNPRICED, sign * i128::from(fact.sales - fact.priced)),
                (REVENUE, revenue),
                (REFUNDED, sign * fact.refunded),
            ];
            let group = group_of(&day.dimensions, currency, None);
            self.totals.add(day.day, &group, &amounts);
            if is_payer {
                self.totals.add(day.day, &group, &[(PAYER_REVENUE, revenue)]);
            }
            if let Some(cohort) = cohort {
                let group = group_of(&cohort.dimensions, currency, Some(day.day - cohort.day));
                self.totals.add(cohort.day, &group, &amounts);
            }
        }
    }

    /// Converts the changes of the windows to a count on each day.
    fn finish(mut self, reserve: Reserve<'_>) -> Result<Totals> {
        for (group, changes) in &self.window_changes {
            let mut players = [0; 2];
            for ((from, change), to) in changes.iter().zip(changes.keys().skip(1)) {
                players = [players[0] + change[0], players[1] + change[1]];
                if players != [0; 2] {
                    let amounts = [(WINDOWS, players[0]), (WINDOWS + 1, players[1])];
                    (*from..*to).for_each(|day| self.totals.add(day, group, &amounts));
                }
            }
            check(reserve, self.totals.memory_bytes() + self.window_bytes)?;
        }
        Ok(self.totals)
    }
}

/// Returns a text that sorts 1.10.0 after 1.9.0, because each number in it has at least ten digits.
fn version_key(version: &str) -> Vec<u8> {
    let mut key = Vec::new();
    for mut run in version.as_bytes().chunk_by(|left, right| left.is_ascii_digit() == right.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            run = &run[run.iter().take_while(|digit| **digit == b'0').count()..];
            key.extend(std::iter::repeat_n(b'0', 10_usize.saturating_sub(run.len())));
        }
        key.extend_from_slice(run);
    }
    key
}

/// Groups one id's facts by day.
fn days_of<'a>(facts: &'a [Fact<'a>]) -> Vec<Day<'a>> {
    let mut days = Vec::new();
    let mut dimensions: [Option<&str>; 4] = [None; 4];
    for facts in facts.chunk_by(|previous, next| previous.day == next.day) {
        for (index, dimension) in dimensions.iter_mut().enumerate() {
            let values = facts.iter().filter_map(|fact| fact.dimensions[index].as_deref());
            let by_version = |left: &&str, right: &&str| (version_key(left), left).cmp(&(version_key(right), right));
            *dimension =
                if DIMENSIONS[index] == "build" { values.max_by(by_version) } else { values.max() }.or(*dimension);
        }
        days.push(Day { day: facts[0].day, facts, dimensions, group: group_of(&dimensions, None, None) });
    }
    days
}

/// Computes the totals of `days` from all cells of a shard.
pub(super) fn compute(
    cells: &PlayerCells<'_>,
    entity_prefixes: &[String],
    days: Range<i64>,
    reserve: Reserve<'_>,
) -> Result<Packed> {
    let mut builder = Builder::new(cells, entity_prefixes, days);
    cells.for_each(cells.view().range(), &mut |cells| builder.add(cells, 1, reserve))?;
    builder.finish(reserve).map(Totals::pack)
}

/// Computes the change of the totals since a summary. Returns `None` if that is impossible.
pub(super) fn changes(
    cells: &PlayerCells<'_>,
    entity_prefixes: &[String],
    since: &Since,
    reserve: Reserve<'_>,
) -> Result<Option<Totals>> {
    let mut builder = Builder::new(cells, entity_prefixes, ALL_DAYS);
    let is_complete = cells.for_each_change(since, &mut |earlier, current| {
        builder.add(earlier, -1, reserve)?;
        builder.add(current, 1, reserve)
    })?;
    is_complete.then(|| builder.finish(reserve)).transpose()
}

/// A player's activity over all days.
#[derive(Debug)]
pub struct Lifetime {
    /// The player's id.
    pub player: String,
    /// The time of the first active event, in Unix milliseconds.
    pub first_ms: i64,
    /// The time of the last active event, in Unix milliseconds.
    pub last_ms: i64,
    /// The number of days with an active event.
    pub active_days: i64,
    /// The number of active events.
    pub events: i64,
}

/// Returns the lifetimes of the players in `tokens`, which must be within the view's range.
pub(super) fn lifetimes(
    cells: &PlayerCells<'_>,
    entity_prefixes: &[String],
    tokens: TokenRange,
    reserve: Reserve<'_>,
) -> Result<Vec<Lifetime>> {
    let mut decoders = Decoder::all(cells);
    let mut lifetimes = Vec::new();
    let mut memory_bytes = 0;
    cells.for_each(tokens, &mut |cells| {
        let mut facts = facts_of(&mut decoders, cells)?;
        facts.retain(|fact| fact.active_events > 0 && is_player(&fact.player, entity_prefixes));
        for facts in facts.chunk_by(|previous, next| previous.player == next.player) {
            memory_bytes += size_of::<Lifetime>() + facts[0].player.len();
            lifetimes.push(Lifetime {
                player: facts[0].player.to_string(),
                first_ms: facts.iter().map(|fact| fact.first_ms).fold(i64::MAX, i64::min),
                last_ms: facts.iter().map(|fact| fact.last_ms).fold(i64::MIN, i64::max),
                active_days: facts.chunk_by(|previous, next| previous.day == next.day).count() as i64,
                events: facts.iter().map(|fact| fact.active_events).sum(),
            });
        }
        check(reserve, memory_bytes)
    })?;
    Ok(lifetimes)
}
