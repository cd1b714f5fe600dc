//! Parses a query in the Postgres dialect, and rejects statements that write.
//!
//! A plain statement, which does not refer to the catalog, goes to DataFusion unchanged except for the names of unnamed
//! columns and `LIKE` escapes. A statement that refers to the catalog also gets a rewritten form.
//!
//! | module | responsibility |
//! |---|---|
//! | `inspection` | whether a query refers to the catalog |
//! | `compatibility`, `rewrite` | rewrites of catalog queries: those of `datafusion-pg-catalog`; Galoo's own |
//! | `names` | the names of result columns |

mod compatibility;
mod inspection;
mod names;
mod rewrite;

use std::{ops::ControlFlow, sync::Arc};

use datafusion::{
    arrow::compute::kernels::cast_utils::{parse_interval_month_day_nano, string_to_timestamp_nanos},
    sql::sqlparser::{
        ast::{Query, SetExpr, Statement},
        parser::Parser,
        tokenizer::Token,
    },
};
use galoo_pgtypes::{Type, sqlstate};
use galoo_query::{assumed_types::Purpose, limits, visit::visit_relations};

use self::inspection::{Inspection, is_catalog_word};
pub use self::{names::OutputNames, rewrite::plain_form};
use super::{Tokens, unsupported};
use crate::{SqlError, catalog::information_schema::INFORMATION_SCHEMA, copy::Copy, error::read_only, plan::PlanCache};

/// A query with more nodes is planned on another thread, so that a timeout can interrupt it.
const INLINE_NODES_MAX: usize = 400;

/// A parsed query.
#[derive(Debug, Clone, Default)]
pub struct Parsed {
    /// The statement as written, or `None` if only the rewritten form can be used.
    pub(crate) written: Option<Statement>,
    /// The statement after the catalog rewrites, or `None` if it does not refer to the catalog.
    pub(crate) rewritten: Option<Statement>,
    /// The names that PostgreSQL gives the columns of the result.
    pub names: OutputNames,
    /// The parameters that are cast to `oid[]`.
    pub oid_lists: Vec<String>,
    /// The command tag, without a row count.
    pub tag: &'static str,
    /// The `AS OF` time as written, or `None` to read the current state.
    pub(crate) as_of: Option<String>,
    /// The output options, if the query is part of a `COPY ... TO STDOUT`.
    pub copy: Option<Copy>,
    /// The client's text, if that alone identifies the query: it has no parameters and does not refer to the catalog.
    pub(crate) identity: Option<Arc<str>>,
    /// Whether the query has a clause such as `FOR UPDATE`, which cannot be honoured beyond the statement.
    pub(crate) locks_rows: bool,
    /// Whether planning may take long.
    pub(crate) is_large: bool,
    /// The plan cache, if this is a named prepared statement.
    pub(crate) cache: Option<PlanCache>,
    /// The parameter types that the client declared.
    pub(crate) parameter_types: Vec<Option<Type>>,
    /// Why the query may assume types, or `None` if it is part of a statement that writes the values that it reads.
    pub(crate) purpose: Option<Purpose>,
}

impl PartialEq for Parsed {
    fn eq(&self, other: &Self) -> bool {
        (self.statement(), &self.as_of, &self.copy) == (other.statement(), &other.as_of, &other.copy)
    }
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
    pub(crate) fn statement(&self) -> Option<&Statement> {
        self.written.as_ref().or(self.rewritten.as_ref())
    }

    /// Returns both forms of the statement. After a change, call [`Self::unshared`].
    pub(crate) fn forms_mut(&mut self) -> impl Iterator<Item = &mut Statement> {
        self.written.iter_mut().chain(&mut self.rewritten)
    }

    /// Keeps the query from sharing a result or a plan with others of the same text.
    pub(crate) fn unshared(self) -> Self {
        Self { identity: None, cache: None, ..self }
    }

    /// Sets the `AS OF` time, unless the query has one.
    pub(crate) fn read_at(self, as_of: Option<String>) -> Result<Self, SqlError> {
        // Only check the syntax here: an offset refers to the time at which the query is planned.
        as_of.as_deref().map(|text| time_of(text, 0)).transpose()?;
        Ok(Self { as_of: self.as_of.or(as_of), ..self })
    }

