//! A cursor over the tokens of a write statement or of a statement about pipes.
//!
//! A write is cut into clauses at its top-level keywords. Expressions and queries keep their original text, so the
//! query planner reads them exactly as it reads a `SELECT`.

use std::ops::Range;

use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use galoo_pgtypes::sqlstate;

use crate::{
    SqlError,
    statement::{Offsets, syntax_error},
};

/// A token and its byte range in the statement.
pub(crate) type Located = (Token, Range<usize>);

/// Returns by how much a token changes the nesting depth of parentheses and brackets.
pub(crate) fn nesting(token: &Token) -> i32 {
    match token {
        Token::LParen | Token::LBracket => 1,
        Token::RParen | Token::RBracket => -1,
        _ => 0,
    }
}

/// Tokenizes a statement, without whitespace and comments. Fails if its parentheses are unbalanced.
pub(crate) fn tokenize(text: &str) -> Result<Vec<Located>, SqlError> {
    let mut offsets = Offsets::new(text);
    let mut items = Vec::new();
    let mut depth = 0;
    for TokenWithSpan { token, span } in crate::statement::tokenize(text)? {
        depth += nesting(&token);
        if depth < 0 {
            break;
        }
        if !matches!(token, Token::Whitespace(_) | Token::EOF) {
            items.push((token, offsets.of(span.start)..offsets.of(span.end)));
        }
    }
    if depth == 0 { Ok(items) } else { Err(syntax_error("unbalanced parentheses")) }
}

/// The unread tokens of a statement or of one of its clauses.
#[derive(Clone, Copy)]
pub(crate) struct Tokens<'a> {
    pub(crate) source: &'a str,
    pub(crate) items: &'a [Located],
}

impl<'a> Tokens<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the original text of the unread tokens.
    pub(crate) fn text(&self) -> &'a str {
        match (self.items.first(), self.items.last()) {
            (Some((_, first)), Some((_, last))) => &self.source[first.start..last.end],
            _ => "",
        }
    }

    /// Returns the text of a clause that must not be empty.
    pub(crate) fn required(&self) -> Result<String, SqlError> {
        if self.is_empty() { Err(self.unexpected()) } else { Ok(self.text().to_owned()) }
    }

    /// Returns a syntax error at the next token.
    pub(crate) fn unexpected(&self) -> SqlError {
        match self.items.first() {
            Some((token, _)) => SqlError::new(sqlstate::SYNTAX_ERROR, format!("syntax error at or near \"{token}\"")),
            None => syntax_error("a clause is incomplete"),
        }
    }

    fn has_at(&self, at: usize, phrase: &str) -> bool {
        phrase.split(' ').enumerate().all(|(index, keyword)| match self.items.get(at + index) {
            Some((Token::Word(word), _)) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword),
            _ => false,
        })
    }

    /// Returns the first of `phrases` that comes next. A phrase is keywords separated by spaces.
    pub(crate) fn peek<'p>(&self, phrases: &[&'p str]) -> Option<&'p str> {
        phrases.iter().copied().find(|phrase| self.has_at(0, phrase))
    }

    /// Consumes the next `count` tokens and returns them.
    pub(crate) fn advance(&mut self, count: usize) -> Self {
        let (taken, rest) = self.items.split_at(count.min(self.items.len()));
        self.items = rest;
        Self { source: self.source, items: taken }
    }

    /// Consumes a phrase if it comes next.
    pub(crate) fn eat(&mut self, phrase: &str) -> bool {
        let is_next = self.has_at(0, phrase);
        if is_next {
            self.advance(phrase.split(' ').count());
        }
        is_next
    }

    /// Consumes a token if it comes next.
    pub(crate) fn eat_token(&mut self, token: &Token) -> bool {
        let is_next = self.items.first().is_some_and(|(next, _)| next == token);
        self.advance(usize::from(is_next));
        is_next
    }

    pub(crate) fn expect(&mut self, phrase: &str) -> Result<(), SqlError> {
        if self.eat(phrase) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Fails unless all tokens have been read.
    pub(crate) fn end(&self) -> Result<(), SqlError> {
        if self.is_empty() { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes an identifier. It is folded to lower case unless it is quoted.
    pub(crate) fn identifier(&mut self) -> Result<String, SqlError> {
        let Some((Token::Word(word), _)) = self.items.first() else { return Err(self.unexpected()) };
        let name = if word.quote_style.is_some() { word.value.clone() } else { word.value.to_ascii_lowercase() };
        self.advance(1);
        Ok(name)
    }

    /// Returns the index of the first token outside parentheses that `stops` accepts, or the number of tokens.
    fn position(&self, stops: impl Fn(usize, &Token) -> bool) -> usize {
        let mut depth = 0;
        let found = self.items.iter().enumerate().position(|(at, (token, _))| {
            let is_outside = depth == 0;
            depth += nesting(token);
            is_outside && stops(at, token)
        });
        found.unwrap_or(self.items.len())
    }

    /// Consumes and returns the tokens before the first of `phrases` outside parentheses.
    pub(crate) fn until(&mut self, phrases: &[&str]) -> Self {
        // A word is not a clause's keyword in `t.word`, `AS word` and `IS DISTINCT FROM`.
        let is_keyword = |at: usize| {
            at == 0
                || !(self.items[at - 1].0 == Token::Period
                    || self.has_at(at - 1, "as")
                    || self.has_at(at - 1, "distinct from"))
        };
        let end = self.position(|at, _| phrases.iter().any(|phrase| self.has_at(at, phrase)) && is_keyword(at));
        self.advance(end)
    }

    /// Consumes a parenthesized group if one comes next, and returns its contents.
    pub(crate) fn group(&mut self) -> Option<Self> {
        if self.items.first()?.0 != Token::LParen {
            return None;
        }
        let end = self.position(|at, _| at > 0);
        let items = self.advance(end).items.get(1..end - 1)?;
        Some(Self { source: self.source, items })
    }

    /// Splits the tokens at the commas outside parentheses.
    pub(crate) fn list(mut self) -> Vec<Self> {
        let mut parts = Vec::new();
        loop {
            let end = self.position(|_, token| *token == Token::Comma);
            parts.push(self.advance(end));
            if !self.eat_token(&Token::Comma) {
                return parts;
            }
        }
    }

    /// Consumes a parenthesized list of column names. Returns no names if no list comes next.
    pub(crate) fn names(&mut self) -> Result<Vec<String>, SqlError> {
        let name = |mut part: Self| -> Result<String, SqlError> {
            let name = part.identifier()?;
            part.end().map(|()| name)
        };
        self.group().map_or_else(Vec::new, Self::list).into_iter().map(name).collect()
    }
}
