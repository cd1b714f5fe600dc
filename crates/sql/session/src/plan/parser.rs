//! Parses a query in the Postgres dialect, and rejects statements that write.
//!
//! A plain statement, which does not refer to the catalog, goes to DataFusion unchanged except for the names of unnamed
//! columns and `LIKE` escapes. A statement that refers to the catalog also gets a rewritten form
//! ([`super::compatibility`]).

use std::{
    ops::ControlFlow,
    sync::{Arc, Mutex, PoisonError},
};

use datafusion::{
    arrow::compute::kernels::cast_utils::{parse_interval_month_day_nano, string_to_timestamp_nanos},
    sql::sqlparser::{
        ast::{Query, SetExpr, Statement, Visitor},
        parser::ParserError,
        tokenizer::Token,
    },
};
use galoo_pgtypes::{Type, sqlstate};
use galoo_query::{
    assumed_types::Purpose,
    limits,
    visit::{visit_relations, visit_tree},
};

use super::{OutputNames, cache::PlanCache, coalesce::QueryKey, compatibility, names, rewrite};
use crate::{
    SqlError,
    access::without_quoted_secret,
    catalog::{self, information_schema::INFORMATION_SCHEMA},
    copy::Copy,
    error::read_only,
    session::{Identity, Settings},
    statement::{RawStatement, split},
};

/// A parsed query.
#[derive(Debug, Clone)]
pub struct Parsed {
    /// The SQL text of the query.
    pub text: String,
    /// The statement as written, or `None` if only the rewritten form can be used.
    pub(super) written: Option<Statement>,
    /// The statement after the catalog rewrites, or `None` if it does not refer to the catalog.
    pub(super) rewritten: Option<Statement>,
    pub(crate) names: OutputNames,
    /// The parameters that are cast to `oid[]`.
    pub oid_lists: Vec<String>,
    /// The command tag, without a row count.
    pub tag: &'static str,
    /// The `AS OF` time as written, or `None` to read the current state.
    pub(super) as_of: Option<String>,
    /// The output options, if the query is part of a `COPY ... TO STDOUT`.
    pub copy: Option<Copy>,
    /// Whether the text alone identifies the query: it has no parameters and does not refer to the catalog.
    is_self_contained: bool,
    /// Whether the query has a clause such as `FOR UPDATE`, which cannot be honoured beyond the statement.
    pub(super) locks_rows: bool,
    /// The plan cache, if this is a named prepared statement.
    pub(super) cache: Option<PlanCache>,
    /// The parameter types that the client declared.
    pub(super) parameter_types: Vec<Option<Type>>,
    /// Why the query may assume types, or `None` if it is part of a statement that writes the values that it reads.
    pub(super) purpose: Option<Purpose>,
}

impl Parsed {
    /// Enables plan caching, if the query is a `SELECT`.
    pub fn prepared(self) -> Self {
        Self { cache: (self.tag == "SELECT" && !self.locks_rows).then(PlanCache::default), ..self }
    }

    /// Marks the query as that of an alert.
    pub(crate) fn of_alert(self, purpose: Purpose) -> Self {
        Self { purpose: Some(purpose), ..self }
    }

    /// Makes the query read every column in its own type.
    pub(crate) fn without_assumed_types(self) -> Self {
        Self { purpose: None, ..self }
    }

    /// Sets the types that the client declared for `$1`, `$2` and so on. Other parameters take their types from their
    /// use.
    pub fn with_parameter_types(self, parameter_types: Vec<Option<Type>>) -> Self {
        Self { parameter_types, ..self }
    }

    /// Whether the query is planned only in its rewritten form, as queries that read only the catalog are.
    pub fn is_of_catalog(&self) -> bool {
        self.rewritten.is_some() && self.written.is_none()
    }

    /// Returns the statement as written, or else its rewritten form.
    pub(super) fn statement(&self) -> Option<&Statement> {
        self.written.as_ref().or(self.rewritten.as_ref())
    }

