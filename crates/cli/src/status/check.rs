//! `galoo status --check`: a monitoring plugin that prints one line and exits with a Nagios code.

use std::time::Duration;

use galoo_client::{Client, ConnectOptions, Error};
use galoo_proto::{
    admin::{ReadinessProblem, StatusResponse},
    meta::NodeState,
};
use serde_json::json;

use crate::{Connection, Failure, nodes, output};

/// Time limit of the whole check. It is below the usual plugin timeout of ten seconds.
const CHECK_TIMEOUT: Duration = Duration::from_secs(9);

/// A Nagios service state. The discriminant is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

impl State {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
            Self::Unknown => "UNKNOWN",
        }
    }
}

/// A state and the text that explains it.
type Finding = (State, String);

/// Runs the check and prints its result. Any state other than OK is a [`Failure::Check`].
pub(super) async fn run(connection: &Connection) -> Result<(), Failure> {
    let addr = &connection.addr;
    let checked = async {
        let options = connection.login().and_then(|login| connection.options(login.as_ref()));
        match options {
            Ok(options) => query(addr, options).await,
            Err(failure) => Ok(vec![(State::Unknown, failure.to_string())]),
        }
    };
    let (state, summary) = match tokio::time::timeout(CHECK_TIMEOUT, checked).await {
        Ok(Ok(findings)) => summarize(findings),
        Ok(Err(error)) if error.is_retryable() => (State::Critical, error.to_string()),
        Ok(Err(error)) => (State::Unknown, Failure::from(error).to_string()),
        Err(_) => (State::Critical, format!("no response from {addr} within {CHECK_TIMEOUT:?}")),
    };
    // Nagios reads only the first line, and takes the text after `|` for performance data.
    let summary = summary.replace(['\n', '\r', '|'], " ");
    let line = if connection.json {
        json!({"state": state.name(), "summary": summary}).to_string()
    } else {
        format!("GALOO {} - {summary}", state.name())
    };
    // The exit code must report the state even if the output is closed.
    let _ = output::line(line);
    if state == State::Ok { Ok(()) } else { Err(Failure::Check(state as u8)) }
}

async fn query(addr: &str, options: ConnectOptions) -> Result<Vec<Finding>, Error> {
    let client = Client::connect_with(addr, options).await?;
    let mut findings: Vec<_> = client.readiness().await?.into_iter().map(of_problem).collect();
    // The status of a node that is cut off or has not started adds nothing reliable.
    if findings.iter().all(|(state, _)| *state < State::Critical) {
        findings.extend(of_cluster(&client.status().await?));
    }
    Ok(findings)
}

fn of_problem(problem: ReadinessProblem) -> Finding {
    (if problem.critical { State::Critical } else { State::Warning }, problem.message)
}

/// Returns the findings about other nodes, shards and stored data, and one that describes a healthy cluster.
fn of_cluster(status: &StatusResponse) -> Vec<Finding> {
    let members = status.nodes.iter().filter(|node| node.state() != NodeState::NodeRemoved);
    let (nodes, shards) = (members.clone().count(), status.shards.len());
    let mut findings = vec![(State::Ok, format!("n{} is ready; nodes: {nodes}, shards: {shards}", status.node_id))];
    let is_up = |id: u64| status.nodes.iter().any(|node| node.id == id && node.reachable);
    let has_quorum = |voters: &[u64]| 2 * voters.iter().filter(|voter| is_up(**voter)).count() > voters.len();
    let unavailable = status.shards.iter().filter(|shard| !has_quorum(&shard.voters)).count();
    if unavailable > 0 {
        findings.push((State::Critical, format!("shards without a quorum: {unavailable} of {shards}")));
    }
    let down: Vec<_> = members.filter(|node| !node.reachable).map(|node| format!("n{}", node.id)).collect();
    if !down.is_empty() {
        findings.push((State::Warning, format!("unreachable nodes: {}", down.join(", "))));
    }
    if let Some(corruption) = status.damaged.first() {
        findings.push((State::Warning, format!("corruption on n{}: {corruption}", status.node_id)));
    }
    findings.extend(status.diverged.first().map(|found| (State::Critical, format!("replicas have diverged: {found}"))));
    let warnings = status.placement.iter().flat_map(|placement| &placement.warnings);
    findings.extend(warnings.map(|warning| (State::Warning, warning.clone())));
    for node in &status.nodes {
        if node.failed_replicas > 0 {
            findings.push((State::Warning, format!("failed replicas on n{}: {}", node.id, node.failed_replicas)));
        }
        // A full disk has a finding of its own.
        if node.stalled_replicas > node.failed_replicas && !nodes::is_disk_full(node) {
            let count = node.stalled_replicas - node.failed_replicas;
            findings.push((State::Warning, format!("replicas on n{} that are catching up: {count}", node.id)));
        }
        for peer in nodes::lost_links(node) {
            findings.push((State::Warning, format!("n{} cannot reach n{peer}, which other nodes reach", node.id)));
        }
        if !node.backlog_problem.is_empty() {
            findings.push((State::Warning, format!("n{}: {}", node.id, node.backlog_problem)));
        }
        findings.extend(node.failing_work.first().map(|work| (State::Warning, format!("n{}: {work}", node.id))));
        // This node's own disk and clock are part of its readiness.
        if nodes::is_disk_full(node) && node.id != status.node_id {
            findings.push((State::Warning, format!("the disk of n{} is full", node.id)));
        }
        if !node.clock_problem.is_empty() && node.id != status.node_id {
            findings.push((State::Warning, format!("n{}: {}", node.id, node.clock_problem)));
        }
    }
    findings
}

/// Returns the worst state, with the text of every problem, worst first.
fn summarize(mut findings: Vec<Finding>) -> Finding {
    findings.sort_by_key(|(state, _)| std::cmp::Reverse(*state));
    let worst = findings.first().map_or(State::Ok, |(state, _)| *state);
    findings.retain(|(state, _)| *state != State::Ok || worst == State::Ok);
    (worst, findings.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use galoo_proto::admin::{NodeStatus, ShardStatus};

    use super::*;

    fn cluster(reachable: &[u64]) -> Vec<Finding> {
        let nodes = (1..=5).map(|id| NodeStatus {
            id,
            reachable: reachable.contains(&id),
            bytes_free: 1,
            ..Default::default()
        });
        let shards = vec![ShardStatus { voters: vec![3, 4, 5], ..Default::default() }];
        of_cluster(&StatusResponse { node_id: 1, nodes: nodes.collect(), shards, ..Default::default() })
    }

    #[test]
    fn the_worst_finding_decides_the_state() {
        for (reachable, state, summary) in [
            (&[1, 2, 3, 4, 5][..], State::Ok, "n1 is ready; nodes: 5, shards: 1"),
            (&[1, 2, 3, 4][..], State::Warning, "unreachable nodes: n5"),
            (&[1, 2, 3][..], State::Critical, "shards without a quorum: 1 of 1; unreachable nodes: n4, n5"),
        ] {
            assert_eq!(summarize(cluster(reachable)), (state, summary.to_owned()));
        }
    }

    #[test]
    fn a_problem_that_is_not_critical_is_a_warning() {
        let clock =
            ReadinessProblem { reason: "clock".to_owned(), message: "wrong clock".to_owned(), ..Default::default() };
        let findings = [vec![of_problem(clock)], cluster(&[1, 2, 3, 4, 5])].concat();
        assert_eq!(summarize(findings), (State::Warning, "wrong clock".to_owned()));
    }
}
