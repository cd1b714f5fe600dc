//! Finds the records in a JSON object that wraps them: in an array, or under their keys as Firebase stores them.

use std::fmt;

use super::{
    Purpose, Store,
    document::{first_element, without_heading},
    stores,
};
use crate::{
    fields::Role,
    json::Value,
    names,
    plan::{Plan, PlanOptions},
    repair,
    state::StateOptions,
};

/// Maximum number of arrays, and of objects, that are tried as the events of a wrapper.
const CANDIDATES_MAX: usize = 32;
/// The keys whose array of objects is taken for the events even if their fields cannot be detected.
const EVENT_KEYS: &[&str] = &["events", "data", "results", "records", "Records", "rows", "items", "batch"];
/// The keys under which a document has players. Under any other, such as `items`, objects may be a player's values.
const PLAYER_KEYS: &[&str] = &["players", "users", "accounts", "profiles"];
const ROW_KEYS: &[&str] = &["data", "results", "records", "rows"];
/// The keys under which DynamoDB and Firestore list their rows.
const TYPED_ROW_KEYS: &[&str] = &["Items", "documents"];

/// The position of the records in a document.
#[derive(Debug, Clone)]
pub(super) struct Wrapper {
    /// The quoted key of the records' array or object, and the number of brackets around that key. `None` if the
    /// records are the members of the document itself.
    pub(super) key: Option<(String, usize)>,
    /// Whether the records are the members of an object.
    pub(super) is_keyed: bool,
}

impl fmt::Display for Wrapper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = if self.is_keyed { "members" } else { "elements" };
        write!(f, "the rows are the {parts} of {}", self.key.as_ref().map_or("the document", |(key, _)| key))
    }
}

/// A key at any depth of an object.
struct Key<'a> {
    quoted: &'a str,
    depth: usize,
    /// The text from the start of its value, which may be cut off.
    value: &'a str,
}

impl Key<'_> {
    fn name(&self) -> &str {
        self.quoted.trim_matches('"')
    }

    fn wrapper(&self) -> Wrapper {
        Wrapper { key: Some((self.quoted.to_owned(), self.depth)), is_keyed: self.value.starts_with('{') }
    }

    fn is_array_of_objects(&self) -> bool {
        self.value.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['{', ']']))
    }
}

/// Returns the keys of the object at the start of `text`, and whether another object follows it.
fn keys(text: &str) -> (Vec<Key<'_>>, bool) {
    let mut keys = Vec::new();
    let mut rest = &text[1..];
    let mut depth = 1_usize;
    while depth > 0
        && let Some(start) = rest.find(['"', '{', '[', '}', ']'])
    {
        let length = if rest[start..].starts_with('"') { repair::string_length(&rest[start..]) } else { 1 };
        let token;
        (token, rest) = rest[start..].split_at(length);
        match (token, rest.trim_start().strip_prefix(':')) {
            ("{" | "[", _) => depth += 1,
            ("}" | "]", _) => depth -= 1,
            (quoted, Some(value)) => keys.push(Key { quoted, depth, value: value.trim_start() }),
            (_, None) => {}
        }
    }
    (keys, depth == 0 && rest.trim_start().starts_with('{'))
}

/// Returns the values of the first members of the object that starts `text`, or none unless all members are objects.
fn keyed_rows(text: &str) -> Vec<String> {
    const ROWS_MAX: usize = 8;
    let members: Vec<Key<'_>> = keys(text).0.into_iter().filter(|key| key.depth == 1).collect();
    if !members.iter().all(|member| member.value.starts_with('{') || member.value.is_empty()) {
        return Vec::new();
    }
    members.iter().take(ROWS_MAX).filter_map(|member| first_element(member.value)).collect()
}

/// Returns whether objects are like the rows of a table: there are several, and each shares a key with the first.
fn are_alike(rows: &[String]) -> bool {
    let names = |row: &String| -> Vec<String> {
        let members = Value::parse(row).map(|row| row.members()).unwrap_or_default();
        members.iter().map(|member| member.name(row).into_owned()).collect()
    };
    let [first, others @ ..] = rows else { return false };
    let first = names(first);
    !others.is_empty() && others.iter().all(|row| names(row).iter().any(|name| first.contains(name)))
}

