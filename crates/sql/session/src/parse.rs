//! Turns SQL text into [`Statement`]s. No later step takes text, except to load a stored definition.
//!
//! A text is tokenized once, so a `;` inside a string, an identifier or a comment does not end a statement. A statement
//! is recognized by its leading keywords and read to its end, so that a clause is either executed or refused. sqlparser
//! reads its expressions and queries. The module is pure: it uses no clock and no connection.
//!
//! | module | statements |
//! |---|---|
//! | `tokens`, `fragments` | the cursor over a statement's tokens; its expressions and queries |
//! | `query`, `listings`, `copy` | queries and their rewrites; `SHOW ROLLUPS` and the like; `COPY` |
//! | `write` | changes of rows, tables, indexes, schemas and jobs |
//! | `define`, `ingest` | views, rollups, metrics and kinds of entities; ingest policies |
//! | `pipes`, `schedule`, `options` | topics and pipes |
//! | `users`, `grants` | access |
//! | `transactions`, `settings`, `prepared`, `cursors` | the session |

mod copy;
mod cursors;
mod define;
mod fragments;
mod grants;
mod ingest;
mod listings;
pub(crate) mod options;
pub(crate) mod pipes;
mod prepared;
pub(crate) mod query;
pub(crate) mod schedule;
mod settings;
mod tokens;
mod transactions;
mod users;
pub(crate) mod write;

use std::{borrow::Cow, sync::Arc};

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_pgtypes::sqlstate;
use galoo_query::limits::Grammar;

#[cfg(test)]
pub(crate) use self::fragments::expression;
pub(crate) use self::fragments::{check_storable, data_type, stored_query};
use self::tokens::{Source, Tokens};
pub use self::{
    cursors::{Declare, Direction, Fetch},
    define::Define,
    prepared::{Execute, Prepare},
    query::{OutputNames, Parsed, plain_form},
    transactions::Modes,
    users::{Password, UserChange},
    write::Write,
};
use crate::{
    SqlError,
    access::{without_quoted_secret, without_secrets},
    copy::export::Export,
    ingest::IngestChange,
    pipes::PipeChange,
    session::Scope,
};

/// Maximum number of statements in one simple query. A longer query is rejected with 54000.
const STATEMENTS_MAX: usize = 10_000;

/// A parsed statement.
#[derive(Debug, Clone, PartialEq)]
pub struct Statement {
    /// Its meaning.
    pub kind: Kind,
    /// The highest `n` of its parameters `$n`.
    pub parameter_count: usize,
    /// The text without the `;`. It may contain a secret.
    pub(crate) text: String,
}

