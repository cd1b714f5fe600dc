//! Clients send `SET`, `GET` and watched transactions for shared strings to different Redis listeners.
//!
//! A lone `SET` of an existing string takes a path of its own, which writes without reading.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use async_trait::async_trait;
use galoo_checkers::{
    Anomaly,
    history::Operation,
    registers::{self, Input},
};
use redis::cmd;

use crate::{Definition, Failure, Process, Requirement, Target, Workload, redis_session::RedisSession};

pub(crate) const DEFINITION: Definition = Definition {
    name: "redis-register",
    summary: "Redis SET, GET and transactions with WATCH are linearizable",
    requires: Requirement::Redis,
    stores_events: false,
    clients: 64,
    essential: &["read", "write", "cas"],
    create: || Box::new(Strings::default()),
};

/// The number of keys in use at one time, before [`Target::scale_keys`].
const KEYS: u64 = 8;
/// The mean number of operations on a key before all keys are replaced, which bounds the checker's search.
const OPERATIONS_PER_KEY: u64 = 200;

#[derive(Default)]
struct Strings {
    /// The number of operations that have begun. A write stores its own number, so values are unique.
    begun: AtomicU64,
}

/// Returns the name of a key. Two keys share a row, so that a command also conflicts with those on the other key.
fn name(target: &Target, key: u64) -> String {
    format!("{{{}-register-{}}}:k{}", target.game, key / 2, key % 2)
}

impl Strings {
    fn keys(&self, target: &Target) -> std::ops::Range<u64> {
        let keys = target.scale_keys(KEYS);
        0..(self.begun.load(Ordering::Relaxed) / (OPERATIONS_PER_KEY * keys) + 1) * keys
    }
}

#[async_trait]
impl Workload for Strings {
    async fn setup(&self, target: &Target) -> Result<()> {
        // The first command also creates the listeners' game, which must happen before the faults begin.
        self.teardown(target).await
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let mut session = RedisSession::new(target, process.id);
        let keys = target.scale_keys(KEYS);
        let mut key = 0;
        let mut last_value = None;
        while process.proceed().await {
            let number = self.begun.fetch_add(1, Ordering::Relaxed);
            let f = *process.rng.pick(&["read", "read", "write", "write", "cas"]);
            // A compare-and-set uses the previous operation's key and value, so that it often succeeds.
            if f != "cas" {
                key = number / (OPERATIONS_PER_KEY * keys) * keys + process.rng.next_below(keys);
            }
            let input =
                Input { key, from: last_value.filter(|_| f == "cas"), to: (f != "read").then_some(number as i64) };
            let result = process.call(f, input, run(&mut session, f, input)).await;
            last_value = result.ok().and_then(|found| if found == input.from { input.to } else { found });
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut session = RedisSession::new(target, process.rng.next_below(target.redis.len() as u64) as usize);
        for key in self.keys(target) {
            let input = Input { key, from: None, to: None };
            process.call("read", input, run(&mut session, "read", input)).await.map_err(Failure::into_error)?;
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        registers::check(history)
    }

    async fn teardown(&self, target: &Target) -> Result<()> {
        ensure!(!target.redis.is_empty(), "the workload needs the address of a Redis listener");
        let mut session = RedisSession::new(target, 0);
        for key in self.keys(target) {
            while let Err(failure) = session.query::<()>(cmd("DEL").arg(name(target, key))).await {
                // A deletion with an unknown outcome could still remove a later value, so it is not retried.
                if matches!(failure, Failure::Unknown(_)) || session.next_listener >= target.redis.len() {
                    return Err(failure.into_error());
                }
            }
        }
        Ok(())
    }
}

/// Returns the value that a read or a compare-and-set found, or `None` for a write.
async fn run(session: &mut RedisSession<'_>, f: &str, Input { key, from, to }: Input) -> Result<Option<i64>, Failure> {
    let key = name(session.target, key);
    let Some(to) = to else { return session.query(cmd("GET").arg(&key)).await };
    if f == "write" {
        return session.query::<()>(cmd("SET").arg(&key).arg(to)).await.map(|()| None);
    }

    // Nothing changes before `EXEC`, and a failure closes the connection with its watch and its queue.
    let prepared = async {
        session.query::<()>(cmd("WATCH").arg(&key)).await?;
        let found: Option<i64> = session.query(cmd("GET").arg(&key)).await?;
        if found == from {
            session.query::<()>(&cmd("MULTI")).await?;
            session.query::<()>(cmd("SET").arg(&key).arg(to)).await?;
        } else {
            session.query::<()>(&cmd("UNWATCH")).await?;
        }
        Ok(found)
    };
    let found = prepared.await.map_err(|failure: Failure| Failure::Definite(failure.into_error().to_string()))?;
    if found == from && session.query::<Option<Vec<String>>>(&cmd("EXEC")).await?.is_none() {
        return Err(Failure::Definite("the watched key has changed".to_owned()));
    }
    Ok(found)
}
