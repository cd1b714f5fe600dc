//! The target for the bytes that a node receives on a Raft connection.

use std::{io, sync::LazyLock};

use bytes::Bytes;
use galoo_consensus::wire;
use galoo_node::transport::frames::Incoming;
use galoo_proto::peer::Welcome;
use tokio::runtime::{Builder, Runtime};

/// The handshake has a timeout, which needs a runtime.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("a runtime"));

/// Reads the handshake, the batches and their messages.
pub(crate) fn connection(bytes: &[u8]) {
    drop(RUNTIME.block_on(receive(bytes)));
}

/// Returns the number of messages that decode after their CRC has been corrected.
async fn receive(bytes: &[u8]) -> io::Result<usize> {
    let (mut incoming, _caller) = Incoming::accept(tokio::io::join(bytes, tokio::io::sink())).await?;
    incoming.respond(&Welcome::default()).await?;
    let mut count = 0;
    while let Some(batch) = incoming.batch().await? {
        for received in batch.messages {
            drop(wire::decode(&received.message));
            let body = received.message.get(4..).unwrap_or_default();
            if let Some(message) = wire::decode(&Bytes::from([&wire::crc(body).to_le_bytes(), body].concat())) {
                assert!(wire::decode(&wire::encode(&message).into()).is_some());
                count += 1;
            }
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_has_a_message() {
        assert_eq!(RUNTIME.block_on(receive(include_bytes!("../corpus/raft/connection"))).ok(), Some(1));
    }
}
