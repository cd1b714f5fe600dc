//! Galoo's client library: manages games and reads and writes events and player state over gRPC.
//!
//! A game backend starts with the [`game`] module, which has native values and retries every write safely. The other
//! methods of [`Client`] take the protobuf messages of `galoo-proto`.
//!
//! A [`Client`] and its clones share their HTTP/2 connections. Appends, mutations and state reads are multiplexed over
//! one stream per node, so concurrent calls are batched. Scans, tails and other streams use separate connections, so a
//! stream that is not read delays no other call. A request goes to the cached leader of the player's shard, and to
//! another node if that fails, because every node forwards requests.
//!
//! Idempotent data requests are retried for up to 60 seconds. These are reads, and writes that carry a batch number
//! from a [`Producer`] or an idempotency key, which take effect once however often they are sent (P3, exactly once).
//! Other writes are retried only if they definitely failed; otherwise the error reports that the outcome is unknown.
//! Once an attempt may have been applied, [`Error::is_surely_not_done`] is false for the final error.
//!
//! A scan, tail or watch is retried only until its stream opens. Admin requests, such as creating a game, have no
//! backoff: they go to the addresses passed to `connect`, with at most as many attempts as there are addresses.
//!
//! [`Client::connect_with`] adds TLS and credentials. A retry after a rate limit waits for the delay that the node
//! names. A request that is [denied](Error::is_denied) is not retried.

mod access;
mod address;
mod aliases;
mod api_keys;
mod calls;
mod changes;
mod entity_kinds;
mod error;
pub mod game;
mod indexes;
mod keyed;
mod leaderboards;
mod nodes;
mod options;
mod pipes;
mod producer;
mod shared_task;
mod state;
mod support;
mod writes;

use std::{future::Future, sync::Arc, time::Duration};

use futures::{Stream, TryStreamExt};
use galoo_proto::{
    Hlc,
    admin::{self, admin_client::AdminClient},
    command::{Mutated, Rejection},
    data::{self, call, call_answer, data_client::DataClient, mutate_response},
    meta::NodeState,
    value::{Cell, FamilyDefinition, PropertyDefinition},
};
use tonic::{Code, Response, Status};

use self::nodes::{Nodes, Pool};
pub use self::{
    error::{Error, Result},
    keyed::{Appended, random_key},
    options::{ConnectOptions, NodeChannel},
    producer::{Answer, AppendStream, Producer, Stored},
};

/// Timeout of a single attempt.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Default total time for which a request is retried.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// Maximum total time for which a request is retried.
const RETRY_FOR_MAX: Duration = Duration::from_secs(86_400);
/// Delay before the first retry. It doubles up to [`RETRY_DELAY_MAX`], and each wait adds up to 50% of jitter.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum delay between retries, before jitter.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// A client of a Galoo cluster. Clones are cheap and share the connections.
#[derive(Clone)]
pub struct Client {
    nodes: Arc<Nodes>,
    retry_for: Duration,
}

/// The node that a request is sent to first.
#[derive(Clone, Copy)]
pub(crate) enum To<'a> {
    /// Any node.
    Anyone,
    /// The leader of a player's shard.
    LeaderOf { game: &'a str, player: &'a str },
}

/// The retry policy of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// Retry after any retryable error, because the request is idempotent.
    Always,
    /// Retry only if the request definitely had no effect.
    IfNotDone,
}

impl Repeat {
    fn allows(self, error: &Error) -> bool {
        match self {
            Self::Always => error.is_retryable(),
            Self::IfNotDone => error.is_surely_not_done(),
        }
    }
}

/// Exponential backoff with jitter and a deadline.
pub(crate) struct Backoff {
    deadline: tokio::time::Instant,
    delay: Duration,
}

impl Backoff {
    pub(crate) fn new(client: &Client) -> Self {
        Self { deadline: tokio::time::Instant::now() + client.retry_for, delay: RETRY_DELAY }
    }

