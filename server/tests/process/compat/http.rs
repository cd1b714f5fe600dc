//! The HTTP server still serves the released routes and exports the released metrics.
//!
//! The functions leave out the regressions that the changelog lists.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use super::{
    changelog::{BREAKS, Regression},
    deployment::poll,
    release::Release,
    source,
};
use crate::support;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Describes each released route that responds with another status or media type.
pub fn route_regressions(release: &Release, address: SocketAddr) -> Vec<String> {
    let regression = |line: &String| {
        let (path, expected) = line.split_once(' ').expect("a path and its response");
        let actual = status_and_media_type(address, path);
        (actual != expected).then(|| Regression {
            name: format!("GET {path}"),
            problem: format!("returns {actual} instead of {expected}"),
        })
    };
    // `/readyz` fails until the replicas of a new game have caught up.
    let lines = release.surface("http");
    poll(|| BREAKS.unlisted(lines.iter().filter_map(regression)))
}

/// Returns, for example, `200 text/plain`. Reads only the headers, because an event stream never ends.
fn status_and_media_type(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).expect("a valid timeout");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("a sent request");
    let lines = BufReader::new(stream).lines().map(|line| line.expect("a response header").to_ascii_lowercase());
    let headers: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let status = headers.first().and_then(|line| line.split(' ').nth(1));
    let media_type = headers.iter().find_map(|line| line.strip_prefix("content-type:")?.split(';').next());
    format!("{} {}", status.unwrap_or_default(), media_type.unwrap_or_default().trim())
}

/// Describes each released metric that is gone, has another type or has lost a label.
///
/// A `live` metric must appear at `/metrics`. A `rare` metric appears only after an event such as corruption or a
/// snapshot transfer, so its name and its label names must occur together in a source file.
pub fn metric_regressions(release: &Release, address: SocketAddr) -> Vec<String> {
    let files = source::product_files();
    let (mut regressions, mut live) = (Vec::new(), Vec::new());
    let lines = release.surface("metrics");
    for line in &lines {
        let fields: Vec<&str> = line.split(' ').collect();
        let [frequency, name, kind, ref labels @ ..] = fields[..] else { panic!("invalid metric line: {line}") };
        if frequency == "live" {
            live.push((name, kind, labels.to_vec()));
        } else if !source::has_literals(&files, &[&[name][..], labels].concat()) {
            let problem = format!("no source file defines this {kind} with the labels {labels:?}");
            regressions.extend(BREAKS.unlisted([Regression { name: name.to_owned(), problem }]));
        }
    }
    // Several gauges appear only after the first run of a periodic task.
    regressions.extend(poll(|| {
        let exposition = support::get(address, "/metrics");
        let missing = live.iter().filter(|(name, kind, labels)| !is_exported(&exposition, name, kind, labels));
        BREAKS.unlisted(missing.map(|(name, kind, labels)| Regression {
            name: (*name).to_owned(),
            problem: format!("/metrics has no such {kind} with the labels {labels:?}"),
        }))
    }));
    regressions
}

/// Returns whether a Prometheus text exposition declares the metric and has a sample with all of the labels.
fn is_exported(exposition: &str, name: &str, kind: &str, labels: &[&str]) -> bool {
    let declaration = format!("# TYPE {name} {kind}");
    let series = if kind == "histogram" { format!("{name}_bucket") } else { name.to_owned() };
    let has_labels = |sample: &str| {
        labels.iter().all(|label| sample.contains(&format!("{{{label}=")) || sample.contains(&format!(",{label}=")))
    };
    let mut samples = exposition.lines().filter_map(|line| line.strip_prefix(series.as_str()));
    exposition.lines().any(|line| line == declaration)
        && samples.any(|sample| sample.starts_with([' ', '{']) && has_labels(sample))
}

#[test]
fn renamed_retyped_and_unlabelled_metrics_are_not_found() {
    let exposition = "# TYPE galoo_memory_bytes gauge\ngaloo_memory_bytes{node=\"1\",part=\"cache\"} 1\n";
    assert!(is_exported(exposition, "galoo_memory_bytes", "gauge", &["part"]));
    assert!(!is_exported(exposition, "galoo_memory", "gauge", &[]));
    assert!(!is_exported(exposition, "galoo_memory_bytes", "counter", &[]));
    assert!(!is_exported(exposition, "galoo_memory_bytes", "gauge", &["shard"]));
}
