//! Keeps an erased player's earlier events from arriving again, as from a lagging source, an offline client or an
//! import.
//!
//! An erasure leaves one [`RowKind::Erased`](key::RowKind::Erased) row for ever, with its time and the hash that the
//! erasure journal of backups also has. An append discards that player's events up to that time. Later events are
//! stored, because the player may return.

use foldhash::HashMap;
use galoo_proto::{Hlc, Token, value::Event};
use ring::digest::{SHA256, digest};

use crate::{Error, Result, engine::Family, key, shard::apply_batch::ApplyBatch, view::View};

/// Returns the hash under which an erased player is remembered. Unlike a token, it cannot be made to collide.
pub fn player_hash(player: &str) -> Vec<u8> {
    digest(&SHA256, player.as_bytes()).as_ref().to_vec()
}

/// Decodes the time of an erasure from its row.
pub(crate) fn erased_at(row: &[u8]) -> Result<Hlc> {
    let bytes = row.try_into().map_err(|_| Error::row("erased player", "expected 8 bytes"))?;
    Ok(Hlc(u64::from_be_bytes(bytes)))
}

impl View {
    /// Returns the time of a player's last erasure, unless that has preceded shard format 14.
    pub fn erased_at(&self, player: &str) -> Result<Option<Hlc>> {
        let key = key::erased(self.keyspace(), Token::of(player), &player_hash(player));
        self.reader().get(Family::Producers, &key)?.as_deref().map(erased_at).transpose()
    }
}

impl ApplyBatch {
    fn erased_key(&self, player: &str) -> Vec<u8> {
        key::erased(self.keyspace, Token::of(player), &player_hash(player))
    }

    /// Returns whether `player` has ever been erased.
    pub(crate) fn is_erased(&self, player: &str) -> Result<bool> {
        Ok(self.state.erased_until_ms > 0 && self.get(Family::Producers, &self.erased_key(player))?.is_some())
    }

    /// Records that the current command erases `player`.
    pub(super) fn record_erased(&mut self, player: &str) -> Result<()> {
        // A restored row can be later than the shard's time.
        let key = self.erased_key(player);
        let earlier = self.get(Family::Producers, &key)?.as_deref().map(erased_at).transpose()?;
        let at = earlier.map_or(self.hlc, |earlier| earlier.max(self.hlc));
        self.set(Family::Producers, key, at.0.to_be_bytes().to_vec());
        self.state.erased_until_ms = self.state.erased_until_ms.max(at.millis());
        Ok(())
    }

    /// Returns whether each event is dated up to an erasure of its player, or nothing if none is.
    pub(crate) fn late_events(&self, events: &[Event]) -> Result<Vec<bool>> {
        // Live events are usually newer than the shard's last erasure, and need no lookup.
        let until_ms = self.state.erased_until_ms.cast_signed();
        let candidates = events.iter().filter(|event| until_ms > 0 && event.event_time_ms <= until_ms);
        let mut players: Vec<&str> = candidates.map(|event| event.player_id.as_str()).collect();
        if players.is_empty() {
            return Ok(Vec::new());
        }
        players.sort_unstable();
        players.dedup();

        let keys: Vec<_> = players.iter().map(|player| self.erased_key(player)).collect();
        let mut erased_ms = HashMap::default();
        for (player, row) in players.into_iter().zip(self.get_many_once(Family::Producers, &keys)?) {
            if let Some(row) = row {
                erased_ms.insert(player, erased_at(&row)?.millis().cast_signed());
            }
        }
        let is_late = |event: &Event| {
            erased_ms.get(event.player_id.as_str()).is_some_and(|erased_ms| event.event_time_ms <= *erased_ms)
        };
        Ok(if events.iter().any(is_late) { events.iter().map(is_late).collect() } else { Vec::new() })
    }
}
