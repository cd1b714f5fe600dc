//! Identifies an input, so that importing it again resumes the earlier import instead of duplicating it.
//!
//! A file is identified by its base name and its first MiB *after* decompression, so neither recompressing it nor
//! moving it to another directory changes its identity. A file smaller than 1 MiB may be appended to later, which
//! changes its first MiB. An identity therefore records the length of the hashed prefix, and an input is compared with
//! each earlier identity over *that* length: see [`matches()`] and [`choose`].
//!
//! A match shows only that the prefixes are equal. [`crate::manifest`] checks the rest run by run, and finds a file that
//! has been renamed by its first event.
//!
//! ```text
//! file:{base name}:{prefix bytes, decimal}:{xxh3-64 of the prefix, 16 hex digits}
//! source:{name given by --source}
//! ```

use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of decompressed bytes hashed for an identity.
pub const PREFIX_BYTES_MAX: usize = 1 << 20;

/// The identity of a file: its name and a hash of its prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The file's base name, with invalid UTF-8 replaced by U+FFFD.
    pub name: String,
    /// Length of the hashed prefix: 1 MiB, or everything that could be decompressed if that is less.
    pub prefix_bytes: u64,
    /// xxh3-64 of the prefix.
    pub prefix_hash: u64,
}

impl Identity {
    /// Computes the identity of a file whose decompressed content begins with `prefix`.
    pub fn of(name: &str, prefix: &[u8]) -> Identity {
        let prefix = &prefix[..prefix.len().min(PREFIX_BYTES_MAX)];
        Identity { name: name.to_owned(), prefix_bytes: prefix.len() as u64, prefix_hash: xxh3_64(prefix) }
    }

    /// Returns the key under which the import's progress is stored.
    pub fn source_key(&self) -> String {
        format!("file:{}:{}:{:016x}", self.name, self.prefix_bytes, self.prefix_hash)
    }

    /// Parses a key written by [`Identity::source_key`]. Returns `None` for anything else, including `source:` keys.
    pub fn parse(key: &str) -> Option<Identity> {
        // The name may contain colons, but the two fields after it cannot.
        let (rest, hash) = key.strip_prefix("file:")?.rsplit_once(':')?;
        let (name, bytes) = rest.rsplit_once(':')?;
        let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
        let hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        if bytes.is_empty() || !digits(bytes) || hash.len() != 16 || !hash.bytes().all(hex) {
            return None;
        }
        Some(Identity {
            name: name.to_owned(),
            prefix_bytes: bytes.parse().ok()?,
            prefix_hash: u64::from_str_radix(hash, 16).ok()?,
        })
    }

    /// Returns whether `prefix` starts with the bytes that this identity hashed.
    fn begins(&self, prefix: &[u8]) -> bool {
        match usize::try_from(self.prefix_bytes) {
            Ok(bytes) if bytes <= prefix.len() => xxh3_64(&prefix[..bytes]) == self.prefix_hash,
            _ => false,
        }
    }
}

/// Returns whether an input is the file identified by `key`, possibly appended to since.
///
/// `prefix` is the input's first MiB, or all of it. Names are not compared. Only `file:` keys can match.
pub fn matches(prefix: &[u8], key: &str) -> bool {
    Identity::parse(key).is_some_and(|earlier| earlier.begins(prefix))
}

/// Chooses the earlier key to resume under: the matching key with the same name and the longest prefix.
///
/// Returns `None` for a new input, which then uses its own [`Identity::source_key`].
pub fn choose(keys: &[String], name: &str, prefix: &[u8]) -> Option<String> {
    keys.iter()
        .filter_map(|key| Some((key, Identity::parse(key)?)))
        .filter(|(_, earlier)| earlier.name == name && earlier.begins(prefix))
        .max_by_key(|(_, earlier)| earlier.prefix_bytes)
        .map(|(key, _)| key.clone())
}

/// Returns the base name of `path`, as used in its identity.
pub fn base_name(path: &Path) -> String {
    match path.file_name() {
        Some(name) => name.to_string_lossy().into_owned(),
        None => path.to_string_lossy().into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_grown_file_is_recognised_and_the_longest_earlier_identity_wins() {
        let content = b"{\"a\":1}\n{\"a\":2}\n{\"a\":3}\n";
        let short = Identity::of("e.ndjson", &content[..8]).source_key();
        let longer = Identity::of("e.ndjson", &content[..16]).source_key();
        let renamed = Identity::of("f.ndjson", &content[..20]).source_key();
        let changed = Identity::of("e.ndjson", b"{\"a\":9}\n{\"a\":2}\n").source_key();
        let keys = vec![short.clone(), longer.clone(), renamed.clone(), changed.clone(), "source:e.ndjson".to_owned()];

        assert!(matches(content, &short) && matches(content, &longer) && matches(content, &renamed));
        assert!(!matches(content, &changed) && !matches(content, "source:e.ndjson"));
        assert!(!matches(&content[..8], &longer), "a shorter input cannot continue a longer one");
        assert_eq!(choose(&keys, "e.ndjson", content), Some(longer));
        assert_eq!(choose(&keys, "g.ndjson", content), None);
        assert_eq!(choose(&keys, "e.ndjson", &content[..9]), Some(short));
    }

    #[test]
    fn malformed_source_keys_have_no_identity() {
        for key in [
            "",
            "file:",
            "file:a:1",
            "file:a:x:0000000000000000",
            "file:a:1:00",
            "file:a::0000000000000000",
            "file:a:+1:0000000000000000",
            "file:a:1:00000000000000FF",
            "file:a:1:+000000000000001",
            "file:a:99999999999999999999:0000000000000000",
            "source:x:1:0000000000000000",
        ] {
            assert_eq!(Identity::parse(key), None, "{key}");
        }
    }

    #[test]
    fn a_file_is_identified_by_its_base_name() {
        assert_eq!(base_name(Path::new("/data/x/events.ndjson.zst")), "events.ndjson.zst");
        assert_eq!(base_name(Path::new("events")), "events");
    }

    proptest! {
        #[test]
        fn source_keys_round_trip(name in ".{0,20}", prefix in proptest::collection::vec(any::<u8>(), 0..200)) {
            let identity = Identity::of(&name, &prefix);
            prop_assert_eq!(Identity::parse(&identity.source_key()), Some(identity));
        }
    }
}
