//! Parses the statements about ingest policies, whose grammar is in `docs/reference/sql.md`.

use chrono::{DateTime, NaiveDate, NaiveTime};
use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_proto::{
    meta::{EventType, IngestRule, PropertySchema, ViolationAction, ingest_rule::Kind},
    value::ValueKind,
};

use super::{
    Tokens,
    options::{Options, retention_ms, string},
    syntax_error,
};
use crate::{
    SqlError,
    ingest::{Action, IfExists, IngestChange, Setting},
};

/// The types of properties.
const TYPES: [(&str, ValueKind); 12] = [
    ("boolean", ValueKind::Bool),
    ("bool", ValueKind::Bool),
    ("bigint", ValueKind::Int),
    ("integer", ValueKind::Int),
    ("int", ValueKind::Int),
    ("double precision", ValueKind::Float),
    ("float", ValueKind::Float),
    ("numeric", ValueKind::Float),
    ("text", ValueKind::String),
    ("varchar", ValueKind::String),
    ("jsonb", ValueKind::Any),
    ("json", ValueKind::Any),
];

/// Parses a statement about an ingest policy or the quarantine. Returns `None` for any other statement.
pub(super) fn parse(words: Tokens<'_>) -> Option<Result<IngestChange, SqlError>> {
    let noun_at = if words.is(1, "or") && words.is(2, "replace") { 3 } else { 1 };
    let is_own = match words.at(0).as_str() {
        "create" | "alter" | "drop" => {
            words.is(noun_at, "ingest") || (words.is(noun_at, "event") && words.is(noun_at + 1, "type"))
        }
        "replay" | "purge" => true,
        _ => false,
    };
    is_own.then(|| {
        let mut rest = words.balanced()?;
        let action = statement(&mut rest)?;
        rest.end().map(|()| IngestChange(action))
    })
}

/// Returns a syntax error at the next token.
fn expected(rest: &Tokens<'_>, description: &str) -> SqlError {
    rest.unexpected().with_hint(format!("expected {description}"))
}

/// Consumes a name, which is an identifier or a string.
fn name(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    match string(rest).map_or_else(|| rest.identifier(), Ok)? {
        name if name.is_empty() => Err(syntax_error("a name must not be empty")),
        name => Ok(name),
    }
}

/// Consumes `OF type` if it comes next.
fn of_type(rest: &mut Tokens<'_>) -> Result<Option<String>, SqlError> {
    rest.eat("of").then(|| name(rest)).transpose()
}

/// Consumes a list in parentheses, and parses each of its items.
fn list<T>(rest: &mut Tokens<'_>, item: fn(&mut Tokens<'_>) -> Result<T, SqlError>) -> Result<Vec<T>, SqlError> {
    let Some(group) = rest.group() else { return Err(expected(rest, "a list in parentheses")) };
    let mut items = Vec::new();
    for mut tokens in group.list() {
        items.push(item(&mut tokens)?);
        tokens.end()?;
    }
    Ok(items)
}

fn statement(rest: &mut Tokens<'_>) -> Result<Action, SqlError> {
    if rest.eat("replay quarantine") {
        return of_type(rest).map(Action::Replay);
    }
    if rest.eat("purge quarantine") {
        return of_type(rest).map(Action::Purge);
    }
    if rest.peek(&["alter ingest set"]).is_some() {
        rest.advance(2);
        return settings(Options::parse(rest, "set")?).map(Action::Set);
    }
    if rest.eat("drop event type") {
        return Ok(Action::DropType { is_conditional: rest.eat("if exists"), name: name(rest)? });
    }
    if rest.eat("drop ingest rule") {
        return Ok(Action::DropRule { is_conditional: rest.eat("if exists"), name: name(rest)? });
    }
    if !rest.eat("create") {
        let statements = "ALTER INGEST SET, CREATE [OR REPLACE] or DROP of an EVENT TYPE or an INGEST RULE, REPLAY \
            QUARANTINE or PURGE QUARANTINE";
        return Err(expected(rest, statements));
    }

    let replaces = rest.eat("or replace");
    let is_type = rest.eat("event type");
    if !is_type && !rest.eat("ingest rule") {
        return Err(expected(rest, "EVENT TYPE or INGEST RULE"));
    }
    let if_exists = match (replaces, rest.eat("if not exists")) {
        (true, true) => return Err(syntax_error("OR REPLACE and IF NOT EXISTS exclude each other")),
        (true, false) => IfExists::Replace,
        (false, true) => IfExists::Keep,
        (false, false) => IfExists::Fail,
    };
    Ok(if is_type {
        Action::CreateType(event_type(rest)?, if_exists)
    } else {
        Action::CreateRule(rule(rest)?, if_exists)
    })
}

