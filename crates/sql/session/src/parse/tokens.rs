//! The tokens of a text, and a cursor over those of a statement or a clause.

use std::ops::Range;

use datafusion::sql::sqlparser::tokenizer::{Span, Token, TokenWithSpan};
use galoo_pgtypes::sqlstate;
use galoo_query::limits::{self, Grammar, TOO_COMPLEX};
use galoo_tokens::Offsets;

use super::syntax_error;
use crate::SqlError;

/// Maximum number of tokens in one text, where each comment and each whitespace character is a token. The tokenizer and
/// the parser take about 100 bytes for each. A longer text is rejected with 54001.
pub(super) const TEXT_TOKENS_MAX: usize = 2_000_000;

/// Where a token is in its text.
pub(super) struct Position {
    pub(super) bytes: Range<usize>,
    span: Span,
}

/// A text with its tokens, without whitespace and comments.
pub(super) struct Source<'a> {
    text: &'a str,
    items: Vec<Token>,
    positions: Vec<Position>,
    grammar: Grammar,
}

impl<'a> Source<'a> {
    /// Tokenizes a new text, and checks that each of its statements is safe to parse.
    pub(super) fn new(text: &'a str) -> Result<Self, SqlError> {
        Self::in_grammar(text, Grammar::Current)
    }

    pub(super) fn in_grammar(text: &'a str, grammar: Grammar) -> Result<Self, SqlError> {
        let tokens = galoo_tokens::tokenize_at_most(text, TEXT_TOKENS_MAX)?;
        if tokens.len() > TEXT_TOKENS_MAX {
            let message =
                format!("{TOO_COMPLEX}: its text has more than {TEXT_TOKENS_MAX} tokens, including whitespace");
            return Err(SqlError::new(sqlstate::STATEMENT_TOO_COMPLEX, message));
        }

        let mut offsets = Offsets::new(text);
        let significant = tokens.into_iter().filter(|token| !matches!(token.token, Token::Whitespace(_) | Token::EOF));
        let located = significant.map(|TokenWithSpan { token, span }| {
            (token, Position { bytes: offsets.of(span.start)..offsets.of(span.end), span })
        });
        let (items, positions): (Vec<Token>, Vec<Position>) = located.unzip();
        items.split(|token| *token == Token::SemiColon).try_for_each(limits::check_tokens)?;
        // sqlparser reads `0b11` as 0 with an alias, and `0x10` as bytes.
        let has_base = |position: &Position| {
            matches!(
                text.as_bytes()[position.bytes.start..],
                [b'0', b'b' | b'B' | b'o' | b'O', b'0'..=b'9' | b'_', ..] | [b'0', b'x' | b'X', ..]
            )
        };
        if grammar != Grammar::Stored && positions.iter().any(has_base) {
            return Err(super::unsupported("a binary, octal or hexadecimal integer").with_hint("write it in decimal"));
        }
        Ok(Self { text, items, positions, grammar })
    }

    pub(super) fn tokens(&self) -> Tokens<'_> {
        Tokens { source: self.text, items: &self.items, positions: &self.positions, grammar: self.grammar }
    }
}

/// Returns by how much a token changes the nesting depth of parentheses and brackets.
pub(super) fn nesting(token: &Token) -> i32 {
    match token {
        Token::LParen | Token::LBracket => 1,
        Token::RParen | Token::RBracket => -1,
        _ => 0,
    }
}

/// The unread tokens of a statement or of one of its clauses.
#[derive(Clone, Copy)]
pub(super) struct Tokens<'a> {
    pub(super) source: &'a str,
    pub(super) items: &'a [Token],
    /// The position of each of `items` in `source`.
    pub(super) positions: &'a [Position],
    pub(super) grammar: Grammar,
}

