//! The client's connections to each node, and its cache of shard leaders.
//!
//! The call stream and admin requests share one connection, on which every response is read at once. All other data
//! requests use a [`ChannelPool`], because the caller may stop reading a stream.
//!
//! The cache only saves a network hop, because any node forwards a request to the leader. A stale entry therefore never
//! causes a wrong result, and the client simply tries another node after a failure.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use galoo_proto::{
    ShardId, Token, TokenRange,
    access::access_client::AccessClient,
    admin::{TopologyRequest, TopologyResponse, admin_client::AdminClient},
    data::data_client::DataClient,
    limits::GRPC_MESSAGE_BYTES_MAX,
    pipes::pipes_client::PipesClient,
    shard_map::ShardRanges,
    streams::ChannelPool,
};
use tokio::time::Instant;
use tonic::{
    body::Body,
    client::GrpcService,
    codec::CompressionEncoding,
    transport::{Channel, Endpoint},
};

use crate::{Error, NodeChannel, Result, calls::Calls, options::Connector, shared_task::SharedTask};

/// A pool of connections that carry the client's credentials.
pub(crate) type Pool = NodeChannel<ChannelPool>;

/// Timeout for fetching the topology. Without a topology, requests go to any node.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(2);
/// The topology is refreshed after this time, and on the next request after a failure.
const TOPOLOGY_AGE_MAX: Duration = Duration::from_secs(10);
/// Minimum interval between refreshes when the topology lacks the requested game.
const TOPOLOGY_AGE_MIN: Duration = Duration::from_millis(500);

/// The nodes that the client knows and its connections to them.
pub(crate) struct Nodes {
    /// The seed addresses that the caller passed to `connect`.
    given: Vec<String>,
    pub(crate) connector: Arc<Connector>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    channels: HashMap<String, (Channel, SharedTask)>,
    pools: HashMap<String, ChannelPool>,
    calls: HashMap<String, Calls>,
    map: Map,
    refreshed_at: Option<Instant>,
    /// Round-robin position of the current node. It advances when that node fails.
    cursor: usize,
    /// Index of the seed address that receives admin requests. It advances when that node fails.
    seed: usize,
}

/// The cached topology.
#[derive(Default)]
struct Map {
    addrs: HashMap<u64, String>,
    games: HashMap<String, Game>,
}

struct Game {
    shards: ShardRanges,
    /// The leader of each shard, or one of its voters if the leader is unknown.
    nodes: HashMap<ShardId, u64>,
}

impl Map {
    fn new(topology: TopologyResponse) -> Self {
        let addrs = topology.nodes.into_iter().map(|node| (node.id, node.addr)).collect();
        let games = topology.games.into_iter().filter_map(|game| {
            let range = |start, end| TokenRange { start, end };
            let shards = game.shards.iter().map(|shard| (range(shard.start, shard.end), ShardId(shard.shard)));
            let shards = ShardRanges::new(shards.collect())?;
            let nodes = game.shards.iter().map(|shard| {
                let leader = Some(shard.leader).filter(|leader| *leader != 0);
                (ShardId(shard.shard), leader.or_else(|| shard.voters.first().copied()).unwrap_or(0))
            });
            Some((game.name, Game { nodes: nodes.collect(), shards }))
        });
        Self { addrs, games: games.collect() }
    }

    fn addr_of(&self, game: &str, player: &str) -> Option<&String> {
        let game = self.games.get(game)?;
        let (shard, _) = game.shards.find(Token::of(player));
        self.addrs.get(game.nodes.get(&shard)?)
    }
}

impl Nodes {
    /// Connects to the first reachable address in `given`.
    pub(crate) async fn connect(given: Vec<String>, connector: Arc<Connector>) -> Result<Self> {
        let mut failed = None;
        for (cursor, addr) in given.iter().enumerate() {
            // An invalid address is an error even if a later one is reachable.
            connector.endpoint(addr)?;
            let task = SharedTask::spawn();
            match connector.connect(addr, task.clone()).await {
                Ok(channel) => {
                    let channels = HashMap::from([(addr.clone(), (channel, task))]);
                    let state = State { channels, cursor, seed: cursor, ..State::default() };
                    return Ok(Self { given, connector, state: Mutex::new(state) });
                }
                Err(error) => failed = Some(error),
            }
        }
        Err(failed.unwrap_or(Error::Malformed("the list of addresses is empty")))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock on the connections is poisoned")
    }

    /// Returns the number of seed addresses.
    pub(crate) fn given(&self) -> usize {
        self.given.len()
    }

    /// Returns the current seed address.
    pub(crate) fn chosen(&self) -> String {
        self.given[self.lock().seed].clone()
    }

    /// Returns the current address among all known nodes, both seeds and discovered ones.
    pub(crate) fn any(&self) -> String {
        let state = self.lock();
        let mut discovered: Vec<_> = state.map.addrs.values().filter(|addr| !self.given.contains(addr)).collect();
        discovered.sort();
        let candidates: Vec<_> = self.given.iter().chain(discovered).collect();
        candidates[state.cursor % candidates.len()].clone()
    }

