//! A closed-loop load generator: each worker keeps one call in flight for a fixed time.
//!
//! The benchmarks of Galoo and of the databases that it is compared with all use it.

use std::{
    future::Future,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::Args;
use galoo_proto::duration::duration_ms;
use serde::Serialize;
use tonic::transport::{Channel, Endpoint};

/// The concurrency, rate and duration of a benchmark.
#[derive(Args, Clone, Copy, Debug)]
pub struct Load {
    /// Total number of connections, across all nodes
    #[arg(long, default_value_t = 9)]
    pub connections: usize,
    /// Total number of calls in flight, across all connections
    #[arg(long, default_value_t = 64)]
    pub in_flight: usize,
    /// Maximum calls per second [default: unlimited]
    #[arg(long)]
    pub rate: Option<f64>,
    /// Duration of the measurement in seconds
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    pub seconds: f64,
    /// Duration of the warm-up before the measurement, in seconds
    #[arg(long, default_value_t = 1.0, value_parser = seconds)]
    pub warm_up_seconds: f64,
}

/// Parses a number of seconds, or a duration with a unit as in the other commands.
fn seconds(text: &str) -> Result<f64, String> {
    if let Ok(seconds) = text.parse::<f64>() {
        return Ok(seconds);
    }
    let ms = duration_ms(text).map_err(|expected| format!("{expected}, or a number of seconds"))?;
    Ok(Duration::from_millis(ms).as_secs_f64())
}

/// The results of a benchmark.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Calls that completed during the measurement.
    pub calls: u64,
    /// Duration of the measurement in seconds.
    pub seconds: f64,
    /// Throughput during the measurement.
    pub calls_per_second: f64,
    /// Median latency in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile latency in milliseconds.
    pub p99_ms: f64,
}

/// Opens `load.connections` connections, assigned to `addrs` round-robin.
///
/// # Errors
/// Fails if an address is invalid or unreachable.
pub async fn connect(load: Load, addrs: &[String]) -> anyhow::Result<Vec<Channel>> {
    let mut channels = Vec::with_capacity(load.connections);
    for addr in addrs.iter().cycle().take(load.connections.max(1)) {
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))?.tcp_nodelay(true);
        channels.push(endpoint.connect().await.with_context(|| format!("cannot connect to {addr}"))?);
    }
    Ok(channels)
}

/// Runs a benchmark in which worker `i` awaits `call(i, n)` for `n` = 0, 1, 2 and so on.
///
/// # Errors
/// Fails if any call fails, because results that include failed calls would be misleading.
pub async fn closed_loop<F>(
    load: Load,
    call: impl Fn(usize, u64) -> F + Clone + Send + 'static,
) -> anyhow::Result<Report>
where
    F: Future<Output = anyhow::Result<()>> + Send,
{
    if load.in_flight == 0 || load.seconds <= 0.0 {
        bail!("--in-flight and --seconds must be greater than 0");
    }
    if load.rate.is_some_and(|rate| rate <= 0.0) {
        bail!("--rate must be greater than 0");
    }
    let start = Instant::now();
    let begin = start + Duration::from_secs_f64(load.warm_up_seconds.max(0.0));
    let end = begin + Duration::from_secs_f64(load.seconds);
    let workers = (0..load.in_flight).map(|worker| {
        let call = call.clone();
        tokio::spawn(async move {
            let mut micros: Vec<u32> = Vec::new();
            for number in 0.. {
                if let Some(rate) = load.rate {
                    let sequence = number * load.in_flight as u64 + worker as u64;
                    tokio::time::sleep_until((start + Duration::from_secs_f64(sequence as f64 / rate)).into()).await;
                }
                let started = Instant::now();
                if started >= end {
                    break;
                }
                call(worker, number).await?;
                let now = Instant::now();
                // Count calls by completion time. When calls take seconds, most of those that complete during the
                // measurement started before it.
                if (begin..=end).contains(&now) {
                    micros.push(u32::try_from((now - started).as_micros()).unwrap_or(u32::MAX));
                }
            }
            anyhow::Ok(micros)
        })
    });
    let mut all = Vec::new();
    for worker in workers.collect::<Vec<_>>() {
        all.extend(worker.await??);
    }
    all.sort_unstable();
    let Some(last) = all.len().checked_sub(1) else { bail!("no call completed within {} s", load.seconds) };
    let at = |part: usize| f64::from(all[last * part / 100]) / 1e3;
    #[expect(clippy::cast_precision_loss, reason = "the rate need not be exact")]
    let calls_per_second = all.len() as f64 / load.seconds;
    let (p50_ms, p99_ms) = (at(50), at(99));
    Ok(Report { calls: all.len() as u64, seconds: load.seconds, calls_per_second, p50_ms, p99_ms })
}