    /// Sleeps before the next retry, for at least the delay that the node `requested`. Returns `false` at once if the
    /// retry would start after the deadline.
    pub(crate) async fn wait(&mut self, requested: Option<Duration>) -> bool {
        let delay = self.delay.max(requested.unwrap_or_default());
        if tokio::time::Instant::now() + delay >= self.deadline {
            return false;
        }
        tokio::time::sleep(delay + self.delay.mul_f64(rand::random::<f64>() / 2.0)).await;
        self.delay = (self.delay * 2).min(RETRY_DELAY_MAX);
        true
    }
}

impl Client {
    /// Connects to a cluster through a comma-separated list of gRPC addresses, such as `127.0.0.1:7400,127.0.0.1:7410`.
    /// One reachable node is enough.
    pub async fn connect(addrs: &str) -> Result<Self> {
        Self::connect_with(addrs, ConnectOptions::new()).await
    }

    /// Like [`Client::connect`], with TLS or credentials. The node checks the credentials with each request, not here.
    ///
    /// Fails with `INVALID_ARGUMENT` if the options are malformed or would send credentials in plaintext.
    pub async fn connect_with(addrs: &str, options: ConnectOptions) -> Result<Self> {
        let seeds: Vec<String> = addrs.split(',').map(|addr| addr.trim().to_owned()).collect();
        let connector = Arc::new(options::Connector::new(&seeds, options)?);
        Ok(Self { nodes: Arc::new(Nodes::connect(seeds, connector).await?), retry_for: RETRY_FOR })
    }

    /// Returns a client with the same options whose admin requests go to `addr`, an address that the cluster reported.
    pub async fn connect_to_node(&self, addr: &str) -> Result<Self> {
        let nodes = Nodes::connect(vec![addr.to_owned()], self.nodes.connector.clone()).await?;
        Ok(Self { nodes: Arc::new(nodes), retry_for: self.retry_for })
    }

    /// Returns a channel to the node that receives admin requests, for services that this client does not wrap. Calls
    /// on it have no timeout and are not retried.
    pub fn channel(&self) -> Result<NodeChannel> {
        self.nodes.channel(&self.nodes.chosen())
    }

    /// Sets the time after which no further attempt of a request starts: 60 seconds by default, and at most a day. An
    /// attempt that has started may take another 30 seconds.
    pub fn with_deadline(self, deadline: Duration) -> Self {
        Self { retry_for: deadline.min(RETRY_FOR_MAX), ..self }
    }

