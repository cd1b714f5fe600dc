//! Checks the form of a node's address, for clients and for the command line.

use tonic::transport::Uri;

const FORM: &str = "an address is HOST:PORT, such as 127.0.0.1:7400";

/// Returns why no connection to `addr` can succeed, if its form shows that.
pub fn mistake(addr: &str) -> Option<String> {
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

/// Returns whether `addr` has no valid port. A client then connects to the port of HTTP or HTTPS.
pub fn lacks_port(addr: &str) -> bool {
    format!("http://{addr}").parse::<Uri>().is_ok_and(|uri| uri.port().is_none())
}

/// Like [`mistake`], for the address of a cluster's member, which always has a port.
pub fn member_mistake(addr: &str) -> Option<String> {
    mistake(addr).or_else(|| lacks_port(addr).then(|| format!("the port is missing; {FORM}")))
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
    }

    #[test]
    fn a_member_needs_a_port() {
        assert!(member_mistake("n2").is_some_and(|mistake| mistake.contains("the port is missing")));
        assert_eq!((member_mistake("n2:7400"), member_mistake("[::1]:7400")), (None, None));
    }
}
