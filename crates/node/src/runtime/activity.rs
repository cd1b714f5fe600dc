//! The recent load of nodes, shards and players, and the lag of consumer groups.
//!
//! Each operation is counted once, by the node that proposes or reads it. A report adds up the nodes' counts.

pub(crate) mod latency;
mod meter;
mod usage;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use galoo_cluster::router::Game;
use galoo_proto::{
    GameId, ShardId, Token,
    admin::{ActivityRequest, ActivityResponse, ConsumerLag, PlayerActivity, ShardActivity},
    limits::{GRPC_MESSAGE_BYTES_MAX, PLAYER_ID_BYTES_MAX},
    topic::SYSTEM_GAME,
};

use self::meter::{INTERVAL_MS, INTERVALS, Meter, PLAYER_INTERVALS, SAMPLE_ONE_IN};
use crate::{Clock, LocalNode, cluster::status::STATUS_TIMEOUT, service::routing::admin_client, transport::Peer};

/// Maximum players in one node's report. It exceeds [`PLAYERS_MAX`], because a player's load can be spread over nodes.
const LOCAL_PLAYERS_MAX: usize = 200;
/// Maximum players in the cluster's report.
const PLAYERS_MAX: usize = 20;

/// This node's share of the cluster's activity.
pub struct Activity {
    local: Arc<LocalNode>,
    clock: Arc<Clock>,
    meter: Mutex<Meter>,
    usage: Mutex<usage::History>,
    consumers: Mutex<Vec<ConsumerLag>>,
}

impl Activity {
    pub(crate) fn new(local: &Arc<LocalNode>, clock: &Arc<Clock>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            clock: clock.clone(),
            meter: Mutex::default(),
            usage: Mutex::default(),
            consumers: Mutex::default(),
        })
    }

    /// Returns the current interval and the meter.
    fn lock_meter(&self) -> (u64, MutexGuard<'_, Meter>) {
        (self.clock.cluster_time_ms() / INTERVAL_MS, self.meter.lock().expect("activity lock poisoned"))
    }

    /// Removes old counts periodically, so that an idle node does not keep the id of an erased player.
    pub(crate) async fn expire_activity(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_millis(INTERVAL_MS)).await;
            let (now, mut meter) = self.lock_meter();
            meter.expire(now);
        }
    }

    /// Counts one operation for each player and its shard.
    pub(crate) fn count_operations<'a>(&self, game: &Game, players: impl Iterator<Item = &'a str> + Clone) {
        self.count_shards(players.clone().map(|player| (game.shards.find(Token::of(player)).0, 1)));
        self.sample_players(game, players);
    }

    pub(crate) fn count_shards(&self, operations: impl Iterator<Item = (ShardId, usize)>) {
        let (now, mut meter) = self.lock_meter();
        operations.for_each(|(shard, operations)| meter.count(now, shard, operations as u64));
    }

    /// Samples the players of some operations. The ids need not be validated.
    pub(crate) fn sample_players<'a>(&self, game: &Game, players: impl Iterator<Item = &'a str>) {
        // A fixed stride would pick the same player from a batch that cycles through players.
        let is_sampled =
            |player: &&str| rand::random_range(0..SAMPLE_ONE_IN) == 0 && player.len() <= PLAYER_ID_BYTES_MAX;
        let sampled: Vec<_> = players.filter(is_sampled).collect();
        if !sampled.is_empty() && game.record.name != SYSTEM_GAME {
            let (now, mut meter) = self.lock_meter();
            for player in sampled {
                meter.sample(now, GameId(game.record.id), player);
            }
        }
    }

    /// Replaces the lag of the consumer groups that this node measures.
    pub fn set_consumer_lag(&self, consumers: Vec<ConsumerLag>) {
        *self.consumers.lock().expect("consumer lag lock poisoned") = consumers;
    }

    /// Returns this node's share of the activity.
    pub fn own_activity(&self) -> ActivityResponse {
        let (now, intervals, players) = {
            let (now, mut meter) = self.lock_meter();
            meter.expire(now);
            (now, meter.shards.clone(), meter.players())
        };
        let first = (now + 1).saturating_sub(INTERVALS.into());
        let meta = self.local.meta();
        let router = self.local.router_watch().borrow().clone();
        let games: BTreeMap<u64, _> =
            meta.games().filter_map(|game| Some((game.id, router.game(&game.name)?))).collect();
        let shards = meta.shards().filter_map(|shard| {
            let count = |at| intervals.get(&at).and_then(|shards| shards.get(&ShardId(shard.id))).copied().unwrap_or(0);
            let operations: Vec<u64> = (first..first + u64::from(INTERVALS)).map(count).collect();
            let game = games.get(&shard.game)?.record.name.clone();
            operations.iter().any(|count| *count > 0).then_some(ShardActivity { shard: shard.id, game, operations })
        });
        let players = players.into_iter().filter_map(|((game, player_id), operations)| {
            let game = games.get(&game.0)?;
            let (shard, _) = game.shards.find(Token::of(&player_id));
            Some(PlayerActivity { game: game.record.name.clone(), player_id, shard: shard.0, operations })
        });
        ActivityResponse {
            start_ms: first * INTERVAL_MS,
            interval_ms: INTERVAL_MS,
            intervals: INTERVALS,
            shards: shards.collect(),
            players: busiest(players.collect(), LOCAL_PLAYERS_MAX),
            players_window_ms: PLAYER_INTERVALS * INTERVAL_MS,
            consumers: self.consumers.lock().expect("consumer lag lock poisoned").clone(),
            missing_nodes: Vec::new(),
            nodes: vec![self.own_usage()],
        }
    }

    /// Returns the activity of all nodes that respond.
    pub async fn cluster_activity(&self) -> ActivityResponse {
        let peers = self.local.transport().peers();
        let shares = futures::future::join_all(peers.iter().map(|peer| activity_of(peer))).await;
        let mut all = self.own_activity();
        for (peer, share) in peers.iter().zip(shares) {
            match share {
                Some(share) => add(&mut all, share),
                None => all.missing_nodes.push(peer.id().0),
            }
        }
        all.nodes.sort_by_key(|usage| usage.node);
        all.players = busiest(all.players, PLAYERS_MAX);
        // Two nodes report a group for a moment when its measurement moves.
        all.consumers.sort_by(|a, b| (&a.group, &a.topic).cmp(&(&b.group, &b.topic)));
        all.consumers.dedup_by(|a, b| (&a.group, &a.topic) == (&b.group, &b.topic));
        all
    }
}