/// The meaning of a statement.
#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    /// `BEGIN` or `START TRANSACTION`, with its tag.
    Begin(&'static str, Modes),
    /// `SET TRANSACTION`, or with [`Scope::Session`] the default of later transactions.
    SetTransaction(Scope, Modes),
    /// `COMMIT` or `END`.
    Commit {
        /// `AND CHAIN`: a transaction with the same modes begins at once.
        chains: bool,
    },
    /// `ROLLBACK` or `ABORT`.
    Rollback {
        /// As for [`Self::Commit`].
        chains: bool,
    },
    /// `ROLLBACK TO SAVEPOINT`, which recovers a failed transaction block.
    RollbackTo(String),
    /// `SAVEPOINT`.
    Savepoint(String),
    /// `RELEASE SAVEPOINT`.
    Release(String),
    /// `SET`.
    Set {
        /// How long the new value lasts.
        scope: Scope,
        /// The name of the setting.
        name: String,
        /// The new value, or `None` for `DEFAULT`.
        value: Option<String>,
    },
    /// `SET ROLE` or `SET SESSION AUTHORIZATION` with the name of a user.
    SetRole(String),
    /// A statement that is accepted but has no effect, with its command tag.
    Nothing(&'static str),
    /// `RESET`, with the name of the setting, or `None` for `RESET ALL`.
    Reset(Option<String>),
    /// `SHOW`, with the name of the setting.
    Show(String),
    /// `SHOW ALL`.
    ShowAll,
    /// `DISCARD ALL`: resets the session.
    DiscardAll,
    /// `DEALLOCATE`, with the name of the prepared statement, or `None` for `DEALLOCATE ALL`.
    Deallocate(Option<String>),
    /// `PREPARE`.
    Prepare(Prepare),
    /// `EXECUTE` or `EXPLAIN EXECUTE`.
    Execute(Execute),
    /// `DECLARE`.
    Declare(Declare),
    /// `FETCH`.
    Fetch(Fetch),
    /// `MOVE`.
    Move(Fetch),
    /// `CLOSE`, with the name of the cursor, or `None` for `CLOSE ALL`.
    Close(Option<String>),
    /// A statement about a view, a rollup, the game metrics or a kind of entity.
    Define(Arc<Define>),
    /// A statement about users or grants. Its text may contain a password and must not be shown.
    User(Result<UserChange, SqlError>),
    /// A statement about a topic, a source, a sink or an alert. Its text may contain a secret and must not be shown.
    Pipe(Result<PipeChange, SqlError>),
    /// A statement about event types, ingest rules, ingest settings or the quarantine.
    Ingest(Box<IngestChange>),
    /// A statement that changes events, a lookup table or a temporary table.
    Write(Arc<Write>),
    /// An invalid or unsupported statement, with the error to return.
    Refused(SqlError),
    /// `COPY` to a directory.
    Export(Box<Export>),
    /// A query, `EXPLAIN` or `COPY ... TO STDOUT`, which DataFusion plans.
    Query(Arc<Parsed>),
}

impl Kind {
    /// Whether the statement may run in a failed transaction block.
    pub fn ends_failed_block(&self) -> bool {
        matches!(self, Self::Commit { .. } | Self::Rollback { .. } | Self::RollbackTo(_))
    }

    /// Whether the statement is DDL, which takes effect at once and is not undone by a rollback.
    pub fn is_ddl(&self) -> bool {
        matches!(self, Self::Define(_) | Self::User(_) | Self::Pipe(_) | Self::Ingest(_))
    }

    /// Returns the command tag, if the statement deletes data at once and so cannot be part of a transaction.
    pub(crate) fn destructive_tag(&self) -> Option<String> {
        match self {
            Self::Define(define) => define.destructive_tag().map(str::to_owned),
            Self::Pipe(Ok(change)) => change.is_destructive().then(|| change.tag()),
            _ => None,
        }
    }

    /// Returns the statement's `call` label in the request metrics.
    pub fn call(&self) -> &'static str {
        match self {
            Self::Query(_) | Self::Execute(_) | Self::Declare(_) => "query",
            Self::Fetch(_) | Self::Move(_) => "fetch",
            Self::Write(_) => "write",
            Self::Commit { .. } => "commit",
            Self::Define(_) | Self::User(_) | Self::Pipe(_) | Self::Ingest(_) => "ddl",
            Self::Export(_) => "export",
            _ => "other",
        }
    }
}

impl Statement {
    /// The statement of a text that has none.
    pub const EMPTY: Self = Self { kind: Kind::Nothing(""), parameter_count: 0, text: String::new() };

    /// Returns the statement that reads from a cursor which a client executes as a portal.
    pub fn fetch(fetch: Fetch) -> Self {
        Self { kind: Kind::Fetch(fetch), parameter_count: 0, text: "FETCH".to_owned() }
    }

    fn new(text: &str, tokens: Tokens<'_>) -> Self {
        let numbers = tokens.items.iter().filter_map(|token| match token {
            Token::Placeholder(name) => name.strip_prefix('$')?.parse::<u16>().ok(),
            _ => None,
        });
        let parameter_count = usize::from(numbers.max().unwrap_or(0));
        let kind = match timed_kind_of(tokens) {
            Kind::Refused(error) => Kind::Refused(without_quoted_secret(error, text)),
            kind => kind,
        };
        Self { kind, parameter_count, text: text.to_owned() }
    }

    /// Returns the text to show in activity views, with passwords and secrets removed.
    pub fn shown(&self) -> Cow<'_, str> {
        match &self.kind {
            Kind::User(Ok(change)) => change.to_string().into(),
            Kind::User(Err(_)) => "a statement about users".into(),
            Kind::Pipe(Ok(change)) => change.to_string().into(),
            Kind::Pipe(Err(_)) => "a statement about topics, sources, sinks or alerts".into(),
            // A misspelled statement has a real secret too.
            Kind::Refused(_) if has_webhook_secret(&self.text) => "a statement with a webhook".into(),
            _ => without_secrets(&self.text),
        }
    }

    /// Removes the token that an error of this statement quotes, if that may be a secret.
    pub(crate) fn redact(&self, error: SqlError) -> SqlError {
        without_quoted_secret(error, &self.text)
    }
}

