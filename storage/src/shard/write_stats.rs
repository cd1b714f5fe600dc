//! What was written to a shard lately, for who decides whether it is split, and where.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use galoo_proto::Token;

/// The player of one in so many events and changes is remembered.
const EVERY: u64 = 16;
/// Players that are remembered.
const PLAYERS: usize = 128;

/// How much was written since the shard was opened here, and to which players some of the last of it went.
#[derive(Debug, Default)]
pub struct WriteStats {
    writes: AtomicU64,
    /// Players that were remembered.
    players: AtomicU64,
    /// They take no room in a shard to which nobody writes.
    tokens: OnceLock<Box<[AtomicU64]>>,
}

impl WriteStats {
    /// Events and changes of players.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    /// The tokens of some of the players, the last ones among them.
    pub fn tokens(&self) -> Vec<Token> {
        let known = usize::try_from(self.players.load(Relaxed)).unwrap_or(PLAYERS);
        self.tokens.get().into_iter().flatten().take(known).map(|token| Token(token.load(Relaxed))).collect()
    }

    /// Counts what one command writes; `token` is asked for one of its players now and then.
    pub(super) fn note(&self, writes: usize, token: impl FnOnce() -> Token) {
        // One thread writes. An atomic addition would wait for all that it has stored before.
        let before = self.writes.load(Relaxed);
        self.writes.store(before + writes as u64, Relaxed);
        if (before + writes as u64) / EVERY > before / EVERY {
            let player = self.players.fetch_add(1, Relaxed);
            let place = usize::try_from(player % PLAYERS as u64).unwrap_or_default();
            let tokens = self.tokens.get_or_init(|| (0..PLAYERS).map(|_| AtomicU64::new(0)).collect());
            tokens[place].store(token().0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_players_are_known() {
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
