//! Splits SQL text into statements and classifies them.
//!
//! Splitting uses the SQL tokenizer, so a `;` inside a string, quoted identifier, comment or dollar-quoted body does
//! not end a statement. A statement is classified by its leading keywords. Session statements (`SET`, `BEGIN`, ...) are
//! recognized here and never reach DataFusion, and writes are parsed here. DDL, user statements and `COPY` to a
//! directory have kinds of their own, and everything else is a query. The module is pure: it uses no clock and no
//! connection.

mod cursors;
mod define;
mod grants;
mod prepared;
mod settings;
mod transactions;
mod users;

use std::{
    borrow::Cow,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
};

use datafusion::sql::sqlparser::{
    dialect::PostgreSqlDialect,
    tokenizer::{Location, Token, TokenWithSpan, Tokenizer},
};
use galoo_pgtypes::sqlstate;
use galoo_query::limits::TOO_COMPLEX;

pub use self::{
    cursors::{Declare, Direction, Fetch},
    define::Define,
    prepared::{Execute, Prepare},
    transactions::Modes,
    users::{Password, UserChange},
};
use crate::{
    SqlError,
    access::{without_quoted_secret, without_secrets},
    copy::export::Export,
    ingest::IngestChange,
    pipes::PipeChange,
    session::Scope,
    write::Write,
};

/// Maximum number of statements in one simple query. A longer query is rejected with 54000.
const STATEMENTS_MAX: usize = 10_000;

/// Maximum number of tokens in one text, where each comment and each whitespace character is a token. The tokenizer and
/// the parser take about 100 bytes for each. A longer text is rejected with 54001.
const TEXT_TOKENS_MAX: usize = 2_000_000;

/// One statement: its text without the `;`, and its tokens without whitespace and comments.
#[derive(Debug, Clone)]
pub struct RawStatement {
    /// The SQL text.
    pub text: String,
    /// The tokens of `text`.
    pub tokens: Vec<Token>,
    /// The time in a trailing `AS OF` clause. The clause is removed from `text` and `tokens`.
    pub(crate) as_of: Option<String>,
}

impl RawStatement {
    /// Returns the byte offset in `text` of each token.
    fn offsets(&self) -> Result<Vec<usize>, SqlError> {
        let mut offsets = Offsets::new(&self.text);
        let tokens = tokenize(&self.text)?.into_iter();
        let tokens = tokens.filter(|token| !matches!(token.token, Token::Whitespace(_) | Token::EOF));
        let found: Vec<usize> = tokens.map(|token| offsets.of(token.span.start)).collect();
        if found.len() == self.tokens.len() { Ok(found) } else { Err(syntax_error("unexpected character")) }
    }
}

/// The classification of a statement.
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
    /// Any other statement, including `COPY ... TO STDOUT`. DataFusion plans it.
    Query,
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

    /// Returns the statement text to show in activity views, with passwords and secrets removed.
    pub fn shown<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match self {
            Self::User(Ok(change)) => change.to_string().into(),
            Self::User(Err(_)) => "a statement about users".into(),
            Self::Pipe(Ok(change)) => change.to_string().into(),
            Self::Pipe(Err(_)) => "a statement about topics, sources, sinks or alerts".into(),
            // A misspelled statement has a real secret too.
            Self::Refused(_) if has_webhook_secret(text) => "a statement with a webhook".into(),
            _ => without_secrets(text),
        }
    }

    /// Returns the statement's `call` label in the request metrics.
    pub fn call(&self) -> &'static str {
        match self {
            Self::Query | Self::Execute(_) | Self::Declare(_) => "query",
            Self::Fetch(_) | Self::Move(_) => "fetch",
            Self::Write(_) => "write",
            Self::Commit { .. } => "commit",
            Self::Define(_) | Self::User(_) | Self::Pipe(_) | Self::Ingest(_) => "ddl",
            Self::Export(_) => "export",
            _ => "other",
        }
    }
}

fn has_webhook_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains("webhook") && text.contains("secret")
}

