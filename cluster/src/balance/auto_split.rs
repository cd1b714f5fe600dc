//! Which shards are to be split because they have grown, and where.
//!
//! One that holds much is split in the middle of what it holds; one that is written to a lot in the middle of who is written. A player
//! who is most of that ends up alone: then nothing is gained any more, and the shard stays as it is.

use galoo_proto::{Token, TokenRange};

/// Of what is written, the larger part of a shard that is split may have so many percent: otherwise little is gained.
const LARGER_PERCENT_MAX: usize = 90;
/// Players that must be known to judge by them.
const PLAYERS_MIN: usize = 32;

/// What a shard's leader knows of it.
#[derive(Clone, Debug)]
pub struct ShardStats {
    /// The tokens of its players.
    pub range: TokenRange,
    /// Bytes of one replica.
    pub bytes: u64,
    /// Events and changes a second, for a while now.
    pub writes: u64,
    /// The players of some of the last ones.
    pub tokens: Vec<Token>,
}

/// Where a shard is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitPoint {
    /// In the middle of what it holds.
    Middle,
    /// Before the players with this token.
    At(Token),
}

/// Says where a shard is to be split that holds more than `bytes_max`, or takes more than `writes_max` a second.
pub fn cut(shard: &ShardStats, bytes_max: u64, writes_max: u64) -> Option<SplitPoint> {
    if shard.bytes > bytes_max {
        return Some(SplitPoint::Middle);
    }
    let mut tokens: Vec<u64> = shard.tokens.iter().map(|token| token.0).collect();
    tokens.retain(|token| shard.range.contains(Token(*token)));
    if shard.writes <= writes_max || tokens.len() < PLAYERS_MIN {
        return None;
    }
    tokens.sort_unstable();
    // Before or behind a player: the larger part is as small as can be.
    let starts = tokens.iter().flat_map(|token| [*token, token.wrapping_add(1)]);
    let starts = starts.filter(|start| *start != shard.range.start && shard.range.contains(Token(*start)));
    let larger = |start: &u64| {
        let before = tokens.partition_point(|token| token < start);
        before.max(tokens.len() - before)
    };
    let best = starts.min_by_key(larger)?;
    (larger(&best) * 100 <= tokens.len() * LARGER_PERCENT_MAX).then_some(SplitPoint::At(Token(best)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written_to(tokens: impl IntoIterator<Item = u64>) -> Option<SplitPoint> {
        let tokens = tokens.into_iter().map(Token).collect();
        cut(&ShardStats { range: TokenRange { start: 100, end: 200 }, bytes: 10, writes: 11, tokens }, 10, 10)
    }

    #[test]
    fn a_shard_is_cut_in_the_middle_of_what_it_holds_or_takes() {
        let shard = ShardStats { range: TokenRange::FULL, bytes: 11, writes: 0, tokens: Vec::new() };
        assert_eq!(cut(&shard, 10, 10), Some(SplitPoint::Middle));
        assert_eq!(cut(&ShardStats { bytes: 10, writes: 10, ..shard }, 10, 10), None, "neither is above its limit");
        assert_eq!(written_to(100..200), Some(SplitPoint::At(Token(150))));
        assert_eq!(written_to(100..110), None, "too few are known");
        assert_eq!(
            written_to((0..100).chain(150..190)),
            Some(SplitPoint::At(Token(170))),
            "others were players of before"
        );
    }

    /// Of a hundred writes, seventy are of one player: in two steps the player is alone, and stays so.
    #[test]
    fn a_player_who_is_most_of_it_gets_a_shard_alone() {
        let hot = |range: std::ops::Range<u64>| {
            let tokens = (0..70).map(|_| 150).chain(range.clone().filter(|token| *token != 150)).map(Token).collect();
            let range = TokenRange { start: range.start, end: range.end };
            cut(&ShardStats { range, bytes: 0, writes: 11, tokens }, 10, 10)
        };
        assert_eq!(hot(135..165), Some(SplitPoint::At(Token(150))));
        assert_eq!(hot(150..165), Some(SplitPoint::At(Token(151))));
        assert_eq!(hot(150..151), None);
    }
}
