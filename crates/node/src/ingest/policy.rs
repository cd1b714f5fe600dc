//! A game's ingest policy, compiled for one revision. It changes and checks single events.

use std::{
    borrow::Cow,
    collections::HashSet,
    sync::{Mutex, PoisonError},
};

use galoo_proto::{
    limits::{EVENT_BYTES_MAX, EVENT_PROPERTIES_MAX, QUARANTINED_BYTES_MAX},
    meta::{IngestPolicy, IngestSettings, ViolationAction, ingest_rule::Kind},
    validate::{Invalid, event_bytes},
    value::Event,
};
use galoo_storage::properties::{Removal, members};

use super::{
    geoip::Location,
    schema::{ByName, Schema},
};
use crate::writes::{
    append::{check_properties, truncate_for_message},
    blocked_aliases::BlockedAliases,
};

/// Maximum number of violations that are reported and counted for one event.
const VIOLATIONS_MAX: usize = 8;
/// Maximum number of undeclared event types that a node counts by name, per revision. Clients choose these names.
const UNDECLARED_TYPES_MAX: usize = 100;

/// A kind of check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    UnknownType,
    Required,
    Type,
    Range,
    Values,
    TooEarly,
    TooLate,
}

impl Rule {
    /// Returns the name in metrics and in SQL. It is persisted.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::UnknownType => "unknown_type",
            Self::Required => "required",
            Self::Type => "type",
            Self::Range => "range",
            Self::Values => "values",
            Self::TooEarly => "too_early",
            Self::TooLate => "too_late",
        }
    }
}

/// Returns an action's name in metrics and in SQL, or an empty string if it is unset.
pub fn action_name(action: ViolationAction) -> &'static str {
    match action {
        ViolationAction::Unset => "",
        ViolationAction::Allow => "allow",
        ViolationAction::Warn => "warn",
        ViolationAction::Quarantine => "quarantine",
        ViolationAction::Reject => "reject",
    }
}

/// Returns the action of a declaration. It is unset if the game's applies.
pub fn declared_action(own: ViolationAction, quarantines_by_default: bool, game: &IngestSettings) -> ViolationAction {
    let is_default = own == ViolationAction::Unset && game.on_violation() == ViolationAction::Unset;
    if is_default && quarantines_by_default { ViolationAction::Quarantine } else { own }
}

/// The violations of one event.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) event_type: String,
    /// The strictest action of the violations.
    pub(crate) action: ViolationAction,
    /// Each violated rule with its property, which is empty for a rule about the type or the time.
    pub(crate) violations: Vec<(Rule, String)>,
    /// Describes the first violation that has the strictest action.
    pub(crate) reason: String,
}

impl Finding {
    /// Returns the message for the client that sent `event`.
    pub(crate) fn message(&self, event: &Event) -> String {
        let event_type = truncate_for_message(&self.event_type);
        let player = truncate_for_message(&event.player_id);
        format!("event {event_type:?} of player {player:?}: {}", self.reason)
    }
}

/// A rule about a property.
struct PropertyRule {
    /// Empty if the rule applies to all events.
    event_type: String,
    /// `None` drops the property.
    new_name: Option<String>,
}

/// One revision of a game's ingest policy.
pub(crate) struct Policy {
    pub(crate) revision: u64,
    /// Names the game's rows in the system game. A restored copy has another game name, and therefore its own rows.
    pub(crate) key: String,
    pub(crate) game: String,
    settings: IngestSettings,
    schemas: ByName<(Schema, ViolationAction)>,
    new_types: ByName<String>,
    /// The rules of each property. The one for all events comes last.
    property_rules: ByName<Vec<PropertyRule>>,
    blocked: ByName<()>,
    pub(crate) blocked_aliases: BlockedAliases,
    undeclared_types: Mutex<HashSet<String>>,
}

