//! Chooses, among the surviving replicas of a game, a set whose token ranges do not overlap.

use std::cmp::Reverse;

use galoo_proto::TokenRange;

use super::survivor::Group;

/// The number of tokens.
const RING: u128 = 1 << 64;

/// A survivor's replica of a group.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    /// The index of the survivor.
    pub(super) survivor: usize,
    pub(super) group: Group,
}

fn bounds(range: TokenRange) -> (u128, u128) {
    (range.start.into(), if range.end == 0 { RING } else { range.end.into() })
}

fn spans(replica: &Replica) -> impl Iterator<Item = (u128, u128)> {
    replica.group.shards.iter().map(|shard| bounds(shard.range))
}

fn tokens(replica: &Replica) -> u128 {
    spans(replica).map(|(start, end)| end - start).sum()
}

/// Takes each replica in turn unless it overlaps one that was taken.
fn disjoint(replicas: &[Replica]) -> Vec<Replica> {
    let mut taken = Vec::new();
    let mut covered = Vec::<(u128, u128)>::new();
    for replica in replicas {
        if !spans(replica).any(|(start, end)| covered.iter().any(|other| start < other.1 && other.0 < end)) {
            covered.extend(spans(replica));
            taken.push(replica.clone());
        }
    }
    taken
}

/// Returns the chosen replicas and the token ranges that none of them has.
///
/// The most recent replicas win, unless older ones from before a split cover more players.
pub(super) fn choose(mut replicas: Vec<Replica>) -> (Vec<Replica>, Vec<TokenRange>) {
    replicas.sort_by_key(|replica| {
        Reverse((replica.group.shards.iter().map(|shard| shard.hlc).max(), replica.group.applied))
    });
    let newest = disjoint(&replicas);
    replicas.sort_by_key(|replica| Reverse(tokens(replica)));
    let widest = disjoint(&replicas);
    let total = |replicas: &[Replica]| replicas.iter().map(tokens).sum::<u128>();
    let chosen = if total(&widest) > total(&newest) { widest } else { newest };
    let mut covered: Vec<_> = chosen.iter().flat_map(spans).chain([(RING, RING)]).collect();
    covered.sort_unstable();
    let mut gaps = Vec::new();
    let mut next = 0;
    for (start, end) in covered {
        if next < start {
            // The end of the ring is truncated to 0, which is how a range states it.
            gaps.push(TokenRange { start: next as u64, end: start as u64 });
        }
        next = end;
    }
    (chosen, gaps)
}

#[cfg(test)]
mod tests {
    use galoo_consensus::GroupId;
    use galoo_proto::{Hlc, Keyspace, ShardId};

    use super::{super::survivor::GroupShard, *};

    /// Takes `(survivor, start, end, hlc)`, and returns `(survivor, start)` of the chosen replicas, and the gaps.
    fn chosen(replicas: &[(usize, u64, u64, u64)]) -> (Vec<(usize, u64)>, Vec<TokenRange>) {
        let replica = |&(survivor, start, end, hlc)| {
            let shards = vec![GroupShard { id: ShardId(2), range: TokenRange { start, end }, hlc: Hlc(hlc) }];
            Replica { survivor, group: Group { id: GroupId(2), game: 1, keyspace: Keyspace(1), applied: 1, shards } }
        };
        let (chosen, gaps) = choose(replicas.iter().map(replica).collect());
        (chosen.iter().map(|winner| (winner.survivor, winner.group.shards[0].range.start)).collect(), gaps)
    }

    #[test]
    fn the_newest_replicas_win_unless_they_lose_players() {
        assert_eq!(chosen(&[(0, 0, 0, 5), (1, 0, 0, 6)]), (vec![(1, 0)], vec![]));
        assert_eq!(chosen(&[(0, 0, 0, 5), (1, 0, 8, 7), (1, 8, 0, 6)]), (vec![(1, 0), (1, 8)], vec![]));
        assert_eq!(chosen(&[(0, 0, 0, 5), (1, 0, 8, 7)]), (vec![(0, 0)], vec![]));
        let gaps = vec![TokenRange { start: 0, end: 4 }, TokenRange { start: 8, end: 0 }];
        assert_eq!(chosen(&[(0, 4, 8, 1)]), (vec![(0, 4)], gaps));
        assert_eq!(chosen(&[]), (vec![], vec![TokenRange::FULL]));
    }
}
