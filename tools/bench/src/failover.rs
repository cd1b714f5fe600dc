//! Measures how long writes are unavailable after the leader is killed, for Galoo and for etcd.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use anyhow::ensure;
use clap::Args;
use futures::{StreamExt, stream::FuturesUnordered};
use galoo_cli::load_loop::Load;
use galoo_proto::{
    data::{MutateRequest, data_client::DataClient, mutate_response},
    value::{Mutation, Value, mutation::Change, value::Kind},
};
use serde_json::json;
use tonic::transport::Channel;

use crate::{
    connect,
    etcd::{PutRequest, kv_client::KvClient},
};

/// Interval between the starts of two writes.
const WRITE_EVERY: Duration = Duration::from_millis(5);
/// Duration of writes before the leader is killed.
const WARM_UP: Duration = Duration::from_millis(500);
/// The benchmark fails if no write succeeds within this time after the kill.
const FAILOVER_MAX: Duration = Duration::from_secs(30);

/// Arguments of the failover benchmark.
#[derive(Args, Clone, Debug)]
pub struct Failover {
    /// Addresses of the surviving nodes
    #[arg(long, value_delimiter = ',', required = true)]
    addrs: Vec<String>,
    /// Process id of the leader
    #[arg(long)]
    kill: u32,
    /// Write to this Galoo game instead of etcd
    #[arg(long)]
    game: Option<String>,
}

/// Sends one small write through a node, and returns whether it was acknowledged.
async fn write(channel: Channel, game: Option<String>, number: u64) -> bool {
    match game {
        None => {
            let put = PutRequest { key: b"failover".to_vec(), value: number.to_string().into_bytes() };
            KvClient::new(channel).put(put).await.is_ok()
        }
        Some(game) => {
            let change = Some(Change::Put(Value { kind: Some(Kind::Int(number.cast_signed())) }));
            let put = Mutation { family: "bench".into(), qualifier: "n".into(), change, ..Default::default() };
            let request =
                MutateRequest { game, player_id: "failover".into(), mutations: vec![put], ..Default::default() };
            let response = DataClient::new(channel).mutate(request).await;
            matches!(
                response.map(|response| response.into_inner().result),
                Ok(Some(mutate_response::Result::Mutated(_)))
            )
        }
    }
}

/// Sends independent writes at a fixed rate and kills the leader. Reports the milliseconds until the first
/// acknowledgement of a write that started after the kill.
pub async fn run(args: Failover) -> anyhow::Result<serde_json::Value> {
    let load = Load { connections: args.addrs.len(), in_flight: 1, rate: None, seconds: 0.0, warm_up_seconds: 0.0 };
    let channels = connect(load, &args.addrs).await?;
    let began = Instant::now();
    let mut killed: Option<Instant> = None;
    let mut under_way = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(WRITE_EVERY);
    let mut acknowledged = 0_u64;
    for (number, channel) in (0..).zip(channels.iter().cycle()) {
        loop {
            tokio::select! {
                _ = ticks.tick() => break,
                Some((since, true)) = under_way.next() => match killed {
                    Some(killed) if since >= killed => {
                        return Ok(json!({"ms": killed.elapsed().as_secs_f64() * 1e3, "before": acknowledged}));
                    }
                    _ => acknowledged += 1,
                },
            }
        }
        if killed.is_none() && began.elapsed() >= WARM_UP {
            ensure!(acknowledged > 0, "no write was acknowledged before the leader was killed");
            let status = Command::new("kill").args(["-9", &args.kill.to_string()]).status()?;
            ensure!(status.success(), "failed to kill the leader process");
            killed = Some(Instant::now());
        }
        ensure!(killed.is_none_or(|killed| killed.elapsed() < FAILOVER_MAX), "no leader within {FAILOVER_MAX:?}");
        let (channel, game, since) = (channel.clone(), args.game.clone(), Instant::now());
        under_way.push(async move { (since, write(channel, game, number).await) });
    }
    unreachable!("the loop ends only with an acknowledged write or a timeout")
}
