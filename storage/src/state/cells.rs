//! An atomic change to one player's state under preconditions, with accompanying events. It is either a mutate command
//! or one write of a transaction.
//!
//! The command is evaluated on drafts of the cells that it touches. The drafts become rows only if every precondition
//! and mutation succeeds. Replaced values move to the history, so past state can be read until it is garbage collected.
//!
//! The rejection details of an evaluated change are stored in the producer's outcome row, so they are replicated state
//! and change only with the format.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use galoo_proto::{
    Hlc, Token,
    command::{BatchId, MutatePlayer, Mutated, Outcome, Rejection, outcome, rejection::Reason},
    index::Claim,
    limits::{CELLS_READ_BYTES_MAX, MUTATIONS_MAX, ROW_BYTES_MAX, ROW_CELLS_MAX},
    record,
    value::{
        Mutation, Null, PlayerWrite, Precondition, PutResult, Value, mutation::Change, precondition::Test, value::Kind,
    },
};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    cell_ops,
    families::CellRetention,
    invariants::{SumMarks, Sums},
    prefetch::Prefetched,
    row_header::{RowVersions, is_of_row},
    transitions::CellTransition,
};
use crate::{
    Result,
    cell::{CurrentCell, Header, NEVER, PERMANENT, PastVersion, Version, is_own_expiry, own_expiry},
    columns::{PreviousWrite, precise_kind, value_kind},
    engine::Family,
    key::{self, CellKey, Selection},
    leaderboard::entry::{Score, Standing},
    properties::Kinds,
    shard::{apply_batch::ApplyBatch, rejected},
};

/// The working copy of a cell during the evaluation of a command.
#[derive(Default)]
struct Draft {
    /// The cell's versions before this command, newest first.
    stored: Vec<Version>,
    /// The size of the cell's key and row, or 0 if it is absent (deleted or expired). Replicas differ in whether an
    /// expired cell's row still exists.
    stored_bytes: u64,
    /// Whether the stored cell is exempt from its family's TTL.
    was_permanent: bool,
    /// The value after this command's mutations so far.
    value: Option<Value>,
    /// The retention of the new value, or `None` if the command has not changed the cell.
    retention: Option<CellRetention>,
    /// Whether the command deleted the cell, even if it wrote a new value afterwards.
    deleted: bool,
}

/// A cell that a command changed.
pub(crate) struct ChangedCell {
    cell: Vec<u8>,
    row: Vec<u8>,
    /// The expiry time, or `None` if the cell was deleted.
    expires: Option<Hlc>,
    /// The cell's size before the change, or 0 if it was absent.
    stored_bytes: u64,
    /// Versions that move from the row to the history.
    superseded: Vec<(Hlc, PastVersion)>,
    /// The replaced value and the time of its write, if it was a number.
    replaced: Option<Standing>,
}

impl ChangedCell {
    /// Returns the replaced value as a score, if this is the cell with the key `cell`.
    pub(crate) fn replaced_standing(&self, cell: &[u8]) -> Option<Standing> {
        self.replaced.filter(|_| self.cell == cell)
    }

    /// Returns the new row of the cell with the key `cell`, if it is among `changed`, which are sorted by key.
    pub(crate) fn new_row_in<'c>(changed: &'c [Self], cell: &[u8]) -> Option<&'c [u8]> {
        let position = changed.binary_search_by(|changed| changed.cell.as_slice().cmp(cell)).ok()?;
        Some(changed[position].row.as_slice())
    }
}

impl Draft {
    fn new(cell: &[u8], row: Option<&[u8]>, now: Hlc) -> Result<Self> {
        let Some(row) = row else { return Ok(Self::default()) };
        let CurrentCell { values: stored, .. } = CurrentCell::decode(row)?;
        let newest = stored.first().filter(|newest| newest.expires > now);
        let stored_bytes = newest.map_or(0, |_| (cell.len() + row.len()) as u64);
        let value = newest.map(|newest| newest.value.clone());
        Ok(Self { stored, stored_bytes, was_permanent: CurrentCell::is_permanent(row), value, ..Self::default() })
    }

    fn exists(&self) -> bool {
        self.stored_bytes > 0
    }

    /// Returns the cell's value before this command, unless it is absent.
    fn live(&self) -> Option<&Version> {
        self.stored.first().filter(|_| self.exists())
    }

    /// Returns the HLC timestamp of the last change, or 0 if the cell is absent.
    fn version(&self) -> u64 {
        self.live().map_or(0, |newest| newest.at.0)
    }

