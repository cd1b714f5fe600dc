//! Summaries: a shard's totals for the game metrics, stored by day, so that a read costs only its range of days.
//!
//! Each player contributes to the totals independently of all others. A summary is the sum of those contributions at
//! one sequence number. To bring it up to date, a reader finds the players whose events have arrived, moved or
//! been hidden since, subtracts what each contributed then, and adds what it contributes now. Sequence numbers follow
//! arrival order, so late events need no special handling. Queries do this in memory, and a background task stores the
//! result ([`Summary::prepare`]). The [`Changes`] since the stored summary are cached, and each reader continues the
//! newest ones that its view has reached. While a dashboard is open, the task keeps those recent ([`Summary::warm`]).
//!
//! | Subject | Derived from | Totals |
//! |---|---|---|
//! | [`days`] | the cells of a rollup by player and day | active players, retention and revenue, by dimension |
//! | [`sessions`] | the retained events | the sessions that start and end in each minute |
//! | [`activity`] | the retained events | the events and the active players of each minute |
//! | [`funnel`] | the retained events | the players who reached each step |
//! | [`scores`] | the cells of a rollup by player | upper bounds that lead to the best scores |
//!
//! A summary has a **stamp**, a hash of everything else that its totals depend on. A split or a merge changes the
//! stamp. Readers then compute the totals from their source, until the summary has been replaced. They also do so if
//! events that the summary counts have been hidden, and the files no longer have them.
//! Like rollup cells, summaries are local to each replica and not part of its checksum. They contain no player id.
//!
//! ```text
//! header  0x02 | stamp u128 | last sequence number u64 | last move u64 | last erasure or deletion u64 |
//!         removed events u64;
//!         or 0x00 | time u64, after an erasure that the summary cannot follow
//! day     see `totals`
//! fence   the number of the last move that a summary of days cannot follow, u64
//! ```

pub mod activity;
mod cells;
pub mod days;
pub mod funnel;
pub mod scores;
pub mod sessions;
mod since;
pub mod timelines;
pub mod totals;

use std::{ops::Range, sync::Arc, time::Instant};

use galoo_proto::{Hlc, Keyspace, RollupId, TokenRange};
use xxhash_rust::xxh3::xxh3_128;

use self::{
    cells::{PlayerCells, ended_before},
    funnel::Funnel,
    scores::{Score, Scores},
    sessions::{MINUTE_MS, Rules},
    since::Since,
    timelines::Selection,
    totals::{Packed, merge_days},
};
use super::{
    Definition,
    aggregate::cell::bucket_bytes,
    maintain::watermark,
    read::cache::{Origin, RollupCache},
};
use crate::{
    Error, Result,
    engine::{Direction, Engine, Family, WriteBatch},
    key,
    scan::{ReadKind, Step},
    view::{Source, View},
};

/// The length of a UTC day in milliseconds.
pub const DAY_MS: i64 = 86_400_000;
/// The range of all days.
pub const ALL_DAYS: Range<i64> = i64::MIN..i64::MAX;

/// Summaries of version 1 can still count the events of an undone import, so they are replaced.
const VERSION: u8 = 2;
/// The subjects in a key.
const DAYS: u8 = 0;
const SESSIONS: u8 = 1;
const FUNNEL: u8 = 2;
const SCORES: u8 = 3;
const ACTIVITY: u8 = 4;
/// The number of unmaterialized events above which a summary of cells is not built yet. The rollup is then still
/// being backfilled, and the build would aggregate the same events a second time.
const UNMATERIALIZED_MAX: u64 = 1 << 20;

/// A callback that is told the current memory usage of a read in bytes while it grows. It may cancel the read.
pub type Reserve<'a> = &'a dyn Fn(usize) -> Step;

/// Returns whether an id is one of `anonymous-0` to `anonymous-255`, which hold the AWS pipeline's events without a
/// player. The game metrics do not count them as players.
pub fn is_pseudo_player(player_id: &str) -> bool {
    player_id
        .strip_prefix("anonymous-")
        .is_some_and(|digits| digits.parse::<u8>().is_ok_and(|number| number.to_string() == digits))
}

/// Returns whether the game metrics count an id as a player: it is neither a [pseudo-player](is_pseudo_player) nor has
/// one of `entity_prefixes`.
pub fn is_player(id: &str, entity_prefixes: &[String]) -> bool {
    !is_pseudo_player(id) && !entity_prefixes.iter().any(|prefix| id.starts_with(prefix.as_str()))
}

