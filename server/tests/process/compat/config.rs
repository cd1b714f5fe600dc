//! The server still starts with a configuration file that sets every released key, except the listed removals.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use super::{changelog::BREAKS, release::Release, transcript::closed_socket};
use crate::support::{self, Server, done};

/// Returns whether the server rejects a line of a configuration file.
fn is_rejected(line: &str, directory: &Path) -> bool {
    // The server reports only its first error, and the unknown key keeps it from starting.
    let probe = directory.join("probe.toml");
    fs::write(&probe, format!("{line}\nzzz_unknown = 1\n")).expect("a writable directory");
    let output = support::galoo(&["server", "--config", probe.to_str().expect("a UTF-8 path")]);
    let error = String::from_utf8_lossy(&output.stderr);
    // A key such as `tls.key` is valid only together with another one.
    !error.contains("zzz_unknown") && !error.contains("missing field")
}

#[test]
fn released_configuration_keys_are_accepted() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let directory = temporary.path();
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");

    // A key that the changelog only mentions stays in the file.
    for (line, expected) in [("query.no_such_key = 1", true), ("zone = 'a'", false), ("tls.key = 'a'", false)] {
        assert_eq!(is_rejected(line, directory), expected, "{line}");
    }
    let mut lines = Release::last().surface("config");
    lines.retain(|line| {
        let (key, _) = line.split_once(" = ").expect("a key and its value");
        !(BREAKS.lists(key) && is_rejected(line, directory))
    });

    let (_closed, closed_addr) = closed_socket();
    let text = lines.join("\n").replace("{dir}", directory.to_str().expect("a UTF-8 path"));
    let text = text.replace("{closed}", &closed_addr.to_string());
    for (name, contents) in [
        ("certificate.pem", identity.cert.pem()),
        ("key.pem", identity.signing_key.serialize_pem()),
        ("galoo.keys", "ab".repeat(32)),
        ("galoo.toml", text),
    ] {
        fs::write(directory.join(name), contents).expect("a writable directory");
    }
    let certs_dir = directory.join("certs");
    let created = support::galoo(&["cert", "init", "--certs-dir", certs_dir.to_str().expect("a UTF-8 path")]);
    assert!(created.status.success(), "{created:?}");

    // The server exits on an unknown key, and `start` then fails the test with the server's message.
    let config = directory.join("galoo.toml");
    // With `--insecure`, a node that has `certs_dir` also accepts the plaintext client below.
    let arguments = ["--config", config.to_str().expect("a UTF-8 path"), "--insecure"];
    let server = Server::start(&directory.join("node1"), &arguments);
    // The first node of a cluster registers its zone after it has started to serve.
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let status = done(support::binary().json(&["status", "--addr", &server.grpc().to_string()]));
        if status["nodes"][0]["zone"] == "zone-a" {
            break;
        }
        assert!(Instant::now() < deadline, "the configuration file was not applied: {status}");
    }
    assert!(server.stop().success());
}
