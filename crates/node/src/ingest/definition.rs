//! Checks the limits and the consistency of an ingest policy before it is stored.

use std::collections::HashSet;

use galoo_proto::{
    access::is_reserved_type,
    limits::{
        ALLOWED_VALUES_MAX, EVENT_PROPERTIES_MAX, EVENT_TYPE_BYTES_MAX, INGEST_DEFINITIONS_MAX,
        INGEST_POLICY_BYTES_MAX, INGEST_RULE_NAME_BYTES_MAX, PLAYER_ID_BYTES_MAX, PROPERTY_NAME_BYTES_MAX,
    },
    meta::{EventType, IngestPolicy, IngestRule, PropertySchema, ingest_rule::Kind},
    value::ValueKind,
};
use prost::Message;

use super::schema::{Number, has_kind};

fn check_name(subject: &str, name: &str, bytes_max: usize) -> Result<(), String> {
    if (1..=bytes_max).contains(&name.len()) {
        return Ok(());
    }
    Err(format!("{subject} has {} bytes; it must have 1 to {bytes_max}", name.len()))
}

fn check_count(subject: &str, count: usize, max: usize) -> Result<(), String> {
    if count <= max { Ok(()) } else { Err(format!("there would be {count} {subject}; the limit is {max}")) }
}

fn check_type_name(name: &str) -> Result<(), String> {
    if is_reserved_type(name) {
        return Err(format!("event type {name:?} is reserved for Galoo's own events"));
    }
    check_name("the name of an event type", name, EVENT_TYPE_BYTES_MAX)
}

fn check_property_name(name: &str) -> Result<(), String> {
    check_name("the name of a property", name, PROPERTY_NAME_BYTES_MAX)
}

fn check_property(property: &PropertySchema) -> Result<(), String> {
    let PropertySchema { name, min, max, allowed, .. } = property;
    check_property_name(name)?;
    check_count("allowed values", allowed.len(), ALLOWED_VALUES_MAX)?;
    let has_range = !min.is_empty() || !max.is_empty();
    if has_range && !matches!(property.kind(), ValueKind::Int | ValueKind::Float) {
        return Err(format!("property {name:?} has a range, which needs a numeric type"));
    }
    if Number::parse(min).zip(Number::parse(max)).is_some_and(|(min, max)| min.compare(max).is_gt()) {
        return Err(format!("the minimum of property {name:?} exceeds its maximum"));
    }
    match allowed.iter().find(|json| !has_kind(json, property.kind())) {
        Some(json) => Err(format!("the allowed value {json} does not have the type of property {name:?}")),
        None => Ok(()),
    }
}

fn check_event_type(declared: &EventType) -> Result<(), String> {
    check_type_name(&declared.name)?;
    check_count("properties", declared.properties.len(), EVENT_PROPERTIES_MAX)?;
    let mut names = HashSet::new();
    if let Some(repeated) = declared.properties.iter().find(|property| !names.insert(property.name.as_str())) {
        return Err(format!("property {:?} is declared twice", repeated.name));
    }
    declared.properties.iter().try_for_each(check_property)
}

fn check_rule(rule: &IngestRule) -> Result<(), String> {
    check_name("the name of a rule", &rule.name, INGEST_RULE_NAME_BYTES_MAX)?;
    if !rule.event_type.is_empty() {
        check_type_name(&rule.event_type)?;
    }
    match rule.kind() {
        Kind::Unspecified => Err(format!("rule {:?} has no kind", rule.name)),
        Kind::RenameEvent => check_type_name(&rule.old_name).and(check_type_name(&rule.new_name)),
        Kind::RenameProperty => check_property_name(&rule.old_name).and(check_property_name(&rule.new_name)),
        Kind::DropProperty => check_property_name(&rule.old_name),
        Kind::BlockPlayers => {
            rule.player_ids.iter().try_for_each(|id| check_name("a player id", id, PLAYER_ID_BYTES_MAX))
        }
    }
}

/// Checks that rules are unambiguous, and that none applies to the result of another. A replay or an `UPDATE` applies
/// them to an event a second time, which must change nothing.
fn check_pair(first: &IngestRule, second: &IngestRule) -> Result<(), String> {
    let is_of_events = |rule: &IngestRule| rule.kind() == Kind::RenameEvent;
    if first.kind() == Kind::BlockPlayers || second.kind() == Kind::BlockPlayers {
        return Ok(());
    }
    if is_of_events(first) != is_of_events(second) {
        return Ok(());
    }
    let has_same_type = first.event_type == second.event_type;
    if has_same_type && first.name != second.name && first.old_name == second.old_name {
        return Err(format!("rules {:?} and {:?} both change {:?}", first.name, second.name, first.old_name));
    }
    if (has_same_type || first.event_type.is_empty() || second.event_type.is_empty())
        && first.new_name == second.old_name
    {
        return Err(format!(
            "rule {:?} renames to {:?}, which rule {:?} changes again; rename to the final name",
            first.name, first.new_name, second.name
        ));
    }
    Ok(())
}

/// Returns the reason why a policy cannot be stored.
pub(crate) fn check(policy: &IngestPolicy) -> Result<(), String> {
    check_count("bytes of event types and ingest rules", policy.encoded_len(), INGEST_POLICY_BYTES_MAX)?;
    check_count("event types", policy.event_types.len(), INGEST_DEFINITIONS_MAX)?;
    check_count("ingest rules", policy.rules.len(), INGEST_DEFINITIONS_MAX)?;
    policy.event_types.iter().try_for_each(check_event_type)?;
    policy.rules.iter().try_for_each(check_rule)?;
    policy.rules.iter().try_for_each(|first| policy.rules.iter().try_for_each(|second| check_pair(first, second)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_must_not_overlap_or_form_a_chain() {
        let is_valid = |renames: &[(&str, &str, &str)]| {
            let rule = |(number, (old_name, new_name, event_type)): (usize, &(&str, &str, &str))| IngestRule {
                name: number.to_string(),
                kind: Kind::RenameProperty.into(),
                old_name: (*old_name).to_owned(),
                new_name: (*new_name).to_owned(),
                event_type: (*event_type).to_owned(),
                player_ids: Vec::new(),
            };
            let rules = renames.iter().enumerate().map(rule).collect();
            check(&IngestPolicy { rules, ..IngestPolicy::default() }).is_ok()
        };
        assert!(is_valid(&[("a", "c", ""), ("b", "c", ""), ("a", "d", "t")]));
        assert!(is_valid(&[("a", "b", "s"), ("b", "a", "t")]));
        assert!(!is_valid(&[("a", "a", "")]));
        assert!(!is_valid(&[("a", "", "")]));
        assert!(!is_valid(&[("a", "b", ""), ("a", "c", "")]));
        assert!(!is_valid(&[("a", "b", "t"), ("b", "c", "")]));
    }
}