fn action(word: &str) -> Option<ViolationAction> {
    match word {
        "default" => Some(ViolationAction::Unset),
        "allow" => Some(ViolationAction::Allow),
        "warn" => Some(ViolationAction::Warn),
        "quarantine" => Some(ViolationAction::Quarantine),
        "reject" => Some(ViolationAction::Reject),
        _ => None,
    }
}

const ACTIONS: &str = "allow, warn, quarantine, reject or default";

fn event_type(rest: &mut Tokens<'_>) -> Result<EventType, SqlError> {
    let mut declared = EventType { name: name(rest)?, ..EventType::default() };
    if matches!(rest.items.first(), Some(Token::LParen)) {
        declared.properties = list(rest, property)?;
    }
    let mut options = Options::parse(rest, "with")?;
    declared.set_action(options.parsed("on_violation", ACTIONS, action)?.unwrap_or(ViolationAction::Unset));
    options.finish().map(|()| declared)
}

fn property(rest: &mut Tokens<'_>) -> Result<PropertySchema, SqlError> {
    let mut property = PropertySchema { name: name(rest)?, ..PropertySchema::default() };
    let Some((_, kind)) = TYPES.into_iter().find(|(phrase, _)| rest.eat(phrase)) else {
        return Err(expected(rest, "boolean, bigint, double precision, text or jsonb"));
    };
    property.set_kind(kind);
    while !rest.is_empty() {
        if rest.eat("not null") {
            property.required = true;
        } else if property.min.is_empty() && rest.eat("min") {
            property.min = number(rest)?;
        } else if property.max.is_empty() && rest.eat("max") {
            property.max = number(rest)?;
        } else if property.allowed.is_empty() && rest.eat("in") {
            property.allowed = list(rest, constant)?;
        } else {
            return Err(expected(rest, "NOT NULL, MIN number, MAX number or IN (value, ...), each at most once"));
        }
    }
    Ok(property)
}

/// Consumes a number, and returns it as JSON text.
fn number(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    let sign = if rest.eat_token(&Token::Minus) { "-" } else { "" };
    let Some(Token::Number(digits, _)) = rest.items.first() else { return Err(expected(rest, "a number")) };
    let text = format!("{sign}{digits}");
    let float = || serde_json::Number::from_f64(text.parse().ok()?);
    let parsed = text.parse::<i64>().ok().map(serde_json::Number::from).or_else(float);
    let json = parsed.ok_or_else(|| expected(rest, "a finite number"))?.to_string();
    rest.advance(1);
    Ok(json)
}

/// Consumes a string, a boolean or a number, and returns it as JSON text.
fn constant(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    if let Some(text) = string(rest) {
        return Ok(serde_json::Value::from(text).to_string());
    }
    match ["true", "false"].into_iter().find(|word| rest.eat(word)) {
        Some(word) => Ok(word.to_owned()),
        None => number(rest),
    }
}

fn player_id(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    string(rest).ok_or_else(|| expected(rest, "a player id in single quotes"))
}

fn rule(rest: &mut Tokens<'_>) -> Result<IngestRule, SqlError> {
    const KINDS: [(&str, Kind); 4] = [
        ("as rename event", Kind::RenameEvent),
        ("as rename property", Kind::RenameProperty),
        ("as drop property", Kind::DropProperty),
        ("as block players", Kind::BlockPlayers),
    ];
    let mut rule = IngestRule { name: name(rest)?, ..IngestRule::default() };
    let Some((_, kind)) = KINDS.into_iter().find(|(phrase, _)| rest.eat(phrase)) else {
        return Err(expected(rest, "AS, and then RENAME EVENT, RENAME PROPERTY, DROP PROPERTY or BLOCK PLAYERS"));
    };
    rule.set_kind(kind);
    if kind == Kind::BlockPlayers {
        rule.player_ids = list(rest, player_id)?;
        return Ok(rule);
    }

    rule.old_name = name(rest)?;
    if kind != Kind::RenameEvent {
        rule.event_type = of_type(rest)?.unwrap_or_default();
    }
    if kind != Kind::DropProperty {
        rest.expect("to")?;
        rule.new_name = name(rest)?;
    }
    Ok(rule)
}

/// Parses a date, which means midnight in UTC, or an RFC 3339 time, into Unix milliseconds.
fn time_ms(text: &str) -> Option<i64> {
    match text.parse::<NaiveDate>() {
        Ok(date) => Some(date.and_time(NaiveTime::MIN).and_utc().timestamp_millis()),
        Err(_) => DateTime::parse_from_rfc3339(text).ok().map(|time| time.timestamp_millis()),
    }
}

