//! The command that deletes events, and stores their replacements in the same step ([`crate::deletion`]).

use galoo_proto::{
    Hlc, RollupId, Token,
    command::{DeleteEvents, Outcome, rejection::Reason},
    record::deletions::Entry,
    rollup::Rollup,
};
use prost::Message;

use crate::{
    Result,
    deletion::{decode_row, decode_seqs, push_entry},
    engine::Family,
    key,
    rollup::maintain::{corrections, rebuild},
    shard::{apply_batch::ApplyBatch, done, rejected},
    view::read_rollups,
};

/// The first format in which rollups subtract deleted events.
const FOLLOWED_SINCE_FORMAT: u32 = 13;

impl ApplyBatch {
    pub(crate) fn delete_events(&mut self, delete: DeleteEvents) -> Result<Outcome> {
        let DeleteEvents { seqs, replacements, properties, hidden_hlc, moved, mut tokens, tie_keys, .. } = delete;
        if let Some(event) = replacements.iter().find(|event| !self.owns(Token::of(&event.player_id))) {
            let detail = format!("player {:?} is not in the shard's range", event.player_id);
            return Ok(rejected(Reason::Reroute, 0, detail));
        }

        // A number beyond the last event would hide a future one.
        let last_seq = self.state.last_seq;
        if decode_seqs(&seqs).ok().and_then(|seqs| seqs.max()).is_none_or(|max| max > last_seq) {
            return Ok(rejected(Reason::Unspecified, last_seq, "the bitmap does not name stored events".to_owned()));
        }

        // The shard cannot tell whether the originals are still visible, because each replica drops its entries at
        // another time. The proposer has checked that, and this condition keeps its check valid.
        if hidden_hlc.is_some_and(|expected| expected != self.state.erased_hlc.max(self.state.deleted_hlc)) {
            return Ok(rejected(Reason::PreconditionFailed, 0, "events were erased or deleted meanwhile".to_owned()));
        }

        // The proposer has deleted the copies of the moved events that it knew of.
        if let Some(expected) = moved
            && !self.has_moved(&decode_seqs(&seqs)?, expected)?
        {
            return Ok(rejected(Reason::PreconditionFailed, 0, "events have moved meanwhile".to_owned()));
        }

        // An expired original may be gone, and rollups would then count its replacement beside it.
        let is_followed = self.format >= FOLLOWED_SINCE_FORMAT;
        if is_followed && replacements.iter().any(|event| event.event_time_ms < self.state.events_from_ms) {
            return Ok(rejected(Reason::PreconditionFailed, 0, "events have expired meanwhile".to_owned()));
        }

        let applied = if is_followed { self.follow_in_rollups()? } else { Hlc(0) };
        tokens.retain(|_| is_followed);
        let key = key::deletions(self.keyspace);
        let mut row = decode_row(self.get(Family::Meta, &key)?)?;
        push_entry(&mut row, Entry { hlc: self.hlc.0, seqs, is_followed, tokens }, applied)?;
        self.set(Family::Meta, key, row.encode_to_vec());
        self.state.deleted_hlc = self.hlc.0;
        if !replacements.is_empty() {
            self.state.replaced_hlc = self.hlc.0;
        }

        self.learn_properties(&properties);
        replacements.iter().for_each(|event| self.store(event));
        self.store_tie_keys(last_seq + 1, tie_keys)?;
        Ok(done(true))
    }

    /// Marks the rollups that need no rebuild for the current deletion. Returns the time of the last deletion that all
    /// rollups have applied in this replica.
    fn follow_in_rollups(&mut self) -> Result<Hlc> {
        let rollups = read_rollups(self.engine.as_ref(), self.keyspace)?;
        for rollup in &rollups {
            if rebuild::follows_next_deletion(&self.state, rollup) {
                let followed = Rollup { followed_hlc: self.hlc.0, ..rollup.clone() };
                self.set(Family::Meta, key::rollup(self.keyspace, RollupId(rollup.id)), followed.encode_to_vec());
            }
        }
        corrections::applied_by_all(self.engine.as_ref(), self.keyspace, &rollups)
    }
}
