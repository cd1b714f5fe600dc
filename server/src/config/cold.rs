//! The `[cold]` section: where and when old segments move to an object store.

use std::time::Duration;

use galoo_node::cold::ColdConfig;
use serde::Deserialize;

use super::{ConfigError, MIB, VALUE_MAX, within};

/// Maximum length of `cold.location`. S3 limits a whole key to 1,024 bytes.
const LOCATION_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ColdFile {
    location: String,
    previous_location: Option<String>,
    after_ms: Option<u64>,
    cache_bytes: Option<u64>,
    timeout_ms: Option<u64>,
}

fn location(field: &'static str, text: &str) -> Result<String, ConfigError> {
    let location = text.trim_end_matches('/');
    let has_scheme = location.starts_with('/') || location.starts_with("s3://");
    if !has_scheme || location.len() > LOCATION_BYTES_MAX || location.contains(char::is_control) {
        let reason = format!(
            "expected an absolute directory or s3://bucket/prefix, of at most {LOCATION_BYTES_MAX} bytes and \
                 without control characters"
        );
        // A URL of another kind may have credentials after its scheme.
        let value = location.split_inclusive("://").next().unwrap_or_default().chars().take(64).collect();
        return Err(ConfigError::Value { field, value, reason });
    }
    Ok(location.to_owned())
}

impl ColdFile {
    /// Validates the section and applies the defaults.
    pub(super) fn config(&self) -> Result<ColdConfig, ConfigError> {
        let previous_location = self.previous_location.as_ref().map(|text| location("cold.previous_location", text));
        let previous_location = previous_location.transpose()?;
        let location = location("cold.location", &self.location)?;
        if previous_location.as_ref() == Some(&location) {
            let reason = "it must differ from cold.location".to_owned();
            return Err(ConfigError::Value { field: "cold.previous_location", value: location, reason });
        }
        let default = ColdConfig::new(location);
        let millis = |field, value, default: Duration, min, max| {
            let default = u64::try_from(default.as_millis()).unwrap_or(max);
            within(field, value, default, min, max).map(Duration::from_millis)
        };
        let cache_bytes = within("cold.cache_bytes", self.cache_bytes, default.cache_bytes as u64, MIB, VALUE_MAX)?;
        Ok(ColdConfig {
            previous_location,
            after: millis("cold.after_ms", self.after_ms, default.after, 0, VALUE_MAX)?,
            cache_bytes: usize::try_from(cache_bytes).unwrap_or(usize::MAX),
            timeout: millis("cold.timeout_ms", self.timeout_ms, default.timeout, 100, 600_000)?,
            ..default
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_section_is_validated() {
        let parse = |text: &str| toml::from_str::<ColdFile>(text).expect("parses").config();
        assert_eq!(parse("location = 's3://b/p/'").expect("valid"), ColdConfig::new("s3://b/p".to_owned()));
        for (text, expected) in [
            ("location = 'cold'", "expected an absolute directory"),
            ("location = \"/a\\nb\"", "control characters"),
            ("location = 'https://user:secret@host'", "value \"https://\":"),
            ("location = '/a'\ncache_bytes = 1", "cold.cache_bytes is 1; it must be 1048576"),
        ] {
            let error = parse(text).expect_err("invalid").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
