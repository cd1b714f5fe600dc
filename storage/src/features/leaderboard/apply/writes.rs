//! Applies the changes of a player's cells to the entries of the current period: scores, partitions and metadata.
//!
//! Until the backfill has passed a player, the player's entry mirrors the cell in every mode. The leaderboard thus
//! starts from the value that the cell has at that moment, however writes and backfill steps interleave.
//!
//! A maintenance write is not a result of play. In a leaderboard with periods, it can only delete an entry or update
//! one that mirrors the cell. A rollback carries the entries that it restores ([`crate::leaderboard::history`]).
//!
//! A write of an invalid partition or of oversized metadata is rejected. Such a value can still precede the
//! leaderboard, in a cell or in a prepared transaction, and then counts as absent. Rejection details are replicated
//! state and must not change.

use std::collections::BTreeMap;

use galoo_proto::{
    Hlc,
    command::{Outcome, Rejection, outcome, rejection::Reason},
    leaderboard::{METADATA_BYTES_MAX, PARTITION_BYTES_MAX},
    value::{
        Leaderboard, Mutation, Value,
        leaderboard::{Mode, Period},
        mutation::Change,
        value::Kind,
    },
};
use prost::Message;

use super::{
    entries::{Cause, Target},
    live_version_in,
};
use crate::{
    Result,
    cell::{NEVER, Version},
    engine::Family,
    key,
    leaderboard::{
        Board,
        entry::{Entry, EntryId, Score, SortKey, Standing},
        tree::{self, ChangedNodes},
        unix_ms,
    },
    shard::apply_batch::ApplyBatch,
    state::cells::{CellWrite, ChangedCell},
};

/// Floats up to 2^53 hold every integer exactly.
const EXACT_FLOAT_MAX: f64 = 9_007_199_254_740_992.0;

/// Returns whether a mutation deletes all cells of a family.
fn clears(mutation: &Mutation, family: &str) -> bool {
    match mutation.change {
        Some(Change::DeleteRow(_)) => true,
        Some(Change::DeleteFamily(_)) => mutation.family == family,
        _ => false,
    }
}

/// Returns whether a mutation changes a cell.
fn affects(mutation: &Mutation, family: &str, qualifier: &str) -> bool {
    clears(mutation, family) || (mutation.qualifier == qualifier && mutation.family == family)
}

/// Returns whether a mutation may change the scores of a leaderboard.
fn reaches(mutation: &Mutation, definition: &Leaderboard) -> bool {
    !mutation.skips_periodic_leaderboards || definition.period() == Period::AllTime
}

/// Returns whether a write counts for a player who has an entry, or who has none.
fn counts(definition: &Leaderboard, write: &CellWrite<'_>, has_entry: bool) -> bool {
    let is_deletion = write.value.is_none();
    let is_mirrored = definition.mode() == Mode::Latest && has_entry;
    !write.mutation.is_maintenance || definition.period() == Period::AllTime || is_deletion || is_mirrored
}

/// Returns the operand of a `min` or `max` that has lost against the cell's number.
fn losing_operand(write: &CellWrite<'_>) -> Option<Score> {
    match &write.mutation.change {
        Some(Change::Min(operand) | Change::Max(operand)) if write.value != Some(operand) => Score::of(operand),
        _ => None,
    }
}

