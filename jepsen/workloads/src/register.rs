//! Reads, writes and compare-and-set operations on one cell per player.
//!
//! Half of the clients use the client library, which avoids a failing node. The others send unary gRPC requests to one
//! node whatever happens to it, so that a deposed leader keeps receiving reads.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{
    Anomaly,
    history::Operation,
    registers::{self, Input},
};
use galoo_client::NodeChannel;
use galoo_proto::{
    command::Rejection,
    data::{GetRequest, MutateRequest, data_client::DataClient, mutate_response},
};
use tonic::Status;

use crate::{Definition, Failure, Process, Requirement, Target, Workload, cell, session::Session};

pub(crate) const DEFINITION: Definition = Definition {
    name: "register",
    summary: "Reads, writes and compare-and-set operations on one player are linearizable",
    requires: Requirement::None,
    stores_events: false,
    clients: 64,
    essential: &["read", "write", "cas"],
    create: || Box::new(Registers::default()),
};

/// The number of keys in use at one time, before [`Target::scale_keys`].
const KEYS: u64 = 8;
/// The mean number of operations on a key before all keys are replaced, which bounds the checker's search.
const OPERATIONS_PER_KEY: u64 = 200;
/// A short timeout lets a client of an isolated node try several shards during one fault.
const PINNED_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Registers {
    /// The number of operations that have begun. A write stores its own number, so values are unique.
    begun: AtomicU64,
}

#[async_trait]
impl Workload for Registers {
    async fn setup(&self, _target: &Target) -> Result<()> {
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let node = process.id / 2 % target.nodes.len();
        // No fault has begun yet, so only a node of an existing cluster can be down.
        let pinned = if process.id % 2 == 1 { Route::pin(target, node).await } else { None };
        let mut route = pinned.unwrap_or_else(|| Route::Library(Box::new(Session::new(target, node))));
        let keys = target.scale_keys(KEYS);
        let (mut key, mut last_value) = (0, None);
        while process.proceed().await {
            let number = self.begun.fetch_add(1, Ordering::Relaxed);
            let f = *process.rng.pick(&["read", "read", "write", "cas"]);
            // A compare-and-set uses the previous operation's key and value, so that it often succeeds.
            if f != "cas" {
                key = number / (OPERATIONS_PER_KEY * keys) * keys + process.rng.next_below(keys);
            }
            let input =
                Input { key, from: last_value.filter(|_| f == "cas"), to: (f != "read").then_some(number as i64) };
            let result = match route {
                Route::Library(_) => process.call(f, input, route.run(&target.game, f, input)).await,
                Route::Pinned(_) => {
                    process.call_within(PINNED_TIMEOUT, f, input, route.run(&target.game, f, input)).await
                }
            };
            last_value = result.ok().and_then(|found| if found == input.from { input.to } else { found });
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut route = Route::Library(Box::new(Session::new(target, process.id)));
        let keys = target.scale_keys(KEYS);
        for key in 0..(self.begun.load(Ordering::Relaxed) / (OPERATIONS_PER_KEY * keys) + 1) * keys {
            let read = route.get(cell::get(&target.game, key));
            process.call("read", Input { key, from: None, to: None }, read).await.map_err(Failure::into_error)?;
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        registers::check(history)
    }
}

enum Route {
    Library(Box<Session>),
    Pinned(Box<DataClient<NodeChannel>>),
}

impl Route {
    /// Connects to one node with the run's credentials. Returns `None` if the node is unreachable.
    async fn pin(target: &Target, node: usize) -> Option<Self> {
        let client = target.connect(&target.nodes[node].grpc).await.ok()?;
        Some(Self::Pinned(Box::new(DataClient::new(client.channel().ok()?))))
    }

    /// Returns the value that a read or a compare-and-set found, or `None` for a write.
    async fn run(&mut self, game: &str, f: &str, Input { key, from, to }: Input) -> Result<Option<i64>, Failure> {
        let request = match to {
            None => return self.get(cell::get(game, key)).await,
            Some(to) if f == "cas" => cell::compare_and_set(game, key, from, to),
            Some(to) => cell::put(game, key, to),
        };
        self.mutate(request).await?.map_or(Ok(from), cell::found)
    }

    async fn get(&mut self, request: GetRequest) -> Result<Option<i64>, Failure> {
        let mut cells = match self {
            Self::Library(session) => session.client().await?.get(request).await.map_err(Failure::of_client)?,
            Self::Pinned(node) => node.get(request).await.map_err(failure)?.into_inner().cells,
        };
        Ok(cells.pop().and_then(|found| cell::decode(found.value)))
    }

    async fn mutate(&mut self, request: MutateRequest) -> Result<Option<Rejection>, Failure> {
        match self {
            Self::Library(session) => {
                Ok(session.client().await?.mutate(request).await.map_err(Failure::of_client)?.err())
            }
            Self::Pinned(node) => match node.mutate(request).await.map_err(failure)?.into_inner().result {
                Some(mutate_response::Result::Mutated(_)) => Ok(None),
                Some(mutate_response::Result::Rejected(rejection)) => Ok(Some(rejection)),
                None => Err(Failure::Unknown("Mutate returned no result".into())),
            },
        }
    }
}

fn failure(status: Status) -> Failure {
    Failure::of_client(status.into())
}
