//! Derives aliases from the lines that have both a player and an anonymous id.
//!
//! The first id of a pair is the player id that the mapping gives to a line with only that anonymous id.

use std::collections::HashSet;

use galoo_proto::{data::AliasPair, limits::PLAYER_ID_BYTES_MAX, validate};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    fields::{FieldPath, Role},
    json::Members,
    mapper::id_of,
};

/// Maximum number of pairs that are remembered, as hashes. Beyond it, a pair may be reported more than once.
const REMEMBERED_MAX: usize = 1_000_000;
/// Values that exports have in place of an id, besides those of [`validate::is_placeholder`].
const PLACEHOLDERS: &[&str] = &["-1", "anonymous", "guest", "unknown"];

/// An event with which a product links two ids.
#[derive(Debug, Clone)]
pub(crate) struct AliasEvent {
    pub(crate) event_type: &'static str,
    pub(crate) from: FieldPath,
    pub(crate) to: FieldPath,
}

/// Where the lines of an input have their anonymous ids.
#[derive(Debug, Clone, Default)]
pub(crate) struct AliasRule {
    /// In each line, the first one with a value counts.
    pub(crate) fields: Vec<FieldPath>,
    /// If there are any, a line must have a value in one of them. Otherwise its player is anonymous too.
    pub(crate) login_fields: Vec<FieldPath>,
    /// The prefix that some anonymous lines have before the anonymous id in their player field.
    pub(crate) prefix: Option<&'static str>,
    pub(crate) events: Vec<AliasEvent>,
}

/// Collects the distinct pairs of an input, in the order of its lines.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pairs {
    seen: HashSet<u128>,
    /// The pairs since the caller last took them.
    pub(crate) found: Vec<AliasPair>,
}

impl Pairs {
    /// Adds the pairs of a line, given the player and the type of its event.
    pub(crate) fn add(
        &mut self,
        rule: &AliasRule,
        (player_id, event_type): (&str, &str),
        line: &str,
        members: &Members,
        is_table: bool,
    ) {
        let first_id = |paths: &[FieldPath]| {
            let (path, found) = paths
                .iter()
                .filter_map(|path| Some((path, path.lookup(line, members)?)))
                .find(|(_, found)| !found.is_empty())?;
            id_of(Role::Player, path, found.value(), is_table).ok().filter(|id| !is_placeholder(id))
        };
        for AliasEvent { from, to, .. } in rule.events.iter().filter(|event| event.event_type == event_type) {
            let [from_id, to_id] = [from, to].map(|path| first_id(std::slice::from_ref(path)));
            if let Some((from_id, to_id)) = from_id.zip(to_id).filter(|(from_id, to_id)| from_id != to_id) {
                self.push(from_id, &to_id);
            }
        }

        let Some(anonymous) = first_id(&rule.fields) else { return };
        let prefixed = rule.prefix.map(|prefix| format!("{prefix}{anonymous}"));
        let is_anonymous = anonymous == player_id
            || prefixed.as_deref() == Some(player_id)
            || (!rule.login_fields.is_empty() && first_id(&rule.login_fields).is_none());
        if is_anonymous || is_placeholder(player_id) {
            return;
        }

        for from_id in std::iter::once(anonymous).chain(prefixed).filter(|id| id.len() <= PLAYER_ID_BYTES_MAX) {
            self.push(from_id, player_id);
        }
    }

    fn push(&mut self, from_id: String, to_id: &str) {
        if self.seen.len() >= REMEMBERED_MAX {
            self.seen.clear();
        }
        if self.seen.insert(xxh3_128(format!("{}:{from_id}{to_id}", from_id.len()).as_bytes())) {
            self.found.push(AliasPair { from_id, to_id: to_id.to_owned() });
        }
    }
}

/// Returns whether an id stands for no person, such as the zeroed UUID of a device that denies tracking.
pub(crate) fn is_placeholder(id: &str) -> bool {
    validate::is_placeholder(id)
        || id.bytes().all(|byte| matches!(byte, b'0' | b'-'))
        || PLACEHOLDERS.iter().any(|word| word.eq_ignore_ascii_case(id))
}

#[cfg(test)]
mod tests {
    use crate::{format::FormatOptions, input::Input, mapper::Mapper, plan::PlanOptions};