/// Parses a bound, which `none` removes.
fn bound<T>(text: &str, parse: fn(&str) -> Option<T>) -> Option<Option<T>> {
    if text == "none" { Some(None) } else { parse(text).map(Some) }
}

fn settings(mut options: Options) -> Result<Vec<Setting>, SqlError> {
    const TIME: &str = "none, a date such as '2024-01-01', or a time such as '2024-01-01T00:00:00Z'";
    const DURATION: &str = "none, or a duration such as '1 hour' or '30 days', without months or years";
    let switch = |text: &str| match text {
        "on" | "true" => Some(true),
        "off" | "false" => Some(false),
        _ => None,
    };
    let settings = [
        options.parsed("on_violation", ACTIONS, action)?.map(Setting::OnViolation),
        options.parsed("on_unknown_type", ACTIONS, action)?.map(Setting::OnUnknownType),
        options.parsed("on_bad_time", ACTIONS, action)?.map(Setting::OnBadTime),
        options.parsed("earliest_time", TIME, |text| bound(text, time_ms))?.map(Setting::TimeMinMs),
        options.parsed("max_past", DURATION, |text| bound(text, retention_ms))?.map(Setting::PastMsMax),
        options.parsed("max_future", DURATION, |text| bound(text, retention_ms))?.map(Setting::FutureMsMax),
        options.parsed("geoip", "on or off", switch)?.map(Setting::GeoIp),
    ];
    options.finish().map(|()| settings.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::Source;

    fn parsed(sql: &str) -> Result<Action, SqlError> {
        parse(Source::new(sql).unwrap().tokens()).unwrap().map(|change| change.0)
    }

    #[test]
    fn definitions_and_settings_are_parsed() {
        let price = PropertySchema {
            name: "Price".to_owned(),
            kind: ValueKind::Float.into(),
            required: true,
            min: "-1".to_owned(),
            max: "0.5".to_owned(),
            allowed: Vec::new(),
        };
        let allowed = [r#""a\"b""#, "true", "7"].map(str::to_owned).to_vec();
        let properties = vec![price, PropertySchema { name: "min".to_owned(), allowed, ..PropertySchema::default() }];
        let declared = EventType {
            name: "a.B".to_owned(),
            properties,
            action: ViolationAction::Reject.into(),
            ..EventType::default()
        };
        assert_eq!(
            parsed(
                r#"CREATE OR REPLACE EVENT TYPE 'a.B' ("Price" double precision NOT NULL MIN -1 MAX .5,
                   min jsonb IN ('a"b', TRUE, 007)) WITH (on_violation = REJECT)"#
            ),
            Ok(Action::CreateType(declared, IfExists::Replace))
        );

        let rule = IngestRule {
            name: "r".to_owned(),
            kind: Kind::RenameProperty.into(),
            old_name: "cost".to_owned(),
            new_name: "price".to_owned(),
            event_type: "buy".to_owned(),
            player_ids: Vec::new(),
        };
        assert_eq!(
            parsed("CREATE INGEST RULE IF NOT EXISTS r AS RENAME PROPERTY cost OF buy TO price"),
            Ok(Action::CreateRule(rule, IfExists::Keep))
        );
        assert_eq!(
            parsed("ALTER INGEST SET (earliest_time = '1970-01-01T01:00:01+01:00', max_past = none, geoip = on)"),
            Ok(Action::Set(vec![Setting::TimeMinMs(Some(1_000)), Setting::PastMsMax(None), Setting::GeoIp(true)]))
        );
    }

    #[test]
    fn invalid_statements_are_refused() {
        for (sql, code) in [
            ("CREATE EVENT TYPE", "42601"),
            ("CREATE EVENT TYPE t (a)", "42601"),
            ("CREATE EVENT TYPE t (a date)", "42601"),
            ("CREATE EVENT TYPE t (a int MIN 1 MIN 2)", "42601"),
            ("CREATE EVENT TYPE t (a float MAX 1e999)", "42601"),
            ("CREATE EVENT TYPE t (a text IN ())", "42601"),
            ("CREATE EVENT TYPE t WITH (on_violation = drop)", "22023"),
            ("CREATE INGEST RULE r AS RENAME EVENT a OF t TO b", "42601"),
            ("CREATE INGEST RULE r AS DROP PROPERTY a OF ''", "42601"),
            ("CREATE INGEST RULE r AS BLOCK PLAYERS (Ann)", "42601"),
            ("ALTER EVENT TYPE t", "42601"),
            ("ALTER INGEST SET (max_past = '1 month')", "22023"),
            ("ALTER INGEST SET (typo = 1)", "42601"),
            ("PURGE QUARANTINE WHERE false", "42601"),
        ] {
            assert_eq!(parsed(sql).unwrap_err().code, code, "{sql}");
        }
    }
}
