//! The statements that are short for a query: `VERIFY ROLLUP`, and listings such as `SHOW ROLLUPS`.

use datafusion::sql::sqlparser::ast::Query;

use super::{Tokens, stored_query, syntax_error, text_of};
use crate::{SqlError, backend::VERIFY_ROLLUP, plan::SYSTEM, trees};

const LISTED: [&str; 7] = ["rollups", "topics", "sources", "sinks", "alerts", "schedules", "jobs"];
const TABLES: &str = "SELECT table_name, table_type FROM information_schema.tables \
    WHERE table_schema NOT IN ('galoo', 'information_schema', 'pg_catalog') ORDER BY table_name";

/// Returns the query that a statement stands for, or `None` for any other statement.
pub(super) fn query(words: &Tokens<'_>) -> Option<Result<Query, SqlError>> {
    let length = words.items.len();
    Some(match (words.at(0).as_str(), words.at(1).as_str()) {
        ("show", "tables") if length == 2 => stored_query(TABLES).map(|query| *query),
        ("show", name) if length == 2 && LISTED.contains(&name) => {
            Ok(trees::select_all(trees::table(&[SYSTEM, name], None)))
        }
        ("verify", "rollup") => verification(words),
        _ => return None,
    })
}

fn verification(words: &Tokens<'_>) -> Result<Query, SqlError> {
    let positions: &[usize] = match words.items.len() {
        3 => &[2],
        7 if words.is(3, "between") && words.is(5, "and") => &[2, 4, 6],
        _ => return Err(syntax_error("expected VERIFY ROLLUP table [BETWEEN 'time' AND 'time']")),
    };
    let argument = |at: &usize| trees::text(&words.identifier_at(*at).unwrap_or_else(|| text_of(&words.items[*at])));
    Ok(trees::select_all(trees::table_function(VERIFY_ROLLUP, positions.iter().map(argument).collect())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::tokens::Source;

    #[test]
    fn rollup_statements_expand_to_queries() {
        let text = |sql: &str| query(&Source::new(sql).unwrap().tokens()).unwrap().map(|query| query.to_string());
        assert_eq!(text("show rollups").unwrap(), r#"SELECT * FROM "galoo"."rollups""#);
        assert_eq!(text("verify rollup \"it's\"").unwrap(), "SELECT * FROM verify_rollup('it''s')");
        let between = "VERIFY ROLLUP Hours BETWEEN '2026-01-01' AND '2026-01-02 03:00'";
        assert_eq!(text(between).unwrap(), "SELECT * FROM verify_rollup('hours', '2026-01-01', '2026-01-02 03:00')");
        assert_eq!(text("verify rollup").unwrap_err().code, "42601");
    }
}
