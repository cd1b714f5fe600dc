//! Checks writes against unique indexes, and applies the claims of transactions ([`crate::index::claims`]).
//!
//! Rejection details are stored with idempotency keys, so they are replicated state and must not change. They name
//! neither the value nor its holder, whom the client may not be allowed to know.

use galoo_proto::{
    command::{Outcome, Rejection, TransactionPart, outcome, rejection::Reason},
    index::{CLAIMS_MAX, Claim, ClaimsNeeded},
};

use super::apply::EntryChange;
use crate::{
    Result,
    engine::Family,
    index::{
        claims::row_id,
        layout::{self, Origin, Ownership},
    },
    key,
    shard::{apply_batch::ApplyBatch, rejected},
    state::transitions::CellTransition,
};

/// The number of live entries that a write adds minus those that it removes, by index position and values.
type NetHoldings<'c> = crate::shard::HashMap<(usize, &'c [u8]), isize>;

/// Returns the rejection for a write or transaction that acquires `count` unique values, if that exceeds the limit.
pub fn check_claim_count(count: usize) -> Option<Outcome> {
    (count > CLAIMS_MAX).then(|| {
        let detail = format!("the write sets at least {count} new values of unique indexes; the limit is {CLAIMS_MAX}");
        rejected(Reason::RowTooLarge, CLAIMS_MAX as u64, detail)
    })
}

pub(crate) fn claims_needed(claims: Vec<Claim>, content_hash: u64) -> Outcome {
    Outcome { result: Some(outcome::Result::ClaimsNeeded(ClaimsNeeded { claims, content_hash })) }
}

fn is_same_value(left: &Claim, right: &Claim) -> bool {
    left.index == right.index && left.values == right.values
}

impl ApplyBatch {
    /// Returns a transient outcome if a part has a claim of an index that the shard has not heard of yet.
    pub(crate) fn await_indexes(&self, part: &TransactionPart) -> Option<Outcome> {
        let is_ahead = part.claims.iter().flat_map(|row| &row.claims).any(|claim| claim.index > self.indexes.revision);
        is_ahead.then(|| rejected(Reason::Reroute, 0, "the shard does not have the index yet".to_owned()))
    }

    /// Checks an evaluated write against the unique indexes. `claims` are those of its transaction in which the row
    /// takes part. Returns a rejection, or adds the claims that the transaction lacks to `needed`.
    pub(crate) fn check_unique(
        &self,
        player: &str,
        transitions: &[CellTransition],
        claims: &[Claim],
        needed: &mut Vec<Claim>,
    ) -> Result<Option<Outcome>> {
        if self.indexes.indexes.is_empty() {
            return Ok(None);
        }
        let changes = self.entry_changes(player, transitions, |index| index.unique)?;
        let net = self.net_holdings(&changes);

        for claim in claims {
            // The claims of a dropped index are ignored.
            let Some(position) = self.index_position(claim.index) else { continue };
            let is_yielding = claim.yielding.iter().any(|yielding| yielding == player);
            if is_yielding || claim.owner == player {
                let (_, held_after) = self.count_holdings(position, player, &claim.values, &net)?;
                if held_after > usize::from(!is_yielding) {
                    return Ok(Some(self.unique_violated(position, Some(claim.player))));
                }
            }

            // A claim can be taken only from a player whose shard confirms that it is free.
            if !claim.owner.is_empty()
                && player == row_id(claim.index, &claim.values)
                && let Some(Ownership { owner, .. }) = self.ownership(position, &claim.values)?
                && owner != claim.owner
                && !claim.yielding.contains(&owner)
            {
                needed.push(Claim { yielding: vec![owner], ..claim.clone() });
            }
        }

        // A value that moves between a player's cells needs no claim, but its check costs as much.
        let mut checked = 0;
        for EntryChange { position, old, new, .. } in &changes {
            let Some(Origin { values, .. }) = new else { continue };
            if old.as_ref().is_some_and(|old| old.expires > self.hlc && old.values == *values) {
                continue;
            }
            let (held_before, held_after) = self.count_holdings(*position, player, values, &net)?;
            if held_after > 1 {
                return Ok(Some(self.unique_violated(*position, None)));
            }
            let index = self.index_at(*position).id;
            let wanted = Claim { index, values: values.clone(), owner: player.to_owned(), ..Claim::default() };
            if held_before == 0 && !claims.iter().any(|claim| claim.owner == player && is_same_value(claim, &wanted)) {
                needed.push(wanted);
            }
            checked += 1;
            if let Some(rejection) = check_claim_count(needed.len().max(checked)) {
                return Ok(Some(rejection));
            }
        }
        Ok(None)
    }