/// Returns a player's score after a write to the cell. `replaced` is the cell's previous number, which only a
/// maintenance write to a sum needs.
fn next_score(
    definition: &Leaderboard,
    mode: Mode,
    score: Option<Score>,
    replaced: Option<Score>,
    write: &CellWrite<'_>,
) -> Option<Score> {
    let written = write.value.and_then(Score::of);
    let position = |score: &Score| score.position(definition.order());
    match (mode, &write.mutation.change) {
        (_, Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_))) => None,
        (Mode::Latest, _) => written,
        (Mode::Best, _) => {
            // A cell may keep a record from an earlier period, and an operand may be a mere cap. The worse one is the
            // player's result in both cases.
            let submitted = written.into_iter().chain(losing_operand(write)).max_by_key(position);
            score.into_iter().chain(submitted).min_by_key(position)
        }
        (Mode::Sum, _) if losing_operand(write).is_some() => score,
        (Mode::Sum, Some(Change::Increment(by))) => score.into_iter().chain([Score::Int(*by)]).reduce(Score::plus),
        (Mode::Sum, _) => {
            let summand = write.mutation.summand.map(|summand| Value { kind: Some(Kind::Float(summand)) });
            // The sum already has the number that maintenance replaces.
            let added = match replaced.filter(|_| write.mutation.is_maintenance && score.is_some()) {
                Some(replaced) => written.map(|written| written.minus(replaced)),
                None => written,
            };
            score.into_iter().chain(summand.as_ref().and_then(Score::of).or(added)).reduce(Score::plus)
        }
    }
}

/// Returns when an entry expires if its cell expires at `expires`. The result of a finished period is final.
pub(super) fn entry_expiry(definition: &Leaderboard, period: u64, expires: Hlc) -> Hlc {
    let is_in_period = || definition.period_ms(period).is_none_or(|period_ms| unix_ms(expires) < period_ms.end);
    if definition.mode() == Mode::Latest && is_in_period() { expires } else { NEVER }
}

/// Returns the partition that a cell's value names, or `None` if the value is invalid. Null names the empty partition.
fn partition_named_by(value: &Value) -> Option<String> {
    match &value.kind {
        None | Some(Kind::Null(_)) => Some(String::new()),
        Some(Kind::String(text)) if text.len() <= PARTITION_BYTES_MAX => Some(text.clone()),
        Some(Kind::Int(int)) => Some(int.to_string()),
        // Some game engines have only floats, and write the integer 7 back as 7.0.
        Some(Kind::Float(float)) if float.fract() == 0.0 && float.abs() <= EXACT_FLOAT_MAX => {
            Some((*float as i64).to_string())
        }
        Some(_) => None,
    }
}

fn fits_metadata(value: &Value) -> bool {
    match &value.kind {
        Some(Kind::String(text) | Kind::Json(text)) => text.len() <= METADATA_BYTES_MAX,
        Some(Kind::Bytes(bytes)) => bytes.len() <= METADATA_BYTES_MAX,
        None | Some(Kind::Null(_) | Kind::Bool(_) | Kind::Int(_) | Kind::Float(_)) => true,
    }
}

/// If a leaderboard cannot use the value that a mutation writes, returns the cell's role and the limit in bytes.
fn violated_limit(definition: &Leaderboard, mutation: &Mutation, value: &Value) -> Option<(&'static str, usize)> {
    let Mutation { family, qualifier, .. } = mutation;
    if definition.partition_by_qualifier
        && *family == definition.family
        && qualifier.len() > PARTITION_BYTES_MAX
        && Score::of(value).is_some()
    {
        return Some(("a score, so its qualifier must be a partition", PARTITION_BYTES_MAX));
    }
    if *family == definition.partition_family
        && *qualifier == definition.partition_qualifier
        && partition_named_by(value).is_none()
    {
        return Some(("the partition, so it must be an integer or a string", PARTITION_BYTES_MAX));
    }
    let of_score = if definition.partition_by_qualifier { qualifier } else { &definition.qualifier };
    let is_metadata = *family == definition.metadata_family && definition.metadata_qualifier_for(of_score) == qualifier;
    (is_metadata && !fits_metadata(value)).then_some(("the metadata, so it must be a value", METADATA_BYTES_MAX))
}

/// Returns whether a mutation writes a number as a string into a score cell, where the leaderboard would ignore it.
fn is_score_as_text(definition: &Leaderboard, mutation: &Mutation, value: &Value) -> bool {
    let Some(Kind::String(text)) = &value.kind else { return false };
    mutation.family == definition.family
        && (definition.partition_by_qualifier || mutation.qualifier == definition.qualifier)
        && text.trim().parse().is_ok_and(f64::is_finite)
}