    /// Returns the expiry time of the value after this command's mutations so far, unless it is absent.
    fn expires(&self) -> Option<Hlc> {
        self.value.as_ref()?;
        self.retention.map(|retention| retention.expires).or(self.live().map(|newest| newest.expires))
    }

    /// Returns whether the cell is exempt from its family's TTL after this command's mutations so far.
    fn is_permanent(&self) -> bool {
        self.retention.map_or(self.was_permanent, |retention| retention.is_permanent)
    }

    /// Turns the write of a value that has already expired into a deletion.
    fn delete_if_expired(&mut self, now: Hlc) {
        if let Some(retention) = self.retention.filter(|retention| retention.expires <= now) {
            self.set(None, retention);
        }
    }

    fn set(&mut self, value: Option<Value>, retention: CellRetention) {
        self.deleted |= value.is_none();
        self.value = value;
        self.retention = Some(retention);
    }

    /// Returns the change to write, if any. Deleting an absent cell changes nothing.
    fn changed(self, cell: Vec<u8>, now: Hlc) -> Option<ChangedCell> {
        let CellRetention { versions_max, expires, is_permanent } = self.retention?;
        if self.value.is_none() && !self.exists() {
            return None;
        }

        let standing = |old: &Version| Some(Standing { score: Score::of(&old.value)?, achieved_ms: old.at.millis() });
        let replaced = self.stored.first().and_then(standing);
        let mut row = CurrentCell { version: now, values: Vec::new() };
        let stored_expiry = if is_permanent { PERMANENT } else { expires };
        row.values.extend(self.value.map(|value| Version { at: now, expires: stored_expiry, value }));

        // An older version stays in the row while the family's version limit allows. It moves to the history if the
        // cell was deleted, or if it or a newer stored version has expired.
        let mut superseded = Vec::new();
        let mut ends = NEVER;
        for older in self.stored {
            ends = ends.min(older.expires);
            if !self.deleted && row.values.len() < versions_max && ends > now {
                row.values.push(older);
            } else {
                superseded
                    .push((older.at, PastVersion { until: ends.min(now), value: older.value, expiry: older.expires }));
            }
        }

        let expires = row.values.first().map(|_| expires);
        Some(ChangedCell { cell, row: row.encode(), expires, stored_bytes: self.stored_bytes, superseded, replaced })
    }
}

/// The cells that a command touches.
#[derive(Default)]
struct Drafts {
    by_key: BTreeMap<Vec<u8>, Draft>,
    /// The keys and rows of cells that were read ahead, until they become drafts.
    prefetched: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The first keys of the rows and families whose live cells all have drafts.
    scanned: BTreeSet<Vec<u8>>,
    /// The cells that have been used since the first of those was deleted, and that no repeated deletion has covered.
    touched: BTreeSet<Vec<u8>>,
    /// Whether the player has ever been erased, once a mutation has asked.
    is_erased: Option<bool>,
}

/// The result of one mutation besides its value.
struct Effect {
    /// The expiry time of the new value.
    expires: Hlc,
    /// Whether `expires` is a time that was taken from the stored value.
    has_stored_expiry: bool,
    /// See [`cell_ops::as_increment`].
    increment: Option<Box<Mutation>>,
    /// The result of a put with a condition, which takes the place of its value in the response.
    put_result: Option<PutResult>,
}

impl Effect {
    fn expiring(expires: Hlc) -> Self {
        Self { expires, has_stored_expiry: false, increment: None, put_result: None }
    }

    fn is_skipped(&self) -> bool {
        self.put_result.is_some_and(|result| result != PutResult::Written)
    }
}

/// A cell's value after a mutation, or `None` if it is deleted, and the mutation's other results.
type DraftedChange = (Option<Value>, Effect);

/// A write whose checks have passed. [`ApplyBatch::stage_write`] stores it.
pub(crate) struct EvaluatedWrite {
    /// The new value after each mutation. Null for deletes and skipped puts.
    values: Vec<Value>,
    /// One for each mutation.
    effects: Vec<Effect>,
    /// The size of the values that merge patches have produced.
    patched_bytes: u64,
    header: Header,
    changed: Vec<ChangedCell>,
    /// For each mutation, the kind of its cell's final value, unless the cell ends up absent.
    kinds: Vec<Option<Kinds>>,
    /// The changes of observed cells, sorted by family and qualifier.
    pub(crate) transitions: Vec<CellTransition>,
    /// The claims of the write's transaction in which its row takes part.
    pub(crate) claims: Vec<Claim>,
}