/// Splits SQL text into statements, and skips empty ones.
pub fn split(sql: &str) -> Result<Vec<RawStatement>, SqlError> {
    let tokens = tokenize(sql)?;
    let mut offsets = Offsets::new(sql);
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut current = Vec::new();
    for TokenWithSpan { token, span } in tokens {
        match token {
            Token::SemiColon => {
                let end = offsets.of(span.start);
                finish(&mut pieces, &sql[start..end], &mut current)?;
                start = end + 1;
            }
            Token::Whitespace(_) | Token::EOF => {}
            token => current.push((token, offsets.of(span.start) - start)),
        }
    }
    finish(&mut pieces, sql.get(start..).unwrap_or_default(), &mut current)?;
    Ok(pieces)
}

/// Tokenizes a text, and stops at the first token above [`TEXT_TOKENS_MAX`]. Later steps tokenize only parts of a text
/// that has passed this check.
pub(crate) fn tokenize(sql: &str) -> Result<Vec<TokenWithSpan>, SqlError> {
    struct TooManyTokens;
    let mut tokens = Vec::new();
    let mut count = 0;
    // sqlparser's tokenizer is not incremental and its callback cannot fail, so only unwinding stops it. Unlike a
    // panic, `resume_unwind` does not run the panic hook.
    let counted = |token: TokenWithSpan| {
        count += 1;
        if count > TEXT_TOKENS_MAX {
            resume_unwind(Box::new(TooManyTokens));
        }
        token
    };
    let mut tokenizer = Tokenizer::new(&PostgreSqlDialect {}, sql);
    let run = || tokenizer.tokenize_with_location_into_buf_with_mapper(&mut tokens, counted);
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => result?,
        Err(payload) if payload.is::<TooManyTokens>() => {
            let message =
                format!("{TOO_COMPLEX}: its text has more than {TEXT_TOKENS_MAX} tokens, including whitespace");
            return Err(SqlError::new(sqlstate::STATEMENT_TOO_COMPLEX, message));
        }
        Err(payload) => resume_unwind(payload),
    }
    Ok(tokens)
}

/// Returns the only statement in `sql`, or an error if there is not exactly one.
pub fn single(sql: &str) -> Result<RawStatement, SqlError> {
    let mut pieces = split(sql)?;
    match (pieces.pop(), pieces.is_empty()) {
        (Some(piece), true) => Ok(piece),
        _ => Err(SqlError::new(sqlstate::SYNTAX_ERROR, "syntax error: expected exactly one statement")),
    }
}

/// Appends one statement to `pieces` and drains `tokens`, which pairs each token with its byte offset in `text`.
fn finish(pieces: &mut Vec<RawStatement>, text: &str, tokens: &mut Vec<(Token, usize)>) -> Result<(), SqlError> {
    if tokens.is_empty() {
        return Ok(());
    }
    if pieces.len() == STATEMENTS_MAX {
        return Err(SqlError::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("a query may hold at most {STATEMENTS_MAX} statements"),
        ));
    }
    let (mut tokens, offsets): (Vec<Token>, Vec<usize>) = std::mem::take(tokens).into_iter().unzip();
    galoo_query::limits::check_tokens(&tokens)?;
    let (begins, as_of) = as_of(&tokens);
    let text = offsets.get(begins).map_or(text, |offset| &text[..*offset]).trim();
    tokens.truncate(begins);
    match long_form(&tokens)? {
        Some(text) => {
            pieces.extend(split(&text)?.into_iter().map(|piece| RawStatement { as_of: as_of.clone(), ..piece }))
        }
        None => pieces.push(RawStatement { text: text.to_owned(), tokens, as_of }),
    }
    Ok(())
}

/// Finds a trailing `AS OF [SYSTEM TIME] 'time'`, and returns the index of its first token and the time. Returns
/// `(tokens.len(), None)` if there is none. No other SQL ends this way.
fn as_of(tokens: &[Token]) -> (usize, Option<String>) {
    let words = Keywords(tokens);
    let Some((Token::SingleQuotedString(time), before)) = tokens.split_last() else { return (tokens.len(), None) };
    let is_named = |at: usize| words.is(at, "system") && words.is(at + 1, "time");
    let end = before.len() - if before.len() > 2 && is_named(before.len() - 2) { 2 } else { 0 };
    match end.checked_sub(2) {
        Some(begins) if words.is(begins, "as") && words.is(begins + 1, "of") => (begins, Some(time.clone())),
        _ => (tokens.len(), None),
    }
}