    /// Returns the coalescing key, or `None` if concurrent executions of this query must not share a result.
    pub(super) fn coalescing_key(&self, identity: &Identity, settings: &Arc<Mutex<Settings>>) -> Option<QueryKey> {
        let is_shareable =
            self.is_self_contained && self.copy.is_none() && self.as_of.is_none() && self.tag == "SELECT";
        let settings = settings.lock().unwrap_or_else(PoisonError::into_inner);
        (is_shareable && identity.is_game).then(|| QueryKey {
            // Sessions with one user name can have different keys, and so see different rows of the system tables.
            user: format!("{}: {}", identity.access.principal(), identity.user),
            database: identity.database.clone(),
            text: self.text.clone(),
            rewrites: settings.rewrites(),
            time_zone: settings.time_zone(),
            has_plain_times: settings.has_plain_times,
            staleness: Some(settings.staleness()).filter(|staleness| !staleness.age_max.is_zero()),
        })
    }
}

/// Parses one statement, and rejects it if it is not a query.
pub fn parse(piece: &RawStatement) -> Result<Parsed, SqlError> {
    parse_query(piece).map_err(|error| without_quoted_secret(error, &piece.text))
}

fn parse_query(piece: &RawStatement) -> Result<Parsed, SqlError> {
    if matches!(piece.tokens.first(), Some(Token::Word(word)) if word.value.eq_ignore_ascii_case("copy")) {
        return parse_copy(piece);
    }

    // Only check the syntax here: an offset refers to the time at which the query is planned.
    piece.as_of.as_deref().map(|text| time_of(text, 0)).transpose()?;

    let written = single(statements_in(&piece.text).map_err(SqlError::from));
    match &written {
        Ok(statement) => limits::check_syntax(statement)?,
        // The catalog's parser may still accept the statement, and it rewrites the tree before it can be checked.
        Err(error) if !limits::is_shallow(&piece.tokens) => return Err(error.clone()),
        Err(_) => {}
    }

    if catalog::is_named_in(&piece.tokens) {
        parse_catalog_query(piece, written.ok())
    } else {
        parse_plain(piece, written?)
    }
}

/// Parses `COPY ... TO STDOUT` as its query, with the output options attached.
fn parse_copy(piece: &RawStatement) -> Result<Parsed, SqlError> {
    let (query, copy) = Copy::parse(&piece.text)?;
    let query = split(&query)?.into_iter().next();
    // `AS OF` may follow the inner query or the whole statement.
    let query = query.map(|query| RawStatement { as_of: query.as_of.or_else(|| piece.as_of.clone()), ..query });
    let query = query.ok_or_else(|| SqlError::new(sqlstate::SYNTAX_ERROR, "syntax error: COPY needs a query"))?;
    Ok(Parsed { copy: Some(copy), tag: "COPY", ..parse(&query)? })
}

/// Finishes parsing a query that does not refer to the catalog.
fn parse_plain(piece: &RawStatement, mut written: Statement) -> Result<Parsed, SqlError> {
    let locks_rows = locks_rows(&written);
    rewrite::apply_to_plain(&mut written);
    let names = names::prepare(&mut written);
    let tag = check(&mut written)?;

    Ok(Parsed {
        text: piece.text.clone(),
        written: Some(written),
        rewritten: None,
        names,
        oid_lists: Vec::new(),
        tag,
        as_of: piece.as_of.clone(),
        copy: None,
        is_self_contained: !piece.tokens.iter().any(|token| matches!(token, Token::Placeholder(_))),
        locks_rows,
        cache: None,
        parameter_types: Vec::new(),
        purpose: Some(Purpose::Query),
    })
}

