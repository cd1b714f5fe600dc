//! The gRPC service that returns one node's part of a debug bundle, and verifies its derived data.
//!
//! No report needs a quorum, and a report that fails or hangs does not affect the others. The gRPC layer admits only
//! operators.

use std::{sync::Arc, time::Duration};

use galoo_node::{
    Node, NodeHandle, ScrubMode,
    access::{AuditEntry, Client},
};
use galoo_proto::debug::{
    CollectRequest, CollectResponse, Report, VerifyRequest, VerifyResponse,
    diagnostics_server::{Diagnostics, DiagnosticsServer},
};
use tokio::{sync::Semaphore, time::timeout};
use tonic::{Code, Request, Response, Status};

use super::secrets;
use crate::{
    config::Config,
    telemetry::{self, recent_logs},
};

/// How long one report may take.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer report is truncated.
pub(super) const REPORT_BYTES_MAX: usize = 16 << 20;
/// The number of reports in a response.
pub(super) const REPORTS: usize = 6;
/// Maximum number of concurrent calls. Further calls wait.
const CALLS_MAX: usize = 2;

/// Collects the reports of one node.
pub(crate) struct DiagnosticsService {
    node_handle: Arc<NodeHandle>,
    config: String,
    calls: Semaphore,
    /// Admits one verification at a time.
    verifications: Semaphore,
}

/// Returns the service of a node that runs with `config`.
pub(crate) fn service(node_handle: Arc<NodeHandle>, config: &Config) -> DiagnosticsServer<DiagnosticsService> {
    let config = format!("galoo {}\n{config:#?}\n", env!("CARGO_PKG_VERSION"));
    DiagnosticsServer::new(DiagnosticsService {
        node_handle,
        config,
        calls: Semaphore::new(CALLS_MAX),
        verifications: Semaphore::new(1),
    })
}

#[tonic::async_trait]
impl Diagnostics for DiagnosticsService {
    async fn collect(&self, request: Request<CollectRequest>) -> Result<Response<CollectResponse>, Status> {
        let _permit = self.calls.acquire().await;
        let node = self.node_handle.starting_node().cloned().map_err(|status| status.message().to_owned());
        let audit = async {
            if let (Ok(node), Some(client)) = (&node, request.extensions().get::<Client>()) {
                node.access().audit(AuditEntry::new(client, "debug_bundle", "", "", Code::Ok)).await;
            }
        };
        let status = async { status_report(&node.clone()?).await };
        let (status, readiness, ()) = tokio::join!(limited(status), limited(self.readiness_report()), audit);
        let topology = node.as_ref().map(|node| node.status().topology()).map_err(String::clone);
        let reports: [_; REPORTS] = [
            ("config.txt", Ok(self.config.clone())),
            ("log.txt", Ok(recent_logs::text())),
            ("metrics.txt", Ok(telemetry::render_metrics())),
            ("readiness.txt", readiness),
            ("status.txt", status),
            ("topology.txt", topology.as_ref().map(topology_report).map_err(String::clone)),
        ];
        let secrets = secrets::of_environment();
        let reports = reports.into_iter().map(|(name, text)| report(name, text, &secrets)).collect();
        let node_id = node.map_or(0, |node| node.identity().node().0);
        let others = topology.unwrap_or_default().nodes.into_iter().filter(|node| node.id != node_id);
        let peers = others.map(|node| (node.id, node.addr)).collect();
        Ok(Response::new(CollectResponse { node_id, reports, peers }))
    }

    async fn verify(&self, _: Request<VerifyRequest>) -> Result<Response<VerifyResponse>, Status> {
        let _permit = self.verifications.acquire().await;
        let node = self.node_handle.starting_node()?;
        let incomplete = || Status::unavailable("some shards could not be read; see `galoo status`");
        let mut differences = node.scrub_derived(ScrubMode::Verify).await.ok_or_else(incomplete)?;
        differences.extend(galoo_sql::summarizer::verify(node).await?);
        Ok(Response::new(VerifyResponse { differences }))
    }
}

impl DiagnosticsService {
    async fn readiness_report(&self) -> Result<String, String> {
        let problems = self.node_handle.readiness().await;
        let lines = problems.iter().map(|problem| format!("{}: {}\n", problem.reason, problem.message));
        Ok(if problems.is_empty() { "ready\n".to_owned() } else { lines.collect() })
    }
}

async fn limited(report: impl Future<Output = Result<String, String>>) -> Result<String, String> {
    timeout(REPORT_TIMEOUT, report).await.unwrap_or_else(|_| Err(format!("no result within {REPORT_TIMEOUT:?}")))
}

async fn status_report(node: &Arc<Node>) -> Result<String, String> {
    let mut status = node.status().own_status().await.map_err(|error| error.to_string())?;
    node.status().complete_status(&mut status).await;
    for problem in status.damaged.iter_mut().chain(&mut status.failed_replicas) {
        *problem = recent_logs::without_quoted(problem);
    }
    // One line for each shard, because there can be thousands.
    let shards: String = std::mem::take(&mut status.shards).iter().map(|shard| format!("{shard:?}\n")).collect();
    Ok(format!("{status:#?}\n{shards}"))
}

fn topology_report(topology: &galoo_proto::admin::TopologyResponse) -> String {
    let nodes = topology.nodes.iter().map(|node| format!("n{} {}\n", node.id, node.addr));
    let shards =
        topology.games.iter().flat_map(|game| game.shards.iter().map(|shard| format!("{} {shard:?}\n", game.name)));
    [format!("version {}\n", topology.version)].into_iter().chain(nodes).chain(shards).collect()
}

fn report(name: &str, text: Result<String, String>, secrets: &[String]) -> Report {
    let mut report = Report { name: name.to_owned(), ..Report::default() };
    match text {
        Ok(text) => report.text = secrets::remove(&text, secrets),
        Err(error) => report.error = secrets::remove(&recent_logs::without_quoted(&error), secrets),
    }
    if report.text.len() > REPORT_BYTES_MAX {
        report.text.truncate(report.text.floor_char_boundary(REPORT_BYTES_MAX));
        report.text.push_str("\n(truncated)\n");
    }
    report
}
