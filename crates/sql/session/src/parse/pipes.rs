//! Parses the statements about topics and pipes, whose grammar is in `docs/reference/sql.md`.
//!
//! A syntax error names what was expected instead of the token that was found, which could be a secret.

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    pipes::{
        Alert, ChangeFeed, CleanupPolicy, Files, MappingOption, PipeKind, Sink, Source, TopicSettings, Webhook,
        files::Format, pipe::Definition, sink::Destination, webhook::BodyFormat,
    },
    topic::PIPE_BYTES_MAX,
};

use super::{
    Tokens,
    options::{Options, duration_ms, invalid, retention_ms, string},
    syntax_error,
};
use crate::{
    SqlError,
    pipes::{Action, PipeChange},
};

/// The options of a source that map a record's fields, which are the flags of `galoo import`.
const MAPPING: [&str; 8] =
    ["player_field", "time_field", "time_unit", "time_format", "time_zone", "type_field", "id_field", "from"];
/// The interval of an alert without `EVERY`: one minute.
const EVERY_MS_DEFAULT: u64 = 60_000;
/// The description of a valid duration in errors.
pub(super) const DURATION: &str = "a positive duration such as '30 seconds', '6min' or '180d', without months or years";

/// Parses a statement about a topic or a pipe. Returns `None` for any other statement.
pub(super) fn parse(words: Tokens<'_>) -> Option<Result<PipeChange, SqlError>> {
    let verb = Some(words.at(0)).filter(|verb| ["create", "alter", "drop"].contains(&verb.as_str()))?;
    let replaces = words.is(1, "or") && words.is(2, "replace");
    if verb == "alter" && words.is(1, "family") {
        return Some(words.balanced().and_then(alter_family));
    }
    let kind = match words.at(if replaces { 3 } else { 1 }).as_str() {
        "topic" => None,
        "source" => Some(PipeKind::Source),
        "sink" => Some(PipeKind::Sink),
        "alert" => Some(PipeKind::Alert),
        "schedule" => Some(PipeKind::Schedule),
        _ => return None,
    };
    if replaces {
        let error = SqlError::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "OR REPLACE is not supported for topics, sources, sinks, alerts and schedules",
        );
        return Some(Err(error.with_hint("run DROP first")));
    }
    if words.text().len() > PIPE_BYTES_MAX {
        let message = format!("the statement has {} bytes; the limit is {PIPE_BYTES_MAX}", words.text().len());
        return Some(Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message)));
    }
    Some(words.balanced().and_then(|rest| statement(&verb, kind, rest.skip(2))))
}

pub(super) fn expected(description: &str) -> SqlError {
    syntax_error(&format!("expected {description}"))
}

fn expect(rest: &mut Tokens<'_>, phrase: &str) -> Result<(), SqlError> {
    if rest.eat(phrase) { Ok(()) } else { Err(expected(&phrase.to_ascii_uppercase())) }
}

/// Parses what follows the verb and the noun. `kind` is `None` for a topic.
fn statement(verb: &str, kind: Option<PipeKind>, mut rest: Tokens<'_>) -> Result<PipeChange, SqlError> {
    let rest = &mut rest;
    let is_conditional = rest.eat(if verb == "create" { "if not exists" } else { "if exists" });
    let name = match kind {
        None => topic_name(rest)?,
        Some(kind) => rest.identifier().map_err(|_| expected(&format!("the name of the {}", kind.noun())))?,
    };
    let action = match (verb, kind) {
        ("create", None) => Action::CreateTopic(topic_settings(Options::parse(rest, "with")?)?),
        ("alter", None) if rest.peek(&["set"]).is_none() => return Err(expected("SET (name = value, ...)")),
        ("alter", None) => Action::AlterTopic(topic_settings(Options::parse(rest, "set")?)?),
        (_, None) => Action::DropTopic,
        ("create", Some(kind)) => Action::Create(
            kind,
            Box::new(match kind {
                PipeKind::Source => Definition::Source(source(rest)?),
                PipeKind::Alert => Definition::Alert(alert(rest)?),
                PipeKind::Schedule => Definition::Schedule(super::schedule::parse(rest)?),
                PipeKind::Sink | PipeKind::Any => Definition::Sink(sink(rest)?),
            }),
        ),
        ("alter", Some(kind)) if rest.eat("pause") => Action::SetPaused(kind, true),
        ("alter", Some(kind)) if rest.eat("resume") => Action::SetPaused(kind, false),
        ("alter", Some(kind @ (PipeKind::Source | PipeKind::Sink))) => match rest.peek(&["set"]) {
            Some(_) => Action::Alter(kind, Options::parse(rest, "set")?),
            None => return Err(expected("PAUSE, RESUME or SET (name = value, ...)")),
        },
        ("alter", Some(_)) => return Err(expected("PAUSE or RESUME")),
        (_, Some(kind)) => Action::Drop(kind),
    };
    end(rest)?;
    Ok(PipeChange { name, is_conditional, action })
}

