//! [`SqlError`], and the mapping from DataFusion errors to Postgres SQLSTATE codes and messages.
//!
//! DataFusion distinguishes many errors only by their text, which [`translations`] matches. The text of any other error
//! reaches the client only if [`wording`] can express it in SQL terms. An error that has a SQLSTATE keeps it.

mod translations;
mod wording;

use datafusion::{
    arrow::error::ArrowError,
    common::SchemaError,
    error::DataFusionError,
    sql::sqlparser::{parser::ParserError, tokenizer::TokenizerError},
};
use galoo_auth::{AuthError, startup::Malformed};
use galoo_pgtypes::sqlstate;
use galoo_query::limits::{TOO_COMPLEX, TOO_LARGE};
use tonic::Code;

use self::wording::{between, presentable};
use crate::SqlBackend;

/// An error as it is reported to a SQL client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// The SQLSTATE, five characters.
    pub code: &'static str,
    /// The message: lower case, no full stop.
    pub message: String,
    /// A suggested fix, if there is one.
    pub hint: Option<String>,
}

impl SqlError {
    /// Creates an error without a hint.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    /// Adds a hint.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Returns the class of the error, by which metrics and the audit log count it.
    pub fn status_code(&self) -> Code {
        match (self.code, self.code.get(..2).unwrap_or_default()) {
            (sqlstate::INSUFFICIENT_PRIVILEGE, _) => Code::PermissionDenied,
            (sqlstate::QUERY_CANCELED, _) => Code::Cancelled,
            (sqlstate::STATEMENT_COMPLETION_UNKNOWN, _) => Code::Unknown,
            (_, "28") => Code::Unauthenticated,
            (_, "53") => Code::ResourceExhausted,
            (_, "57") => Code::Unavailable,
            (_, "XX" | "58") => Code::Internal,
            _ => Code::InvalidArgument,
        }
    }

    /// Returns the delay that the error of a rate limit states, in milliseconds.
    pub fn retry_after_ms(&self) -> Option<u64> {
        let (_, delay) =
            self.message.rsplit_once("; retry in ").filter(|_| self.code == sqlstate::CONFIGURATION_LIMIT_EXCEEDED)?;
        delay.strip_suffix(" ms")?.parse().ok()
    }

    /// Converts a query error, letting `backend` map the errors that its own tables raised.
    pub fn of_query(backend: &dyn SqlBackend, error: DataFusionError) -> Self {
        let DataFusionError::External(raised) = error.find_root() else { return error.into() };
        backend.convert_scan_error(raised.as_ref()).unwrap_or_else(|| error.into())
    }
}

impl From<DataFusionError> for SqlError {
    fn from(error: DataFusionError) -> Self {
        of_datafusion(&error)
    }
}

impl From<ArrowError> for SqlError {
    fn from(error: ArrowError) -> Self {
        of_arrow(&error)
    }
}

impl From<ParserError> for SqlError {
    fn from(error: ParserError) -> Self {
        of_parser(&error)
    }
}

impl From<TokenizerError> for SqlError {
    fn from(error: TokenizerError) -> Self {
        SqlError::new(sqlstate::SYNTAX_ERROR, format!("syntax error: {error}"))
    }
}

impl From<galoo_pgtypes::Error> for SqlError {
    fn from(error: galoo_pgtypes::Error) -> Self {
        Self { code: error.code, message: error.message, hint: error.hint }
    }
}

impl From<Malformed> for SqlError {
    fn from(error: Malformed) -> Self {
        Self::new(error.code, error.message)
    }
}

impl From<AuthError> for SqlError {
    fn from(error: AuthError) -> Self {
        let message = error.to_string();
        match error {
            AuthError::InvalidUserName { .. } => SqlError::new(sqlstate::INVALID_NAME, message),
            AuthError::MalformedScram(_) => SqlError::new(sqlstate::PROTOCOL_VIOLATION, message),
            AuthError::ChannelBinding => SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
                .with_hint("connect with channel_binding=disable"),
        }
    }
}