impl ApplyBatch {
    /// Returns a rejection if a leaderboard cannot use one of `values`, which `mutations` write.
    pub(crate) fn check_leaderboard_cells(&self, mutations: &[Mutation], values: &[Value]) -> Option<Outcome> {
        for definition in self.leaderboards.boards.iter().map(|board| &board.definition) {
            let has_limits = definition.is_partitioned() || definition.has_metadata();
            for (index, (mutation, value)) in (0_u32..).zip(mutations.iter().zip(values)) {
                let (role, limit) = match has_limits.then(|| violated_limit(definition, mutation, value)).flatten() {
                    Some((role, limit)) => (format!("{role} of at most {limit} bytes"), limit),
                    None if self.format >= 14 && is_score_as_text(definition, mutation, value) => {
                        ("a score, so a number must not be written as a string".to_owned(), 0)
                    }
                    None => continue,
                };
                let Mutation { family, qualifier, .. } = mutation;
                let detail = format!("leaderboard {:?} uses {family}:{qualifier} as {role}", definition.name);
                let reason = Reason::CellConflict.into();
                let rejection = Rejection { reason, index, limit: limit as u64, detail, ..Default::default() };
                return Some(Outcome { result: Some(outcome::Result::Rejected(rejection)) });
            }
        }
        None
    }

    /// Updates the leaderboards over the cells that an accepted change has written.
    pub(crate) fn update_leaderboards(
        &mut self,
        player: &str,
        writes: &[CellWrite<'_>],
        changed: &[ChangedCell],
    ) -> Result<()> {
        let mut nodes = ChangedNodes::new(self.format);
        for board in 0..self.leaderboards.boards.len() {
            let definition = &self.leaderboards.boards[board].definition;
            if definition.partition_by_qualifier {
                self.update_entries_by_qualifier(&mut nodes, board, player, writes, changed)?;
                continue;
            }
            let is_score = |write: &&CellWrite<'_>| {
                affects(write.mutation, &definition.family, &definition.qualifier)
                    && reaches(write.mutation, definition)
            };
            let scores: Vec<&CellWrite<'_>> = writes.iter().filter(is_score).collect();
            let may_move = definition.is_partitioned_by_cell()
                && writes.iter().any(|write| {
                    affects(write.mutation, &definition.partition_family, &definition.partition_qualifier)
                });
            if (may_move || !scores.is_empty())
                && let Some(target) = self.leaderboard_target(board, self.hlc)
            {
                self.update_entry(&mut nodes, target, EntryId { player, qualifier: None }, &scores, changed, false)?;
            }
        }
        self.store_leaderboard_nodes(nodes);
        Ok(())
    }