fn end(rest: &Tokens<'_>) -> Result<(), SqlError> {
    let Some(next) = rest.positions.first() else { return Ok(()) };
    let position = rest.source.get(..next.bytes.start).map_or(0, |before| before.chars().count()) + 1;
    Err(expected(&format!("the end of the statement at character {position}"))
        .with_hint("options belong in WITH (name = value, ...), and a name with a dot or a hyphen in double quotes"))
}

fn topic_name(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    string(rest).or_else(|| rest.identifier().ok()).ok_or_else(|| expected("the name of a topic"))
}

fn family_name(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    string(rest).or_else(|| rest.identifier().ok()).ok_or_else(|| expected("the name of a family"))
}

/// Parses `ALTER FAMILY name { TRACK CHANGES [FOR 'duration'] | UNTRACK CHANGES }`.
fn alter_family(mut rest: Tokens<'_>) -> Result<PipeChange, SqlError> {
    let rest = &mut rest;
    rest.advance(2);
    let name = family_name(rest)?;
    let retention_ms = if rest.eat("track changes") {
        timing(rest, "for", positive_retention_ms)?
    } else if rest.eat("untrack changes") {
        Some(0)
    } else {
        return Err(expected("TRACK CHANGES or UNTRACK CHANGES"));
    };
    rest.end()?;
    Ok(PipeChange { name, is_conditional: false, action: Action::TrackFamily(retention_ms) })
}

/// Consumes a sink's `FROM` clause if it comes next. Returns `None` for events.
fn change_feed(rest: &mut Tokens<'_>) -> Result<Option<ChangeFeed>, SqlError> {
    let unsupported = |message: &str| SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message);
    if !rest.eat("from") {
        return Ok(None);
    }
    match rest.identifier().ok().as_deref() {
        Some("events") => return Ok(None),
        Some("changes") => {}
        _ => return Err(unsupported("a sink can read only FROM events or FROM changes")),
    }
    let mut families = Vec::new();
    let mut has_next = rest.eat("of");
    while has_next {
        families.push(family_name(rest)?);
        has_next = rest.eat_token(&Token::Comma);
    }
    if rest.eat("where") {
        return Err(unsupported("a sink of changes has no WHERE").with_hint("write FROM changes OF family, ..."));
    }
    Ok(Some(ChangeFeed { families }))
}

pub(super) fn positive_duration_ms(text: &str) -> Option<u64> {
    duration_ms(text).filter(|ms| *ms > 0)
}

fn positive_retention_ms(text: &str) -> Option<u64> {
    retention_ms(text).filter(|ms| *ms > 0)
}

fn topic_settings(mut options: Options) -> Result<TopicSettings, SqlError> {
    let retention =
        |text: &str| if matches!(text, "forever" | "never") { Some(0) } else { positive_retention_ms(text) };
    let time = |text: &str| if text == "0" { Some(0) } else { retention_ms(text) };
    let policy = |text: &str| CleanupPolicy::parse(text).map(i32::from);
    let settings = TopicSettings {
        partitions: options.integer("partitions", 1)?,
        retention_ms: options.parsed("retention", &format!("'forever' or {DURATION}"), retention)?,
        retention_bytes: options.integer("retention_bytes", 0)?,
        batch_bytes_max: options.integer("batch_bytes_max", 1)?,
        cleanup_policy: options.parsed("cleanup_policy", "'delete', 'compact' or 'compact,delete'", policy)?,
        tombstone_retention_ms: options.parsed("tombstone_retention", &format!("0 or {DURATION}"), time)?,
        compaction_lag_ms_min: options.parsed("compaction_lag_min", &format!("0 or {DURATION}"), time)?,
        compaction_lag_ms_max: options.parsed("compaction_lag_max", &format!("'never' or {DURATION}"), retention)?,
    };
    options.finish().map(|()| settings)
}