/// Expands `VERIFY ROLLUP` or a listing such as `SHOW ROLLUPS` to its query. Returns `None` for other statements.
fn long_form(tokens: &[Token]) -> Result<Option<String>, SqlError> {
    let words = Keywords(tokens);
    let is_listing =
        |table: &str| ["rollups", "topics", "sources", "sinks", "alerts", "schedules", "jobs"].contains(&table);
    if tokens.len() == 2 && words.is(0, "show") && is_listing(&words.at(1)) {
        return Ok(Some(format!("SELECT * FROM galoo.{}", words.at(1))));
    }
    if tokens.len() == 2 && words.is(0, "show") && words.is(1, "tables") {
        let tables = "SELECT table_name, table_type FROM information_schema.tables \
            WHERE table_schema NOT IN ('galoo', 'information_schema', 'pg_catalog') ORDER BY table_name";
        return Ok(Some(tables.to_owned()));
    }
    if !words.is(0, "verify") || !words.is(1, "rollup") {
        return Ok(None);
    }
    let quoted = |token: &Token| {
        let text = match token {
            Token::Word(word) if word.quote_style.is_none() => word.value.to_ascii_lowercase(),
            token => text_of(token),
        };
        format!("'{}'", text.replace('\'', "''"))
    };
    let arguments = match tokens.get(2..).unwrap_or_default() {
        [table] => vec![quoted(table)],
        [table, _, from, _, to] if words.is(3, "between") && words.is(5, "and") => {
            vec![quoted(table), quoted(from), quoted(to)]
        }
        _ => {
            return Err(SqlError::new(
                sqlstate::SYNTAX_ERROR,
                "syntax error: expected VERIFY ROLLUP table [BETWEEN 'time' AND 'time']",
            ));
        }
    };
    Ok(Some(format!("SELECT * FROM verify_rollup({})", arguments.join(", "))))
}

/// Converts tokenizer locations to byte offsets. Locations must be passed in ascending order.
pub(crate) struct Offsets<'a> {
    chars: std::iter::Peekable<std::str::CharIndices<'a>>,
    bytes: usize,
    line: u64,
    column: u64,
}

impl<'a> Offsets<'a> {
    pub(crate) fn new(sql: &'a str) -> Self {
        Self { chars: sql.char_indices().peekable(), bytes: sql.len(), line: 1, column: 1 }
    }

    pub(crate) fn of(&mut self, location: Location) -> usize {
        while let Some((offset, char)) = self.chars.peek().copied() {
            if (self.line, self.column) >= (location.line, location.column) {
                return offset;
            }
            self.chars.next();
            if char == '\n' {
                self.line += 1;
                self.column = 1;
            } else {
                self.column += 1;
            }
        }
        self.bytes
    }
}

/// Classifies a statement by its leading keywords.
pub fn classify(piece: &RawStatement) -> Kind {
    match kind_of(piece) {
        Kind::Refused(error) if piece.as_of.is_none() => Kind::Refused(without_quoted_secret(error, &piece.text)),
        kind if piece.as_of.is_none() || kind == Kind::Query => kind,
        Kind::User(_) => Kind::User(Err(syntax_error(MISPLACED_AS_OF))),
        Kind::Pipe(_) => Kind::Pipe(Err(syntax_error(MISPLACED_AS_OF))),
        _ => syntax(MISPLACED_AS_OF),
    }
}