    /// Returns the cached leader of a player's shard, or any node if it is unknown. Refreshes a stale topology first.
    pub(crate) async fn leader_of(&self, game: &str, player: &str) -> String {
        let fresh = |state: &State| {
            let age_max = if state.map.games.contains_key(game) { TOPOLOGY_AGE_MAX } else { TOPOLOGY_AGE_MIN };
            state.refreshed_at.is_some_and(|at| at.elapsed() < age_max)
        };
        let stale = !fresh(&self.lock());
        if stale && !self.connector.has_player_token() {
            self.refresh_topology().await;
        }
        let leader = self.lock().map.addr_of(game, player).cloned();
        leader.unwrap_or_else(|| self.any())
    }

    /// Fetches the topology from a node. Keeps the cached one on failure.
    async fn refresh_topology(&self) {
        // Set before the response arrives, so that concurrent callers do not fetch it too.
        self.lock().refreshed_at = Some(Instant::now());
        let addr = self.any();
        let Ok(mut admin) = self.admin(&addr) else { return };
        match tokio::time::timeout(TOPOLOGY_TIMEOUT, admin.topology(TopologyRequest {})).await {
            Ok(Ok(topology)) => {
                let mut map = Map::new(topology.into_inner());
                // A seed forwards the requests for nodes that must not receive the credentials.
                map.addrs.retain(|_, addr| self.connector.check(addr).is_ok());
                self.lock().map = map;
            }
            Ok(Err(_)) | Err(_) => self.failed(&addr),
        }
    }

    /// Records a failure: moves on from `addr` and marks the topology as stale.
    pub(crate) fn failed(&self, addr: &str) {
        self.skip(addr);
        self.lock().refreshed_at = None;
    }

    /// Moves on from `addr` if it is the current node or seed.
    pub(crate) fn skip(&self, addr: &str) {
        let is_current = self.any() == addr;
        let mut state = self.lock();
        state.cursor += usize::from(is_current);
        if self.given[state.seed] == addr {
            state.seed = (state.seed + 1) % self.given.len();
        }
    }

    /// Returns the channel to a node. It connects on first use and reconnects automatically.
    pub(crate) fn channel(&self, addr: &str) -> Result<NodeChannel> {
        Ok(self.channel_and_task(addr)?.0)
    }

    fn channel_and_task(&self, addr: &str) -> Result<(NodeChannel, SharedTask)> {
        let mut state = self.lock();
        if !state.channels.contains_key(addr) {
            let task = SharedTask::spawn();
            let channel = self.connector.endpoint(addr)?.executor(task.clone()).connect_lazy();
            state.channels.insert(addr.to_owned(), (channel, task));
        }
        let (channel, task) = state.channels[addr].clone();
        Ok((self.connector.authenticated(channel), task))
    }

    /// Returns the call stream to a node, opening a new one if there is none or it has closed.
    pub(crate) fn calls(&self, addr: &str) -> Result<Calls> {
        if let Some(calls) = self.lock().calls.get(addr).filter(|calls| !calls.is_broken()) {
            return Ok(calls.clone());
        }
        let (channel, task) = self.channel_and_task(addr)?;
        let data = self
            .with_compression(DataClient::new(channel))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        Ok(self.lock().calls.entry(addr.to_owned()).insert_entry(Calls::open(data, &task)).get().clone())
    }

    fn with_compression<T>(&self, data: DataClient<T>) -> DataClient<T>
    where
        T: GrpcService<Body, ResponseBody = Body>,
    {
        if self.connector.uses_gzip {
            data.send_compressed(CompressionEncoding::Gzip).accept_compressed(CompressionEncoding::Gzip)
        } else {
            data
        }
    }

    fn pool(&self, addr: &str) -> Result<ChannelPool> {
        let mut state = self.lock();
        if let Some(pool) = state.pools.get(addr) {
            return Ok(pool.clone());
        }
        let pool = ChannelPool::new(self.connector.endpoint(addr)?, Endpoint::connect_lazy);
        state.pools.insert(addr.to_owned(), pool.clone());
        Ok(pool)
    }

    /// Returns a client of the data service. A stalled stream of this client delays no other call.
    pub(crate) fn data(&self, addr: &str) -> Result<DataClient<Pool>> {
        Ok(self
            .with_compression(DataClient::new(self.connector.authenticated(self.pool(addr)?)))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    pub(crate) fn admin(&self, addr: &str) -> Result<AdminClient<NodeChannel>> {
        Ok(AdminClient::new(self.channel(addr)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    pub(crate) fn access(&self, addr: &str) -> Result<AccessClient<NodeChannel>> {
        Ok(AccessClient::new(self.channel(addr)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    pub(crate) fn pipes(&self, addr: &str) -> Result<PipesClient<NodeChannel>> {
        Ok(PipesClient::new(self.channel(addr)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_requests_leave_a_failed_seed_while_data_requests_use_a_discovered_node() {
        let map = Map { addrs: HashMap::from([(3, "c".to_owned())]), ..Map::default() };
        let state = Mutex::new(State { map, ..State::default() });
        let given = vec!["a".to_owned(), "b".to_owned()];
        let nodes = Nodes { given, connector: Arc::default(), state };
        nodes.failed("a");
        nodes.failed("b");
        assert_eq!((nodes.any().as_str(), nodes.chosen().as_str()), ("c", "a"));
        // Concurrent requests may report the same failure.
        for _ in 0..2 {
            nodes.failed("a");
            assert_eq!((nodes.any().as_str(), nodes.chosen().as_str()), ("c", "b"));
        }
    }
}