fn has_webhook_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains("webhook") && text.contains("secret")
}

/// Parses the statements of a text, and skips empty ones. An invalid statement is [`Kind::Refused`].
///
/// # Errors
/// The text cannot be tokenized, or exceeds a limit.
pub fn statements(sql: &str) -> Result<Vec<Statement>, SqlError> {
    statements_in(sql, Grammar::Current)
}

fn statements_in(sql: &str, grammar: Grammar) -> Result<Vec<Statement>, SqlError> {
    let source = Source::in_grammar(sql, grammar)?;
    let mut rest = source.tokens();
    let mut statements = Vec::new();
    let mut start = 0;
    while !rest.is_empty() {
        let length = rest.items.iter().position(|token| *token == Token::SemiColon).unwrap_or(rest.items.len());
        let tokens = rest.advance(length);
        // The text has the statement's comments too, by which users find it in the activity views.
        let end = rest.advance(1).positions.first().map_or(sql.len(), |semicolon| semicolon.bytes.start);
        if !tokens.is_empty() {
            if statements.len() == STATEMENTS_MAX {
                let message = format!("a query may hold at most {STATEMENTS_MAX} statements");
                return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
            }
            statements.push(Statement::new(sql[start..end].trim(), tokens));
        }
        start = end + 1;
    }
    Ok(statements)
}

/// Parses a text that must have exactly one statement.
///
/// # Errors
/// It has not, or [`statements`] fails.
pub fn statement(sql: &str) -> Result<Statement, SqlError> {
    statement_in(sql, Grammar::Current)
}

pub(crate) fn statement_in(sql: &str, grammar: Grammar) -> Result<Statement, SqlError> {
    let [statement] =
        statements_in(sql, grammar)?.try_into().map_err(|_| syntax_error("expected exactly one statement"))?;
    Ok(statement)
}

/// Parses a text that must be one `SELECT` without parameters, such as the stored query of an alert.
pub(crate) fn select(sql: &str, grammar: Grammar, other: impl FnOnce() -> SqlError) -> Result<Parsed, SqlError> {
    let statement = statement_in(sql, grammar)?;
    if statement.parameter_count > 0 {
        return Err(SqlError::new(sqlstate::UNDEFINED_PARAMETER, "the query of an alert cannot have parameters"));
    }
    match statement.kind {
        Kind::Query(parsed) if parsed.tag == "SELECT" => Ok(Arc::unwrap_or_clone(parsed)),
        Kind::Refused(error) if error.code != sqlstate::FEATURE_NOT_SUPPORTED => Err(error),
        _ => Err(other()),
    }
}

/// Removes a trailing `AS OF [SYSTEM TIME] 'time'`, and returns the time. No other SQL ends this way.
fn take_as_of(tokens: &mut Tokens<'_>) -> Option<String> {
    let (Token::SingleQuotedString(time), before) = tokens.items.split_last()? else { return None };
    let start = |phrase: &str| before.len().checked_sub(phrase.split(' ').count()).filter(|at| tokens.is(*at, phrase));
    let length = start("as of").or_else(|| start("as of system time"))?;
    *tokens = tokens.advance(length);
    Some(time.clone())
}

/// Parses a statement that may end with `AS OF`.
fn timed_kind_of(mut tokens: Tokens<'_>) -> Kind {
    let Some(time) = take_as_of(&mut tokens) else { return kind_of(tokens) };
    match kind_of(tokens) {
        Kind::Query(parsed) => of_query(Arc::unwrap_or_clone(parsed).read_at(Some(time))),
        Kind::User(_) => Kind::User(Err(syntax_error(MISPLACED_AS_OF))),
        Kind::Pipe(_) => Kind::Pipe(Err(syntax_error(MISPLACED_AS_OF))),
        refused @ Kind::Refused(_) => refused,
        _ => syntax(MISPLACED_AS_OF),
    }
}

fn of_query(parsed: Result<Parsed, SqlError>) -> Kind {
    parsed.map_or_else(Kind::Refused, |parsed| Kind::Query(Arc::new(parsed)))
}

