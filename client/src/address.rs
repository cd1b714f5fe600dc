//! Explains the common mistakes in a node's address.

use tonic::transport::Uri;

const FORM: &str = "an address is HOST:PORT, such as 127.0.0.1:7400";

/// Returns why no connection to `addr` can succeed, if its form shows that.
pub(crate) fn mistake(addr: &str) -> Option<String> {
    if addr.contains("://") {
        return Some(format!("{FORM}, without a scheme"));
    }
    // The resolver would take a port alone for an IPv4 address.
    if addr.parse::<u16>().is_ok() || addr.starts_with(':') {
        return Some(format!("the host is missing; {FORM}, with brackets around an IPv6 host"));
    }
    let Ok(uri) = format!("http://{addr}").parse::<Uri>() else { return Some(FORM.to_owned()) };

    // The transport would replace an invalid port by the scheme's.
    let has_port = uri.authority().is_some_and(|authority| !authority.as_str().ends_with(authority.host()));
    (has_port && uri.port().is_none()).then(|| format!("the port must be a number up to 65535; {FORM}"))
}

/// Returns the next step after a TCP connection to `addr` has failed.
pub(crate) fn advice(addr: &str) -> &'static str {
    if format!("http://{addr}").parse::<Uri>().is_ok_and(|uri| uri.port().is_none()) {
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
    fn only_addresses_that_cannot_work_are_mistakes() {
        for addr in ["127.0.0.1:7400", "localhost:1", "galoo.example", "[::1]:7400", "[::1]", "node-1:7400/"] {
            assert_eq!(mistake(addr), None, "{addr}");
        }
        for (addr, words) in [
            ("http://localhost:7400", "without a scheme"),
            ("7400", "the host is missing"),
            (":7400", "the host is missing"),
            ("::1", "brackets"),
            ("localhost:99999", "up to 65535"),
            ("localhost:grpc", "HOST:PORT"),
            ("local host:7400", "HOST:PORT"),
            ("", "HOST:PORT"),
        ] {
            assert!(mistake(addr).is_some_and(|mistake| mistake.contains(words)), "{addr}: {:?}", mistake(addr));
        }
        assert!(advice("localhost").contains("no port") && advice("localhost:7400").contains("running"));
    }
}
