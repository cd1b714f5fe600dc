//! Runs a request on this node, or forwards it to a node that has the replicas that it reads.
//!
//! Writes need no routing here: [`crate::Dispatcher`] sends each command to the leader of its Raft group. Results are
//! [`Status`] values because a forwarded request fails with the other node's status.

use std::{error::Error, sync::Arc, time::Duration};

use galoo_proto::{
    NodeId, ShardId, Token, TokenRange,
    admin::{
        ChecksumRequest, ChecksumResponse, ForgetPlayerRequest, ForgetPlayerResponse, ShardChecksum, SplitShardRequest,
        admin_client::AdminClient,
    },
    data::{GetRequest, GetResponse, ListProducersRequest, ListProducersResponse, data_client::DataClient},
    streams::ChannelPool,
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status, transport::Channel};

use crate::{
    Node, NodeHandle,
    trace::{Phase, Span},
    transport::{Peer, was_forwarded},
};

/// The delay before the first retry of a forwarded read. It doubles with each further one.
const RELAY_DELAY: Duration = Duration::from_millis(10);
/// Maximum retries of a forwarded read. Their delays total 2.5 s, which covers an election.
const RELAY_RETRIES_MAX: u32 = 8;
/// No retry starts after this long. It exceeds the time in which the connection to a frozen node is closed.
const RELAY_TIME_MAX: Duration = Duration::from_secs(10);

/// The replicas that a request reads.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// The shard of a player, given as the game and the player's id.
    Player(&'a str, &'a str),
    /// One shard.
    Shard(ShardId),
    /// All shards of a game. Unless another node has them all, the request runs here and reads some of them remotely.
    Game(&'a str),
}

impl Scope<'_> {
    /// Returns the node to forward to, or `None` if the request runs on this one.
    pub(crate) async fn target(self, node: &Node, context: RequestContext) -> Result<Option<Arc<Peer>>, Status> {
        let peer = match self {
            Self::Game(_) if context.is_forwarded => None,
            Self::Game(game) => node.reads().forward_target_of_game(game).await?,
            Self::Player(game, player) => node.reads().forward_target_of(game, player).await?,
            Self::Shard(shard) => node.dispatcher().forward_target(shard)?,
        };
        match peer {
            // The sender's routing is stale. Forwarding again could loop, so the sender retries.
            Some(_) if context.is_forwarded => {
                Err(Status::unavailable("the requested replica is not on this node yet"))
            }
            peer => Ok(peer),
        }
    }

    /// Forwards a read with `call`, to another replica if the first fails. Returns `None` if it must run on this node.
    pub(crate) async fn relay<T: Clone, R, F: Future<Output = Result<Response<R>, Status>>>(
        self,
        node: &Node,
        context: RequestContext,
        request: &T,
        call: impl Fn(Arc<Peer>, Request<T>) -> F,
    ) -> Result<Option<R>, Status> {
        let Some(mut peer) = self.target(node, context).await? else { return Ok(None) };
        // Boxed, so that a local read has a small future.
        Box::pin(async move {
            let _span = Span::begin(Phase::Forwarding);
            let began = Instant::now();
            let mut retries = 0;
            loop {
                let status = match call(peer.clone(), peer.request(request.clone())).await {
                    Ok(response) => return Ok(Some(response.into_inner())),
                    Err(status) => status,
                };
                // A status with a source comes from the connection. Any other is the peer's verdict on the request.
                let is_verdict = status.source().is_none() && status.code() != Code::Unavailable;
                if is_verdict {
                    return Err(status);
                }
                if retries == RELAY_RETRIES_MAX || began.elapsed() > RELAY_TIME_MAX {
                    return Err(if status.source().is_some() { Status::unavailable(status.message()) } else { status });
                }

                node.dispatcher().forget_leader(peer.id());
                sleep(RELAY_DELAY * 2_u32.pow(retries)).await;
                retries += 1;
                let Some(next) = self.target(node, context).await? else { return Ok(None) };
                peer = next;
            }
        })
        .await
    }
}

/// The properties of a request besides its message. The default describes a client's request.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestContext {
    /// Another node forwarded the request. It is not forwarded again, so stale routing cannot cause a loop.
    pub is_forwarded: bool,
}

impl RequestContext {
    /// Reads the context from the metadata of a gRPC request.
    pub fn of<T>(request: &Request<T>) -> Self {
        Self { is_forwarded: was_forwarded(request.metadata()) }
    }
}

/// Where a client should send its further requests for a player.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// This node.
    pub node: NodeId,
    /// The presumed leader of the player's shard.
    pub leader: NodeId,
    /// The tokens of that shard.
    pub tokens: TokenRange,
}