    /// Prepares a query that Galoo has built.
    pub(crate) fn of(query: Query) -> Result<Self, SqlError> {
        let statement = Statement::Query(Box::new(query));
        limits::check_syntax(&statement)?;
        Self::new(statement, None)
    }

    /// Prepares a statement. `tokens` are those from which it was parsed, if a client has sent it.
    fn new(mut written: Statement, tokens: Option<Tokens<'_>>) -> Result<Self, SqlError> {
        let Inspection { names_catalog, casts_to_oid, locks_rows, nodes } = Inspection::of(&written);
        let mut parsed = Self { purpose: Some(Purpose::Query), ..Self::default() };
        if names_catalog {
            let substituted = tokens.map(|tokens| compatibility::substitute(tokens, Some(&written))).transpose()?;
            parsed =
                Self::of_catalog(substituted.flatten().unwrap_or_else(|| compatibility::rewrite(written.clone())))?;
            rewrite::resolve_search_path(&mut written);
        } else {
            let has_parameter =
                |tokens: &Tokens<'_>| tokens.items.iter().any(|token| matches!(token, Token::Placeholder(_)));
            parsed.identity = tokens.filter(|tokens| !has_parameter(tokens)).map(|tokens| tokens.text().into());
        }

        // The rewrites replace expressions, so the column names come from the written form.
        rewrite::apply_to_plain(&mut written);
        let names = names::prepare(&mut written);
        let tag = check(&mut written)?;

        // The rewrites preserve the result only for the queries that tools send. A query that reads a game, or no
        // relation at all, therefore retains its written form, which the planner tries first.
        let reads_nothing = || visit_relations(&written, |_| ControlFlow::Break(())).is_continue();
        let is_usable = !names_catalog || (!casts_to_oid && (reads_a_game(&written) || reads_nothing()));
        let written = is_usable.then_some(written);
        Ok(Self { written, names, tag, locks_rows, is_large: nodes > INLINE_NODES_MAX, ..parsed })
    }

    /// Prepares a statement that has had the rewrites of `datafusion-pg-catalog`.
    fn of_catalog(mut statement: Statement) -> Result<Self, SqlError> {
        rewrite::apply(&mut statement);
        if let Some(name) = rewrite::function_of_a_query(&statement) {
            return Err(unsupported(&format!("{name}(subquery)")));
        }
        let names = names::prepare(&mut statement);
        let tag = check(&mut statement)?;
        let oid_lists = rewrite::oid_lists(&statement);
        Ok(Self { rewritten: Some(statement), names, oid_lists, tag, purpose: Some(Purpose::Query), ..Self::default() })
    }
}

/// Parses one statement, and rejects it if it is not a query.
pub(super) fn parse(tokens: Tokens<'_>) -> Result<Parsed, SqlError> {
    let error = match tokens.tree(Parser::parse_statement) {
        Ok(written) => return Parsed::new(written, Some(tokens)),
        Err(error) => error,
    };

    // The catalog's parser may still accept the statement. It rewrites the tree before that can be checked, so the
    // tokens must show that it is shallow.
    let names_catalog =
        tokens.items.iter().any(|token| matches!(token, Token::Word(word) if is_catalog_word(&word.value)));
    if error.code != sqlstate::SYNTAX_ERROR || !names_catalog || !limits::is_shallow(tokens.items) {
        return Err(error);
    }
    Parsed::of_catalog(compatibility::substitute(tokens, None)?.ok_or(error)?)
}

/// Returns the catalog's form of a plain statement, which may name a function or a type that only the catalog has.
pub(crate) fn catalog_form(written: &Statement) -> Option<Statement> {
    Parsed::of_catalog(compatibility::rewrite(written.clone())).ok()?.rewritten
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

/// Whether a statement reads a relation outside the catalog.
pub(crate) fn reads_a_game(statement: &Statement) -> bool {
    reads(statement, |_| true)
}

/// Whether a statement reads a relation outside the catalog that is unqualified or in a schema that `counts` accepts.
pub(crate) fn reads(statement: &Statement, counts: impl Fn(&str) -> bool) -> bool {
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
pub(crate) fn reads_only_state(statement: &Statement) -> bool {
    let is_state = |name: String| ["state", "state_versions"].contains(&name.as_str());
    visit_relations(statement, |name| {
        if is_state(name.to_string().to_lowercase()) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })
    .is_continue()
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
        parse(crate::parse::Source::new(sql)?.tokens())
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
