//! Decides whether and where to split a shard automatically.
//!
//! A large shard is split at the middle of its data. A write-heavy shard is split at the median of its recent writes. A
//! player is never divided, so there is no split by load if one side would keep over 90% of the sampled writes.

use galoo_proto::{Token, TokenRange};

/// A split by load is worthwhile only if the busier half gets at most this percentage of the writes.
const LARGER_PERCENT_MAX: usize = 90;
/// The fewest sampled writes that are needed to choose a split point.
const PLAYERS_MIN: usize = 32;

/// A shard's statistics, as measured by its leader.
#[derive(Clone, Debug)]
pub struct ShardStats {
    /// The shard's token range.
    pub range: TokenRange,
    /// The size of one replica.
    pub bytes: u64,
    /// The token that divides those bytes in half, if one does.
    pub middle: Option<Token>,
    /// The sustained rate of events and state changes per second.
    pub writes: u64,
    /// The player tokens of a sample of recent writes.
    pub tokens: Vec<Token>,
}

/// Returns the first token of the new shard, for a shard that exceeds `bytes_max` or `writes_max` writes per second. Returns `None` if it
/// is within both limits or a split would not spread the load.
pub fn split_point(shard: &ShardStats, bytes_max: u64, writes_max: u64) -> Option<Token> {
    if shard.bytes > bytes_max && shard.middle.is_some() {
        return shard.middle;
    }
    let mut tokens: Vec<u64> = shard.tokens.iter().map(|token| token.0).collect();
    tokens.retain(|token| shard.range.contains(Token(*token)));
    if shard.writes <= writes_max || tokens.len() < PLAYERS_MIN {
        return None;
    }
    tokens.sort_unstable();
    // Try the points just before and just after each player, and pick the one that minimizes the busier half.
    let starts = tokens.iter().flat_map(|token| [*token, token.wrapping_add(1)]);
    let starts = starts.filter(|start| *start != shard.range.start && shard.range.contains(Token(*start)));
    let larger = |start: &u64| {
        let before = tokens.partition_point(|token| token < start);
        before.max(tokens.len() - before)
    };
    let best = starts.min_by_key(larger)?;
    (larger(&best) * 100 <= tokens.len() * LARGER_PERCENT_MAX).then_some(Token(best))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written_to(tokens: impl IntoIterator<Item = u64>) -> Option<Token> {
        let tokens = tokens.into_iter().map(Token).collect();
        split_point(
            &ShardStats { range: TokenRange { start: 100, end: 200 }, bytes: 10, middle: None, writes: 11, tokens },
            10,
            10,
        )
    }

    #[test]
    fn a_shard_is_split_at_the_median_of_its_data_or_writes() {
        let shard =
            ShardStats { range: TokenRange::FULL, bytes: 11, middle: Some(Token(5)), writes: 0, tokens: Vec::new() };
        assert_eq!(split_point(&shard, 10, 10), Some(Token(5)));
        assert_eq!(split_point(&ShardStats { middle: None, ..shard.clone() }, 10, 10), None, "it is indivisible");
        assert_eq!(
            split_point(&ShardStats { bytes: 10, writes: 10, ..shard }, 10, 10),
            None,
            "neither is above its limit"
        );
        assert_eq!(written_to(100..200), Some(Token(150)));
        assert_eq!(written_to(100..110), None, "too few are known");
        assert_eq!(written_to((0..100).chain(150..190)), Some(Token(170)), "others were players of before");
    }

    /// One player causes 70 of 100 writes. Two splits isolate that player, and no further split follows.
    #[test]
    fn a_player_with_most_of_the_writes_gets_its_own_shard() {
        let hot = |range: std::ops::Range<u64>| {
            let tokens = (0..70).map(|_| 150).chain(range.clone().filter(|token| *token != 150)).map(Token).collect();
            let range = TokenRange { start: range.start, end: range.end };
            split_point(&ShardStats { range, bytes: 0, middle: None, writes: 11, tokens }, 10, 10)
        };
        assert_eq!(hot(135..165), Some(Token(150)));
        assert_eq!(hot(150..165), Some(Token(151)));
        assert_eq!(hot(150..151), None);
    }
}
