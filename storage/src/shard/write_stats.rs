//! Write statistics of a shard, used to decide whether and where to split it.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use galoo_proto::Token;

/// One player is sampled per this many writes (events and mutations).
const EVERY: u64 = 16;
/// The number of samples retained.
const PLAYERS: usize = 128;

/// The number of writes since the shard was opened on this node, and a sample of recently written players.
#[derive(Debug, Default)]
pub struct WriteStats {
    writes: AtomicU64,
    /// The size of the events stored since [`Self::take_event_bytes`].
    event_bytes: AtomicU64,
    /// Whether the change log has grown since [`Self::take_has_changes`].
    has_changes: AtomicBool,
    /// The total number of samples taken.
    players: AtomicU64,
    /// A ring buffer of samples. It is allocated on first use, so an idle shard does not pay for it.
    tokens: OnceLock<Box<[AtomicU64]>>,
}

impl WriteStats {
    /// Returns the number of events and mutations written.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    /// Returns the size of the events stored since the last call, in bytes. Only the apply thread may call it.
    pub fn take_event_bytes(&self) -> u64 {
        self.event_bytes.swap(0, Relaxed)
    }

    pub(crate) fn note_event(&self, bytes: u64) {
        self.event_bytes.store(self.event_bytes.load(Relaxed) + bytes, Relaxed);
    }

    /// Returns whether the change log has grown since the last call. Only the apply thread may call it.
    pub fn take_has_changes(&self) -> bool {
        self.has_changes.load(Relaxed) && self.has_changes.swap(false, Relaxed)
    }

    pub(crate) fn note_change(&self) {
        self.has_changes.store(true, Relaxed);
    }

    /// Returns the tokens of the most recently sampled players.
    pub fn tokens(&self) -> Vec<Token> {
        let recorded = usize::try_from(self.players.load(Relaxed)).unwrap_or(PLAYERS);
        self.tokens.get().into_iter().flatten().take(recorded).map(|token| Token(token.load(Relaxed))).collect()
    }

    /// Records the writes of one command. Calls `token` for one of its players if a sample is due.
    pub(crate) fn note(&self, writes: usize, token: impl FnOnce() -> Token) {
        // Only one thread writes, and an atomic add would wait for all of its earlier stores.
        let before = self.writes.load(Relaxed);
        self.writes.store(before + writes as u64, Relaxed);
        if (before + writes as u64) / EVERY > before / EVERY {
            let player = self.players.fetch_add(1, Relaxed);
            let slot = usize::try_from(player % PLAYERS as u64).unwrap_or_default();
            let tokens = self.tokens.get_or_init(|| (0..PLAYERS).map(|_| AtomicU64::new(0)).collect());
            tokens[slot].store(token().0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_stats_sample_the_most_recent_players() {
        let recent = WriteStats::default();
        assert_eq!((recent.writes(), recent.tokens()), (0, vec![]));
        for write in 0..EVERY * 3 {
            recent.note(1, || Token(write));
        }
        assert_eq!(recent.tokens(), [Token(EVERY - 1), Token(2 * EVERY - 1), Token(3 * EVERY - 1)]);
        for _ in 0..2 * PLAYERS {
            recent.note(usize::try_from(EVERY).expect("small"), || Token(7));
        }
        assert_eq!(recent.tokens(), [Token(7); PLAYERS]);
    }
}