    /// Runs `call` with one node address after another until it succeeds, fails permanently or reaches the deadline.
    async fn at<T, F: Future<Output = Result<T>>>(
        &self,
        to: To<'_>,
        repeat: Repeat,
        call: impl Fn(String) -> F,
    ) -> Result<T> {
        let mut backoff = Backoff::new(self);
        for attempt in 0.. {
            let addr = match to {
                To::LeaderOf { game, player } if attempt == 0 => self.nodes.leader_of(game, player).await,
                To::LeaderOf { .. } | To::Anyone => self.nodes.any(),
            };
            match call(addr.clone()).await {
                Err(error) if error.is_of_connection() || repeat.allows(&error) => {
                    tracing::debug!(%error, addr, "request failed");
                    // A node that names a delay is healthy, so the topology is still valid.
                    if error.retry_after().is_some() {
                        self.nodes.skip(&addr);
                    } else {
                        self.nodes.failed(&addr);
                    }
                    if !repeat.allows(&error) || !backoff.wait(error.retry_after()).await {
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
        Err(Error::StreamEnded)
    }

    /// Sends one request over a node's call stream, with a timeout.
    async fn call(&self, addr: &str, request: call::Request) -> Result<call_answer::Result> {
        within_timeout(self.nodes.calls(addr)?.call(request)).await
    }

    /// Calls a method of the data service, retrying like [`Client::at`].
    async fn call_data<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        to: To<'_>,
        repeat: Repeat,
        request: &R,
        rpc: impl Fn(DataClient<Pool>, R) -> F,
    ) -> Result<T> {
        self.at(to, repeat, |addr| {
            let pending = self.nodes.data(&addr).map(|data| rpc(data, request.clone()));
            async move { call(pending?).await }
        })
        .await
    }

    /// Calls an idempotent method of the admin service on any node, retrying like [`Client::at`].
    async fn call_admin<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        request: &R,
        rpc: impl Fn(AdminClient<NodeChannel>, R) -> F,
    ) -> Result<T> {
        self.at(To::Anyone, Repeat::Always, |addr| {
            let pending = self.nodes.admin(&addr).map(|admin| rpc(admin, request.clone()));
            async move { call(pending?).await }
        })
        .await
    }

    /// Calls a method of the admin service on the first reachable node among those passed to [`Client::connect`].
    async fn admin<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        request: &R,
        rpc: impl Fn(AdminClient<NodeChannel>, R) -> F,
    ) -> Result<T> {
        self.at_seed(Nodes::admin, request, rpc).await
    }

    /// Calls a service of the current seed. Tries the next seed only if the request definitely had no effect.
    async fn at_seed<S, R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        service: fn(&Nodes, &str) -> Result<S>,
        request: &R,
        rpc: impl Fn(S, R) -> F,
    ) -> Result<T> {
        let mut tries = self.nodes.given();
        loop {
            let addr = self.nodes.chosen();
            tries -= 1;
            let service = service(&self.nodes, &addr)?;
            match call(rpc(service, request.clone())).await {
                Err(error) if tries > 0 && error.is_surely_not_done() => self.nodes.failed(&addr),
                // This request cannot be repeated, but the next one must not go to the same dead node.
                Err(error) if error.is_retryable() => {
                    self.nodes.failed(&addr);
                    return Err(error);
                }
                done => return done,
            }
        }
    }

    /// Creates a game. Pass 0 for `shards` or `replicas` to use the default.
    pub async fn create_game(&self, name: &str, shards: u32, replicas: u32) -> Result<admin::Game> {
        self.create_game_in(0, name, shards, replicas).await
    }

    /// Creates a game with the default settings and returns it, or returns `None` if it already exists.
    pub async fn create_game_if_missing(&self, name: &str) -> Result<Option<admin::Game>> {
        // Only an operator may create games, but every role may list its own.
        if self.nodes.connector.is_secured() && self.list_games().await?.iter().any(|game| game.name == name) {
            return Ok(None);
        }
        let created = match self.create_game(name, 0, 0).await {
            // The outcome is unknown, for example because the leader failed. A second attempt resolves it.
            Err(error) if error.is_retryable() && !error.is_surely_not_done() => {
                self.create_game(name, 0, 0).await.map_err(Error::after_uncertain_attempt)
            }
            created => created,
        };
        match created {
            Err(Error::Status { code: tonic::Code::AlreadyExists, .. }) => Ok(None),
            created => created.map(Some),
        }
    }

    /// Like [`Client::create_game`], but distributes the shards over `groups` Raft groups. Pass 0 for the default.
    pub async fn create_game_in(&self, groups: u32, name: &str, shards: u32, replicas: u32) -> Result<admin::Game> {
        let request = admin::CreateGameRequest { name: name.to_owned(), shards, replicas, groups };
        let game =
            self.admin(&request, |mut admin, request| async move { admin.create_game(request).await }).await?.game;
        game.ok_or(Error::Malformed("CreateGame returned no game"))
    }

    /// Lists the games on which the client has a role.
    pub async fn list_games(&self) -> Result<Vec<admin::Game>> {
        Ok(self
            .admin(&admin::ListGamesRequest {}, |mut admin, request| async move { admin.list_games(request).await })
            .await?
            .games)
    }

    /// Changes a game's retention settings. Fields that the request omits are unchanged.
    pub async fn alter_game(&self, request: admin::AlterGameRequest) -> Result<admin::Game> {
        let game =
            self.admin(&request, |mut admin, request| async move { admin.alter_game(request).await }).await?.game;
        game.ok_or(Error::Malformed("AlterGame returned no game"))
    }