/// Reads the option `start`, and returns whether it is `earliest`.
fn starts_earliest(options: &mut Options) -> Result<Option<bool>, SqlError> {
    options.parsed("start", "'earliest' or 'latest'", |text| match text {
        "earliest" => Some(true),
        "latest" => Some(false),
        _ => None,
    })
}

fn source(rest: &mut Tokens<'_>) -> Result<Source, SqlError> {
    expect(rest, "from topic")?;
    let topic = topic_name(rest)?;
    let mut options = Options::parse(rest, "with")?;
    let mapping = mapping(&mut options)?;
    let from_end = starts_earliest(&mut options)? == Some(false);
    options.finish().map(|()| Source { topic, mapping, from_end, ..Source::default() })
}

fn mapping(options: &mut Options) -> Result<Vec<MappingOption>, SqlError> {
    for name in MAPPING {
        name.strip_suffix("_field").map_or(Ok(()), |alias| options.alias(alias, name))?;
    }
    let given = |name: &'static str| Some(MappingOption { name: name.to_owned(), value: options.text(name)? });
    Ok(MAPPING.into_iter().filter_map(given).collect())
}

/// Applies the options of `ALTER ... SET` to a stored definition. An empty string removes an option of a source.
///
/// The format of files stays, because a batch that is repeated under another extension would be delivered twice.
pub(crate) fn alter(definition: &mut Option<Definition>, mut options: Options) -> Result<(), SqlError> {
    match definition {
        Some(Definition::Source(source)) => {
            for option in mapping(&mut options)? {
                source
                    .mapping
                    .retain(|old| old.name.trim_end_matches("_field") != option.name.trim_end_matches("_field"));
                source.mapping.extend((!option.value.is_empty()).then_some(option));
            }
        }
        Some(Definition::Sink(Sink { destination: Some(Destination::Webhook(hook)), .. })) => {
            *hook = sink_webhook(hook.clone(), &mut options)?;
        }
        Some(Definition::Sink(Sink { destination: Some(Destination::Files(files)), .. })) => {
            *files = with_thresholds(files.clone(), &mut options)?;
        }
        _ => return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "a sink to a topic has no options to alter")),
    }
    options.finish()
}

/// Reads the options that the webhooks of all pipes share.
pub(super) fn webhook(url: String, options: &mut Options) -> Result<Webhook, SqlError> {
    changed_webhook(Webhook { url, ..Webhook::default() }, options)
}

fn changed_webhook(old: Webhook, options: &mut Options) -> Result<Webhook, SqlError> {
    let secret = options.text("secret");
    let attempts_max = options.integer("attempts", 1)?;
    let body_format = options.parsed("body_format", "'json', 'form' or 'text'", |text| match text {
        "json" => Some(BodyFormat::Json),
        "form" => Some(BodyFormat::Form),
        "text" => Some(BodyFormat::Text),
        _ => None,
    })?;
    Ok(Webhook {
        secret: secret.unwrap_or(old.secret),
        attempts_max: attempts_max.unwrap_or(old.attempts_max),
        headers: options.text("headers").unwrap_or(old.headers),
        body: template(options, "body")?.unwrap_or(old.body),
        body_format: body_format.map_or(old.body_format, i32::from),
        ..old
    })
}

fn sink_webhook(old: Webhook, options: &mut Options) -> Result<Webhook, SqlError> {
    let hook = changed_webhook(old, options)?;
    Ok(Webhook { batch_events_max: options.integer("batch_events", 1)?.unwrap_or(hook.batch_events_max), ..hook })
}

/// Reads a body template. An empty one is refused, because the definition would treat it as absent.
fn template(options: &mut Options, name: &'static str) -> Result<Option<String>, SqlError> {
    match options.text(name) {
        Some(text) if text.is_empty() => Err(invalid(&format!("option {name:?}"), "a template that is not empty")),
        text => Ok(text),
    }
}

fn files(location: String, options: &mut Options) -> Result<Files, SqlError> {
    let format = options.parsed("format", "'parquet' or 'ndjson'", |text| match text {
        "parquet" => Some(Format::Parquet),
        "ndjson" => Some(Format::Ndjson),
        _ => None,
    })?;
    let gzip = options.parsed("compression", "'gzip'", |text| (text == "gzip").then_some(()))?.is_some();
    let format = format.unwrap_or(Format::Parquet).into();
    with_thresholds(Files { location, format, gzip, ..Files::default() }, options)
}