    /// Updates a player's entries in a leaderboard that is partitioned by qualifier.
    fn update_entries_by_qualifier(
        &mut self,
        nodes: &mut ChangedNodes,
        board: usize,
        player: &str,
        writes: &[CellWrite<'_>],
        changed: &[ChangedCell],
    ) -> Result<()> {
        let definition = &self.leaderboards.boards[board].definition;
        let family = &definition.family;
        let mut is_cleared = false;
        let mut scores: BTreeMap<&str, Vec<&CellWrite<'_>>> = BTreeMap::new();
        for write in writes.iter().filter(|write| reaches(write.mutation, definition)) {
            if clears(write.mutation, family) {
                is_cleared = true;
                scores.clear();
            } else if write.mutation.family == *family && write.mutation.qualifier.len() <= PARTITION_BYTES_MAX {
                scores.entry(write.mutation.qualifier.as_str()).or_default().push(write);
            }
        }

        let Some(target) = self.leaderboard_target(board, self.hlc) else { return Ok(()) };
        // The deleted cells do not list all entries, because an entry can outlive the expiry of its cell.
        if is_cleared {
            // An entry has one history row per write. The removal replaces this one if the entry exists.
            for qualifier in scores.keys().copied() {
                self.record_entry(target, EntryId { player, qualifier: Some(qualifier) }, None, Cause::Write)?;
            }
            self.remove_entries_of(nodes, target, player, None, Cause::Write)?;
        }
        for (qualifier, scores) in scores {
            self.update_entry(
                nodes,
                target,
                EntryId { player, qualifier: Some(qualifier) },
                &scores,
                changed,
                is_cleared,
            )?;
        }
        Ok(())
    }

    /// Applies the writes to an entry's score cell, if any, and moves the entry to its current partition.
    /// `is_recorded` means that the history already has the entry's state before this command.
    fn update_entry(
        &mut self,
        nodes: &mut ChangedNodes,
        target: Target,
        id: EntryId<'_>,
        scores: &[&CellWrite<'_>],
        changed: &[ChangedCell],
        is_recorded: bool,
    ) -> Result<()> {
        let state = &self.leaderboards.boards[target.board];
        let definition = &state.definition;
        let mode = if state.is_ahead_of_backfill(id.player) { Mode::Latest } else { definition.mode() };
        let order = definition.order();
        let old = match self.entry_of_replaced_value(target, id.player, changed)? {
            None => self.leaderboard_entry(target, id)?,
            found => found,
        };

        let live = old.as_ref().filter(|old| old.expires > self.hlc);
        let mut standing =
            live.map(|old| SortKey::parse(&old.sort_key, definition)).transpose()?.map(|key| key.standing);
        let mut expires = live.map_or(NEVER, |old| old.expires);
        let mut has_counted = false;
        let mut restored_metadata = None;
        let mut cell_score = None;
        if mode == Mode::Sum && scores.iter().any(|write| write.mutation.is_maintenance) {
            let qualifier = id.qualifier.unwrap_or(definition.qualifier.as_str());
            let stored = self.live_version(id.player, &definition.family, qualifier, &[])?;
            cell_score = stored.and_then(|stored| Score::of(&stored.value));
        }
        for write in scores {
            let replaced = std::mem::replace(&mut cell_score, write.value.and_then(Score::of));
            let restored = write.mutation.restored_entries.iter().find(|entry| entry.leaderboard == definition.id);
            if let Some(restored) = restored {
                // The period may have ended since the rollback was planned, and its result is then final.
                if restored.period == target.period {
                    let score = restored.score.as_ref().and_then(Score::of);
                    standing = score.map(|score| Standing { score, achieved_ms: restored.achieved_ms });
                    expires = entry_expiry(definition, target.period, write.expires);
                    restored_metadata = definition.has_metadata().then_some(restored.metadata.as_ref());
                }
                continue;
            }
            if !counts(definition, write, standing.is_some()) {
                continue;
            }

            let predates_period = write.mutation.restored_from_ms.is_some_and(|written_ms| {
                definition.period_ms(target.period).is_some_and(|period_ms| written_ms < period_ms.start)
            });
            let previous_score = standing.map(|previous| previous.score);
            let score = next_score(definition, mode, previous_score, replaced, write).filter(|_| !predates_period);
            let position = score.map(|score| score.position(order));
            let same = standing.filter(|previous| position == Some(previous.score.position(order)));
            let achieved_ms = same.map_or(self.hlc.millis(), |previous| previous.achieved_ms);
            standing = score.map(|score| Standing { score, achieved_ms });
            expires = entry_expiry(definition, target.period, write.expires);
            // A best score keeps its metadata until it is beaten, and so does a cell's number against a `min` or `max`.
            has_counted |= match mode {
                Mode::Best => score.is_some() && same.is_none(),
                Mode::Latest | Mode::Sum => {
                    write.value.and_then(Score::of).is_some() && losing_operand(write).is_none()
                }
            };
        }

        let mut new = None;
        if let Some(standing) = standing {
            let partition = self.partition_of_entry(definition, id, changed)?;
            new = Some(Entry { expires, sort_key: standing.sort_key(order, partition.as_deref(), id.player) });
        }
        let sets_metadata = new.is_some() && definition.has_metadata() && (has_counted || restored_metadata.is_some());
        // A move to another partition needs no history, because a restored entry follows the partition's cell.
        if !is_recorded && !scores.is_empty() && (old != new || sets_metadata) {
            self.record_entry(target, id, old.as_ref(), Cause::Write)?;
        }
        self.replace_leaderboard_entry(nodes, target, id, old, new)?;
        if !sets_metadata {
            return Ok(());
        }
        match restored_metadata {
            Some(metadata) => self.store_metadata(target, id, metadata),
            None => self.capture_metadata(target, id, changed)?,
        }
        Ok(())
    }

    /// Returns a player's entry if it is that of the cell's replaced value, as it usually is in the mode `latest`.
    ///
    /// The entry must leave the tree, whose nodes are therefore read anyway. Its own row is rarely cached.
    fn entry_of_replaced_value(&self, target: Target, player: &str, changed: &[ChangedCell]) -> Result<Option<Entry>> {
        let Board { definition, periods, .. } = &self.leaderboards.boards[target.board];
        // The tree does not tell when an entry expires.
        let is_permanent = periods.iter().any(|period| period.number == target.period && !period.has_expiries);
        if definition.mode() != Mode::Latest || !is_permanent || definition.is_partitioned() {
            return Ok(None);
        }
        let cell = key::cell(self.keyspace, player, &definition.family, &definition.qualifier);
        let Some(standing) = changed.iter().find_map(|changed| changed.replaced_standing(&cell)) else {
            return Ok(None);
        };
        let sort_key = standing.sort_key(definition.order(), None, player);
        let read = |key: &[u8]| self.get(Family::Producers, key);
        let is_ranked = tree::contains(&read, &self.leaderboard_index(target, player).ranks(), &sort_key)?;
        Ok(is_ranked.then_some(Entry { expires: NEVER, sort_key }))
    }

    /// Returns the partition in which an entry belongs after `changed`, or `None` if the leaderboard has none.
    pub(super) fn partition_of_entry(
        &self,
        definition: &Leaderboard,
        id: EntryId<'_>,
        changed: &[ChangedCell],
    ) -> Result<Option<String>> {
        if !definition.is_partitioned_by_cell() {
            return Ok(id.qualifier.map(str::to_owned));
        }
        let cell =
            self.live_version(id.player, &definition.partition_family, &definition.partition_qualifier, changed)?;
        Ok(Some(cell.and_then(|cell| partition_named_by(&cell.value)).unwrap_or_default()))
    }

    /// Replaces an entry's metadata with the value that the metadata cell has after `changed`.
    pub(super) fn capture_metadata(&mut self, target: Target, id: EntryId<'_>, changed: &[ChangedCell]) -> Result<()> {
        let definition = &self.leaderboards.boards[target.board].definition;
        if !definition.has_metadata() {
            return Ok(());
        }
        let qualifier = definition.metadata_qualifier_for(id.qualifier.unwrap_or(definition.qualifier.as_str()));
        let cell = self.live_version(id.player, &definition.metadata_family, qualifier, changed)?;
        self.store_metadata(target, id, cell.map(|cell| cell.value).filter(fits_metadata).as_ref());
        Ok(())
    }

    fn store_metadata(&mut self, target: Target, id: EntryId<'_>, metadata: Option<&Value>) {
        let key = self.leaderboard_index(target, id.player).metadata_key(id);
        match metadata {
            Some(metadata) => self.set(Family::Producers, key, metadata.encode_to_vec()),
            None => self.unset(Family::Producers, key),
        }
    }

    /// Returns the value that a cell has after `changed`, which are not stored yet.
    pub(super) fn live_version(
        &self,
        player: &str,
        family: &str,
        qualifier: &str,
        changed: &[ChangedCell],
    ) -> Result<Option<Version>> {
        let cell = key::cell(self.keyspace, player, family, qualifier);
        match ChangedCell::new_row_in(changed, &cell) {
            Some(row) => live_version_in(row, self.hlc),
            None => self.get(Family::Cells, &cell)?.map_or(Ok(None), |row| live_version_in(&row, self.hlc)),
        }
    }
}
