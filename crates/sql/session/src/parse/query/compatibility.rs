//! Applies the rewrites of `datafusion-pg-catalog` to catalog queries. Galoo's own are in [`super::rewrite`].
//!
//! The rewrite that replaces correlated subqueries with null is excluded, because a query must return the correct
//! result or an error.

use std::sync::OnceLock;

use datafusion::sql::sqlparser::ast::Statement;
use datafusion_pg_catalog::sql::{
    PostgresCompatibilityParser,
    rules::{
        AliasDuplicatedProjectionRewrite, CurrentUserVariableToSessionUserFunctionCall, FixArrayLiteral,
        FixVersionColumnName, PrependUnqualifiedPgTableName, ResolveUnqualifiedIdentifier, RewriteArrayAnyAllOperation,
        RewritePgCatalogOperator, RewriteRegCastToSubquery, SqlStatementRewriteRule, StripCallableQualifier,
        StripCollate,
    },
};
use galoo_query::limits;

use super::rewrite;
use crate::{SqlError, parse::Tokens};

/// Returns the query that `datafusion-pg-catalog` substitutes for a complete query of a tool such as psql, if it has one.
/// `written` is the statement as Galoo's parser reads it. Without it, this returns the crate's reading of the tokens.
pub(super) fn substitute(tokens: Tokens<'_>, written: Option<&Statement>) -> Result<Option<Statement>, SqlError> {
    static PARSER: OnceLock<PostgresCompatibilityParser> = OnceLock::new();

    // The crate takes only text.
    let parser = PARSER.get_or_init(PostgresCompatibilityParser::new);
    limits::check_parse_time(tokens.located().collect(), tokens.text().len())?;
    let parsed = parser.parse(tokens.text()).ok().and_then(|mut statements| statements.pop());
    let Some(mut written) = written.cloned() else { return Ok(parsed) };

    // The crate substitutes an empty string for Grafana's subquery on the search path, which then matches no schema.
    if rewrite::resolve_search_path(&mut written) {
        return Ok(None);
    }
    // A result that the rules alone do not produce is a substituted query.
    let by_rules = parser.rewrite(written).to_string();
    Ok(parsed.filter(|parsed| parsed.to_string() != by_rules))
}

/// Applies the rules of `datafusion-pg-catalog`.
pub(super) fn rewrite(mut statement: Statement) -> Statement {
    static RULES: OnceLock<Vec<Box<dyn SqlStatementRewriteRule>>> = OnceLock::new();

    rewrite::resolve_search_path(&mut statement);
    rewrite::apply_to_catalog_types(&mut statement);
    // This rule turns `ANY` into a function call, from which a parameter cannot infer that it is an array.
    if !rewrite::has_array_parameter(&statement) {
        statement = RewriteArrayAnyAllOperation.rewrite(statement);
    }
    rewrite::name_functions(&mut statement);
    rewrite::qualify_catalog_tables(&mut statement);
    RULES.get_or_init(rules).iter().fold(statement, |statement, rule| rule.rewrite(statement))
}

/// Returns the rules of `datafusion-pg-catalog` that apply to every query, in their original order. They lack
/// `RemoveSubqueryFromProjection`, which replaces subqueries with null.
fn rules() -> Vec<Box<dyn SqlStatementRewriteRule>> {
    vec![
        Box::new(AliasDuplicatedProjectionRewrite),
        Box::new(ResolveUnqualifiedIdentifier),
        Box::new(PrependUnqualifiedPgTableName),
        Box::new(StripCallableQualifier),
        Box::new(FixArrayLiteral),
        Box::new(CurrentUserVariableToSessionUserFunctionCall),
        Box::new(StripCollate),
        Box::new(RewritePgCatalogOperator),
        Box::new(RewriteRegCastToSubquery::new()),
        Box::new(FixVersionColumnName),
    ]
}