fn with_thresholds(old: Files, options: &mut Options) -> Result<Files, SqlError> {
    Ok(Files {
        flush_bytes: options.integer("flush_bytes", 1)?.unwrap_or(old.flush_bytes),
        flush_ms: options.parsed("flush_interval", DURATION, positive_duration_ms)?.unwrap_or(old.flush_ms),
        ..old
    })
}

fn sink(rest: &mut Tokens<'_>) -> Result<Sink, SqlError> {
    const DESTINATIONS: [&str; 3] = ["to topic", "to webhook", "to files"];
    let changes = change_feed(rest)?;
    let filter_text = if rest.eat("where") { rest.until(&DESTINATIONS).required()?.to_owned() } else { String::new() };
    let phrase = rest.peek(&DESTINATIONS).ok_or_else(|| expected("TO TOPIC, TO WEBHOOK or TO FILES"))?;
    rest.advance(2);
    let target = match phrase {
        "to topic" => topic_name(rest)?,
        _ => string(rest).ok_or_else(|| expected(&format!("a string after {}", phrase.to_ascii_uppercase())))?,
    };
    let mut options = Options::parse(rest, "with")?;
    let destination = match phrase {
        "to topic" => Destination::Topic(target),
        "to files" => Destination::Files(files(target, &mut options)?),
        _ => Destination::Webhook(sink_webhook(Webhook { url: target, ..Webhook::default() }, &mut options)?),
    };
    let from_start = starts_earliest(&mut options)? == Some(true);
    let destination = Some(destination);
    options.finish().map(|()| Sink { filter_text, from_start, destination, changes, ..Sink::default() })
}

/// Consumes `PHRASE [INTERVAL] 'duration'` if it comes next. Returns the duration in milliseconds.
pub(super) fn timing(
    rest: &mut Tokens<'_>,
    phrase: &str,
    parse: fn(&str) -> Option<u64>,
) -> Result<Option<u64>, SqlError> {
    if !rest.eat(phrase) {
        return Ok(None);
    }
    rest.eat("interval");
    string(rest).as_deref().and_then(parse).map(Some).ok_or_else(|| invalid(&phrase.to_ascii_uppercase(), DURATION))
}