fn kind_of(words: Tokens<'_>) -> Kind {
    if let Some(change) = UserChange::parse(&words) {
        return Kind::User(change);
    }
    if let Some(change) = pipes::parse(words) {
        return Kind::Pipe(change);
    }
    if let Some(change) = ingest::parse(words) {
        return change.map_or_else(Kind::Refused, |change| Kind::Ingest(Box::new(change)));
    }
    if let Some(write) = write::parse(words) {
        return write.map_or_else(Kind::Refused, |write| Kind::Write(Arc::new(write)));
    }
    if let Some(at) = prepared::find_execute(words) {
        return prepared::execute(words, at).unwrap_or_else(Kind::Refused);
    }
    if let Some(kind) = transactions::parse(&words) {
        return kind.unwrap_or_else(Kind::Refused);
    }
    if let Some(query) = listings::query(&words) {
        return of_query(query.and_then(Parsed::of));
    }
    let ending = |length: usize, kind: Kind| ending_at(&words, length, kind);
    match words.at(0).as_str() {
        "set" => settings::set(&words),
        "reset" if words.is(1, "all") => ending(2, Kind::Reset(None)),
        "reset" if words.is(1, "session") => ending(3, Kind::Nothing("RESET")),
        "reset" if words.is(1, "role") => ending(2, Kind::Nothing("RESET")),
        "reset" if words.is(1, "time") && words.is(2, "zone") => ending(3, Kind::Reset(Some("TimeZone".to_owned()))),
        "reset" => match words.name(1) {
            (name, _) if name.is_empty() => syntax("RESET needs the name of a parameter"),
            (name, length) => ending(length, Kind::Reset(Some(name))),
        },
        "show" => settings::show(&words),
        "discard" if words.is(1, "plans") => ending(2, Kind::Nothing("DISCARD PLANS")),
        "discard" if words.is(1, "sequences") => ending(2, Kind::Nothing("DISCARD SEQUENCES")),
        "discard" if words.is(1, "all") => ending(2, Kind::DiscardAll),
        "discard" => syntax("expected DISCARD ALL, PLANS, SEQUENCES or TEMP"),
        "prepare" if words.is(1, "transaction") && words.items.len() == 3 => refused("PREPARE TRANSACTION"),
        "prepare" => prepared::prepare(words).unwrap_or_else(Kind::Refused),
        "deallocate" if words.is(1, "prepare") && words.items.len() > 2 => name_or_all(&words, 2, Kind::Deallocate),
        "deallocate" => name_or_all(&words, 1, Kind::Deallocate),
        "unlisten" => ending(2, Kind::Nothing("UNLISTEN")),
        "declare" => cursors::declare(words).unwrap_or_else(Kind::Refused),
        "fetch" => cursors::fetch(&words).map_or_else(Kind::Refused, Kind::Fetch),
        "move" => cursors::fetch(&words).map_or_else(Kind::Refused, Kind::Move),
        "close" => name_or_all(&words, 1, Kind::Close),
        "create" | "alter" | "drop" => define::parse(words).unwrap_or_else(Kind::Refused),
        "grant" | "revoke" => Kind::User(grants::parse(&words)),
        word @ ("comment" | "vacuum" | "analyze" | "reindex" | "cluster" | "refresh" | "lock" | "listen" | "notify"
        | "call" | "do" | "load" | "checkpoint" | "import" | "security" | "reassign" | "merge") => {
            refused(&word.to_ascii_uppercase())
        }
        "copy" => copy::parse(words).unwrap_or_else(Kind::Refused),
        _ => of_query(query::parse(words)),
    }
}

/// Classifies a statement that ends with a name or `ALL` at the index `at`.
fn name_or_all(words: &Tokens<'_>, at: usize, kind: fn(Option<String>) -> Kind) -> Kind {
    match words.identifier_at(at).filter(|_| words.items.len() == at + 1) {
        Some(name) => kind((!words.is(at, "all")).then_some(name)),
        None => syntax("expected a name or ALL"),
    }
}

/// Returns `kind` if the statement has `length` tokens.
fn ending_at(words: &Tokens<'_>, length: usize, kind: Kind) -> Kind {
    if words.items.len() == length { kind } else { Kind::Refused(unended(&words.at(0))) }
}