impl EvaluatedWrite {
    /// Returns the size of the cells that the write replaces or deletes. The result of each merge patch counts too,
    /// because no other limit bounds that work.
    pub(super) fn replaced_bytes(&self) -> u64 {
        self.patched_bytes + self.changed.iter().map(|changed| changed.stored_bytes).sum::<u64>()
    }

    /// Returns the [computed](is_computed) values of `write`, from which this was evaluated.
    pub(super) fn computed(&self, write: &PlayerWrite) -> Vec<Value> {
        let all = write.mutations.iter().zip(&self.values).zip(&self.effects);
        all.filter(|((mutation, _), _)| is_computed(mutation))
            .map(|((_, value), effect)| effect.put_result.map_or_else(|| value.clone(), Value::from))
            .collect()
    }

    /// Returns `write`, from which this was evaluated, in the form in which an intent stores it.
    ///
    /// A cell may expire before the commit timestamp, so the mutations must no longer depend on the stored cells. Only
    /// the [computed](is_computed) values are left open, because the intent stores them separately.
    pub(super) fn into_intent(self, mut write: PlayerWrite) -> PlayerWrite {
        write.preconditions.clear();
        for ((mutation, effect), value) in write.mutations.iter_mut().zip(self.effects).zip(self.values) {
            if let Some(increment) = effect.increment {
                *mutation = *increment;
            } else if is_merge_patch(mutation) {
                mutation.change = Some(Change::Put(value));
            }
            if effect.has_stored_expiry {
                mutation.keep_expiry = false;
                mutation.ttl_ms = None;
                mutation.expires_at_ms = Some(effect.expires.millis());
                mutation.uses_own_expiry = is_own_expiry(effect.expires);
            }
        }
        write
    }
}

/// How a write is evaluated.
pub(crate) enum Evaluation<'a> {
    /// Checks the write, and adds its changes of conserved cells to the sums.
    Checked(&'a mut Sums),
    /// Repeats a prepared write with the values that it computed then. It cannot be rejected, even if cells have
    /// expired or rules have changed since.
    Prepared(&'a [Value]),
}

/// A mutation that has taken effect.
pub(crate) struct CellWrite<'a> {
    pub(crate) mutation: &'a Mutation,
    /// The cell's value after the mutation.
    pub(crate) value: Option<&'a Value>,
    pub(crate) expires: Hlc,
}

/// Returns whether the response to a mutation has a value that depends on the cell's previous one.
///
/// A merge patch responds with null. Its document can be large, and responses are stored for deduplication.
pub fn is_computed(mutation: &Mutation) -> bool {
    let is_plain_put = matches!(mutation.change, Some(Change::Put(_))) && !mutation.is_conditional();
    !is_plain_put && !is_merge_patch(mutation) && !is_delete(mutation)
}

fn is_merge_patch(mutation: &Mutation) -> bool {
    matches!(mutation.change, Some(Change::MergePatch(_)))
}

fn null() -> Value {
    Value { kind: Some(Kind::Null(Null::Null.into())) }
}

fn is_delete(mutation: &Mutation) -> bool {
    matches!(mutation.change, None | Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_)))
}

impl ApplyBatch {
    /// Applies a mutate command, unless it is misrouted, a retry or blocked by a lock.
    pub(crate) fn mutate(&mut self, mut mutate: MutatePlayer) -> Result<Outcome> {
        if !self.owns(Token::of(&mutate.player_id)) {
            let detail = format!("player {:?} is not in the shard's range", mutate.player_id);
            return Ok(rejected(Reason::Reroute, 0, detail));
        }
        self.recent.note(1, || Token::of(&mutate.player_id));

        let batch = mutate.batch.take();
        // Exclude the fields added by the receiving node from the hash, because another node may fill them differently
        // on a retry.
        mutate.range = None;
        let properties = std::mem::take(&mut mutate.properties);
        let content_hash =
            mutate.content_hash.unwrap_or_else(|| if batch.is_some() { xxh3_64(&mutate.encode_to_vec()) } else { 0 });
        mutate.properties = properties;
        if let Some(batch) = &batch
            && let Some(outcome) = self.repeat_of_mutation(batch, content_hash)?
        {
            return Ok(outcome);
        }

        if !mutate.refusal.is_empty() {
            return Ok(rejected(Reason::EventRejected, 0, mutate.refusal));
        }

        // A lock conflict is transient, so it is not recorded as the batch's outcome.
        if let Some(locked) = self.locks.conflict([mutate.player_id.as_str()]) {
            return Ok(locked);
        }

        let mut outcome = self.change(mutate)?;
        if let Some(outcome::Result::ClaimsNeeded(needed)) = &mut outcome.result {
            // The transaction that the node runs instead records the outcome.
            needed.content_hash = content_hash;
        } else if let Some(batch) = &batch {
            self.remember_mutation(batch, content_hash, outcome.clone())?;
        }
        Ok(outcome)
    }

