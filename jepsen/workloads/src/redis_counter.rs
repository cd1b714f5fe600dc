//! Clients send `INCR` and `GET` for shared keys to different Redis listeners.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use galoo_checkers::{Anomaly, counter, history::Operation};

use crate::{Definition, Failure, Process, Requirement, Target, Workload, redis_session::RedisSession};

pub(crate) const DEFINITION: Definition = Definition {
    name: "redis-counter",
    summary: "Redis INCR and GET are linearizable, and no increment is lost or applied twice",
    requires: Requirement::Redis,
    stores_events: false,
    clients: 64,
    essential: &["increment", "read"],
    create: || Box::new(Counters),
};

/// The number of counters, before [`Target::scale_keys`].
const KEYS: u64 = 8;

struct Counters;

#[async_trait]
impl Workload for Counters {
    async fn setup(&self, target: &Target) -> Result<()> {
        // The first command also creates the listeners' game, which must happen before the faults begin.
        self.teardown(target).await
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let mut client = RedisSession::new(target, process.id);
        while process.proceed().await {
            let (f, command) = *process.rng.pick(&[("increment", "INCR"), ("read", "GET")]);
            let key = process.rng.next_below(target.scale_keys(KEYS));
            let _ = process.call(f, key, send(&mut client, command, key)).await;
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let next_listener = process.rng.next_below(target.redis.len() as u64) as usize;
        let mut client = RedisSession::new(target, next_listener);
        for key in 0..target.scale_keys(KEYS) {
            process.call("read", key, send(&mut client, "GET", key)).await.map_err(Failure::into_error)?;
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        counter::check(history)
    }

    async fn teardown(&self, target: &Target) -> Result<()> {
        ensure!(!target.redis.is_empty(), "the workload needs the address of a Redis listener");
        let mut client = RedisSession::new(target, 0);
        for key in 0..target.scale_keys(KEYS) {
            while let Err(failure) = send(&mut client, "DEL", key).await {
                // A deletion with an unknown outcome could still reset a counter, so it is not retried.
                if matches!(failure, Failure::Unknown(_)) || client.next_listener >= target.redis.len() {
                    return Err(failure.into_error());
                }
            }
        }
        Ok(())
    }
}

/// Sends a command once and returns its integer result, or 0 for an absent key.
async fn send(client: &mut RedisSession<'_>, command: &str, key: u64) -> Result<i64, Failure> {
    let key = format!("{}-counter-{key}", client.target.game);
    Ok(client.query::<Option<i64>>(redis::cmd(command).arg(key)).await?.unwrap_or(0))
}
