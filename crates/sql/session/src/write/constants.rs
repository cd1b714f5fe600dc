//! Preserves the digits of long decimal constants in a query whose rows a table stores.
//!
//! A query computes with decimal constants as floats unless they meet a `numeric`. The cast to a column's type follows
//! the query, and so comes too late.

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_query::semantics::exceeds_float;

use crate::{
    SqlError,
    statement::{Offsets, tokenize},
};

/// Returns `query` with a cast to `numeric` around each constant that a float would round.
pub(super) fn with_exact_constants(query: &str) -> Result<String, SqlError> {
    let mut offsets = Offsets::new(query);
    let mut exact = String::with_capacity(query.len());
    let mut copied = 0;
    for token in tokenize(query)? {
        if let Token::Number(digits, _) = &token.token
            && exceeds_float(digits)
        {
            exact.push_str(&query[copied..offsets.of(token.span.start)]);
            exact.push_str(&format!(" CAST({digits} AS numeric) "));
            copied = offsets.of(token.span.end);
        }
    }
    exact.push_str(&query[copied..]);
    Ok(exact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_decimal_constants_are_cast() {
        let query = "SELECT 1.5, '0.12345678901234567', 12345678901234567,\n-0.12345678901234567";
        let exact = "SELECT 1.5, '0.12345678901234567', 12345678901234567,\n- CAST(0.12345678901234567 AS numeric) ";
        assert_eq!(with_exact_constants(query).unwrap(), exact);
    }
}