fn of_datafusion(error: &DataFusionError) -> SqlError {
    match error {
        DataFusionError::SQL(error, _) => of_parser(error),
        DataFusionError::ArrowError(error, _) => of_arrow(error),
        DataFusionError::SchemaError(error, _) => of_schema(error),
        DataFusionError::Plan(text) | DataFusionError::Configuration(text) => of_text(text, Stage::Planning),
        DataFusionError::NotImplemented(text) => of_text(text, Stage::Unsupported),
        DataFusionError::Execution(text) => of_text(text, Stage::Execution),
        DataFusionError::Internal(text) => of_text(text, Stage::Internal),
        DataFusionError::ResourcesExhausted(text) => of_exhaustion(text),
        DataFusionError::Context(_, inner) => match inner.find_root() {
            // The analyzer and the optimizers add context. They fail in this way on plans that they do not support.
            DataFusionError::Internal(text) => translations::find(text).unwrap_or_else(|| unsupported(text)),
            _ => of_datafusion(inner),
        },
        DataFusionError::Diagnostic(_, error) => of_datafusion(error),
        DataFusionError::Shared(error) => of_datafusion(error),
        DataFusionError::Collection(errors) => match errors.first() {
            Some(error) => of_datafusion(error),
            None => internal("an empty list of errors"),
        },
        DataFusionError::External(error) => {
            if let Some(error) = error.downcast_ref::<SqlError>() {
                error.clone()
            } else if let Some(error) = error.downcast_ref::<galoo_pgtypes::Error>() {
                error.clone().into()
            } else if let Some(error) = error.downcast_ref::<DataFusionError>() {
                of_datafusion(error)
            } else if let Some(error) = error.downcast_ref::<ArrowError>() {
                of_arrow(error)
            } else {
                of_external(&error.to_string())
            }
        }
        DataFusionError::IoError(error) => SqlError::new(sqlstate::IO_ERROR, error.to_string()),
        other => of_text(&other.message(), Stage::Fault),
    }
}

fn of_exhaustion(text: &str) -> SqlError {
    if let Some(spill) = translations::find(text).filter(|error| error.code == sqlstate::CONFIGURATION_LIMIT_EXCEEDED) {
        return spill;
    }
    // Most messages start with the name of an operator, which means nothing to the client.
    let message = match between(text, "the query uses ", "") {
        Some(usage) => format!("query exceeds its memory limit: it uses {usage}"),
        None if text.starts_with(char::is_lowercase) => text.lines().next().unwrap_or_default().to_owned(),
        None => "the node's memory for queries is exhausted".to_owned(),
    };
    SqlError::new(sqlstate::OUT_OF_MEMORY, message)
        .with_hint("read fewer rows or columns, or increase query.memory_bytes")
}

fn of_parser(error: &ParserError) -> SqlError {
    match error {
        ParserError::TokenizerError(text) | ParserError::ParserError(text) => {
            SqlError::new(sqlstate::SYNTAX_ERROR, format!("syntax error: {text}"))
        }
        ParserError::RecursionLimitExceeded => {
            SqlError::new(sqlstate::STATEMENT_TOO_COMPLEX, "statement is nested too deeply")
        }
    }
}

fn of_arrow(error: &ArrowError) -> SqlError {
    match error {
        ArrowError::DivideByZero => SqlError::new(sqlstate::DIVISION_BY_ZERO, "division by zero"),
        ArrowError::ArithmeticOverflow(_) => SqlError::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range"),
        ArrowError::CastError(text) | ArrowError::ParseError(text) => translations::find(text)
            .unwrap_or_else(|| worded(sqlstate::INVALID_TEXT_REPRESENTATION, text, "invalid input syntax")),
        ArrowError::MemoryError(text) => worded(sqlstate::OUT_OF_MEMORY, text, "out of memory"),
        ArrowError::NotYetImplemented(text) => of_text(text, Stage::Unsupported),
        ArrowError::ComputeError(text) | ArrowError::InvalidArgumentError(text) => of_text(text, Stage::Execution),
        ArrowError::ExternalError(error) => {
            if let Some(error) = error.downcast_ref::<DataFusionError>() {
                of_datafusion(error)
            } else if let Some(error) = error.downcast_ref::<SqlError>() {
                error.clone()
            } else if let Some(error) = error.downcast_ref::<galoo_pgtypes::Error>() {
                error.clone().into()
            } else {
                of_external(&error.to_string())
            }
        }
        other => of_text(&other.to_string(), Stage::Fault),
    }
}

/// Converts an error of another library or of the storage layer, whose message is kept unless it wraps DataFusion's.
fn of_external(text: &str) -> SqlError {
    if wording::has_prefix(text) { of_text(text, Stage::Fault) } else { SqlError::new(sqlstate::INTERNAL_ERROR, text) }
}