impl Policy {
    pub(crate) fn compile(game: &str, declared: &IngestPolicy) -> Self {
        let mut settings = declared.settings.unwrap_or_default();
        settings.set_on_bad_time(declared_action(settings.on_bad_time(), settings.quarantines_by_default, &settings));
        let schemas = declared.event_types.iter().map(|schema| {
            let action = declared_action(schema.action(), schema.quarantines_by_default, &settings);
            (schema.name.clone(), (Schema::new(schema), action))
        });
        let mut policy = Self {
            revision: declared.revision,
            key: format!("{:016x}/{game}", declared.id),
            game: game.to_owned(),
            settings,
            schemas: schemas.collect(),
            new_types: ByName::default(),
            property_rules: ByName::default(),
            blocked: ByName::default(),
            blocked_aliases: BlockedAliases::default(),
            undeclared_types: Mutex::default(),
        };
        for rule in &declared.rules {
            match rule.kind() {
                Kind::Unspecified => {}
                Kind::RenameEvent => {
                    policy.new_types.insert(rule.old_name.clone(), rule.new_name.clone());
                }
                Kind::BlockPlayers => policy.blocked.extend(rule.player_ids.iter().map(|id| (id.clone(), ()))),
                Kind::RenameProperty | Kind::DropProperty => {
                    let new_name = (rule.kind() == Kind::RenameProperty).then(|| rule.new_name.clone());
                    let rules = policy.property_rules.entry(rule.old_name.clone()).or_default();
                    rules.push(PropertyRule { event_type: rule.event_type.clone(), new_name });
                    rules.sort_by_key(|rule| rule.event_type.is_empty());
                }
            }
        }
        policy
    }

    pub(crate) fn adds_location(&self) -> bool {
        self.settings.geoip
    }

    pub(crate) fn blocks(&self, event: &Event) -> bool {
        !self.blocked.is_empty()
            && (self.blocked.contains_key(&event.player_id) || self.blocked_aliases.contains(&event.player_id))
    }

    pub(crate) fn blocked_players(&self) -> impl Iterator<Item = &String> {
        self.blocked.keys()
    }

    pub(crate) fn declares(&self, event_type: &str) -> bool {
        self.schemas.contains_key(event_type)
    }