fn kind_of(piece: &RawStatement) -> Kind {
    let words = Keywords(&piece.tokens);
    if let Some(change) = UserChange::parse(&piece.tokens) {
        return Kind::User(change);
    }
    if let Some(change) = PipeChange::parse(piece) {
        return Kind::Pipe(change);
    }
    if let Some(change) = IngestChange::parse(piece) {
        return change.map_or_else(Kind::Refused, |change| Kind::Ingest(Box::new(change)));
    }
    if let Some(write) = Write::parse(piece) {
        return write.map_or_else(Kind::Refused, |write| Kind::Write(Arc::new(write)));
    }
    if let Some(at) = prepared::find_execute(&words) {
        return prepared::execute(piece, at).unwrap_or_else(Kind::Refused);
    }
    if let Some(kind) = transactions::parse(&words) {
        return kind.unwrap_or_else(Kind::Refused);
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
        "prepare" if words.is(1, "transaction") && words.0.len() == 3 => refused("PREPARE TRANSACTION"),
        "prepare" => prepared::prepare(piece).unwrap_or_else(Kind::Refused),
        "deallocate" if words.is(1, "prepare") && words.0.len() > 2 => name_or_all(&words, 2, Kind::Deallocate),
        "deallocate" => name_or_all(&words, 1, Kind::Deallocate),
        "unlisten" => ending(2, Kind::Nothing("UNLISTEN")),
        "declare" => cursors::declare(piece).unwrap_or_else(Kind::Refused),
        "fetch" => cursors::fetch(&words).map_or_else(Kind::Refused, Kind::Fetch),
        "move" => cursors::fetch(&words).map_or_else(Kind::Refused, Kind::Move),
        "close" => name_or_all(&words, 1, Kind::Close),
        "create" | "alter" | "drop" => define::parse(piece).unwrap_or_else(Kind::Refused),
        "grant" | "revoke" => Kind::User(grants::parse(&words)),
        word @ ("comment" | "vacuum" | "analyze" | "reindex" | "cluster" | "refresh" | "lock" | "listen" | "notify"
        | "call" | "do" | "load" | "checkpoint" | "import" | "security" | "reassign" | "merge") => {
            refused(&word.to_ascii_uppercase())
        }
        "copy" => match Export::parse(&piece.text) {
            Some(Ok(export)) => Kind::Export(Box::new(export)),
            Some(Err(error)) => Kind::Refused(error),
            None => Kind::Query,
        },
        _ => Kind::Query,
    }
}

/// Classifies a statement that ends with a name or `ALL` at the index `at`.
fn name_or_all(words: &Keywords<'_>, at: usize, kind: fn(Option<String>) -> Kind) -> Kind {
    match words.identifier(at).filter(|_| words.0.len() == at + 1) {
        Some(name) => kind((!words.is(at, "all")).then_some(name)),
        None => syntax("expected a name or ALL"),
    }
}

/// Returns `kind` if the statement has `length` tokens.
fn ending_at(words: &Keywords<'_>, length: usize, kind: Kind) -> Kind {
    if words.0.len() == length { kind } else { Kind::Refused(unended(&words.at(0))) }
}

/// Returns the error for tokens after the end of a statement. It does not quote them, because they may be a secret.
fn unended(verb: &str) -> SqlError {
    syntax_error(&format!("expected the end of the {} statement", verb.to_ascii_uppercase()))
        .with_hint("separate statements with semicolons")
}

fn unsupported(command: &str) -> SqlError {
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

/// Keyword matching over the tokens of a statement.
pub(crate) struct Keywords<'a>(pub(crate) &'a [Token]);

impl Keywords<'_> {
    /// Returns the word at `index` in lower case, or an empty string if that token is not an unquoted word.
    pub(crate) fn at(&self, index: usize) -> String {
        match self.0.get(index) {
            Some(Token::Word(word)) if word.quote_style.is_none() => word.value.to_ascii_lowercase(),
            _ => String::new(),
        }
    }

    pub(crate) fn is(&self, index: usize, word: &str) -> bool {
        self.at(index) == word
    }

    /// Returns the identifier at `index`, in lower case unless it is quoted.
    fn identifier(&self, index: usize) -> Option<String> {
        let Some(Token::Word(word)) = self.0.get(index) else { return None };
        let name = if word.quote_style.is_some() { word.value.clone() } else { self.at(index) };
        (!name.is_empty()).then_some(name)
    }

    /// Whether the token at `index` can begin a query.
    fn begins_query(&self, index: usize) -> bool {
        self.0.get(index) == Some(&Token::LParen)
            || matches!(self.at(index).as_str(), "select" | "values" | "table" | "with")
    }

    /// Parses a dotted name at `index`, and returns it with the index of the next token.
    fn name(&self, index: usize) -> (String, usize) {
        let mut name = match self.0.get(index) {
            Some(Token::Word(word)) => word.value.clone(),
            _ => return (String::new(), index),
        };
        let mut next = index + 1;
        while let (Some(Token::Period), Some(Token::Word(word))) = (self.0.get(next), self.0.get(next + 1)) {
            name.push('.');
            name.push_str(&word.value);
            next += 2;
        }
        (name, next)
    }
}