fn alert(rest: &mut Tokens<'_>) -> Result<Alert, SqlError> {
    expect(rest, "when")?;
    let query = rest.group().filter(|query| !query.is_empty());
    let query = query.ok_or_else(|| expected("a query in parentheses after WHEN"))?.text().to_owned();
    let every_ms = timing(rest, "every", positive_duration_ms)?.unwrap_or(EVERY_MS_DEFAULT);
    let hold_ms = timing(rest, "for", duration_ms)?.unwrap_or(0);
    let recover_ms = timing(rest, "recover after", duration_ms)?.unwrap_or(0);
    expect(rest, "to webhook")
        .map_err(|error| error.with_hint("the order is EVERY, FOR, RECOVER AFTER, TO WEBHOOK"))?;
    let url = string(rest).ok_or_else(|| expected("a string after TO WEBHOOK"))?;
    let mut options = Options::parse(rest, "with")?;
    let common = webhook(url, &mut options)?;
    let webhook =
        Some(Webhook { resolved_body: template(&mut options, "resolved_body")?.unwrap_or_default(), ..common });
    let max_staleness_ms = options.parsed("max_staleness", DURATION, duration_ms)?.unwrap_or(0);
    options.finish().map(|()| Alert {
        query,
        every_ms,
        hold_ms,
        recover_ms,
        webhook,
        max_staleness_ms,
        ..Alert::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{self, Kind};

    fn change(sql: &str) -> Result<PipeChange, SqlError> {
        match parse::statement(sql).unwrap().kind {
            Kind::Pipe(change) => change,
            other => panic!("{sql}: {other:?}"),
        }
    }

    fn definition(sql: &str) -> Definition {
        let Action::Create(_, definition) = change(sql).unwrap().action else { panic!("{sql}") };
        *definition
    }

    fn hook(secret: &str) -> Webhook {
        Webhook { url: "http://h/".to_owned(), secret: secret.to_owned(), ..Webhook::default() }
    }

    #[test]
    fn names_verbs_and_topic_settings_are_parsed() {
        let sized = TopicSettings { partitions: Some(8), retention_ms: Some(129_600_000), ..TopicSettings::default() };
        let forever = TopicSettings { retention_ms: Some(0), retention_bytes: Some(0), ..TopicSettings::default() };
        for (sql, name, is_conditional, action) in [
            ("CREATE TOPIC T", "t", false, Action::CreateTopic(TopicSettings::default())),
            (
                "create topic if not exists \"A.b\" with (partitions = 8, retention = '1 day 12 hours')",
                "A.b",
                true,
                Action::CreateTopic(sized),
            ),
            (
                "ALTER TOPIC 'a-b' SET (retention = FOREVER, retention_bytes = 0)",
                "a-b",
                false,
                Action::AlterTopic(forever),
            ),
            ("DROP TOPIC IF EXISTS t", "t", true, Action::DropTopic),
            ("ALTER SINK s PAUSE", "s", false, Action::SetPaused(PipeKind::Sink, true)),
            ("ALTER ALERT IF EXISTS s RESUME", "s", true, Action::SetPaused(PipeKind::Alert, false)),
            ("DROP SOURCE s", "s", false, Action::Drop(PipeKind::Source)),
            ("ALTER FAMILY Bag TRACK CHANGES", "bag", false, Action::TrackFamily(None)),
            (
                "alter family 'A b' track changes for interval '2 hours'",
                "A b",
                false,
                Action::TrackFamily(Some(7_200_000)),
            ),
            ("ALTER FAMILY bag UNTRACK CHANGES", "bag", false, Action::TrackFamily(Some(0))),
        ] {
            assert_eq!(change(sql), Ok(PipeChange { name: name.to_owned(), is_conditional, action }), "{sql}");
        }
        assert!(matches!(parse::statement("SHOW sinks").unwrap().kind, Kind::Query(_)));
    }

    #[test]
    fn definitions_are_parsed() {
        let option = |name: &str, value: &str| MappingOption { name: name.to_owned(), value: value.to_owned() };
        let mapping = vec![option("player_field", "Host"), option("time_format", "%Y")];
        assert_eq!(
            definition("CREATE SOURCE s FROM TOPIC t WITH (time_format = '%Y', player = 'Host', start = 'latest')"),
            Definition::Source(Source { topic: "t".to_owned(), mapping, from_end: true, ..Source::default() })
        );
        let sink = |filter: &str, from_start, destination| {
            let filter_text = filter.to_owned();
            Definition::Sink(Sink { filter_text, from_start, destination: Some(destination), ..Sink::default() })
        };
        assert_eq!(
            definition("CREATE SINK s FROM events WHERE to = 'TO TOPIC x' TO TOPIC t WITH (start = earliest)"),
            sink("to = 'TO TOPIC x'", true, Destination::Topic("t".to_owned()))
        );
        assert_eq!(
            definition("CREATE SINK s TO WEBHOOK 'http://h/' WITH (secret = 'It''s', attempts = 2, batch_events = 3)"),
            sink("", false, Destination::Webhook(Webhook { attempts_max: 2, batch_events_max: 3, ..hook("It's") }))
        );
        let changes = Some(ChangeFeed { families: vec!["bag".to_owned(), "Mail".to_owned()] });
        assert_eq!(
            definition("CREATE SINK s FROM changes OF bag, \"Mail\" TO TOPIC t"),
            Definition::Sink(Sink {
                changes,
                destination: Some(Destination::Topic("t".to_owned())),
                ..Sink::default()
            })
        );
        let files = Files {
            location: "d".to_owned(),
            format: Format::Ndjson.into(),
            flush_bytes: 9,
            flush_ms: 500,
            gzip: false,
        };
        assert_eq!(
            definition("CREATE SINK s TO FILES 'd' WITH (format = NDJSON, flush_bytes = 9, flush_interval = '500 ms')"),
            sink("", false, Destination::Files(files))
        );
        let query = "SELECT (1) FOR UPDATE".to_owned();
        assert_eq!(
            definition(
                "CREATE ALERT a WHEN (SELECT (1) FOR UPDATE) EVERY '1 minute' FOR INTERVAL '5m' RECOVER AFTER \
                 '2 seconds' TO WEBHOOK 'http://h/' WITH (secret = $$k$$, max_staleness = '3s')"
            ),
            Definition::Alert(Alert {
                query,
                every_ms: 60_000,
                hold_ms: 300_000,
                recover_ms: 2_000,
                max_staleness_ms: 3_000,
                has_zoned_times: false,
                webhook: Some(hook("k"))
            })
        );
    }

    #[test]
    fn headers_and_templates_keep_their_text() {
        let sql = "CREATE ALERT a WHEN (SELECT 1) TO WEBHOOK 'http://h/' WITH (secret = 'k', headers = 'A: b, C', \
                   body = $$It's {{alert}}$$, resolved_body = 'Over', body_format = TEXT)";
        let Definition::Alert(alert) = definition(sql) else { panic!("{sql}") };
        let expected = Webhook {
            headers: "A: b, C".to_owned(),
            body: "It's {{alert}}".to_owned(),
            resolved_body: "Over".to_owned(),
            body_format: BodyFormat::Text.into(),
            ..hook("k")
        };
        assert_eq!(alert.webhook, Some(expected));
    }

    #[test]
    fn invalid_statements_are_refused_without_their_secret() {
        for (sql, code) in [
            ("CREATE TOPIC", "42601"),
            ("CREATE TOPIC a.b", "42601"),
            ("CREATE TOPIC t WITH ()", "42601"),
            ("CREATE TOPIC t WITH (partitions = 1, PARTITIONS = 2)", "42601"),
            ("CREATE TOPIC t WITH (partitions = -1)", "22023"),
            ("CREATE TOPIC t WITH (partitions = 4294967297)", "22023"),
            ("CREATE TOPIC t WITH (retention = '0 seconds')", "22023"),
            ("CREATE TOPIC t WITH (retention = '-1 day')", "22023"),
            ("CREATE TOPIC t WITH (retention = '1 month')", "22023"),
            ("CREATE TOPIC t WITH (retention = 5)", "22023"),
            ("ALTER TOPIC t", "42601"),
            ("ALTER SINK s", "42601"),
            ("DROP SINK a, b", "42601"),
            ("CREATE SOURCE s FROM TOPIC t WITH (player = 'a', player_field = 'b')", "42601"),
            ("CREATE SOURCE s FROM TOPIC t WITH (start = 'now')", "22023"),
            ("CREATE SINK s FROM players TO TOPIC t", "0A000"),
            ("CREATE SINK s FROM changes WHERE a = 1 TO TOPIC t", "0A000"),
            ("CREATE SINK s FROM changes OF bag, TO TOPIC t", "42601"),
            ("ALTER FAMILY bag", "42601"),
            ("ALTER FAMILY bag TRACK CHANGES FOR '1 month'", "22023"),
            ("ALTER FAMILY bag UNTRACK CHANGES FOR '1 day'", "42601"),
            ("CREATE SINK s WHERE TO TOPIC t", "42601"),
            ("CREATE SINK s TO TOPIC t WITH (secret = 'hunter2')", "42601"),
            ("CREATE SINK s WHERE a = 1 WEBHOOK 'u' WITH (secret = 'hunter2')", "42601"),
            ("CREATE SINK s TO WEBHOOK 'u' 'hunter2'", "42601"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (secret 'hunter2')", "42601"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (secret = hunter2)", "42601"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (hunter2)", "42601"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (headers = ('a' = 'hunter2'))", "42601"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (resolved_body = 'hunter2')", "42601"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (body_format = 'hunter2')", "22023"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (body = '')", "22023"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (attempts = 'hunter2')", "22023"),
            ("CREATE SINK s TO WEBHOOK 'u' WITH (secret = 'hunter2') AS OF '-1 hour'", "42601"),
            ("CREATE OR REPLACE SINK s TO WEBHOOK 'u' WITH (secret = 'hunter2')", "0A000"),
            ("CREATE ALERT a WHEN SELECT 1 TO WEBHOOK 'u' WITH (secret = 'hunter2')", "42601"),
            ("CREATE ALERT a WHEN (SELECT 1) EVERY '0s' TO WEBHOOK 'u'", "22023"),
            ("CREATE ALERT a WHEN (SELECT 1) TO WEBHOOK 'u' WITH (batch_events = 1)", "42601"),
        ] {
            let error = change(sql).unwrap_err();
            assert_eq!(error.code, code, "{sql}: {error}");
            assert!(!format!("{error:?}").contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn activity_views_do_not_show_secrets() {
        for start in ["CREATE SINK s", "CREATE SINK", "CREATE SINKS s", "PREPARE p AS CREATE SINK s"] {
            let sql = format!("{start} TO WEBHOOK 'u' WITH (secret = 'hunter2')");
            let shown = parse::statement(&sql).unwrap().shown().into_owned();
            assert!(!shown.contains("hunter2"), "{shown}");
        }
    }
}