/// The totals that a summary holds.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// The totals of [`days`].
    Days,
    /// The totals of [`sessions`] with these rules.
    Sessions(&'a Rules),
    /// The totals of this [`funnel`].
    Funnel(&'a Funnel),
    /// The totals of [`scores`].
    Scores,
    /// The totals of [`activity`] with these rules.
    Activity(&'a Rules),
}

impl Subject<'_> {
    /// Returns the number of measures in a row.
    fn width(self) -> usize {
        match self {
            Self::Days => days::MEASURES.len(),
            Self::Sessions(_) => sessions::MEASURES,
            Self::Activity(_) => activity::MEASURES.len(),
            Self::Funnel(_) | Self::Scores => 1,
        }
    }
}

/// The totals of a shard at one state minus those of a stored summary.
pub(super) struct Changes {
    from: Header,
    to: Header,
    pub(super) totals: Packed,
}

/// The state of a shard that stored totals reflect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Header {
    stamp: u128,
    seq: u64,
    moves: u64,
    /// The time of the last erasure or deletion.
    hidden: Hlc,
    /// The number of events that have been removed from the shard's files.
    gone: u64,
}

impl Header {
    /// Returns whether this is `other` or an earlier state of it.
    fn precedes(&self, other: &Self) -> bool {
        self.stamp == other.stamp && self.seq <= other.seq && self.moves <= other.moves && self.hidden <= other.hidden
    }

    fn encode(&self) -> Vec<u8> {
        let mut row = vec![VERSION];
        row.extend_from_slice(&self.stamp.to_be_bytes());
        row.extend([self.seq, self.moves, self.hidden.0, self.gone].into_iter().flat_map(u64::to_be_bytes));
        row
    }

    /// Returns `None` for another format. A summary is derived, so that one is simply replaced.
    fn decode(row: &[u8]) -> Option<Self> {
        let (stamp, mut rest) = row.strip_prefix(&[VERSION])?.split_first_chunk::<16>()?;
        let seq = key::take_u64(&mut rest)?;
        let moves = key::take_u64(&mut rest)?;
        let hidden = Hlc(key::take_u64(&mut rest)?);
        let gone = key::take_u64(&mut rest)?;
        Some(Self { stamp: u128::from_be_bytes(*stamp), seq, moves, hidden, gone })
    }
}

/// Returns the row that makes a rollup's summary of days unusable. It also makes a prepared [`Refresh`] stale.
pub(crate) fn invalidated(keyspace: Keyspace, rollup: RollupId, now: Hlc) -> (Vec<u8>, Vec<u8>) {
    let key = [key::rollup_summaries(keyspace, rollup).start, vec![DAYS]].concat();
    (key, [[0].as_slice(), &now.0.to_be_bytes()].concat())
}

/// One summary in a view of a shard.
pub struct Summary<'a> {
    view: &'a View,
    /// The rollup under whose id the summary is stored. Its predicates select the events.
    definition: Definition,
    entity_prefixes: &'a [String],
    subject: Subject<'a>,
    cache: &'a RollupCache,
    /// The key of the header, which is also the prefix of the days' keys.
    key: Vec<u8>,
    current: Header,
}

impl<'a> Summary<'a> {
    /// Opens the summary that belongs to `rollup`, which must have a cell per player and day. It need not be stored.
    ///
    /// # Errors
    /// The shard has no such rollup.
    pub fn open(
        view: &'a View,
        rollup: RollupId,
        entity_prefixes: &'a [String],
        subject: Subject<'a>,
        cache: &'a RollupCache,
    ) -> Result<Self> {
        let stored = view.rollup(rollup)?.ok_or_else(|| Error::row("rollup", "the shard does not have it"))?;
        let state = view.state();

        // Cells outlive their events, so retention changes only the subjects that are derived from events.
        let versions = || -> Result<String> {
            let ends_ms: Vec<_> = ended_before(view, &stored)?.iter().map(|version| version.ends_ms).collect();
            Ok(format!("{ends_ms:?}"))
        };
        let (number, inputs) = match subject {
            Subject::Days => (DAYS, versions()?),
            Subject::Scores => (SCORES, versions()?),
            Subject::Sessions(rules) => (SESSIONS, format!("{rules:?} {}", state.events_from_ms)),
            Subject::Activity(rules) => (ACTIVITY, format!("{rules:?} {}", state.events_from_ms)),
            Subject::Funnel(funnel) => (FUNNEL, format!("{funnel:?} {}", state.events_from_ms)),
        };
        let split = state.split.map(|split| split.hlc);
        let shard = (view.range(), split);
        let described = format!("{shard:?} {} {:?} {entity_prefixes:?} {inputs}", stored.defined_hlc, stored.ends_ms);
        let current = Header {
            stamp: xxh3_128(described.as_bytes()),
            seq: state.last_seq,
            moves: state.moves,
            hidden: view.last_hidden(),
            gone: view.sources()?.iter().map(Source::gone).sum(),
        };

        let mut key = key::rollup_summaries(view.keyspace(), rollup).start;
        key.push(number);
        Ok(Self { view, definition: Definition::of_row(&stored)?, entity_prefixes, subject, cache, key, current })
    }

