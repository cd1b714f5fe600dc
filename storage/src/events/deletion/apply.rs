//! The command that deletes events, and stores their replacements in the same step ([`crate::deletion`]).

use galoo_proto::{
    Hlc, RollupId, Token,
    command::{DeleteEvents, Outcome, rejection::Reason},
    record::deletions::Entry,
    rollup::Rollup,
    value::Event,
};
use prost::Message;

use crate::{
    Error, Result,
    deletion::{decode_row, decode_seqs, push_entry},
    engine::Family,
    key,
    rollup::maintain::{corrections, rebuild},
    shard::{apply_batch::ApplyBatch, done, rejected},
};

/// The first format in which rollups subtract deleted events.
const FOLLOWED_SINCE_FORMAT: u32 = 13;

impl ApplyBatch {
    pub(crate) fn delete_events(&mut self, delete: DeleteEvents) -> Result<Outcome> {
        let DeleteEvents { seqs, replacements, properties, hidden_hlc, moved, tokens, tie_keys, .. } = delete;
        if let Some(event) = replacements.iter().find(|event| !self.owns(Token::of(&event.player_id))) {
            let detail = format!("player {:?} is not in the shard's range", event.player_id);
            return Ok(rejected(Reason::Reroute, 0, detail));
        }

        if let Some(rejection) = self.check_deletion(&seqs, hidden_hlc, &replacements) {
            return Ok(rejection);
        }

        // A moved event needs a transaction. Before format 14, the proposer had deleted the copies that it knew of.
        if let Some(expected) = moved
            && !self.has_moved(&decode_seqs(&seqs)?, expected)?
        {
            return Ok(rejected(Reason::PreconditionFailed, 0, "events have moved meanwhile".to_owned()));
        }

        self.learn_properties(&properties)?;
        replacements.iter().for_each(|event| self.store(event));
        self.hide(seqs, tokens, replacements.len(), tie_keys)?;
        Ok(done(true))
    }

    fn rollups_follow(&self) -> bool {
        self.format >= FOLLOWED_SINCE_FORMAT
    }

    /// Returns the rejection of a deletion whose proposer has seen the last erasure or deletion at `hidden_hlc`.
    pub(crate) fn check_deletion(
        &self,
        seqs: &[u8],
        hidden_hlc: Option<u64>,
        replacements: &[Event],
    ) -> Option<Outcome> {
        // A number beyond the last event would hide a future one.
        let last_seq = self.state.last_seq;
        if decode_seqs(seqs).ok().and_then(|seqs| seqs.max()).is_none_or(|max| max > last_seq) {
            return Some(rejected(Reason::Unspecified, last_seq, "the bitmap does not name stored events".to_owned()));
        }

        // The shard cannot tell whether the originals are still visible, because each replica drops its entries at
        // another time. The proposer has checked that, and this condition keeps its check valid.
        if hidden_hlc.is_some_and(|expected| expected != self.state.erased_hlc.max(self.state.deleted_hlc)) {
            return Some(rejected(Reason::PreconditionFailed, 0, "events were erased or deleted meanwhile".to_owned()));
        }

        // An expired original may be gone, and rollups would then count its replacement beside it.
        let has_expired = |event: &Event| event.event_time_ms < self.state.events_from_ms;
        (self.rollups_follow() && replacements.iter().any(has_expired))
            .then(|| rejected(Reason::PreconditionFailed, 0, "events have expired meanwhile".to_owned()))
    }

    /// Hides the events in `seqs`, of the players with `tokens`. The last `replacements` stored events take their place.
    pub(crate) fn hide(
        &mut self,
        seqs: Vec<u8>,
        mut tokens: Vec<u64>,
        replacements: usize,
        tie_keys: Vec<i64>,
    ) -> Result<()> {
        // The intent of a transaction is applied at its commit time, which may precede the shard's last deletion.
        let hlc = self.state.hlc;
        let is_followed = self.rollups_follow();
        let applied = if is_followed { self.follow_in_rollups()? } else { Hlc(0) };
        tokens.retain(|_| is_followed);
        let key = key::deletions(self.keyspace);
        let mut row = decode_row(self.get(Family::Meta, &key)?)?;
        push_entry(&mut row, Entry { hlc, seqs, is_followed, tokens }, applied)?;
        self.set(Family::Meta, key, row.encode_to_vec());
        self.state.deleted_hlc = hlc;
        if replacements > 0 {
            self.state.replaced_hlc = hlc;
        }
        self.store_tie_keys(self.state.last_seq + 1 - replacements as u64, tie_keys)
    }

    /// Marks the rollups that need no rebuild for the current deletion. Returns the time of the last deletion that all
    /// rollups have applied in this replica.
    fn follow_in_rollups(&mut self) -> Result<Hlc> {
        let rows = self.rows_of(Family::Meta, &key::rollups(self.keyspace))?;
        let rollups = rows.values().map(|row| Rollup::decode(&row[..]).map_err(|error| Error::row("rollup", error)));
        let rollups = rollups.collect::<Result<Vec<_>>>()?;
        for rollup in &rollups {
            if rebuild::follows_next_deletion(&self.state, rollup) {
                let followed = Rollup { followed_hlc: self.state.hlc, ..rollup.clone() };
                self.set(Family::Meta, key::rollup(self.keyspace, RollupId(rollup.id)), followed.encode_to_vec());
            }
        }
        corrections::applied_by_all(self.engine.as_ref(), self.keyspace, &rollups)
    }
}
