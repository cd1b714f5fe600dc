//! Reads the [change log](crate::changes), and snapshots that continue into it.
//!
//! A snapshot needs no long-lived view. Each page first returns the logged changes of the cells that earlier pages have
//! returned, and then the next cells of its own view. The changes of later cells are skipped, because their pages will
//! include them. A subscriber therefore sees each cell's value once, and then exactly the changes that follow it.

use std::{collections::BTreeSet, ops::Range};

use galoo_proto::{
    Token,
    data::{StateChange, state_change::Kind},
    record::{ChangeEntry, ChangeLog, TrackedFamilies, TrackedFamily},
};
use prost::Message;

use crate::{
    Error, Result,
    cell::{CurrentCell, NEVER},
    changes::{ChangeFilter, ChangeGap, ChangePage, ChangePosition, PageLimits},
    engine::{Direction, Family},
    key::{self, CellKey, PlayerHash, RowKind, Selection},
    shard::decoded,
    view::View,
};

/// Maximum number of rows that a page of a snapshot reads, however few it returns.
const SNAPSHOT_ROWS_MAX: usize = 16_384;
/// The length of a key's keyspace, which differs between replicas.
const KEYSPACE_BYTES: usize = 8;

/// A change that a page may include.
struct Candidate {
    seq: u64,
    player: PlayerHash,
    bytes: usize,
}

fn decode_change(row: &[u8]) -> Result<StateChange> {
    StateChange::decode(row).map_err(|error| Error::row("change", error))
}

impl View {
    /// Returns the state of the change log. Reads nothing.
    pub fn change_log(&self) -> ChangeLog {
        self.state.changes.unwrap_or_default()
    }

    /// Returns all retained changes of the shard's players, in sequence order. They must fit in memory.
    pub fn changes(&self) -> Result<Vec<StateChange>> {
        let unlimited = PageLimits { items: usize::MAX, bytes: usize::MAX };
        Ok(self.changes_between(0, u64::MAX, &ChangeFilter::default(), unlimited)?.changes)
    }

    /// Returns the first page of the changes in `(after, through]`, in sequence order. It skips changes that are
    /// missing, so also call [`View::change_gap`].
    pub fn changes_between(
        &self,
        after: u64,
        through: u64,
        filter: &ChangeFilter,
        limits: PageLimits,
    ) -> Result<ChangePage> {
        let log = self.change_log();
        let through = through.min(log.last_seq).max(after);
        let after = after.max(log.trimmed_seq).min(through);
        let (candidates, mut reached) = if after == through {
            (Vec::new(), through)
        } else if filter.players.is_empty() {
            self.logged_candidates(after, through, limits)?
        } else {
            self.player_candidates(after, through, &filter.players, limits)?
        };

        let mut keys = Vec::new();
        let mut bytes = 0;
        for candidate in candidates {
            if candidate.seq > reached {
                break;
            }
            keys.push(key::state_change(self.keyspace, candidate.player, candidate.seq));
            bytes += candidate.bytes;
            if limits.are_reached(keys.len(), bytes) {
                reached = candidate.seq;
            }
        }

        let mut changes = Vec::with_capacity(keys.len());
        if !keys.is_empty() {
            // The change of an erased player is gone, although its entry is not.
            for row in self.reader.get_many(Family::Producers, &keys)?.into_iter().flatten() {
                changes.push(decode_change(&row)?);
            }
        }
        changes.retain(|change| filter.takes(change));
        Ok(ChangePage { changes, next: ChangePosition::after(reached) })
    }

    /// Returns the next page of a subscription. Call [`View::change_gap`] first.
    pub fn change_page(&self, from: &ChangePosition, filter: &ChangeFilter, limits: PageLimits) -> Result<ChangePage> {
        let last_seq = self.change_log().last_seq;
        let Some(unread) = &from.snapshot else { return self.changes_between(from.seq, last_seq, filter, limits) };

        let after = if unread.is_empty() { last_seq } else { from.seq };
        let ChangePage { mut changes, next } = self.changes_between(after, last_seq, filter, limits)?;
        changes.retain(|change| {
            let key = match change.kind() {
                Kind::Erasure => key::row(self.keyspace, &change.player_id),
                _ => key::cell(self.keyspace, &change.player_id, &change.family, &change.qualifier),
            };
            key[KEYSPACE_BYTES..] < unread[..]
        });

        // Further cells may only come from the instant that the earlier ones have reached.
        let snapshot = if next.seq == last_seq {
            self.add_snapshot_cells(unread, filter, limits, &mut changes)?
        } else {
            Some(unread.clone())
        };
        Ok(ChangePage { changes, next: ChangePosition { seq: next.seq, snapshot } })
    }

