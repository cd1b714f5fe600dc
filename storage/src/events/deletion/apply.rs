//! The command that deletes events, and stores their replacements in the same step ([`crate::deletion`]).

use galoo_proto::{
    Token,
    command::{DeleteEvents, Outcome, rejection::Reason},
    record::deletions::Entry,
};
use prost::Message;

use crate::{
    Result,
    deletion::{decode_row, decode_seqs, push_entry},
    engine::Family,
    key,
    shard::{apply_batch::ApplyBatch, done, rejected},
};

impl ApplyBatch {
    pub(crate) fn delete_events(&mut self, delete: DeleteEvents) -> Result<Outcome> {
        let DeleteEvents { seqs, replacements, properties, hidden_hlc, moved, .. } = delete;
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

        let key = key::deletions(self.keyspace);
        let mut row = decode_row(self.get(Family::Meta, &key)?)?;
        push_entry(&mut row, Entry { hlc: self.hlc.0, seqs })?;
        self.set(Family::Meta, key, row.encode_to_vec());
        self.state.deleted_hlc = self.hlc.0;
        if !replacements.is_empty() {
            self.state.replaced_hlc = self.hlc.0;
        }

        self.learn_properties(&properties);
        replacements.iter().for_each(|event| self.store(event));
        Ok(done(true))
    }
}
