//! Explains the common mistakes in a node's address.

use galoo_proto::address::lacks_port;
pub(crate) use galoo_proto::address::mistake;

/// Returns the next step after a TCP connection to `addr` has failed.
pub(crate) fn advice(addr: &str) -> &'static str {
    if lacks_port(addr) {
        "the address has no port, and a node's gRPC port is 7400 by default"
    } else {
        "check that the node is running, and that this is its gRPC address"
    }
}

/// Returns whether the transport's message shows that the peer responded in another protocol. Its errors are opaque, so
/// only their text tells.
pub(crate) fn is_other_protocol(message: &str) -> bool {
    ["frame with invalid size", "while receiving response with status: 404", "mapped from HTTP status code 404"]
        .iter()
        .any(|text| message.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_port_has_its_own_advice() {
        assert!(advice("localhost").contains("no port") && advice("localhost:7400").contains("running"));
    }
}
