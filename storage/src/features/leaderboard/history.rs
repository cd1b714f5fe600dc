//! The former states of entries, from which a rollback restores them.
//!
//! A cell's history does not determine its entries. It lacks a best score from before the history retention and the
//! losing operand of a `max`, and it shows neither whether a write was a put or an increment, nor whether it counted.
//!
//! Each write that changes an entry therefore stores the entry's previous state in the history column family, under
//! [`key::past_entries`] and the write's timestamp. The row is a [`PastVersion`] that ends at that timestamp, so
//! garbage collection, splits and erasures treat it like a replaced value. Its expiry is the entry's, and its value is:
//!
//! ```text
//! bytes   RestoredEntry   the state before a write
//! null                    an operator has removed the entry, which no rollback undoes
//! ```
//!
//! The state at a past time is that of the first later row. The proposer of a rollback reads it, and puts it in the
//! command, so apply never depends on a row that a replica may have collected.

use galoo_proto::{
    Hlc, Keyspace,
    value::{Leaderboard, Null, RestoredEntry, Value, leaderboard::Mode, value::Kind},
};
use prost::Message;

use super::{
    Board, Boards,
    entry::{Entry, EntryId, Score, SortKey, decode_metadata},
    layout::Index,
    unix_ms,
};
use crate::{
    Error, Result,
    cell::{NEVER, PastVersion, Version},
    engine::{Direction, Family},
    key,
    view::View,
};

/// Identifies an entry among all leaderboards and periods.
#[derive(Clone, Copy)]
pub(super) struct EntryAddress<'a> {
    pub(super) keyspace: Keyspace,
    pub(super) definition: &'a Leaderboard,
    pub(super) period: u64,
    pub(super) id: EntryId<'a>,
}

impl EntryAddress<'_> {
    /// Returns the prefix of the entry's history keys.
    pub(super) fn history_prefix(self) -> Vec<u8> {
        let qualifier = self.id.qualifier.unwrap_or_default();
        key::past_entries(self.keyspace, self.id.player, self.definition.id, self.period, qualifier)
    }

    fn index(self) -> Index {
        Index::of_player(self.keyspace, self.id.player, self.definition.id, self.period)
    }

    fn absent(self) -> RestoredEntry {
        RestoredEntry { leaderboard: self.definition.id, period: self.period, ..RestoredEntry::default() }
    }

    /// Returns the state of the stored `entry`. `read` looks up a row of the producers column family.
    pub(super) fn state(
        self,
        entry: Option<&Entry>,
        read: impl FnOnce(&[u8]) -> Result<Option<Vec<u8>>>,
    ) -> Result<RestoredEntry> {
        let Some(entry) = entry else { return Ok(self.absent()) };
        let standing = SortKey::parse(&entry.sort_key, self.definition)?.standing;
        let metadata = if self.definition.has_metadata() { read(&self.index().metadata_key(self.id))? } else { None };
        Ok(RestoredEntry {
            score: Some(standing.score.value()),
            achieved_ms: standing.achieved_ms,
            metadata: metadata.as_deref().map(decode_metadata).transpose()?,
            ..self.absent()
        })
    }
}

/// Encodes the history row of a write at `at`, before which the entry had `state` and expired at `expires`.
pub(super) fn write_row(at: Hlc, state: &RestoredEntry, expires: Hlc) -> Vec<u8> {
    let value = Value { kind: Some(Kind::Bytes(state.encode_to_vec())) };
    PastVersion { until: at, value, expiry: expires }.encode()
}

/// Encodes the history row of an operator's removal at `at`.
pub(super) fn removal_row(at: Hlc) -> Vec<u8> {
    PastVersion { until: at, value: Value { kind: Some(Kind::Null(Null::Null.into())) }, expiry: NEVER }.encode()
}

impl View {
    /// Returns the entries of a cell in the current periods as they were at `to`, and whether any has changed since.
    /// `restored` is the value that the rollback gives the cell.
    ///
    /// A leaderboard whose history starts after `to` has no entry in the result, and counts the rollback as a write.
    /// That would keep a later best score, so such an entry starts again from the restored value.
    pub(crate) fn entries_at(
        &self,
        boards: &Boards,
        player: &str,
        (family, qualifier): (&str, &str),
        to: Hlc,
        restored: Option<&Version>,
    ) -> Result<(Vec<RestoredEntry>, bool)> {
        let mut entries = Vec::new();
        let mut has_changed = false;
        let is_fed =
            |board: &&Board| board.definition.is_score_cell(family, qualifier) && !board.is_ahead_of_backfill(player);
        for board in boards.boards.iter().filter(is_fed) {
            // Only a cluster whose replicas all apply restored entries starts a history.
            let Some(history_from) = board.history_from else { continue };
            let definition = &board.definition;
            let Some(period) = definition.period_at(unix_ms(self.now)) else { continue };
            let id = EntryId::new(definition, player, Some(qualifier));
            let address = EntryAddress { keyspace: self.keyspace, definition, period, id };

            let current = self.current_entry(address)?;
            let past = if history_from <= to {
                self.past_entry(address, to)?.unwrap_or_else(|| current.clone())
            } else if definition.mode() == Mode::Best && current.achieved_ms > to.millis() {
                let is_of_period = |version: &&Version| definition.period_at(unix_ms(version.at)) == Some(period);
                match restored.filter(is_of_period).filter(|version| Score::of(&version.value).is_some()) {
                    Some(Version { at, value, .. }) => {
                        RestoredEntry { score: Some(value.clone()), achieved_ms: at.millis(), ..address.absent() }
                    }
                    None => address.absent(),
                }
            } else {
                continue;
            };
            has_changed |= past != current;
            entries.push(past);
        }
        Ok((entries, has_changed))
    }

    fn current_entry(&self, address: EntryAddress<'_>) -> Result<RestoredEntry> {
        let row = self.reader().get(Family::Producers, &address.index().entry_key(address.id))?;
        let entry = row.as_deref().map(Entry::decode).transpose()?.filter(|entry| entry.expires > self.now);
        address.state(entry.as_ref(), |key| self.reader().get(Family::Producers, key))
    }

    /// Returns an entry's state at `to`, or `None` if it has not changed since. An entry that has been removed since,
    /// or would have expired by now, is absent.
    fn past_entry(&self, address: EntryAddress<'_>, to: Hlc) -> Result<Option<RestoredEntry>> {
        let start = address.history_prefix();
        let end = key::past(&start, to);
        let mut rows = self.reader().rows(Family::History, start.as_slice()..end.as_slice(), Direction::Forward)?;

        // The newest row comes first.
        let mut oldest = None;
        while let Some((_, row)) = rows.next()? {
            let PastVersion { value, expiry, .. } = PastVersion::decode(row)?;
            let Some(Kind::Bytes(state)) = value.kind else { return Ok(Some(address.absent())) };
            oldest = Some((state, expiry));
        }

        let Some((state, expires)) = oldest else { return Ok(None) };
        if expires <= self.now {
            return Ok(Some(address.absent()));
        }
        RestoredEntry::decode(state.as_slice()).map(Some).map_err(|error| Error::row("past leaderboard entry", error))
    }
}