    /// Drops a game and all its data.
    pub async fn drop_game(&self, name: &str) -> Result<()> {
        let request = admin::DropGameRequest { name: name.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.drop_game(request).await }).await.map(|_| ())
    }

    /// Erases a player's state and events, and returns a receipt that lists each location of the player's data.
    pub async fn forget_player(&self, game: &str, player_id: &str) -> Result<admin::ForgetPlayerResponse> {
        let request =
            admin::ForgetPlayerRequest { game: game.to_owned(), player_id: player_id.to_owned(), ..Default::default() };
        self.admin(&request, |mut admin, request| async move { admin.forget_player(request).await }).await
    }

    /// Lists the holders on the connected node whose files may still have data of forgotten players.
    pub async fn list_erasures(&self, game: &str) -> Result<admin::ListErasuresResponse> {
        self.list_erasures_of(game, "").await
    }

    /// Like [`Self::list_erasures`], for one player. An empty id stands for all.
    pub async fn list_erasures_of(&self, game: &str, player_id: &str) -> Result<admin::ListErasuresResponse> {
        let request = admin::ListErasuresRequest { game: game.to_owned(), player_id: player_id.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.list_erasures(request).await }).await
    }

    /// Lists a game's rollups and their materialization progress on the connected node.
    pub async fn list_rollups(&self, game: &str) -> Result<admin::ListRollupsResponse> {
        let request = admin::ListRollupsRequest { game: game.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.list_rollups(request).await }).await
    }

    /// Compares a rollup table with the raw events. This reads every event in the time range.
    pub async fn verify_rollup(&self, request: admin::VerifyRollupRequest) -> Result<admin::VerifyRollupResponse> {
        self.admin(&request, |mut admin, request| async move { admin.verify_rollup(request).await }).await
    }

    /// Declares the type of a property. The kind `ANY` removes the declaration.
    pub async fn declare_property(&self, game: &str, property: PropertyDefinition) -> Result<()> {
        let request = admin::DeclarePropertyRequest { game: game.to_owned(), property: Some(property) };
        self.admin(&request, |mut admin, request| async move { admin.declare_property(request).await })
            .await
            .map(|_| ())
    }

    /// Creates the index on an event property if `is_indexed`, and otherwise drops it. Safe to repeat.
    ///
    /// The existing events are indexed in the background. [`Self::list_property_indexes`] reports that progress.
    pub async fn set_property_index(
        &self,
        game: &str,
        property: &str,
        is_indexed: bool,
    ) -> Result<admin::SetPropertyIndexResponse> {
        let request =
            admin::SetPropertyIndexRequest { game: game.to_owned(), property: property.to_owned(), drop: !is_indexed };
        self.admin(&request, |mut admin, request| async move { admin.set_property_index(request).await }).await
    }

    /// Lists a game's indexes on event properties with their state.
    pub async fn list_property_indexes(&self, game: &str) -> Result<Vec<admin::PropertyIndexStatus>> {
        let request = admin::ListPropertyIndexesRequest { game: game.to_owned() };
        let listed =
            self.admin(&request, |mut admin, request| async move { admin.list_property_indexes(request).await });
        Ok(listed.await?.indexes)
    }

    /// Lists a game's event properties with their value counts by type.
    pub async fn list_properties(&self, game: &str) -> Result<admin::ListPropertiesResponse> {
        let request = admin::ListPropertiesRequest { game: game.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.list_properties(request).await }).await
    }

    /// Declares a column family or replaces its declaration.
    pub async fn define_family(&self, game: &str, family: FamilyDefinition) -> Result<FamilyDefinition> {
        let request = admin::DefineFamilyRequest { game: game.to_owned(), family: Some(family) };
        let family =
            self.admin(&request, |mut admin, request| async move { admin.define_family(request).await }).await?.family;
        family.ok_or(Error::Malformed("DefineFamily returned no family"))
    }

    /// Lists a game's declared families, sorted by name.
    pub async fn list_families(&self, game: &str) -> Result<Vec<FamilyDefinition>> {
        let request = admin::ListFamiliesRequest { game: game.to_owned() };
        Ok(self.admin(&request, |mut admin, request| async move { admin.list_families(request).await }).await?.families)
    }

    /// Drops a family's declaration but keeps its cells.
    pub async fn drop_family(&self, game: &str, name: &str) -> Result<()> {
        let request = admin::DropFamilyRequest { game: game.to_owned(), name: name.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.drop_family(request).await }).await.map(|_| ())
    }

    /// Creates a SQL user or changes the user's password. `verifier` is the password's SCRAM-SHA-256 verifier.
    pub async fn set_user(&self, name: &str, verifier: &str) -> Result<()> {
        self.put_user(name, verifier, false).await
    }

    /// Like [`Self::set_user`], and gives the user the operator role.
    pub async fn set_operator(&self, name: &str, verifier: &str) -> Result<()> {
        self.put_user(name, verifier, true).await
    }

    async fn put_user(&self, name: &str, verifier: &str, is_operator: bool) -> Result<()> {
        let request = admin::SetUserRequest { name: name.to_owned(), verifier: verifier.to_owned(), is_operator };
        self.admin(&request, |mut admin, request| async move { admin.set_user(request).await }).await.map(|_| ())
    }

    /// Lists the names of all SQL users.
    pub async fn list_users(&self) -> Result<Vec<String>> {
        let request = admin::ListUsersRequest {};
        Ok(self.admin(&request, |mut admin, request| async move { admin.list_users(request).await }).await?.names)
    }

    /// Drops a SQL user.
    pub async fn drop_user(&self, name: &str) -> Result<()> {
        let request = admin::DropUserRequest { name: name.to_owned() };
        self.admin(&request, |mut admin, request| async move { admin.drop_user(request).await }).await.map(|_| ())
    }

    /// Returns the status of the connected node and of the cluster.
    pub async fn status(&self) -> Result<admin::StatusResponse> {
        self.admin(&admin::StatusRequest::default(), |mut admin, request| async move { admin.status(request).await })
            .await
    }

    /// Returns the connected node's problems. It should not receive traffic unless all of them are advisory.
    pub async fn readiness(&self) -> Result<Vec<admin::ReadinessProblem>> {
        let request = admin::ReadinessRequest {};
        Ok(self.admin(&request, |mut admin, request| async move { admin.readiness(request).await }).await?.problems)
    }

    /// Makes the connected node ready although it has not caught up since its start. Returns what it was waiting for.
    pub async fn skip_catch_up(&self) -> Result<String> {
        let request = admin::SkipCatchUpRequest {};
        Ok(self.admin(&request, |mut admin, request| async move { admin.skip_catch_up(request).await }).await?.skipped)
    }

    /// Returns the checksum of each shard of a game.
    pub async fn checksum(&self, game: &str) -> Result<Vec<admin::ShardChecksum>> {
        let request = admin::ChecksumRequest { game: game.to_owned(), local: false };
        Ok(self.admin(&request, |mut admin, request| async move { admin.checksum(request).await }).await?.shards)
    }

    /// Returns the checksums of the connected node's replicas of a game, each at its own applied index.
    pub async fn local_checksum(&self, game: &str) -> Result<Vec<admin::ShardChecksum>> {
        let request = admin::ChecksumRequest { game: game.to_owned(), local: true };
        Ok(self.admin(&request, |mut admin, request| async move { admin.checksum(request).await }).await?.shards)
    }

    /// Returns the progress of a manual compaction on the connected node, after starting one if `begin` is set.
    pub async fn compact(&self, game: &str, begin: bool) -> Result<admin::CompactResponse> {
        let request = admin::CompactRequest { game: game.to_owned(), begin };
        self.admin(&request, |mut admin, request| async move { admin.compact(request).await }).await
    }

    /// Starts a leadership transfer to node `to`. The connected node must lead the shard. Poll [`Client::topology`] for
    /// the result.
    pub async fn transfer_leader(&self, shard: u64, to: u64) -> Result<()> {
        let request = admin::TransferLeaderRequest { shard, to };
        self.admin(&request, |mut admin, request| async move { admin.transfer_leader(request).await }).await.map(|_| ())
    }

    /// Starts moving a shard's replicas to `nodes`. Poll [`Client::status`] for completion.
    pub async fn set_replicas(&self, shard: u64, nodes: Vec<u64>) -> Result<()> {
        let request = admin::SetReplicasRequest { shard, nodes };
        self.admin(&request, |mut admin, request| async move { admin.set_replicas(request).await }).await.map(|_| ())
    }

    /// Starts splitting a shard at the token `start`, or in the middle of its data. Poll [`Client::status`] for
    /// completion.
    ///
    /// The connected node must have a replica of the shard. Returns the new shard's id (0 for a dry run) and its first
    /// token.
    pub async fn split_shard(&self, shard: u64, start: Option<u64>, dry_run: bool) -> Result<(u64, u64)> {
        let request = admin::SplitShardRequest { shard, start, dry_run };
        let split = self.admin(&request, |mut admin, request| async move { admin.split_shard(request).await }).await?;
        Ok((split.child, split.start))
    }

    /// Cancels a split that has not completed.
    pub async fn cancel_split(&self, shard: u64) -> Result<()> {
        let request = admin::CancelSplitRequest { shard };
        self.admin(&request, |mut admin, request| async move { admin.cancel_split(request).await }).await.map(|_| ())
    }

    /// Starts moving `shard` into the Raft group of the shard `into`. Poll [`Client::status`] for completion.
    pub async fn merge_shard(&self, shard: u64, into: u64) -> Result<()> {
        let request = admin::MergeShardRequest { shard, into };
        self.admin(&request, |mut admin, request| async move { admin.merge_shard(request).await }).await.map(|_| ())
    }

    /// Cancels a merge that has not completed.
    pub async fn cancel_merge(&self, shard: u64) -> Result<()> {
        let request = admin::CancelMergeRequest { shard };
        self.admin(&request, |mut admin, request| async move { admin.cancel_merge(request).await }).await.map(|_| ())
    }

    /// Marks a node as active, draining or removed.
    pub async fn set_node_state(&self, node: u64, state: NodeState) -> Result<()> {
        let request = admin::SetNodeStateRequest { node, state: state.into() };
        self.admin(&request, |mut admin, request| async move { admin.set_node_state(request).await }).await.map(|_| ())
    }

    /// Returns the node addresses, and the token range, leader and replicas of every shard.
    pub async fn topology(&self) -> Result<admin::TopologyResponse> {
        self.admin(&admin::TopologyRequest {}, |mut admin, request| async move { admin.topology(request).await }).await
    }

    /// Initializes a cluster from the nodes in the connected node's `--join` list. This is idempotent.
    pub async fn init_cluster(&self) -> Result<admin::InitClusterResponse> {
        self.admin(&admin::InitClusterRequest {}, |mut admin, request| async move { admin.init_cluster(request).await })
            .await
    }

    /// Raises the cluster version to the newest one that the connected node supports. This is idempotent.
    ///
    /// Afterwards, older binaries cannot run in the cluster. Fails unless every node is reachable and upgraded.
    pub async fn upgrade_cluster(&self) -> Result<admin::UpgradeClusterResponse> {
        self.upgrade_cluster_with(admin::UpgradeClusterRequest::default()).await
    }

    /// Like [`Self::upgrade_cluster`], with the confirmations that some clusters need.
    pub async fn upgrade_cluster_with(
        &self,
        request: admin::UpgradeClusterRequest,
    ) -> Result<admin::UpgradeClusterResponse> {
        self.admin(&request, |mut admin, request| async move { admin.upgrade_cluster(request).await }).await
    }

    /// Confirms that the connected node's clock is right after a jump or a long downtime. Returns the time in Unix
    /// milliseconds.
    pub async fn confirm_clock(&self) -> Result<u64> {
        let request = admin::ConfirmClockRequest {};
        Ok(self.admin(&request, |mut admin, request| async move { admin.confirm_clock(request).await }).await?.time_ms)
    }

    /// Appends a batch of events.
    ///
    /// If `request.producer` is set, retries are deduplicated. Otherwise the batch is retried only if no part of it can
    /// have been stored.
    pub async fn append(&self, request: data::AppendRequest) -> Result<Stored> {
        let repeat = if request.producer.is_some() { Repeat::Always } else { Repeat::IfNotDone };
        // Without deduplication, resending the batch for one failed part would duplicate the other parts.
        producer::stored(&self.append_batch(&request, repeat).await?)
    }

    /// Sends a batch and retries it according to `repeat`. An idempotent batch is retried until every part is stored or
    /// rejected. Any batch is retried if all its parts failed transiently, because nothing was stored.
    pub(crate) async fn append_batch(
        &self,
        request: &data::AppendRequest,
        repeat: Repeat,
    ) -> Result<data::AppendResponse> {
        // The leader of the first event's shard forwards the parts of the other shards.
        let player = request.events.first().map(|event| event.player_id.as_str());
        let to = player.map_or(To::Anyone, |player| To::LeaderOf { game: &request.game, player });
        let once = |addr: String| async move {
            match self.call(&addr, call::Request::Append(request.clone())).await? {
                call_answer::Result::Append(response) => producer::decided(response, repeat),
                _ => Err(Error::Malformed("expected an Append result")),
            }
        };
        self.write_with(to, repeat, once, Error::after_uncertain_attempt).await
    }

    /// Atomically changes one player's state and stores the request's events. The inner error is a rejection, such as a
    /// failed precondition, and means that nothing changed.
    ///
    /// Without a producer, the request is retried only if it definitely had no effect. With one, the rejections
    /// `PRODUCER_FENCED` and `PRODUCER_EXPIRED` describe only the last attempt (see [`Producer`]).
    pub async fn mutate(&self, request: data::MutateRequest) -> Result<Result<Mutated, Rejection>> {
        let repeat = if request.producer.is_some() { Repeat::Always } else { Repeat::IfNotDone };
        let to = To::LeaderOf { game: &request.game, player: &request.player_id };
        let request = &request;
        let once = |addr: String| async move {
            match self.call(&addr, call::Request::Mutate(request.clone())).await? {
                call_answer::Result::Mutate(response) => Ok(response.result),
                _ => Err(Error::Malformed("expected a Mutate result")),
            }
        };
        match self.write_with(to, repeat, once, Error::after_uncertain_attempt).await? {
            Some(mutate_response::Result::Mutated(mutated)) => Ok(Ok(mutated)),
            Some(mutate_response::Result::Rejected(rejection)) => Ok(Err(rejection)),
            None => Err(Error::Malformed("Mutate returned no result")),
        }
    }

    /// Reads the selected cells of a player. The read is linearizable.
    pub async fn get(&self, request: data::GetRequest) -> Result<Vec<Cell>> {
        Ok(self.get_page(request).await?.cells)
    }

    /// Reads the same cells of several players, in request order. The read sees all players at one instant.
    pub async fn get_many(&self, request: data::GetManyRequest) -> Result<Vec<data::PlayerCells>> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.get_many(request).await };
        Ok(self.call_data(To::Anyone, Repeat::Always, &request, rpc).await?.players)
    }

    /// Reads a leaderboard at one instant.
    pub async fn read_leaderboard(
        &self,
        request: data::ReadLeaderboardRequest,
    ) -> Result<data::ReadLeaderboardResponse> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.read_leaderboard(request).await };
        self.call_data(To::Anyone, Repeat::Always, &request, rpc).await
    }

    /// Streams one player's events in time order.
    pub async fn scan_player(
        &self,
        request: data::ScanPlayerRequest,
    ) -> Result<impl Stream<Item = Result<data::ScanResponse>> + use<>> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.scan_player(request).await };
        let to = To::LeaderOf { game: &request.game, player: &request.player_id };
        Ok(self.call_data(to, Repeat::Always, &request, rpc).await?.map_err(Error::from))
    }

    /// Streams all data about one player: cells with their retained versions, then events in time order, then the
    /// rollup rows that name the player.
    pub async fn export_player(
        &self,
        request: data::ExportPlayerRequest,
    ) -> Result<impl Stream<Item = Result<data::ScanResponse>> + use<>> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.export_player(request).await };
        let to = To::LeaderOf { game: &request.game, player: &request.player_id };
        Ok(self.call_data(to, Repeat::Always, &request, rpc).await?.map_err(Error::from))
    }

    /// Streams the current cells of all players and entities of a game, at one instant.
    pub async fn export_state(
        &self,
        request: data::ExportStateRequest,
    ) -> Result<impl Stream<Item = Result<data::ScanResponse>> + use<>> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.export_state(request).await };
        Ok(self.call_data(To::Anyone, Repeat::Always, &request, rpc).await?.map_err(Error::from))
    }

    /// Streams a game's events shard by shard in sequence order, or in the reverse order.
    pub async fn scan_game(
        &self,
        request: data::ScanGameRequest,
    ) -> Result<impl Stream<Item = Result<data::ScanResponse>> + use<>> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.scan_game(request).await };
        Ok(self.call_data(To::Anyone, Repeat::Always, &request, rpc).await?.map_err(Error::from))
    }

    /// Streams events as they are stored, in sequence order within each shard. The first response contains the start
    /// position of each shard.
    pub async fn tail(
        &self,
        request: data::TailRequest,
    ) -> Result<impl Stream<Item = Result<data::ScanResponse>> + use<>> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.tail(request).await };
        Ok(self.call_data(To::Anyone, Repeat::Always, &request, rpc).await?.map_err(Error::from))
    }

    /// Streams a rollup table: first its current buckets, then each bucket again within a second of a change.
    pub async fn watch_rollup(
        &self,
        request: data::WatchRollupRequest,
    ) -> Result<impl Stream<Item = Result<data::RollupBucket>> + use<>> {
        let rpc = |mut data: DataClient<Pool>, request| async move { data.watch_rollup(request).await };
        Ok(self.call_data(To::Anyone, Repeat::Always, &request, rpc).await?.map_err(Error::from))
    }

    /// Registers a producer and returns the registration timestamp. A named source always gets its first timestamp (see
    /// [`Producer::register`]).
    pub async fn register_producer(&self, game: &str, producer_id: &str) -> Result<Hlc> {
        let request = data::RegisterProducerRequest { game: game.to_owned(), producer_id: producer_id.to_owned() };
        let rpc = |mut data: DataClient<Pool>, request| async move { data.register_producer(request).await };
        Ok(Hlc(self.call_data(To::Anyone, Repeat::Always, &request, rpc).await?.registered_at))
    }

    /// Lists the ids of the registered producers in a group. The group of an imported file is `file:NAME`.
    pub async fn list_producers(&self, game: &str, group: &str) -> Result<Vec<String>> {
        let request = data::ListProducersRequest { game: game.to_owned(), group: group.to_owned() };
        let rpc = |mut data: DataClient<Pool>, request| async move { data.list_producers(request).await };
        Ok(self.call_data(To::Anyone, Repeat::Always, &request, rpc).await?.producer_ids)
    }
}

/// Awaits a gRPC call for at most [`CALL_TIMEOUT`].
pub(crate) async fn call<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    within_timeout(async { Ok(call.await?.into_inner()) }).await
}

async fn within_timeout<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    let late =
        || Error::Status { code: Code::DeadlineExceeded, message: format!("no response within {CALL_TIMEOUT:?}") };
    tokio::time::timeout(CALL_TIMEOUT, call).await.unwrap_or_else(|_| Err(late()))
}