    /// Applies the claims in which a row takes part, after its entries have been updated.
    pub(super) fn apply_claims(&mut self, player: &str, claims: &[Claim]) -> Result<()> {
        for claim in claims {
            let Some(position) = self.index_position(claim.index) else { continue };
            let keys = self.index_keys(position);
            if player == row_id(claim.index, &claim.values) {
                if !claim.owner.is_empty() {
                    let ownership = Ownership { version: self.hlc, owner: claim.owner.clone() };
                    self.set(Family::Producers, keys.claim(&claim.values), ownership.encode());
                } else if self
                    .ownership(position, &claim.values)?
                    .is_some_and(|old| claim.yielding.contains(&old.owner))
                {
                    self.unset(Family::Producers, keys.claim(&claim.values));
                }
            }

            // The claim usually agrees with the player's entries now. The write may not have needed it after all,
            // however, and since the prepare the backfill may have found the value in another of the player's cells.
            let pending = keys.pending(player, &claim.values);
            let (holdings, _) = self.count_holdings(position, player, &claim.values, &NetHoldings::default())?;
            let allowed = usize::from(claim.owner == player);
            if holdings != allowed {
                self.note_pending_claim(position, player, &claim.values, holdings > allowed);
            } else if self.get(Family::Producers, &pending)?.is_some() {
                self.unset(Family::Producers, pending);
            }
        }
        Ok(())
    }

    /// Notes that a player has given up a value, or holds it without a claim.
    pub(super) fn note_pending_claim(&mut self, position: usize, player: &str, values: &[u8], is_unclaimed: bool) {
        let state = &self.indexes.indexes[position];
        // While the index is being built, the player may hold the value without a claim in another cell.
        let is_unclaimed = is_unclaimed || (!state.is_ready && self.index_at(position).is_per_cell());
        self.set(Family::Producers, self.index_keys(position).pending(player, values), vec![u8::from(is_unclaimed)]);
        self.indexes.indexes[position].pending_revision += 1;
        self.store_index_states();
    }

    fn ownership(&self, position: usize, values: &[u8]) -> Result<Option<Ownership>> {
        let row = self.get(Family::Producers, &self.index_keys(position).claim(values))?;
        row.as_deref().map(Ownership::decode).transpose()
    }

    fn net_holdings<'c>(&self, changes: &'c [EntryChange]) -> NetHoldings<'c> {
        let mut net = NetHoldings::default();
        for EntryChange { position, old, new, .. } in changes {
            for (origin, added) in [(old, -1), (new, 1)] {
                if let Some(origin) = origin.as_ref().filter(|origin| origin.expires > self.hlc) {
                    *net.entry((*position, origin.values.as_slice())).or_default() += added;
                }
            }
        }
        net
    }

    /// Counts a player's live entries with `values`, before and after a write.
    fn count_holdings<'c>(
        &self,
        position: usize,
        player: &str,
        values: &'c [u8],
        net: &NetHoldings<'c>,
    ) -> Result<(usize, usize)> {
        let keys = self.index_keys(position);
        let rows: Vec<Vec<u8>> = if self.index_at(position).is_per_cell() {
            self.rows_of(Family::Producers, &key::prefix_range(keys.holdings(values, player)))?.into_values().collect()
        } else {
            self.get(Family::Producers, &keys.entry(values, player, ""))?.into_iter().collect()
        };
        let mut before: usize = 0;
        for row in rows {
            before += usize::from(layout::expiry_of(&row)? > self.hlc);
        }

        let after = before.checked_add_signed(net.get(&(position, values)).copied().unwrap_or(0));
        Ok((before, after.expect("an index has an origin without its entry")))
    }

    /// `write` is the player who wanted the value, if that is not the one being checked.
    fn unique_violated(&self, position: usize, write: Option<u32>) -> Outcome {
        let name = &self.index_at(position).name;
        let rejection = Rejection {
            reason: Reason::UniqueViolated.into(),
            detail: format!("unique index {name:?} already has this value"),
            invariant: name.clone(),
            write,
            ..Rejection::default()
        };
        Outcome { result: Some(outcome::Result::Rejected(rejection)) }
    }
}
