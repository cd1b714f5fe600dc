//! The limits and validation of documents: the JSON objects, such as dashboards, that clients store with a game.

use crate::{Hlc, meta::Document, validate::Invalid};

/// Maximum number of documents of a game.
pub const GAME_DOCUMENTS_MAX: usize = 1_000;
/// Maximum encoded size of a game's documents.
pub const GAME_BYTES_MAX: usize = 4 << 20;
/// Maximum encoded size of the cluster's documents. Every node has them in memory.
pub const CLUSTER_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a document's body.
pub const BODY_BYTES_MAX: usize = 64 << 10;
const ID_BYTES_MAX: usize = 64;
const KIND_BYTES_MAX: usize = 32;
const TITLE_BYTES_MAX: usize = 200;

/// Checks the length of a text, and that `is_allowed` accepts each of its characters, as `pattern` describes.
fn check_text(
    field: &'static str,
    text: &str,
    bytes_max: usize,
    is_allowed: fn(char) -> bool,
    pattern: &'static str,
) -> Result<(), Invalid> {
    crate::validate::text(field, text, bytes_max)?;
    if text.chars().all(is_allowed) { Ok(()) } else { Err(Invalid::Pattern { field, value: text.to_owned(), pattern }) }
}

/// Checks a document's id, which needs no escaping in a URL.
pub fn check_id(id: &str) -> Result<(), Invalid> {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || matches!(char, '_' | '-');
    check_text("id", id, ID_BYTES_MAX, is_allowed, "[A-Za-z0-9_-]+")
}

/// Checks a document's kind.
pub fn check_kind(kind: &str) -> Result<(), Invalid> {
    let is_allowed = |char: char| matches!(char, 'a'..='z' | '0'..='9' | '_' | '-');
    check_text("kind", kind, KIND_BYTES_MAX, is_allowed, "[a-z0-9_-]+")
}

impl Document {
    /// Checks the fields that a client chooses. The caller has checked that the body is valid JSON.
    pub fn check(&self) -> Result<(), Invalid> {
        check_id(&self.id)?;
        check_kind(&self.kind)?;
        check_text("title", &self.title, TITLE_BYTES_MAX, |char| !char.is_control(), "no control characters")?;
        crate::validate::text("body", &self.body, BODY_BYTES_MAX)?;
        if !self.body.starts_with('{') {
            let value = self.body.chars().take(20).collect();
            return Err(Invalid::Pattern { field: "body", value, pattern: "a JSON object" });
        }
        Ok(())
    }

    /// Returns the time of the last change, in Unix milliseconds.
    pub fn updated_ms(&self) -> u64 {
        Hlc(self.version).millis()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_has_a_form_and_a_limit() {
        let valid = || Document {
            id: "aZ_-9".into(),
            kind: "dashboard".into(),
            title: "Übersicht <b>".into(),
            body: "{}".into(),
            ..Document::default()
        };
        assert_eq!(valid().check(), Ok(()));
        for (field, document) in [
            ("id", Document { id: "a/b".into(), ..valid() }),
            ("id", Document { id: "a".repeat(65), ..valid() }),
            ("kind", Document { kind: "Query".into(), ..valid() }),
            ("title", Document { title: String::new(), ..valid() }),
            ("title", Document { title: "a\nb".into(), ..valid() }),
            ("body", Document { body: "[]".into(), ..valid() }),
            ("body", Document { body: format!("{{{}}}", " ".repeat(BODY_BYTES_MAX - 1)), ..valid() }),
        ] {
            let error = document.check().unwrap_err().to_string();
            assert!(error.starts_with(field), "{field}: {error}");
        }
    }
}