/// Finishes parsing a query that refers to the catalog. `written` is `None` if the plain parser rejected it.
fn parse_catalog_query(piece: &RawStatement, mut written: Option<Statement>) -> Result<Parsed, SqlError> {
    let locks_rows = written.as_ref().is_some_and(locks_rows);
    let (rewritten, rewritten_names, tag) = parse_rewritten(&piece.text)?;
    let oid_lists = rewrite::oid_lists(&rewritten);

    // The rewrites replace expressions, so the column names come from the written form where there is one.
    let mut names = rewritten_names;
    if let Some(written) = &mut written {
        rewrite::resolve_search_path(written);
        rewrite::apply_to_plain(written);
        names = names::prepare(written);
        check(written)?;
    }

    // The rewrites preserve the result only for the queries that tools send. A query that reads a game, or no relation
    // at all, therefore retains its written form, which the planner tries first.
    let written = written.filter(|written| {
        let reads_nothing = visit_relations(written, |_| ControlFlow::Break(())).is_continue();
        (reads_a_game(written) || reads_nothing) && !catalog::casts_to_oid(&piece.tokens)
    });

    Ok(Parsed {
        text: piece.text.clone(),
        written,
        rewritten: Some(rewritten),
        names,
        oid_lists,
        tag,
        as_of: piece.as_of.clone(),
        copy: None,
        is_self_contained: false,
        locks_rows,
        cache: None,
        parameter_types: Vec::new(),
        purpose: Some(Purpose::Query),
    })
}

/// Whether a query or one of its subqueries has a locking clause.
fn locks_rows(statement: &Statement) -> bool {
    struct Locks;
    impl Visitor for Locks {
        type Break = ();

        fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
            if query.locks.is_empty() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        }
    }
    visit_tree(statement, &mut Locks).is_break()
}

/// Parses a query with the catalog rewrites, and returns it with its column names and its command tag.
pub(super) fn parse_rewritten(text: &str) -> Result<(Statement, OutputNames, &'static str), SqlError> {
    let mut statement = single(compatibility::parse(text))?;
    rewrite::apply(&mut statement);
    if let Some(name) = rewrite::function_of_a_query(&statement) {
        return Err(SqlError::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("{name}(subquery) is not supported by galoo"),
        ));
    }

    let names = names::prepare(&mut statement);
    let tag = check(&mut statement)?;
    Ok((statement, names, tag))
}

/// Parses an `AS OF` value into Unix milliseconds. It is either a timestamp, in UTC by default, or an offset from
/// `now_ms`, such as `-5 minutes`.
pub(crate) fn time_of(text: &str, now_ms: i64) -> Result<i64, SqlError> {
    let invalid = || {
        SqlError::new(
            sqlstate::INVALID_DATETIME_FORMAT,
            format!("invalid AS OF value {text:?}: expected a timestamp or an offset such as '-5 minutes'"),
        )
    };
    let Some(ago) = text.trim().strip_prefix('-') else {
        return Ok(string_to_timestamp_nanos(text.trim()).map_err(|_| invalid())?.div_euclid(1_000_000));
    };
    let ago = parse_interval_month_day_nano(ago).ok().filter(|ago| ago.months == 0).ok_or_else(invalid)?;
    let ago_ms = i64::from(ago.days) * 86_400_000 + ago.nanoseconds / 1_000_000;
    Ok(now_ms - ago_ms)
}

/// Parses SQL in the Postgres dialect, in bounded time.
pub(crate) fn statements_in(sql: &str) -> Result<Vec<Statement>, ParserError> {
    limits::parser(sql)?.parse_statements()
}

/// Whether a statement reads a relation outside the catalog.
pub(super) fn reads_a_game(statement: &Statement) -> bool {
    reads(statement, |_| true)
}