    /// Returns the view's totals for `days`, from the stored summary if possible.
    ///
    /// # Errors
    /// [`Error::Cancelled`] if the view's cancellation check or `reserve` cancels.
    pub fn read(&self, days: Range<i64>, reserve: Reserve<'_>) -> Result<Packed> {
        match self.read_stored(days.clone(), reserve)? {
            Some(totals) => Ok(totals),
            None => self.compute(days, reserve),
        }
    }

    /// Like [`Self::read`], but returns `None` instead of computing the totals from their source.
    pub fn read_stored(&self, days: Range<i64>, reserve: Reserve<'_>) -> Result<Option<Packed>> {
        if self.view.remote_location().is_none() {
            self.cache.last_reads().note_summary(self.view.shard(), Instant::now());
        }
        let Some(changes) = self.changes(Origin::Query, reserve)? else { return Ok(None) };
        let mut totals = self.stored(days.clone(), reserve)?;
        totals.add(&changes.totals, days)?;
        Ok(Some(totals))
    }

    /// Caches the changes since the stored summary, so that a query has to add only later ones.
    pub fn warm(&self, reserve: Reserve<'_>) -> Result<()> {
        if !matches!(self.subject, Subject::Scores) {
            self.changes(Origin::Background, reserve)?;
        }
        Ok(())
    }

    /// Returns the best scores of at least the players whose rank in the shard is at most `count`. The subject must be
    /// [`Subject::Scores`].
    pub fn leading_scores(&self, count: usize, reserve: Reserve<'_>) -> Result<Vec<Score>> {
        assert!(matches!(self.subject, Subject::Scores));
        self.scores()?.leading(self.read_stored(ALL_DAYS, reserve)?.as_ref(), count, reserve)
    }

    /// Returns the best score of each player in `tokens`, which must be within the view's range.
    pub fn all_scores(&self, tokens: TokenRange, reserve: Reserve<'_>) -> Result<Vec<Score>> {
        self.scores()?.all(tokens, reserve)
    }

    /// Returns the lifetimes of the players in `tokens`, which must be within the view's range.
    pub fn lifetimes(&self, tokens: TokenRange, reserve: Reserve<'_>) -> Result<Vec<days::Lifetime>> {
        days::lifetimes(&self.cells()?, self.entity_prefixes, tokens, reserve)
    }

    fn stored(&self, days: Range<i64>, reserve: Reserve<'_>) -> Result<Packed> {
        let mut totals = Packed::new(self.subject.width());
        if days.is_empty() {
            return Ok(totals);
        }
        let start = self.day_key(days.start);
        let end = self.day_key(days.end);
        let mut rows = self.view.reader().rows(Family::Rollups, &start..&end, Direction::Forward)?;
        while let Some((row_key, value)) = rows.next()? {
            self.view.count(ReadKind::Byte, value.len());
            let day = day_of(&row_key[self.key.len()..]).ok_or_else(|| Error::row("summary key", "malformed"))?;
            totals.add_day(day, value)?;
            check(reserve, totals.memory_bytes())?;
        }
        Ok(totals)
    }

    /// Computes the write that brings the stored summary up to date. Returns `None` if none is due.
    pub fn prepare(&self, reserve: Reserve<'_>) -> Result<Option<Refresh>> {
        let previous = self.view.reader().get(Family::Rollups, &self.key)?;
        if self.current.seq == 0 || previous == Some(self.current.encode()) {
            return Ok(None);
        }
        match self.changes(Origin::Background, reserve)? {
            Some(changes) => self.refresh(&changes.totals, true).map(Some),
            None if self.awaits_backfill()? => Ok(None),
            None => self.refresh(&self.compute(ALL_DAYS, reserve)?, false).map(Some),
        }
    }