    /// Stores the outcome of a producer's mutation.
    pub(super) fn remember_mutation(&mut self, batch: &BatchId, content_hash: u64, outcome: Outcome) -> Result<()> {
        let remembered = record::BatchOutcome { content_hash, outcome: Some(outcome), ..Default::default() };
        self.remember(batch, record::BatchOutcome { may_grow: batch.may_grow, ..remembered })
    }

    /// Evaluates a mutate command and stages its write if all checks pass.
    fn change(&mut self, mutate: MutatePlayer) -> Result<Outcome> {
        let MutatePlayer { player_id, preconditions, mutations, events, properties, .. } = mutate;
        let write = PlayerWrite { player_id, preconditions, mutations, events };
        let mut sums = Sums::default();
        let evaluated = match self.evaluate(&write, Evaluation::Checked(&mut sums), None)? {
            Ok(evaluated) => evaluated,
            Err(rejected) => return Ok(rejected),
        };
        if let Some(violated) = self.check_sums(&sums, &SumMarks::default()) {
            return Ok(violated);
        }
        let mut needed = Vec::new();
        if let Some(violated) = self.check_unique(&write.player_id, &evaluated.transitions, &[], &mut needed)? {
            return Ok(violated);
        }
        if !needed.is_empty() {
            return Ok(crate::index::unique::claims_needed(needed, 0));
        }

        let first_seq = if write.events.is_empty() { 0 } else { self.state.last_seq + 1 };
        self.learn_properties(&properties)?;
        let values = without_patched(&write, self.stage_write(&write, evaluated, &mut PreviousWrite::default())?);
        self.finish_job_rows(std::slice::from_ref(&write))?;
        let mutated = Mutated { version: self.hlc.0, values, duplicate: false, first_seq };
        Ok(Outcome { result: Some(outcome::Result::Mutated(mutated)) })
    }

