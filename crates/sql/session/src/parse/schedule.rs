//! The SQL of a schedule: the clauses of `CREATE SCHEDULE`, and the statements that an occurrence runs.

use chrono::{DateTime, SecondsFormat};
use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    pipes::{Schedule, schedule::Timing},
    schedule::TIMEOUT_MS_DEFAULT,
};
use galoo_query::limits::Grammar;

use super::{
    Kind, Source, Statement, Tokens,
    options::{Options, string},
    pipes::{DURATION, expected, positive_duration_ms, timing, webhook},
};
use crate::SqlError;

/// Maximum number of statements of a schedule.
const STATEMENTS_MAX: usize = 16;
/// A call of this function stands for the time of the occurrence.
const SCHEDULED_TIME: &str = "scheduled_time";

/// Parses what follows the name in `CREATE SCHEDULE`. The result has no owner yet.
pub(super) fn parse(rest: &mut Tokens<'_>) -> Result<Schedule, SqlError> {
    let when = if rest.eat("cron") {
        Timing::Cron(string(rest).ok_or_else(|| expected("a string after CRON"))?)
    } else {
        Timing::EveryMs(timing(rest, "every", positive_duration_ms)?.ok_or_else(|| expected("CRON or EVERY"))?)
    };
    let time_zone = if rest.eat("time zone") { string(rest) } else { Some("UTC".to_owned()) };
    let time_zone = time_zone.ok_or_else(|| expected("a string after TIME ZONE"))?;
    if !rest.eat("as") {
        return Err(expected("AS").with_hint("the order is CRON or EVERY, TIME ZONE, AS, TO WEBHOOK, WITH"));
    }
    let query = string(rest).or_else(|| rest.group().map(|group| group.text().to_owned()));
    let query = query.ok_or_else(|| expected("a statement in parentheses, or a string of statements, after AS"))?;
    let url = match rest.eat("to webhook") {
        true => Some(string(rest).ok_or_else(|| expected("a string after TO WEBHOOK"))?),
        false => None,
    };

    let mut options = Options::parse(rest, "with")?;
    let timeout_ms = options.parsed("timeout", DURATION, positive_duration_ms)?;
    let catches_up_all = options.parsed("catch_up", "'latest' or 'all'", |text| match text {
        "latest" => Some(false),
        "all" => Some(true),
        _ => None,
    })?;
    let mut schedule = Schedule {
        query,
        timing: Some(when),
        time_zone,
        timeout_ms: timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT),
        catches_up_all: catches_up_all.unwrap_or(false),
        ..Schedule::default()
    };
    if let Some(url) = url {
        schedule.webhook = Some(webhook(url, &mut options)?);
    } else {
        let is_idempotent = options.parsed("idempotent", "true or false", |text| text.parse::<bool>().ok())?;
        schedule.is_idempotent = is_idempotent.unwrap_or(false);
    }
    options.finish().map(|()| schedule)
}

/// Returns a schedule's SQL with the time `at_ms` in place of each call of `scheduled_time()`.
///
/// A constant works in every kind of statement, and lets a scan skip the segments outside a time range.
fn with_time(sql: &str, at_ms: i64) -> Result<String, SqlError> {
    let time = DateTime::from_timestamp_millis(at_ms).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true);
    let mut text = String::new();
    let mut copied = 0;
    let source = Source::in_grammar(sql, Grammar::Stored)?;
    let tokens = source.tokens();
    for (window, positions) in tokens.items.windows(3).zip(tokens.positions.windows(3)) {
        if let [Token::Word(word), Token::LParen, Token::RParen] = window
            && word.value.eq_ignore_ascii_case(SCHEDULED_TIME)
        {
            text.push_str(&sql[copied..positions[0].bytes.start]);
            text.push_str(&format!("CAST('{time}' AS timestamptz)"));
            copied = positions[2].bytes.end;
        }
    }
    text.push_str(&sql[copied..]);
    Ok(text)
}

/// Loads a schedule's SQL for its occurrence at `at_ms`. Fails unless it is one query for a report, or else statements
/// that a schedule may run.
pub(crate) fn statements(sql: &str, grammar: Grammar, at_ms: i64, is_report: bool) -> Result<Vec<Statement>, SqlError> {
    let unsupported = |message: &str| SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message);
    let statements = super::statements_in(&with_time(sql, at_ms)?, grammar)?;
    if !(1..=STATEMENTS_MAX).contains(&statements.len()) {
        let message = format!("the schedule has {} statements; it must have 1 to {STATEMENTS_MAX}", statements.len());
        return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
    }
    let is_single = statements.len() == 1;
    for statement in &statements {
        if statement.parameter_count > 0 {
            let error = SqlError::new(sqlstate::UNDEFINED_PARAMETER, "a scheduled statement cannot have parameters");
            return Err(error.with_hint("scheduled_time() is the time of the occurrence"));
        }
        match &statement.kind {
            Kind::Refused(error) => return Err(error.clone()),
            Kind::Query(parsed) if is_report && is_single && parsed.tag == "SELECT" => {}
            _ if is_report => return Err(unsupported("a schedule with a webhook must have one SELECT query")),
            Kind::Write(write) if !write.is_copy() => {}
            Kind::Define(_) => {}
            Kind::Export(export) if export.is_table => {}
            Kind::Export(_) => {
                let error = unsupported("a schedule cannot COPY to a directory, because that is written only once");
                return Err(error.with_hint("use FORMAT iceberg, or a sink to files"));
            }
            Kind::Query(_) => return Err(unsupported("the result of a scheduled query needs TO WEBHOOK")),
            // Every reader of the game sees a schedule's text, and statements about users or pipes contain secrets.
            _ => {
                return Err(unsupported(
                    "a schedule can run only writes, DDL of tables, views and rollups, and COPY to an Iceberg table",
                ));
            }
        }
    }
    Ok(statements)
}