    /// Returns the write that replaces the stored summary, if that gives other totals than its source.
    pub fn repair(&self, reserve: Reserve<'_>) -> Result<Option<Refresh>> {
        // The totals of scores are only bounds, and cold segments are not worth downloading.
        let reads_cold = !matches!(self.subject, Subject::Days)
            && self.view.sources()?.iter().any(|source| self.view.cold_object(source).is_some());
        if matches!(self.subject, Subject::Scores) || reads_cold {
            return Ok(None);
        }
        let Some(changes) = self.changes(Origin::Background, reserve)? else { return Ok(None) };
        let mut stored = self.stored(ALL_DAYS, reserve)?;
        stored.add(&changes.totals, ALL_DAYS)?;
        let computed = self.compute(ALL_DAYS, reserve)?;
        if stored.days(ALL_DAYS).eq(computed.days(ALL_DAYS)) {
            return Ok(None);
        }
        self.refresh(&computed, false).map(Some)
    }

    /// Returns the write that adds `totals` to the stored ones, or replaces those.
    fn refresh(&self, totals: &Packed, is_incremental: bool) -> Result<Refresh> {
        let reader = self.view.reader();
        let previous = reader.get(Family::Rollups, &self.key)?;
        let mut batch = WriteBatch::default();
        if !is_incremental && previous.is_some() {
            batch.delete_range(Family::Rollups, key::prefix_range(self.key.clone()));
        }
        for (day, added) in totals.days(ALL_DAYS) {
            let day_key = self.day_key(day);
            let stored = if is_incremental { reader.get(Family::Rollups, &day_key)? } else { None };
            match merge_days(self.subject.width(), &stored.unwrap_or_default(), added)? {
                row if row.is_empty() => batch.delete(Family::Rollups, day_key),
                row => batch.put(Family::Rollups, day_key, row),
            }
        }
        batch.put(Family::Rollups, self.key.clone(), self.current.encode());
        let keyspace = self.view.keyspace();
        Ok(Refresh { keyspace, rollup: self.definition.id, key: self.key.clone(), previous, batch })
    }

    fn awaits_backfill(&self) -> Result<bool> {
        let materialized = watermark::of(self.view, self.definition.id)?.seq;
        let has_cells = matches!(self.subject, Subject::Days | Subject::Scores);
        Ok(has_cells && self.current.seq.saturating_sub(materialized) > UNMATERIALIZED_MAX)
    }

    fn day_key(&self, day: i64) -> Vec<u8> {
        [self.key.as_slice(), &bucket_bytes(day)].concat()
    }

    fn selection(&self) -> Selection<'_> {
        let definition = Some(&self.definition);
        Selection { view: self.view, definition, entity_prefixes: self.entity_prefixes, ingested_to_ms: None }
    }

    fn cells(&self) -> Result<PlayerCells<'a>> {
        PlayerCells::open(self.view, self.definition.id, self.cache)
    }

    fn scores(&self) -> Result<Scores<'a>> {
        Ok(Scores { cells: self.cells()?, entity_prefixes: self.entity_prefixes })
    }

    fn compute(&self, days: Range<i64>, reserve: Reserve<'_>) -> Result<Packed> {
        match self.subject {
            Subject::Days => days::compute(&self.cells()?, self.entity_prefixes, days, reserve),
            Subject::Sessions(rules) => sessions::compute(&self.selection(), rules, days, reserve),
            Subject::Activity(rules) => {
                let times_ms = days.start.saturating_mul(DAY_MS)..days.end.saturating_mul(DAY_MS);
                activity::compute(&self.selection(), rules, times_ms, reserve)
            }
            Subject::Funnel(funnel) => funnel.compute(&self.selection(), reserve),
            Subject::Scores => self.scores()?.compute(),
        }
    }

    /// Returns the view's totals minus the stored ones, or `None` if there are none that can be brought up to date.
    fn changes(&self, origin: Origin, reserve: Reserve<'_>) -> Result<Option<Arc<Changes>>> {
        let stored = self.view.reader().get(Family::Rollups, &self.key)?.and_then(|row| Header::decode(&row));
        let Some(stored) = stored else { return Ok(None) };
        let mut changes = Changes { from: stored, to: self.current, totals: Packed::new(self.subject.width()) };
        if stored == self.current {
            return Ok(Some(Arc::new(changes)));
        }

        let mut cached = self.cache.changes(&self.key);
        cached.retain(|cached| cached.from == stored && cached.to.precedes(&self.current));
        let newest = cached.into_iter().max_by_key(|cached| (cached.to.seq, cached.to.moves, cached.to.hidden));
        let changes = match newest {
            Some(newest) if newest.to == self.current => newest,
            newest => {
                let earlier = newest.as_ref().map_or(stored, |newest| newest.to);
                let Some(totals) = self.changes_after(&earlier, reserve)? else { return Ok(None) };
                changes.totals = totals;
                if let Some(newest) = newest {
                    changes.totals.add(&newest.totals, ALL_DAYS)?;
                }
                Arc::new(changes)
            }
        };

        // The change of a bound depends on the stored bound, so two such changes cannot be added.
        if !matches!(self.subject, Subject::Scores) {
            self.cache.put_changes(&self.key, origin, &changes);
        }
        Ok(Some(changes))
    }

    /// Returns the view's totals minus those of an earlier state, or `None` if that cannot be reconstructed.
    fn changes_after(&self, earlier: &Header, reserve: Reserve<'_>) -> Result<Option<Packed>> {
        let Some(since) = Since::of(self.view, earlier, &self.current)? else { return Ok(None) };
        let totals = match self.subject {
            Subject::Days if !since.moves.is_empty() && self.fence()? > earlier.moves => None,
            Subject::Days => days::changes(&self.cells()?, self.entity_prefixes, &since, reserve)?,
            Subject::Sessions(rules) => Some(sessions::changes(&self.selection(), rules, &since, reserve)?),
            Subject::Activity(rules) => Some(activity::changes(&self.selection(), rules, &since, reserve)?),
            Subject::Funnel(funnel) => funnel.changes(&self.selection(), &since, reserve)?,
            Subject::Scores => self.scores()?.changes(&self.stored(ALL_DAYS, reserve)?, &since)?,
        };
        Ok(totals.map(totals::Totals::pack))
    }

    /// Returns the number of the last move whose deleted cells differed from its events, or 0.
    fn fence(&self) -> Result<u64> {
        let row = self.view.reader().get(Family::Rollups, &key::summary_fence(self.view.keyspace()))?;
        Ok(row.map_or(0, |row| key::take_u64(&mut row.as_slice()).unwrap_or(u64::MAX)))
    }
}