/// Whether a statement reads a relation outside the catalog that is unqualified or in a schema that `counts` accepts.
pub(super) fn reads(statement: &Statement, counts: impl Fn(&str) -> bool) -> bool {
    visit_relations(statement, |name| {
        let parts: Vec<String> = name.0.iter().map(|part| part.to_string().replace('"', "")).collect();
        let is_catalog = match parts.as_slice() {
            [table] => table.starts_with("pg_"),
            [.., schema, _] => schema == "pg_catalog" || schema == INFORMATION_SCHEMA || !counts(schema),
            [] => true,
        };
        if is_catalog { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })
    .is_break()
}

/// Returns whether a statement reads no table but those of player state, so that its snapshot needs no events.
pub(super) fn reads_only_state(statement: &Statement) -> bool {
    let is_state = |name: String| ["state", "state_versions"].contains(&name.as_str());
    visit_relations(statement, |name| {
        if is_state(name.to_string().to_lowercase()) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })
    .is_continue()
}

fn single(statements: Result<Vec<Statement>, SqlError>) -> Result<Statement, SqlError> {
    let mut statements = statements?;
    match (statements.pop(), statements.is_empty()) {
        (Some(statement), true) => Ok(statement),
        _ => Err(SqlError::new(sqlstate::SYNTAX_ERROR, "syntax error: expected exactly one statement")),
    }
}

/// Returns the command tag, or an error if the statement writes or is not a query.
fn check(statement: &mut Statement) -> Result<&'static str, SqlError> {
    match statement {
        Statement::Query(query) => {
            check_query(query)?;
            // Outside a transaction block the locks would end with the statement. The planner refuses them in one.
            query.locks.clear();
            Ok("SELECT")
        }
        Statement::Explain { statement, .. } => {
            check(statement)?;
            Ok("EXPLAIN")
        }
        Statement::ExplainTable { .. } => Ok("EXPLAIN"),
        Statement::Insert(_) => Err(read_only("INSERT")),
        Statement::Update(_) => Err(read_only("UPDATE")),
        Statement::Delete(_) => Err(read_only("DELETE")),
        other => {
            let text = other.to_string();
            let word = text.split_whitespace().next().unwrap_or_default();
            Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, format!("{word} is not supported by galoo")))
        }
    }
}

fn check_query(query: &Query) -> Result<(), SqlError> {
    for with in query.with.iter().flat_map(|with| &with.cte_tables) {
        check_query(&with.query)?;
    }
    check_body(&query.body)
}

fn check_body(body: &SetExpr) -> Result<(), SqlError> {
    match body {
        SetExpr::Select(select) if select.into.is_some() => Err(read_only("SELECT INTO")),
        SetExpr::Select(_) | SetExpr::Values(_) | SetExpr::Table(_) => Ok(()),
        SetExpr::Query(query) => check_query(query),
        SetExpr::SetOperation { left, right, .. } => check_body(left).and_then(|()| check_body(right)),
        SetExpr::Insert(_) => Err(read_only("INSERT")),
        SetExpr::Update(_) => Err(read_only("UPDATE")),
        SetExpr::Delete(_) => Err(read_only("DELETE")),
        SetExpr::Merge(_) => Err(read_only("MERGE")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(sql: &str) -> Result<Parsed, SqlError> {
        parse(&split(sql).unwrap()[0])
    }

    #[test]
    fn a_statement_that_reads_a_game_retains_its_written_form() {
        assert!(parsed("select version() from events").unwrap().written.is_some());
        assert!(parsed("select current_user from space.public.events").unwrap().written.is_some());
        assert!(parsed("select * from pg_class c join pg_catalog.pg_namespace n on true").unwrap().written.is_none());
        assert!(parsed("select 'a'::regclass from events").unwrap().written.is_none());
        assert!(parsed("select 1 from events").unwrap().rewritten.is_none());
    }

    #[test]
    fn only_queries_are_accepted() {
        for sql in ["select 1", "with a as (select 1) select * from a", "values (1)", "(select 1) union select 2"] {
            assert_eq!(parsed(sql).unwrap().tag, "SELECT", "{sql}");
        }
        assert_eq!(parsed("explain analyze select 1").unwrap().tag, "EXPLAIN");
        for sql in
            ["with a as (insert into t values (1)) select 1", "select 1 into t", "explain insert into t values (1)"]
        {
            assert_eq!(parsed(sql).unwrap_err().code, "25006", "{sql}");
        }
        assert_eq!(parsed("selec 1").unwrap_err().code, "42601");
        assert_eq!(parsed("use other").unwrap_err().code, "0A000");
    }
}
