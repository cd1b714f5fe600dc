//! `galoo debug bundle`: collects the reports of all reachable nodes into one archive.
//!
//! ```text
//! galoo-bundle/manifest.json    the time, the nodes, and everything that could not be collected
//! galoo-bundle/n1/log.txt       one directory for each node, with the reports of `super::service`
//! ```

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow};
use clap::Args;
use flate2::{Compression, write::GzEncoder};
use futures::{StreamExt, stream};
use galoo_cli::{Connection, Failure, output};
use galoo_proto::debug::{CollectRequest, CollectResponse, diagnostics_client::DiagnosticsClient};
use serde_json::json;
use tonic::Code;

use super::service::{REPORT_BYTES_MAX, REPORTS};

/// How long one node may take, including the connection.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of nodes whose reports are in memory at once.
const CONCURRENT_NODES_MAX: usize = 8;
/// Leaves room for the other fields of a response.
const RESPONSE_BYTES_MAX: usize = (REPORTS + 1) * REPORT_BYTES_MAX;

#[derive(Args)]
pub(crate) struct BundleArgs {
    /// The archive to create; it must not exist
    #[arg(long, value_name = "FILE", default_value = "galoo-bundle.tar.gz")]
    out: PathBuf,
    #[command(flatten)]
    connection: Connection,
}

pub(super) fn run(args: &BundleArgs) -> Result<(), Failure> {
    let exists = || Failure::Refused(format!("{} already exists; remove it or pass --out", args.out.display()));
    if args.out.exists() {
        return Err(exists());
    }
    // The archive gets its name only once it is complete. Only its owner can read it.
    let unwritable = || format!("cannot write {}", args.out.display());
    let dir = args.out.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let file = tempfile::NamedTempFile::new_in(dir).with_context(unwritable)?;
    let mut bundle = Bundle::new(file);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start threads")?;
    runtime.block_on(collect(&args.connection, &mut bundle))?;

    let summary = json!({
        "file": args.out.display().to_string(), "nodes": bundle.nodes,
        "not_collected": bundle.missing.iter().map(|(item, why)| json!({"item": item, "reason": why})).collect::<Vec<_>>(),
    });
    let manifest = json!({
        "format": 1, "version": env!("CARGO_PKG_VERSION"), "time_ms": bundle.time_ms,
        "nodes": summary["nodes"], "not_collected": summary["not_collected"],
    });
    bundle.add_file("manifest.json", &format!("{manifest:#}\n")).with_context(unwritable)?;
    let Bundle { archive, nodes, missing, .. } = bundle;
    let file = archive.into_inner().and_then(GzEncoder::finish).with_context(unwritable)?;
    file.persist_noclobber(&args.out).map_err(|failure| match failure.error.kind() {
        io::ErrorKind::AlreadyExists => exists(),
        _ => Failure::Failed(anyhow!(failure.error).context(unwritable())),
    })?;
    if args.connection.is_json() {
        return output::line(summary);
    }
    output::line(format_args!("wrote {} with the reports of {}", args.out.display(), nodes.join(" ")))?;
    missing.iter().try_for_each(|(item, reason)| output::line(format_args!("not collected: {item}: {reason}")))
}

/// Adds the first node that accepts a connection, which must respond, and then the members that it knows.
async fn collect<W: Write>(connection: &Connection, bundle: &mut Bundle<W>) -> Result<(), Failure> {
    let seed = connection.connect().await?;
    let request = async |peer: Option<&str>| {
        let response = async {
            let channel = match peer {
                Some(addr) => seed.connect_to_node(addr).await?.channel()?,
                None => seed.channel()?,
            };
            let mut client = DiagnosticsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            client.collect(CollectRequest {}).await.map(tonic::Response::into_inner).map_err(failure_of)
        };
        let late = |_| Err(Failure::Unreachable(format!("the node did not respond within {NODE_TIMEOUT:?}")));
        tokio::time::timeout(NODE_TIMEOUT, response).await.unwrap_or_else(late)
    };
    let first = request(None).await?;
    bundle.add_node(&first)?;
    let mut peers: Vec<_> = first.peers.into_iter().collect();
    peers.sort();
    let request = &request;
    let responses = stream::iter(&peers).map(|(id, addr)| async move { (id, addr, request(Some(addr)).await) });
    let mut responses = std::pin::pin!(responses.buffered(CONCURRENT_NODES_MAX));
    while let Some((id, addr, response)) = responses.next().await {
        let reason = match response {
            // A node that is starting or was wiped does not know its id.
            Ok(response) if [0, *id].contains(&response.node_id) => {
                bundle.add_node(&CollectResponse { node_id: *id, ..response })?;
                continue;
            }
            Ok(response) => format!("{addr} is now the address of n{}", response.node_id),
            Err(failure) => format!("{addr}: {failure}"),
        };
        bundle.missing.push((format!("n{id}"), reason));
    }
    Ok(())
}

pub(super) fn failure_of(status: tonic::Status) -> Failure {
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => {
            Failure::Refused(format!("{}; pass --certs-dir with the operator certificate", status.message()))
        }
        _ => Failure::Unreachable(status.message().to_owned()),
    }
}

/// An archive that is being written.
struct Bundle<W: Write> {
    archive: tar::Builder<GzEncoder<W>>,
    time_ms: u64,
    /// The directories of the nodes that responded.
    nodes: Vec<String>,
    /// Each node or file that could not be collected, with the reason.
    missing: Vec<(String, String)>,
}

impl<W: Write> Bundle<W> {
    fn new(out: W) -> Self {
        let archive = tar::Builder::new(GzEncoder::new(out, Compression::default()));
        Self { archive, time_ms: galoo_node::unix_ms(), nodes: Vec::new(), missing: Vec::new() }
    }

    fn add_node(&mut self, response: &CollectResponse) -> anyhow::Result<()> {
        let node = if response.node_id == 0 { "unidentified".to_owned() } else { format!("n{}", response.node_id) };
        for report in &response.reports {
            // The archive rejects a path that leaves its directory.
            let path = format!("{node}/{}", report.name);
            if report.error.is_empty() {
                self.add_file(&path, &report.text).with_context(|| format!("cannot add {path} to the bundle"))?;
            } else {
                self.missing.push((path, report.error.clone()));
            }
        }
        self.nodes.push(node);
        Ok(())
    }

    fn add_file(&mut self, path: &str, text: &str) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.time_ms / 1_000);
        self.archive.append_data(&mut header, format!("galoo-bundle/{path}"), text.as_bytes())
    }
}