    /// Returns why a subscriber at `from` would miss changes up to the sequence number `through`, if it would.
    pub fn change_gap(&self, from: &ChangePosition, through: u64, filter: &ChangeFilter) -> Result<Option<ChangeGap>> {
        let log = self.change_log();
        if from.seq >= through || from.snapshot.as_ref().is_some_and(Vec::is_empty) {
            return Ok(None);
        }
        if from.seq < log.gap_seq {
            let is_missed = |family: &TrackedFamily| from.seq < family.gap_seq && family.gap_seq <= through;
            if let Some(family) = self.watched_families(filter)?.into_iter().find(is_missed) {
                return Ok(Some(ChangeGap::Interrupted(family.name)));
            }
        }
        Ok((from.seq < log.trimmed_seq).then_some(ChangeGap::Trimmed))
    }

    /// Returns the earliest position from which no selected change is missing.
    pub fn oldest_change_position(&self, filter: &ChangeFilter) -> Result<ChangePosition> {
        let gaps = self.watched_families(filter)?.into_iter().map(|family| family.gap_seq);
        Ok(ChangePosition::after(gaps.fold(self.change_log().trimmed_seq, u64::max)))
    }

    /// Returns the names of the tracked families that `filter` selects.
    pub fn tracked_families(&self, filter: &ChangeFilter) -> Result<BTreeSet<String>> {
        let tracked = self.watched_families(filter)?.into_iter().filter(|family| family.since_hlc != 0);
        Ok(tracked.map(|family| family.name).collect())
    }

    /// Returns the sequence numbers and the players' tokens of the changes in `(after, through]`, including some that
    /// have been erased or have left in a split.
    pub fn changed_tokens(&self, after: u64, through: u64) -> Result<Vec<(u64, Token)>> {
        let entries = self.change_entries(after, through, usize::MAX)?;
        Ok(entries.into_iter().map(|(seq, entry)| (seq, Token(entry.token))).collect())
    }

    /// Returns the players with `token` that have changes.
    pub(crate) fn changed_players(&self, token: Token) -> Result<BTreeSet<String>> {
        let range = RowKind::StateChange.at_token(self.keyspace, token);
        let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let mut players = BTreeSet::new();
        while let Some((_, row)) = rows.next()? {
            players.insert(decode_change(row)?.player_id);
        }
        Ok(players)
    }

    /// Returns the first `limit` entries in `(after, through]` with their sequence numbers.
    pub(crate) fn change_entries(&self, after: u64, through: u64, limit: usize) -> Result<Vec<(u64, ChangeEntry)>> {
        let mut entries = Vec::new();
        if after >= through {
            return Ok(entries);
        }
        let range = key::change_entries(self.keyspace, after + 1..=through);
        let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while entries.len() < limit
            && let Some((key, row)) = rows.next()?
        {
            let entry = ChangeEntry::decode(row).map_err(|error| Error::row("change entry", error))?;
            entries.push((key::last_number(key)?, entry));
        }
        Ok(entries)
    }

    /// Returns the families that `filter` names, or the tracked ones if it names none.
    fn watched_families(&self, filter: &ChangeFilter) -> Result<Vec<TrackedFamily>> {
        let row = self.reader.get(Family::Meta, &key::tracked_families(self.keyspace))?;
        let mut families = decoded::<TrackedFamilies>("tracked families", row)?.unwrap_or_default().families;
        if filter.families.is_empty() {
            families.retain(|family| family.since_hlc != 0);
        } else {
            families.retain(|family| filter.families.contains(&family.name));
        }
        Ok(families)
    }