async fn activity_of(peer: &Peer) -> Option<ActivityResponse> {
    let mut client = admin_client(peer).ok()?.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let response = client.activity(peer.request(ActivityRequest { local: true }));
    Some(tokio::time::timeout(STATUS_TIMEOUT, response).await.ok()?.ok()?.into_inner())
}

/// Adds a node's share, which may start at another interval.
fn add(all: &mut ActivityResponse, share: ActivityResponse) {
    let between = |from: u64, to: u64| usize::try_from(to.saturating_sub(from) / INTERVAL_MS).unwrap_or(usize::MAX);
    let late = between(all.start_ms, share.start_ms);
    let early = between(share.start_ms, all.start_ms);
    let mut shards: BTreeMap<_, _> = all.shards.drain(..).map(|shard| (shard.shard, shard)).collect();
    for ShardActivity { shard, game, operations } in share.shards {
        let idle = || ShardActivity { shard, game, operations: vec![0; all.intervals as usize] };
        let sums = shards.entry(shard).or_insert_with(idle).operations.iter_mut().skip(late);
        sums.zip(operations.into_iter().skip(early)).for_each(|(sum, count)| *sum += count);
    }
    all.shards = shards.into_values().collect();
    all.players.extend(share.players);
    all.consumers.extend(share.consumers);
    all.nodes.extend(share.nodes);
}

/// Adds up the entries of each player, and returns the `count` busiest players.
fn busiest(mut players: Vec<PlayerActivity>, count: usize) -> Vec<PlayerActivity> {
    players.sort_by(|a, b| (&a.game, &a.player_id).cmp(&(&b.game, &b.player_id)));
    players.dedup_by(|next, first| {
        let is_same = (&next.game, &next.player_id) == (&first.game, &first.player_id);
        first.operations += if is_same { next.operations } else { 0 };
        is_same
    });
    players.sort_by_key(|player| Reverse(player.operations));
    players.truncate(count);
    players
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_added_by_time_and_player() {
        let share = |first: u64, counts: [u64; 3], player: &str, operations| ActivityResponse {
            start_ms: first * INTERVAL_MS,
            intervals: 3,
            shards: vec![ShardActivity { shard: 2, game: "g".to_owned(), operations: counts.to_vec() }],
            players: vec![PlayerActivity { player_id: player.to_owned(), operations, ..Default::default() }],
            ..Default::default()
        };
        let mut all = share(5, [1, 2, 3], "b", 2);
        add(&mut all, share(4, [10, 20, 30], "a", 3));
        add(&mut all, share(6, [100, 200, 300], "b", 2));
        assert_eq!(all.shards[0].operations, [21, 132, 203]);
        assert_eq!(busiest(all.players, 1), share(0, [0; 3], "b", 4).players);
    }
}