fn of_schema(error: &SchemaError) -> SqlError {
    // DataFusion names a computed column after its expression, and such a name is not the client's mistake.
    let is_generated = |name: &str| name.contains('(') && presentable(name).is_none();
    match error {
        SchemaError::FieldNotFound { field, .. } | SchemaError::AmbiguousReference { field }
            if is_generated(&field.name) =>
        {
            unsupported(&field.name)
        }
        SchemaError::DuplicateUnqualifiedField { name } if is_generated(name) => unsupported(name),
        SchemaError::FieldNotFound { field, valid_fields } => {
            let name = match &field.relation {
                Some(relation) => format!("{}.{}", relation.table(), field.name),
                None => format!("\"{}\"", field.name),
            };
            let missing = SqlError::new(sqlstate::UNDEFINED_COLUMN, format!("column {name} does not exist"));
            let same = valid_fields.iter().find(|valid| valid.name.eq_ignore_ascii_case(&field.name));
            match same {
                Some(valid) => missing.with_hint(format!(
                    "there is a column \"{}\"; a name with capital letters must be written in double quotes",
                    valid.name
                )),
                None => missing,
            }
        }
        SchemaError::AmbiguousReference { field } => {
            SqlError::new(sqlstate::AMBIGUOUS_COLUMN, format!("column reference \"{}\" is ambiguous", field.name))
        }
        SchemaError::DuplicateQualifiedField { qualifier, .. } => SqlError::new(
            sqlstate::DUPLICATE_ALIAS,
            format!("table name \"{}\" specified more than once", qualifier.table()),
        )
        .with_hint("give each table, and each column of a subquery, its own name"),
        SchemaError::DuplicateUnqualifiedField { name } => {
            SqlError::new(sqlstate::DUPLICATE_COLUMN, format!("column \"{name}\" specified more than once"))
        }
    }
}

/// The kind of DataFusion error that a text comes from.
#[derive(Clone, Copy)]
enum Stage {
    Planning,
    Unsupported,
    Execution,
    /// A failure to read data or to run a task.
    Fault,
    /// A broken invariant.
    Internal,
}

fn of_text(text: &str, stage: Stage) -> SqlError {
    if text.starts_with(TOO_COMPLEX) {
        return SqlError::new(sqlstate::STATEMENT_TOO_COMPLEX, text)
            .with_hint("split the statement, or use IN (...) for a long list of values");
    }
    if text.starts_with(TOO_LARGE) {
        return SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, text);
    }
    if let Some(error) = of_missing(text).or_else(|| translations::find(text)) {
        return error;
    }
    let lower = text.to_ascii_lowercase();
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| lower.contains(phrase));
    match stage {
        Stage::Internal => internal(text),
        Stage::Fault => {
            presentable(text).map_or_else(|| internal(text), |message| SqlError::new(sqlstate::INTERNAL_ERROR, message))
        }
        Stage::Unsupported => match presentable(text) {
            Some(message) if mentions(&["support"]) => SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message),
            Some(message) => SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, format!("unsupported feature: {message}")),
            None => unsupported(text),
        },
        Stage::Execution if mentions(&["internal error", "panic"]) => internal(text),
        _ if mentions(&["no function matches", "failed to coerce arguments"])
            || (mentions(&["function"]) && mentions(&["expects"])) =>
        {
            worded(sqlstate::UNDEFINED_FUNCTION, text, "no function matches the given name and argument types")
        }
        Stage::Planning
            if mentions(&["coerc", "type mismatch", "cannot infer common", "cannot cast", "boolean", "compatible"]) =>
        {
            worded(sqlstate::DATATYPE_MISMATCH, text, "the types in an expression cannot be matched")
        }
        _ if mentions(&["cannot cast", "error parsing", "cast error", "failed to parse"]) => {
            worded(sqlstate::INVALID_TEXT_REPRESENTATION, text, "invalid input syntax")
        }
        _ if mentions(&["overflow", "out of range", "too large to store"]) => {
            worded(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, text, "value out of range")
        }
        Stage::Execution if !mentions(&["support", "not implemented"]) => {
            worded(sqlstate::DATA_EXCEPTION, text, "invalid argument value")
        }
        Stage::Planning | Stage::Execution => match presentable(text) {
            // Galoo's own messages need no rewording, and name an invalid statement.
            Some(message) if message == text && !mentions(&["support"]) => {
                SqlError::new(sqlstate::SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION, message)
            }
            Some(message) => SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message),
            None => unsupported(text),
        },
    }
}

/// The views of the game metrics that the manual's first queries read.
const METRIC_VIEWS: [&str; 6] =
    ["concurrent_players", "daily_players", "daily_revenue", "player_lifetimes", "retention", "sessions"];

/// Recognizes a reference to a table or function that does not exist.
fn of_missing(text: &str) -> Option<SqlError> {
    if let Some(name) = between(text, "table '", "' not found") {
        let name = short_name(name);
        let missing = SqlError::new(sqlstate::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"));
        if METRIC_VIEWS.contains(&name.as_str()) {
            return Some(missing.with_hint("CREATE GAME METRICS defines a view with this name"));
        }
        return Some(missing);
    }
    if let Some(name) = between(text, "table function '", "' not found") {
        return Some(SqlError::new(sqlstate::UNDEFINED_FUNCTION, format!("function {name} does not exist")));
    }
    let name = between(text, "Invalid function '", "'")?;
    let missing = SqlError::new(sqlstate::UNDEFINED_FUNCTION, format!("function {name} does not exist"));
    Some(match between(text, "Did you mean '", "'").filter(|other| !other.contains('.')) {
        Some(other) => missing.with_hint(format!("perhaps you meant the function {other}")),
        None => missing,
    })
}

/// Returns an error with `text` in SQL terms, or else with `fallback`.
fn worded(code: &'static str, text: &str, fallback: &str) -> SqlError {
    let message = presentable(text).unwrap_or_else(|| {
        tracing::info!(code, cause = wording::shortened(text), "statement failed");
        fallback.to_owned()
    });
    SqlError::new(code, message)
}

fn unsupported(cause: &str) -> SqlError {
    tracing::info!(cause = wording::shortened(cause), "statement could not be planned");
    SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "this form of query is not supported")
        .with_hint("the node's log has the details")
}