    /// Returns the first changes of all players, and the sequence number up to which they are complete.
    fn logged_candidates(&self, after: u64, through: u64, limits: PageLimits) -> Result<(Vec<Candidate>, u64)> {
        let entries = self.change_entries(after, through, limits.items)?;
        let reached = entries.last().filter(|_| entries.len() == limits.items).map_or(through, |(seq, _)| *seq);
        let range = self.range();
        let own = entries.into_iter().filter(|(_, entry)| entry.bytes > 0 && range.contains(Token(entry.token)));
        let candidates = own.map(|(seq, entry)| Candidate {
            seq,
            player: PlayerHash { token: entry.token, hash: entry.player_hash },
            bytes: entry.bytes as usize,
        });
        Ok((candidates.collect(), reached))
    }

    /// Like [`Self::logged_candidates`] for some players, without reading anything of the others.
    fn player_candidates(
        &self,
        after: u64,
        through: u64,
        players: &BTreeSet<String>,
        limits: PageLimits,
    ) -> Result<(Vec<Candidate>, u64)> {
        let mut candidates = Vec::new();
        let mut reached = through;
        for player in players.iter().map(|player| PlayerHash::of(player)) {
            if !self.range().contains(Token(player.token)) {
                continue;
            }
            let range = key::state_changes(self.keyspace, player, after + 1..=reached);
            let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
            let mut items = 0;
            let mut bytes = 0;
            while let Some((key, row)) = rows.next()? {
                let seq = key::last_number(key)?;
                candidates.push(Candidate { seq, player, bytes: row.len() });
                items += 1;
                bytes += row.len();
                if limits.are_reached(items, bytes) {
                    reached = seq;
                    break;
                }
            }
        }
        candidates.sort_unstable_by_key(|candidate| candidate.seq);
        Ok((candidates, reached))
    }

    /// Returns the key ranges of a snapshot in order.
    fn snapshot_ranges(&self, players: &BTreeSet<String>, families: &BTreeSet<String>) -> Vec<Range<Vec<u8>>> {
        if players.is_empty() {
            return vec![key::keyspace_range(self.keyspace)];
        }
        // A position then never contains the name of a cell that the subscription does not select.
        let mut ranges = Vec::new();
        for player in players.iter().filter(|player| self.range().contains(Token::of(player))) {
            ranges.extend(families.iter().map(|family| key::cells(self.keyspace, player, &Selection::Family(family))));
        }
        ranges.sort_unstable_by(|left, right| left.start.cmp(&right.start));
        ranges
    }

    /// Fills a page with the cells from the key `unread` on. Returns the key of the next one, or `None` at the end.
    fn add_snapshot_cells(
        &self,
        unread: &[u8],
        filter: &ChangeFilter,
        limits: PageLimits,
        page: &mut Vec<StateChange>,
    ) -> Result<Option<Vec<u8>>> {
        let families = self.tracked_families(filter)?;
        let first = [self.keyspace.0.to_be_bytes().as_slice(), unread].concat();
        let mut bytes: usize = page.iter().map(Message::encoded_len).sum();
        let mut rows_read = 0;
        for range in self.snapshot_ranges(&filter.players, &families) {
            let start = range.start.as_slice().max(first.as_slice());
            if start >= range.end.as_slice() {
                continue;
            }
            let mut rows = self.reader.rows(Family::Cells, start..range.end.as_slice(), Direction::Forward)?;
            while let Some((key, row)) = rows.next()? {
                if limits.are_reached(page.len(), bytes) || rows_read == SNAPSHOT_ROWS_MAX {
                    return Ok(Some(key[KEYSPACE_BYTES..].to_vec()));
                }
                rows_read += 1;
                let CellKey::Cell { player, family, qualifier } = key::parse_cell(key)? else { continue };
                if !families.contains(&family) {
                    continue;
                }
                let newest = CurrentCell::decode(row)?.values.into_iter().next();
                let Some(newest) = newest.filter(|newest| newest.expires > self.now) else { continue };
                let cell = StateChange {
                    player_id: player,
                    family,
                    qualifier,
                    kind: Kind::Snapshot.into(),
                    version: newest.at.0,
                    new_value: Some(newest.value),
                    expires_ms: if newest.expires == NEVER { 0 } else { newest.expires.millis() },
                    ..StateChange::default()
                };
                bytes += cell.encoded_len();
                page.push(cell);
            }
        }
        Ok(None)
    }
}
