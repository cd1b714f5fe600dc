//! Confines a group that cannot be archived to its own game, so that the archive stays complete for the others.
//!
//! A game *lags* while one of its groups cannot be read, and catches up by itself. It has a *gap* if entries are lost
//! to the archive, as they are for a game that was just restored. The archive then continues the game from the current
//! ends of its logs, which the next backup makes useful.

use std::collections::{BTreeMap, BTreeSet};

use galoo_cluster::meta::MetaState;
use galoo_proto::Hlc;

use crate::{
    format::{Gap, Piece},
    logs::{self, LogStatus, Positions, ReadFailure},
};

/// Records the games of the current groups in `piece`, and forgets the groups that have ended.
pub(super) fn learn(piece: &mut Piece, meta: &MetaState) {
    // A new group may be dropped before it has a position. Without its game, its gap would interrupt all games.
    piece.games.retain(|group, _| piece.positions.contains_key(group) || *group >= piece.groups_from);
    let primaries = meta.shards().filter(|shard| shard.group == 0 && logs::may_omit(meta, shard.game));
    piece.games.extend(primaries.map(|shard| (shard.id, shard.game)));
}

/// Updates `piece` for a round that closes at `closed`, although the groups in `failures` could not be copied. Each of
/// them must have a game in [`Piece::games`].
pub(super) fn confine(piece: &mut Piece, failures: &[ReadFailure], meta: &MetaState, logs: &LogStatus, closed: Hlc) {
    let mut has_gap = BTreeMap::<u64, bool>::new();
    for failure in failures {
        let Some(game) = piece.games.get(&failure.group()) else { continue };
        *has_gap.entry(*game).or_default() |= matches!(failure, ReadFailure::Gap(_));
    }

    piece.lagging.retain(|game, _| has_gap.contains_key(game));
    for (game, has_gap) in has_gap {
        let until_hlc = *piece.lagging.entry(game).or_insert(piece.closed_hlc);
        let shards = logs::live_shards(meta).into_iter().filter(|shard| shard.game == game && shard.group == 0);
        let groups: BTreeSet<u64> = shards.map(|shard| shard.id).collect();
        // The game keeps lagging until all of its groups have a leader. A dropped game has no groups.
        let Some(positions): Option<Positions> = logs.indexes(&groups).ok().filter(|_| has_gap) else { continue };

        let mut abandoned = Vec::new();
        piece.positions.retain(|group, _| {
            let is_of_game = piece.games.get(group) == Some(&game);
            abandoned.extend(is_of_game.then_some(*group));
            !is_of_game
        });
        piece.positions.extend(&positions);
        piece.lagging.remove(&game);
        if !positions.is_empty() {
            piece.last_gap_ms = closed.millis();
        }
        piece.gaps.push(Gap { game, until_hlc, positions, abandoned, found_hlc: closed.0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_group_keeps_its_game_until_it_has_ended() {
        // Group 3 has ended, group 4 is being copied, and no round has copied group 7 yet.
        let games = [(3, 10), (4, 10), (7, 11)].into();
        let mut piece = Piece { games, positions: [(4, 9)].into(), groups_from: 7, ..Piece::default() };
        learn(&mut piece, &MetaState::default());
        assert_eq!(piece.games, [(4, 10), (7, 11)].into());
    }
}