/// Returns the day of a time, and the group of its minute.
fn minute_key(time_ms: i64) -> (i64, [u8; 2]) {
    (time_ms.div_euclid(DAY_MS), ((time_ms.rem_euclid(DAY_MS) / MINUTE_MS) as u16).to_be_bytes())
}

/// Reverts [`minute_key`], to the start of the minute in Unix milliseconds.
fn minute_start_ms(day: i64, group: &[u8]) -> Result<i64> {
    let minute: [u8; 2] = group.try_into().map_err(|_| Error::row("summary group", "malformed"))?;
    Ok(day * DAY_MS + i64::from(u16::from_be_bytes(minute)) * MINUTE_MS)
}

/// Reverts [`bucket_bytes`].
fn day_of(mut bytes: &[u8]) -> Option<i64> {
    key::take_u64(&mut bytes).map(|day| day.cast_signed() ^ i64::MIN)
}

fn check(reserve: Reserve<'_>, bytes: usize) -> Result<()> {
    match reserve(bytes) {
        Step::Continue => Ok(()),
        Step::Cancel => Err(Error::Cancelled),
    }
}

/// A prepared write of a summary.
pub struct Refresh {
    keyspace: Keyspace,
    rollup: RollupId,
    /// The key of the header, and the header that the write is based on.
    key: Vec<u8>,
    previous: Option<Vec<u8>>,
    batch: WriteBatch,
}

impl Refresh {
    /// Writes the summary. Returns false and changes nothing if the rollup was dropped or the summary has changed.
    ///
    /// Must run on the apply thread, so that nothing else writes to the shard concurrently.
    pub fn commit(self, engine: &dyn Engine) -> Result<bool> {
        let is_defined = engine.get(Family::Meta, &key::rollup(self.keyspace, self.rollup))?.is_some();
        if !is_defined || engine.get(Family::Rollups, &self.key)? != self.previous {
            return Ok(false);
        }
        engine.write(self.batch)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_has_its_documented_layout() {
        let header = Header { stamp: 0x0102, seq: 3, moves: 4, hidden: Hlc(5), gone: 6 };
        let golden = concat!(
            "02",
            "00000000000000000000000000000102",
            "0000000000000003",
            "0000000000000004",
            "0000000000000005",
            "0000000000000006"
        );
        assert_eq!(hex::encode(header.encode()), golden);
        assert_eq!(Header::decode(&header.encode()), Some(header));
        assert_eq!(Header::decode(&[1; 49]), None);
        assert_eq!(day_of(&bucket_bytes(-5)), Some(-5));
    }
}