    /// Returns the name under which an event type's violations are stored.
    pub(crate) fn counted_name<'t>(&self, event_type: &'t str) -> &'t str {
        if self.declares(event_type) {
            return event_type;
        }
        let mut names = self.undeclared_types.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() < UNDECLARED_TYPES_MAX {
            names.insert(event_type.to_owned());
        }
        if names.contains(event_type) { event_type } else { "(other)" }
    }

    fn property_rule(&self, name: &str, event_type: &str) -> Option<&PropertyRule> {
        self.property_rules.get(name)?.iter().find(|rule| rule.event_type.is_empty() || rule.event_type == event_type)
    }

    /// Returns an event after the rules and with `location`, or `None` if they do not apply to it. No property is
    /// overwritten: a rename to a name that the event has is skipped. An event that would become too large only loses
    /// its dropped properties.
    ///
    /// # Errors
    /// The properties are invalid. Rewriting them could hide that.
    pub(crate) fn rewrite(&self, event: &Event, location: &Location) -> Result<Option<Event>, Invalid> {
        match self.apply_rules(event, location, true)? {
            Some(changed) if event_bytes(&changed) > EVENT_BYTES_MAX => {
                self.apply_rules(event, &Location::new(), false)
            }
            changed => Ok(changed),
        }
    }

    fn apply_rules(&self, event: &Event, location: &Location, renames: bool) -> Result<Option<Event>, Invalid> {
        let new_type = self.new_types.get(&event.event_type);
        let event_type = new_type.unwrap_or(&event.event_type);
        let new_type = new_type.filter(|_| renames);
        let all = || members(&event.properties).map_while(Result::ok);
        let changes_properties = !location.is_empty()
            || (!self.property_rules.is_empty()
                && all().any(|(name, _)| self.property_rule(&name, event_type).is_some()));
        if !changes_properties {
            return Ok(new_type.map(|name| Event { event_type: name.clone(), ..event.clone() }));
        }
        check_properties(event)?;

        let is_dropped = |name: &str| self.property_rule(name, event_type).is_some_and(|rule| rule.new_name.is_none());
        let (dropped, others): (Vec<_>, Vec<_>) = all().partition(|(name, _)| is_dropped(name));
        let mut properties = Removal { properties: &dropped }.apply(others);
        for index in (0..properties.len()).filter(|_| renames) {
            let new_name =
                self.property_rule(&properties[index].0, event_type).and_then(|rule| rule.new_name.as_deref());
            if let Some(new_name) = new_name.filter(|new_name| properties.iter().all(|(name, _)| **name != **new_name))
            {
                properties[index].0 = Cow::Borrowed(new_name);
            }
        }
        for (added, json) in location.iter().filter(|(added, _)| !is_dropped(added)) {
            if properties.len() < EVENT_PROPERTIES_MAX && properties.iter().all(|(name, _)| **name != **added) {
                properties.push((Cow::Borrowed(*added), Cow::Borrowed(json.as_str())));
            }
        }

        Ok(Some(Event {
            player_id: event.player_id.clone(),
            event_time_ms: event.event_time_ms,
            event_type: new_type.unwrap_or(&event.event_type).clone(),
            properties: object_text(&properties),
            event_id: event.event_id.clone(),
        }))
    }

    /// Returns an event whose values were guessed from text with the kinds that its type declares, or `None` if that
    /// changes nothing.
    pub(crate) fn with_declared_kinds(&self, event: &Event) -> Option<Event> {
        let (schema, _) = self.schemas.get(&event.event_type)?;
        let mut properties = Vec::new();
        let mut is_changed = false;
        for member in members(&event.properties) {
            let (name, json) = member.ok()?;
            let converted = schema.convert(&name, json);
            is_changed |= converted.is_some();
            properties.push((name, converted.map_or(Cow::Borrowed(json), Cow::Owned)));
        }
        // Rewriting must not hide that the properties are invalid.
        (is_changed && check_properties(event).is_ok())
            .then(|| Event { properties: object_text(&properties), ..event.clone() })
    }

    /// Resolves an unset action to the game's.
    fn action(&self, own: ViolationAction) -> ViolationAction {
        let set = [own, self.settings.on_violation()].into_iter().find(|action| *action != ViolationAction::Unset);
        set.unwrap_or(ViolationAction::Warn)
    }

    fn time_violation(&self, time_ms: i64, received_ms: i64) -> Option<(Rule, String)> {
        let IngestSettings { time_min_ms, past_ms_max, future_ms_max, .. } = self.settings;
        let earliest = time_min_ms.max(past_ms_max.map(|past_ms| received_ms.saturating_sub_unsigned(past_ms)));
        if let Some(earliest) = earliest.filter(|earliest| time_ms < *earliest) {
            return Some((Rule::TooEarly, format!("event_time_ms is {time_ms}; expected at least {earliest}")));
        }
        let latest = received_ms.saturating_add_unsigned(future_ms_max?);
        (time_ms > latest).then(|| (Rule::TooLate, format!("event_time_ms is {time_ms}; expected at most {latest}")))
    }

    /// Checks an event that has passed the rules. Without `received_ms`, the time of its arrival, its time is exempt.
    pub(crate) fn check(&self, event: &Event, received_ms: Option<i64>) -> Option<Finding> {
        let mut finding: Option<Finding> = None;
        let mut report = |own: ViolationAction, rule: Rule, property: &str, reason: String| {
            let action = self.action(own);
            if action == ViolationAction::Allow {
                return false;
            }
            let finding = finding.get_or_insert_with(|| Finding {
                event_type: event.event_type.clone(),
                action: ViolationAction::Allow,
                violations: Vec::new(),
                reason: String::new(),
            });
            if action > finding.action {
                finding.action = action;
                finding.reason = reason;
            }
            finding.violations.push((rule, property.to_owned()));
            finding.violations.len() < VIOLATIONS_MAX
        };

        if let Some((rule, reason)) = received_ms.and_then(|now_ms| self.time_violation(event.event_time_ms, now_ms)) {
            report(self.settings.on_bad_time(), rule, "", reason);
        }
        match self.schemas.get(&event.event_type) {
            Some((schema, action)) => {
                schema.check(&event.properties, |rule, property, reason| report(*action, rule, property, reason));
            }
            None if self.schemas.is_empty() || self.settings.on_unknown_type() == ViolationAction::Allow => {}
            None => {
                let reason = "the event type is not declared".to_owned();
                report(self.settings.on_unknown_type(), Rule::UnknownType, "", reason);
            }
        }

        if let Some(finding) = &mut finding
            && finding.action == ViolationAction::Quarantine
            && event.properties.len() > QUARANTINED_BYTES_MAX
        {
            finding.action = ViolationAction::Reject;
            finding.reason += &format!(", and the quarantine takes at most {QUARANTINED_BYTES_MAX} bytes");
        }
        finding
    }
}