    /// Computes the effects of a write at the time `self.hlc` without storing them, or returns its rejection.
    pub(super) fn evaluate(
        &mut self,
        write: &PlayerWrite,
        evaluation: Evaluation<'_>,
        prefetched: Option<Prefetched>,
    ) -> Result<Result<EvaluatedWrite, Outcome>> {
        let player = write.player_id.as_str();
        if matches!(evaluation, Evaluation::Checked(_))
            && !write.mutations.is_empty()
            && let Some(rejection) = self.reject_alias(player)?
        {
            return Ok(Err(rejection));
        }
        if matches!(evaluation, Evaluation::Checked(_))
            && let Some(rejection) = self.check_job_markers(write)?
        {
            return Ok(Err(rejection));
        }
        let Prefetched { mut header, cells: prefetched } = prefetched.map_or_else(|| self.prefetch(write), Ok)?;
        let mut drafts = Drafts { prefetched, ..Drafts::default() };

        let mut row_versions = RowVersions { current: 0, last_write: 0 };
        let first_of_row = write.preconditions.iter().position(is_of_row);
        for (index, condition) in write.preconditions.iter().enumerate() {
            if first_of_row == Some(index) {
                (header, row_versions) = if self.may_skip_recount(write, header)? {
                    (header, RowVersions { current: header.version.0, last_write: header.version.0 })
                } else {
                    self.row_versions(player, header)?
                };
            }
            if let Some(conflict) = self.check_precondition(&mut drafts, player, row_versions, condition)? {
                return Ok(Err(conflict_rejection(Reason::PreconditionFailed, index, conflict)));
            }
        }

        // Apply the mutations to the drafts in order, so that each one sees the effects of the earlier ones.
        let (sums, mut prepared) = match evaluation {
            Evaluation::Checked(sums) => (Some(sums), [].iter()),
            Evaluation::Prepared(computed) => (None, computed.iter()),
        };
        let mut values = Vec::with_capacity(write.mutations.len());
        let mut effects = Vec::with_capacity(write.mutations.len());
        let mut response_bytes = 0;
        let mut patched_bytes = 0;
        for (index, mutation) in write.mutations.iter().enumerate() {
            if galoo_proto::overflow::is_family(&mutation.family) {
                // It cannot fail and needs no draft. `stage_overflow` applies it.
                values.push(null());
                effects.push(Effect::expiring(NEVER));
                continue;
            }
            let mut prepared_value = if is_computed(mutation) { prepared.next() } else { None };
            let put_result = match prepared_value.take_if(|_| mutation.is_conditional()) {
                Some(prepared_result) => prepared_result.as_put_result(),
                None => self.check_put(&mut drafts, player, mutation)?,
            };
            let unwritten = Effect { put_result, ..Effect::expiring(NEVER) };
            if unwritten.is_skipped() {
                values.push(null());
                effects.push(unwritten);
                continue;
            }
            match self.draft_change(&mut drafts, player, mutation, prepared_value)? {
                Ok((value, effect)) => {
                    let value = value.unwrap_or_else(null);
                    response_bytes += value.encoded_len();
                    if is_merge_patch(mutation) {
                        patched_bytes += value.encoded_len() as u64;
                    }
                    values.push(value);
                    effects.push(Effect { put_result, ..effect });
                    // Evaluating the remaining mutations could take minutes. Older formats stop only in a transaction.
                    if response_bytes > CELLS_READ_BYTES_MAX && (self.format >= 12 || index >= MUTATIONS_MAX) {
                        break;
                    }
                }
                Err(conflict) => return Ok(Err(conflict_rejection(Reason::CellConflict, index, conflict))),
            }
        }

        // The response contains entire lists and sets, so it can be much larger than the request.
        if response_bytes > CELLS_READ_BYTES_MAX {
            let limit = CELLS_READ_BYTES_MAX as u64;
            let detail = if self.format >= 12 {
                format!("the new values have at least {response_bytes} bytes; the limit is {limit}")
            } else {
                format!("the new values have {response_bytes} bytes; an answer takes {limit}")
            };
            return Ok(Err(rejected(Reason::CellConflict, limit, detail)));
        }

        debug_assert_eq!(values.len(), write.mutations.len(), "only an oversized response ends the loop early");

        let is_checked = sums.is_some();
        if is_checked && let Some(rejection) = self.check_leaderboard_cells(&write.mutations, &values) {
            return Ok(Err(rejection));
        }
        if let Some(sums) = sums
            && let Some(violated) = self.check_drafts(player, &drafts, sums)?
        {
            return Ok(Err(violated));
        }

        // Invariants do not apply to expiry, so this follows their check.
        drafts.by_key.values_mut().for_each(|draft| draft.delete_if_expired(self.hlc));

        let kind_of = if self.format >= 14 { precise_kind } else { value_kind };
        let kind = |mutation: &Mutation| {
            let cell = key::cell(self.keyspace, player, &mutation.family, &mutation.qualifier);
            drafts.by_key.get(&cell).and_then(|draft| draft.value.as_ref()).map(kind_of)
        };
        let kinds = write.mutations.iter().map(kind).collect();
        let transitions = self.transitions(player, &drafts)?;

        // Check the row limits. A prepared write is exempt, because its transaction has already committed.
        let now = self.hlc;
        let changed: Vec<_> = drafts.by_key.into_iter().filter_map(|(cell, draft)| draft.changed(cell, now)).collect();
        let mut after = grown(header, &changed, now);
        if too_large(header, after).is_some() {
            // The header may still count cells that have expired, so recount before rejecting.
            header = self.recounted(player, header)?;
            after = grown(header, &changed, now);
            if let Some(too_large) = too_large(header, after).filter(|_| is_checked) {
                return Ok(Err(too_large));
            }
        }

        Ok(Ok(EvaluatedWrite {
            values,
            effects,
            patched_bytes,
            header: after,
            changed,
            kinds,
            transitions,
            claims: Vec::new(),
        }))
    }