/// Returns the text of a token, without the quotes of a string or identifier.
pub(crate) fn text_of(token: &Token) -> String {
    match token {
        Token::Word(word) => word.value.clone(),
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::Isolation;

    fn kind(sql: &str) -> Kind {
        classify(&split(sql).unwrap()[0])
    }

    #[test]
    fn text_is_split_only_between_statements() {
        let sql = "select ';' ; select \"a;b\" /* ; */ from t -- ;\n;;select $$ ; $$; é 'ü;';\n last";
        let texts: Vec<String> = split(sql).unwrap().into_iter().map(|piece| piece.text).collect();
        assert_eq!(texts, ["select ';'", "select \"a;b\" /* ; */ from t -- ;", "select $$ ; $$", "é 'ü;'", "last"]);
        assert!(split(" ; \n -- nothing\n;").unwrap().is_empty());
        assert_eq!(split("select 'open").unwrap_err().code, "42601");
    }

    #[test]
    fn tokenizing_stops_at_the_limit() {
        // The unterminated string is a syntax error only if the tokenizer reaches it.
        let code = |spaces: usize| split(&format!("{}'open", " ".repeat(spaces))).unwrap_err().code;
        assert_eq!((code(TEXT_TOKENS_MAX), code(TEXT_TOKENS_MAX + 1)), ("42601", "54001"));
        assert_eq!(split(&format!("select '{}'", ", ".repeat(TEXT_TOKENS_MAX))).unwrap()[0].tokens.len(), 2);
    }

    #[test]
    fn a_trailing_as_of_clause_is_extracted() {
        let as_of =
            |sql: &str| split(sql).map(|mut pieces| pieces.remove(0)).map(|piece| (piece.text, piece.as_of)).unwrap();
        let at = |text: &str, time: &str| (text.to_owned(), Some(time.to_owned()));
        assert_eq!(as_of("select 'é' from t as of '-5 minutes' -- then"), at("select 'é' from t", "-5 minutes"));
        assert_eq!(as_of("SELECT 1 AS OF SYSTEM TIME '2026-01-01'; select 2"), at("SELECT 1", "2026-01-01"));
        for other in ["select 'a' as of", "select x as \"of\"", "select of 'a'", "select 'a'", "select 1 of '1'"] {
            assert_eq!(as_of(other), (other.to_owned(), None));
        }
        assert!(
            matches!(kind("CREATE VIEW x AS SELECT 1 AS OF '-1 hour'"), Kind::Refused(error) if error.code == "42601")
        );
    }

    #[test]
    fn rollup_statements_expand_to_queries() {
        let text = |sql: &str| split(sql).map(|pieces| pieces[0].text.clone());
        assert_eq!(text("show rollups;").unwrap(), "SELECT * FROM galoo.rollups");
        assert_eq!(kind("SHOW ROLLUPS"), Kind::Query);
        assert_eq!(text("verify rollup \"it's\"").unwrap(), "SELECT * FROM verify_rollup('it''s')");
        let between = "VERIFY ROLLUP Hours BETWEEN '2026-01-01' AND '2026-01-02 03:00'";
        assert_eq!(text(between).unwrap(), "SELECT * FROM verify_rollup('hours', '2026-01-01', '2026-01-02 03:00')");
        assert_eq!(text("verify rollup").unwrap_err().code, "42601");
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
        assert_eq!(kind("select 1"), Kind::Query);
        assert_eq!(kind("\"begin\""), Kind::Query);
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
        assert_eq!(kind("set search_path to a, \"B\""), set("search_path", Some("a, B")));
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