/// Returns the JSON object with these names and JSON texts.
fn object_text(properties: &[(Cow<'_, str>, Cow<'_, str>)]) -> String {
    let mut text = String::with_capacity(properties.iter().map(|(name, json)| name.len() + json.len() + 4).sum());
    text.push('{');
    for (index, (name, json)) in properties.iter().enumerate() {
        if index > 0 {
            text.push(',');
        }
        if name.bytes().any(|byte| matches!(byte, b'"' | b'\\' | 0..0x20)) {
            text.push_str(&serde_json::Value::from(&**name).to_string());
        } else {
            text.extend(["\"", &**name, "\""]);
        }
        text.push(':');
        text.push_str(json);
    }
    text.push('}');
    text
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{EventType, IngestRule};

    use super::*;

    fn event(event_type: &str, properties: &str) -> Event {
        Event { event_type: event_type.to_owned(), properties: properties.to_owned(), ..Event::default() }
    }

    #[test]
    fn rules_keep_other_values_exactly_and_overwrite_nothing() {
        let rule = |kind: Kind, old_name: &str, new_name: &str, event_type: &str| IngestRule {
            kind: kind.into(),
            old_name: old_name.to_owned(),
            new_name: new_name.to_owned(),
            event_type: event_type.to_owned(),
            ..IngestRule::default()
        };
        let rules = vec![
            rule(Kind::RenameEvent, "buy", "purchase", ""),
            rule(Kind::DropProperty, "cost", "", ""),
            rule(Kind::RenameProperty, "cost", "pri\"ce", "purchase"),
        ];
        let policy = Policy::compile("g", &IngestPolicy { rules, ..IngestPolicy::default() });
        let rewritten = |event_type, properties| policy.rewrite(&event(event_type, properties), &Location::new());

        assert_eq!(rewritten("login", r#"{"a":{"cost":1}}"#), Ok(None));
        assert_eq!(rewritten("login", r#"{"cost":1}"#), Ok(Some(event("login", "{}"))));
        assert_eq!(
            rewritten("buy", r#"{"cost":1.10, "id":18446744073709551617}"#),
            Ok(Some(event("purchase", r#"{"pri\"ce":1.10,"id":18446744073709551617}"#)))
        );
        let both = r#"{"cost":1,"pri\"ce":2}"#;
        assert_eq!(rewritten("purchase", both), Ok(Some(event("purchase", both))));
        assert!(rewritten("login", r#"{"cost":nonsense}"#).is_err());
        let envelope = r#"{"cost":1,"data":{"cost":1,"b":2}}"#;
        assert_eq!(rewritten("login", envelope), Ok(Some(event("login", r#"{"data":{"b":2}}"#))));
        let largest = event("buy", &format!(r#"{{"cost":"{}"}}"#, "x".repeat(EVENT_BYTES_MAX - 14)));
        assert_eq!(policy.rewrite(&largest, &Location::new()), Ok(Some(largest)));

        let location = vec![("x", "1".to_owned()), ("y", "1".to_owned()), ("cost", "1".to_owned())];
        assert_eq!(policy.rewrite(&event("e", r#"{"x":0}"#), &location), Ok(Some(event("e", r#"{"x":0,"y":1}"#))));
    }

    #[test]
    fn the_strictest_action_applies() {
        let settings = Some(IngestSettings {
            on_bad_time: ViolationAction::Reject.into(),
            time_min_ms: Some(50),
            past_ms_max: Some(100),
            future_ms_max: Some(10),
            ..IngestSettings::default()
        });
        let event_types = vec![EventType { name: "login".to_owned(), ..EventType::default() }];
        let policy = Policy::compile("g", &IngestPolicy { event_types, settings, ..IngestPolicy::default() });
        for (event_type, event_time_ms, received_ms, expected) in [
            ("login", 50, Some(100), None),
            ("login", 110, Some(100), None),
            ("login", 0, None, None),
            ("login", 49, Some(100), Some((ViolationAction::Reject, vec![Rule::TooEarly]))),
            ("login", 99, Some(200), Some((ViolationAction::Reject, vec![Rule::TooEarly]))),
            ("other", 100, Some(100), Some((ViolationAction::Warn, vec![Rule::UnknownType]))),
            ("other", 111, Some(100), Some((ViolationAction::Reject, vec![Rule::TooLate, Rule::UnknownType]))),
        ] {
            let finding = policy.check(&Event { event_time_ms, ..event(event_type, "") }, received_ms);
            let found = finding.map(|finding| {
                (finding.action, finding.violations.into_iter().map(|(rule, _)| rule).collect::<Vec<_>>())
            });
            assert_eq!(found, expected, "{event_type} at {event_time_ms}");
        }
    }

    #[test]
    fn clients_cannot_create_unlimited_counters() {
        let policy = Policy::compile("g", &IngestPolicy::default());
        let names: Vec<String> = (0..2 * UNDECLARED_TYPES_MAX).map(|number| number.to_string()).collect();
        let counted: HashSet<&str> = names.iter().map(|name| policy.counted_name(name)).collect();
        assert_eq!(counted.len(), UNDECLARED_TYPES_MAX + 1);
        assert_eq!(policy.counted_name("0"), "0");
    }
}