    /// Returns the transitions of the changed drafts that are observed.
    fn transitions(&self, player: &str, drafts: &Drafts) -> Result<Vec<CellTransition>> {
        let mut transitions = Vec::new();
        if !self.observes_cells() {
            return Ok(transitions);
        }
        for (cell, draft) in &drafts.by_key {
            let Some(retention) = &draft.retention else { continue };
            let CellKey::Cell { family, qualifier, .. } = key::parse_cell(cell)? else { continue };
            if (draft.exists() || draft.value.is_some()) && self.observes(player, &family, &qualifier) {
                let old = draft.live().cloned();
                let new = draft.value.clone().map(|value| Version { at: self.hlc, expires: retention.expires, value });
                let expired = draft.stored.first().filter(|_| !draft.exists()).cloned();
                transitions.push(CellTransition { family, qualifier, old, expired, new });
            }
        }
        Ok(transitions)
    }

    /// Checks the changed drafts against the invariants, and adds their changes to `sums`.
    fn check_drafts(&self, player: &str, drafts: &Drafts, sums: &mut Sums) -> Result<Option<Outcome>> {
        if self.invariants.invariants.is_empty() {
            return Ok(None);
        }
        for (cell, draft) in drafts.by_key.iter().filter(|(_, draft)| draft.retention.is_some()) {
            let CellKey::Cell { family, qualifier, .. } = key::parse_cell(cell)? else { continue };
            let old = draft.live();
            if let Some(violated) = self.check_cell(player, (family, qualifier), old, draft.value.as_ref(), sums) {
                return Ok(Some(violated));
            }
        }
        Ok(None)
    }

