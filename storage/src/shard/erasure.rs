//! Player erasure: hides an erased (forgotten) player's events immediately, until compaction removes them from all
//! chunks and segments.
//!
//! Erasure is a replicated command. It deletes the player's state and per-player rollup cells, and adds an [`Erasures`]
//! entry that hides the player's events up to the command's position in the log.
//!
//! Other rollup cells are not keyed by player, and each rollup's erasure policy decides what happens to them
//! ([`crate::rollup::maintain::pending_erasure`]). The player's contribution is either removed or kept. If it is kept,
//! the rollup also counts hidden events that it has not materialized yet. Hidden events therefore stay on disk until
//! every rollup has materialized them and applied its pending erasures. A rollup created after the erasure never counts
//! them.
//!
//! Each replica independently rewrites segments and row files without the hidden events ([`crate::compaction`]), and
//! deletes the entry once none remain. A snapshot transfer carries the entry together with the events that it hides.

pub(crate) mod apply;
pub mod late;

use std::{
    collections::HashMap,
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use galoo_proto::{
    Hlc, Keyspace, Seq, Token,
    record::{self, erasure::Time},
};
use prost::Message;

use crate::{
    Error, Result,
    alias::moved::SeqSet,
    deletion::Deletions,
    engine::{Direction, Family, Reader},
    key,
};

/// The erased players whose events may still be stored, and the [deleted events](crate::deletion) that may.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Erasures {
    players: HashMap<String, Player>,
    /// The highest sequence number that any entry hides.
    through: u64,
    /// The HLC of the latest erasure.
    last: u64,
    deletions: Option<Arc<Deletions>>,
    /// Only in the scan of one source: the [moved events](crate::alias) that its view hides.
    moved: Option<Arc<SeqSet>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Player {
    erasure: record::Erasure,
    /// For each command in `erasure.times`, the range of event times that it hides.
    hidden_ms: Vec<Range<i64>>,
}

impl Player {
    fn through(&self) -> u64 {
        self.erasure.times.iter().map(|time| time.through_seq).max().unwrap_or(0)
    }

    fn last(&self) -> u64 {
        self.erasure.times.iter().map(|time| time.hlc).max().unwrap_or(0)
    }

    fn hides(&self, seq: Seq, time_ms: i64) -> bool {
        let mut times = self.erasure.times.iter().zip(&self.hidden_ms);
        times.any(|(time, hidden_ms)| seq.0 <= time.through_seq && hidden_ms.contains(&time_ms))
    }
}

impl Erasures {
    /// Reads a keyspace's erasure entries.
    pub(crate) fn read(reader: &dyn Reader, keyspace: Keyspace) -> Result<Self> {
        let range = key::erasures(keyspace);
        let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
        let mut all = Vec::new();
        while let Some((_, value)) = rows.next()? {
            all.push(record::Erasure::decode(value).map_err(|error| Error::row("erasure", error))?);
        }
        Ok(Self::of(all.iter(), |_| Some(ALWAYS)))
    }

    /// Reads only one player's erasure entry.
    pub(crate) fn read_player(reader: &dyn Reader, keyspace: Keyspace, player: &str) -> Result<Self> {
        let row = reader.get(Family::Meta, &key::erasure(keyspace, player))?;
        let entry = row.map(|row| record::Erasure::decode(row.as_slice())).transpose();
        Ok(Self::of(entry.map_err(|error| Error::row("erasure", error))?.iter(), |_| Some(ALWAYS)))
    }

    /// Builds the set from records. `hidden_ms` returns the event times that a command hides, or `None` to omit it.
    fn of<'e>(all: impl Iterator<Item = &'e record::Erasure>, hidden_ms: impl Fn(&Time) -> Option<Range<i64>>) -> Self {
        let mut erasures = Self::default();
        for record::Erasure { player_id, times } in all {
            let (times, hidden_ms): (Vec<Time>, _) =
                times.iter().filter_map(|time| Some((*time, hidden_ms(time)?))).unzip();
            if times.is_empty() {
                continue;
            }
            let erasure = record::Erasure { player_id: player_id.clone(), times };
            let player = Player { erasure, hidden_ms };
            erasures.through = erasures.through.max(player.through());
            erasures.last = erasures.last.max(player.last());
            erasures.players.insert(player_id.clone(), player);
        }
        erasures
    }

    /// Adds the shard's pending deletions.
    pub(crate) fn with_deletions(self, deletions: Option<Arc<Deletions>>) -> Self {
        Self { deletions, ..self }
    }

    /// Adds the moved events that a scan hides.
    pub(crate) fn with_moved(self, moved: SeqSet) -> Self {
        Self { moved: Some(Arc::new(moved)), ..self }
    }

    /// Returns a subset of the erasures with all deletions. `hidden_ms` returns the event times that a command hides, or
    /// `None` to omit it.
    pub(crate) fn narrowed(&self, hidden_ms: impl Fn(&Time) -> Option<Range<i64>>) -> Self {
        Self::of(self.players.values().map(|player| &player.erasure), hidden_ms).with_deletions(self.deletions.clone())
    }

    /// Returns the erasures and deletions up to and including the time `last`.
    pub(crate) fn until(&self, last: Hlc) -> Self {
        let deletions = self.deletions.as_ref().map(|deletions| Arc::new(deletions.until(last)));
        self.narrowed(|time| (time.hlc <= last.0).then_some(ALWAYS)).with_deletions(deletions)
    }

    fn commands_after(&self, hlc: Hlc) -> impl Iterator<Item = (&str, Time)> {
        let all = self.players.values().flat_map(|player| {
            let erasure = &player.erasure;
            erasure.times.iter().map(|time| (erasure.player_id.as_str(), *time))
        });
        all.filter(move |(_, time)| time.hlc > hlc.0)
    }

    /// Returns the first erasure command after `hlc`, with its player.
    pub(crate) fn first_after(&self, hlc: Hlc) -> Option<(&str, Time)> {
        self.commands_after(hlc).min_by_key(|(_, time)| time.hlc)
    }

    /// Returns all erasure commands after `hlc` in log order, each with its player.
    pub(crate) fn after(&self, hlc: Hlc) -> Vec<(&str, Time)> {
        let mut commands: Vec<_> = self.commands_after(hlc).collect();
        commands.sort_unstable_by_key(|(_, time)| time.hlc);
        commands
    }

    /// Returns whether there are no erased players.
    pub fn is_empty(&self) -> bool {
        self.players.is_empty()
    }

    /// Returns each erased player with the HLC of its latest erasure, in arbitrary order.
    pub fn players(&self) -> impl Iterator<Item = (&str, Hlc)> {
        self.players.values().map(|player| (player.erasure.player_id.as_str(), Hlc(player.last())))
    }

    /// Returns the number of erased players.
    pub fn len(&self) -> usize {
        self.players.len()
    }

    /// Returns the number of erasure commands in a player's entry.
    pub fn times(&self, player: &str) -> usize {
        self.players.get(player).map_or(0, |player| player.erasure.times.len())
    }

    /// Returns whether an event is hidden.
    pub fn hide(&self, player: &str, seq: Seq, time_ms: i64) -> bool {
        (seq.0 <= self.through && self.players.get(player).is_some_and(|player| player.hides(seq, time_ms)))
            || self.hides_seq(seq)
    }

    /// Returns whether an event is hidden for another reason than the erasure of its player.
    pub(crate) fn hides_seq(&self, seq: Seq) -> bool {
        self.moved.as_ref().is_some_and(|moved| moved.contains(seq))
            || self.deletions.as_ref().is_some_and(|deletions| deletions.contains(seq))
    }

    /// Returns whether [`Self::hides_seq`] may hold for one of `seqs`.
    pub(crate) fn may_hide_seqs(&self, seqs: RangeInclusive<u64>) -> bool {
        self.moved.is_some() || self.deletes_in(seqs, Hlc(0))
    }

    /// Returns whether any event of a chunk may be hidden.
    pub(crate) fn may_hide_in_chunk(&self, chunk: &record::Chunk) -> bool {
        chunk.first_seq <= self.through || self.deletes_in(chunk.first_seq..=chunk.last_seq, Hlc(0))
    }

    /// Returns whether any event of a segment may be hidden.
    pub(crate) fn may_hide_in_segment(&self, segment: &record::Segment) -> bool {
        self.deletes_in_segment(segment) || !self.in_segment(segment).is_empty()
    }

    /// Returns whether a segment may hold deleted events.
    pub(crate) fn deletes_in_segment(&self, segment: &record::Segment) -> bool {
        segment.rows > 0 && self.deletes_in(segment.first_seq..=segment.last_seq, Hlc(segment.clean_hlc))
    }

    /// Returns whether a deletion after `clean` names one of `seqs`.
    pub(crate) fn deletes_in(&self, seqs: RangeInclusive<u64>, clean: Hlc) -> bool {
        self.deletions.as_ref().is_some_and(|deletions| deletions.first_in(seqs, clean).is_some())
    }

    /// Returns whether no event is hidden.
    pub fn hides_nothing(&self) -> bool {
        self.is_empty() && self.deletions.is_none()
    }

    pub(crate) fn deletions(&self) -> Option<&Arc<Deletions>> {
        self.deletions.as_ref()
    }

    /// Returns the erased players that may have hidden events in a segment.
    pub(crate) fn in_segment(&self, segment: &record::Segment) -> Vec<String> {
        if segment.first_seq > self.through || segment.clean_hlc >= self.last || segment.rows == 0 {
            return Vec::new();
        }
        let tokens = segment.token_min..=segment.token_max;
        let may = |player: &&Player| {
            player.last() > segment.clean_hlc
                && segment.first_seq <= player.through()
                && tokens.contains(&Token::of(&player.erasure.player_id).0)
        };
        self.players.values().filter(may).map(|player| player.erasure.player_id.clone()).collect()
    }

    /// Returns a player's entry encoded as an engine row.
    pub(crate) fn row(&self, player: &str) -> Option<Vec<u8>> {
        self.players.get(player).map(|player| player.erasure.encode_to_vec())
    }

    /// Returns the players with an erasure after `hlc` that may have hidden events at or after sequence number `first`.
    pub(crate) fn since(&self, hlc: Hlc, first: u64) -> impl Iterator<Item = &str> {
        let reaches = move |player: &&Player| player.last() > hlc.0 && player.through() >= first;
        self.players.values().filter(reaches).map(|player| player.erasure.player_id.as_str())
    }
}