/// The entry point of the protocols. Every call fails with `UNAVAILABLE` until the node serves clients.
#[derive(Clone)]
pub struct Service(Arc<NodeHandle>);

impl Service {
    /// Wraps a node that may not have started yet.
    pub fn new(node_handle: Arc<NodeHandle>) -> Self {
        Self(node_handle)
    }

    /// Returns the node's lifecycle state.
    pub fn node_handle(&self) -> &Arc<NodeHandle> {
        &self.0
    }

    /// Returns the node, for operations that need no routing.
    pub fn node(&self) -> Result<&Arc<Node>, Status> {
        self.0.node()
    }

    /// Returns the route of a player, unless the cluster has only this node or the leader is unknown.
    pub fn route_of(&self, game: &str, player: &str) -> Option<Route> {
        let node = self.node().ok()?;
        node.local().meta_watch().borrow().nodes().nth(1)?;
        let (shard, tokens) = node.local().router().game(game)?.shards.find(Token::of(player));
        let leader = node.dispatcher().presumed_leader(node.local().group(shard))?;
        Some(Route { node: node.identity().node(), leader, tokens })
    }

    /// Reads cells of one player.
    pub async fn get(&self, context: RequestContext, request: GetRequest) -> Result<GetResponse, Status> {
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.get(request).await };
        if let Some(response) =
            Scope::Player(&request.game, &request.player_id).relay(self.node()?, context, &request, call).await?
        {
            return Ok(response);
        }
        Ok(self.node()?.reads().get_page(&request).await?)
    }

    /// Lists the registered producers of a producer group.
    pub async fn list_producers(
        &self,
        context: RequestContext,
        request: ListProducersRequest,
    ) -> Result<ListProducersResponse, Status> {
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.list_producers(request).await };
        if let Some(response) =
            Scope::Player(&request.game, &request.group).relay(self.node()?, context, &request, call).await?
        {
            return Ok(response);
        }
        Ok(ListProducersResponse {
            producer_ids: self.node()?.reads().list_producers(&request.game, &request.group).await?,
        })
    }

    /// Erases one id. Runs on a replica of its shard, which counts the erased data for the receipt.
    pub(super) async fn forget_id(
        &self,
        context: RequestContext,
        request: ForgetPlayerRequest,
    ) -> Result<ForgetPlayerResponse, Status> {
        if let Some(peer) = Scope::Player(&request.game, &request.player_id).target(self.node()?, context).await? {
            return Ok(admin_client(&peer)?.forget_player(peer.request(request)).await?.into_inner());
        }
        Ok(self.node()?.writes().forget_id(&request.game, &request.player_id, request.refuses_alias).await?)
    }

    /// Returns the token that halves a shard's data. Runs on a replica of the shard.
    pub async fn split_point(&self, context: RequestContext, shard: ShardId) -> Result<Token, Status> {
        match Scope::Shard(shard).target(self.node()?, context).await? {
            None => Ok(self.node()?.placement().find_split_token(shard).await?),
            Some(peer) => {
                // A dry run returns the split point without splitting.
                let request = SplitShardRequest { shard: shard.0, start: None, dry_run: true };
                Ok(Token(admin_client(&peer)?.split_shard(peer.request(request)).await?.into_inner().start))
            }
        }
    }

    /// Computes the checksum of each shard of a game, or only of this node's replicas if the request sets `local`.
    pub async fn checksum(
        &self,
        context: RequestContext,
        request: ChecksumRequest,
    ) -> Result<ChecksumResponse, Status> {
        let node = self.node()?;
        let checksums = if request.local {
            node.reads().local_checksums(&request.game).await?
        } else if let Some(peer) = Scope::Game(&request.game).target(node, context).await? {
            return Ok(admin_client(&peer)?.checksum(peer.request(request)).await?.into_inner());
        } else {
            node.reads().checksums(&request.game).await?
        };

        let shards = checksums.into_iter().map(|(shard, sum)| ShardChecksum {
            shard: shard.0,
            applied: sum.applied,
            checksum: sum.sum,
            events: sum.events,
        });
        Ok(ChecksumResponse { shards: shards.collect() })
    }
}

pub(crate) fn data_client(peer: &Peer) -> Result<DataClient<ChannelPool>, Status> {
    peer.data().map_err(|error| Status::unavailable(error.to_string()))
}

pub(crate) fn admin_client(peer: &Peer) -> Result<AdminClient<Channel>, Status> {
    peer.channel().map(AdminClient::new).map_err(|error| Status::unavailable(error.to_string()))
}
