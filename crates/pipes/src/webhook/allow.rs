//! The operator's allow list of webhook destinations.
//!
//! An entry is a URL prefix. A destination matches it if, after both are parsed and normalized, the scheme, host and
//! port are equal and the entry's path segments are the first segments of the destination's path. Requests are sent to
//! the parsed URL that was compared, never to its text.
//!
//! No message of this module contains a URL's user information or query string, which may hold a secret.

use url::Url;

/// Maximum length of a URL.
const URL_BYTES_MAX: usize = 2_048;

/// Checks an entry of the allow list: an `http` or `https` URL without user information, query or fragment.
pub fn check_allow_entry(entry: &str) -> Result<(), String> {
    parse_entry(entry).map(drop)
}

/// Returns a URL for display, without its user information, query and fragment.
pub fn shown_url(text: &str) -> String {
    Url::parse(text).map_or_else(|_| "(invalid URL)".to_owned(), |url| shown(&url))
}

fn shown(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// Parses a destination.
pub(super) fn parse(text: &str) -> Result<Url, String> {
    if text.len() > URL_BYTES_MAX {
        return Err(format!("the webhook URL has {} bytes, and the limit is {URL_BYTES_MAX}", text.len()));
    }
    let url = Url::parse(text).map_err(|error| format!("the webhook URL is invalid: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("a webhook URL must start with http:// or https://".to_owned());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("a webhook URL must not contain a user name or password".to_owned());
    }
    if url.fragment().is_some() {
        return Err("a webhook URL must not contain a fragment".to_owned());
    }
    Ok(url)
}

fn parse_entry(entry: &str) -> Result<Url, String> {
    let url = parse(entry)?;
    if url.query().is_some() {
        return Err("an entry of the webhook allow list must not contain a query string".to_owned());
    }
    if url.host_str().is_some_and(|host| host.contains('*')) {
        return Err("the webhook allow list does not support wildcards: list each host".to_owned());
    }
    Ok(url)
}

/// Fails unless an entry of `list` matches `url`. An invalid entry matches nothing.
pub(super) fn check_allowed(list: &[String], url: &Url) -> Result<(), String> {
    if list.iter().filter_map(|entry| parse_entry(entry).ok()).any(|entry| matches(&entry, url)) {
        return Ok(());
    }
    Err(format!(
        "the webhook URL {} is not on this node's allow list: add a prefix of it to --webhook-allow on every node",
        shown(url)
    ))
}

fn matches(entry: &Url, url: &Url) -> bool {
    let prefix = entry.path().trim_end_matches('/');
    let Some(rest) = url.path().strip_prefix(prefix) else { return false };
    let is_below = rest.is_empty() || rest.starts_with('/');
    entry.origin() == url.origin() && is_below && (prefix.is_empty() || !may_leave_prefix(rest))
}

/// Returns whether a server might resolve this part of a normalized path to a parent directory. Some servers decode a
/// path once or twice before they resolve it, or treat `..;` as `..`.
fn may_leave_prefix(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    ["/..", "%2e", "%2f", "%5c", "%25"].iter().any(|part| path.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(entry: &str, url: &str) -> bool {
        parse(url).is_ok_and(|url| check_allowed(&[entry.to_owned()], &url).is_ok())
    }

    #[test]
    fn a_destination_matches_by_origin_and_whole_segments() {
        for entry in ["https://hooks.example/game", "https://HOOKS.example:443/game/"] {
            for url in [
                "https://hooks.example/game",
                "https://hooks.example/game/",
                "https://Hooks.Example:443/game/a/b?token=1",
                "https://hooks.example/other/../game/a",
            ] {
                assert!(is_allowed(entry, url), "{entry} refused {url}");
            }
            for url in [
                "http://hooks.example/game",
                "http://hooks.example:443/game",
                "https://hooks.example:8443/game",
                "https://hooks.example.other.example/game",
                "https://sub.hooks.example/game",
                "https://hooks.example@other.example/game",
                "https://user:password@hooks.example/game",
                "https://other.example\\@hooks.example/game",
                "https://other.example/?https://hooks.example/game",
                "https://hooks.example/",
                "https://hooks.example/games",
                "https://hooks.example/Game",
                "https://hooks.example//game",
                "https://hooks.example/game/../admin",
                "https://hooks.example/game/%2e%2E/admin",
                "https://hooks.example/game\\..\\admin",
                "https://hooks.example/game/.\t./admin",
                "https://hooks.example/game/a%2F..%2F..%2Fadmin",
                "https://hooks.example/game/%252e%252e/admin",
                "https://hooks.example/game/..;/admin",
                "https://hooks.example/game#fragment",
                "ftp://hooks.example/game",
                "hooks.example/game",
            ] {
                assert!(!is_allowed(entry, url), "{entry} allowed {url}");
            }
        }
    }

    #[test]
    fn an_entry_without_a_path_allows_its_origin_only() {
        assert!(is_allowed("http://hooks.example:80", "http://hooks.example/a%2Fb"));
        assert!(!is_allowed("http://hooks.example:80", "http://hooks.example:8080/"));
        assert!(check_allowed(&[], &parse("http://hooks.example/").unwrap()).is_err());
    }

    #[test]
    fn entries_are_plain_prefixes() {
        assert_eq!(check_allow_entry("http://[::1]:9000/hooks"), Ok(()));
        for entry in ["", "*", "https://", "https://*.example", "https://a.example/?q", "https://u@a.example", "a:80"] {
            assert!(check_allow_entry(entry).is_err(), "{entry:?} passed");
        }
    }

    #[test]
    fn messages_omit_secrets() {
        assert_eq!(shown_url("https://u:hidden@a.example:8/b?hidden#hidden"), "https://a.example:8/b");
        for text in ["https://a.example/b?hidden", "https://u:hidden@a.example", "https://a.example:x/?hidden"] {
            let error = parse(text).and_then(|url| check_allowed(&[], &url)).unwrap_err();
            assert!(!error.contains("hidden"), "{error}");
        }
    }
}