/// The range of all event times.
pub(crate) const ALWAYS: Range<i64> = i64::MIN..i64::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    fn erasure(player: &str, times: &[(u64, u64)]) -> record::Erasure {
        let time = |(hlc, through_seq): &(u64, u64)| Time { hlc: *hlc, through_seq: *through_seq, events_from_ms: 0 };
        record::Erasure { player_id: player.to_owned(), times: times.iter().map(time).collect() }
    }

    fn of(all: [record::Erasure; 2]) -> Erasures {
        Erasures::of(all.iter(), |_| Some(ALWAYS))
    }

    #[test]
    fn events_up_to_the_erasure_are_hidden() {
        let all = of([erasure("a", &[(10, 5), (20, 9)]), erasure("b", &[(15, 7)])]);
        let hides = |erasures: &Erasures, player, seq| erasures.hide(player, Seq(seq), 0);
        assert!(hides(&all, "a", 9) && !hides(&all, "a", 10) && hides(&all, "b", 7) && !hides(&all, "b", 8));
        assert!(!hides(&all, "c", 1));
        let before = |hlc| all.narrowed(|time| (time.hlc < hlc).then_some(ALWAYS));
        assert!(hides(&before(15), "a", 5) && !hides(&before(15), "a", 6) && !hides(&before(15), "b", 1));
        assert!(before(10).is_empty());
        let some = all.narrowed(|time| Some(if time.hlc == 10 { 0..5 } else { 7..9 }));
        let hidden: Vec<i64> = (0..10).filter(|time_ms| some.hide("a", Seq(5), *time_ms)).collect();
        assert_eq!(hidden, [0, 1, 2, 3, 4, 7, 8]);
        assert!(!some.hide("a", Seq(6), 1) && some.hide("a", Seq(6), 7));
    }

    #[test]
    fn erasures_are_found_in_hlc_order() {
        let all = of([erasure("a", &[(10, 5), (20, 9)]), erasure("b", &[(15, 7)])]);
        let next_after = |hlc| all.first_after(Hlc(hlc)).map(|(player, time)| (player, time.hlc));
        assert_eq!(
            [next_after(0), next_after(10), next_after(15), next_after(20)],
            [Some(("a", 10)), Some(("b", 15)), Some(("a", 20)), None]
        );
    }

    #[test]
    fn a_segment_is_clean_of_players_erased_before_it_was_written() {
        let all = of([erasure("a", &[(10, 5)]), erasure("b", &[(15, 7)])]);
        let segment = |first_seq, clean_hlc| record::Segment {
            first_seq,
            clean_hlc,
            rows: 1,
            token_max: u64::MAX,
            ..Default::default()
        };
        let found = |first_seq, clean_hlc| {
            let mut players = all.in_segment(&segment(first_seq, clean_hlc));
            players.sort();
            players.concat()
        };
        assert_eq!((found(1, 0), found(6, 0), found(8, 0)), ("ab".into(), "b".into(), String::new()));
        assert_eq!((found(1, 10), found(1, 15)), ("b".into(), String::new()));
        let token = Token::of("a").0;
        let other_tokens = record::Segment { token_min: token + 1, ..segment(1, 10) };
        let here = record::Segment { token_max: token, ..segment(1, 0) };
        assert!(all.in_segment(&here).contains(&"a".to_owned()));
        assert!(!all.in_segment(&other_tokens).contains(&"a".to_owned()));
    }
}
