//! The first lines of an input, parsed so that fields can be looked up by name.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    detect::{FIELDS_SEEN_MAX, FieldsSeen, SAMPLE_LINES_MAX},
    fields::{FIELD_NAME_BYTES_MAX, FieldPath, Found},
    json::{Members, Value},
    mapping::shown,
    names::loose,
    repair,
};

/// Maximum number of components in a path that is indexed.
const DEPTH_MAX: usize = 3;
/// Maximum number of nested paths that are indexed.
const PATHS_MAX: usize = 10_000;

/// At most [`SAMPLE_LINES_MAX`] lines that are JSON objects, possibly after a repair.
pub(crate) struct Sample {
    lines: Vec<(String, Members)>,
    /// The paths that occur, by their loose form.
    paths: BTreeMap<String, Vec<String>>,
    pub(crate) seen: FieldsSeen,
}

impl Sample {
    /// Parses the lines that a copy of `empty` accepts.
    pub(crate) fn new(texts: &[&[u8]], empty: &Members) -> Self {
        let (mut lines, mut paths, mut seen) = (Vec::new(), BTreeSet::new(), Vec::new());
        for text in texts.iter().take(SAMPLE_LINES_MAX).filter_map(|text| std::str::from_utf8(text).ok()) {
            let mut members = empty.clone();
            let Ok(repaired) = repair::read(text, &mut members) else { continue };
            let line = repaired.map_or_else(|| text.to_owned(), |repaired| repaired.text);
            for member in members.list() {
                let (name, value) = (member.name(&line), member.value(&line));
                if seen.len() < FIELDS_SEEN_MAX && !paths.contains(name.as_ref()) {
                    seen.push(shown(&name));
                }
                let embedded = value.embedded();
                index(&mut paths, name.into_owned(), embedded.as_deref().and_then(Value::parse).unwrap_or(value), 1);
            }
            lines.push((line, members));
        }
        let mut by_loose: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for path in paths {
            by_loose.entry(loose(&path)).or_default().push(path);
        }
        Self { lines, paths: by_loose, seen: FieldsSeen(seen) }
    }

    /// Returns the number of lines.
    pub(crate) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Returns the name and the value of each top-level member of each line.
    pub(crate) fn members(&self) -> impl Iterator<Item = (Cow<'_, str>, Value<'_>)> {
        self.lines
            .iter()
            .flat_map(|(line, all)| all.list().iter().map(|member| (member.name(line), member.value(line))))
    }

    /// Returns the paths that equal `name` apart from case and punctuation.
    pub(crate) fn spellings(&self, name: &str) -> &[String] {
        self.paths.get(&loose(name)).map_or(&[], Vec::as_slice)
    }

    /// Returns the input's own spelling of `name`, which is `name` itself if that occurs.
    pub(crate) fn resolve(&self, name: &str) -> Option<FieldPath> {
        let exact = FieldPath::from_name(name);
        if self.values(&exact).any(|found| found.is_some()) {
            return Some(exact);
        }
        self.spellings(name).first().map(|path| FieldPath::from_name(path))
    }

    /// Returns whether `name` occurs as it is, or as a table would spell it: in lowercase, or with `_` for a dot.
    pub(crate) fn has(&self, name: &str) -> bool {
        let flat = name.replace('.', "_");
        self.spellings(name)
            .iter()
            .map(|path| path.replace('.', "_"))
            .any(|path| path == flat || path == flat.to_lowercase())
    }

    /// Returns the value of a field in each line.
    pub(crate) fn values<'a>(&'a self, path: &'a FieldPath) -> impl Iterator<Item = Option<Found<'a>>> {
        self.lines.iter().map(|(line, members)| path.lookup(line, members))
    }
}

/// Adds `path`, and the paths below it, to `paths`.
fn index(paths: &mut BTreeSet<String>, path: String, value: Value<'_>, depth: usize) {
    if path.is_empty() || path.len() > FIELD_NAME_BYTES_MAX {
        return;
    }
    if depth < DEPTH_MAX {
        for member in value.members() {
            if paths.len() < PATHS_MAX {
                index(paths, format!("{path}.{}", member.name(value.text)), member.value(value.text), depth + 1);
            }
        }
    }
    paths.insert(path);
}