    /// Stores the cells and the events of an evaluated write, and returns the new value after each mutation.
    /// The caller must then [finish its job rows](Self::finish_job_rows).
    pub(super) fn stage_write<'w>(
        &mut self,
        write: &'w PlayerWrite,
        evaluated: EvaluatedWrite,
        previous: &mut PreviousWrite<'w>,
    ) -> Result<Vec<Value>> {
        let EvaluatedWrite { values, effects, header, changed, kinds, transitions, claims, .. } = evaluated;
        self.update_indexes(&write.player_id, &transitions, &claims)?;
        if !previous.has_same_columns(write, &kinds) {
            self.learn_columns(write, &kinds)?;
        }
        *previous = PreviousWrite(Some((write, kinds)));

        let names_overflow = self.stage_overflow(write)?;
        if names_overflow || !changed.is_empty() {
            self.set(Family::Cells, key::row(self.keyspace, &write.player_id), header.encode());
            self.state.state_hlc = self.state.state_hlc.max(self.hlc.0);
        }

        let applied = write.mutations.iter().zip(&values).zip(&effects).filter(|(_, effect)| !effect.is_skipped());
        let writes = applied.map(|((mutation, value), effect)| CellWrite {
            mutation: effect.increment.as_deref().unwrap_or(mutation),
            value: (!is_delete(mutation)).then_some(value),
            expires: effect.expires,
        });
        self.update_leaderboards(&write.player_id, &writes.collect::<Vec<_>>(), &changed)?;
        self.log_transitions(&write.player_id, &transitions)?;
        changed.into_iter().for_each(|changed| self.store_cell(changed));
        write.events.iter().for_each(|event| self.store(event));
        Ok(values
            .into_iter()
            .zip(effects)
            .map(|(value, effect)| effect.put_result.map_or(value, Value::from))
            .collect())
    }

    /// Evaluates the conditions of a put. Returns `None` if the mutation has none.
    fn check_put(&self, drafts: &mut Drafts, player: &str, mutation: &Mutation) -> Result<Option<PutResult>> {
        let (Some(Change::Put(new)), true) = (&mutation.change, mutation.is_conditional()) else { return Ok(None) };
        if mutation.unless_erased && drafts.is_erased.is_none() {
            drafts.is_erased = Some(self.is_erased(player)?);
        }
        if mutation.unless_erased && drafts.is_erased == Some(true) {
            return Ok(Some(PutResult::Erased));
        }
        let draft = self.draft(drafts, player, &mutation.family, &mutation.qualifier)?;
        Ok(Some(match draft.value.as_ref().filter(|_| mutation.if_absent) {
            None => PutResult::Written,
            Some(old) if cell_ops::is_unchanged(old, new) => PutResult::Equal,
            Some(_) => PutResult::Different,
        }))
    }

    /// Evaluates a precondition, and returns the details if it fails.
    fn check_precondition(
        &self,
        drafts: &mut Drafts,
        player: &str,
        row: RowVersions,
        condition: &Precondition,
    ) -> Result<Option<ConflictDetail>> {
        let test = condition.test.as_ref();
        let (version, value) = if is_of_row(condition) {
            (if matches!(test, Some(Test::LastWrite(_) | Test::Guard(_))) { row.last_write } else { row.current }, None)
        } else {
            let draft = self.draft(drafts, player, &condition.family, &condition.qualifier)?;
            (draft.version(), draft.value.as_ref())
        };
        let has_expired =
            matches!(test, Some(Test::Guard(guard)) if (1..=self.hlc.millis()).contains(&guard.expires_ms));
        let expiry = || has_expired.then(|| "has a cell that has expired since it was read".to_owned());
        let Some(problem) = cell_ops::failure(test, value, version, self.format).or_else(expiry) else {
            return Ok(None);
        };
        let detail = if is_of_row(condition) {
            format!("the row {problem}")
        } else {
            format!("{}:{} {problem}", condition.family, condition.qualifier)
        };
        Ok(Some(ConflictDetail { found: value.cloned(), version, detail }))
    }

    /// Applies a mutation to the drafts and returns the new value, or the conflict. `prepared_value` overrides the new
    /// value.
    fn draft_change(
        &self,
        drafts: &mut Drafts,
        player: &str,
        mutation: &Mutation,
        prepared_value: Option<&Value>,
    ) -> Result<Result<DraftedChange, ConflictDetail>> {
        let retention = self.retention(&mutation.family, mutation.ttl_ms);
        let selection = match &mutation.change {
            Some(Change::DeleteRow(_)) => Selection::Row,
            Some(Change::DeleteFamily(_)) => Selection::Family(&mutation.family),
            _ => {
                let draft = self.draft(drafts, player, &mutation.family, &mutation.qualifier)?;
                return Ok(self.change_draft(draft, mutation, retention, prepared_value));
            }
        };

        // Deleting a row or a family deletes each of its live cells. Existing drafts take precedence over stored rows,
        // because they hold this command's earlier mutations. Each write of a transaction can repeat a deletion.
        let range = key::cells(self.keyspace, player, &selection);
        if drafts.scanned.insert(range.start.clone()) {
            for (cell, row) in self.rows_of(Family::Cells, &range)? {
                let draft = Draft::new(&cell, Some(&row), self.hlc)?;
                if let (Entry::Vacant(vacant), true) = (drafts.by_key.entry(cell), draft.exists()) {
                    vacant.insert(draft);
                }
            }
            drafts.by_key.range_mut(range).for_each(|(_, draft)| draft.set(None, retention));
        } else {
            // The other cells are still deleted. Visiting them would cost their number times the number of repeats.
            for cell in drafts.touched.extract_if(range, |_| true) {
                drafts.by_key.get_mut(&cell).expect("a touched cell has a draft").set(None, retention);
            }
        }
        Ok(Ok((None, Effect::expiring(retention.expires))))
    }

    /// Like [`Self::draft_change`] for a mutation of one cell. `retention` follows from its family and its TTL.
    fn change_draft(
        &self,
        draft: &mut Draft,
        mutation: &Mutation,
        retention: CellRetention,
        prepared_value: Option<&Value>,
    ) -> Result<DraftedChange, ConflictDetail> {
        let old = draft.value.as_ref();
        let (value, increment) = match prepared_value {
            Some(prepared_value) => (Some(prepared_value.clone()), None),
            None => {
                let value = cell_ops::changed(old, mutation, self.format).map_err(|problem| {
                    // Older formats report the value after the command's earlier mutations, which the cell never had.
                    let found = if self.format >= 12 { draft.live().map(|newest| &newest.value) } else { old };
                    let detail = format!("{}:{} {problem}", mutation.family, mutation.qualifier);
                    ConflictDetail { found: found.cloned(), version: draft.version(), detail }
                })?;
                let increment = cell_ops::as_increment(old, value.as_ref(), mutation).map(Box::new);
                (value, increment)
            }
        };

        // A family's TTL starts again with every change, unless the cell has an expiry of its own. In a family without
        // a TTL, every expiry counts as the cell's own, because cells from before format 14 do not have the mark.
        let names_expiry = mutation.ttl_ms.is_some() || mutation.expires_at_ms.is_some();
        let keeps_own = mutation.uses_own_expiry && !names_expiry;
        let existing = draft.expires().filter(|expires| {
            let is_own = is_own_expiry(*expires) || draft.is_permanent() || retention.expires == NEVER;
            mutation.keep_expiry || (keeps_own && is_own)
        });
        let named = mutation.expires_at_ms.map_or(retention.expires, Hlc::from_millis);
        let expires =
            existing.unwrap_or(if mutation.uses_own_expiry && names_expiry { own_expiry(named) } else { named });
        let has_stored_expiry = draft.retention.is_none() && existing.is_some_and(|existing| existing != NEVER);
        // The mark enlarges the row, so a cell gets it only if its family has a TTL.
        let is_permanent = match existing {
            Some(_) => draft.is_permanent(),
            None if mutation.uses_own_expiry && names_expiry && expires == NEVER => {
                self.retention(&mutation.family, None).expires != NEVER
            }
            None => false,
        };
        draft.set(value.clone(), CellRetention { expires, is_permanent, ..retention });
        Ok((value, Effect { expires, has_stored_expiry, increment, put_result: None }))
    }

    fn draft<'d>(&self, drafts: &'d mut Drafts, player: &str, family: &str, qualifier: &str) -> Result<&'d mut Draft> {
        let cell = key::cell(self.keyspace, player, family, qualifier);
        if !drafts.scanned.is_empty() {
            drafts.touched.insert(cell.clone());
        }
        Ok(match drafts.by_key.entry(cell) {
            Entry::Occupied(draft) => draft.into_mut(),
            Entry::Vacant(vacant) => {
                let row = match drafts.prefetched.iter().position(|(cell, _)| cell == vacant.key()) {
                    Some(position) => drafts.prefetched.swap_remove(position).1,
                    None => self.get(Family::Cells, vacant.key())?,
                };
                let draft = Draft::new(vacant.key(), row.as_deref(), self.hlc)?;
                vacant.insert(draft)
            }
        })
    }

    /// Writes a changed cell and moves its replaced versions to the history.
    fn store_cell(&mut self, ChangedCell { cell, row, expires, superseded, .. }: ChangedCell) {
        for (version, past) in superseded {
            // Older formats do not store the expiry, and replicas with different binaries must write the same bytes.
            let past = if self.format >= 11 { past } else { PastVersion { expiry: NEVER, ..past } };
            self.put(Family::History, key::past(&cell, version), past.encode());
        }
        if let Some(expires) = expires.filter(|expires| *expires != NEVER) {
            self.state.expires_hlc = self.state.expires_hlc.max(expires.0);
        }
        // Reads of the past find a deleted cell through its history.
        if expires.is_none() && self.format >= 13 {
            self.unset(Family::Cells, cell);
        } else {
            self.set(Family::Cells, cell, row);
        }
    }
}