impl<'a> Tokens<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the original text of the unread tokens.
    pub(super) fn text(&self) -> &'a str {
        match (self.positions.first(), self.positions.last()) {
            (Some(first), Some(last)) => &self.source[first.bytes.start..last.bytes.end],
            _ => "",
        }
    }

    /// Returns the text of a clause that must not be empty.
    pub(super) fn required(&self) -> Result<&'a str, SqlError> {
        if self.is_empty() { Err(self.unexpected()) } else { Ok(self.text()) }
    }

    /// Returns copies of the tokens for sqlparser.
    pub(super) fn located(self) -> impl Iterator<Item = TokenWithSpan> + use<'a> {
        self.items.iter().zip(self.positions).map(|(token, position)| TokenWithSpan::new(token.clone(), position.span))
    }

    /// Fails if the parentheses are unbalanced. [`Self::group`], [`Self::until`] and [`Self::list`] rely on them.
    pub(super) fn balanced(self) -> Result<Self, SqlError> {
        let depth =
            self.items.iter().try_fold(0, |depth, token| Some(depth + nesting(token)).filter(|next| *next >= 0));
        if depth == Some(0) { Ok(self) } else { Err(syntax_error("unbalanced parentheses")) }
    }

    /// Returns the word at `index` in lower case, or an empty string if that token is not an unquoted word.
    pub(super) fn at(&self, index: usize) -> String {
        match self.items.get(index) {
            Some(Token::Word(word)) if word.quote_style.is_none() => word.value.to_ascii_lowercase(),
            _ => String::new(),
        }
    }

    /// Returns whether a phrase begins at `index`. A phrase is keywords separated by spaces.
    pub(super) fn is(&self, index: usize, phrase: &str) -> bool {
        phrase.split(' ').enumerate().all(|(offset, keyword)| match self.items.get(index + offset) {
            Some(Token::Word(word)) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword),
            _ => false,
        })
    }

    /// Returns the identifier at `index`, in lower case unless it is quoted.
    pub(super) fn identifier_at(&self, index: usize) -> Option<String> {
        self.skip(index).identifier().ok().filter(|name| !name.is_empty())
    }

    /// Whether the token at `index` can begin a query.
    pub(super) fn begins_query(&self, index: usize) -> bool {
        self.items.get(index) == Some(&Token::LParen)
            || self.skip(index).peek(&["select", "values", "table", "with"]).is_some()
    }

    /// Parses a dotted name at `index`, and returns it with the index of the next token.
    pub(super) fn name(&self, index: usize) -> (String, usize) {
        let mut name = match self.items.get(index) {
            Some(Token::Word(word)) => word.value.clone(),
            _ => return (String::new(), index),
        };
        let mut next = index + 1;
        while let (Some(Token::Period), Some(Token::Word(word))) = (self.items.get(next), self.items.get(next + 1)) {
            name.push('.');
            name.push_str(&word.value);
            next += 2;
        }
        (name, next)
    }

    /// Returns the tokens after the first `count`.
    pub(super) fn skip(mut self, count: usize) -> Self {
        self.advance(count);
        self
    }

    /// Returns a syntax error at the next token.
    pub(super) fn unexpected(&self) -> SqlError {
        match self.items.first() {
            Some(token) => SqlError::new(sqlstate::SYNTAX_ERROR, format!("syntax error at or near \"{token}\"")),
            None => syntax_error("a clause is incomplete"),
        }
    }

    /// Returns the first of `phrases` that comes next.
    pub(super) fn peek<'p>(&self, phrases: &[&'p str]) -> Option<&'p str> {
        phrases.iter().copied().find(|phrase| self.is(0, phrase))
    }

    /// Consumes the next `count` tokens and returns them.
    pub(super) fn advance(&mut self, count: usize) -> Self {
        let count = count.min(self.items.len());
        let taken = Self { items: &self.items[..count], positions: &self.positions[..count], ..*self };
        self.items = &self.items[count..];
        self.positions = &self.positions[count..];
        taken
    }

    /// Consumes a phrase if it comes next.
    pub(super) fn eat(&mut self, phrase: &str) -> bool {
        let is_next = self.is(0, phrase);
        if is_next {
            self.advance(phrase.split(' ').count());
        }
        is_next
    }

    /// Consumes a token if it comes next.
    pub(super) fn eat_token(&mut self, token: &Token) -> bool {
        let is_next = self.items.first() == Some(token);
        self.advance(usize::from(is_next));
        is_next
    }

    pub(super) fn expect(&mut self, phrase: &str) -> Result<(), SqlError> {
        if self.eat(phrase) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Fails unless all tokens have been read.
    pub(super) fn end(&self) -> Result<(), SqlError> {
        if self.is_empty() { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes an identifier. It is folded to lower case unless it is quoted.
    pub(super) fn identifier(&mut self) -> Result<String, SqlError> {
        let Some(Token::Word(word)) = self.items.first() else { return Err(self.unexpected()) };
        let name = if word.quote_style.is_some() { word.value.clone() } else { word.value.to_ascii_lowercase() };
        self.advance(1);
        Ok(name)
    }

    /// Returns the index of the first token outside parentheses that `stops` accepts, or the number of tokens.
    pub(super) fn position(&self, stops: impl Fn(usize, &Token) -> bool) -> usize {
        let mut depth = 0;
        let found = self.items.iter().enumerate().position(|(at, token)| {
            let is_outside = depth == 0;
            depth += nesting(token);
            is_outside && stops(at, token)
        });
        found.unwrap_or(self.items.len())
    }

    /// Consumes and returns the tokens before the first of `phrases` outside parentheses.
    pub(super) fn until(&mut self, phrases: &[&str]) -> Self {
        // A word is not a clause's keyword in `t.word`, `AS word` and `IS DISTINCT FROM`.
        let is_keyword = |at: usize| {
            at == 0
                || !(self.items[at - 1] == Token::Period || self.is(at - 1, "as") || self.is(at - 1, "distinct from"))
        };
        let end = self.position(|at, _| phrases.iter().any(|phrase| self.is(at, phrase)) && is_keyword(at));
        self.advance(end)
    }

    /// Consumes a parenthesized group if one comes next, and returns its contents.
    pub(super) fn group(&mut self) -> Option<Self> {
        if *self.items.first()? != Token::LParen {
            return None;
        }
        let end = self.position(|at, _| at > 0);
        Some(self.advance(end).skip(1).advance(end.checked_sub(2)?))
    }

    /// Splits the tokens at the commas outside parentheses.
    pub(super) fn list(mut self) -> Vec<Self> {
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
    pub(super) fn names(&mut self) -> Result<Vec<String>, SqlError> {
        let name = |mut part: Self| -> Result<String, SqlError> {
            let name = part.identifier()?;
            part.end().map(|()| name)
        };
        self.group().map_or_else(Vec::new, Self::list).into_iter().map(name).collect()
    }
}