    /// Maps lines that consist of `common` and one of `ids` each. Returns the players, and then the pairs as `from>to`.
    fn read(common: &str, ids: &[&str], options: &PlanOptions) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events");
        let lines: Vec<String> = ids.iter().map(|ids| format!("{{{common},{ids}}}").replace('\'', "\"")).collect();
        std::fs::write(&path, lines.join("\n")).unwrap();
        let input = match Input::open(&path, None, FormatOptions::default(), options) {
            Ok(input) => input,
            Err(error) => return error.to_string(),
        };
        let batch = Mapper::new(&input.plan).unwrap().map_run(&input.first.unwrap()).remove(0);
        let players = batch.events.into_iter().map(|event| event.player_id);
        let pairs = batch.aliases.into_iter().map(|pair| format!("{}>{}", pair.from_id, pair.to_id));
        players.chain(pairs).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_export_links_the_player_of_its_anonymous_lines_to_the_later_user() {
        let table = [
            ("'amplitude_id':7,'event_type':'e','event_time':1740823200", "user_id", "device_id"),
            ("'event_name':'e','event_timestamp':1740823200000000", "user_id", "user_pseudo_id"),
            ("'type':'track','event':'e','timestamp':1740823200", "userId", "anonymousId"),
            ("'event_name':'e','collector_tstamp':1740823200", "user_id", "domain_userid"),
            ("'event_type':'e','event_timestamp':1740823200,'application_id':'a'", "user_id", "device_id"),
        ];
        for (common, user, device) in table {
            let before = format!("'{user}':null,'{device}':'d'");
            let after = format!("'{user}':'ann','{device}':'d'");
            let lines = [before.as_str(), after.as_str(), after.as_str()];
            assert_eq!(read(common, &lines, &PlanOptions::default()), "d ann ann d>ann", "{common}");
            let off = PlanOptions { no_aliases: true, ..PlanOptions::default() };
            assert_eq!(read(common, &lines, &off), "d ann ann", "{common}");
        }
    }

    #[test]
    fn a_distinct_id_is_linked_only_by_a_login() {
        let posthog = [
            "'distinct_id':'a','properties':{'$device_id':'d'}",
            "'distinct_id':'ann','properties':{'$device_id':'d','$anon_distinct_id':'a'}",
        ];
        assert_eq!(read("'event':'e','timestamp':1740823200", &posthog, &PlanOptions::default()), "a ann a>ann");

        let mixpanel = [
            "'properties':{'time':1740823200,'distinct_id':'$device:d','$device_id':'d'}",
            "'properties':{'time':1740823200,'distinct_id':'other','$device_id':'x'}",
            "'properties':{'time':1740823200,'distinct_id':'ann','$device_id':'d','$user_id':'ann'}",
        ];
        assert_eq!(read("'event':'e'", &mixpanel, &PlanOptions::default()), "$device:d other ann d>ann $device:d>ann");
    }

    #[test]
    fn an_alias_event_links_its_two_ids() {
        let read = |common: &str, ids: &str| read(common, &[ids], &PlanOptions::default());
        let segment = "'messageId':'m','timestamp':1740823200,'previousId':'d','userId':'ann'";
        assert_eq!(read(segment, "'type':'alias'"), "ann d>ann");
        assert_eq!(read(segment, "'type':'page'"), "ann");

        let posthog = "'event':'$create_alias','timestamp':1740823200,'distinct_id':'ann'";
        assert_eq!(read(posthog, "'properties':{'alias':'d'}"), "ann d>ann");
        assert_eq!(read(posthog, "'properties':{'alias':'undefined'}"), "ann");

        let identify = "'properties':{'time':1740823200,'distinct_id':'ann','$anon_id':'d','$identified_id':'ann'}";
        assert_eq!(read("'event':'$identify'", identify), "ann d>ann");
        let alias = "'properties':{'time':1740823200,'distinct_id':'d','alias':'ann'}";
        assert_eq!(read("'event':'$create_alias'", alias), "d d>ann");
    }

    #[test]
    fn another_file_needs_the_option() {
        let common = "'event':'e','ts':1740823200";
        let named = |name: &str| PlanOptions { anonymous_id_field: Some(name.to_owned()), ..PlanOptions::default() };
        assert_eq!(read(common, &["'user':'ann','device_id':'d'"], &PlanOptions::default()), "ann");

        let lines = ["'tag':5,'device_id':'d'", "'user':'ann','tag':5", "'user':'bob','tag':'0000-0000'"];
        let mut options = named("tag");
        assert_eq!(read(common, &lines, &options), "5 ann bob 5>ann");
        options.fields.player_field = Some("user".to_owned());
        assert_eq!(read(common, &lines, &options), "5 ann bob 5>ann");
        assert!(read(common, &lines[1..], &named("tog")).starts_with("--anonymous-id-field tog was not found"));
    }
}
