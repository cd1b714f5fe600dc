//! Tests of the dialer against the listener, with certificates.

use std::sync::Arc;

use galoo_auth::{Authority, CertificateRole, Certificates};
use galoo_proto::peer::{Caller, RaftMessage, Welcome};
use tempfile::TempDir;
use tokio::{io::AsyncWriteExt, net::TcpListener};
use tokio_util::either::Either;
use tonic::codegen::http;

use super::{
    FROM,
    dial::dial,
    frames,
    listener::{Listener, Protocol},
    outbox::Outbox,
};
use crate::{access::Security, lifecycle::lineage::Lineage};

/// Returns the certificates of a node with a new CA, and their directory.
fn certificates() -> (Arc<Certificates>, TempDir) {
    let dir = TempDir::new().expect("a directory");
    Authority::init(dir.path(), &[], 1).expect("creates certificates");
    (Arc::new(Certificates::open(dir.path().to_owned()).expect("valid")), dir)
}

async fn listen(security: Security) -> (Listener, String) {
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let addr = socket.local_addr().expect("bound").to_string();
    (Listener::new(socket, Protocol::Grpc, 4, security), addr)
}

#[tokio::test]
async fn a_backlog_of_raft_messages_arrives_in_full_over_tls() {
    let (certificates, _dir) = certificates();
    let security = Security::Secure(certificates);
    let (mut listener, addr) = listen(security.clone()).await;
    let accept = async {
        let mut socket = listener.accept().await;
        assert!(socket.is_raft().await.expect("completes the handshake"));
        assert_eq!(socket.connection().origin().certificate, Some(CertificateRole::Node));
        let (mut incoming, _) = socket.into_peer(frames::Incoming::accept).await.expect("accepts");
        incoming.respond(&Welcome::default()).await.expect("responds");
        incoming
    };
    let caller = Caller::default();
    let lineage = Lineage::default();
    let (mut incoming, connected) = tokio::join!(accept, frames::connect(&addr, &caller, &lineage, &security));
    let outbox = Arc::new(Outbox::default());
    let stream = connected.expect("connects");
    tokio::spawn({
        let outbox = outbox.clone();
        async move { outbox.write_to(stream, &Arc::default()).await }
    });
    let message = |index: u8| vec![RaftMessage { group: 1, message: vec![index; 500_000].into() }];
    // The second round starts with a connected outbox, whose `push` writes until the socket is full.
    for _ in 0..2 {
        (0..40).for_each(|index| assert_eq!(outbox.push(message(index)), []));
        for index in 0..40 {
            assert!(incoming.batch().await.expect("receives").expect("open").messages == message(index));
        }
    }
}

#[tokio::test]
async fn in_secure_mode_a_header_does_not_identify_a_node() {
    let (certificates, _dir) = certificates();
    let request = http::Request::builder().uri("/galoo.peer.v1.Peer/Admit").header(FROM, 1).body(()).expect("valid");
    for security in [Security::Transitional(certificates.clone()), Security::Secure(certificates)] {
        let (mut listener, addr) = listen(security.clone()).await;
        let _client = dial(&addr, &Security::Insecure).await.expect("connects");
        assert_eq!(listener.accept().await.connection().is_from_node(&request), !security.is_enforced());
    }
}

#[tokio::test]
async fn only_transitional_mode_falls_back_and_only_for_a_plaintext_peer() {
    let ((ours, _our_dir), (foreign, _foreign_dir)) = (certificates(), certificates());
    let serve = async |security| {
        let (mut listener, addr) = listen(security).await;
        tokio::spawn(async move {
            loop {
                // An empty HTTP/2 SETTINGS frame.
                let _ = listener.accept().await.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await;
            }
        });
        addr
    };
    let plaintext = serve(Security::Insecure).await;
    let untrusted = serve(Security::Transitional(foreign)).await;
    let transitional = Security::Transitional(ours.clone());
    let secure = Security::Secure(ours);
    assert!(matches!(dial(&plaintext, &transitional).await, Ok(Either::Left(_))));
    for (addr, security, cause) in [(&plaintext, &secure, "--certs-dir"), (&untrusted, &transitional, "not signed")] {
        let error = dial(addr, security).await.expect_err("refused").to_string();
        assert!(error.contains(cause), "{error}");
    }
}