impl Wrapper {
    const DOCUMENT: Self = Self { key: None, is_keyed: true };

    /// Returns the wrapper of a document that starts with `text`, or `None` if its outermost values are the records.
    pub(super) fn find(text: &str, store: Store, purpose: Purpose<'_>) -> Result<Option<Self>, String> {
        let text = without_heading(text);
        match purpose {
            _ if !text.starts_with('{') => Ok(None),
            Purpose::Events(options) => Ok(Self::of_events(text, options)),
            Purpose::State(StateOptions { rows_field: Some(name), .. }) => {
                let (keys, _) = keys(text);
                let named = keys.iter().filter(|key| key.name() == name && key.value.starts_with(['[', '{']));
                let missing = || format!("its first MiB has no array or object under the key {name:?} of --rows-field");
                named.min_by_key(|key| key.depth).map(|key| Some(key.wrapper())).ok_or_else(missing)
            }
            Purpose::State(options) => Ok(Self::of_state(text, store, options)),
        }
    }

    fn of_events(text: &str, options: &PlanOptions) -> Option<Self> {
        let is_event = |text: &String| {
            let plain = stores::plain(text, false);
            Plan::new(options, &[plain.as_ref().unwrap_or(text).as_bytes()], false).is_ok()
        };
        if first_element(text).is_some_and(|first| is_event(&first)) {
            return None;
        }
        let (keys, is_followed) = keys(text);
        let mut arrays = keys.iter().filter(|key| key.value.starts_with('[')).take(CANDIDATES_MAX);
        if let Some(key) = arrays.find(|key| first_element(key.value).is_some_and(|first| is_event(&first))) {
            return Some(key.wrapper());
        }

        // Each line of NDJSON may have an array with such a name, or a single object.
        if is_followed {
            return None;
        }
        let outer = || keys.iter().filter(|key| key.depth == 1);
        let has_events = |object: &str| keyed_rows(object).first().is_some_and(is_event);
        if has_events(text) {
            return Some(Self::DOCUMENT);
        }
        let mut objects = outer().filter(|key| key.value.starts_with('{')).take(CANDIDATES_MAX);
        let named = || outer().find(|key| EVENT_KEYS.contains(&key.name()) && key.is_array_of_objects());
        objects.find(|key| has_events(key.value)).or_else(named).map(Key::wrapper)
    }

    /// An object that has a player is a row, whatever it contains.
    fn of_state(text: &str, store: Store, options: &StateOptions) -> Option<Self> {
        let (keys, is_followed) = keys(text);
        let outer = || keys.iter().filter(|key| key.depth == 1);
        let is_player = |key: &Key<'_>| match options.player_field.as_deref().and_then(|path| path.split_once('.')) {
            Some((first, _)) if first == key.name() => true,
            _ if key.value.starts_with(['[', '{']) => false,
            _ => options.may_be_player(key.name()) || names::tier(Role::Player, key.name()).is_some(),
        };
        if is_followed || outer().any(is_player) {
            return None;
        }
        let has_rows = |key: &&Key<'_>| {
            if TYPED_ROW_KEYS.contains(&key.name()) && key.is_array_of_objects() {
                return first_element(key.value).is_none_or(|first| stores::plain(&first, true).is_some());
            }
            let has_players = PLAYER_KEYS.contains(&key.name().to_lowercase().as_str());
            if !has_players && !ROW_KEYS.contains(&key.name()) {
                return false;
            }
            let rows = if key.value.starts_with('{') { keyed_rows(key.value) } else { Vec::new() };
            key.is_array_of_objects() || are_alike(&rows) || (has_players && !rows.is_empty())
        };
        // By default, pandas writes an object for each column.
        let has_columns = || outer().any(|key| options.may_be_player(key.name()));
        let is_keyed = || store == Store::Firebase || (!has_columns() && are_alike(&keyed_rows(text)));
        outer().find(has_rows).map(Key::wrapper).or_else(|| is_keyed().then_some(Self::DOCUMENT))
    }
}
