//! The only caller of the SQL tokenizer, so that the server and the CLI agree on strings, comments and statements.

use std::{
    iter::Peekable,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    str::CharIndices,
};

use sqlparser::{
    dialect::PostgreSqlDialect,
    tokenizer::{Location, TokenWithSpan, Tokenizer, TokenizerError},
};

/// Tokenizes a text in the PostgreSQL dialect. Each comment and each whitespace character is a token.
///
/// Stops after the first token above `tokens_max`, so a longer result means that the text exceeds that limit.
///
/// # Errors
/// The text has an unterminated string, identifier or comment.
pub fn tokenize_at_most(sql: &str, tokens_max: usize) -> Result<Vec<TokenWithSpan>, TokenizerError> {
    let mut tokens = Vec::new();
    let mut count = 0;
    // sqlparser's tokenizer is not incremental and its callback cannot fail, so only unwinding stops it. Unlike a
    // panic, `resume_unwind` does not run the panic hook.
    let counted = |token: TokenWithSpan| {
        count += 1;
        if count > tokens_max {
            resume_unwind(Box::new(token));
        }
        token
    };
    let mut tokenizer = Tokenizer::new(&PostgreSqlDialect {}, sql);
    let run = || tokenizer.tokenize_with_location_into_buf_with_mapper(&mut tokens, counted);
    match catch_unwind(AssertUnwindSafe(run)).map_err(|payload| payload.downcast::<TokenWithSpan>()) {
        Ok(result) => result?,
        Err(Ok(excess)) => tokens.push(*excess),
        Err(Err(panic)) => resume_unwind(panic),
    }
    Ok(tokens)
}

/// Like [`tokenize_at_most`], for a text whose size is already bounded.
///
/// # Errors
/// The same.
pub fn tokenize(sql: &str) -> Result<Vec<TokenWithSpan>, TokenizerError> {
    tokenize_at_most(sql, usize::MAX)
}

/// Converts the locations of tokens to byte offsets.
pub struct Offsets<'a> {
    chars: Peekable<CharIndices<'a>>,
    bytes: usize,
    here: Location,
}

impl<'a> Offsets<'a> {
    /// Starts at the beginning of `sql`.
    pub fn new(sql: &'a str) -> Self {
        Self { chars: sql.char_indices().peekable(), bytes: sql.len(), here: Location::new(1, 1) }
    }

    /// Returns the offset of a location, which must not precede that of the previous call.
    pub fn of(&mut self, location: Location) -> usize {
        while let Some((_, char)) = self.chars.next_if(|_| self.here < location) {
            let Location { line, column } = self.here;
            self.here = if char == '\n' { Location::new(line + 1, 1) } else { Location::new(line, column + 1) };
        }
        self.chars.peek().map_or(self.bytes, |(offset, _)| *offset)
    }
}