/// Replaces the documents that merge patches have produced with null, because responses omit them.
pub(super) fn without_patched(write: &PlayerWrite, values: Vec<Value>) -> Vec<Value> {
    let pairs = write.mutations.iter().zip(values);
    pairs.map(|(mutation, value)| if is_merge_patch(mutation) { null() } else { value }).collect()
}

/// Returns a row's header after a change.
fn grown(header: Header, changed: &[ChangedCell], now: Hlc) -> Header {
    let mut grown = header;
    for gone in changed.iter().filter(|changed| changed.stored_bytes > 0) {
        grown.remove(gone.stored_bytes);
    }
    for ChangedCell { cell, row, expires, .. } in changed {
        if let Some(expires) = expires {
            grown.add((cell.len() + row.len()) as u64, *expires);
        }
    }
    Header { version: now, ..grown }
}

/// Returns a rejection if a row grows beyond a limit. A change that shrinks a row is never rejected.
fn too_large(header: Header, grown: Header) -> Option<Outcome> {
    for (unit, before, after, limit) in [
        ("cells", u64::from(header.cells), u64::from(grown.cells), ROW_CELLS_MAX),
        ("bytes", header.bytes, grown.bytes, ROW_BYTES_MAX),
    ] {
        if after > before && after > limit {
            let detail = format!("the row would have {after} {unit}; the limit is {limit}");
            return Some(rejected(Reason::RowTooLarge, limit, detail));
        }
    }
    None
}

/// The state that caused a command to be rejected.
struct ConflictDetail {
    found: Option<Value>,
    version: u64,
    detail: String,
}

fn conflict_rejection(reason: Reason, index: usize, conflict: ConflictDetail) -> Outcome {
    let rejection = Rejection {
        reason: reason.into(),
        index: u32::try_from(index).unwrap_or(u32::MAX),
        found: conflict.found,
        found_version: conflict.version,
        detail: conflict.detail,
        ..Default::default()
    };
    Outcome { result: Some(outcome::Result::Rejected(rejection)) }
}
