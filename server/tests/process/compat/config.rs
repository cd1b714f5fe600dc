//! The server still starts with a configuration file that sets every released key, including keys that it now ignores.

use std::{
    fs,
    time::{Duration, Instant},
};

use super::release::Release;
use crate::support::{self, Server, done};

#[test]
fn released_configuration_keys_are_accepted() {
    for release in Release::all() {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let directory = temporary.path();
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let text = release.surface("config").join("\n").replace("{dir}", directory.to_str().expect("a UTF-8 path"));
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
}
