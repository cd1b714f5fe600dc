//! Removes secrets from the text of a debug bundle.
//!
//! Galoo logs no secret of its own. This covers those that it cannot recognize: tokens in URLs that an operator has
//! configured, and credentials that an object store repeats in an error.

/// Parts of the names of environment variables that hold secrets.
const SECRET_NAMES: [&str; 4] = ["KEY", "PASSWORD", "SECRET", "TOKEN"];
/// A shorter value, such as `true`, would match unrelated text.
const SECRET_BYTES_MIN: usize = 6;

/// Returns the secret values in this process's environment, longest first.
pub(super) fn of_environment() -> Vec<String> {
    let variables = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let secret = variables.filter(|(name, _)| SECRET_NAMES.iter().any(|part| name.contains(part)));
    let mut values: Vec<String> = secret.filter_map(|(_, value)| value.into_string().ok()).collect();
    values.retain(|value| value.len() >= SECRET_BYTES_MIN);
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values
}

/// Returns `text` without `secrets`, the user information and query of any URL, and the path of an HTTP URL.
pub(super) fn remove(text: &str, secrets: &[String]) -> String {
    let text = secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "***"));
    let (mut out, mut rest) = (String::with_capacity(text.len()), text.as_str());
    while let Some((before, after)) = rest.split_once("://") {
        let (url, tail) = after.split_at(after.find(|c: char| c.is_whitespace() || c == '"').unwrap_or(after.len()));
        let (authority, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        // Chat services put the token of a webhook into its path.
        let scheme = before.rsplit(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
        let is_http = scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
        let visible = match is_http {
            true => usize::from(path.starts_with('/')),
            false => path.find(['?', '#']).unwrap_or(path.len()),
        };
        let host = authority.rsplit('@').next().unwrap_or_default();
        out.extend([before, "://", host, &path[..visible], if visible < path.len() { "***" } else { "" }]);
        rest = tail;
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_keep_only_their_location() {
        for (text, expected) in [
            ("no url", "no url"),
            (
                "[\"https://chat.example/hooks/T0K\", \"http://a:1/\"]",
                "[\"https://chat.example/***\", \"http://a:1/\"]",
            ),
            ("to HTTPS://ann:pw@host?token=x failed", "to HTTPS://host*** failed"),
            ("s3://id:pw@bucket/lake?sig=x\nfile:///tmp/é", "s3://bucket/lake***\nfile:///tmp/é"),
            ("<KeyId>AKIAEXAMPLE</KeyId> ://", "<KeyId>***</KeyId> ://"),
        ] {
            assert_eq!(remove(text, &["AKIAEXAMPLE".to_owned()]), expected);
        }
    }
}
