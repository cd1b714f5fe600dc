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

use super::{rewrite, statements_in};
use crate::SqlError;

/// Parses SQL with the rewrites of `datafusion-pg-catalog`.
///
/// That crate's parser recognizes some complete queries of tools such as psql and substitutes its own, which are used
/// unchanged. For all other queries its rules are applied here, so that one of them can be left out.
pub(super) fn parse(sql: &str) -> Result<Vec<Statement>, SqlError> {
    static PARSER: OnceLock<PostgresCompatibilityParser> = OnceLock::new();
    static RULES: OnceLock<Vec<Box<dyn SqlStatementRewriteRule>>> = OnceLock::new();

    let parser = PARSER.get_or_init(PostgresCompatibilityParser::new);
    limits::check_parse_time(sql)?;
    let substituted = parser.parse(sql)?;
    let Ok(mut written) = statements_in(sql) else { return Ok(substituted) };

    // The crate substitutes an empty string for Grafana's subquery on the search path, which then matches no schema.
    let mut reads_search_path = false;
    for statement in &mut written {
        reads_search_path |= rewrite::resolve_search_path(statement);
    }

    // A result that the rules alone do not produce is a substituted query.
    let texts = |statements: &[Statement]| statements.iter().map(ToString::to_string).collect::<Vec<_>>();
    let by_rules: Vec<Statement> = written.iter().cloned().map(|statement| parser.rewrite(statement)).collect();
    if !reads_search_path && texts(&by_rules) != texts(&substituted) {
        return Ok(substituted);
    }

    let rules = RULES.get_or_init(rules);
    let apply = |mut statement: Statement| {
        rewrite::apply_to_catalog_types(&mut statement);
        // This rule turns `ANY` into a function call, from which a parameter cannot infer that it is an array.
        if !rewrite::has_array_parameter(&statement) {
            statement = RewriteArrayAnyAllOperation.rewrite(statement);
        }
        rewrite::name_functions(&mut statement);
        rewrite::qualify_catalog_tables(&mut statement);
        rules.iter().fold(statement, |statement, rule| rule.rewrite(statement))
    };
    Ok(written.into_iter().map(apply).collect())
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