fn internal(cause: &str) -> SqlError {
    tracing::warn!(cause = wording::shortened(cause), "statement failed unexpectedly");
    SqlError::new(sqlstate::INTERNAL_ERROR, "the statement failed unexpectedly")
        .with_hint("the node's log has the details")
}

/// Returns the error (25006) for a statement that would write.
pub(crate) fn read_only(command: &str) -> SqlError {
    SqlError::new(sqlstate::READ_ONLY_SQL_TRANSACTION, format!("cannot execute {command} here: a query is read-only"))
        .with_hint("run the write as a statement of its own, over the Postgres protocol")
}

/// Shortens a table name as Postgres would show it: `game.public.name` becomes `name`, and `game.other.name` becomes
/// `other.name`.
fn short_name(name: &str) -> String {
    match name.split('.').collect::<Vec<_>>().as_slice() {
        [_, "public", table] => (*table).to_owned(),
        [_, schema, table] => format!("{schema}.{table}"),
        _ => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_postgres_sqlstates() {
        let plan = |text: &str| SqlError::from(DataFusionError::Plan(text.to_owned()));
        assert_eq!(
            plan("table 'space.public.nope' not found"),
            SqlError::new("42P01", "relation \"nope\" does not exist")
        );
        assert_eq!(plan("Invalid function 'foo'.\nDid you mean 'floor'?").code, "42883");
        assert_eq!(plan("Cannot coerce arithmetic expression Utf8 + Int64").code, "42804");
        let correlated = "Correlated scalar subquery must be aggregated to return at most one row";
        assert_eq!(plan(correlated).code, "0A000");
        assert_eq!(SqlError::from(DataFusionError::from(ArrowError::DivideByZero)).code, "22012");
        let cast = ArrowError::CastError("Cannot cast string 'x' to value of Int64 type".to_owned());
        assert_eq!(SqlError::from(DataFusionError::from(cast)).code, "22P02");
        assert_eq!(SqlError::from(DataFusionError::ResourcesExhausted("pool".to_owned())).code, "53200");
        let nested =
            DataFusionError::Context("a".to_owned(), Box::new(DataFusionError::Plan("table 'a' not found".to_owned())));
        assert_eq!(SqlError::from(nested).code, "42P01");
    }

    #[test]
    fn messages_are_in_sql_terms() {
        for (text, code, message) in [
            (
                "Order by column out of bounds, specified: 3, max: 1",
                "42P10",
                "ORDER BY position 3 is not in select list",
            ),
            ("LIMIT must be >= 0, '-1' was provided", "2201W", "LIMIT must not be negative"),
            (
                "Aggregate function calls cannot be nested: 'sum(a)'",
                "42803",
                "aggregate function calls cannot be nested",
            ),
            ("Cannot coerce Utf8View to Int64", "42804", "cannot coerce text to bigint"),
            ("Odd use of cast.date(a)", "0A000", "this form of query is not supported"),
            ("Odd node Column { name: \"a\" }", "0A000", "this form of query is not supported"),
            ("view \"Int64\" is nested too deeply", "42000", "view \"Int64\" is nested too deeply"),
        ] {
            let error = SqlError::from(DataFusionError::Plan(text.to_owned()));
            assert_eq!((error.code, error.message.as_str()), (code, message));
        }
        let internal = || DataFusionError::Internal("no child".to_owned());
        assert_eq!(SqlError::from(internal()).message, "the statement failed unexpectedly");
        assert_eq!(SqlError::from(internal().context("Optimizer rule 'a' failed")).code, "0A000");
    }

    #[test]
    fn authentication_errors_map_to_sqlstates() {
        assert_eq!(SqlError::from(AuthError::MalformedScram("empty")).code, "08P01");
        assert_eq!(SqlError::from(AuthError::ChannelBinding).code, "0A000");
    }

    #[test]
    fn an_error_of_a_provider_keeps_its_code() {
        let own = SqlError::new("53400", "too many games");
        assert_eq!(SqlError::from(DataFusionError::External(Box::new(own.clone()))), own);
    }
}
