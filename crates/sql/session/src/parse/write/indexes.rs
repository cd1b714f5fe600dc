//! Parses `CREATE INDEX`.
//!
//! ```text
//! CREATE [UNIQUE] INDEX [IF NOT EXISTS] [name] ON table (key, ...) [WHERE family = 'name']
//! key: column | column -> 'member' ... ->> 'member' | lower(key) | (key)
//! ```

use datafusion::sql::sqlparser::tokenizer::Token;

use super::{Name, name};
use crate::{
    SqlError,
    parse::{Tokens, options::string, unsupported},
};

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CreateIndex {
    pub(crate) name: Option<String>,
    pub(crate) table: Name,
    pub(crate) is_unique: bool,
    pub(crate) if_not_exists: bool,
    /// At least one.
    pub(crate) keys: Vec<IndexKey>,
    /// The family in the `WHERE` clause.
    pub(crate) family: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct IndexKey {
    pub(crate) column: String,
    /// The names of the JSON members that lead from the column to the value.
    pub(crate) path: Vec<String>,
    pub(crate) is_lower: bool,
}

impl CreateIndex {
    /// Returns the indexed columns, unless the statement has an expression or a `WHERE` clause.
    pub(crate) fn plain_columns(&self) -> Option<Vec<String>> {
        let is_plain = self.family.is_none() && self.keys.iter().all(|key| key.path.is_empty() && !key.is_lower);
        is_plain.then(|| self.keys.iter().map(|key| key.column.clone()).collect())
    }
}

/// Parses the tokens from `INDEX` on.
pub(super) fn parse(mut rest: Tokens<'_>, is_unique: bool) -> Result<CreateIndex, SqlError> {
    rest.expect("index")?;
    rest.eat("concurrently");
    let if_not_exists = rest.eat("if not exists");
    let own = rest.peek(&["on"]).is_none().then(|| rest.identifier()).transpose()?;
    rest.expect("on")?;
    let table = name(&mut rest)?;
    let _ = rest.eat("using btree") || rest.eat("using hash");

    let lacking = || {
        unsupported("this form of index")
            .with_hint("a key is a column, column ->> 'member' or lower of either, without a cast or an order")
    };
    let keys = rest.group().ok_or_else(lacking)?.list().into_iter().map(key).collect::<Option<Vec<_>>>();
    let keys = keys.ok_or_else(lacking)?;
    let mut family = None;
    if rest.eat("where family") {
        let has_equals = rest.eat_token(&Token::Eq);
        family = Some(string(&mut rest).filter(|_| has_equals).ok_or_else(lacking)?);
    }
    if !rest.is_empty() {
        return Err(lacking());
    }
    Ok(CreateIndex { name: own, table, is_unique, if_not_exists, keys, family })
}

fn key(mut rest: Tokens<'_>) -> Option<IndexKey> {
    let mut is_lower = false;
    loop {
        let mut outer = rest;
        let has_lower = outer.eat("lower");
        let Some(inner) = outer.group().filter(|_| outer.is_empty()) else { break };
        rest = inner;
        is_lower |= has_lower;
    }

    let column = rest.identifier().ok()?;
    if rest.eat_token(&Token::DoubleColon) && !rest.eat("json") && !rest.eat("jsonb") {
        return None;
    }
    let mut path = Vec::new();
    while rest.eat_token(&Token::Arrow) {
        path.push(string(&mut rest)?);
    }
    if rest.eat_token(&Token::LongArrow) {
        path.push(string(&mut rest)?);
    }
    rest.is_empty().then_some(IndexKey { column, path, is_lower })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::Source;

    fn parsed(rest: &str) -> Result<CreateIndex, SqlError> {
        let source = format!("INDEX i ON t {rest}");
        parse(Source::new(&source)?.tokens(), false)
    }

    #[test]
    fn a_key_is_a_column_with_a_path_and_optionally_lower() {
        for (text, column, path, is_lower) in [
            ("Level", "level", vec![], false),
            ("lower", "lower", vec![], false),
            (r#"(LOWER("account:Name"))"#, "account:Name", vec![], true),
            ("(save->'stats'->>'it''s')", "save", vec!["stats", "it's"], false),
            ("lower((save::jsonb ->> 'name'))", "save", vec!["name"], true),
        ] {
            let path = path.into_iter().map(str::to_owned).collect();
            let expected = IndexKey { column: column.to_owned(), path, is_lower };
            assert_eq!(parsed(&format!("({text})")).expect(text).keys, [expected]);
        }
        let per_cell = parsed("(value, value) WHERE family = 'offer'").expect("valid");
        assert_eq!((per_cell.keys.len(), per_cell.family.as_deref()), (2, Some("offer")));
    }

    #[test]
    fn anything_that_an_index_cannot_express_is_refused() {
        for rest in [
            "",
            "()",
            "(a,)",
            "(a DESC)",
            "(upper(a))",
            "(lower(a) || 'x')",
            "(((a->>'p')::int))",
            "(a::int)",
            "(a->0)",
            "(a->>'b'->>'c')",
            "(a) INCLUDE (b)",
            "(a) WHERE a > 0",
            "(a) WHERE family",
            "(a) WHERE family = 'x' OR true",
        ] {
            assert_eq!(parsed(rest).expect_err(rest).code, "0A000", "{rest}");
        }
    }
}
