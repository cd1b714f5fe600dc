//! Clients send `INCR` and `GET` for shared keys to different Redis listeners.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use galoo_checkers::{Anomaly, counter, history::Operation};
use redis::{AsyncConnectionConfig, RedisResult, aio::MultiplexedConnection};

use crate::{Definition, Failure, Process, Requirement, Target, Workload};

pub(crate) const DEFINITION: Definition = Definition {
    name: "redis-counter",
    summary: "Redis INCR and GET are linearizable, and no increment is lost or applied twice",
    requires: Requirement::Redis,
    essential: &["increment", "read"],
    create: || Box::new(Counters),
};

const KEYS: u64 = 8;

struct Counters;

#[async_trait]
impl Workload for Counters {
    async fn setup(&self, target: &Target) -> Result<()> {
        // The first command also creates the listeners' game, which must happen before the faults begin.
        self.teardown(target).await
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let mut client = Client { target, next_listener: process.id, connection: None };
        while process.proceed().await {
            let (f, command) = *process.rng.pick(&[("increment", "INCR"), ("read", "GET")]);
            let key = process.rng.next_below(KEYS);
            let _ = process.call(f, key, client.send(command, key)).await;
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let next_listener = process.rng.next_below(target.redis.len() as u64) as usize;
        let mut client = Client { target, next_listener, connection: None };
        for key in 0..KEYS {
            process.call("read", key, client.send("GET", key)).await.map_err(Failure::into_error)?;
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        counter::check(history)
    }

    async fn teardown(&self, target: &Target) -> Result<()> {
        ensure!(!target.redis.is_empty(), "the workload needs the address of a Redis listener");
        let mut client = Client { target, next_listener: 0, connection: None };
        for key in 0..KEYS {
            while let Err(failure) = client.send("DEL", key).await {
                // A deletion with an unknown outcome could still reset a counter, so it is not retried.
                if matches!(failure, Failure::Unknown(_)) || client.next_listener >= target.redis.len() {
                    return Err(failure.into_error());
                }
            }
        }
        Ok(())
    }
}

/// A connection that moves to the next listener after an error or a cancellation.
struct Client<'a> {
    target: &'a Target,
    next_listener: usize,
    connection: Option<MultiplexedConnection>,
}

impl Client<'_> {
    /// Sends a command once and returns its integer result, or 0 for an absent key.
    async fn send(&mut self, command: &str, key: u64) -> Result<i64, Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await.map_err(|error| Failure::Definite(error.to_string()))?,
        };
        let key = format!("{}-counter-{key}", self.target.game);
        let result: RedisResult<Option<i64>> = redis::cmd(command).arg(key).query_async(&mut connection).await;
        let value = result.map_err(|error| match error.code() {
            Some("TRYAGAIN" | "OOM" | "ERR") => Failure::Definite(error.to_string()),
            _ => Failure::Unknown(error.to_string()),
        })?;
        self.connection = Some(connection);
        Ok(value.unwrap_or(0))
    }

    async fn connect(&mut self) -> RedisResult<MultiplexedConnection> {
        let url = format!("redis://{}", self.target.redis[self.next_listener % self.target.redis.len()]);
        self.next_listener += 1;
        // The default timeout of 500 ms would hide the results of the node's retries during a failover.
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await
    }
}
