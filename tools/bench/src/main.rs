//! `galoo-bench`: baseline and component benchmarks, each of which prints a JSON report.
//!
//! Load on other systems comes from the same closed loop that `galoo bench` uses.

mod caller;
mod cluster;
mod failover;
mod players;
mod ranks;

use std::time::Instant;

use clap::Parser;
use galoo_cli::load_loop::{Load, Report, closed_loop, connect};
#[cfg(test)]
use galoo_workspace_hack as _;
use serde_json::json;

/// The same allocator as the server.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[allow(missing_docs, clippy::all, reason = "generated; the .proto files hold the docs")]
mod etcd {
    tonic::include_proto!("etcdserverpb");
}

use etcd::{PutRequest, RequestOp, TxnRequest, kv_client::KvClient, request_op};

/// Baseline and component benchmarks for Galoo.
#[derive(Parser)]
#[command(version)]
enum Peer {
    /// Single puts into etcd, or transactions of puts
    Etcd {
        /// Client addresses of the members
        #[arg(long, value_delimiter = ',', required = true)]
        addrs: Vec<String>,
        /// Puts per transaction; 1 sends plain puts
        #[arg(long, default_value_t = 1)]
        puts: usize,
        /// Value size in bytes
        #[arg(long, default_value_t = 200)]
        value_bytes: usize,
        #[command(flatten)]
        load: Load,
    },
    /// Sequential 4 KiB writes, each followed by fdatasync
    Fdatasync {
        /// A file on the disk to measure; it is created and then removed
        #[arg(long)]
        file: std::path::PathBuf,
        /// Number of syncs
        #[arg(long, default_value_t = 300)]
        count: u32,
    },
    /// Kill the leader and report how long writes are unavailable
    Failover(failover::Failover),
    /// Fill a leaderboard and read the ranks of random players
    Ranks(ranks::Ranks),
    /// Reads or writes through the Rust SDK or tokio-postgres, for the lengths of time on standard input
    Caller(caller::Caller),
    /// Run the balancer on a model cluster that grows, fails and shrinks; the table goes to standard error
    Cluster {
        #[command(flatten)]
        size: cluster::Size,
    },
}

async fn etcd(load: Load, addrs: &[String], puts: usize, value_bytes: usize) -> anyhow::Result<Report> {
    let clients: Vec<_> = connect(load, addrs).await?.into_iter().map(KvClient::new).collect();
    closed_loop(load, move |worker, number| {
        let mut client = clients[worker % clients.len()].clone();
        let put = move |index: usize| PutRequest {
            key: format!("bench/{worker:04}/{number:012}/{index:04}").into_bytes(),
            value: vec![b'x'; value_bytes],
        };
        async move {
            if puts == 1 {
                client.put(put(0)).await?;
            } else {
                let op = |index| RequestOp { request: Some(request_op::Request::RequestPut(put(index))) };
                client.txn(TxnRequest { success: (0..puts).map(op).collect() }).await?;
            }
            Ok(())
        }
    })
    .await
}

fn fdatasync(file: &std::path::Path, count: u32) -> anyhow::Result<Report> {
    use std::os::unix::fs::FileExt;
    let opened = std::fs::File::create(file)?;
    let (block, began) = ([b'x'; 4096], Instant::now());
    let mut micros = Vec::new();
    for index in 0..u64::from(count.max(1)) {
        opened.write_all_at(&block, index * 4096)?;
        let started = Instant::now();
        opened.sync_data()?;
        micros.push(u32::try_from(started.elapsed().as_micros()).unwrap_or(u32::MAX));
    }
    let seconds = began.elapsed().as_secs_f64();
    std::fs::remove_file(file)?;
    micros.sort_unstable();
    let at = |part: usize| f64::from(micros[(micros.len() - 1) * part / 100]) / 1e3;
    let (calls, rate) = (micros.len() as u64, f64::from(count) / seconds);
    Ok(Report { calls, seconds, calls_per_second: rate, p50_ms: at(50), p99_ms: at(99) })
}

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let report = match Peer::parse() {
        Peer::Etcd { addrs, puts, value_bytes, load } => {
            json!(runtime.block_on(etcd(load, &addrs, puts, value_bytes))?)
        }
        Peer::Fdatasync { file, count } => json!(fdatasync(&file, count)?),
        Peer::Failover(args) => runtime.block_on(failover::run(args))?,
        Peer::Ranks(args) => runtime.block_on(ranks::run(args))?,
        Peer::Caller(args) => return caller::run(&runtime, &args),
        Peer::Cluster { size } => json!(cluster::run(size, true)),
    };
    println!("{report}");
    Ok(())
}