/// Returns the error for tokens after the end of a statement. It does not quote them, because they may be a secret.
fn unended(verb: &str) -> SqlError {
    syntax_error(&format!("expected the end of the {} statement", verb.to_ascii_uppercase()))
        .with_hint("separate statements with semicolons")
}

pub(crate) fn unsupported(command: &str) -> SqlError {
    SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, format!("{command} is not supported by galoo"))
}

fn refused(command: &str) -> Kind {
    Kind::Refused(unsupported(command))
}

const MISPLACED_AS_OF: &str = "AS OF is allowed only at the end of a query";

pub(crate) fn syntax_error(message: &str) -> SqlError {
    SqlError::new(sqlstate::SYNTAX_ERROR, format!("syntax error: {message}"))
}

fn syntax(message: &str) -> Kind {
    Kind::Refused(syntax_error(message))
}

/// Returns the text of a token, without the quotes of a string or identifier.
fn text_of(token: &Token) -> String {
    match token {
        Token::Word(word) => word.value.clone(),
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{tokens::TEXT_TOKENS_MAX, *};
    use crate::transaction::Isolation;

    fn kind(sql: &str) -> Kind {
        statement(sql).unwrap().kind
    }

    #[test]
    fn text_is_split_only_between_statements() {
        let sql = "select ';' ; select \"a;b\" /* ; */ from t -- ;\n;;select $$ ; $$; é 'ü;';\n last";
        let texts: Vec<String> = statements(sql).unwrap().into_iter().map(|statement| statement.text).collect();
        assert_eq!(texts, ["select ';'", "select \"a;b\" /* ; */ from t -- ;", "select $$ ; $$", "é 'ü;'", "last"]);
        assert!(statements(" ; \n -- nothing\n;").unwrap().is_empty());
        assert_eq!(statements("select 'open").unwrap_err().code, "42601");
    }

    #[test]
    fn tokenizing_stops_at_the_limit() {
        // The unterminated string is a syntax error only if the tokenizer reaches it.
        let code = |spaces: usize| statements(&format!("{}'open", " ".repeat(spaces))).unwrap_err().code;
        assert_eq!((code(TEXT_TOKENS_MAX), code(TEXT_TOKENS_MAX + 1)), ("42601", "54001"));
        assert!(matches!(kind(&format!("select '{}'", ", ".repeat(TEXT_TOKENS_MAX))), Kind::Query(_)));
    }

    #[test]
    fn a_trailing_as_of_clause_is_extracted() {
        let as_of = |sql: &str| match kind(sql) {
            Kind::Query(parsed) => parsed.as_of.clone(),
            other => panic!("{sql}: {other:?}"),
        };
        assert_eq!(as_of("select 'é' from t as of '-5 minutes' -- then").unwrap(), "-5 minutes");
        assert_eq!(as_of("SELECT 1 AS OF SYSTEM TIME '2026-01-01'").unwrap(), "2026-01-01");
        assert_eq!(as_of("COPY (SELECT 1 AS OF '-1 day') TO STDOUT AS OF '-2 days'").unwrap(), "-1 day");
        for other in ["select 'a' as of", "select x as \"of\"", "select 'a'"] {
            assert_eq!(as_of(other), None);
        }
        for sql in ["CREATE VIEW x AS SELECT 1 AS OF '-1 hour'", "AS OF '-1 hour'"] {
            assert!(matches!(kind(sql), Kind::Refused(error) if error.code == "42601"), "{sql}");
        }
    }

    #[test]
    fn transaction_and_session_statements_are_classified_by_keyword() {
        let modes = |isolation, is_read_only| Modes { isolation, is_read_only };
        assert_eq!(
            kind("BEGIN WORK isolation level serializable not deferrable"),
            Kind::Begin("BEGIN", modes(Some(Isolation::Serializable), None))
        );
        assert_eq!(
            kind("set transaction read only, isolation level repeatable read, deferrable"),
            Kind::SetTransaction(Scope::Local, modes(Some(Isolation::RepeatableRead), Some(true)))
        );
        assert_eq!(
            kind("set session characteristics as transaction read write"),
            Kind::SetTransaction(Scope::Session, modes(None, Some(false)))
        );
        assert!(matches!(kind("begin isolation level snapshot"), Kind::Refused(_)));
        assert_eq!(kind("start transaction"), Kind::Begin("START TRANSACTION", Modes::default()));
        assert_eq!(kind("END AND NO CHAIN"), Kind::Commit { chains: false });
        assert_eq!(kind("abort transaction and chain"), Kind::Rollback { chains: true });
        assert!(matches!(kind("commit prepared 'a'"), Kind::Refused(error) if error.code == "0A000"));
        assert_eq!(kind("rollback to savepoint a"), Kind::RollbackTo("a".to_owned()));
        assert_eq!(kind("ROLLBACK TRANSACTION TO A"), Kind::RollbackTo("a".to_owned()));
        assert_eq!(kind("show all"), Kind::ShowAll);
        assert_eq!(kind("SHOW transaction isolation level"), Kind::Show("transaction_isolation".to_owned()));
        assert_eq!(kind("deallocate prepare all"), Kind::Deallocate(None));
        assert_eq!(kind("deallocate \"S_1\""), Kind::Deallocate(Some("S_1".to_owned())));
        assert_eq!(kind("deallocate S_1"), Kind::Deallocate(Some("s_1".to_owned())));
        assert_eq!(kind("discard plans"), Kind::Nothing("DISCARD PLANS"));
        assert!(matches!(kind("discard plan"), Kind::Refused(_)));
        assert!(matches!(kind("select 1"), Kind::Query(_)));
        assert!(matches!(kind("\"begin\""), Kind::Refused(error) if error.code == "42601"));
    }

    #[test]
    fn a_statement_without_its_semicolon_swallows_nothing() {
        for first in [
            "BEGIN",
            "START TRANSACTION READ WRITE",
            "COMMIT",
            "ROLLBACK",
            "SAVEPOINT a",
            "RELEASE a",
            "ROLLBACK TO SAVEPOINT a",
            "SET TRANSACTION READ WRITE",
            "SET a = 1",
            "SET a TO b, c",
            "SET TIME ZONE INTERVAL '2' HOUR",
            "SET ROLE a",
            "SET CONSTRAINTS ALL DEFERRED",
            "RESET a",
            "RESET ALL",
            "SHOW a.b",
            "DISCARD ALL",
            "UNLISTEN *",
        ] {
            assert!(!matches!(kind(first), Kind::Refused(_)), "{first}");
            for second in ["INSERT INTO t VALUES (1, 2)", "DELETE FROM events"] {
                let sql = format!("{first}\n{second}");
                assert!(matches!(kind(&sql), Kind::Refused(error) if error.code == "42601"), "{sql}");
            }
        }
    }

    #[test]
    fn all_forms_of_set_are_parsed() {
        let set = |name: &str, value: Option<&str>| Kind::Set {
            scope: Scope::Session,
            name: name.to_owned(),
            value: value.map(str::to_owned),
        };
        assert_eq!(kind("set statement_timeout = '5s'"), set("statement_timeout", Some("5s")));
        assert_eq!(kind("SET SESSION x.y TO 5"), set("x.y", Some("5")));
        assert_eq!(kind("set search_path to a, \"B\""), set("search_path", Some("a, \"B\"")));
        assert_eq!(kind("set time zone 'UTC'"), set("TimeZone", Some("UTC")));
        assert_eq!(kind("set time zone interval '+05:30' hour to minute"), set("TimeZone", Some("INTERVAL '+05:30'")));
        assert_eq!(kind("set names 'utf8'"), set("client_encoding", Some("utf8")));
        assert_eq!(kind("set a to default"), set("a", None));
        assert!(matches!(kind("set local a = 1"), Kind::Set { scope: Scope::Local, .. }));
        assert!(matches!(kind("set a"), Kind::Refused(error) if error.code == "42601"));
    }

    #[test]
    fn writes_and_ddl_have_their_own_kinds() {
        assert!(matches!(kind("insert into events values (1)"), Kind::Write(_)));
        assert!(matches!(kind("CREATE TABLE t (a int)"), Kind::Write(_)));
        assert!(matches!(kind("ALTER TABLE t ADD b int"), Kind::Refused(error) if error.code == "0A000"));
        assert!(matches!(kind("drop rollup r"), Kind::Define(_)));
        assert!(matches!(kind("create rollup r"), Kind::Refused(error) if error.code == "42601"));
        assert!(matches!(kind("declare c cursor for select 1"), Kind::Declare(_)));
    }
}
