//! The cluster under test, as its clients see it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Result, anyhow};
use galoo_client::Client;
use galoo_proto::{
    data::MutateRequest,
    value::{Mutation, mutation::Change},
};
use tokio::sync::OnceCell;

use crate::Credentials;

/// The family of the cells that the runner writes to measure availability. Their players have no events or other cells.
pub const PROBE_FAMILY: &str = "probe";

/// The time for which the client library retries a request. It is below the timeout of an operation.
const RETRY_DEADLINE: Duration = Duration::from_secs(3);
/// The number of clients for which a workload's own count of keys is chosen.
const CLIENTS_PER_KEY_SET: u64 = 6;

/// The addresses of one node.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The gRPC address.
    pub grpc: String,
    /// The Postgres address.
    pub pg: String,
}

/// The addresses of a cluster and the names that a run may use in it.
#[derive(Clone)]
pub struct Target {
    /// The nodes. Any of them may be down.
    pub nodes: Vec<Endpoint>,
    /// The Kafka listeners.
    pub kafka: Vec<String>,
    /// The Redis listeners.
    pub redis: Vec<String>,
    /// The run's game. The names of the run's other games, topics, consumer groups and Redis keys start with it.
    pub game: String,
    /// An empty directory, which the nodes of a cluster that the runner owns can also use.
    pub scratch: PathBuf,
    /// Present if the cluster runs in secure mode.
    pub credentials: Option<Credentials>,
    /// The number of concurrent clients.
    pub clients: u8,
    /// The seed of the run.
    pub seed: u64,
    /// The kinds of step of the workload `game`, or with `no-` those that it omits. If empty, it has all.
    pub steps: Vec<String>,
    /// The handles that [`Target::shared_client`] has connected, by their first node. Start with the default.
    pub shared_clients: Arc<[OnceCell<Client>; 5]>,
}

impl Target {
    /// Connects the client library with the addresses of all nodes, starting at node `first` modulo their number.
    pub async fn client(&self, first: usize) -> galoo_client::Result<Client> {
        let mut addresses: Vec<_> = self.nodes.iter().map(|node| node.grpc.as_str()).collect();
        addresses.rotate_left(first % self.nodes.len());
        Ok(self.connect(&addresses.join(",")).await?.with_deadline(RETRY_DEADLINE))
    }

    /// Like [`Target::client`], but callers with the same first node share connections, as the tasks of a backend do.
    /// The library batches their concurrent calls.
    pub async fn shared_client(&self, first: usize) -> galoo_client::Result<Client> {
        let node = first % self.nodes.len().min(self.shared_clients.len());
        self.shared_clients[node].get_or_try_init(|| Box::pin(self.client(node))).await.cloned()
    }

    /// Scales a number of keys with the clients, so that the contention for a key and the cost of its check stay level.
    pub fn scale_keys(&self, keys: u64) -> u64 {
        keys * u64::from(self.clients).div_ceil(CLIENTS_PER_KEY_SET)
    }

    /// Connects the client library with `addresses`.
    pub async fn connect(&self, addresses: &str) -> galoo_client::Result<Client> {
        let options = self.credentials.as_ref().map(Credentials::connect_options);
        Client::connect_with(addresses, options.unwrap_or_default()).await
    }

    /// Returns the `query.copy_folder` of a cluster that the runner owns.
    pub fn copy_dir(&self) -> PathBuf {
        self.scratch.join("copies")
    }

    /// Makes a write to the game that no checker sees.
    pub async fn write_probe(&self, client: &Client) -> Result<()> {
        let (family, qualifier) = (PROBE_FAMILY.to_owned(), "count".to_owned());
        let mutations = vec![Mutation { family, qualifier, change: Some(Change::Increment(1)), ..Default::default() }];
        let (game, player_id) = (self.game.clone(), "probe".to_owned());
        let result = client.mutate(MutateRequest { game, player_id, mutations, ..Default::default() }).await?;
        result.map(drop).map_err(|rejection| anyhow!("{rejection:?}"))
    }

    /// Opens a SQL session in `game` on node `node` modulo the number of nodes.
    pub async fn sql(&self, node: usize, game: &str) -> Result<tokio_postgres::Client> {
        let address = &self.nodes[node % self.nodes.len()].pg;
        if let Some(credentials) = &self.credentials {
            return credentials.sql(address, game).await;
        }
        let url = format!("postgres://galoo@{address}/{game}");
        let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}
