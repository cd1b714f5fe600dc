//! The players that a scan names, prepared for testing many rows.
//!
//! An update of a [summary](crate::rollup::summary) names every player with new events, so a test must not compare a
//! row with each of them.

use std::ops::RangeInclusive;

use galoo_proto::Token;

/// A set of players, searchable by id and by token in logarithmic time.
pub(crate) struct PlayerSet {
    /// Sorted.
    ids: Vec<String>,
    /// Sorted.
    tokens: Vec<Token>,
}

impl PlayerSet {
    pub(crate) fn new(players: &[String]) -> Self {
        let mut ids = players.to_vec();
        ids.sort_unstable();
        let mut tokens: Vec<Token> = ids.iter().map(|id| Token::of(id)).collect();
        tokens.sort_unstable_by_key(|token| token.0);
        Self { ids, tokens }
    }

    pub(crate) fn contains(&self, player: &str) -> bool {
        self.ids.binary_search_by(|id| id.as_str().cmp(player)).is_ok()
    }

    /// Returns the players' ids in ascending order.
    pub(crate) fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Returns the players' tokens in ascending order.
    pub(crate) fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// Returns whether the token of some player is in `tokens`.
    pub(crate) fn meets(&self, tokens: &RangeInclusive<u64>) -> bool {
        let first = self.tokens.partition_point(|token| token.0 < *tokens.start());
        self.tokens.get(first).is_some_and(|token| token.0 <= *tokens.end())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_set_agrees_with_its_list(
            players in prop::collection::vec("[a-c]{1,2}", 0..12),
            ends in ["[a-c]{1,2}", "[a-c]{1,2}"],
        ) {
            let set = PlayerSet::new(&players);
            prop_assert_eq!(set.contains(&ends[0]), players.contains(&ends[0]));
            let [first, last] = ends.map(|player| Token::of(&player).0);
            for tokens in [first..=last, first..=first, first + 1..=last - 1] {
                prop_assert_eq!(set.meets(&tokens), players.iter().any(|player| tokens.contains(&Token::of(player).0)));
            }
        }
    }
}