#[cfg(test)]
mod tests {
    use galoo_proto::pipes::{PipeKind, Webhook, pipe::Definition};

    use super::*;
    use crate::pipes::Action;

    fn parsed(clauses: &str) -> Result<Schedule, SqlError> {
        let statement = crate::parse::statement(&format!("CREATE SCHEDULE s {clauses}")).unwrap();
        let Kind::Pipe(change) = statement.kind else { panic!("{clauses}") };
        let Action::Create(PipeKind::Schedule, definition) = change?.action else { panic!("{clauses}") };
        let Definition::Schedule(schedule) = *definition else { panic!("{clauses}") };
        Ok(schedule)
    }

    #[test]
    fn clauses_and_options_are_parsed() {
        let statements = Schedule {
            query: " TRUNCATE t; DROP VIEW v ".to_owned(),
            timing: Some(Timing::EveryMs(900_000)),
            time_zone: "UTC".to_owned(),
            timeout_ms: 5_000,
            catches_up_all: true,
            is_idempotent: true,
            ..Schedule::default()
        };
        let options = "WITH (timeout = '5s', catch_up = ALL, idempotent = true)";
        assert_eq!(parsed(&format!("EVERY '15 minutes' AS $$ TRUNCATE t; DROP VIEW v $$ {options}")), Ok(statements));
        let report = Schedule {
            query: "SELECT (1)".to_owned(),
            timing: Some(Timing::Cron("0 6 * * *".to_owned())),
            time_zone: "Asia/Tokyo".to_owned(),
            timeout_ms: TIMEOUT_MS_DEFAULT,
            webhook: Some(Webhook { url: "u".to_owned(), secret: "k".to_owned(), ..Webhook::default() }),
            ..Schedule::default()
        };
        let clauses = "CRON '0 6 * * *' TIME ZONE 'Asia/Tokyo' AS (SELECT (1)) TO WEBHOOK 'u' WITH (secret = 'k')";
        assert_eq!(parsed(clauses), Ok(report));

        for (clauses, code) in [
            ("AS (TRUNCATE t)", "42601"),
            ("EVERY '1 month' AS (TRUNCATE t)", "22023"),
            ("EVERY '1h' AS TRUNCATE t", "42601"),
            ("EVERY '1h' AS (TRUNCATE t) WITH (secret = 'hunter2')", "42601"),
            ("EVERY '1h' AS (TRUNCATE t) WITH (catch_up = 'hunter2')", "22023"),
            ("EVERY '1h' AS (SELECT 1) TO WEBHOOK 'u' WITH (secret = 'hunter2', idempotent = true)", "42601"),
        ] {
            let error = parsed(clauses).unwrap_err();
            assert_eq!(error.code, code, "{clauses}: {error}");
            assert!(!format!("{error:?}").contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn only_calls_are_replaced_by_the_time() {
        let sql = "SELECT 'é scheduled_time()', Scheduled_Time ( ), scheduled_time -- scheduled_time()";
        let expected = "SELECT 'é scheduled_time()', CAST('1970-01-01T00:00:01.500Z' AS timestamptz), scheduled_time \
                        -- scheduled_time()";
        assert_eq!(with_time(sql, 1_500).unwrap(), expected);
    }

    #[test]
    fn a_schedule_runs_only_statements_without_secrets_or_session_state() {
        for sql in ["DELETE FROM t; INSERT INTO t SELECT 1;", "DROP VIEW v", "COPY events TO 'd' (FORMAT iceberg)"] {
            assert!(statements(sql, Grammar::Current, 0, false).is_ok(), "{sql}");
            assert!(statements(sql, Grammar::Current, 0, true).is_err(), "{sql}");
        }
        assert!(statements("SELECT 1", Grammar::Current, 0, true).is_ok());
        for (sql, is_report) in [
            ("", false),
            ("SELECT 1", false),
            ("SELECT 1; SELECT 2", true),
            ("EXPLAIN SELECT 1", true),
            ("DELETE FROM t WHERE a = $1", false),
            ("TRUNCATE t; CREATE USER a PASSWORD 'b'", false),
            ("ALTER SCHEDULE other RESUME", false),
            ("BEGIN", false),
            ("SET TIME ZONE 'UTC'", false),
            ("COPY t FROM STDIN", false),
            ("COPY events TO 'd'", false),
        ] {
            assert!(statements(sql, Grammar::Current, 0, is_report).is_err(), "{sql}");
        }
    }
}
