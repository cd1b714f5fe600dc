//! Chooses a shard's default split point: the approximate median token of its events, or the middle of its token range
//! if it has few events.

use std::sync::Arc;

use arrow::array::AsArray;
use galoo_proto::{Token, TokenRange};

use super::{Source, View};
use crate::{
    Result,
    scan::{Column, EventFilter},
};

/// The approximate limit on the number of chunk events that are sampled. The newest chunks are sampled first.
const EVENTS_MAX: usize = 100_000;
/// Below this number of events, the midpoint of the token range is used, since tokens are uniformly distributed.
const EVENTS_MIN: u64 = 1_000;

impl View {
    /// Returns a token in the shard's range that divides its events into two roughly equal halves.
    ///
    /// Segments contribute through their page indexes, so their pages are not read.
    pub fn middle(&self) -> Result<Token> {
        let mut weights: Vec<(u64, u64)> = Vec::new();
        let columns = Arc::from([Column::PlayerId]);
        let filter = Arc::new(EventFilter::default());
        let mut looked = 0;
        for source in self.sources()?.iter().rev().filter(|source| source.rows() > 0) {
            match source {
                Source::Segment(segment) => weights.extend(self.file(segment)?.token_pages()),
                Source::Chunk(_) => {
                    for batch in self.source_batches(source, &columns, &filter)? {
                        let batch = batch?;
                        let players = batch.column(0).as_string_view().iter().flatten();
                        weights.extend(players.map(|player| (Token::of(player).0, 1)));
                        looked += batch.num_rows();
                        if looked >= EVENTS_MAX {
                            break;
                        }
                    }
                }
            }
        }
        let range = self.range();
        weights.retain(|(token, _)| range.contains(Token(*token)));
        weights.sort_unstable();
        let all: u64 = weights.iter().map(|(_, events)| events).sum();
        let mut before = 0;
        let middle = weights.iter().find(|(_, events)| {
            before += events;
            before * 2 >= all
        });
        let middle = middle.filter(|(token, _)| all >= EVENTS_MIN && *token > range.start);
        Ok(middle.map_or_else(|| halfway(range), |(token, _)| Token(*token)))
    }
}

fn halfway(TokenRange { start, end }: TokenRange) -> Token {
    // The end of the token ring, 2^64, is stored as 0.
    let last = end.wrapping_sub(1);
    Token(start + (last - start) / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_ranges_are_split_at_their_midpoint() {
        let of = |start, end| halfway(TokenRange { start, end }).0;
        assert_eq!([of(0, 0), of(4, 8), of(1 << 63, 0), of(7, 9)], [1 << 63, 6, 3 << 62, 8]);
    }
}
