//! Commands that define, end, expire and drop rollups. Definitions go through the shard's log, so every replica has the
//! same ones.
//!
//! Apply does not compute cells. Each replica materializes them independently ([`crate::rollup`]), and query results do
//! not depend on its progress.

use galoo_proto::{
    RollupId,
    command::{DropBuckets, Outcome, RollupChanged, outcome, rejection::Reason},
    rollup::Rollup,
};
use prost::Message;

use crate::{
    Error, Result,
    engine::Family,
    key, rollup,
    shard::{apply_batch::ApplyBatch, rejected},
};

impl ApplyBatch {
    pub(crate) fn define_rollup(&mut self, rollup: &Rollup) -> Result<Outcome> {
        if rollup.version > rollup::DISTINCT_VERSION {
            let supported = rollup::DISTINCT_VERSION;
            return Err(Error::NewerFormat { subject: "rollup", found: rollup.version, supported });
        }
        let definition = match rollup::Definition::parse(rollup) {
            Ok(definition) => definition,
            Err(reason) => return Ok(rejected(Reason::InvalidRollup, 0, reason.to_string())),
        };
        let key = key::rollup(self.keyspace, RollupId(rollup.id));
        let stored = self.get(Family::Meta, &key)?;
        if let Some(row) = &stored
            && let Some(ends_ms) = rollup.ends_ms
        {
            let stored = Rollup::decode(row.as_slice()).map_err(|error| Error::row("rollup", error))?;
            return self.end_rollup(key, Rollup { version: rollup.version, ..stored }, ends_ms);
        }
        let changed = stored.is_none();
        if changed {
            // Events dropped from now on are materialized first. Events dropped earlier are never counted.
            let events_from_ms = self.state.events_from_ms;
            let defined_hlc = self.hlc.0;
            let mut defined = Rollup { events_from_ms, defined_hlc, followed_hlc: 0, ..rollup.clone() };
            for (tier, parsed) in
                defined.tiers.iter_mut().zip(&definition.tiers).filter(|(tier, _)| tier.retention_ms > 0)
            {
                tier.from_ms = rollup::maintain::expiry::retained_from(self.hlc, tier.retention_ms, parsed);
            }
            self.set(Family::Meta, key, defined.encode_to_vec());
        }
        Ok(rollup_changed(changed))
    }

    /// Ends a rollup before the bucket at `ends_ms`. Its replacement serves the buckets from there on. Does nothing if
    /// the rollup has already ended.
    fn end_rollup(&mut self, key: Vec<u8>, rollup: Rollup, ends_ms: i64) -> Result<Outcome> {
        if rollup.ends_ms.is_some() {
            return Ok(rollup_changed(false));
        }
        let id = RollupId(rollup.id);
        for tier in 0..rollup.tiers.len() {
            let cells =
                rollup::maintain::expiry::cells_from(self.engine.as_ref(), self.keyspace, id, tier as u8, ends_ms)?;
            cells.into_iter().for_each(|cells| self.delete_range(Family::Rollups, cells));
        }
        self.set(Family::Meta, key, Rollup { ends_ms: Some(ends_ms), ..rollup }.encode_to_vec());
        Ok(rollup_changed(true))
    }

    /// Advances the first bucket that a tier retains. It never moves backwards.
    pub(crate) fn drop_buckets(&mut self, drop: &DropBuckets) -> Result<Outcome> {
        let keyspace = self.keyspace;
        let id = RollupId(drop.rollup);
        let key = key::rollup(keyspace, id);
        let Some(row) = self.get(Family::Meta, &key)? else { return Ok(rollup_changed(false)) };
        let mut rollup = Rollup::decode(row.as_slice()).map_err(|error| Error::row("rollup", error))?;
        let Some(tier) = usize::try_from(drop.tier).ok().and_then(|position| rollup.tiers.get_mut(position)) else {
            return Ok(rollup_changed(false));
        };
        let from_ms = rollup::Tier::parse_buckets(tier)?.start(drop.before_ms);
        let changed = tier.from_ms.is_none_or(|stored| stored < from_ms);
        if changed {
            tier.from_ms = Some(from_ms);
            // Cells keyed by player are swept later.
            for cells in rollup::maintain::expiry::cells_before(keyspace, id, drop.tier, from_ms) {
                self.delete_range(Family::Rollups, cells);
            }
            self.set(Family::Meta, key, rollup.encode_to_vec());
        }
        Ok(rollup_changed(changed))
    }

    pub(crate) fn drop_rollup(&mut self, id: RollupId) -> Result<Outcome> {
        let keyspace = self.keyspace;
        let key = key::rollup(keyspace, id);
        let changed = self.get(Family::Meta, &key)?.is_some();
        if changed {
            self.unset(Family::Meta, key);
            self.delete(Family::Rollups, key::rollup_watermark(keyspace, id));
            key::rollup_contents(keyspace, id).into_iter().for_each(|rows| self.delete_range(Family::Rollups, rows));
        }
        Ok(rollup_changed(changed))
    }
}

fn rollup_changed(changed: bool) -> Outcome {
    Outcome { result: Some(outcome::Result::RollupChanged(RollupChanged { changed })) }
}
